//! A client agent's copies of the services, checks and key prefixes that its clients read. The servers send only the
//! changes to each copy, however many calls use it. `docs/internals/request-path.md` explains the design.
//!
//! | file | subject |
//! |---|---|
//! | `mod.rs` | which calls share a copy, and when it is created and dropped |
//! | `subscription.rs` | when a call may be answered, and which read the agent sends |
//! | `contents.rs` | the rows, and the evaluation of queries |
//!
//! This module makes no access decisions. A copy belongs to one token, and a server authorizes and filters each read.

mod contents;
mod subscription;

use std::collections::{BTreeMap, BTreeSet};

use subscription::Subscription;
pub(super) use subscription::{Lookup, Outcome};

use super::context::Context;
use crate::api::changes::{self, Subject};
use crate::api::refined::Refinement;
use crate::api::{Call, Error, Reply, Request, Response, acl, catalog, health, kv};
use crate::id::Ticket;
use crate::protocol::Protocol;
use crate::rules::acl::without_case;
use crate::state::store::LONG_QUERY;
use crate::time::{Deadlines, Duration, Instant};

/// The maximum estimated memory of all copied rows.
const MAX_BYTES: usize = 64 << 20;

/// The memory of all copies up to which repeated reads create another one. The rest is reserved for blocking queries.
const BYTES_FOR_REPEATED_READS: usize = MAX_BYTES / 4 * 3;

/// The memory of all copies up to which the first read of a whole service or state is kept as a copy.
const BYTES_FOR_FIRST_READS: usize = MAX_BYTES / 4;

/// The number of rows that forwarded reads of a subject must have transferred before the next read creates a copy.
const REPAYING_ROWS: usize = 256;

/// The maximum number of slots.
const MAX_SLOTS: usize = 4096;

/// The maximum total size of a copy's datacenter name, token and subject.
const MAX_NAME_BYTES: usize = 1024;

/// How long an unused copy or candidate is kept. It causes no traffic meanwhile.
const KEPT_FOR: Duration = Duration::from_secs(120);

/// How long calls are forwarded instead after the servers have refused a copy, and after it has turned out too large.
const REFUSED_FOR: Duration = Duration::from_secs(10);
const TOO_LARGE_FOR: Duration = Duration::from_secs(600);

/// The properties in which the calls of one copy agree. The consistency mode is among them, so that a stale read never
/// waits for a read that needs the leader.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Identity {
    subject: Subject,
    datacenter: Option<String>,
    token: String,
    consistency: u8,
}

impl Identity {
    /// Returns the identity of the copy that could answer a call, or `None` if its names are too long.
    fn from_call(cx: &Context, call: &Call) -> Option<Self> {
        let (subject, length) = match &call.request {
            Request::Health(health::Request::Service { name, .. })
            | Request::Catalog(catalog::Request::Service { name, .. }) => {
                (Subject::Service(without_case(name).into_owned()), name.len())
            }
            Request::Health(health::Request::State { state, .. }) => (Subject::State(state.clone()), state.len()),
            Request::Kv(kv::Request::List { prefix, .. }) => {
                (Subject::Prefix(kv::Key::copy_from_slice(prefix)), prefix.len())
            }
            _ => return None,
        };
        let consistency = call.request.read_options()?.consistency as u8;
        let datacenter = call.datacenter.clone().filter(|name| *name != cx.config.datacenter);
        // An internal call without a token would get the agent's own token.
        let token = call.token.as_deref().filter(|token| !token.is_empty()).unwrap_or(acl::ANONYMOUS).to_owned();

        let size = length + token.len() + datacenter.as_ref().map_or(0, String::len);
        (size <= MAX_NAME_BYTES).then_some(Self { subject, datacenter, token, consistency })
    }
}

/// What the agent knows about one identity. Calls are forwarded in every state except `Copied`.
#[derive(Debug)]
enum State {
    /// Forwarded reads have transferred this many rows.
    Candidate {
        rows: usize,
    },
    Copied(Box<Subscription>),
    /// The servers have refused the copy.
    Refused,
    /// The copy did not fit.
    TooLarge,
}

/// The value of a slot. A slot is evicted only for one of a higher priority, so copies never evict each other in turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    /// The slot has no rows. Recreating it costs nothing, so any other slot may evict it.
    Empty,
    Read,
    Watched,
}

#[derive(Debug)]
struct Slot {
    identity: Identity,
    state: State,
    /// The time until which the slot counts as watched by a blocking query.
    watched_until: Instant,
}

impl Slot {
    fn subscription_mut(&mut self) -> Option<&mut Subscription> {
        if let State::Copied(subscription) = &mut self.state { Some(subscription) } else { None }
    }

    fn bytes(&self) -> usize {
        if let State::Copied(subscription) = &self.state { subscription.contents.bytes } else { 0 }
    }

    fn priority(&self, now: Instant) -> Priority {
        match self.state {
            // Without this slot, the next call would transfer the copy again.
            State::TooLarge => Priority::Watched,
            _ if self.bytes() == 0 => Priority::Empty,
            _ if now < self.watched_until => Priority::Watched,
            _ => Priority::Read,
        }
    }
}

/// The calls that a reply has woken.
#[derive(Debug, Default)]
pub(super) struct Woken {
    pub(super) calls: BTreeSet<Ticket>,
    /// Whether the copy is so large that other work should run between the calls.
    pub(super) are_long: bool,
}

/// All copies of an agent. A slot is in `expiry` only if it has no calls and no open read.
#[derive(Debug, Default)]
pub(super) struct Copies {
    ids: BTreeMap<Identity, u64>,
    slots: BTreeMap<u64, Slot>,
    last_id: u64,
    by_call: BTreeMap<Ticket, u64>,
    /// The copies whose read may have to change.
    touched: BTreeSet<u64>,
    expiry: Deadlines<u64>,
    bytes: usize,
}

/// Returns the oldest protocol in which a copy can answer a request, or `None` if no copy can. Copies have no
/// coordinates for sorting by distance, and a copy of checks has no nodes.
pub(super) fn needed_protocol(request: &Request) -> Option<Protocol> {
    match request {
        Request::Health(health::Request::Service { filter, .. })
        | Request::Catalog(catalog::Request::Service { filter, .. }) => filter.near.is_none().then_some(Protocol::V11),
        Request::Health(health::Request::State { filter, .. }) => {
            (filter.near.is_none() && filter.node_meta.is_empty()).then_some(Protocol::V12)
        }
        Request::Kv(kv::Request::List { .. }) => Some(Protocol::V11),
        _ => None,
    }
}

impl Copies {
    /// Decides the next step of a call that has a [`needed_protocol`].
    pub(super) fn look_up(&mut self, cx: &Context, lookup: Lookup<'_>) -> Outcome {
        let id = self.by_call.get(&lookup.ticket).copied().or_else(|| self.find_or_create(cx, lookup));
        let Some((id, slot)) = id.and_then(|id| Some((id, self.slots.get_mut(&id)?))) else { return Outcome::Forward };
        if let Some(until) = lookup.until {
            slot.watched_until = slot.watched_until.max(until + KEPT_FOR);
        }
        let Some(subscription) = slot.subscription_mut() else { return Outcome::Forward };

        let outcome = subscription.look_up(cx.now, lookup);
        self.by_call.insert(lookup.ticket, id);
        self.touched.insert(id);
        self.expiry.clear(&id);
        if !matches!(outcome, Outcome::Wait(_)) {
            self.remove_call(lookup.ticket);
        }
        outcome
    }

    /// Returns the slot for a new call, and creates the copy if it is likely to repay its transfer.
    fn find_or_create(&mut self, cx: &Context, lookup: Lookup<'_>) -> Option<u64> {
        let identity = Identity::from_call(cx, lookup.call)?;
        let known = self.ids.get(&identity).copied();
        let forwarded_rows = match known.map(|id| &self.slots[&id].state) {
            None => 0,
            Some(State::Candidate { rows }) => *rows,
            Some(_) => return known,
        };

        let is_filtered = lookup.call.request.selects_rows() || lookup.refinement.is_some_and(Refinement::has_filter);
        // Forwarding such a read would transfer just as much.
        let is_whole_subject = matches!(identity.subject, Subject::Service(_) | Subject::State(_)) && !is_filtered;
        let is_repeated = forwarded_rows >= REPAYING_ROWS;
        let priority = if lookup.until.is_some() { Priority::Watched } else { Priority::Read };
        let repays = priority == Priority::Watched
            || is_repeated && self.bytes < BYTES_FOR_REPEATED_READS
            || is_whole_subject && self.bytes < BYTES_FOR_FIRST_READS;
        if !repays {
            return None;
        }

        let consistency = lookup.call.request.read_options()?.consistency;
        let request = changes::Request::new(identity.subject.selection()?, None, consistency).into();
        let read = Call { datacenter: identity.datacenter.clone(), token: Some(identity.token.clone()), request };
        let id = known.or_else(|| self.add_slot(cx.now, identity, priority))?;
        self.slots.get_mut(&id)?.state = State::Copied(Box::new(Subscription::new(read)));
        Some(id)
    }

    /// Adds a candidate, and returns its ID. Returns `None` if no slot can be freed for this priority.
    fn add_slot(&mut self, now: Instant, identity: Identity, priority: Priority) -> Option<u64> {
        if self.slots.len() >= MAX_SLOTS && !self.evict_for(now, priority, |_| true) {
            return None;
        }
        self.last_id += 1;
        self.ids.insert(identity.clone(), self.last_id);
        let slot = Slot { identity, state: State::Candidate { rows: 0 }, watched_until: Instant::ZERO };
        self.slots.insert(self.last_id, slot);
        Some(self.last_id)
    }

    /// Records that a server has answered a call that has a [`needed_protocol`], with this many rows.
    pub(super) fn note_forwarded(&mut self, cx: &Context, call: &Call, count: usize) {
        let Some(identity) = Identity::from_call(cx, call).filter(|_| count > 0) else { return };
        let known = self.ids.get(&identity).copied();
        let Some(id) = known.or_else(|| self.add_slot(cx.now, identity, Priority::Empty)) else { return };
        if let Some(Slot { state: State::Candidate { rows }, .. }) = self.slots.get_mut(&id) {
            *rows = rows.saturating_add(count);
            self.expiry.set(id, cx.now + KEPT_FOR);
        }
    }

    /// Returns whether a call waits for a copy.
    pub(super) fn has_call(&self, ticket: Ticket) -> bool {
        self.by_call.contains_key(&ticket)
    }

    /// Forgets a call that has ended.
    pub(super) fn remove_call(&mut self, ticket: Ticket) {
        let Some(id) = self.by_call.remove(&ticket) else { return };
        if let Some(subscription) = self.slots.get_mut(&id).and_then(Slot::subscription_mut) {
            subscription.remove(ticket);
            self.touched.insert(id);
        }
    }

    /// Handles the reply to the read of the copy `id`. The woken calls must repeat their lookups.
    pub(super) fn handle_reply(&mut self, cx: &Context, id: u64, reply: Reply) -> Woken {
        let Some(subscription) = self.slots.get_mut(&id).and_then(Slot::subscription_mut) else {
            return Woken::default();
        };
        self.touched.insert(id);
        let read = match reply {
            Ok(Response::Changes(read)) => read,
            Err(Error::AnswerTooLarge { .. }) => return self.suspend(id, State::TooLarge, cx.now + TOO_LARGE_FOR),
            Err(error) if !is_refusal(&error) => {
                let calls = subscription.handle_failure(cx.now, cx.config.limits.leader_wait, &error);
                return Woken { calls, are_long: false };
            }
            // Each call gets its own verdict, because the refusal may be older than the call.
            _ => return self.suspend(id, State::Refused, cx.now + REFUSED_FOR),
        };
        self.bytes -= subscription.contents.bytes;
        let calls = subscription.handle_batch(read.meta, *read.value);
        self.bytes += subscription.contents.bytes;
        let are_long =
            subscription.contents.len() >= cx.config.limits.offload_rows.unwrap_or(LONG_QUERY).min(LONG_QUERY);

        let priority = self.slots[&id].priority(cx.now);
        while self.bytes > MAX_BYTES {
            if !self.evict_for(cx.now, priority, |slot| slot.bytes() > 0) {
                return self.suspend(id, State::TooLarge, cx.now + TOO_LARGE_FOR);
            }
        }
        Woken { calls, are_long }
    }

    /// Drops a copy that has no open read. Its calls are forwarded, and so are new ones until the given time.
    fn suspend(&mut self, id: u64, state: State, until: Instant) -> Woken {
        let old = self.slots.get_mut(&id).map(|slot| std::mem::replace(&mut slot.state, state));
        let Some(State::Copied(subscription)) = old else { return Woken::default() };
        self.bytes -= subscription.contents.bytes;
        self.expiry.set(id, until);
        for ticket in subscription.calls() {
            self.by_call.remove(&ticket);
        }
        Woken { calls: subscription.calls().collect(), are_long: false }
    }

    /// Removes the least valuable unused slot that `helps` and that must yield to `priority`. Returns whether there was
    /// one.
    fn evict_for(&mut self, now: Instant, priority: Priority, helps: impl Fn(&Slot) -> bool) -> bool {
        let helpful = self.slots.iter().filter(|(_, slot)| helps(slot)).map(|(id, slot)| (slot.priority(now), *id));
        let yielding = helpful.filter(|(other, _)| *other == Priority::Empty || *other < priority);
        let unused = yielding.filter_map(|(other, id)| Some((other, self.expiry.get(&id)?, id)));
        let Some((_, _, id)) = unused.min() else { return false };
        self.remove(id);
        true
    }

    fn remove(&mut self, id: u64) {
        let Some(slot) = self.slots.remove(&id) else { return };
        self.expiry.clear(&id);
        self.ids.remove(&slot.identity);
        self.bytes -= slot.bytes();
    }

    /// Sends the reads that the calls of this batch need, and drops the copies that have expired.
    pub(super) fn poll(&mut self, cx: &mut Context) {
        while let Some(id) = self.touched.pop_first() {
            let Some(slot) = self.slots.get_mut(&id) else { continue };
            let is_worth_keeping = slot.bytes() > 0 || cx.now < slot.watched_until;
            let Some(subscription) = slot.subscription_mut() else { continue };
            subscription.poll(cx, id);
            if subscription.is_idle() {
                self.expiry.set(id, if is_worth_keeping { cx.now + KEPT_FOR } else { cx.now });
            }
        }
        while let Some(id) = self.expiry.pop_due(cx.now) {
            self.remove(id);
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.expiry.next()
    }
}

/// Returns whether the servers reject the token, or are too old for copies.
const fn is_refusal(error: &Error) -> bool {
    error.is_permission_denied() || matches!(error, Error::UnknownToken | Error::RootToken | Error::NotYet { .. })
}
