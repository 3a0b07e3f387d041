//! The framing of messages between agents. Decoding has size limits, and malformed input causes an error rather than a
//! panic.
//!
//! A frame consists of a header of [`HEADER_BYTES`] bytes and a body. The header has this layout:
//!
//! | bytes | meaning |
//! |---|---|
//! | 0–3 | the letters `LCTR` |
//! | 4–5 | the [protocol](crate::protocol) version of the body, little endian |
//! | 6 | the type of the body: 0 for a [`Packet`] without a header, 1 for a gossip packet, 2 for a `Packet` with a header |
//! | 7 | the newest version that the sender supports, or 0 for the base version |
//! | 8–11 | the length of the body, little endian |
//! | 12–15 | the CRC-32C of the body, little endian |

use bytes::Bytes;
pub use lictor_base::codec::{decode, decode_prefix, encode, encode_into, size};

use crate::id::Term;
use crate::peers::layout::{self, Layout as _, Writer, Written};
use crate::peers::link::Signal;
use crate::peers::packet::{Header, Packet};
use crate::peers::rpc::Envelope;
use crate::protocol::{Protocol, REMEDY};

/// The size of a frame's header.
pub const HEADER_BYTES: usize = 16;

/// The maximum size of a frame's body, sent or received.
pub const MAX_BODY_BYTES: usize = lictor_base::codec::MAX_BYTES;

const MAGIC: [u8; 4] = *b"LCTR";

/// The content of a frame.
#[derive(Clone, Debug, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "a frame is destructured as soon as it is decoded")]
pub enum Content {
    /// A message between agents.
    Packet(Packet),
    /// A gossip packet, which has its own encoding.
    Gossip(Bytes),
}

const ENVELOPE: u8 = 0;
const GOSSIP: u8 = 1;
const PACKET: u8 = 2;

/// The reason why a frame is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The magic bytes are missing.
    #[error("the data is not a Lictor protocol frame; the sender may be a Consul agent")]
    Magic,
    /// The message uses a protocol version that this agent does not support.
    #[error(
        "protocol version {0} is not supported; this agent supports versions {oldest} to {newest}",
        oldest = Protocol::BASE, newest = Protocol::NEWEST
    )]
    Version(u16),
    /// The body exceeds the size limit.
    #[error("a frame body of {0} bytes exceeds the limit of {MAX_BODY_BYTES} bytes")]
    TooLong(usize),
    /// The checksum of the body does not match.
    #[error("the frame body is corrupt: it does not match its checksum")]
    Checksum,
    /// The body is not a valid message.
    #[error("the frame body is not a valid message")]
    Body,
    /// The message's term is implausibly large.
    #[error("raft term {0} is implausibly large")]
    Term(Term),
    /// A peer sent a request that only the agent's local clients may make.
    #[error("this type of request is accepted only from local API clients, not from other agents")]
    Request,
    /// The message belongs to another cluster or is for another agent.
    #[error("the message is addressed to another agent or belongs to another cluster")]
    Misdirected,
    /// Another server with the sender's ID is running at this address. The sender may be a clone of that server.
    #[error("the sender has the same node ID as the server running at {0}, and may be a clone of that server")]
    Copied(std::net::SocketAddr),
    /// The sender's newest protocol version is below the floor.
    #[error("the sender supports only protocol version {0}. {REMEDY}")]
    TooOld(Protocol),
    /// The agent does not accept the sender as a peer.
    #[error("{0}")]
    Stranger(crate::trust::Rejection),
}

/// Returns the tag of a datacenter. Agents use the tag to detect messages from other clusters.
#[must_use]
pub fn cluster_tag(datacenter: &str) -> u32 {
    crc32c::crc32c(datacenter.as_bytes())
}

/// Encodes a packet as a frame. Uses the oldest protocol version that can represent the header and the whole message.
///
/// A reply is downgraded to the receiver's version if the downgrade only omits fields. Any other message keeps the
/// version that it needs, so an older receiver rejects the message instead of misinterpreting it.
#[must_use]
pub fn encode_packet(Packet { envelope, header, .. }: &Packet) -> Bytes {
    let Some(header) = header else { return encode_envelope(envelope) };
    // The envelope follows the chunk, and would otherwise double the buffer.
    let chunk_bytes = if let Some(Signal::Chunk(chunk)) = &header.signal { chunk.bytes.len() } else { 0 };
    let write = |version| {
        let mut bytes = Vec::with_capacity(256 + chunk_bytes);
        bytes.resize(HEADER_BYTES, 0);
        encode_into(header, &mut bytes);
        let mut out = Writer::new(bytes, version);
        envelope.write(&mut out);
        out.finish()
    };

    let Written { bytes, lacks, is_broken } = write(header.needed());
    let may_omit_fields = envelope.body.is_reply() && !is_broken;
    match lacks {
        Some(needed) if needed <= envelope.reads || !may_omit_fields => {
            seal(write(needed).bytes, PACKET, needed, envelope.knows)
        }
        _ => seal(bytes, PACKET, header.needed(), envelope.knows),
    }
}

/// Encodes a packet that has no header.
fn encode_envelope(envelope: &Envelope) -> Bytes {
    let write = |mut bytes: Vec<u8>, version| {
        bytes.clear();
        bytes.resize(HEADER_BYTES, 0);
        let mut out = Writer::new(bytes, version);
        envelope.write(&mut out);
        out.finish()
    };
    let base = Protocol::BASE;
    let Written { bytes, lacks, is_broken } = write(Vec::with_capacity(256), base);
    let is_whole = |version| !is_broken || !write(Vec::new(), version).is_broken;
    let reads = envelope.reads;
    match lacks.map(|needed| if needed > reads && envelope.body.is_reply() && is_whole(reads) { reads } else { needed })
    {
        None => seal(bytes, ENVELOPE, base, envelope.knows),
        Some(needed) => seal(write(bytes, needed).bytes, ENVELOPE, needed, envelope.knows),
    }
}

/// Encodes a gossip packet as a frame.
#[must_use]
pub fn gossip_frame(packet: &[u8]) -> Bytes {
    let mut frame = Vec::with_capacity(HEADER_BYTES + packet.len());
    frame.resize(HEADER_BYTES, 0);
    frame.extend_from_slice(packet);
    seal(frame, GOSSIP, Protocol::BASE, Protocol::BASE)
}

/// Writes the header into the space reserved for it at the start of `frame`.
fn seal(mut frame: Vec<u8>, kind: u8, version: Protocol, knows: Protocol) -> Bytes {
    let (header, body) = frame.split_at_mut(HEADER_BYTES);
    let length = u32::try_from(body.len()).expect("a message is smaller than 4 GiB");
    header[0..4].copy_from_slice(&MAGIC);
    header[4..6].copy_from_slice(&version.0.to_le_bytes());
    header[6] = kind;
    header[7] = if knows > Protocol::BASE { u8::try_from(knows.0).unwrap_or(u8::MAX) } else { 0 };
    header[8..12].copy_from_slice(&length.to_le_bytes());
    header[12..16].copy_from_slice(&crc32c::crc32c(body).to_le_bytes());
    frame.into()
}

/// Returns the size of the body that follows a header.
///
/// # Errors
/// Fails if the header is invalid or declares a body that is too long.
pub fn body_length(header: &[u8; HEADER_BYTES]) -> Result<usize, Malformed> {
    if header[0..4] != MAGIC {
        return Err(Malformed::Magic);
    }
    let Protocol(version) = version_of(header);
    if !(Protocol::BASE.0..=Protocol::NEWEST.0).contains(&version) {
        return Err(Malformed::Version(version));
    }
    let length = u32::from_le_bytes([header[8], header[9], header[10], header[11]]) as usize;
    if length > MAX_BODY_BYTES {
        return Err(Malformed::TooLong(length));
    }
    Ok(length)
}

fn version_of(header: &[u8; HEADER_BYTES]) -> Protocol {
    Protocol(u16::from_le_bytes([header[4], header[5]]))
}

/// Decodes the body of a frame.
///
/// # Errors
/// Fails if the checksum does not match, or the body is not exactly one message.
pub fn decode_content(header: &[u8; HEADER_BYTES], body: &[u8]) -> Result<Content, Malformed> {
    let expected = u32::from_le_bytes([header[12], header[13], header[14], header[15]]);
    if crc32c::crc32c(body) != expected {
        return Err(Malformed::Checksum);
    }
    let version = version_of(header);
    let (of_packet, used) = match header[6] {
        ENVELOPE => (None, 0),
        GOSSIP => return Ok(Content::Gossip(Bytes::copy_from_slice(body))),
        PACKET if version >= Protocol::V11 => {
            let (header, used): (Box<Header>, _) = decode_prefix(body).map_err(|_| Malformed::Body)?;
            if header.needed() > version {
                return Err(Malformed::Body);
            }
            (Some(header), used)
        }
        _ => return Err(Malformed::Body),
    };
    let envelope: Envelope = layout::read(&body[used..], version).map_err(|_| Malformed::Body)?;
    // The checksum does not cover this byte. If damage lowered it, the reply would silently omit the newer fields.
    let knows = Protocol(header[7].into()).max(if of_packet.is_some() { version } else { Protocol::BASE });
    Ok(Content::Packet(Packet { envelope: Envelope { knows, ..envelope }, header: of_packet, source: None }))
}
