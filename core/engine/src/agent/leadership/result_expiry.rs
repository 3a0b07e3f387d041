//! The leader task that expires the contents of recorded write results, which can include secrets.

use crate::id::Index;
use crate::state::store::Store;
use crate::time::{Duration, Instant};

/// The minimum lifetime of a result. The maximum is twice as long, unless the leader changes.
const LIFETIME: Duration = Duration::from_secs(120);

/// The time at which the results up to a log index expire.
#[derive(Debug, Default)]
pub(crate) struct ResultExpiry(Option<(Instant, Index)>);

impl ResultExpiry {
    /// Returns the log index up to which results must expire now. The leader's other timers wake it often enough.
    pub(crate) fn poll(&mut self, now: Instant, store: &Store) -> Option<Index> {
        let due = self.0.take_if(|(at, _)| *at <= now).map(|(_, index)| index);
        if self.0.is_none() && store.results.has_contents() {
            self.0 = Some((now + LIFETIME, store.index()));
        }
        due.filter(|index| store.results.expiring(*index).next().is_some())
    }
}
