//! Maps log indexes to wall-clock times, so that pages can show when an object changed.
//!
//! The store has no timestamps: a check, a key or a session has only the index of its last change. The UI therefore
//! samples the latest index every second, and records when it first saw each index. Older samples are progressively
//! merged, so that a year needs only a few thousand samples.

use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use lictor_core::api::{Call, ReadOptions, Request, Response, health, session, txn};
use lictor_core::id::Index;
use tokio::time::sleep;
use uuid::Uuid;

use crate::backend::Backend;
use crate::hooks::Hooks;

/// The sampling interval.
const PERIOD: Duration = Duration::from_secs(1);

/// The maximum gap between two samples of the log index for a timestamp to count as exact. If a new index appears after
/// a longer gap, its timestamp is only an upper bound.
const LONGEST_GAP: Duration = Duration::from_secs(5);

/// The maximum number of samples. When it is reached, old samples are merged.
const MAX_SAMPLES: usize = 8192;

/// The factor that limits the timing error caused by merging samples. Two samples are merged only if they are at most
/// `age / PRECISION` apart, where `age` is the age of the older sample.
const PRECISION: u32 = 256;

/// The exact or approximate time of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Moment {
    At(SystemTime),
    /// The event happened at or before this time. The exact time is unknown, because the event fell into a gap between
    /// samples.
    Before(SystemTime),
}

impl Moment {
    pub(super) const fn time(self) -> SystemTime {
        let (Self::At(time) | Self::Before(time)) = self;
        time
    }
}

/// A record of when the local datacenter reached each log index.
pub(super) struct Clock {
    started: Once,
    samples: Mutex<Samples>,
}

#[derive(Default)]
struct Samples {
    /// The `(index, time)` samples, sorted by index. A sample's time applies to all indexes after the previous sample,
    /// up to and including its own index.
    list: Vec<(Index, Moment)>,
    /// The index that was sampled last, and the time of that sample.
    last_answer: Option<(Index, Instant)>,
}

impl Default for Clock {
    fn default() -> Self {
        Self { started: Once::new(), samples: Mutex::default() }
    }
}

impl Clock {
    /// Starts the sampling task, unless it is already running. The task ends after the clock is dropped.
    pub(super) fn start(self: &Arc<Self>, call: &Backend, hooks: &Hooks) {
        self.started.call_once(|| {
            let clock = Arc::downgrade(self);
            let mut source = IndexSource::new(call.clone(), hooks.clone());
            tokio::spawn(async move {
                loop {
                    let newest = source.newest().await;
                    match (clock.upgrade(), newest) {
                        (None, _) => return,
                        (Some(clock), Some(newest)) => clock.samples().handle_answer(newest, SystemTime::now()),
                        (Some(_), None) => {}
                    }
                    sleep(PERIOD).await;
                }
            });
        });
    }

    /// Estimates the wall-clock time at which the log reached `index`. The caller must not pass a future index.
    pub(super) fn time_of(&self, index: Index) -> Moment {
        self.samples().time_of(index, SystemTime::now())
    }

    fn samples(&self) -> MutexGuard<'_, Samples> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Samples {
    fn handle_answer(&mut self, newest: Index, now: SystemTime) {
        if self.last_answer.is_some_and(|(before, _)| newest < before) {
            // The index went backwards, so the servers have restarted with empty state.
            *self = Self::default();
        }
        self.time_of(newest, now);
        self.last_answer = Some((newest, Instant::now()));
    }

    /// Estimates the wall-clock time at which the raft log reached `index`, using the recorded samples. If `index` is
    /// newer than all samples, records a new sample at `now`.
    fn time_of(&mut self, index: Index, now: SystemTime) -> Moment {
        if let Some((_, moment)) = self.list.get(self.list.partition_point(|(sampled, _)| *sampled < index)) {
            return *moment;
        }
        if self.list.len() >= MAX_SAMPLES {
            self.thin_out(now);
        }
        let was_sampling = self.last_answer.is_some_and(|(_, time)| time.elapsed() <= LONGEST_GAP);
        let moment = if was_sampling { Moment::At(now) } else { Moment::Before(now) };
        self.list.push((index, moment));
        moment
    }

    /// Merges old samples. A sample is merged into the next newer one if the gap between them is small compared to
    /// their age.
    fn thin_out(&mut self, now: SystemTime) {
        let age = |moment: Moment| now.duration_since(moment.time()).unwrap_or_default();
        self.list.reverse();
        self.list.dedup_by(|(_, older), (_, kept)| {
            let is_close = age(*older).saturating_sub(age(*kept)) <= age(*older) / PRECISION;
            if is_close && matches!(older, Moment::Before(_)) {
                *kept = Moment::Before(kept.time());
            }
            is_close
        });
        self.list.reverse();
    }
}

/// The source of the samples. A current server reads its own store, so that an unused UI causes no requests. Any other
/// agent asks the leader.
struct IndexSource {
    call: Backend,
    hooks: Hooks,
    previous: Index,
    has_read_store: bool,
}

impl IndexSource {
    const fn new(call: Backend, hooks: Hooks) -> Self {
        Self { call, hooks, previous: Index(0), has_read_store: false }
    }

    /// Returns the newest index, or `None` if it is unavailable.
    async fn newest(&mut self) -> Option<Index> {
        let stored = self.hooks.current_index.as_ref().and_then(|index| index());
        self.has_read_store |= stored.is_some();
        let index = match stored {
            Some(index) => index,
            None => newest_index(&self.call).await?,
        };
        // Either source can trail the other, which must not look like a new cluster.
        self.previous = if self.has_read_store { index.max(self.previous) } else { index };
        Some(self.previous)
    }
}

/// Returns the index of the latest change to keys, the catalog or sessions. The index comes from the metadata of three
/// reads. These reads deliberately match nothing, so they need no permission.
async fn newest_index(call: &Backend) -> Option<Index> {
    let read = ReadOptions::default;
    let requests: [Request; 3] = [
        txn::Request { ops: Vec::new(), read: read() }.into(),
        health::Request::Node { name: String::new(), read: read() }.into(),
        session::Request::Info { id: Uuid::nil().to_string(), read: read() }.into(),
    ];
    let mut newest = Index(0);
    for request in requests {
        let meta = match call.call(Call { token: Some(String::new()), ..Call::new(request) }).await.ok()? {
            Response::Txn(outcome) => outcome.read?,
            mut response => *response.meta_mut()?,
        };
        newest = newest.max(meta.index);
    }
    Some(newest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
    }

    #[test]
    fn index_gets_the_time_of_the_first_sample_that_covers_it() {
        let mut samples = Samples::default();
        for (index, time) in [(10, 100), (10, 101), (15, 102)] {
            samples.handle_answer(Index(index), at(time));
        }
        let times = [3, 10, 11, 15, 16].map(|index| samples.time_of(Index(index), at(103)));
        let (before, then) = (Moment::Before(at(100)), Moment::At(at(102)));
        assert_eq!(times, [before, before, then, then, Moment::At(at(103))]);
        samples.handle_answer(Index(2), at(104));
        assert_eq!(samples.time_of(Index(1), at(105)), Moment::Before(at(104)), "the cluster is another one");
    }

    #[tokio::test]
    async fn current_server_samples_its_store_without_requests() {
        let stored = Mutex::new([Index(7), Index(5), Index(9)].into_iter());
        let hooks = Hooks::default().on_current_index(move || stored.lock().unwrap().next());
        let mut source = IndexSource::new(Backend::new(|call| panic!("unexpected call: {call:?}")), hooks);
        for expected in [7, 7, 9] {
            assert_eq!(source.newest().await, Some(Index(expected)));
        }
    }

    #[test]
    fn merging_bounds_the_sample_count_and_the_relative_error() {
        const END: u64 = 300_000;
        let mut samples = Samples::default();
        (1..=END).for_each(|second| samples.handle_answer(Index(second), at(second)));
        assert!(samples.list.len() <= MAX_SAMPLES);
        for second in (1..=END).step_by(997) {
            let late = samples.time_of(Index(second), at(END)).time().duration_since(at(second)).unwrap();
            assert!(late.as_secs() <= (END - second) / 50, "{late:?} at {second}");
        }
    }
}
