//! Keeps the down policy from making data look absent.
//!
//! A token that no server can resolve may have no permissions. Filtering would then empty the result of a read, and
//! resolvers, templates and backups act on an empty result. Such a read fails instead, with an error that clients retry.
//!
//! The agent applies [`unless_blinded`] to every request that has passed authorization. Blocking queries and streams are
//! authorized again when their permissions change. Caches, copies and DNS get their data through these requests.

use super::filter::may_read_target;
use super::lacks;
use crate::api::acl::{RuleSet, Token};
use crate::api::changes::Subject;
use crate::api::txn::{CatalogVerb, Op, Verb};
use crate::api::{Error, Request, agent, catalog, event, health, operator, prepared};
use crate::config::{Config, DownPolicy};
use crate::rules::acl::Authority;
use crate::state::store::Store;

/// Returns the caller's permissions for a request.
///
/// # Errors
/// Fails if no server can resolve the caller's token, and the down policy would hide a part of the result.
pub(crate) fn unless_blinded(
    config: &Config,
    store: &Store,
    request: &Request,
    caller: Authority,
) -> Result<Authority, Error> {
    let is_blinded = match config.acl.when_down {
        _ if !caller.is_unresolved() => false,
        DownPolicy::Allow => lists_unnamed_query(store, request),
        DownPolicy::Deny | DownPolicy::ExtendCache => hides_result(&caller, request),
    };
    if is_blinded { Err(unresolved_error(config)) } else { Ok(caller) }
}

/// Returns whether the caller has no permissions only because no server can resolve its token.
pub(crate) fn is_blind(config: &Config, caller: &Authority) -> bool {
    caller.is_unresolved() && config.acl.when_down != DownPolicy::Allow
}

/// Returns the error for a read whose result depends on a token that no server can resolve.
pub(crate) fn unresolved_error(config: &Config) -> Error {
    Error::DatacenterUnreachable(config.acl.datacenter.clone().unwrap_or_default())
}

/// Returns the error for a local token whose policies come from a stale ACL replica.
pub(crate) fn stale_replica_error(caller: &Authority) -> Error {
    let missing = "current policies, because ACL replication to this datacenter is behind: run `lictor status`";
    lacks(caller, missing.to_owned())
}

/// Returns the rules that a server sends to another agent in place of those from a stale ACL replica.
pub(crate) fn withheld_rules() -> Vec<RuleSet> {
    vec![RuleSet::for_everything("deny")]
}

/// Returns the permissions of a token that a server has resolved.
///
/// # Errors
/// Fails if the server has [withheld](withheld_rules) the token's rules, so that the agent filters no result by them.
pub(crate) fn unless_withheld(token: &Token, caller: Authority) -> Result<Authority, Error> {
    let local = token.details.as_ref().filter(|details| details.stored_locally);
    let is_withheld = local.is_some_and(|details| details.resolved == Some(withheld_rules()));
    if is_withheld { Err(stale_replica_error(&caller)) } else { Ok(caller) }
}

/// Returns whether a request lists a prepared query that only a management token can see. No down policy grants that.
fn lists_unnamed_query(store: &Store, request: &Request) -> bool {
    matches!(request, Request::Prepared(prepared::Request::List { .. }))
        && store.prepared_queries().any(|query| query.acl_name().is_none())
}

/// Returns whether a caller without rules would get a filtered result. The match is exhaustive, so a new request type
/// does not compile until it is classified here.
///
/// Under the rules of Consul 0.7, such a caller can still read nodes, sessions and the service `consul`.
fn hides_result(caller: &Authority, request: &Request) -> bool {
    let is_read = request.read_options().is_some();
    match request {
        Request::Cached(cached) => hides_result(caller, &cached.request),
        Request::Refined(refined) => hides_result(caller, &refined.request),
        Request::Catalog(catalog::Request::Nodes { .. }) | Request::Coordinate(_) | Request::Session(_) => {
            is_read && caller.has_version_8()
        }
        Request::Catalog(catalog::Request::Service { .. })
        | Request::Health(health::Request::Service { .. } | health::Request::Checks { .. }) => {
            !may_read_target(caller, request)
        }
        // A query that is read by its ID is returned or denied.
        Request::Prepared(prepared::Request::Get { .. } | prepared::Request::Explain { .. }) => false,
        Request::Kv(_) | Request::History(_) | Request::Catalog(_) | Request::Health(_) | Request::Prepared(_) => {
            is_read
        }
        Request::Txn(txn) => txn.ops.iter().any(|op| match op {
            Op::Kv(op) => is_read || op.verb == Verb::GetTree,
            Op::Catalog(op) => op.verb == CatalogVerb::Get,
        }),
        Request::Changes(read) => {
            !matches!(read.subject(), Some(Subject::Service(name)) if caller.may_read_service(&name))
        }
        Request::Agent(request) => is_local_listing(request) && caller.has_version_8(),
        Request::Event(request) => matches!(request, event::Request::List { .. }) && caller.has_version_8(),
        Request::Operator(request) => {
            matches!(request, operator::Request::Activity { .. } | operator::Request::Locks { .. })
        }
        // These requests are allowed or denied as a whole.
        Request::Acl(_)
        | Request::Enrollment(_)
        | Request::Exec(_)
        | Request::Keyring(_)
        | Request::Snapshot(_)
        | Request::Status(_) => false,
    }
}

/// Returns whether a request about the agent omits the objects that the caller may not read.
fn is_local_listing(request: &agent::Request) -> bool {
    request.is_read() && !matches!(request, agent::Request::AgentInfo | agent::Request::AuthorizeCertificate(_))
}
