//! Tests which tokens an agent uses to write its node, services and checks to the catalog.

use lictor_core::api::acl::{self, AgentToken};
use lictor_core::api::agent::{Request, ServiceDefinition};
use lictor_core::api::catalog::{self, Check, Deregistration, Node, Registration, Service};
use lictor_core::config::Config;
use lictor_core::time::Duration;
use lictor_sim::Cluster;

use super::guarded::{ME, NODE, ROOT, checked, in_catalog, register, start_client, start_cluster};
use super::service;
use crate::support::{ClusterExt as _, DONE, SECOND, run_inspected, warnings};

fn failure(cluster: &Cluster) -> String {
    cluster.agent(ME).local().sync_failure().as_deref().unwrap_or_default().to_owned()
}

fn set_token(cluster: &mut Cluster, which: AgentToken, secret: &str) {
    assert_eq!(cluster.ask_as(ME, ROOT, Request::SetToken { which, secret: secret.into() }), DONE);
    cluster.run(SECOND * 3);
}

fn deregister(id: &str) -> Request {
    Request::DeregisterService { id: id.into() }
}

#[test]
fn services_survive_a_restart_that_changes_the_node() {
    let mut cluster = start_cluster(|_| {});
    assert_eq!(cluster.ask_as(ME, "web", register(checked("", "web"))), DONE);
    cluster.power_off(ME);
    let node = Deregistration { node: NODE.into(), ..Deregistration::default() };
    assert_eq!(cluster.ask_as(1, ROOT, catalog::Request::Deregister(node)), DONE);
    start_client(&mut cluster, |config| {
        config.local.node_meta.insert("rack".into(), "4".into());
        config.local.definitions.services.push(checked("", "pay"));
        config.local.definitions.services[0].token = "pay".into();
    });
    assert_eq!(in_catalog(&cluster), ["pay", "web"]);
    let store = cluster.agent(1).store();
    assert!(store.check(NODE, "service:web").is_some() && store.node(NODE).unwrap().meta.contains_key("rack"));
    assert!(cluster.agent(ME).local().is_in_sync());
}

#[test]
fn write_after_an_operator_removed_or_changed_the_node_succeeds_within_seconds() {
    let node = Node { name: NODE.into(), address: "10.9.9.9".into(), ..Node::default() };
    let changes = [
        catalog::Request::Deregister(Deregistration { node: NODE.into(), ..Deregistration::default() }),
        catalog::Request::Register(Box::new(Registration { node, ..Registration::default() })),
    ];
    for change in changes {
        let mut cluster = start_cluster(|_| {});
        assert_eq!(cluster.ask_as(1, ROOT, change), DONE);
        assert_eq!(cluster.ask_as(ME, "web", register(checked("", "web"))), DONE);
        cluster.run(SECOND * 3);
        assert_eq!((in_catalog(&cluster), failure(&cluster)), (vec!["web".to_owned()], String::new()));
    }
}

#[test]
fn service_is_written_although_the_node_is_refused() {
    let mut cluster = start_cluster(|config| config.acl.agent_token = Some("reader".into()));
    assert_eq!(cluster.ask_as(ME, "pay", register(checked("", "pay"))), DONE);
    cluster.run(SECOND * 3);
    assert_eq!(in_catalog(&cluster), ["pay"]);
    assert!(failure(&cluster).contains("the node") && !cluster.agent(ME).local().is_in_sync());
    set_token(&mut cluster, AgentToken::Agent, "agent");
    assert!(failure(&cluster).is_empty() && cluster.agent(ME).local().is_in_sync());
}

#[test]
fn deregistration_succeeds_after_the_service_token_is_deleted() {
    let mut cluster = start_cluster(|_| {});
    assert_eq!(cluster.ask_as(ME, "web", register(checked("", "web"))), DONE);
    cluster.run(SECOND);
    cluster.ask_as(1, ROOT, acl::Request::Destroy { id: "web".into() }).unwrap();
    assert_eq!(cluster.ask_as(ME, ROOT, deregister("web")), DONE);
    cluster.run(SECOND);
    assert_eq!(in_catalog(&cluster), [""; 0]);
}

#[test]
fn deregistration_without_an_agent_token_uses_the_service_token() {
    let mut cluster = start_cluster(|config| config.acl.agent_token = None);
    assert_eq!(cluster.ask_as(ME, "web", register(checked("", "web"))), DONE);
    cluster.run(SECOND);
    assert_eq!(in_catalog(&cluster), ["web"]);
    assert_eq!(cluster.ask_as(ME, "web", deregister("web")), DONE);
    cluster.run(SECOND);
    assert_eq!(in_catalog(&cluster), [""; 0]);
}

#[test]
fn row_of_another_owner_is_removed_with_the_agents_token() {
    let mut cluster = start_cluster(|_| {});
    let node = Node::clone(cluster.agent(1).store().node(NODE).unwrap());
    let service = Some(Service { id: "ONE".into(), name: "pay".into(), ..Service::default() });
    let stray = Registration { node, service, checks: Vec::new() };
    assert_eq!(cluster.ask_as(1, ROOT, catalog::Request::Register(Box::new(stray))), DONE);
    assert_eq!(cluster.ask_as(ME, "web", register(checked("one", "web"))), DONE);
    cluster.run(SECOND * 3);
    assert_eq!(in_catalog(&cluster), ["web"]);
    assert!(cluster.agent(1).store().check(NODE, "service:one").is_some() && cluster.agent(ME).local().is_in_sync());
}

#[test]
fn node_check_that_names_the_service_is_replaced_by_the_services_check() {
    let mut cluster = start_cluster(|_| {});
    let node = Node::clone(cluster.agent(1).store().node(NODE).unwrap());
    let check = Check { id: "service:one".into(), name: "x".into(), service_name: "web".into(), ..Check::default() };
    let stray = Registration { node, service: None, checks: vec![check] };
    assert_eq!(cluster.ask_as(1, ROOT, catalog::Request::Register(Box::new(stray))), DONE);

    assert_eq!(cluster.ask_as(ME, "web", register(checked("one", "web"))), DONE);
    cluster.run(SECOND * 3);
    assert_eq!(cluster.agent(1).store().check(NODE, "service:one").unwrap().service_id, "one");
    assert!(cluster.agent(ME).local().is_in_sync());
}

#[test]
#[ignore = "slow"]
fn denied_service_is_out_of_sync_until_the_config_file_token_is_set() {
    let configure = |config: &mut Config| {
        config.acl.persists_tokens = true;
        config.local.definitions.services.push(service("", "web"));
    };
    let mut cluster = start_cluster(configure);
    let index = cluster.last_index();
    for _ in 0..300 {
        assert!(failure(&cluster).contains("service 'web'") && !cluster.agent(ME).local().is_in_sync());
        cluster.run(SECOND);
    }
    assert!(cluster.log_after(index).iter().all(|command| !command.contains(NODE)), "refusals cause no writes");
    set_token(&mut cluster, AgentToken::ConfigFileRegistration, "web");
    set_token(&mut cluster, AgentToken::Dns, "reader");
    set_token(&mut cluster, AgentToken::Default, "pay");
    assert!(in_catalog(&cluster) == ["web"] && cluster.agent(ME).local().is_in_sync());
    cluster.restart(ME);
    let view = cluster.agent(ME).view();
    let acl = &view.config().acl;
    let tokens = [&acl.config_file_token, &acl.dns_token, &acl.token].map(Option::as_deref);
    assert_eq!(tokens, [Some("web"), Some("reader"), Some("pay")]);
}

#[test]
fn unknown_agent_token_is_reported_as_the_sync_failure() {
    let cluster = start_cluster(|config| config.acl.agent_token = Some("mistyped".into()));
    assert_eq!(failure(&cluster), "the servers refused this agent's request to read the catalog: ACL not found");
}

#[test]
fn servers_name_a_refused_client_agent_until_its_token_works() {
    let mut cluster = start_cluster(|config| config.acl.agent_token = Some("mistyped".into()));
    let is_named = |cluster: &Cluster| warnings(cluster, 1).iter().any(|it| it.nodes.iter().any(|node| node == NODE));
    run_inspected(&mut cluster, 2);
    assert!(!is_named(&cluster));
    run_inspected(&mut cluster, 10);
    assert!(is_named(&cluster));

    set_token(&mut cluster, AgentToken::Agent, ROOT);
    run_inspected(&mut cluster, 5);
    assert!(!is_named(&cluster));
}

#[test]
fn client_cannot_delete_a_foreign_row_by_reusing_its_id() {
    let mut cluster = start_cluster(|config| config.acl.agent_token = Some("node".into()));
    let node = Node::clone(cluster.agent(1).store().node(NODE).unwrap());
    let foreign = Some(Service { id: "one".into(), name: "pay".into(), ..Service::default() });
    let foreign = Registration { node, service: foreign, checks: Vec::new() };
    assert_eq!(cluster.ask_as(1, ROOT, catalog::Request::Register(Box::new(foreign))), DONE);
    for pause in [Duration::ZERO, SECOND * 5] {
        assert_eq!(cluster.ask_as(ME, "web", register(service("one", "web"))), DONE);
        cluster.run(pause);
        assert_eq!(cluster.ask_as(ME, "web", deregister("one")), DONE);
        cluster.run(SECOND * 5);
        assert_eq!(in_catalog(&cluster), ["pay"]);
    }
    assert!(cluster.ask_as(ME, "web", register(service("consul", "web"))).is_err());
}

#[test]
fn deregistration_after_a_denied_update_syncs_within_seconds() {
    let mut cluster = start_cluster(|_| {});
    assert_eq!(cluster.ask_as(ME, "web", register(service("", "web"))), DONE);
    cluster.run(SECOND);
    cluster.ask_as(1, ROOT, acl::Request::Destroy { id: "web".into() }).unwrap();
    // The client agent still has the token in its cache.
    assert_eq!(cluster.ask_as(ME, "web", register(ServiceDefinition { port: 1, ..service("", "web") })), DONE);
    cluster.run(SECOND * 3);
    assert_eq!(cluster.ask_as(ME, ROOT, deregister("web")), DONE);
    cluster.run(SECOND * 3);
    assert!(in_catalog(&cluster).is_empty() && cluster.agent(ME).local().is_in_sync());
}
