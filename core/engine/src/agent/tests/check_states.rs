//! Tests the order of replies and file tasks for the states of TTL checks.

use super::driver::Driver;
use crate::api::agent::{CheckDefinition, Request};
use crate::api::{Error, Response};
use crate::io::{FileOp, Job, JobOutcome};
use crate::time::Duration;

fn register(id: &str) -> Request {
    let check = CheckDefinition { name: id.to_owned(), ttl: Duration::from_secs(60), ..CheckDefinition::default() };
    Request::RegisterCheck(Box::new(check))
}

fn update(id: &str, status: &str, output: &str) -> Request {
    Request::UpdateCheck { id: id.to_owned(), status: status.to_owned(), output: output.to_owned() }
}

fn concerns_checks(job: &Job) -> bool {
    job.ops.iter().any(|op| op.file().starts_with("agent/states/") || op.file().starts_with("agent/checks/"))
}

/// Returns an agent with passing checks, whose further file tasks for checks are held.
fn with_checks(ids: &[String]) -> Driver {
    let mut driver = Driver::lone();
    for id in ids {
        driver.call(register(id));
        driver.call(update(id, "passing", ""));
    }
    driver.holds_job = concerns_checks;
    driver
}

#[test]
fn worse_status_is_synced_and_awaited() {
    let mut driver = with_checks(&["a".to_owned()]);
    let steps = [("passing", false), ("warning", true), ("warning", false), ("critical", true), ("critical", false)];
    for (number, (status, is_worse)) in steps.into_iter().chain([("passing", false), ("critical", true)]).enumerate() {
        let call = driver.call(update("a", status, &number.to_string()));
        assert_eq!(driver.jobs.len(), 1);
        assert_eq!(driver.jobs[0].is_synced, is_worse, "step {number}");
        assert_eq!(driver.reply(call).is_none(), is_worse, "step {number}");
        assert!(driver.agent.has_unfinished(), "a shutdown waits for the state");

        driver.complete_jobs();
        assert_eq!(driver.reply(call), is_worse.then_some(Ok(Response::Done(true))));
        assert!(!driver.agent.has_unfinished());
    }
}

#[test]
fn one_better_status_per_second_is_synced_without_delaying_its_reply() {
    let mut driver = with_checks(&["a".to_owned()]);
    for (pause_ms, is_synced) in [(1_000, true), (999, false), (1, true)] {
        driver.call(update("a", "critical", ""));
        driver.complete_jobs();
        driver.wait_until(driver.now + Duration::from_millis(pause_ms));

        let call = driver.call(update("a", "passing", ""));
        assert!(driver.reply(call).is_some());
        assert_eq!(driver.jobs[0].is_synced, is_synced, "after {pause_ms} ms");
        driver.complete_jobs();
    }
}

#[test]
fn repeated_failure_waits_for_the_sync_in_flight() {
    let mut driver = with_checks(&["a".to_owned()]);
    let calls = [driver.call(update("a", "critical", "")), driver.call(update("a", "critical", ""))];
    assert!(driver.reply(calls[1]).is_none());

    driver.complete_jobs();
    assert!(calls.into_iter().all(|call| driver.reply(call).is_some()));
}

#[test]
fn registration_overtakes_queued_states() {
    let ids: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    for status in ["passing", "critical"] {
        let mut driver = with_checks(&ids);
        for id in &ids {
            driver.call(update(id, status, "new"));
        }
        let call = driver.call(register("late"));

        for _ in 0..2 {
            assert!(driver.reply(call).is_none());
            let job = driver.jobs.pop_front().unwrap();
            driver.complete(&job, JobOutcome::Done);
            driver.settle();
        }
        assert_eq!(driver.reply(call), Some(Ok(Response::Done(true))));
    }
}

#[test]
fn failure_on_a_full_disk_empties_the_state_file() {
    for (outcome, reply) in [(JobOutcome::Done, Ok(Response::Done(true))), (JobOutcome::NoRoom, Err(Error::DiskFull))] {
        let mut driver = with_checks(&["a".to_owned()]);
        let call = driver.call(update("a", "critical", "the disk is full"));
        let write = driver.jobs.pop_front().unwrap();
        driver.complete(&write, JobOutcome::NoRoom);
        driver.settle();
        assert!(driver.reply(call).is_none());

        let erasure = driver.jobs.pop_front().unwrap();
        assert!(erasure.ops.iter().any(|op| matches!(op, FileOp::Write { bytes, .. } if bytes.is_empty())));
        assert!(erasure.is_synced);
        driver.complete(&erasure, outcome);
        driver.settle();
        assert_eq!(driver.reply(call), Some(reply));
    }
}

#[test]
fn states_that_found_the_disk_full_are_stored_later() {
    let ids = ["a", "b", "c"].map(str::to_owned);
    let mut driver = with_checks(&ids);
    let refuse_jobs = |driver: &mut Driver| {
        let mut count = 0;
        while let Some(job) = driver.jobs.pop_front() {
            driver.complete(&job, JobOutcome::NoRoom);
            driver.settle();
            count += 1;
        }
        count
    };
    for id in &ids {
        driver.call(update(id, "critical", "broken"));
        refuse_jobs(&mut driver);
    }

    driver.wait_until(driver.now + Duration::from_secs(1));
    assert_eq!(refuse_jobs(&mut driver), 1, "one write finds out whether the disk has space");
    assert!(!driver.agent.has_unfinished(), "a full disk does not delay a stop");

    driver.wait_until(driver.now + Duration::from_secs(1));
    driver.complete_jobs();
    let is_broken = |bytes: &&Vec<u8>| bytes.windows(6).any(|part| part == b"broken");
    let states = driver.files.iter().filter(|(name, _)| name.starts_with("agent/states/"));
    assert_eq!(states.map(|(_, bytes)| bytes).filter(is_broken).count(), ids.len());

    driver.wait_until(driver.now + Duration::from_secs(5));
    assert!(driver.jobs.is_empty(), "the retries have ended");
}
