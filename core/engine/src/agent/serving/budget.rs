//! Chooses the memory budget that a large read is charged to.

use super::authorization::caller_token;
use crate::agent::Agent;
use crate::agent::calls::{Caller, Charge, SMALL_READ_BYTES};
use crate::api::{Error, acl};
use crate::id::Ticket;

impl Agent {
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
