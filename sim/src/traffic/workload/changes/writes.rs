//! Generates the readers' selectors, and the writes that change the selected data.

use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::catalog::{self, Check, Deregistration, Node, Registration, Service};
use lictor_core::api::kv::{self, PutMode};
use lictor_core::api::txn::{self, CatalogOp, CatalogVerb, KvOp, Op, Record, Verb};
use lictor_core::api::{ReadOptions, Request};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use lictor_model::State;

use crate::check::changes::Selectors;
use crate::traffic::workload::records::{self, any_case, text};
use crate::world::kernel::rng::RngExt as _;

const KEYS: [&str; 9] =
    ["fed/a/0", "fed/a/1", "fed/a/2", "fed/a/2/deep", "fed/b/0", "fed/b/1", "fed/b/10", "fed/c", "unfed"];
const PREFIXES: [&str; 5] = ["fed/", "fed/a/", "fed/a/2", "fed/b/", "fed/b/1"];
const SERVICES: [&str; 2] = ["fed-web", "fed-db"];
const NODES: [&str; 3] = ["ext-fed-a1", "ext-fed-a2", "ext-fed-b"];
/// The IDs of service instances. Registering an ID again under the other service name moves the instance to that
/// service.
const IDS: [&str; 2] = ["i1", "i2"];
const NODE_CHECK: &str = "fed-node";

/// The prefixes and services of other workloads, whose keys expire, are locked and are rolled back.
const OTHER_PREFIXES: [&str; 8] = ["", "a", "archived-", "hist/", "lock/", "txn/", "u/", "x/"];
const OTHER_SERVICES: [&str; 6] = ["consul", "service-0", "web", "checked", "f-web", "u-web"];

/// Generates the rules of a reader's token.
pub(super) fn draw_rules(rng: &mut Rng) -> String {
    let rules: [(&str, &[&str], &str); 4] = [
        ("key_prefix", &["", "", "", "fed/", "fed/a/"], "read"),
        ("key", &["unused", "fed/a/1", "fed/b/0", "hist/a", "x/a"], "deny"),
        ("service_prefix", &["", "", "fed-web"], "read"),
        ("node_prefix", &["", "", "ext-fed-a"], "read"),
    ];
    rules
        .map(|(resource, names, policy)| format!("{resource} {:?} {{ policy = {policy:?} }}\n", rng.pick(names)))
        .concat()
}

/// Generates a non-empty set of selectors, which may overlap.
pub(super) fn draw_selectors(rng: &mut Rng) -> Selectors {
    let mut some = |names: &[&str], percent| -> Vec<String> {
        names.iter().filter(|_| rng.percent(percent)).map(|name| (*name).to_owned()).collect()
    };
    let mut selectors =
        Selectors { keys: some(&KEYS, 20), prefixes: some(&PREFIXES, 30), services: some(&SERVICES, 60) };
    selectors.prefixes.extend(some(&OTHER_PREFIXES[..1], 15));
    selectors.prefixes.extend(some(&OTHER_PREFIXES[1..], 50));
    selectors.services.extend(some(&OTHER_SERVICES, 40));
    if selectors == Selectors::default() {
        selectors.prefixes.push(PREFIXES[0].to_owned());
    }
    selectors
}

/// Generates a write. `serial` makes its values unique. If `prefers_services` is true, most writes are registrations.
pub(super) fn draw(rng: &mut Rng, state: &State, serial: u64, prefers_services: bool) -> Request {
    if prefers_services && !rng.one_in(4) {
        return draw_registration(rng, state, serial).into();
    }
    let key = Bytes::from(*rng.pick(&KEYS));
    let value = Bytes::from(format!("value number {serial}"));
    let flags = draw_flags(rng);
    let cas = rng.one_in(4).then(|| draw_index(rng, state, &key));
    let mode = cas.map_or(PutMode::Set, PutMode::Cas);
    match rng.below(20) {
        0 => {
            let ttl = Duration::from_millis(*rng.pick(&[1_000, 1_000, 2_500]));
            kv::Request::PutWithTtl(Box::new(kv::ExpiringPut::new(key, value, flags, mode, ttl))).into()
        }
        1..5 => kv::Request::Put { key, value, flags, mode }.into(),
        5..7 => kv::Request::Delete { key, cas }.into(),
        7 => kv::Request::DeleteTree { prefix: Bytes::from(*rng.pick(&PREFIXES)) }.into(),
        8..13 => {
            let mut ops: Vec<Op> = (0..rng.between(2, 5)).map(|_| draw_op(rng, state, &value).into()).collect();
            if rng.one_in(4) {
                ops.push(draw_catalog_op(rng, state, serial).into());
            }
            txn::Request { ops, read: ReadOptions::default() }.into()
        }
        13..18 => draw_registration(rng, state, serial).into(),
        _ => {
            let mut what = Deregistration { node: text(rng, &NODES), ..Deregistration::default() };
            let id = *rng.pick(&IDS);
            match rng.below(5) {
                0 => {}
                1 => NODE_CHECK.clone_into(&mut what.check_id),
                2 => what.check_id = check_id(id),
                _ => what.service_id = any_case(rng, id),
            }
            catalog::Request::Deregister(what).into()
        }
    }
}

fn draw_flags(rng: &mut Rng) -> u64 {
    *rng.pick(&[0, 0, 1, u64::MAX])
}

/// Returns an index for a check-and-set, which is usually the key's modify index.
fn draw_index(rng: &mut Rng, state: &State, key: &Bytes) -> Index {
    let current = state.keys.get(key).map_or(0, |entry| entry.modify_index.0);
    Index(current + u64::from(rng.one_in(4)))
}

/// Generates an operation on keys. If its condition fails, no reader may see the transaction's other writes.
fn draw_op(rng: &mut Rng, state: &State, value: &Bytes) -> KvOp {
    let verb = match rng.below(20) {
        0..2 => Verb::DeleteTree,
        2..5 => Verb::Delete,
        5 => Verb::DeleteCas,
        6..8 => Verb::Cas,
        _ => Verb::Set,
    };
    let key = Bytes::from(if verb == Verb::DeleteTree { *rng.pick(&PREFIXES) } else { *rng.pick(&KEYS) });
    let index = draw_index(rng, state, &key);
    KvOp { verb, key, value: value.clone(), flags: draw_flags(rng), index, session: String::new() }
}

fn draw_catalog_op(rng: &mut Rng, state: &State, serial: u64) -> CatalogOp {
    let service = draw_service(rng, serial);
    let record = match rng.below(4) {
        0 => Record::Node(Arc::new(draw_node(rng, &service.node))),
        1 => Record::Check(Arc::new(draw_check(rng, state, &service.node, &service.id))),
        _ => Record::Service(Arc::new(service)),
    };
    let verb = if rng.one_in(5) { CatalogVerb::Delete } else { CatalogVerb::Set };
    CatalogOp { verb, record }
}

/// Generates a node. Most nodes are plain, so that a registration often changes only a service or a check.
fn draw_node(rng: &mut Rng, name: &str) -> Node {
    if rng.one_in(4) {
        return records::node(rng, name);
    }
    Node { name: name.to_owned(), address: format!("192.0.2.{}", rng.between(1, 2)), ..Node::default() }
}

fn draw_service(rng: &mut Rng, serial: u64) -> Service {
    let node = *rng.pick(&NODES);
    let id = *rng.pick(&IDS);
    let port = 1 + (serial % 60_000).cast_signed();
    Service { id: any_case(rng, id), port, ..records::service(rng, node, &SERVICES) }
}

fn check_id(service_id: &str) -> String {
    if service_id.is_empty() { NODE_CHECK.to_owned() } else { format!("fed-{service_id}") }
}

/// Generates the check of a service instance, or of the node if `service_id` is empty.
fn draw_check(rng: &mut Rng, state: &State, node: &str, service_id: &str) -> Check {
    Check { id: check_id(service_id), service_id: service_id.to_owned(), ..records::check(rng, state, node) }
}

/// Generates a registration of a node, usually with a service instance and a check. A node check affects all instances
/// on that node.
fn draw_registration(rng: &mut Rng, state: &State, serial: u64) -> catalog::Request {
    let service = draw_service(rng, serial);
    let node = draw_node(rng, &service.node);
    let service = (!rng.one_in(3)).then_some(service);
    let service_id = service.as_ref().map_or("", |service| service.id.as_str());
    let mut checks = Vec::new();
    if !rng.one_in(8) {
        checks.push(draw_check(rng, state, &node.name, service_id));
    }
    if service.is_some() && rng.one_in(8) {
        checks.push(draw_check(rng, state, &node.name, ""));
    }
    let registration = Box::new(Registration { node, service, checks });
    if rng.one_in(5) {
        catalog::Request::RegisterKeepingNode(registration)
    } else {
        catalog::Request::Register(registration)
    }
}
