//! Races two futures, and polls them in a fixed order so that the result is deterministic.

use std::future::poll_fn;
use std::task::Poll;

/// Returns the output of the future that completes first, and drops the other. `first` wins a tie.
pub(crate) fn race<T>(first: impl Future<Output = T>, second: impl Future<Output = T>) -> impl Future<Output = T> {
    // Without boxing, each level of nested races would double the size of the caller's future.
    let (mut first, mut second) = (Box::pin(first), Box::pin(second));
    poll_fn(move |context| match first.as_mut().poll(context) {
        Poll::Pending => second.as_mut().poll(context),
        ready => ready,
    })
}
