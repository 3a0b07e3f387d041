//! The copy of the workspace in which bugs are planted. Only files that differ are written, so that cargo builds no more than it must.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::merge::Files;
use super::patch::Mutant;

/// Beginnings of the names of files on which the simulator and the tests of the core depend.
const SOURCES: [&str; 6] = ["core/", "http/api/", "http/client/", "sim/", "Cargo.", ".cargo/"];

/// Beginnings of the names of those among them that make no difference.
const OTHERS: [&str; 2] = ["sim/mutants/", "sim/src/mutants/"];

/// A copy of all tracked files, as they were at the beginning.
#[derive(Debug)]
pub(super) struct Tree {
    path: PathBuf,
    files: BTreeMap<String, Vec<u8>>,
}

impl Tree {
    /// Copies the tracked files below `root`, with all changes that are not committed.
    pub(super) fn copy(root: &Path, to: &Path) -> Result<Self, String> {
        let names = git(root, &["ls-files", "-z"])?;
        let names = names.split_terminator('\0').filter(|name| root.join(name).is_file());
        let files = names.map(|name| Ok((name.to_owned(), super::read(&root.join(name))?)));
        let tree = Self { path: to.to_owned(), files: files.collect::<Result<_, String>>()? };
        tree.hold(&Files::new())?;
        Ok(tree)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a hash of the sources without the patches.
    pub(super) fn hash(&self) -> u32 {
        let is_among = |name: &str, beginnings: &[&str]| beginnings.iter().any(|beginning| name.starts_with(beginning));
        let sources = self.files.iter().filter(|(name, _)| is_among(name, &SOURCES) && !is_among(name, &OTHERS));
        sources.fold(0, |hash, (name, bytes)| {
            let hash = crc32c::crc32c_append(hash, name.as_bytes());
            crc32c::crc32c_append(hash, bytes)
        })
    }

    /// Returns a file as it was at the beginning. One that was not there is empty.
    pub(super) fn text(&self, name: &str) -> String {
        self.files.get(name).map(|bytes| String::from_utf8_lossy(bytes).into_owned()).unwrap_or_default()
    }

    /// Applies a patch in a folder of its own. Returns the files that it changes, as it leaves them.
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

    /// Makes the copy what it was at the beginning, but for these changes. What is so already is left alone.
    pub(super) fn hold(&self, changes: &Files) -> Result<(), String> {
        std::fs::create_dir_all(&self.path).map_err(|why| format!("cannot create {}: {why}", self.path.display()))?;
        for path in files_below(&self.path).map_err(|why| format!("cannot list {}: {why}", self.path.display()))? {
            let name = path.strip_prefix(&self.path).expect("it is below").to_string_lossy().into_owned();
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
    let written = std::fs::create_dir_all(path.parent().expect("a file is in a folder"));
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
        // The copy is in an ignored folder of a repository. There, git would apply nothing, and say nothing.
        command.env("GIT_CEILING_DIRECTORIES", folder.parent().unwrap_or(folder));
    }
    crate::workspace::output(&mut command)
}
