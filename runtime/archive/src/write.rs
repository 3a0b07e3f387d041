//! Writes an image as an archive.

use std::io::{self, Read, Write};
use std::time::{Duration, SystemTime};

use bytes::{Buf, Bytes};
use data_encoding::HEXLOWER;
use flate2::Compression;
use flate2::write::GzEncoder;
use lictor_core::api::snapshot::{Image, Pieces};
use lictor_core::id::{Index, Term};
use serde::Serialize;
use sha2::{Digest, Sha256};

use super::{META, Meta, STATE, SUMS, VERSION};

/// Writes `image` as an archive.
///
/// The image's chunks are generated twice, because a tar header gives a file's length before its content. Both passes yield the same bytes.
///
/// # Errors
/// Fails if writing to `out` fails.
pub fn write(image: &Image, out: impl Write) -> io::Result<Meta> {
    let size = image.pieces().map(|chunk| chunk.len() as u64).sum();
    write_state((image.index, image.term), size, image.pieces(), out)
}

/// Writes an archive for a state of `size` bytes. `index` and `term` identify the last log entry that the state
/// includes.
///
/// # Errors
/// Fails if writing to `out` fails, or if the chunks do not add up to `size` bytes.
pub fn write_state((index, term): (Index, Term), size: u64, chunks: Pieces, out: impl Write) -> io::Result<Meta> {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let meta = Meta {
        version: VERSION,
        id: format!("{term}-{index}-{}", now.as_millis()),
        index: index.0,
        term: term.0,
        size,
    };
    write_files(&meta, size, chunks, now, out)?;
    Ok(meta)
}

/// Writes the three files of an archive.
pub(super) fn write_files(
    meta: &impl Serialize,
    size: u64,
    chunks: Pieces,
    now: Duration,
    out: impl Write,
) -> io::Result<()> {
    let mut meta_json = serde_json::to_vec(meta)?;
    meta_json.push(b'\n');
    // Stored values are often small or already compressed, so a higher compression level would cost more than it saves.
    let mut tar = tar::Builder::new(GzEncoder::new(out, Compression::fast()));
    let mut state = Hashed::new(chunks);
    append(&mut tar, META, meta_json.len() as u64, now, &*meta_json)?;
    append(&mut tar, STATE, size, now, &mut state)?;
    if state.length != size {
        return Err(io::Error::other(format!(
            "expected {size} bytes of state data for the snapshot, but read {} bytes",
            state.length
        )));
    }
    let sums = sums_file(&Sha256::digest(&meta_json), &state.hash.finalize());
    append(&mut tar, SUMS, sums.len() as u64, now, sums.as_bytes())?;
    tar.into_inner()?.finish()?.flush()
}

/// Returns the file that lists both checksums, in the format of `sha256sum`.
pub(crate) fn sums_file(meta: &[u8], state: &[u8]) -> String {
    format!("{}  {META}\n{}  {STATE}\n", HEXLOWER.encode(meta), HEXLOWER.encode(state))
}

fn append(tar: &mut tar::Builder<impl Write>, name: &str, size: u64, now: Duration, from: impl Read) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_path(name)?;
    header.set_mode(0o600);
    header.set_size(size);
    header.set_mtime(now.as_secs());
    header.set_cksum();
    tar.append(&header, from)
}

/// A reader over an image's chunks. It counts and hashes the bytes as they are read.
struct Hashed {
    chunks: Pieces,
    current: Bytes,
    length: u64,
    hash: Sha256,
}

impl Hashed {
    fn new(chunks: Pieces) -> Self {
        Self { chunks, current: Bytes::new(), length: 0, hash: Sha256::new() }
    }
}

impl Read for Hashed {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            let Some(chunk) = self.chunks.next() else { return Ok(0) };
            self.length += chunk.len() as u64;
            self.hash.update(&chunk);
            self.current = chunk;
        }
        let length = into.len().min(self.current.len());
        self.current.copy_to_slice(&mut into[..length]);
        Ok(length)
    }
}
