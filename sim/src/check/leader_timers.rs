//! Checks that the leader ends sessions, lock delays and key TTLs on time, also during faults.
//!
//! A leader is judged only while it has applied its whole log. An overdue record then proves that the leader has not
//! proposed its end, so no fault of a follower or of a link is an excuse. The time limits restart only after the leader
//! itself was unable to propose.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lictor_core::api::{Error, Request, Response, session};
use lictor_core::id::{CallId, Index, SessionId, Term};
use lictor_core::io::{Input, Notice, ServerEvent};
use lictor_core::rpc::{Body, Envelope, ForwardOutcome};
use lictor_core::store::{Command, expiry};
use lictor_core::time::{Duration, Instant};

use super::session::DRIFT_PERCENT;
use super::session_log::Promises;
use super::{CheckOutcome, Checker, envelope_in};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::disturbances::Cause;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;

/// The interval between two searches for overdue records.
const INTERVAL: Duration = Duration::from_millis(100);

/// The tolerance for the leader's own delays.
const SLACK: Duration = Duration::from_millis(300);

/// The pause before a leader repeats an expiry that it could not propose.
const EXPIRY_RETRY: Duration = Duration::from_secs(1);

/// The pause before a leader repeats the end of a lock delay.
const DELAY_RETRY: Duration = Duration::from_secs(5);

/// The time for which an agent may still serve a renewal whose client has given up.
const ABANDONED_RENEWAL: Duration = Duration::from_secs(10);

/// The checker of the leader's timers.
#[derive(Debug, Default)]
pub(crate) struct LeaderTimers {
    /// The newest term, and the time at which its leader had applied all earlier terms.
    serving: (Term, Instant),
    /// The last time at which the leader may have refused its own proposals.
    blocked: Instant,
    /// The terms whose leaders report that they cannot commit, and therefore propose nothing.
    failing: BTreeSet<Term>,
    /// The last entry that the leader had applied after its previous step.
    applied: Index,
    next_search: Instant,
    /// The latest time at which a leader may have renewed each session without its client learning of it.
    renewed: BTreeMap<SessionId, Instant>,
    open_renewals: BTreeMap<CallId, SessionId>,
}

/// The times from which a leader's timers count.
struct Limits {
    host: usize,
    now: Instant,
    /// The time at which all timers were last restarted.
    restarted: Instant,
    blocked: Instant,
}

impl Limits {
    /// Returns whether a timer that began at `began` may still be running, or waiting for a retry.
    fn allows(&self, rule: &str, began: Instant, length: Duration, retry: Duration) -> bool {
        let slowest = |time: Duration| time * (100 + DRIFT_PERCENT) / 100 + SLACK;
        let postponed = (self.restarted + slowest(length)).max(self.blocked + slowest(retry));
        self.now <= began + slowest(length) || exempts(rule, self.now <= postponed)
    }
}

impl LeaderTimers {
    fn note_renewal(&mut self, id: SessionId, at: Instant) {
        let latest = self.renewed.entry(id).or_default();
        *latest = at.max(*latest);
    }

    fn check_sessions(&self, world: &World, limits: &Limits) -> CheckOutcome {
        let mut promises = world.record.shared.lock::<Promises>();
        // A session from a bootstrap waits for its agent.
        let may_wait = |id| world.record.initial_state.as_ref().is_some_and(|state| state.session(id).is_some());
        for session in world.record.model.sessions.alive().filter(|session| !may_wait(session.id)) {
            let id = session.id;
            if self.open_renewals.values().any(|renewed| *renewed == id) {
                continue;
            }
            let Some(ttl) = session.ttl.duration() else { continue };
            let Some(promise) = promises.get(&world.hosts[0].config.datacenter, id) else { continue };
            let renewed = promise.restarted.max(self.renewed.get(&id).copied().unwrap_or_default());
            require!(
                limits.allows("session/expiry-proposed", renewed, ttl * 2, EXPIRY_RETRY),
                "session/expiry-proposed",
                [Host(limits.host), Subject::session(id)],
                "the leader {} has not ended session {id}, which has a TTL of {ttl:?} and was renewed at {renewed}",
                name(limits.host)
            );
        }
        Ok(())
    }
}

/// Returns the session that a request renews.
fn renewed_by(request: &Request) -> Option<SessionId> {
    if let Request::Session(session::Request::Renew { id }) = request { SessionId::parse(id) } else { None }
}

/// Returns whether a leader waits until this command is applied before it proposes another of its kind.
fn is_proposed_one_at_a_time(command: &Command) -> bool {
    match command {
        Command::EndLockDelays(_) => true,
        Command::Expiry(command) => matches!(**command, expiry::Command::Advance { .. }),
        _ => false,
    }
}

fn check_delays(world: &World, limits: &Limits) -> CheckOutcome {
    let model = &world.record.model;
    // The end of a delay is retried while the store writes a large change.
    let may_retry = world.plan.limits.as_ref().is_some_and(|limits| limits.large_change.is_some());
    for (key, delay) in model.delays_at(model.applied()) {
        let began = world.record.committed_at(delay.since);
        let length = delay.length + DELAY_RETRY * 3 * u32::from(may_retry);
        require!(
            limits.allows("lock/delay-end-proposed", began, length, DELAY_RETRY),
            "lock/delay-end-proposed",
            [Host(limits.host), Subject::key(key)],
            "the leader {} has not ended the lock delay of {key:?}, which began at {began} and lasts {:?}",
            name(limits.host),
            delay.length
        );
    }
    Ok(())
}

fn check_keys(world: &World, limits: &Limits) -> CheckOutcome {
    let model = &world.record.model;
    let written = |key: &Bytes| model.last_write(key).unwrap_or(Index(1));
    for key in model.latest().ttls.keys().filter(|key| model.latest().keys.contains_key(*key)) {
        let Some(left) = model.at(written(key)).time_left(key) else { continue };
        let began = world.record.committed_at(written(key));
        require!(
            // The leader waits 5 % longer than the TTL.
            limits.allows("expiry/proposed", began, left * 105 / 100, EXPIRY_RETRY),
            "expiry/proposed",
            [Host(limits.host), Subject::key(key)],
            "the leader {} has not deleted {key:?}, which had {left:?} left at {began}",
            name(limits.host)
        );
    }
    Ok(())
}

impl Checker for LeaderTimers {
    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some(raft) = world.agent(host).map(|agent| agent.raft()).filter(|raft| raft.is_leader()) else {
            return Ok(());
        };
        let now = world.now();
        let applied = raft.applied();
        if applied.term < self.serving.0 || raft.term_start_index().is_none_or(|start| applied.index < start) {
            return Ok(());
        }
        if applied.term > self.serving.0 {
            self.serving = (applied.term, now);
            self.blocked = now;
        }
        if raft.is_transferring() || self.failing.contains(&applied.term) {
            self.blocked = now;
        }
        let model = &world.record.model;
        let applied_before = std::mem::replace(&mut self.applied, applied.index);
        if now < self.next_search || applied != raft.log().last() || applied.index != model.applied() {
            return Ok(());
        }
        // The search waits for the next step, in which the leader proposes whatever became due in the meantime.
        let entries = model.steps(applied_before, applied.index);
        if entries.iter().filter_map(|entry| entry.command.as_ref()).any(is_proposed_one_at_a_time) {
            return Ok(());
        }
        self.next_search = now + INTERVAL;

        let until = |causes| world.host_disturbed_until(host, causes).unwrap_or_default();
        let restored = world.record.restored_at().unwrap_or_default();
        let limits = Limits {
            host,
            now,
            // A suspended leader serves its waiting renewals late.
            restarted: self.serving.1.max(restored).max(until(&[Cause::Suspended])),
            // A leader reserves disk space for its log, and needs time to notice that there is some again.
            blocked: self.blocked.max(until(&[Cause::FullDisk, Cause::SlowDisk]) + Duration::from_secs(3)),
        };
        self.check_sessions(world, &limits)?;
        check_delays(world, &limits)?;
        check_keys(world, &limits)
    }

    fn handle_message(&mut self, world: &mut World, _: usize, envelope: &Envelope) -> CheckOutcome {
        if let Body::ForwardReply { outcome: ForwardOutcome::Reply(Ok(Response::Renewed(session))), .. } =
            &envelope.body
        {
            self.note_renewal(session.id, world.now());
        }
        Ok(())
    }

    fn handle_notice(&mut self, world: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        let (Notice::Servers(event), Some(agent)) = (notice, world.agent(host)) else { return Ok(()) };
        match event {
            ServerEvent::CannotCommit { .. } => self.failing.insert(agent.raft_status().term),
            ServerEvent::CommitsAgain => self.failing.remove(&agent.raft_status().term),
            _ => return Ok(()),
        };
        self.blocked = world.now();
        Ok(())
    }

    /// Records the renewals that arrive late or twice.
    fn handle_inputs(&mut self, world: &mut World, _: usize, inputs: &[Input]) -> CheckOutcome {
        for input in inputs {
            if let Some(Envelope { body: Body::Forward(forward), .. }) = envelope_in(input)
                && let Some(id) = renewed_by(&forward.call.request)
            {
                self.note_renewal(id, world.now());
            }
        }
        Ok(())
    }

    fn handle_call(&mut self, _: &mut World, id: CallId, call: &OpenCall) -> CheckOutcome {
        self.open_renewals.extend(renewed_by(&call.call.request).map(|session| (id, session)));
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let Some(session) = renewed_by(&call.call.request) else { return Ok(()) };
        self.open_renewals.remove(&id);
        if !matches!(answer, Answer::Reply(Ok(_) | Err(Error::NoSuchSession(_)))) {
            self.note_renewal(session, world.now() + ABANDONED_RENEWAL);
        }
        Ok(())
    }
}
