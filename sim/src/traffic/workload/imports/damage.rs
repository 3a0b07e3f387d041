//! Corrupts snapshot images to check that a restore rejects them. The image format is described in
//! `lictor_core::store::image`.

use bytes::Bytes;
use lictor_core::rng::Rng;
use lictor_core::store::image::HEADER_BYTES;

use crate::world::kernel::rng::RngExt as _;

// The tag bytes that identify each kind of row.
const RESTORING: u8 = 4;
const SESSION: u8 = 5;
const ENTRY: u8 = 6;
const TOMBSTONE: u8 = 7;
const CATALOG: u8 = 9;
const SESSIONS: u8 = 15;
const NODE_SESSIONS: u8 = 16;
const LOCK_DELAY: u8 = 17;
const QUERIES: u8 = 18;
const QUERY: u8 = 19;
const TOKENS: u8 = 20;
const TOKEN: u8 = 21;
const TOKEN_TOMBSTONE: u8 = 22;
const ACL: u8 = 25;
const END: u8 = 255;

/// The kinds of rows whose first field is an index. That index must not exceed the index of the image.
const INDEXED: [u8; 11] = [ENTRY, CATALOG, 10, 11, 12, SESSIONS, NODE_SESSIONS, QUERIES, TOKENS, TOKEN, ACL];

/// The number of rows in the first chunk: `Meta`, `State`, `Autopilot` and `Kv`.
const HEAD_ROWS: u64 = 4;

/// A damaged image.
pub(super) struct Damaged {
    pub(super) bytes: Vec<u8>,
    /// A substring of the expected error. Empty if several different errors are acceptable.
    pub(super) error: &'static str,
}

/// Applies random damage to an image. Every chunk after the first must hold exactly one row. Returns `None` if the
/// chosen damage needs a row that the image lacks.
pub(super) fn draw(rng: &mut Rng, chunks: &[Bytes]) -> Option<Damaged> {
    let mut chunks: Vec<Vec<u8>> = chunks.iter().map(|chunk| chunk.to_vec()).collect();
    let error = if rng.one_in(3) { damage_frames(rng, &mut chunks) } else { damage_rows(rng, &mut chunks)? };
    Some(Damaged { bytes: chunks.concat(), error })
}

/// Damages an image as a faulty disk or transfer would, and returns the expected error.
fn damage_frames(rng: &mut Rng, chunks: &mut Vec<Vec<u8>>) -> &'static str {
    let at = rng.below(chunks.len() as u64) as usize;
    let position = rng.below(chunks[at].len() as u64) as usize;
    match rng.below(8) {
        0 => {
            chunks[at][position] ^= 1 << rng.below(8);
            ""
        }
        1 => {
            chunks[at][position.max(HEADER_BYTES)] ^= 1;
            "checksum of chunk"
        }
        2 => {
            chunks.truncate(at + 1);
            chunks[at].truncate(position.max(1));
            "truncated"
        }
        3 => {
            chunks.push(vec![0]);
            "after its end"
        }
        4 => {
            chunks.swap(0, at.max(1));
            "instead of chunk 0"
        }
        5 => {
            chunks[at][8] = 99;
            "unknown format version 99"
        }
        6 => {
            chunks[at][19] = 0x7f;
            "exceeds the limit"
        }
        _ => {
            chunks[at][0] = b'X';
            if at == 0 { "not a Lictor snapshot" } else { "invalid header" }
        }
    }
}

/// Corrupts the rows but keeps the checksums valid, as a buggy encoder would. Returns the expected error.
fn damage_rows(rng: &mut Rng, chunks: &mut Vec<Vec<u8>>) -> Option<&'static str> {
    let header = chunks[0][..HEADER_BYTES].to_vec();
    let mut rows: Vec<Vec<u8>> = chunks.iter().map(|chunk| chunk[HEADER_BYTES..].to_vec()).collect();
    rows.pop();
    let mut head = rows.remove(0);
    let mut counted_rows = HEAD_ROWS;
    let error = match rng.below(12) {
        0 | 1 => damage_head(rng, &mut head),
        2 => {
            counted_rows += 1;
            "totals in the end marker"
        }
        3 | 4 => add_invalid_row(rng, &mut rows)?,
        _ => damage_row(rng, &mut rows)?,
    };
    counted_rows += rows.len() as u64;
    chunks.clear();
    let mut checksums = 0;
    for payload in [head].iter().chain(&rows) {
        let checksum = seal(chunks, &header, payload);
        checksums = crc32c::crc32c_append(checksums, &checksum.to_le_bytes());
    }
    let count = chunks.len() as u32;
    let end = [&[END][..], &count.to_le_bytes(), &counted_rows.to_le_bytes(), &checksums.to_le_bytes()].concat();
    seal(chunks, &header, &end);
    Some(error)
}

/// Appends a chunk that has the same magic bytes and version as `header`. Returns the checksum of the new chunk.
fn seal(chunks: &mut Vec<Vec<u8>>, header: &[u8], payload: &[u8]) -> u32 {
    let (number, length) = (chunks.len() as u32, payload.len() as u32);
    let header = [&header[..12], &number.to_le_bytes(), &length.to_le_bytes()].concat();
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&header), payload);
    chunks.push([&header[..], &checksum.to_le_bytes(), payload].concat());
    checksum
}

fn overwrite(row: &mut [u8], at: usize, number: u64) {
    row[at..at + 8].copy_from_slice(&number.to_le_bytes());
}

/// Returns the end offset of the length-prefixed field that starts at `at`.
fn end_of_field(row: &[u8], at: usize) -> usize {
    at + 4 + u32::from_le_bytes([row[at], row[at + 1], row[at + 2], row[at + 3]]) as usize
}

fn damage_head(rng: &mut Rng, head: &mut [u8]) -> &'static str {
    let (state, kv) = (end_of_field(head, 1), head.len() - 17);
    let (at, number, error) = *rng.pick(&[
        (state + 9, u64::MAX, "indexes are too large"),
        (state + 9, 1 << 62, "is too large"),
        (state + 17, 1, "index of the last restore"),
        (kv - 8, u64::MAX, "autopilot"),
        (kv - 16, u64::MAX, "autopilot"),
        (kv + 1, u64::MAX, "KV store"),
        (kv + 9, u64::MAX, "KV store"),
    ]);
    overwrite(head, at, number);
    error
}

fn damage_row(rng: &mut Rng, rows: &mut Vec<Vec<u8>>) -> Option<&'static str> {
    let at = rng.below(rows.len().max(1) as u64) as usize;
    let kind = *rows.get(at)?.first()?;
    Some(match rng.below(8) {
        0 | 1 if ![SESSIONS, NODE_SESSIONS].contains(&kind) => {
            rows.insert(at, rows[at].clone());
            "not sorted"
        }
        2 | 3 if INDEXED.contains(&kind) => {
            overwrite(&mut rows[at], 1, u64::MAX);
            "index"
        }
        2 | 3 if [SESSION, QUERY].contains(&kind) => {
            overwrite(&mut rows[at], 17, u64::MAX);
            "index"
        }
        4 if rows.last()?[0] > kind => {
            let row = rows.remove(at);
            rows.push(row);
            // The decoder may first fail on another row that refers to the moved row, so the expected error is generic.
            "invalid contents"
        }
        5 => {
            rows[at].pop();
            "malformed"
        }
        6 => {
            rows[at][0] = 200;
            "unknown kind 200"
        }
        7 => {
            rows[at].clear();
            "empty"
        }
        _ => return None,
    })
}

/// Adds a row whose index or key contradicts the other rows, and returns the expected error. The row is a tombstone, a
/// lock delay or an unfinished restore. Only a running cluster produces these kinds of rows.
fn add_invalid_row(rng: &mut Rng, rows: &mut Vec<Vec<u8>>) -> Option<&'static str> {
    let first = |kind: u8| rows.iter().find(|row| row[0] == kind);
    let field = |row: &[u8], at: usize| row[at..end_of_field(row, at)].to_vec();
    let (invalid, valid) = (rng.pick(&[0, u64::MAX]).to_le_bytes(), 1_u64.to_le_bytes());
    let key: &[u8] = &[1, 0, 0, 0, b'k'];
    let (row, error) = match rng.below(6) {
        0 => ([&[RESTORING][..], &[7; 16], &invalid].concat(), "unfinished restore"),
        1 => ([&[TOMBSTONE][..], &invalid, key].concat(), "tombstone of a"),
        2 => ([&[TOMBSTONE][..], &valid, &field(first(ENTRY)?, 50)].concat(), "also has a tombstone"),
        3 => first(CATALOG).map(|_| ([&[LOCK_DELAY][..], &invalid, &valid, &[0; 4], key].concat(), "lock delay"))?,
        4 => first(TOKENS).map(|_| ([&[TOKEN_TOMBSTONE][..], &invalid, key].concat(), "tombstone of a"))?,
        _ => ([&[TOKEN_TOMBSTONE][..], &valid, &field(first(TOKEN)?, 18)].concat(), "also has a tombstone"),
    };
    rows.insert(rows.partition_point(|other| other[0] < row[0]), row);
    Some(error)
}
