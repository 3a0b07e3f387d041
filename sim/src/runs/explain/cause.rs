//! Detects when a violation is caused by the simulation plan instead of by a bug. Each rule relies on assumptions, such
//! as bounded clock drift, and a plan can break those assumptions.
//!
//! A broken assumption is blamed only if the violated rule relies on it, because a wrong explanation would hide a real
//! bug. For example, clock drift is never blamed for two leaders in one term.

use std::collections::BTreeMap;

use lictor_core::raft::Options;
use lictor_core::time::{Duration, Instant};

use crate::world::event_log::text::{percent, span};
use crate::world::event_log::{HostName, Kind, Recording};
use crate::world::kernel::oracle::session::DRIFT_PERCENT;
use crate::world::kernel::plan::Plan;
use crate::world::violation::Violation;

/// The checker rules that an early timer can violate. Rules whose names end in [`EARLY_WAKE_UP`] also belong to this
/// group, but are not listed.
const EARLY_TIMERS: [&str; 3] = ["session/no-early-expiry", "lock/lock-delay", "filter/no-hidden-wake-up"];

const EARLY_WAKE_UP: &str = "/no-spurious-wake-up";

/// Rules that are violated if a timer fires late.
const LATE_TIMERS: [&str; 4] = ["session/expires", "lock/sessions-expire", "lock/delays-end", "watch/read-answered"];

/// Rules that need a stable leader.
const NEED_LEADER: [&str; 2] = ["liveness/accepts-writes", "recipes/progress"];

/// Rules that hold only if agents answer each other before their timeouts expire.
const NEED_ANSWERS: [&str; 2] = ["fast-path/no-false-failure", "fast-path/no-error-with-leader"];

/// The threshold for heavy packet loss, in parts per million. Timeouts are expected if all links lose packets at this
/// rate. Generated plans use at most a tenth of this rate.
const HEAVY_LOSS_PPM: u32 = 100_000;

/// Maximum time that stopped hosts take to restart after the fault phase.
const RESTART_MS: u64 = 100;

/// A clock that runs at a constant rate.
#[derive(Clone, Copy, Debug)]
struct Clock {
    host: HostName,
    drift_ppm: i32,
}

impl Clock {
    fn speed(self) -> f64 {
        1.0 + f64::from(self.drift_ppm) / 1e6
    }

    /// Returns a message saying that this clock drifts by more than `limit_percent`. `what` supplies the last words:
    /// "leases tolerate" yields "… beyond the N % drift that leases tolerate".
    fn exceeds(self, limit_percent: u32, what: &str) -> String {
        let (host, speed) = (self.host, percent(1e6 + f64::from(self.drift_ppm)));
        format!("the clock of {host} runs at {speed} of normal speed, beyond the {limit_percent} % drift that {what}")
    }
}

/// Returns a one-sentence explanation of the violation, or `None` if the cause is unknown. `moment` is the time of the
/// violation.
pub(super) fn find(plan: &Plan, recording: &Recording, violation: &Violation, moment: Instant) -> Option<String> {
    let datacenter = violation.datacenter();
    let others = plan.wan.iter().flat_map(|wan| &wan.others);
    let plan = [plan].into_iter().chain(others).nth(datacenter.unwrap_or(0))?;
    let options = Options::with_multiplier(plan.raft_multiplier);
    let clocks = |window| clocks(plan, recording, moment, window);
    let tolerated = |clock: &Clock, percent: u32| clock.drift_ppm.unsigned_abs() <= percent * 10_000;
    // Finds the clock that drifts most in the direction of `sign`.
    let timers = |sign: i32| {
        let clocks = clocks(Duration::from_secs(60)).into_iter().filter(|clock| !tolerated(clock, DRIFT_PERCENT));
        let clock = clocks.filter(|clock| clock.drift_ppm * sign > 0).max_by_key(|clock| clock.drift_ppm * sign)?;
        let second = Duration::from_secs(1).div_f64(clock.speed());
        let start = clock.exceeds(DRIFT_PERCENT, "the checkers allow for timers");
        Some(format!(
            "{start} (leases have their own limit of {} %), so each second of its TTLs, lock delays and timeouts lasts {}",
            options.clock_drift_percent,
            span(second)
        ))
    };
    match violation.rule.as_str() {
        "lease/no-overlap" => {
            // The slowest possible clock makes a lease last ten times as long.
            let mut clocks = clocks(options.lease() * 10);
            clocks.retain(|clock| clock.host.host < plan.servers() && !tolerated(clock, options.clock_drift_percent));
            lease(&clocks, violation.hosts().nth(1)?, &options)
        }
        rule if EARLY_TIMERS.contains(&rule) || rule.ends_with(EARLY_WAKE_UP) => timers(1),
        rule if LATE_TIMERS.contains(&rule) => timers(-1),
        rule if NEED_ANSWERS.contains(&rule) => match plan.network.loss_ppm.saturating_add(plan.network.damage_ppm) {
            lost @ HEAVY_LOSS_PPM.. => Some(format!(
                "the plan's `network` loses {} of all messages, but this rule assumes a reliable network unless a fault \
                 such as `weather` is active",
                percent(lost)
            )),
            _ => timers(1).or_else(|| timers(-1)),
        },
        "liveness/servers-run" if plan.liveness_ms < RESTART_MS => Some(format!(
            "the plan allows {} ms for recovery, but hosts take up to {RESTART_MS} ms to restart after the faults end",
            plan.liveness_ms
        )),
        rule if NEED_LEADER.contains(&rule) => slow_cluster(plan, &options),
        _ => None,
    }
}

/// Returns every clock rate that was in effect in the datacenter during the `window` before `moment`. A host appears
/// more than once if its rate changed.
fn clocks(plan: &Plan, recording: &Recording, moment: Instant, window: Duration) -> Vec<Clock> {
    let datacenter = plan.datacenter.as_ref().map(|place| place.number);
    let mut current: BTreeMap<usize, i32> = plan.hosts.iter().map(|host| host.drift_ppm).enumerate().collect();
    let mut earlier = Vec::new();
    for event in recording.events.iter().filter(|event| event.datacenter == datacenter && event.at <= moment) {
        if let (Kind::Clock { drift_ppm }, Some(host)) = (event.kind, event.hosts.first()) {
            let replaced = current.insert(*host, drift_ppm).filter(|_| moment.since(event.at) <= window);
            earlier.extend(replaced.map(|drift_ppm| (*host, drift_ppm)));
        }
    }
    let clock = |(host, drift_ppm)| Clock { host: HostName { host, datacenter }, drift_ppm };
    earlier.into_iter().chain(current).map(clock).collect()
}

/// Explains why an election took place while `holder` still had a lease. The cause is either a slow clock on the holder
/// or a fast clock on a voter. `clocks` must contain only clocks that exceed the drift limit.
fn lease(clocks: &[Clock], holder: usize, options: &Options) -> Option<String> {
    let is_harmful = |clock: &&Clock| (clock.host.host == holder) == (clock.drift_ppm < 0);
    let clock = clocks.iter().filter(is_harmful).max_by_key(|clock| clock.drift_ppm.unsigned_abs())?;
    let start = clock.exceeds(options.clock_drift_percent, "leases tolerate");
    let (lease, timeout) = (options.lease(), options.election_timeout);
    Some(if clock.drift_ppm < 0 {
        format!("{start}, so its {} lease lasts {}", span(lease), span(lease.div_f64(clock.speed())))
    } else {
        let (waits, lease) = (span(timeout.div_f64(clock.speed())), span(lease));
        format!("{start}, so it votes again after {waits}, before the leader's {lease} lease has ended")
    })
}

/// Explains why there is no stable leader, if the network or the hosts remain too slow after the faults end.
fn slow_cluster(plan: &Plan, options: &Options) -> Option<String> {
    let servers = &plan.hosts[..plan.servers()];
    // An election needs a quorum, so the slowest server in the fastest quorum determines the delay.
    let of_quorum = |micros: &dyn Fn(usize) -> u64| {
        let mut all: Vec<u64> = (0..servers.len()).map(micros).collect();
        all.sort_unstable();
        all[servers.len() / 2]
    };
    let (low, high) = plan.network.latency_us;
    let rtt_from = |leader: usize| of_quorum(&|host| plan.zones.delay(leader, host).as_micros() as u64 * 2);
    let between_zones = (0..servers.len()).map(rtt_from).min()?;
    let delays = [
        ("a round trip on the network", low + high + plan.network.jitter_us + between_zones),
        ("a disk sync", of_quorum(&|host| servers[host].sync_us.0.midpoint(servers[host].sync_us.1))),
        ("a processing step", of_quorum(&|host| servers[host].step_us.0.midpoint(servers[host].step_us.1))),
    ];
    let (what, delay) = delays.into_iter().max_by_key(|(_, micros)| *micros)?;
    let delay = Duration::from_micros(delay);
    (servers.len() > 1 && delay >= options.election_timeout).then(|| {
        format!(
            "{what} takes about {} even without faults, but raft can keep a leader only if that is well below the \
             election timeout of {}",
            span(delay),
            span(options.election_timeout)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::violation::Subject;

    /// Builds a violation of `rule` on the hosts n1 and n2, and returns its diagnosed cause. `drifts` holds each host's
    /// clock drift, in parts per million.
    fn cause(rule: &str, drifts: [i32; 3]) -> Option<String> {
        let mut plan: Plan = r#"{ "raft_multiplier": 1 }"#.parse().unwrap();
        plan.hosts.iter_mut().zip(drifts).for_each(|(host, drift)| host.drift_ppm = drift);
        let violation = Violation::new(rule, "").about([Subject::Host(0), Subject::Host(1)]);
        find(&plan, &Recording::default(), &violation, Instant::from_millis(5_000))
    }

    #[test]
    fn slow_holder_and_fast_voter_explain_overlapping_leases() {
        assert!(cause("lease/no-overlap", [0, -700_000, 0]).unwrap().ends_with("its 180 ms lease lasts 600 ms"));
        assert!(cause("lease/no-overlap", [0, 0, 600_000]).unwrap().contains("n3 runs at 160 %"));
    }

    #[test]
    fn harmless_drift_explains_nothing() {
        assert_eq!(cause("lease/no-overlap", [50_000, -50_000, 50_000]), None);
        assert_eq!(cause("lease/no-overlap", [-700_000, 700_000, 0]), None);
        assert_eq!(cause("session/no-early-expiry", [-700_000, 20_000, 0]), None);
        assert_eq!(cause("raft/one-vote-per-term", [700_000, -700_000, 0]), None);
        assert_eq!(cause("liveness/accepts-writes", [0; 3]), None);
    }
}
