//! Tests guest programs (user code that runs inside the simulator) through the public API.

mod faults;
#[cfg(madsim)]
mod on_madsim;
#[path = "../../examples/outside-worker/src/lib.rs"]
#[allow(unreachable_pub, reason = "it is the root of another crate")]
mod outside_worker;
mod reports;

use std::time::Duration;

use lictor_sim::guest::GuestFault;
use lictor_sim::{Plan, Test};

/// Returns one variant of `test` for each runtime that this build supports.
fn on_each_runtime(test: Test) -> Vec<Test> {
    let portable = test.clone().without_madsim();
    if cfg!(madsim) { vec![test, portable] } else { vec![portable] }
}

/// Returns a plan with one server and no faults other than `faults`.
fn plan_with(fault_seconds: u64, faults: &[GuestFault]) -> Plan {
    let test = Test::servers(1).fault_phase(Duration::from_secs(fault_seconds));
    let mut plan = test.recovery_phase(Duration::from_secs(5)).plan(0, |_| {});
    plan.faults.clear();
    GuestFault::set(&mut plan, faults);
    plan
}
