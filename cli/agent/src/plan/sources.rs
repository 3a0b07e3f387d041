//! Detects changes to the files that a configuration was read from, for `auto_reload_config`.
//!
//! The agent polls the metadata of the files. Unlike inotify, polling works on network file systems. Polling also
//! detects a file that is replaced through a symbolic link, as in a Kubernetes volume.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use lictor_runtime::tls::nested_ca_files;

use crate::plan::tls::Tls;
use crate::settings::files::{self, Format};

/// A file's inode, size and change time (seconds and nanoseconds), or `None` if its metadata cannot be read.
type Stamp = Option<(u64, u64, i64, i64)>;

/// The source files of a configuration, with their metadata. The metadata is recorded just before each file is read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sources {
    /// The configuration files and directories on the command line.
    configuration: Vec<PathBuf>,
    format: Option<Format>,
    /// The files that hold the gossip key or a token.
    secrets: Vec<PathBuf>,
    /// The files and directories of certificates and keys.
    certificates: Vec<PathBuf>,
    /// Each `ca_path` whose subdirectories may be read, because it has no `ca_file` beside it.
    ca_trees: Vec<PathBuf>,
    stamps: Vec<(PathBuf, Stamp)>,
}

impl Sources {
    /// Records the state of the configuration files. Call this before reading them, so that no change is missed.
    pub(crate) fn of(configuration: &[PathBuf], format: Option<Format>) -> Self {
        Self { configuration: configuration.to_vec(), format, ..Self::default() }.current()
    }

    /// Adds the files of secrets. Call this before reading them.
    pub(crate) fn with_secrets(self, files: impl Iterator<Item = PathBuf>) -> Self {
        Self { secrets: files.collect(), ..self }.current()
    }

    /// Adds the certificate and key files that the TLS settings refer to.
    pub(crate) fn with_certificates(mut self, tls: &Tls) -> Self {
        let named = [&tls.files, &tls.https_files]
            .map(|set| [set.ca_file.as_ref().or(set.ca_path.as_ref()), set.cert_file.as_ref(), set.key_file.as_ref()]);
        self.certificates = named.into_iter().flatten().flatten().cloned().collect();
        let without_ca_file = [&tls.files, &tls.https_files].into_iter().filter(|set| set.ca_file.is_none());
        self.ca_trees = without_ca_file.filter_map(|set| set.ca_path.clone()).collect();
        self.ca_trees.dedup();
        self.stamps.extend(self.certificate_files().into_iter().map(stamped));
        self
    }

    fn certificate_files(&self) -> Vec<PathBuf> {
        let nested = self.ca_trees.iter().flat_map(|path| nested_ca_files(path));
        self.certificates.iter().flat_map(|path| with_entries(path)).chain(nested).collect()
    }

    /// Rereads the metadata of the watched files, and returns an updated copy of `self`. May block on the file system.
    pub(crate) fn current(&self) -> Self {
        // Watch only the files that the agent reads, because its log or PID file may be in the same directory.
        let listed = |path: &PathBuf| files::list_files(path, self.format, &mut Vec::new()).unwrap_or_default();
        let configuration = self.configuration.iter().flat_map(listed).chain(self.secrets.iter().cloned());
        let certificates = self.certificate_files();
        Self { stamps: configuration.chain(certificates).map(stamped).collect(), ..self.clone() }
    }
}

/// Returns the sorted entries of a directory, or the path itself if it is not a directory.
fn with_entries(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else { return vec![path.to_owned()] };
    let mut entries: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    entries.sort();
    entries
}

fn stamped(path: PathBuf) -> (PathBuf, Stamp) {
    let stamp = fs::metadata(&path).ok().map(|file| (file.ino(), file.len(), file.ctime(), file.ctime_nsec()));
    (path, stamp)
}

/// A detector that polls for changed files and decides when to reload them.
#[derive(Debug)]
pub(crate) struct ChangeDetector {
    /// The state of the files when the agent last tried to load them.
    loaded: Sources,
    /// The state of the files at the last poll.
    polled: Sources,
}

impl ChangeDetector {
    pub(crate) fn new(loaded: Sources) -> Self {
        Self { polled: loaded.clone(), loaded }
    }

    pub(crate) const fn sources(&self) -> &Sources {
        &self.loaded
    }

    /// Records the current state of the files and returns whether to reload. A change must be stable for two polls.
    /// Otherwise the agent could read a half-written file, or a new certificate without its key.
    pub(crate) fn poll(&mut self, current: Sources) -> bool {
        let is_due = current != self.loaded && current == self.polled;
        if is_due {
            self.loaded = current.clone();
        }
        self.polled = current;
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subdirectories_of_ca_path_are_watched_if_they_are_read() {
        let directory = tempfile::tempdir().unwrap();
        let nested = directory.path().join("a/b/ca.pem");
        fs::create_dir_all(nested.parent().unwrap()).unwrap();
        for ca_file in [None, Some(directory.path().join("absent.pem"))] {
            let mut tls = Tls::default();
            tls.https_files.ca_path = Some(directory.path().to_owned());
            tls.https_files.ca_file.clone_from(&ca_file);
            fs::write(&nested, "old").unwrap();
            let sources = Sources::default().with_certificates(&tls);
            assert_eq!(sources.current(), sources);
            fs::write(&nested, "newer").unwrap();
            assert_eq!(sources.current() != sources, ca_file.is_none());
        }
    }

    #[test]
    fn each_stable_change_causes_one_reload() {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str| directory.path().join(name);
        fs::write(file("a.hcl"), "a").unwrap();
        let mut detector = ChangeDetector::new(Sources::of(&[directory.path().to_owned()], None));
        let mut polls = || [(); 3].map(|()| detector.poll(detector.sources().current()));
        fs::write(file("lictor.log"), "a line").unwrap();
        assert_eq!(polls(), [false; 3], "the agent does not read that file");
        fs::write(file("a.hcl"), "ab").unwrap();
        assert_eq!(polls(), [false, true, false]);
        fs::write(file("target"), "b").unwrap();
        std::os::unix::fs::symlink(file("target"), file("b.json")).unwrap();
        assert_eq!(polls(), [false, true, false]);
        fs::write(file("next"), "c").unwrap();
        fs::rename(file("next"), file("target")).unwrap();
        assert_eq!(polls(), [false, true, false], "the target of a link was replaced");
        fs::remove_file(file("a.hcl")).unwrap();
        assert_eq!(polls(), [false, true, false]);
    }
}
