//! Measures false positives in failure detection while some members repeatedly stall. A false positive occurs when a
//! healthy member is declared dead.
//!
//! This reproduces the "interval" experiment in the Lifeguard paper (Dadgar, Phillips, Currey, 2018). C members stall
//! simultaneously for a time D, run for a time I, and then stall again. A stalled member neither sends nor processes
//! messages, but its clock keeps running.

use lictor_core::gossip::Options;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use lictor_sim::shared::{Stream, stream};

use super::network::{Network, ObservationKind};
use crate::experiment::sample::Sample;
use crate::parallel::run_parallel;

/// Number of members, as in the paper.
pub(crate) const MEMBERS: usize = 128;
/// Duration of a test, as in the paper.
const TEST: Duration = Duration::from_secs(120);
const WARM_UP: Duration = Duration::from_secs(3);
/// The earliest and the latest time at which a test kills a healthy member. Both times are measured from the start of
/// the test.
const DEATH_AFTER: (Duration, Duration) = (Duration::from_secs(40), Duration::from_secs(60));
/// The maximum time to wait for a failure to be detected. In a test with slow members, this time counts from the end of
/// the test. In other tests, it counts from the failure.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The pattern in which slow members alternately stall and run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rhythm {
    /// Duration of each stall (D in the paper).
    pub(crate) silent: Duration,
    /// Running time between stalls (I in the paper).
    pub(crate) working: Duration,
}

/// Result of one test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Outcome {
    /// Number of times that any member declared a healthy member dead.
    pub(crate) false_positives: u64,
    /// The number of times that a healthy member wrongly declared another member dead.
    pub(crate) by_healthy: u64,
    /// Time until the real failure was first detected. Only detections by healthy members count.
    pub(crate) first: Option<Duration>,
    /// Time from the failure until all healthy members knew of it.
    pub(crate) known: Option<Duration>,
    /// Packets sent during the test.
    pub(crate) packets: u64,
    /// Bytes sent during the test.
    pub(crate) bytes: u64,
}

/// The combined results of several tests. The tests share the same configuration and the same number of slow members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Total {
    /// Number of false positives.
    pub(crate) false_positives: u64,
    /// Number of false positives that healthy members raised.
    pub(crate) by_healthy: u64,
    /// For each test, the time until the failure was first detected.
    pub(crate) first: Sample,
    /// For each test, the time until all healthy members knew of the failure.
    pub(crate) known: Sample,
    /// Number of packets sent.
    pub(crate) packets: u64,
    /// Number of bytes sent.
    pub(crate) bytes: u64,
}

impl Total {
    /// Combines the results of several tests.
    pub(crate) fn of(outcomes: &[Outcome]) -> Self {
        let sum = |count: fn(&Outcome) -> u64| outcomes.iter().map(count).sum();
        Self {
            false_positives: sum(|outcome| outcome.false_positives),
            by_healthy: sum(|outcome| outcome.by_healthy),
            first: Sample::new(outcomes.iter().map(|outcome| outcome.first)),
            known: Sample::new(outcomes.iter().map(|outcome| outcome.known)),
            packets: sum(|outcome| outcome.packets),
            bytes: sum(|outcome| outcome.bytes),
        }
    }
}

/// Runs `repetitions` tests for each stall pattern. `slow` is the number of slow members. The `n`th test uses the same
/// members, latencies and failures regardless of `options`.
pub(super) fn test_all(
    options: &Options,
    slow: usize,
    rhythms: &[Rhythm],
    repetitions: u64,
    seed: u64,
    jobs: usize,
) -> Vec<Outcome> {
    let mut rng = Rng::seeded(seed ^ ((slow as u64) << 32));
    let tests = repetitions * rhythms.len() as u64;
    let seeds: Vec<u64> = (0..tests).map(|_| rng.u64()).collect();
    run_parallel(tests, jobs, |n| {
        let rhythm = rhythms[n as usize % rhythms.len()];
        test(options, slow, rhythm, seeds[n as usize])
    })
}

fn test(options: &Options, slow: usize, rhythm: Rhythm, seed: u64) -> Outcome {
    let mut rng = stream(seed, Stream::Plan);
    let mut network = Network::new(MEMBERS, options, seed);
    // The first members in this order are slow, and the last one dies.
    let mut order: Vec<usize> = (0..MEMBERS).collect();
    for last in (1..MEMBERS).rev() {
        order.swap(last, rng.below(last as u64 + 1) as usize);
    }
    let (slow, victim) = (&order[..slow.min(MEMBERS - 2)], order[MEMBERS - 1]);
    network.run(Instant::ZERO + WARM_UP);
    let (begun, sent) = (network.now, network.sent);
    let (end, death) = (begun + TEST, begun + rng.duration(DEATH_AFTER.0, DEATH_AFTER.1));
    let mut next = begun;
    while next < end {
        network.run_past(death, next, |network| network.kill(victim));
        // The last stall ends with the test, after which all members run normally.
        let until = (next + rhythm.silent).min(end);
        slow.iter().for_each(|member| network.block(*member, until));
        next = until + rhythm.working;
    }
    network.run_past(death, end, |network| network.kill(victim));
    let (packets, bytes) = (network.sent.0 - sent.0, network.sent.1 - sent.1);
    let healthy = |member: usize| !slow.contains(&member);
    let wrong = network.seen.iter().filter(|seen| match seen.what {
        ObservationKind::Failed(member) => healthy(member) && (member != victim || seen.at < death),
        _ => false,
    });
    let (mut false_positives, mut by_healthy) = (0, 0);
    for seen in wrong {
        false_positives += 1;
        by_healthy += u64::from(healthy(seen.by));
    }
    let (first, known) = network.death_noticed(victim, death, MEMBERS - 1 - slow.len(), healthy, end + TIMEOUT);
    Outcome { false_positives, by_healthy, first, known, packets, bytes }
}

/// The number of members to kill in each pool when no member is slow. They are killed one at a time. After all members
/// have detected a failure, the experiment waits `BETWEEN_DEATHS` before the next kill.
const DEATHS: usize = 8;
const BETWEEN_DEATHS: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(6));

/// Measures failure detection in pools without slow members. `pools` is the number of pools. Returns two samples: the
/// time until the first member detected each failure, and the time until all members did.
pub(super) fn quiet_deaths(options: &Options, pools: u64, seed: u64, jobs: usize) -> (Sample, Sample) {
    let mut rng = Rng::seeded(seed);
    let seeds: Vec<u64> = (0..pools).map(|_| rng.u64()).collect();
    let deaths: Vec<_> = run_parallel(pools, jobs, |n| deaths(options, seeds[n as usize])).concat();
    (Sample::new(deaths.iter().map(|death| death.0)), Sample::new(deaths.iter().map(|death| death.1)))
}

fn deaths(options: &Options, seed: u64) -> Vec<(Option<Duration>, Option<Duration>)> {
    let mut rng = stream(seed, Stream::Plan);
    let mut network = Network::new(MEMBERS, options, seed);
    network.run(Instant::ZERO + WARM_UP);
    let mut all = Vec::new();
    for gone in 1..=DEATHS {
        // Members are interchangeable, so they can fail in order.
        let (victim, died) = (gone - 1, network.now);
        network.seen.clear();
        network.kill(victim);
        all.push(network.death_noticed(victim, died, MEMBERS - gone, |_| true, died + TIMEOUT));
        // Wait until the failure is no longer being broadcast.
        network.run(network.now + rng.duration(BETWEEN_DEATHS.0, BETWEEN_DEATHS.1));
    }
    all
}

impl Network {
    /// Runs the network until `wanted` members have detected the failure of `victim`, or until the deadline `until`.
    /// Ignores members for which `count` returns false. Returns the times of the first and the last detection, relative
    /// to `died`.
    fn death_noticed(
        &mut self,
        victim: usize,
        died: Instant,
        wanted: usize,
        count: impl Fn(usize) -> bool,
        until: Instant,
    ) -> (Option<Duration>, Option<Duration>) {
        let (mut noticed, mut checked) = (Vec::new(), 0);
        loop {
            let event = self.seen[checked..].iter();
            let right =
                event.filter(|seen| seen.what == ObservationKind::Failed(victim) && seen.at >= died && count(seen.by));
            noticed.extend(right.map(|seen| seen.at.since(died)));
            checked = self.seen.len();
            if noticed.len() >= wanted || !self.step(until) {
                return (noticed.first().copied(), noticed.get(wanted - 1).copied());
            }
        }
    }

    /// Runs the network up to the time `until`. If the time `at` falls within that period, pauses there to call `act`.
    fn run_past(&mut self, at: Instant, until: Instant, act: impl FnOnce(&mut Self)) {
        if self.now < at && at <= until {
            self.run(at);
            act(self);
        }
        self.run(until);
    }
}

#[cfg(test)]
mod tests {
    use lictor_tests::sweep;

    use super::*;

    fn rhythm(silent: u64, working: u64) -> Rhythm {
        Rhythm { silent: Duration::from_millis(silent), working: Duration::from_millis(working) }
    }

    #[test]
    fn no_false_positives_without_slow_members() {
        let outcomes = test_all(&Options::default(), 0, &[rhythm(8_192, 1_024)], sweep(1, 2), 1, 2);
        for outcome in outcomes {
            assert_eq!((outcome.false_positives, outcome.by_healthy), (0, 0));
            let (first, known) = (outcome.first.expect("noticed"), outcome.known.expect("by all"));
            assert!(first > Duration::from_secs(8) && first <= known && known < Duration::from_secs(20), "{outcome:?}");
        }
    }

    #[test]
    fn lifeguard_prevents_false_positives_caused_by_slow_members() {
        let slow = sweep(1, 8);
        let rhythms = [rhythm(16_384, 64)];
        let plain = Options { awareness_max: 1, suspicion_max_mult: 1, buddy: false, ..Options::default() };
        let with = test_all(&Options::default(), slow, &rhythms, 1, 1, 1);
        let without = test_all(&plain, slow, &rhythms, 1, 1, 1);
        assert_eq!(with, test_all(&Options::default(), slow, &rhythms, 1, 1, 2));
        let (with, without) = (Total::of(&with), Total::of(&without));
        assert!(without.false_positives >= without.by_healthy && without.by_healthy > 100, "{without:?}");
        assert!(with.by_healthy * 20 <= without.by_healthy, "{} and {}", with.by_healthy, without.by_healthy);
    }
}
