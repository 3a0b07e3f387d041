//! Runs one phase until the cluster has converged, and records the times and the load on the servers.

use lictor_core::time::Duration;
use lictor_sim::World;
use lictor_sim::shared::Traffic;

use super::convergence::{Distance, Expected, Observer};

/// Number of observations in a second of simulated time.
const POLLS_PER_SECOND: u32 = 10;

/// The results of one phase of the experiment. Each duration is the time from the start of the phase until its
/// condition became true and stayed true. A duration is `None` if its condition was false when the phase ended.
#[derive(Debug, Default)]
pub(super) struct Measurement {
    /// Time until all member lists were correct.
    pub(super) members: Option<Duration>,
    /// Time until the catalog was correct on all reachable servers.
    pub(super) catalog: Option<Duration>,
    /// Time until no agent had a broadcast left to send.
    pub(super) quiet: Option<Duration>,
    /// Whether the phase waits for all gossip broadcasts to end. They never end during a partition, because leaderless
    /// agents keep rejoining through `retry_join`, and each join causes a broadcast.
    awaits_quiet: bool,
    /// Number of agents that the catalog has wrongly shown as failed. No crash or partition affected these agents.
    pub(super) false_failures: usize,
    /// One sample for each full second of the phase, beginning with second 0.
    pub(super) samples: Vec<Sample>,
}

/// The state of the cluster at one moment. All counters run from the beginning of the experiment.
#[derive(Debug)]
pub(super) struct Sample {
    pub(super) distance: Distance,
    /// Traffic of each server.
    traffic: Vec<Traffic>,
    /// Number of committed raft entries.
    pub(super) entries: u64,
    /// Number of successful leader elections.
    elections: u64,
}

/// The load on the servers during a phase.
#[derive(Debug)]
pub(super) struct Load {
    /// Length of the measured interval.
    pub(super) seconds: usize,
    /// Mean traffic per second of the busiest server.
    pub(super) mean: Traffic,
    /// Highest traffic of any server in one second.
    pub(super) peak: Traffic,
    pub(super) entries: u64,
    pub(super) elections: u64,
}

/// Runs the world until it has stayed in the expected state for the duration `hold`. Gives up after the duration
/// `limit`.
///
/// # Errors
/// Fails if the kernel finds a violation.
pub(super) fn measure(
    world: &mut World,
    expected: &Expected,
    hold: Duration,
    limit: Duration,
) -> Result<Measurement, String> {
    let (begin, mut observer) = (world.now(), Observer::new(expected));
    let mut result = Measurement { awaits_quiet: !expected.is_partitioned(world), ..Measurement::default() };
    for poll in 0_u32.. {
        let elapsed = Duration::from_secs(poll.into()) / POLLS_PER_SECOND;
        world.step_until(begin + elapsed)?;
        let distance = observer.observe(world);
        let held_since = |since: Option<Duration>, wrong: usize| (wrong == 0).then(|| since.unwrap_or(elapsed));
        result.members = held_since(result.members, distance.wrong_lists);
        result.catalog = held_since(result.catalog, distance.wrong_nodes);
        result.quiet = held_since(result.quiet, distance.longest_queue).filter(|_| result.awaits_quiet);
        if !poll.is_multiple_of(POLLS_PER_SECOND) {
            continue;
        }
        result.samples.push(Sample::of(world, distance));
        if result.settled().is_some_and(|since| elapsed >= since + hold) {
            if observer.are_lists_exact(world) {
                break;
            }
            result.members = None;
        }
        if elapsed >= limit && result.settled().is_none() {
            break;
        }
    }
    Ok(Measurement { false_failures: observer.false_failures(), ..result })
}

impl Sample {
    fn of(world: &World, distance: Distance) -> Self {
        Self {
            distance,
            traffic: world.server_traffic(),
            entries: world.commit_index().0,
            elections: world.election_count(),
        }
    }

    /// Returns the highest message count and the highest byte count of any server. Only traffic since the sample
    /// `earlier` is counted.
    pub(super) fn busiest_since(&self, earlier: &Self) -> Traffic {
        highest(
            self.traffic.iter().zip(&earlier.traffic).map(|(now, before)| Traffic {
                messages: now.messages - before.messages,
                bytes: now.bytes - before.bytes,
            }),
        )
    }
}

impl Measurement {
    /// Returns the time until all required conditions held, or `None` if the phase did not converge.
    pub(super) fn settled(&self) -> Option<Duration> {
        let quiet = if self.awaits_quiet { self.quiet? } else { Duration::ZERO };
        Some(self.members?.max(self.catalog?).max(quiet))
    }

    /// Returns the server load from the start of the phase until the cluster settled. If the cluster was already
    /// settled or never settled, returns the load of the whole phase.
    pub(super) fn load(&self) -> Load {
        let settled = self.settled().filter(|time| !time.is_zero());
        let seconds = settled.map_or(self.samples.len() - 1, |time| time.as_millis().div_ceil(1_000) as usize);
        let (first, last) = (&self.samples[0], &self.samples[seconds]);
        let total = last.busiest_since(first);
        Load {
            seconds,
            mean: Traffic { messages: total.messages / seconds as u64, bytes: total.bytes / seconds as u64 },
            peak: highest(self.samples[..=seconds].windows(2).map(|pair| pair[1].busiest_since(&pair[0]))),
            entries: last.entries - first.entries,
            elections: last.elections - first.elections,
        }
    }
}

/// Returns the maximum of each counter.
fn highest(all: impl Iterator<Item = Traffic>) -> Traffic {
    all.fold(Traffic::default(), |most, one| Traffic {
        messages: most.messages.max(one.messages),
        bytes: most.bytes.max(one.bytes),
    })
}
