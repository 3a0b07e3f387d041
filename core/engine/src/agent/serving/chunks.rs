//! Reassembles the replies that arrive in chunks, and resumes the transfers that wait for memory.

use crate::agent::Agent;
use crate::agent::calls::resend::RESEND_AFTER;
use crate::agent::calls::transfers::{Budget, Download, STALL_TIMEOUT, Share};
use crate::id::{CallId, PeerId, Ticket};
use crate::io::{BackgroundTask, Output, ReadOutcome};
use crate::peers::link::{Chunk, Signal, Verdict};
use crate::peers::rpc::ForwardOutcome;
use crate::peers::wire::Malformed;
use crate::state::background::Outcome;
use crate::time::Instant;

/// The number of chunks from which a reply is decoded in the background.
const OFFLOADED_CHUNKS: u32 = 8;

impl Agent {
    /// Sizes the budgets for replies between agents.
    pub(in crate::agent) fn set_reply_budget(&mut self, memory_limit: Option<u64>) {
        let budget = Budget::new(memory_limit);
        self.calls.uploads.set_budget(budget);
        self.calls.downloads.budget = budget;
    }

    /// Hands the memory of ended and stalled transfers to the waiting ones. Call this after sending a batch's replies.
    #[inline(never)]
    pub(in crate::agent) fn poll_transfers(&mut self) {
        let now = self.cx.now;
        self.calls.uploads.relayed.clear();
        self.calls.uploads.expire(now);
        let asked = self.calls.uploads.check_receivers(now);
        self.send_keepalives(asked);
        self.start_uploads();
        self.resume_downloads();

        // Downloads need no exact timer, because their probes wake the agent.
        let downloads = (!self.calls.downloads.is_empty()).then(|| now + STALL_TIMEOUT);
        self.calls.transfers_due = Instant::earlier(self.calls.uploads.poll_timeout(), downloads);
    }

    fn resume_downloads(&mut self) {
        let now = self.cx.now;
        let mut downloads = std::mem::take(&mut self.calls.downloads);

        // A blocking query can wait for a silent server for minutes. Its download starts again if the server returns.
        let is_stalled = |download: &Download| !download.is_complete() && download.progressed + STALL_TIMEOUT <= now;
        for share in downloads.awaited() {
            if self.download_of(share).is_some_and(is_stalled)
                && let Some((_, attempt)) = self.calls.forwarded(share.ticket)
                && self
                    .calls
                    .links
                    .get(attempt.to)
                    .and_then(|link| link.last_chunk)
                    .is_none_or(|at| at + STALL_TIMEOUT <= now)
                && let Some(open) = self.calls.get_mut(share.ticket)
            {
                open.download = None;
            }
        }

        let admitted = downloads.admit(|share| self.download_of(share).is_some());
        self.calls.downloads = downloads;
        for ticket in admitted {
            if let Some(download) = self.calls.get_mut(ticket).and_then(|open| open.download.as_mut()) {
                download.resume(now);
            }
            self.pull_next_chunks(ticket);
        }
    }

    fn download_of(&self, share: &Share) -> Option<&Download> {
        let (open, _) = self.calls.forwarded(share.ticket)?;
        open.download.as_deref().filter(|download| download.owns(share))
    }

    /// Handles a chunk of the reply to one of this run's calls.
    pub(in crate::agent) fn handle_chunk(&mut self, from: PeerId, id: CallId, chunk: &Chunk, verdict: Option<Verdict>) {
        let (now, ticket) = (self.cx.now, Ticket(id.0));
        if !Download::accepts(chunk) {
            return self.drop_message(None, Malformed::Body);
        }
        if let Some(link) = self.calls.links.get_mut(from) {
            link.last_chunk = Some(now);
            link.wake(now + link.interval);
        }
        if chunk.number == 0 && self.calls.get(ticket).is_none() {
            // The server has missed the cancellation, and the reply takes up its budget.
            return self.abandon(from, ticket);
        }

        let number = self.calls.downloads.next_number();
        let Some((_, attempt)) = self.calls.forwarded(ticket).filter(|(_, attempt)| attempt.to == from) else { return };
        let Some(open) = self.calls.get_mut(ticket) else { return };
        // A keepalive that the reply has overtaken must not restart the download.
        if *chunk == Chunk::keepalive() && open.download.as_ref().is_some_and(|it| now < it.progressed + RESEND_AFTER) {
            return;
        }

        open.download.take_if(|download| download.transfer != chunk.transfer && !download.is_complete());
        let download = open.download.get_or_insert_with(|| Box::new(Download::new(chunk, verdict, attempt.sent)));
        let Some(bytes) = download.insert(now, chunk) else {
            if let Some(share) = download.claim(ticket, chunk, number) {
                self.calls.downloads.add(share);
                self.calls.transfers_due = Some(now);
            }
            return self.pull_next_chunks(ticket);
        };

        lictor_base::reached!("a reply arrives in chunks");
        // The cancellation lets the server free its copy of the reply.
        self.abandon(from, ticket);
        let is_long = chunk.count >= OFFLOADED_CHUNKS && self.cx.config.limits.offload_rows.is_some();
        let task = BackgroundTask::decode(ticket, chunk.transfer, bytes);
        if is_long {
            self.cx.output(Output::Background(task));
        } else if let Some(outcome) = task.run() {
            self.handle_task_done(outcome);
        }
    }

    fn pull_next_chunks(&mut self, ticket: Ticket) {
        let Some((_, attempt)) = self.calls.forwarded(ticket) else { return };
        let Some(download) = self.calls.get_mut(ticket).and_then(|open| open.download.as_mut()) else { return };
        let wanted = download.pull(self.cx.now, self.cx.config.server && attempt.term.is_none());
        self.pull(attempt.to, ticket, wanted);
    }

    /// Requests the chunks again that a server must have sent if it has received the messages up to the time `before`.
    pub(super) fn pull_lost_chunks(&mut self, server: PeerId, ticket: Ticket, before: Instant) {
        if self.calls.forwarded(ticket).is_some_and(|(_, attempt)| attempt.to == server && attempt.sent <= before) {
            let download = self.calls.get_mut(ticket).and_then(|open| open.download.as_mut());
            let is_waiting = download.as_ref().is_some_and(|download| download.is_waiting());
            let lost = download.map_or_else(|| vec![0], |download| download.lost(self.cx.now, before));
            self.pull(server, ticket, lost);

            // Only this agent delays the chunks, so the server's report extends the deadline in their place.
            if is_waiting && let Some(link) = self.calls.links.get_mut(server) {
                link.last_chunk = Some(self.cx.now);
            }
        }
    }

    fn pull(&mut self, server: PeerId, ticket: Ticket, chunks: Vec<u32>) {
        if !chunks.is_empty() {
            let pull = Signal::Pull { run_id: self.calls.run_id, call: CallId(ticket.0), chunks };
            self.send_query(server, &pull);
        }
    }

    /// Handles the outcome of a background task.
    pub(in crate::agent) fn handle_task_done(&mut self, ReadOutcome(outcome): ReadOutcome) {
        match *outcome {
            Outcome::Read(read) => self.handle_read_done(read),
            Outcome::Encoded(encoded) => {
                if let Some(to) = self.calls.uploads.finish_encoding() {
                    self.send_first_chunks(to, encoded);
                }
                self.start_uploads();
            }
            Outcome::Decoded { ticket, transfer, reply } => {
                // The call may have ended, or may have been sent again, while the task ran.
                let download =
                    self.calls.get_mut(ticket).and_then(|it| it.download.take_if(|it| it.transfer == transfer));
                match (download, self.calls.forwarded(ticket), reply) {
                    (Some(download), Some((open, attempt)), Some(reply)) => {
                        let caller = open.caller;
                        if caller.is_agent() {
                            self.calls.uploads.relayed.insert(caller);
                            self.calls.transfers_due = Some(self.cx.now);
                        }
                        self.handle_answer(
                            attempt.to,
                            CallId(ticket.0),
                            ForwardOutcome::Reply(reply),
                            download.verdict,
                        );
                    }
                    (_, _, None) => self.drop_message(None, Malformed::Body),
                    (_, _, reply) => self.free_in_background(reply),
                }
            }
        }
    }
}
