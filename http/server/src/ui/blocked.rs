//! Applies `http_config.block_endpoints` to the web UI. Pages and forms call the agent directly, so each call is judged by the API
//! endpoint that would make the same call.

use std::future::ready;
use std::sync::Arc;

use lictor_api::restrictions::{BLOCKED, Restrictions};
use lictor_core::api::{Call, Error, Request, acl, agent, catalog, health, kv, operator, prepared, session, status};

use crate::backend::Backend;

/// Returns a backend that rejects the calls of blocked endpoints.
pub(super) fn restrict(call: &Backend, restrictions: &Restrictions) -> Backend {
    let (call, restrictions) = (Arc::clone(call), restrictions.clone());
    if restrictions.is_empty() {
        return call;
    }
    let restricted: Backend = Arc::new(move |next: Call| match endpoint(&next.request) {
        Some((route, name)) if !restrictions.blocks(&[&b"/v1/"[..], route.as_bytes(), name].concat()) => call(next),
        // A call without a known endpoint is rejected too, so that a new page cannot bypass the setting.
        _ => Box::pin(ready(Err(Error::Invalid(BLOCKED.to_owned())))),
    });
    restricted
}

/// Returns the route and the name in the path of the endpoint for a request. Returns `None` if the UI does not make such requests.
fn endpoint(request: &Request) -> Option<(&'static str, &[u8])> {
    let (route, name): (_, &str) = match request {
        Request::Kv(
            kv::Request::Get { key, .. }
            | kv::Request::Put { key, .. }
            | kv::Request::Delete { key, .. }
            | kv::Request::List { prefix: key, .. }
            | kv::Request::Keys { prefix: key, .. },
        ) => return Some(("kv/", &key[..])),
        // The UI's clock reads only the index.
        Request::Txn(txn) if txn.ops.is_empty() => ("", ""),
        // `Reader::activity` removes the events of blocked endpoints.
        Request::Operator(operator::Request::Activity { .. }) => ("", ""),
        Request::Catalog(catalog::Request::Services { .. }) => ("catalog/services", ""),
        Request::Catalog(catalog::Request::Nodes { .. }) => ("catalog/nodes", ""),
        Request::Catalog(catalog::Request::Node { name, .. }) => ("catalog/node/", name),
        Request::Catalog(catalog::Request::Datacenters) => ("catalog/datacenters", ""),
        Request::Health(health::Request::Service { name, .. }) => ("health/service/", name),
        Request::Health(health::Request::Node { name, .. }) => ("health/node/", name),
        Request::Health(health::Request::State { state, .. }) => ("health/state/", state),
        Request::Prepared(prepared::Request::List { .. }) => ("query", ""),
        Request::Session(session::Request::List { .. }) => ("session/list", ""),
        Request::Session(session::Request::Node { node, .. }) => ("session/node/", node),
        Request::Session(session::Request::Info { id, .. }) => ("session/info/", id),
        Request::Session(session::Request::Destroy { id }) => ("session/destroy/", id),
        Request::Acl(acl::Request::Query { query: acl::Query::Own(_), .. }) => ("acl/token/self", ""),
        Request::Acl(acl::Request::Query { query: acl::Query::Tokens { .. }, .. }) => ("acl/tokens", ""),
        Request::Acl(acl::Request::Query { query: acl::Query::Policies, .. }) => ("acl/policies", ""),
        Request::Acl(acl::Request::Query { query: acl::Query::Roles { .. }, .. }) => ("acl/roles", ""),
        Request::Acl(acl::Request::Query { query: acl::Query::Token(_), .. }) => ("acl/token/", ""),
        Request::Acl(acl::Request::Query { query: acl::Query::Policy(_), .. }) => ("acl/policy/", ""),
        Request::Acl(acl::Request::Query { query: acl::Query::Role(_), .. }) => ("acl/role/", ""),
        Request::Agent(agent::Request::Members { .. }) => ("agent/members", ""),
        Request::Status(status::Request::Leader) => ("status/leader", ""),
        Request::Status(status::Request::Peers) => ("status/peers", ""),
        Request::Operator(operator::Request::RaftConfiguration { .. }) => ("operator/raft/configuration", ""),
        Request::Operator(operator::Request::AutopilotHealth) => ("operator/autopilot/health", ""),
        Request::Operator(operator::Request::AutopilotConfiguration { .. }) => ("operator/autopilot/configuration", ""),
        _ => return None,
    };
    Some((route, name.as_bytes()))
}
