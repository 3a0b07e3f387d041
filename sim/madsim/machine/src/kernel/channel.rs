//! The channels of `std::sync::mpsc`, whose waits block only a simulated thread.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::mpsc::{RecvError, RecvTimeoutError, SendError, TryRecvError, TrySendError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::kernel::thread::block_on;
use crate::kernel::time;

/// The shortest timed wait, which is the timer slack of Linux. Without it, a loop of short waits would hardly advance the time.
const MIN_WAIT: Duration = Duration::from_micros(50);

struct State<T> {
    queue: VecDeque<T>,
    senders: usize,
    has_receiver: bool,
    receiver: Option<Waker>,
}

struct Channel<T>(Mutex<State<T>>);

impl<T> Channel<T> {
    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> State<T> {
    fn wake_receiver(&mut self) {
        if let Some(receiver) = self.receiver.take() {
            receiver.wake();
        }
    }
}

/// The sending half of an unbounded channel.
pub struct Sender<T>(Arc<Channel<T>>);

/// The sending half of a bounded channel.
pub struct SyncSender<T> {
    sender: Sender<T>,
    bound: usize,
}

/// The receiving half of a channel.
pub struct Receiver<T>(Arc<Channel<T>>);

/// Creates an unbounded channel.
#[must_use]
pub fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let state = State { queue: VecDeque::new(), senders: 1, has_receiver: true, receiver: None };
    let channel = Arc::new(Channel(Mutex::new(state)));
    (Sender(Arc::clone(&channel)), Receiver(channel))
}

/// Creates a channel for up to `bound` values.
#[must_use]
pub fn sync_channel<T>(bound: usize) -> (SyncSender<T>, Receiver<T>) {
    let (sender, receiver) = channel();
    (SyncSender { sender, bound }, receiver)
}

impl<T> Sender<T> {
    /// Queues a value.
    ///
    /// # Errors
    /// Fails if the receiver has been dropped.
    pub fn send(&self, value: T) -> Result<(), SendError<T>> {
        let mut state = self.0.state();
        if !state.has_receiver {
            return Err(SendError(value));
        }
        state.queue.push_back(value);
        state.wake_receiver();
        Ok(())
    }
}

impl<T> SyncSender<T> {
    /// Queues a value without blocking.
    ///
    /// # Errors
    /// Fails if the channel is full, or if the receiver has been dropped.
    pub fn try_send(&self, value: T) -> Result<(), TrySendError<T>> {
        if self.sender.0.state().queue.len() >= self.bound {
            return Err(TrySendError::Full(value));
        }
        Ok(self.sender.send(value)?)
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.state().senders += 1;
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.senders -= 1;
        if state.senders == 0 {
            state.wake_receiver();
        }
    }
}

impl<T> fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sender")
    }
}

impl<T> Receiver<T> {
    fn poll_recv(&self, cx: &Context<'_>) -> Poll<Result<T, RecvError>> {
        match self.try_recv() {
            Ok(value) => Poll::Ready(Ok(value)),
            Err(TryRecvError::Disconnected) => Poll::Ready(Err(RecvError)),
            Err(TryRecvError::Empty) => {
                self.0.state().receiver = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }

    /// Blocks until a value arrives.
    ///
    /// # Errors
    /// Fails if the channel is empty and has no sender.
    pub fn recv(&self) -> Result<T, RecvError> {
        block_on(poll_fn(|cx| self.poll_recv(cx)))
    }

    /// Blocks like [`recv`](Self::recv), for at most `limit`.
    ///
    /// # Errors
    /// Fails like `recv`, or after `limit`.
    pub fn recv_timeout(&self, limit: Duration) -> Result<T, RecvTimeoutError> {
        let mut timer = time::sleep_exactly(limit.max(MIN_WAIT));
        block_on(poll_fn(|cx| match self.poll_recv(cx) {
            Poll::Ready(received) => Poll::Ready(received.map_err(RecvTimeoutError::from)),
            Poll::Pending => Pin::new(&mut timer).poll(cx).map(|()| Err(RecvTimeoutError::Timeout)),
        }))
    }

    /// Takes a value without blocking.
    ///
    /// # Errors
    /// Fails if the channel is empty.
    pub fn try_recv(&self) -> Result<T, TryRecvError> {
        let mut state = self.0.state();
        let error = if state.senders == 0 { TryRecvError::Disconnected } else { TryRecvError::Empty };
        state.queue.pop_front().ok_or(error)
    }

    /// Takes the values that have arrived.
    pub fn try_iter(&self) -> impl Iterator<Item = T> {
        std::iter::from_fn(|| self.try_recv().ok())
    }
}

impl<T> Iterator for &Receiver<T> {
    type Item = T;

    fn next(&mut self) -> Option<T> {
        self.recv().ok()
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.has_receiver = false;
        let unread = std::mem::take(&mut state.queue);
        // A value may hold a sender of this channel.
        drop(state);
        drop(unread);
    }
}
