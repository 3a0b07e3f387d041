//! Reads and writes the headers of packets.
//!
//! A [`Packet`] is opaque to a driver, so tests go through its encoding. The types of this module state the frozen
//! format of protocol 11, independently of the engine's private types.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use bytes::Bytes;
use lictor_core::api::audit::Attribution;
use lictor_core::id::{CallId, Index, PeerId};
use lictor_core::io::Packet;
use lictor_core::protocol::Protocol;
use lictor_core::raft::{Annotation, Position};
use lictor_core::rpc::Envelope;
use lictor_core::wire::{self, Content, HEADER_BYTES};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The position of a frame's type, and the type of a frame that has a [`Header`].
const TYPE_AT: usize = 6;
const PACKET: u8 = 2;

/// The data that precedes the envelope in a packet.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) cluster: ClusterIds,
    /// The sender's log, or `None` if the sender is a client agent.
    pub(crate) log: Option<Log>,
    annotation: Option<Annotation>,
    audit: Option<Audit>,
    pub(crate) write: Option<WriteNote>,
    pub(crate) signal: Option<Signal>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ClusterIds {
    pub(crate) datacenter: Option<Uuid>,
    pub(crate) log: Option<u64>,
    is_in_memory: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Log {
    id: u64,
    origin: LogOrigin,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum LogOrigin {
    Proposed,
    Agreed,
    Founded,
    Recovered { parent: u64, survivors: BTreeSet<PeerId>, last: Position },
    Snapshot { checksum: u64, index: Index },
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Audit {
    Requested,
    Decided(Attribution),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum WriteNote {
    Apply(WriteId),
    Settle(WriteId),
    Verdict(Verdict),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct WriteId {
    writer: u64,
    number: u64,
    oldest: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Verdict {
    Final,
    NotApplied,
    Unsupported,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Signal {
    Probe(Probe),
    Status {
        contact_ms: u64,
        applied: Index,
        report: Option<Report>,
    },
    Chunk(Chunk),
    Pull {
        run_id: u64,
        call: CallId,
        chunks: Vec<u32>,
    },
    /// An addition of protocol 13.
    CheckReport,
    ReachQuery,
    Reach(Reach),
    ServiceQuery {
        node: String,
        version: u64,
    },
    ServiceCount {
        count: u64,
        version: u64,
    },
    Relayed {
        id: PeerId,
        address: SocketAddr,
    },
    /// An addition of protocol 14.
    OwnWrite {
        id: PeerId,
        address: SocketAddr,
    },
    RemovalQuery(Vec<String>),
    Removed(Vec<String>),
    /// An addition of protocol 15.
    Clock {
        query: Option<ClockQuery>,
        answer: Option<(ClockQuery, ClockReading)>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ClockQuery {
    run_id: u64,
    sent: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ClockReading {
    time_ms: i64,
    error_ms: i64,
    is_confirmed: bool,
}

/// The members that answer a server's gossip, from protocol 13.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Reach {
    Nobody,
    Clients,
    Servers,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Probe {
    run_id: u64,
    sent: u64,
    up_to: CallId,
    digest: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Report {
    probe: Probe,
    /// The calls that the server has, or `None` if they match the probe's digest.
    pub(crate) open: Option<Vec<CallId>>,
    sending: Vec<CallId>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Chunk {
    transfer: u64,
    pub(crate) number: u32,
    pub(crate) count: u32,
    pub(crate) bytes: Bytes,
}

impl Header {
    /// Returns the header of a server whose cluster was founded with these IDs.
    pub(crate) fn founded(datacenter: Uuid, log: u64) -> Self {
        Self {
            cluster: ClusterIds { datacenter: Some(datacenter), log: Some(log), is_in_memory: false },
            log: Some(Log { id: log, origin: LogOrigin::Founded }),
            ..Self::default()
        }
    }

    /// Returns a packet's header, or the default header if the packet is a plain message.
    pub(crate) fn from_packet(packet: &Packet) -> Self {
        let frame = wire::encode_packet(packet);
        if frame[TYPE_AT] != PACKET {
            return Self::default();
        }
        wire::decode_prefix(&frame[HEADER_BYTES..]).expect("the header should have the format of protocol 11").0
    }

    /// Returns a header with only the IDs of the cluster and of the log.
    pub(crate) fn into_identity(self) -> Self {
        Self { cluster: self.cluster, log: self.log, ..Self::default() }
    }

    /// Returns a packet with this header.
    pub(crate) fn wrap(&self, envelope: &Envelope) -> Packet {
        let body = wire::encode(&(self, envelope));

        let mut prefix = [0; HEADER_BYTES];
        prefix[..4].copy_from_slice(b"LCTR");
        prefix[4..TYPE_AT].copy_from_slice(&Protocol::V11.0.to_le_bytes());
        prefix[TYPE_AT] = PACKET;
        prefix[7] = envelope.knows.0 as u8;
        prefix[8..12].copy_from_slice(&(body.len() as u32).to_le_bytes());
        prefix[12..].copy_from_slice(&crc32c::crc32c(&body).to_le_bytes());

        match wire::decode_content(&prefix, &body) {
            Ok(Content::Packet(packet)) if packet.envelope().body == envelope.body => packet,
            other => panic!("the packet for {envelope:?} was decoded as {other:?}"),
        }
    }
}
