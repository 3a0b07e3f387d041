//! Connection admission. This module limits the number of open connections per address, and rate-limits logging of
//! refused connections.
//!
//! These rules apply to all ports, regardless of protocol. A single client cannot use up all connections. Refused
//! connections are counted and logged as a summary, so they cannot flood the log. On the ports for clients, a
//! [`ConnectionTable`] also makes room by evicting unused connections.

mod table;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Add;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub use table::{Activity, ConnectionTable, FIRST_REQUEST_GRACE, Full, Outlook, Phase, Slot, Urgency};

/// The minimum interval between two log lines for the same kind of event.
pub const LINE_EVERY: Duration = Duration::from_secs(10);

/// The number of open connections per address, and the limit for each address. Clones share the counts.
#[derive(Clone, Debug)]
pub struct Addresses {
    /// The maximum number of connections from all addresses together.
    all: usize,
    limit: usize,
    open: Arc<Mutex<BTreeMap<IpAddr, usize>>>,
}

impl Addresses {
    /// Creates a tracker for one port. `all` is the port's total connection limit, and `limit` is the limit per
    /// address. If `limit` is `None`, a single address may use three quarters of the total.
    #[must_use]
    pub fn new(all: usize, limit: Option<usize>) -> Self {
        Self { all, limit: limit.unwrap_or(all - all / 4), open: Arc::default() }
    }

    /// Returns a connection tracker whose per-address limit is the current value of `limit`. The new tracker shares its
    /// connection counts with `self`.
    #[must_use]
    pub fn within(&self, limit: &AddressLimit) -> Self {
        Self { open: Arc::clone(&self.open), ..Self::new(self.all, limit.get()) }
    }

    /// Returns the maximum number of open connections per address.
    #[must_use]
    pub const fn limit(&self) -> usize {
        self.limit
    }

    /// Reserves a slot for a new connection from `address`. Returns `None` if the address has reached its limit.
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
        // The counts remain consistent even if a thread panicked while holding the lock.
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The per-address connection limit. Clones share the value, and a reload may change it. `None` selects the default of
/// [`Addresses`].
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

/// The slot of an open connection. Dropping it frees the slot.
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

/// A rate limiter for log lines about one kind of event. The first event is logged immediately. Further events within
/// [`LINE_EVERY`] are counted and reported in one summary line. `I` is the instant type of the caller's clock.
#[derive(Clone, Copy, Debug)]
pub struct Repeated<I> {
    /// The end of the current suppression period, during which events are counted instead of logged. `None` if logging
    /// is not suppressed.
    until: Option<I>,
    counted: u64,
}

impl<I> Default for Repeated<I> {
    fn default() -> Self {
        Self { until: None, counted: 0 }
    }
}

impl<I: Copy + PartialOrd + Add<Duration, Output = I>> Repeated<I> {
    /// Records an event. Returns `true` if the caller should log it, and `false` if it was counted for the summary.
    pub fn note(&mut self, now: I) -> bool {
        let is_first = self.until.is_none();
        if is_first {
            self.until = Some(now + LINE_EVERY);
        } else {
            self.counted += 1;
        }
        is_first
    }

    /// Returns when to call [`rest`](Self::rest) for the next summary of suppressed events. Returns `None` if logging
    /// is not currently suppressed.
    #[must_use]
    pub const fn due(&self) -> Option<I> {
        self.until
    }

    /// Returns the number of suppressed events to report in a summary line, and resets the count. Returns `None` if the
    /// summary is not due yet or no events were suppressed.
    pub fn rest(&mut self, now: I) -> Option<u64> {
        if self.until.is_none_or(|until| now < until) {
            return None;
        }
        let counted = std::mem::take(&mut self.counted);
        // After a period without events, the next event is logged immediately again.
        self.until = (counted > 0).then(|| now + LINE_EVERY);
        (counted > 0).then_some(counted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Instant;

    #[test]
    fn one_address_cannot_use_all_connections() {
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
