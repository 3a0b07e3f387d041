//! The simulated transport for a reader's client library. The workload sets the clock, polls the library and answers
//! its requests.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;

use bytes::Bytes;
use futures_channel::oneshot;
use lictor_client::transport::{Body, BoxFuture, TransportError};
use lictor_core::time::Duration;

/// A response whose body has not been read yet, or a connection error.
pub(super) type Head = Result<http::Response<Body>, TransportError>;

/// A request that the library has sent.
#[derive(Debug)]
pub(super) struct Dial {
    pub(super) host: usize,
    pub(super) request: http::Request<Bytes>,
    pub(super) head: oneshot::Sender<Head>,
}

/// The data that the simulator exchanges with the client library each time it polls the library's future.
#[derive(Debug, Default)]
pub(super) struct Turn {
    pub(super) now: Duration,
    /// The earliest time at which a pending sleep ends.
    pub(super) wake_at: Option<Duration>,
    pub(super) dial: Option<Dial>,
}

/// The [`Turn`] that a reader shares with its transports.
#[derive(Clone, Debug, Default)]
pub(super) struct Shared(Arc<Mutex<Turn>>);

impl Shared {
    pub(super) fn lock(&self) -> MutexGuard<'_, Turn> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A transport to the agent on one host.
pub(super) struct Transport {
    pub(super) host: usize,
    pub(super) turn: Shared,
}

impl lictor_client::Transport for Transport {
    fn send(&self, request: http::Request<Bytes>) -> BoxFuture<'_, Head> {
        let (head, response) = oneshot::channel();
        self.turn.lock().dial = Some(Dial { host: self.host, request, head });
        Box::pin(async { response.await.map_err(|_| TransportError::interrupted("the connection broke"))? })
    }

    fn now(&self) -> Duration {
        self.turn.lock().now
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()> {
        let end = self.turn.lock().now + duration;
        Box::pin(poll_fn(move |_| {
            let mut turn = self.turn.lock();
            if turn.now >= end {
                return Poll::Ready(());
            }
            turn.wake_at = Some(turn.wake_at.map_or(end, |other| other.min(end)));
            Poll::Pending
        }))
    }

    fn spawn(&self, _: BoxFuture<'static, ()>) {
        unreachable!("a change stream has no background task");
    }
}
