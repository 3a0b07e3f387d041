//! Authorization: the only place where requests are checked against their tokens.
//!
//! [`Request::need`] returns the permission that a request needs. [`authorize`] resolves the token and checks that
//! permission. The check uses the current store of the server that evaluates the request. The leader authorizes writes
//! and non-stale reads, and any server authorizes stale reads. Reads from a [`View`](crate::view::View) are authorized
//! in the same way. A request is authorized again when a blocked query is answered or a write is proposed again.
//! `filter.rs` removes the results that an authorized caller may not read.
//!
//! If access control is disabled, authorization costs a single comparison. Management tokens skip the filters.

pub(crate) mod attribution;
mod catalog;
mod exec;
mod filter;
mod history;
mod need;
#[cfg(test)]
mod need_tests;
mod outage;
mod txn;

use std::sync::Arc;

pub(crate) use exec::check_lock;
pub(crate) use filter::{
    filter, filter_local, fingerprint, hash_reply, may_read_check, may_read_instance, may_read_target, redact_outcome,
    rules_index, show_query, visible_change,
};
pub(crate) use history::{check_rollback, read_history};
pub(crate) use need::rule;
pub(crate) use outage::{
    is_blind, stale_replica_error, unless_blinded, unless_withheld, unresolved_error, withheld_rules,
};
pub(crate) use txn::{denied_ops, merge};

use crate::api::acl::{self, Permission, Subject};
use crate::api::{Call, Error, Need, Reply, Request, Response};
use crate::config::{Acl, Config, DefaultPolicy, DownPolicy};
use crate::rules::acl::{Access, Authority, Policy};
use crate::state::store::Store;
use crate::state::store::acl::Scope;
use crate::time::{Duration, Instant};

/// Authorizes a request, and returns the caller's permissions.
///
/// # Errors
/// Fails if the token does not exist or does not allow the request.
pub(crate) fn authorize(
    config: &Config,
    store: &Store,
    now: Instant,
    token: Option<&str>,
    request: &Request,
) -> Result<Authority, Error> {
    if !config.acl.is_on() {
        return Ok(Authority::everything());
    }
    match request.need().under(&config.acl) {
        Need::Nothing => Ok(Authority::everything()),
        Need::CopyToken(id) if store.token(id).is_none() => Err(Error::NoTokenToClone),
        Need::OwnToken(id) => match store.token(id) {
            Some(token) if !has_expired(config, now, token.expires()) => Ok(Authority::everything()),
            _ => Err(Error::UnknownToken),
        },
        need => {
            let caller = grant(need, config, store, authority(config, store, now, token)?)?;
            if token.is_some_and(|token| deletes_token(store, request, token)) {
                return Err(Error::Invalid(
                    "Deletion of the request's authorization token is not permitted".to_owned(),
                ));
            }
            Ok(caller)
        }
    }
}

/// Returns whether a request deletes the token with this secret.
fn deletes_token(store: &Store, request: &Request, secret: &str) -> bool {
    match request {
        // The store rejects the deletion of the anonymous token with a different error.
        _ if secret == acl::ANONYMOUS => false,
        Request::Acl(acl::Request::Destroy { id }) => id == secret,
        Request::Acl(acl::Request::Change(change)) => {
            store.token(secret).is_some_and(|token| **change == acl::Change::DeleteToken(token.accessor()))
        }
        _ => false,
    }
}

/// Returns whether authorizing this write requires looking at rows in the store. If so, other writes can change which
/// permission is required.
pub(crate) fn depends_on_rows(request: &Request) -> bool {
    match request {
        Request::Catalog(_) | Request::Prepared(_) => true,
        Request::Txn(txn) => txn.ops.iter().any(|op| op.on_key().is_none()),
        _ => false,
    }
}

/// Returns whether the caller may perform a write on this store. For a transaction, every operation must be allowed.
pub(crate) fn allows(config: &Config, store: &Store, request: &Request, caller: &Authority) -> bool {
    match request {
        Request::Txn(txn) => denied_ops(caller, store, txn).is_empty(),
        _ => request.need().under(&config.acl).check(caller, store, &config.name).is_ok(),
    }
}

/// Checks that the caller's permissions allow a request, and returns the permissions.
///
/// # Errors
/// Fails if the permissions do not allow the request.
pub(crate) fn check(config: &Config, store: &Store, request: &Request, caller: Authority) -> Result<Authority, Error> {
    grant(request.need().under(&config.acl), config, store, caller)
}

fn grant(need: Need<'_>, config: &Config, store: &Store, caller: Authority) -> Result<Authority, Error> {
    match need.check(&caller, store, &config.name) {
        Ok(()) => Ok(caller),
        Err(rule) => Err(lacks(&caller, rule)),
    }
}

/// Returns the error for a caller whose token lacks `rule`.
pub(crate) fn lacks(caller: &Authority, rule: String) -> Error {
    let token = caller.holder().map_or_else(
        || "the token, which no server could resolve,".to_owned(),
        |holder| format!("the token {}", holder.label),
    );
    Error::Lacks { token, rule }
}

/// Returns the caller's permissions, or an error if the token has expired. An expired token can remain in the store for
/// a while, and in caches for even longer.
pub(crate) fn unless_expired(config: &Config, now: Instant, caller: Authority) -> Result<Authority, Error> {
    if has_expired(config, now, caller.holder().and_then(|holder| holder.expires)) {
        Err(Error::UnknownToken)
    } else {
        Ok(caller)
    }
}

/// Returns whether the wall-clock time `expires` has passed. If the agent does not know the current time, `expires`
/// counts as passed.
fn has_expired(config: &Config, now: Instant, expires: Option<Duration>) -> bool {
    expires.is_some_and(|expires| config.time_of_day(now).is_none_or(|time| time >= expires))
}

/// Returns the scope in which this agent resolves tokens: its datacenter and its default policy.
pub(crate) fn scope(config: &Config) -> Scope<'_> {
    Scope {
        datacenter: &config.datacenter,
        keeps_tokens: keeps_tokens(config),
        allows_by_default: config.acl.by_default == DefaultPolicy::Allow,
    }
}

/// Resolves a token to its permissions. If this server does not store the token, the down policy applies.
///
/// # Errors
/// Fails if the token does not exist.
pub(crate) fn authority(config: &Config, store: &Store, now: Instant, token: Option<&str>) -> Result<Authority, Error> {
    if !config.acl.is_on() {
        return Ok(Authority::everything());
    }
    if keeps_tokens(config) || token.is_some_and(|token| store.is_stored_locally(token)) {
        let caller = store.authority_in(scope(config), token)?;
        return unless_expired(config, now, caller.enforcing(config.acl.enforced));
    }
    Ok(while_down(&config.acl))
}

/// Returns the permissions that the ACL down policy grants. This policy applies when a token is not cached and no
/// server can resolve it.
pub(crate) fn while_down(config: &Acl) -> Authority {
    let allows = match config.when_down {
        DownPolicy::Allow => true,
        // The token has no cache entry to extend.
        DownPolicy::Deny | DownPolicy::ExtendCache => false,
    };
    Authority::limited(Arc::default(), allows).enforcing(config.enforced).unresolved()
}

/// Returns whether a request needs a permission, and therefore depends on the caller's token.
pub(crate) fn needs_token(config: &Config, request: &Request) -> bool {
    config.acl.is_on() && request.need().under(&config.acl) != Need::Nothing
}

/// Returns the permissions of the agent master token, or `None` if `token` is a different token. The agent resolves the
/// master token without a server. The token grants write access to the agent and read access to all nodes.
pub(crate) fn agent_master(config: &Config, token: &str) -> Option<Authority> {
    config.acl.agent_master_token.as_deref().filter(|master| constant_time_eq(master, token))?;
    let mut policy = Policy::default();
    policy.agents.insert_name(config.name.as_str(), Access::Write);
    policy.nodes.insert("", Access::Read);
    policy.ignore_case();
    Some(Authority::limited(Arc::new(policy), false).enforcing(config.acl.enforced))
}

/// Compares two secrets in constant time. The duration depends only on their lengths.
fn constant_time_eq(secret: &str, guess: &str) -> bool {
    let differing = secret.bytes().zip(guess.bytes()).fold(0, |bits, (a, b)| bits | (a ^ b));
    secret.len() == guess.len() && std::hint::black_box(differing) == 0
}

/// Returns whether the servers of this datacenter store the tokens.
pub(crate) fn keeps_tokens(config: &Config) -> bool {
    config.acl.datacenter.as_ref() == Some(&config.datacenter)
}

/// Returns the part of the store that a client may export as a snapshot. A secondary datacenter omits the replicated
/// ACL records. A local token may be allowed to save snapshots, but its holder must not learn the secrets of global
/// tokens.
pub(crate) fn exportable(config: &Config, store: &Store) -> Store {
    let store = store.clone().without_work_in_progress();
    if config.acl.is_on() && !keeps_tokens(config) { store.without_replica() } else { store }
}

/// Returns whether a request must be served by the datacenter that stores the tokens.
fn is_about_tokens(request: &acl::Request) -> bool {
    request.subject() != Subject::Agent
}

/// Fills in the default values of an ACL request, such as the caller's own token. Routes the request to the primary
/// datacenter unless another datacenter can serve it.
pub(crate) fn name_authority(config: &Config, call: &mut Call) {
    let Request::Acl(request) = &mut call.request else { return };
    match request {
        acl::Request::Query { query: acl::Query::Own(id), .. } if id.is_empty() => {
            *id = call.token.clone().unwrap_or_default();
        }
        acl::Request::Change(change) => {
            if let acl::Change::CreateToken(acl::TokenSpec { local_to: Some(datacenter), .. }) = &mut **change
                && datacenter.is_empty()
            {
                datacenter.clone_from(&config.datacenter);
            }
        }
        acl::Request::Auth(change) => {
            if let acl::AuthChange::Logout(secret) = &mut **change
                && secret.is_empty()
            {
                *secret = call.token.clone().unwrap_or_default();
            }
        }
        _ => {}
    }
    let is_for_primary = match request.subject() {
        Subject::Agent | Subject::Methods | Subject::List => false,
        Subject::Secret(_) | Subject::Accessor(_) => call.datacenter.is_none(),
        Subject::NewLocal(token) => call.datacenter != token.local_to,
        Subject::Global => true,
    };
    if is_for_primary && config.acl.is_on() {
        call.datacenter.clone_from(&config.acl.datacenter);
    }
}

/// Answers an ACL request immediately if access control is disabled, or if the request needs tokens that are stored in
/// another datacenter. Returns `None` if the request should be processed normally.
pub(crate) fn without_tokens(config: &Config, request: &acl::Request) -> Option<Reply> {
    if !config.acl.is_on() {
        return match request {
            acl::Request::Permit(_) => Some(Ok(Response::Done(true))),
            acl::Request::Hold(_) | acl::Request::Check { .. } => None,
            _ => Some(Err(Error::AclDisabled)),
        };
    }
    (is_about_tokens(request) && !keeps_tokens(config)).then_some(Err(Error::NoPathToDatacenter))
}

/// Checks an additional permission, which is not part of the request's `Need`.
///
/// # Errors
/// Fails if the caller lacks the permission.
pub(crate) fn permit(authority: &Authority, permission: Permission) -> Result<(), Error> {
    let (is_allowed, rule) = match permission {
        Permission::ReadExec => (authority.exec_access() >= Access::Read, r#"exec = "read""#),
        Permission::WriteExec => (authority.exec_access() >= Access::Write, r#"exec = "write""#),
        Permission::Snapshot => (authority.acl_access() >= Access::Write, r#"acl = "write""#),
        // The request's `Need` covers these permissions.
        Permission::ReadAgent
        | Permission::WriteAgent
        | Permission::ReadAcl
        | Permission::WriteAcl
        | Permission::ReadOperator => return Ok(()),
    };
    if is_allowed { Ok(()) } else { Err(lacks(authority, rule.to_owned())) }
}
