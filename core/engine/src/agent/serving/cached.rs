//! Serves `?cached` reads by connecting the open calls to the cache in `agent/cache.rs`.

use super::authorization::caller_token;
use crate::agent::Agent;
use crate::agent::cache::{Lookup, Outcome};
use crate::agent::calls::Stage;
use crate::agent::calls::links::IDLE_INTERVAL;
use crate::api::refined::Refinement;
use crate::api::{Call, Error, Request};
use crate::config::DownPolicy;
use crate::id::Ticket;
use crate::rules::acl::Authority;
use crate::state::authorize;
use crate::state::view::{queries, staleness_limit};
use crate::state::watch::Interest;
use crate::time::Instant;

impl Agent {
    /// Returns the permissions for a cached read, or `None` if a server must resolve the token first.
    pub(super) fn authorize_cached(&self, call: &Call) -> Option<Result<Authority, Error>> {
        let config = &self.cx.config;
        // A prepared query can contain its own token. A server learns of changes to that token immediately only if it
        // stores both the query and the tokens.
        let stored = match &call.request {
            Request::Cached(cached)
                if cached.datacenter.is_none() && config.server && authorize::keeps_tokens(config) =>
            {
                queries::own_token(&self.store, &cached.request)
            }
            _ => None,
        };
        let token = stored.as_deref().unwrap_or_else(|| caller_token(config, call));
        self.authority_of(token).or_else(|| {
            // The fallback is meant for an outage, in which no server can resolve the token either.
            let may_extend = config.acl.when_down == DownPolicy::ExtendCache
                && matches!(&call.request, Request::Cached(cached) if cached.is_fallback_due());
            let known = self.calls.tokens.latest(token).filter(|_| may_extend)?.ok()?;
            Some(authorize::unless_expired(config, self.cx.now, known))
        })
    }

    /// Moves the deadline of a waiting cached read to the time of its fallback, unless that has passed.
    pub(super) fn set_fallback_deadline(&mut self, ticket: Ticket) {
        if let Some(open) = self.calls.get(ticket)
            && let Request::Cached(cached) = &open.call.request
            && let Some(delay) = cached.fallback_after.filter(|_| !cached.is_fallback_due())
        {
            self.calls.enter(ticket, open.stage.clone(), Some(open.opened + delay));
        }
    }

    /// Handles the [fallback deadline](Self::set_fallback_deadline). Returns `false` for any other deadline.
    pub(super) fn handle_fallback_deadline(&mut self, ticket: Ticket) -> bool {
        let Some(Request::Cached(cached)) = self.calls.current_mut(ticket).map(|open| &mut open.call.request) else {
            return false;
        };
        // A delay of zero marks the fallback as due, so the call's next deadline is an ordinary one.
        cached.fallback_after.as_mut().is_some_and(|delay| !std::mem::take(delay).is_zero())
    }

    /// Tries to serve a read from the agent's cache. Returns `true` if the read must bypass the cache. The caller must
    /// then process it again as an uncached request.
    pub(super) fn serve_cached(&mut self, ticket: Ticket, authority: Result<Authority, Error>) -> bool {
        let Some(open) = self.calls.current(ticket) else { return false };
        let Request::Cached(request) = &open.call.request else { unreachable!("`next_step` has matched the request") };
        let wait = request.request.read_options().and_then(|read| read.wait);
        let token = caller_token(&self.cx.config, &open.call).to_owned();
        let may_block = open.block_until.is_none_or(|until| self.cx.now < until);
        let contact_lost_at = self.contact_lost_at(request.datacenter.as_deref());
        let lookup =
            Lookup { ticket, request, token: &token, authority: authority.clone(), may_block, contact_lost_at };
        match self.cache.look_up(&mut self.cx, &mut self.rng, lookup) {
            Outcome::Block => {
                if let Some(open) = self.calls.get_mut(ticket) {
                    open.authority = authority.ok();
                }
                self.block_locally(ticket, Interest::Local, wait);
                false
            }
            outcome => self.settle_cached(ticket, outcome),
        }
    }

    /// Returns when this agent last had contact with current data of a datacenter. Returns `None` while the contact
    /// lasts, as far as the probes of its pending calls can tell.
    pub(super) fn contact_lost_at(&self, datacenter: Option<&str>) -> Option<Instant> {
        let now = self.cx.now;
        let config = &self.cx.config;
        let router = match datacenter.filter(|name| *name != config.datacenter) {
            _ if !config.server => &self.membership.router,
            Some(remote) => self.membership.remote_router(remote)?,
            None => {
                let staleness = self.raft.staleness(now);
                return (staleness > staleness_limit(config)).then(|| now - staleness);
            }
        };
        Some(router.current_at()).filter(|at| now.since(*at) > IDLE_INTERVAL + self.timeout_of_routed() * 2)
    }

    /// Carries out the read cache's decision for a call. Returns `true` if the call must bypass the cache. The caller
    /// must then process it again as an ordinary read.
    pub(super) fn settle_cached(&mut self, ticket: Ticket, outcome: Outcome) -> bool {
        match outcome {
            Outcome::Reply(reply) => self.calls.reply(ticket, reply),
            Outcome::Wait => {
                self.calls.enter(ticket, Stage::Pending, None);
                self.set_fallback_deadline(ticket);
            }
            Outcome::Block => self.calls.wake_outdated(ticket),
            Outcome::Bypass => {
                let Some(open) = self.calls.get_mut(ticket) else { return false };
                let Request::Cached(cached) = &open.call.request else { return false };
                (open.call.datacenter, open.call.request) = (cached.datacenter.clone(), cached.request.clone());
                open.refinement = Refinement::take(&mut open.call, &self.cx.config.datacenter);
                open.is_outdated = false;
                return true;
            }
        }
        false
    }
}
