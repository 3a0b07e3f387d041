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

use crate::check::changes::Selectors;
use crate::kernel::rng::RngExt as _;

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
pub(super) fn draw(rng: &mut Rng, serial: u64, prefers_services: bool) -> Request {
    if prefers_services && !rng.one_in(4) {
        return catalog::Request::Register(Box::new(draw_registration(rng, serial))).into();
    }
    let (key, value) = (Bytes::from(*rng.pick(&KEYS)), Bytes::from(format!("value number {serial}")));
    match rng.below(20) {
        0 => {
            let put = kv::ExpiringPut::new(key, value, 0, PutMode::Set, Duration::from_secs(1));
            kv::Request::PutWithTtl(Box::new(put)).into()
        }
        1..5 => kv::Request::Put { key, value, flags: rng.below(2), mode: PutMode::Set }.into(),
        5..7 => kv::Request::Delete { key, cas: None }.into(),
        7 => kv::Request::DeleteTree { prefix: Bytes::from(*rng.pick(&PREFIXES)) }.into(),
        8..13 => {
            let mut ops: Vec<Op> = (0..rng.between(2, 5)).map(|_| draw_op(rng, &value).into()).collect();
            if rng.one_in(4) {
                let record = Record::Service(Arc::new(draw_service(rng, serial)));
                ops.push(CatalogOp { verb: CatalogVerb::Set, record }.into());
            }
            txn::Request { ops, read: ReadOptions::default() }.into()
        }
        13..18 => catalog::Request::Register(Box::new(draw_registration(rng, serial))).into(),
        _ => {
            let mut what = Deregistration { node: (*rng.pick(&NODES)).to_owned(), ..Deregistration::default() };
            match rng.below(4) {
                0 => {}
                1 => NODE_CHECK.clone_into(&mut what.check_id),
                _ => (*rng.pick(&IDS)).clone_into(&mut what.service_id),
            }
            catalog::Request::Deregister(what).into()
        }
    }
}

fn draw_op(rng: &mut Rng, value: &Bytes) -> KvOp {
    let (verb, key) = match rng.below(10) {
        0 => (Verb::DeleteTree, *rng.pick(&PREFIXES)),
        1..3 => (Verb::Delete, *rng.pick(&KEYS)),
        _ => (Verb::Set, *rng.pick(&KEYS)),
    };
    KvOp { verb, key: Bytes::from(key), value: value.clone(), flags: 0, index: Index(0), session: String::new() }
}

fn draw_service(rng: &mut Rng, serial: u64) -> Service {
    let (node, id, name) = (*rng.pick(&NODES), *rng.pick(&IDS), *rng.pick(&SERVICES));
    let port = 1 + (serial % 60_000).cast_signed();
    Service { node: node.to_owned(), id: id.to_owned(), name: name.to_owned(), port, ..Service::default() }
}

/// Generates a registration of either a service instance and its check, or a node and a node check. A node check
/// affects all instances on that node.
fn draw_registration(rng: &mut Rng, serial: u64) -> Registration {
    let service = draw_service(rng, serial);
    let node =
        Node { name: service.node.clone(), address: format!("192.0.2.{}", rng.between(1, 2)), ..Node::default() };
    let service = (!rng.one_in(3)).then_some(service);
    let service_id = service.as_ref().map(|service| service.id.clone()).unwrap_or_default();
    let id = if service.is_some() { format!("fed-{service_id}") } else { NODE_CHECK.to_owned() };
    let status = (*rng.pick(&["passing", "warning", "critical"])).to_owned();
    Registration { node, service, checks: vec![Check { id, service_id, status, ..Check::default() }] }
}
