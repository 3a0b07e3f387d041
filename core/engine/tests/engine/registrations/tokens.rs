//! The tokens with which an agent writes its node, its services and its checks to the catalog.

use lictor_core::api::acl::{self, AgentToken};
use lictor_core::api::agent::{Request, ServiceDefinition};
use lictor_core::api::catalog::{self, Deregistration, Node, Registration, Service};
use lictor_core::config::Config;
use lictor_core::protocol::Protocol;
use lictor_core::time::Duration;

use super::bench::service;
use super::guarded::{ME, NODE, ROOT, checked, cluster, in_catalog, register, start_client};
use crate::world::{DONE, SECOND, World};

const PROTOCOLS: [Protocol; 3] = [Protocol::V7, Protocol::V8, Protocol::NEWEST];

fn failure(world: &World) -> String {
    world.agent(ME).local().sync_failure().as_deref().unwrap_or_default().to_owned()
}

fn set_token(world: &mut World, which: AgentToken, secret: &str) {
    assert_eq!(world.ask_as(ME, ROOT, Request::SetToken { which, secret: secret.into() }), DONE);
    world.run(SECOND * 3);
}

fn deregister(id: &str) -> Request {
    Request::DeregisterService { id: id.into() }
}

#[test]
fn services_survive_a_restart_that_changes_the_node() {
    for protocol in PROTOCOLS {
        let mut world = cluster(protocol, |_| {});
        assert_eq!(world.ask_as(ME, "web", register(checked("", "web"))), DONE);
        world.crash(ME);
        let node = Deregistration { node: NODE.into(), ..Deregistration::default() };
        assert_eq!(world.ask_as(1, ROOT, catalog::Request::Deregister(node)), DONE);
        start_client(&mut world, |config| {
            config.local.node_meta.insert("rack".into(), "4".into());
            config.local.definitions.services.push(checked("", "pay"));
            config.local.definitions.services[0].token = "pay".into();
        });
        assert_eq!(in_catalog(&world), ["pay", "web"], "{protocol}");
        let store = world.agent(1).store();
        assert!(store.check(NODE, "service:web").is_some() && store.node(NODE).unwrap().meta.contains_key("rack"));
        assert!(world.agent(ME).local().is_in_sync());
    }
}

#[test]
fn write_after_an_operator_removed_or_changed_the_node_succeeds_within_seconds() {
    let node = Node { name: NODE.into(), address: "10.9.9.9".into(), ..Node::default() };
    let changes = [
        catalog::Request::Deregister(Deregistration { node: NODE.into(), ..Deregistration::default() }),
        catalog::Request::Register(Box::new(Registration { node, ..Registration::default() })),
    ];
    for (protocol, change) in PROTOCOLS.into_iter().flat_map(|protocol| changes.clone().map(|it| (protocol, it))) {
        let mut world = cluster(protocol, |_| {});
        assert_eq!(world.ask_as(1, ROOT, change), DONE);
        assert_eq!(world.ask_as(ME, "web", register(checked("", "web"))), DONE);
        world.run(SECOND * 3);
        assert_eq!((in_catalog(&world), failure(&world)), (vec!["web".to_owned()], String::new()), "{protocol}");
    }
}

#[test]
fn service_is_written_although_the_node_is_refused() {
    for protocol in PROTOCOLS {
        let mut world = cluster(protocol, |config| config.acl.agent_token = Some("reader".into()));
        assert_eq!(world.ask_as(ME, "pay", register(checked("", "pay"))), DONE);
        world.run(SECOND * 3);
        assert_eq!(in_catalog(&world), ["pay"], "{protocol}");
        assert!(failure(&world).contains("the node") && !world.agent(ME).local().is_in_sync());
        set_token(&mut world, AgentToken::Agent, "agent");
        assert!(failure(&world).is_empty() && world.agent(ME).local().is_in_sync());
    }
}

#[test]
fn deregistration_outlives_the_token_of_the_service() {
    let mut world = cluster(Protocol::NEWEST, |_| {});
    assert_eq!(world.ask_as(ME, "web", register(checked("", "web"))), DONE);
    world.run(SECOND);
    world.ask_as(1, ROOT, acl::Request::Destroy { id: "web".into() }).unwrap();
    assert_eq!(world.ask_as(ME, ROOT, deregister("web")), DONE);
    world.run(SECOND);
    assert_eq!(in_catalog(&world), [""; 0]);
}

#[test]
fn deregistration_without_an_agent_token_uses_that_of_the_service() {
    let mut world = cluster(Protocol::NEWEST, |config| config.acl.agent_token = None);
    assert_eq!(world.ask_as(ME, "web", register(checked("", "web"))), DONE);
    world.run(SECOND);
    assert_eq!(in_catalog(&world), ["web"]);
    assert_eq!(world.ask_as(ME, "web", deregister("web")), DONE);
    world.run(SECOND);
    assert_eq!(in_catalog(&world), [""; 0]);
}

#[test]
fn row_of_another_owner_is_removed_with_the_agents_token() {
    let mut world = cluster(Protocol::NEWEST, |_| {});
    let node = Node::clone(world.agent(1).store().node(NODE).unwrap());
    let service = Some(Service { id: "ONE".into(), name: "pay".into(), ..Service::default() });
    let stray = Registration { node, service, checks: Vec::new() };
    assert_eq!(world.ask_as(1, ROOT, catalog::Request::Register(Box::new(stray))), DONE);
    assert_eq!(world.ask_as(ME, "web", register(checked("one", "web"))), DONE);
    world.run(SECOND * 3);
    assert_eq!(in_catalog(&world), ["web"]);
    assert!(world.agent(1).store().check(NODE, "service:one").is_some() && world.agent(ME).local().is_in_sync());
}

#[test]
fn refused_service_is_out_of_sync_until_the_token_for_files_is_given() {
    let configure = |config: &mut Config| {
        config.acl.persists_tokens = true;
        config.local.definitions.services.push(service("", "web"));
    };
    let mut world = cluster(Protocol::NEWEST, configure);
    let index = world.last_index();
    for _ in 0..300 {
        assert!(failure(&world).contains("service 'web'") && !world.agent(ME).local().is_in_sync());
        world.run(SECOND);
    }
    assert!(world.log_after(index).iter().all(|command| !command.contains(NODE)), "refusals cause no writes");
    set_token(&mut world, AgentToken::ConfigFileRegistration, "web");
    set_token(&mut world, AgentToken::Dns, "reader");
    set_token(&mut world, AgentToken::Default, "pay");
    assert!(in_catalog(&world) == ["web"] && world.agent(ME).local().is_in_sync());
    world.restart(ME);
    let view = world.agent(ME).view();
    let acl = &view.config().acl;
    let tokens = [&acl.config_file_token, &acl.dns_token, &acl.token].map(Option::as_deref);
    assert_eq!(tokens, [Some("web"), Some("reader"), Some("pay")]);
}

#[test]
fn unknown_agent_token_is_named_as_the_cause() {
    let world = cluster(Protocol::NEWEST, |config| config.acl.agent_token = Some("mistyped".into()));
    assert_eq!(failure(&world), "the servers refused to read the catalog: ACL not found");
}

#[test]
fn agents_token_deletes_no_foreign_row_for_a_client_that_takes_its_id() {
    let mut world = cluster(Protocol::NEWEST, |config| config.acl.agent_token = Some("node".into()));
    let node = Node::clone(world.agent(1).store().node(NODE).unwrap());
    let foreign = Some(Service { id: "one".into(), name: "pay".into(), ..Service::default() });
    let foreign = Registration { node, service: foreign, checks: Vec::new() };
    assert_eq!(world.ask_as(1, ROOT, catalog::Request::Register(Box::new(foreign))), DONE);
    for pause in [Duration::ZERO, SECOND * 5] {
        assert_eq!(world.ask_as(ME, "web", register(service("one", "web"))), DONE);
        world.run(pause);
        assert_eq!(world.ask_as(ME, "web", deregister("one")), DONE);
        world.run(SECOND * 5);
        assert_eq!(in_catalog(&world), ["pay"]);
    }
    assert!(world.ask_as(ME, "web", register(service("consul", "web"))).is_err());
}

#[test]
fn deregistration_of_a_refused_change_follows_within_seconds() {
    let mut world = cluster(Protocol::NEWEST, |_| {});
    assert_eq!(world.ask_as(ME, "web", register(service("", "web"))), DONE);
    world.run(SECOND);
    world.ask_as(1, ROOT, acl::Request::Destroy { id: "web".into() }).unwrap();
    // The client agent still has the token in its cache.
    assert_eq!(world.ask_as(ME, "web", register(ServiceDefinition { port: 1, ..service("", "web") })), DONE);
    world.run(SECOND * 3);
    assert_eq!(world.ask_as(ME, ROOT, deregister("web")), DONE);
    world.run(SECOND * 3);
    assert!(in_catalog(&world).is_empty() && world.agent(ME).local().is_in_sync());
}
