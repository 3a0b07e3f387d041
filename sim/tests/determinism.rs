//! Tests that a simulation run depends only on its plan and the code.

use lictor_sim::coverage::missing;
use lictor_sim::run::{Kernel, run};
use lictor_sim::scenario::Size;
use lictor_sim::stats::Stats;
use lictor_sim::swarm::{Options, swarm, swarm_until};
use lictor_sim::{Plan, Simulation};

/// Asserts that repeating a seed produces the same trace and statistics, whichever simulation kernel runs it.
fn assert_deterministic(scenario: &str, seeds: &[u64]) {
    for seed in seeds {
        let plan = Plan::draw(*seed, scenario);
        let first = run(&plan, Kernel::default(), false);
        assert_eq!(first.failure, None, "seed {seed}");
        for kernel in Kernel::ALL {
            let again = run(&plan, *kernel, false);
            assert_eq!(first.trace, again.trace, "seed {seed} under {kernel:?}");
            assert_eq!(first.stats, again.stats, "seed {seed} under {kernel:?}");
        }
    }
}

#[test]
fn every_scenario_is_deterministic() {
    for (scenario, seeds) in [
        ("kv", &[3, 7][..]),
        ("members", &[2]),
        ("cluster", &[1]),
        ("locks", &[2]),
        ("exec", &[3]),
        ("acl", &[1]),
        ("wan", &[2]),
    ] {
        assert_deterministic(scenario, seeds);
    }
}

#[test]
fn run_is_independent_of_threads_and_event_log() {
    let plan = Plan::draw(7, "kv");
    let alone = Simulation::new(plan.clone()).with_event_log(true).run();
    assert!(!alone.event_log.is_empty());
    let traces: Vec<_> = std::thread::scope(|scope| {
        let runs: Vec<_> = (0..4).map(|_| scope.spawn(|| run(&plan, Kernel::default(), false).trace)).collect();
        runs.into_iter().map(|run| run.join().expect("no run panics")).collect()
    });
    assert!(traces.iter().all(|trace| *trace == alone.trace));
}

#[test]
fn different_seeds_produce_different_runs() {
    let trace = |seed| run(&Plan::draw(seed, "kv"), Kernel::Plain, false).trace;
    assert_ne!(trace(1), trace(2));
}

#[test]
fn plan_survives_a_json_round_trip() {
    let plan = Plan::draw(5, "kv");
    let text = serde_json::to_string(&plan).expect("a plan is plain data");
    let read: Plan = serde_json::from_str(&text).expect("what was printed can be read");
    assert_eq!(run(&plan, Kernel::Plain, false).trace, run(&read, Kernel::Plain, false).trace);
}

/// Runs only a few seeds, because a debug build is ten times slower. `lictor-sim swarm --all-exercised` checks the full
/// coverage of each scenario.
#[test]
fn some_seeds_of_each_scenario_pass() {
    for scenario in ["kv", "members", "cluster", "locks", "exec", "acl", "wan"] {
        let scenario = scenario.parse().expect("there is such a scenario");
        let (size, check_determinism) = (Size::default(), false);
        let options = Options { seeds: 0..2, jobs: 2, scenario, size, check_determinism, most_failures: 1 };
        let summary = swarm(&options, |_| {});
        let failures: Vec<_> = summary.failures.iter().map(|report| (report.seed, report.failure.clone())).collect();
        assert!(failures.is_empty(), "{scenario}: {failures:?}");
        assert!(summary.stats.operations() > 0, "{scenario}: {}", summary.stats);
    }
}

#[test]
fn swarm_ends_at_the_last_seed_or_when_its_condition_holds() {
    let scenario = "kv".parse().expect("there is such a scenario");
    let (size, check_determinism) = (Size::default(), false);
    let options = Options { seeds: 1..3, jobs: 1, scenario, size, check_determinism, most_failures: 1 };
    assert_eq!(swarm(&options, |_| {}).stats.runs, 2);
    assert_eq!(swarm_until(&options, |stats| stats.operations() > 0, |_| {}).stats.runs, 1);
}

#[test]
fn coverage_report_lists_unexercised_features() {
    let summary = Stats::default();
    let missing = missing("members".parse().expect("there is such a scenario"), &summary);
    assert!(missing.contains(&"clients: wakes".to_owned()), "{missing:?}");
    assert!(missing.contains(&"operator".to_owned()), "a group that no run had: {missing:?}");
}
