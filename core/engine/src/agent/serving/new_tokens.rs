//! Makes a token work as soon as its creation is acknowledged.
//!
//! Only the leader is certain to know a new token. Another agent therefore asks once per call before it treats a token
//! as unknown, unless the call is a stale read. A follower then waits until it has applied the token's creation.

use super::authorization::caller_token;
use crate::agent::Agent;
use crate::agent::action::{Action, InternalCall};
use crate::agent::calls::target::Target;
use crate::agent::calls::{OpenCall, Stage};
use crate::api::cached::Refresh;
use crate::api::{Call, Consistency, ReadOptions, Reply, Request, Response, acl};
use crate::id::{Index, Ticket};
use crate::state::authorize;
use crate::state::view;

/// The next step in ruling out that a call's token is new.
#[derive(Clone, Copy, Debug)]
pub(super) enum Inquiry {
    /// Ask this datacenter's leader about a token that this server's store lacks.
    AskLeader,
    /// Resolve a token again that did not exist at its last lookup.
    ResolveAgain,
    /// Wait for the next entry, because the store has not reached the token's creation.
    CatchUp,
}

impl Agent {
    /// Returns what this agent must do before it authorizes a call, or `None` if its knowledge of the token suffices.
    pub(super) fn inquiry_for(&self, open: &OpenCall) -> Option<Inquiry> {
        let config = &self.cx.config;
        let call = &open.call;
        if !config.acl.is_on() {
            return None;
        }
        if let Some(created) = open.token_created {
            return (self.store.visible_index() < created).then_some(Inquiry::CatchUp);
        }
        let secret = caller_token(config, call);
        // A call that is resumed after waiting has been authorized before.
        let has_waited = open.authority.is_some() || matches!(open.stage, Stage::Blocked | Stage::Queued(_));
        if has_waited || !self.needs_current_token(call) || authorize::agent_master(config, secret).is_some() {
            return None;
        }
        if self.calls.tokens.was_unknown_before(self.token_sources(), secret, open.opened)
            && !self.store.is_stored_locally(secret)
        {
            return Some(Inquiry::ResolveAgain);
        }
        let is_leaders_call = Target::of(config, &call.request) == Target::Leader;
        (!is_leaders_call && self.may_lag_behind(secret)).then_some(Inquiry::AskLeader)
    }

    /// Returns whether a call must be accepted with a token that has just been created.
    fn needs_current_token(&self, call: &Call) -> bool {
        let request = match &call.request {
            // With an unknown token, any other read bypasses the cache.
            Request::Cached(cached) if cached.datacenter.is_some() || cached.refresh() != Some(Refresh::Watch) => {
                return false;
            }
            Request::Cached(cached) => &cached.request,
            Request::Agent(_) if call.token.is_none() => return false,
            request => request,
        };
        // A prepared query is authorized when it is executed.
        (authorize::needs_token(&self.cx.config, request) || matches!(request, Request::Prepared(_)))
            && request.read_options().is_none_or(|read| read.consistency != Consistency::Stale)
    }

    /// Returns whether this datacenter's leader may store a token that this server lacks.
    fn may_lag_behind(&self, secret: &str) -> bool {
        let config = &self.cx.config;
        let is_missing = config.server && secret != acl::ANONYMOUS && self.store.token(secret).is_none();
        let is_certain =
            self.serves_as_leader() && view::is_certain(Consistency::Default, self.cx.now, self.raft.lease_until());
        // In a secondary datacenter, global tokens must work without a local leader.
        let may_be_local = || {
            self.may_store_tokens()
                && self.raft.leader().is_some()
                && !matches!(self.calls.tokens.latest(secret), Some(Ok(_)))
        };
        is_missing && !is_certain && self.raft.has_state() && (authorize::keeps_tokens(config) || may_be_local())
    }

    /// Carries out the step that [`inquiry_for`](Self::inquiry_for) has returned.
    pub(super) fn inquire(&mut self, ticket: Ticket, inquiry: Inquiry) {
        let Some(open) = self.calls.current_mut(ticket) else { return };
        open.token_created.get_or_insert(Index(0));
        let deadline = open.leader_deadline;
        match inquiry {
            Inquiry::AskLeader => {
                lictor_base::reached!("a server asks the leader about a token that it does not know");
                let id = caller_token(&self.cx.config, &open.call).to_owned();
                let request = acl::Request::Resolve { id, known: None, read: ReadOptions::default() };
                // Naming the datacenter keeps a secondary's leader from asking the primary.
                let call = Call { datacenter: Some(self.cx.config.datacenter.clone()), ..Call::new(request) };
                self.cx.act(Action::Call(InternalCall::NewToken(ticket), call));
                self.calls.enter(ticket, Stage::Pending, None);
            }
            Inquiry::ResolveAgain => self.ask_for_caller(ticket),
            Inquiry::CatchUp => self.calls.enter(ticket, Stage::CatchingUp(self.store.index().next()), Some(deadline)),
        }
    }

    /// Handles the leader's answer about the token of a call. Returns whether the caller must restart that call.
    pub(in crate::agent) fn handle_inquiry(&mut self, ticket: Ticket, reply: Reply) -> bool {
        let Some(open) = self.calls.get_mut(ticket) else { return false };
        let is_missing = self.store.token(caller_token(&self.cx.config, &open.call)).is_none();
        match reply {
            Ok(Response::Tokens(read)) => {
                open.token_created = Some(read.value.first().map_or(Index(0), |token| token.create_index));
            }
            Err(error) if is_missing && authorize::keeps_tokens(&self.cx.config) => {
                self.calls.reply(ticket, Err(error));
                return false;
            }
            // A secondary datacenter that does not store the token resolves it in the primary.
            _ => {}
        }
        true
    }
}
