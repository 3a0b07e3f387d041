//! Applies `http_config.block_endpoints` to the web UI. Pages and forms bypass the HTTP API and call the agent
//! directly. This module therefore maps each call to the equivalent API endpoint, and checks whether that endpoint is
//! blocked.

use std::future::ready;
use std::sync::Arc;

use lictor_api::restrictions::{BLOCKED, Restrictions};
use lictor_core::api::acl::{Change, Query};
use lictor_core::api::{
    Call, Error, Request, acl, agent, catalog, health, history, kv, operator, prepared, session, status,
};
use uuid::Uuid;

use crate::backend::Backend;

/// Wraps a backend to enforce `restrictions`. The wrapper rejects a call if the equivalent HTTP API endpoint is
/// blocked.
pub(super) fn restrict(call: &Backend, restrictions: &Restrictions) -> Backend {
    let (call, restrictions) = (Arc::clone(call), restrictions.clone());
    if restrictions.is_empty() {
        return call;
    }
    let restricted: Backend = Arc::new(move |next: Call| {
        if allows(&restrictions, &next.request) {
            call(next)
        } else {
            Box::pin(ready(Err(Error::Invalid(BLOCKED.to_owned()))))
        }
    });
    restricted
}

/// Returns whether the API endpoint for `request` is allowed. A request without a known endpoint is rejected, so that a
/// newly added page cannot bypass the setting.
fn allows(restrictions: &Restrictions, request: &Request) -> bool {
    let is_open = |route: &str, name: &[u8]| !restrictions.blocks(&[&b"/v1/"[..], route.as_bytes(), name].concat());
    match request {
        // An import must not write keys that `/v1/kv` would refuse.
        Request::Txn(txn) if !txn.ops.is_empty() => {
            is_open("txn", b"") && txn.ops.iter().all(|op| op.on_key().is_some_and(|op| is_open("kv/", &op.key)))
        }
        // History must not reveal or change keys that `/v1/kv` would refuse.
        Request::History(request) => {
            let route = if matches!(**request, history::Request::Rollback { .. }) {
                "history/rollback/"
            } else {
                "history/kv/"
            };
            is_open(route, request.name()) && is_open("kv/", request.name())
        }
        Request::Acl(request) => acl_path(request).is_some_and(|path| is_open("acl/", path.as_bytes())),
        _ => endpoint(request).is_some_and(|(route, name)| is_open(route, name)),
    }
}

/// Returns the path under `/v1/acl/` that corresponds to `request`, or `None` if the UI does not make such requests.
fn acl_path(request: &acl::Request) -> Option<String> {
    let (route, id) = match request {
        acl::Request::Query { query, .. } => match query {
            Query::Own(_) => ("token/self", Uuid::nil()),
            Query::Tokens { .. } => ("tokens", Uuid::nil()),
            Query::Policies => ("policies", Uuid::nil()),
            Query::Roles { .. } => ("roles", Uuid::nil()),
            Query::Token(id) => ("token", *id),
            Query::Policy(link) => ("policy", link.id),
            Query::Role(link) => ("role", link.id),
            _ => return None,
        },
        acl::Request::Change(change) => match &**change {
            Change::CreateToken(token) | Change::UpdateToken(token) => ("token", token.accessor),
            Change::SetPolicy(policy) => ("policy", policy.id),
            Change::SetRole(role) => ("role", role.id),
            Change::DeleteToken(id) => ("token", *id),
            Change::DeletePolicy(id) => ("policy", *id),
            Change::DeleteRole(id) => ("role", *id),
            Change::Bootstrap { .. } | Change::CloneToken { .. } => return None,
        },
        _ => return None,
    };
    Some(if id.is_nil() { route.to_owned() } else { format!("{route}/{id}") })
}

/// Returns the API route that corresponds to `request`, and the object name at the end of its path. Returns `None` if
/// the UI does not make such requests.
fn endpoint(request: &Request) -> Option<(&'static str, &[u8])> {
    let (route, name): (_, &str) = match request {
        Request::Kv(
            kv::Request::Get { key, .. }
            | kv::Request::GetWithTtl { key, .. }
            | kv::Request::Put { key, .. }
            | kv::Request::Delete { key, .. }
            | kv::Request::DeleteTree { prefix: key }
            | kv::Request::List { prefix: key, .. }
            | kv::Request::Keys { prefix: key, .. },
        ) => return Some(("kv/", &key[..])),
        Request::Kv(kv::Request::PutWithTtl(put)) => return Some(("kv/", &put.key[..])),
        // The UI's clock sends an empty transaction, which reads only the index.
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
        Request::Agent(agent::Request::Members { .. }) => ("agent/members", ""),
        Request::Agent(agent::Request::ForceLeave { node, .. }) => ("agent/force-leave/", node),
        Request::Agent(agent::Request::NodeMaintenance { .. }) => ("agent/maintenance", ""),
        Request::Agent(agent::Request::ServiceMaintenance { id, .. }) => ("agent/service/maintenance/", id),
        Request::Agent(agent::Request::DeregisterService { id }) => ("agent/service/deregister/", id),
        Request::Catalog(catalog::Request::RegisterKeepingNode(_)) => ("catalog/register", ""),
        Request::Catalog(catalog::Request::Deregister(_)) => ("catalog/deregister", ""),
        Request::Operator(operator::Request::TransferLeader { .. }) => ("operator/raft/transfer-leader", ""),
        Request::Status(status::Request::Leader) => ("status/leader", ""),
        Request::Status(status::Request::Peers) => ("status/peers", ""),
        Request::Operator(operator::Request::RaftConfiguration { .. }) => ("operator/raft/configuration", ""),
        Request::Operator(operator::Request::AutopilotHealth) => ("operator/autopilot/health", ""),
        Request::Operator(operator::Request::AutopilotConfiguration { .. }) => ("operator/autopilot/configuration", ""),
        _ => return None,
    };
    Some((route, name.as_bytes()))
}
