//! The open connections of one service, and the choice of the connection to evict at a limit.
//!
//! A connection with a request in progress is never evicted. The others of an address yield in this order:
//!
//! 1. connections that have never sent a request, oldest first,
//! 2. the connection that has been idle for the longest time,
//! 3. connections that have stalled while they sent the head of a request.
//!
//! All times are durations since an instant that the driver chooses.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

/// The time in which a new connection may send its first request. Clients repeat no request that fails on a new
/// connection.
pub const FIRST_REQUEST_GRACE: Duration = Duration::from_millis(250);

/// The time after a response in which a connection still counts as in use.
const IDLE_GRACE: Duration = Duration::from_millis(100);

/// The time after which an incomplete request head counts as stalled.
const HEAD_GRACE: Duration = Duration::from_secs(5);

/// The maximum number of evicted connections that are still open. They exceed the limits for a moment.
const MAX_CLOSING: usize = 16;

/// The number of bits of [`Shared::state`] that hold the time in microseconds. The bits above hold the [`Phase`].
const TIME_BITS: u32 = 62;

/// What a connection is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Phase {
    /// The connection has never sent a request.
    Silent,
    /// The last response has been sent completely.
    Idle,
    /// A part of a request's head has arrived.
    Receiving,
    /// A request is in progress.
    Busy,
}

/// The phase of one connection. The connection's task updates it without a lock. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct Activity(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: AtomicU64,
    is_evicted: AtomicBool,
    /// The state for which the table has evicted the connection.
    evicted_in: AtomicU64,
    waker: Mutex<Option<Waker>>,
}

impl Activity {
    /// Records that the connection has been in `phase` since the time `since`.
    #[inline]
    pub fn set(&self, phase: Phase, since: Duration) {
        let micros = since.as_secs() * 1_000_000 + u64::from(since.subsec_micros());
        self.0.state.store((phase as u64) << TIME_BITS | micros, Ordering::Relaxed);
    }

    /// Records that a request is in progress.
    #[inline]
    pub fn set_busy(&self) {
        self.set(Phase::Busy, Duration::ZERO);
    }

    /// Returns the current phase.
    #[must_use]
    #[inline]
    pub fn phase(&self) -> Phase {
        decode(self.state()).0
    }

    #[inline]
    fn state(&self) -> u64 {
        self.0.state.load(Ordering::Relaxed)
    }
}

#[inline]
fn decode(state: u64) -> (Phase, Duration) {
    let phase = match state >> TIME_BITS {
        0 => Phase::Silent,
        1 => Phase::Idle,
        2 => Phase::Receiving,
        _ => Phase::Busy,
    };
    (phase, Duration::from_micros(state & ((1 << TIME_BITS) - 1)))
}

/// Whether a new connection can wait until it is clear that the other new connections stay silent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Urgency {
    /// No idle connection is evicted while a silent one is within its [`FIRST_REQUEST_GRACE`].
    CanWait,
    /// A silent connection loses its grace if at least half of its address's connections are silent.
    Now,
}

/// The reason why a connection gets no slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Full {
    /// The limit that has been reached.
    pub limit: usize,
    /// Whether that is the limit for one address, and not the total limit.
    pub is_per_address: bool,
    /// The prospect of a later attempt.
    pub outlook: Outlook,
}

impl fmt::Display for Full {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let limit = self.limit;
        if self.is_per_address {
            write!(f, "the client's IP address has reached the limit of {limit} open connections")
        } else {
            write!(f, "the limit of {limit} open connections has been reached")
        }
    }
}

/// The prospect of getting a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outlook {
    /// A connection can be evicted as soon as the earlier evictions are complete.
    Closing,
    /// A connection can be evicted if it stays unused until the end of its grace.
    InGrace,
    /// All connections that could yield have requests in progress.
    Busy,
}

/// The open connections of one service, with a total limit and a limit per address. Clones share the table.
#[derive(Clone, Debug)]
pub struct ConnectionTable(Arc<Mutex<Table>>);

/// The connections of one address by their numbers, which ascend with the time of arrival.
type Group = BTreeMap<u64, Activity>;

#[derive(Debug, Default)]
struct Table {
    total_limit: usize,
    address_limit: usize,
    /// The connections that have not been evicted. Connections without an IP address form one group.
    groups: BTreeMap<Option<IpAddr>, Group>,
    /// The number of connections in `groups`.
    open: usize,
    /// The number of evicted connections that are still open.
    closing: usize,
    next_number: u64,
}

/// A connection to evict.
#[derive(Clone, Copy)]
struct Victim {
    number: u64,
    state: u64,
}

impl ConnectionTable {
    /// Creates an empty table. See [`set_limits`](Self::set_limits) for the arguments.
    #[must_use]
    pub fn new(total: usize, per_address: Option<usize>) -> Self {
        let table = Self(Arc::default());
        table.set_limits(total, per_address);
        table
    }

    /// Changes the limits for new connections. If `per_address` is `None`, one address may use three quarters of `total`.
    pub fn set_limits(&self, total: usize, per_address: Option<usize>) {
        let mut table = self.lock();
        table.total_limit = total;
        table.address_limit = super::Addresses::new(total, per_address).limit();
    }

    /// Returns the number of connections that count towards the limits.
    #[must_use]
    pub fn open(&self) -> usize {
        self.lock().open
    }

    /// Takes a slot for a new connection, and evicts other connections if a limit requires that. Only the total limit
    /// applies to a connection without an `address`.
    ///
    /// # Errors
    /// Fails if a limit has been reached and no connection can be evicted now.
    pub fn enter(&self, address: Option<IpAddr>, now: Duration, urgency: Urgency) -> Result<Slot, Full> {
        let mut table = self.lock();
        table.make_room(address, now, urgency)?;

        let number = table.next_number;
        table.next_number += 1;
        let activity = Activity::default();
        activity.set(Phase::Silent, now);
        table.insert(address, number, activity.clone());
        Ok(Slot { table: self.clone(), address, number, activity })
    }

    /// Returns whether an address with fewer connections than `address` has an unused one. A new connection of another
    /// address can then enter a full table, although one of `address` cannot.
    #[must_use]
    pub fn has_unused_below(&self, address: IpAddr, now: Duration) -> bool {
        let table = self.lock();
        let own = table.groups.get(&Some(address)).map_or(0, Group::len);
        table.groups.values().any(|group| group.len() < own && choose(group, now, Urgency::Now, true).is_ok())
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    fn make_room(&mut self, address: Option<IpAddr>, now: Duration, urgency: Urgency) -> Result<(), Full> {
        loop {
            let own = self.groups.get(&address).map_or(0, Group::len);
            let is_per_address = address.is_some() && own >= self.address_limit;
            if !is_per_address && self.open < self.total_limit {
                return Ok(());
            }
            let limit = if is_per_address { self.address_limit } else { self.total_limit };
            let full = |outlook| Full { limit, is_per_address, outlook };

            // An address never yields to a heavier one.
            let mut yielding: Vec<_> = match is_per_address {
                true => self.groups.get_key_value(&address).into_iter().collect(),
                false => self.groups.iter().filter(|(_, group)| group.len() >= own).collect(),
            };
            yielding.sort_by_key(|(_, group)| Reverse(group.len()));
            let (yielder, victim) = choose_among(&yielding, now, urgency).map_err(full)?;
            if self.closing >= MAX_CLOSING {
                return Err(full(Outlook::Closing));
            }
            self.evict(yielder, victim);
        }
    }

    fn evict(&mut self, address: Option<IpAddr>, victim: Victim) {
        let Activity(shared) = self.remove(address, victim.number).expect("the victim was chosen from the table");
        self.closing += 1;
        shared.evicted_in.store(victim.state, Ordering::Relaxed);
        shared.is_evicted.store(true, Ordering::Release);
        if let Some(waker) = &*shared.waker.lock().unwrap_or_else(PoisonError::into_inner) {
            waker.wake_by_ref();
        }
    }

    fn insert(&mut self, address: Option<IpAddr>, number: u64, activity: Activity) {
        self.groups.entry(address).or_default().insert(number, activity);
        self.open += 1;
    }

    fn remove(&mut self, address: Option<IpAddr>, number: u64) -> Option<Activity> {
        let group = self.groups.get_mut(&address)?;
        let activity = group.remove(&number)?;
        if group.is_empty() {
            self.groups.remove(&address);
        }
        self.open -= 1;
        Some(activity)
    }
}

/// Chooses a connection of the first address in `groups` that can yield one.
///
/// Only a new connection that can wait does so for the grace of an earlier address. An active address always has a
/// connection within its grace, and would otherwise keep the unused connections of all later addresses open.
fn choose_among(
    groups: &[(&Option<IpAddr>, &Group)],
    now: Duration,
    urgency: Urgency,
) -> Result<(Option<IpAddr>, Victim), Outlook> {
    let mut outlook = Outlook::Busy;
    for (address, group) in groups {
        match choose(group, now, urgency, outlook == Outlook::InGrace) {
            Ok(victim) => return Ok((**address, victim)),
            Err(Outlook::Busy) => {}
            Err(_) if urgency == Urgency::CanWait => return Err(Outlook::InGrace),
            Err(_) => outlook = Outlook::InGrace,
        }
    }
    Err(outlook)
}

/// Chooses the connection of one address that yields first. The address `keeps_grace` if a heavier one has kept its own.
fn choose(group: &Group, now: Duration, urgency: Urgency, keeps_grace: bool) -> Result<Victim, Outlook> {
    let mut silent_count = 0;
    let mut silent = None;
    let mut idle = None;
    let mut receiving = None;
    for (number, activity) in group {
        let victim = Victim { number: *number, state: activity.state() };
        let oldest: &mut Option<Victim> = match decode(victim.state) {
            (Phase::Silent, since) if since + FIRST_REQUEST_GRACE <= now => return Ok(victim),
            (Phase::Silent, _) => {
                silent_count += 1;
                &mut silent
            }
            (Phase::Idle, _) => &mut idle,
            (Phase::Receiving, _) => &mut receiving,
            (Phase::Busy, _) => continue,
        };
        if oldest.is_none_or(|oldest| victim.state < oldest.state) {
            *oldest = Some(victim);
        }
    }

    match (silent, urgency) {
        (Some(_), Urgency::CanWait) => return Err(Outlook::InGrace),
        (Some(victim), Urgency::Now) if !keeps_grace && silent_count * 2 >= group.len() => return Ok(victim),
        _ => {}
    }
    let after = |grace: Duration| move |victim: &Victim| decode(victim.state).1 + grace <= now;
    let outlook = if silent.is_some() || idle.is_some() { Outlook::InGrace } else { Outlook::Busy };
    idle.filter(after(IDLE_GRACE)).or(receiving.filter(after(HEAD_GRACE))).ok_or(outlook)
}

/// The slot of an open connection. Dropping it frees the slot.
#[derive(Debug)]
pub struct Slot {
    table: ConnectionTable,
    address: Option<IpAddr>,
    number: u64,
    activity: Activity,
}

impl Slot {
    /// Returns the connection's activity, which its task must keep up to date.
    #[must_use]
    pub const fn activity(&self) -> &Activity {
        &self.activity
    }

    /// Completes when the connection must close. The future is cheap to poll, and must not move to another task.
    ///
    /// After an eviction, the future awaits `settle()`. Meanwhile, the caller must let the connection read the input that
    /// has already arrived. The connection keeps its slot if that input changes its activity.
    pub async fn evicted<F: Future<Output = ()>>(&self, settle: impl Fn() -> F) {
        let shared = &self.activity.0;
        let mut is_registered = false;
        loop {
            poll_fn(|cx| {
                if !is_registered {
                    *shared.waker.lock().unwrap_or_else(PoisonError::into_inner) = Some(cx.waker().clone());
                    is_registered = true;
                }
                if shared.is_evicted.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;

            // Boxing keeps the timer out of every connection's future.
            Box::pin(settle()).await;
            if self.activity.state() == shared.evicted_in.load(Ordering::Relaxed) {
                return;
            }
            self.revoke_eviction();
        }
    }

    fn revoke_eviction(&self) {
        let mut table = self.table.lock();
        self.activity.0.is_evicted.store(false, Ordering::Relaxed);
        table.closing -= 1;
        table.insert(self.address, self.number, self.activity.clone());
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut table = self.table.lock();
        if table.remove(self.address, self.number).is_none() {
            table.closing -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::pin::pin;
    use std::task::Context;

    use super::*;

    const LATER: Duration = Duration::from_secs(60);

    fn address(last: u8) -> Option<IpAddr> {
        Some(IpAddr::from([10, 0, 0, last]))
    }

    fn open(table: &ConnectionTable, last: u8, phase: Phase, seconds: u64) -> Slot {
        let slot = table.enter(address(last), LATER, Urgency::Now).unwrap();
        slot.activity().set(phase, Duration::from_secs(seconds));
        slot
    }

    fn must_close(slot: &Slot) -> bool {
        pin!(slot.evicted(|| ready(()))).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    fn outlook(table: &ConnectionTable, last: u8, urgency: Urgency) -> Option<Outlook> {
        table.enter(address(last), LATER, urgency).err().map(|full| full.outlook)
    }

    #[test]
    fn silent_connections_yield_first_then_the_longest_idle_and_never_a_busy_one() {
        let table = ConnectionTable::new(100, Some(6));
        let phases = [
            (Phase::Busy, 0),
            (Phase::Receiving, 59),
            (Phase::Receiving, 1),
            (Phase::Idle, 9),
            (Phase::Idle, 2),
            (Phase::Silent, 30),
        ];
        let mut old = Vec::from(phases.map(|(phase, seconds)| open(&table, 1, phase, seconds)));
        let bystander = open(&table, 2, Phase::Silent, 0);

        let mut new = Vec::new();
        while old.len() > 2 {
            new.push(open(&table, 1, Phase::Busy, 0));
            assert!(must_close(&old.pop().unwrap()) && !old.iter().any(must_close));
        }
        assert_eq!(outlook(&table, 1, Urgency::Now), Some(Outlook::Busy));
        assert!(!must_close(&bystander));
    }

    #[test]
    fn heaviest_address_yields_at_the_total_limit_but_never_a_lighter_one() {
        let table = ConnectionTable::new(4, Some(4));
        let light = open(&table, 1, Phase::Silent, 0);
        let heavy = [Phase::Busy, Phase::Busy, Phase::Idle].map(|phase| open(&table, 2, phase, 9));
        let _new = open(&table, 3, Phase::Busy, 0);
        assert!(must_close(&heavy[2]));
        assert_eq!(outlook(&table, 2, Urgency::Now), Some(Outlook::Busy));
        assert!(!must_close(&light));
    }

    #[test]
    fn grace_of_the_heaviest_address_protects_no_unused_connection_of_a_lighter_one() {
        let table = ConnectionTable::new(5, Some(5));
        let heavy = [Phase::Busy, Phase::Busy, Phase::Idle].map(|phase| open(&table, 1, phase, 60));
        let fresh = open(&table, 2, Phase::Silent, 60);
        let leaked = open(&table, 2, Phase::Idle, 0);
        assert_eq!(outlook(&table, 2, Urgency::CanWait), Some(Outlook::InGrace));

        let _new = open(&table, 2, Phase::Busy, 0);
        assert!(must_close(&leaked));
        assert_eq!(outlook(&table, 2, Urgency::Now), Some(Outlook::InGrace));
        assert!(!must_close(&fresh) && !heavy.iter().any(must_close));
    }

    #[test]
    fn new_and_active_connections_have_a_grace_that_a_flood_loses() {
        let table = ConnectionTable::new(100, Some(3));
        let active = open(&table, 1, Phase::Idle, 60);
        let others = [Phase::Silent, Phase::Busy].map(|phase| open(&table, 1, phase, 60));
        assert_eq!(outlook(&table, 1, Urgency::Now), Some(Outlook::InGrace));

        active.activity().set(Phase::Idle, Duration::ZERO);
        others[1].activity().set(Phase::Silent, LATER);
        assert_eq!(outlook(&table, 1, Urgency::CanWait), Some(Outlook::InGrace));
        assert_eq!(outlook(&table, 1, Urgency::Now), None);
        assert!(must_close(&others[0]) && !must_close(&active));
    }

    #[test]
    fn request_that_arrives_during_the_eviction_keeps_the_connection() {
        let table = ConnectionTable::new(1, None);
        let old = open(&table, 1, Phase::Idle, 0);
        let new = open(&table, 1, Phase::Busy, 0);
        old.activity().set_busy();
        assert!(!must_close(&old));
        assert_eq!(table.open(), 2);

        drop((old, new));
        assert!(table.lock().groups.is_empty());
        assert_eq!(table.lock().closing, 0);
    }

    #[test]
    fn lowered_limit_closes_a_bounded_number_of_connections_at_a_time() {
        let table = ConnectionTable::new(100, None);
        let mut slots: Vec<_> = (0..MAX_CLOSING + 3).map(|_| open(&table, 1, Phase::Idle, 0)).collect();
        table.set_limits(4, None);
        assert_eq!(outlook(&table, 1, Urgency::Now), Some(Outlook::Closing));
        slots.retain(|slot| !must_close(slot));
        assert_eq!(slots.len(), 3);
        assert_eq!(outlook(&table, 1, Urgency::Now), None);
    }
}
