//! Tests that a simulation run depends only on its plan and the code. `.ci/full` checks this for every scenario.

use std::num::NonZeroU64;

use lictor_sim::coverage::missing;
use lictor_sim::run::{Kernel, run};
use lictor_sim::stats::Stats;
use lictor_sim::swarm::{Options, swarm};
use lictor_sim::{Plan, Simulation};
use lictor_tests::sweep;

/// Returns the plan of a seed. The seeds of the short sweep have small clusters and early faults.
fn plan_of(seed: u64, scenario: &str) -> Plan {
    let mut plan = Plan::draw(seed, scenario);
    fit_to_sweep(&mut plan);
    plan
}

/// Limits each datacenter of a short sweep to two seconds of faults, three seconds of recovery and two clients.
fn fit_to_sweep(plan: &mut Plan) {
    plan.fault_ms = sweep(2_000, plan.fault_ms);
    plan.liveness_ms = sweep(3_000, plan.liveness_ms);
    plan.faults.retain(|fault| fault.at_ms < plan.fault_ms);
    plan.clients.truncate(sweep(2, usize::MAX));
    if let Some(pool) = &mut plan.pool {
        // A run waits for several anti-entropy intervals before it ends.
        pool.sync_ms = sweep(pool.sync_ms.min(3_000), pool.sync_ms);
    }
    plan.wan.iter_mut().flat_map(|wan| &mut wan.others).for_each(fit_to_sweep);
}

/// Asserts that repeating a seed produces the same trace and statistics, whichever simulation kernel runs it.
fn assert_deterministic(seed: u64, scenario: &str) {
    let plan = plan_of(seed, scenario);
    let first = run(&plan, Kernel::Plain, false);
    assert_eq!(first.failure, None, "{scenario}");
    assert!(first.stats.operations() > 0, "{scenario}: {}", first.stats);

    // The first kernel is madsim's, if the build has it.
    for kernel in sweep(&Kernel::ALL[..1], Kernel::ALL) {
        let again = run(&plan, *kernel, false);
        assert_eq!(first.trace, again.trace, "{scenario} under {kernel:?}");
        assert_eq!(first.stats, again.stats, "{scenario} under {kernel:?}");
    }
}

#[test]
#[ignore = "slow"]
fn scenarios_of_one_datacenter_are_deterministic() {
    let short = [(15, "kv"), (37, "members"), (24, "cluster"), (15, "locks"), (3, "exec"), (7, "acl")];
    let long = [(1, "kv"), (2, "members"), (1, "cluster"), (3, "locks"), (3, "exec"), (1, "acl")];
    for (seed, scenario) in sweep(short, long) {
        assert_deterministic(seed, scenario);
    }
}

#[test]
#[ignore = "slow"]
fn several_datacenters_are_deterministic() {
    assert_deterministic(sweep(34, 3), "wan");
}

#[test]
#[ignore = "slow"]
fn run_is_independent_of_threads_and_event_log() {
    let plan = plan_of(sweep(29, 1), "kv");
    let alone = Simulation::new(plan.clone()).with_event_log(true).run();
    assert!(!alone.event_log.is_empty());
    let traces: Vec<_> = std::thread::scope(|scope| {
        let runs: Vec<_> =
            (0..sweep(2, 4)).map(|_| scope.spawn(|| run(&plan, Kernel::default(), false).trace)).collect();
        runs.into_iter().map(|run| run.join().expect("no run panics")).collect()
    });
    assert!(traces.iter().all(|trace| *trace == alone.trace));
}

#[test]
fn different_seeds_produce_different_runs() {
    let trace = |seed| run(&plan_of(seed, "kv"), Kernel::Plain, false).trace;
    assert_ne!(trace(sweep(29, 1)), trace(sweep(19, 7)));
}

#[test]
fn plan_survives_a_json_round_trip() {
    let plan = plan_of(sweep(29, 1), "kv");
    let text = serde_json::to_string(&plan).expect("a plan is plain data");
    let read: Plan = serde_json::from_str(&text).expect("what was printed can be read");
    assert_eq!(run(&plan, Kernel::Plain, false).trace, run(&read, Kernel::Plain, false).trace);
}

#[test]
#[ignore = "slow"]
fn swarm_ends_at_the_last_seed_or_when_its_condition_holds() {
    let plan = |seed| Ok(Plan::draw(seed, "kv"));
    let first = sweep(86, 7);
    let count = sweep(1, 2);
    let mut options = Options {
        seeds: first..first + count,
        step: NonZeroU64::MIN,
        jobs: 1,
        check_determinism: false,
        most_failures: 1,
    };
    assert_eq!(swarm(&options, plan, |_| false, |_| {}).stats.runs, count);

    options.seeds.end = first + 2;
    assert_eq!(swarm(&options, plan, |stats| stats.operations() > 0, |_| {}).stats.runs, 1);
}

#[test]
fn coverage_report_lists_unexercised_features() {
    let summary = Stats::default();
    let missing = missing("members".parse().expect("there is such a scenario"), &summary);
    assert!(missing.contains(&"clients: wakes".to_owned()), "{missing:?}");
    assert!(missing.contains(&"operator".to_owned()), "a group that no run had: {missing:?}");
}
