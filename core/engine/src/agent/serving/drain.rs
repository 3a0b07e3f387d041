//! Ends the waits of this agent's clients before a restart.
//!
//! A blocking query ends as if its wait time had elapsed, so its consistency mode and its permissions still apply. The
//! calls of other agents keep waiting, because those agents move them to another server.

use crate::agent::Agent;
use crate::agent::calls::{Caller, Stage};
use crate::api::Error;
use crate::id::Ticket;

impl Agent {
    /// Ends the wait of every client's call, and keeps later calls from blocking.
    pub(in crate::agent) fn begin_draining(&mut self) {
        self.calls.is_draining = true;
        // The disk may have had space since the last attempt, and the next one would come too late.
        self.cx.retry_states();
        self.services.registrations.retry_all_writes();

        for ticket in self.calls.in_stage(|open| matches!(open.caller, Caller::Client(_))) {
            self.end_wait(ticket);
        }
    }

    fn end_wait(&mut self, ticket: Ticket) {
        // A stream that shares the read of an earlier one has ended with that read.
        let Some(open) = self.calls.get_mut(ticket) else { return };
        if open.waits_in_stream() {
            if let Stage::Forwarded(attempt) = open.stage {
                self.abandon(attempt.to, ticket);
            }
            return self.calls.reply(ticket, Err(Error::ShuttingDown));
        }

        open.block_until = Some(self.cx.now);
        match open.stage {
            Stage::Blocked | Stage::Copying => self.advance(ticket),
            // The server still has the old wait time, so the call is sent again.
            Stage::Forwarded(_) if open.call.request.is_blocking() => drop(self.withdraw(ticket)),
            // In any other stage, the call finds its new deadline when it resumes.
            _ => {}
        }
    }
}
