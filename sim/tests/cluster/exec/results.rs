//! Tests of job results: silent and skipped nodes, commands that cannot start, and timeouts.

use lictor_core::exec::child::Signal;
use lictor_core::protocol::Protocol;

use super::*;

#[test]
fn agent_without_a_token_fails_the_job_although_others_succeed() {
    let mut cluster = cluster_with(1, |host, config| drop(config.acl.agent_token.take_if(|_| host == 8)));
    let mut job = Job::new(shell(), Options { node: "n[78]".to_owned(), ..as_root() });
    let run = job.next_start(&mut cluster);
    exit(&mut cluster, run, 0);
    assert_eq!(job.finish(&mut cluster), Outcome::Unsuccessful);
    assert_eq!(job.statuses(), [("n7", NodeStatus::Succeeded), ("n8", NodeStatus::Silent)]);
}

#[test]
fn agent_that_misses_the_event_is_reminded_and_runs_the_job_once() {
    let mut cluster = cluster_with(1, |_, _| {});
    let mut job = Job::new(shell(), as_root());
    cluster.partition(&[8], &[1, 7, 9]);
    job.run_until(&mut cluster, SECOND, |_, _| false);
    let mut runs = take_started(&mut cluster);
    assert_eq!(runs.len(), 2, "{runs:?}");

    cluster.heal();
    runs.push(job.next_start(&mut cluster));
    runs.into_iter().for_each(|run| exit(&mut cluster, run, 0));
    assert_eq!(job.finish(&mut cluster), Outcome::Success);
    assert_eq!(job.summary().completed, 3);
    assert!(!has_started(&cluster));
}

#[test]
fn job_fails_if_its_only_target_is_down() {
    let mut cluster = cluster_with(1, |_, _| {});
    cluster.power_off(9);
    cluster.run(SECOND * 60);
    let mut job = Job::new(shell(), Options { node: "^n9$".to_owned(), ..as_root() });
    assert_eq!(job.finish(&mut cluster), Outcome::Unsuccessful);
    assert_eq!(job.skipped(), [("n9", "down")]);
}

#[test]
fn job_fails_if_none_of_its_targets_answers() {
    let mut cluster = cluster_with(1, |_, config| config.acl.agent_token = None);
    let mut job = Job::new(shell(), as_root());
    assert_eq!(job.finish(&mut cluster), Outcome::Unsuccessful);
    assert_eq!(job.statuses(), ["n7", "n8", "n9"].map(|node| (node, NodeStatus::Silent)));
    assert_eq!(job.skipped(), [("n1", "disabled")]);
}

#[test]
#[ignore = "slow"]
fn failed_and_older_members_are_skipped_and_start_failures_report_a_reason() {
    let mut cluster =
        cluster_with(2, |host, config| config.protocol = if host == 8 { Protocol::V9 } else { Protocol::NEWEST });
    cluster.power_off(9);
    cluster.run(SECOND * 60);
    let mut job = Job::new(shell(), Options { timeout: Some(SECOND * 60), ..as_root() });
    let run = job.next_start(&mut cluster);
    end(&mut cluster, run, Ended::Failed { reason: "uptime: no such file".to_owned() });
    assert_eq!(job.finish(&mut cluster), Outcome::Unsuccessful);
    assert_eq!(job.statuses(), [("n7", NodeStatus::CouldNotStart)]);
    assert_eq!(job.summary().results[0].reason, "uptime: no such file");
    assert_eq!(job.skipped(), [("n1", "disabled"), ("n8", "unable"), ("n9", "down")]);
    assert!(!has_started(&cluster));
}

#[test]
fn timeout_terminates_and_then_kills_the_command() {
    let mut cluster = cluster_with(3, |_, _| {});
    let mut job = Job::new(shell(), Options { node: "^n7$".to_owned(), timeout: Some(SECOND * 10), ..as_root() });
    let run = job.next_start(&mut cluster);
    let started = cluster.now();
    for (signal, seconds) in [(Signal::Terminate, 10.0), (Signal::Kill, 15.0)] {
        let sent = (7, Action::Signal { id: run.1, signal });
        assert!(job.run_until(&mut cluster, SECOND * 11, |_, cluster| cluster.child_actions().contains(&sent)));
        assert!((cluster.now().since(started).as_secs_f64() - seconds).abs() < 0.1, "{signal:?}");
    }
    // A command that catches the signal and exits with 0 still counts as timed out.
    exit(&mut cluster, run, 0);
    assert_eq!(job.finish(&mut cluster), Outcome::Unsuccessful);
    let result = &job.summary().results[0];
    assert_eq!(
        (result.status, result.code, result.took.map(|took| took.as_secs())),
        (NodeStatus::TimedOut, Some(124), Some(15))
    );
}
