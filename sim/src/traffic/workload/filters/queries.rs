//! Generates registrations, and filtered queries for them and for the services of other workloads.

use lictor_core::api::catalog::{self, Check, Deregistration, Filter, Meta, Node, Registration, Service};
use lictor_core::api::filter::Criteria;
use lictor_core::api::{ReadOptions, Request, health, refined};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_model::State;

use crate::traffic::workload::existing;
use crate::traffic::workload::records::{self, any_case, text};
use crate::world::kernel::World;
use crate::world::kernel::rng::RngExt as _;

const NODES: &[&str] = &["f-0", "f-1", "f-2", "f-3"];
const RACKS: &[&str] = &["east", "west"];
const TIERS: &[&str] = &["a", "a", "b"];
const SERVICES: &[&str] = &["f-web", "f-web", "f-web", "f-db"];
const TAGS: &[&str] = &["red", "green", "blue"];
const PORTS: &[i64] = &[80, 443];
const STATUSES: &[&str] = &["passing", "passing", "warning", "critical"];

/// The fields that expressions can test in each kind of row.
const HEALTH: &[&str] = &["Node.Node", "Node.Meta.rack", "Service.Tags", "Service.Port", "Checks.Status"];
const INSTANCE: &[&str] = &["Node", "NodeMeta.rack", "ServiceTags", "ServicePort"];
const CHECK: &[&str] = &["Node", "ServiceTags", "Status"];
const NODE: &[&str] = &["Node", "Meta.rack"];

/// Generates node metadata. Each key is present with the given probability.
fn node_meta(rng: &mut Rng, rack_percent: u64, tier_percent: u64) -> Meta {
    let mut meta = Meta::new();
    if rng.percent(rack_percent) {
        meta.insert("rack".to_owned(), text(rng, RACKS));
    }
    if rng.percent(tier_percent) {
        meta.insert("tier".to_owned(), text(rng, TIERS));
    }
    meta
}

/// Generates a node. Most nodes are plain, so that a registration often changes only a service or a check.
fn node(rng: &mut Rng, name: &str) -> Node {
    if rng.one_in(4) {
        return Node { meta: node_meta(rng, 80, 80), ..records::node(rng, name) };
    }
    Node { name: name.to_owned(), address: "10.98.0.1".to_owned(), meta: node_meta(rng, 100, 0), ..Node::default() }
}

/// Generates a service. Its tags differ in case sometimes, which matters to expressions but not to `?tag`.
fn service(rng: &mut Rng, node: &str) -> Service {
    let mut tags = Vec::new();
    for tag in TAGS {
        if rng.percent(60) {
            tags.push(any_case(rng, tag));
        }
    }
    Service {
        id: text(rng, &["main", "main", "main", "side"]),
        tags: (!rng.one_in(10)).then_some(tags),
        port: *rng.pick(PORTS),
        ..records::service(rng, node, SERVICES)
    }
}

/// Generates a write to a node, one of its services or its check.
pub(super) fn write(rng: &mut Rng, state: &State) -> catalog::Request {
    let name = text(rng, NODES);
    if rng.one_in(6) {
        let (service_id, check_id) = (text(rng, &["", "", "", "side"]), text(rng, &["", "", "alive"]));
        return catalog::Request::Deregister(Deregistration { node: name, service_id, check_id });
    }
    let node = node(rng, &name);
    // A new port alone changes filtered lists of services, but not the unfiltered one.
    if let Some(service) = state.services_of(&name).next().filter(|_| rng.one_in(4)) {
        let service = Some(Service {
            port: *rng.pick(PORTS),
            create_index: Index(0),
            modify_index: Index(0),
            ..Service::clone(service)
        });
        let registration = Registration { node, service, checks: Vec::new() };
        return catalog::Request::RegisterKeepingNode(Box::new(registration));
    }
    let service = rng.percent(80).then(|| service(rng, &name));
    let check = rng.percent(80).then(|| Check {
        id: "alive".to_owned(),
        status: text(rng, STATUSES),
        output: rng.below(100).to_string(),
        service_id: owner(rng, state, &name),
        ..records::check(rng, state, &name)
    });
    let registration = Box::new(Registration { node, service, checks: check.into_iter().collect() });
    if rng.one_in(6) {
        catalog::Request::RegisterKeepingNode(registration)
    } else {
        catalog::Request::Register(registration)
    }
}

/// Returns the service of a node's check `alive`. The store would refuse another owner for an existing check.
fn owner(rng: &mut Rng, state: &State, node: &str) -> String {
    let drawn = text(rng, &["main", "main", "main", ""]);
    state.check(node, "alive").map_or(drawn, |stored| stored.service_id.clone())
}

/// Sorts the result of `request` by the distance from a random node, if the request supports `?near`.
pub(super) fn sort(rng: &mut Rng, world: &World, request: &mut Request) {
    if let Request::Catalog(catalog::Request::Nodes { filter, .. } | catalog::Request::Service { filter, .. })
    | Request::Health(
        health::Request::Checks { filter, .. }
        | health::Request::Service { filter, .. }
        | health::Request::State { filter, .. },
    ) = request
    {
        filter.near = Some(existing::node(rng, world));
    }
}

/// Generates two queries that differ only in their filter expression. A cache must keep their results separate.
pub(super) fn pair(rng: &mut Rng, world: &World, is_foreign: bool) -> [refined::Request; 2] {
    let name = if is_foreign { existing::service(rng, world) } else { text(rng, SERVICES) };
    let name = any_case(rng, &name);
    let count = if is_foreign { 0 } else { *rng.pick(&[0, 0, 1, 2, 2, 3]) };
    let first = rng.below(3) as usize;
    let tags: Vec<String> = TAGS.iter().cycle().skip(first).take(count).map(|tag| any_case(rng, tag)).collect();
    let mut tags = tags.into_iter();
    let tag = tags.next();
    let node_meta = if is_foreign { Meta::new() } else { node_meta(rng, 25, 8) };
    let filter = Filter { near: None, node_meta: node_meta.clone() };
    let read = ReadOptions::default();
    let (request, fields): (Request, _) = match rng.below(13) {
        0..5 => (health::Request::Service { name, tag, passing: rng.one_in(2), filter, read }.into(), HEALTH),
        5..8 => (catalog::Request::Service { name, tag, filter, read }.into(), INSTANCE),
        8 => (health::Request::Checks { service: name, filter, read }.into(), CHECK),
        9 => {
            let state = text(rng, &["any", "any", "passing", "warning", "critical"]);
            (health::Request::State { state, filter, read }.into(), CHECK)
        }
        10 => (catalog::Request::Nodes { filter, read }.into(), NODE),
        _ => (catalog::Request::Services { node_meta, read }.into(), INSTANCE),
    };
    let takes_tags = matches!(
        request,
        Request::Health(health::Request::Service { .. }) | Request::Catalog(catalog::Request::Service { .. })
    );
    [100, 30].map(|percent| {
        let mut criteria = Criteria::default();
        criteria.tags.extend(tags.clone().filter(|_| takes_tags));
        criteria.selects_nothing = fields == HEALTH && rng.one_in(20);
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
