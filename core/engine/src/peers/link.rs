//! The additions to the messages of forwarded calls. They travel in the header of a
//! [packet](super::packet).

use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::{CallId, Index, PeerId};

/// The identity of a forwarded write. It stays the same on every hop, and enters the log with the write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct WriteId {
    /// A random number for one run of the first forwarding agent and one target datacenter. Only servers learn it, so
    /// no other client agent can ask for a write's result.
    pub(crate) writer: u64,
    pub(crate) number: u64,
    /// The writer's lowest open number. The writer no longer needs the results of earlier writes.
    pub(crate) oldest: u64,
}

/// The part of a message that lets a write take effect exactly once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WriteNote {
    /// Asks the leader to apply the forwarded write and to record its result.
    Apply(WriteId),
    /// Asks the leader for the write's result. If there is none, the write must never take effect.
    Settle(WriteId),
    /// Qualifies a reply.
    Verdict(Verdict),
}

/// What a server has established about a write that has an ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Verdict {
    /// The reply is the recorded result, or says that the result is no longer known.
    Final,
    /// The write has not taken effect, and never will under this ID.
    NotApplied,
    /// The message was not executed, because a server of 0.7.0 on its path cannot record results yet.
    Unsupported,
}

/// The part of a message that maintains the link between an agent and a server, or qualifies the message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Signal {
    /// Accompanies a leader query.
    Probe(Probe),
    /// Accompanies the reply to a leader query. The reply to a probe includes a report.
    Status(Staleness, Option<Report>),
    /// Replaces the outcome in the reply to a call.
    Chunk(Chunk),
    /// Requests chunks by number. It replaces a leader query.
    Pull { run_id: u64, call: CallId, chunks: Vec<u32> },
    /// Marks a forwarded registration as an agent's report of check results.
    CheckReport,
    /// Asks a follower whom its gossip reaches. It accompanies an announcement.
    ReachQuery,
    /// Answers a [`ReachQuery`](Self::ReachQuery) in the same way.
    Reach(Reach),
    /// Asks how many services the sender's own node has. It replaces a leader query.
    ServiceQuery { node: String, version: u64 },
    /// Answers a [`ServiceQuery`](Self::ServiceQuery), and echoes its `version`. It replaces a leader reply.
    ServiceCount { count: u64, version: u64 },
    /// Names the agent whose registration or new session a follower relays to the leader.
    Relayed(Sender),
    /// Marks a forwarded write as one of an agent's anti-entropy. It has that agent's gossip address.
    OwnWrite(Sender),
    /// Asks which of these saved members the cluster has removed. It replaces a leader query.
    RemovalQuery(Vec<String>),
    /// Answers a [`RemovalQuery`](Self::RemovalQuery) with the removed members. It replaces a leader reply.
    Removed(Vec<String>),
    /// Compares two wall clocks. It replaces a leader query, or a server's leader reply.
    Clock(ClockExchange),
}

/// A query about the receiver's wall clock, the answer to the receiver's query, or both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClockExchange {
    pub(crate) query: Option<ClockQuery>,
    pub(crate) answer: Option<(ClockQuery, ClockReading)>,
}

/// The origin of a query about a wall clock, which the answer echoes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClockQuery {
    pub(crate) run_id: u64,
    /// The sender's monotonic time, in nanoseconds.
    pub(crate) sent: u64,
}

/// A reading of an agent's wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClockReading {
    /// The milliseconds since 1970.
    pub(crate) time_ms: i64,
    /// How far the clock is ahead, or 0 unless it counts as wrong.
    pub(crate) error_ms: i64,
    /// Whether a majority of the clocks agrees with this one.
    pub(crate) is_confirmed: bool,
}

/// The agent of this datacenter at which a request has originated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sender {
    pub(crate) id: PeerId,
    pub(crate) address: SocketAddr,
}

/// The origin of a request that writes to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Author {
    /// A client of this agent.
    Via(Sender),
    /// This agent's anti-entropy. The address is the agent's gossip address.
    Agent(Sender),
}

impl Author {
    pub(crate) const fn sender(self) -> Sender {
        let (Self::Via(sender) | Self::Agent(sender)) = self;
        sender
    }
}

/// The members that answer a server's gossip pings. A greater reach makes a better leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Reach {
    Nobody,
    /// A client agent, but no other server.
    Clients,
    Servers,
}

/// Asks a server whether it still has all calls that the sender is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Probe {
    pub(crate) run_id: u64,
    /// A reading of the sender's clock, which the server only echoes.
    pub(crate) sent: u64,
    /// The last call that the probe covers.
    pub(crate) up_to: CallId,
    /// The [`digest`] of the covered calls.
    pub(crate) digest: u64,
}

/// The answer to a [`Probe`]. It follows all replies and chunks that the server has sent before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) probe: Probe,
    /// The covered calls that the server has, in ascending order. `None` if they match the digest.
    pub(crate) open: Option<Vec<CallId>>,
    /// The covered calls whose replies the server is sending in chunks.
    pub(crate) sending: Vec<CallId>,
}

/// How current a server's data is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Staleness {
    /// The server's [staleness](crate::raft::Raft::staleness), in milliseconds.
    pub(crate) contact_ms: u64,
    pub(crate) applied: Index,
}

/// A part of an encoded reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chunk {
    /// The ID of the encoded reply. A resent call can get a different reply.
    pub(crate) transfer: u64,
    pub(crate) number: u32,
    pub(crate) count: u32,
    pub(crate) bytes: Bytes,
}

impl Chunk {
    /// Returns the chunk that stands in for a reply that waits. It belongs to a transfer that never completes, so all
    /// agents extend the call's deadline. It is not chunk 0, which the agent must pull if the real
    /// transfer gets lost.
    pub(crate) const fn keepalive() -> Self {
        Self { transfer: 0, number: 1, count: 2, bytes: Bytes::new() }
    }
}

/// Hashes a set of calls, independently of their order.
pub(crate) fn digest(calls: impl IntoIterator<Item = CallId>) -> u64 {
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
    let mix = |word: u64| (word ^ word >> 31).wrapping_mul(ODD);
    calls.into_iter().map(|CallId(id)| mix(mix(mix(id)))).fold(0, u64::wrapping_add)
}
