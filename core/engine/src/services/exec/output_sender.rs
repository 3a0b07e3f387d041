//! Sends a command's output from the agent that runs the command. This module chooses the route and the timing of each
//! chunk.
//!
//! Initially each chunk is written to the store, as in Consul, so that any coordinator can read it. If the coordinator
//! has an inbox for the job (`collector.rs`), the sender switches to the direct stream (`stream.rs`) after
//! [`config::Exec::direct_after`] bytes. That stream bypasses the raft log. If the stream fails, the sender falls back
//! to the store for all unacknowledged chunks and all later output.
//!
//! Both routes share one sequence of chunk numbers, so the coordinator can recognize duplicates. If the command writes
//! no output for the job's `wait` interval, the sender sends an empty chunk as a heartbeat.
//!
//! The sender applies backpressure: the command blocks once its unsent output exceeds a fixed number of bytes, called
//! the credit.

use std::collections::VecDeque;

use bytes::Bytes;

use super::chunk::Chunks;
use super::layout;
use super::rate_limiter::RateLimiter;
use super::stream::{NumberedChunk, OutputStream};
use crate::api::exec::Inbox;
use crate::config;
use crate::peers::rpc::{ExecMessage, OutputAck, OutputSource};
use crate::time::{Duration, Instant};

/// The maximum amount of output that is buffered for the store: sixteen chunks, as in Consul.
pub(super) const CREDIT: usize = 16 * layout::CHUNK_BYTES;

/// The maximum amount of output that is buffered for the direct stream.
pub(super) const DIRECT_CREDIT: usize = 256 << 10;

/// The burst size in bytes. This much output can be written to the store before [`config::Exec::output_rate`] applies.
const BURST: u64 = 1 << 20;

/// The default heartbeat interval, as in Consul. A job may choose its own interval between `MIN_WAIT` and `MAX_WAIT`.
const DEFAULT_WAIT: Duration = Duration::from_secs(2);
const MIN_WAIT: Duration = Duration::from_millis(100);
const MAX_WAIT: Duration = Duration::from_secs(24 * 3600);

/// Output that the job must deliver next, either as a write to the store or as a batch of messages.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Delivery {
    /// A chunk to write to the store, with its sequence number. [`OutputSender::handle_stored`] confirms the write.
    Store(u32, Bytes),
    /// Messages for the agent that collects the output.
    Send(Inbox, Vec<ExecMessage>),
}

/// The result of pushing new output into the sender.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PushResult {
    /// All of the output will be sent.
    Accepted,
    /// The output exceeds the limit. A truncation notice is sent in place of the excess, and further output is dropped.
    Truncated,
    /// The output was dropped because the limit had already been exceeded.
    Dropped,
}

/// The sender of one command's output.
///
/// Invariants:
///
/// - `allowance` is the number of undelivered output bytes, plus the number of bytes that the command may still write
///   (its credit).
/// - No two chunks have the same sequence number.
#[derive(Debug)]
pub(super) struct OutputSender {
    options: config::Exec,
    output: Chunks,
    /// The sequence number of the next chunk.
    next: u32,
    /// The number of output bytes accepted so far.
    written: u64,
    /// Whether the command has written more than the limit.
    is_truncated: bool,
    allowance: usize,
    /// The heartbeat interval. A heartbeat is sent when the command has written no output for this long.
    wait: Duration,
    heartbeat_at: Instant,
    route: Route,
    /// Whether the direct stream has failed since the last call to [`take_fallback`](Self::take_fallback).
    fell_back_to_store: bool,
    store_limiter: RateLimiter,
    direct_limiter: RateLimiter,
}

#[derive(Debug)]
enum Route {
    /// Output is written to the KV store.
    ///
    /// - If `inbox` is set, the sender may later switch to streaming the output directly to that inbox.
    /// - `backlog` holds chunks that already have a sequence number. They are written before any other output.
    /// - `in_flight` is set while the first chunk in `backlog` is being written.
    Store { inbox: Option<(Inbox, OutputSource)>, in_flight: bool, backlog: VecDeque<NumberedChunk> },
    /// Output goes over the direct stream.
    Direct(OutputStream),
}

impl OutputSender {
    /// Creates the sender for a command that starts now. If `inbox` is given, the sender may open a direct stream to
    /// it. The [`OutputSource`] identifies the command on that stream.
    pub(super) fn new(
        now: Instant,
        options: &config::Exec,
        wait: Duration,
        inbox: Option<(Inbox, OutputSource)>,
    ) -> Self {
        let wait = if wait.is_zero() { DEFAULT_WAIT } else { wait.clamp(MIN_WAIT, MAX_WAIT) };
        Self {
            options: options.clone(),
            output: Chunks::default(),
            next: 0,
            written: 0,
            is_truncated: false,
            allowance: CREDIT,
            wait,
            heartbeat_at: now + wait,
            route: Route::Store { inbox, in_flight: false, backlog: VecDeque::new() },
            fell_back_to_store: false,
            store_limiter: RateLimiter::new(options.output_rate, BURST),
            direct_limiter: RateLimiter::new(options.direct_rate, DIRECT_CREDIT as u64),
        }
    }

    /// Buffers output from the command, up to the output limit.
    pub(super) fn push(&mut self, now: Instant, bytes: &[u8]) -> PushResult {
        if self.is_truncated {
            return PushResult::Dropped;
        }
        let limit = self.options.output_bytes;
        let space = usize::try_from(limit.saturating_sub(self.written)).unwrap_or(usize::MAX);
        let accepted = &bytes[..bytes.len().min(space)];
        self.output.push(now, accepted);
        self.written += accepted.len() as u64;
        if accepted.len() == bytes.len() {
            return PushResult::Accepted;
        }
        self.is_truncated = true;
        self.output.push(now, truncation_notice(limit).as_bytes());
        PushResult::Truncated
    }

    /// Returns the next output to send or store, if any is due. Set `ended` if the command will produce no more output.
    ///
    /// Call this method repeatedly until it returns `None`, but never while a chunk is being written to the store.
    pub(super) fn next_delivery(&mut self, now: Instant, ended: bool) -> Option<Delivery> {
        self.choose_route(now, ended);
        match &mut self.route {
            Route::Store { .. } => self.next_store(now, ended),
            Route::Direct(stream) => {
                let (inbox, messages) = (stream.inbox(), stream.resend(now));
                if !messages.is_empty() {
                    return Some(Delivery::Send(inbox, messages));
                }
                self.next_send(now, ended).map(|message| Delivery::Send(inbox, vec![message]))
            }
        }
    }

    /// Chooses whether to send output through the key-value store or directly to the collecting agent. Switches to the
    /// direct stream after `direct_after` bytes of output. Falls back to the store if the stream times out.
    fn choose_route(&mut self, now: Instant, ended: bool) {
        match &mut self.route {
            Route::Store { inbox, backlog, .. } => {
                let waits = self.output.due(layout::CHUNK_BYTES).is_some_and(|due| due <= now || ended);
                let passed = self.written.saturating_sub(self.output.len() as u64);
                if backlog.is_empty()
                    && waits
                    && passed >= self.options.direct_after
                    && let Some((to, source)) = inbox.take()
                {
                    lictor_base::reached!("a command's output switches to the direct stream");
                    let source = OutputSource { first: self.next, ..source };
                    self.route = Route::Direct(OutputStream::new(now, to, source, self.wait));
                }
            }
            Route::Direct(stream) if stream.is_timed_out(now) => self.fall_back_to_store(),
            Route::Direct(_) => {}
        }
    }

    /// Closes the direct stream and queues its unacknowledged chunks for the store, ahead of other output.
    fn fall_back_to_store(&mut self) {
        let store = Route::Store { inbox: None, in_flight: false, backlog: VecDeque::new() };
        if let Route::Direct(stream) = std::mem::replace(&mut self.route, store)
            && let Route::Store { backlog, .. } = &mut self.route
        {
            *backlog = stream.into_unacknowledged();
            self.fell_back_to_store = true;
        }
    }

    /// Returns whether direct streaming has failed and the sender has fallen back to the store. Calling this method
    /// clears the flag.
    pub(super) const fn take_fallback(&mut self) -> bool {
        std::mem::replace(&mut self.fell_back_to_store, false)
    }

    fn next_store(&mut self, now: Instant, ended: bool) -> Option<Delivery> {
        let due = self.chunk_due(ended).is_some_and(|due| due <= now);
        let Route::Store { in_flight, backlog, .. } = &mut self.route else { return None };
        let heartbeat = self.heartbeat_at <= now && backlog.is_empty() && !(ended && self.output.is_empty());
        if !due && !heartbeat {
            return None;
        }
        if backlog.is_empty() {
            // An empty chunk is a heartbeat.
            backlog.push_back((self.next, self.output.take(layout::CHUNK_BYTES)));
            self.next = self.next.saturating_add(1);
        }
        let (number, bytes) = backlog.front()?.clone();
        *in_flight = true;
        self.store_limiter.spend(now, bytes.len());
        Some(Delivery::Store(number, bytes))
    }

    fn next_send(&mut self, now: Instant, ended: bool) -> Option<ExecMessage> {
        let due = self.chunk_due(ended).is_some_and(|due| due <= now);
        let Route::Direct(stream) = &mut self.route else { return None };
        let heartbeat = self.heartbeat_at <= now && stream.is_idle() && !(ended && self.output.is_empty());
        if !due && !heartbeat {
            return None;
        }
        let length = stream.next_length(self.output.len())?;
        let piece = self.output.take(length);
        self.direct_limiter.spend(now, piece.len());
        let number = self.next;
        self.next = number.saturating_add(1);
        self.heartbeat_at = now + self.wait;
        Some(stream.send(now, number, piece))
    }

    /// Records that the chunk in flight has been written to the store.
    pub(super) fn handle_stored(&mut self, now: Instant) {
        self.heartbeat_at = now + self.wait;
        if let Route::Store { in_flight, backlog, .. } = &mut self.route
            && std::mem::take(in_flight)
            && let Some((_, bytes)) = backlog.pop_front()
        {
            self.allowance = self.allowance.saturating_sub(bytes.len());
        }
    }

    /// Handles an acknowledgement from the agent that collects the output.
    pub(super) fn handle_ack(&mut self, now: Instant, ack: &OutputAck) {
        let Route::Direct(stream) = &mut self.route else { return };
        match stream.handle_ack(now, ack) {
            Some(0) => {}
            Some(acknowledged) => {
                self.allowance = self.allowance.saturating_sub(acknowledged);
                self.heartbeat_at = now + self.wait;
            }
            None => self.fall_back_to_store(),
        }
    }

    /// Refills the command's flow-control credit, which limits how much more output it may produce. Returns the number
    /// of bytes added.
    pub(super) fn grant(&mut self) -> usize {
        let credit = match self.route {
            Route::Store { .. } => CREDIT,
            Route::Direct(_) => DIRECT_CREDIT,
        };
        let more = if self.is_truncated { 0 } else { credit.saturating_sub(self.allowance) };
        self.allowance += more;
        more
    }

    /// Returns the time at which to call [`next_delivery`](Self::next_delivery) again if no other input arrives.
    pub(super) fn due(&self, ended: bool) -> Option<Instant> {
        let heartbeat = match &self.route {
            _ if ended && self.output.is_empty() => None,
            Route::Store { backlog, .. } => backlog.is_empty().then_some(self.heartbeat_at),
            Route::Direct(stream) => stream.is_idle().then_some(self.heartbeat_at),
        };
        let (piece, stream) = match &self.route {
            Route::Store { .. } => (self.chunk_due(ended), None),
            Route::Direct(stream) => {
                let piece = self.chunk_due(ended).filter(|_| stream.next_length(self.output.len()).is_some());
                (piece, stream.due())
            }
        };
        [heartbeat, piece, stream].into_iter().flatten().min()
    }

    /// Returns when the next chunk of output is due.
    fn chunk_due(&self, ended: bool) -> Option<Instant> {
        let (full, next_at, backlog) = match &self.route {
            Route::Store { backlog, .. } => (layout::CHUNK_BYTES, self.store_limiter.next_at(), !backlog.is_empty()),
            Route::Direct(stream) => (stream.chunk_bytes(), self.direct_limiter.next_at(), false),
        };
        if backlog {
            return Some(next_at);
        }
        let due = self.output.due(full)?;
        Some(if ended { next_at } else { due.max(next_at) })
    }

    /// Returns whether all output has been written to the store or acknowledged on the direct stream.
    pub(super) fn is_empty(&self) -> bool {
        self.output.is_empty()
            && match &self.route {
                Route::Store { backlog, .. } => backlog.is_empty(),
                Route::Direct(stream) => stream.is_idle(),
            }
    }

    /// Drops all unsent output.
    pub(super) fn clear(&mut self) {
        self.output.clear();
        self.route = Route::Store { inbox: None, in_flight: false, backlog: VecDeque::new() };
    }
}

/// Returns the notice that replaces the dropped output.
fn truncation_notice(limit: u64) -> String {
    format!("\n[lictor: the output is cut off here, after {limit} bytes]\n")
}

#[cfg(test)]
#[path = "output_sender_tests.rs"]
mod tests;
