//! Deletes the files of a running server, and checks its files as the production driver does.
//!
//! A deleted file keeps its data, as an open file does, but the agent's checks no longer find it. The data is dropped when
//! the agent reports a complete directory, so all other rules then judge the new files. If the process ends before that,
//! the operator puts the deleted files back, and recovery meets an unfinished rewrite.

use std::collections::BTreeSet;

use lictor_core::agent::Agent;
use lictor_core::file::{Directory, Disowned, FileCheck, FileName, FileOp, FileReport, Found, Integrity, Write};
use lictor_core::id::WriteSeq;
use lictor_core::io::Input;
use lictor_core::time::{Duration, Instant};
use lictor_core::{snapshot, wal};

use super::host::Host;
use super::{Event, Phase, World};

/// The time from a check's request to its report, and from the report to the next request. The agent's own file tasks can
/// overtake a check meanwhile.
const CHECK_STEP: Duration = Duration::from_millis(100);

/// The files that were deleted under a running agent.
#[derive(Debug, Default)]
pub(crate) struct DeletedFiles {
    /// The deleted files whose data is still on the simulated disk.
    pub(crate) hidden: BTreeSet<FileName>,
    /// All files that were deleted since the agent's start.
    pub(crate) all: BTreeSet<FileName>,
    /// The time at which a directory that was moved away returns.
    moved_until: Instant,
    is_checking: bool,
    request: Option<FileCheck>,
}

impl World {
    /// Deletes files of a running server.
    pub(crate) fn delete_files(&mut self, host: usize, files: &[FileName]) {
        let deleted = &mut self.hosts[host].deleted;
        deleted.hidden.extend(files.iter().cloned());
        deleted.all.extend(files.iter().cloned());
        self.begin_file_checks(host);
    }

    /// Moves the data directory of a running server away for some time.
    pub(crate) fn move_directory(&mut self, host: usize, time: Duration) {
        self.hosts[host].deleted.moved_until = self.now + time;
        self.begin_file_checks(host);
    }

    /// Starts the periodic checks. They run only after such a fault, because they would slow down all other runs.
    fn begin_file_checks(&mut self, host: usize) {
        let generation = self.hosts[host].generation;
        if !std::mem::replace(&mut self.hosts[host].deleted.is_checking, true) {
            self.after(CHECK_STEP, Event::FileCheck { host, generation });
        }
    }

    pub(super) fn on_file_check(&mut self, host: usize, generation: u64) {
        let has_faults = self.phase == Phase::Faults;
        let target = &mut self.hosts[host];
        let Some(agent) = target.agent.as_ref().filter(|_| target.generation == generation) else { return };

        if let Some(check) = target.deleted.request.take() {
            let is_moved = has_faults && self.now < target.deleted.moved_until;
            let report = target.examine(check, is_moved);
            self.feed(host, Input::Files(Box::new(report)));
        } else if !target.inbox.iter().any(|input| matches!(input, Input::Files(_))) {
            let check = agent.file_check();
            let misses_file =
                check.iter().flat_map(|check| &check.files).any(|file| target.deleted.hidden.contains(file));
            if !has_faults && !misses_file && agent.integrity() == Integrity::Intact {
                return;
            }
            target.deleted.request = check;
        }
        self.after(CHECK_STEP, Event::FileCheck { host, generation });
    }
}

impl Host {
    /// Returns what the agent knows about the loss of its files.
    pub(super) fn integrity(&self) -> Integrity {
        self.agent.as_ref().map_or_default(Agent::integrity)
    }

    fn examine(&mut self, check: FileCheck, is_moved: bool) -> FileReport {
        let mut files = Vec::new();
        for name in check.files {
            let content = self.disk.contents(&name).filter(|_| !is_moved && !self.deleted.hidden.contains(&name));
            let found = content.map_or(Found::Missing, |bytes| Found::Present {
                size: bytes.len() as u64,
                head: bytes.slice(..bytes.len().min(Found::HEAD_BYTES)),
            });
            files.push((name, found));
        }

        let mut listing = self.disk.list();
        listing.retain(|name| name.starts_with(wal::DIRECTORY) && !self.deleted.hidden.contains(name));
        let directory = if is_moved { Directory::Disowned(Disowned::Gone) } else { Directory::Owned };
        FileReport { stamp: Some(check.stamp), directory, files, listing: Some(listing) }
    }

    /// Records a file task that replaces deleted files, or that starts a new log.
    pub(super) fn note_rewrite(&mut self, ops: &[FileOp]) {
        if self.deleted.all.is_empty() {
            return;
        }
        for op in ops {
            if let FileOp::Remove { file: name } | FileOp::Rename { to: name, .. } = op {
                self.deleted.hidden.remove(name);
            }
        }

        let [.., FileOp::Write { file, bytes, .. }, FileOp::Rename { to, .. }] = ops else { return };
        if file == wal::UNFINISHED {
            let seq = bytes[20..28].try_into().expect("a segment header has the number of its first write");
            let ops = vec![FileOp::Write { file: to.clone(), offset: 0, bytes: bytes.clone() }];
            self.record_write(&Write { seq: WriteSeq(u64::from_le_bytes(seq)), ops });
            // Like a leader's snapshot, the base of the new log cannot be rebuilt from older files.
            let snapshots = self.disk.list().into_iter().filter(|name| snapshot::position_of(name).is_some());
            self.received_snapshots.extend(snapshots);
        }
    }

    /// Drops the data of the deleted files that the agent has replaced. The agent has yet to notice the other ones.
    pub(super) fn drop_deleted_files(&mut self) {
        let Some(check) = self.agent.as_ref().and_then(Agent::file_check) else { return };
        let first_segment = check.files.iter().filter_map(|name| wal::segment_number(name)).min();
        let is_replaced = |name: &FileName| match wal::segment_number(name) {
            Some(number) => Some(number) < first_segment,
            None => snapshot::position_of(name).is_some() && !check.files.contains(name),
        };
        for name in self.deleted.hidden.extract_if(.., is_replaced) {
            self.disk.delete(&name);
        }
    }
}
