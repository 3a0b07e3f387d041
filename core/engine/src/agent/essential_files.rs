//! Remembers the content of the state files that belong to a server's log, so that the server can check them and write
//! them again.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::disk::file::{FileName, FileOp, Found, JobOutcome};
use crate::disk::state_file::IMPORTED;
use crate::id::JobId;

/// The files, in the order in which they are written again. The log mark is first, because it makes a restart notice
/// the loss of the log.
///
/// Other state files are not listed. A restart does without them, and operators delete some of them on purpose.
const NAMES: [&str; 6] = ["agent/log", "agent/logid", "agent/datacenter", "agent/founding", "agent/promised", IMPORTED];

/// The last known content of a file.
#[derive(Debug)]
struct Content {
    bytes: Bytes,
    /// Whether the file must have exactly these bytes. A failed write may have changed the file.
    is_exact: bool,
    /// The last task that wrote the file.
    job: JobId,
}

/// A change that a file task makes.
#[derive(Debug)]
struct Change {
    job: JobId,
    file: &'static str,
    /// The new content, or `None` for a removal.
    bytes: Option<Bytes>,
}

/// The essential state files on disk, and the pending changes to them.
#[derive(Debug, Default)]
pub(super) struct EssentialFiles {
    on_disk: BTreeMap<&'static str, Content>,
    pending: Vec<Change>,
}

impl EssentialFiles {
    /// Takes the essential files from the state files that were read at startup.
    pub(super) fn new(files: &BTreeMap<FileName, Bytes>) -> Self {
        let content = |name| Some((name, Content { bytes: files.get(name)?.clone(), is_exact: true, job: JobId(0) }));
        Self { on_disk: NAMES.into_iter().filter_map(content).collect(), pending: Vec::new() }
    }

    /// Records the operations of a new file task. A state file is written as a whole, in place or through a draft.
    pub(super) fn begin(&mut self, job: JobId, ops: &[FileOp]) {
        let mut written = None;
        for op in ops {
            let (name, bytes) = match op {
                FileOp::Write { file, bytes, .. } => {
                    written = Some(bytes);
                    (file, written)
                }
                FileOp::Rename { to, .. } => (to, written),
                FileOp::Remove { file } | FileOp::Truncate { file, .. } => (file, None),
            };
            if let Some(file) = NAMES.into_iter().find(|essential| essential == name) {
                self.pending.push(Change { job, file, bytes: bytes.cloned() });
            }
        }
    }

    /// Records the result of a file task.
    pub(super) fn finish(&mut self, job: JobId, outcome: JobOutcome) {
        for Change { file, bytes, .. } in self.pending.extract_if(.., |change| change.job == job) {
            match bytes {
                None => drop(self.on_disk.remove(file)),
                Some(bytes) if outcome == JobOutcome::Done => {
                    self.on_disk.insert(file, Content { bytes, is_exact: true, job });
                }
                Some(_) => {
                    if let Some(content) = self.on_disk.get_mut(file) {
                        content.is_exact = false;
                        content.job = job;
                    }
                }
            }
        }
    }

    /// Returns the name and content of each file that no pending task changes.
    pub(super) fn settled(&self) -> impl Iterator<Item = (&'static str, &Bytes)> {
        NAMES.into_iter().filter_map(|name| Some((name, &self.settled_content(name)?.bytes)))
    }

    /// Returns whether another program has deleted or changed a file. The driver examined the file after the task `since`
    /// was submitted, so a later task may explain the finding.
    pub(super) fn is_lost(&self, name: &str, found: &Found, since: JobId) -> bool {
        let Some(Content { bytes, is_exact, .. }) = self.settled_content(name).filter(|content| content.job <= since)
        else {
            return false;
        };
        match found {
            Found::Present { size, head } => *is_exact && (*size != bytes.len() as u64 || !bytes.starts_with(head)),
            Found::Missing | Found::Changed => true,
            Found::Unknown => false,
        }
    }

    fn settled_content(&self, name: &str) -> Option<&Content> {
        self.on_disk.get(name).filter(|_| self.pending.iter().all(|change| change.file != name))
    }
}
