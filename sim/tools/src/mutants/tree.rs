//! Manages the copy of the workspace in which bugs are planted. Only changed files are written, so that cargo rebuilds
//! as little as possible.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::merge::Files;
use super::patch::Mutant;

/// The path prefixes of the source files. The simulator and the tests of the core crates need these files.
const SOURCES: [&str; 7] = ["core/", "http/types/", "http/api/", "http/client/", "sim/", "Cargo.", ".cargo/"];

/// The path prefixes within `SOURCES` that do not affect the results.
const EXCLUDED: [&str; 2] = ["sim/mutants/", "sim/tools/"];

/// A copy of all files that git tracks, together with their original contents.
#[derive(Debug)]
pub(super) struct Tree {
    path: PathBuf,
    files: BTreeMap<String, Vec<u8>>,
}

impl Tree {
    /// Copies the tracked files under `root`, including uncommitted changes.
    pub(super) fn copy(root: &Path, to: &Path) -> Result<Self, String> {
        let names = git(root, &["ls-files", "-z"])?;
        let names = names.split_terminator('\0').filter(|name| root.join(name).is_file());
        let files = names.map(|name| Ok((name.to_owned(), super::read(&root.join(name))?)));
        let tree = Self { path: to.to_owned(), files: files.collect::<Result<_, String>>()? };
        tree.reset_with(&Files::new())?;
        Ok(tree)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a hash of the source files. The hash excludes the patches that plant bugs, and the mutation testing code
    /// itself.
    pub(super) fn hash(&self) -> u32 {
        let is_among = |name: &str, beginnings: &[&str]| beginnings.iter().any(|beginning| name.starts_with(beginning));
        let sources = self.files.iter().filter(|(name, _)| is_among(name, &SOURCES) && !is_among(name, &EXCLUDED));
        sources.fold(0, |hash, (name, bytes)| {
            let hash = crc32c::crc32c_append(hash, name.as_bytes());
            crc32c::crc32c_append(hash, bytes)
        })
    }

    /// Returns the original content of a file, or an empty string if the file did not exist.
    pub(super) fn text(&self, name: &str) -> String {
        self.files.get(name).map_or_default(|bytes| String::from_utf8_lossy(bytes).into_owned())
    }

    /// Applies a patch in the scratch directory `folder`, and returns the new contents of the patched files.
    pub(super) fn changed_by(&self, mutant: &Mutant, folder: &Path) -> Result<Files, String> {
        let names = || mutant.text.lines().filter_map(|line| line.strip_prefix("+++ b/"));
        for name in names().filter(|name| self.files.contains_key(*name)) {
            write(&folder.join(name), &self.files[name])?;
        }
        git(folder, &["apply", &mutant.path.to_string_lossy()])?;
        let read =
            |name: &str| Ok((name.to_owned(), String::from_utf8_lossy(&super::read(&folder.join(name))?).into_owned()));
        names().map(read).collect()
    }

    /// Resets this copy of the source tree to the original sources with `changes` applied. Files that already have the
    /// right content are not rewritten.
    pub(super) fn reset_with(&self, changes: &Files) -> Result<(), String> {
        std::fs::create_dir_all(&self.path).map_err(|why| format!("cannot create {}: {why}", self.path.display()))?;
        for path in files_below(&self.path).map_err(|why| format!("cannot list {}: {why}", self.path.display()))? {
            let name = path
                .strip_prefix(&self.path)
                .expect("a listed file should be inside the tree")
                .to_string_lossy()
                .into_owned();
            if !self.files.contains_key(&name) && !changes.contains_key(&name) {
                std::fs::remove_file(&path).map_err(|why| format!("cannot remove {}: {why}", path.display()))?;
            }
        }
        let originals = self.files.iter().filter(|(name, _)| !changes.contains_key(*name));
        let originals = originals.map(|(name, bytes)| (name, &**bytes));
        originals.chain(changes.iter().map(|(name, text)| (name, text.as_bytes()))).try_for_each(|(name, bytes)| {
            let path = self.path.join(name);
            if std::fs::read(&path).is_ok_and(|there| there == bytes) { Ok(()) } else { write(&path, bytes) }
        })
    }
}

fn write(path: &Path, bytes: &[u8]) -> Result<(), String> {
    let written = std::fs::create_dir_all(path.parent().expect("a file path should have a parent folder"));
    written.and_then(|()| std::fs::write(path, bytes)).map_err(|why| format!("cannot write {}: {why}", path.display()))
}

fn files_below(folder: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for item in std::fs::read_dir(folder)? {
        let path = item?.path();
        if path.is_dir() { files.extend(files_below(&path)?) } else { files.push(path) }
    }
    Ok(files)
}

/// Runs git in a folder and returns its output.
fn git(folder: &Path, arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new("git");
    command.current_dir(folder).args(arguments);
    if arguments[0] == "apply" {
        // The copy is in an ignored folder of a repository, where `git apply` would silently do nothing.
        command.env("GIT_CEILING_DIRECTORIES", folder.parent().unwrap_or(folder));
    }
    crate::workspace::output(&mut command)
}
