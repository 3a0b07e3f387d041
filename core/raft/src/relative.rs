//! Encodes a server's state with times relative to its clock. The model checker in `tests/orders` uses the encoding to
//! recognize states that it has already visited.

use super::{Entry, Leader, Raft, Role};
use lictor_base::codec;
use lictor_base::id::Index;
use lictor_base::time::{Duration, Instant};

/// The reference point for relative times.
#[derive(Clone, Copy)]
pub(super) struct Present {
    now: Instant,
    /// The upper limit for a timestamp's reported age. All older timestamps are reported with this age, so they compare
    /// as equal.
    oldest: Duration,
}

impl Present {
    /// Returns the time until `deadline`, or zero if it has passed.
    pub(super) const fn until(self, deadline: Instant) -> Duration {
        deadline.since(self.now)
    }

    /// Returns the time since `start`, capped at the maximum age.
    pub(super) fn age(self, start: Instant) -> Duration {
        self.now.since(start).min(self.oldest)
    }
}

impl Raft {
    /// Encodes all state that determines this server's future behavior, with times relative to the latest input.
    ///
    /// Two servers with the same encoding and options respond identically to the same inputs, apart from random
    /// choices. There are no random choices if [`election_spread`](crate::Options::election_spread) is zero. The
    /// encoding is inexact in one respect: it treats all times older than one election timeout as equal, although
    /// snapshot transfers distinguish such times.
    #[must_use]
    pub fn encode_relative(&self) -> Vec<u8> {
        let present = Present { now: self.now, oldest: self.config.election_timeout };
        let Self { id, term, vote, log, membership, stable, role, leader, unfit_to_lead, outbox, chunks, .. } = self;

        let entries: Vec<&Entry> = log.from(Index(0)).collect();
        let log = (log.base(), entries, log.commit(), log.applied());

        let (pre_votes, votes, leading) = match role {
            Role::Follower => (None, None, None),
            Role::PreCandidate { granted } => (Some(granted), None, None),
            Role::Candidate { granted } => (None, Some(granted), None),
            Role::Leader(leader) => (None, None, Some(leader)),
        };
        let leading = leading.map(|leader| {
            let Leader { progress, rounds, next_heartbeat, term_start, .. } = leader;
            let progress: Vec<_> =
                progress.iter().map(|(peer, progress)| (*peer, progress.relative(present))).collect();
            let transfer = leader.transfer.map(|transfer| transfer.relative(present));
            let rounds = (rounds.relative(present), present.until(*next_heartbeat));
            (progress, rounds, *term_start, leader.snapshot_transfers, transfer, leader.lease_given_up)
        });

        // A leader does not use these deadlines, and resets both when it steps down.
        let deadlines = (!self.is_leader())
            .then(|| (present.until(self.election_deadline), present.until(self.votes_blocked_until)));
        let role = (pre_votes, votes, leading, deadlines);

        codec::encode(&(
            (id, term, vote, leader, unfit_to_lead, self.undecided_elections),
            log,
            membership,
            stable.relative(),
            role,
            outbox,
            chunks,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Configuration, HardState, InitialState, Options};
    use lictor_base::id::{PeerId, WriteSeq};
    use lictor_base::rng::Rng;

    #[test]
    fn encoding_depends_only_on_relative_times() {
        let members = (1..=3).map(|n| (PeerId::numbered(n), "127.0.0.1:8300".parse().unwrap()));
        let members = Configuration::new(members);
        let started = |millis, seq| {
            let start = InitialState {
                hard_state: HardState::default(),
                snapshot: None,
                entries: Vec::new(),
                last_seq: WriteSeq(seq),
                bootstrap: Some(members.clone()),
                forced: None,
            };
            let config = Options { election_spread: Duration::ZERO, ..Options::default() };
            Raft::new(PeerId::numbered(1), config, Rng::seeded(1), start, Instant::from_millis(millis))
        };
        let (early, mut late) = (started(0, 0), started(5000, 7));
        assert_eq!(early.encode_relative(), late.encode_relative());
        late.handle_persisted(Instant::from_millis(5001), WriteSeq(7));
        assert_ne!(early.encode_relative(), late.encode_relative(), "its deadline is nearer");
    }
}
