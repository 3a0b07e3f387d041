//! Sending end of the direct stream: takes a command's output past the servers' log to the agent that collects it
//! (`collector.rs`).
//!
//! Messages may get lost, be duplicated or overtake each other. So the sender keeps each piece until the collecting
//! agent acknowledges it, and sends those again that have not arrived. Acknowledgements carry a window: the sender has
//! no more bytes in flight than that. If the collecting agent is silent for too long or does not collect, the stream
//! ends, and the output sender writes what is left into the store.

use std::collections::VecDeque;

use bytes::Bytes;

use super::collector::MAX_PIECES;
use crate::api::exec::Inbox;
use crate::peers::rpc::{ExecMessage, MAX_PIECE_BYTES, OutputAck, OutputSource};
use crate::time::{Duration, Instant};

/// Interval at which pieces are sent again that have not arrived. If all have, the sender asks for an acknowledgement.
const RESEND_INTERVAL: Duration = Duration::from_secs(1);

/// Longest silence of the collecting agent. The limit is the job's `wait` if that is shorter, as the coordinator waits
/// for a sign of life.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A piece of output with its number.
pub(super) type NumberedPiece = (u32, Bytes);

/// An open direct stream.
///
/// Invariants: `unacknowledged` holds the pieces that were sent and not acknowledged, without gaps; `in_flight_bytes`
/// is their size; the collecting agent has received all pieces before `received`.
#[derive(Debug)]
pub(super) struct OutputStream {
    inbox: Inbox,
    source: OutputSource,
    unacknowledged: VecDeque<NumberedPiece>,
    in_flight_bytes: usize,
    received: u32,
    window: usize,
    /// Longest silence of the collecting agent.
    timeout: Duration,
    /// Time of the last acknowledgement, or of the first piece that waits for one.
    silent_since: Instant,
    resend_at: Instant,
}

impl OutputStream {
    /// Opens a stream from `source` to an inbox. The job's `wait` limits the silence on it.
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

    /// Returns whether every piece is acknowledged.
    pub(super) fn is_idle(&self) -> bool {
        self.unacknowledged.is_empty()
    }

    /// Returns the size of a full piece.
    pub(super) fn piece_bytes(&self) -> usize {
        self.window.clamp(1, MAX_PIECE_BYTES)
    }

    /// Returns how many of the `waiting` bytes may go out now as one piece, or `None` if the window is full. One piece
    /// is always allowed, however small the window is.
    pub(super) fn next_length(&self, waiting: usize) -> Option<usize> {
        let length = waiting.min(self.piece_bytes());
        if self.unacknowledged.is_empty() {
            return Some(length);
        }
        (self.unacknowledged.len() < MAX_PIECES as usize && self.in_flight_bytes + length <= self.window)
            .then_some(length)
    }

    /// Returns the message that carries a piece. Numbers must have no gaps.
    pub(super) fn send(&mut self, now: Instant, number: u32, bytes: Bytes) -> ExecMessage {
        if self.unacknowledged.is_empty() {
            self.silent_since = now;
            self.resend_at = now + self.resend_interval();
        }
        self.in_flight_bytes += bytes.len();
        self.unacknowledged.push_back((number, bytes.clone()));
        ExecMessage::Piece { source: self.source.clone(), number, bytes }
    }

    /// Takes an acknowledgement. Returns the number of bytes that it newly acknowledges, or `None` if the agent does
    /// not collect this output.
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
        // If two acknowledgements have overtaken each other, either window may be right; the next one is.
        self.window = ack.room as usize;
        if self.unacknowledged.is_empty() {
            self.resend_at = Instant::NEVER;
        }
        Some(acknowledged)
    }

    /// Returns whether the collecting agent has been silent for too long.
    pub(super) fn is_timed_out(&self, now: Instant) -> bool {
        !self.unacknowledged.is_empty() && self.silent_since + self.timeout <= now
    }

    /// Returns the messages to send again now, if that is due.
    pub(super) fn resend(&mut self, now: Instant) -> Vec<ExecMessage> {
        if self.resend_at > now {
            return Vec::new();
        }
        self.resend_at = now + self.resend_interval();
        let missing = self.unacknowledged.iter().filter(|(number, _)| *number >= self.received);
        let pieces: Vec<ExecMessage> = missing
            .map(|(number, bytes)| ExecMessage::Piece {
                source: self.source.clone(),
                number: *number,
                bytes: bytes.clone(),
            })
            .collect();
        if pieces.is_empty() { vec![ExecMessage::AckRequest(self.source.clone())] } else { pieces }
    }

    fn resend_interval(&self) -> Duration {
        RESEND_INTERVAL.min(self.timeout / 3)
    }

    /// Returns when [`resend`](Self::resend) or [`is_timed_out`](Self::is_timed_out) will have a result.
    pub(super) fn due(&self) -> Option<Instant> {
        (!self.unacknowledged.is_empty()).then(|| self.resend_at.min(self.silent_since + self.timeout))
    }

    /// Ends the stream. Returns the pieces that were not acknowledged and have to go through the store.
    pub(super) fn into_unacknowledged(self) -> VecDeque<NumberedPiece> {
        self.unacknowledged
    }
}
