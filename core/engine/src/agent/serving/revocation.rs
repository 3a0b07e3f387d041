//! Applies changes of tokens to the calls that are already waiting: blocking queries, event lists, streams and output of jobs.

use super::authorization::caller_token;
use crate::agent::Agent;
use crate::agent::calls::Stage;
use crate::api::{Error, Request};
use crate::config::Acl;
use crate::id::Ticket;
use crate::rules::acl::Authority;
use crate::state::authorize;
use crate::time::{Duration, Instant};

/// The shortest and the longest time between two rechecks of a token whose changes the store does not report.
const RECHECK_PERIOD: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));

impl Agent {
    /// Has a waiting call evaluated again when the permissions that it was authorized with change.
    pub(super) fn watch_permissions(&mut self, ticket: Ticket, authority: &Authority) {
        let Some(call) = self.calls.get(ticket).map(|open| &open.call) else { return };
        let is_owner = call.token.is_none() && matches!(call.request, Request::Agent(_));
        if !is_owner && authorize::needs_token(&self.cx.config, &call.request) {
            let (secret, due) = (caller_token(&self.cx.config, call).to_owned(), self.next_recheck(authority));
            self.calls.permissions.add(ticket, secret, authority, due);
        }
    }

    /// Resolves a watched token again, and wakes its calls if its permissions have changed. Returns false if a server must be asked first.
    pub(super) fn recheck_token(&mut self, secret: &str) -> bool {
        if !self.calls.permissions.contains(secret) {
            return true;
        }
        let resolved = authorize::agent_master(&self.cx.config, secret).map(Ok).or_else(|| self.authority_of(secret));
        let Some(authority) = resolved else { return false };
        let due = authority.as_ref().map_or(Some(self.cx.now + RECHECK_PERIOD.1), |known| self.next_recheck(known));
        for ticket in self.calls.permissions.update(secret, authority, due) {
            lictor_base::reached!("the permissions of a waiting call change");
            match self.refusal_of_collecting(ticket) {
                Some(error) => self.calls.reply(ticket, Err(error)),
                None => self.calls.wake_outdated(ticket),
            }
        }
        true
    }

    /// Ends the wait of a call for the output of a job, if the caller may no longer read it. Returns the error for the call.
    fn refusal_of_collecting(&mut self, ticket: Ticket) -> Option<Error> {
        let open = self.calls.get(ticket).filter(|open| open.stage == Stage::Pending)?;
        let Request::Exec(request) = &open.call.request else { return None };
        let error = self.authorize_local(&open.call)?.err()?;
        self.services.end_collecting(ticket, request);
        Some(error)
    }

    /// Returns when a token must be resolved again; `None` if the store reports every change of it.
    fn next_recheck(&self, authority: &Authority) -> Option<Instant> {
        let (config, now) = (&self.cx.config, self.cx.now);
        let period = (config.acl.ttl.unwrap_or(Acl::TTL) / 8).clamp(RECHECK_PERIOD.0, RECHECK_PERIOD.1);
        let is_cached = !(config.server && authorize::keeps_tokens(config));
        // The time of day may be set, so an expiry is polled, too.
        let expiry = authority.holder().and_then(|holder| holder.expires).map(|expires| {
            let left = expires.saturating_sub(config.time_of_day(now).unwrap_or_default());
            now + left.clamp(Duration::from_millis(1), period)
        });
        expiry.or(is_cached.then_some(now + period))
    }
}
