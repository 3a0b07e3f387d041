//! The bounded queue of frames for one connection. The agent's thread adds frames, and the connection's task sends
//! them.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Buf, Bytes};
use lictor_core::rpc::SentCall;
use lictor_core::wire;
use tokio::sync::Notify;
use tokio::time::timeout;

/// The maximum number of bytes queued for one peer. Ordinary frames and bulk frames each have this limit. Further
/// messages are dropped, which is safe because raft retransmits and forwarded calls have their own deadline.
const QUEUE_BYTES: usize = wire::MAX_BODY_BYTES;

/// The idle timeout of a lane, which is a destination's queue and connection.
pub(super) const IDLE: Duration = Duration::from_secs(120);

/// The frames that are waiting for a connection to open or for the previous write to complete.
#[derive(Default)]
pub(super) struct Queue {
    waiting: Mutex<Waiting>,
    pub(super) arrived: Notify,
}

#[derive(Default)]
struct Waiting {
    frames: Frames,
    bulk: Frames,
    /// The non-idempotent calls in `frames`. If the frames are dropped, these calls are reported as unsent.
    calls: Vec<SentCall>,
    /// Whether the lane's task has exited. A closed queue accepts no more frames.
    closed: bool,
}

/// The error from pushing to a closed queue. Contains the rejected frame.
#[derive(Debug)]
pub(super) struct Closed(pub(super) Bytes);

impl Queue {
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a frame, or drops it if the queue is full. Returns `true` if the queue was empty before, in which case
    /// the caller may need to wake the lane's task.
    pub(super) fn push(&self, frame: Bytes, bulk: bool) -> Result<bool, Closed> {
        self.push_with_call(frame, bulk, None)
    }

    /// Like [`push`](Self::push), but also tracks `call` until the frame is dequeued.
    pub(super) fn push_with_call(&self, frame: Bytes, bulk: bool, call: Option<SentCall>) -> Result<bool, Closed> {
        let mut waiting = self.lock();
        if waiting.closed {
            return Err(Closed(frame));
        }
        let was_empty = waiting.is_empty();
        let frames = if bulk { &mut waiting.bulk } else { &mut waiting.frames };
        if frames.bytes + frame.len() > QUEUE_BYTES && !frames.frames.is_empty() {
            return Ok(false);
        }
        frames.push(frame);
        waiting.calls.extend(call);
        Ok(was_empty)
    }

    /// Dequeues the next frames to send: all ordinary frames, followed by at most one bulk frame. This way neither kind
    /// of frame starves the other.
    pub(super) fn take(&self) -> Frames {
        let mut waiting = self.lock();
        let mut frames = std::mem::take(&mut waiting.frames);
        waiting.calls.clear();
        if let Some(piece) = waiting.bulk.pop() {
            frames.push(piece);
        }
        frames
    }

    /// Drops all queued frames and returns the non-idempotent calls that they contained.
    pub(super) fn clear(&self) -> Vec<SentCall> {
        let mut waiting = self.lock();
        (waiting.frames, waiting.bulk) = Default::default();
        std::mem::take(&mut waiting.calls)
    }

    fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    /// Closes the queue and wakes its task. The task can still dequeue the remaining frames.
    pub(super) fn close(&self) {
        self.lock().closed = true;
        self.arrived.notify_one();
    }

    /// Closes the queue if it is empty. Returns whether the queue is now closed.
    pub(super) fn close_if_empty(&self) -> bool {
        let mut waiting = self.lock();
        waiting.closed = waiting.is_empty();
        waiting.closed
    }

    pub(super) fn is_closed(&self) -> bool {
        self.lock().closed
    }

    /// Waits for a frame. Returns false if none arrives within the idle time.
    pub(super) async fn wait(&self) -> bool {
        while self.is_empty() {
            if timeout(IDLE, self.arrived.notified()).await.is_err() {
                return !self.is_empty();
            }
        }
        true
    }
}

impl Waiting {
    fn is_empty(&self) -> bool {
        self.frames.frames.is_empty() && self.bulk.frames.is_empty()
    }
}

/// A sequence of frames that implements `Buf`, so that one vectored write can send them all without copying.
#[derive(Default)]
pub(super) struct Frames {
    frames: VecDeque<Bytes>,
    bytes: usize,
}

impl Frames {
    fn push(&mut self, frame: Bytes) {
        self.bytes += frame.len();
        self.frames.push_back(frame);
    }

    fn pop(&mut self) -> Option<Bytes> {
        let frame = self.frames.pop_front()?;
        self.bytes -= frame.len();
        Some(frame)
    }
}

impl Buf for Frames {
    fn remaining(&self) -> usize {
        self.bytes
    }

    fn chunk(&self) -> &[u8] {
        self.frames.front().map_or(&[], |frame| frame)
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut filled = 0;
        for (slice, frame) in slices.iter_mut().zip(&self.frames) {
            *slice = IoSlice::new(frame);
            filled += 1;
        }
        filled
    }

    fn advance(&mut self, mut count: usize) {
        self.bytes -= count;
        while count > 0 {
            let front = self.frames.front_mut().expect("cannot advance past the end of the queued bytes");
            if count < front.len() {
                front.advance(count);
                return;
            }
            count -= front.len();
            self.frames.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frames(parts: &[&'static str]) -> Frames {
        Frames {
            frames: parts.iter().map(|part| Bytes::from_static(part.as_bytes())).collect(),
            bytes: parts.iter().map(|part| part.len()).sum(),
        }
    }

    #[test]
    fn frames_are_one_buffer_for_any_write_size() {
        let all = b"abcdefghij";
        for step in 1..=all.len() {
            let mut frames = frames(&["abc", "d", "efghi", "j"]);
            let mut read = Vec::new();
            while frames.has_remaining() {
                let mut slices = [IoSlice::new(&[]); 2];
                let filled = frames.chunks_vectored(&mut slices);
                let offered: Vec<u8> = slices[..filled].iter().flat_map(|slice| slice.to_vec()).collect();
                let taken = offered.len().min(step);
                read.extend_from_slice(&offered[..taken]);
                frames.advance(taken);
            }
            assert_eq!(read, all);
            assert_eq!(frames.bytes, 0);
        }
    }

    fn taken(queue: &Queue) -> Vec<Bytes> {
        queue.take().frames.into()
    }

    #[test]
    fn full_queue_drops_the_newest_frame() {
        for bulk in [false, true] {
            let queue = Queue::default();
            queue.push(Bytes::from(vec![1; QUEUE_BYTES + 1]), bulk).unwrap();
            queue.push(Bytes::from_static(b"dropped"), bulk).unwrap();
            queue.push(Bytes::from_static(b"not its matter"), !bulk).unwrap();
            let lengths: Vec<_> = taken(&queue).iter().map(Bytes::len).collect();
            assert_eq!(lengths, if bulk { [14, QUEUE_BYTES + 1] } else { [QUEUE_BYTES + 1, 14] });
            queue.push(Bytes::from_static(b"kept"), bulk).unwrap();
            assert_eq!(queue.take().bytes, 4);
        }
    }

    #[test]
    fn bulk_frames_leave_one_by_one_behind_others() {
        let queue = Queue::default();
        for (text, bulk) in [("piece 0", true), ("heartbeat", false), ("piece 1", true), ("append", false)] {
            queue.push(Bytes::from_static(text.as_bytes()), bulk).unwrap();
        }
        assert_eq!(taken(&queue), ["heartbeat", "append", "piece 0"]);
        queue.push(Bytes::from_static(b"heartbeat"), false).unwrap();
        assert_eq!(taken(&queue), ["heartbeat", "piece 1"]);
        assert!(taken(&queue).is_empty() && queue.is_empty());
    }
}
