//! Snapshot archives of `/v1/snapshot`, which operators keep for years. They are verified before they are restored.
//!
//! An archive is a gzipped tar, as Consul's operators know it, with three files in this order:
//!
//! | file | content |
//! |---|---|
//! | `meta.json` | the snapshot's [`Meta`] |
//! | `state.bin` | the concatenated pieces of an [`Image`](lictor_core::api::snapshot::Image) |
//! | `SHA256SUMS` | the checksums of the two files above, in the format of `sha256sum` |
//!
//! [`consul`] reads and writes archives of Consul.
//!
//! Neither [`write()`] nor [`read()`] ever holds the whole state in memory. Every change to an archive is detected: bytes
//! that the checksums do not cover must be exactly as a tar has them.

pub mod consul;
mod read;
mod write;

pub use read::{read, verify, verify_state};
pub use write::write;
pub use write::write_state;

use serde::{Deserialize, Serialize};

/// Version of the archive format that this release writes and reads.
pub const VERSION: u32 = 1;

/// Names of the files.
const META: &str = "meta.json";
const STATE: &str = "state.bin";
const SUMS: &str = "SHA256SUMS";

/// Description of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Meta {
    /// Version of the archive format.
    pub version: u32,
    /// Name of the snapshot: term, index and creation time in milliseconds since 1970.
    #[serde(rename = "ID")]
    pub id: String,
    /// Index of the last log entry that the snapshot includes.
    pub index: u64,
    /// Term of that entry.
    pub term: u64,
    /// Length of the state in bytes.
    pub size: u64,
}

/// Reason why an archive cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Input that is no gzip, or a damaged or truncated one.
    #[error("failed to decompress snapshot: {0}")]
    Gzip(String),
    /// Content that is not what an archive holds.
    #[error("failed to read snapshot: {0}")]
    Malformed(String),
    /// Archive of another version.
    #[error("failed to read snapshot: its version is {0}, and this release knows version {VERSION} only")]
    Version(u32),
    /// File whose checksum does not match.
    #[error("failed to read snapshot: the checksum of {0} does not match, the archive is damaged")]
    Checksum(&'static str),
    /// State larger than allowed.
    #[error("the snapshot exceeds the limit of {limit} bytes")]
    TooLarge {
        /// Limit in bytes.
        limit: u64,
    },
    /// State that cannot be restored, or that the receiver rejected.
    #[error("failed to read snapshot: {0}")]
    State(String),
    /// Failure to read the file.
    #[error("failed to read snapshot: {0}")]
    Io(std::io::Error),
}
