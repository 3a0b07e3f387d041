//! Sends replies to other agents. A large reply waits for its share of the budget, and travels in chunks.

use std::ops::RangeInclusive;

use crate::agent::Agent;
use crate::agent::calls::resend::CONGESTION;
use crate::agent::calls::transfers::{CHUNK_BYTES, Delivery, NewUpload};
use crate::agent::calls::{Caller, resend};
use crate::api::{Error, Reply, Response};
use crate::error::Busy;
use crate::io::{BackgroundTask, Output};
use crate::peers::layout::{self, Rope};
use crate::peers::link::{Chunk, Signal};
use crate::peers::packet::Notes;
use crate::peers::reply_size;
use crate::peers::rpc::{Body, ForwardOutcome};
use crate::rare::Choice;

impl Agent {
    /// Sends the reply to a forwarded call, and returns its estimated size.
    pub(in crate::agent) fn send_reply(&mut self, to: Caller, reply: Reply, notes: Notes) -> usize {
        let Caller::Peer { knows, .. } = to else { unreachable!("only another agent gets its reply in a message") };
        let (reply, size) = resend::fit(reply, knows);
        let is_rare = size > 0 && self.cx.chooses_rarely(&mut self.rng, Choice::ChunkReply);
        let is_long = reply.as_ref().is_ok_and(Response::is_long);
        let is_large = size > CHUNK_BYTES;
        if !(is_large || is_long || is_rare) {
            self.transmit_reply(to, reply, notes, None);
            return size;
        }

        let is_offloaded = (is_long && is_large || is_rare) && self.cx.config.limits.offload_rows.is_some();
        let delivery = if is_offloaded { Delivery::Offloaded } else { Delivery::Inline };
        let chunk_bytes = if is_rare { (size / 20).clamp(32, CHUNK_BYTES) } else { CHUNK_BYTES };
        let transfer = self.rng.u64();
        self.add_upload(NewUpload { to, transfer, notes, size, chunk_bytes, delivery }, reply);
        size
    }

    fn transmit_reply(&mut self, to: Caller, reply: Reply, notes: Notes, signal: Option<&Signal>) {
        let Caller::Peer { peer, address, origin, id, knows, .. } = to else { return };
        let position = self.cx.output_position();
        self.cx.reply_to(
            peer,
            address,
            knows,
            Body::ForwardReply { id, origin, outcome: ForwardOutcome::Reply(reply) },
        );
        if signal.is_some() || notes != Notes::default() {
            self.cx.amend(position, |header| {
                header.notes = notes;
                header.signal = signal.cloned();
            });
        }
    }

    #[inline(never)]
    fn add_upload(&mut self, upload: NewUpload, reply: Reply) {
        self.calls.uploads.add(self.cx.now, upload, reply);
        self.calls.transfers_due = Some(self.cx.now);
        self.start_uploads();
        if self.calls.uploads.overflows(upload.to) {
            self.refuse_upload(upload.to);
        }
    }

    /// Replaces the reply to a read with an error that asks the client to retry.
    fn refuse_upload(&mut self, to: Caller) {
        let limit = self.calls.uploads.len() as u64;
        if let Some(notes) = self.calls.uploads.remove(to) {
            self.transmit_reply(to, Err(Error::Busy { what: Busy::OpenCalls, limit }), notes, None);
        }
    }

    /// Starts the replies whose turn has come.
    pub(super) fn start_uploads(&mut self) {
        while let Some((NewUpload { to, size, delivery, .. }, reply)) = self.calls.uploads.next_turn(self.cx.now) {
            let own_bytes = reply_size::without_shared_values(&reply, size);
            match delivery {
                Delivery::Inline => self.send_first_chunks(to, layout::encode_rope(&reply, own_bytes)),
                Delivery::Offloaded => self.cx.output(Output::Background(BackgroundTask::encode(reply, own_bytes))),
            }
        }
    }

    pub(super) fn send_first_chunks(&mut self, to: Caller, encoded: Rope) {
        let chunks = self.calls.uploads.start(self.cx.now, to, encoded);
        self.send_chunks(to, chunks);
    }

    /// Sends the chunks that a caller has requested.
    pub(in crate::agent) fn handle_pull(&mut self, to: Caller, numbers: &[u32]) {
        let chunks = self.calls.uploads.pull(self.cx.now, to, numbers);
        self.send_chunks(to, chunks);
    }

    fn send_chunks(&mut self, to: Caller, chunks: Vec<(Chunk, Notes)>) {
        for (chunk, notes) in chunks {
            // The chunk travels in the header, so the body is only a placeholder.
            self.transmit_reply(to, Err(Error::NoAnswer), notes, Some(&Signal::Chunk(chunk)));
        }
    }

    /// Tells a probing agent which of its replies are on their way, so that the calls do not time out.
    pub(super) fn report_waiting_replies(&mut self, callers: RangeInclusive<Caller>) {
        let now = self.cx.now;
        for to in self.calls.uploads.overdue(now, callers.clone()) {
            self.refuse_upload(to);
        }

        let mut waiting = self.calls.uploads.keepalives(now, callers.clone());
        if self.calls.links.has_chunks() {
            // A relayed reply can also wait at the next server, or for this server's downloads.
            waiting.extend(self.calls.callers(callers).filter(|caller| {
                let relayed = self.calls.by_caller(caller).and_then(|ticket| self.calls.forwarded(ticket));
                relayed.is_some_and(|(open, _)| open.download.is_some() && open.opened + CONGESTION <= now)
            }));
        }
        self.send_keepalives(waiting);
    }

    pub(super) fn send_keepalives(&mut self, callers: Vec<Caller>) {
        for to in callers {
            self.send_chunks(to, vec![(Chunk::keepalive(), Notes::default())]);
        }
    }
}
