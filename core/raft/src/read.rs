//! Linearizable reads that bypass the log, using read-index rounds or the leader lease.
//!
//! Each broadcast of heartbeats is a *round*. Replies from a majority prove that no other leader existed when the round
//! started. The leader then knows every entry that was committed at that time, and may serve reads that arrived before
//! the round started (read index, thesis 6.4).
//!
//! For one election timeout after the heartbeat, no server in that majority votes for another leader. No other server
//! can be elected during that time. This period, shortened to allow for clock drift, is the *lease* (thesis 6.4.1).
//!
//! To serve a read through a round, call [`Raft::request_read_index`] and wait until [`Raft::confirmed_round`] reaches
//! the returned round. To serve a read under the lease, compare [`Raft::lease_until`] with the current time.

use std::collections::VecDeque;

use serde::Serialize;

use super::message::{Message, MessageKind};
use super::relative::Present;
use super::{Raft, Role, quorum};
use lictor_base::id::{Index, PeerId, Round};
use lictor_base::rare::Choice;
use lictor_base::time::Instant;

/// The read-index rounds of one term.
///
/// Invariant: `open` is sorted by round. Every round in `open` is greater than `confirmed` and at most `current`.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadIndexRounds {
    /// The most recently started round.
    current: Round,
    /// The latest round that a majority has acknowledged.
    confirmed: Round,
    /// The start time of the confirmed round.
    confirmed_start: Instant,
    /// The unconfirmed rounds and their start times.
    open: VecDeque<(Round, Instant)>,
    /// Whether a read is waiting for the next round of heartbeats to start.
    requested: bool,
}

impl ReadIndexRounds {
    pub(super) const fn current(&self) -> Round {
        self.current
    }

    /// Returns the time from which the leader's lease is measured. The leader knows that a majority refuses to vote for
    /// other candidates as of this time.
    pub(super) const fn lease_start(&self) -> Instant {
        self.confirmed_start
    }

    /// Returns the state of the read-index rounds in a form that the model checker can compare. Each timestamp is
    /// replaced by its age at `present`.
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
    /// Starts a round, and restarts the leader's timer. A round for a read must leave that timer alone, or constant reads
    /// would postpone the quorum check, the retries and the end of a failed transfer forever.
    pub(super) fn begin_timed_round(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.next_heartbeat = self.now + self.config.heartbeat_interval;
        self.begin_round();
    }

    /// Starts a round by sending a heartbeat to every peer.
    fn begin_round(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let round = leader.rounds.begin(self.now);
        let commit = self.log.commit();

        for (peer, progress) in &mut leader.progress {
            progress.note_round(round);
            // A heartbeat has no consistency check, so it may commit only entries that are known to match.
            let commit = commit.min(progress.matched());
            progress.commit_told = progress.commit_told.max(commit);
            self.outbox.push_back((*peer, Message { term: self.term, kind: MessageKind::Heartbeat { commit, round } }));
        }

        // A sole voter gets no replies, and is a quorum by itself.
        self.confirm_rounds();
    }

    pub(super) fn handle_heartbeat_reply(&mut self, from: PeerId, round: Round, unfit_to_lead: bool) {
        let retry_timeout = self.retry_timeout();
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&from) else { return };
        progress.able = !unfit_to_lead;

        let is_new_round = progress.round < round && round <= leader.rounds.current;
        if !is_new_round {
            return;
        }

        let was_in_transit = progress.may_be_in_transit();
        progress.round = round;
        // A late reply means that the link is congested. The messages sent before the heartbeat have only just
        // arrived, so give the follower time to write and acknowledge them.
        let is_late = round < leader.rounds.current;
        if was_in_transit && !progress.may_be_in_transit() && is_late {
            progress.restart_timeout(self.now, retry_timeout);
        }

        self.confirm_rounds();
        // Any message that was sent before this heartbeat and is still unacknowledged has been lost.
        self.retry_stalled();
    }

    fn confirm_rounds(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let answered = self.membership.latest().voters().map(|id| match leader.progress.get(&id) {
            Some(progress) if progress.is_on_probation() => Round(0),
            Some(progress) => progress.round,
            None if id == self.id => leader.rounds.current,
            None => Round(0),
        });
        let confirmed = quorum::reached_by_majority(answered);
        leader.rounds.confirm(confirmed);
    }

    /// Requests a read-index round, and returns the round's number. Returns `None` if this server is not the leader. A
    /// round that a majority confirms proves that this server was still the leader at the time of this call.
    ///
    /// All reads in a batch share one round, which [`begin_requested_round`](Self::begin_requested_round) starts.
    pub fn request_read_index(&mut self) -> Option<Round> {
        let Role::Leader(leader) = &mut self.role else { return None };
        leader.rounds.requested = true;
        Some(leader.rounds.current.next())
    }

    /// Starts a heartbeat round to confirm leadership, if a read in this batch needs that confirmation. Must be called
    /// before [`Raft::poll_ready`].
    pub fn begin_requested_round(&mut self) {
        let is_early = self.chooses_rarely(Choice::EarlyHeartbeat);
        if let Role::Leader(leader) = &self.role
            && (leader.rounds.requested || is_early)
        {
            self.begin_round();
        }
    }

    /// Returns the latest round that a majority has acknowledged. Returns `None` if this server is not the leader or
    /// has not yet applied an entry from its own term.
    ///
    /// A leader knows the true commit index only after it commits an entry from its own term (thesis 6.4). Committing
    /// is not enough, though. The preceding entries may hold writes that earlier leaders acknowledged, and a read in
    /// the same batch would miss those writes until they are applied.
    #[must_use]
    #[inline]
    pub fn confirmed_round(&self) -> Option<Round> {
        match &self.role {
            Role::Leader(leader) if self.log.applied() >= leader.reads_from => Some(leader.rounds.confirmed),
            _ => None,
        }
    }

    /// Lets this leader serve reads although it cannot commit the first entry of its term, for example because its
    /// followers' disks are full. This has an effect only if all earlier entries are known to be committed. The log of a
    /// leader contains every committed entry, so the leader then knows the true commit index.
    pub fn allow_reads_without_commit(&mut self) {
        if let Role::Leader(leader) = &mut self.role
            && self.log.commit() == leader.term_start.prev()
        {
            leader.reads_from = self.log.commit();
        }
    }

    /// Returns the index of this leader's first entry in its term, or `None` if this server is not the leader. Once
    /// that entry is applied, the state includes every write that earlier leaders acknowledged to clients. After
    /// [`Self::allow_reads_without_commit`] has had an effect, returns the preceding index.
    #[must_use]
    pub fn term_start_index(&self) -> Option<Index> {
        match &self.role {
            Role::Leader(leader) => Some(leader.reads_from),
            _ => None,
        }
    }

    /// Returns the end of the leader lease. Until then, the leader may serve reads without contacting its peers.
    ///
    /// Returns [`Instant::NEVER`] if the leader is the only voter, and [`Instant::ZERO`] if this server has no lease.
    #[must_use]
    pub fn lease_until(&self) -> Instant {
        let Role::Leader(leader) = &self.role else { return Instant::ZERO };

        // A leader must apply an entry from its own term before it serves reads. See `confirmed_round`.
        if self.log.applied() < leader.reads_from {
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

    /// Returns the ID and address of the leader, if known.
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

    /// Checks that a server with an empty disk delays its heartbeat replies until it has made a durable write. If the
    /// server replied earlier and then crashed, it would restart as a new server. It could then vote immediately, and
    /// so break the leader's lease.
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
        // Later replies do not wait for the disk, because the server now blocks votes after a restart.
        raft.handle_message(now, PeerId::numbered(1), heartbeat(2));
        assert_eq!(std::iter::from_fn(|| raft.poll_message()).count(), 1);
    }
}
