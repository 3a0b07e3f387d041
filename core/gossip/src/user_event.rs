//! User events: each is delivered at most once on every member.
//!
//! Events are ordered by Lamport time. A member remembers those of the last [`WINDOW`] times, and refuses older ones,
//! because it could not tell whether it had them. A member that joins begins after the events that the pool had by
//! then. A member that restarts begins after the last time that it had seen before, if its owner restores that.

use bytes::Bytes;
use uuid::Uuid;

use super::bounds;
use lictor_base::id::LamportTime;

/// The number of Lamport times for which events are remembered.
pub const WINDOW: usize = 512;
/// The most events of one Lamport time. Correct members rarely share one at all.
pub const PER_TIME: usize = 16;

/// An event for all members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserEvent {
    /// The identifier, drawn by the sender, which distinguishes events of the same name and time.
    pub id: Uuid,
    /// The name.
    pub name: String,
    /// The payload.
    pub payload: Bytes,
}

/// An event with its time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimedEvent {
    /// The Lamport time at which it was fired.
    pub time: LamportTime,
    /// The event.
    pub event: UserEvent,
}

/// The reason why an event was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FireError {
    /// It would not fit into a datagram.
    #[error("user event exceeds the limit of {limit} bytes: its name and payload take {bytes} bytes")]
    TooLarge {
        /// The size of its name and payload.
        bytes: usize,
        /// The most bytes allowed.
        limit: usize,
    },
    /// This member is leaving, or has left.
    #[error("cannot fire an event: this agent is leaving the gossip pool")]
    Leaving,
}

/// A Lamport clock (1978): advances with what we do and what we receive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LamportClock {
    /// The latest time given or received.
    latest: LamportTime,
}

impl LamportClock {
    /// Returns the latest time given or received.
    #[must_use]
    pub const fn latest(self) -> LamportTime {
        self.latest
    }

    /// Returns a time for something new, later than all known times.
    pub fn advance(&mut self) -> LamportTime {
        self.latest = self.latest.next();
        self.latest
    }

    /// Advances the clock to a time that somebody else names, as far as it is followed ([`bounds`]).
    pub fn witness(&mut self, time: LamportTime) {
        self.latest = self.latest.max(bounds::time(self.latest, time));
    }

    /// Advances the clock to a time that it has shown before.
    pub fn restore(&mut self, time: LamportTime) {
        self.latest = self.latest.max(time);
    }
}

/// The result of receiving an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reception {
    /// It is new: deliver it and pass it on.
    New,
    /// It was received before.
    Seen,
    /// It is older than our membership, or too old to tell whether it was received before, or of an absurd time.
    Old,
    /// There are too many events of its time.
    Crowded,
}

#[derive(Clone, Debug, Default)]
struct Slot {
    time: LamportTime,
    events: Vec<UserEvent>,
}

/// The recent events, and the clock that orders them.
///
/// Invariants: a slot's index is its time modulo [`WINDOW`]; no slot has more than [`PER_TIME`] events; every event
/// that was ever new is in its slot, or its time is at least [`WINDOW`] behind the clock.
#[derive(Clone, Debug, Default)]
pub struct EventBuffer {
    clock: LamportClock,
    /// The first time whose events are for us.
    first: LamportTime,
    /// The events by time; empty before the first event, then [`WINDOW`] slots.
    slots: Vec<Slot>,
}

impl EventBuffer {
    /// Returns the latest time of an event. If it is restored after a restart, no event is delivered twice.
    #[must_use]
    pub const fn latest(&self) -> LamportTime {
        self.clock.latest()
    }

    /// Returns a time for a new event.
    pub fn advance(&mut self) -> LamportTime {
        self.clock.advance()
    }

    /// Advances the clock to a time that others know.
    pub fn witness(&mut self, time: LamportTime) {
        self.clock.witness(time);
    }

    /// Ignores all events up to the latest time that is known.
    pub fn ignore_known(&mut self) {
        self.first = self.first.max(self.latest().next());
    }

    /// Ignores all events up to `time`, which this member has stored in its previous run.
    pub fn restore(&mut self, time: LamportTime) {
        self.first = self.first.max(time.next());
        self.clock.restore(time);
    }

    /// Receives an event, and remembers it if it is new.
    pub fn receive(&mut self, received: &TimedEvent) -> Reception {
        self.clock.witness(received.time);
        let oldest = self.clock.latest().0.saturating_sub(WINDOW as u64 - 1);
        // Later than the clock is only what was too absurd to be followed.
        if received.time < self.first || received.time.0 < oldest || received.time > self.clock.latest() {
            return Reception::Old;
        }
        if self.slots.is_empty() {
            self.slots.resize(WINDOW, Slot::default());
        }
        let slot = &mut self.slots[(received.time.0 % WINDOW as u64) as usize];
        if slot.time != received.time {
            // The events in this slot are older by the whole window: if they were newer, this event would be too old.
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

    /// Returns the latest events, the newest last, as many as fit into `bytes`, for a member that may have missed some.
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
    fn event_is_new_once() {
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
    fn event_beyond_the_window_is_refused() {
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
    fn events_of_one_time_are_limited() {
        let mut buffer = EventBuffer::default();
        for id in 0..PER_TIME as u128 {
            assert_eq!(buffer.receive(&event(1, id)), Reception::New);
        }
        assert_eq!(buffer.receive(&event(1, 99)), Reception::Crowded);
        assert_eq!(buffer.receive(&event(1, 0)), Reception::Seen);
    }

    #[test]
    fn absurd_time_does_not_end_the_events() {
        let mut buffer = EventBuffer::default();
        assert_eq!(buffer.receive(&event(u64::MAX, 1)), Reception::Old);
        let next = buffer.advance();
        assert_eq!(buffer.receive(&event(next.0, 2)), Reception::New);
        let mut other = EventBuffer::default();
        assert_eq!(other.receive(&event(next.0, 2)), Reception::New);
    }

    proptest! {
        #[test]
        fn event_is_never_new_twice(received in prop::collection::vec((0..2000_u64, 0..3_u128), 0..300)) {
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
