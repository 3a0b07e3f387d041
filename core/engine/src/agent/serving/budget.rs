//! Chooses the budgets that a call is charged to: a rate, and the memory for a large read.

use super::authorization::caller_token;
use crate::agent::Agent;
use crate::agent::calls::{Caller, Charge, Class, SMALL_READ_BYTES, Turn};
use crate::api::{Call, Error, Request, acl};
use crate::id::Ticket;
use crate::rules::acl::Authority;
use crate::state::authorize;

impl Agent {
    /// Counts a new call against the rate limit that applies to it, and returns when the call may start. Fails if the
    /// call's class has used up its rate.
    pub(super) fn charge_rate(&mut self, caller: Caller, call: &Call) -> Result<Turn, Error> {
        let Some(limit) = self.calls.rate_limit(&self.cx, &self.raft, &self.membership.gossip, caller, call) else {
            return Ok(Turn { start: self.cx.now, charge: None });
        };
        if !self.cx.config.acl.is_on() {
            return self.calls.take_turn(&self.cx, limit, Class::Valid, call);
        }

        let token = caller_token(&self.cx.config, call).to_owned();
        let current = self.authority_of(&token);
        let needs_lookup = current.is_none();
        let known = current.or_else(|| self.calls.tokens.latest(&token));
        let class = self.forecast(call, &token, known.as_ref());
        let turn = self.calls.take_turn(&self.cx, limit, class, call);

        // Anybody can make up tokens, so only an admitted call has a new token looked up.
        let may_look_up = turn.is_ok() || known.is_some();
        if needs_lookup && may_look_up && self.calls.rates.begin_lookup(self.cx.now, &token) {
            self.resolve_token(token, false);
        }
        turn
    }

    /// Returns the class of a call, as far as this agent can tell from what it knows about the call's token.
    fn forecast(&self, call: &Call, token: &str, known: Option<&Result<Authority, Error>>) -> Class {
        let allowed = if token == acl::ANONYMOUS { Class::Anonymous } else { Class::Valid };
        match known {
            _ if self.calls.rates.was_denied(self.cx.now, call) => Class::Denied,
            None if allowed == Class::Valid => Class::Unresolved,
            Some(Err(_)) if !authorize::needs_token(&self.cx.config, &call.request) => Class::Anonymous,
            Some(Err(_)) => Class::Denied,
            Some(Ok(authority)) if self.expects_denial(call, authority) => Class::Denied,
            None | Some(Ok(_)) => allowed,
        }
    }

    /// Returns whether `authority` denies a call. Returns `false` if that depends on data that this agent lacks.
    fn expects_denial(&self, call: &Call, authority: &Authority) -> bool {
        let config = &self.cx.config;
        let needs_rows = authorize::depends_on_rows(&call.request) || matches!(call.request, Request::Session(_));
        let is_remote = call.datacenter.as_ref().is_some_and(|name| *name != config.datacenter);
        let can_tell = !is_remote && (config.server || !needs_rows);
        can_tell && !authorize::allows(config, &self.store, &call.request, authority)
    }

    /// Charges a new read on a server to the budget of callers with a valid token, or to that of all other callers.
    /// Fails if that budget is exhausted.
    pub(super) fn charge_read(&mut self, ticket: Ticket) -> Result<(), Error> {
        let config = &self.cx.config;
        let open = self.calls.get(ticket).filter(|open| config.server && !matches!(open.caller, Caller::Internal(_)));
        let Some(open) = open else { return Ok(()) };
        let bytes = open.call.memory_size() + open.refinement.as_ref().map_or(0, |filter| filter.memory_size());
        if bytes <= SMALL_READ_BYTES {
            return Ok(());
        }
        let token = caller_token(config, &open.call).to_owned();
        let known = self.authority_of(&token).or_else(|| self.calls.tokens.latest(&token));
        let holder = known.as_ref().and_then(|authority| authority.as_ref().ok()?.holder());
        let accessor = holder.filter(|_| token != acl::ANONYMOUS).map(|holder| holder.accessor);
        let charge = Charge { bytes, is_anonymous: config.acl.is_on() && accessor.is_none(), accessor };
        if let Err(busy) = self.calls.memory.take(charge) {
            if known.is_none() {
                // If the token turns out to be valid, the caller's retry uses the other budget.
                self.resolve_token(token, false);
            }
            return Err(busy);
        }
        if let Some(open) = self.calls.get_mut(ticket) {
            open.charge = Some(charge);
        }
        Ok(())
    }
}
