//! A record of the work that calls cause, from which the owner makes metrics.
//!
//! The core has no clock, so it reports when an operation began, and the owner measures the time until now. Nothing is
//! recorded until the owner asks for it, and no decision depends on the record.

use super::{Caller, OpenCall, Stage};
use crate::api::{Error, Reply, Request, Response, catalog};
use crate::time::Instant;

/// A kind of work that an agent has completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Operation {
    /// The leader applied a write or deletion of keys.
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
    /// The leader applied a change of a token, policy or role.
    Acl,
    /// A call's token was resolved without waiting, from the store or the cache.
    TokenKnown,
    /// A call's token was resolved by asking a server.
    TokenFetched,
    /// A call of this agent or of its clients was sent to a server.
    Rpc,
    /// Such a call failed, because no server or no leader answered.
    RpcFailed,
    /// Such a call was refused by a limit.
    RpcExceeded,
    /// A request exceeded a rate limit of this server.
    RateExceeded {
        /// Whether the request was a write.
        is_write: bool,
        /// Whether the request was rejected.
        is_enforced: bool,
    },
}

/// The operations that the owner has not collected yet, each with its start if it took time.
#[derive(Debug, Default)]
pub(in crate::agent) struct Activity(Option<Vec<(Operation, Option<Instant>)>>);

impl Activity {
    /// Returns the operations since the last call. The first call starts the recording.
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

/// Returns the operation for a request that went through the log.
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

/// Returns the operation for an error that is not about the request itself.
const fn failure(error: &Error) -> Option<Operation> {
    match error {
        Error::Busy { .. } => Some(Operation::RpcExceeded),
        Error::NoLeader
        | Error::NoServers
        | Error::LeadershipLost
        | Error::LeaderUnreachable
        | Error::DatacenterUnreachable(_)
        | Error::DatacenterSilent(_)
        | Error::CannotCommit { .. } => Some(Operation::RpcFailed),
        _ => None,
    }
}
