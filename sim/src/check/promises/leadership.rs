//! Derives what a leader may do from the replies that it has received.
//!
//! | rule | guarantee |
//! |---|---|
//! | `promise/lease` | A lease begins with a heartbeat that a quorum has answered, and ends with a leadership transfer. |
//! | `promise/leader-commit` | A leader commits only entries that a quorum has acknowledged to it in its term. |
//! | `promise/removal-keeps-quorum` | A leader removes a voter by itself only if a majority of the remaining voters has replied to it in its term, within the last election timeout. |

use std::collections::BTreeMap;
use std::sync::Arc;

use lictor_core::api::operator::Peer;
use lictor_core::id::{Index, PeerId, Round, Term};
use lictor_core::raft::{Configuration, MessageKind, Raft};
use lictor_core::time::Instant;

use crate::check::CheckOutcome;
use crate::require;
use crate::world::event_log::name;
use crate::world::event_log::text::span;
use crate::world::kernel::World;

/// A moment on the simulator's clock and on the leader's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Time {
    world: Instant,
    local: Instant,
}

impl Time {
    fn now(world: &World, host: usize) -> Self {
        Self { world: world.now(), local: world.hosts[host].clock.local(world.now()) }
    }
}

/// The evidence of one term of a leader.
#[derive(Debug)]
pub(super) struct Leadership {
    pub(super) term: Term,
    /// The configuration after the last step.
    members: Arc<Configuration>,
    /// The commit index after the last step.
    commit: Index,
    /// The time of the first heartbeat of each round, from the confirmed round on.
    rounds: BTreeMap<Round, Time>,
    /// The last round that each follower has answered.
    answered: BTreeMap<PeerId, Round>,
    /// The time of each follower's last reply, on the leader's clock.
    replied: BTreeMap<PeerId, Instant>,
    /// The last entry that each follower has acknowledged.
    matched: BTreeMap<PeerId, Index>,
    /// The last time at which a quorum provably followed this leader.
    confirmed: Option<Time>,
    /// The time at which the leader stepped down or asked another server to take over.
    ended: Option<Instant>,
    /// Whether the leader has applied all entries of earlier terms.
    knows_earlier_terms: bool,
}

/// Returns the highest value that a majority of the voters has reached.
fn reached_by_majority<T: Ord>(members: &Configuration, value_of: impl Fn(PeerId) -> Option<T>) -> Option<T> {
    let mut values: Vec<Option<T>> = members.voters().map(value_of).collect();
    values.sort_unstable();
    values.into_iter().rev().nth(members.voter_count() / 2).flatten()
}

impl Leadership {
    pub(super) fn new(raft: &Raft) -> Self {
        Self {
            term: raft.status().term,
            members: Arc::clone(raft.members()),
            commit: raft.log().commit(),
            rounds: BTreeMap::new(),
            answered: BTreeMap::new(),
            replied: BTreeMap::new(),
            matched: BTreeMap::new(),
            confirmed: None,
            ended: None,
            knows_earlier_terms: false,
        }
    }

    pub(super) fn send(&mut self, world: &World, host: usize, message: &MessageKind) {
        match message {
            MessageKind::Heartbeat { round, .. } => drop(self.rounds.entry(*round).or_insert(Time::now(world, host))),
            MessageKind::TimeoutNow => self.end(world.now()),
            _ => {}
        }
    }

    pub(super) fn receive_reply(&mut self, world: &World, host: usize, from: PeerId, message: &MessageKind) {
        use MessageKind::{Appended, HeartbeatReply, PieceReply, Rejected};
        if matches!(message, Appended { .. } | Rejected { .. } | HeartbeatReply { .. } | PieceReply { .. }) {
            self.replied.insert(from, Time::now(world, host).local);
        }
    }

    pub(super) fn receive_round(&mut self, from: PeerId, round: Round) {
        let answered = self.answered.entry(from).or_default();
        *answered = round.max(*answered);
    }

    pub(super) fn receive_matched(&mut self, from: PeerId, matched: Index) {
        let known = self.matched.entry(from).or_default();
        *known = matched.max(*known);
    }

    /// Ends the lease for the rest of the term.
    pub(super) fn end(&mut self, now: Instant) {
        self.ended.get_or_insert(now);
    }

    /// Counts the answered heartbeats.
    pub(super) fn confirm(&mut self, world: &World, host: usize) {
        let own = world.hosts[host].config.id;
        let followed_at = |id: PeerId| match id == own {
            true => Some(Time::now(world, host)),
            false => self.rounds.get(self.answered.get(&id)?).copied(),
        };
        self.confirmed = self.confirmed.max(reached_by_majority(&self.members, followed_at));
        while self.rounds.first_key_value().is_some_and(|(_, sent)| Some(*sent) < self.confirmed) {
            self.rounds.pop_first();
        }
    }

    fn is_sole_voter(&self, world: &World, host: usize) -> bool {
        self.members.voters().eq([world.hosts[host].config.id])
    }

    /// Returns the time on the leader's clock until which no voter of the last quorum votes for another server.
    fn lease_until(&self, world: &World, host: usize) -> Instant {
        if self.is_sole_voter(world, host) {
            return Instant::NEVER;
        }
        let options = &world.hosts[host].config.raft;
        let margin = options.election_timeout * options.clock_drift_percent * 2 / 100;
        let confirmed = self.confirmed.filter(|_| self.ended.is_none_or(|ended| ended == world.now()));
        confirmed.map_or(Instant::ZERO, |confirmed| confirmed.local + (options.election_timeout - margin))
    }

    /// Returns whether the leader may now answer a read that arrived at `arrived`. Only a read that trusts the clocks
    /// may use the lease.
    pub(super) fn may_read(&self, world: &World, host: usize, arrived: Instant, trusts_clocks: bool) -> bool {
        let is_confirmed = self.confirmed.is_some_and(|confirmed| confirmed.world >= arrived);
        let has_lease = trusts_clocks && Time::now(world, host).local < self.lease_until(world, host);
        self.knows_earlier_terms && (is_confirmed || has_lease || self.is_sole_voter(world, host))
    }

    /// Checks the voters that the leader has removed in a step. Call this before [`check`](Self::check).
    pub(super) fn check_removals(&self, world: &World, host: usize, raft: &Raft, requested: &[Peer]) -> CheckOutcome {
        let remaining = raft.members();
        if Arc::ptr_eq(&self.members, remaining) {
            return Ok(());
        }
        let (config, now) = (&world.hosts[host].config, Time::now(world, host).local);
        let replied = |id: PeerId| if id == config.id { Some(now) } else { self.replied.get(&id).copied() };
        let has_quorum =
            reached_by_majority(remaining, replied).is_some_and(|at| now.since(at) <= config.raft.election_timeout);

        for removed in self.members.voters().filter(|id| !remaining.is_member(*id)) {
            let is_requested = requested.iter().any(|peer| match peer {
                Peer::Id(text) => *text == removed.0.to_string(),
                Peer::Address(text) => text.parse().ok() == self.members.address(removed),
            });
            require!(
                has_quorum || is_requested,
                "promise/removal-keeps-quorum",
                [Host(host), Term(self.term)],
                "{} removed the voter {removed}, although no majority of the remaining voters has recently replied",
                name(host)
            );
        }
        Ok(())
    }

    /// Checks the leader's lease and commit index after a step.
    pub(super) fn check(&mut self, world: &World, host: usize, raft: &Raft) -> CheckOutcome {
        // A step that changes the members may count in the old and in the new configuration.
        let before = std::mem::replace(&mut self.members, Arc::clone(raft.members()));
        if !Arc::ptr_eq(&before, &self.members) || self.confirmed.is_none() {
            self.confirm(world, host);
        }
        let next = raft.log().get(raft.log().applied().next());
        self.knows_earlier_terms |= next.is_none_or(|entry| entry.term == self.term);

        let now = Time::now(world, host).local;
        let justified = self.lease_until(world, host).max(now);
        require!(
            raft.lease_until() <= justified,
            "promise/lease",
            [Host(host), Term(self.term)],
            "{} claims a lease for another {}, but its messages justify only {}",
            name(host),
            span(raft.lease_until().since(now)),
            span(justified.since(now))
        );

        let commit = raft.log().commit();
        if std::mem::replace(&mut self.commit, commit) == commit {
            return Ok(());
        }
        let own = world.hosts[host].config.id;
        let matched = |id: PeerId| if id == own { Some(commit) } else { self.matched.get(&id).copied() };
        let acknowledged = reached_by_majority(&before, matched).max(reached_by_majority(&self.members, matched));
        require!(
            acknowledged >= Some(commit),
            "promise/leader-commit",
            [Host(host), Term(self.term), Entry(commit)],
            "{} committed entry {commit}, but a quorum has acknowledged only entry {} in term {}",
            name(host),
            acknowledged.unwrap_or_default(),
            self.term
        );
        Ok(())
    }
}
