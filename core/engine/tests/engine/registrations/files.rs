//! Tests that interrupted changes, damaged files and reloads do not make a service look healthier than it is.

use super::bench::{Bench, seconds, service, tcp, ttl};
use lictor_core::api::agent::{CheckDefinition, ServiceDefinition};
use lictor_core::api::catalog::Service;
use lictor_core::check_run::{CheckKind, CheckResult};
use lictor_core::config::ScriptChecks;

/// Returns the service `web` with one TCP check for each address.
fn web(addresses: &[&str]) -> ServiceDefinition {
    let checks = addresses.iter().map(|address| CheckDefinition { tcp: (*address).into(), ..tcp("", 10) });
    ServiceDefinition { checks: checks.collect(), ..service("web", "web") }
}

/// Runs all checks, of which those of the address `dead` fail. Returns whether `web` is then healthy.
fn is_healthy(bench: &mut Bench) -> bool {
    bench.wait(seconds(10));
    for run in std::mem::take(&mut bench.check_runs) {
        let is_dead = run.question == CheckKind::Tcp { address: "dead".into() };
        bench.finish_run(run.id, if is_dead { CheckResult::TimedOut } else { CheckResult::Connected });
    }
    bench.local.service("web").is_some() && bench.local.checks().all(|check| check.status == "passing")
}

#[test]
fn no_part_of_a_change_makes_a_dead_service_healthy() {
    let versions = [None, Some(web(&["dead"])), Some(web(&["dead", "live"])), Some(web(&["live", "dead"]))];
    for (old, new) in versions.iter().flat_map(|old| versions.iter().map(move |new| (old, new))) {
        for written in 0..=4 {
            let mut bench = Bench::new();
            if let Some(old) = old {
                bench.register(old);
            }
            assert!(!is_healthy(&mut bench));

            let files = match new {
                Some(new) => bench.local.replace_service(bench.now, new),
                None => bench.local.deregister_service("web"),
            };
            bench.call(|_, _| Ok(files?.into_iter().take(written).collect())).unwrap();
            bench.restart();
            assert!(!is_healthy(&mut bench), "after {written} files from {old:?} to {new:?}");
        }
    }
}

#[test]
fn unreadable_check_is_critical_until_it_is_registered_again() {
    for id in ["", "custom"] {
        let mut definition = web(&["live"]);
        definition.checks[0].id = id.into();
        let mut bench = Bench::new();
        bench.register(&definition);
        assert!(is_healthy(&mut bench));

        bench.files.first_entry().unwrap().get_mut().truncate(20);
        bench.restart();
        assert!(!is_healthy(&mut bench));
        bench.assert_agreement();

        bench.register(&definition);
        assert!(is_healthy(&mut bench));
    }
}

#[test]
fn forbidden_script_is_critical_and_does_not_run() {
    let mut definition = web(&[""]);
    definition.checks[0].args = vec!["true".into()];
    let mut bench = Bench::new();
    bench.config.local.script_checks = ScriptChecks::All;
    bench.restart();
    bench.register(&definition);
    assert!(is_healthy(&mut bench));

    for policy in [ScriptChecks::Disabled, ScriptChecks::All, ScriptChecks::FilesAndStored] {
        bench.config.local.script_checks = policy;
        bench.restart();
        assert_eq!(is_healthy(&mut bench), policy == ScriptChecks::All);
        bench.assert_agreement();
    }
}

#[test]
fn reload_leaves_an_unchanged_service_alone() {
    let mut bench = Bench::new();
    let db = ServiceDefinition { enable_tag_override: true, checks: vec![ttl("", 10)], ..service("db", "db") };
    bench.config.local.definitions.services.push(db);
    bench.restart();
    bench.update_check("service:db", "passing", "").unwrap();
    let tags = Some(vec!["primary".to_owned()]);
    let promoted = Service { tags: tags.clone(), ..bench.local.service("db").unwrap().clone() };
    bench.register_foreign(Some(promoted), Vec::new());

    let mut definitions = bench.config.local.definitions.clone();
    bench.wait(seconds(5));
    bench.call(|local, now| local.reload(now, &definitions)).unwrap();
    bench.wait(seconds(5));
    assert_eq!(bench.catalog_services()[0].tags, tags);
    assert_eq!(bench.status("service:db").0, "critical", "a reload does not extend the TTL");

    definitions.services[0].port = 1;
    bench.call(|local, now| local.reload(now, &definitions)).unwrap();
    assert_eq!(bench.catalog_services()[0].port, 1);
}
