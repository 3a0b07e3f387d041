//! Filters answers: results that the caller may not read are left out, as if they did not exist.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use super::catalog::may_operate as may_operate_catalog;
use super::need::governed_by;
use crate::acl::{Access, Authority};
use crate::api::acl::Records;
use crate::api::catalog::{Check, Node, Service};
use crate::api::prepared::{self, Queries, Query};
use crate::api::txn::{self, KvOp, Op, OpError, OpResult, Outcome, Record, Verb};
use crate::api::{Error, Read, Request, Response, catalog, health, kv, session};
use crate::id::Index;
use crate::prepared::REDACTED;
use crate::store::txn::prepare;
use crate::store::{QueryResult, Store};

/// Removes from an answer to `request` what the caller may not read.
///
/// # Errors
/// Fails if the request reads one prepared query that the caller may not read: whoever has its ID knows that it exists.
pub(crate) fn filter(
    authority: &Authority,
    store: &Store,
    request: &Request,
    answer: &mut QueryResult,
) -> Result<(), Error> {
    if authority.may_manage() {
        return Ok(());
    }
    let was_there = !answer.is_empty();
    let Ok(response) = &mut answer.reply else { return Ok(()) };
    match response {
        Response::KvEntries(Read { value: entries, .. }) => entries.retain(|entry| authority.may_read_key(&entry.key)),
        Response::KvKeys(Read { value: keys, .. }) => keys.retain(|key| authority.may_read_key(key)),
        Response::ServiceNames(Read { value: names, .. }) => names.retain(|name, _| authority.may_read_service(name)),
        Response::Instances(Read { value: instances, .. }) => {
            instances.retain(|instance| {
                authority.may_read_node(&instance.node.name) && authority.may_read_service(&instance.service.name)
            });
        }
        Response::NodeServices(Read { value: node, .. }) => {
            node.take_if(|node| !authority.may_read_node(&node.node.name));
            if let Some(node) = node {
                node.services.retain(|service| authority.may_read_service(&service.name));
            }
        }
        Response::Checks(Read { value: checks, .. }) => checks.retain(|check| may_read_check(authority, check)),
        Response::HealthOf(Read { value: instances, .. }) => {
            instances.retain(|instance| {
                authority.may_read_node(&instance.node.name) && authority.may_read_service(&instance.service.name)
            });
        }
        Response::Nodes(Read { value: nodes, .. }) => nodes.retain(|node| authority.may_read_node(&node.name)),
        Response::NodeCoordinates(Read { value: coordinates, .. }) => {
            coordinates.retain(|coordinate| authority.may_read_node(&coordinate.node));
        }
        Response::Sessions(Read { value: sessions, .. }) => {
            sessions.retain(|session| authority.may_read_sessions(&session.node));
        }
        Response::Txn(outcome) => filter_txn(authority, store, request, outcome),
        Response::Queries(Read { value: queries, .. }) => filter_queries(authority, request, queries)?,
        Response::AclRecords(Read { value: Records::Tokens(tokens), .. }) if !sees_secrets(authority) => {
            tokens.iter_mut().for_each(|token| REDACTED.clone_into(&mut token.id));
        }
        Response::AclRecords(_) => {}
        // Only management tokens list tokens; whoever reads one token knows its secret.
        Response::Tokens(_) | Response::TokenUnchanged => {}
        // A response without a rule is shown to nobody.
        _ => return Err(Error::PermissionDenied),
    }
    if was_there && answer.is_empty() {
        answer.index = answer.index.max(index_of_nothing(store, request));
    }
    Ok(())
}

fn sees_secrets(authority: &Authority) -> bool {
    authority.acl_access() >= Access::Write
}

/// Returns the index of an empty result. A more precise one would reveal that something is hidden.
fn index_of_nothing(store: &Store, request: &Request) -> Index {
    let changed = match request {
        Request::Kv(_) => store.kv_changed(),
        Request::Catalog(catalog::Request::Service { .. })
        | Request::Health(health::Request::Checks { .. } | health::Request::Service { .. }) => store.catalog_changed(),
        _ => Index(0),
    };
    changed.max(store.restored_at())
}

/// Filters the result of a transaction. If some of its operations are not allowed, only their errors are left.
fn filter_txn(authority: &Authority, store: &Store, request: &Request, outcome: &mut Outcome) {
    if let Request::Txn(txn) = request
        && let denied = denied_ops(authority, store, txn)
        && !denied.is_empty()
    {
        // Errors that do not depend on the store are added; nothing else was tried.
        let faults = prepare(&txn.ops, |_, _| None).err().unwrap_or_default();
        *outcome = Outcome { faults: merge(faults, denied), ..Outcome::default() };
        return;
    }
    redact_outcome(authority, outcome);
}

/// Removes from a transaction's results what the caller may not read.
pub(crate) fn redact_outcome(authority: &Authority, outcome: &mut Outcome) {
    if !authority.may_manage() {
        outcome.results.retain(|result| match result {
            OpResult::Kv { entry, .. } => authority.may_read_key(&entry.key),
            OpResult::Catalog(Record::Node(node)) => authority.may_read_node(&node.name),
            OpResult::Catalog(Record::Service(service)) => {
                authority.may_read_node(&service.node) && authority.may_read_service(&service.name)
            }
            OpResult::Catalog(Record::Check(check)) => may_read_check(authority, check),
        });
    }
}

fn may_read_check(authority: &Authority, check: &Check) -> bool {
    authority.may_read_node(&check.node) && authority.may_read_service(&check.service_name)
}

/// Removes from what an agent says of itself what the caller may not read.
pub(crate) fn filter_local(authority: &Authority, response: &mut Response) {
    if !authority.has_version_8() {
        return;
    }
    match response {
        Response::Members(members) => members.retain(|member| authority.may_read_node(&member.name)),
        Response::LocalServices(services) => services.retain(|service| authority.may_read_service(&service.name)),
        Response::LocalChecks(checks) => checks.retain(|check| match check.service_name.as_str() {
            "" => authority.may_read_node(&check.node),
            service => authority.may_read_service(service),
        }),
        Response::LocalHealth(services) => {
            services.retain(|(service, _)| authority.may_read_service(&service.name));
            // The node's checks count for the health of the service, but what they say is the node's.
            let checks = services.iter_mut().flat_map(|(_, checks)| checks);
            for check in checks.filter(|check| check.service_id.is_empty() && !authority.may_read_node(&check.node)) {
                (check.output, check.notes) = Default::default();
            }
        }
        Response::Events(list) => list.events.retain(|event| authority.may_read_event(&event.name)),
        _ => {}
    }
}

/// Returns a hash of what the caller may see of an answer, whatever the index.
pub(crate) fn fingerprint(authority: &Authority, store: &Store, request: &Request, answer: &QueryResult) -> u64 {
    let mut visible = answer.clone();
    let mut hasher = DefaultHasher::new();
    // What was restored may have the indexes that something else had before.
    store.restored_at().hash(&mut hasher);
    // What has changed has another modify index. Only where there is none, the whole text must tell.
    let hash_node = |node: &Node, hasher: &mut DefaultHasher| (&node.name, node.modify_index).hash(hasher);
    let hash_service = |service: &Service, hasher: &mut DefaultHasher| {
        (&service.node, &service.id, service.modify_index).hash(hasher);
    };
    let hash_check = |check: &Check, hasher: &mut DefaultHasher| {
        (&check.node, &check.id, check.modify_index).hash(hasher);
    };
    match filter(authority, store, request, &mut visible).and(visible.reply) {
        Ok(Response::KvEntries(Read { value: entries, .. })) => {
            entries.iter().for_each(|entry| (&entry.key, entry.modify_index).hash(&mut hasher));
        }
        Ok(Response::KvKeys(Read { value: keys, .. })) => keys.hash(&mut hasher),
        Ok(Response::Nodes(Read { value: nodes, .. })) => nodes.iter().for_each(|node| hash_node(node, &mut hasher)),
        Ok(Response::Checks(Read { value: checks, .. })) => {
            checks.iter().for_each(|check| hash_check(check, &mut hasher));
        }
        Ok(Response::Instances(Read { value: instances, .. })) => instances.iter().for_each(|instance| {
            hash_node(&instance.node, &mut hasher);
            hash_service(&instance.service, &mut hasher);
        }),
        Ok(Response::HealthOf(Read { value: instances, .. })) => instances.iter().for_each(|instance| {
            hash_node(&instance.node, &mut hasher);
            hash_service(&instance.service, &mut hasher);
            instance.checks.iter().for_each(|check| hash_check(check, &mut hasher));
        }),
        Ok(response) => format!("{response:?}").hash(&mut hasher),
        Err(error) => error.to_string().hash(&mut hasher),
    }
    hasher.finish()
}

/// Returns the index from which on an answer is news to the caller. What it may not read never is, as if it were not there.
pub(crate) fn visible_change(authority: &Authority, request: &Request, changed: Index) -> Index {
    let is_visible = match request {
        Request::Kv(kv::Request::Get { key, .. }) => authority.may_read_key(key),
        Request::Catalog(catalog::Request::Service { name, .. })
        | Request::Health(health::Request::Service { name, .. } | health::Request::Checks { service: name, .. }) => {
            authority.may_read_service(name)
        }
        Request::Catalog(catalog::Request::Node { name, .. }) | Request::Health(health::Request::Node { name, .. }) => {
            authority.may_read_node(name)
        }
        Request::Session(session::Request::Node { node, .. }) => authority.may_read_sessions(node),
        _ => true,
    };
    if is_visible { changed } else { Index(0) }
}

/// Returns the operations of a transaction that are not allowed and prevent it. Reading what the caller may not read is
/// not among them: it returns nothing.
pub(crate) fn denied_ops(authority: &Authority, store: &Store, txn: &txn::Request) -> Vec<OpError> {
    if authority.may_manage() {
        return Vec::new();
    }
    let denied = |op: &Op| match op {
        Op::Kv(op) => !may_operate(authority, op),
        Op::Catalog(op) => !may_operate_catalog(authority, store, op),
    };
    let denied_positions = txn.ops.iter().enumerate().filter(|(_, op)| denied(op)).map(|(position, _)| position);
    denied_positions.map(|op| OpError { op, what: Error::PermissionDenied.to_string() }).collect()
}

fn may_operate(authority: &Authority, op: &KvOp) -> bool {
    match op.verb {
        Verb::DeleteTree => authority.may_write_keys_below(&op.key),
        Verb::Get | Verb::GetTree => true,
        // The missing key is reported first.
        _ if op.key.is_empty() => true,
        // Whether they fail would reveal something about the key.
        Verb::CheckIndex | Verb::CheckSession | Verb::CheckNotExists => authority.may_read_key(&op.key),
        Verb::Set | Verb::Cas | Verb::Lock | Verb::Unlock | Verb::Delete | Verb::DeleteCas | Verb::Unknown(_) => {
            authority.may_write_key(&op.key)
        }
    }
}

/// Merges the errors of a transaction in the order of its operations. That an operation is not allowed takes precedence
/// over other errors.
pub(crate) fn merge(mut faults: Vec<OpError>, denied: Vec<OpError>) -> Vec<OpError> {
    faults.retain(|fault| denied.iter().all(|denied| denied.op != fault.op));
    faults.extend(denied);
    faults.sort_by_key(|fault| fault.op);
    faults
}

/// Removes queries that the caller may not read, and redacts the tokens of the others. A query that no rule applies to
/// is never listed, but shown to whoever knows its ID.
fn filter_queries(authority: &Authority, request: &Request, queries: &mut Queries) -> Result<(), Error> {
    if sees_secrets(authority) {
        return Ok(());
    }
    let is_list = matches!(request, Request::Prepared(prepared::Request::List { .. }));
    queries.retain(|query| governed_by(query).map_or(!is_list, |name| authority.may_read_query(name)));
    queries.iter_mut().for_each(redact);
    if queries.is_empty() && !is_list { Err(Error::PermissionDenied) } else { Ok(()) }
}

/// Returns a query as the caller may see it.
///
/// # Errors
/// Fails if the caller may not read it.
pub(crate) fn show_query(authority: &Authority, mut query: Arc<Query>) -> Result<Arc<Query>, Error> {
    if sees_secrets(authority) {
        return Ok(query);
    }
    // As in Consul, a rule or a management token must allow it.
    if !governed_by(&query).is_some_and(|name| authority.may_read_query(name)) {
        return Err(Error::PermissionDenied);
    }
    redact(&mut query);
    Ok(query)
}

fn redact(query: &mut Arc<Query>) {
    if !query.token.is_empty() {
        *query = Arc::new(Query { token: REDACTED.to_owned(), ..Query::clone(query) });
    }
}

#[cfg(test)]
#[path = "filter_tests.rs"]
mod tests;
