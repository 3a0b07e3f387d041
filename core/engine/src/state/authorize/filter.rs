//! ACL filtering of responses. Results that the caller may not read are omitted, as if they did not exist.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use super::{denied_ops, lacks, merge};
use crate::api::acl::Records;
use crate::api::catalog::{Check, Meta, Node, Service};
use crate::api::prepared::{self, Queries, Query};
use crate::api::refined::Refinement;
use crate::api::txn::{OpResult, Outcome, Record};
use crate::api::{Error, Read, Reply, Request, Response, catalog, health, kv, session};
use crate::id::Index;
use crate::rules::acl::{Access, Authority};
use crate::state::prepared::REDACTED;
use crate::state::store::txn::prepare;
use crate::state::store::{QueryResult, Store};

/// Filters the answer to `request`, removing the results that the caller may not read.
///
/// # Errors
/// Fails if the request reads a single prepared query and the caller may not read that query. The error reveals
/// nothing, because a caller with the query's ID already knows that the query exists.
pub(crate) fn filter(
    authority: &Authority,
    store: &Store,
    request: &Request,
    refinement: Option<&Refinement>,
    answer: &mut QueryResult,
) -> Result<(), Error> {
    if authority.may_manage() {
        return Ok(());
    }
    let had_results = !answer.is_empty();
    let Ok(response) = &mut answer.reply else { return Ok(()) };
    match response {
        Response::KvEntries(Read { value: entries, .. }) => entries.retain(|entry| authority.may_read_key(&entry.key)),
        Response::KvKeys(Read { value: keys, .. }) => {
            keys.retain(|key| match is_folder(request, key) {
                true => store.has_readable_key(key, authority),
                false => authority.may_read_key(key),
            });
        }
        // A listing is filtered while its page is built.
        Response::KvPage(Read { value: page, .. }) => {
            if let kv::PageItems::Entries(entries) = &mut page.items {
                entries.retain(|(entry, _)| authority.may_read_key(&entry.key));
            }
        }
        Response::ServiceNames(Read { value: names, .. }) => {
            if let Request::Catalog(catalog::Request::Services { node_meta, .. }) = request
                && !node_meta.is_empty()
            {
                *names = services_on_readable_nodes(authority, store, node_meta);
            }
            names.retain(|name, _| authority.may_read_service(name));
        }
        // The refinement reduces these instances to names and tags, which need no access to the nodes.
        Response::Instances(Read { value: instances, .. }) if reveals_only_names(request, refinement) => {
            instances.retain(|instance| authority.may_read_service(&instance.service.name));
        }
        Response::Instances(Read { value: instances, .. }) => {
            instances.retain(|instance| may_read_instance(authority, &instance.node, &instance.service));
        }
        Response::NodeServices(Read { value: node, .. }) => {
            node.take_if(|node| !authority.may_read_node(&node.node.name));
            if let Some(node) = node {
                node.services.retain(|service| authority.may_read_service(&service.name));
            }
        }
        Response::Checks(Read { value: checks, .. }) => checks.retain(|check| may_read_check(authority, check)),
        Response::HealthOf(Read { value: instances, .. }) => {
            instances.retain(|instance| may_read_instance(authority, &instance.node, &instance.service));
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
        // Only management tokens can list tokens, and a caller that reads a single token already knows its secret.
        Response::Tokens(_) | Response::TokenUnchanged | Response::AclChanges(_) => {}
        // Deny any response type that has no filter.
        _ => return Err(Error::PermissionDenied),
    }
    if answer.is_empty() && (had_results || !may_read_target(authority, request)) {
        answer.index = answer.index.max(empty_result_index(store, request));
    }
    Ok(())
}

/// Returns whether a filtered list of services reveals nothing that the unfiltered list hides.
fn reveals_only_names(request: &Request, refinement: Option<&Refinement>) -> bool {
    matches!(request, Request::Catalog(catalog::Request::Services { node_meta, .. }) if node_meta.is_empty())
        && refinement.is_some_and(Refinement::reads_only_names_and_tags)
}

/// Returns whether a name in a key listing is a folder. A folder is a name that was truncated at the separator, and it
/// represents all keys under it.
fn is_folder(request: &Request, name: &[u8]) -> bool {
    let Request::Kv(kv::Request::Keys { prefix, separator, .. }) = request else { return false };
    !separator.is_empty() && name.strip_prefix(&prefix[..]).is_some_and(|rest| rest.ends_with(separator))
}

/// Returns the names and tags of the services on nodes that match `meta`. Skips any node that the caller may not read,
/// because a match would reveal that node's metadata.
fn services_on_readable_nodes(authority: &Authority, store: &Store, meta: &Meta) -> BTreeMap<String, Vec<String>> {
    let has_meta = |node: &Node| meta.iter().all(|(key, value)| node.meta.get(key) == Some(value));
    let nodes = store.nodes().filter(|node| has_meta(node) && authority.may_read_node(&node.name));
    let mut names: BTreeMap<&String, BTreeSet<&String>> = BTreeMap::new();
    for service in nodes.flat_map(|node| store.services_of(&node.name)) {
        names.entry(&service.name).or_default().extend(service.tags.iter().flatten());
    }
    names.into_iter().map(|(name, tags)| (name.clone(), tags.into_iter().cloned().collect())).collect()
}

/// Returns whether the caller may read an instance of a service together with its node.
pub(crate) fn may_read_instance(authority: &Authority, node: &Node, service: &Service) -> bool {
    authority.may_read_node(&node.name) && authority.may_read_service(&service.name)
}

fn sees_secrets(authority: &Authority) -> bool {
    authority.acl_access() >= Access::Write
}

/// Returns the index to report for an empty result. The index is deliberately coarse, so that the caller cannot tell
/// whether ACL filtering removed any results.
fn empty_result_index(store: &Store, request: &Request) -> Index {
    let changed = match request {
        Request::Kv(_) => store.kv_changed(),
        // This list has a precise index even when it is empty.
        Request::Health(health::Request::State { state, .. }) if state == health::ANY => Index(0),
        Request::Catalog(catalog::Request::Service { .. } | catalog::Request::Node { .. }) | Request::Health(_) => {
            store.catalog_changed()
        }
        _ => Index(0),
    };
    changed.max(store.restored_at())
}

/// Filters the outcome of a transaction. If any operation is denied, the outcome contains only errors.
fn filter_txn(authority: &Authority, store: &Store, request: &Request, outcome: &mut Outcome) {
    if let Request::Txn(txn) = request
        && let denied = denied_ops(authority, store, txn)
        && !denied.is_empty()
    {
        // No operation was executed, so add only the errors that do not depend on the store.
        let faults = prepare(&txn.ops, |_, _| None).err().unwrap_or_default();
        *outcome = Outcome { faults: merge(faults, denied), ..Outcome::default() };
        return;
    }
    redact_outcome(authority, outcome);
}

/// Filters a transaction's outcome, removing the results that the caller may not read.
pub(crate) fn redact_outcome(authority: &Authority, outcome: &mut Outcome) {
    if !authority.may_manage() {
        outcome.results.retain(|result| match result {
            OpResult::Kv { entry, .. } => authority.may_read_key(&entry.key),
            OpResult::Catalog(record) => may_read_record(authority, record),
        });
    }
}

pub(super) fn may_read_record(authority: &Authority, record: &Record) -> bool {
    match record {
        Record::Node(node) => authority.may_read_node(&node.name),
        Record::Service(service) => authority.may_read_node(&service.node) && authority.may_read_service(&service.name),
        Record::Check(check) => may_read_check(authority, check),
    }
}

/// Returns whether the caller may read a check, which takes its node and its service.
pub(crate) fn may_read_check(authority: &Authority, check: &Check) -> bool {
    authority.may_read_node(&check.node) && authority.may_read_service(&check.service_name)
}

/// Filters a response about the agent's local state, removing the items that the caller may not read.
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
            // Node checks affect the service's health, but their output and notes require read access to the node.
            let checks = services.iter_mut().flat_map(|(_, checks)| checks);
            for check in checks.filter(|check| check.service_id.is_empty() && !authority.may_read_node(&check.node)) {
                (check.output, check.notes) = Default::default();
            }
        }
        Response::Events(list) => list.retain(|event| authority.may_read_event(&event.name)),
        _ => {}
    }
}

/// Returns a hash of the results that the caller would receive, after both ACL filtering and the request's filter. The
/// hash excludes the answer's index.
pub(crate) fn fingerprint(
    authority: &Authority,
    store: &Store,
    request: &Request,
    refinement: Option<&Refinement>,
    answer: &QueryResult,
) -> u64 {
    let mut visible = answer.clone();
    let reply = filter(authority, store, request, refinement, &mut visible).and(visible.reply);
    hash_reply(reply, refinement, store.restored_at())
}

/// Returns the [`fingerprint`] of a reply that holds only results which the caller may read.
pub(crate) fn hash_reply(mut reply: Reply, refinement: Option<&Refinement>, restored_at: Index) -> u64 {
    let mut hasher = DefaultHasher::new();
    // After a restore, different data may have the same indexes as before.
    restored_at.hash(&mut hasher);
    // A changed row has a new modify index, so hashing that index is enough. Other responses are hashed in full.
    let hash_node = |node: &Node, hasher: &mut DefaultHasher| (&node.name, node.modify_index).hash(hasher);
    let hash_service = |service: &Service, hasher: &mut DefaultHasher| {
        (&service.node, &service.id, service.modify_index).hash(hasher);
    };
    let hash_check = |check: &Check, hasher: &mut DefaultHasher| {
        (&check.node, &check.id, check.modify_index, &check.service_name, &check.service_tags).hash(hasher);
    };
    if let Some(refinement) = refinement {
        reply = reply.and_then(|mut response| refinement.filter(&mut response).map(|()| response));
    }
    match reply {
        Ok(Response::KvEntries(Read { value: entries, .. })) => {
            entries.iter().for_each(|entry| (&entry.key, entry.modify_index).hash(&mut hasher));
        }
        Ok(Response::KvKeys(Read { value: keys, .. })) => keys.hash(&mut hasher),
        Ok(Response::KvPage(Read { value: page, .. })) => {
            page.entries().iter().for_each(|(entry, _)| (&entry.key, entry.modify_index).hash(&mut hasher));
            (page.keys(), &page.next).hash(&mut hasher);
            if let kv::PageItems::Sizes(report) = &page.items {
                let parts = report.parts.iter().chain([&report.others]);
                parts.for_each(|part| (&part.name, part.keys, part.bytes).hash(&mut hasher));
            }
        }
        Ok(Response::Nodes(Read { value: nodes, .. })) => nodes.iter().for_each(|node| hash_node(node, &mut hasher)),
        Ok(Response::ServiceNames(Read { value: names, .. })) => names.hash(&mut hasher),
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

/// Returns the modify index `changed` if the caller may read the requested key, service or node. Otherwise returns 0,
/// so that the index does not reveal when that object changed.
pub(crate) fn visible_change(authority: &Authority, request: &Request, changed: Index) -> Index {
    if may_read_target(authority, request) { changed } else { Index(0) }
}

/// Returns the index at which the token's rules last changed, because such a change can alter an ACL-filtered list.
///
/// Returns 0 for transactions, ACL requests and single-key reads. A single-key read must report the key's own modify
/// index, which clients use for check-and-set.
pub(crate) fn rules_index(store: &Store, secret: &str, request: &Request) -> Index {
    match request {
        Request::Kv(kv::Request::Get { .. } | kv::Request::GetWithTtl { .. }) | Request::Txn(_) | Request::Acl(_) => {
            Index(0)
        }
        _ => store.rules_changed(secret),
    }
}

/// Returns whether the caller may read the key, service or node that a request names. Returns `true` if the request has
/// no such target.
pub(crate) fn may_read_target(authority: &Authority, request: &Request) -> bool {
    match request {
        Request::Kv(kv::Request::Get { key, .. } | kv::Request::GetWithTtl { key, .. }) => authority.may_read_key(key),
        Request::Catalog(catalog::Request::Service { name, .. })
        | Request::Health(health::Request::Service { name, .. } | health::Request::Checks { service: name, .. }) => {
            authority.may_read_service(name)
        }
        Request::Catalog(catalog::Request::Node { name, .. }) | Request::Health(health::Request::Node { name, .. }) => {
            authority.may_read_node(name)
        }
        Request::Session(session::Request::Node { node, .. }) => authority.may_read_sessions(node),
        _ => true,
    }
}

/// Removes the prepared queries that the caller may not read, and redacts the tokens in the remaining ones.
///
/// Some queries can be addressed only by ID, so no ACL rule applies to them. Such a query is omitted from listings, but
/// any caller who knows its ID can read it.
fn filter_queries(authority: &Authority, request: &Request, queries: &mut Queries) -> Result<(), Error> {
    if sees_secrets(authority) {
        return Ok(());
    }
    let is_list = matches!(request, Request::Prepared(prepared::Request::List { .. }));
    queries.retain(|query| query.acl_name().map_or(!is_list, |name| authority.may_read_query(name)));
    queries.iter_mut().for_each(redact);
    if queries.is_empty() && !is_list { Err(lacks_query(authority)) } else { Ok(()) }
}

fn lacks_query(authority: &Authority) -> Error {
    lacks(authority, "the query:read permission for the query's name".to_owned())
}

/// Returns a prepared query, with its token redacted unless the caller may read secrets.
///
/// # Errors
/// Fails if the caller may not read the query.
pub(crate) fn show_query(authority: &Authority, mut query: Arc<Query>) -> Result<Arc<Query>, Error> {
    if sees_secrets(authority) {
        return Ok(query);
    }
    // As in Consul, access requires a matching rule or a management token.
    if !query.acl_name().is_some_and(|name| authority.may_read_query(name)) {
        return Err(lacks_query(authority));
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
