//! Linearizable reads without the log: read-index rounds and the leader lease.
//!
//! Each broadcast of heartbeats is a *round*. Once a majority has answered a round, nobody else was leader when it
//! began. So everything that was committed then is known, and a read that arrived before the round began may be
//! answered (read index, thesis 6.4).
//!
//! None of that majority votes for another leader within an election timeout of the heartbeat. So nobody else can
//! become leader until then: that is the lease (thesis 6.4.1), shortened by the drift of the clocks.
//!
//! For a consistent read, call [`Raft::request_read_index`], and answer once [`Raft::confirmed_round`] has reached the
//! round that it returned. For a read under the lease, compare [`Raft::lease_until`] with the current time.

use std::collections::VecDeque;

use serde::Serialize;

use super::message::{Message, MessageKind};
use super::relative::Present;
use super::{Raft, Role, quorum};
use lictor_base::id::{Index, PeerId, Round};
use lictor_base::time::Instant;

/// The read-index rounds of one term.
///
/// Invariant: `open` is ordered by round, all above `confirmed` and none above `current`.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadIndexRounds {
    /// The last round that began.
    current: Round,
    /// The last round that a majority answered.
    confirmed: Round,
    /// The time at which the confirmed round began.
    confirmed_start: Instant,
    /// The rounds after it, with the times at which they began.
    open: VecDeque<(Round, Instant)>,
    /// Whether a read waits for a round that has not begun.
    requested: bool,
}

impl ReadIndexRounds {
    pub(super) const fn current(&self) -> Round {
        self.current
    }

    /// Returns the time from which on a majority is known to block its votes for us.
    pub(super) const fn lease_start(&self) -> Instant {
        self.confirmed_start
    }

    /// Returns what decides whether reads may be answered, and votes given.
    pub(super) fn relative(&self, present: Present) -> impl Serialize + use<> {
        let Self { current, confirmed, confirmed_start, open, requested } = self;
        let open: Vec<_> = open.iter().map(|(round, start)| (*round, present.age(*start))).collect();
        (*current, *confirmed, present.age(*confirmed_start), open, *requested)
    }

    fn begin(&mut self, now: Instant) -> Round {
        self.current = self.current.next();
        self.open.push_back((self.current, now));
        self.requested = false;
        self.current
    }

    fn confirm(&mut self, round: Round) {
        while let Some((round, start)) = self.open.pop_front_if(|(open, _)| *open <= round) {
            self.confirmed = round;
            self.confirmed_start = start;
        }
    }
}

impl Raft {
    /// Begins a round: asks all peers to confirm that we lead.
    pub(super) fn begin_round(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let round = leader.rounds.begin(self.now);
        leader.next_heartbeat = self.now + self.config.heartbeat_interval;
        let commit = self.log.commit();
        for (peer, progress) in &mut leader.progress {
            progress.note_round(round);
            let commit = commit.min(progress.matched());
            progress.commit_told = progress.commit_told.max(commit);
            self.outbox.push_back((*peer, Message { term: self.term, kind: MessageKind::Heartbeat { commit, round } }));
        }
        self.confirm_rounds();
    }

    pub(super) fn handle_heartbeat_reply(&mut self, from: PeerId, round: Round, hampered: bool) {
        let retry_timeout = self.retry_timeout();
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&from) else { return };
        progress.able = !hampered;
        if round > progress.round && round <= leader.rounds.current {
            let was_in_transit = progress.may_be_in_transit();
            progress.round = round;
            // A late reply means that the link has a queue. The messages ahead of the heartbeat have only just arrived,
            // and the follower acknowledges them after its disk write.
            if was_in_transit && !progress.may_be_in_transit() && round < leader.rounds.current {
                progress.restart_timeout(self.now, retry_timeout);
            }
            self.confirm_rounds();
            // Messages that were sent before that heartbeat and are still unacknowledged were lost.
            self.retry_stalled();
        }
    }

    fn confirm_rounds(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let answered = self.membership.latest().voters().map(|id| match leader.progress.get(&id) {
            Some(progress) => progress.round,
            None if id == self.id => leader.rounds.current,
            None => Round(0),
        });
        let confirmed = quorum::reached_by_majority(answered);
        leader.rounds.confirm(confirmed);
    }

    /// Returns the round that, once confirmed, proves that this server leads now; `None` if it does not lead. The round
    /// begins with [`begin_requested_round`](Self::begin_requested_round), once for all reads of a batch.
    pub fn request_read_index(&mut self) -> Option<Round> {
        let Role::Leader(leader) = &mut self.role else { return None };
        leader.rounds.requested = true;
        Some(leader.rounds.current.next())
    }

    /// Begins the round that reads of this batch requested, if any. Must be called before [`Raft::poll_ready`].
    pub fn begin_requested_round(&mut self) {
        let is_early = self.chooses_rarely(32);
        if let Role::Leader(leader) = &self.role
            && (leader.rounds.requested || is_early)
        {
            self.begin_round();
        }
    }

    /// Returns the last round that a majority answered; `None` if this server does not lead, or does not yet know what
    /// is committed.
    ///
    /// A leader knows that only once an entry of its own term is committed (thesis 6.4). It must be applied, too: that
    /// very entry may commit what former leaders acknowledged, and a read of the same batch must not miss it.
    #[must_use]
    pub fn confirmed_round(&self) -> Option<Round> {
        match &self.role {
            Role::Leader(leader) if self.log.applied() >= leader.term_start => Some(leader.rounds.confirmed),
            _ => None,
        }
    }

    /// Returns the index of the first entry of the term in which this server leads; `None` if it does not lead. Once
    /// that entry is applied, so is every write that was ever acknowledged to a client.
    #[must_use]
    pub fn term_start_index(&self) -> Option<Index> {
        match &self.role {
            Role::Leader(leader) => Some(leader.term_start),
            _ => None,
        }
    }

    /// Returns the end of the leader lease, until which reads may be answered without asking the peers. It is
    /// [`Instant::NEVER`] (no end) on the only voter of a cluster, and [`Instant::ZERO`] (no lease) on a follower.
    #[must_use]
    pub fn lease_until(&self) -> Instant {
        let Role::Leader(leader) = &self.role else { return Instant::ZERO };
        // For the reason given at `confirmed_round`.
        if self.log.applied() < leader.term_start {
            return Instant::ZERO;
        }
        if self.is_sole_voter() {
            return Instant::NEVER;
        }
        if leader.rounds.confirmed == Round(0) || leader.lease_given_up {
            return Instant::ZERO;
        }
        leader.rounds.confirmed_start + self.config.lease()
    }

    /// Returns the known leader with its address.
    #[must_use]
    pub fn leader_address(&self) -> Option<(PeerId, std::net::SocketAddr)> {
        let leader = self.leader?;
        Some((leader, self.membership.address(leader)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Configuration, HardState, InitialState, Options};
    use lictor_base::id::{Index, Term, WriteSeq};
    use lictor_base::rng::Rng;

    /// If nothing of a server is durable, a crash turns it into a new server that may vote for anyone. So it must not
    /// be part of a lease.
    #[test]
    fn new_server_confirms_no_leader_before_a_durable_write() {
        let members = (1..=3).map(|n| (PeerId::numbered(n), "127.0.0.1:8300".parse().unwrap()));
        let start = InitialState {
            hard_state: HardState::default(),
            entries: Vec::new(),
            last_seq: WriteSeq(0),
            bootstrap: Some(Configuration::new(members)),
            snapshot: None,
            forced: None,
        };
        let now = Instant::ZERO;
        let mut raft = Raft::new(PeerId::numbered(2), Options::default(), Rng::seeded(1), start, now);
        assert!(raft.poll_ready(WriteSeq(1)).write.is_some());
        let heartbeat = |round| {
            let kind = MessageKind::Heartbeat { commit: Index(0), round: Round(round) };
            Message { term: Term(2), kind }
        };
        raft.handle_message(now, PeerId::numbered(1), heartbeat(1));
        assert!(raft.poll_ready(WriteSeq(2)).write.is_some());
        assert_eq!(std::iter::from_fn(|| raft.poll_message()).count(), 0);
        raft.handle_persisted(now, WriteSeq(2));
        assert_eq!(std::iter::from_fn(|| raft.poll_message()).count(), 1);
        // Later it answers at once, though its disk may be busy: after a crash it observes the vote block.
        raft.handle_message(now, PeerId::numbered(1), heartbeat(2));
        assert_eq!(std::iter::from_fn(|| raft.poll_message()).count(), 1);
    }
}
