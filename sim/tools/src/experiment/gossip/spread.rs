//! Measures event dissemination time and failure detection time in pools of different sizes.

use lictor_core::gossip::Options;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use lictor_sim::shared::{Stream, stream};

use super::network::{Network, Observation, ObservationKind};
use crate::experiment::sample::Sample;
use crate::parallel::run_parallel;

/// Time that a pool runs before the measurement.
const WARM_UP: Duration = Duration::from_secs(3);
/// Number of events in each pool.
const EVENTS: usize = 10;
/// Maximum wait for an event to reach all members.
const EVENT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long an event keeps being broadcast.
const BROADCASTS_END: Duration = Duration::from_secs(3);
/// Maximum wait for all members to detect a failure.
const DEATH_TIMEOUT: Duration = Duration::from_secs(300);
/// The ratio of pool size to failures per round. Each round kills `members / MEMBERS_PER_DEATH` members, but at least
/// one and at most `MAX_DEATHS`.
const MEMBERS_PER_DEATH: usize = 64;
const MAX_DEATHS: usize = 8;
/// Number of rounds of failures in each pool.
const DEATH_ROUNDS: usize = 2;

/// The results for one pool size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Point {
    /// Number of members.
    pub(crate) size: usize,
    /// Time from firing an event until half of the members had received it.
    pub(crate) half: Sample,
    /// Time from firing an event until 99 % of the members had received it.
    pub(crate) most: Sample,
    /// Time from firing an event until all members had received it.
    pub(crate) all: Sample,
    /// The number of events that had not reached every member when their broadcast ended. The remaining members had to
    /// rely on push/pull.
    pub(crate) by_exchange: usize,
    /// Time from a member's failure until it was first suspected.
    pub(crate) suspected: Sample,
    /// Time from a member's failure until it was first declared dead.
    pub(crate) first: Sample,
    /// Time from a member's failure until all members knew of it.
    pub(crate) known: Sample,
    /// Average packets per member per second, multiplied by 1,000.
    pub(crate) packets_millis: u64,
}

/// The times that an event took to reach half, 99 % and all of the members.
type Spread = [Option<Duration>; 3];
/// The times of the three stages of failure detection: the member is first suspected, the member is first declared
/// dead, and all members know of the failure.
type Detection = [Option<Duration>; 3];

/// Measures `pools` pools of `size` members each.
pub(super) fn measure(size: usize, pools: u64, seed: u64, jobs: usize, options: &Options) -> Point {
    let mut rng = Rng::seeded(seed ^ size as u64);
    let seeds: Vec<u64> = (0..pools).map(|_| rng.u64()).collect();
    let outcomes = run_parallel(pools, jobs, |n| observe(size, seeds[n as usize], options));
    let spread = |which: usize| Sample::new(outcomes.iter().flat_map(|(events, ..)| events).map(|event| event[which]));
    let death = |which: usize| Sample::new(outcomes.iter().flat_map(|(_, deaths, _)| deaths).map(|death| death[which]));
    let late = |event: &&Spread| event[2].is_none_or(|all| all > BROADCASTS_END);
    let by_exchange = outcomes.iter().flat_map(|(events, ..)| events).filter(late).count();
    Point {
        size,
        half: spread(0),
        most: spread(1),
        all: spread(2),
        by_exchange,
        suspected: death(0),
        first: death(1),
        known: death(2),
        packets_millis: outcomes.iter().map(|(.., packets)| packets).sum::<u64>() / pools.max(1),
    }
}

fn observe(size: usize, seed: u64, options: &Options) -> (Vec<Spread>, Vec<Detection>, u64) {
    let mut rng = stream(seed, Stream::Plan);
    let mut network = Network::new(size, options, seed);
    network.run(Instant::ZERO + WARM_UP);
    let events = (0..EVENTS).map(|_| spread_one(&mut network, &mut rng)).collect();
    let deaths = (0..DEATH_ROUNDS).flat_map(|_| detect_some(&mut network, &mut rng)).collect();
    let member_seconds = size as u64 * (network.now.as_nanos() / 1_000_000_000).max(1);
    (events, deaths, network.sent.0 * 1_000 / member_seconds)
}

fn spread_one(network: &mut Network, rng: &mut Rng) -> Spread {
    // Fire at a random time after the previous event's broadcasts have ended.
    let pause = Duration::from_secs(3) + rng.duration(Duration::ZERO, Duration::from_secs(1));
    network.run(network.now + pause);
    network.seen.clear();
    let fired = network.now;
    let size = network.size();
    network.fire(rng.below(size as u64) as usize);
    let until = fired + EVENT_TIMEOUT;
    while count_events(&network.seen) < size && network.step(until) {}
    let arrivals: Vec<Duration> = network
        .seen
        .iter()
        .filter(|seen| seen.what == ObservationKind::Event)
        .map(|seen| seen.at.since(fired))
        .collect();
    [50, 99, 100].map(|percent| arrivals.get((size * percent).div_ceil(100) - 1).copied())
}

/// Returns the number of user events in `seen`. Call this only before the first member fails, while `seen` contains
/// nothing but user events.
fn count_events(seen: &[Observation]) -> usize {
    debug_assert!(seen.iter().all(|seen| seen.what == ObservationKind::Event));
    seen.len()
}

fn detect_some(network: &mut Network, rng: &mut Rng) -> Vec<Detection> {
    let count = (network.size() / MEMBERS_PER_DEATH).clamp(1, MAX_DEATHS);
    network.run(network.now + rng.duration(Duration::from_secs(5), Duration::from_secs(6)));
    let mut dead: Vec<usize> = Vec::new();
    while dead.len() < count {
        let member = rng.below(network.size() as u64) as usize;
        if network.is_up(member) && !dead.contains(&member) {
            dead.push(member);
        }
    }
    network.seen.clear();
    dead.iter().for_each(|member| network.kill(*member));
    let died = network.now;
    let living = (0..network.size()).filter(|member| network.is_up(*member)).count();
    let (mut checked, mut missing) = (0, living * count);
    while missing > 0 && network.step(died + DEATH_TIMEOUT) {
        let is_one =
            |seen: &&Observation| matches!(seen.what, ObservationKind::Failed(member) if dead.contains(&member));
        missing -= network.seen[checked..].iter().filter(is_one).count();
        checked = network.seen.len();
    }
    let detection = |member: &usize| {
        let times = |what: ObservationKind| -> Vec<Duration> {
            network.seen.iter().filter(|seen| seen.what == what).map(|seen| seen.at.since(died)).collect()
        };
        let failed = times(ObservationKind::Failed(*member));
        let known = (failed.len() == living).then(|| failed.last().copied()).flatten();
        [times(ObservationKind::Suspected(*member)).first().copied(), failed.first().copied(), known]
    };
    dead.iter().map(detection).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measurement_is_complete_and_deterministic() {
        let options = Options::default();
        let point = measure(16, 2, 1, 2, &options);
        assert_eq!(point, measure(16, 2, 1, 1, &options));
        assert_ne!(point, measure(16, 2, 2, 1, &options));
        assert_eq!((point.all.trials(), point.known.trials()), (2 * EVENTS, 2 * DEATH_ROUNDS));
        for sample in [&point.half, &point.most, &point.all, &point.suspected, &point.first, &point.known] {
            assert_eq!(sample.given_up(), 0);
        }
        assert!(point.half.percentile(50) < point.all.percentile(50));
        assert!(point.suspected.percentile(50) < point.first.percentile(50));
        // A suspicion lasts at least four seconds here, so no member is declared dead sooner.
        assert!(point.first.percentile(0).is_some_and(|least| least >= Duration::from_secs(4)));
    }
}
