//! Checks how the leader expires the sessions and lock delays that exec jobs leave behind. In fault-free periods, the
//! expiry timers must fire promptly. Once the leader has begun to destroy a session, the session must not be renewed.

use std::collections::BTreeSet;

use lictor_core::api::{Request, Response, session};
use lictor_core::id::{CallId, Index, SessionId};
use lictor_core::protocol::Protocol;
use lictor_core::raft::Payload;
use lictor_core::store::Command;
use lictor_core::time::{Duration, Instant};

use super::raw::SESSION_NAME;
use crate::check::session::DRIFT_PERCENT;
use crate::check::{CheckOutcome, Checker};
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::require;

/// The time that the leader may take to commit an entry in a fault-free period.
const SLACK: Duration = Duration::from_secs(3);
/// The interval between two searches for overdue timers.
const INTERVAL: Duration = Duration::from_millis(500);
/// An upper bound on the size of a log entry that expires a session. The checker does not decode larger entries.
const MAX_EXPIRY_BYTES: usize = 64;

/// A checker for the expiry of sessions and lock delays.
#[derive(Debug, Default)]
pub(super) struct Expiries {
    /// The sessions that the checker has tried to renew just as the leader was expiring them.
    renewed: BTreeSet<SessionId>,
    next_search: Instant,
}

impl Expiries {
    fn check_overdue(&self, world: &World) -> CheckOutcome {
        let is_overdue = |since: Index, length: Duration| {
            let since = world.record.committed_at(since);
            since + length * (100 + DRIFT_PERCENT) / 100 + SLACK < world.now() && world.is_calm_since(since)
        };
        let model = &world.record.model;
        // The removal of a delay waits while the store writes a large change.
        if world.plan.limits.as_ref().is_none_or(|limits| limits.large_change.is_none()) {
            let late = model.delays_at(model.applied()).find(|(_, delay)| is_overdue(delay.since, delay.length));
            require!(late.is_none(), "lock/delays-end", [], "a lock delay has not ended in time: {late:?}");
        }
        // With access control, other clients may renew any session.
        let mut unused = model.sessions.alive().filter(|session| {
            session.name == SESSION_NAME && !self.renewed.contains(&session.id) && !world.plan.has_access_control()
        });
        let late = unused.find(|it| it.ttl.duration().is_some_and(|ttl| is_overdue(it.create_index, ttl * 2)));
        require!(late.is_none(), "session/expires", [], "a session has not expired in time: {late:?}");
        Ok(())
    }
}

impl Checker for Expiries {
    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some(raft) = world.agent(host).map(|agent| agent.raft()).filter(|raft| raft.is_leader()) else {
            return Ok(());
        };
        let last = raft.log().get(raft.log().last().index).filter(|entry| entry.index > raft.log().commit());
        if let Some(Payload::Command(bytes)) = last.map(|entry| &entry.payload)
            && bytes.len() <= MAX_EXPIRY_BYTES
            && let Ok(Command::DestroySession { id, expired: true }) = Command::decode(bytes, Protocol::NEWEST)
            && self.renewed.insert(id)
        {
            world.ask(host, Ask::new(session::Request::Renew { id: id.to_string() }).within(SLACK));
        }
        if world.now() < self.next_search {
            return Ok(());
        }
        self.next_search = world.now() + INTERVAL;
        self.check_overdue(world)
    }

    /// Records a session renewal that succeeded although the leader had already proposed the session's expiry. Such a
    /// renewal is valid only if a new leader has discarded the expiry's log entry. The session must then last for
    /// another TTL.
    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        match (&call.call.request, answer) {
            (Request::Session(_), Answer::Reply(Ok(Response::Renewed(session))))
                if self.renewed.contains(&session.id) =>
            {
                world.record.promises.renewed(session.id, call.invoked)
            }
            _ => Ok(()),
        }
    }
}
