//! The table of open calls, each with its caller, stage and deadline.
//!
//! | file | subject |
//! |---|---|
//! | `open.rs` | an open call, its caller and its stages |
//! | `target.rs` | where a request runs: on this agent, on any server, or on the leader |
//! | `limits.rs` | size limits, which are checked before routing; `limits/` has the limits on rates and memory |
//! | `write/` | the final checks before a write enters the log, and its conversion to a command |
//! | `failover.rs` | failover of prepared queries to other datacenters |
//! | `shared.rs` | sharing the result of an expensive read between identical requests |
//! | `streams.rs` | sharing a forwarded read between equal change streams |
//! | `key_watches.rs` | the forwarded watches of keys, which an equal watch turns into a copy |
//! | `resend.rs` | the attempts to forward a call, and the limits on a reply |
//! | `links.rs` | the liveness of the servers that have forwarded calls |
//! | `transfers.rs` | large replies that travel in chunks, and their memory budgets |
//! | `tracked.rs` | the IDs with which forwarded writes take effect exactly once |
//! | `tokens.rs` | token resolution on agents that do not store tokens |
//! | `token_cache.rs` | the bounded map in which `tokens.rs` caches its answers |
//! | `replica_lag.rs` | the check that replicated policies still follow the primary datacenter |
//! | `permissions.rs` | the tokens of waiting calls, which are resolved again when they may have changed |
//! | `dedup.rs` | deduplication of forwarded writes |
//! | `activity.rs` | the record of completed operations, for metrics |
//! | `load.rs` | the table of the callers that cause a server's load |
//! | `internal.rs` | calls that the agent itself makes |
//! | `invariants.rs` | the assertions that hold between batches |
//!
//! The code that moves a call from one stage to the next is in the sibling folder `serving/`.

pub(super) mod activity;
mod dedup;
pub(super) mod failover;
pub(super) mod internal;
mod invariants;
mod key_watches;
mod limits;
pub(super) mod links;
pub(super) mod load;
mod open;
mod permissions;
pub(super) mod replica_lag;
pub(super) mod resend;
pub(super) mod shared;
mod streams;
pub(super) mod target;
mod token_cache;
pub(super) mod tokens;
pub(super) mod tracked;
pub(super) mod transfers;
pub(super) mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};

use activity::Activity;
use dedup::Deduplication;
use internal::InternalCalls;
pub(super) use limits::check_copies;
pub(super) use limits::memory::{Charge, SMALL_READ_BYTES};
pub(super) use limits::rate::{Class, Turn};
pub(super) use limits::writes::WriteMemory;
pub(super) use open::{Arrival, Caller, NewCall, OpenCall, Stage};
use permissions::PermissionWatches;
use resend::Attempt;
use tokens::KnownTokens;

use super::action::Served;
use crate::api::audit::Attribution;
use crate::api::caveat::Caveat;
use crate::api::{Call, Error, ReadOptions, Reply, Request, Response};
use crate::error::Busy;
use crate::id::{Index, Round, Term, Ticket};
use crate::peers::link::{Probe, Verdict, WriteId};
use crate::rng::Rng;
use crate::state::authorize;
use crate::state::store::StoreChange;
use crate::state::view::read::Seen;
use crate::state::watch::{Interest, StreamWatch, Watches};
use crate::time::{Deadlines, Duration, Instant};

/// The sentinel term for a forwarded call that any server may handle. Calls that need the leader carry the leader's
/// term instead.
pub(super) const ANY_SERVER: Term = Term(0);

/// The longest time for which a backlog of replies delays other reads.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// A queued read that has been handed to a background task. The call stays in the queue. Other reads that need a task
/// wait until this one finishes, and shorter reads overtake them.
#[derive(Clone, Copy, Debug)]
struct Offloaded {
    ticket: Ticket,
    /// The call's sequence number in the queue. A restarted call gets a new number.
    turn: u64,
    /// The index of the store state that the background task reads.
    index: Index,
    /// Whether the caller's permissions have changed since the task began.
    has_new_rules: bool,
}

/// A reply that has not been sent yet.
#[derive(Debug)]
pub(super) struct Answered {
    pub(super) caller: Caller,
    pub(super) reply: Reply,
    pub(super) verdict: Option<Verdict>,
    pub(super) source: Option<load::Source>,
    /// The call, if a client's request about enrollment has failed. This server may still be able to answer a renewal.
    pub(super) failed_enrollment: Option<Box<Call>>,
}

/// All open calls. Most fields index the same calls, and `invariants.rs` states how they agree.
#[derive(Debug, Default)]
pub(super) struct Calls {
    /// A random ID for this run of the agent. It distinguishes newly forwarded calls from calls that were forwarded
    /// before a restart. Messages carry this ID as `origin`.
    pub(super) run_id: u64,
    /// Whether the agent is about to restart, so that the calls of its clients must not block.
    pub(super) is_draining: bool,
    pub(super) internal: InternalCalls,
    pub(super) seen: Deduplication,
    pub(super) links: links::Links,
    pub(super) uploads: transfers::Uploads,
    pub(super) downloads: transfers::Downloads,
    /// The time by which the transfers must be polled. It is `None` without transfers, so they cost other calls nothing.
    pub(super) transfers_due: Option<Instant>,
    /// The probes of the current batch, each with the caller of the last call that it covers.
    pub(super) probes: Vec<(Caller, Probe)>,
    pub(super) write_ids: tracked::WriteIds,
    /// The writes whose settlement this leader has proposed, but not yet applied.
    pub(super) settling: BTreeSet<WriteId>,
    pub(super) tokens: KnownTokens,
    pub(super) replica_lag: replica_lag::ReplicaLag,
    pub(super) permissions: PermissionWatches,
    pub(super) activity: Activity,
    pub(super) load: load::LoadTable,
    streams: streams::SharedReads,
    key_watches: key_watches::KeyWatches,
    /// The attributions of the audited calls. An entry lasts from the call's arrival until its reply is sent, or until
    /// the call is closed without a reply.
    pub(super) audited: BTreeMap<Caller, Attribution>,
    pub(super) rates: limits::rate::Buckets,
    pub(super) memory: limits::memory::ReadMemory,
    last: Ticket,
    /// The open calls by ticket. They are boxed, because the map moves its values on most insertions and removals.
    open: BTreeMap<Ticket, Box<OpenCall>>,
    by_caller: BTreeMap<Caller, Ticket>,
    /// The held calls. A new call is listed only if it has to wait, because most calls leave the stage at once.
    held: BTreeMap<Ticket, ()>,
    authorizing: BTreeMap<(String, Ticket), ()>,
    proposed: BTreeMap<(Index, Term), Ticket>,
    confirming: BTreeMap<(Round, Ticket), ()>,
    catching_up: BTreeMap<(Index, Ticket), ()>,
    queued: BTreeMap<(u64, Ticket), ()>,
    /// The last sequence number assigned to a queued read.
    last_queue_number: u64,
    offloaded: Option<Offloaded>,
    /// The sequence number up to which all queued reads are known to need a background task.
    last_long_turn: u64,
    deadlines: Deadlines<Ticket>,
    watches: Watches,
    /// The blocked calls whose result may have changed since their last evaluation.
    woken: BTreeSet<Ticket>,
    /// The call that was last taken from `woken`. The search for the next call starts after it, which serves the calls
    /// in round-robin order.
    last_woken: Ticket,
    /// Whether the last batch evaluated as many woken calls as a batch may.
    pub(super) is_at_batch_limit: bool,
    /// The time until which woken and queued calls wait, because the driver has a backlog of replies.
    paused_until: Option<Instant>,
    /// The replies produced during the current batch of inputs. The agent publishes the updated view of its state
    /// before it sends them.
    replies: Vec<Answered>,
}

impl Calls {
    pub(super) fn new(run_id: u64) -> Self {
        Self { run_id, ..Self::default() }
    }

    /// Returns the number of calls that are blocked or queued for evaluation.
    pub(super) fn blocked_len(&self) -> usize {
        self.watches.len() + self.queued.len()
    }

    /// Returns the number of open calls that are neither blocked nor queued.
    pub(super) fn busy_len(&self) -> usize {
        self.open.len() - self.blocked_len()
    }

    /// Opens a call in the stage `Held`.
    pub(super) fn open(&mut self, new: NewCall) -> Ticket {
        let NewCall {
            caller,
            call,
            refinement,
            opened,
            leader_deadline,
            asked_in,
            write,
            is_report,
            author,
            rate_charge,
        } = new;
        let ticket = self.last.next();
        self.last = ticket;
        self.by_caller.insert(caller, ticket);
        let open = OpenCall {
            caller,
            call,
            refinement,
            stage: Stage::Held,
            opened,
            leader_deadline,
            block_until: (self.is_draining && matches!(caller, Caller::Client(_))).then_some(opened),
            seen: None,
            is_outdated: false,
            authority: None,
            asked_in,
            token_created: None,
            reset_index: None,
            charge: None,
            rate_charge,
            write,
            is_report,
            author: author.map(Box::new),
            awaits_catalog: false,
            settle_until: None,
            download: None,
            has_met_outdated: false,
            skips_copy: false,
            watch_digest: None,
            source: None,
            proposed_with: None,
        };
        self.open.insert(ticket, Box::new(open));
        ticket
    }

    /// Gives a call that is not a read of the store a new ticket, in the stage `Held`.
    pub(super) fn renumber(&mut self, ticket: Ticket) -> Ticket {
        self.enter(ticket, Stage::Held, None);
        let Some(open) = self.open.remove(&ticket) else { return ticket };
        self.held.remove(&ticket);
        self.last = self.last.next();
        self.held.insert(self.last, ());
        self.by_caller.insert(open.caller, self.last);
        self.open.insert(self.last, open);
        self.last
    }

    /// Returns the callers in a range that have open calls.
    pub(super) fn callers(&self, range: RangeInclusive<Caller>) -> impl Iterator<Item = Caller> {
        self.by_caller.range(range).map(|(caller, _)| *caller)
    }

    pub(super) fn get(&self, ticket: Ticket) -> Option<&OpenCall> {
        self.open.get(&ticket).map(Box::as_ref)
    }

    pub(super) fn get_mut(&mut self, ticket: Ticket) -> Option<&mut OpenCall> {
        self.open.get_mut(&ticket).map(Box::as_mut)
    }

    /// Returns a call that the agent knows to be open. Use [`get`](Self::get) for a ticket that comes from a peer, from the
    /// driver or from an earlier batch.
    #[track_caller]
    pub(super) fn current(&self, ticket: Ticket) -> Option<&OpenCall> {
        let open = self.get(ticket);
        debug_assert!(open.is_some(), "the call that is being served has been closed");
        open
    }

    /// Returns a call that the agent knows to be open, like [`current`](Self::current).
    #[track_caller]
    pub(super) fn current_mut(&mut self, ticket: Ticket) -> Option<&mut OpenCall> {
        let open = self.get_mut(ticket);
        debug_assert!(open.is_some(), "the call that is being served has been closed");
        open
    }

    /// Updates the metrics for an open call by passing the call to `note`. Does nothing if the call is closed.
    pub(super) fn note(&mut self, ticket: Ticket, note: fn(&mut Activity, &OpenCall)) {
        if let Some(open) = self.open.get(&ticket) {
            note(&mut self.activity, open);
        }
    }

    /// Returns whether the caller of an open call has asked for its attribution.
    #[inline]
    pub(super) fn is_audited(&self, ticket: Ticket) -> bool {
        !self.audited.is_empty() && self.get(ticket).is_some_and(|open| self.audited.contains_key(&open.caller))
    }

    pub(super) fn by_caller(&self, caller: &Caller) -> Option<Ticket> {
        self.by_caller.get(caller).copied()
    }

    /// Moves a call to another stage and sets or clears its deadline.
    pub(super) fn enter(&mut self, ticket: Ticket, stage: Stage, deadline: Option<Instant>) {
        let Some(open) = self.open.get_mut(&ticket) else { return };
        let left = std::mem::replace(&mut open.stage, stage);
        let entered = open.stage.clone();
        self.list(ticket, &left, false);
        self.list(ticket, &entered, true);
        match deadline {
            Some(at) => self.deadlines.set(ticket, at),
            None => self.deadlines.clear(&ticket),
        }
    }

    /// Adds a call to the lookup table for its stage. If `is_present` is false, removes the call from that table
    /// instead.
    fn list(&mut self, ticket: Ticket, stage: &Stage, is_present: bool) {
        fn set<K: Ord, V>(list: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
            match value {
                Some(value) => drop(list.insert(key, value)),
                None => drop(list.remove(&key)),
            }
        }
        match stage {
            Stage::Held => set(&mut self.held, ticket, is_present.then_some(())),
            Stage::Authorizing(id) => set(&mut self.authorizing, (id.clone(), ticket), is_present.then_some(())),
            Stage::Proposed(at) => set(&mut self.proposed, (at.index, at.term), is_present.then_some(ticket)),
            Stage::Confirming(round) => set(&mut self.confirming, (*round, ticket), is_present.then_some(())),
            Stage::CatchingUp(index) => set(&mut self.catching_up, (*index, ticket), is_present.then_some(())),
            Stage::Forwarded(attempt) => set(&mut self.links.calls, (attempt.to, ticket), is_present.then_some(())),
            Stage::Queued(turn) => set(&mut self.queued, (*turn, ticket), is_present.then_some(())),
            _ => {}
        }
    }

    /// Holds a call that cannot proceed. The call waits until `retry_at` or until its `leader_deadline`, whichever is
    /// earlier.
    pub(super) fn hold(&mut self, ticket: Ticket, retry_at: Instant) {
        let deadline = self.get(ticket).map(|open| open.leader_deadline.min(retry_at));
        self.enter(ticket, Stage::Held, deadline);
    }

    /// Updates a call after it was passed to one of the agent's state machines. Sends the reply if it is ready, and
    /// otherwise marks the call as pending.
    pub(super) fn handle_served(&mut self, ticket: Ticket, served: Served) {
        match served {
            Served::Now(reply) => self.reply(ticket, reply),
            Served::Later(deadline) => self.enter(ticket, Stage::Pending, deadline),
        }
    }

    /// Returns the call with this ticket, and the current attempt to forward it. Returns `None` if the call has ended
    /// or is not in `Stage::Forwarded`.
    pub(super) fn forwarded(&self, ticket: Ticket) -> Option<(&OpenCall, Attempt)> {
        let open = self.get(ticket)?;
        if let Stage::Forwarded(attempt) = open.stage { Some((open, attempt)) } else { None }
    }

    /// Sets a call's deadline if it has none.
    pub(super) fn limit_deadline(&mut self, ticket: Ticket, at: Instant) {
        if self.deadlines.get(&ticket).is_none() {
            self.deadlines.set(ticket, at);
        }
    }

    /// Blocks a call until its result may have changed or `until` is reached.
    pub(super) fn block(&mut self, ticket: Ticket, interest: Option<Interest>, until: Instant, seen: Option<Seen>) {
        if let Some(open) = self.open.get_mut(&ticket) {
            (open.seen, open.is_outdated) = (seen, false);
            open.block_until = Some(until);
            match interest {
                Some(interest) if open.needs_instances() => self.watches.add_with_instances(ticket, interest),
                Some(interest) => self.watches.add(ticket, interest),
                None => {}
            }
            self.enter(ticket, Stage::Blocked, Some(until));
        }
    }

    /// Registers the watch for a blocked change stream read.
    pub(super) fn watch_stream(&mut self, ticket: Ticket, watch: StreamWatch) {
        self.watches.add_stream(ticket, watch);
    }

    /// Wakes the blocked reads of all change streams.
    pub(super) fn wake_streams(&mut self) {
        self.woken.extend(self.watches.streams());
    }

    /// Checks whether another call may block.
    ///
    /// # Errors
    /// Fails if `limit` calls are already blocked.
    pub(super) fn check_blocked(&self, limit: usize) -> Result<(), Error> {
        if self.blocked_len() < limit {
            return Ok(());
        }
        Err(Error::Busy { what: Busy::BlockedQueries, limit: limit as u64 })
    }

    /// Returns a randomly chosen blocked call.
    pub(super) fn any_blocked(&self, rng: &mut Rng) -> Option<Ticket> {
        let blocked = self.in_stage(|open| open.stage == Stage::Blocked);
        let chosen = rng.below(blocked.len().max(1) as u64);
        blocked.get(usize::try_from(chosen).unwrap_or(0)).copied()
    }

    /// Removes the watch of a call, if it has one.
    pub(super) fn unblock(&mut self, ticket: Ticket) {
        self.watches.remove(ticket);
    }

    /// Wakes the blocked calls whose results may be affected by `change`. These calls are re-evaluated at the end of
    /// the current batch of inputs.
    pub(super) fn wake(&mut self, change: &StoreChange) {
        self.watches.touched(change, &mut self.woken);
        self.permissions.note_change(change);
    }

    /// Wakes a call and forces it to be re-evaluated, even if the store's indexes have not changed.
    pub(super) fn wake_outdated(&mut self, ticket: Ticket) {
        if let Some(open) = self.open.get_mut(&ticket) {
            open.is_outdated = true;
            self.woken.insert(ticket);
        }
        if let Some(offloaded) = self.offloaded.as_mut().filter(|offloaded| offloaded.ticket == ticket) {
            offloaded.has_new_rules = true;
        }
    }

    /// Wakes one blocked call, whose result may have changed.
    pub(super) fn wake_one(&mut self, ticket: Ticket) {
        self.woken.insert(ticket);
    }

    /// Wakes the reads that wait for the first statuses of this agent's checks.
    pub(super) fn wake_local_health(&mut self) {
        self.woken.extend(self.watches.local_health());
    }

    /// Wakes the blocked calls that watch this agent's service `id`.
    pub(super) fn wake_local_service(&mut self, id: &str) {
        self.woken.extend(self.watches.local_service(id));
    }

    /// Removes and returns the next woken call.
    pub(super) fn pop_woken(&mut self) -> Option<Ticket> {
        let after = self.woken.range((Bound::Excluded(self.last_woken), Bound::Unbounded)).next();
        let next = after.or_else(|| self.woken.first()).copied()?;
        self.woken.remove(&next);
        self.last_woken = next;
        Some(next)
    }

    /// Queues an expensive read.
    pub(super) fn queue(&mut self, ticket: Ticket) {
        self.last_queue_number += 1;
        self.enter(ticket, Stage::Queued(self.last_queue_number), None);
    }

    /// Returns whether any read is queued behind the current one.
    pub(super) fn has_others_queued(&self) -> bool {
        self.queued.len() > 1
    }

    /// Returns `true` if some woken calls still await processing, but the queue of expensive reads is empty.
    pub(super) fn has_only_woken(&self) -> bool {
        !self.woken.is_empty() && self.queued.is_empty()
    }

    /// Returns whether any expensive read is queued.
    pub(super) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Returns the next queued read. While a background task runs, skips the reads that need one too.
    pub(super) fn next_queued(&self) -> Option<Ticket> {
        let next = match self.offloaded {
            Some(_) => self.queued.range((self.last_long_turn + 1, Ticket(0))..).next(),
            None => self.queued.first_key_value(),
        };
        next.map(|((_, ticket), ())| *ticket)
    }

    /// Returns whether a background task is evaluating a read.
    pub(super) const fn has_task(&self) -> bool {
        self.offloaded.is_some()
    }

    /// Records that the read whose turn it is needs a background task. The read keeps its place in the queue.
    pub(super) fn mark_long(&mut self, ticket: Ticket) {
        if let Some(&Stage::Queued(turn)) = self.get(ticket).map(|open| &open.stage) {
            self.last_long_turn = self.last_long_turn.max(turn);
        }
    }

    /// Returns whether a queued read waits for the running background task, which may be its own.
    pub(super) fn awaits_task(&self, ticket: Ticket) -> bool {
        let is_long = |open: &OpenCall| matches!(open.stage, Stage::Queued(turn) if turn <= self.last_long_turn);
        self.has_task() && self.get(ticket).is_some_and(is_long)
    }

    /// Records that a background task is evaluating the first queued read. The task reads the store as of `index`.
    pub(super) fn begin_offloaded(&mut self, ticket: Ticket, index: Index) {
        let Some(&Stage::Queued(turn)) = self.get(ticket).map(|open| &open.stage) else {
            unreachable!("only a queued read is offloaded");
        };
        let former = self.offloaded.replace(Offloaded { ticket, turn, index, has_new_rules: false });
        assert!(former.is_none(), "only one read is offloaded at a time");
        self.mark_long(ticket);
    }

    /// Returns whether a call is waiting for the outcome of the background task.
    fn is_offloaded(&self, ticket: Ticket) -> bool {
        self.offloaded.is_some_and(|offloaded| {
            let has_same_turn = self.get(ticket).is_some_and(|open| open.stage == Stage::Queued(offloaded.turn));
            offloaded.ticket == ticket && has_same_turn && !offloaded.has_new_rules
        })
    }

    /// Resumes the queue after the background task has finished. Returns the waiting call, and the store index at which
    /// the task read the data.
    ///
    /// Returns `None` if the call was closed or restarted, or if its permissions have changed. In the last case, the
    /// call is still the first in the queue and is evaluated again.
    pub(super) fn finish_offloaded(&mut self) -> Option<(Ticket, Index)> {
        let waiting = self.offloaded.filter(|offloaded| self.is_offloaded(offloaded.ticket));
        self.offloaded = None;
        waiting.map(|offloaded| (offloaded.ticket, offloaded.index))
    }

    /// Returns whether woken or queued calls remain for another batch.
    pub(super) fn has_more(&self) -> bool {
        (!self.woken.is_empty() || self.has_queued() && self.next_queued().is_some()) && self.paused_until.is_none()
    }

    /// Returns whether woken calls wait because of a pause, or because the batch was full.
    pub(super) fn has_deferred_woken(&self) -> bool {
        !self.woken.is_empty() && (self.paused_until.is_some() || self.is_at_batch_limit)
    }

    /// Pauses the woken and queued calls, or resumes them.
    pub(super) fn set_backlog(&mut self, now: Instant, is_full: bool) {
        self.paused_until = is_full.then(|| now + MAX_PAUSE);
    }

    /// Returns whether the woken and queued calls must wait. Ends a pause that has lasted too long.
    pub(super) fn poll_pause(&mut self, now: Instant) -> bool {
        self.paused_until.take_if(|until| *until <= now);
        self.paused_until.is_some()
    }

    /// Returns whether any caller is waiting for an in-flight write.
    pub(super) fn awaits_writes(&self) -> bool {
        self.open.values().any(|open| open.may_have_written())
    }

    /// Returns the blocked calls that watch this agent's local state.
    pub(super) fn blocked_locally(&self) -> impl Iterator<Item = Ticket> {
        self.watches.local()
    }

    /// Closes a call without a reply.
    pub(super) fn close(&mut self, ticket: Ticket) -> Option<Box<OpenCall>> {
        let open = self.remove(ticket)?;
        self.audited.remove(&open.caller);
        self.release_streams(ticket, &open, None);
        Some(open)
    }

    fn remove(&mut self, ticket: Ticket) -> Option<Box<OpenCall>> {
        self.watches.remove(ticket);
        self.permissions.remove(ticket);
        let open = self.open.remove(&ticket)?;
        self.by_caller.remove(&open.caller);
        if let Some(digest) = open.watch_digest {
            self.key_watches.remove(&(digest, ticket));
        }
        if let Some(charge) = open.charge {
            self.memory.release(charge);
        }
        if let Some(write) = open.write.as_ref().filter(|write| write.is_own()) {
            self.write_ids.release(write.id);
        }
        self.deadlines.clear(&ticket);
        self.list(ticket, &open.stage, false);
        Some(open)
    }

    /// Answers a call and closes it. The caller's filter is applied to every reply. A reply about this agent's local
    /// state is also filtered by the caller's permissions. If the reply is too stale for the caller, the call stays
    /// open and is sent to the leader instead. A write also stays open if this agent can still settle or repeat it.
    pub(super) fn reply(&mut self, ticket: Ticket, mut reply: Reply) {
        let Some(open) = self.get_mut(ticket) else { return };
        if let Some(write) = open.write.as_mut().filter(|write| write.withholds(&reply)) {
            write.note_withheld(reply);
            return self.enter(ticket, Stage::Unsettled, Some(Instant::ZERO));
        }
        if open.awaits_catalog && reply.is_ok() {
            return self.enter(ticket, Stage::Syncing, None);
        }
        let caveat = Caveat::detach(&mut reply);
        if open.refinement.is_some() && self.refetch_if_too_stale(ticket, &mut reply) {
            return;
        }
        if let Some(open) = self.remove(ticket) {
            if let (Some(authority), Ok(response)) = (&open.authority, &mut reply) {
                authorize::filter_local(authority, response);
            }
            self.activity.note_reply(&open, &reply);
            if let Some(charge) = open.rate_charge {
                self.rates.correct(charge, open.opened, &open.call, &reply);
            }
            if let Some(refinement) = &open.refinement {
                reply = refinement.finish(reply);
            }
            if let Some(caveat) = caveat {
                reply = reply.map(|response| caveat.attach(response));
            }
            if open.caller.is_agent() && open.call.request.changes_keyring() {
                self.seen.store_key_reply(open.caller, reply.clone());
            }
            let verdict = open.write.as_ref().filter(|write| !write.is_own()).and_then(|write| write.verdict);
            if !self.streams.is_empty() {
                for (joined, reply) in self.release_streams(ticket, &open, Some(&reply)) {
                    self.reply(joined, reply);
                }
            }
            let is_enrollment =
                matches!((&open.call.request, open.caller), (Request::Enrollment(_), Caller::Client(_)));
            let failed_enrollment = (is_enrollment && reply.is_err()).then(|| Box::new(open.call.clone()));
            self.replies.push(Answered { caller: open.caller, reply, verdict, source: open.source, failed_enrollment });
        }
    }

    /// Ends a call's wait for the catalog. Answers the call, unless it still waits for the disk.
    pub(super) fn end_catalog_wait(&mut self, ticket: Ticket) {
        let Some(open) = self.get_mut(ticket) else { return };
        open.awaits_catalog = false;
        if open.stage == Stage::Syncing {
            self.reply(ticket, Ok(Response::Done(true)));
        }
    }

    /// Answers a write that has an ID, with a verdict.
    pub(super) fn conclude(&mut self, ticket: Ticket, verdict: Verdict, reply: Reply) {
        if let Some(OpenCall { write: Some(write), .. }) = self.get_mut(ticket) {
            write.verdict = Some(verdict);
        }
        self.reply(ticket, reply);
    }

    /// If the reply is older than `?max_stale` allows, converts the call into a read from the leader. Returns whether
    /// the call was converted.
    fn refetch_if_too_stale(&mut self, ticket: Ticket, reply: &mut Reply) -> bool {
        let Some(open) = self.open.get_mut(&ticket) else { return false };
        let Some(refinement) = open.refinement.as_mut().filter(|it| it.is_too_stale(reply)) else { return false };
        lictor_base::reached!("a stale read is retried on the leader because the result is too old");
        refinement.is_refetched = true;
        open.call.request.read_options_mut().into_iter().for_each(|read| *read = ReadOptions::default());
        (open.block_until, open.seen) = (None, None);
        self.watches.remove(ticket);
        self.enter(ticket, Stage::TooStale, Some(Instant::ZERO));
        true
    }

    /// Queues a reply for a call that was never added to the table of open calls.
    pub(super) fn reply_to(&mut self, caller: Caller, reply: Reply) {
        self.replies.push(Answered { caller, reply, verdict: None, source: None, failed_enrollment: None });
    }

    /// Removes and returns the replies of this batch.
    pub(super) fn take_replies(&mut self) -> Vec<Answered> {
        std::mem::take(&mut self.replies)
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        if self.has_more() {
            Some(Instant::ZERO)
        } else {
            let tokens = Instant::earlier(self.tokens.poll_timeout(), self.permissions.poll_timeout());
            let calls = Instant::earlier(self.deadlines.next(), self.links.poll_timeout());
            let calls = Instant::earlier(calls, Instant::earlier(self.transfers_due, self.paused_until));
            Instant::earlier(calls, Instant::earlier(tokens, self.replica_lag.poll_timeout()))
        }
    }

    /// Returns a call whose deadline has passed, and clears that deadline.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<Ticket> {
        self.deadlines.pop_due(now)
    }

    /// Returns the calls that are waiting for a leader or for any server, in order of arrival.
    pub(super) fn held(&self) -> Vec<Ticket> {
        self.held.keys().copied().collect()
    }

    /// Returns the calls that are waiting for a server to resolve the token `id`, in order of arrival.
    pub(super) fn authorizing(&self, id: &str) -> impl Iterator<Item = Ticket> + use<'_> {
        let range = (id.to_owned(), Ticket(0))..=(id.to_owned(), Ticket(u64::MAX));
        self.authorizing.range(range).map(|((_, ticket), ())| *ticket)
    }

    /// Returns the calls that proposed an entry at this index, each with the term of its proposal.
    pub(super) fn proposed_at(&self, index: Index) -> Vec<(Term, Ticket)> {
        let range = (index, Term(0))..=(index, Term(u64::MAX));
        self.proposed.range(range).map(|((_, term), ticket)| (*term, *ticket)).collect()
    }

    /// Returns the calls that proposed an entry at or before this index.
    pub(super) fn proposed_up_to(&self, index: Index) -> Vec<Ticket> {
        self.proposed.range(..=(index, Term(u64::MAX))).map(|(_, ticket)| *ticket).collect()
    }

    /// Returns the calls that are waiting for the store to apply this index or an earlier one.
    pub(super) fn caught_up_by(&self, index: Index) -> Vec<Ticket> {
        self.catching_up.range(..=(index, Ticket(u64::MAX))).map(|((_, ticket), ())| *ticket).collect()
    }

    /// Returns the calls that are waiting for a quorum to confirm the heartbeat round `round` or an earlier one.
    pub(super) fn confirmed_by(&self, round: Round) -> Vec<Ticket> {
        let end = (round, Ticket(u64::MAX));
        self.confirming.range(..=end).map(|((_, ticket), ())| *ticket).collect()
    }

    /// Returns the calls for which `wanted` returns true, in order of arrival. Scans all open calls.
    pub(super) fn in_stage(&self, wanted: impl Fn(&OpenCall) -> bool) -> Vec<Ticket> {
        self.open.iter().filter(|(_, open)| wanted(open)).map(|(ticket, _)| *ticket).collect()
    }
}
