//! Judges the driver's reports about a server's files, and suspends the server while a restart would not find its state.
//!
//! | finding | response |
//! |---|---|
//! | a segment, a snapshot or an essential state file is lost | The server [writes its state again](super::rewrite). |
//! | the directory, its lock or its node ID is lost | The server writes nothing, because the operator may be replacing it. |
//!
//! In both cases, the server resumes only after a later report shows a complete directory.

use std::collections::{BTreeMap, BTreeSet};

use super::Storage;
use super::rewrite::Rewrite;
use super::snapshots::change;
use crate::agent::context::Context;
use crate::agent::file_tasks::SnapshotTask;
use crate::disk::file::{Directory, Disowned, FileCheck, FileName, FileOp, FileReport, Found, Integrity, Stamp};
use crate::disk::wal;
use crate::io::{FilesEvent, Notice};
use crate::state::snapshot;
use crate::time::{Duration, Instant};

/// How long no further file must be lost before a rewrite begins. A command that empties the directory may not have
/// reached the lock yet.
const SETTLE: Duration = Duration::from_millis(200);

/// How long a completed rewrite is reported as a warning.
const WARN_FOR: Duration = Duration::from_secs(600);

/// The step that the response to a loss has reached.
#[derive(Debug, Default)]
pub(super) enum Phase {
    #[default]
    Intact,
    /// The first report after this time begins a rewrite, or ends the suspension if nothing is lost.
    Waiting(Instant),
    Rewriting(Box<Rewrite>),
    Disowned,
}

/// What a server knows about the loss of its files.
#[derive(Debug, Default)]
pub(super) struct Watch {
    pub(super) phase: Phase,
    /// The number of attempts to rewrite files that have ended. A check from an earlier round is outdated.
    pub(super) round: u64,
    /// Whether a segment or a snapshot was lost, and no new log has been written since.
    pub(super) is_log_lost: bool,
    /// Whether the last attempt found the disk full.
    pub(super) lacks_space: bool,
    /// The lost files that have been reported to the operator, and not written again.
    pub(super) known: BTreeSet<FileName>,
    /// The intact files of the previous log. They are removed once the new log has passed a check.
    pub(super) obsolete: BTreeSet<FileName>,
    /// The last seen size of each segment. A segment never shrinks.
    sizes: BTreeMap<FileName, u64>,
    suspended_at: Instant,
    resumed_at: Option<Instant>,
}

/// The result of a check, as the basis of a rewrite.
#[derive(Debug)]
pub(in crate::agent) struct Findings {
    /// The files that are lost, each with whether its name exists.
    pub(super) lost: BTreeMap<FileName, bool>,
    /// The segments and snapshots that are as the server wrote them.
    pub(super) intact: BTreeSet<FileName>,
    /// The names of all files in `raft/`.
    pub(super) listing: Vec<FileName>,
}

impl Storage {
    /// Returns whether a restart would find this server's state.
    pub(in crate::agent) const fn integrity(&self) -> Integrity {
        match self.watch.phase {
            Phase::Intact => Integrity::Intact,
            Phase::Disowned => Integrity::Disowned,
            _ if self.watch.lacks_space => Integrity::NoSpace,
            _ => Integrity::Rewriting,
        }
    }

    /// Returns whether this server must not rely on its files.
    pub(in crate::agent) const fn is_suspended(&self) -> bool {
        !matches!(self.watch.phase, Phase::Intact)
    }

    /// Returns whether a suspension has ended recently.
    pub(in crate::agent) fn was_suspended(&self, now: Instant) -> bool {
        self.watch.resumed_at.is_some_and(|at| now.since(at) < WARN_FOR)
    }

    /// Returns a request to examine all files that must exist now.
    pub(in crate::agent) fn file_check(&self, cx: &Context) -> FileCheck {
        let mut files: Vec<FileName> = cx.essential.settled().map(|(name, _)| name.to_owned()).collect();
        let written_segment = self.writer.written_segment();
        // A founder's first snapshot precedes its log, and no promise depends on that snapshot alone.
        if self.writer.has_written() {
            files.extend(self.writer.existing_segments().map(wal::segment_name));
            files.extend(self.snapshots.files().iter().map(|(position, _)| snapshot::file_name(*position)));
            files.extend(self.watch.obsolete.iter().cloned());
        }
        FileCheck { stamp: Stamp { round: self.watch.round, written_segment, job: cx.file_tasks.last() }, files }
    }

    /// Handles a report about the files. Returns the findings if a rewrite must begin.
    pub(in crate::agent) fn handle_files(&mut self, cx: &mut Context, report: FileReport) -> Option<Findings> {
        let FileReport { stamp, directory, files, listing } = report;
        if stamp.is_none() {
            // A discarded write leaves a hole in the log, even if the directory returns.
            self.watch.is_log_lost |= files.iter().any(|(name, _)| self.relies_on_segment(name));
        }
        match (directory, &self.watch.phase) {
            (Directory::Disowned(evidence), _) => {
                self.disown(cx, evidence);
                return None;
            }
            (Directory::Owned, Phase::Disowned) => {
                cx.refuses_file_tasks = false;
                self.watch.phase = Phase::Waiting(cx.now + SETTLE);
            }
            // A check follows every rewrite.
            (_, Phase::Disowned | Phase::Rewriting(_)) => return None,
            _ => {}
        }
        if stamp.is_some_and(|stamp| stamp.round != self.watch.round) {
            return None;
        }

        let mut findings = self.judge(cx, stamp, files);
        self.note_losses(cx, &findings);

        let is_due = matches!(self.watch.phase, Phase::Waiting(until) if until <= cx.now);
        if !is_due || stamp.is_none() || directory != Directory::Owned {
            return None;
        }
        if findings.lost.is_empty() && !self.watch.is_log_lost {
            self.resume(cx);
            return None;
        }
        findings.listing = listing?;
        // A pending task could remove or rename the files of the rewrite. A log must not be on disk without its ID.
        (!cx.file_tasks.has_snapshot_task() && !self.awaits_identity).then_some(findings)
    }

    /// Sorts the files of a report into lost and intact ones. Skips the files that the server has given up since.
    fn judge(&mut self, cx: &Context, stamp: Option<Stamp>, files: Vec<(FileName, Found)>) -> Findings {
        let mut findings = Findings { lost: BTreeMap::new(), intact: BTreeSet::new(), listing: Vec::new() };
        if stamp.is_some() {
            self.watch.sizes.retain(|known, _| files.iter().any(|(name, _)| name == known));
        }

        for (name, found) in files {
            let is_of_log = self.relies_on_segment(&name) || self.snapshot_size(&name).is_some();
            let is_sound = match &found {
                Found::Present { size, head } => self.is_as_written(stamp, &name, *size, head),
                Found::Missing | Found::Changed | Found::Unknown => false,
            };
            let is_lost = if is_of_log {
                !is_sound && found != Found::Unknown
            } else {
                stamp.is_some_and(|stamp| cx.essential.is_lost(&name, &found, stamp.job))
            };

            if !is_sound {
                self.watch.obsolete.remove(&name);
            }
            if is_lost {
                self.watch.is_log_lost |= is_of_log;
                findings.lost.insert(name, found != Found::Missing);
            } else if is_of_log && is_sound {
                findings.intact.insert(name);
            }
        }
        findings
    }

    /// Returns whether a segment or snapshot has a plausible size and header, and remembers a segment's size.
    fn is_as_written(&mut self, stamp: Option<Stamp>, name: &str, size: u64, head: &[u8]) -> bool {
        if let Some(number) = wal::segment_number(name) {
            let largest = self.watch.sizes.entry(name.to_owned()).or_default();
            *largest = size.max(*largest);
            let is_unwritten = stamp.is_none_or(|stamp| number > stamp.written_segment);
            let may_be_blank = is_unwritten || !self.writer.uses_segment(number);
            return size == *largest && (may_be_blank || wal::is_header_of(number, head));
        }
        // Recovery keeps the older snapshot without reading it.
        let is_newest = snapshot::position_of(name) == self.snapshots.newest();
        let has_header = !is_newest || snapshot::is_beginning(head);
        has_header && self.snapshot_size(name).is_none_or(|written| written == size)
    }

    fn relies_on_segment(&self, name: &str) -> bool {
        self.writer.has_written() && wal::segment_number(name).is_some_and(|number| self.writer.uses_segment(number))
    }

    fn snapshot_size(&self, name: &str) -> Option<u64> {
        let position = snapshot::position_of(name)?;
        self.snapshots.files().iter().find(|(kept, _)| *kept == position).map(|(_, bytes)| *bytes)
    }

    /// Reports the files that were not known to be lost, and suspends the server.
    fn note_losses(&mut self, cx: &mut Context, findings: &Findings) {
        let files: Vec<_> = findings.lost.keys().filter(|name| !self.watch.known.contains(*name)).cloned().collect();
        if files.is_empty() {
            return;
        }
        self.watch.known.extend(files.iter().cloned());
        cx.notify(Notice::Files(FilesEvent::Lost { files }));
        self.suspend(cx, Phase::Waiting(cx.now + SETTLE));
    }

    fn disown(&mut self, cx: &mut Context, evidence: Disowned) {
        if !matches!(self.watch.phase, Phase::Disowned) {
            cx.refuses_file_tasks = true;
            cx.notify(Notice::Files(FilesEvent::Disowned(evidence)));
            self.suspend(cx, Phase::Disowned);
        }
    }

    fn suspend(&mut self, cx: &Context, phase: Phase) {
        if !self.is_suspended() {
            self.watch.suspended_at = cx.now;
            self.held.get_or_insert_default();
            self.snapshots.set_suspended(true);
        }
        self.enter(phase);
    }

    /// Changes the phase, and gives up any rewrite in progress.
    pub(super) fn enter(&mut self, phase: Phase) {
        if let Phase::Rewriting(rewrite) = std::mem::replace(&mut self.watch.phase, phase) {
            self.watch.round += 1;
            if let Some(store) = rewrite.into_store() {
                self.snapshots.retire(store);
            }
        }
    }

    fn resume(&mut self, cx: &mut Context) {
        self.watch.phase = Phase::Intact;
        self.watch.lacks_space = false;
        self.watch.known.clear();
        self.watch.resumed_at = Some(cx.now);
        self.snapshots.set_suspended(false);
        self.hold_writes(cx, self.awaits_identity);

        let obsolete = std::mem::take(&mut self.watch.obsolete);
        change(cx, SnapshotTask::Cleanup, obsolete.into_iter().map(|file| FileOp::Remove { file }).collect());
        cx.notify(Notice::Files(FilesEvent::Complete { after: cx.now.since(self.watch.suspended_at) }));
    }
}
