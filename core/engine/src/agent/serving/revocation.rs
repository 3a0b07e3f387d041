//! Re-evaluates a waiting call when its ACL token is changed or revoked. This applies to blocking queries, event
//! listings, streams and reads of job output.

use super::authorization::caller_token;
use crate::agent::Agent;
use crate::agent::calls::Stage;
use crate::api::{Error, Request};
use crate::config::Acl;
use crate::id::Ticket;
use crate::rules::acl::Authority;
use crate::state::authorize;
use crate::time::{Duration, Instant};

/// The minimum and maximum interval for polling the permissions of a waiting call's token. Polling is needed only if
/// the local store cannot report changes to that token.
const RECHECK_PERIOD: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));

impl Agent {
    /// Arranges for a waiting call to be re-evaluated when its token's permissions change.
    pub(super) fn watch_permissions(&mut self, ticket: Ticket, authority: &Authority) {
        let Some(call) = self.calls.get(ticket).map(|open| &open.call) else { return };
        let is_owner = call.token.is_none() && matches!(call.request, Request::Agent(_));
        if !is_owner && authorize::needs_token(&self.cx.config, &call.request) {
            let (secret, due) = (caller_token(&self.cx.config, call).to_owned(), self.next_recheck(authority));
            self.calls.permissions.add(ticket, secret, authority, due);
        }
    }

    /// Resolves a token again on behalf of the blocked calls that use it. Wakes those calls if the token's permissions
    /// have changed. Returns `false` if the token cannot be resolved without querying a server.
    pub(super) fn recheck_token(&mut self, secret: &str) -> bool {
        if !self.calls.permissions.contains(secret) {
            return true;
        }
        let resolved = authorize::agent_master(&self.cx.config, secret).map(Ok).or_else(|| self.authority_of(secret));
        let Some(authority) = resolved else { return false };
        let due = authority.as_ref().map_or(Some(self.cx.now + RECHECK_PERIOD.1), |known| self.next_recheck(known));
        for ticket in self.calls.permissions.update(secret, authority, due) {
            lictor_base::reached!("the permissions of a waiting call change");
            match self.deny_collect_if_revoked(ticket) {
                Some(error) => self.calls.reply(ticket, Err(error)),
                None => self.calls.wake_outdated(ticket),
            }
        }
        true
    }

    /// Checks whether a waiting call may still read a job's output. If not, ends the wait and returns the error for the
    /// call.
    fn deny_collect_if_revoked(&mut self, ticket: Ticket) -> Option<Error> {
        let open = self.calls.get(ticket).filter(|open| open.stage == Stage::Pending)?;
        let Request::Exec(request) = &open.call.request else { return None };
        let error = self.authorize_local(open)?.err()?;
        self.services.end_collecting(ticket, request);
        Some(error)
    }

    /// Returns when a token must be resolved again. Returns `None` if no polling is needed, because the local store
    /// reports every change to the token.
    fn next_recheck(&self, authority: &Authority) -> Option<Instant> {
        let (config, now) = (&self.cx.config, self.cx.now);
        let period = (config.acl.ttl.unwrap_or(Acl::TTL) / 8).clamp(RECHECK_PERIOD.0, RECHECK_PERIOD.1);
        let is_cached = !(config.server && authorize::keeps_tokens(config));
        // Poll for the expiry as well, because the wall clock may be adjusted.
        let expiry = authority.holder().and_then(|holder| holder.expires).map(|expires| {
            let left = expires.saturating_sub(config.time_of_day(now).unwrap_or_default());
            now + left.clamp(Duration::from_millis(1), period)
        });
        expiry.or(is_cached.then_some(now + period))
    }
}
