//! An independent encoder for the log's segments. `lictor_core::wal` documents the format.

use lictor_core::raft::{Entry, HardState, Position};
use lictor_core::wire;

/// The size of a header in bytes, for both segments and frames. Frames are also aligned to this size.
pub(super) const HEADER: usize = 32;

/// The format version of a segment that needs only the base protocol.
pub(super) const BASE_VERSION: u32 = 2;

/// The optional metadata at the start of a frame: the hard state, the log's base position and the log's end position.
pub(super) type Preface = (Option<HardState>, Option<Position>, Option<Position>);

pub(super) fn name(segment: u64) -> String {
    format!("raft/wal-{segment:020}")
}

pub(super) fn header(version: u32, segment: u64, first_seq: u64) -> Vec<u8> {
    let fields = [&b"LICTORWL"[..], &version.to_le_bytes(), &segment.to_le_bytes(), &first_seq.to_le_bytes()].concat();
    [&fields[..], &crc32c::crc32c(&fields).to_le_bytes()].concat()
}

pub(super) fn body(preface: Preface, entries: &[Entry]) -> Vec<u8> {
    let mut body = wire::encode(&preface);
    for entry in entries {
        wire::encode_into(entry, &mut body);
    }
    body.push(255);
    body
}

/// Encodes and pads a log frame. `segment` and `offset` give the frame's location, which is included in the header's
/// checksum.
pub(super) fn frame(segment: u64, offset: usize, seq: u64, stable: u64, body: &[u8]) -> Vec<u8> {
    let (length, checksum) = ((body.len() as u32).to_le_bytes(), crc32c::crc32c(body).to_le_bytes());
    let fields = [&b"LWRT"[..], &length, &seq.to_le_bytes(), &stable.to_le_bytes(), &checksum].concat();
    let placed = [&fields[..], &segment.to_le_bytes(), &(offset as u64).to_le_bytes()].concat();
    let mut frame = [&fields[..], &crc32c::crc32c(&placed).to_le_bytes(), body].concat();
    frame.resize(frame.len().next_multiple_of(HEADER), 0);
    frame
}
