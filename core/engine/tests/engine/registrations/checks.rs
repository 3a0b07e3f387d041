//! Tests of the user-visible behavior of services and checks: statuses, schedules, maintenance mode, restarts and
//! reloads.

use std::collections::BTreeSet;

use super::bench::{Bench, config, seconds, service, tcp, ttl};
use lictor_core::api::Error;
use lictor_core::api::agent::{CheckDefinition, CheckOptions, Definitions, LaterKinds, ServiceDefinition};
use lictor_core::api::catalog::{Check, Deregistration, Node, Registration, Service};
use lictor_core::check_run::CheckResult;
use lictor_core::config::{self, Config};
use lictor_core::registrations::{NODE_MAINTENANCE, RegistrationEvent};
use lictor_core::store::Command;
use lictor_core::time::{Duration, Instant};

const DEFAULT_REASON: &str =
    "Maintenance mode is enabled for this service, but no reason was provided. This is a default message.";

fn is(status: &str, output: &str) -> (String, String) {
    (status.to_owned(), output.to_owned())
}

fn with_options(change: impl FnOnce(&mut config::Local)) -> Bench {
    let mut config = config();
    change(&mut config.local);
    Bench::with(config)
}

#[test]
fn ttl_check_expires_without_updates() {
    let mut bench = Bench::new();
    bench.register_check(&CheckDefinition { status: "passing".into(), ..ttl("exp", 1) }).unwrap();
    assert_eq!(bench.status("exp"), is("passing", ""));
    bench.wait(Duration::from_millis(999));
    assert_eq!(bench.status("exp"), is("passing", ""));
    bench.wait(Duration::from_millis(1));
    assert_eq!(bench.status("exp"), is("critical", "TTL expired"));
    bench.update_check("exp", "passing", "back").unwrap();
    assert_eq!(bench.status("exp"), is("passing", "back"));
    bench.wait(Duration::from_millis(600));
    bench.update_check("exp", "warning", "w2").unwrap();
    bench.wait(Duration::from_millis(600));
    assert_eq!(bench.status("exp"), is("warning", "w2"), "the second update restarted the TTL");
    bench.wait(Duration::from_millis(400));
    assert_eq!(bench.status("exp"), is("critical", "TTL expired (last output before timeout follows): w2"));
    assert_eq!(bench.catalog_check("exp").unwrap().status, "critical");
}

#[test]
fn only_ttl_checks_accept_updates() {
    let mut bench = Bench::new();
    bench.register_check(&tcp("probed", 10)).unwrap();
    for id in ["probed", "nosuch", ""] {
        let error = bench.update_check(id, "passing", "").unwrap_err();
        assert_eq!(error, Error::NoTtl(id.into()));
        assert_eq!(error.to_string(), format!("CheckID \"{id}\" does not have associated TTL"));
    }
    bench.register_check(&ttl("a", 10)).unwrap();
    let error = bench.update_check("a", "bogus", "").unwrap_err();
    assert_eq!(error.to_string(), "Invalid check status: 'bogus'");
}

#[test]
fn reregistered_check_keeps_its_status() {
    let mut bench = Bench::new();
    bench.register_check(&CheckDefinition { id: "i".into(), status: "passing".into(), ..ttl("name", 30) }).unwrap();
    bench.update_check("i", "passing", "").unwrap();
    bench.register_check(&CheckDefinition { id: "i".into(), status: "warning".into(), ..ttl("renamed", 30) }).unwrap();
    assert_eq!(bench.status("i").0, "passing");
    assert_eq!(bench.local.checks().next().unwrap().name, "renamed");
    // This check has had no update, so the new definition sets its status.
    bench.register_check(&CheckDefinition { status: "passing".into(), ..ttl("j", 30) }).unwrap();
    bench.register_check(&CheckDefinition { status: "warning".into(), ..ttl("j", 30) }).unwrap();
    assert_eq!(bench.status("j").0, "warning");
}

#[test]
fn check_of_an_unknown_service_is_refused() {
    let mut bench = Bench::new();
    let check = CheckDefinition { service_id: "nosuch".into(), ..ttl("a", 10) };
    assert_eq!(bench.register_check(&check).unwrap_err().to_string(), "ServiceID \"nosuch\" does not exist");
    bench.register(&service("nosuch", "web"));
    bench.register_check(&check).unwrap();
    let check = bench.local.checks().next().unwrap();
    assert_eq!((check.service_id.as_str(), check.service_name.as_str()), ("nosuch", "web"));
    bench.register(&service("nosuch", "renamed"));
    assert_eq!(bench.local.checks().next().unwrap().service_name, "renamed");
    bench.assert_agreement();
}

#[test]
fn check_runs_are_spread_over_the_interval() {
    let mut bench = Bench::new();
    let began = bench.now;
    for n in 0..40 {
        bench.register_check(&tcp(&format!("c{n}"), 10)).unwrap();
    }
    let mut first = BTreeSet::new();
    while bench.now < began + seconds(10) {
        let before = bench.check_runs.len();
        bench.wait(Duration::from_millis(100));
        first.extend((bench.check_runs.len() > before).then_some(bench.now));
    }
    assert_eq!(bench.check_runs.len(), 40, "an unfinished check does not run again");
    assert!(first.len() > 20, "the first runs are staggered: {first:?}");
    let run = bench.check_runs[0].clone();
    bench.check_runs.clear();
    bench.finish_run(run.id, CheckResult::Connected);
    bench.wait(Duration::from_millis(9_900));
    assert_eq!(bench.check_runs.len(), 0);
    bench.wait(Duration::from_millis(100));
    assert_eq!(bench.check_runs.len(), 1, "the next run starts one interval after the last one ended");
    assert_ne!(bench.check_runs[0].id, run.id);
}

#[test]
fn concurrent_check_runs_are_limited() {
    let mut bench = with_options(|options| options.probes = 2);
    for n in 0..5 {
        bench.register_check(&tcp(&format!("c{n}"), 10)).unwrap();
    }
    bench.wait(seconds(10));
    assert_eq!(bench.check_runs.len(), 2);
    let ids: Vec<_> = bench.check_runs.iter().map(|run| run.id).collect();
    bench.finish_run(ids[0], CheckResult::Connected);
    assert_eq!(bench.check_runs.len(), 3, "a queued check takes the free slot");
    let waiting = bench.check_ids().into_iter().find(|id| bench.status(id) == is("critical", "")).unwrap();
    bench.call(|local, _| local.deregister_check(&waiting)).unwrap();
    bench.finish_run(ids[1], CheckResult::Connected);
    assert_eq!(bench.check_runs.len(), 4);
}

#[test]
fn hanging_checks_leave_slots_for_a_quick_one() {
    let mut bench = with_options(|options| options.probes = 8);
    bench.register_check(&CheckDefinition { tcp: "quick:1".into(), ..tcp("quick", 1) }).unwrap();
    let answer_quick = |bench: &mut Bench| {
        bench.wait(seconds(1));
        let run = bench.check_runs.iter().position(|run| format!("{:?}", run.question).contains("quick"));
        let run = bench.check_runs.remove(run.expect("the quick check runs on time"));
        bench.finish_run(run.id, CheckResult::Connected);
    };
    answer_quick(&mut bench);
    for n in 0..40 {
        bench.register_check(&CheckDefinition { timeout: seconds(10), ..tcp(&format!("c{n}"), 1) }).unwrap();
    }
    (0..120).for_each(|_| answer_quick(&mut bench));
    assert!(bench.check_ids().iter().all(|id| !bench.status(id).1.is_empty()), "every check gets its turn");
}

#[test]
fn failed_run_never_improves_the_status() {
    let (success, failure) = (CheckResult::Connected, CheckResult::TimedOut);
    for (results, expected) in
        [([&success, &success, &failure], "warning"), ([&failure, &success, &failure], "critical")]
    {
        let mut options = CheckOptions::default();
        options.success_before_passing = 2;
        options.failures_before_warning = 1;
        options.failures_before_critical = 3;
        let mut check = tcp("c", 1);
        check.set_options(&options);

        let mut bench = Bench::new();
        bench.register_check(&check).unwrap();
        for result in results {
            bench.wait(seconds(1));
            let run = bench.check_runs.remove(0);
            bench.finish_run(run.id, result.clone());
        }
        assert_eq!(bench.status("c").0, expected);
    }
}

#[test]
fn unanswered_check_run_times_out() {
    let mut bench = Bench::new();
    bench.register_check(&CheckDefinition { timeout: seconds(2), status: "passing".into(), ..tcp("c", 10) }).unwrap();
    while bench.check_runs.is_empty() {
        bench.wait(Duration::from_millis(1));
    }
    let run = bench.check_runs.remove(0);
    assert_eq!(run.timeout, seconds(2));
    bench.wait(Duration::from_millis(6_900));
    assert_eq!(bench.status("c"), is("passing", ""), "the driver has a grace period to report the timeout");
    bench.wait(Duration::from_millis(101));
    assert_eq!(bench.cancelled, [run.id]);
    assert_eq!(bench.status("c"), is("critical", "Timed out (2s) running check"));
    bench.finish_run(run.id, CheckResult::Connected);
    assert_eq!(bench.status("c").0, "critical", "a late result is ignored");
    bench.wait(seconds(10));
    assert_eq!(bench.check_runs.len(), 1, "the check runs again after a timeout");
}

#[test]
fn command_that_is_killed_at_its_timeout_keeps_its_output() {
    for (took, output) in [(1, "waiting"), (2, "Timed out (2s) running check\n\nwaiting")] {
        let mut bench = Bench::new();
        bench.register_check(&CheckDefinition { timeout: seconds(2), ..tcp("c", 10) }).unwrap();
        while bench.check_runs.is_empty() {
            bench.wait(Duration::from_millis(1));
        }
        let run = bench.check_runs.remove(0);

        bench.wait(seconds(took));
        bench.finish_run(run.id, CheckResult::Exited { code: None, output: "waiting".into(), total: 7 });
        assert_eq!(bench.status("c"), is("critical", output));
    }
}

#[test]
fn deregistered_check_is_cancelled() {
    let mut bench = Bench::new();
    bench.register_check(&tcp("c", 10)).unwrap();
    bench.wait(seconds(10));
    let run = bench.check_runs.remove(0);
    bench.register_check(&CheckDefinition { tcp: "other:1".into(), ..tcp("c", 10) }).unwrap();
    assert_eq!(bench.cancelled, [run.id]);
    bench.finish_run(run.id, CheckResult::Connected);
    assert_eq!(bench.status("c").0, "critical", "a result for the old address is ignored");
    bench.wait(seconds(10));
    let run = bench.check_runs.remove(0);
    bench.call(|local, _| local.deregister_check("c")).unwrap();
    assert_eq!(bench.cancelled.last(), Some(&run.id));
    bench.wait(seconds(100));
    assert_eq!(bench.check_runs.len(), 0);
}

#[test]
fn repeated_registration_does_not_postpone_checks() {
    let mut bench = Bench::new();
    let mut web = service("web", "web");
    web.checks = vec![tcp("", 30)];
    for _ in 0..31 {
        if bench.check_runs.is_empty() {
            bench.register(&web);
            bench.wait(seconds(1));
        }
    }
    assert_eq!(bench.check_runs.len(), 1);
    bench.finish_run(bench.check_runs[0].id, CheckResult::Connected);
    bench.register(&web);
    assert_eq!(bench.status("service:web").0, "passing");
}

#[test]
fn first_result_of_each_definition_is_synced_immediately() {
    let mut bench = Bench::new();
    let fails = |bench: &mut Bench, why: &str| {
        bench.wait(seconds(10));
        let run = bench.check_runs.last().unwrap().id;
        bench.finish_run(run, CheckResult::Failed { reason: why.to_owned() });
        let check = bench.catalog_check("c").unwrap();
        (check.status.clone(), check.output.clone())
    };
    bench.register_check(&tcp("c", 10)).unwrap();
    assert_eq!(fails(&mut bench, "refused"), is("critical", "refused"), "the first failure sets the output");
    assert_eq!(fails(&mut bench, "unreachable"), is("critical", "refused"), "the status is the same");
    let moved = CheckDefinition { tcp: "elsewhere:1".into(), ..tcp("c", 10) };
    bench.register_check(&moved).unwrap();
    assert_eq!(fails(&mut bench, "no such host"), is("critical", "no such host"));
    bench.register_check(&moved).unwrap();
    assert_eq!(fails(&mut bench, "timed out"), is("critical", "no such host"), "the definition is the same");
}

#[test]
fn check_turns_critical_only_after_repeated_failures() {
    let mut bench = Bench::new();
    let mut check = tcp("c", 10);
    let mut options = CheckOptions::default();
    options.failures_before_critical = 3;
    check.set_options(&options);
    bench.register_check(&check).unwrap();
    let mut run = |result: CheckResult| {
        bench.wait(seconds(10));
        bench.finish_run(bench.check_runs.last().unwrap().id, result);
        // Clients often repeat their registrations, which must not reset the failure count.
        bench.register_check(&check).unwrap();
        bench.status("c").0
    };
    let failed = || CheckResult::Failed { reason: "refused".to_owned() };
    let results = [failed(), CheckResult::Connected, failed(), failed(), failed()];
    assert_eq!(results.map(&mut run), ["critical", "passing", "passing", "passing", "critical"]);
}

#[test]
fn output_is_truncated_to_the_configured_size() {
    let mut bench = Bench::new();
    let mut check = ttl("c", 30);
    let mut options = CheckOptions::default();
    options.output_max_size = 5;
    check.set_options(&options);
    bench.register_check(&check).unwrap();
    bench.update_check("c", "passing", "all is well").unwrap();
    assert_eq!(bench.status("c").1, "all i ... (captured 5 of 11 bytes)");
}

#[test]
fn output_only_changes_are_synced_later() {
    let mut bench = Bench::new();
    bench.register_check(&CheckDefinition { status: "passing".into(), ..ttl("c", 10_000) }).unwrap();
    bench.update_check("c", "passing", "one").unwrap();
    assert_eq!(bench.catalog_check("c").unwrap().output, "one", "the first output syncs immediately");
    bench.update_check("c", "passing", "two").unwrap();
    assert_eq!(bench.status("c").1, "two");
    bench.wait(seconds(149));
    assert_eq!(bench.catalog_check("c").unwrap().output, "one", "a full sync does not send deferred output");
    bench.wait(seconds(301));
    assert_eq!(bench.catalog_check("c").unwrap().output, "two");
    bench.update_check("c", "passing", "three").unwrap();
    bench.update_check("c", "warning", "four").unwrap();
    let check = bench.catalog_check("c").unwrap();
    assert_eq!(
        (check.status.as_str(), check.output.as_str()),
        ("warning", "four"),
        "a status change syncs immediately"
    );
    let mut eager = with_options(|options| options.output_interval = Duration::ZERO);
    eager.register_check(&CheckDefinition { status: "passing".into(), ..ttl("c", 10_000) }).unwrap();
    eager.update_check("c", "passing", "one").unwrap();
    assert_eq!(eager.catalog_check("c").unwrap().output, "one");
}

#[test]
fn service_critical_for_too_long_is_deregistered() {
    let mut bench = Bench::new();
    let mut web = service("web", "web");
    // The timeout is raised to the minimum of one minute.
    web.checks = vec![CheckDefinition { deregister_critical_service_after: seconds(1), ..ttl("", 100_000) }];
    bench.register(&web);
    bench.register_check(&CheckDefinition { service_id: "web".into(), ..ttl("other", 100_000) }).unwrap();
    let alone = CheckDefinition { deregister_critical_service_after: seconds(60), ..ttl("alone", 100_000) };
    bench.register_check(&alone).unwrap();
    bench.wait(seconds(50));
    bench.update_check("service:web", "passing", "").unwrap();
    bench.wait(seconds(200));
    assert_eq!(bench.service_ids(), ["web"]);
    bench.update_check("service:web", "critical", "").unwrap();
    bench.wait(seconds(60));
    assert_eq!(bench.service_ids(), ["web"]);
    bench.wait(seconds(16));
    assert_eq!(bench.service_ids(), [""; 0]);
    assert_eq!(bench.check_ids(), ["alone"], "a critical node check is not deregistered");
    assert!(bench.events.contains(&RegistrationEvent::Reaped { service: "web".into(), check: "service:web".into() }));
    bench.assert_agreement();
    bench.restart();
    assert_eq!(bench.service_ids(), [""; 0], "the service stays deregistered after a restart");
}

#[test]
fn maintenance_mode_survives_a_restart() {
    let mut bench = Bench::new();
    bench.register(&service("web", "www"));
    let set = |bench: &mut Bench, id: &str, enable, reason| {
        bench.call(|local, now| local.set_service_maintenance(now, id, enable, (reason, "")))
    };
    let error = set(&mut bench, "nosuch", true, "").unwrap_err();
    assert_eq!(error.to_string(), "No service registered with ID \"nosuch\"");
    assert_eq!(set(&mut bench, "", true, "").unwrap_err().to_string(), "Missing service ID");
    set(&mut bench, "web", false, "").unwrap();
    set(&mut bench, "web", true, "").unwrap();
    set(&mut bench, "web", true, "another reason").unwrap();
    let too_long = bench.call(|local, now| local.set_node_maintenance(now, true, (&"x".repeat((64 << 10) + 1), "")));
    assert!(too_long.unwrap_err().to_string().contains("reason exceeds"));
    bench.call(|local, now| local.set_node_maintenance(now, true, ("disk", ""))).unwrap();
    for _ in 0..2 {
        let checks: Vec<_> = bench.local.checks().cloned().collect();
        let [node, web] = &checks[..] else { panic!("{checks:?}") };
        assert_eq!((node.id.as_str(), node.name.as_str()), (NODE_MAINTENANCE, "Node Maintenance Mode"));
        assert_eq!((node.notes.as_str(), node.status.as_str()), ("disk", "critical"));
        assert_eq!((web.id.as_str(), web.name.as_str()), ("_service_maintenance:web", "Service Maintenance Mode"));
        assert_eq!((web.notes.as_str(), web.status.as_str()), (DEFAULT_REASON, "critical"));
        assert_eq!((web.service_id.as_str(), web.service_name.as_str()), ("web", "www"));
        bench.assert_agreement();
        bench.restart();
    }
    bench.call(|local, now| local.set_node_maintenance(now, false, ("", ""))).unwrap();
    bench.call(|local, _| local.deregister_service("web")).unwrap();
    assert_eq!(bench.check_ids(), [""; 0]);
    bench.assert_agreement();
    assert_eq!(bench.files.len(), 0, "nothing is left on the disk");
}

#[test]
fn maintenance_write_lost_to_a_full_disk_is_repeated_when_set_again() {
    let mut bench = Bench::new();
    let changes = bench.local.set_node_maintenance(bench.now, true, ("disk", "")).unwrap();
    assert_eq!(changes.len(), 1, "maintenance mode produces one change to persist");
    bench.call(|local, now| local.set_node_maintenance(now, true, ("", ""))).unwrap();
    bench.restart();
    assert_eq!(bench.check_ids(), [NODE_MAINTENANCE]);
}

#[test]
fn registrations_survive_a_restart() {
    let mut bench = Bench::new();
    let mut web =
        ServiceDefinition { tags: Some(vec!["t".into()]), port: 1, token: "x".into(), ..service("web", "www") };
    web.checks = vec![ttl("", 300)];
    bench.register(&web);
    bench.register(&service("gone", "gone"));
    bench.register_check(&CheckDefinition { notes: "n".into(), ..ttl("told", 300) }).unwrap();
    bench.register_check(&ttl("untold", 300)).unwrap();
    bench.register_check(&CheckDefinition { status: "passing".into(), ..tcp("probed", 10) }).unwrap();
    bench.update_check("service:web", "passing", "fine").unwrap();
    bench.update_check("told", "warning", "hm").unwrap();
    bench.call(|local, _| local.deregister_service("gone")).unwrap();
    let before: Vec<_> = bench.local.services().cloned().collect();
    bench.restart();
    assert_eq!(bench.local.services().cloned().collect::<Vec<_>>(), before);
    assert_eq!(bench.check_ids(), ["probed", "service:web", "told", "untold"]);
    assert_eq!(bench.status("service:web"), is("passing", "fine"));
    assert_eq!(bench.status("told"), is("warning", "hm"));
    assert_eq!(bench.status("untold").0, "critical");
    assert_eq!(bench.status("probed").0, "passing", "a probed check keeps the status in the catalog");
    bench.assert_agreement();
    bench.wait(seconds(10));
    assert_eq!(bench.check_runs.len(), 1);
    bench.update_check("told", "critical", "still told of").unwrap();
}

#[test]
fn expired_status_is_not_restored() {
    let mut bench = with_options(|options| options.time_of_day = Some(seconds(1_000_000)));
    bench.register_check(&ttl("a", 10)).unwrap();
    bench.update_check("a", "passing", "fine").unwrap();
    bench.config.local.time_of_day = Some(seconds(1_000_009));
    bench.restart();
    assert_eq!(bench.status("a"), is("passing", "fine"));
    assert_eq!(bench.files.len(), 2, "one file for the check and one for its status");
    bench.config.local.time_of_day = Some(seconds(1_000_010));
    bench.restart();
    let expired = is("critical", "TTL expired (last output before timeout follows): fine");
    assert_eq!(bench.status("a"), expired, "a restart does not extend the TTL");
    bench.call(|local, _| local.deregister_check("a")).unwrap();
    assert_eq!(bench.files.len(), 0);
    // A status that expired while the agent was running is not restored either. This holds even if the agent does not
    // know the time.
    let mut bench = Bench::new();
    bench.register_check(&ttl("a", 10)).unwrap();
    bench.update_check("a", "passing", "fine").unwrap();
    bench.wait(seconds(10));
    bench.restart();
    assert_eq!(bench.status("a"), expired);
}

#[test]
fn every_heartbeat_moves_the_stored_deadline() {
    let mut bench = with_options(|options| options.time_of_day = Some(seconds(1_000_000)));
    bench.register_check(&ttl("a", 100)).unwrap();
    bench.update_check("a", "passing", "fine").unwrap();
    bench.wait(seconds(5));
    bench.update_check("a", "passing", "fine").unwrap();

    bench.config.local.time_of_day = Some(seconds(1_000_005));
    bench.restart();
    bench.wait(seconds(99));
    assert_eq!(bench.status("a").0, "passing");
    bench.wait(seconds(1));
    assert_eq!(bench.status("a").0, "critical");
}

#[test]
fn statuses_are_persisted_in_batches() {
    let mut bench = Bench::new();
    bench.persists_statuses = false;
    for id in ["a", "b"] {
        bench.register_check(&ttl(id, 100)).unwrap();
        bench.update_check(id, "passing", "").unwrap();
    }
    let before = bench.files.len();
    bench.persists_statuses = true;
    bench.local.handle_states_persisted();
    bench.settle();
    assert_eq!(bench.files.len(), before + 1, "updates made during a write go into the next batch");
}

#[test]
fn damaged_files_are_reported_and_kept() {
    let mut bench = Bench::new();
    bench.register(&service("a", "a"));
    bench.register(&service("b", "b"));
    let (file, bytes) = bench.files.pop_first().unwrap();
    bench.files.insert(file.clone(), bytes.slice(..bytes.len() - 1));
    bench.files.insert("agent/checks/nonsense".into(), "x".into());
    bench.events.clear();
    bench.restart();
    assert_eq!(bench.service_ids().len(), 1);
    let told = |wanted: &str| {
        bench.events.iter().any(|event| matches!(event, RegistrationEvent::Unreadable { file, .. } if file == wanted))
    };
    assert!(told(&file) && told("agent/checks/nonsense"), "{:?}", bench.events);
    assert!(bench.files.contains_key(&file));
}

fn defined(services: Vec<ServiceDefinition>, checks: Vec<CheckDefinition>) -> Config {
    let mut config = config();
    config.local.definitions = Definitions { services, checks };
    config
}

#[test]
fn configured_definitions_replace_persisted_ones() {
    let mut bench = Bench::new();
    bench.register(&ServiceDefinition { port: 1, ..service("web", "client") });
    bench.register_check(&CheckDefinition { notes: "client".into(), ..ttl("c", 10) }).unwrap();
    bench.config = defined(vec![ServiceDefinition { port: 2, ..service("web", "file") }], vec![ttl("c", 10)]);
    bench.restart();
    assert_eq!(bench.local.services().map(|service| service.port).collect::<Vec<_>>(), [2]);
    assert_eq!(bench.local.checks().next().unwrap().notes, "");
    assert_eq!(bench.files.len(), 0);
    bench.assert_agreement();
    bench.config = config();
    bench.restart();
    assert_eq!((bench.service_ids().len(), bench.check_ids().len()), (0, 0));
    bench.assert_agreement();
}

#[test]
fn reload_replaces_configured_definitions() {
    let mut web = service("web", "web");
    web.checks = vec![ttl("", 100)];
    let of_web = CheckDefinition { service_id: "web".into(), ..ttl("of web", 100) };
    let mut bench = Bench::with(defined(vec![web.clone(), service("old", "old")], vec![of_web, ttl("node", 100)]));
    assert_eq!(bench.service_ids(), ["old", "web"]);
    bench.register(&service("mine", "mine"));
    bench.register(&service("both", "mine"));
    bench.update_check("service:web", "passing", "fine").unwrap();
    let new = Definitions {
        services: vec![web, service("both", "file"), service("new", "new")],
        checks: vec![CheckDefinition { service_id: "mine".into(), ..ttl("of mine", 100) }],
    };
    bench.call(|local, now| local.reload(now, &new)).unwrap();
    assert_eq!(bench.service_ids(), ["both", "mine", "new", "web"]);
    assert_eq!(bench.check_ids(), ["of mine", "service:web"]);
    assert_eq!(bench.status("service:web"), is("passing", "fine"));
    bench.assert_agreement();
    assert_eq!(bench.files.len(), 2, "one file for the service and one for the check status");
    // An invalid reload changes nothing.
    let stray = CheckDefinition { service_id: "nosuch".into(), ..ttl("stray", 100) };
    let wrong = Definitions { services: Vec::new(), checks: vec![stray] };
    let refused = bench.call(|local, now| local.reload(now, &wrong));
    assert_eq!(refused, Err(Error::NoSuchService("nosuch".into())));
    assert_eq!(bench.service_ids().len(), 4);
    bench.call(|local, now| local.reload(now, &Definitions::default())).unwrap();
    assert_eq!(bench.service_ids(), ["mine"]);
    assert_eq!(bench.check_ids(), [""; 0]);
    bench.assert_agreement();
}

#[test]
fn invalid_definitions_are_skipped_and_reported() {
    let config = defined(vec![service("", ""), service("a", "a")], vec![ttl("", 10)]);
    let bench = Bench::with(config);
    assert_eq!(bench.service_ids(), ["a"]);
    assert_eq!(bench.events.iter().filter(|event| matches!(event, RegistrationEvent::Skipped { .. })).count(), 2);
}

#[test]
fn registrations_are_limited() {
    let mut bench = with_options(|options| (options.services, options.checks) = (2, 2));
    let mut a = service("a", "a");
    a.checks = vec![ttl("", 10), ttl("", 10)];
    bench.register(&a);
    bench.register(&a);
    assert!(matches!(bench.register_check(&ttl("c", 10)), Err(Error::Busy { .. })));
    assert!(matches!(
        bench.call(|local, now| local.set_node_maintenance(now, true, ("", ""))),
        Err(Error::Busy { .. })
    ));
    bench.register(&service("b", "b"));
    let refused = bench.call(|local, now| local.register_service(now, &service("c", "c")));
    assert!(matches!(refused, Err(Error::Busy { .. })));
    assert_eq!((bench.service_ids().len(), bench.check_ids().len()), (2, 2));
}

#[test]
fn deregistration_needs_an_id() {
    let mut bench = Bench::new();
    let error = bench.call(|local, _| local.deregister_service("")).unwrap_err();
    assert_eq!(error.to_string(), "ServiceID missing");
    let error = bench.call(|local, _| local.deregister_check("")).unwrap_err();
    assert_eq!(error.to_string(), "CheckID missing");
    bench.call(|local, _| local.deregister_service("nosuch")).unwrap();
    bench.call(|local, _| local.deregister_check("nosuch")).unwrap();
    assert!(bench.now > Instant::ZERO);
}

#[test]
fn alias_mirrors_the_health_of_its_target() {
    let mut bench = Bench::new();
    let alias = |service: &str| {
        let later = LaterKinds { alias_service: service.into(), ..LaterKinds::default() };
        CheckDefinition { later, ..CheckDefinition::default() }
    };
    let with = |id: &str, check: CheckDefinition| ServiceDefinition { checks: vec![check], ..service(id, id) };
    bench.register(&with("db", CheckDefinition { status: "passing".into(), ..ttl("", 60) }));
    bench.register(&with("web", alias("db")));
    bench.register(&with("shop", alias("web")));
    bench.register(&with("lone", alias("none")));
    bench.wait(Duration::ZERO);
    assert_eq!(bench.status("service:web"), is("passing", "All checks passing."));
    assert_eq!(bench.status("service:lone"), is("critical", "Service none could not be found on node "));
    bench.update_check("service:db", "critical", "gone").unwrap();
    bench.wait(Duration::ZERO);
    let failing = "Aliased check \"Service 'db' check\" failing: gone";
    assert_eq!(bench.status("service:web"), is("critical", failing));
    assert_eq!(bench.status("service:shop").0, "critical", "the failure propagates through chained aliases");
    assert_eq!(bench.catalog_check("service:web").unwrap().status, "critical");
    assert_eq!(bench.update_check("service:web", "passing", "").unwrap_err(), Error::NoTtl("service:web".into()));
    bench.update_check("service:db", "warning", "").unwrap();
    bench.restart();
    bench.wait(Duration::ZERO);
    assert_eq!(bench.status("service:shop").0, "warning", "an alias check survives a restart");
}

#[test]
fn alias_mirrors_a_service_on_another_node() {
    let mut bench = Bench::new();
    let check = |status: &str| Check {
        id: "alive".into(),
        name: "alive".into(),
        service_id: "db".into(),
        status: status.into(),
        ..Check::default()
    };
    let far = |service: Option<Service>, checks| {
        let node = Node { name: "far".into(), address: "10.0.0.9".into(), ..Node::default() };
        Command::Register(Box::new(Registration { node, service, checks }))
    };
    let alias = |service: &str| {
        let later = LaterKinds { alias_service: service.into(), alias_node: "Far".into(), ..LaterKinds::default() };
        CheckDefinition { later, ..CheckDefinition::default() }
    };
    let with = |id: &str, check: CheckDefinition| ServiceDefinition { checks: vec![check], ..service(id, id) };
    bench.register(&with("web", alias("db")));
    bench.wait(Duration::from_secs(2));
    assert_eq!(bench.status("service:web"), is("critical", "there is no node Far"));
    let db = Service { id: "db".into(), name: "db".into(), ..Service::default() };
    for (status, output) in [("passing", "All checks passing."), ("critical", "Aliased check \"alive\" failing: ")] {
        bench.apply(far(Some(db.clone()), vec![check(status)])).unwrap();
        bench.wait(Duration::from_secs(2));
        assert_eq!(bench.status("service:web"), is(status, output));
        assert_eq!(bench.catalog_check("service:web").unwrap().status, status);
    }
    let gone = Deregistration { node: "far".into(), service_id: "db".into(), check_id: String::new() };
    bench.apply(Command::Deregister(gone)).unwrap();
    bench.wait(Duration::from_secs(2));
    assert_eq!(bench.status("service:web"), is("critical", "Service db could not be found on node Far"));
    bench.outage = Some(Error::NoLeader);
    bench.wait(Duration::from_secs(2));
    let why = "Failure checking aliased node or service: No cluster leader";
    assert_eq!(bench.status("service:web"), is("critical", why));
    bench.outage = None;
    bench.call(|local, _| local.deregister_service("web")).unwrap();
    bench.requests.clear();
    bench.wait(Duration::from_secs(30));
    assert!(
        bench.requests.iter().all(|request| !format!("{request:?}").contains("far")),
        "the aliased node is no longer queried"
    );
}
