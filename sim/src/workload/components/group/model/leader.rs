//! The model's rules for leaders: replication, reads, membership changes, leadership transfer and compaction.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::id::{Index, PeerId, Round};
use lictor_core::raft::{
    Change, ChangeError, Event, Message, MessageKind as Kind, Payload, Piece, Position, Server, StepDown,
};
use lictor_core::time::{Duration, Instant};

use super::super::flow::{Flow, Mode};
use super::super::log::{size, voters};
use super::{Model, Role};

/// A leadership transfer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Handover {
    to: PeerId,
    deadline: Instant,
    is_asked: bool,
}

/// The state of one leadership.
#[derive(Debug, Default)]
pub(super) struct Leader {
    pub(super) flows: BTreeMap<PeerId, Flow>,
    pub(super) term_start: Index,
    /// The start time of each round.
    rounds: Vec<Instant>,
    pub(super) confirmed: Round,
    pub(super) is_round_requested: bool,
    next_heartbeat: Instant,
    pub(super) transfer: Option<Handover>,
    has_given_up_lease: bool,
    snapshots: u64,
}

impl Leader {
    pub(super) fn round(&self) -> Round {
        Round(self.rounds.len() as u64)
    }

    pub(super) fn timeout(&self) -> Option<Instant> {
        (!self.flows.is_empty() || self.transfer.is_some()).then_some(self.next_heartbeat)
    }

    fn lease_start(&self) -> Option<Instant> {
        self.confirmed.0.checked_sub(1).map(|at| self.rounds[at as usize])
    }
}

impl Model {
    pub(super) fn take_office(&mut self) {
        self.role = Role::Leader;
        self.track_members();
        self.events.push(Event::BecameLeader { term: self.term });
        self.learn_leader(Some(self.id));
        self.lead.term_start = self.append(Payload::Noop).index;
        if let Some(members) = self.forced.take() {
            self.append(Payload::Configuration(members));
        }
        self.begin_round();
    }

    pub(super) fn step_down(&mut self, reason: StepDown) {
        if self.is_leader() {
            (self.blocked_until, self.last_contact) = (self.end_of_vote_block(), self.now);
            (self.role, self.lead) = (Role::Follower, Leader::default());
            self.events.push(Event::SteppedDown { term: self.term, reason });
            self.restart_timer();
        }
    }

    fn track_members(&mut self) {
        let others: Vec<PeerId> = self.members().servers.keys().copied().filter(|id| *id != self.id).collect();
        for id in others {
            self.lead.flows.entry(id).or_insert_with(|| Flow::new(self.log.last().index, self.now));
        }
    }

    pub(super) fn accepts_entries(&self) -> bool {
        self.is_leader() && self.lead.transfer.is_none()
    }

    pub(super) fn end_of_vote_block(&self) -> Instant {
        self.lead.lease_start().map_or(Instant::ZERO, |start| start + self.options.election_timeout)
    }

    pub(super) fn lease_until(&self) -> Instant {
        if voters(self.members()) == [self.id] {
            return Instant::NEVER;
        }
        let timeout = self.options.election_timeout;
        let length = timeout - timeout / 50 * self.options.clock_drift_percent;
        self.lead.lease_start().filter(|_| !self.lead.has_given_up_lease).map_or(Instant::ZERO, |start| start + length)
    }

    pub(super) fn leader_times(&self) -> Vec<Duration> {
        let ages = self.lead.flows.values().map(|flow| self.now.since(flow.heard).min(self.options.election_timeout));
        let deadlines = self.lead.transfer.map(|transfer| transfer.deadline).into_iter();
        ages.chain(deadlines.chain([self.lead.next_heartbeat]).map(|at| at.since(self.now))).collect()
    }

    /// Returns the highest value that more than half of the voters have reached. `own` is the leader's value.
    fn of_majority<T: Ord + Copy>(&self, own: T, of: impl Fn(&Flow) -> T) -> T {
        let value = |id: PeerId| if id == self.id { own } else { of(&self.lead.flows[&id]) };
        let values: Vec<T> = voters(self.members()).into_iter().map(value).collect();
        let is_reached = |value: &T| 2 * values.iter().filter(|other| *other >= value).count() > values.len();
        values.iter().copied().filter(is_reached).max().expect("a cluster has a voter")
    }

    pub(super) fn tick(&mut self) {
        if self.now >= self.of_majority(self.now, |flow| flow.heard) + self.options.election_timeout {
            self.step_down(StepDown::LostQuorum);
            return self.learn_leader(None);
        }
        self.lead.transfer.take_if(|transfer| self.now >= transfer.deadline);
        if self.now >= self.lead.next_heartbeat {
            self.drop_removed();
            self.retry();
            self.begin_round();
        }
    }

    fn retry(&mut self) {
        for flow in self.lead.flows.values_mut() {
            flow.retry(self.now, self.options.election_timeout / 2);
        }
    }

    pub(super) fn begin_round(&mut self) {
        self.lead.rounds.push(self.now);
        (self.lead.is_round_requested, self.lead.next_heartbeat) = (false, self.now + self.options.heartbeat_interval);
        let round = self.lead.round();
        for (id, flow) in &mut self.lead.flows {
            let commit = flow.matched.min(self.log.commit);
            (flow.trailing, flow.commit_told) = (flow.trailing.or(Some(round)), flow.commit_told.max(commit));
            self.outbox.push((*id, Message { term: self.term, kind: Kind::Heartbeat { commit, round } }));
        }
        self.confirm();
    }

    fn confirm(&mut self) {
        self.lead.confirmed = self.lead.confirmed.max(self.of_majority(self.lead.round(), |flow| flow.round));
    }

    /// Sends the messages that are due at the end of a batch.
    pub(super) fn replicate(&mut self) {
        let (last, commit, round, term) = (self.log.last().index, self.log.commit, self.lead.round(), self.term);
        for (id, flow) in &mut self.lead.flows {
            while flow.may_send(last, self.now, &self.options) {
                let index = flow.next.prev();
                let Some(prev) = self.log.term(index).map(|term| Position { index, term }) else {
                    flow.mode = Mode::NeedsSnapshot;
                    break;
                };
                let (mut entries, mut bytes) = (Vec::new(), 0);
                for entry in self.log.after(index) {
                    if bytes > 0 && bytes + size(entry) > self.options.append_bytes {
                        break;
                    }
                    bytes += size(entry);
                    entries.push(entry.clone());
                }
                flow.send(Index(index.0 + entries.len() as u64), bytes, self.now);
                flow.commit_told = commit;
                self.outbox.push((*id, Message { term, kind: Kind::Append { prev, entries, commit } }));
            }
            let commit = commit.min(flow.matched);
            if commit > flow.commit_told {
                flow.commit_told = commit;
                self.outbox.push((*id, Message { term, kind: Kind::Heartbeat { commit, round } }));
            }
        }
        if let Some(transfer) = &mut self.lead.transfer
            && !transfer.is_asked
            && self.lead.flows.get(&transfer.to).is_some_and(|flow| flow.matched == last)
        {
            (transfer.is_asked, self.lead.has_given_up_lease) = (true, true);
            self.outbox.push((transfer.to, Message { term, kind: Kind::TimeoutNow }));
        }
    }

    pub(super) fn handle_reply(&mut self, from: PeerId, kind: &Kind) {
        let (now, current) = (self.now, self.lead.round());
        let Some(flow) = self.lead.flows.get_mut(&from) else { return };
        if !matches!(kind, Kind::PreVoteReply { .. } | Kind::VoteReply { .. } | Kind::TimeoutNow) {
            flow.heard = now;
        }
        match *kind {
            Kind::Appended { matched } if matched <= self.log.last().index => {
                let has_advanced = flow.acknowledge(matched, self.log.commit, now);
                if has_advanced {
                    self.commit();
                    if !self.members().servers.contains_key(&from) {
                        self.drop_removed();
                    }
                }
            }
            Kind::Rejected { prev, hint } => flow.reject(prev, self.log.hint(hint).index),
            Kind::PieceReply { transfer, next, missing } => flow.acknowledge_chunks(transfer, next, missing, now),
            Kind::HeartbeatReply { round, hampered } => {
                flow.is_fit = !hampered;
                if flow.round < round && round <= current {
                    flow.answer(round, current, now);
                    self.confirm();
                    self.retry();
                }
            }
            _ => {}
        }
    }

    /// Returns the index of the latest membership entry, if that entry is committed.
    fn settled_membership(&self) -> Option<Index> {
        Some(self.log.members_at(Index(u64::MAX)).0).filter(|index| *index <= self.log.commit)
    }

    pub(super) fn commit(&mut self) {
        let reached = self.of_majority(self.writes.durable().covers, |flow| flow.matched);
        if reached < self.lead.term_start || reached <= self.log.commit {
            return;
        }
        self.log.commit = reached;
        self.drop_removed();
        if self.settled_membership().is_some() && !self.is_voter(self.id) {
            let successor = voters(self.members()).into_iter().max_by_key(|id| self.lead.flows[id].matched);
            self.step_down(StepDown::Removed);
            self.send(successor.expect("a cluster has a voter"), Kind::TimeoutNow);
            self.learn_leader(None);
        }
    }

    /// Stops replicating to servers that were removed from the configuration. Replication to such a server ends in any
    /// of these cases:
    ///
    /// - The server has received the entry that removes it.
    /// - The server has stopped replying.
    /// - The server needs a snapshot.
    fn drop_removed(&mut self) {
        let Some(removal) = self.settled_membership() else { return };
        let is_removed = |id: &PeerId| !self.members().servers.contains_key(id);
        let removed: Vec<PeerId> = self.lead.flows.keys().copied().filter(is_removed).collect();
        for id in removed {
            let flow = &self.lead.flows[&id];
            if flow.matched >= removal {
                self.send(id, Kind::Heartbeat { commit: flow.matched.min(self.log.commit), round: self.lead.round() });
            } else if self.has_replied(id) && matches!(flow.mode, Mode::Probe(_) | Mode::Replicate(_)) {
                continue;
            }
            self.lead.flows.remove(&id);
        }
    }

    pub(super) fn change(&mut self, change: Change) -> Result<Position, ChangeError> {
        if !self.accepts_entries() {
            return Err(ChangeError::NotLeader);
        }
        let mut members = self.members().clone();
        let (Change::Add { id, .. } | Change::Move { id, .. } | Change::Promote(id) | Change::Remove(id)) = change;
        let before = members.servers.remove(&id);
        let after = match (change, before) {
            (Change::Add { .. }, Some(_)) => before,
            (Change::Add { address, .. } | Change::Move { address, .. }, _)
                if members.servers.values().any(|server| server.address == address) =>
            {
                return Err(ChangeError::AddressTaken);
            }
            (Change::Add { address, .. }, None) => Some(Server { address, voter: false }),
            (_, None) => return Err(ChangeError::Unknown),
            (Change::Move { address, .. }, Some(server)) => Some(Server { address, ..server }),
            (Change::Promote(_), Some(server)) => Some(Server { voter: true, ..server }),
            (Change::Remove(_), Some(_)) => None,
        };
        members.servers.extend(after.map(|server| (id, server)));
        if after == before {
            return Err(ChangeError::Unchanged);
        }
        if voters(&members).is_empty() {
            return Err(ChangeError::LastVoter);
        }
        if self.settled_membership().is_none() || self.log.commit < self.lead.term_start {
            return Err(ChangeError::TooSoon);
        }
        let position = self.append(Payload::Configuration(members));
        self.track_members();
        Ok(position)
    }

    pub(super) fn forget(&mut self, id: PeerId) {
        if let Some(flow) = self.lead.flows.get_mut(&id) {
            let heard = flow.heard;
            *flow = Flow::new(self.log.last().index, self.now);
            flow.heard = heard;
        }
    }

    /// Returns whether a follower has replied within the last election timeout.
    fn has_replied(&self, id: PeerId) -> bool {
        self.lead.flows.get(&id).is_some_and(|flow| self.now < flow.heard + self.options.election_timeout)
    }

    pub(super) fn transfer(&mut self, to: Option<PeerId>) -> Option<PeerId> {
        let targets = self.other_voters().into_iter().filter(|id| self.has_replied(*id) && to.unwrap_or(*id) == *id);
        let to = targets.max_by_key(|id| (self.lead.flows[id].is_fit, self.lead.flows[id].matched))?;
        self.lead.transfer = Some(Handover { to, deadline: self.now + self.options.election_timeout, is_asked: false });
        Some(to)
    }

    pub(super) fn transfer_if_unfit(&mut self) -> Option<PeerId> {
        if !self.is_unfit || !self.accepts_entries() {
            return None;
        }
        let targets = self.other_voters().into_iter().filter(|id| self.has_replied(*id) && self.lead.flows[id].is_fit);
        let to = targets.min_by_key(|id| Reverse(self.lead.flows[id].matched))?;
        self.transfer(Some(to))
    }

    /// Returns the followers that have replied within the last ten election timeouts.
    pub(super) fn responsive(&self) -> impl Iterator<Item = (&PeerId, &Flow)> {
        self.lead.flows.iter().filter(|(_, flow)| self.now < flow.heard + self.options.election_timeout * 10)
    }

    pub(super) fn begin_transfer(&mut self, peer: PeerId, position: Option<Position>) {
        if let Some(flow) = self.lead.flows.get_mut(&peer) {
            self.lead.snapshots += 1;
            flow.begin_transfer(self.lead.snapshots, position, self.now);
        }
    }

    pub(super) fn send_piece(&mut self, peer: PeerId, number: u32, bytes: Bytes, last: bool) {
        let Some(flow) = self.lead.flows.get_mut(&peer) else { return };
        let Mode::Snapshot(transfer) = &flow.mode else { return };
        let piece = Piece { transfer: transfer.number, snapshot: transfer.position, number, last, bytes };
        flow.send_chunk(number, piece.bytes.len(), last, self.now);
        self.send(peer, Kind::Piece(piece));
    }

    /// Drops the oldest entries until the log fits in `bytes`. Entries after the index `limit` are never dropped.
    ///
    /// An entry that a follower still needs is dropped only if the log also exceeds a second size limit. That limit is
    /// `kept` bytes plus the size of the largest snapshot being sent.
    fn evict(&mut self, limit: Index, bytes: usize, kept: usize) {
        let needed = self.responsive().map(|(_, flow)| flow.needs_from()).min().unwrap_or(Index(u64::MAX));
        let kept = kept + self.lead.flows.values().map(|flow| flow.snapshot_bytes).max().unwrap_or(0);
        let may_drop = |index: &Index| {
            let left = self.log.bytes_after(index.prev());
            *index <= limit.min(self.log.applied) && left > bytes && (*index < needed || left > kept)
        };
        if let Some(last) = self.log.entries.iter().map(|entry| entry.index).take_while(may_drop).last() {
            self.log.compact(last);
        }
    }

    pub(super) fn compact(&mut self, limit: Index, kept: usize) {
        self.evict(limit, 0, kept);
    }

    pub(super) fn trim(&mut self, applied: Index, bytes: usize, kept: usize) {
        self.evict(applied.min(self.writes.durable().covers), bytes, kept);
    }
}
