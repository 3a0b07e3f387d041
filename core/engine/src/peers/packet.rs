//! Packets: messages between agents that also say which cluster the sender belongs to.

use serde::{Deserialize, Serialize};

use crate::api::audit::Attribution;
use crate::identity::{Cluster, LogIdentity};
use crate::peers::rpc::Envelope;
use crate::raft::Annotation;

/// A message together with the data that protocol 11 adds to it. A driver routes a packet like its envelope, and
/// transports it with [`encode_packet`](crate::wire::encode_packet) and [`decode_content`](crate::wire::decode_content).
#[derive(Clone, Debug, PartialEq)]
pub struct Packet {
    pub(crate) envelope: Envelope,
    pub(crate) header: Option<Box<Header>>,
}

/// The data that precedes the envelope in a packet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) cluster: Cluster,
    /// The sender's log, or `None` if the sender is a client agent.
    pub(crate) log: Option<LogIdentity>,
    pub(crate) annotation: Option<Annotation>,
    pub(crate) audit: Option<Audit>,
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
    /// Returns the message with its sender and receiver.
    #[must_use]
    pub const fn envelope(&self) -> &Envelope {
        &self.envelope
    }
}

/// Wraps a plain message. Its encoding stays the same.
impl From<Envelope> for Packet {
    fn from(envelope: Envelope) -> Self {
        Self { envelope, header: None }
    }
}
