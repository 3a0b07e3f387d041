//! The encoding of the log's file names, headers, bodies and checksums. The [parent module](super) documents the
//! layout.

use serde::{Deserialize, Serialize};

use crate::disk::file::FileName;
use crate::id::WriteSeq;
use crate::peers::wire;
use crate::protocol::Protocol;
use crate::raft::{Entry, HardState, Position};

/// The directory that holds the segments, relative to the data directory.
pub const DIRECTORY: &str = "raft";

/// The file name of a segment that is being written as a whole, because the log's files were lost.
pub const UNFINISHED: &str = "raft/wal.new";

/// The number of a log's first segment.
pub(super) const FIRST_SEGMENT: u64 = 1;

/// The size of a segment header and of a frame header. Frames are aligned to this size, so that no header spans two
/// sectors.
pub(super) const HEADER_BYTES: usize = 32;

/// The unit that disks write atomically. Larger physical sectors are multiples of this size.
pub(super) const SECTOR_BYTES: usize = 512;

const SEGMENT_MAGIC: [u8; 8] = *b"LICTORWL";
const FRAME_MAGIC: [u8; 4] = *b"LWRT";
/// The segment format version for the base protocol. If a segment needs a later protocol, its format version is that
/// protocol's version number.
const VERSION: u32 = 2;

/// The marker byte that ends every frame body. An unwritten sector reads as zeros, so a nonzero marker always reveals
/// that the last sector is missing.
const BODY_END: u8 = 0xff;

const PREFIX: &str = "raft/wal-";
const DIGITS: usize = 20;

/// Returns the file name of a segment.
#[must_use]
pub fn segment_name(number: u64) -> FileName {
    // Every write needs the name, and `format!` pads a number one character at a time.
    let (mut digits, mut rest) = ([b'0'; DIGITS], number);
    for digit in digits.iter_mut().rev().take(number.checked_ilog10().map_or(0, |log| log as usize + 1)) {
        (*digit, rest) = (b'0' + (rest % 10) as u8, rest / 10);
    }
    [PREFIX, str::from_utf8(&digits).expect("digits are ASCII")].concat()
}

/// Parses a segment's number from its file name. Returns `None` if `name` is not a segment name.
#[must_use]
pub fn segment_number(name: &str) -> Option<u64> {
    let digits = name.strip_prefix(PREFIX)?;
    (digits.len() == DIGITS && digits.bytes().all(|b| b.is_ascii_digit())).then(|| digits.parse().ok()).flatten()
}

/// Returns whether `bytes` begins with a valid header of the segment `number`.
pub(crate) fn is_header_of(number: u64, bytes: &[u8]) -> bool {
    matches!(SegmentHeader::read(bytes), Slot::Good(header) if header.number == number)
}

/// The result of reading a header.
pub(super) enum Slot<T> {
    /// The bytes are zeros or are beyond the end of the file.
    Blank,
    /// The bytes are neither blank nor a valid header.
    Bad,
    /// A valid header.
    Good(T),
}

/// The header of a segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct SegmentHeader {
    pub(super) version: u32,
    pub(super) number: u64,
    pub(super) first_seq: WriteSeq,
}

impl SegmentHeader {
    /// Creates a segment header. `protocol` is the newest protocol version that the segment's commands may require.
    pub(super) fn new(protocol: Protocol, number: u64, first_seq: WriteSeq) -> Self {
        Self { version: protocol.of_files(VERSION), number, first_seq }
    }

    /// Returns the newest protocol version that the segment's commands may require, or `None` if the format version is
    /// unknown.
    pub(super) fn protocol(&self) -> Option<Protocol> {
        Protocol::from_files(self.version, VERSION)
    }

    pub(super) fn encode(&self, header: &mut [u8]) {
        header[0..8].copy_from_slice(&SEGMENT_MAGIC);
        header[8..12].copy_from_slice(&self.version.to_le_bytes());
        header[12..20].copy_from_slice(&self.number.to_le_bytes());
        header[20..28].copy_from_slice(&self.first_seq.0.to_le_bytes());
        let checksum = crc32c::crc32c(&header[..28]);
        header[28..32].copy_from_slice(&checksum.to_le_bytes());
    }

    /// Reads the header at the beginning of a segment.
    pub(super) fn read(segment: &[u8]) -> Slot<Self> {
        let Some(header) = segment.first_chunk::<HEADER_BYTES>().filter(|header| !is_zero(*header)) else {
            return Slot::Blank;
        };
        if header[0..8] != SEGMENT_MAGIC || u32_at(header, 28) != crc32c::crc32c(&header[..28]) {
            return Slot::Bad;
        }
        Slot::Good(Self {
            version: u32_at(header, 8),
            number: u64_at(header, 12),
            first_seq: WriteSeq(u64_at(header, 20)),
        })
    }
}

/// The header of a frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct FrameHeader {
    pub(super) body_bytes: u32,
    pub(super) seq: WriteSeq,
    /// The sequence number of the last durable write, as far as the writer knew when it wrote this frame.
    pub(super) stable: WriteSeq,
    pub(super) body_checksum: u32,
}

impl FrameHeader {
    /// Creates the header for a frame with the given body.
    ///
    /// # Panics
    /// Panics if the body is 4 GiB or larger. The limit on uncommitted bytes keeps bodies far smaller.
    pub(super) fn new(seq: WriteSeq, stable: WriteSeq, body: &[u8]) -> Self {
        let body_bytes = u32::try_from(body.len()).expect("a log frame is smaller than 4 GiB");
        Self { body_bytes, seq, stable, body_checksum: crc32c::crc32c(body) }
    }

    pub(super) fn encode(&self, segment: u64, offset: u64, header: &mut [u8]) {
        header[0..4].copy_from_slice(&FRAME_MAGIC);
        header[4..8].copy_from_slice(&self.body_bytes.to_le_bytes());
        header[8..16].copy_from_slice(&self.seq.0.to_le_bytes());
        header[16..24].copy_from_slice(&self.stable.0.to_le_bytes());
        header[24..28].copy_from_slice(&self.body_checksum.to_le_bytes());
        let checksum = frame_checksum(header, segment, offset);
        header[28..32].copy_from_slice(&checksum.to_le_bytes());
    }

    /// Reads the header at `offset` of a segment. `bytes` starts at that offset.
    pub(super) fn read(segment: u64, bytes: &[u8], offset: usize) -> Slot<Self> {
        let Some(header) = bytes.first_chunk::<HEADER_BYTES>() else { return Slot::Blank };
        if header[0..4] != FRAME_MAGIC || u32_at(header, 28) != frame_checksum(header, segment, offset as u64) {
            // Tolerate a single flipped bit in the blank space after the log. A real header has fourteen set bits in
            // its magic bytes alone.
            let bits: u32 = header.iter().map(|byte| byte.count_ones()).sum();
            return if bits <= 1 { Slot::Blank } else { Slot::Bad };
        }
        Slot::Good(Self {
            body_bytes: u32_at(header, 4),
            seq: WriteSeq(u64_at(header, 8)),
            stable: WriteSeq(u64_at(header, 16)),
            body_checksum: u32_at(header, 24),
        })
    }

    /// Returns the end offset of the body, for a frame that starts at `offset`.
    pub(super) const fn body_end(&self, offset: usize) -> usize {
        offset.saturating_add(HEADER_BYTES).saturating_add(self.body_bytes as usize)
    }
}

fn frame_checksum(header: &[u8], segment: u64, offset: u64) -> u32 {
    let mut place = [0; 16];
    place[..8].copy_from_slice(&segment.to_le_bytes());
    place[8..].copy_from_slice(&offset.to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c(&header[..28]), &place)
}

/// The fields of a frame's body that precede its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Preface {
    pub(super) hard_state: Option<HardState>,
    /// The position of a snapshot. The snapshot covers all entries up to this position.
    pub(super) base: Option<Position>,
    /// The last log position before this frame's entries were appended. Always present in a segment's first frame.
    pub(super) end: Option<Position>,
}

/// Appends a frame's body to `bytes`.
pub(super) fn encode_body(preface: &Preface, entries: &[Entry], bytes: &mut Vec<u8>) {
    wire::encode_into(preface, bytes);
    for entry in entries {
        wire::encode_into(entry, bytes);
    }
    bytes.push(BODY_END);
}

/// Decodes a frame's body, or returns `None` if it is invalid. Entries are decoded one at a time, because a batch can
/// be larger than any other decoded value.
pub(super) fn decode_body(body: &[u8]) -> Option<(Preface, Vec<Entry>)> {
    let (&BODY_END, body) = body.split_last()? else { return None };
    let (preface, used) = wire::decode_prefix(body).ok()?;
    let mut rest = &body[used..];
    let mut entries = Vec::new();
    while !rest.is_empty() {
        let (entry, used) = wire::decode_prefix(rest).ok()?;
        entries.push(entry);
        rest = &rest[used..];
    }
    Some((preface, entries))
}

/// Returns whether a frame with a bad checksum looks like a torn write, meaning that at least one sector of its body
/// contains only zeros. The sector that holds the frame's header does not count. The frame starts at `offset`, and its
/// body ends at `body_end`.
pub(super) fn is_torn(segment: &[u8], offset: usize, body_end: usize) -> bool {
    let second = (offset / SECTOR_BYTES + 1) * SECTOR_BYTES;
    (second..body_end).step_by(SECTOR_BYTES).any(|at| is_zero(&segment[at..body_end.min(at + SECTOR_BYTES)]))
}

/// Returns the offset just past the last nonzero byte, or `None` if all bytes are zero.
pub(super) fn end_of_data(bytes: &[u8]) -> Option<usize> {
    let zeros: usize = bytes.rchunks(4096).take_while(|block| is_zero(block)).map(<[u8]>::len).sum();
    bytes[..bytes.len() - zeros].iter().rposition(|byte| *byte != 0).map(|at| at + 1)
}

/// Returns whether all bytes are zero. It compares whole blocks for speed, because a preallocated tail can be tens of
/// megabytes long.
pub(super) fn is_zero(bytes: &[u8]) -> bool {
    const ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|block| *block == ZEROS[..block.len()])
}

/// Rounds `offset` up to the next frame boundary.
pub(super) const fn aligned(offset: usize) -> usize {
    offset.next_multiple_of(HEADER_BYTES)
}

fn u32_at(bytes: &[u8; HEADER_BYTES], at: usize) -> u32 {
    u32::from_le_bytes(*bytes[at..].first_chunk().expect("the range is within the header"))
}

fn u64_at(bytes: &[u8; HEADER_BYTES], at: usize) -> u64 {
    u64::from_le_bytes(*bytes[at..].first_chunk().expect("the range is within the header"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_names_round_trip() {
        assert_eq!(segment_name(7), "raft/wal-00000000000000000007");
        for number in [1, 10, u64::MAX] {
            assert_eq!(segment_number(&segment_name(number)), Some(number));
        }
        for name in
            ["wal-00000000000000000007", "raft/wal-7", "raft/wal-0000000000000000000x", "raft/wal-+0000000000000000007"]
        {
            assert_eq!(segment_number(name), None, "{name}");
        }
        assert_eq!(segment_number("raft/wal-99999999999999999999"), None, "beyond u64");
    }

    #[test]
    fn moved_frame_is_invalid() {
        let mut bytes = vec![0; 96];
        FrameHeader::new(WriteSeq(5), WriteSeq(4), b"body").encode(3, 32, &mut bytes[32..64]);
        assert!(matches!(FrameHeader::read(3, &bytes[32..], 32), Slot::Good(header) if header.seq == WriteSeq(5)));
        assert!(matches!(FrameHeader::read(4, &bytes[32..], 32), Slot::Bad), "another segment");
        bytes.copy_within(32..64, 64);
        assert!(matches!(FrameHeader::read(3, &bytes[64..], 64), Slot::Bad), "another offset");
        assert!(matches!(FrameHeader::read(3, &bytes, 0), Slot::Blank), "zeros");
        assert!(matches!(FrameHeader::read(3, &bytes[96..], 96), Slot::Blank), "the end");
    }

    #[test]
    fn torn_body_lacks_whole_sectors() {
        let mut bytes = vec![1; 2048];
        bytes[64..512].fill(0);
        assert!(!is_torn(&bytes, 32, 1500), "the header's own sector cannot be missing");
        bytes[600..1100].fill(0);
        assert!(!is_torn(&bytes, 32, 1500), "parts of two sectors");
        bytes[1024..1536].fill(0);
        assert!(is_torn(&bytes, 32, 2000));
        assert!(is_torn(&bytes, 32, 1030), "the body's part of its last sector");
        assert!(!is_torn(&bytes, 32, 1024));
    }
}
