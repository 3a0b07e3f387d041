//! tokio's timers, in the queue of the simulated kernel. madsim's own timers last at least 1 ms, and cannot be cancelled.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use std::{fmt, io};

use madsim::time::TimeHandle;
use pin_project_lite::pin_project;
use tokio::task::coop;
use tokio::time::{Instant, MissedTickBehavior};

use crate::kernel::world::{self, Event, EventKey};

/// The length of a timer that should never fire.
const FOREVER: Duration = Duration::from_secs(30 * 365 * 86_400);

/// Returns the simulated time since the start of the run.
#[must_use]
pub fn elapsed() -> Duration {
    TimeHandle::current().elapsed()
}

/// Makes madsim wake a task at the time `at`.
pub(crate) fn wake_at(at: Duration, waker: &Waker) {
    let time = TimeHandle::current();
    let deadline = time.now_instant() + at.saturating_sub(time.elapsed());
    let mut timer = pin!(time.sleep_until(deadline));
    // Only a reset allows a deadline within the next millisecond. The timer fires although it is dropped.
    timer.as_mut().reset(deadline);
    if timer.poll(&mut Context::from_waker(waker)).is_ready() {
        waker.wake_by_ref();
    }
}

/// A future that completes at a given time.
#[derive(Debug)]
pub struct Sleep {
    deadline: Instant,
    /// The simulated time at which the timer fires.
    due: Duration,
    /// The queued event, and the waker in it.
    queued: Option<(EventKey, Waker)>,
}

/// Waits for exactly `duration`, as a thread does.
#[must_use]
pub fn sleep_exactly(duration: Duration) -> Sleep {
    let duration = duration.min(FOREVER);
    Sleep { deadline: Instant::now() + duration, due: elapsed() + duration, queued: None }
}

/// Waits for `duration`, and then until the next full millisecond, as tokio does.
#[must_use]
pub fn sleep(duration: Duration) -> Sleep {
    sleep_until(Instant::now() + duration.min(FOREVER))
}

/// Waits until the first full millisecond from `deadline` on, as tokio does.
#[must_use]
pub fn sleep_until(deadline: Instant) -> Sleep {
    let due = match deadline.checked_duration_since(Instant::now()) {
        Some(left) => Duration::from_millis((elapsed() + left).as_nanos().div_ceil(1_000_000) as u64),
        None => Duration::ZERO,
    };
    Sleep { deadline, due, queued: None }
}

impl Sleep {
    /// Returns the time for which the timer was set.
    #[must_use]
    pub const fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Sets the timer for another time. A task that waits for the timer keeps waiting.
    pub fn reset(mut self: Pin<&mut Self>, deadline: Instant) {
        let waker = self.cancel();
        *self = sleep_until(deadline);
        if let Some(waker) = waker {
            self.queue(waker);
        }
    }

    fn queue(&mut self, waker: Waker) {
        let key = world::with(|world| world.schedule(self.due, Event::Timer(waker.clone())));
        self.queued = Some((key, waker));
    }

    fn cancel(&mut self) -> Option<Waker> {
        let (key, waker) = self.queued.take()?;
        world::with(|world| world.events.remove(&key));
        Some(waker)
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let unit = ready!(coop::poll_proceed(cx));
        if elapsed() >= self.due {
            unit.made_progress();
            return Poll::Ready(());
        }
        if !self.queued.as_ref().is_some_and(|(_, waker)| waker.will_wake(cx.waker())) {
            self.cancel();
            self.queue(cx.waker().clone());
        }
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.cancel();
    }
}

/// The error of a [`Timeout`].
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Elapsed;

impl fmt::Display for Elapsed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("deadline has elapsed")
    }
}

impl std::error::Error for Elapsed {}

impl From<Elapsed> for io::Error {
    fn from(_: Elapsed) -> Self {
        io::ErrorKind::TimedOut.into()
    }
}

pin_project! {
    /// A future with a time limit.
    pub struct Timeout<F> {
        #[pin]
        future: F,
        limit: Sleep,
    }
}

/// Limits the duration of `future`.
pub fn timeout<F: IntoFuture>(duration: Duration, future: F) -> Timeout<F::IntoFuture> {
    Timeout { future: future.into_future(), limit: sleep(duration) }
}

/// Limits the time until which `future` may run.
pub fn timeout_at<F: IntoFuture>(deadline: Instant, future: F) -> Timeout<F::IntoFuture> {
    Timeout { future: future.into_future(), limit: sleep_until(deadline) }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let had_budget = coop::has_budget_remaining();
        if let Poll::Ready(output) = this.future.poll(cx) {
            return Poll::Ready(Ok(output));
        }

        // As in tokio, a future that always spends the whole budget still times out.
        let expiry =
            if had_budget { pin!(coop::unconstrained(this.limit)).poll(cx) } else { Pin::new(this.limit).poll(cx) };
        expiry.map(|()| Err(Elapsed))
    }
}

/// A timer that fires repeatedly.
#[derive(Debug)]
pub struct Interval {
    next: Sleep,
    period: Duration,
    behavior: MissedTickBehavior,
}

/// Creates a timer that fires now, and then once per `period`.
#[must_use]
pub fn interval(period: Duration) -> Interval {
    Interval { next: sleep(Duration::ZERO), period, behavior: MissedTickBehavior::Burst }
}

impl Interval {
    /// Sets what happens after a late tick.
    pub const fn set_missed_tick_behavior(&mut self, behavior: MissedTickBehavior) {
        self.behavior = behavior;
    }

    /// Polls for the next tick.
    pub fn poll_tick(&mut self, cx: &mut Context<'_>) -> Poll<Instant> {
        /// The delay up to which tokio regards a tick as punctual.
        const TOLERANCE: Duration = Duration::from_millis(5);

        ready!(Pin::new(&mut self.next).poll(cx));
        let tick = self.next.deadline;
        let start = match self.behavior {
            _ if tick.elapsed() <= TOLERANCE => tick,
            MissedTickBehavior::Burst => tick,
            MissedTickBehavior::Delay => Instant::now(),
            MissedTickBehavior::Skip => world::unsimulated("tokio::time::MissedTickBehavior::Skip"),
        };
        self.next = sleep_until(start + self.period);
        Poll::Ready(tick)
    }

    /// Waits for the next tick.
    pub async fn tick(&mut self) -> Instant {
        poll_fn(|cx| self.poll_tick(cx)).await
    }
}
