//! Admission of connections: how many one address may have open, and what the log says of those that are refused.
//!
//! Every port follows the same rule, whatever is spoken there: one client leaves room for others, and whoever is refused is
//! counted in the log, which no number of them can flood.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Add;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The time between two lines about events of one kind.
pub const LINE_EVERY: Duration = Duration::from_secs(10);

/// The numbers of open connections by address, with the limit for each. Clones share them.
#[derive(Clone, Debug)]
pub struct Addresses {
    /// The most connections from all addresses together.
    all: usize,
    limit: usize,
    open: Arc<Mutex<BTreeMap<IpAddr, usize>>>,
}

impl Addresses {
    /// Returns the addresses of a port that takes `all` connections. Without a `limit` of its own, one address leaves a quarter to
    /// others.
    #[must_use]
    pub fn new(all: usize, limit: Option<usize>) -> Self {
        Self { all, limit: limit.unwrap_or(all - all / 4), open: Arc::default() }
    }

    /// Returns a handle to the same connections that applies the current value of `limit`.
    #[must_use]
    pub fn within(&self, limit: &AddressLimit) -> Self {
        Self { open: Arc::clone(&self.open), ..Self::new(self.all, limit.get()) }
    }

    /// Returns the most connections that one address may have open.
    #[must_use]
    pub const fn limit(&self) -> usize {
        self.limit
    }

    /// Takes a place for another connection of an address; `None` if that has too many.
    #[must_use]
    pub fn enter(&self, address: IpAddr) -> Option<Place> {
        let mut open = self.lock();
        let count = open.get(&address).copied().unwrap_or_default();
        if count >= self.limit {
            return None;
        }
        open.insert(address, count + 1);
        Some(Place { address, addresses: self.clone() })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<IpAddr, usize>> {
        // The numbers are right after a panic, too.
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A limit on the connections from one address, which a reload may change. `None` selects the default of [`Addresses`].
/// Clones share the value.
#[derive(Clone, Debug, Default)]
pub struct AddressLimit(Arc<Mutex<Option<usize>>>);

impl AddressLimit {
    /// Creates a limit with an initial value.
    #[must_use]
    pub fn new(limit: Option<usize>) -> Self {
        Self(Arc::new(Mutex::new(limit)))
    }

    /// Changes the limit for new connections. Open connections are not affected.
    pub fn set(&self, limit: Option<usize>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = limit;
    }

    fn get(&self) -> Option<usize> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The place of an open connection. Dropping it makes room for another one.
#[derive(Debug)]
pub struct Place {
    address: IpAddr,
    addresses: Addresses,
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut open = self.addresses.lock();
        if let Some(count) = open.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                open.remove(&self.address);
            }
        }
    }
}

/// Events of one kind that share lines of the log: the first has its own, and those of the next [`LINE_EVERY`] are counted in
/// another one. `I` is any clock's instant.
#[derive(Clone, Copy, Debug)]
pub struct Repeated<I> {
    /// The end of the time in which events are counted.
    until: Option<I>,
    counted: u64,
}

impl<I> Default for Repeated<I> {
    fn default() -> Self {
        Self { until: None, counted: 0 }
    }
}

impl<I: Copy + PartialOrd + Add<Duration, Output = I>> Repeated<I> {
    /// Notes an event. Returns whether it has a line of its own; otherwise it is counted.
    pub fn note(&mut self, now: I) -> bool {
        let is_first = self.until.is_none();
        if is_first {
            self.until = Some(now + LINE_EVERY);
        } else {
            self.counted += 1;
        }
        is_first
    }

    /// Returns when [`rest`](Self::rest) is to be called; `None` if there was no event.
    #[must_use]
    pub const fn due(&self) -> Option<I> {
        self.until
    }

    /// Returns how many events were counted and have no line yet, if one is due for them.
    pub fn rest(&mut self, now: I) -> Option<u64> {
        if self.until.is_none_or(|until| now < until) {
            return None;
        }
        let counted = std::mem::take(&mut self.counted);
        // After a quiet time, the next event has a line of its own again.
        self.until = (counted > 0).then(|| now + LINE_EVERY);
        (counted > 0).then_some(counted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Instant;

    #[test]
    fn one_address_leaves_room_for_others() {
        let addresses = Addresses::new(8, None);
        let [one, other] = [1, 2].map(|last| IpAddr::from([10, 0, 0, last]));
        let mut places: Vec<Place> = std::iter::from_fn(|| addresses.enter(one)).collect();
        assert_eq!(places.len(), 6);
        assert!(addresses.enter(other).is_some());
        places.pop();
        assert!(addresses.enter(one).is_some(), "a closed connection makes room");
        drop(places);
        assert!(addresses.lock().is_empty());
        assert_eq!(Addresses::new(8, Some(20)).limit(), 20);
    }

    #[test]
    fn changed_limit_counts_the_open_connections() {
        let (addresses, limit) = (Addresses::new(8, None), AddressLimit::new(Some(1)));
        let enter = || addresses.within(&limit).enter(IpAddr::from([10, 0, 0, 1]));
        let mut places: Vec<Place> = std::iter::from_fn(enter).collect();
        assert_eq!(places.len(), 1);
        limit.set(None);
        places.extend(std::iter::from_fn(enter));
        assert_eq!(places.len(), 6);
    }

    #[test]
    fn repeated_events_are_counted_and_none_is_lost() {
        let mut refused = Repeated::default();
        let at = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        assert_eq!((refused.due(), refused.rest(at(0))), (None, None));
        assert!(refused.note(at(1)));
        assert!(!refused.note(at(2)) && !refused.note(at(10)));
        assert_eq!((refused.due(), refused.rest(at(10))), (Some(at(11)), None));
        assert_eq!(refused.rest(at(11)), Some(2));
        assert!(!refused.note(at(12)), "what goes on is counted");
        assert_eq!((refused.rest(at(21)), refused.rest(at(31))), (Some(1), None));
        assert!(refused.note(at(32)), "after a quiet time, an event has a line of its own");
    }
}
