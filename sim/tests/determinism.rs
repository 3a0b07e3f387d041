//! Tests that a simulation run depends only on its plan and the code.

use lictor_sim::coverage::missing;
use lictor_sim::run::{Kernel, run};
use lictor_sim::scenario::Size;
use lictor_sim::stats::Stats;
use lictor_sim::swarm::{Options, swarm, swarm_until};
use lictor_sim::{Plan, Simulation};

/// Returns one of the scenario's smaller plans, because a debug build is ten times slower than a release build.
fn small_plan(scenario: &str) -> Plan {
    let size = |plan: &Plan| (plan.hosts.len() + plan.clients.len()) as u64 * (plan.fault_ms + plan.liveness_ms);
    let plans = (0..30).map(|seed| Plan::draw(seed, scenario));
    plans.filter(|plan| plan.hosts.len() >= 3 && !plan.faults.is_empty()).min_by_key(size).expect("a plan with faults")
}

/// `.ci/seeds` checks all scenarios with a release build.
#[test]
fn main_scenarios_pass_with_the_same_trace_under_every_kernel() {
    for scenario in ["kv", "members", "cluster", "locks", "exec", "acl", "wan"] {
        let plan = small_plan(scenario);
        let first = run(&plan, Kernel::default(), false);
        assert_eq!(first.failure, None, "seed {} of {scenario}", plan.seed);
        assert!(first.stats.operations() > 0, "{scenario}: {}", first.stats);
        let again = run(&plan, Kernel::Plain, false);
        assert_eq!((first.trace, first.stats), (again.trace, again.stats), "seed {} of {scenario}", plan.seed);
    }
}

#[test]
fn run_is_independent_of_threads_and_event_log() {
    let plan = small_plan("kv");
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
    let plan = small_plan("kv");
    let text = serde_json::to_string(&plan).expect("a plan is plain data");
    let read: Plan = serde_json::from_str(&text).expect("what was printed can be read");
    assert_eq!(run(&plan, Kernel::Plain, false).trace, run(&read, Kernel::Plain, false).trace);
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
