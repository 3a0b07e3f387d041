//! Generates the definitions of services and checks.

use lictor_core::api::agent::{CheckDefinition, ServiceDefinition};
use lictor_core::api::catalog::{self, ServiceAddress};
use lictor_core::api::health::{CRITICAL, PASSING, SERF_CHECK_ID, WARNING};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use crate::harness::RngExt as _;

pub(super) const NODE: &str = "n1";
/// The only service that gets alias checks. It is never the target of an alias check, so aliases cannot form chains.
const MIRROR: &str = "mirror";
pub(super) const SERVICES: [&str; 3] = ["web", "db", MIRROR];
/// The check IDs to choose from. Some are reserved, or look like the IDs that an agent generates.
pub(super) const CHECKS: [&str; 9] =
    ["a", "a", "b", "b", "c", "service:web", SERF_CHECK_ID, "_node_maintenance", "_service_maintenance:db"];

/// Generates an alias, TTL, TCP or script check. Its notes are unique, so they identify the definition.
pub(super) fn check(rng: &mut Rng, id: &str, service: &str) -> CheckDefinition {
    let mut check = CheckDefinition {
        id: id.to_owned(),
        name: format!("check {id}"),
        service_id: service.to_owned(),
        notes: rng.u64().to_string(),
        status: (*rng.pick(&["", "", PASSING, WARNING, CRITICAL])).to_owned(),
        deregister_critical_service_after: Duration::from_secs(*rng.pick(&[0, 0, 0, 0, 1, 4])),
        ..CheckDefinition::default()
    };
    if service == MIRROR && !rng.one_in(4) {
        let (node, service) = *rng.pick(&[("", "web"), ("", "db"), ("N1", "web"), (NODE, "")]);
        node.clone_into(&mut check.later.alias_node);
        service.clone_into(&mut check.later.alias_service);
    } else if rng.one_in(2) {
        check.ttl = Duration::from_secs(*rng.pick(&[2, 8, 8, 400]));
    } else {
        check.interval = Duration::from_secs(*rng.pick(&[1, 1, 1, 4]));
        *(if rng.one_in(3) { &mut check.script } else { &mut check.tcp }) = "target:80".to_owned();
    }
    check
}

/// Generates a service, and the catalog entry that the agent must derive from it.
pub(super) fn service(rng: &mut Rng, id: &str) -> (ServiceDefinition, catalog::Service) {
    let (address, family) = *rng.pick(&[("", None), ("host", None), ("10.9.0.1", Some(4)), ("fd00::9", Some(6))]);
    let mut entry = catalog::Service {
        node: NODE.to_owned(),
        id: id.to_owned(),
        name: (*rng.pick(&[id, "web"])).to_owned(),
        tags: rng.one_in(2).then(|| vec!["primary".to_owned()]),
        address: address.to_owned(),
        port: rng.below(3) as i64,
        enable_tag_override: rng.one_in(2),
        meta: rng.one_in(2).then(|| ("a-b_c".to_owned(), "d".to_owned())).into_iter().collect(),
        ..catalog::Service::default()
    };
    let mut definition = ServiceDefinition {
        id: if entry.name == id && rng.one_in(2) { String::new() } else { id.to_owned() },
        name: entry.name.clone(),
        tags: entry.tags.clone(),
        address: address.to_owned(),
        port: entry.port,
        enable_tag_override: entry.enable_tag_override,
        meta: entry.meta.clone(),
        ..ServiceDefinition::default()
    };
    if let Some(family) = family {
        let tagged = ServiceAddress { address: address.to_owned(), port: entry.port };
        let tagged = ["lan", "wan"].map(|network| (format!("{network}_ipv{family}"), tagged.clone()));
        entry.details.get_or_insert_default().tagged_addresses.extend(tagged);
    }
    for own_id in ["a", "b"].into_iter().take(rng.below(3) as usize) {
        let own_id = if rng.one_in(4) { own_id } else { "" };
        definition.checks.push(CheckDefinition { service_id: String::new(), ..check(rng, own_id, id) });
    }
    (definition, entry)
}

/// Returns the checks of the service `id` with the IDs that the agent gives them.
pub(super) fn with_ids(id: &str, checks: &[CheckDefinition]) -> impl Iterator<Item = CheckDefinition> {
    checks.iter().zip(1..).map(move |(check, number)| {
        let check_id = match (check.id.as_str(), checks.len()) {
            ("", 1) => format!("service:{id}"),
            ("", _) => format!("service:{id}:{number}"),
            (own, _) => own.to_owned(),
        };
        CheckDefinition { id: check_id, service_id: id.to_owned(), ..check.clone() }
    })
}

/// Truncates a TTL update's output or an error message to `limit` bytes. Like the agent, appends
/// `... (captured N of M bytes)` to a truncated text.
pub(super) fn shortened(text: &str, limit: usize) -> String {
    let kept = &text[..text.floor_char_boundary(limit)];
    if kept == text { text.to_owned() } else { format!("{kept} ... (captured {} of {} bytes)", kept.len(), text.len()) }
}
