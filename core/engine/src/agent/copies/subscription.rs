//! One copy with the calls that wait for it, and with its single open read at the servers.
//!
//! The reads are numbered. A read *covers* the calls that arrived before it was sent, and a call is answered only after
//! a covering read has returned. The answer is therefore as current, and as freshly authorized, as a forwarded call's.

use std::collections::{BTreeMap, BTreeSet};

use super::contents::{Contents, Seen, Wake};
use crate::agent::action::{Action, InternalCall};
use crate::agent::context::Context;
use crate::api::changes::{Batch, Purpose};
use crate::api::refined::Refinement;
use crate::api::{Call, Error, ReadMeta, Reply, Request};
use crate::id::{Index, Ticket};
use crate::time::{Duration, Instant};

/// A call that a copy may be able to answer.
#[derive(Clone, Copy, Debug)]
pub(in crate::agent) struct Lookup<'a> {
    pub(in crate::agent) ticket: Ticket,
    pub(in crate::agent) call: &'a Call,
    pub(in crate::agent) refinement: Option<&'a Refinement>,
    /// The deadline of a blocking query.
    pub(in crate::agent) until: Option<Instant>,
    /// Whether the call watches a single key, and the agent has forwarded an equal watch.
    pub(in crate::agent) has_equal_watch: bool,
}

/// The next step of a call.
#[derive(Debug)]
pub(in crate::agent) enum Outcome {
    /// The reply, with the accessor of the token that the server has checked.
    Reply(Reply, Option<uuid::Uuid>),
    /// The lookup must be repeated when the call is woken, or at this time.
    Wait(Option<Instant>),
    /// A server must answer the call.
    Forward,
    /// A server must answer the call without blocking.
    ForwardAtOnce,
}

#[derive(Debug)]
struct Waiter {
    /// The number of the last read that does not cover the call, and the time at which that was determined.
    after: u64,
    since: Instant,
    /// Whether the wait time has not elapsed yet.
    may_block: bool,
    /// The client's result, once the call has blocked.
    seen: Option<Seen>,
    /// The error of the last read, and the time at which the call fails with it.
    failure: Option<(Error, Instant)>,
}

/// The kind of an open read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reading {
    /// The read waits for a change.
    Watch,
    /// The read returns at once.
    Confirmation(Purpose),
}

/// A copy and its calls. A call is in `due` if it needs a covering read, in `blocked` if it needs a change, and in neither
/// if it has been woken.
#[derive(Debug)]
pub(super) struct Subscription {
    /// The read of changes, without a position.
    call: Call,
    pub(super) contents: Contents,
    /// The [version](Contents::version) that the blocked calls know.
    version: (Index, Index, u64),
    reading: Option<Reading>,
    /// The numbers of the last read that was sent, and of the last one that left the copy complete.
    sent: u64,
    confirmed: u64,
    waiters: BTreeMap<Ticket, Waiter>,
    due: BTreeSet<Ticket>,
    blocked: BTreeSet<Ticket>,
    /// The latest deadline that a blocked call has had.
    needed_until: Instant,
}

impl Subscription {
    pub(super) fn new(call: Call) -> Self {
        let (contents, version, waiters, due, blocked) = Default::default();
        Self {
            call,
            contents,
            version,
            reading: None,
            sent: 0,
            confirmed: 0,
            waiters,
            due,
            blocked,
            needed_until: Instant::ZERO,
        }
    }

    pub(super) fn calls(&self) -> impl Iterator<Item = Ticket> {
        self.waiters.keys().copied()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiters.is_empty() && self.reading.is_none()
    }

    pub(super) fn remove(&mut self, ticket: Ticket) {
        self.waiters.remove(&ticket);
        self.due.remove(&ticket);
        self.blocked.remove(&ticket);
    }

    /// Decides the next step of a new or woken call.
    pub(super) fn look_up(&mut self, now: Instant, lookup: Lookup<'_>) -> Outcome {
        let Lookup { ticket, call, refinement, until, .. } = lookup;
        let may_block = until.is_some_and(|until| now < until);
        let fresh = Waiter { after: self.sent, since: now, may_block, seen: None, failure: None };
        let waiter = self.waiters.entry(ticket).or_insert(fresh);
        if std::mem::replace(&mut waiter.may_block, may_block) && !may_block {
            // The consistency mode and the permissions apply again when a query times out.
            waiter.after = self.sent;
            waiter.since = now;
        }
        self.blocked.remove(&ticket);
        self.due.insert(ticket);
        match &waiter.failure {
            Some((error, at)) if *at <= now => return Outcome::Reply(Err(error.clone()), None),
            Some((_, at)) => return Outcome::Wait(Some(*at)),
            None => {}
        }
        let is_covered = self.confirmed > waiter.after;
        let known = call.request.read_options().map_or(Index(0), |read| read.index);
        // A copy that is older than the client's index cannot tell which result the client has.
        if self.contents.index().is_none_or(|index| index < known && !is_covered) {
            return Outcome::Wait(None);
        }
        let wake = may_block.then(|| self.contents.wake(&call.request, refinement, known, &mut waiter.seen));
        if wake == Some(None) {
            self.due.remove(&ticket);
            self.blocked.insert(ticket);
            self.needed_until = self.needed_until.max(until.unwrap_or(now));
            return Outcome::Wait(until);
        }
        if !is_covered {
            return Outcome::Wait(None);
        }
        match self.contents.answer(&call.request) {
            Some(response) => Outcome::Reply(Ok(response), self.contents.summary.accessor),
            None if wake == Some(Some(Wake::Permissions)) => Outcome::ForwardAtOnce,
            None => Outcome::Forward,
        }
    }

    /// Starts, replaces or cancels the read, as the calls require.
    pub(super) fn poll(&mut self, cx: &mut Context, id: u64) {
        let must_confirm = !self.due.is_empty() || !self.waiters.is_empty() && self.contents.index().is_none();
        if self.reading == Some(Reading::Watch) && (must_confirm || self.waiters.is_empty()) {
            cx.act(Action::Cancel(InternalCall::Copy(id)));
            self.reading = None;
        }
        // A woken call may need a confirmation, which would replace a new watch at once.
        let must_watch = !self.blocked.is_empty() && self.blocked.len() == self.waiters.len();
        if self.reading.is_some() || !must_confirm && !must_watch {
            return;
        }
        let mut call = self.call.clone();
        let Request::Changes(request) = &mut call.request else { return };
        let position = self.contents.position.clone();
        let is_admitted = position.as_ref().is_some_and(|at| at.partial.is_some())
            || self.due.iter().all(|ticket| self.waiters[ticket].seen.is_some());
        request.purpose = if is_admitted { Purpose::AdmittedCopy } else { Purpose::Copy };
        request.read.index = Index(u64::from(!must_confirm));
        // The server holds the read for this long if the agent crashes, or if its cancellation is lost.
        request.read.wait = Some(self.needed_until.since(cx.now) + Duration::from_secs(1));
        request.position = position;
        self.reading = Some(if must_confirm { Reading::Confirmation(request.purpose) } else { Reading::Watch });
        self.sent += 1;
        cx.act(Action::Call(InternalCall::Copy(id), call));
    }

    /// Applies the result of the open read, and returns the calls to wake.
    pub(super) fn handle_batch(&mut self, meta: ReadMeta, batch: Batch) -> BTreeSet<Ticket> {
        self.reading = None;
        self.contents.apply(meta, batch);
        let mut woken = std::mem::take(&mut self.due);
        for ticket in &woken {
            self.waiters.entry(*ticket).and_modify(|waiter| waiter.failure = None);
        }
        if self.contents.index().is_some() {
            self.confirmed = self.sent;
            if std::mem::replace(&mut self.version, self.contents.version()) != self.version {
                woken.append(&mut self.blocked);
            }
        }
        woken
    }

    /// Handles the failure of the open read, and returns the calls to wake. A call that the read does not cover waits
    /// for the next read, but no longer than `max_wait` in total.
    pub(super) fn handle_failure(&mut self, now: Instant, max_wait: Duration, error: &Error) -> BTreeSet<Ticket> {
        let was_admission = self.reading.take() == Some(Reading::Confirmation(Purpose::Copy)) && error.is_rate_limit();
        let mut woken = std::mem::take(&mut self.due);
        if !was_admission {
            woken.append(&mut self.blocked);
        }
        for ticket in &woken {
            if let Some(waiter) = self.waiters.get_mut(ticket).filter(|waiter| !was_admission || waiter.seen.is_none())
            {
                let at = if self.sent > waiter.after { now } else { waiter.since + max_wait };
                waiter.failure = Some((error.clone(), at));
            }
        }
        woken
    }
}
