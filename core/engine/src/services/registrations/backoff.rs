//! Ends the backoff of anti-entropy as soon as the cause of its failure has ended.
//!
//! An agent with a *backlog* of changes for the catalog *probes* the servers after a failure. A probe is a leader query,
//! which costs a server far less than a comparison. An agent without a backlog keeps its long backoff, so that it does not
//! compete with the others.
//!
//! | cause | evidence that it has ended | without that evidence |
//! |---|---|---|
//! | no contact with a leader | a probe finds a leader | the usual backoff |
//! | the leader cannot commit | the leader's applied index advances | exponential backoff |
//! | overload or a rate limit | none | exponential backoff |
//! | an [`Obstacle`] | the servers withdraw their warning | the usual backoff |
//!
//! Evidence can mislead, for example on a link that carries only small messages. The pause between retries therefore
//! grows until the backlog is written.

use std::collections::BTreeSet;

use super::Registrations;
use crate::api::Error;
use crate::id::Index;
use crate::rng::Rng;
use crate::time::{Duration, Instant};

/// The interval between two probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// The longest random delay of a retry. It applies once per [`AGENTS_PER_SPREAD`] agents in the cluster.
const SPREAD: Duration = Duration::from_millis(500);
const AGENTS_PER_SPREAD: usize = 1024;
/// The bounds of the interval between two retries that follow evidence. The upper bound grows with the cluster.
const MIN_RETRY_GAP: Duration = Duration::from_millis(250);
const MAX_RETRY_GAP: Duration = Duration::from_secs(2);
/// The first pause before a retry without evidence. It grows with the cluster, and jitter can double it.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// The number of doublings after which a pause exceeds the usual backoff.
const MAX_DOUBLINGS: u32 = 5;

/// The cause of a transient failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    NoContact,
    NoCommit,
    Overload,
}

impl Cause {
    /// Returns the cause of an error, or `None` if the error is a refusal.
    pub(super) fn from_error(error: &Error) -> Option<Self> {
        match error {
            // A refusal by the quota concerns one item, and must not stop the results of other checks.
            _ if error.is_over_quota() => None,
            Error::NoLeader
            | Error::LeadershipLost
            | Error::LeaderUnreachable
            | Error::NoServers
            | Error::NoAnswer
            | Error::ShuttingDown => Some(Self::NoContact),
            Error::DiskFull | Error::CannotCommit { .. } => Some(Self::NoCommit),
            Error::Busy { .. } | Error::NoPathToDatacenter => Some(Self::Overload),
            _ => None,
        }
    }
}

/// A problem that makes the servers refuse writes, and of which they warn in their gossip tags.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Obstacle {
    FullQuota,
    UnreachablePrimary,
    StaleAclReplica,
}

/// The search for the end of a failure.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    /// The last transient failure, until a retry is scheduled or begins.
    failure: Option<Failure>,
    /// The number of early retries since the backlog was last empty.
    retries: u32,
    last_retry: Instant,
    /// The obstacles that may explain the current refusals.
    obstacles: BTreeSet<Obstacle>,
}

#[derive(Debug)]
struct Failure {
    cause: Cause,
    next_probe: Instant,
    /// The earliest time of a retry that follows evidence.
    with_evidence: Instant,
    /// The time from which any contact with a leader causes a retry.
    without_evidence: Instant,
    /// The leader's applied index at the first contact after the failure.
    applied: Option<Index>,
}

impl Backoff {
    /// Records a failed request. `scale` is the multiplier of intervals in this cluster.
    pub(super) fn fail(&mut self, now: Instant, error: &Error, scale: u32, rng: &mut Rng) {
        self.failure = Cause::from_error(error).map(|cause| {
            let factor = 1 << self.retries.min(MAX_DOUBLINGS);
            let gap = (MIN_RETRY_GAP * factor).min(MAX_RETRY_GAP * scale);
            let pause = FIRST_PAUSE * scale * factor;
            let without_evidence = now + rng.duration(pause, pause * 2);
            Failure {
                cause,
                next_probe: if cause == Cause::Overload { without_evidence } else { now },
                // A request that has waited for a leader in vain has already served this pause.
                with_evidence: if self.retries == 0 { now } else { self.last_retry + gap },
                without_evidence,
                applied: None,
            }
        });
    }

    /// Records a new refusal by the quota, which may have room again before the servers have warned of it.
    pub(super) fn note_full_quota(&mut self) {
        self.obstacles.insert(Obstacle::FullQuota);
    }

    /// Returns whether only a lack of contact delays the retry. Probes then find its end.
    pub(super) fn lacks_contact(&self) -> bool {
        self.failure.as_ref().is_some_and(|failure| failure.cause == Cause::NoContact)
    }

    /// Stops probing, because a comparison begins.
    pub(super) const fn begin_comparison(&mut self) {
        self.failure = None;
    }

    /// Resets the pauses, because the backlog is written.
    pub(super) const fn reset(&mut self) {
        self.retries = 0;
    }

    /// Records contact with a leader. Returns the time of the retry if the backoff ends.
    fn handle_contact(
        &mut self,
        now: Instant,
        applied: Option<Index>,
        agents: usize,
        rng: &mut Rng,
    ) -> Option<Instant> {
        let failure = self.failure.as_mut()?;
        let has_evidence = match failure.cause {
            Cause::NoContact => true,
            Cause::NoCommit => applied.is_some_and(|index| index > *failure.applied.get_or_insert(index)),
            Cause::Overload => false,
        };
        let earliest = if has_evidence { failure.with_evidence } else { failure.without_evidence };
        if now < earliest {
            return None;
        }

        self.failure = None;
        self.retries = self.retries.saturating_add(1);
        self.last_retry = now + draw_spread(agents, rng);
        Some(self.last_retry)
    }

    /// Replaces the known obstacles. Returns whether one of them has ended.
    fn observe_obstacles(&mut self, current: BTreeSet<Obstacle>) -> bool {
        let has_ended = !self.obstacles.is_subset(&current);
        self.obstacles = current;
        has_ended
    }
}

/// Draws the delay that keeps the agents from all retrying at once.
fn draw_spread(agents: usize, rng: &mut Rng) -> Duration {
    let spreads = u32::try_from(agents.div_ceil(AGENTS_PER_SPREAD).max(1)).unwrap_or(u32::MAX);
    rng.duration(Duration::ZERO, SPREAD.saturating_mul(spreads))
}

impl Registrations {
    /// Returns the time of the next probe, or `None` unless a backlog waits for the end of a backoff.
    pub(crate) fn next_probe(&self) -> Option<Instant> {
        let failure = self.sync.backoff.failure.as_ref()?;
        (!self.is_sync_paused && self.sync.has_backlog()).then_some(failure.next_probe)
    }

    /// Returns whether the agent must look for a leader now, and report one to
    /// [`handle_leader_contact`](Self::handle_leader_contact).
    pub(crate) fn poll_probe(&mut self, now: Instant) -> bool {
        let is_due = self.next_probe().is_some_and(|due| due <= now);
        if is_due && let Some(failure) = &mut self.sync.backoff.failure {
            failure.next_probe = now + PROBE_INTERVAL;
        }
        is_due
    }

    /// Ends the backoff if contact with a leader shows that its cause has ended. `applied` is the leader's applied index,
    /// if it is known.
    pub(crate) fn handle_leader_contact(&mut self, now: Instant, applied: Option<Index>) {
        if self.next_probe().is_none() {
            return;
        }
        let agents = self.sync.cluster;
        if let Some(at) = self.sync.backoff.handle_contact(now, applied, agents, &mut self.rng) {
            self.sync.compare_now(at);
        }
    }

    /// Retries the refused requests if an obstacle has ended. `current` holds the obstacles of which the servers warn.
    pub(crate) fn observe_obstacles(&mut self, now: Instant, current: BTreeSet<Obstacle>) {
        if self.sync.backoff.observe_obstacles(current) && self.sync.failure().is_some() {
            self.sync.compare_now(now + draw_spread(self.sync.cluster, &mut self.rng));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Busy;

    const START: Instant = Instant::from_millis(100_000);
    const STEP: Duration = Duration::from_millis(10);

    /// Returns the time from each failure to its retry, if every retry fails after `attempt` despite contact.
    fn pauses(error: &Error, attempt: Duration) -> Vec<Duration> {
        let mut rng = Rng::seeded(1);
        let mut backoff = Backoff::default();
        let mut now = START;
        let mut pauses = Vec::new();
        for _ in 0..6 {
            let failed = now;
            backoff.fail(now, error, 1, &mut rng);
            let retry = loop {
                if let Some(at) = backoff.handle_contact(now, Some(Index(7)), 1, &mut rng) {
                    break at;
                }
                now = now + STEP;
            };
            pauses.push(retry.since(failed));
            now = retry + attempt;
        }
        pauses
    }

    #[test]
    fn each_of_several_outages_ends_with_the_first_contact() {
        let pauses = pauses(&Error::NoLeader, Duration::from_secs(7));
        assert!(pauses.iter().all(|pause| *pause <= SPREAD), "{pauses:?}");
    }

    #[test]
    fn misleading_contact_slows_the_retries() {
        let pauses = pauses(&Error::ShuttingDown, Duration::ZERO);
        assert!(pauses[3..].iter().all(|pause| *pause >= MAX_RETRY_GAP), "{pauses:?}");
    }

    #[test]
    fn lasting_causes_back_off_exponentially_despite_contact() {
        for error in [Error::Busy { what: Busy::LeaderRate, limit: 1 }, Error::DiskFull] {
            for (pause, least) in pauses(&error, Duration::ZERO).into_iter().zip([1, 2, 4, 8, 16, 32]) {
                let least = Duration::from_secs(least);
                assert!((least..=least * 2 + SPREAD + STEP).contains(&pause), "{error}: {pause:?}");
            }
        }
    }

    #[test]
    fn commit_ends_only_the_backoff_after_a_full_disk() {
        let limited = Error::Busy { what: Busy::LeaderRate, limit: 1 };
        for (error, ends) in [(Error::DiskFull, true), (limited, false), (Error::PermissionDenied, false)] {
            let mut rng = Rng::seeded(1);
            let mut backoff = Backoff::default();
            backoff.fail(START, &error, 1, &mut rng);
            assert_eq!(backoff.handle_contact(START, Some(Index(7)), 1, &mut rng), None, "{error}");
            assert_eq!(backoff.handle_contact(START, Some(Index(8)), 1, &mut rng).is_some(), ends, "{error}");
        }
    }

    #[test]
    fn retries_have_a_bounded_rate_in_any_cluster() {
        for agents in [1_000, 10_000] {
            let mut per_tenth = [0; 51];
            for seed in 0..agents {
                let mut rng = Rng::seeded(seed as u64);
                let mut backoff = Backoff::default();
                backoff.fail(START, &Error::NoLeader, 1, &mut rng);
                let delay = backoff.handle_contact(START, None, agents, &mut rng).unwrap().since(START);
                assert!(agents > 1_000 || delay <= SPREAD);
                per_tenth[usize::try_from(delay.as_millis() / 100).unwrap()] += 1;
            }
            assert!(per_tenth.iter().all(|retries| *retries < 280), "{agents} agents: {per_tenth:?}");
        }
    }

    #[test]
    fn obstacle_causes_one_retry_when_it_ends() {
        let mut backoff = Backoff::default();
        let primary = || BTreeSet::from([Obstacle::UnreachablePrimary]);
        assert!(!backoff.observe_obstacles(primary()));
        assert!(!backoff.observe_obstacles(primary()));
        backoff.note_full_quota();
        assert!(backoff.observe_obstacles(primary()));
        assert!(backoff.observe_obstacles(BTreeSet::new()));
        assert!(!backoff.observe_obstacles(BTreeSet::new()));
    }
}
