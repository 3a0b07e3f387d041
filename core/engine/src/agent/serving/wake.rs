//! Wakes waiting calls when the event that they wait for occurs. A woken call resumes processing, and must pass all
//! checks again.

use bytes::Bytes;

use super::resolution::sources;
use crate::agent::Agent;
use crate::agent::access::{RESET_FILE, reset_index_in};
use crate::agent::calls::target::Target;
use crate::agent::calls::tokens::{self, Question};
use crate::agent::calls::{OpenCall, Stage};
use crate::agent::file_tasks::{Purpose, WhenDurable};
use crate::api::{Error, Reply, Request, Response, agent, operator};
use crate::disk::file::FileOp;
use crate::id::Ticket;
use crate::rare::Choice;
use crate::state::store::{StoreChange, StoreQuery};

/// The maximum number of woken calls that one batch evaluates. Their replies are in memory together.
const MAX_WOKEN_PER_BATCH: usize = 256;

impl Agent {
    /// Handles a change to the store: wakes the affected blocking queries, and updates the affected session timers.
    pub(in crate::agent) fn handle_change(&mut self, change: &StoreChange) {
        self.turnover.note_change(&self.store, change);
        self.shared_result.note_change(change);
        self.calls.wake(change);
        if self.change_journal.is_some() {
            self.record_change(change);
        }
        self.leadership.observe_change(self.cx.now, &self.store, change);
    }

    /// Advances the blocked queries whose result may have changed, up to the per-batch limit.
    pub(in crate::agent) fn advance_woken(&mut self) {
        // A spurious wake-up must be harmless. Simulations check that.
        if self.cx.chooses_rarely(&mut self.rng, Choice::SpuriousWake)
            && let Some(ticket) = self.calls.any_blocked(&mut self.rng)
        {
            self.advance(ticket);
        }

        self.calls.is_at_batch_limit = false;
        for _ in 0..MAX_WOKEN_PER_BATCH {
            let Some(ticket) = self.calls.pop_woken() else { return };
            if self.may_have_changed(ticket) {
                self.advance(ticket);
            }
        }
        self.calls.is_at_batch_limit = true;
    }

    /// Returns whether a blocked call's result may have changed since the index that the call specified.
    fn may_have_changed(&self, ticket: Ticket) -> bool {
        let Some(open) = self.calls.get(ticket) else { return false };
        if open.stage != Stage::Blocked {
            return open.stage == Stage::Copying;
        }
        let request = &open.call.request;

        // The store's indexes reflect neither new permissions nor a stream's position.
        if open.is_outdated || matches!(request, Request::Changes(_)) {
            return true;
        }
        match request.read_options() {
            Some(read) => StoreQuery::of(request)
                .is_some_and(|query| self.store.may_have_changed_with(query, open.refinement.as_deref(), read.index)),
            None => matches!(request, Request::Agent(_)),
        }
    }

    /// Processes the next queued read. Each call handles only one read, so that other work can run between reads.
    pub(in crate::agent) fn advance_queued(&mut self) {
        if let Some(ticket) = self.calls.next_queued() {
            self.advance(ticket);
        }

        if !self.calls.has_queued() {
            self.shared_result.forget();
        }
        while let Some(result) = self.shared_result.pop_obsolete() {
            self.free_in_background(result);
        }
    }

    /// Advances the calls that were waiting for a read-index round, once a quorum has confirmed that round.
    pub(in crate::agent) fn advance_confirmed(&mut self) {
        let Some(round) = self.raft.confirmed_round() else { return };
        for ticket in self.calls.confirmed_by(round) {
            self.advance(ticket);
        }
    }

    /// Resumes the calls that were waiting for a log index that the store has now applied.
    pub(in crate::agent) fn advance_caught_up(&mut self) {
        for ticket in self.calls.caught_up_by(self.store.index()) {
            self.advance(ticket);
        }
    }

    /// Handles a server's reply to a request to resolve a token, and advances the calls that are waiting for the token.
    /// If the reply needs the leader's confirmation, queries the leader instead.
    pub(in crate::agent) fn handle_token_reply(&mut self, question: Question, reply: &Reply) {
        let sources = sources(&self.cx, &self.store, self.calls.tokens.replica_valid_from);
        let needs_leader = self.calls.tokens.handle_reply(sources, &question, reply);
        if !needs_leader {
            return self.handle_token(&question.id);
        }

        if self.calls.tokens.expects_no_leader(&self.cx.config, &question.id) {
            let stage = Stage::Authorizing(question.id.clone());
            let waiting: Vec<Ticket> = self.calls.authorizing(&question.id).collect();
            for ticket in waiting {
                self.calls.enter(ticket, stage.clone(), Some(self.cx.now + tokens::LEADERLESS_WAIT));
            }
        }
        self.resolve_token(question.id, true);
    }

    /// Applies the ACL down policy to a token after the attempt to resolve it has timed out.
    fn handle_token_timeout(&mut self, id: &str) {
        let sources = sources(&self.cx, &self.store, self.calls.tokens.replica_valid_from);
        self.calls.tokens.handle_timeout(sources, id);
        self.handle_token(id);
    }

    /// Resumes the calls that were waiting for the token `id`. Call this once `authority_of` can resolve the token.
    fn handle_token(&mut self, id: &str) {
        self.recheck_token(id);

        let waiting: Vec<Ticket> = self.calls.authorizing(id).collect();
        // This can run while a batch closes, after the services have been polled. A call may change them again.
        self.open_batch |= !waiting.is_empty();
        for ticket in waiting {
            self.advance(ticket);
        }
    }

    /// Rechecks the tokens of waiting calls. Each token is resolved again when its recheck is due.
    pub(in crate::agent) fn recheck_tokens(&mut self) {
        while let Some(secret) = self.calls.permissions.pop_due(self.cx.now) {
            if self.recheck_token(&secret) {
                continue;
            }
            match self.calls.permissions.begin_resolving(&secret, self.cx.now + tokens::wait(&self.cx.config)) {
                None => self.resolve_token(secret, false),
                Some(deadline) if deadline <= self.cx.now => self.handle_token_timeout(&secret),
                // A change to the replica, or a reload, has caused this recheck while the lookup is still under way.
                Some(_) => {}
            }
        }
    }

    /// Passes the servers' reply to the cache, and serves the calls that are waiting for it.
    pub(in crate::agent) fn handle_cache_reply(&mut self, id: u64, reply: Reply) {
        self.cache.note_contact(id, self.contact_lost_at(self.cache.datacenter_of(id)));
        self.cache.retain_calls(id, |ticket| self.calls.get(ticket).is_some());
        for (ticket, outcome) in self.cache.handle_reply(&mut self.cx, &mut self.rng, id, reply) {
            if self.settle_cached(ticket, outcome) {
                self.restart(ticket);
            }
        }
    }

    /// Passes the servers' reply to a copy, and resumes the calls that it concerns.
    pub(in crate::agent) fn handle_copy_reply(&mut self, id: u64, reply: Reply) {
        let woken = self.copies.handle_reply(&self.cx, id, reply);
        let are_many = woken.calls.len() > MAX_WOKEN_PER_BATCH;
        for ticket in woken.calls {
            // Large or numerous replies are spread over several batches, so that they are not in memory together.
            if woken.are_long {
                self.calls.queue(ticket);
            } else if are_many {
                self.calls.wake_one(ticket);
            } else {
                self.advance(ticket);
            }
        }

        // Forwarded watches move only now, so a copy that the servers refuse never disturbs them.
        if let Some(digest) = woken.key_digest {
            for ticket in self.calls.take_key_watches(self.cx.now, digest) {
                lictor_base::reached!("a forwarded watch moves to the copy of its key");
                self.withdraw(ticket);
            }
        }
    }

    /// Handles the contents of the ACL reset file, and resumes the calls that were waiting for it to be read. If the
    /// file authorizes another ACL bootstrap, deletes the file to prevent its reuse.
    pub(in crate::agent) fn handle_reset_file(&mut self, content: &[u8]) {
        let index = reset_index_in(content);
        for ticket in self.calls.in_stage(|open| open.stage == Stage::ReadingReset) {
            if let Some(open) = self.calls.get_mut(ticket) {
                open.reset_index = Some(index);
            }
            if index == self.store.reset_index() {
                self.cx.change_files(
                    Purpose::State(WhenDurable::Nothing),
                    vec![FileOp::Remove { file: RESET_FILE.to_owned() }],
                );
            }
            self.advance(ticket);
        }
    }

    /// Handles the result of a key fetch, and restarts the calls that are waiting for keys.
    pub(in crate::agent) fn handle_fetched(&mut self, id: u64, body: Result<Bytes, String>) {
        if self.logins.keys.handle_fetched(&mut self.cx, id, body) {
            self.share_keys();
            for ticket in self.calls.in_stage(|open| open.stage == Stage::FetchingKeys) {
                self.restart(ticket);
            }
        }
    }

    /// Restarts the calls that relied on this server's leadership in an earlier term.
    pub(in crate::agent) fn handle_leadership_lost(&mut self) {
        let relies_on_leadership = |open: &OpenCall| match open.stage {
            Stage::Confirming(_) | Stage::Blocked | Stage::Queued(_) => true,
            // This covers a write that was waiting for the first entry of the term.
            Stage::CatchingUp(_) => open.call.request.read_options().is_none(),
            _ => false,
        };
        let needs_leader = |open: &OpenCall| Target::of(&self.cx.config, &open.call.request) == Target::Leader;
        for ticket in self.calls.in_stage(|open| relies_on_leadership(open) && needs_leader(open)) {
            self.restart(ticket);
        }

        self.answer_transfers();

        // The next leader may still commit or replace these proposals, so give them a deadline instead of failing them
        // now.
        let deadline = self.cx.now + self.cx.config.limits.leader_wait;
        let is_leader = self.raft.is_leader();
        let term = self.raft.status().term;
        let is_orphaned = |open: &OpenCall| matches!(open.stage, Stage::Proposed(at) if !is_leader || at.term < term);
        for ticket in self.calls.in_stage(is_orphaned) {
            self.calls.limit_deadline(ticket, deadline);
        }
    }

    /// Answers the pending leadership transfer requests once a leader is known.
    fn answer_transfers(&mut self) {
        let Some(leader) = self.raft.leader() else { return };
        for ticket in self.calls.in_stage(|open| open.stage == Stage::Transferring) {
            let is_wanted = self.calls.get(ticket).is_some_and(|open| match open.call.request {
                Request::Operator(operator::Request::TransferLeader { to }) => to.unwrap_or(leader) == leader,
                Request::Agent(agent::Request::StepDown) => true,
                _ => false,
            });
            let is_done = leader != self.cx.config.id && is_wanted;
            let is_stepping_down =
                self.calls.get(ticket).is_some_and(|open| open.call.request == agent::Request::StepDown.into());

            if is_done && is_stepping_down {
                // Delay the reply, because the driver stops the agent as soon as it receives the reply. Until the other
                // agents know the new leader, this server should stay up to reject their calls, which would otherwise
                // be lost.
                let later = self.cx.now + self.cx.config.raft.heartbeat_interval * 2;
                self.calls.enter(ticket, Stage::SteppingDown, Some(later));
                continue;
            }
            self.calls.reply(ticket, if is_done { Ok(Response::Done(true)) } else { Err(Error::NoSuccessor) });
        }
    }

    /// Handles a call's deadline. The effect depends on the call's stage.
    pub(in crate::agent) fn handle_deadline(&mut self, ticket: Ticket) {
        if self.handle_fallback_deadline(ticket) {
            return self.advance(ticket);
        }

        let Some(open) = self.calls.current(ticket) else { return };
        let reply = match (&open.stage, &open.call.request) {
            (Stage::Firing(_), _) => return self.answer_firing(ticket),
            (Stage::Blocked | Stage::Copying, _) => return self.advance(ticket),
            (Stage::TooStale | Stage::ComparingServers | Stage::FetchingKeys | Stage::Postponed, _) => {
                return self.restart(ticket);
            }
            (Stage::Held, _) if self.cx.now < open.leader_deadline => return self.advance(ticket),
            (Stage::Forwarded(_), _) => return self.handle_overdue(ticket),
            (Stage::Unsettled, _) => return self.handle_unsettled(ticket),
            (Stage::FailingOver(failover), _) => return self.fail_over(ticket, failover.clone()),
            (Stage::Authorizing(id), _) => return self.handle_token_timeout(&id.clone()),
            (Stage::ReadingReset, _) => return self.handle_reset_file(&[]),
            (Stage::SteppingDown | Stage::Syncing, _) => Ok(Response::Done(true)),
            (Stage::Pending, Request::Agent(crate::api::agent::Request::TlsStatus(_))) => self.end_tls_survey(ticket),
            (Stage::Pending, Request::Exec(request)) => Ok(self.services.end_collecting(ticket, request)),
            (Stage::Held, _) if self.cx.config.server && self.remote_datacenter(&open.call).is_some() => {
                Err(self.unreached(&open.call))
            }
            // A leader holds a call only during a membership change or a leadership transfer.
            (Stage::Held, _) if self.serves_as_leader() => Err(Error::ChangeUnderWay),
            (Stage::Held, _) if !self.cx.config.server && self.membership.router.is_empty() => Err(Error::NoServers),
            // This follower is too slow to catch up with its leader.
            (Stage::CatchingUp(_), _) if !self.raft.is_leader() && self.raft.leader().is_some() => Err(Error::NoAnswer),
            (Stage::Held | Stage::Confirming(_) | Stage::CatchingUp(_) | Stage::Queued(_), _) => Err(Error::NoLeader),
            (Stage::Proposed(_), _) => Err(Error::LeadershipLost),
            (Stage::Transferring, _) => Err(Error::NoSuccessor),
            (Stage::Pending, _) => Err(Error::NoAnswer),
        };

        self.calls.reply(ticket, reply);
    }
}
