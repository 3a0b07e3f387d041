//! Lists the files of a `ca_path` directory.
//!
//! Links to files are followed. Links to directories are not, so the search can neither loop nor leave `ca_path`.

use std::fs;
use std::path::{Path, PathBuf};

use crate::{Error, pem};

/// The maximum number of nested subdirectories.
pub(super) const MAX_DEPTH: usize = 16;

/// The maximum number of entries in all subdirectories together.
pub(super) const MAX_ENTRIES: usize = 10_000;

/// The maximum size of the files in all subdirectories together.
pub(super) const MAX_BYTES: u64 = 64 << 20;

/// The link with which a Kubernetes volume selects its current content, a sibling whose name also begins with `..`.
const CURRENT_VERSION: &str = "..data";

/// The sorted entries of one directory.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// The regular files, and the links to regular files.
    pub(super) files: Vec<PathBuf>,
    pub(super) directories: Vec<PathBuf>,
    /// The number of entries of any type.
    entries: usize,
}

impl Listing {
    /// Lists the top level of `ca_path`.
    pub(super) fn new(directory: &Path) -> Result<Self, Error> {
        Self::at_most(directory, usize::MAX)
    }

    fn at_most(directory: &Path, limit: usize) -> Result<Self, Error> {
        let unreadable = |source| Error::Read { path: directory.to_owned(), source };
        let current = fs::read_link(directory.join(CURRENT_VERSION)).ok();
        let mut listing = Self::default();
        for entry in fs::read_dir(directory).map_err(unreadable)?.take(limit) {
            let entry = entry.map_err(unreadable)?;
            let (name, path) = (entry.file_name(), entry.path());
            listing.entries += 1;
            // During an update, the volume also holds its previous content, which may include a retired CA.
            let is_outdated = name.as_encoded_bytes().starts_with(b"..")
                && current.as_ref().is_some_and(|current| current.file_name() != Some(&name));
            if path.is_file() {
                listing.files.push(path);
            } else if entry.file_type().is_ok_and(|kind| kind.is_dir()) && !is_outdated {
                listing.directories.push(path);
            }
        }
        listing.files.sort();
        listing.directories.sort();
        Ok(listing)
    }
}

/// The files in the subdirectories of `ca_path`.
#[derive(Debug, Default)]
pub(super) struct Nested {
    pub(super) files: Vec<PathBuf>,
    /// The error of the first subdirectory that could not be listed.
    pub(super) unreadable: Option<Error>,
}

impl Nested {
    /// Lists the subdirectories of `ca_path`, whose top level is `top`. Fails only at a limit.
    pub(super) fn new(ca_path: &Path, top: &Listing) -> Result<Self, Error> {
        let mut nested = Self::default();
        let mut entries = 0;
        let mut level = top.directories.clone();
        for _ in 0..MAX_DEPTH {
            for directory in std::mem::take(&mut level) {
                match Listing::at_most(&directory, MAX_ENTRIES - entries + 1) {
                    Ok(mut listing) => {
                        entries += listing.entries;
                        nested.files.append(&mut listing.files);
                        level.append(&mut listing.directories);
                    }
                    Err(error) => nested.unreadable = nested.unreadable.or(Some(error)),
                }
                if entries > MAX_ENTRIES {
                    return Err(exceeded(ca_path, &format!("have more than {MAX_ENTRIES} entries")));
                }
            }
        }
        if !level.is_empty() {
            return Err(exceeded(ca_path, &format!("are nested more than {MAX_DEPTH} levels deep")));
        }
        Ok(nested)
    }
}

/// Subtracts the size of `file` from `budget`, which starts at [`MAX_BYTES`]. Fails if the budget is too small.
pub(super) fn charge(ca_path: &Path, file: &Path, budget: &mut u64) -> Result<(), Error> {
    let bytes = fs::metadata(file).map_or(0, |metadata| metadata.len());
    let too_large = || exceeded(ca_path, &format!("hold more than {} MiB", MAX_BYTES >> 20));
    *budget = budget.checked_sub(bytes).ok_or_else(too_large)?;
    Ok(())
}

fn exceeded(ca_path: &Path, limit: &str) -> Error {
    pem::content(ca_path, format!("the subdirectories {limit}: use a directory that holds only CA certificates"))
}
