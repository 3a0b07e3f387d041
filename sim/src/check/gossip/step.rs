//! The evidence from one step of an agent: its gossip messages, and its member list before and after.
//!
//! A step may handle several packets and timers. The rules accept every order of them.

use std::net::SocketAddr;
use std::ops::RangeInclusive;

use bytes::Bytes;
use lictor_core::gossip::member::Profile;
use lictor_core::gossip::message::Message;
use lictor_core::gossip::{Counters, Gossip, Member, Name, Options, State, Unseen};
use lictor_core::id::{Incarnation, LamportTime};
use lictor_core::io::PoolEvent;
use lictor_core::time::Instant;
use uuid::Uuid;

use crate::world::kernel::World;

/// A message that an agent has received from `peer`, or sent to it.
#[derive(Debug)]
pub(super) struct Observed {
    pub(super) peer: SocketAddr,
    pub(super) is_stream: bool,
    pub(super) message: Message,
}

/// The inputs and outputs of one step.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    pub(super) received: Vec<Observed>,
    pub(super) sent: Vec<Observed>,
    pub(super) notices: Vec<PoolEvent>,
    /// The IDs of the user events that the agent has handled.
    pub(super) delivered: Vec<Uuid>,
    /// The packets that could not be decoded before the step.
    undecoded: Vec<(SocketAddr, Bytes, bool)>,
}

impl Traffic {
    pub(super) fn receive(&mut self, gossip: &Gossip, peer: SocketAddr, bytes: &Bytes, is_stream: bool) {
        match gossip.decode(bytes) {
            Some(messages) => {
                self.received.extend(messages.into_iter().map(|message| Observed { peer, is_stream, message }));
            }
            None => self.undecoded.push((peer, bytes.clone(), is_stream)),
        }
    }

    /// Decodes the packets whose key was installed during the step.
    pub(super) fn decode_rest(&mut self, gossip: &Gossip) {
        for (peer, bytes, is_stream) in std::mem::take(&mut self.undecoded) {
            self.receive(gossip, peer, &bytes, is_stream);
        }
    }

    pub(super) fn send(&mut self, gossip: &Gossip, peer: SocketAddr, bytes: &[u8], is_stream: bool) {
        let messages = gossip.decode(bytes).into_iter().flatten();
        self.sent.extend(messages.map(|message| Observed { peer, is_stream, message }));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.received.len() + self.sent.len() + self.notices.len() + self.delivered.len() + self.undecoded.len() == 0
    }
}

/// The state of an agent's gossip between two steps.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    /// The members, sorted by name.
    pub(super) members: Vec<Member>,
    /// The saved members that the agent has not seen since its start.
    pub(super) unseen: Vec<Unseen>,
    pub(super) counters: Counters,
    pub(super) health: u32,
    pub(super) clock: LamportTime,
}

impl Snapshot {
    pub(super) fn new(gossip: &Gossip) -> Self {
        let mut snapshot = Self::default();
        snapshot.update(gossip);
        snapshot
    }

    pub(super) fn update(&mut self, gossip: &Gossip) {
        if !gossip.members().eq(&self.members) {
            self.members = gossip.members().cloned().collect();
        }
        if !gossip.unseen().eq(&self.unseen) {
            self.unseen = gossip.unseen().cloned().collect();
        }
        self.counters = gossip.counters();
        self.health = gossip.health();
        self.clock = gossip.clock();
    }
}

/// A received claim about a member.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim<'a> {
    pub(super) name: &'a Name,
    pub(super) incarnation: Incarnation,
    pub(super) state: State,
    pub(super) profile: Option<&'a Profile>,
    pub(super) from: &'a Name,
    /// Whether the claim is a part of a push/pull.
    pub(super) is_record: bool,
    /// Whether the agent has certainly accepted the claim's packet.
    pub(super) is_accepted: bool,
}

/// A member after a step, and before it unless the member is new.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change<'a> {
    pub(super) old: Option<&'a Member>,
    pub(super) new: &'a Member,
}

impl Change<'_> {
    pub(super) fn has_new_state(&self) -> bool {
        self.old.map(rank) != Some(rank(self.new))
    }
}

/// Returns the key by which a claim overrides another.
pub(super) const fn rank(member: &Member) -> (Incarnation, State) {
    (member.incarnation, member.state)
}

/// Returns the number of packets that an agent has refused because of their pool, version or key.
pub(super) const fn refusals(counters: Counters) -> u64 {
    counters.foreign + counters.version + counters.undecryptable + counters.unencrypted + counters.encrypted
}

/// One step of an agent.
pub(super) struct Step<'a> {
    pub(super) world: &'a World,
    pub(super) host: usize,
    /// The time on the agent's clock.
    pub(super) now: Instant,
    pub(super) options: &'a Options,
    pub(super) before: &'a Snapshot,
    pub(super) gossip: &'a Gossip,
    pub(super) traffic: &'a Traffic,
    pub(super) claims: Vec<Claim<'a>>,
    pub(super) own: Change<'a>,
    /// The other members, sorted by name.
    pub(super) others: Vec<Change<'a>>,
    /// The members that the agent has removed from its list.
    pub(super) reaped: Vec<Name>,
    /// The bounds of the number of live members during the step.
    pub(super) live: RangeInclusive<usize>,
}

impl<'a> Step<'a> {
    pub(super) fn new(
        world: &'a World,
        host: usize,
        gossip: &'a Gossip,
        before: &'a Snapshot,
        traffic: &'a Traffic,
    ) -> Self {
        let reaped: Vec<Name> = (traffic.notices.iter())
            .filter_map(
                |notice| if let PoolEvent::Reaped { name } = notice { Some(name.as_str().into()) } else { None },
            )
            .collect();
        let change = |new: &'a Member| {
            let at = before.members.binary_search_by(|old| old.name.cmp(&new.name)).ok();
            Change { old: at.map(|at| &before.members[at]).filter(|old| !reaped.contains(&old.name)), new }
        };
        let mut others: Vec<_> = gossip.members().map(change).collect();
        let own = others.iter().position(|it| it.new.name == *gossip.name()).expect("an agent should list itself");
        let own = others.remove(own);

        let stayed_live = |it: &&Change<'_>| {
            it.new.state.is_live() && it.old.is_some_and(|old| old.incarnation == it.new.incarnation)
        };
        let fewest = 1 + others.iter().filter(stayed_live).count();
        let most = 1 + reaped.len() + others.iter().filter(|it| it.new.state.is_live() || it.has_new_state()).count();

        let now = world.hosts[host].clock.local(world.now());
        let options = &world.hosts[host].config.gossip.options;
        let mut step = Self {
            world,
            host,
            now,
            options,
            before,
            gossip,
            traffic,
            claims: Vec::new(),
            own,
            others,
            reaped,
            live: fewest..=most,
        };
        for received in &traffic.received {
            step.add_claims(&received.message);
        }
        step
    }

    fn add_claims(&mut self, message: &'a Message) {
        let is_accepted = self.accepts(message);
        let is_record = matches!(message, Message::PushPull(_));
        let mut add = |name, incarnation, state, profile, from| {
            self.claims.push(Claim { name, incarnation, state, profile, from, is_record, is_accepted });
        };
        match message {
            Message::Alive { name, incarnation, profile } => add(name, *incarnation, State::Alive, Some(profile), name),
            Message::Suspect { name, incarnation, from } => add(name, *incarnation, State::Suspect, None, from),
            Message::Dead { name, incarnation, from } => add(name, *incarnation, State::Dead, None, from),
            Message::Left { name, incarnation } => add(name, *incarnation, State::Left, None, name),
            Message::PushPull(state) => {
                for record in &state.members {
                    add(&record.name, record.incarnation, record.state, Some(&record.profile), &state.from);
                }
            }
            _ => {}
        }
    }

    /// Returns whether the agent has refused none of the step's packets.
    pub(super) const fn accepts_all(&self) -> bool {
        refusals(self.gossip.counters()) == refusals(self.before.counters)
    }

    /// Returns whether the agent has certainly handled a received message. It ignores the late reply to a push/pull.
    pub(super) fn accepts(&self, message: &Message) -> bool {
        let is_reply = matches!(message, Message::PushPull(state) if state.is_reply);
        self.accepts_all() && (!is_reply || self.gossip.counters().unexpected == self.before.counters.unexpected)
    }

    pub(super) fn other(&self, name: &Name) -> Option<Change<'a>> {
        self.others.binary_search_by(|it| it.new.name.cmp(name)).ok().map(|at| self.others[at])
    }

    pub(super) fn claims_about(&self, name: &Name) -> impl Iterator<Item = &Claim<'a>> {
        self.claims.iter().filter(move |claim| claim.name == name)
    }

    pub(super) fn has_ack(&self, wanted: u64) -> bool {
        self.traffic.received.iter().any(|it| matches!(it.message, Message::Ack { seq, .. } if seq == wanted))
    }

    pub(super) fn sent_to(&self, peer: SocketAddr) -> impl Iterator<Item = &'a Message> {
        self.traffic.sent.iter().filter(move |it| it.peer == peer).map(|it| &it.message)
    }

    pub(super) fn may_be_alone(&self) -> bool {
        *self.live.start() == 1
    }

    /// Returns the agent's name.
    pub(super) fn me(&self) -> &'a Name {
        self.gossip.name()
    }
}
