//! The events that the real machine sends to the event loop of a run.

use super::host::dns::Query;
use super::host::port::Arrival;
use super::host::process::Activity;
use super::program::Role;

/// The role of a process and the copy that it belongs to. `--setup` and `--check` use the number after the last copy.
pub(super) type Slot = (Role, usize);

#[derive(Debug)]
pub(super) enum Input {
    Arrival(Box<Arrival>),
    Query(Box<Query>),
    /// A process has printed output or exited. The number tells it from earlier processes in its slot.
    Activity(Slot, u64, Activity),
}

impl From<Arrival> for Input {
    fn from(arrival: Arrival) -> Self {
        Self::Arrival(Box::new(arrival))
    }
}

impl From<Query> for Input {
    fn from(query: Query) -> Self {
        Self::Query(Box::new(query))
    }
}
