//! A record of completed operations, from which the driver derives metrics.
//!
//! The engine has no clock, so it reports only when an operation started, and the driver measures the elapsed time.
//! Recording starts when the driver first asks for the record. The record never influences the agent's decisions.

use super::{Caller, OpenCall, Stage};
use crate::api::{Error, Reply, Request, Response, catalog};
use crate::time::Instant;

/// A kind of work that an agent has completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Operation {
    /// The leader applied a KV put or delete.
    Kv,
    /// The leader applied a transaction.
    Txn,
    /// The leader applied a registration in the catalog.
    Register,
    /// The leader applied a deregistration.
    Deregister,
    /// The leader created or destroyed a session.
    Session,
    /// The leader renewed a session.
    Renew,
    /// The leader applied a change to a token, policy or role.
    Acl,
    /// A call's token was resolved without waiting, from the store or the cache.
    TokenKnown,
    /// A call's token was resolved by querying a server.
    TokenFetched,
    /// A call from this agent or one of its clients was sent to a server.
    Rpc,
    /// A call failed because no server or no leader responded. The call came from this agent or one of its clients.
    RpcFailed,
    /// A call was rejected because of a limit. The call came from this agent or one of its clients.
    RpcExceeded,
    /// A request exceeded a rate limit of this server.
    RateExceeded {
        /// Whether the request was a write.
        is_write: bool,
        /// Whether the request was rejected.
        is_enforced: bool,
    },
}

/// A buffer of recorded operations, which the driver drains. Each operation is paired with its start time, or with
/// `None` if it completed instantly.
#[derive(Debug, Default)]
pub(in crate::agent) struct Activity(Option<Vec<(Operation, Option<Instant>)>>);

impl Activity {
    /// Returns the operations recorded since the last call. The first call enables recording.
    pub(in crate::agent) fn drain(&mut self) -> impl Iterator<Item = (Operation, Option<Instant>)> {
        self.0.get_or_insert_default().drain(..)
    }

    /// Records that a call is sent to a server.
    pub(in crate::agent) fn note_forwarded(&mut self, open: &OpenCall) {
        if !open.caller.is_agent() {
            self.note(Operation::Rpc, None);
        }
    }

    /// Records that a call's token is resolved.
    pub(in crate::agent) fn note_authorized(&mut self, open: &OpenCall) {
        match open.stage {
            _ if matches!(open.caller, Caller::Internal(_)) => {}
            Stage::Authorizing(_) => self.note(Operation::TokenFetched, Some(open.opened)),
            _ => self.note(Operation::TokenKnown, None),
        }
    }

    /// Records the end of a call.
    pub(super) fn note_reply(&mut self, open: &OpenCall, reply: &Reply) {
        let operation = match (&open.stage, reply) {
            (Stage::Proposed(_), Ok(_)) => applied(&open.call.request),
            (Stage::Forwarded(_), Ok(_)) => None,
            (_, Ok(Response::Renewed(_))) => Some(Operation::Renew),
            (_, Err(error)) if !open.caller.is_agent() => failure(error),
            _ => None,
        };
        if let Some(operation) = operation {
            self.note(operation, Some(open.opened));
        }
    }

    pub(super) fn note(&mut self, operation: Operation, start: Option<Instant>) {
        if let Some(recorded) = &mut self.0 {
            recorded.push((operation, start));
        }
    }
}

/// Returns the `Operation` under which the metrics count this request after it is applied. Returns `None` if this kind
/// of request is not counted.
const fn applied(request: &Request) -> Option<Operation> {
    match request {
        Request::Kv(_) => Some(Operation::Kv),
        Request::Txn(_) => Some(Operation::Txn),
        Request::Catalog(catalog::Request::Deregister(_)) => Some(Operation::Deregister),
        Request::Catalog(_) => Some(Operation::Register),
        Request::Session(_) => Some(Operation::Session),
        Request::Acl(_) => Some(Operation::Acl),
        _ => None,
    }
}

/// Returns the metrics category for a failed call: a limit was exceeded, or the cluster was unavailable. Returns `None`
/// for other errors.
const fn failure(error: &Error) -> Option<Operation> {
    match error {
        Error::Busy { .. } => Some(Operation::RpcExceeded),
        _ if error.is_over_quota() => Some(Operation::RpcExceeded),
        Error::NoLeader
        | Error::NoServers
        | Error::NoAnswer
        | Error::LeadershipLost
        | Error::LeaderUnreachable
        | Error::DatacenterUnreachable(_)
        | Error::DatacenterSilent(_)
        | Error::CannotCommit { .. } => Some(Operation::RpcFailed),
        _ => None,
    }
}
