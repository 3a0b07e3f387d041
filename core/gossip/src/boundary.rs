//! Keeps pools of the same name apart, even if an address is reused or an operator joins the wrong member.
//!
//! The application names the tags that identify a pool. A member's values of these tags are its *label*. Two labels
//! *conflict* if neither is empty and they have no value in common. A member with a label rejects:
//!
//! - a push/pull from a member with a conflicting label. A sender without a label is judged by the live members that it
//!   lists, so that it cannot connect two pools;
//! - a claim about a member with a conflicting label;
//! - any other packet that starts with a conflicting label. Packets carry the label only if their intended receiver can
//!   decode it;
//! - packets from, and claims about, *strangers*: members that cannot decode labels, and that a rejected push/pull has
//!   listed. Strangers learn of the local member if it asks two pools at once to join, and would merge those pools.
//!
//! A push/pull that starts with a label is a refusal, and contains only the sender's own record.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use super::label::Label;
use super::member::{Member, Name, Profile, Tags};
use super::message::{Message, PushPull, Record};
use super::packet::{self, Packer};
use super::{Due, Gossip, JoinError};
use lictor_base::time::{Duration, Instant};

/// The maximum number of refusals that wait for [`Gossip::poll_refusal`].
const MAX_REFUSALS: usize = 64;

/// How long the members that a rejected push/pull has listed are ignored.
const STRANGERS_IGNORED_FOR: Duration = Duration::from_secs(60);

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
    /// The addresses of other pools' members, each with the time at which it was last listed.
    strangers: BTreeMap<SocketAddr, Instant>,
    refusals: VecDeque<Refusal>,
}

impl Boundary {
    /// Returns whether a member with this profile belongs to another pool.
    pub(super) fn excludes(&self, profile: &Profile) -> bool {
        let label = Label::of(self.keys, &profile.tags);
        self.own.conflicts_with(&label) || label.is_empty() && self.strangers.contains_key(&profile.address)
    }

    /// Records whether a member that has joined or changed can decode a label.
    pub(super) fn note(&mut self, member: &Member) {
        if member.state.is_live() {
            self.note_reader(member);
        }
    }

    /// Records whether a member can decode a label, whatever its state.
    pub(super) fn note_reader(&mut self, member: &Member) {
        if self.reads_labels.is_some_and(|reads| reads(&member.tags)) {
            self.readers.insert(member.address);
        } else {
            self.readers.remove(&member.address);
        }
    }

    /// Forgets the addresses that none of `members` has any more, and the strangers that have not been listed lately.
    pub(super) fn prune<'a>(&mut self, now: Instant, members: impl Iterator<Item = &'a Member>) {
        self.strangers.retain(|_, at| now.since(*at) < STRANGERS_IGNORED_FOR);
        if self.readers.len() > members.size_hint().0 {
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
        self.boundary.strangers.clear();
    }

    /// Returns the next refusal. A refused join also results in [`Event::JoinFailed`](crate::Event::JoinFailed).
    pub fn poll_refusal(&mut self) -> Option<Refusal> {
        self.boundary.refusals.pop_front()
    }

    /// Returns whether a packet comes from another pool. Answers and reports a push/pull from another pool.
    pub(super) fn refuses(&mut self, from: SocketAddr, label: &Label, messages: &[Message]) -> bool {
        let is_labeled = !label.is_empty();
        if let [Message::PushPull(state), ..] = messages
            && let Some(sender) = state.members.iter().find(|record| record.name == state.from)
        {
            let evidence = if is_labeled { Some(sender) } else { self.boundary.evidence(sender, state) };
            if evidence.is_none() {
                self.boundary.strangers.remove(&sender.profile.address);
            }
            return evidence.inspect(|evidence| self.refuse_exchange(state, sender, evidence)).is_some();
        }
        let source = if let [Message::Ping { reply_to, .. }, ..] = messages { *reply_to } else { from };
        if !is_labeled && self.boundary.strangers.contains_key(&source) {
            return true;
        }
        // A new member must not join a pool through packets that are meant for the previous holder of its address.
        let is_new = self.boundary.own.is_empty() && self.members.len() == 1;
        let pings_us = |message: &Message| matches!(message, Message::Ping { target, .. } if *target == self.name);
        self.boundary.own.conflicts_with(label) || is_labeled && is_new && !messages.iter().any(pings_us)
    }

    fn refuse_exchange(&mut self, state: &PushPull, sender: &Record, evidence: &Record) {
        let mut address = state.reply_to;
        if state.is_reply {
            self.close_join_stream(state.seq);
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
        let live = self.members.values().filter(|member| member.state.is_live());
        let ours: BTreeSet<SocketAddr> = live.map(|member| member.address).collect();
        let reads_labels = self.boundary.reads_labels;
        let is_unguarded =
            |record: &&Record| record.state.is_live() && !reads_labels.is_some_and(|reads| reads(&record.profile.tags));
        let listed = state.members.iter().filter(is_unguarded).map(|record| record.profile.address);
        let space = self.options.max_members.saturating_sub(self.boundary.strangers.len());
        self.boundary.strangers.extend(listed.filter(|at| !ours.contains(at)).take(space).map(|at| (at, self.now)));
        if self.boundary.refusals.len() < MAX_REFUSALS {
            let mut tags = Tags::clone(&evidence.profile.tags);
            tags.retain(|key, _| self.boundary.keys.contains(&key.as_str()));
            tags.extend(Tags::clone(&sender.profile.tags));
            self.boundary.refusals.push_back(Refusal { name: state.from.clone(), address, tags });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Encryption, Identity, Key, KeyOperation, KeyTerms, Keyring, Options, Transmit};
    use lictor_base::rng::Rng;

    fn address(n: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], n))
    }

    /// Starts the member `n`. A member that is not `new` knows nothing about labels.
    fn member(n: u16, is_new: bool) -> Gossip {
        let tags = is_new.then(|| ("new".to_owned(), String::new())).into_iter().collect();
        let identity = Identity { name: n.to_string(), address: address(n), tags };
        let mut gossip = Gossip::new(Options::default(), identity, Rng::seeded(n.into()), Instant::ZERO).unwrap();
        if is_new {
            gossip.identify_pool_by(&["pool"], |tags| tags.contains_key("new"));
        }
        gossip
    }

    fn enter(gossip: &mut Gossip, pool: &str) {
        let tags = Tags::from([("new".to_owned(), String::new()), ("pool".to_owned(), pool.to_owned())]);
        gossip.set_label(tags.clone());
        gossip.set_tags(gossip.now, tags).unwrap();
    }

    fn run(all: &mut [Gossip], seconds: u32) {
        for _ in 0..seconds * 20 {
            let now = all[0].now + Duration::from_millis(50);
            for n in 0..all.len() {
                all[n].handle_timeout(now);
                let from = all[n].address();
                while let Some(transmit) = all[n].poll_transmit() {
                    match transmit {
                        Transmit::Datagram { to, bytes } => {
                            all[usize::from(to.port() - 1)].handle_datagram(now, from, &bytes);
                        }
                        Transmit::Stream { to, bytes } => {
                            all[usize::from(to.port() - 1)].handle_stream(now, from, &bytes);
                        }
                    }
                }
            }
        }
    }

    #[test]
    fn member_that_joins_two_pools_at_once_does_not_merge_their_unlabeled_members() {
        let mut all = [1, 2, 3, 4, 5].map(|n| member(n, n % 2 == 1));
        enter(&mut all[0], "a");
        enter(&mut all[2], "b");
        all[1].join(Instant::ZERO, [address(1)]);
        all[3].join(Instant::ZERO, [address(3)]);
        run(&mut all, 5);
        all[4].join(all[4].now, [address(1), address(3)]);
        enter(&mut all[4], "a");
        run(&mut all, 300);
        assert_eq!(all[4].poll_refusal().unwrap().tags["pool"], "b");
        assert_eq!(all.each_ref().map(Gossip::live), [3, 3, 2, 2, 3]);
    }

    #[test]
    fn keyring_change_does_not_reach_another_pool_at_a_reused_address() {
        let key = |byte| Key::new(&[byte; 16]).unwrap();
        let encrypted = |n: u16, pool| {
            let mut gossip = member(n, true);
            let keyring = Keyring::new([key(1)]).unwrap();
            gossip.encrypt(Encryption { keyring, verify_incoming: true, verify_outgoing: true }, [n as u8; 32]);
            enter(&mut gossip, pool);
            gossip
        };
        for (pool, keys) in [("a", 2), ("b", 1)] {
            let mut all = [1, 2, 3].map(|n| encrypted(n, "a"));
            all[0].join(Instant::ZERO, [address(2), address(3)]);
            run(&mut all, 5);
            all[2] = encrypted(3, pool);
            all[0].begin_keys(all[0].now, KeyOperation::Install(key(2)), &KeyTerms::default()).unwrap();
            run(&mut all, 2);
            assert_eq!(all[2].encryption().unwrap().keyring.keys().len(), keys, "pool {pool}");
        }
    }
}
