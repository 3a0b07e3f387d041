//! Keeps pools of the same name apart, even if an address is reused or an operator joins the wrong member.
//!
//! The application names the tags that identify a pool. A member's values of these tags are its *label*. Two labels
//! *conflict* if neither is empty and they have no value in common. A member with a label rejects:
//!
//! - a push/pull from a member with a conflicting label. A sender without a label is judged by the live members that it
//!   lists, so that it cannot connect two pools;
//! - a claim about a member with a conflicting label;
//! - any other packet that starts with a conflicting label. Packets carry the label only if their intended receiver can
//!   decode it.
//!
//! A push/pull that starts with a label is a refusal, and contains only the sender's own record.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use super::label::Label;
use super::member::{Member, Name, Profile, Tags};
use super::message::{Message, PushPull, Record};
use super::packet::{self, Packer};
use super::{Due, Gossip, JoinError};

/// The maximum number of refusals that wait for [`Gossip::poll_refusal`].
const MAX_REFUSALS: usize = 64;

/// A push/pull that failed because the two members belong to different pools.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Refusal {
    /// The other member's name.
    pub name: Name,
    /// The other member's address. If the local member started the exchange, this is the address that it contacted.
    pub address: SocketAddr,
    /// The other member's tags, including the label of its pool.
    pub tags: Tags,
}

/// The local member's label, and the state that is needed to enforce it.
#[derive(Debug, Default)]
pub(super) struct Boundary {
    keys: &'static [&'static str],
    reads_labels: Option<fn(&Tags) -> bool>,
    own_tags: Tags,
    own: Label,
    /// The addresses of the members that can decode a label.
    readers: BTreeSet<SocketAddr>,
    refusals: VecDeque<Refusal>,
}

impl Boundary {
    /// Returns whether a member with this profile belongs to another pool.
    pub(super) fn excludes(&self, profile: &Profile) -> bool {
        self.own.conflicts_with(&Label::of(self.keys, &profile.tags))
    }

    /// Records whether a member that has joined or changed can decode a label.
    pub(super) fn note(&mut self, member: &Member) {
        if !member.state.is_live() {
            return;
        }
        if self.reads_labels.is_some_and(|reads| reads(&member.tags)) {
            self.readers.insert(member.address);
        } else {
            self.readers.remove(&member.address);
        }
    }

    /// Forgets the addresses that none of `members` has any more.
    pub(super) fn prune<'a>(&mut self, members: impl ExactSizeIterator<Item = &'a Member>) {
        if self.readers.len() > members.len() {
            self.readers = members.map(|member| member.address).filter(|at| self.readers.contains(at)).collect();
        }
    }

    /// Starts a packet with the label, if the member at `to` can decode it.
    pub(super) fn label(&self, packer: &mut Packer, to: SocketAddr) {
        if self.readers.contains(&to) {
            packer.push(&self.own.encode());
        }
    }

    /// Returns the number of bytes that the label can add to a packet.
    pub(super) const fn overhead(&self) -> usize {
        if self.keys.is_empty() { 0 } else { 2 + 4 * self.keys.len() }
    }

    /// Returns a record that shows that the sender of a push/pull belongs to another pool.
    fn evidence<'a>(&self, sender: &'a Record, state: &'a PushPull) -> Option<&'a Record> {
        let has_label = |record: &&Record| self.keys.iter().any(|key| record.profile.tags.contains_key(*key));
        if has_label(&sender) {
            return self.excludes(&sender.profile).then_some(sender);
        }
        let mut labeled = state.members.iter().filter(|record| record.state.is_live()).filter(has_label).peekable();
        labeled.peek().copied().filter(|_| labeled.all(|record| self.excludes(&record.profile)))
    }
}

impl Gossip {
    /// Declares up to eight tags that identify a pool. `reads_labels` returns whether a member with the given tags has
    /// also called this method. Call this before joining a pool.
    pub fn identify_pool_by(&mut self, keys: &'static [&'static str], reads_labels: fn(&Tags) -> bool) {
        self.boundary.keys = keys;
        self.boundary.reads_labels = Some(reads_labels);
    }

    /// Sets the local member's label. The member should normally also [advertise](Self::set_tags) these tags.
    pub fn set_label(&mut self, tags: Tags) {
        self.boundary.own = Label::of(self.boundary.keys, &tags);
        self.boundary.own_tags = tags;
    }

    /// Returns the next refusal. A refused join also results in [`Event::JoinFailed`](crate::Event::JoinFailed).
    pub fn poll_refusal(&mut self) -> Option<Refusal> {
        self.boundary.refusals.pop_front()
    }

    /// Returns whether a packet comes from another pool. Answers and reports a push/pull from another pool.
    pub(super) fn refuses(&mut self, label: &Label, messages: &[Message]) -> bool {
        let is_labeled = !label.is_empty();
        if let [Message::PushPull(state), ..] = messages
            && let Some(sender) = state.members.iter().find(|record| record.name == state.from)
        {
            let evidence = if is_labeled { Some(sender) } else { self.boundary.evidence(sender, state) };
            return evidence.inspect(|evidence| self.refuse_exchange(state, sender, evidence)).is_some();
        }
        // A new member must not join a pool through packets that are meant for the previous holder of its address.
        let is_new = self.boundary.own.is_empty() && self.members.len() == 1;
        let pings_us = |message: &Message| matches!(message, Message::Ping { target, .. } if *target == self.name);
        self.boundary.own.conflicts_with(label) || is_labeled && is_new && !messages.iter().any(pings_us)
    }

    fn refuse_exchange(&mut self, state: &PushPull, sender: &Record, evidence: &Record) {
        let mut address = state.reply_to;
        if state.is_reply {
            let Some(exchange) = self.exchanges.get(&state.seq) else { return };
            address = exchange.to;
            self.timers.clear(&Due::Exchange(state.seq));
            self.exchange_failed(state.seq, JoinError::Unreachable("the member belongs to another pool".to_owned()));
        } else if self.boundary.reads_labels.is_some_and(|reads| reads(&sender.profile.tags)) {
            let mut own = self.record(&self.members[&self.name]);
            Arc::make_mut(&mut own.profile.tags).extend(self.boundary.own_tags.clone());
            let mut packer = self.sealer.packer(packet::MAX_STREAM_BYTES, false);
            packer.push(&self.boundary.own.encode());
            let reply = self.push_pull(state.seq, true, vec![own], Vec::new());
            self.finish_stream(address, packer, &[reply]);
        }
        if self.boundary.refusals.len() < MAX_REFUSALS {
            let mut tags = Tags::clone(&evidence.profile.tags);
            tags.retain(|key, _| self.boundary.keys.contains(&key.as_str()));
            tags.extend(Tags::clone(&sender.profile.tags));
            self.boundary.refusals.push_back(Refusal { name: state.from.clone(), address, tags });
        }
    }
}
