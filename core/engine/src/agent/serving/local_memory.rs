//! Divides a client agent's [memory for local clients](crate::api::storage::Settings::local_bytes) between registrations
//! and blocking queries. Either may use nearly all of it, but keeps a share that the other cannot take.

use crate::agent::Agent;
use crate::agent::calls::Caller;
use crate::api::agent::Request::{RegisterCheck, RegisterService, ReplaceService, UpdateService};
use crate::api::{Error, Request};
use crate::error::Busy;

/// The divisor of the memory that gives the guaranteed share.
const SHARE_DIVISOR: usize = 16;

/// The number of blocking queries that every agent accepts.
const MIN_QUERIES: usize = 256;

impl Agent {
    /// Refuses a local client's blocking query if it does not fit beside the registrations. For a registration, records
    /// the memory that blocking queries hold.
    pub(super) fn share_local_memory(&mut self, request: &Request) -> Result<(), Error> {
        let Some(total) = self.services.registrations.capacity.limit else { return Ok(()) };
        let most = total - total / SHARE_DIVISOR;
        let per_query = self.quota.settings.connection_bytes();

        if matches!(
            request,
            Request::Agent(RegisterService(_) | ReplaceService(_) | UpdateService(_) | RegisterCheck(_))
        ) {
            self.services.registrations.capacity.lent = (self.local_queries() * per_query).min(most);
            return Ok(());
        }

        // Counting the queries takes time, so the number of all calls decides first.
        let calls = self.calls.busy_len() + self.calls.blocked_len();
        if calls < MIN_QUERIES || !request.is_blocking() {
            return Ok(());
        }
        let limit = ((total - self.services.registrations.counted_bytes().min(most)) / per_query).max(MIN_QUERIES);
        if calls >= limit && self.local_queries() >= limit {
            return Err(Error::Busy { what: Busy::BlockedQueries, limit: limit as u64 });
        }
        Ok(())
    }

    fn local_queries(&self) -> usize {
        self.calls.in_stage(|open| matches!(open.caller, Caller::Client(_)) && open.call.request.is_blocking()).len()
    }
}
