//! Generates random rows and queries, encodes them as HTTP requests, and decodes the responses.

use lictor_core::api::Request;
use lictor_core::api::catalog::{self, Check, Deregistration, Node, Registration, Service};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde_json::Value;

use crate::check::filters::model::{Expression, Query, Route, Row};
use crate::check::filters::{Read, SERIAL, Shown};
use crate::kernel::rng::RngExt as _;
use crate::rest::{Draft, body_of, header};
use crate::violation;

const NODES: [&str; 4] = ["f-0", "f-1", "f-2", "f-3"];
const RACKS: [&str; 2] = ["east", "west"];
const SERVICES: [&str; 4] = ["f-web", "f-web", "f-web", "f-db"];
const TAGS: [&str; 3] = ["red", "green", "blue"];
const PORTS: [i64; 2] = [80, 443];
const STATUSES: [&str; 4] = ["passing", "passing", "warning", "critical"];

fn one_of(rng: &mut Rng, names: &[&'static str]) -> &'static str {
    names[rng.below(names.len() as u64) as usize]
}

pub(super) fn draw_row(rng: &mut Rng) -> Row {
    Row {
        node: one_of(rng, &NODES),
        rack: one_of(rng, &RACKS),
        service: one_of(rng, &SERVICES),
        tags: TAGS.into_iter().filter(|_| rng.percent(60)).collect(),
        port: *rng.pick(&PORTS),
        status: one_of(rng, &STATUSES),
    }
}

/// Returns the request that writes a row. The node, the service and the check all contain the serial number. Each write
/// therefore changes the result of every query that selects the row.
pub(super) fn register(row: &Row, serial: usize) -> Request {
    let meta =
        [("rack", row.rack.to_owned()), (SERIAL, serial.to_string())].map(|(key, value)| (key.to_owned(), value));
    let node =
        Node { name: row.node.to_owned(), address: "10.98.0.1".to_owned(), meta: meta.into(), ..Node::default() };
    let service = Service {
        id: "main".to_owned(),
        name: row.service.to_owned(),
        tags: Some(row.tags.iter().map(|tag| (*tag).to_owned()).collect()),
        address: format!("write-{serial}.example"),
        port: row.port,
        ..Service::default()
    };
    let check = Check {
        id: "alive".to_owned(),
        name: "alive".to_owned(),
        status: row.status.to_owned(),
        output: serial.to_string(),
        service_id: service.id.clone(),
        ..Check::default()
    };
    catalog::Request::Register(Box::new(Registration { node, service: Some(service), checks: vec![check] })).into()
}

pub(super) fn deregister(node: &str) -> Request {
    let what = Deregistration { node: node.to_owned(), service_id: String::new(), check_id: String::new() };
    catalog::Request::Deregister(what).into()
}

/// Generates two queries that differ only in their filter expression. A cache must keep their results separate.
pub(super) fn draw_pair(rng: &mut Rng) -> [Query; 2] {
    use Route::{CatalogNodes, CatalogService, HealthChecks, HealthService};

    let route = *rng.pick(&[
        HealthService,
        HealthService,
        HealthService,
        CatalogService,
        CatalogService,
        HealthChecks,
        CatalogNodes,
    ]);
    let tags = if is_cacheable(route) { *rng.pick(&[0, 0, 1, 2, 2, 3]) } else { 0 };
    let first = rng.below(TAGS.len() as u64) as usize;
    let query = Query {
        route,
        service: (route != CatalogNodes).then(|| one_of(rng, &SERVICES)),
        tags: TAGS.into_iter().cycle().skip(first).take(tags).collect(),
        passing: route == HealthService && rng.one_in(2),
        // Filtering by rack excludes the nodes that agents and other workloads have registered.
        rack: (route == CatalogNodes || rng.one_in(4)).then(|| one_of(rng, &RACKS)),
        expression: rng.one_in(3).then(|| draw_expression(rng, route, 2)),
    };
    [Query { expression: Some(draw_expression(rng, route, 2)), ..query.clone() }, query]
}

/// Returns whether agents cache the results of a route.
pub(super) const fn is_cacheable(route: Route) -> bool {
    matches!(route, Route::HealthService | Route::CatalogService)
}

fn draw_expression(rng: &mut Rng, route: Route, depth: u32) -> Expression {
    let inner = |rng: &mut Rng| draw_expression(rng, route, depth.saturating_sub(1));
    loop {
        let expression = match rng.below(if depth == 0 { 5 } else { 11 }) {
            0 => Expression::Node(one_of(rng, &NODES)),
            1 => Expression::Rack(one_of(rng, &RACKS)),
            2 => Expression::Tag(one_of(rng, &TAGS)),
            3 => Expression::Port(*rng.pick(&PORTS)),
            4 => Expression::Status(one_of(rng, &STATUSES)),
            5 | 6 => Expression::Not(Box::new(inner(rng))),
            7 | 8 => Expression::And(Box::new([inner(rng), inner(rng)])),
            _ => Expression::Or(Box::new([inner(rng), inner(rng)])),
        };
        if text(&expression, route).is_some() {
            return expression;
        }
    }
}

/// Formats an expression in the filter language. Returns `None` if the expression uses a field that the route's records
/// lack.
fn text(expression: &Expression, route: Route) -> Option<String> {
    let both =
        |[one, other]: &[Expression; 2], word| Some(format!("({} {word} {})", text(one, route)?, text(other, route)?));
    match expression {
        Expression::And(parts) => both(parts, "and"),
        Expression::Or(parts) => both(parts, "or"),
        Expression::Not(inner) => {
            condition(inner, route, ["!=", "not in"]).or_else(|| Some(format!("not ({})", text(inner, route)?)))
        }
        _ => condition(expression, route, ["==", "in"]),
    }
}

/// Formats a condition on a single field. Returns `None` if the expression is compound or the route lacks the field.
fn condition(expression: &Expression, route: Route, [equal, within]: [&str; 2]) -> Option<String> {
    // The selectors are in the order of the variants of `Route`.
    let field = |selectors: [&'static str; 4]| Some(selectors[route as usize]).filter(|name| !name.is_empty());
    Some(match expression {
        Expression::Node(node) => format!("{} {equal} {node:?}", field(["Node.Node", "Node", "Node", "Node"])?),
        Expression::Rack(rack) => format!("{}.rack {equal} {rack:?}", field(["Node.Meta", "", "NodeMeta", "Meta"])?),
        Expression::Tag(tag) => {
            format!("{tag:?} {within} {}", field(["Service.Tags", "ServiceTags", "ServiceTags", ""])?)
        }
        Expression::Port(port) => format!("{} {equal} {port}", field(["Service.Port", "", "ServicePort", ""])?),
        Expression::Status(status) => format!("{} {equal} {status:?}", field(["Checks.Status", "Status", "", ""])?),
        Expression::Not(_) | Expression::And(_) | Expression::Or(_) => return None,
    })
}

/// Encodes a read as an HTTP request without a token.
pub(super) fn encode(Read { query, options, max_stale, is_cached }: &Read) -> Draft {
    let route = match query.route {
        Route::HealthService => "health/service/",
        Route::HealthChecks => "health/checks/",
        Route::CatalogService => "catalog/service/",
        Route::CatalogNodes => "catalog/nodes",
    };
    Draft::new("GET", route, query.service.unwrap_or_default())
        .params("tag", &query.tags)
        .flag("passing", query.passing)
        .params("node-meta", query.rack.map(|rack| format!("rack:{rack}")))
        .params("filter", query.expression.as_ref().and_then(|expression| text(expression, query.route)))
        .params("max_stale", max_stale.map(|bound| format!("{}ms", bound.as_millis())))
        .flag("cached", *is_cached)
        .read(options)
}

/// Decodes a successful response.
pub(super) fn decode(route: Route, response: &http::Response<bytes::Bytes>) -> Result<Shown, String> {
    let serial = |record: &Value| {
        let serial = match route {
            Route::HealthService => &record["Node"]["Meta"][SERIAL],
            Route::HealthChecks => &record["Output"],
            Route::CatalogService => &record["NodeMeta"][SERIAL],
            Route::CatalogNodes => &record["Meta"][SERIAL],
        };
        serial.as_str()?.parse().ok()
    };
    let number = |name| header(response, name)?.parse().ok();
    let body = body_of(response)?;
    let shown = || {
        Some(Shown {
            serials: body.as_array()?.iter().map(serial).collect::<Option<_>>()?,
            index: Index(number("x-consul-index")?),
            last_contact: Duration::from_millis(number("x-consul-lastcontact")?),
            is_from_leader: header(response, "x-consul-effective-consistency") == Some("leader")
                && header(response, "x-cache").is_none(),
        })
    };
    shown().ok_or_else(|| {
        violation!(
            "filter/exact-result",
            [],
            "the response is not a list of records that this workload registered, or it lacks a valid \
             X-Consul-Index or X-Consul-LastContact header: {body}"
        )
    })
}
