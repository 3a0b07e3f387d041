//! Generates catalog records and sessions with every optional field. All values come from small sets, so that they
//! often collide.

use std::sync::Arc;

use lictor_core::api::catalog::{
    Check, HealthCheckDefinition, Meta, Node, Service, ServiceAddress, ServiceDetails, Weights,
};
use lictor_core::api::health::{CRITICAL, PASSING, SERF_CHECK_ID, UNKNOWN, WARNING};
use lictor_core::api::session::{CheckLists, NewSession, Ttl};
use lictor_core::api::txn::Record;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use lictor_model::State;

use super::existing::any;
use crate::world::kernel::rng::RngExt as _;

/// The IDs of services. The catalog treats IDs that differ only in case as the same ID.
pub(super) const SERVICE_IDS: &[&str] = &["s0", "s1", "s1", "S1", "s2", "é", "É"];
pub(super) const CHECK_IDS: &[&str] = &["c0", "c1", "c1", "C1", "c2"];
pub(super) const TAGS: &[&str] = &["blue", "green", "Blue"];

/// The IDs of external nodes. Registering one of them under a new name renames its node.
pub(super) const NODE_IDS: &[&str] = &[
    "00000000-0000-4000-8000-00000000000a",
    "00000000-0000-4000-8000-00000000000A",
    "00000000-0000-4000-8000-00000000000b",
];

/// The longest time in which a generated session expires and its lock delay ends.
pub(super) const SESSIONS_END_WITHIN: Duration = Duration::from_secs(100);

pub(super) fn text(rng: &mut Rng, of: &[&str]) -> String {
    (*rng.pick(of)).to_owned()
}

/// Returns an item of `of` once in `n` calls, and otherwise an empty string.
pub(super) fn rarely(rng: &mut Rng, n: u64, of: &[&str]) -> String {
    if rng.one_in(n) { text(rng, of) } else { String::new() }
}

/// Returns `name`, occasionally in uppercase.
pub(super) fn any_case(rng: &mut Rng, name: &str) -> String {
    if rng.one_in(6) { name.to_uppercase() } else { name.to_owned() }
}

/// Generates metadata, in which each key occurs once in `n` calls.
pub(super) fn meta(rng: &mut Rng, n: u64) -> Meta {
    let mut meta = Meta::new();
    for key in ["rack", "tier"] {
        if rng.one_in(n) {
            meta.insert(key.to_owned(), text(rng, &["a", "a", "b", ""]));
        }
    }
    meta
}

/// Generates a list of tags, which may be absent or empty, or contain a tag twice.
pub(super) fn tags(rng: &mut Rng) -> Option<Vec<String>> {
    (!rng.one_in(4)).then(|| (0..rng.below(3)).map(|_| text(rng, TAGS)).collect())
}

/// Generates weights and tagged addresses. They are usually absent, because the HTTP encoder does not support them.
pub(super) fn details(rng: &mut Rng) -> Option<Box<ServiceDetails>> {
    let weights = Weights { passing: *rng.pick(&[1, 5]), warning: *rng.pick(&[0, 1]) };
    let wan = ServiceAddress { address: "203.0.113.1".to_owned(), port: *rng.pick(&[0, 443]) };
    let tagged = rng.one_in(2).then(|| ("wan".to_owned(), wan));
    ServiceDetails::of(weights, tagged.into_iter().collect()).filter(|_| rng.one_in(4))
}

pub(super) fn node(rng: &mut Rng, name: &str) -> Node {
    let wan = rng.one_in(2).then(|| ("wan".to_owned(), text(rng, &["203.0.113.1", "203.0.113.2"])));
    Node {
        name: name.to_owned(),
        id: rarely(rng, 2, NODE_IDS),
        address: text(rng, &["10.99.0.1", "10.99.0.1", "10.99.0.2"]),
        tagged_addresses: rng.one_in(4).then(|| wan.into_iter().collect()),
        meta: meta(rng, 3),
        ..Node::default()
    }
}

/// Generates an instance of one of the services in `names`.
pub(super) fn service(rng: &mut Rng, node: &str, names: &[&str]) -> Service {
    Service {
        node: node.to_owned(),
        id: if rng.one_in(8) { String::new() } else { text(rng, SERVICE_IDS) },
        name: text(rng, names),
        tags: tags(rng),
        address: rarely(rng, 2, &["10.100.0.1", "10.100.0.2"]),
        port: *rng.pick(&[0, 80, 443]),
        enable_tag_override: rng.one_in(4),
        meta: meta(rng, 4),
        details: details(rng),
        ..Service::default()
    }
}

/// Generates a check of a node or of a service, which usually exists.
pub(super) fn check(rng: &mut Rng, state: &State, node: &str) -> Check {
    let stored = any(rng, state.services_of(node)).filter(|_| !rng.one_in(6));
    let service_id = match stored {
        _ if rng.one_in(2) => String::new(),
        Some(service) => any_case(rng, &service.id),
        None => text(rng, SERVICE_IDS),
    };
    let id = if rng.one_in(8) { String::new() } else { text(rng, CHECK_IDS) };
    Check {
        node: node.to_owned(),
        name: if id.is_empty() { text(rng, CHECK_IDS) } else { rarely(rng, 2, &["disk", "load"]) },
        id,
        status: text(rng, &[PASSING, PASSING, PASSING, PASSING, WARNING, CRITICAL, UNKNOWN, ""]),
        notes: rarely(rng, 3, &["first note", "second note"]),
        output: rarely(rng, 3, &["up", "down"]),
        service_id,
        // The store replaces this name if the check belongs to a service.
        service_name: rarely(rng, 8, &["stock", "u-web"]),
        definition: rng.one_in(8).then(|| Box::new(probe(rng))),
        kind: rarely(rng, 8, &["http", "ttl"]),
        service_tags: Vec::from_iter(rng.one_in(8).then(|| "ignored".to_owned())),
        ..Check::default()
    }
}

fn probe(rng: &mut Rng) -> HealthCheckDefinition {
    let header = rng.one_in(2).then(|| ("Accept".to_owned(), vec![text(rng, &["a", "b"])]));
    HealthCheckDefinition {
        http: rarely(rng, 2, &["http://probed.test/"]),
        tls_server_name: rarely(rng, 2, &["inner.test"]),
        tls_skip_verify: rng.one_in(2),
        header: header.into_iter().collect(),
        method: rarely(rng, 2, &["POST"]),
        body: rarely(rng, 2, &["ping"]),
        tcp: rarely(rng, 2, &["probed.test:1"]),
        interval: Duration::from_secs(rng.below(3)),
        timeout: Duration::from_secs(rng.below(3)),
        deregister_critical_service_after: Duration::from_secs(rng.below(3)),
        grpc: rarely(rng, 4, &["probed.test:2"]),
        grpc_use_tls: rng.one_in(4),
    }
}

/// Returns a stored record with at most one field changed. Such a write shows whether the store, its blocking queries
/// and anti-entropy each notice a change of that field.
pub(super) fn edited(rng: &mut Rng, state: &State, mut record: Record) -> Record {
    match &mut record {
        Record::Node(stored) => {
            let stored = Arc::make_mut(stored);
            let other = node(rng, &stored.name);
            match rng.below(6) {
                0 => stored.name = stored.name.to_uppercase(),
                1 => stored.id = other.id,
                2 => stored.address = other.address,
                3 => stored.tagged_addresses = other.tagged_addresses,
                _ => stored.meta = other.meta,
            }
        }
        Record::Service(stored) => {
            let stored = Arc::make_mut(stored);
            let other = service(rng, &stored.node, &["stock", "web"]);
            match rng.below(9) {
                0 => stored.id = stored.id.to_uppercase(),
                1 => stored.name = other.name,
                2 => stored.address = other.address,
                3 => stored.port = other.port,
                4 => stored.enable_tag_override ^= true,
                5 => stored.meta = other.meta,
                6 => stored.details = other.details,
                _ => stored.tags = other.tags,
            }
        }
        Record::Check(stored) => {
            let stored = Arc::make_mut(stored);
            let other = check(rng, state, &stored.node);
            match rng.below(10) {
                0 => stored.id = stored.id.to_uppercase(),
                1 => stored.name = other.name,
                2 => stored.notes = other.notes,
                3 => stored.output = other.output,
                4 => stored.service_id = other.service_id,
                5 => stored.definition = Some(Box::new(probe(rng))),
                6 => stored.kind = other.kind,
                _ => stored.status = text(rng, &[PASSING, WARNING, CRITICAL, CRITICAL, ""]),
            }
        }
    }
    record
}

/// Generates a session on `node`, which usually depends on existing checks. A few sessions are invalid.
pub(super) fn session(rng: &mut Rng, state: &State, node: &str) -> NewSession {
    let mut checks = Vec::new();
    for check in state.checks_of(node) {
        if checks.len() < 3 && rng.one_in(2) {
            checks.push(any_case(rng, &check.id));
        }
    }
    checks.extend(rng.one_in(12).then(|| "unregistered".to_owned()));
    let (of_node, of_service) = checks.split_at(rng.below(checks.len() as u64 + 1) as usize);
    let check_lists = rng.one_in(4).then(|| CheckLists { node: of_node.to_vec(), service: of_service.to_vec() });
    let uses_default = check_lists.is_none() && state.check(node, SERF_CHECK_ID).is_some() && rng.one_in(3);

    // The lock delay is capped at a minute.
    let delay_ms = if rng.one_in(50) { 61_000 } else { *rng.pick(&[0, 0, 0, 200, 500, 2_000]) };
    // A TTL must be from ten seconds to a day.
    let ttls =
        [("0s", 0), ("10s", 10_000), ("10s", 10_000), ("24h", 86_400_000), ("9999ms", 9_999), ("25h", 90_000_000)];
    let (ttl, ttl_ms) = if rng.one_in(3) { *rng.pick(&ttls) } else { ("", 0) };
    NewSession {
        name: rarely(rng, 2, &["mine"]),
        node: Some(any_case(rng, node)),
        checks: (!uses_default).then_some(checks),
        lock_delay: Duration::from_millis(delay_ms),
        behavior: if rng.one_in(30) { "keep".to_owned() } else { text(rng, &["", "release", "delete"]) },
        ttl: Ttl { text: ttl.to_owned(), nanos: ttl_ms * 1_000_000 },
        check_lists,
    }
}
