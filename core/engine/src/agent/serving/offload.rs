//! Offloads the work for large results to the driver, which runs it in the background. This keeps the agent's thread
//! free for writes.

use std::any::Any;

use crate::agent::Agent;
use crate::api::{Request, Response};
use crate::id::Ticket;
use crate::io::{BackgroundTask, Output};
use crate::peers::rpc::ForwardOutcome;
use crate::rules::acl::Authority;
use crate::state::store::StoreQuery;

impl Agent {
    /// Returns whether a read of the store's tables scans enough rows to need a background task.
    pub(super) fn needs_offloading(&self, request: &Request) -> bool {
        self.cx.config.limits.offload_rows.is_some_and(|rows| match request {
            Request::History(request) => {
                request.reads_prefix() && request.scope().is_some_and(|scope| self.store.has_history_rows(scope, rows))
            }
            request => StoreQuery::of(request).is_some_and(|query| self.store.goes_through(query, rows)),
        })
    }

    /// Starts a background task for the first queued read. `handle_read_done` resumes the call.
    pub(super) fn offload(&mut self, ticket: Ticket, authority: &Authority, task: BackgroundTask) {
        self.calls.begin_offloaded(ticket, self.store.visible_index());
        self.watch_permissions(ticket, authority);
        self.cx.output(Output::Background(task));
    }

    /// Starts a background task that records the store's recent changes in key history. If offloading is disabled, the
    /// store records those changes itself later.
    pub(in crate::agent) fn offload_history(&mut self) {
        if let Some(checkpoint) = self.store.take_history_checkpoint()
            && self.cx.config.limits.offload_rows.is_some()
        {
            self.cx.output(Output::Background(BackgroundTask::history(checkpoint)));
        }
    }

    /// Drops a large value. If offloading is enabled, a background task frees it.
    pub(super) fn free_in_background(&mut self, value: impl Any + Send + Sync) {
        if self.cx.config.limits.offload_rows.is_some() {
            self.cx.output(Output::Background(BackgroundTask::free(value)));
        }
    }

    /// Drops a server's answer that is no longer needed, such as the second answer to a resent read. A large answer is
    /// freed in the background.
    pub(in crate::agent) fn discard_answer(&mut self, outcome: ForwardOutcome) {
        if matches!(&outcome, ForwardOutcome::Reply(reply) if reply.as_ref().is_ok_and(Response::is_long)) {
            self.free_in_background(outcome);
        }
    }
}
