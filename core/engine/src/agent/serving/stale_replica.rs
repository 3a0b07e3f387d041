//! Refuses the local tokens that depend on a stale ACL replica. [`replica_lag`](crate::agent::calls::replica_lag)
//! decides when the replica is stale.
//!
//! Such a token is refused as a whole. Ignoring only its policies could widen its access, because policies also deny.

use std::sync::Arc;

use crate::agent::Agent;
use crate::agent::action::{Action, InternalCall};
use crate::api::acl::{self, Replication};
use crate::api::{Error, Reply, Request, Response};
use crate::state::authorize;

impl Agent {
    /// Returns whether this agent is a server in a secondary datacenter.
    pub(super) fn is_secondary_server(&self) -> bool {
        let config = &self.cx.config;
        config.server && config.acl.is_on() && !authorize::keeps_tokens(config)
    }

    /// Returns whether local tokens or logins may rely on this server's replica.
    pub(in crate::agent) fn relies_on_replica(&self) -> bool {
        self.is_secondary_server() && self.store.has_own_acl_records()
    }

    /// Returns whether this server relies on a replica that has stopped following the primary datacenter.
    pub(in crate::agent) fn has_stale_replica(&self) -> bool {
        self.relies_on_replica() && self.calls.replica_lag.is_stale(&self.cx.config, self.store.replicated_index())
    }

    /// Returns whether `secret` is a local token whose permissions come from this server's replica.
    pub(super) fn depends_on_replica(&self, secret: &str) -> bool {
        self.is_secondary_server() && self.store.is_local_with_links(secret)
    }

    /// Asks the primary datacenter for its ACL index if a probe is due.
    pub(super) fn probe_primary(&mut self) {
        if !self.relies_on_replica() {
            self.calls.replica_lag.pause();
        } else if let Some(call) = self.calls.replica_lag.poll_probe(self.cx.now, self.store.replicated_index()) {
            self.cx.act(Action::Call(InternalCall::AclIndex, call));
        }
    }

    /// Handles the reply to a probe.
    pub(in crate::agent) fn handle_primary_index(&mut self, reply: &Reply) {
        let lag = &mut self.calls.replica_lag;
        lag.handle_reply(self.cx.now, &self.cx.config, self.store.replicated_index(), reply);
        lag.save(&mut self.cx);
        if reply.is_ok() && lag.is_in_grace_period() {
            // After an outage, the backoff could otherwise outlast the grace period.
            self.leadership.retry_replication(self.cx.now);
        }
    }

    /// Fails if the token depends on a stale replica.
    pub(super) fn check_replica(&self, secret: &str) -> Result<(), Error> {
        if self.has_stale_replica() && self.depends_on_replica(secret) {
            let caller = authorize::authority(&self.cx.config, &self.store, self.cx.now, Some(secret))?;
            return Err(authorize::stale_replica_error(&caller));
        }
        Ok(())
    }

    /// Applies the replica's state to another agent's token lookup. A refused token gets rules that deny everything,
    /// because an error would make the agent extend its cached copy.
    pub(super) fn restrict_resolved(&self, request: &Request, reply: &mut Reply) {
        if let Request::Acl(acl::Request::Resolve { id, .. }) = request
            && let Ok(Response::Tokens(read)) = reply
            && self.depends_on_replica(id)
        {
            let age = self.calls.replica_lag.age(self.cx.now, &self.cx.config);
            read.meta.last_contact = read.meta.last_contact.max(age);
            if self.has_stale_replica()
                && let Some(details) = read.value.first_mut().and_then(|token| Arc::make_mut(token).details.as_mut())
            {
                details.resolved = Some(authorize::withheld_rules());
            }
        }
    }

    /// Returns the status of replication with its effect on local tokens, or `None` if this server is not the leader.
    pub(in crate::agent) fn replication_status(&self) -> Option<Replication> {
        let mut status = self.leadership.token_replication(self.cx.now)?;
        if status.source.is_none() && self.relies_on_replica() {
            status.error = Some("the replica is frozen, because the leader has no acl.tokens.replication".to_owned());
        }
        if self.has_stale_replica() {
            let cause = status.error.as_deref().unwrap_or("the replica is behind the primary datacenter");
            status.error =
                Some(format!("{cause}. Local tokens with policies or roles are refused until replication catches up"));
        }
        Some(status)
    }
}
