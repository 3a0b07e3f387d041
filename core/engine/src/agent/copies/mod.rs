//! A client agent's copies of the services and key prefixes that its clients read. The servers send only the changes to
//! each copy, however many calls use it. `docs/internals/request-path.md` explains the design.
//!
//! | file | subject |
//! |---|---|
//! | `mod.rs` | which calls share a copy, and how long it is kept |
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
use crate::rules::acl::without_case;
use crate::state::store::LONG_QUERY;
use crate::time::{Deadlines, Duration, Instant};

/// The maximum estimated memory of all copied rows.
const MAX_BYTES: usize = 64 << 20;

/// The maximum number of copies.
const MAX_COPIES: usize = 4096;

/// The maximum total size of a copy's datacenter name, token and subject.
const MAX_NAME_BYTES: usize = 1024;

/// How long an unused copy is kept. It causes no traffic meanwhile.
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

#[derive(Debug)]
struct Slot {
    identity: Identity,
    /// The copy, or `None` while calls must be forwarded instead.
    subscription: Option<Subscription>,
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

/// Returns whether a copy can answer a request. Sorting by distance needs the coordinates of all nodes.
pub(super) fn can_answer(request: &Request) -> bool {
    match request {
        Request::Health(health::Request::Service { filter, .. })
        | Request::Catalog(catalog::Request::Service { filter, .. }) => filter.near.is_none(),
        request => matches!(request, Request::Kv(kv::Request::List { .. })),
    }
}

impl Copies {
    /// Decides the next step of a call for which [`can_answer`] holds.
    pub(super) fn look_up(&mut self, cx: &Context, lookup: Lookup<'_>) -> Outcome {
        let id = self.by_call.get(&lookup.ticket).copied().or_else(|| self.find_or_create(cx, lookup));
        let Some((id, subscription)) = id.and_then(|id| Some((id, self.slots.get_mut(&id)?.subscription.as_mut()?)))
        else {
            return Outcome::Forward;
        };
        let outcome = subscription.look_up(cx.now, lookup);
        self.by_call.insert(lookup.ticket, id);
        self.touched.insert(id);
        self.expiry.clear(&id);
        if !matches!(outcome, Outcome::Wait(_)) {
            self.remove_call(lookup.ticket);
        }
        outcome
    }

    /// Returns the copy for a new call. A single listing of keys or a single filtered read creates none, because the copy
    /// could be far larger than the result, or never be used again.
    fn find_or_create(&mut self, cx: &Context, Lookup { call, refinement, until, .. }: Lookup<'_>) -> Option<u64> {
        let (subject, length, is_worthwhile) = match &call.request {
            Request::Health(health::Request::Service { name, filter, .. })
            | Request::Catalog(catalog::Request::Service { name, filter, .. }) => {
                let is_filtered = !filter.node_meta.is_empty() || refinement.is_some_and(Refinement::has_filter);
                (Subject::Service(without_case(name).into_owned()), name.len(), !is_filtered)
            }
            Request::Kv(kv::Request::List { prefix, .. }) => {
                (Subject::Prefix(kv::Key::copy_from_slice(prefix)), prefix.len(), false)
            }
            _ => return None,
        };
        let consistency = call.request.read_options()?.consistency;
        let datacenter = call.datacenter.clone().filter(|name| *name != cx.config.datacenter);
        // An internal call without a token would get the agent's own token.
        let token = call.token.as_deref().filter(|token| !token.is_empty()).unwrap_or(acl::ANONYMOUS).to_owned();
        if length + token.len() + datacenter.as_ref().map_or(0, String::len) > MAX_NAME_BYTES {
            return None;
        }
        let identity = Identity { subject, datacenter, token, consistency: consistency as u8 };
        if let Some(id) = self.ids.get(&identity) {
            return Some(*id);
        }
        if !is_worthwhile && until.is_none() || self.slots.len() >= MAX_COPIES && !self.expire_one(Instant::NEVER) {
            return None;
        }
        let request = changes::Request::new(identity.subject.selection()?, None, consistency).into();
        let read = Call { datacenter: identity.datacenter.clone(), token: Some(identity.token.clone()), request };
        self.last_id += 1;
        self.ids.insert(identity.clone(), self.last_id);
        self.slots.insert(self.last_id, Slot { identity, subscription: Some(Subscription::new(read)) });
        Some(self.last_id)
    }

    /// Returns whether a call waits for a copy.
    pub(super) fn has_call(&self, ticket: Ticket) -> bool {
        self.by_call.contains_key(&ticket)
    }

    /// Forgets a call that has ended.
    pub(super) fn remove_call(&mut self, ticket: Ticket) {
        let Some(id) = self.by_call.remove(&ticket) else { return };
        if let Some(Slot { subscription: Some(subscription), .. }) = self.slots.get_mut(&id) {
            subscription.remove(ticket);
            self.touched.insert(id);
        }
    }

    /// Handles the reply to the read of the copy `id`. The woken calls must repeat their lookups.
    pub(super) fn handle_reply(&mut self, cx: &Context, id: u64, reply: Reply) -> Woken {
        let Some(Slot { subscription: Some(subscription), .. }) = self.slots.get_mut(&id) else {
            return Woken::default();
        };
        self.touched.insert(id);
        let read = match reply {
            Ok(Response::Changes(read)) => read,
            Err(Error::AnswerTooLarge { .. }) => return self.suspend(id, cx.now + TOO_LARGE_FOR),
            Err(error) if !is_refusal(&error) => {
                let calls = subscription.handle_failure(cx.now, cx.config.limits.leader_wait, &error);
                return Woken { calls, are_long: false };
            }
            // Each call gets its own verdict, because the refusal may be older than the call.
            _ => return self.suspend(id, cx.now + REFUSED_FOR),
        };
        self.bytes -= subscription.contents.bytes;
        let calls = subscription.handle_batch(read.meta, *read.value);
        self.bytes += subscription.contents.bytes;
        let are_long =
            subscription.contents.len() >= cx.config.limits.offload_rows.unwrap_or(LONG_QUERY).min(LONG_QUERY);
        while self.bytes > MAX_BYTES {
            if !self.expire_one(Instant::NEVER) {
                return self.suspend(id, cx.now + TOO_LARGE_FOR);
            }
        }
        Woken { calls, are_long }
    }

    /// Drops a copy that has no open read. Its calls are forwarded, and so are new ones until the given time.
    fn suspend(&mut self, id: u64, until: Instant) -> Woken {
        let Some(subscription) = self.slots.get_mut(&id).and_then(|slot| slot.subscription.take()) else {
            return Woken::default();
        };
        self.bytes -= subscription.contents.bytes;
        self.expiry.set(id, until);
        for ticket in subscription.calls() {
            self.by_call.remove(&ticket);
        }
        Woken { calls: subscription.calls().collect(), are_long: false }
    }

    /// Removes the unused slot that expires first, unless it expires after `time`. Returns whether there was one.
    fn expire_one(&mut self, time: Instant) -> bool {
        let Some(slot) = self.expiry.pop_due(time).and_then(|id| self.slots.remove(&id)) else { return false };
        self.ids.remove(&slot.identity);
        self.bytes -= slot.subscription.map_or(0, |subscription| subscription.contents.bytes);
        true
    }

    /// Sends the reads that the calls of this batch need, and drops the copies that have expired.
    pub(super) fn poll(&mut self, cx: &mut Context) {
        while let Some(id) = self.touched.pop_first() {
            let Some(Slot { subscription: Some(subscription), .. }) = self.slots.get_mut(&id) else { continue };
            subscription.poll(cx, id);
            if subscription.is_idle() {
                self.expiry.set(id, cx.now + KEPT_FOR);
            }
        }
        while self.expire_one(cx.now) {}
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.expiry.next()
    }
}

/// Returns whether the servers reject the token, or are too old for copies.
const fn is_refusal(error: &Error) -> bool {
    error.is_permission_denied() || matches!(error, Error::UnknownToken | Error::RootToken | Error::NotYet { .. })
}
