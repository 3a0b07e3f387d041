//! User events, and the buffer that prevents a member from delivering an event twice.
//!
//! Events are ordered by Lamport time. A member keeps the events of the last [`WINDOW`] Lamport times. It rejects older
//! events, because it cannot detect whether they are duplicates.
//!
//! A joining member ignores the events that were fired before it joined. A restarted member ignores events up to the
//! last Lamport time that it saw before the restart. For this to work, the driver must restore that time.

use bytes::Bytes;
use uuid::Uuid;

use super::bounds;
use lictor_base::id::LamportTime;

/// The number of recent Lamport timestamps that the event buffer covers. Events older than this window are dropped.
pub const WINDOW: usize = 512;
/// The maximum number of events with the same Lamport time. Events from well-behaved members rarely share a time.
pub const PER_TIME: usize = 16;

/// An event that is broadcast to all members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserEvent {
    /// A random ID chosen by the sender. It distinguishes events with the same name and Lamport time.
    pub id: Uuid,
    /// The event's name.
    pub name: String,
    /// The event's opaque payload.
    pub payload: Bytes,
}

/// A user event and its Lamport time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimedEvent {
    /// The Lamport time at which the event was fired.
    pub time: LamportTime,
    /// The event.
    pub event: UserEvent,
}

/// The reason why an event could not be fired.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FireError {
    /// The event is too large for a datagram.
    #[error("user event exceeds the limit of {limit} bytes: its name and payload take {bytes} bytes")]
    TooLarge {
        /// The combined size of the event's name and payload, in bytes.
        bytes: usize,
        /// The size limit, in bytes.
        limit: usize,
    },
    /// This member is leaving, or has left.
    #[error("cannot fire an event: this agent is leaving the gossip pool")]
    Leaving,
}

/// A Lamport clock (Lamport, 1978), which advances with local events and with received timestamps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LamportClock {
    /// The latest time that was issued or observed.
    latest: LamportTime,
}

impl LamportClock {
    /// Returns the highest Lamport time that this clock has generated or received.
    #[must_use]
    pub const fn latest(self) -> LamportTime {
        self.latest
    }

    /// Advances the clock and returns a time that is later than all known times.
    pub fn advance(&mut self) -> LamportTime {
        self.latest = self.latest.next();
        self.latest
    }

    /// Advances the clock to a time received from another member. [`bounds`] limits how far the clock can jump.
    pub fn witness(&mut self, time: LamportTime) {
        self.latest = self.latest.max(bounds::time(self.latest, time));
    }

    /// Advances the clock to a time that was saved before a restart. The usual limit on how far the clock may jump does
    /// not apply.
    pub fn restore(&mut self, time: LamportTime) {
        self.latest = self.latest.max(time);
    }
}

/// The result of receiving an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reception {
    /// The event is new and should be delivered and rebroadcast.
    New,
    /// The event is a duplicate.
    Seen,
    /// The event predates this member's join, is too old for duplicate detection, or is implausibly far in the future.
    Old,
    /// The buffer already holds the maximum number of events with this Lamport time.
    Crowded,
}

#[derive(Clone, Debug, Default)]
struct Slot {
    time: LamportTime,
    events: Vec<UserEvent>,
}

/// A ring buffer of recent events, together with the Lamport clock that orders them.
///
/// Invariants:
///
/// - A slot's index is its time modulo [`WINDOW`].
/// - A slot holds at most [`PER_TIME`] events.
/// - Every accepted event is still in its slot, unless its time is at least [`WINDOW`] behind the clock.
#[derive(Clone, Debug, Default)]
pub struct EventBuffer {
    clock: LamportClock,
    /// The earliest Lamport time to accept. Events with an earlier time are not delivered.
    first: LamportTime,
    /// The events, indexed by Lamport time. The [`WINDOW`] slots are allocated when the first event arrives.
    slots: Vec<Slot>,
}

impl EventBuffer {
    /// Returns the latest event time. Restoring this time after a restart prevents events from being delivered twice.
    #[must_use]
    pub const fn latest(&self) -> LamportTime {
        self.clock.latest()
    }

    /// Advances the clock and returns the Lamport time for a new event.
    pub fn advance(&mut self) -> LamportTime {
        self.clock.advance()
    }

    /// Advances the clock to a time received from another member.
    pub fn witness(&mut self, time: LamportTime) {
        self.clock.witness(time);
    }

    /// Ignores all events up to and including the latest known time.
    pub fn ignore_known(&mut self) {
        self.first = self.first.max(self.latest().next());
    }

    /// Restores the Lamport time that this member saved before it restarted. From then on, events at or before `time`
    /// are ignored.
    pub fn restore(&mut self, time: LamportTime) {
        self.first = self.first.max(time.next());
        self.clock.restore(time);
    }

    /// Classifies a received event, and stores the event if it is new.
    pub fn receive(&mut self, received: &TimedEvent) -> Reception {
        self.clock.witness(received.time);
        let oldest = self.clock.latest().0.saturating_sub(WINDOW as u64 - 1);
        // An event is ahead of the clock only if the clock rejected the event's time as too large.
        if received.time < self.first || received.time.0 < oldest || received.time > self.clock.latest() {
            return Reception::Old;
        }
        if self.slots.is_empty() {
            self.slots.resize(WINDOW, Slot::default());
        }
        let slot = &mut self.slots[(received.time.0 % WINDOW as u64) as usize];
        if slot.time != received.time {
            // The slot's events are at least a full window older. If they were newer, this event would have been
            // rejected as too old.
            *slot = Slot { time: received.time, events: Vec::new() };
        }
        if slot.events.iter().any(|event| event.id == received.event.id) {
            return Reception::Seen;
        }
        if slot.events.len() >= PER_TIME {
            return Reception::Crowded;
        }
        slot.events.push(received.event.clone());
        Reception::New
    }

    /// Returns the most recent events that fit into `bytes`, oldest first. Push/pull messages carry these events, in
    /// case the receiver missed some of them.
    #[must_use]
    pub fn recent(&self, bytes: usize) -> Vec<TimedEvent> {
        let mut all: Vec<TimedEvent> = (self.slots.iter())
            .flat_map(|slot| slot.events.iter().map(|event| TimedEvent { time: slot.time, event: event.clone() }))
            .collect();
        all.sort_by_key(|timed| std::cmp::Reverse(timed.time));
        let mut left = bytes;
        let fitting = all.iter().take_while(|timed| {
            let size = timed.event.name.len() + timed.event.payload.len() + 32;
            left.checked_sub(size).map(|rest| left = rest).is_some()
        });
        let fitting = fitting.count();
        all.truncate(fitting);
        all.reverse();
        all
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn event(time: u64, id: u128) -> TimedEvent {
        let event = UserEvent { id: Uuid::from_u128(id), name: "deploy".to_owned(), payload: Bytes::new() };
        TimedEvent { time: LamportTime(time), event }
    }

    #[test]
    fn duplicate_event_is_detected() {
        let mut buffer = EventBuffer::default();
        assert_eq!(buffer.receive(&event(3, 1)), Reception::New);
        assert_eq!(buffer.receive(&event(3, 1)), Reception::Seen);
        assert_eq!(buffer.receive(&event(3, 2)), Reception::New);
        assert_eq!(buffer.receive(&event(1, 3)), Reception::New);
        assert_eq!(buffer.latest(), LamportTime(3));
        assert_eq!(buffer.advance(), LamportTime(4));
        assert_eq!(buffer.recent(1000).iter().map(|timed| timed.time.0).collect::<Vec<_>>(), [1, 3, 3]);
        assert_eq!(buffer.recent(80).iter().map(|timed| timed.time.0).collect::<Vec<_>>(), [3, 3]);
    }

    #[test]
    fn event_older_than_the_window_is_rejected() {
        let mut buffer = EventBuffer::default();
        assert_eq!(buffer.receive(&event(1, 1)), Reception::New);
        assert_eq!(buffer.receive(&event(513, 2)), Reception::New);
        assert_eq!(buffer.receive(&event(1, 1)), Reception::Old);
        assert_eq!(buffer.receive(&event(2, 3)), Reception::New);
    }

    #[test]
    fn events_before_the_join_are_ignored() {
        let mut buffer = EventBuffer::default();
        buffer.witness(LamportTime(10));
        buffer.ignore_known();
        assert_eq!(buffer.receive(&event(10, 1)), Reception::Old);
        assert_eq!(buffer.receive(&event(11, 2)), Reception::New);
        assert_eq!(buffer.advance(), LamportTime(12));
    }

    #[test]
    fn events_per_lamport_time_are_limited() {
        let mut buffer = EventBuffer::default();
        for id in 0..PER_TIME as u128 {
            assert_eq!(buffer.receive(&event(1, id)), Reception::New);
        }
        assert_eq!(buffer.receive(&event(1, 99)), Reception::Crowded);
        assert_eq!(buffer.receive(&event(1, 0)), Reception::Seen);
    }

    #[test]
    fn implausible_time_does_not_block_later_events() {
        let mut buffer = EventBuffer::default();
        assert_eq!(buffer.receive(&event(u64::MAX, 1)), Reception::Old);
        let next = buffer.advance();
        assert_eq!(buffer.receive(&event(next.0, 2)), Reception::New);
        let mut other = EventBuffer::default();
        assert_eq!(other.receive(&event(next.0, 2)), Reception::New);
    }

    proptest! {
        #[test]
        fn event_is_never_delivered_twice(received in prop::collection::vec((0..2000_u64, 0..3_u128), 0..300)) {
            let mut buffer = EventBuffer::default();
            let mut delivered = std::collections::BTreeSet::new();
            for (time, id) in received {
                if buffer.receive(&event(time, id)) == Reception::New {
                    prop_assert!(delivered.insert((time, id)), "{time} {id} twice");
                }
            }
        }
    }
}
