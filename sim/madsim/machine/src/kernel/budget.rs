//! tokio's cooperative budget. A task that has spent its budget gets `Pending` from channels, locks and timers that are
//! ready, and their wakers stay unregistered.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};

use tokio::runtime::{Builder, Runtime};
use tokio::task::coop;

use crate::kernel::world;

/// The budget that tokio gives to one poll.
const FULL: u64 = 128;

/// The probability that a poll starts with less than [`LOW`], in parts per million. Simulated sockets spend no budget,
/// and tokio also lets a woken task continue with the remaining budget of its waker.
const LOW_PPM: u32 = 30_000;
const LOW: u64 = 4;

thread_local! {
    /// A real runtime without tasks, threads or drivers. Only a runtime can set the budget.
    static RUNTIME: Runtime = Builder::new_current_thread().build().expect("a runtime without drivers needs no resources");
}

/// Runs `future` with a budget for each poll.
pub(crate) async fn limit<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    poll_fn(|cx| {
        let spent = world::with(|world| if world.chance(LOW_PPM) { FULL - world.rng.below(LOW) } else { 0 });
        let one_poll = async {
            spend(spent, cx);
            future.as_mut().poll(cx)
        };
        RUNTIME.with(|runtime| runtime.handle().block_on(one_poll))
    })
    .await
}

fn spend(units: u64, cx: &mut Context<'_>) {
    for _ in 0..units {
        if let Poll::Ready(unit) = coop::poll_proceed(cx) {
            unit.made_progress();
        }
    }
}
