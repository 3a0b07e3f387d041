//! Joins, which are [push/pull exchanges](super::sync) with addresses that the application names.
//!
//! Each attempt needs a connection, and a driver has a limited number of them. Addresses therefore wait in a queue, and
//! [`max_join_streams`](super::Options::max_join_streams) leaves the other connections to ordinary gossip. The lists of
//! different calls take turns, so a long list delays a short one only until a connection is free.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

use super::{Due, Gossip, Phase};
use lictor_base::time::{Duration, Instant};

/// The time within which a driver must have delivered a stream, or have reported its receiver as unreachable.
pub const MAX_STREAM_LIFETIME: Duration = Duration::from_secs(45);

/// The addresses that wait for a join, and the streams that joins occupy.
///
/// Invariant: each address in `waiting` is in at least one of `lists`.
#[derive(Debug, Default)]
pub(super) struct JoinQueue {
    /// The remaining addresses of each call, in the caller's order.
    lists: VecDeque<VecDeque<SocketAddr>>,
    waiting: BTreeSet<SocketAddr>,
    /// The streams that may still be open, by the sequence number of their exchange. A stream to a peer that hangs
    /// outlasts the exchange's timeout.
    streams: BTreeMap<u64, OpenStream>,
}

#[derive(Clone, Copy, Debug)]
struct OpenStream {
    to: SocketAddr,
    expires: Instant,
}

impl JoinQueue {
    /// Removes and returns the next address of the list whose turn it is.
    fn pop(&mut self) -> Option<SocketAddr> {
        loop {
            let mut list = self.lists.pop_front()?;
            // Another list may have had the same address.
            let next = std::iter::from_fn(|| list.pop_front()).find(|address| self.waiting.remove(address));
            if !list.is_empty() {
                self.lists.push_back(list);
            }
            if next.is_some() {
                return next;
            }
        }
    }

    /// Counts the stream that carries the request `seq`.
    pub(super) fn open_stream(&mut self, now: Instant, seq: u64, to: SocketAddr) {
        self.streams.insert(seq, OpenStream { to, expires: now + MAX_STREAM_LIFETIME });
    }
}

impl Gossip {
    /// Joins the pool through the members at `addresses`, in that order, skipping the local address. Each address
    /// results in [`Event::JoinSucceeded`](super::Event::JoinSucceeded) or
    /// [`Event::JoinFailed`](super::Event::JoinFailed), unless the local member leaves first.
    pub fn join(&mut self, now: Instant, addresses: impl IntoIterator<Item = SocketAddr>) {
        self.now = now;
        let own = self.address();
        let is_new = |address: &SocketAddr| *address != own && self.pending_join(*address).is_none();
        let list: VecDeque<_> = addresses.into_iter().filter(is_new).collect();
        if !list.is_empty() {
            self.join_queue.waiting.extend(&list);
            self.join_queue.lists.push_back(list);
            self.begin_waiting_joins();
        }
    }

    /// Joins like [`join`](Self::join), but skips the queue, and repeats the request of an attempt that still awaits its
    /// reply. Call this when `address` has become reachable, because the earlier request or its reply may be lost.
    pub fn repeat_join(&mut self, now: Instant, address: SocketAddr) {
        self.now = now;
        if self.phase != Phase::Active || address == self.address() {
            return;
        }

        if let Some(seq) = self.pending_join(address) {
            let state = self.full_state(seq, false);
            self.send_stream(address, &[state]);
        } else {
            self.join_queue.waiting.remove(&address);
            self.begin_join(address);
        }
    }

    /// Returns whether any address waits for a join or for its reply.
    #[must_use]
    pub fn is_joining(&self) -> bool {
        !self.join_queue.waiting.is_empty() || self.exchanges.values().any(|exchange| exchange.is_join)
    }

    /// Returns the sequence number of the join that awaits a reply from `address`.
    fn pending_join(&self, address: SocketAddr) -> Option<u64> {
        self.exchanges.iter().find(|(_, exchange)| exchange.is_join && exchange.to == address).map(|(seq, _)| *seq)
    }

    /// Starts as many of the waiting joins as there are free streams.
    pub(super) fn begin_waiting_joins(&mut self) {
        if self.phase != Phase::Active {
            self.join_queue = JoinQueue::default();
            return;
        }

        self.join_queue.streams.retain(|_, stream| self.now < stream.expires);
        while self.join_queue.streams.len() < self.options.max_join_streams.max(1)
            && let Some(address) = self.join_queue.pop()
        {
            self.begin_join(address);
        }

        match self.join_queue.streams.values().next() {
            Some(oldest) if !self.join_queue.waiting.is_empty() => self.timers.set(Due::Joins, oldest.expires),
            _ => {
                self.join_queue.lists.clear();
                self.timers.clear(&Due::Joins);
            }
        }
    }

    fn begin_join(&mut self, address: SocketAddr) {
        // Events fired before the join must not be delivered. Only the reply reveals which events those are.
        self.awaits_events |= self.live == 1 && !self.restored;
        self.begin_exchange(address, true);
    }

    /// Frees the stream of the request `seq`, if that request is a join.
    pub(super) fn close_join_stream(&mut self, seq: u64) {
        if self.join_queue.streams.remove(&seq).is_some() && !self.join_queue.waiting.is_empty() {
            self.timers.set(Due::Joins, self.now);
        }
    }

    /// Frees the oldest stream to `address`, which the driver has given up.
    pub(super) fn close_failed_join_stream(&mut self, address: SocketAddr) {
        if let Some((&seq, _)) = self.join_queue.streams.iter().find(|(_, stream)| stream.to == address) {
            self.close_join_stream(seq);
        }
    }
}
