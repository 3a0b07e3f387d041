//! Tests how the results of checks reach the catalog after their token was deleted.

use lictor_core::api::acl;
use lictor_core::api::agent::{CheckDefinition, Request, ServiceDefinition};
use lictor_core::api::catalog::{self, Check, Node, Registration, Service};
use lictor_core::api::health::{CRITICAL, PASSING, WARNING};
use lictor_sim::Cluster;

use super::guarded::{ME, NODE, ROOT, checked, register, start_cluster, start_with_servers};
use super::ttl;
use crate::support::{ClusterExt as _, DONE, SECOND};

const CHECK: &str = "service:web";

fn update(cluster: &mut Cluster, status: &str) {
    let update = Request::UpdateCheck { id: CHECK.into(), status: status.into(), output: format!("is {status}") };
    assert_eq!(cluster.ask_as(ME, ROOT, update), DONE);
}

fn stored(cluster: &Cluster) -> Check {
    Check::clone(cluster.agent(1).store().check(NODE, CHECK).unwrap())
}

/// Returns a cluster with a passing service whose token has just been deleted.
fn with_deleted_token(agent_token: &str) -> Cluster {
    let mut cluster = start_cluster(|config| config.acl.agent_token = Some(agent_token.into()));
    assert_eq!(cluster.ask_as(ME, "web", register(checked("", "web"))), DONE);
    update(&mut cluster, PASSING);
    cluster.ask_as(1, ROOT, acl::Request::Destroy { id: "web".into() }).unwrap();
    cluster
}

#[test]
#[ignore = "slow"]
fn results_arrive_and_the_refusal_stays_visible_until_a_new_token() {
    // The second token cannot read the service.
    for agent_token in ["agent", "node"] {
        let mut cluster = with_deleted_token(agent_token);
        for status in [CRITICAL, PASSING, WARNING] {
            update(&mut cluster, status);
            assert_eq!(stored(&cluster).status, status);
            assert_eq!(stored(&cluster).output, format!("is {status}"));
        }

        let index = cluster.last_index();
        assert!(!cluster.run_until(SECOND * 150, |cluster| cluster.agent(ME).local().sync_failure().is_none()));
        assert!(cluster.log_after(index).iter().all(|command| !command.contains(CHECK)), "retries cause no writes");

        assert_eq!(cluster.ask_as(ME, "reader", register(checked("", "web"))), DONE);
        assert!(cluster.run_until(SECOND, |cluster| cluster.agent(ME).local().is_in_sync()));
    }
}

#[test]
fn refused_service_is_deregistered_although_the_agent_cannot_read_it() {
    for restarts in [false, true] {
        let mut cluster = with_deleted_token("node");
        update(&mut cluster, WARNING);
        if restarts {
            cluster.restart(ME);
        }
        cluster.run(SECOND * 5);

        assert_eq!(cluster.ask_as(ME, ROOT, Request::DeregisterService { id: "web".into() }), DONE);
        assert!(cluster.run_until(SECOND, |cluster| cluster.agent(1).store().service(NODE, "web").is_none()));
        assert!(cluster.run_until(SECOND, |cluster| cluster.agent(ME).local().is_in_sync()));
    }
}

#[test]
#[ignore = "slow"]
fn follower_relays_a_report_to_the_leader() {
    let mut cluster = start_with_servers(3, |_| {});
    assert_eq!(cluster.ask_as(ME, "web", register(checked("", "web"))), DONE);
    update(&mut cluster, PASSING);
    cluster.ask_as(1, ROOT, acl::Request::Destroy { id: "web".into() }).unwrap();

    let leader = (1..=3).find(|server| cluster.agent(*server).raft().is_leader()).unwrap();
    cluster.partition(&[ME], &[leader]);
    update(&mut cluster, CRITICAL);
    assert!(cluster.run_until(SECOND * 10, |cluster| stored(cluster).status == CRITICAL));
}

#[test]
fn report_needs_write_access_to_the_node() {
    let mut cluster = with_deleted_token("reader");
    update(&mut cluster, CRITICAL);
    cluster.run(SECOND * 5);
    assert_eq!(stored(&cluster).status, PASSING);
    assert!(cluster.agent(ME).local().sync_failure().is_some());
}

#[test]
fn report_creates_and_redefines_nothing() {
    let mut cluster = with_deleted_token(ROOT);
    let checks = [CHECK, "new"].map(|id| CheckDefinition { id: id.into(), notes: "new".into(), ..ttl("", 3_600) });
    // The client agent still has the token in its cache.
    let changed = ServiceDefinition { port: 1, checks: checks.into(), ..checked("", "web") };
    assert_eq!(cluster.ask_as(ME, "web", register(changed)), DONE);
    update(&mut cluster, CRITICAL);
    cluster.run(SECOND * 5);

    let store = cluster.agent(1).store();
    assert_eq!(stored(&cluster).status, CRITICAL);
    assert_eq!(stored(&cluster).notes, "");
    assert_eq!(store.service(NODE, "web").unwrap().port, 0);
    assert!(store.check(NODE, "new").is_none());
}

#[test]
fn client_with_the_agents_token_cannot_report() {
    let mut cluster = with_deleted_token("agent");
    let node = Node::clone(cluster.agent(1).store().node(NODE).unwrap());
    let checks = vec![Check { status: CRITICAL.into(), ..stored(&cluster) }];
    let request = catalog::Request::RegisterKeepingNode(Box::new(Registration { node, service: None, checks }));
    for host in [1, ME] {
        assert!(cluster.ask_as(host, "agent", request.clone()).unwrap_err().is_permission_denied());
    }
}

#[test]
fn report_leaves_another_services_check_with_the_same_id_alone() {
    let mut cluster = start_cluster(|config| config.acl.agent_token = Some("node".into()));
    let foreign = Registration {
        node: Node::clone(cluster.agent(1).store().node(NODE).unwrap()),
        service: Some(Service { id: "web".into(), name: "pay".into(), ..Service::default() }),
        checks: vec![Check { id: CHECK.into(), service_id: "web".into(), status: PASSING.into(), ..Check::default() }],
    };
    assert_eq!(cluster.ask_as(1, ROOT, catalog::Request::Register(Box::new(foreign))), DONE);

    assert_eq!(cluster.ask_as(ME, "web", register(checked("", "web"))), DONE);
    cluster.run(SECOND * 5);
    assert_eq!(stored(&cluster).status, PASSING);
}
