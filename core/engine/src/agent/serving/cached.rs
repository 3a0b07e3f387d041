//! Serves `?cached` reads by connecting the open calls to the cache in `agent/cache.rs`.

use super::authorization::caller_token;
use crate::agent::Agent;
use crate::agent::cache::{Lookup, Outcome};
use crate::agent::calls::Stage;
use crate::api::refined::Refinement;
use crate::api::{Call, Error, Request};
use crate::id::Ticket;
use crate::rules::acl::Authority;
use crate::state::authorize;
use crate::state::view::queries;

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
        self.authority_of(stored.as_deref().unwrap_or_else(|| caller_token(config, call)))
    }

    /// Tries to serve a read from the agent's cache. Returns `true` if the read must bypass the cache. The caller must
    /// then process it again as an uncached request.
    pub(super) fn serve_cached(&mut self, ticket: Ticket, authority: Result<Authority, Error>) -> bool {
        let Some(open) = self.calls.get(ticket) else { return false };
        let Request::Cached(request) = &open.call.request else { return false };
        let wait = request.request.read_options().and_then(|read| read.wait);
        let token = caller_token(&self.cx.config, &open.call).to_owned();
        let may_block = open.block_until.is_none_or(|until| self.cx.now < until);
        let lookup = Lookup { ticket, request, token: &token, authority: authority.clone(), may_block };
        match self.cache.look_up(&mut self.cx, lookup) {
            Outcome::Block => {
                if let Some(open) = self.calls.get_mut(ticket) {
                    open.authority = authority.ok();
                }
                self.block_locally(ticket, wait);
                false
            }
            outcome => self.settle_cached(ticket, outcome),
        }
    }

    /// Carries out the read cache's decision for a call. Returns `true` if the call must bypass the cache. The caller
    /// must then process it again as an ordinary read.
    pub(super) fn settle_cached(&mut self, ticket: Ticket, outcome: Outcome) -> bool {
        match outcome {
            Outcome::Reply(reply) => self.calls.reply(ticket, reply),
            Outcome::Wait => self.calls.enter(ticket, Stage::Pending, None),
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
