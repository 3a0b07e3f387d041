//! The observations from which the figures are computed.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// An event with its time, for drivers that collect events before they measure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observation {
    /// The time since the start of the run.
    #[serde(with = "crate::seconds")]
    pub at: Duration,
    /// The event.
    pub event: Event,
}

/// Something that a client or the driver has observed. Agents are numbered from 0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Event {
    /// The cluster has started, so the measurement of outages begins. The first committed write has the same effect.
    Started,
    /// The driver reports whether an agent is [away](crate::Topology::is_away). The event may repeat the known state.
    Presence { agent: usize, is_away: bool },
    /// The driver reports whether the servers have a quorum. The event may repeat the known state.
    Quorum { exists: bool },
    /// The driver reports that the application beside an agent has died with its machine.
    ApplicationKilled { agent: usize },
    /// A client that writes is kept from sending its next write, by a refused connection or by a pending read.
    WriterWaits,
    /// A client has sent a write to an agent. `id` is unique among the agent's pending writes.
    WriteSent { agent: usize, id: u64 },
    /// A write has ended.
    WriteEnded { agent: usize, id: u64, outcome: Outcome },
    /// The client of an agent has acquired a lock for which another client waits.
    LockAcquired { agent: usize, key: String },
    /// The client of an agent has lost such a lock against its will.
    LockLost { agent: usize, key: String },
    /// A client has lost a lock whose takeover is not measured.
    OtherLockLost,
    /// The client of an agent has read the healthy instances of the service, each given as the number of its agent.
    Discovered { agent: usize, instances: Vec<usize> },
}

/// The result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The write has gone through the log.
    Committed,
    /// The cluster could not serve the write.
    Failed,
    /// The result says nothing about the cluster: for example, the request was invalid, or never reached the agent.
    Inconclusive,
}
