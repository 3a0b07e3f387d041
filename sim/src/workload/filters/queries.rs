//! Generates registrations, and filtered queries for them and for the services of other workloads.

use lictor_core::api::catalog::{self, Check, Deregistration, Filter, Meta, Node, Registration, Service};
use lictor_core::api::filter::Criteria;
use lictor_core::api::{ReadOptions, Request, health, refined};
use lictor_core::rng::Rng;

use crate::kernel::World;
use crate::kernel::rng::RngExt as _;
use crate::workload::existing;

const NODES: &[&str] = &["f-0", "f-1", "f-2", "f-3"];
const RACKS: &[&str] = &["east", "west"];
const SERVICES: &[&str] = &["f-web", "f-web", "f-web", "f-db"];
const TAGS: &[&str] = &["red", "green", "blue"];
const PORTS: &[i64] = &[80, 443];
const STATUSES: &[&str] = &["passing", "passing", "warning", "critical"];

/// The fields that expressions can test in each kind of row.
const HEALTH: &[&str] = &["Node.Node", "Node.Meta.rack", "Service.Tags", "Service.Port", "Checks.Status"];
const INSTANCE: &[&str] = &["Node", "NodeMeta.rack", "ServiceTags", "ServicePort"];
const CHECK: &[&str] = &["Node", "ServiceTags", "Status"];
const NODE: &[&str] = &["Node", "Meta.rack"];

fn text(rng: &mut Rng, of: &[&str]) -> String {
    (*rng.pick(of)).to_owned()
}

fn rack(rng: &mut Rng) -> Meta {
    [("rack".to_owned(), text(rng, RACKS))].into()
}

/// Generates a write to a node, one of its services or its check.
pub(super) fn write(rng: &mut Rng) -> catalog::Request {
    let name = text(rng, NODES);
    if rng.one_in(6) {
        let (service_id, check_id) = (text(rng, &["", "", "", "side"]), text(rng, &["", "", "alive"]));
        return catalog::Request::Deregister(Deregistration { node: name, service_id, check_id });
    }
    let node = Node { name, address: "10.98.0.1".to_owned(), meta: rack(rng), ..Node::default() };
    let service = rng.percent(80).then(|| Service {
        id: text(rng, &["main", "main", "main", "side"]),
        name: text(rng, SERVICES),
        tags: Some(TAGS.iter().filter(|_| rng.percent(60)).map(|tag| (*tag).to_owned()).collect()),
        port: *rng.pick(PORTS),
        ..Service::default()
    });
    let check = rng.percent(80).then(|| Check {
        id: "alive".to_owned(),
        name: "alive".to_owned(),
        status: text(rng, STATUSES),
        output: rng.below(100).to_string(),
        service_id: text(rng, &["main", "main", "main", ""]),
        ..Check::default()
    });
    catalog::Request::Register(Box::new(Registration { node, service, checks: check.into_iter().collect() }))
}

/// Generates two queries that differ only in their filter expression. A cache must keep their results separate.
pub(super) fn pair(rng: &mut Rng, world: &World, is_foreign: bool) -> [refined::Request; 2] {
    let name = if is_foreign { existing::service(rng, world) } else { text(rng, SERVICES) };
    let count = if is_foreign { 0 } else { *rng.pick(&[0, 0, 1, 2, 2, 3]) };
    let mut tags = TAGS.iter().cycle().skip(rng.below(3) as usize).take(count).map(|tag| (*tag).to_owned());
    let tag = tags.next();
    let node_meta = if !is_foreign && rng.one_in(4) { rack(rng) } else { Meta::new() };
    let filter = Filter { near: None, node_meta: node_meta.clone() };
    let read = ReadOptions::default();
    let (request, fields): (Request, _) = match rng.below(12) {
        0..5 => (health::Request::Service { name, tag, passing: rng.one_in(2), filter, read }.into(), HEALTH),
        5..8 => (catalog::Request::Service { name, tag, filter, read }.into(), INSTANCE),
        8 => (health::Request::Checks { service: name, filter, read }.into(), CHECK),
        9 => (health::Request::State { state: text(rng, &["any", "passing"]), filter, read }.into(), CHECK),
        10 => (catalog::Request::Nodes { filter, read }.into(), NODE),
        _ => (catalog::Request::Services { node_meta, read }.into(), &[][..]),
    };
    [100, 30].map(|percent| {
        let mut criteria = Criteria::default();
        criteria.tags.extend(tags.clone().filter(|_| fields == HEALTH || fields == INSTANCE));
        if !fields.is_empty() && rng.percent(percent) {
            criteria.expression = expression(rng, world, fields, 2);
        }
        let query = refined::Request::new(request.clone());
        if criteria == Criteria::default() { query } else { query.with_filter(criteria) }
    })
}

fn expression(rng: &mut Rng, world: &World, fields: &[&str], depth: u32) -> String {
    let inner = |rng: &mut Rng| expression(rng, world, fields, depth - 1);
    let field = *rng.pick(fields);
    let (equal, within) = *rng.pick(&[("==", "in"), ("!=", "not in")]);
    match rng.below(6) {
        0 if depth > 0 => format!("not ( {} )", inner(rng)),
        1 | 2 if depth > 0 => format!("( {} {} {} )", inner(rng), rng.pick(&["and", "or"]), inner(rng)),
        _ if field.ends_with("Tags") => format!("{:?} {within} {field}", rng.pick(TAGS)),
        _ if field.ends_with("Port") => format!("{field} {equal} {}", rng.pick(PORTS)),
        _ if field.ends_with("rack") => format!("{field} {equal} {:?}", rng.pick(RACKS)),
        _ if field.ends_with("Status") => format!("{field} {equal} {:?}", rng.pick(STATUSES)),
        3 => format!("{field} {equal} {:?}", existing::node(rng, world)),
        _ => format!("{field} {equal} {:?}", rng.pick(NODES)),
    }
}
