//! Checks the validation of writes. A malformed write must fail, and an error must not blame a flaw that the write does
//! not have.

use lictor_core::api::catalog::{self, Registration};
use lictor_core::api::kv::{self, PutMode};
use lictor_core::api::session::{self, NewSession};
use lictor_core::api::{Error, Reply, Request};
use lictor_core::config::Limits;

use crate::check::CheckOutcome;
use crate::require;

/// Returns the errors that a write deserves in every state of the store, or `None` if this module does not cover the
/// request.
pub(crate) fn flaws(request: &Request, limits: &Limits) -> Option<Vec<Error>> {
    Some(match request {
        Request::Catalog(catalog::Request::Register(what)) => registration_flaws(what, true),
        Request::Catalog(catalog::Request::RegisterKeepingNode(what)) => registration_flaws(what, false),
        Request::Catalog(catalog::Request::Deregister(what)) => {
            Vec::from_iter(what.node.is_empty().then_some(Error::MissingNode))
        }
        Request::Session(session::Request::Create(session)) => session_flaws(session, limits),
        Request::Kv(kv::Request::Put { mode, .. }) => mode_flaws(mode),
        Request::Kv(kv::Request::PutWithTtl(put)) => mode_flaws(&put.mode),
        _ => return None,
    })
}

fn registration_flaws(Registration { node, service, checks }: &Registration, needs_address: bool) -> Vec<Error> {
    let mut flaws = Vec::new();
    if node.name.is_empty() || needs_address && node.address.is_empty() {
        flaws.push(Error::MissingNodeOrAddress);
    }
    if service.as_ref().is_some_and(|service| service.name.is_empty()) {
        flaws.push(Error::MissingServiceName);
    }
    for check in checks {
        if check.id.is_empty() && check.name.is_empty() {
            flaws.push(Error::UnnamedCheck);
        }
        if check.kind == "session" {
            flaws.push(Error::BadDefinition("the type \"session\" is not supported".to_owned()));
        }
        if !["", "unknown", "passing", "warning", "critical"].contains(&check.status.as_str()) {
            flaws.push(Error::BadCheckStatus(check.status.clone()));
        }
    }
    flaws
}

fn session_flaws(session: &NewSession, limits: &Limits) -> Vec<Error> {
    let mut flaws = Vec::new();
    if !["", "release", "delete"].contains(&session.behavior.as_str()) {
        flaws.push(Error::BadBehavior(session.behavior.clone()));
    }
    let nanos = session.ttl.nanos;
    let min = limits.session_ttl_min;
    let max = limits.session_ttl_max;
    if nanos != 0 && !u128::try_from(nanos).is_ok_and(|nanos| (min.as_nanos()..=max.as_nanos()).contains(&nanos)) {
        flaws.push(Error::SessionTtlOutOfBounds { nanos, min, max });
    }
    flaws
}

fn mode_flaws(mode: &PutMode) -> Vec<Error> {
    match mode {
        PutMode::Acquire(id) | PutMode::Release(id) if id.is_empty() => vec![Error::MissingSession],
        _ => Vec::new(),
    }
}

/// Checks that the reply to a write agrees with the write's flaws.
pub(super) fn check(request: &Request, limits: &Limits, reply: &Reply) -> CheckOutcome {
    let Some(flaws) = flaws(request, limits) else { return Ok(()) };
    match reply {
        Ok(_) => require!(
            flaws.is_empty(),
            "reply/invalid-refused",
            [],
            "an invalid write succeeded, but should have failed with one of {flaws:?}"
        ),
        Err(
            error @ (Error::MissingNodeOrAddress
            | Error::MissingNode
            | Error::MissingServiceName
            | Error::UnnamedCheck
            | Error::BadCheckStatus(_)
            | Error::BadBehavior(_)
            | Error::SessionTtlOutOfBounds { .. }
            | Error::MissingSession),
        ) => require!(
            flaws.contains(error),
            "reply/valid-accepted",
            [],
            "a write failed with {error:?}, but its only flaws are {flaws:?}"
        ),
        Err(_) => {}
    }
    Ok(())
}
