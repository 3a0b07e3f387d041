//! The router, which finds the route and the parser for a request. `http/types/src/routes.rs` has the route table.

use http::Method;
use lictor_types::routes::{ALL, Route};

use crate::endpoints::acl::{login, records};
use crate::endpoints::agent::{self, check, service};
use crate::endpoints::{
    acl, activity, catalog, changes, coordinate, enrollment, event, exec, health, history, keyring, kv, locks, mesh,
    openapi, operator, query, server_tasks, session, status, txn,
};
use crate::form::{Form, Parsing};

/// A function that converts a request into a call.
type Parser = fn(Form<'_>) -> Parsing;

/// The parser of each route, in the order of the table.
static PARSERS: &[Parser] = lictor_types::parsers!();

/// The result of a route lookup.
pub(crate) enum Found<'p> {
    /// The matching route, and the name at the end of the path.
    Route(&'static Route, &'p [u8]),
    /// A redirect that adds a missing trailing slash, as from `kv` to `kv/`. The value is the new path, relative to
    /// `/v1/`.
    Moved(&'static str),
    Nothing,
}

/// Finds the route for a method and a clean, decoded path.
pub(crate) fn find<'p>(method: &Method, path: &'p [u8]) -> Found<'p> {
    let Some(path) = path.strip_prefix(b"/v1/") else { return Found::Nothing };
    for (at, first) in ALL.iter().enumerate() {
        if let Some(name) = first.name_in(path) {
            let mut of_path = ALL[at..].iter().take_while(|route| route.path == first.path);
            let fits = |route: &&Route| route.has(method) && name.ends_with(route.name_suffix().as_bytes());
            return Found::Route(of_path.find(fits).unwrap_or(first), name);
        }
        if first.path.strip_suffix('/').is_some_and(|bare| bare.as_bytes() == path) {
            return Found::Moved(first.path);
        }
    }
    Found::Nothing
}

/// Returns all routes, in the order of the table.
pub fn all() -> impl Iterator<Item = &'static Route> {
    ALL.iter()
}

/// Returns the position of a route in [`all`]. Panics for a route's constant, which is a copy outside the table.
#[must_use]
#[inline]
pub fn number_of(route: &Route) -> usize {
    ALL.element_offset(route).expect("a matched route is an element of the route table")
}

/// Returns the parser of a route that [`find`] has returned.
#[inline]
pub(crate) fn parser(route: &Route) -> Parser {
    PARSERS[number_of(route)]
}

#[cfg(test)]
pub(crate) mod tests {
    use std::cell::Cell;

    use bytes::Bytes;

    use super::*;
    use crate::form::{ApiCall, Parsed, Unparsed};
    use crate::params::Params;

    /// Parses a request such as `PUT kv/a?cas=1`. If the request is rejected, the error holds the status and the
    /// message.
    pub(crate) fn parsed(request: &str, body: &str) -> Result<ApiCall, (u16, String)> {
        let (method, target) = request.split_once(' ').unwrap();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (method, params) = (method.parse().unwrap(), Params::parse(query));
        let path = format!("/v1/{path}");
        let Found::Route(route, name) = find(&method, path.as_bytes()) else { panic!("no route for {request}") };
        let body = Cell::new(Some(Bytes::copy_from_slice(body.as_bytes())));
        let (params, acl_datacenter) = (&params, Some("dc1"));
        let (method, body) = (&method, &body);
        match parser(route)(Form {
            route,
            method,
            name,
            params,
            headers: &Default::default(),
            token: None,
            acl_datacenter,
            body,
            remark: &drop,
        }) {
            Ok(Parsed::Call(call)) => Ok(call),
            Err(Unparsed::Refused(refusal)) => Err((refusal.status.as_u16(), refusal.text.into_owned())),
            _ => panic!("{request} was not parsed as a call"),
        }
    }

    /// Looks up a path. Returns `route|name`, the redirect target, or an empty string if nothing matches.
    fn found(method: &str, path: &str) -> String {
        match find(&method.parse().unwrap(), path.as_bytes()) {
            Found::Route(route, name) => format!("{}{}|{}", route.path, route.name, String::from_utf8_lossy(name)),
            Found::Moved(to) => to.to_owned(),
            Found::Nothing => String::new(),
        }
    }

    #[test]
    fn names_may_be_empty_and_contain_slashes() {
        for (path, expected) in [
            ("/v1/kv/", "kv/<key>|"),
            ("/v1/kv/a/b/", "kv/<key>|a/b/"),
            ("/v1/kv", "kv/"),
            ("/v1/agent/service/deregister", "agent/service/deregister/"),
            ("/v1/catalog/service/", "catalog/service/<name>|"),
            ("/v1/catalog/services", "catalog/services|"),
            ("/v1/exec", "exec|"),
            ("/v1/exec/output/x", "exec/output/<session>|x"),
            ("/v1/query", "query|"),
            ("/v1/query/a/b/execute", "query/<name>/execute|a/b/execute"),
            ("/v1/query/execute/explain", "query/<name>/explain|execute/explain"),
            ("/v1/query/execute", "query/<ID>|execute"),
        ] {
            assert_eq!(found("GET", path), expected, "{path}");
        }
        assert_eq!(found("PUT", "/v1/query/a/execute"), "query/<ID>|a/execute");
    }

    #[test]
    fn other_paths_are_unknown() {
        for path in [
            "/v1/operator/raft",
            "/v1/operator/",
            "/v1/operator",
            "/v1/snapshot/",
            "/v1/acl/nosuch",
            "/v1/status/leader/",
            "/v1/status/",
            "/v1/status",
            "/v1/agent/self/",
            "/v1/agent/services/",
            "/v1/agent/checks/x",
            "/v1/agent/members/",
            "/v1/agent/",
            "/v1/agent",
            "/v1/catalog/services/",
            "/v1/catalog/nodes/",
            "/v1/catalog",
            "/v1/health/",
            "/v1/health/nosuch",
            "/v1/session",
            "/v1/session/nosuch",
            "/v1/session/list/",
            "/v1/event",
            "/v1/event/list/",
            "/v1/coordinate/nosuch",
            "/v1/",
            "/v1",
            "/v1/kvx/a",
            "/V1/kv/a",
            "/v2/kv/a",
            "/kv/a",
            "/favicon.ico",
            "/v1/nosuch",
        ] {
            assert_eq!(found("GET", path), "", "{path}");
        }
    }

    #[test]
    fn every_route_is_found() {
        for route in all() {
            for method in route.methods.split(", ") {
                let name = if route.name.is_empty() { String::new() } else { format!("x{}", route.name_suffix()) };
                let own = format!("{}{}|{name}", route.path, route.name);
                assert_eq!(found(method, &format!("/v1/{}{name}", route.path)), own, "{method}");
            }
        }
    }
}
