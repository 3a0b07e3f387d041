//! Tests the authorization of requests for an agent's local services and checks.

use lictor_core::api::agent::{CheckDefinition, LaterKinds, Reloadable, Request, ServiceDefinition};
use lictor_core::api::{Error, Reply, Response};
use lictor_core::config::ScriptChecks;
use lictor_core::io::Notice;
use lictor_sim::Cluster;

use super::guarded::{ME, ROOT, checked, register, start_client, start_cluster};
use super::{seconds, service, ttl};
use crate::support::{DONE, SECOND};

/// Returns a cluster whose client agent has three registrations: a failing instance `i7` of the service `pay`, a
/// failing node check `disk`, and the service `web`.
fn shared_agent() -> Cluster {
    let mut cluster = start_cluster(|_| {});
    assert_eq!(cluster.ask_as(ME, "pay", register(checked("i7", "pay"))), DONE);
    assert_eq!(cluster.ask_as(ME, "web", register(service("", "web"))), DONE);
    assert_eq!(cluster.ask_as(ME, ROOT, Request::RegisterCheck(Box::new(ttl("disk", 3_600)))), DONE);
    for id in ["service:i7", "disk"] {
        assert_eq!(cluster.ask_as(ME, ROOT, update(id, "warning")), DONE);
    }
    cluster
}

fn update(id: &str, status: &str) -> Request {
    Request::UpdateCheck { id: id.into(), status: status.into(), output: "private".into() }
}

/// Returns one request for each way to register `check` for the service `web`.
fn ways_to_register(check: &CheckDefinition) -> [Request; 3] {
    let web = Box::new(ServiceDefinition { checks: vec![check.clone()], ..service("", "web") });
    let alone = CheckDefinition { service_id: "web".into(), ..check.clone() };
    [Request::RegisterService(web.clone()), Request::ReplaceService(web), Request::RegisterCheck(Box::new(alone))]
}

fn is_denied(reply: &Reply) -> bool {
    reply.as_ref().is_err_and(|error| error.to_string().starts_with("Permission denied"))
}

fn script() -> CheckDefinition {
    CheckDefinition {
        name: "run".into(),
        args: vec!["true".into()],
        interval: seconds(1),
        ..CheckDefinition::default()
    }
}

#[test]
fn service_token_cannot_take_over_ids_of_other_owners() {
    let mut cluster = shared_agent();
    assert_eq!(cluster.ask_as(ME, "pay", register(checked("x:1", "pay"))), DONE);
    let ids = ["service:i7", "SERVICE:I7", "disk", "Disk", "serfHealth", "serfhealth", "_node_maintenance"];
    let ids = ids.into_iter().chain(["_service_maintenance:i7", "_Service_Maintenance:later"]);
    let mut requests: Vec<_> =
        ids.flat_map(|id| ways_to_register(&CheckDefinition { id: id.into(), ..ttl("c", 9) })).collect();
    requests.extend(["i7", "I7"].map(|id| register(service(id, "web"))));
    // The first check of `x` gets the same generated ID as the check of `x:1`.
    requests.push(register(ServiceDefinition { checks: vec![ttl("", 9), ttl("", 9)], ..service("x", "web") }));
    requests.push(Request::RegisterCheck(Box::new(CheckDefinition { service_id: "web".into(), ..ttl("disk", 9) })));
    requests.extend([update("service:i7", "passing"), update("disk", "passing")]);
    requests.push(Request::ServiceMaintenance { id: "i7".into(), enable: true, reason: String::new() });
    requests.push(Request::NodeMaintenance { enable: true, reason: String::new() });
    let before = cluster.ask_as(ME, ROOT, Request::Checks);
    for (token, request) in ["web", "reader"].into_iter().flat_map(|token| requests.iter().map(move |it| (token, it))) {
        let reply = cluster.ask_as(ME, token, request.clone());
        assert!(is_denied(&reply), "{token}: {request:?}: {reply:?}");
    }
    assert_eq!(cluster.ask_as(ME, ROOT, Request::Checks), before);
    let rules_of = |name: &str| -> Vec<String> {
        let denials = cluster.notices().iter().filter_map(|(_, notice)| match notice {
            Notice::Denied { token, rule } if token.contains(name) => Some(rule.clone()),
            _ => None,
        });
        denials.collect()
    };
    assert!(rules_of("reader").contains(&r#"service "pay" { policy = "write" }"#.to_owned()));
    let rules = rules_of("web");
    assert!(!rules.is_empty() && rules.iter().all(|rule| !rule.contains("pay") && !rule.contains("n9")), "{rules:?}");
    for request in ways_to_register(&CheckDefinition { id: "own".into(), ..ttl("c", 9) }) {
        assert_eq!(cluster.ask_as(ME, "web", request), DONE);
    }
}

#[test]
fn node_token_does_not_move_the_check_of_a_service_to_the_node() {
    let mut cluster = shared_agent();
    assert!(is_denied(&cluster.ask_as(ME, "node", Request::RegisterCheck(Box::new(ttl("service:i7", 9))))));
    assert_eq!(cluster.ask_as(ME, "node", Request::RegisterCheck(Box::new(ttl("disk", 9)))), DONE);
}

#[test]
fn unreadable_and_absent_objects_get_the_same_answers() {
    let mut cluster = start_cluster(|_| {});
    let answers = |cluster: &mut Cluster, id: &str| {
        let (check, id) = (format!("service:{id}"), id.to_owned());
        let requests = [
            Request::Service { id: id.clone(), known: String::new(), wait: None },
            Request::ServicesNamed("pay".into()),
            Request::Services,
            Request::Checks,
            Request::RegisterCheck(Box::new(CheckDefinition { service_id: id.clone(), ..ttl("c", 9) })),
            Request::ServiceMaintenance { id: id.clone(), enable: true, reason: String::new() },
            update(&check, "passing"),
            update(&check, "sideways"),
            Request::DeregisterCheck { id: check },
            Request::DeregisterService { id },
        ];
        requests.map(|request| cluster.ask_as(ME, "web", request))
    };
    for id in ["i7", "web-2"] {
        let absent = answers(&mut cluster, id);
        assert_eq!(cluster.ask_as(ME, "pay", register(checked(id, "pay"))), DONE);
        assert_eq!(answers(&mut cluster, id), absent, "{id}");
        assert_eq!(cluster.agent(ME).local().check(&format!("service:{id}")).unwrap().status, "critical");
    }
    // When a client gets this error for its own check, it registers the check again.
    let own = cluster.ask_as(ME, "web", update("service:web-8080", "passing"));
    assert_eq!(own, Err(Error::NoTtl("service:web-8080".into())));
}

#[test]
fn health_counts_unreadable_node_checks_without_showing_them() {
    let mut cluster = shared_agent();
    assert_eq!(cluster.ask_as(ME, ROOT, register(checked("WEB", "pay"))), DONE);
    let Ok(Response::LocalHealth(found)) = cluster.ask_as(ME, "web", Request::ServicesNamed("web".into())) else {
        panic!("no health");
    };
    let checks: Vec<_> =
        found[0].1.iter().map(|check| [&*check.id, &check.name, &check.output, &check.status]).collect();
    assert_eq!(checks, [["", "", "", "warning"]]);
}

#[test]
fn alias_check_reads_only_data_that_its_token_may_read() {
    let mut cluster = shared_agent();
    let alias = |service: &str, node: &str| {
        let later = LaterKinds { alias_service: service.into(), alias_node: node.into(), ..LaterKinds::default() };
        CheckDefinition { name: "alias".into(), id: "alias".into(), later, ..CheckDefinition::default() }
    };
    for request in [alias("i7", ""), alias("i7", "N9"), alias("", "n9")].iter().flat_map(ways_to_register) {
        assert!(is_denied(&cluster.ask_as(ME, "web", request)));
    }
    let mut state = |token, check: CheckDefinition| {
        let [.., request] = ways_to_register(&check);
        assert_eq!(cluster.ask_as(ME, token, request), DONE);
        cluster.run(SECOND * 2);
        let check = cluster.agent(ME).local().check("alias").unwrap();
        assert!(!check.output.contains("private"), "{check:?}");
        check.status.clone()
    };
    assert_eq!(state("reader", alias("i7", "")), "warning");
    assert_eq!(state("reader", alias("", "n1")), "passing");
    assert_eq!(state("web", alias("", "n1")), "critical");
}

#[test]
fn scripts_over_the_api_follow_the_settings() {
    let docker = CheckDefinition { docker_container_id: "c".into(), ..script() };
    let shell = CheckDefinition { script: "true".into(), args: Vec::new(), ..script() };
    for (policy, allowed) in
        [(ScriptChecks::FilesAndStored, [false; 3]), (ScriptChecks::All, [true; 3]), (ScriptChecks::Files, [false; 3])]
    {
        let mut cluster = start_cluster(|config| {
            config.local.script_checks = policy;
            config.local.definitions.checks.push(CheckDefinition { id: "file".into(), ..script() });
        });
        assert!(cluster.agent(ME).local().check("file").is_some());
        assert_eq!(cluster.ask_as(ME, "web", register(service("", "web"))), DONE);
        for request in [&script(), &docker, &shell].into_iter().flat_map(ways_to_register) {
            let done = ["web", "operator", ROOT].map(|token| cluster.ask_as(ME, token, request.clone()) == DONE);
            assert_eq!(done, allowed, "{policy:?}: {request:?}");
        }
    }
}

#[test]
fn persisted_scripts_obey_stricter_settings_after_a_restart() {
    let mut cluster = start_cluster(|config| config.local.script_checks = ScriptChecks::All);
    for token in ["operator", "web"] {
        let [request, ..] =
            ways_to_register(&CheckDefinition { id: token.into(), args: vec![token.into()], ..script() });
        assert_eq!(cluster.ask_as(ME, token, request), DONE);
    }
    for policy in [ScriptChecks::FilesAndStored, ScriptChecks::Files, ScriptChecks::All] {
        cluster.power_off(ME);
        cluster.take_check_runs();
        start_client(&mut cluster, |config| config.local.script_checks = policy);
        let runs = cluster.take_check_runs();
        for id in ["operator", "web"] {
            let check = cluster.agent(ME).local().check(id).unwrap();
            assert_eq!(check.status, "critical");
            assert_eq!(format!("{runs:?}").contains(id), policy == ScriptChecks::All, "{policy:?}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn registered_scripts_obey_a_reload() {
    let mut cluster = start_cluster(|config| config.local.script_checks = ScriptChecks::All);
    for token in ["operator", "web"] {
        let [request, ..] =
            ways_to_register(&CheckDefinition { id: token.into(), args: vec![token.into()], ..script() });
        assert_eq!(cluster.ask_as(ME, token, request), DONE);
    }
    let mut config = cluster.agent(ME).view().config().clone();
    for policy in [ScriptChecks::FilesAndStored, ScriptChecks::Files, ScriptChecks::All, ScriptChecks::Disabled] {
        config.local.script_checks = policy;
        assert_eq!(cluster.ask_as(ME, ROOT, Request::Reconfigure(Box::new(Reloadable::of(&config)))), DONE);
        cluster.take_check_runs();
        cluster.run(SECOND * 40);
        let runs = format!("{:?}", cluster.take_check_runs());
        assert_eq!(
            ["operator", "web"].map(|program| runs.contains(program)),
            [policy == ScriptChecks::All; 2],
            "{policy:?}"
        );
    }
    assert!(cluster.agent(ME).local().check("web").unwrap().output.contains("Scripts are disabled"));
}

#[test]
fn maintenance_replaces_an_ordinary_check_that_has_its_id() {
    let mut cluster = shared_agent();
    let id = "_service_maintenance:i7";
    let [.., request] = ways_to_register(&CheckDefinition { id: id.into(), ..ttl("c", 3_600) });
    for request in [
        request,
        update(id, "passing"),
        Request::ServiceMaintenance { id: "i7".into(), enable: true, reason: String::new() },
    ] {
        assert_eq!(cluster.ask_as(ME, ROOT, request), DONE);
    }
    for _ in 0..2 {
        let check = cluster.agent(ME).local().check(id).unwrap();
        assert_eq!([&*check.status, &check.service_name], ["critical", "pay"]);
        cluster.restart(ME);
    }
}
