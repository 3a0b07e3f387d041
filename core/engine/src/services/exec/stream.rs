//! The sending end of the direct stream. This stream sends a command's output straight to the collecting agent
//! (`collector.rs`), bypassing the raft log.
//!
//! Messages may be lost, duplicated or reordered. The sender therefore keeps each chunk until the collecting agent
//! acknowledges it, and retransmits chunks that have not arrived. Each acknowledgement carries a window, which limits
//! the number of bytes in flight. The stream ends if the collecting agent stops responding or rejects the output. The
//! output sender then writes the remaining output to the store.

use std::collections::VecDeque;

use bytes::Bytes;

use super::collector::MAX_CHUNKS;
use crate::api::exec::Inbox;
use crate::peers::rpc::{ExecMessage, MAX_PIECE_BYTES, OutputAck, OutputSource};
use crate::time::{Duration, Instant};

/// The interval at which the sender resends missing chunks. If no chunk is missing, the sender requests an
/// acknowledgement at the same interval.
const RESEND_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum time to wait for a response from the agent that collects the output. The timeout is capped at the job's
/// heartbeat interval (`wait`), because the coordinator expects activity at least that often.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A chunk of output with its sequence number.
pub(super) type NumberedChunk = (u32, Bytes);

/// An open direct stream.
///
/// Invariants: `unacknowledged` holds the chunks that were sent but not acknowledged, without gaps. `in_flight_bytes`
/// is their total size. The collecting agent has received all chunks before `received`.
#[derive(Debug)]
pub(super) struct OutputStream {
    inbox: Inbox,
    source: OutputSource,
    unacknowledged: VecDeque<NumberedChunk>,
    in_flight_bytes: usize,
    received: u32,
    window: usize,
    /// The maximum time to wait for a response from the collecting agent.
    timeout: Duration,
    /// The start of the current timeout period. The period restarts on each acknowledgement, and on the first send
    /// after the stream was idle.
    silent_since: Instant,
    resend_at: Instant,
}

impl OutputStream {
    /// Opens a stream from `source` to an inbox. The job's `wait` caps the stream's timeout.
    pub(super) fn new(now: Instant, inbox: Inbox, source: OutputSource, wait: Duration) -> Self {
        Self {
            inbox,
            received: source.first,
            source,
            unacknowledged: VecDeque::new(),
            in_flight_bytes: 0,
            window: MAX_PIECE_BYTES,
            timeout: wait.min(TIMEOUT),
            silent_since: now,
            resend_at: Instant::NEVER,
        }
    }

    /// Returns the inbox that receives the stream.
    pub(super) const fn inbox(&self) -> Inbox {
        self.inbox
    }

    /// Returns whether every chunk has been acknowledged.
    pub(super) fn is_idle(&self) -> bool {
        self.unacknowledged.is_empty()
    }

    /// Returns the size of a full chunk.
    pub(super) fn chunk_bytes(&self) -> usize {
        self.window.clamp(1, MAX_PIECE_BYTES)
    }

    /// Returns the size of the next chunk to send, given that `waiting` bytes are ready. Returns `None` if the window
    /// is full. One chunk may always be in flight, regardless of the window size.
    pub(super) fn next_length(&self, waiting: usize) -> Option<usize> {
        let length = waiting.min(self.chunk_bytes());
        if self.unacknowledged.is_empty() {
            return Some(length);
        }
        (self.unacknowledged.len() < MAX_CHUNKS as usize && self.in_flight_bytes + length <= self.window)
            .then_some(length)
    }

    /// Records a chunk as sent and returns the message that carries it. Sequence numbers must be consecutive.
    pub(super) fn send(&mut self, now: Instant, number: u32, bytes: Bytes) -> ExecMessage {
        if self.unacknowledged.is_empty() {
            self.silent_since = now;
            self.resend_at = now + self.resend_interval();
        }
        self.in_flight_bytes += bytes.len();
        self.unacknowledged.push_back((number, bytes.clone()));
        ExecMessage::Piece { source: self.source.clone(), number, bytes }
    }

    /// Handles an acknowledgement. Returns the number of newly acknowledged bytes, or `None` if the receiving agent is
    /// not collecting this output.
    pub(super) fn handle_ack(&mut self, now: Instant, ack: &OutputAck) -> Option<usize> {
        if ack.inbox != self.inbox.id {
            return Some(0);
        }
        if !ack.open {
            return None;
        }
        self.silent_since = now;
        let mut acknowledged = 0;
        while let Some((_, bytes)) = self.unacknowledged.pop_front_if(|(number, _)| *number < ack.taken) {
            acknowledged += bytes.len();
            self.resend_at = now + self.resend_interval();
        }
        self.in_flight_bytes -= acknowledged;
        let end = self.unacknowledged.back().map_or(0, |(number, _)| number.saturating_add(1));
        let have = ack.have.min(end);
        if have > self.received {
            self.received = have;
            self.resend_at = now + self.resend_interval();
        }
        // Reordered acknowledgements may set a stale window, but the next acknowledgement corrects it.
        self.window = ack.room as usize;
        if self.unacknowledged.is_empty() {
            self.resend_at = Instant::NEVER;
        }
        Some(acknowledged)
    }

    /// Returns whether the collecting agent has not responded within the timeout.
    pub(super) fn is_timed_out(&self, now: Instant) -> bool {
        !self.unacknowledged.is_empty() && self.silent_since + self.timeout <= now
    }

    /// Returns the messages to retransmit, or an empty list if no retransmission is due.
    pub(super) fn resend(&mut self, now: Instant) -> Vec<ExecMessage> {
        if self.resend_at > now {
            return Vec::new();
        }
        self.resend_at = now + self.resend_interval();
        lictor_base::reached!("a target repeats a message of the direct stream");
        let missing = self.unacknowledged.iter().filter(|(number, _)| *number >= self.received);
        let chunks: Vec<ExecMessage> = missing
            .map(|(number, bytes)| ExecMessage::Piece {
                source: self.source.clone(),
                number: *number,
                bytes: bytes.clone(),
            })
            .collect();
        if chunks.is_empty() { vec![ExecMessage::AckRequest(self.source.clone())] } else { chunks }
    }

    fn resend_interval(&self) -> Duration {
        RESEND_INTERVAL.min(self.timeout / 3)
    }

    /// Returns when [`resend`](Self::resend) or [`is_timed_out`](Self::is_timed_out) should be called next.
    pub(super) fn due(&self) -> Option<Instant> {
        (!self.unacknowledged.is_empty()).then(|| self.resend_at.min(self.silent_since + self.timeout))
    }

    /// Closes the stream and returns the unacknowledged chunks, which must go through the store instead.
    pub(super) fn into_unacknowledged(self) -> VecDeque<NumberedChunk> {
        self.unacknowledged
    }
}
