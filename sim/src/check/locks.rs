//! Checks that sessions and locks are available: sessions and lock delays end on time, a live session is recognized, a
//! free lock is granted, and a holder can release its lock.

use lictor_core::api::kv::{PutMode, Request as Kv};
use lictor_core::api::session::Request as Sessions;
use lictor_core::api::{Error, Reply, Request, Response};
use lictor_core::id::{CallId, SessionId};
use lictor_core::io::{Input, Notice};
use lictor_core::time::{Duration, Instant};
use lictor_model::agrees;

use super::session::DRIFT_PERCENT;
use super::session_log::Promises;
use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;

/// The time that a leader may take to commit the end of a session or of a lock delay.
const SLACK: Duration = Duration::from_secs(4);

/// The additional time for the end of a lock delay, which is retried while the store writes a large change.
const DELAY_RETRIES: Duration = Duration::from_secs(10);

/// The interval between two searches for overdue timers.
const INTERVAL: Duration = Duration::from_millis(500);

/// A checker for the session renewals and lock requests of all workloads.
#[derive(Debug, Default)]
pub(crate) struct Locks {
    /// The last time at which a server changed its role. A new leader restarts all timers.
    role_changed: Instant,
    /// The last time at which a leader took a step without having applied all committed entries.
    outdated_leader: Instant,
    next_search: Instant,
}

impl Locks {
    /// Returns whether one leader has served without faults since `since`.
    fn is_stable_since(&self, world: &World, since: Instant) -> bool {
        let recovered = world.record.liveness_since.map_or(Instant::NEVER, |healed| healed + world.settling_time());
        world.is_calm_since(since) || since >= recovered.max(self.role_changed) && world.leader().is_some()
    }

    fn check_timers(&self, world: &World) -> CheckOutcome {
        let is_overdue = |rule, started: Instant, length: Duration| {
            let latest_start = world.now() - (length * (100 + DRIFT_PERCENT) / 100 + SLACK);
            started < latest_start && !exempts(rule, !self.is_stable_since(world, latest_start))
        };
        let model = &world.record.model;
        // A restore restarts the timers of the lock delays in its snapshot.
        let restored = world.record.restored_at().unwrap_or_default();
        let may_retry = world.plan.limits.as_ref().is_some_and(|limits| limits.large_change.is_some());
        for (key, delay) in model.delays_at(model.applied()) {
            let began = world.record.committed_at(delay.since);
            let length = delay.length + DELAY_RETRIES * u32::from(may_retry);
            require!(
                !is_overdue("lock/delays-end", began.max(restored), length),
                "lock/delays-end",
                [Subject::key(key)],
                "the lock delay of {key:?} began at {began} and lasts {:?}, but has not ended",
                delay.length
            );
        }
        let mut promises = world.record.shared.lock::<Promises>();
        for (id, ttl) in model.sessions.alive().filter_map(|session| Some((session.id, session.ttl.duration()?))) {
            let Some(promise) = promises.get(&world.hosts[0].config.datacenter, id) else { continue };
            require!(
                !is_overdue("session/expires", promise.restarted, ttl * 2),
                "session/expires",
                [Subject::session(id)],
                "session {id} still exists, although its TTL is {ttl:?} and it was last renewed at {}",
                promise.restarted
            );
        }
        Ok(())
    }

    /// Checks the reply to a call that names the session `id`.
    fn check_reply(&self, world: &World, call: &OpenCall, id: SessionId, reply: &Reply) -> CheckOutcome {
        let model = &world.record.model;
        let mut states = model.states(call.floor, model.applied()).rev();
        match (&call.call.request, reply) {
            (_, Ok(Response::Renewed(_))) => require!(
                states
                    .filter_map(|state| state.sessions.get(&id).cloned().map(Response::Renewed))
                    .any(|expected| agrees(reply, &Ok(expected))),
                "lock/renewal-matches-log",
                [],
                "a renewal returned a session that the log did not contain during the call"
            ),
            (_, Err(Error::NoSuchSession(_))) => {
                let mut promises = world.record.shared.lock::<Promises>();
                // The leader refuses renewals as soon as it has proposed the expiry.
                let may_expire =
                    promises.get(&world.hosts[0].config.datacenter, id).is_none_or(|it| it.until <= world.now());
                require!(
                    may_expire || states.any(|state| state.session(id).is_none()),
                    "lock/live-session-found",
                    [],
                    "a session was reported as missing although it exists and was renewed in time"
                );
            }
            (_, Err(Error::InvalidSession(_))) => require!(
                states.any(|state| state.session(id).is_none()),
                "lock/live-session-valid",
                [],
                "session {id} was reported as invalid, but it is alive"
            ),
            (Request::Kv(Kv::Put { key, mode: PutMode::Acquire(_), .. }), Ok(Response::Done(false))) => {
                let was_blocked = states.any(|state| {
                    let holder = state.keys.get(key).and_then(|entry| entry.session);
                    holder.is_some_and(|holder| holder != id) || state.delays.contains_key(key)
                });
                // A deposed leader may still see a lock delay.
                let had_delay = model.last_delay(key).is_some() || !model.restores().is_empty();
                let may_see_delay = had_delay && self.outdated_leader.max(self.role_changed) >= call.invoked;
                require!(
                    was_blocked || exempts("lock/free-lock-granted", may_see_delay),
                    "lock/free-lock-granted",
                    [],
                    "a request for a lock was refused, although the lock was free and had no lock delay"
                );
            }
            (Request::Kv(Kv::Put { key, .. }), Ok(Response::Done(false))) => require!(
                states.any(|state| state.keys.get(key).is_none_or(|entry| entry.session != Some(id))),
                "lock/holder-can-release",
                [],
                "a session could not release a lock that it holds"
            ),
            _ => {}
        }
        Ok(())
    }
}

impl Checker for Locks {
    fn handle_inputs(&mut self, world: &mut World, host: usize, _: &[Input]) -> CheckOutcome {
        let leader = world.agent(host).filter(|agent| agent.raft().is_leader());
        if leader.is_some_and(|agent| agent.raft().applied().index < world.record.model.applied()) {
            self.outdated_leader = world.now();
        }
        Ok(())
    }

    fn handle_notice(&mut self, world: &mut World, _: usize, notice: &Notice) -> CheckOutcome {
        if let Notice::Raft(_) = notice {
            self.role_changed = world.now();
        }
        Ok(())
    }

    fn handle_outputs(&mut self, world: &mut World, _: usize) -> CheckOutcome {
        if world.now() < self.next_search {
            return Ok(());
        }
        self.next_search = world.now() + INTERVAL;
        self.check_timers(world)
    }

    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let (Request::Session(Sessions::Renew { id })
        | Request::Kv(Kv::Put { mode: PutMode::Acquire(id) | PutMode::Release(id), .. })) = &call.call.request
        else {
            return Ok(());
        };
        let (Some(id), Answer::Reply(reply)) = (SessionId::parse(id), answer) else { return Ok(()) };
        let config = &world.hosts[call.host].config;
        let is_remote = call.call.datacenter.as_ref().is_some_and(|name| *name != config.datacenter);
        // An error does not reveal whether a session exists that the token cannot read.
        let may_hide = reply.is_err() && call.call.token != config.acl.master_token;
        if is_remote || may_hide { Ok(()) } else { self.check_reply(world, call, id, reply) }
    }
}
