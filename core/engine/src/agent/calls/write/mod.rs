//! Validates write requests on the leader and converts them into commands for the log.
//!
//! All random values and timestamps are chosen here, so that every server applies the same command.

mod acl_change;
mod lookahead;
mod prepared;
mod session;
mod token;
mod txn;

use uuid::Uuid;

pub(in crate::agent) use lookahead::Lookahead;
pub(super) use prepared::check_query;
pub(super) use session::check_session;
pub(super) use token::check_token;

use crate::agent::leadership::lock_delays::LockDelays;
use crate::api::kv::Key;
use crate::api::{
    Error, Request, Response, catalog, coordinate, kv, operator, prepared as prepared_queries, session as sessions,
    snapshot,
};
use crate::config::Limits;
use crate::id::{Index, SessionId};
use crate::rules::acl::Authority;
use crate::state::authorize;
use crate::state::store::catalog::complete;
use crate::state::store::kv::{Command as Kv, Mode};
use crate::state::store::{Command, Store, expiry};
use crate::time::{Duration, Instant};

/// The result of validating a write.
#[derive(Debug, PartialEq)]
pub(crate) enum Validated {
    /// The command to propose.
    Propose(Command),
    /// The response to a write that is known to change nothing. Such a write needs no log entry.
    Answer(Response),
}

/// Validates a write and converts it into a command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteValidator<'a> {
    pub(crate) now: Instant,
    pub(crate) limits: &'a Limits,
    pub(crate) store: &'a Store,
    pub(crate) lock_delays: &'a LockDelays,
    /// The caller's ACL permissions. They are used for authorization that depends on the store's contents, for example
    /// of the operations in a transaction.
    pub(crate) authority: &'a Authority,
    /// The ID for a new session, query or token.
    pub(crate) fresh: Uuid,
    pub(crate) time_of_day: Option<Duration>,
    /// The index from the operator's ACL reset file, or 0 if there is no such file. This index allows another ACL
    /// bootstrap.
    pub(crate) reset_index: Index,
}

impl WriteValidator<'_> {
    /// Returns the mode for a put that acquires a lock, or `None` if the key's lock delay is active.
    pub(crate) fn lock(&self, key: &Key, session: SessionId) -> Option<Mode> {
        let is_delayed = self.lock_delays.is_delayed(self.now, self.store, key);
        (!is_delayed).then_some(Mode::Lock { session, judged_at: self.store.visible_index() })
    }

    /// Validates a write.
    ///
    /// # Errors
    /// Fails if the request is invalid.
    pub(crate) fn validate(&self, request: &Request) -> Result<Validated, Error> {
        let command = match request {
            Request::Kv(request) => return self.kv(request),
            Request::Txn(request) => return Ok(self.txn(request)),
            // Any token is allowed to destroy a session that does not exist, so keep such requests out of the log.
            Request::Session(sessions::Request::Destroy { id })
                if !self.authority.may_manage() && !self.store.session_exists(id.parse()?) =>
            {
                return Ok(Validated::Answer(Response::Done(true)));
            }
            Request::Session(request) => self.session(request)?,
            Request::Prepared(request) => self.prepared(request)?,
            Request::Acl(request) => self.acl(request)?,
            // Clients never see the modify index 0. In the log, a check-and-set index of 0 means "not set yet", and is
            // reserved for the leader's initial settings.
            Request::Operator(operator::Request::SetAutopilotConfiguration { cas: Some(Index(0)), .. })
                if self.store.shown_autopilot().modify_index > Index(0) =>
            {
                return Ok(Validated::Answer(Response::Done(false)));
            }
            Request::Operator(operator::Request::SetAutopilotConfiguration { settings, cas }) => {
                Command::SetAutopilot { settings: settings.clone(), cas: *cas }
            }
            Request::Catalog(catalog::Request::Register(registration)) => {
                Command::Register(Box::new(complete::registration(registration)?))
            }
            Request::Catalog(catalog::Request::RegisterKeepingNode(registration)) => {
                Command::RegisterKeepingNode(Box::new(complete::keeping_node(registration)?))
            }
            Request::Catalog(catalog::Request::Deregister(what)) if what.node.is_empty() => {
                return Err(Error::MissingNode);
            }
            Request::Catalog(catalog::Request::Deregister(what)) => Command::Deregister(what.clone()),
            Request::Snapshot(snapshot::Request::Restore { id, step }) => {
                Command::Restore { id: *id, step: step.clone() }
            }
            // Propose the update directly, because a leader whose tasks have not started does not batch coordinates.
            Request::Coordinate(coordinate::Request::Update(update)) => {
                Command::UpdateCoordinates(vec![update.clone()])
            }
            _ => unreachable!("{request:?} is not a write request"),
        };
        Ok(Validated::Propose(command))
    }

    /// Validates a write to the key-value store.
    fn kv(&self, request: &kv::Request) -> Result<Validated, Error> {
        let command = match request {
            kv::Request::Put { key, value, flags, mode } => match self.put_mode(key, mode)? {
                Some(mode) => Kv::Put { key: key.clone(), value: value.clone(), flags: *flags, mode },
                None => return Ok(Validated::Answer(Response::Done(false))),
            },
            kv::Request::PutWithTtl(put) => return self.put_with_ttl(put),
            kv::Request::Delete { key, cas } => Kv::Delete { key: key.clone(), cas: *cas },
            kv::Request::DeleteTree { prefix } => Kv::DeleteTree { prefix: prefix.clone() },
            _ => unreachable!("{request:?} is not a write request"),
        };
        Ok(Validated::Propose(Command::Kv(command)))
    }

    /// Validates a put with a TTL. The caller must then stamp the command with the current time of the leader's expiry
    /// clock.
    fn put_with_ttl(&self, request: &kv::ExpiringPut) -> Result<Validated, Error> {
        let kv::ExpiringPut { key, value, flags, mode, ttl } = request;
        let Some(mode) = self.put_mode(key, mode)? else { return Ok(Validated::Answer(Response::Done(false))) };

        let put = Kv::Put { key: key.clone(), value: value.clone(), flags: *flags, mode };
        let expires_after = self.time_of_day.map(|now| now.saturating_add(*ttl));
        let lifetime = kv::Lifetime { ttl: *ttl, expires_after };
        let command = expiry::Command::Put { put, lifetime, stamp: None };
        Ok(Validated::Propose(Command::Expiry(Box::new(command))))
    }

    /// Converts the mode of a put request to the `Mode` that is stored in the log entry. Returns `None` if the put is
    /// certain to have no effect.
    fn put_mode(&self, key: &Key, mode: &kv::PutMode) -> Result<Option<Mode>, Error> {
        Ok(match mode {
            kv::PutMode::Set => Some(Mode::Set),
            kv::PutMode::Cas(index) => Some(Mode::Cas(*index)),
            kv::PutMode::Acquire(session) | kv::PutMode::Release(session) if session.is_empty() => {
                return Err(Error::MissingSession);
            }
            kv::PutMode::Acquire(session) => match session.parse::<SessionId>()? {
                id if id.0.is_nil() => return Err(Error::InvalidSession(session.clone())),
                id => {
                    authorize::check_lock(self.authority, self.store, key, session)?;
                    self.lock(key, id)
                }
            },
            // A malformed session ID cannot hold a lock.
            kv::PutMode::Release(session) => SessionId::parse(session).map(Mode::Unlock),
        })
    }
}

/// Returns whether a request creates an object that needs a randomly generated ID.
pub(crate) fn needs_fresh_id(request: &Request) -> bool {
    match request {
        Request::Session(sessions::Request::Create(_)) | Request::Prepared(prepared_queries::Request::Create(_)) => {
            true
        }
        Request::Acl(request) => token::needs_fresh_id(request),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deregistration_requires_a_node() {
        let what = catalog::Deregistration { service_id: "x".to_owned(), ..catalog::Deregistration::default() };
        let (limits, store, lock_delays) = (Limits::default(), Store::default(), LockDelays::default());
        let validator = WriteValidator {
            now: Instant::ZERO,
            limits: &limits,
            store: &store,
            lock_delays: &lock_delays,
            authority: &Authority::everything(),
            fresh: Uuid::nil(),
            reset_index: Index(0),
            time_of_day: None,
        };
        let command = validator.validate(&catalog::Request::Deregister(what).into());
        assert_eq!(command, Err(Error::MissingNode));
    }
}
