//! Simulation tests of the two workers. Run them with `cargo test --release`, and add `-- --nocapture` to see the
//! events that lead to the bug.

use lictor_sim::Test;

#[test]
fn worker_writes_after_losing_its_lock() {
    let result = Test::servers(3).seeds(0..200).try_run(|sim| {
        sim.guests("worker", 2, outside_worker::worker);
        sim.never_decreases("counter");
    });
    let failure = result.expect_err("some seed finds the bug");
    println!("{failure}");
    assert_eq!(failure.violation.rule, "guest/never-decreases/counter");
    assert!(failure.story.contains("loses the lock \"jobs/leader\""));
}

#[test]
fn fenced_worker_never_decreases_the_counter() {
    Test::servers(3).seeds(0..2_000).run(|sim| {
        sim.guests("worker", 2, outside_worker::fenced_worker);
        sim.never_decreases("counter");
    });
}
