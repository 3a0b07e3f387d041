//! Archives that Consul saves (`consul snapshot save`, from release 0.7 on).
//!
//! They have the files of Lictor's, but another `state.bin`: a header, then records of one type byte and one MessagePack
//! value each. [`convert`] makes an archive of Lictor out of one, so that a cluster moves in by one command, and
//! [`write()`] does the opposite. Lictor does not have everything that Consul has: [`LeftOut`] counts what stays behind.
//!
//! | file | subject |
//! |---|---|
//! | `records.rs` | the records, as Consul names their fields |
//! | `lenient.rs` | texts that are any bytes |
//! | `read.rs` | from records to the contents of a store |
//! | `tokens.rs` | tokens, policies and roles, in both directions |
//! | `time.rs` | times of day |
//! | `write.rs` | from the contents of a store to records |

mod lenient;
mod read;
mod records;
mod time;
mod tokens;
mod write;

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{BufReader, Read, Seek as _, Write as _};
use std::path::Path;

use lictor_core::id::{Index, Term};
use lictor_core::raft::{Configuration, Position, SnapshotMeta};
use lictor_core::snapshot;

use super::{Error, Meta};
pub use write::{write, write_for};

/// How the state of Consul's archives begins: a map whose first key is `LastIndex`.
const BEGINNING: &[u8] = b"\x81\xa9LastIndex";

/// Size of the pieces of a converted state.
const PIECE_BYTES: usize = 256 << 10;

/// What an archive of Consul has and Lictor does not, by kind, with its number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeftOut(BTreeMap<String, u64>);

impl LeftOut {
    /// Returns whether everything is taken over.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn count(&mut self, what: &str) {
        *self.0.entry(what.to_owned()).or_default() += 1;
    }
}

impl fmt::Display for LeftOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all: Vec<_> = self.0.iter().map(|(what, number)| format!("{what} ({number})")).collect();
        f.write_str(&all.join(", "))
    }
}

/// Returns whether an archive is one of Consul's. A damaged one may be neither.
#[must_use]
pub fn is_one(archive: impl Read) -> bool {
    let mut head = Vec::new();
    // The first piece is enough.
    let _ = super::read(archive, u64::MAX, |piece| {
        head.extend_from_slice(&piece[..piece.len().min(BEGINNING.len())]);
        Err("enough".to_owned())
    });
    head == BEGINNING
}

/// Converts a whole archive of Consul to one of Lictor, in an unnamed file in `directory`. The state is in memory
/// meanwhile.
///
/// # Errors
/// If the archive is damaged or too large, or its records cannot be the state of a cluster.
pub fn convert(archive: impl Read, limit: u64, directory: &Path) -> Result<(File, LeftOut), Error> {
    let (meta, contents, left_out) = read_contents(archive, limit, directory)?;
    let state = |why: String| Error::State(why);
    let store = contents.into_store().map_err(|error| state(error.to_string()))?;
    let position = Position { index: store.index(), term: Term(meta.term) };
    let described = SnapshotMeta { position, configuration: Configuration::default(), configuration_index: Index(0) };
    let image = snapshot::image(&described, store, PIECE_BYTES);
    let mut file = tempfile::tempfile_in(directory).map_err(Error::Io)?;
    super::write(&image, &mut file).map_err(Error::Io)?;
    file.rewind().map_err(Error::Io)?;
    Ok((file, left_out))
}

/// Verifies an archive of Consul, and tells what of it would be left out.
///
/// # Errors
/// As [`convert`].
pub fn verify(archive: impl Read, limit: u64, directory: &Path) -> Result<(Meta, LeftOut), Error> {
    let (meta, contents, left_out) = read_contents(archive, limit, directory)?;
    contents.into_store().map_err(|error| Error::State(error.to_string()))?;
    Ok((meta, left_out))
}

fn read_contents(
    archive: impl Read,
    limit: u64,
    directory: &Path,
) -> Result<(Meta, lictor_core::store::Contents, LeftOut), Error> {
    // The checksums come last, so that the records are read only once they are verified.
    let mut file = tempfile::tempfile_in(directory).map_err(Error::Io)?;
    let meta = super::read(archive, limit, |piece| file.write_all(piece).map_err(|error| error.to_string()))?;
    file.rewind().map_err(Error::Io)?;
    let (contents, left_out) = read::contents(BufReader::new(file))?;
    Ok((meta, contents, left_out))
}

#[cfg(test)]
mod tests;
