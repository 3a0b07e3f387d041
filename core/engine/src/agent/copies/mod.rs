//! A client agent's copies of the services, checks, keys and prefixes that its clients read. The servers send only the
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
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use subscription::Subscription;
pub(super) use subscription::{Lookup, Outcome};

use super::context::Context;
use crate::api::changes::{self, Subject};
use crate::api::refined::Refinement;
use crate::api::{Call, Error, Reply, Request, Response, acl, catalog, health, kv};
use crate::case::without_case;
use crate::id::Ticket;
use crate::state::store::LONG_QUERY;
use crate::time::{Deadlines, Duration, Instant};

/// The maximum estimated memory of all copies of listings.
const MAX_BYTES: usize = 64 << 20;

/// The maximum estimated memory of all copies of single keys.
const MAX_KEY_BYTES: usize = 32 << 20;

/// The size from which the copy of a key also answers reads that do not block. Such a read interrupts the copy's watch,
/// which costs more than the transfer of a smaller value.
const LARGE_KEY_BYTES: usize = 16 << 10;

/// The memory of all copies up to which repeated reads create another one. The rest is reserved for blocking queries.
const BYTES_FOR_REPEATED_READS: usize = MAX_BYTES / 4 * 3;

/// The memory of all copies up to which the first read of a whole service or state is kept as a copy.
const BYTES_FOR_FIRST_READS: usize = MAX_BYTES / 4;

/// The number of rows that forwarded reads of a subject must have transferred before the next read creates a copy.
const REPAYING_ROWS: usize = 256;

/// The maximum number of slots in each [`Pool`].
const MAX_SLOTS: usize = 4096;

/// The maximum total size of a copy's datacenter name, token and subject.
const MAX_NAME_BYTES: usize = 1024;

/// How long an unused copy or candidate is kept. It causes no traffic meanwhile.
const KEPT_FOR: Duration = Duration::from_secs(120);

/// How long calls are forwarded instead after the servers have refused a copy, and after it has turned out too large.
const REFUSED_FOR: Duration = Duration::from_secs(10);
const TOO_LARGE_FOR: Duration = Duration::from_secs(600);

/// A class of copies with its own limits. A copy never takes room from the other class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pool {
    /// Services, checks and key prefixes.
    Listings,
    Keys,
}

/// The number of slots in a [`Pool`], and the estimated memory of their rows.
#[derive(Debug, Default)]
struct Usage {
    slots: usize,
    bytes: usize,
}

/// The properties in which the calls of one copy agree. The consistency mode is among them, so that a stale read never
/// waits for a read that needs the leader.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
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
            Request::Kv(kv::Request::Get { key, .. }) => (Subject::Key(kv::Key::copy_from_slice(key)), key.len()),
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

    const fn pool(&self) -> Pool {
        if matches!(self.subject, Subject::Key(_)) { Pool::Keys } else { Pool::Listings }
    }

    fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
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
            // Recreating the copy of a key costs only as much as one forwarded read.
            _ if self.identity.pool() == Pool::Keys => Priority::Read,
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
    /// The [`key_digest`] of the forwarded watches that the copy can take over.
    pub(super) key_digest: Option<u64>,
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
    listings: Usage,
    keys: Usage,
}

/// Returns whether a copy can answer a request. Copies have no coordinates for sorting by distance, and a copy of checks
/// has no nodes.
pub(super) fn can_answer(request: &Request) -> bool {
    match request {
        Request::Health(health::Request::Service { filter, .. })
        | Request::Catalog(catalog::Request::Service { filter, .. }) => filter.near.is_none(),
        Request::Health(health::Request::State { filter, .. }) => filter.near.is_none() && filter.node_meta.is_empty(),
        Request::Kv(kv::Request::List { .. } | kv::Request::Get { .. }) => true,
        _ => false,
    }
}

const fn reads_one_key(call: &Call) -> bool {
    matches!(call.request, Request::Kv(kv::Request::Get { .. }))
}

/// Returns a hash in which all reads agree that could share the copy of a key. Returns `None` for other calls.
pub(super) fn key_digest(cx: &Context, call: &Call) -> Option<u64> {
    if reads_one_key(call) { Identity::from_call(cx, call).as_ref().map(Identity::digest) } else { None }
}

impl Copies {
    /// Returns whether a new call that a copy [can answer](can_answer) is worth a lookup.
    pub(super) fn may_serve(&self, cx: &Context, call: &Call) -> bool {
        if !reads_one_key(call) || call.request.is_blocking() {
            return true;
        }

        // Most agents have no large key, and their plain reads need not build an identity.
        let slot = || self.slots.get(self.ids.get(&Identity::from_call(cx, call)?)?);
        self.keys.bytes >= LARGE_KEY_BYTES && slot().is_some_and(|slot| slot.bytes() >= LARGE_KEY_BYTES)
    }

    const fn usage(&mut self, pool: Pool) -> &mut Usage {
        match pool {
            Pool::Listings => &mut self.listings,
            Pool::Keys => &mut self.keys,
        }
    }

    /// Decides the next step of a call that a copy [can answer](can_answer).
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
            || is_repeated && self.listings.bytes < BYTES_FOR_REPEATED_READS
            || is_whole_subject && self.listings.bytes < BYTES_FOR_FIRST_READS;
        let is_lone_watch = identity.pool() == Pool::Keys && !lookup.has_equal_watch;
        if !repays || is_lone_watch {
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
        let pool = identity.pool();
        if self.usage(pool).slots >= MAX_SLOTS && !self.evict_for(now, priority, |slot| slot.identity.pool() == pool) {
            return None;
        }

        self.usage(pool).slots += 1;
        self.last_id += 1;
        self.ids.insert(identity.clone(), self.last_id);
        let slot = Slot { identity, state: State::Candidate { rows: 0 }, watched_until: Instant::ZERO };
        self.slots.insert(self.last_id, slot);
        Some(self.last_id)
    }

    /// Records that a server has answered a call that a copy [can answer](can_answer), with this many rows.
    pub(super) fn note_forwarded(&mut self, cx: &Context, call: &Call, count: usize) {
        // Only equal watches create the copy of a key.
        if count == 0 || reads_one_key(call) {
            return;
        }

        let Some(identity) = Identity::from_call(cx, call) else { return };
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
        let Some(Slot { identity, state: State::Copied(subscription), .. }) = self.slots.get_mut(&id) else {
            return Woken::default();
        };
        let pool = identity.pool();
        self.touched.insert(id);

        let read = match reply {
            Ok(Response::Changes(read)) => read,
            Err(Error::AnswerTooLarge { .. }) => return self.suspend(id, State::TooLarge, cx.now + TOO_LARGE_FOR),
            Err(error) if !is_refusal(&error) => {
                let calls = subscription.handle_failure(cx.now, cx.config.limits.leader_wait, &error);
                return Woken { calls, ..Woken::default() };
            }
            // Each call gets its own verdict, because the refusal may be older than the call.
            _ => return self.suspend(id, State::Refused, cx.now + REFUSED_FOR),
        };

        let old_bytes = subscription.contents.bytes;
        let calls = subscription.handle_batch(read.meta, *read.value);
        let new_bytes = subscription.contents.bytes;
        let key_digest = (pool == Pool::Keys).then(|| identity.digest());
        let are_long =
            subscription.contents.len() >= cx.config.limits.offload_rows.unwrap_or(LONG_QUERY).min(LONG_QUERY);

        self.usage(pool).bytes -= old_bytes;
        self.usage(pool).bytes += new_bytes;
        let (limit, priority) = match pool {
            Pool::Listings => (MAX_BYTES, self.slots[&id].priority(cx.now)),
            Pool::Keys => (MAX_KEY_BYTES, Priority::Watched),
        };
        while self.usage(pool).bytes > limit {
            if !self.evict_for(cx.now, priority, |slot| slot.identity.pool() == pool && slot.bytes() > 0) {
                return self.suspend(id, State::TooLarge, cx.now + TOO_LARGE_FOR);
            }
        }
        Woken { calls, are_long, key_digest }
    }

    /// Drops a copy that has no open read. Its calls are forwarded, and so are new ones until the given time.
    fn suspend(&mut self, id: u64, state: State, until: Instant) -> Woken {
        let old = self.slots.get_mut(&id).map(|slot| std::mem::replace(&mut slot.state, state));
        let Some(State::Copied(subscription)) = old else { return Woken::default() };
        let pool = self.slots[&id].identity.pool();
        self.usage(pool).bytes -= subscription.contents.bytes;
        self.expiry.set(id, until);
        for ticket in subscription.calls() {
            self.by_call.remove(&ticket);
        }
        Woken { calls: subscription.calls().collect(), ..Woken::default() }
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

        let usage = self.usage(slot.identity.pool());
        usage.slots -= 1;
        usage.bytes -= slot.bytes();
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

    /// Panics unless each copy that has shrunk or ended has returned its memory and its slot.
    pub(super) fn assert_invariants(&self) {
        for (pool, usage) in [(Pool::Listings, &self.listings), (Pool::Keys, &self.keys)] {
            let slots = || self.slots.values().filter(|slot| slot.identity.pool() == pool);
            let expected = (slots().count(), slots().map(Slot::bytes).sum());
            assert_eq!((usage.slots, usage.bytes), expected, "the usage of {pool:?} differs from its copies");
        }
    }
}

/// Returns whether the servers reject the token, or have not activated the floor yet.
const fn is_refusal(error: &Error) -> bool {
    error.is_permission_denied() || matches!(error, Error::UnknownToken | Error::RootToken | Error::NotYet { .. })
}
