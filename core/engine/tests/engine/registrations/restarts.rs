//! Tests that a restart of the agent does not change the status of a check.

use super::bench::{Bench, config, seconds, service, tcp, ttl};
use lictor_core::api::agent::{CheckDefinition, CheckOptions, LaterKinds, ServiceDefinition};
use lictor_core::api::catalog::{Check, Node, Registration};
use lictor_core::api::{Error, Request, Response, catalog};
use lictor_core::check_run::{CheckKind, CheckResult};
use lictor_core::store::Command;
use lictor_core::time::Duration;

const PASS: CheckResult = CheckResult::Connected;
const FAIL: CheckResult = CheckResult::TimedOut;

/// Returns a TCP check whose ID is also its address.
fn probe(id: &str) -> CheckDefinition {
    CheckDefinition { id: id.to_owned(), tcp: id.to_owned(), ..tcp(id, 10) }
}

fn with_thresholds(mut check: CheckDefinition) -> CheckDefinition {
    let mut options = CheckOptions::default();
    options.success_before_passing = 2;
    options.failures_before_critical = 2;
    check.set_options(&options);
    check
}

fn alias(id: &str, node: &str, service: &str) -> CheckDefinition {
    let later = LaterKinds { alias_service: service.into(), alias_node: node.into(), ..LaterKinds::default() };
    CheckDefinition { id: id.to_owned(), name: id.to_owned(), later, ..CheckDefinition::default() }
}

fn checked(name: &str, checks: Vec<CheckDefinition>) -> ServiceDefinition {
    ServiceDefinition { checks, token: "narrow".to_owned(), ..service(name, name) }
}

/// Waits for the next run of a check, and ends it with `result`.
fn finish(bench: &mut Bench, id: &str, result: CheckResult) {
    let kind = CheckKind::Tcp { address: id.to_owned() };
    for _ in 0..300 {
        if let Some(index) = bench.check_runs.iter().position(|run| run.question == kind) {
            let run = bench.check_runs.remove(index);
            return bench.finish_run(run.id, result);
        }
        bench.wait(Duration::from_millis(50));
    }
    panic!("the check {id} does not run");
}

/// Restarts the agent, and leaves its reads of the catalog unanswered.
fn restart(bench: &mut Bench) {
    bench.auto_reply = false;
    bench.restart();
    bench.requests.clear();
    bench.wait(Duration::ZERO);
}

fn compare(bench: &mut Bench) {
    bench.auto_reply = true;
    bench.settle();
}

/// Answers the agent's reads as for a token that can read the node, but none of its services.
fn compare_without_services(bench: &mut Bench) {
    for (number, request) in std::mem::take(&mut bench.open) {
        let mut reply = bench.answer(&request);
        match &mut reply {
            Ok(Response::Checks(read)) => read.value.retain(|check| check.service_id.is_empty()),
            Ok(Response::NodeServices(read)) => read.value.iter_mut().for_each(|node| node.services.clear()),
            _ => {}
        }
        bench.local.handle_answer(bench.now, number, reply);
    }
    compare(bench);
}

fn in_catalog(bench: &Bench, id: &str) -> String {
    bench.catalog_check(id).map_or_default(|check| check.status.clone())
}

#[track_caller]
fn assert_no_critical_write(bench: &Bench) {
    for request in &bench.requests {
        if let Request::Catalog(catalog::Request::Register(registration)) = request {
            assert!(registration.checks.iter().all(|check| check.status != "critical"), "{registration:?}");
        }
    }
}

/// Returns an agent whose service `web` has these checks, all passing.
fn passing(checks: Vec<CheckDefinition>) -> Bench {
    let mut bench = Bench::new();
    bench.register(&checked("web", checks.clone()));
    for check in checks {
        finish(&mut bench, &check.id, PASS);
    }
    bench
}

#[test]
fn check_runs_at_once_and_keeps_its_status_until_the_result() {
    for is_from_file in [false, true] {
        let mut bench = passing(vec![probe("a")]);
        bench.config.local.definitions.services.extend(is_from_file.then(|| checked("web", vec![probe("a")])));
        restart(&mut bench);
        assert_eq!(bench.check_runs.len(), 1);
        compare(&mut bench);
        assert_eq!(bench.status("a").0, "passing");
        bench.register_check(&CheckDefinition { service_id: "web".into(), ..probe("a") }).unwrap();
        assert_no_critical_write(&bench);

        finish(&mut bench, "a", FAIL);
        assert_eq!(in_catalog(&bench, "a"), "critical");
    }
}

/// Restarts an agent with 40 hourly checks, which have this status in the catalog.
fn restart_dense(status: &str) -> Bench {
    let hourly = |number| CheckDefinition { status: status.into(), ..tcp(&format!("c{number}"), 3_600) };
    let mut bench = Bench::new();
    bench.register(&checked("web", (0..40).map(hourly).collect()));
    bench.restart();
    bench
}

#[test]
fn first_runs_are_paced_and_then_spread_over_the_interval() {
    for (status, expected) in [("passing", 4), ("warning", 40), ("critical", 40)] {
        let mut bench = restart_dense(status);
        let mut finished = 0;
        while let Some(run) = bench.check_runs.pop() {
            assert!(bench.check_runs.len() < 4);
            bench.finish_run(run.id, PASS);
            finished += 1;
        }
        assert_eq!(finished, expected, "{status}");
        assert!(bench.local.checks().all(|check| check.status == "passing"));

        bench.wait(seconds(1_800));
        assert!((8..32).contains(&bench.check_runs.len()), "{status}: {}", bench.check_runs.len());
    }
}

#[test]
fn new_machine_runs_the_checks_that_passed_on_its_predecessor() {
    let mut bench = restart_dense("passing");
    let checks = bench.local.checks().map(|check| CheckDefinition { id: check.id.clone(), ..tcp(&check.name, 3_600) });
    bench.config.local.definitions.services.push(checked("web", checks.collect()));
    bench.files.clear();
    bench.restart();

    while let Some(run) = bench.check_runs.pop() {
        bench.finish_run(run.id, FAIL);
    }
    assert!(bench.local.checks().all(|check| check.status == "critical"));
}

#[test]
fn hanging_first_runs_give_up_their_slots() {
    let mut bench = restart_dense("critical");
    bench.wait(seconds(18));
    assert!(bench.check_runs.len() >= 40);
}

#[test]
fn thresholds_continue_from_the_status_before_the_restart() {
    for is_result_first in [false, true] {
        for (before, was, after, becomes) in [(PASS, "passing", FAIL, "critical"), (FAIL, "critical", PASS, "passing")]
        {
            let mut bench = Bench::new();
            bench.register(&checked("web", vec![with_thresholds(probe("a"))]));
            finish(&mut bench, "a", before);
            restart(&mut bench);
            if !is_result_first {
                compare(&mut bench);
            }
            finish(&mut bench, "a", after.clone());
            compare(&mut bench);
            assert_eq!(in_catalog(&bench, "a"), was);
            finish(&mut bench, "a", after);
            assert_eq!(in_catalog(&bench, "a"), becomes);
        }
    }
}

#[test]
fn first_result_of_a_new_check_ignores_the_thresholds() {
    let mut bench = Bench::new();
    bench.config.local.definitions.services.push(checked("web", vec![with_thresholds(probe("a"))]));
    restart(&mut bench);
    finish(&mut bench, "a", PASS);
    compare(&mut bench);
    assert_eq!(in_catalog(&bench, "a"), "passing");
}

#[test]
fn unreadable_check_is_not_written_before_it_has_a_status() {
    let mut bench = passing(vec![with_thresholds(probe("a"))]);
    bench.register(&checked("proxy", vec![alias("mirror", "", "web")]));
    restart(&mut bench);
    compare_without_services(&mut bench);
    bench.register(&checked("web", vec![with_thresholds(probe("a"))]));
    finish(&mut bench, "a", FAIL);
    finish(&mut bench, "a", PASS);
    assert_no_critical_write(&bench);
    assert!(bench.local.is_in_sync());
}

#[test]
fn unreadable_slow_check_does_not_delay_the_failure_of_another() {
    let mut bench = passing(vec![probe("slow"), probe("broken")]);
    restart(&mut bench);
    compare_without_services(&mut bench);
    finish(&mut bench, "broken", FAIL);
    assert_eq!([in_catalog(&bench, "slow"), in_catalog(&bench, "broken")], ["passing", "critical"]);
}

#[test]
fn new_service_does_not_look_healthy_before_all_its_checks_have_run() {
    let mut bench = Bench::new();
    bench.config.local.definitions.services.push(checked("web", vec![probe("slow"), probe("fast")]));
    restart(&mut bench);
    compare_without_services(&mut bench);
    finish(&mut bench, "fast", PASS);
    assert_eq!(bench.catalog_services().len(), 0);
    finish(&mut bench, "slow", PASS);
    bench.assert_agreement();
}

#[test]
fn new_service_does_not_look_healthy_before_its_nodes_checks_have_run() {
    let mut bench = Bench::new();
    let definitions = &mut bench.config.local.definitions;
    definitions.services.push(checked("web", vec![probe("port")]));
    definitions.checks.push(CheckDefinition { name: "disk".into(), token: "narrow".into(), ..probe("disk") });
    bench.deregister_foreign("", "");
    restart(&mut bench);
    compare(&mut bench);
    finish(&mut bench, "port", PASS);
    assert_eq!(bench.catalog_services().len(), 0);
    finish(&mut bench, "disk", FAIL);
    bench.assert_agreement();
}

#[test]
fn failed_node_inherits_nothing() {
    let mut bench = passing(vec![probe("a")]);
    let serf = Check { id: "serfHealth".into(), status: "critical".into(), ..Check::default() };
    bench.register_foreign(None, vec![serf]);
    restart(&mut bench);
    assert!(bench.local.is_syncing_after_start());
    compare(&mut bench);
    assert_eq!(in_catalog(&bench, "a"), "critical");
    assert!(!bench.local.is_syncing_after_start());
    finish(&mut bench, "a", FAIL);
    bench.assert_agreement();
}

#[test]
fn alias_waits_for_another_node_for_a_limited_time() {
    let mut bench = Bench::new();
    let node = Node { name: "far".into(), address: "10.0.0.9".into(), ..Node::default() };
    bench.apply(Command::Register(Box::new(Registration { node, ..Registration::default() }))).unwrap();
    bench.register(&checked("web", vec![alias("remote", "far", "")]));
    bench.register(&checked("proxy", vec![alias("chained", "", "web")]));
    restart(&mut bench);
    let answer_all_but_the_watch = |bench: &mut Bench| {
        for (number, request) in std::mem::take(&mut bench.open) {
            let is_watch = request.read_options().is_some_and(|read| read.wait.is_some());
            let reply = if is_watch { Err(Error::NoServers) } else { bench.answer(&request) };
            bench.local.handle_answer(bench.now, number, reply);
        }
        bench.wait(seconds(1));
    };
    (0..9).for_each(|_| answer_all_but_the_watch(&mut bench));
    assert_eq!([bench.status("remote").0, bench.status("chained").0], ["passing"; 2]);
    assert_no_critical_write(&bench);

    (0..3).for_each(|_| answer_all_but_the_watch(&mut bench));
    assert_eq!([in_catalog(&bench, "remote"), in_catalog(&bench, "chained")], ["critical"; 2]);
}

#[test]
fn ttl_check_keeps_its_deadline() {
    for (is_from_file, is_updated) in [(false, false), (false, true), (true, false), (true, true)] {
        let check = CheckDefinition { status: "passing".into(), ..ttl("a", 10) };
        let mut config = config();
        config.local.time_of_day = Some(seconds(1_000));
        config.local.definitions.checks.extend(is_from_file.then(|| check.clone()));
        let mut bench = Bench::with(config);
        if !is_from_file {
            bench.register_check(&check).unwrap();
        }
        if is_updated {
            bench.update_check("a", "passing", "fine").unwrap();
        }

        bench.config.local.time_of_day = Some(seconds(1_007));
        bench.restart();
        bench.wait(Duration::from_millis(2_999));
        assert_no_critical_write(&bench);
        bench.wait(Duration::from_millis(1));
        assert_eq!(in_catalog(&bench, "a"), "critical");

        let expired = bench.status("a");
        restart(&mut bench);
        assert_eq!(bench.status("a"), expired, "an expired check does not return to its initial status");
    }
}

#[test]
fn ttl_check_without_a_state_file_inherits_its_status() {
    let mut bench = Bench::new();
    bench.persists_statuses = false;
    bench.register_check(&CheckDefinition { status: "passing".into(), ..ttl("a", 10) }).unwrap();
    bench.restart();
    assert_eq!(bench.status("a").0, "passing");
    bench.wait(seconds(10));
    assert_eq!(in_catalog(&bench, "a"), "critical");
}

#[test]
fn ttl_check_with_a_missing_or_torn_state_is_critical() {
    for (initial, length) in [("", None), ("", Some(0)), ("passing", Some(0)), ("passing", Some(14))] {
        let mut bench = Bench::new();
        bench.register_check(&CheckDefinition { status: initial.into(), ..ttl("a", 10) }).unwrap();
        bench.update_check("a", "passing", "fine").unwrap();
        let (file, bytes) = bench.files.pop_last().unwrap();
        assert!(file.starts_with("agent/states/"), "{file}");
        bench.files.extend(length.map(|length| (file, bytes.slice(..length))));

        bench.restart();
        assert_eq!(bench.status("a").0, "critical");
        assert_eq!(in_catalog(&bench, "a"), "critical");

        bench.update_check("a", "passing", "fine").unwrap();
        bench.restart();
        assert_eq!(bench.status("a").0, "passing");
    }
}

#[test]
fn torn_state_without_a_check_is_deleted() {
    let mut bench = Bench::new();
    bench.files.insert("agent/states/0123".into(), "".into());
    bench.restart();
    assert_eq!(bench.files.len(), 0);
}

#[test]
fn ttl_check_that_is_registered_as_critical_does_not_return_to_passing() {
    for is_removed_first in [false, true] {
        let mut bench = Bench::new();
        bench.register_check(&CheckDefinition { status: "passing".into(), ..ttl("a", 10) }).unwrap();

        // Neither the catalog nor a batch of states learns of the new registration.
        bench.auto_reply = false;
        bench.persists_statuses = false;
        if is_removed_first {
            bench.call(|local, _| local.deregister_check("a")).unwrap();
        }
        bench.register_check(&ttl("a", 10)).unwrap();
        assert_eq!(in_catalog(&bench, "a"), "passing");

        bench.auto_reply = true;
        bench.restart();
        assert_eq!(bench.status("a").0, "critical");
        assert_eq!(in_catalog(&bench, "a"), "critical");
    }
}

#[test]
fn import_marker_of_release_0_4_is_deleted() {
    let mut bench = Bench::new();
    bench.files.insert("agent/inherit".into(), "x".into());
    bench.restart();
    assert_eq!(bench.files.len(), 0);
}
