//! Records which token an audited call was checked against. The agent that allows or denies the call creates the
//! [`Attribution`], and each forwarding agent passes it back with the reply.

use super::authorization::caller_token;
use crate::agent::Agent;
use crate::agent::calls::OpenCall;
use crate::agent::calls::target::Target;
use crate::api::audit::Attribution;
use crate::id::{CallId, PeerId, Ticket};
use crate::rules::acl::Authority;
use crate::state::authorize::{self, attribution};

impl Agent {
    /// Records the decision that has just been made about a call. `granted` holds the permissions of an allowed call.
    #[cold]
    pub(super) fn note_decision(&mut self, ticket: Ticket, granted: Option<&Authority>) {
        let Some(&OpenCall { caller, ref call, .. }) = self.calls.current(ticket) else { return };
        let config = &self.cx.config;
        let secret = caller_token(config, call);
        let accessor_of = |authority: &Authority| authority.holder().map(|holder| holder.accessor);
        let mut decided = attribution::of(config, &self.store, secret, &call.request);
        // A denial carries no token, and neither does a request that needs no permission, such as a logout. The state
        // has not changed since the decision, so resolving the secret again finds the same token.
        decided.accessor = granted.and_then(accessor_of).or_else(|| {
            if Target::of(config, &call.request) == Target::Here && authorize::agent_master(config, secret).is_some() {
                return None;
            }
            decided.accessor.or_else(|| accessor_of(&self.authority_of(secret)?.ok()?))
        });
        self.calls.audited.entry(caller).and_modify(|known| known.update(decided));
    }

    /// Handles the attribution that accompanies the reply to a forwarded call.
    pub(in crate::agent) fn handle_attribution(&mut self, from: PeerId, id: CallId, decided: Attribution) {
        if let Some((&OpenCall { caller, .. }, attempt)) = self.calls.forwarded(Ticket(id.0))
            && attempt.to == from
        {
            self.calls.audited.entry(caller).and_modify(|known| known.update(decided));
        }
    }
}
