//! The sending side of a TCP connection: Linux's send buffer, and the peer's receive window.
//!
//! A write is accepted while the buffer has room. Once a write has found the buffer full, however, the writer is woken
//! only when a third of the buffer is free. A reader can therefore make progress for a long time without the writer's
//! notice.

use std::collections::VecDeque;

use bytes::Bytes;

/// The size of a new connection's send buffer.
const INITIAL_BYTES: usize = 85 << 10;

/// The size to which a send buffer grows, as with the default of `net.ipv4.tcp_wmem`.
pub const MAX_SEND_BUFFER_BYTES: usize = 4 << 20;

/// The largest size that `SO_SNDBUF` can request, as with the default of `net.core.wmem_max`.
const MAX_REQUESTED_BYTES: usize = 208 << 10;

/// The size of the largest segment.
const SEGMENT_BYTES: usize = 64 << 10;

/// The bytes that a process has written, and that the peer's kernel has not acknowledged.
pub(super) struct SendBuffer {
    capacity: usize,
    /// Whether `SO_SNDBUF` has fixed the capacity.
    is_fixed: bool,
    /// The value of `TCP_NOTSENT_LOWAT`.
    unsent_limit: usize,
    /// The data that waits for the peer's window to open, and its total length.
    unsent: VecDeque<Bytes>,
    unsent_bytes: usize,
    in_flight_bytes: usize,
    /// The size of the peer's receive buffer.
    window: usize,
    /// The part of the window that can still be sent. It is zero unless `unsent` is empty.
    open_window: usize,
    /// The number of bytes that the peer has read, but has not yet added to the window.
    withheld_window: usize,
    /// Whether a write has found no room, and epoll has not reported the socket as writable since.
    is_blocked: bool,
}

impl SendBuffer {
    pub(super) const fn new(window: usize) -> Self {
        Self {
            capacity: INITIAL_BYTES,
            is_fixed: false,
            unsent_limit: usize::MAX / 2,
            unsent: VecDeque::new(),
            unsent_bytes: 0,
            in_flight_bytes: 0,
            window,
            open_window: window,
            withheld_window: 0,
            is_blocked: false,
        }
    }

    /// Applies `SO_SNDBUF`. Linux doubles the value, and stops growing the buffer.
    pub(super) fn set_capacity(&mut self, bytes: usize) {
        self.capacity = 2 * bytes.clamp(2_304, MAX_REQUESTED_BYTES);
        self.is_fixed = true;
    }

    /// Applies `TCP_NOTSENT_LOWAT`. Zero means no limit.
    pub(super) const fn set_unsent_limit(&mut self, bytes: usize) {
        self.unsent_limit = if bytes == 0 { usize::MAX / 2 } else { bytes };
    }

    /// Returns the number of unsent and unacknowledged bytes, like `SIOCOUTQ`.
    pub(super) const fn queued_bytes(&self) -> usize {
        self.unsent_bytes + self.in_flight_bytes
    }

    pub(super) const fn has_unsent(&self) -> bool {
        self.unsent_bytes > 0
    }

    pub(super) const fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    /// Returns how many of `wanted` bytes fit. If that is not all of them, the writer becomes blocked.
    pub(super) fn admit(&mut self, wanted: usize) -> usize {
        let free = self.capacity.saturating_sub(self.queued_bytes());
        // Linux checks the limit only before it begins a segment.
        let below_limit = self.unsent_limit.saturating_sub(self.unsent_bytes).next_multiple_of(SEGMENT_BYTES);
        let admitted = wanted.min(free).min(self.open_window + below_limit);
        self.is_blocked |= admitted < wanted;
        admitted
    }

    pub(super) fn push(&mut self, bytes: Bytes) {
        self.unsent_bytes += bytes.len();
        self.unsent.push_back(bytes);
    }

    /// Takes the next data that fits into the peer's window.
    pub(super) fn next_segment(&mut self) -> Option<Bytes> {
        let first = self.unsent.front_mut().filter(|_| self.open_window > 0)?;
        let segment = first.split_to(first.len().min(self.open_window));
        self.unsent.pop_front_if(|first| first.is_empty());
        self.unsent_bytes -= segment.len();
        self.open_window -= segment.len();
        self.in_flight_bytes += segment.len();
        Some(segment)
    }

    pub(super) fn discard_unsent(&mut self) {
        self.unsent.clear();
        self.unsent_bytes = 0;
    }

    /// Frees acknowledged bytes. The buffer doubles if it limits the writer.
    pub(super) fn acknowledge(&mut self, bytes: usize) {
        if bytes > 0 && !self.is_fixed && !self.is_third_free() {
            self.capacity = MAX_SEND_BUFFER_BYTES.min(2 * self.capacity);
        }
        self.in_flight_bytes -= bytes;
    }

    /// Records that the peer's process has read `bytes`. The window opens only in large steps, as RFC 1122 requires.
    pub(super) fn note_read(&mut self, bytes: usize) {
        let step = SEGMENT_BYTES.clamp(self.window / 16, self.window / 2);
        self.withheld_window += bytes;
        if self.withheld_window >= step {
            self.open_window += std::mem::take(&mut self.withheld_window);
        }
    }

    /// Unblocks the writer if Linux would wake it. Returns whether it was unblocked.
    pub(super) const fn unblock(&mut self) -> bool {
        let wakes = self.is_blocked && self.is_third_free() && 2 * self.unsent_bytes < self.unsent_limit;
        self.is_blocked &= !wakes;
        wakes
    }

    const fn is_third_free(&self) -> bool {
        3 * self.queued_bytes() <= 2 * self.capacity
    }
}
