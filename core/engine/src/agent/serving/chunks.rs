//! Sends replies to other agents, in chunks if they are large, and reassembles such replies.

use bytes::Bytes;

use crate::agent::Agent;
use crate::agent::calls::transfers::{CHUNK_BYTES, Download, WINDOW};
use crate::agent::calls::{Caller, resend};
use crate::api::{Error, Reply, Response};
use crate::id::{CallId, PeerId, Ticket};
use crate::io::{BackgroundTask, Output, ReadOutcome};
use crate::peers::layout;
use crate::peers::link::{Chunk, Signal, Verdict};
use crate::peers::packet::Notes;
use crate::peers::rpc::{Body, ForwardOutcome};
use crate::peers::wire::Malformed;
use crate::protocol::Protocol;
use crate::rare::Choice;
use crate::state::background::Outcome;
use crate::time::Instant;

/// The number of chunks from which a reply is decoded in the background.
const OFFLOADED_CHUNKS: usize = 8;

impl Agent {
    /// Sends the reply to a forwarded call, and returns its estimated size.
    pub(in crate::agent) fn send_reply(&mut self, to: Caller, reply: Reply, notes: Notes) -> usize {
        let Caller::Peer { knows, .. } = to else { return 0 };
        let (reply, size) = resend::fit(reply, knows);
        let takes_chunks = knows.min(self.cx.config.protocol) >= Protocol::V11;
        let is_rare = takes_chunks && size > 0 && self.cx.chooses_rarely(&mut self.rng, Choice::ChunkReply);
        let is_long = reply.as_ref().is_ok_and(Response::is_long);
        if !takes_chunks || size <= CHUNK_BYTES && !is_long && !is_rare {
            self.transmit_reply(to, reply, notes, None);
            return size;
        }
        let chunk_bytes = if is_rare { (size / 20).clamp(32, CHUNK_BYTES) } else { CHUNK_BYTES };
        self.calls.uploads.add(self.cx.now, to, self.rng.u64(), notes, chunk_bytes);
        if (is_long || is_rare) && self.cx.config.limits.offload_rows.is_some() {
            self.calls.uploads.enqueue(to, reply);
            self.encode_next_reply();
        } else {
            self.start_upload(to, layout::encode_reply(&reply));
        }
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

    fn encode_next_reply(&mut self) {
        if let Some(reply) = self.calls.uploads.begin_encoding() {
            self.cx.output(Output::Background(BackgroundTask::encode(reply)));
        }
    }

    fn start_upload(&mut self, to: Caller, bytes: Bytes) {
        let chunks = self.calls.uploads.start(self.cx.now, to, bytes);
        self.send_chunks(to, chunks);
    }

    /// Sends the chunks that a caller has requested.
    pub(in crate::agent) fn handle_pull(&mut self, to: Caller, numbers: &[u32]) {
        let chunks = self.calls.uploads.chunks(self.cx.now, to, numbers.iter().copied().take(WINDOW as usize));
        self.send_chunks(to, chunks);
    }

    fn send_chunks(&mut self, to: Caller, chunks: Vec<(Chunk, Notes)>) {
        for (chunk, notes) in chunks {
            self.transmit_reply(to, Err(Error::NoAnswer), notes, Some(&Signal::Chunk(chunk)));
        }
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
        let Some((_, attempt)) = self.calls.forwarded(ticket).filter(|(_, attempt)| attempt.to == from) else { return };
        let Some(open) = self.calls.get_mut(ticket) else { return };
        open.download.take_if(|download| download.transfer != chunk.transfer && !download.is_complete());
        let download = open.download.get_or_insert_with(|| Box::new(Download::new(chunk, verdict, attempt.sent)));
        let Some(chunks) = download.insert(chunk) else {
            let wanted = download.pull(now, self.cx.config.server && attempt.term.is_none());
            return self.pull(from, ticket, wanted);
        };
        lictor_base::reached!("a reply arrives in chunks");
        self.abandon(from, ticket);
        let is_long = chunks.len() >= OFFLOADED_CHUNKS && self.cx.config.limits.offload_rows.is_some();
        let task = BackgroundTask::decode(ticket, chunk.transfer, chunks);
        if is_long {
            self.cx.output(Output::Background(task));
        } else if let Some(outcome) = task.run() {
            self.handle_task_done(outcome);
        }
    }

    /// Requests the chunks again that a server must have sent if it has received the messages up to the time `before`.
    pub(super) fn pull_lost_chunks(&mut self, server: PeerId, ticket: Ticket, before: Instant) {
        if self.calls.forwarded(ticket).is_some_and(|(_, attempt)| attempt.to == server && attempt.sent <= before) {
            let download = self.calls.get_mut(ticket).and_then(|open| open.download.as_mut());
            let lost = download.map_or_else(|| vec![0], |download| download.lost(self.cx.now, before));
            self.pull(server, ticket, lost);
        }
    }

    fn pull(&mut self, server: PeerId, ticket: Ticket, chunks: Vec<u32>) {
        if !chunks.is_empty() {
            let pull = Signal::Pull { run_id: self.calls.run_id, call: CallId(ticket.0), chunks };
            let position = self.cx.output_position();
            self.send(server, Body::LeaderQuery);
            self.cx.amend(position, |header| header.signal = Some(pull.clone()));
        }
    }

    /// Handles the outcome of a background task.
    pub(in crate::agent) fn handle_task_done(&mut self, ReadOutcome(outcome): ReadOutcome) {
        match *outcome {
            Outcome::Read(read) => self.handle_read_done(read),
            Outcome::Encoded(bytes) => {
                if let Some(to) = self.calls.uploads.finish_encoding() {
                    self.start_upload(to, bytes);
                }
                self.encode_next_reply();
            }
            Outcome::Decoded { ticket, transfer, reply } => {
                let download =
                    self.calls.get_mut(ticket).and_then(|it| it.download.take_if(|it| it.transfer == transfer));
                match (download, self.calls.forwarded(ticket), reply) {
                    (Some(download), Some((_, attempt)), Some(reply)) => {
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
