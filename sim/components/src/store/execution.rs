//! Checks how prepared queries are found and executed.

use lictor_core::api::Error;
use lictor_core::api::catalog::{Meta, Service};
use lictor_core::api::health::Instance;
use lictor_core::api::prepared::{ExecutedQuery, Failover, Query};
use lictor_core::case::same_name;
use lictor_core::prepared::{self, Asking};
use lictor_core::store::Store;
use lictor_model::State;

use super::draw::{Draw, NODES};
use super::same;
use crate::harness::{CheckOutcome, RngExt as _};

/// Finds a query by its ID, then by its name, and then by the longest matching template.
fn resolve<'a>(model: &'a State, name: &str) -> Result<&'a Query, Error> {
    let name = name.to_lowercase();
    let by_id = model.queries.values().find(|query| query.id.to_string() == name);
    if by_id.is_some_and(|query| !query.template.kind.is_empty()) {
        return Err(Error::BadQuery("prepared query templates can only be resolved up by name, not by ID".to_owned()));
    }
    by_id
        .or_else(|| model.prepared_query_for(&name).filter(|_| !name.is_empty()))
        .map(|query| &**query)
        .ok_or(Error::NoSuchQuery)
}

fn matching(model: &State, query: &Query) -> Vec<Instance> {
    let lookup = &query.service;
    let allowed: &[&str] = if lookup.only_passing { &["passing"] } else { &["passing", "warning"] };
    let all = model.catalog.instances(&lookup.service).map(|(node, service)| node.health_of(service));
    let has_meta = |meta: &Meta, wanted: &Meta| wanted.iter().all(|pair| meta.iter().any(|own| own == pair));
    let has_tag =
        |it: &Service, tag: &str| it.tags.iter().flatten().any(|own| own.to_lowercase() == tag.to_lowercase());
    all.filter(|it| {
        let has = |tag: &String| has_tag(&it.service, tag.trim_start_matches('!')) != tag.starts_with('!');
        !lookup.connect
            && it
                .checks
                .iter()
                .all(|check| allowed.contains(&&*check.status) || lookup.ignored_checks.contains(&check.id))
            && has_meta(&it.node.meta, &lookup.node_meta)
            && has_meta(&it.service.meta, &lookup.service_meta)
            && lookup.tags.iter().flatten().all(has)
    })
    .collect()
}

fn check_result(model: &State, query: &Query, asking: Asking<'_>, result: &ExecutedQuery) -> CheckOutcome {
    let mut rest = matching(model, query);
    let count = if asking.limit == 0 { rest.len() } else { rest.len().min(asking.limit) };
    let near = match asking.near.filter(|near| !near.is_empty()).unwrap_or(&query.service.near) {
        "_agent" => asking.agent,
        "_ip" => {
            let address = asking.client.map(|address| address.to_string());
            model.nodes().find(|node| Some(&node.address) == address.as_ref()).map_or("", |node| &node.name)
        }
        near => near,
    };
    let is_own = |it: &Instance| same_name(&it.node.name, near);
    let far = |it: &Instance| model.distance(near, &it.node.name);
    let starts_near = !rest.iter().any(is_own) || result.instances.first().is_some_and(is_own);
    let mut is_sorted = true;
    let total = rest.len();
    for instance in &result.instances {
        rest.retain(|other| other != instance);
        is_sorted &= rest.iter().all(|other| far(instance) <= far(other));
    }
    require!(
        result.instances.len() == count && total - rest.len() == count && starts_near && is_sorted,
        "tables/execute",
        "{query:?} with {asking:?} returned {:?}, expected the nearest {count} of {:?}",
        result.instances,
        matching(model, query)
    );
    let actual = (&result.service, &result.dns_ttl, &*result.datacenter, result.failovers);
    same("tables/execute", query, &actual, &(&query.service.service, &query.dns_ttl, asking.datacenter, 0))
}

/// Executes a stored query and a new query, and checks their results.
pub(super) fn check(store: &Store, draw: &mut Draw<'_>) -> CheckOutcome {
    let model = draw.model;
    let (name, agent) = (draw.query_name(), draw.name(&NODES));
    let asking = Asking {
        name: &name,
        limit: *draw.rng.pick(&[0, 0, 1, 2]),
        near: *draw.rng.pick(&[None, None, Some(""), Some("c"), Some("_ip")]),
        agent: &agent,
        client: *draw.rng.pick(&[None, Some([192, 0, 2, 1].into()), Some([192, 0, 2, 2].into())]),
        datacenter: "dc9",
    };
    let expected = resolve(model, &name);
    let id = expected.clone().map(|query| query.id);
    same("tables/resolve", &name, &prepared::explain(store, &name).map(|query| query.id), &id)?;
    match (expected, prepared::execute(store, asking, draw.rng)) {
        (Ok(query), Ok(result)) => check_result(model, query, asking, &result)?,
        (expected, actual) => same("tables/resolve", &name, &actual.err(), &expected.err())?,
    }
    let query = draw.query(uuid::Uuid::nil());
    check_result(model, &query, asking, &prepared::find(store, &query, asking, draw.rng))?;

    let known = ["dc3", "dc1", "dc2"].map(str::to_owned);
    let named: Vec<String> = (0..draw.rng.below(4)).map(|_| draw.text(&["dc1", "dc2", "dc3", "dc4"])).collect();
    let nearest = draw.rng.below(5);
    let mut order: Vec<&str> = Vec::new();
    for name in known.iter().take(nearest as usize).chain(&named).filter(|name| *name != "dc4") {
        order.extend((!order.contains(&name.as_str())).then_some(name.as_str()));
    }
    let failover = Failover { nearest_n: nearest.cast_signed(), datacenters: Some(named.clone()) };
    same("tables/failover-order", &failover, &prepared::candidates(&failover, &known), &order)
}
