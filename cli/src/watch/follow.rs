//! Follows a subject: each change once.

use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use tokio::time::sleep;

use super::subject::Subject;
use crate::client::{Client, Error};

/// Pause after the first failure. After consecutive ones it grows by the square of their number.
const PAUSE: Duration = Duration::from_secs(5);
/// Longest pause.
const LONGEST_PAUSE: Duration = Duration::from_secs(180);

/// A change.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Change {
    /// Value of `X-Consul-Index`.
    pub(crate) index: u64,
    /// The new value as one line of JSON.
    pub(crate) json: String,
}

/// Follows a subject on an agent.
pub(crate) struct Follower {
    client: Client,
    subject: Subject,
    /// The index to wait at; 0 after a failure.
    index: u64,
    /// The index of the last answer. Events up to this one are not returned again.
    delivered: u64,
    /// The last answer, once there is one.
    known: Option<Option<Bytes>>,
    failures: u32,
}

impl Follower {
    pub(crate) const fn new(client: Client, subject: Subject) -> Self {
        Self { client, subject, index: 0, delivered: 0, known: None, failures: 0 }
    }

    /// Leaves out the events up to the one with this index, which an earlier follower has returned.
    pub(crate) const fn skip_events_until(&mut self, index: u64) {
        self.delivered = index;
    }

    /// Waits for the next change; the first value counts as one. Tells `on_failure` of each attempt that failed, and tries
    /// again after a pause.
    ///
    /// # Errors
    /// If the answer is not that of an agent.
    pub(crate) async fn next(&mut self, on_failure: impl Fn(&str)) -> Result<Change, String> {
        loop {
            let (newer, answer) = match self.read_newer().await {
                Ok(seen) => seen,
                Err(error) => {
                    self.failures += 1;
                    self.index = 0;
                    let pause = pause_after(self.failures);
                    on_failure(&format!("watch (type: {}) errored: {error}, retry in {pause:?}", self.subject.kind()));
                    sleep(pause).await;
                    continue;
                }
            };
            self.failures = 0;
            // A change of the token's rules may change other results under the same index.
            if newer == self.index && self.subject.is_events() {
                continue;
            }
            self.index = newer;
            let before = std::mem::replace(&mut self.delivered, newer);
            // Of events, only the new ones are included.
            let json = self.subject.since(before, &answer)?;
            if self.known.as_ref() != Some(&answer) {
                self.known = Some(answer);
                return Ok(Change { index: newer, json });
            }
        }
    }

    /// Blocks until the index is greater than the last one. Returns the new index and the body.
    async fn read_newer(&self) -> Result<(u64, Option<Bytes>), Error> {
        let (path, mut query) = self.subject.target();
        let text = self.index.to_string();
        if self.index > 0 {
            query.push(("index", &text));
        }
        query.extend(self.client.staleness());
        let answer = self.client.ask(&Method::GET, &path, &query, "").await?;
        let newer = answer.index.unwrap_or(0);
        // A decreasing index belongs to a new cluster.
        let newer = if newer < self.index && !self.subject.is_events() { 0 } else { newer };
        Ok((newer, self.subject.compared(answer.found()?)))
    }
}

fn pause_after(failures: u32) -> Duration {
    PAUSE.saturating_mul(failures.saturating_mul(failures)).min(LONGEST_PAUSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_a_limit() {
        assert_eq!([1, 2, 3, 6, 7, 100_000].map(|n| pause_after(n).as_secs()), [5, 20, 45, 180, 180, 180]);
    }
}
