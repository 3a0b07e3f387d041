//! Tests that shrinking preserves the failure, and keeps only the parts of the plan that cause it.

use std::time::Duration;

use lictor_core::api::Response;
use lictor_core::id::CallId;
use lictor_sim::fault::machines::Crash;
use lictor_sim::fault::{ScheduledFault, Target};
use lictor_sim::shrink::{Options, Shrunk, is_alike, shrink};
use lictor_sim::{Answer, CheckOutcome, Checker, OpenCall, Plan, Simulation, World, ensure};
use lictor_tests::sweep;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

/// A checker that reports any write after a restart as a violation. It imitates a bug that needs both a fault and a
/// client.
#[derive(Debug, Default)]
struct WriteAfterRestart {
    starts: usize,
}

impl Checker for WriteAfterRestart {
    fn handle_start(&mut self, _: &mut World, _: usize) -> CheckOutcome {
        self.starts += 1;
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, _: &OpenCall, answer: &Answer) -> CheckOutcome {
        let is_write = matches!(answer, Answer::Reply(Ok(Response::Done(true)))) && world.has_clients();
        ensure!(self.starts <= world.host_count() || !is_write, "call {id} writes after a restart");
        Ok(())
    }

    /// Reports a different failure in a single-host cluster. Shrinking must not mistake this failure for the original
    /// one.
    fn handle_step(&mut self, world: &mut World, _: usize) -> CheckOutcome {
        ensure!(world.host_count() > 1, "one host is no cluster");
        Ok(())
    }
}

fn simulate(plan: Plan) -> Simulation {
    Simulation::new(plan).checker(WriteAfterRestart::default())
}

fn shrunk(plan: &Plan, jobs: usize, time_limit: Option<Duration>) -> Shrunk {
    shrink(plan, Options { jobs, time_limit }, simulate, |_, _| {}).expect("the plan fails")
}

/// Returns a shortened random plan, with an added crash and an added writer. The plan's clients are slowed down, so
/// that the simulation finishes quickly.
fn failing_plan(seed: u64, scenario: &str, crash_ms: u64) -> Plan {
    let mut plan = (seed..).map(|seed| Plan::draw(seed, scenario)).find(|plan| plan.hosts.len() > 1).expect("some are");
    plan.faults.truncate(sweep(1, 4));
    plan.faults.iter_mut().for_each(|fault| fault.at_ms %= 1_000);
    plan.faults.push(ScheduledFault::new(crash_ms, Crash { target: Target::Follower, down_ms: 50 }));
    plan.faults.sort_by_key(|fault| fault.at_ms);
    plan.fault_ms = 2_000;
    plan.liveness_ms = sweep(500, 30_000);
    plan.raft_multiplier = sweep(1, plan.raft_multiplier);
    plan.clients.truncate(sweep(1, usize::MAX));
    plan.clients.push(crate::slow_clock().clients.swap_remove(1));
    plan.clients.iter_mut().for_each(|client| (client.host, client.think_us) = (client.host % 2, (200_000, 400_000)));
    plan
}

proptest! {
    // The fixed seed keeps the cases, and therefore the test's duration, the same in every run.
    #![proptest_config(ProptestConfig { cases: sweep(1, 6), rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    #[ignore = "slow"]
    fn smallest_plan_fails_in_the_same_way(
        seed in 0..1_000_000_u64,
        scenario in prop::sample::select(&["kv", "members", "locks"][..sweep(1, 3)]),
        crash_ms in 1..1_000_u64,
    ) {
        let plan = failing_plan(seed, scenario, crash_ms);
        let before = simulate(plan.clone()).run().failure.expect("the plan fails");
        let after = shrunk(&plan, 2, None);
        let saved: Plan = serde_json::from_str(&serde_json::to_string(&after.plan)?)?;
        prop_assert_eq!(saved.check(), Ok(()));
        prop_assert_eq!(simulate(saved).run().failure, Some(after.failure.clone()));
        prop_assert!(after.is_complete && is_alike(&before, &after.failure), "{before} became {}", after.failure);
        let Plan { faults, clients, hosts, .. } = &after.plan;
        prop_assert!(faults.len() == 1 && clients.len() <= 1 && hosts.len() == 2, "{}", after.plan.size());
    }
}

#[test]
#[ignore = "slow"]
fn result_does_not_depend_on_the_number_of_jobs() {
    let plan = failing_plan(1, "kv", 300);
    let (alone, together) = (shrunk(&plan, 1, None), shrunk(&plan, 4, None));
    assert_eq!((alone.plan, alone.runs), (together.plan, together.runs));
}

#[test]
fn result_still_fails_with_a_time_limit_of_zero() {
    let result = shrunk(&failing_plan(1, "kv", 300), 2, Some(Duration::ZERO));
    assert!(!result.is_complete);
    assert_eq!(simulate(result.plan).run().failure, Some(result.failure));
}
