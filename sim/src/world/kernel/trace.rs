//! A hash of all events in a run. The hash covers each event's kind, time and content, and the order of the events.
//! Comparing the hashes of two runs checks that the simulation is deterministic. madsim also has a determinism check,
//! but that check covers only madsim's random numbers.

use std::fmt;

/// The kind of an event in the trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Mark {
    /// An agent runs a step.
    Step,
    /// An agent sends a message to another agent.
    Message,
    /// An agent sends a message to an unused address.
    LostMessage,
    /// A message arrives at an agent.
    Delivery,
    /// An agent sends a gossip packet.
    Packet,
    /// A gossip packet arrives at an agent.
    PacketDelivery,
    /// An agent learns that its gossip packet could not be delivered.
    Unreachable,
    /// An agent writes to its log.
    Write,
    /// A disk sync makes writes durable.
    Sync,
    /// An agent requests disk space.
    Reserve,
    /// A request for disk space completes.
    Reserved,
    /// An agent submits a file task.
    FileTask,
    /// A file task completes.
    FileTaskDone,
    /// A host starts.
    Start,
    /// A host stops.
    Stop,
    /// A host's disk or address is replaced.
    Replace,
    /// A client sends a call.
    Call,
    /// A client's call completes.
    Answer,
    /// A planned fault begins.
    Fault,
    /// A fault's scheduled action runs.
    Action,
    /// All faults end.
    Heal,
    /// A workload-specific event occurs.
    Workload,
}

/// A running, non-cryptographic hash of a run's events. Each word is mixed in with a multiplication and a fold, so the
/// result is the same on every machine and in every build.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trace {
    state: u64,
    events: u64,
}

impl Default for Trace {
    fn default() -> Self {
        Self { state: 0x9e37_79b9_7f4a_7c15, events: 0 }
    }
}

impl Trace {
    /// Adds an event to the hash, given its time, kind and subject.
    pub fn event(&mut self, at_nanos: u64, mark: Mark, subject: u64) {
        self.events += 1;
        self.word(at_nanos);
        self.word((mark as u64) << 56 ^ subject);
    }

    /// Mixes a 64-bit word into the trace's hash, as part of the last event.
    pub fn word(&mut self, word: u64) {
        let product = u128::from(self.state ^ word) * 0xd6e8_feb8_6659_fd93_u128;
        self.state = (product as u64) ^ ((product >> 64) as u64) ^ 0xa076_1d64_78bd_642f;
    }

    /// Adds a byte string to the content of the last event.
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.word(bytes.len() as u64 ^ u64::from(crc32c::crc32c(bytes)) << 32);
    }

    /// Returns the hash.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.state
    }

    /// Returns the number of events.
    #[must_use]
    pub fn events(&self) -> u64 {
        self.events
    }
}

impl fmt::Display for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(events: &[(u64, Mark, u64, &[u8])]) -> u64 {
        let mut trace = Trace::default();
        for (at, mark, subject, content) in events {
            trace.event(*at, *mark, *subject);
            trace.bytes(content);
        }
        trace.hash()
    }

    #[test]
    fn trace_covers_order_time_and_content() {
        let base = of(&[(1, Mark::Step, 1, b"a"), (2, Mark::Step, 1, b"b")]);
        assert_eq!(base, of(&[(1, Mark::Step, 1, b"a"), (2, Mark::Step, 1, b"b")]));
        assert_ne!(base, of(&[(1, Mark::Step, 1, b"b"), (2, Mark::Step, 1, b"a")]));
        assert_ne!(base, of(&[(1, Mark::Step, 1, b"a"), (3, Mark::Step, 1, b"b")]));
        assert_ne!(base, of(&[(1, Mark::Step, 1, b"a"), (2, Mark::Call, 1, b"b")]));
        assert_ne!(base, of(&[(1, Mark::Step, 1, b"a"), (2, Mark::Step, 1, b"c")]));
        assert_ne!(base, of(&[(1, Mark::Step, 1, b"a")]));
    }
}
