//! Elections: terms, pre-votes, votes, leader stickiness and check-quorum.
//!
//! - A follower that loses contact with its leader first requests **pre-votes**. It starts a new term only if a
//!   majority would elect it (thesis 9.6).
//! - A server **votes** once per term, and only for a candidate whose log is at least as up to date as its own (thesis
//!   3.6.1). The vote is sent only after it is durable.
//! - A server **ignores vote requests** for one election timeout after it last heard from a leader (leader stickiness,
//!   thesis 4.2.3). The leader's lease depends on this *vote block*, so it also applies after a restart and to a leader
//!   that has stepped down.
//! - The election timer starts when a server's vote is durable, and **backs off** after each undecided election, so
//!   that slow disks only delay the result. The vote block, and with it the lease, never grows.
//! - A follower whose connection to the leader is reset **campaigns early**: as soon as its vote block ends, in the order
//!   of the voters' IDs. A reset does not prove that the leader is dead, so the vote block never shrinks.
//! - A leader **steps down** if it receives no replies from a majority for one election timeout (check-quorum, thesis
//!   6.2).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::log::Position;
use super::message::{Message, MessageKind};
use super::progress::Progress;
use super::read::ReadIndexRounds;
use super::{Configuration, Event, Leader, Payload, Raft, Role, StepDown, quorum};
use lictor_base::bounds;
use lictor_base::id::{PeerId, Term};
use lictor_base::rare::Choice;
use lictor_base::time::{Duration, Instant};

/// The number of times that the election timeout can double.
const MAX_BACKOFF_STEPS: u32 = 4;

/// The number of early campaigns after a reset. The first can fail, because the voters' blocks end at different times.
const EARLY_CAMPAIGNS: u8 = 3;

impl Raft {
    /// Reports evidence that the leader has died, such as a connection reset. Unless the leader is heard from again, this
    /// server campaigns as soon as voters may elect another one. A false report is harmless.
    pub fn suspect_leader(&mut self, now: Instant) {
        self.now = self.now.max(now);
        self.suspected_until = self.now + self.config.heartbeat_interval;
        self.arm_early_election();
    }

    fn arm_early_election(&mut self) {
        let Some(leader) = self.leader.filter(|leader| *leader != self.id) else { return };

        // Voters take turns in the order of their IDs, so that they do not split the vote.
        let earlier = self.membership.latest().voters().filter(|id| *id != leader && *id < self.id).count();
        let due = self.votes_blocked_until + self.config.heartbeat_interval / 10 + self.turns(earlier);
        self.election_deadline = self.election_deadline.min(due);
        self.early_campaigns = EARLY_CAMPAIGNS;
    }

    /// Returns the time that `count` servers need to campaign one after another.
    fn turns(&self, count: usize) -> Duration {
        self.config.heartbeat_interval / 2 * u32::try_from(count).unwrap_or(u32::MAX)
    }

    /// Compares a message's term with the current term, and adopts it if it is higher. Returns whether the message
    /// should be processed.
    pub(super) fn accept_term(&mut self, from: PeerId, message: &Message) -> bool {
        if !self.follows_term(message.term) {
            return false;
        }

        match &message.kind {
            MessageKind::PreVote { .. } | MessageKind::Vote { .. } if self.is_on_probation() => return false,
            // A pre-vote request carries a future term, and so does a reply that grants the pre-vote. That term must
            // not be adopted.
            MessageKind::PreVote { .. } | MessageKind::PreVoteReply { granted: true } => return true,
            // While votes are blocked, ignore even the candidate's term, so that a server returning from a partition
            // cannot disrupt the cluster (thesis 4.2.3, 6.4.1). Leadership transfers are exempt: the block protects the
            // leader's lease, and a transferring leader has given up its lease.
            MessageKind::Vote { transfer: false, .. } if self.is_vote_blocked() => {
                lictor_base::reached!("a candidate is ignored because the leader may hold a lease");
                return false;
            }
            _ => {}
        }

        if message.term > self.term {
            // An unsolicited reply must not depose a leader.
            if message.kind.is_reply() && !self.may_have_asked(from) {
                return false;
            }
            let is_from_leader = matches!(message.kind, MessageKind::Append { .. } | MessageKind::Heartbeat { .. });
            self.become_follower(message.term, is_from_leader.then_some(from));
        }

        if message.term < self.term {
            match message.kind {
                // Reply with the current term, so that the stale leader or candidate steps down.
                MessageKind::Append { .. } | MessageKind::Heartbeat { .. } => {
                    self.send(from, MessageKind::HeartbeatReply { round: lictor_base::id::Round(0), hampered: false });
                }
                MessageKind::Vote { .. } => self.send(from, MessageKind::VoteReply { granted: false }),
                _ => {}
            }
            return false;
        }

        true
    }

    /// Returns whether `term` is plausible enough to adopt. Adopting a term close to `u64::MAX` would leave no terms
    /// for future elections.
    #[must_use]
    pub fn follows_term(&self, term: Term) -> bool {
        term.0 <= bounds::highest(self.term.0, 1)
    }

    /// Returns whether this server may have sent a request to `peer`. Requests go only to members and to servers that
    /// are being removed.
    fn may_have_asked(&self, peer: PeerId) -> bool {
        let is_tracked = matches!(&self.role, Role::Leader(leader) if leader.progress.contains_key(&peer));
        is_tracked || self.membership.latest().is_member(peer)
    }

    /// Returns whether this server must ignore vote requests because the last known leader may still hold its lease.
    fn is_vote_blocked(&self) -> bool {
        match &self.role {
            // The leader is part of the quorum that grants its lease.
            Role::Leader(leader) => self.now < leader.rounds.lease_start() + self.config.election_timeout,
            _ => self.now < self.votes_blocked_until,
        }
    }

    /// Records a message from `leader` in the current term, and makes this server a follower of `leader`. Returns
    /// `false` if a different leader is already known for this term. The caller must then ignore the message.
    pub(super) fn accept_leader(&mut self, leader: PeerId) -> bool {
        if self.leader.is_some_and(|known| known != leader) {
            return false;
        }

        if self.leader != Some(leader) || !matches!(self.role, Role::Follower) {
            self.role = Role::Follower;
            self.set_leader(Some(leader));
        }

        self.last_contact = self.now;
        self.votes_blocked_until = self.now + self.config.election_timeout;
        self.arm_election();
        // The leader may have sent this message before it died, so the suspicion stands.
        if self.now < self.suspected_until {
            self.arm_early_election();
        }

        true
    }

    fn set_leader(&mut self, leader: Option<PeerId>) {
        if self.leader != leader {
            self.leader = leader;
            self.undecided_elections = 0;
            self.events.push(Event::LeaderChanged { leader, term: self.term });
        }
    }

    /// Resets the election deadline to a randomized timeout (thesis 3.4).
    pub(super) fn arm_election(&mut self) {
        self.early_campaigns = 0;
        let timeout = self.config.election_timeout;
        self.election_wait = self.rng.duration(timeout, timeout + self.config.election_spread);
        self.election_deadline = self.now + self.election_wait;
    }

    /// Returns whether this server's vote in the current term is still being written.
    pub(super) fn is_vote_pending(&self) -> bool {
        self.vote.is_some_and(|vote| !self.stable.is_vote_durable(self.term, vote))
    }

    /// Restarts the election timer after this server's vote has become durable.
    pub(super) fn await_election_result(&mut self) {
        let factor = 1 << self.undecided_elections.min(MAX_BACKOFF_STEPS);
        self.election_deadline = self.now + self.election_wait * factor;
        self.undecided_elections = self.undecided_elections.saturating_add(1);
    }

    pub(super) fn become_follower(&mut self, term: Term, leader: Option<PeerId>) {
        assert!(term >= self.term, "the term must not decrease: {term} after {}", self.term);

        let is_new_term = term > self.term;
        self.step_down(if is_new_term { StepDown::HigherTerm } else { StepDown::LostQuorum });
        if is_new_term {
            self.term = term;
            self.vote = None;
            // Snapshot transfer numbers restart in each term, so drop the chunks of the old term.
            self.chunks.clear();
        }

        self.role = Role::Follower;
        self.set_leader(leader);
    }

    /// Steps down if this server is the leader.
    fn step_down(&mut self, reason: StepDown) {
        let Role::Leader(leader) = &self.role else { return };

        // The leader is part of the quorum that grants its lease, so the vote block also applies to it.
        self.votes_blocked_until = leader.rounds.lease_start() + self.config.election_timeout;
        self.last_contact = self.now;
        // A leader that could serve reads had all committed entries when a quorum last confirmed it.
        if self.log.commit() >= leader.reads_from {
            self.reports.note(leader.rounds.lease_start(), self.log.commit(), self.log.applied());
        }

        self.events.push(Event::SteppedDown { term: self.term, reason });
        self.arm_election();
        self.role = Role::Follower;
    }

    /// Steps down after this leader's removal is committed, and asks the most up-to-date voter to take over immediately
    /// (thesis 4.2.2).
    pub(super) fn step_down_after_removal(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        let members = self.membership.latest();
        let successor = members.voters().max_by_key(|id| leader.progress.get(id).map(Progress::matched));

        lictor_base::reached!("a leader commits its own removal");
        self.step_down(StepDown::Removed);
        if let Some(successor) = successor {
            self.send(successor, MessageKind::TimeoutNow);
        }
        self.set_leader(None);
    }

    /// Steps down if this server is the leader, and asks the best other voter to take over immediately.
    pub(super) fn abdicate(&mut self, reason: StepDown) {
        let Role::Leader(leader) = &self.role else { return };
        let followers = leader.progress.iter().filter(|(id, _)| self.membership.latest().is_voter(**id));
        let successor = followers.max_by_key(|(_, progress)| (progress.matched(), progress.able)).map(|(id, _)| *id);

        self.step_down(reason);
        if let Some(successor) = successor {
            self.send(successor, MessageKind::TimeoutNow);
        }
        self.set_leader(None);
    }

    /// Steps down and stays out of elections for several election timeouts, so that another server can win.
    ///
    /// Use this when the followers have no disk space for a new leader's log, which prevents the leader from committing
    /// its first entry. A leader with a shorter log may still make progress.
    pub fn step_aside(&mut self) {
        if self.is_leader() {
            self.step_down(StepDown::LogRefused);
            self.set_leader(None);
            self.election_deadline = self.now + (self.config.election_timeout + self.config.election_spread) * 3;
        }
    }

    /// Handles an election timeout by starting a pre-vote (thesis 9.6).
    pub(super) fn campaign(&mut self) {
        // Read the count first, because `arm_election` resets it.
        let early = self.early_campaigns;
        self.arm_election();
        if early > 1 {
            lictor_base::reached!("a follower campaigns early after a connection reset");
            self.early_campaigns = early - 1;
            self.election_deadline = self.now + self.turns(self.membership.latest().voter_count().max(1));
        }

        self.set_leader(None);
        if !self.may_lead() || self.is_vote_pending() {
            return;
        }

        let own = Some(self.id).filter(|id| self.membership.latest().is_voter(*id));
        self.role = Role::PreCandidate { granted: own.into_iter().collect() };
        let message = Message { term: self.term.next(), kind: MessageKind::PreVote { last: self.log.last() } };
        for peer in self.membership.latest().voters().filter(|peer| *peer != self.id) {
            self.outbox.push_back((peer, message.clone()));
        }
        self.maybe_begin_term();
    }

    /// Starts a new term if a majority has granted the pre-vote.
    fn maybe_begin_term(&mut self) {
        let Role::PreCandidate { granted } = &self.role else { return };
        if self.is_majority(granted) {
            self.begin_term(false);
        }
    }

    /// Returns whether `granted` contains a majority of the voters. Non-voters are not counted. This server may itself
    /// be a non-voter, because it still campaigns while its own removal is uncommitted (thesis 4.2.2).
    fn is_majority(&self, granted: &BTreeSet<PeerId>) -> bool {
        let members = self.membership.latest();
        granted.iter().filter(|id| members.is_voter(**id)).count() >= quorum::majority(members.voter_count())
    }

    /// Starts a new term and requests votes. `transfer` is `true` if the previous leader asked this server to take
    /// over.
    pub(super) fn begin_term(&mut self, transfer: bool) {
        self.term = self.term.next();
        self.chunks.clear();
        self.vote = Some(self.id);
        self.role = Role::Candidate { granted: BTreeSet::new() };
        self.set_leader(None);
        self.events.push(Event::Campaigning { term: self.term });
        self.arm_election();

        // Send the request only once the term, vote and log are durable. Otherwise this server could crash, campaign
        // again in the same term with a shorter log, and mistake replies to the first request for replies to the
        // second.
        let message = Message { term: self.term, kind: MessageKind::Vote { last: self.log.last(), transfer } };
        let members = Arc::clone(self.membership.latest());
        for peer in members.voters().filter(|peer| *peer != self.id) {
            self.stable.send_when_durable(peer, message.clone());
        }
    }

    pub(super) fn handle_pre_vote(&mut self, from: PeerId, term: Term, last: Position) {
        if term <= self.term {
            // The candidate's term is stale. The reply carries the current term, so that the candidate can catch up.
            self.send(from, MessageKind::PreVoteReply { granted: false });
            return;
        }

        let may_grant = !self.is_vote_blocked() && last.is_up_to_date_with(self.log.last());
        // A new term would void the election for which this server is still writing its vote.
        let granted = may_grant && !self.is_vote_pending() && !self.chooses_rarely(Choice::DenyPreVote);
        if granted && self.early_campaigns > 0 {
            // Give the candidate time to write its vote, which may take longer than one turn.
            self.election_deadline = self.election_deadline.max(self.now + self.config.election_timeout / 2);
        }

        let reply_term = if granted { term } else { self.term };
        self.outbox.push_back((from, Message { term: reply_term, kind: MessageKind::PreVoteReply { granted } }));
    }

    pub(super) fn handle_pre_vote_reply(&mut self, from: PeerId, term: Term, granted: bool) {
        if let Role::PreCandidate { granted: votes } = &mut self.role
            && granted
            && term == self.term.next()
            && self.membership.latest().is_voter(from)
        {
            votes.insert(from);
            self.maybe_begin_term();
        }
    }

    pub(super) fn handle_vote(&mut self, from: PeerId, last: Position) {
        let may_vote = match self.vote {
            Some(vote) => vote == from,
            None => self.leader.is_none(),
        };

        if may_vote && last.is_up_to_date_with(self.log.last()) {
            self.vote = Some(from);
            // Give the candidate time to win.
            self.arm_election();
            self.send_when_durable(from, MessageKind::VoteReply { granted: true });
        } else {
            self.send(from, MessageKind::VoteReply { granted: false });
        }
    }

    pub(super) fn handle_vote_reply(&mut self, from: PeerId, granted: bool) {
        if let Role::Candidate { granted: votes } = &mut self.role
            && granted
            && self.membership.latest().is_voter(from)
        {
            votes.insert(from);
            self.maybe_win();
        }
    }

    /// Counts this server's own vote. Like any other vote, it counts only once it is durable.
    pub(super) fn count_own_vote(&mut self) {
        if let Role::Candidate { granted } = &mut self.role
            && self.stable.is_vote_durable(self.term, self.id)
            && self.membership.latest().is_voter(self.id)
        {
            granted.insert(self.id);
            self.maybe_win();
        }
    }

    fn maybe_win(&mut self) {
        let Role::Candidate { granted } = &self.role else { return };
        if self.is_majority(granted) {
            self.become_leader();
        }
    }

    fn become_leader(&mut self) {
        let last = self.log.last().index;
        let progress: BTreeMap<PeerId, Progress> =
            self.membership.latest().others(self.id).map(|peer| (peer, Progress::new(last, self.now))).collect();
        let uncommitted_bytes = self.log.from(self.log.commit().next()).map(|entry| entry.size()).sum();
        self.role = Role::Leader(Leader {
            progress,
            rounds: ReadIndexRounds::default(),
            next_heartbeat: self.now,
            term_start: last.next(),
            reads_from: last.next(),
            uncommitted_bytes,
            snapshot_transfers: 0,
            transfer: None,
            lease_given_up: false,
        });
        self.events.push(Event::BecameLeader { term: self.term });
        self.set_leader(Some(self.id));

        // Entries of earlier terms can be committed only together with an entry of this term (thesis 3.6.2).
        self.append(Payload::Noop);
        if let Some(forced) = self.membership.forced() {
            // Record the forced configuration in the log, so that the operator's file is no longer needed.
            let forced = Configuration::clone(forced);
            self.append(Payload::Configuration(forced));
        }

        self.begin_timed_round();
    }

    /// Steps down if no majority has replied within an election timeout (thesis 6.2). Such a leader cannot commit
    /// anything, and its clients should look for a new leader.
    pub(super) fn check_quorum(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        let heard = self.membership.latest().voters().map(|id| match leader.progress.get(&id) {
            Some(progress) if progress.is_on_probation() => Instant::ZERO,
            Some(progress) => progress.heard,
            None if id == self.id => self.now,
            None => Instant::ZERO,
        });
        let quorum_heard = quorum::reached_by_majority(heard);

        if self.now.since(quorum_heard) >= self.config.election_timeout {
            lictor_base::reached!("a leader steps down after losing contact with a quorum");
            self.become_follower(self.term, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Entry, HardState, InitialState, Options};
    use lictor_base::id::{Index, WriteSeq};
    use lictor_base::rng::Rng;

    /// Checks that a server refuses its vote if the candidate's log is stale, or while voting is blocked. The pre-vote
    /// makes the same checks, but they must be repeated because the vote request may arrive much later.
    #[test]
    fn vote_is_refused_to_a_stale_log_and_while_blocked() {
        let voters = (1..=3).map(|n| (PeerId::numbered(n), "127.0.0.1:8300".parse().unwrap()));
        let members = Payload::Configuration(Configuration::new(voters));
        let entry = |index, term, payload| Entry { index: Index(index), term: Term(term), payload };
        let start = InitialState {
            hard_state: HardState { term: Term(5), ..HardState::default() },
            entries: vec![entry(1, 1, members), entry(2, 3, Payload::Noop)],
            last_seq: WriteSeq(1),
            bootstrap: None,
            snapshot: None,
            forced: None,
        };
        let config = Options::default();
        let free = Instant::ZERO + config.election_timeout;
        let mut raft = Raft::new(PeerId::numbered(1), config, Rng::seeded(1), start, Instant::ZERO);
        let mut ask = |now, term, index, last| {
            let last = Position { index: Index(index), term: Term(last) };
            let kind = MessageKind::Vote { last, transfer: false };
            raft.handle_message(now, PeerId::numbered(2), Message { term: Term(term), kind });
            raft.vote
        };
        assert_eq!(ask(Instant::ZERO, 6, 9, 5), None, "votes are blocked");
        assert_eq!(ask(free, 6, 1, 3), None, "shorter");
        assert_eq!(ask(free, 6, 9, 2), None, "longer, but older");
        assert_eq!(ask(free, 6, 2, 3), Some(PeerId::numbered(2)));
    }

    fn member_of(log: Vec<Entry>, commit: u64) -> Raft {
        let hard_state = HardState { term: Term(5), vote: None, commit: Index(commit) };
        let start = InitialState {
            hard_state,
            entries: log,
            last_seq: WriteSeq(1),
            bootstrap: None,
            snapshot: None,
            forced: None,
        };
        Raft::new(PeerId::numbered(1), Options::default(), Rng::seeded(1), start, Instant::ZERO)
    }

    fn configuration_entry(index: u64, voters: &[u64]) -> Entry {
        let address = "127.0.0.1:8300".parse().unwrap();
        let voters = voters.iter().map(|id| (PeerId::numbered(*id), address));
        let payload = Payload::Configuration(Configuration::new(voters));
        Entry { index: Index(index), term: Term(5), payload }
    }

    /// Checks that a server still campaigns while its own removal is uncommitted. The only other voter cannot win,
    /// because its log lacks the removal entry and is therefore shorter.
    #[test]
    fn server_with_uncommitted_removal_campaigns_without_its_own_vote() {
        let log = vec![configuration_entry(1, &[1, 2]), configuration_entry(2, &[2])];
        let mut raft = member_of(log.clone(), 1);
        let due = raft.poll_timeout().expect("an election is due");
        raft.handle_timeout(due);
        let Role::PreCandidate { granted } = &raft.role else { panic!("{:?}", raft.role) };
        assert!(granted.is_empty());
        let granted = Message { term: Term(6), kind: MessageKind::PreVoteReply { granted: true } };
        raft.handle_message(due, PeerId::numbered(2), granted);
        assert!(raft.poll_ready(WriteSeq(9)).write.is_some());
        raft.handle_persisted(due, WriteSeq(9));
        let Role::Candidate { granted } = &raft.role else { panic!("{:?}", raft.role) };
        assert!(granted.is_empty());
        assert_eq!(member_of(log, 2).poll_timeout(), None, "its removal is committed");
    }

    #[test]
    fn non_voter_detects_a_lost_leader() {
        let mut raft = member_of(vec![configuration_entry(1, &[2])], 1);
        let heartbeat = MessageKind::Heartbeat { commit: Index(1), round: lictor_base::id::Round(1) };
        raft.handle_message(Instant::ZERO, PeerId::numbered(2), Message { term: Term(5), kind: heartbeat });
        assert_eq!(raft.leader(), Some(PeerId::numbered(2)));
        let due = raft.poll_timeout().expect("it watches its leader");
        raft.handle_timeout(due);
        assert_eq!((raft.leader(), raft.poll_timeout()), (None, None));
    }
}
