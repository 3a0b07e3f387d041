//! The close of a batch: what was committed is applied, calls are answered, and all that is to be written or sent leaves at once.
//! Reads that wait for news are looked at here, and those that take long take turns.

use std::sync::Arc;

use super::Agent;
use super::calls::target::Target;
use super::calls::{Caller, OpenCall, Stage, limits, resend};
use crate::acl::Authority;
use crate::api::snapshot::Step;
use crate::api::{Error, Reply, Response};
use crate::id::{Index, Ticket};
use crate::io::{Notice, Output, ServerEvent};
use crate::raft::{Entry, Event, Payload};
use crate::rpc::{Body, ForwardOutcome};
use crate::store::kv::Sweeping;
use crate::store::{Command, StoreChange, StoreQuery};
use crate::time::{Duration, Instant};
use crate::view::read::{self, Evaluation, IfUnchanged};
use crate::view::{AgentStatistics, View};
use crate::watch::Interest;

/// The pause between two batches that write some of what large changes have left.
const SWEEP_PAUSE: Duration = Duration::from_millis(10);

/// How many woken calls are looked at in one batch.
const WOKEN_AT_ONCE: usize = 1024;

impl Agent {
    /// Closes the batch. Each step stands where it does for a reason.
    pub(super) fn close_batch(&mut self) {
        // First, as calls that relied on the last leader must not be answered by anything below.
        self.follow_leader();
        // They lead to calls on the cluster, whose proposals belong into this batch's write.
        self.poll_services();
        // Before anything is read from the store.
        self.apply_committed();
        // Once for all that was applied: at a start, a later entry may have mended what an earlier one wrote.
        self.report_useless_tokens();
        // Compares the catalog with the pool: once all that was committed is in the catalog, and nothing is proposed twice.
        let (cx, raft, storage) = (&mut self.cx, &mut self.raft, &mut self.storage);
        self.leadership.reconcile(cx, raft, storage, &self.membership.gossip, &self.store);
        // A snapshot is of all that is applied.
        let is_early = cx.chooses_rarely(&mut self.rng, 512);
        storage.poll_snapshots(cx, raft, &self.store, is_early);
        let (now, lately) = (cx.now, cx.config.raft.election_timeout);
        let said = |id| self.peers.knows(now, lately, id);
        if self.leadership.observe(cx, raft, storage, &self.store, &said) {
            self.route_held();
        }
        // Once for the whole batch, however many entries have touched what a call waits for.
        self.answer_woken();
        // All reads that came or woke in this batch share one round, …
        self.raft.begin_requested_round();
        // … and those of earlier rounds are answered. A write among them is the last thing that this batch may propose.
        self.answer_confirmed();
        self.answer_queued();
        let seq = self.storage.last_seq().next();
        let ready = self.raft.poll_ready(seq);
        for event in ready.events {
            let leader = if let Event::LeaderChanged { leader, .. } = &event { *leader } else { None };
            let name = leader.and_then(|id| self.membership.view().names.get(&id).cloned());
            self.cx.notify(Notice::Raft(event));
            if let Some(name) = name {
                self.cx.notify(Notice::Servers(ServerEvent::NewLeader { name }));
            }
        }
        // The view has the pool's in it.
        self.membership.refresh_view(&self.cx);
        self.cx.protocols = Arc::clone(&self.membership.view().protocols);
        // Before anything leaves that others may act on: an older view may claim a lease that we have given up.
        self.publish();
        // The older view may have held what is discarded.
        self.storage.discard_obsolete_stores(&mut self.cx);
        self.send_replies();
        // After the replies: the owner stops with that.
        self.membership.notify_left(&mut self.cx);
        // Messages that need not wait for the disk may overtake the write.
        self.storage.write(&mut self.cx, &self.raft, seq, ready.write);
        while let Some((to, message)) = self.raft.poll_message() {
            if self.can_read(to, &message) {
                self.send(to, Body::Raft(message));
            }
        }
        if self.cx.config.server {
            // After the write, which takes from what was reserved.
            self.storage.reserve(&mut self.cx);
            self.storage.assess(&self.cx, &mut self.raft);
            self.storage.mark_log(&mut self.cx, &self.raft);
        }
        // Nobody waits for that, and many batches may follow each other at once.
        if self.next_sweep.is_none_or(|due| due <= self.cx.now) {
            let limits = &self.cx.config.limits;
            let has_more = self.store.sweep(Sweeping { large_change: limits.large_change, rows: limits.sweep_rows });
            self.next_sweep = has_more.then(|| self.cx.now + SWEEP_PAUSE);
        }
        // Last, as it may lead to another batch.
        self.handle_internal_replies();
    }

    /// Compares who leads with the last batch, and moves the calls that relied on it.
    fn follow_leader(&mut self) {
        let Some(known) = self.leadership.observe_leader(&self.raft) else { return };
        // Even if we did not lead when the last batch was closed: leadership may be won and lost in one.
        self.handle_leadership_lost();
        self.leadership.begin(&self.cx, &self.raft);
        self.led_since = self.cx.now;
        if known.leader.is_some() {
            self.handle_new_leader();
        }
    }

    /// Restarts the calls that relied on our leadership, if we led and do not any more, or do so again in another
    /// term.
    fn handle_leadership_lost(&mut self) {
        let relied = |open: &OpenCall| match open.stage {
            Stage::Confirming(_) | Stage::Blocked | Stage::Queued(_) => true,
            // It waited until we know all tokens.
            Stage::CatchingUp(_) => open.call.request.read_options().is_none(),
            _ => false,
        };
        for ticket in self
            .calls
            .in_stage(|open| relied(open) && Target::of(&self.cx.config, &open.call.request) == Target::Leader)
        {
            self.calls.unblock(ticket);
            self.restart(ticket);
        }
        self.answer_transfers();
        // Proposals may yet be committed by our successor: we shall see them applied, or others in their place.
        let deadline = self.cx.now + self.cx.config.limits.leader_wait;
        let (leads, term) = (self.raft.is_leader(), self.raft.status().term);
        let left = |open: &OpenCall| matches!(open.stage, Stage::Proposed(at) if !leads || at.term < term);
        for ticket in self.calls.in_stage(left) {
            self.calls.limit_deadline(ticket, deadline);
        }
    }

    /// Answers those who have asked for leadership to be transferred, once it is known who leads.
    fn answer_transfers(&mut self) {
        use crate::api::{Request, agent, operator};

        let Some(leader) = self.raft.leader() else { return };
        for ticket in self.calls.in_stage(|open| open.stage == Stage::Transferring) {
            let is_wanted = self.calls.get(ticket).is_some_and(|open| match open.call.request {
                Request::Operator(operator::Request::TransferLeader { to }) => to.unwrap_or(leader) == leader,
                Request::Agent(agent::Request::StepDown) => true,
                _ => false,
            });
            let is_done = leader != self.cx.config.id && is_wanted;
            let ends = self.calls.get(ticket).is_some_and(|open| open.call.request == agent::Request::StepDown.into());
            if is_done && ends {
                // The owner ends us with the answer. Others must learn first who leads: what they send us meanwhile is refused, and
                // not lost.
                let later = self.cx.now + self.cx.config.raft.heartbeat_interval * 2;
                self.calls.enter(ticket, Stage::Pending, Some(later));
                continue;
            }
            self.calls.reply(ticket, if is_done { Ok(Response::Done(true)) } else { Err(Error::NoSuccessor) });
        }
    }

    /// Applies whatever was committed.
    pub(super) fn apply_committed(&mut self) {
        while let Some(entry) = self.raft.poll_committed() {
            self.storage.note_applied(entry.size());
            let reply = self.apply(&entry);
            for (term, ticket) in self.calls.proposed_at(entry.index) {
                if term == entry.term {
                    let reply = self.redact(ticket, reply.clone());
                    self.calls.reply(ticket, reply);
                } else {
                    // Another leader's entry took this place: ours never happened, and may be tried again.
                    lictor_base::reached!("another leader's entry takes the place of a proposal");
                    self.restart(ticket);
                }
            }
        }
        self.answer_caught_up();
    }

    fn apply(&mut self, entry: &Entry) -> Reply {
        match &entry.payload {
            Payload::Noop => {
                self.store.note_applied(entry.index);
                // No call can have proposed it.
                Err(Error::LeadershipLost)
            }
            Payload::Configuration(_) => {
                self.store.note_applied(entry.index);
                Ok(Response::Done(true))
            }
            Payload::Command(bytes) => match Command::decode(bytes, self.cx.config.protocol) {
                Ok(command) => self.apply_command(entry.index, command),
                Err(error) => panic!("entry {} of the log is no command: {error}", entry.position()),
            },
        }
    }

    fn apply_command(&mut self, index: Index, command: Command) -> Reply {
        if let Command::EndLockDelays(_) = command {
            self.leadership.lock_delays.note_ended(self.cx.now);
        }
        if let Command::ReapTombstones { .. } = command {
            // It may raise the index of any list, and touches none.
            self.shared_result.forget();
        }
        if let Command::Upgrade { to } = command
            && to > self.store.protocol()
        {
            self.cx.notify(Notice::Servers(ServerEvent::InForce { version: to }));
        }
        self.leadership.note_command(&self.cx, &self.membership.gossip, &command);
        let replaces_much = matches!(command, Command::Restore { step: Step::Finish { .. } | Step::Abort, .. });
        let before = replaces_much.then(|| self.store.clone());
        let applied = self.store.apply(index, command);
        self.storage.retire(before);
        applied.touched.iter().for_each(|touch| self.handle_change(touch));
        applied.response
    }

    /// Wakes whoever waits for a change of the store.
    pub(super) fn handle_change(&mut self, touch: &StoreChange) {
        self.shared_result.note_change(touch);
        self.calls.wake(touch);
        self.leadership.observe_change(self.cx.now, &self.store, touch);
    }

    /// Goes on with the calls that waited for our store to get as far as the leader's was.
    pub(super) fn answer_caught_up(&mut self) {
        for ticket in self.calls.caught_up_by(self.store.index()) {
            self.advance(ticket);
        }
    }

    /// Answers a read of the store's tables, blocks it, or queues it if it takes long.
    pub(super) fn answer_or_block(&mut self, ticket: Ticket, authority: &Authority) {
        let until = self.block_until(ticket).unwrap_or(self.cx.now);
        let Some(open) = self.calls.get(ticket) else { return };
        let (store, request) = (&self.store, &open.call.request);
        let if_unchanged =
            if until > self.cx.now { IfUnchanged::Block { seen: open.seen } } else { IfUnchanged::Answer };
        let has_turn = matches!(open.stage, Stage::Queued(_));
        let evaluation =
            read::evaluate(store, authority, request, self.read_meta(), if_unchanged, |query| match has_turn {
                true => self.shared_result.read(store, request, self.calls.has_others_queued()),
                false if store.takes_long(query) => None,
                false => store.read(query),
            });
        // A queued read is counted already.
        let room = if has_turn { Ok(()) } else { self.calls.check_blocked(self.cx.config.limits.blocked_queries) };
        match (evaluation, room) {
            (Evaluation::Answer(reply), _) => self.calls.reply(ticket, reply),
            (_, Err(busy)) => self.calls.reply(ticket, Err(busy)),
            (Evaluation::Block { seen }, _) => {
                let interest = StoreQuery::of(request).and_then(Interest::of);
                self.calls.block(ticket, interest, until, seen);
            }
            (Evaluation::Deferred, _) if has_turn => self.calls.reply(ticket, Err(Error::NoAnswer)),
            (Evaluation::Deferred, _) => {
                lictor_base::reached!("a long read waits for its turn");
                self.calls.queue(ticket);
            }
        }
    }

    /// Returns until when a query blocks at most; `None` if it does not block. The client's own agent draws the jitter, once.
    pub(super) fn block_until(&mut self, ticket: Ticket) -> Option<Instant> {
        let open = self.calls.get_mut(ticket).filter(|open| open.call.request.is_blocking())?;
        let wait = open.call.request.read_options()?.wait;
        let limits = &self.cx.config.limits;
        Some(*open.block_until.get_or_insert_with(|| match wait {
            // The agent that asked has drawn its share, and gives up soon after: neither more nor less is wanted.
            Some(wait) if open.caller.is_agent() => self.cx.now + wait.min(limits::longest_draw(limits)),
            wait => self.cx.now + limits::longest_block(limits, &mut self.rng, wait),
        }))
    }

    /// Returns whether a blocked call's result may be newer than what it asked for.
    fn may_have_news(&self, ticket: Ticket) -> bool {
        let Some(open) = self.calls.get(ticket) else { return false };
        let Some(read) = open.call.request.read_options() else { return false };
        open.stage == Stage::Blocked
            && StoreQuery::of(&open.call.request)
                .is_some_and(|question| self.store.may_have_changed(question, read.index))
    }

    /// Looks again at the blocked calls whose result may have changed. Very many have to wait for the next batch.
    fn answer_woken(&mut self) {
        if self.cx.chooses_rarely(&mut self.rng, 8)
            && let Some(ticket) = self.calls.any_blocked(&mut self.rng)
        {
            self.calls.unblock(ticket);
            self.advance(ticket);
        }
        for _ in 0..WOKEN_AT_ONCE {
            let Some(ticket) = self.calls.pop_woken() else { return };
            if self.may_have_news(ticket) {
                self.calls.unblock(ticket);
                self.advance(ticket);
            }
        }
    }

    /// Looks at one of the reads that take long. What else is due has its turn before the next one.
    fn answer_queued(&mut self) {
        if let Some(ticket) = self.calls.next_queued() {
            self.advance(ticket);
        }
        if self.calls.next_queued().is_none() {
            self.shared_result.forget();
        }
    }

    /// Goes on with the calls that waited for a quorum to confirm that we lead.
    fn answer_confirmed(&mut self) {
        let Some(round) = self.raft.confirmed_round() else { return };
        for ticket in self.calls.confirmed_by(round) {
            self.advance(ticket);
        }
    }

    /// Returns a view of the store as it is now.
    pub(super) fn take_view(&self) -> View {
        let registered = self.services.counts(&self.cx);
        let statistics =
            AgentStatistics { dropped: self.dropped, snapshot: self.storage.newest_snapshot(), registered };
        View::new(&self.cx.config, &self.raft, self.serves_as_leader(), &self.store, self.membership.view(), statistics)
    }

    fn publish(&mut self) {
        let mut view = self.take_view();
        if self.cx.chooses_rarely(&mut self.rng, 16) {
            view = view.without_lease();
        }
        if !view.is_equivalent_to(&self.view) {
            self.view = Arc::new(view);
            self.cx.output(Output::Publish(Arc::clone(&self.view)));
        }
    }

    fn send_replies(&mut self) {
        for (caller, reply) in self.calls.take_replies() {
            match caller {
                Caller::Client(id) => self.cx.output(Output::Reply { id, reply }),
                Caller::Internal(id) => self.calls.internal.handle_reply(id, reply),
                Caller::Peer { peer, address, origin, id, knows, .. } => {
                    let outcome = ForwardOutcome::Reply(resend::fit(reply, knows));
                    self.cx.reply_to(peer, address, knows, Body::ForwardReply { id, origin, outcome });
                }
            }
        }
    }
}
