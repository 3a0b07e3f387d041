//! Determines a caller's permissions, either from the local store or by querying a server that stores the tokens. The
//! rules are in [`crate::state::authorize`].

use crate::agent::Agent;
use crate::agent::calls::{Caller, OpenCall, Stage, tokens};
use crate::agent::services::events;
use crate::api::{Call, Error, Need, Reply, Request, Response, acl, event};
use crate::config::Config;
use crate::id::Ticket;
use crate::rules::acl::Authority;
use crate::state::authorize;

impl Agent {
    /// Adds a token to a call that has none. An internal call gets the agent's own token, and any other call gets the
    /// default token. Only the agent that first receives the call adds a token.
    pub(super) fn add_token(&self, caller: Caller, call: &mut Call) {
        if let Request::Agent(_) = call.request {
            // Add no token to a request about this agent, because it is not forwarded. If the request registers
            // something without a token, the agent later syncs it to the catalog with whichever token is configured at
            // that time.
            return;
        }
        if call.token.as_ref().is_none_or(String::is_empty) {
            let acl = &self.cx.config.acl;
            let token = match caller {
                Caller::Internal(_) => acl.agent_token.as_ref().or(acl.token.as_ref()),
                Caller::Client(_) | Caller::Peer { .. } => acl.token.as_ref(),
            };
            call.token = token.cloned();
        }
    }

    /// Authorizes a call against the current store, and returns the caller's permissions. Returns `None` if the agent
    /// must first query a server that stores the tokens.
    pub(super) fn authorize(&self, call: &Call) -> Option<Result<Authority, Error>> {
        let config = &self.cx.config;
        let from_store =
            || authorize::authorize(config, &self.store, self.cx.now, call.token.as_deref(), &call.request);
        if authorize::keeps_tokens(config) || !authorize::needs_token(config, &call.request) {
            return Some(from_store());
        }
        match (call.request.need(), call.token.as_deref()) {
            // A token needs no policy to read itself or to log out.
            (Need::OwnToken(secret), _) if self.store.is_stored_locally(secret) => return Some(from_store()),
            (Need::OwnToken(_), _) => {}
            (_, Some(secret)) if self.store.is_stored_locally(secret) => {
                return Some(self.check_replica(secret).and_then(|()| from_store()));
            }
            _ => {}
        }
        let authority = self.authority_of(caller_token(config, call))?;
        Some(authority.and_then(|authority| authorize::check(config, &self.store, &call.request, authority)))
    }

    /// Authorizes a request about this agent. Returns `None` if a server must resolve the token first.
    pub(super) fn authorize_local(&self, open: &OpenCall) -> Option<Result<Authority, Error>> {
        let call = &open.call;
        if let Request::Event(event::Request::Fire(event)) = &call.request {
            // An invalid event is reported before a missing permission.
            return self
                .authorize(call)
                .map(|authority| events::check(&self.cx, event).and(authority).map_err(|error| self.qualify(error)));
        }
        Some(self.authority_here(call)?.and_then(|authority| {
            if authority.may_manage() {
                return Ok(authority);
            }
            let authority = authorize::check(&self.cx.config, &self.store, &call.request, authority)?;
            self.services.check_access(&self.cx.config, &call.request, &authority)?;
            authorize::unless_blinded(&self.cx.config, &self.store, &call.request, authority)
        }))
    }

    /// Returns a caller's permissions on this agent, or `None` if a server must be queried first.
    fn authority_here(&self, call: &Call) -> Option<Result<Authority, Error>> {
        let config = &self.cx.config;
        let is_owner = call.token.is_none() && matches!(call.request, Request::Agent(_));
        if is_owner || !authorize::needs_token(config, &call.request) {
            return Some(Ok(Authority::everything()));
        }
        let token = caller_token(config, call);
        authorize::agent_master(config, token).map(Ok).or_else(|| self.authority_of(token))
    }

    /// Returns a token's permissions. Returns `None` if the agent must first query a server that stores the tokens.
    pub(super) fn authority_of(&self, token: &str) -> Option<Result<Authority, Error>> {
        let config = &self.cx.config;
        if !config.acl.is_on()
            || config.server && authorize::keeps_tokens(config)
            || self.store.is_stored_locally(token)
        {
            return Some(
                self.check_replica(token)
                    .and_then(|()| authorize::authority(config, &self.store, self.cx.now, Some(token)))
                    .map_err(|error| self.qualify(error)),
            );
        }
        Some(
            self.calls
                .tokens
                .get(self.token_sources(), token)?
                .and_then(|caller| authorize::unless_expired(config, self.cx.now, caller)),
        )
    }

    /// Replaces "token not found" with a transient error on a server that does not have the cluster's state.
    fn qualify(&self, error: Error) -> Error {
        if error == Error::UnknownToken && self.cx.config.server && !self.raft.has_state() {
            Error::NoLeader
        } else {
            error
        }
    }

    /// Asks a server to resolve a call's token.
    pub(super) fn ask_for_caller(&mut self, ticket: Ticket) {
        let Some(open) = self.calls.current(ticket) else { return };
        let id = caller_token(&self.cx.config, &open.call).to_owned();
        self.ask_for_token(ticket, id);
    }

    /// Makes a call wait while a server resolves a token. All calls with the same token share one request.
    pub(super) fn ask_for_token(&mut self, ticket: Ticket, id: String) {
        let is_asked = self.calls.authorizing(&id).next().is_some();
        self.calls.enter(ticket, Stage::Authorizing(id.clone()), Some(self.cx.now + tokens::wait(&self.cx.config)));
        if !is_asked {
            self.resolve_token(id, false);
        }
    }

    /// Keeps the permissions of a transaction for [`redact`](Self::redact). If they come from the down policy, no cache
    /// has them once the outage has ended.
    pub(super) fn keep_permissions(&mut self, ticket: Ticket) {
        let config = &self.cx.config;
        if config.acl.is_on()
            && !authorize::keeps_tokens(config)
            && let Some(open) = self.calls.get(ticket).filter(|open| matches!(open.call.request, Request::Txn(_)))
            && let Some(Ok(authority)) = self.authority_of(caller_token(config, &open.call))
            && let Some(open) = self.calls.get_mut(ticket)
        {
            open.proposed_with = Some(Box::new(authority));
        }
    }

    /// Filters a write's reply, removing the results that the caller may not see. This is needed because a transaction
    /// can contain reads as well as writes.
    pub(in crate::agent) fn redact(&self, ticket: Ticket, mut reply: Reply) -> Reply {
        if self.cx.config.acl.is_on()
            && let Ok(Response::Txn(outcome)) = &mut reply
            && let Some(open) = self.calls.get(ticket)
        {
            let token = caller_token(&self.cx.config, &open.call);
            let known = self.authority_of(token).or_else(|| self.calls.tokens.latest(token));
            let is_blind = |authority: &Authority| authorize::is_blind(&self.cx.config, authority);
            let has_lost_token = matches!(&known, Some(Ok(authority)) if is_blind(authority));
            let proposed_with = open.proposed_with.as_deref().filter(|it| !is_blind(it)).cloned().map(Ok);
            match known.filter(|_| !has_lost_token).or(proposed_with) {
                // This server cannot resolve the token of a settlement, or has restarted and forgotten it. A filtered
                // reply would look as if the transaction had found nothing.
                None if !outcome.results.is_empty() => {
                    return Err(Error::DatacenterSilent(self.cx.config.acl.datacenter.clone().unwrap_or_default()));
                }
                Some(Ok(authority)) => authorize::redact_outcome(&authority, outcome),
                // The token was deleted while the write was in flight.
                Some(Err(_)) | None => outcome.results.clear(),
            }
        }
        reply
    }
}

/// Returns the secret of the token that authorizes a call. If the call has no token, the result depends on the request:
///
/// - A request about this agent uses the agent's default token.
/// - Any other request is anonymous. Only the first agent to receive a call may add a default token, and the call is
///   already past that step.
pub(super) fn caller_token<'a>(config: &'a Config, call: &'a Call) -> &'a str {
    let own = call.token.as_deref().filter(|token| !token.is_empty());
    let default = config.acl.token.as_deref().filter(|_| matches!(call.request, Request::Agent(_)));
    own.or(default).unwrap_or(acl::ANONYMOUS)
}
