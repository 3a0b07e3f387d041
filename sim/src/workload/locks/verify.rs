//! Checks the responses that lock clients receive.

use bytes::Bytes;
use lictor_core::api::{Error, Reply, Response};
use lictor_core::id::SessionId;
use lictor_core::time::{Duration, Instant};

use super::calls::{Kind, as_done};
use super::{LockClient, LockClients, Stage};
use crate::check::CheckOutcome;
use crate::check::lock::Token;
use crate::check::session::{DRIFT_PERCENT, End};
use crate::kernel::history::{self, Outcome};
use crate::kernel::{OpenCall, World};
use crate::require;

/// Extra time for a session to expire or for a lock delay to end. It is added to the allowances for clock drift and
/// leader changes.
const SLACK: Duration = Duration::from_secs(4);

impl LockClients {
    /// Checks the reply to a call.
    pub(super) fn check_lock_reply(
        &mut self,
        world: &mut World,
        call: &OpenCall,
        kind: &Kind,
        reply: &Reply,
    ) -> CheckOutcome {
        let sessions = &world.record.model.sessions;
        match (kind, reply) {
            (Kind::Create { name }, Ok(Response::SessionCreated(id))) => {
                let record = sessions.record(*id).filter(|record| record.session.name == *name);
                require!(
                    record.is_some(),
                    "lock/session-is-committed",
                    [],
                    "a client received a session that the log does not contain"
                );
            }
            (Kind::Create { name }, Err(error)) if is_final(error) => {
                let record = sessions.alive().find(|session| session.name == *name);
                require!(
                    record.is_none(),
                    "lock/refused-session-absent",
                    [],
                    "a request to create a session was rejected, but the session exists"
                );
            }
            (Kind::Renew { id }, Ok(Response::Renewed(session))) => {
                let known = sessions.record(*id).map(|record| &record.session);
                require!(
                    known == Some(&**session),
                    "lock/renewal-matches-log",
                    [],
                    "a session renewal returned a session that differs from the one in the log: {known:?}"
                );
                world.record.promises.renewed(*id, call.invoked)?;
                self.counts.renewed += 1;
            }
            (Kind::Renew { id }, Err(Error::NoSuchSession(_))) => {
                let is_alive = sessions.is_alive(*id);
                require!(
                    !is_alive || !world.record.promises.lasts(*id, world.now()),
                    "lock/live-session-found",
                    [],
                    "a session was reported as missing although it exists and was renewed in time"
                );
            }
            (Kind::Count, Ok(Response::Txn(seen))) => return self.check_accounts_read(world, call, seen),
            (
                Kind::Move { writes } | Kind::Take { writes, .. } | Kind::Release { writes, .. },
                Ok(Response::Txn(outcome)),
            ) => return self.check_transfer(world, writes, outcome),
            (Kind::Move { writes }, Err(error)) if is_final(error) => self.failed.push(writes.clone()),
            _ => {}
        }
        Ok(())
    }

    /// Checks the response to a request that acquires or releases a lock.
    pub(super) fn check_lock_response(
        &self,
        world: &World,
        call: &OpenCall,
        kind: &Kind,
        outcome: &Outcome,
    ) -> CheckOutcome {
        let model = &world.record.model;
        match (kind, as_done(outcome.clone())) {
            (Kind::Take { session, .. }, Outcome::Refused(Error::InvalidSession(_))) => {
                require!(
                    !model.sessions.is_alive(*session),
                    "lock/live-session-valid",
                    [Subject::session(session)],
                    "session {session} was reported as invalid, but it is alive"
                );
            }
            // A transaction may fail for other reasons.
            (Kind::Take { key, session, writes, .. }, Outcome::Answer(Response::Done(false))) if writes.is_empty() => {
                let Some(liveness) = world.record.liveness_since.map(|since| since + world.settling_time()) else {
                    return Ok(());
                };
                let over = model.last_delay(key).map_or(Instant::ZERO, |delay| {
                    let began = world.record.committed_at(delay.since).max(liveness);
                    began + delay.length * (100 + DRIFT_PERCENT) / 100 + SLACK
                });
                let is_free = model.is_free_for(key, *session, call.floor);
                require!(
                    call.invoked < liveness || call.invoked < over || !is_free || !model.sessions.is_alive(*session),
                    "lock/free-lock-granted",
                    [],
                    "a request for a lock was refused, although the lock was free and its lock delay had ended at \
                     {over}"
                );
            }
            (Kind::Release { key, session, .. }, Outcome::Answer(Response::Done(false))) => {
                let held = model.row(key).filter(|(since, _)| *since <= call.floor).and_then(|(_, row)| row.held());
                require!(
                    held.is_none_or(|(holder, _)| holder != *session),
                    "lock/holder-can-release",
                    [],
                    "a session could not release a lock that it holds"
                );
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that the resource was right to reject a fencing token: the client must no longer hold the lock.
    pub(super) fn check_fencing(&self, world: &World, key: &Bytes, token: Token, session: SessionId) -> CheckOutcome {
        let held = world.record.model.row(key).and_then(|(_, row)| row.held());
        require!(
            held != Some((session, token)),
            "lock/holder-not-fenced",
            [Subject::session(session), Subject::key(key)],
            "the protected resource rejected the fencing token {token:?} of session {session}, although that session \
             holds {key:?} with that token"
        );
        Ok(())
    }

    /// Checks mutual exclusion after client `n` has acquired a lock. No other client may still believe that it holds
    /// this lock. A client is exempt only if its session was destroyed or invalidated despite timely renewals.
    pub(super) fn check_acquired(
        &mut self,
        world: &mut World,
        n: usize,
        key: &Bytes,
        token: Token,
        session: SessionId,
        floor: Token,
    ) -> CheckOutcome {
        self.counts.held += 1;
        self.locks.gained(key, token, session, floor)?;
        for (other, client) in self.all.iter().enumerate().filter(|(other, _)| *other != n) {
            let Some(mine) = client.session_holding(key, world.now()) else { continue };
            let ended = world.record.model.sessions.record(mine).and_then(|record| record.ended);
            require!(
                ended.is_some_and(|(_, why)| why != End::Expired),
                "lock/mutual-exclusion",
                [Subject::session(mine), Subject::session(session), Subject::key(key)],
                "lock clients {other} (session {mine}) and {n} (session {session}) both believe that they hold {key:?}"
            );
        }
        Ok(())
    }

    /// Returns how long to wait after the clients stop. By then, all sessions with a TTL must have expired and all lock
    /// delays must have ended.
    pub(super) fn time_to_unlock(&self) -> Duration {
        let longest = self.plan.longest_ttl() * 2 + self.plan.longest_delay();
        longest * (100 + DRIFT_PERCENT) / 100 + SLACK * 2
    }

    /// Checks that all sessions with a TTL have expired and all lock delays have ended.
    pub(super) fn check_locks_ended(&self, world: &World) -> CheckOutcome {
        let left = world.record.promises.left();
        require!(
            left == 0,
            "lock/sessions-expire",
            [],
            "{left} sessions have not expired, although they are no longer renewed"
        );
        let delayed = world.record.model.delays_at(world.record.model.applied()).next();
        require!(delayed.is_none(), "lock/delays-end", [], "a lock delay has not ended: {delayed:?}");
        Ok(())
    }
}

impl LockClient {
    /// Returns the client's session if the client believes that it holds the lock on `wanted`.
    fn session_holding(&self, wanted: &Bytes, now: Instant) -> Option<SessionId> {
        let Stage::Holding { key, .. } = &self.stage else { return None };
        let mine = self.session.as_ref().filter(|mine| key == wanted && mine.lasts(now))?;
        Some(mine.id)
    }
}

/// Returns whether an error guarantees that the operation will never take effect.
fn is_final(error: &Error) -> bool {
    matches!(history::outcome_of_error(error.clone()), Outcome::Refused(_))
}
