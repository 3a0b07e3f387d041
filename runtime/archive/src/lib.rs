//! Reads, writes and verifies the snapshot archives of `/v1/snapshot`.
//!
//! Operators keep these archives for years, so an archive is verified before it is restored.
//!
//! As in Consul, an archive is a gzipped tar file. It contains three files, in this order:
//!
//! | file | content |
//! |---|---|
//! | `meta.json` | the snapshot's [`Meta`] |
//! | `state.bin` | the concatenated chunks of an [`Image`](lictor_core::api::snapshot::Image) |
//! | `SHA256SUMS` | the checksums of the two files above, in the format of `sha256sum` |
//!
//! The [`consul`] module reads and writes archives in Consul's format.
//!
//! [`write()`] and [`read()`] stream the state and never hold all of it in memory. The reader detects any corruption of
//! the contents. The checksums cover the files, and all other bytes must be valid tar headers or zero padding.

pub mod consul;
mod read;
mod write;

pub use read::{read, verify, verify_state};
pub use write::write;
pub use write::write_state;

use serde::{Deserialize, Serialize};

/// The archive format version that this release writes and reads.
pub const VERSION: u32 = 1;

/// The names of the files in an archive.
const META: &str = "meta.json";
const STATE: &str = "state.bin";
const SUMS: &str = "SHA256SUMS";

/// The metadata of a snapshot, stored in `meta.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Meta {
    /// The archive format version.
    pub version: u32,
    /// The snapshot's name, which consists of its term, its index and its creation time in milliseconds since the Unix
    /// epoch.
    #[serde(rename = "ID")]
    pub id: String,
    /// The index of the last log entry that the snapshot includes.
    pub index: u64,
    /// The term of the last log entry that the snapshot includes.
    pub term: u64,
    /// The length of the state in bytes.
    pub size: u64,
}

/// An error from reading an archive.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The input is not gzip data, or is corrupt or truncated.
    #[error("failed to decompress snapshot: {0}")]
    Gzip(String),
    /// The decompressed data does not have the structure of an archive.
    #[error("failed to read snapshot: {0}")]
    Malformed(String),
    /// The archive has an unsupported format version.
    #[error("failed to read snapshot: its format version is {0}, but this release supports only version {VERSION}")]
    Version(u32),
    /// The checksum of the named file does not match.
    #[error("failed to read snapshot: the checksum of {0} does not match, so the archive is corrupt")]
    Checksum(&'static str),
    /// The state exceeds the size limit.
    #[error("the snapshot exceeds the limit of {limit} bytes")]
    TooLarge {
        /// The limit in bytes.
        limit: u64,
    },
    /// The state cannot be restored, or the caller's callback failed while receiving the state.
    #[error("failed to read snapshot: {0}")]
    State(String),
    /// An I/O operation failed.
    #[error("failed to read snapshot: {0}")]
    Io(std::io::Error),
}
