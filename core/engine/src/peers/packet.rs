//! Packets: messages between agents that also say which cluster the sender belongs to.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::api::audit::Attribution;
use crate::identity::{Cluster, LogIdentity};
use crate::peers::link::{Probe, Signal, WriteNote};
use crate::peers::rpc::{Body, Envelope};
use crate::protocol::Protocol;
use crate::raft::Annotation;

/// A message between agents, with an optional header. A driver routes a packet like its envelope, and
/// transports it with [`encode_packet`](crate::wire::encode_packet) and [`decode_content`](crate::wire::decode_content).
#[derive(Clone, Debug, PartialEq)]
pub struct Packet {
    pub(crate) envelope: Envelope,
    pub(crate) header: Option<Box<Header>>,
    /// The source address of the connection on which the packet has arrived, if the sender opened that connection.
    pub(crate) source: Option<IpAddr>,
}

/// The data that precedes the envelope in a packet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) cluster: Cluster,
    /// The sender's log, or `None` if the sender is a client agent.
    pub(crate) log: Option<LogIdentity>,
    pub(crate) annotation: Option<Annotation>,
    pub(crate) notes: Notes,
    pub(crate) signal: Option<Signal>,
}

impl Header {
    /// Returns the oldest protocol version that can represent this header.
    pub(crate) const fn needed(&self) -> Protocol {
        match self.signal {
            Some(
                Signal::CheckReport
                | Signal::ReachQuery
                | Signal::Reach(_)
                | Signal::ServiceQuery { .. }
                | Signal::ServiceCount { .. }
                | Signal::Relayed(_),
            ) => Protocol::V13,
            Some(Signal::OwnWrite(_) | Signal::RemovalQuery(_) | Signal::Removed(_)) => Protocol::V14,
            Some(Signal::Clock(_)) => Protocol::V15,
            _ => Protocol::V11,
        }
    }
}

/// The additions to a forwarded call or to its reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Notes {
    pub(crate) audit: Option<Audit>,
    pub(crate) write: Option<WriteNote>,
}

/// The addition to the messages of a call that an audit log records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Audit {
    /// The sender of a forwarded call asks for its attribution.
    Requested,
    /// The attribution that accompanies a reply.
    Decided(Attribution),
}

impl Packet {
    /// Records the source address of the connection on which the packet has arrived. A driver must call this for every
    /// connection that it has accepted.
    #[must_use]
    pub const fn received_from(mut self, source: IpAddr) -> Self {
        self.source = Some(source);
        self
    }

    /// Returns the message with its sender and receiver.
    #[must_use]
    pub const fn envelope(&self) -> &Envelope {
        &self.envelope
    }

    /// Returns the message, without the header.
    #[must_use]
    pub fn into_envelope(self) -> Envelope {
        self.envelope
    }

    /// Returns whether other packets should overtake this one on a busy connection. Such packets should stay in order
    /// among themselves, or the agent takes delayed chunks of a large reply for lost ones.
    #[must_use]
    pub fn has_low_priority(&self) -> bool {
        matches!(self.signal(), Some(Signal::Chunk(_) | Signal::Status(_, Some(_))))
    }

    /// Returns the sender's [run ID](crate::rpc::Forward::origin) if the packet forwards a call, or asks about one.
    #[must_use]
    pub fn caller_run(&self) -> Option<u64> {
        match (&self.envelope.body, self.signal()) {
            (Body::Forward(forward), _) => Some(forward.origin),
            (_, Some(Signal::Probe(Probe { run_id, .. }) | Signal::Pull { run_id, .. })) => Some(*run_id),
            _ => None,
        }
    }

    fn signal(&self) -> Option<&Signal> {
        self.header.as_ref()?.signal.as_ref()
    }
}

/// Creates a packet without a header.
impl From<Envelope> for Packet {
    fn from(envelope: Envelope) -> Self {
        Self { envelope, header: None, source: None }
    }
}
