//! Measures convergence times and server load in a large cluster of complete agents.
//!
//! The agents run on the simulator's kernel with the default configuration. First, all agents join. Then a third of
//! them crash and restart. Finally, a third of them are cut off and reconnected. `docs/measurements/protocols.md`
//! has the results.

mod convergence;
mod phase;
mod report;
mod setup;

use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use lictor_sim::{CheckOutcome, Violation, World};

use convergence::Expected;
use phase::Measurement;

/// Length of the time window for starting the agents of one phase.
const START_WINDOW: Duration = Duration::from_secs(10);

/// Duration of the idle phase, in which nothing changes.
const IDLE_TIME: Duration = Duration::from_secs(60);

/// How long the cluster must stay converged before a phase ends. This is longer than the check interval.
const HOLD_TIME: Duration = Duration::from_secs(15);

/// Options of the experiment.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of agents, including the servers
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u16).range(9..=5_000))]
    pub(crate) agents: u16,
    /// Number of servers
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(3..=7))]
    pub(crate) servers: u16,
    /// Seed for the random number generator
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Time limit for each phase to converge, in simulated seconds. The experiment ends if a phase exceeds the limit
    #[arg(long, value_name = "TIME", default_value_t = 900, value_parser = parse_limit)]
    pub(crate) limit: u64,
    /// Also print the progress of each phase in steps of five seconds
    #[arg(long)]
    pub(crate) timeline: bool,
}

fn parse_limit(text: &str) -> Result<u64, &'static str> {
    let seconds = crate::time::parse_seconds(text).ok();
    seconds.filter(|seconds| *seconds >= 60).ok_or("expected at least 60 seconds, such as 900 or 15m")
}

/// Runs the experiment, and returns its tables.
///
/// # Errors
/// Fails if the agents violate one of the simulator's safety rules.
pub(crate) fn conduct(args: &Args) -> Result<String, String> {
    let mut world = setup::world(args);
    let phases = run_phases(args, &mut world).map_err(|error| {
        let Violation { rule, text, .. } = Violation::decode(&error, world.finder());
        format!("violation of {rule} at {}: {text}", world.now())
    })?;
    Ok(report::text(args, &phases))
}

/// A phase of the experiment. Each phase is named after the change that starts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Join,
    Idle,
    Crash,
    Restart,
    Partition,
    Heal,
}

impl Phase {
    const ALL: [Self; 6] = [Self::Join, Self::Idle, Self::Crash, Self::Restart, Self::Partition, Self::Heal];
}

/// Runs the phases in order. Stops after the first phase that does not converge.
fn run_phases(args: &Args, world: &mut World) -> Result<Vec<(Phase, Measurement)>, String> {
    let mut rng = world.rng("large-cluster", 0);
    let mut expected = Expected::new(world);
    let mut results = Vec::new();
    for phase in Phase::ALL {
        begin(phase, world, &mut expected, &mut rng)?;
        let hold = if phase == Phase::Idle { IDLE_TIME } else { HOLD_TIME };
        let measurement = phase::measure(world, &expected, hold, Duration::from_secs(args.limit))?;
        let has_converged = measurement.settled().is_some();
        results.push((phase, measurement));
        if !has_converged {
            break;
        }
    }
    Ok(results)
}

/// Applies the change that starts a phase, and updates the expected state of the cluster.
fn begin(phase: Phase, world: &mut World, expected: &mut Expected, rng: &mut Rng) -> CheckOutcome {
    let (servers, hosts) = (world.server_count(), world.host_count());
    match phase {
        Phase::Join => {
            (0..servers).try_for_each(|host| world.start_host(host))?;
            start_soon(world, servers..hosts, rng);
        }
        Phase::Idle => {}
        Phase::Crash => {
            expected.separate(&draw_third(world, rng));
            expected.affected().try_for_each(|host| world.stop_host(host, false))?;
        }
        Phase::Restart => {
            start_soon(world, expected.affected(), rng);
            expected.reunite();
        }
        Phase::Partition => {
            expected.separate(&draw_third(world, rng));
            for inside in expected.affected() {
                let outside = (0..hosts).filter(|host| !expected.is_affected(*host));
                let links: Vec<_> = outside.flat_map(|host| [(inside, host), (host, inside)]).collect();
                world.net_mut().block(&links);
            }
        }
        Phase::Heal => {
            world.net_mut().heal();
            expected.reunite();
        }
    }
    Ok(())
}

/// Schedules the start of each host at a random time within [`START_WINDOW`].
fn start_soon(world: &mut World, hosts: impl Iterator<Item = usize>, rng: &mut Rng) {
    for host in hosts {
        world.start_after(rng.duration(Duration::ZERO, START_WINDOW), host);
    }
}

/// Selects a third of the hosts. First takes as many servers as possible while leaving a quorum, starting with the
/// leader. Then adds random client agents.
fn draw_third(world: &World, rng: &mut Rng) -> Vec<usize> {
    let (servers, hosts) = (world.server_count(), world.host_count());
    let leader = world.leader().unwrap_or_default();
    let mut third: Vec<usize> = (0..(servers - 1) / 2).map(|offset| (leader + offset) % servers).collect();
    let mut clients: Vec<usize> = (servers..hosts).collect();
    while third.len() < hosts / 3 {
        third.push(clients.swap_remove(rng.below(clients.len() as u64) as usize));
    }
    third
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use lictor_tests::sweep;

    use super::*;

    /// The results of one run, which the tests share.
    static PHASES: LazyLock<Vec<(Phase, Measurement)>> =
        LazyLock::new(|| run_phases(&small(), &mut setup::world(&small())).unwrap());

    fn small() -> Args {
        Args { agents: sweep(6, 12), servers: 3, seed: 1, limit: 900, timeline: true }
    }

    #[test]
    fn small_cluster_converges_in_every_phase() {
        assert_eq!(PHASES.len(), Phase::ALL.len());
        for (phase, measurement) in PHASES.iter() {
            let settled = measurement.settled().unwrap_or_else(|| panic!("{phase:?} did not converge"));
            assert_eq!(settled.is_zero(), *phase == Phase::Idle, "{phase:?} took {settled:?}");
            let load = measurement.load();
            assert!(load.mean.messages > 0 && load.peak.bytes >= load.mean.bytes, "{phase:?}: {load:?}");
            if matches!(phase, Phase::Join | Phase::Crash | Phase::Partition) {
                assert!(load.elections > 0 && load.entries > 0, "{phase:?}: {load:?}");
            }
        }
    }

    #[test]
    fn same_seed_gives_the_same_tables() {
        assert_eq!(conduct(&small()).unwrap(), report::text(&small(), &PHASES));
    }
}
