//! The timer that implements a connection's timeout for request headers.
//!
//! hyper requests a new timeout for every request. Registering each timeout with tokio would lock tokio's timer wheel
//! twice per request. A connection therefore keeps a single tokio timer. The connection resets that timer to the
//! current deadline only when the timer fires.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::time::{Sleep, sleep_until};

/// The timer of one connection. Only the connection's task may poll its timeouts.
#[derive(Clone)]
pub(crate) struct HeaderTimer(Arc<Mutex<Option<Pin<Box<Sleep>>>>>);

impl HeaderTimer {
    pub(crate) fn new() -> Self {
        Self(Arc::default())
    }
}

impl hyper::rt::Timer for HeaderTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        Box::pin(Timeout { timer: self.clone(), deadline: deadline.into() })
    }

    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }
}

/// A future that completes at a deadline.
struct Timeout {
    timer: HeaderTimer,
    deadline: tokio::time::Instant,
}

impl hyper::rt::Sleep for Timeout {}

impl Future for Timeout {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut sleep = self.timer.0.lock().unwrap_or_else(PoisonError::into_inner);
        let sleep = sleep.get_or_insert_with(|| Box::pin(sleep_until(self.deadline)));
        if sleep.deadline() < self.deadline {
            ready!(sleep.as_mut().poll(cx));
        }
        if sleep.deadline() != self.deadline {
            sleep.as_mut().reset(self.deadline);
        }
        sleep.as_mut().poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use hyper::rt::Timer as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn timeout_ends_at_its_own_deadline_whatever_the_previous_one_was() {
        for (abandoned, awaited) in [(1, 5), (5, 5), (9, 5)] {
            let timer = HeaderTimer::new();
            let start = timer.now();
            assert!(timer.sleep(Duration::from_secs(abandoned)).now_or_never().is_none());
            timer.sleep(Duration::from_secs(awaited)).await;
            assert_eq!((timer.now() - start).as_secs(), awaited);
        }
    }
}
