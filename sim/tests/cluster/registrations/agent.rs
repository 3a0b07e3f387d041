//! Tests that register services and checks with a single server through the API. They cover the integration of the
//! registration state machine with the agent.

use lictor_core::api::agent::{CheckDefinition, Request, ServiceDefinition};
use lictor_core::api::{Error, Reply, Response, catalog};
use lictor_core::id::Index;
use lictor_core::io::{CheckResult, Input};
use lictor_core::time::Duration;
use lictor_sim::Cluster;
use lictor_sim::cluster::initial_servers;

use crate::quiet::client;
use crate::support::{ClusterExt as _, DONE, SECOND};

/// Starts a single server and runs until it is the leader.
fn lone_server(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed);
    initial_servers(1).into_iter().for_each(|config| cluster.start(config));
    cluster.run(SECOND);
    cluster
}

fn ask_immediately(cluster: &mut Cluster, request: Request) -> Reply {
    let call = cluster.call(1, request);
    cluster.take_reply(call).expect("a reply at once").1
}

fn instances(cluster: &mut Cluster, name: &str) -> usize {
    let (name, tag) = (name.to_owned(), None);
    let request = catalog::Request::Service { name, tag, filter: Default::default(), read: Default::default() };
    match cluster.ask(1, request) {
        Ok(Response::Instances(read)) => read.value.len(),
        other => panic!("{other:?}"),
    }
}

/// Returns the registered checks and their statuses.
fn checks(cluster: &mut Cluster) -> Vec<(String, String)> {
    match ask_immediately(cluster, Request::Checks) {
        Ok(Response::LocalChecks(checks)) => checks.into_iter().map(|check| (check.id, check.status)).collect(),
        other => panic!("{other:?}"),
    }
}

fn web() -> Request {
    let check = CheckDefinition { ttl: SECOND * 30, ..CheckDefinition::default() };
    let web = ServiceDefinition { name: "web".into(), checks: vec![check], ..ServiceDefinition::default() };
    Request::RegisterService(Box::new(web))
}

#[test]
fn registration_is_in_the_catalog_once_answered() {
    let mut cluster = lone_server(1);
    assert_eq!(ask_immediately(&mut cluster, web()), DONE);
    assert_eq!(instances(&mut cluster, "web"), 1);
    let update = Request::UpdateCheck { id: "service:web".into(), status: "passing".into(), output: String::new() };
    assert_eq!(ask_immediately(&mut cluster, update), DONE);
    cluster.restart(1);
    cluster.run(SECOND);
    assert_eq!(checks(&mut cluster), [("service:web".to_owned(), "passing".to_owned())]);
    assert_eq!(ask_immediately(&mut cluster, Request::DeregisterService { id: "web".into() }), DONE);
    assert_eq!(instances(&mut cluster, "web"), 0);
    cluster.restart(1);
    assert_eq!(checks(&mut cluster), []);
}

/// Checks that an acknowledged registration survives a crash. An unacknowledged registration may be lost.
#[test]
fn registration_is_durable_once_answered() {
    let mut lost = 0;
    for seed in 0..8 {
        let mut cluster = lone_server(seed);
        cluster.disks().task_latency = SECOND * 25..SECOND * 25;
        let call = cluster.call(1, web());
        cluster.run(SECOND * 20);
        assert!(!cluster.has_reply(call));
        cluster.run(SECOND * 5);
        assert_eq!(cluster.take_reply(call).map(|(_, reply)| reply), Some(DONE));
        let call = cluster.call(1, Request::NodeMaintenance { enable: true, reason: String::new() });
        assert!(!cluster.has_reply(call));
        cluster.disks().task_latency = Duration::ZERO..Duration::ZERO;
        cluster.restart(1);
        let checks = checks(&mut cluster);
        assert!(checks.iter().any(|(id, _)| id == "service:web"), "what was answered is kept: {checks:?}");
        lost += usize::from(checks.len() == 1);
        cluster.disks().full = true;
        assert_eq!(ask_immediately(&mut cluster, web()), Err(Error::DiskFull));
    }
    assert!(lost > 0, "no crash ever lost anything");
}

/// A service stays registered after a full disk has failed its write, so clients can add checks to the service.
#[test]
fn check_of_an_unsaved_service_is_durable_once_answered() {
    let check =
        CheckDefinition { name: "c".into(), service_id: "web".into(), ttl: SECOND * 30, ..CheckDefinition::default() };
    let register = Request::RegisterCheck(Box::new(check));
    let maintenance = Request::ServiceMaintenance { id: "web".into(), enable: true, reason: String::new() };

    for (request, id) in [(register, "c"), (maintenance, "_service_maintenance:web")] {
        let mut cluster = lone_server(1);
        cluster.disks().full = true;
        assert_eq!(ask_immediately(&mut cluster, web()), Err(Error::DiskFull));
        cluster.disks().full = false;
        assert_eq!(ask_immediately(&mut cluster, request), DONE);

        cluster.restart(1);
        let checks = checks(&mut cluster);
        assert!(checks.iter().any(|(found, _)| found == id), "{id} is missing from {checks:?}");
    }
}

#[test]
fn check_that_a_failed_replacement_omitted_stays_removed_once_answered() {
    let check =
        CheckDefinition { name: "c".into(), service_id: "web".into(), ttl: SECOND * 30, ..CheckDefinition::default() };
    let Request::RegisterService(definition) = web() else { unreachable!() };
    let replace = Request::ReplaceService(definition);

    for retry in [replace.clone(), Request::DeregisterCheck { id: "c".into() }] {
        let mut cluster = lone_server(1);
        assert_eq!(ask_immediately(&mut cluster, web()), DONE);
        let expected = checks(&mut cluster);
        assert_eq!(ask_immediately(&mut cluster, Request::RegisterCheck(Box::new(check.clone()))), DONE);

        cluster.disks().full = true;
        assert_eq!(ask_immediately(&mut cluster, replace.clone()), Err(Error::DiskFull));
        cluster.disks().full = false;
        assert_eq!(ask_immediately(&mut cluster, retry), DONE);

        cluster.restart(1);
        assert_eq!(checks(&mut cluster), expected);
    }
}

#[test]
fn failed_registration_is_stored_once_the_disk_has_space_unless_it_was_removed() {
    for is_removed in [false, true] {
        let mut cluster = lone_server(1);
        cluster.disks().full = true;
        assert_eq!(cluster.ask(1, web()), Err(Error::DiskFull));
        cluster.run(SECOND * 5);
        cluster.disks().full = false;
        if is_removed {
            assert_eq!(cluster.ask(1, Request::DeregisterService { id: "web".into() }), DONE);
        }

        cluster.run(SECOND * 2);
        cluster.restart(1);
        assert_eq!(checks(&mut cluster).is_empty(), is_removed);
    }
}

#[test]
fn local_health_waits_for_a_first_result_and_does_not_guess() {
    for (result, expected) in [(Some(CheckResult::Connected), "passing"), (None, "critical")] {
        let check = CheckDefinition {
            tcp: "h:1".into(),
            status: "passing".into(),
            interval: SECOND * 3,
            timeout: SECOND * 3,
            ..CheckDefinition::default()
        };
        let web = ServiceDefinition { name: "web".into(), checks: vec![check], ..ServiceDefinition::default() };
        let mut config = client(9);
        config.local.definitions.services.push(web);
        let mut cluster = lone_server(1);
        cluster.start(config);

        let call = cluster.call(9, Request::ServicesNamed("web".into()));
        cluster.run(SECOND * 2);
        assert!(!cluster.has_reply(call));
        let (_, run) = cluster.take_check_runs().remove(0);
        if let Some(finding) = result {
            cluster.input(9, Input::CheckDone { id: run.id, finding });
        } else {
            cluster.run(SECOND);
        }

        let Some((_, Ok(Response::LocalHealth(found)))) = cluster.take_reply(call) else { panic!("no health") };
        assert_eq!(found[0].1[0].status, expected);
    }
}

#[test]
fn no_op_request_is_answered_immediately() {
    let mut cluster = lone_server(1);
    cluster.disks().task_latency = SECOND * 1000..SECOND * 1000;
    let off = Request::NodeMaintenance { enable: false, reason: String::new() };
    for request in [off, Request::DeregisterCheck { id: "nosuch".into() }, Request::Redefine(Box::default())] {
        assert_eq!(ask_immediately(&mut cluster, request), DONE);
    }
}

#[test]
fn check_run_result_sets_the_status() {
    let mut cluster = lone_server(1);
    let (name, tcp) = ("c".into(), "h:1".into());
    let check = CheckDefinition { name, tcp, interval: SECOND * 5, ..CheckDefinition::default() };
    assert_eq!(ask_immediately(&mut cluster, Request::RegisterCheck(Box::new(check))), DONE);
    cluster.run(SECOND * 5);
    let (_, run) = cluster.take_check_runs().remove(0);
    cluster.input(1, Input::CheckDone { id: run.id, finding: CheckResult::Connected });
    assert_eq!(checks(&mut cluster), [("c".to_owned(), "passing".to_owned())]);
}

/// The serf check and the `consul` service are managed by the servers. Their IDs are matched case-insensitively.
#[test]
fn clients_cannot_deregister_the_serf_check_or_consul_service() {
    let mut cluster = lone_server(5);
    let index = cluster.last_index();
    assert_eq!(ask_immediately(&mut cluster, Request::DeregisterCheck { id: "SERFHEALTH".into() }), DONE);
    for id in ["consul", "Consul"] {
        let reply = ask_immediately(&mut cluster, Request::DeregisterService { id: id.into() });
        assert_eq!(reply, Err(Error::ProtectedService));
    }
    cluster.run(SECOND * 5);
    assert_eq!(cluster.log_after(index), [""; 0]);
}

/// An agent backs off while it knows no server. It must sync as soon as it finds a server.
#[test]
fn services_sync_as_soon_as_a_server_is_found() {
    let mut cluster = lone_server(6);
    cluster.start(client(9));
    assert_eq!(cluster.ask(9, web()), DONE);
    cluster.run(SECOND * 30);
    cluster.join(9, 1);
    assert!(
        cluster.run_until(SECOND, |cluster| cluster.log_after(Index(0)).iter().any(|command| command.contains("web")))
    );
}

#[test]
fn only_the_first_comparison_is_repeated_under_a_new_leader() {
    let mut cluster = crate::quiet::three_servers(1);
    cluster.start(client(9));
    cluster.join(9, 1);
    cluster.run(SECOND * 5);

    for is_removed in [true, false] {
        // A direct write stands for a late one of the agent's previous process.
        let node = catalog::Node::clone(cluster.leading_agent().store().node("n9").unwrap());
        let service = catalog::Service { id: "late".into(), name: "late".into(), ..Default::default() };
        let registration = catalog::Registration { node, service: Some(service), checks: Vec::new() };
        assert_eq!(cluster.ask(9, catalog::Request::Register(Box::new(registration))), DONE);

        cluster.restart(cluster.leader().unwrap());
        cluster.run_until_leader();
        // An idle client agent learns of a leader only with its next request.
        assert!(cluster.ask(9, crate::support::put("key", "value")).is_ok());
        cluster.run(SECOND * 5);
        assert_eq!(cluster.leading_agent().store().service("n9", "late").is_none(), is_removed);
    }
}
