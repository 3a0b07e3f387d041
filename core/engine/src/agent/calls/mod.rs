//! The table of open calls, each with its caller, stage and deadline.
//!
//! | file | subject |
//! |---|---|
//! | `target.rs` | where a request runs: here, on any server, or on the leader |
//! | `limits.rs` | what is too large, wherever it would run; `limits/rate.rs` has the rate limits |
//! | `write/` | the last checks before the log, and the command for a write |
//! | `failover.rs` | prepared queries in other datacenters |
//! | `shared.rs` | the answer to a long read that others ask for as well |
//! | `resend.rs` | the policy for servers that do not answer, and what a reply may hold |
//! | `tokens.rs` | what tokens allow, for an agent that stores none |
//! | `token_cache.rs` | the bounded map in which `tokens.rs` keeps its answers |
//! | `permissions.rs` | the tokens of waiting calls, which are resolved again when they may have changed |
//! | `dedup.rs` | the writes of other agents that were seen before |
//! | `activity.rs` | the record of completed operations, for metrics |
//! | `internal.rs` | calls that the agent itself makes |
//!
//! The way of a call from one stage to the next stands in `serving/`, beside this folder.

pub(super) mod activity;
mod dedup;
pub(super) mod failover;
pub(super) mod internal;
pub(super) mod limits;
mod permissions;
pub(super) mod resend;
pub(super) mod shared;
pub(super) mod target;
mod token_cache;
pub(super) mod tokens;
pub(super) mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Bound;

use activity::Activity;
use dedup::Deduplication;
use failover::Failover;
use internal::InternalCalls;
use permissions::PermissionWatches;
use resend::Attempt;
use tokens::KnownTokens;

use super::action::Served;
use crate::api::event::Event;
use crate::api::refined::Refinement;
use crate::api::{Call, Error, ReadOptions, Reply};
use crate::error::Busy;
use crate::id::{CallId, Index, InternalCallId, PeerId, Round, Term, Ticket};
use crate::protocol::Protocol;
use crate::raft::Position;
use crate::rng::Rng;
use crate::rules::acl::Authority;
use crate::state::authorize;
use crate::state::store::StoreChange;
use crate::state::watch::{Interest, StreamWatch, Watches};
use crate::time::{Deadlines, Instant};

/// The term by which a forwarded call says that its server need not lead.
pub(super) const ANY_SERVER: Term = Term(0);

/// The receiver of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Caller {
    /// A client of this agent.
    Client(CallId),
    /// This agent itself.
    Internal(InternalCallId),
    /// Another agent, for a client of its own. The reply goes to the address from which it asked: it need not be a
    /// member of raft, nor of this datacenter. `knows` is the newest version of the protocol that it reads.
    Peer { peer: PeerId, address: SocketAddr, origin: u64, id: CallId, remote: bool, knows: Protocol },
}

impl Caller {
    /// Returns whether it is an agent of this datacenter, which finds the leader itself unless it asks for no term.
    pub(super) const fn is_neighbour(self) -> bool {
        matches!(self, Self::Peer { remote: false, .. })
    }

    /// Returns whether it is another agent, which has drawn for how long a query blocks at most.
    pub(super) const fn is_agent(self) -> bool {
        matches!(self, Self::Peer { .. })
    }

    /// Returns whether it is a server of another datacenter: for it, this one finds the leader. Its calls go no
    /// further.
    pub(super) const fn is_remote(self) -> bool {
        matches!(self, Self::Peer { remote: true, .. })
    }
}

/// The wait that a call is in.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Stage {
    /// For a leader to be known.
    Held,
    /// For the reply of another agent.
    Forwarded(Attempt),
    /// For this position of the log to be applied.
    Proposed(Position),
    /// For a quorum to confirm that we lead.
    Confirming(Round),
    /// For its result to change.
    Blocked,
    /// For its turn, which has this number: each batch evaluates one long read.
    Queued(u64),
    /// For the store to apply this index.
    CatchingUp(Index),
    /// For leadership to be transferred to another server.
    Transferring,
    /// For the other servers to learn of this one's successor.
    SteppingDown,
    /// For the user event that it has fired to be delivered to this agent.
    Firing(Box<Event>),
    /// For other datacenters to execute its prepared query.
    FailingOver(Box<Failover>),
    /// For a machine of this agent to answer.
    Pending,
    /// For a server to resolve the token with this ID.
    Authorizing(String),
    /// For the file that may allow another bootstrap of access control.
    ReadingReset,
    /// For the keys of an auth method to be fetched.
    FetchingKeys,
    /// For the agent to start it again as a read from the leader, because its first answer was too stale.
    TooStale,
}

/// An open call.
#[derive(Clone, Debug)]
pub(super) struct OpenCall {
    pub(super) caller: Caller,
    pub(super) call: Call,
    /// The filter and the bound on staleness, if the call came as a refined request.
    pub(super) refinement: Option<Box<Refinement>>,
    pub(super) stage: Stage,
    /// The time at which the call arrived.
    pub(super) opened: Instant,
    /// The end of its wait for a leader.
    pub(super) leader_deadline: Instant,
    /// The end of a blocking query's wait, drawn once.
    pub(super) block_until: Option<Instant>,
    /// A hash of the filtered result on which it blocked; `None` if neither a token nor a filter hides anything.
    pub(super) seen: Option<u64>,
    /// Whether a blocked call must be evaluated again whatever the store's indexes say: its permissions have changed, or an event or a
    /// cached answer has arrived.
    pub(super) is_outdated: bool,
    /// The caller's permissions, if the call is about this agent.
    pub(super) authority: Option<Authority>,
    /// The term whose leader a forwarded call is meant for; `None` if it is meant for any server, or was not forwarded.
    pub(super) asked_in: Option<Term>,
    /// The index in the reset file, once that was read for this call.
    pub(super) reset_index: Option<Index>,
}

impl OpenCall {
    /// Returns whether it is a write that may have taken place, or will.
    pub(super) fn may_have_written(&self) -> bool {
        let has_left = matches!(self.stage, Stage::Forwarded(Attempt { is_inquiry: false, .. }) | Stage::Proposed(_));
        has_left && self.call.request.read_options().is_none()
    }
}

/// All open calls.
///
/// Invariants: `by_caller` and `open` hold the same calls; `proposed`, `confirming`, `catching_up` and `queued` hold
/// exactly those that are in these stages; a call is in `watches` if and only if its stage is `Blocked`.
#[derive(Debug, Default)]
pub(super) struct Calls {
    /// The random ID of this run, which tells its forwarded calls from those of a previous one. `origin` in messages.
    pub(super) run_id: u64,
    pub(super) internal: InternalCalls,
    pub(super) seen: Deduplication,
    pub(super) tokens: KnownTokens,
    pub(super) permissions: PermissionWatches,
    pub(super) activity: Activity,
    rates: limits::rate::Buckets,
    last: Ticket,
    open: BTreeMap<Ticket, OpenCall>,
    by_caller: BTreeMap<Caller, Ticket>,
    proposed: BTreeMap<(Index, Term), Ticket>,
    confirming: BTreeMap<(Round, Ticket), ()>,
    catching_up: BTreeMap<(Index, Ticket), ()>,
    queued: BTreeMap<(u64, Ticket), ()>,
    /// The number of the last turn that was given.
    last_turn: u64,
    deadlines: Deadlines<Ticket>,
    watches: Watches,
    /// Blocked calls whose result may have changed since their last evaluation.
    woken: BTreeSet<Ticket>,
    /// The cursor into `woken`, which is served round robin.
    last_woken: Ticket,
    /// Replies of this batch, to leave after the view is published.
    replies: Vec<(Caller, Reply)>,
}

impl Calls {
    pub(super) fn new(run_id: u64) -> Self {
        Self { run_id, ..Self::default() }
    }

    /// Returns how many calls are blocked, or were and wait for their turn.
    pub(super) fn blocked_len(&self) -> usize {
        self.watches.len() + self.queued.len()
    }

    /// Returns how many calls are open that are not blocked.
    pub(super) fn busy_len(&self) -> usize {
        self.open.len() - self.blocked_len()
    }

    /// Opens a call in the stage `Held`.
    pub(super) fn open(
        &mut self,
        caller: Caller,
        call: Call,
        refinement: Option<Box<Refinement>>,
        (opened, leader_deadline): (Instant, Instant),
        asked_in: Option<Term>,
    ) -> Ticket {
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
            block_until: None,
            seen: None,
            is_outdated: false,
            authority: None,
            asked_in,
            reset_index: None,
        };
        self.open.insert(ticket, open);
        ticket
    }

    pub(super) fn get(&self, ticket: Ticket) -> Option<&OpenCall> {
        self.open.get(&ticket)
    }

    pub(super) fn get_mut(&mut self, ticket: Ticket) -> Option<&mut OpenCall> {
        self.open.get_mut(&ticket)
    }

    /// Records a step of a call for the metrics.
    pub(super) fn note(&mut self, ticket: Ticket, note: fn(&mut Activity, &OpenCall)) {
        if let Some(open) = self.open.get(&ticket) {
            note(&mut self.activity, open);
        }
    }

    pub(super) fn by_caller(&self, caller: &Caller) -> Option<Ticket> {
        self.by_caller.get(caller).copied()
    }

    /// Moves a call to another stage, due at `deadline` at the latest.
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

    /// Adds a call to the index of its stage, or removes it.
    fn list(&mut self, ticket: Ticket, stage: &Stage, is_there: bool) {
        fn set<K: Ord, V>(list: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
            match value {
                Some(value) => drop(list.insert(key, value)),
                None => drop(list.remove(&key)),
            }
        }
        match stage {
            Stage::Proposed(at) => set(&mut self.proposed, (at.index, at.term), is_there.then_some(ticket)),
            Stage::Confirming(round) => set(&mut self.confirming, (*round, ticket), is_there.then_some(())),
            Stage::CatchingUp(index) => set(&mut self.catching_up, (*index, ticket), is_there.then_some(())),
            Stage::Queued(turn) => set(&mut self.queued, (*turn, ticket), is_there.then_some(())),
            _ => {}
        }
    }

    /// Holds a call that cannot go on, until `retry_at` or the end of its wait for a leader.
    pub(super) fn hold(&mut self, ticket: Ticket, retry_at: Instant) {
        let deadline = self.get(ticket).map(|open| open.leader_deadline.min(retry_at));
        self.enter(ticket, Stage::Held, deadline);
    }

    /// Answers a call that a machine has served, or has it wait for the machine.
    pub(super) fn handle_served(&mut self, ticket: Ticket, served: Served) {
        match served {
            Served::Now(reply) => self.reply(ticket, reply),
            Served::Later(deadline) => self.enter(ticket, Stage::Pending, deadline),
        }
    }

    /// Returns a forwarded call with its attempt; `None` if the call is closed or in another stage.
    pub(super) fn forwarded(&self, ticket: Ticket) -> Option<(&OpenCall, Attempt)> {
        let open = self.get(ticket)?;
        if let Stage::Forwarded(attempt) = open.stage { Some((open, attempt)) } else { None }
    }

    /// Sets when a call is due, if it was not due at all.
    pub(super) fn limit_deadline(&mut self, ticket: Ticket, at: Instant) {
        if self.deadlines.get(&ticket).is_none() {
            self.deadlines.set(ticket, at);
        }
    }

    /// Blocks a call until its result may have changed, and until `until` at most.
    pub(super) fn block(&mut self, ticket: Ticket, interest: Option<Interest>, until: Instant, seen: Option<u64>) {
        if let Some(open) = self.open.get_mut(&ticket) {
            (open.seen, open.is_outdated) = (seen, false);
            open.block_until = Some(until);
            if let Some(interest) = interest {
                self.watches.add(ticket, interest);
            }
            self.enter(ticket, Stage::Blocked, Some(until));
        }
    }

    /// Adds the watch of a blocked read of a change stream.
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
    /// If `limit` calls do.
    pub(super) fn check_blocked(&self, limit: usize) -> Result<(), Error> {
        if self.blocked_len() < limit {
            return Ok(());
        }
        Err(Error::Busy { what: Busy::BlockedQueries, limit: limit as u64 })
    }

    /// Returns one of the blocked calls.
    pub(super) fn any_blocked(&self, rng: &mut Rng) -> Option<Ticket> {
        let blocked = self.in_stage(|open| open.stage == Stage::Blocked);
        let chosen = rng.below(blocked.len().max(1) as u64);
        blocked.get(usize::try_from(chosen).unwrap_or(0)).copied()
    }

    /// Removes the watch of a call, if it has one.
    pub(super) fn unblock(&mut self, ticket: Ticket) {
        self.watches.remove(ticket);
    }

    /// Wakes the blocked calls that a change may concern. They are evaluated when the batch closes.
    pub(super) fn wake(&mut self, change: &StoreChange) {
        self.watches.touched(change, &mut self.woken);
        self.permissions.note_change(change);
    }

    /// Wakes a call for a reason that the store's indexes do not show.
    pub(super) fn wake_outdated(&mut self, ticket: Ticket) {
        if let Some(open) = self.open.get_mut(&ticket) {
            open.is_outdated = true;
            self.woken.insert(ticket);
        }
    }

    /// Wakes the blocked calls about this agent.
    pub(super) fn wake_local(&mut self) {
        self.woken.extend(self.watches.local());
    }

    /// Takes out the next call that was woken.
    pub(super) fn pop_woken(&mut self) -> Option<Ticket> {
        let after = self.woken.range((Bound::Excluded(self.last_woken), Bound::Unbounded)).next();
        let next = after.or_else(|| self.woken.first()).copied()?;
        self.woken.remove(&next);
        self.last_woken = next;
        Some(next)
    }

    /// Queues a long read.
    pub(super) fn queue(&mut self, ticket: Ticket) {
        self.last_turn += 1;
        self.enter(ticket, Stage::Queued(self.last_turn), None);
    }

    /// Returns whether another read waits for its turn beside the one that has it.
    pub(super) fn has_others_queued(&self) -> bool {
        self.queued.len() > 1
    }

    /// Returns whether more calls are woken, and no long read waits for its turn.
    pub(super) fn has_only_woken(&self) -> bool {
        !self.woken.is_empty() && self.queued.is_empty()
    }

    /// Returns the next of the reads that take long.
    pub(super) fn next_queued(&self) -> Option<Ticket> {
        self.queued.first_key_value().map(|((_, ticket), ())| *ticket)
    }

    /// Returns whether woken or queued calls are left for another batch.
    pub(super) fn has_more(&self) -> bool {
        !self.woken.is_empty() || !self.queued.is_empty()
    }

    /// Returns whether a write is under way whose caller waits to hear of it.
    pub(super) fn awaits_writes(&self) -> bool {
        self.open.values().any(OpenCall::may_have_written)
    }

    /// Returns the blocked calls about this agent.
    pub(super) fn blocked_locally(&self) -> impl Iterator<Item = Ticket> {
        self.watches.local()
    }

    /// Closes a call without a reply.
    pub(super) fn close(&mut self, ticket: Ticket) -> Option<OpenCall> {
        self.watches.remove(ticket);
        self.permissions.remove(ticket);
        let open = self.open.remove(&ticket)?;
        self.by_caller.remove(&open.caller);
        self.deadlines.clear(&ticket);
        self.list(ticket, &open.stage, false);
        Some(open)
    }

    /// Answers a call and closes it. A reply about this agent is filtered by the caller's permissions, and any reply by the caller's filter.
    /// If the reply is too stale for the caller, the call stays open and goes to the leader instead.
    pub(super) fn reply(&mut self, ticket: Ticket, mut reply: Reply) {
        if self.refetch_if_too_stale(ticket, &mut reply) {
            return;
        }
        if let Some(open) = self.close(ticket) {
            if let (Some(authority), Ok(response)) = (&open.authority, &mut reply) {
                authorize::filter_local(authority, response);
            }
            self.activity.note_reply(&open, &reply);
            if let Some(refinement) = &open.refinement {
                reply = refinement.finish(reply);
            }
            if open.caller.is_agent() && open.call.request.changes_keyring() {
                self.seen.store_key_reply(open.caller, reply.clone());
            }
            self.replies.push((open.caller, reply));
        }
    }

    /// Turns a call into a read from the leader if its reply exceeds `?max_stale`. Returns whether it did.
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

    /// Answers a caller whose call was never opened.
    pub(super) fn reply_to(&mut self, caller: Caller, reply: Reply) {
        self.replies.push((caller, reply));
    }

    /// Takes out the replies of this batch.
    pub(super) fn take_replies(&mut self) -> Vec<(Caller, Reply)> {
        std::mem::take(&mut self.replies)
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        if self.has_more() {
            Some(Instant::ZERO)
        } else {
            let tokens = Instant::earlier(self.tokens.poll_timeout(), self.permissions.poll_timeout());
            Instant::earlier(self.deadlines.next(), tokens)
        }
    }

    /// Takes out a call whose deadline has come.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<Ticket> {
        self.deadlines.pop_due(now)
    }

    /// Returns the proposals for this index, by the terms in which they were made.
    pub(super) fn proposed_at(&self, index: Index) -> Vec<(Term, Ticket)> {
        let range = (index, Term(0))..=(index, Term(u64::MAX));
        self.proposed.range(range).map(|((_, term), ticket)| (*term, *ticket)).collect()
    }

    /// Returns the proposals for this index and all before it.
    pub(super) fn proposed_up_to(&self, index: Index) -> Vec<Ticket> {
        self.proposed.range(..=(index, Term(u64::MAX))).map(|(_, ticket)| *ticket).collect()
    }

    /// Returns the calls that wait for our store to get to this index or one before it.
    pub(super) fn caught_up_by(&self, index: Index) -> Vec<Ticket> {
        self.catching_up.range(..=(index, Ticket(u64::MAX))).map(|((_, ticket), ())| *ticket).collect()
    }

    /// Returns the calls that a confirmation of this round lets go on.
    pub(super) fn confirmed_by(&self, round: Round) -> Vec<Ticket> {
        let end = (round, Ticket(u64::MAX));
        self.confirming.range(..=end).map(|((_, ticket), ())| *ticket).collect()
    }

    /// Returns calls whose stage is as `wanted`, in the order in which they came.
    pub(super) fn in_stage(&self, wanted: impl Fn(&OpenCall) -> bool) -> Vec<Ticket> {
        self.open.iter().filter(|(_, open)| wanted(open)).map(|(ticket, _)| *ticket).collect()
    }
}
