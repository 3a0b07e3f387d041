//! Tests of anti-entropy. From any starting state, the node's catalog entries converge to the agent's registrations,
//! and the agent then stops writing.

use super::bench::{Bench, config, seconds, service, ttl};
use lictor_core::api::agent::{CheckDefinition, ServiceDefinition};
use lictor_core::api::catalog::{Check, Service};
use lictor_core::api::{Error, Request, catalog};
use lictor_core::registrations::RegistrationEvent;
use lictor_core::time::Duration;
use proptest::prelude::*;

/// A wait that is long enough for a full sync. It exceeds the sync interval of a small cluster.
const ROUND: Duration = Duration::from_secs(121);

fn writes(requests: &[Request]) -> usize {
    let is_write = |request: &&Request| {
        matches!(request, Request::Catalog(catalog::Request::Register(_) | catalog::Request::Deregister(_)))
    };
    requests.iter().filter(is_write).count()
}

fn foreign(id: &str) -> Service {
    Service { id: id.into(), name: id.into(), ..Service::default() }
}

#[test]
fn agent_without_services_registers_its_node() {
    let bench = Bench::new();
    let node = bench.node().expect("the node is registered").node;
    assert_eq!(node.address, "10.0.0.1");
    let kinds = ["lan", "lan_ipv4", "wan", "wan_ipv4"].map(|kind| (kind.to_owned(), "10.0.0.1".to_owned()));
    assert_eq!(node.tagged_addresses, Some(kinds.into()));
    assert_eq!(writes(&bench.requests), 1);
    assert!(bench.local.is_in_sync());
}

#[test]
fn change_is_synced_immediately_in_one_write() {
    let mut bench = Bench::new();
    bench.requests.clear();
    let mut web = service("web", "web");
    web.checks = vec![ttl("", 100), ttl("", 100)];
    bench.register(&web);
    assert_eq!(bench.requests.len(), 1, "{:?}", bench.requests);
    bench.assert_agreement();
    bench.update_check("service:web:1", "passing", "").unwrap();
    bench.assert_agreement();
    bench.requests.clear();
    bench.call(|local, _| local.deregister_service("web")).unwrap();
    assert_eq!(bench.requests.len(), 1, "one request removes the service and its checks: {:?}", bench.requests);
    bench.assert_agreement();
}

#[test]
fn foreign_changes_are_reverted_except_overridable_tags() {
    let mut bench = Bench::new();
    let tags = |tag: &str| Some(vec![tag.to_owned()]);
    let one = |id, enable_tag_override| ServiceDefinition {
        tags: tags("orig"),
        port: 1,
        enable_tag_override,
        ..service(id, "s")
    };
    bench.register(&one("over", true));
    bench.register(&one("strict", false));
    let mut gone = service("gone", "gone");
    gone.checks = vec![CheckDefinition { status: "passing".into(), ..ttl("", 1_000) }];
    bench.register(&gone);
    for (id, enable_tag_override) in [("over", true), ("strict", false)] {
        let changed = Service { tags: tags("new"), port: 99, enable_tag_override, name: "s".into(), ..foreign(id) };
        bench.register_foreign(Some(changed), Vec::new());
    }
    let check = Check {
        id: "foreign check".into(),
        service_id: "foreign".into(),
        status: "passing".into(),
        ..Check::default()
    };
    bench
        .register_foreign(Some(foreign("foreign")), vec![check, Check { id: "serfHealth".into(), ..Check::default() }]);
    bench.register_foreign(Some(foreign("consul")), Vec::new());
    bench.deregister_foreign("gone", "");
    bench.wait(ROUND);
    bench.assert_agreement();
    let mine: Vec<_> = bench.local.services().map(|it| (it.id.as_str(), it.port, it.tags.clone())).collect();
    assert_eq!(mine, [("gone", 0, None), ("over", 1, tags("new")), ("strict", 1, tags("orig"))]);
    assert!(bench.catalog_services().iter().any(|service| service.id == "consul"));
    assert!(bench.catalog_check("serfHealth").is_some());
    bench.requests.clear();
    bench.wait(ROUND * 3);
    assert_eq!(writes(&bench.requests), 0, "{:?}", bench.requests);
}

#[test]
fn foreign_probe_definition_is_removed() {
    let mut bench = Bench::new();
    bench.register_check(&ttl("load", 1_000)).unwrap();
    let probe = catalog::HealthCheckDefinition { tcp: "probed.test:1".into(), ..Default::default() };
    let stored = bench.catalog_check("load").unwrap();
    bench.register_foreign(None, vec![Check { definition: Some(Box::new(probe)), ..Check::clone(&stored) }]);
    assert!(bench.catalog_check("load").unwrap().definition.is_some());

    bench.wait(ROUND);
    assert_eq!(bench.catalog_check("load").unwrap().definition, None);
}

#[test]
fn gossip_check_is_left_to_the_servers_in_any_case() {
    let mut bench = Bench::new();
    bench.register_foreign(None, vec![Check { id: "SERFHEALTH".into(), status: "passing".into(), ..Check::default() }]);
    bench.wait(ROUND);
    assert!(bench.catalog_check("SERFHEALTH").is_some(), "deleting the check would end the node's sessions");
}

#[test]
fn unreachable_servers_are_retried() {
    let mut bench = Bench::stopped(config());
    bench.outage = Some(Error::NoLeader);
    bench.settle();
    bench.register(&service("web", "web"));
    assert_eq!(bench.requests.len(), 2, "the two reads of one comparison");
    bench.wait(seconds(14));
    assert_eq!(bench.requests.len(), 2);
    bench.wait(seconds(100));
    let tries = bench.requests.len() / 2;
    assert!((4..=8).contains(&tries), "{tries} tries");
    let told =
        bench.events.iter().filter(|event| matches!(event, RegistrationEvent::ServersUnreachable { .. })).count();
    assert_eq!(told, 1, "{:?}", bench.events);
    bench.outage = None;
    bench.local.handle_new_leader(bench.now);
    bench.wait(seconds(2));
    bench.assert_agreement();
    assert!(bench.events.contains(&RegistrationEvent::ServersReachable));
}

#[test]
fn failed_write_is_followed_by_a_full_sync() {
    let mut bench = Bench::new();
    bench.outage = Some(Error::LeaderUnreachable);
    bench.register(&service("a", "a"));
    bench.outage = None;
    bench.requests.clear();
    bench.register(&service("b", "b"));
    bench.wait(seconds(14));
    assert_eq!(bench.requests.len(), 0);
    bench.wait(seconds(17));
    assert!(!matches!(bench.requests[0], Request::Catalog(catalog::Request::Register(_))), "{:?}", bench.requests);
    bench.assert_agreement();
}

#[test]
fn refused_write_is_retried_at_the_next_sync() {
    let mut bench = Bench::new();
    bench.outage = Some(Error::BadDefinition("Permission denied".into()));
    bench.register(&service("a", "a"));
    bench.outage = None;
    bench.requests.clear();
    assert!(bench.events.iter().any(|event| matches!(event, RegistrationEvent::Refused { .. })));
    bench.register(&service("b", "b"));
    assert_eq!(bench.requests.len(), 1, "other services still sync: {:?}", bench.requests);
    bench.wait(seconds(31));
    bench.assert_agreement();
}

#[test]
fn writes_of_one_service_are_sequential() {
    let mut bench = Bench::new();
    bench.auto_reply = false;
    let mut web = service("web", "web");
    web.checks = vec![ttl("", 100)];
    bench.register(&web);
    bench.call(|local, _| local.deregister_service("web")).unwrap();
    bench.register(&web);
    bench.update_check("service:web", "passing", "").unwrap();
    assert_eq!(bench.open.len(), 1, "{:?}", bench.open);
    for n in 0..50 {
        bench.register(&service(&format!("s{n}"), "s"));
    }
    assert_eq!(bench.open.len(), 8);
    // The order of the answers does not matter.
    while let Some((number, request)) = bench.open.pop() {
        let reply = bench.answer(&request);
        bench.local.handle_answer(bench.now, number, reply);
        bench.settle();
        assert!(bench.open.len() <= 8);
    }
    bench.assert_agreement();
}

#[test]
fn unanswered_calls_time_out() {
    let mut bench = Bench::new();
    bench.auto_reply = false;
    bench.register(&service("a", "a"));
    assert_eq!(bench.open.len(), 1);
    bench.open.clear();
    bench.wait(seconds(60));
    bench.auto_reply = true;
    bench.wait(seconds(31));
    bench.assert_agreement();
}

/// An action on the agent or on the catalog.
#[derive(Clone, Debug)]
enum Step {
    Register { id: u8, name: u8, port: i64, tag: Option<u8>, over: bool, checks: u8 },
    Deregister(u8),
    Check { id: u8, service: Option<u8> },
    DeregisterCheck(u8),
    Update { id: u8, status: u8, output: u8 },
    Maintenance { service: Option<u8>, enable: bool },
    Foreign { id: u8, port: i64, tag: Option<u8>, over: bool },
    ForeignCheck { id: u8, service: Option<u8> },
    DeregisterForeign(u8),
    DeregisterForeignCheck(u8),
    DeregisterForeignNode,
    Answer { which: u8, lost: bool },
    Fail { which: u8 },
    Wait(u16),
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let id = 0..4_u8;
    let some = || proptest::option::of(0..4_u8);
    prop_oneof![
        4 => (id.clone(), 0..2_u8, 0..2_i64, some(), any::<bool>(), 0..3_u8)
            .prop_map(|(id, name, port, tag, over, checks)| Step::Register { id, name, port, tag, over, checks }),
        2 => id.clone().prop_map(Step::Deregister),
        2 => (id.clone(), some()).prop_map(|(id, service)| Step::Check { id, service }),
        1 => id.clone().prop_map(Step::DeregisterCheck),
        3 => (id.clone(), 0..3_u8, 0..3_u8).prop_map(|(id, status, output)| Step::Update { id, status, output }),
        1 => (some(), any::<bool>()).prop_map(|(service, enable)| Step::Maintenance { service, enable }),
        2 => (id.clone(), 0..2_i64, some(), any::<bool>())
            .prop_map(|(id, port, tag, over)| Step::Foreign { id, port, tag, over }),
        1 => (id.clone(), some()).prop_map(|(id, service)| Step::ForeignCheck { id, service }),
        1 => id.clone().prop_map(Step::DeregisterForeign),
        1 => id.prop_map(Step::DeregisterForeignCheck),
        1 => Just(Step::DeregisterForeignNode),
        8 => (any::<u8>(), prop::bool::weighted(0.1)).prop_map(|(which, lost)| Step::Answer { which, lost }),
        1 => any::<u8>().prop_map(|which| Step::Fail { which }),
        2 => (0..40_000_u16).prop_map(Step::Wait),
        1 => Just(Step::Restart),
    ]
}

fn take(bench: &mut Bench, which: u8) -> Option<(u64, Request)> {
    let at = usize::from(which) % bench.open.len().max(1);
    (at < bench.open.len()).then(|| bench.open.remove(at))
}

fn apply_step(bench: &mut Bench, step: &Step) {
    let tags = |tag: Option<u8>| tag.map(|tag| vec![tag.to_string()]);
    let of = |service: Option<u8>| service.map(|id| id.to_string()).unwrap_or_default();
    match *step {
        Step::Register { id, name, port, tag, over, checks } => {
            let mut it = service(&id.to_string(), &format!("name {name}"));
            (it.port, it.tags, it.enable_tag_override) = (port, tags(tag), over);
            it.checks = (0..checks).map(|_| ttl("", 50)).collect();
            bench.register(&it);
        }
        Step::Deregister(id) => bench.call(|local, _| local.deregister_service(&id.to_string())).unwrap(),
        Step::Check { id, service } => {
            let check = CheckDefinition { service_id: of(service), ..ttl(&format!("c{id}"), 50) };
            let _ = bench.register_check(&check);
        }
        Step::DeregisterCheck(id) => bench.call(|local, _| local.deregister_check(&format!("c{id}"))).unwrap(),
        Step::Update { id, status, output } => {
            let status = ["passing", "warning", "critical"][usize::from(status)];
            for id in [format!("c{id}"), format!("service:{id}")] {
                let _ = bench.update_check(&id, status, &output.to_string());
            }
        }
        Step::Maintenance { service: None, enable } => {
            bench.call(|local, now| local.set_node_maintenance(now, enable, ("", ""))).unwrap();
        }
        Step::Maintenance { service, enable } => {
            let _ = bench.call(|local, now| local.set_service_maintenance(now, &of(service), enable, ("", "")));
        }
        Step::Foreign { id, port, tag, over } => {
            let service = Service { port, tags: tags(tag), enable_tag_override: over, ..foreign(&id.to_string()) };
            bench.register_foreign(Some(service), Vec::new());
        }
        Step::ForeignCheck { id, service } => {
            let service = bench.catalog_services().iter().map(|it| it.id.clone()).find(|it| *it == of(service));
            let service_id = service.unwrap_or_default();
            let check = Check { id: format!("c{id}"), service_id, status: "passing".into(), ..Check::default() };
            bench.register_foreign(None, vec![check]);
        }
        Step::DeregisterForeign(id) => bench.deregister_foreign(&id.to_string(), ""),
        Step::DeregisterForeignCheck(id) => bench.deregister_foreign("", &format!("c{id}")),
        Step::DeregisterForeignNode => bench.deregister_foreign("", ""),
        Step::Answer { which, lost } => {
            let Some((number, request)) = take(bench, which) else { return };
            let reply = bench.answer(&request);
            let reply = if lost { Err(Error::LeaderUnreachable) } else { reply };
            bench.local.handle_answer(bench.now, number, reply);
            bench.settle();
        }
        Step::Fail { which } => {
            let Some((number, _)) = take(bench, which) else { return };
            bench.local.handle_answer(bench.now, number, Err(Error::NoLeader));
            bench.settle();
        }
        Step::Wait(ms) => bench.wait(Duration::from_millis(ms.into())),
        Step::Restart => bench.restart(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn catalog_converges_after_any_history(steps in prop::collection::vec(step(), 0..60)) {
        let mut bench = Bench::stopped(config());
        bench.auto_reply = false;
        bench.settle();
        for step in &steps {
            apply_step(&mut bench, step);
        }
        bench.auto_reply = true;
        bench.settle();
        // Wait long enough for TTLs, timeouts of lost calls, delayed check outputs and full syncs.
        bench.wait(seconds(900));
        bench.assert_agreement();
        prop_assert!(bench.local.is_in_sync());
        bench.requests.clear();
        let (services, checks) = (bench.service_ids(), bench.check_ids());
        bench.wait(ROUND * 3);
        prop_assert_eq!(writes(&bench.requests), 0, "{:?}", bench.requests);
        bench.restart();
        prop_assert_eq!((services, checks), (bench.service_ids(), bench.check_ids()));
    }
}

#[test]
fn leaving_agent_writes_nothing() {
    let mut bench = Bench::new();
    bench.requests.clear();
    bench.local.set_silent(true);
    bench.register(&service("a", "a"));
    bench.deregister_foreign("", "");
    bench.wait(ROUND * 3);
    assert_eq!((bench.requests.len(), bench.node()), (0, None));
    bench.local.set_silent(false);
    bench.settle();
    bench.wait(ROUND);
    bench.assert_agreement();
}

#[test]
fn large_registrations_are_split() {
    let mut bench = Bench::new();
    bench.auto_reply = false;
    for n in 0..10 {
        let check = CheckDefinition { notes: "x".repeat(100_000), ..ttl(&format!("c{n}"), 1_000) };
        bench.register_check(&check).unwrap();
    }
    for n in 0..200 {
        bench.register_check(&ttl(&format!("s{n}"), 1_000)).unwrap();
    }
    let mut largest = 0;
    while let Some((number, request)) = bench.open.pop() {
        if let Request::Catalog(catalog::Request::Register(registration)) = &request {
            assert!(registration.checks.len() <= 64);
        }
        largest = largest.max(lictor_core::wire::size(&request));
        let reply = bench.answer(&request);
        bench.local.handle_answer(bench.now, number, reply);
        bench.settle();
    }
    assert!((200_000..300_000).contains(&largest), "{largest} bytes");
    bench.assert_agreement();
}

/// Checks that a service stays registered when its ID changes only in capitalization, such as from `web` to `Web`.
/// Catalog IDs are case-insensitive, so deregistering the old ID could also remove the new one.
#[test]
fn service_renamed_in_case_stays_registered() {
    for (before, after) in [("web", "Web"), ("Web", "web")] {
        let mut bench = Bench::new();
        let with_check = |id: &str| ServiceDefinition { checks: vec![ttl("", 100)], ..service(id, "w") };
        let is_there = |bench: &Bench| {
            let (services, checks) = (bench.catalog_services(), bench.catalog_checks());
            assert_eq!(services.iter().map(|it| it.id.as_str()).collect::<Vec<_>>(), [after]);
            assert_eq!(checks.iter().map(|it| it.id.as_str()).collect::<Vec<_>>(), [format!("service:{after}")]);
        };
        bench.register(&with_check(before));
        // The deregistration is not synced yet.
        bench.local.deregister_service(before).unwrap();
        bench.register(&with_check(after));
        is_there(&bench);
        // Simulate an agent that was stopped and restarted with the other spelling.
        bench.deregister_foreign(after, "");
        bench.register_foreign(Some(Service { name: "w".into(), ..foreign(before) }), Vec::new());
        bench.wait(ROUND);
        is_there(&bench);
        assert!(bench.local.is_in_sync());
    }
}
