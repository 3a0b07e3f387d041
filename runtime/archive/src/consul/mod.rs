//! Reads and writes archives in Consul's format (`consul snapshot save`, Consul 0.7 and later).
//!
//! A Consul archive contains the same files as a Lictor archive, but its `state.bin` has a different format. That file
//! consists of a header and a sequence of records. Each record is a type byte followed by a MessagePack value.
//!
//! [`convert`] turns a Consul archive into a Lictor archive, so that a cluster can be migrated with one command.
//! [`write()`] exports a Consul archive. Lictor does not support every feature of Consul, and [`LeftOut`] lists the
//! data that is not imported.
//!
//! | file | subject |
//! |---|---|
//! | `records.rs` | the record types, with Consul's field names |
//! | `lenient.rs` | deserialization of null values and of strings that are not valid UTF-8 |
//! | `read.rs` | conversion of records to the contents of a store |
//! | `tokens.rs` | the import of tokens, policies and roles |
//! | `exported_tokens.rs` | the export of tokens, policies and roles |
//! | `auth.rs` | conversion of auth methods and binding rules, in both directions |
//! | `time.rs` | timestamps |
//! | `write.rs` | conversion of the contents of a store to records |

mod auth;
mod exported_tokens;
mod lenient;
mod read;
mod records;
mod time;
mod tokens;
mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::File;
use std::io::{BufReader, Read, Seek as _, Write as _};
use std::path::Path;

use lictor_core::id::{Index, Term};
use lictor_core::raft::{Configuration, Position, SnapshotMeta};
use lictor_core::snapshot;
use uuid::Uuid;

use super::{Error, Meta};
pub use exported_tokens::export_warnings;
pub use write::write;

/// The first bytes of the state in a Consul archive: a MessagePack map with the single key `LastIndex`.
const BEGINNING: &[u8] = b"\x81\xa9LastIndex";

/// The chunk size of a converted state in bytes.
const CHUNK_BYTES: usize = 256 << 10;

/// The most objects of one kind that the text of a [`LeftOut`] names.
const MAX_SHOWN_OBJECTS: usize = 10;

/// The items that were skipped while importing a Consul archive, keyed by the kind of item.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeftOut(BTreeMap<String, Skipped>);

/// The skipped items of one kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Skipped {
    count: u64,
    objects: BTreeSet<String>,
}

impl LeftOut {
    /// Returns whether nothing was left out.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns each kind of item with its count.
    pub fn counts(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(what, skipped)| (what.as_str(), skipped.count))
    }

    /// Returns the objects that lose an item of the kind `what`, such as `policy "web"`. A token is named by its
    /// accessor, never by its secret. Kinds that belong to no imported object, such as config entries, have no names.
    pub fn objects(&self, what: &str) -> impl Iterator<Item = &str> + use<'_> {
        self.0.get(what).into_iter().flat_map(|skipped| &skipped.objects).map(String::as_str)
    }

    fn count(&mut self, what: &str) {
        self.0.entry(what.to_owned()).or_default().count += 1;
    }

    /// Counts an item, and records the object that loses it.
    fn name(&mut self, what: &str, object: String) {
        let skipped = self.0.entry(what.to_owned()).or_default();
        skipped.count += 1;
        skipped.objects.insert(object);
    }
}

impl fmt::Display for LeftOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |(what, Skipped { count, objects }): (&String, &Skipped)| {
            let mut shown: Vec<_> = objects.iter().take(MAX_SHOWN_OBJECTS).map(String::as_str).collect();
            if objects.len() > shown.len() {
                shown.push("and more");
            }
            if shown.is_empty() {
                format!("{what} ({count})")
            } else {
                format!("{what} ({count}: {})", shown.join("; "))
            }
        };
        f.write_str(&self.0.iter().map(describe).collect::<Vec<_>>().join(", "))
    }
}

/// Names a token in a report, by its accessor and its description.
fn token_name(accessor: Uuid, description: &str) -> String {
    let description: String = description.chars().take(64).collect();
    if description.is_empty() { format!("token {accessor}") } else { format!("token {accessor} {description:?}") }
}

/// Returns whether an archive is in Consul's format. A result of `false` does not imply a Lictor archive: the input may be corrupt.
#[must_use]
pub fn is_one(archive: impl Read) -> bool {
    let mut head = Vec::new();
    // The first chunk is enough, so the callback aborts the read.
    let _ = super::read(archive, u64::MAX, |chunk| {
        head.extend_from_slice(&chunk[..chunk.len().min(BEGINNING.len())]);
        Err("enough".to_owned())
    });
    head == BEGINNING
}

/// Converts a Consul archive to a Lictor archive. Returns the new archive as an unnamed temporary file in `directory`.
/// The whole state is held in memory during the conversion.
///
/// # Errors
/// Fails if the archive is corrupt or too large, if its records do not form a valid cluster state, or on an I/O error.
pub fn convert(archive: impl Read, limit: u64, directory: &Path) -> Result<(File, LeftOut), Error> {
    let (meta, store, left_out) = load(archive, limit, directory)?;
    let position = Position { index: store.index(), term: Term(meta.term) };
    let described = SnapshotMeta { position, configuration: Configuration::default(), configuration_index: Index(0) };
    let image = snapshot::image(&described, store, CHUNK_BYTES);
    let mut file = tempfile::tempfile_in(directory).map_err(Error::Io)?;
    super::write(&image, &mut file).map_err(Error::Io)?;
    file.rewind().map_err(Error::Io)?;
    Ok((file, left_out))
}

/// Verifies a Consul archive. Returns its metadata and the items that a conversion would leave out.
///
/// # Errors
/// Fails in the same cases as [`convert`].
pub fn verify(archive: impl Read, limit: u64, directory: &Path) -> Result<(Meta, LeftOut), Error> {
    load(archive, limit, directory).map(|(meta, _, left_out)| (meta, left_out))
}

/// Reads a Consul archive into a store. Uses a temporary file in `directory`.
///
/// # Errors
/// Fails in the same cases as [`convert`].
pub fn load(
    mut archive: impl Read,
    limit: u64,
    directory: &Path,
) -> Result<(Meta, lictor_core::store::Store, LeftOut), Error> {
    let (meta, contents, left_out) = read_contents(&mut archive, limit, directory)?;
    let store = contents.into_store().map_err(|error| Error::State(error.to_string()))?;
    Ok((meta, store, left_out))
}

/// Takes a trait object, so that the decoders of all records are compiled once instead of in each calling crate.
fn read_contents(
    archive: &mut dyn Read,
    limit: u64,
    directory: &Path,
) -> Result<(Meta, lictor_core::store::Contents, LeftOut), Error> {
    // The checksums come last in an archive. Buffer the state in a file, so that only verified records are parsed.
    let mut file = tempfile::tempfile_in(directory).map_err(Error::Io)?;
    let meta = super::read(archive, limit, |chunk| file.write_all(chunk).map_err(|error| error.to_string()))?;
    file.rewind().map_err(Error::Io)?;
    let (contents, left_out) = read::contents(BufReader::new(file))?;
    Ok((meta, contents, left_out))
}

#[cfg(test)]
mod tests;
