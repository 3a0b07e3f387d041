//! Validates session writes and converts them into commands.

use super::WriteValidator;
use crate::api::Error;
use crate::api::health::SERF_CHECK_ID;
use crate::api::session::{Behavior, MAX_LOCK_DELAY, NewSession, Request, Session};
use crate::id::{Index, SessionId};
use crate::state::store::Command;

impl WriteValidator<'_> {
    /// Returns the command for a request that creates or destroys a session.
    pub(super) fn session(&self, request: &Request) -> Result<Command, Error> {
        match request {
            Request::Create(wanted) => Ok(Command::CreateSession(Box::new(self.begin(wanted)?))),
            Request::Destroy { id } => Ok(Command::DestroySession { id: id.parse::<SessionId>()?, expired: false }),
            other => unreachable!("{other:?} is not a write request"),
        }
    }

    fn begin(&self, wanted: &NewSession) -> Result<Session, Error> {
        let NewSession { name, node, checks, lock_delay, behavior, ttl, check_lists } = wanted;
        let node = node.clone().filter(|node| !node.is_empty()).ok_or(Error::MissingSessionNode)?;
        let behavior = Behavior::named(behavior).ok_or_else(|| Error::BadBehavior(behavior.clone()))?;
        let (min, max) = (self.limits.session_ttl_min, self.limits.session_ttl_max);
        let in_bounds = ttl.nanos == 0 || ttl.duration().is_some_and(|ttl| (min..=max).contains(&ttl));
        if !in_bounds {
            return Err(Error::SessionTtlOutOfBounds { nanos: ttl.nanos, min, max });
        }
        Ok(Session {
            id: SessionId(self.fresh),
            name: name.clone(),
            node,
            checks: checks.clone().unwrap_or_else(|| vec![SERF_CHECK_ID.to_owned()]),
            lock_delay: (*lock_delay).min(MAX_LOCK_DELAY),
            behavior,
            ttl: ttl.clone(),
            create_index: Index(0),
            check_lists: check_lists.clone(),
            agent: None,
        })
    }
}

/// Rejects a request with a malformed session ID. This check runs before the request is routed.
pub(crate) fn check_session(request: &Request) -> Result<(), Error> {
    match request {
        Request::Destroy { id } | Request::Renew { id } | Request::Info { id, .. } => {
            Ok(id.parse::<SessionId>().map(drop)?)
        }
        _ => Ok(()),
    }
}
