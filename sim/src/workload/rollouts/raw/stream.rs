//! Models how an agent streams a command's output directly to the collecting agent. The model assumes that no output
//! goes through the KV store. All times are on the sending agent's clock.

use std::collections::BTreeMap;

use lictor_core::rpc::OutputAck;
use lictor_core::time::{Duration, Instant};

/// The size of a full output chunk in the KV store.
pub(super) const STORED_CHUNK_BYTES: usize = 4 << 10;
pub(super) const STREAMED_CHUNK_BYTES: usize = 32 << 10;
/// The size limit of an agent's buffer for output that goes to the KV store.
pub(super) const STORE_BUFFER_BYTES: usize = 64 << 10;
pub(super) const STREAM_BUFFER_BYTES: usize = 256 << 10;
/// The maximum number of unacknowledged chunks per command.
pub(super) const MAX_CHUNKS: usize = 64;
/// How long a partly filled output chunk waits for more data before it is sent.
pub(super) const FLUSH: Duration = Duration::from_millis(500);
/// The rate limit of the stream in bytes per second. One byte takes a whole number of nanoseconds.
pub(super) const RATE: u32 = 10_000;
/// The maximum time to wait for an acknowledgement from the collecting agent. After this time, the stream fails.
const SILENCE: Duration = Duration::from_secs(5);
const RESEND: Duration = Duration::from_secs(1);

/// A message from the agent that sends job output. `Some` holds a chunk's sequence number and length. `None` is a
/// request for an acknowledgement.
pub(super) type Sent = Option<(u32, usize)>;

/// The model of one stream.
#[derive(Debug)]
pub(super) struct Stream {
    wait: Duration,
    /// The number of output bytes that have not been sent yet. The delay before flushing these bytes is measured from
    /// `waiting_since`. `written_at` is when the command last produced output.
    unsent: usize,
    waiting_since: Instant,
    written_at: Instant,
    pub(super) has_ended: bool,
    /// The lengths of the unacknowledged chunks.
    in_flight: BTreeMap<u32, usize>,
    /// The number of chunks sent so far, whether or not they have arrived.
    sent: u32,
    arrived: u32,
    pub(super) acknowledged_bytes: usize,
    window: usize,
    heard_at: Instant,
    progress_at: Instant,
    active_at: Instant,
    /// The rate limiter's virtual time: when the output so far would finish sending at a constant [`RATE`].
    paid_until: Instant,
    /// Whether the rest of the output must go through the store.
    pub(super) has_failed: bool,
}

impl Stream {
    pub(super) const fn new(now: Instant, wait: Duration) -> Self {
        Self {
            wait,
            unsent: 0,
            waiting_since: now,
            written_at: now,
            has_ended: false,
            in_flight: BTreeMap::new(),
            sent: 0,
            arrived: 0,
            acknowledged_bytes: 0,
            window: STREAMED_CHUNK_BYTES,
            heard_at: now,
            progress_at: now,
            active_at: now,
            paid_until: Instant::ZERO,
            has_failed: false,
        }
    }

    /// Returns whether the first chunk has been sent.
    pub(super) const fn is_open(&self) -> bool {
        self.sent > 0
    }

    /// Returns whether a heartbeat is due while the direct stream is not open yet. The agent must then write the
    /// heartbeat to the key-value store instead.
    pub(super) fn is_late(&self, now: Instant) -> bool {
        !self.is_open() && self.heartbeat_at() <= now
    }

    pub(super) fn write(&mut self, now: Instant, bytes: usize) {
        if self.unsent == 0 {
            self.waiting_since = now;
        }
        (self.unsent, self.written_at) = (self.unsent + bytes, now);
    }

    pub(super) fn acknowledge(&mut self, now: Instant, ack: &OutputAck) {
        self.has_failed |= !ack.open;
        let taken: Vec<usize> = self.in_flight.extract_if(..ack.taken, |_, _| true).map(|(_, bytes)| bytes).collect();
        let have = if self.in_flight.is_empty() { 0 } else { ack.have };
        if !taken.is_empty() || have > self.arrived {
            self.progress_at = now;
        }
        if taken.iter().any(|bytes| *bytes > 0) {
            self.active_at = now;
        }
        self.acknowledged_bytes += taken.iter().sum::<usize>();
        (self.heard_at, self.arrived, self.window) = (now, self.arrived.max(have), ack.room as usize);
    }

    fn chunk_bytes(&self) -> usize {
        self.window.min(STREAMED_CHUNK_BYTES)
    }

    fn output_at(&self) -> Instant {
        let length = self.unsent.min(self.chunk_bytes());
        let fits = self.in_flight.len() < MAX_CHUNKS && self.in_flight.values().sum::<usize>() + length <= self.window;
        if length == 0 || !fits {
            return Instant::NEVER;
        }
        let is_full = self.has_ended || length == self.chunk_bytes();
        let allowed_at = self.paid_until - time_for(STREAM_BUFFER_BYTES);
        if is_full { allowed_at } else { allowed_at.max(self.waiting_since + FLUSH) }
    }

    fn heartbeat_at(&self) -> Instant {
        let is_needed = self.in_flight.is_empty() && (self.unsent > 0 || !self.has_ended);
        if is_needed { self.active_at + self.wait } else { Instant::NEVER }
    }

    fn resend_at(&self) -> Instant {
        let interval = RESEND.min(self.wait.min(SILENCE) / 3);
        if self.in_flight.is_empty() { Instant::NEVER } else { self.progress_at + interval }
    }

    fn failure_at(&self) -> Instant {
        if self.in_flight.is_empty() { Instant::NEVER } else { self.heard_at + self.wait.min(SILENCE) }
    }

    /// Returns the agent's next deadline for this stream.
    pub(super) fn due(&self) -> Instant {
        self.output_at().min(self.heartbeat_at()).min(self.resend_at()).min(self.failure_at())
    }

    /// Returns the messages that the agent must send now.
    pub(super) fn send(&mut self, now: Instant) -> Vec<Sent> {
        let mut messages = Vec::new();
        self.has_failed |= self.failure_at() <= now;
        if self.has_failed {
            return messages;
        }
        if self.resend_at() <= now {
            self.progress_at = now;
            messages.extend(self.in_flight.range(self.arrived..).map(|(number, bytes)| Some((*number, *bytes))));
            messages.extend(messages.is_empty().then_some(None));
        }
        while self.output_at().min(self.heartbeat_at()) <= now {
            let length = self.unsent.min(self.chunk_bytes());
            if self.in_flight.is_empty() {
                (self.heard_at, self.progress_at) = (now, now);
            }
            self.in_flight.insert(self.sent, length);
            messages.push(Some((self.sent, length)));
            (self.sent, self.unsent) = (self.sent + 1, self.unsent - length);
            (self.waiting_since, self.active_at) = (self.written_at, now);
            self.paid_until = self.paid_until.max(now) + time_for(length);
        }
        messages
    }
}

fn time_for(bytes: usize) -> Duration {
    Duration::from_secs(bytes as u64) / RATE
}
