//! Writes a suspended server's state to its data directory again, from memory.
//!
//! Each step is durable before the next one begins:
//!
//! 1. The lost state files. A file that is in the way is renamed first, so that no file is overwritten.
//! 2. A snapshot of the store, unless the log in memory reaches back to an intact snapshot.
//! 3. A segment with the term, the vote and all entries after the snapshot, committed or not. A gap in the numbers
//!    separates it from all other segments, so recovery ignores those.
//!
//! The segment gets its name last. After an earlier crash, recovery sees the remains of the old log and its log mark, and
//! treats them like any other loss. If a step fails, the next check begins another attempt.

use super::Storage;
use super::integrity::{Findings, Phase};
use super::snapshots::change;
use crate::agent::context::{Context, replace};
use crate::agent::file_tasks::{Purpose, SnapshotTask};
use crate::disk::file::{FileName, FileOp, JobOutcome};
use crate::disk::wal;
use crate::id::{Index, JobId};
use crate::io::{FilesEvent, Notice};
use crate::raft::{Entry, Log, Position, SnapshotMeta};
use crate::state::snapshot::{self, Encoder};
use crate::state::store::Store;
use crate::time::Duration;

/// The delay before another attempt after a failed one.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The delay before another attempt if the disk was full.
const DISK_FULL_PAUSE: Duration = Duration::from_secs(1);

/// A server's state in memory.
#[derive(Clone, Copy)]
pub(in crate::agent) struct Memory<'a> {
    /// The position and the members that belong to `store`.
    pub(in crate::agent) meta: &'a SnapshotMeta,
    pub(in crate::agent) store: &'a Store,
    pub(in crate::agent) log: &'a Log,
}

/// An attempt to write the state again. Each field is consumed when its step is submitted.
#[derive(Debug, Default)]
pub(super) struct Rewrite {
    /// The file task that the attempt waits for.
    job: JobId,
    encoder: Option<Encoder>,
    /// The position of the snapshot that the new log continues from, and the size of its file so far.
    base: (Position, u64),
    segment: Option<NewSegment>,
    replaces_log: bool,
}

#[derive(Debug)]
struct NewSegment {
    number: u64,
    entries: Vec<Entry>,
    /// The intact files that the segment makes obsolete.
    supersedes: Vec<FileName>,
}

impl Rewrite {
    /// Returns the clone of the store, if the attempt still has one.
    pub(super) fn into_store(self) -> Option<Store> {
        self.encoder.map(Encoder::into_store)
    }
}

impl Storage {
    /// Begins an attempt to write the lost state again.
    pub(in crate::agent) fn begin_rewrite(&mut self, cx: &mut Context, findings: &Findings, memory: Memory<'_>) {
        let seconds = cx.config.time_of_day(cx.now).map_or(0, |time| time.as_secs());
        let suffix = format!(".replaced-{seconds}-{}", self.watch.round);
        let set_aside = |file: &str| FileOp::Rename { file: file.to_owned(), to: format!("{file}{suffix}") };

        let mut ops = Vec::new();
        for (name, bytes) in cx.essential.settled() {
            let Some(&exists) = findings.lost.get(name) else { continue };
            ops.extend(exists.then(|| set_aside(name)));
            ops.extend(replace(name, bytes.clone()));
        }

        let mut rewrite = Rewrite::default();
        if self.watch.is_log_lost {
            rewrite = self.plan_log(cx, findings, memory);
            // Recovery would prefer any such snapshot to the one that the new log needs.
            let (base, _) = rewrite.base;
            let is_in_the_way = |name: &&FileName| {
                let is_reused = findings.intact.contains(*name) && rewrite.encoder.is_none();
                let is_newer = |position: Position| position >= base || position.index >= base.index;
                snapshot::position_of(name).is_some_and(is_newer) && !is_reused
            };
            ops.extend(findings.listing.iter().filter(is_in_the_way).map(|name| set_aside(name)));
        }
        ops.extend(remove_drafts());

        rewrite.job = submit(cx, ops);
        self.enter(Phase::Rewriting(Box::new(rewrite)));
    }

    fn plan_log(&self, cx: &Context, findings: &Findings, Memory { meta, store, log }: Memory<'_>) -> Rewrite {
        let is_usable = |(position, _): &(Position, u64)| {
            findings.intact.contains(&snapshot::file_name(*position)) && log.has(*position)
        };
        let reused = self.snapshots.files().first().copied().filter(is_usable);
        let needs_snapshot = reused.is_none() && meta.position.index > Index(0);
        let base = reused.unwrap_or((meta.position, 0));

        // The driver may still be preallocating the segment after the current one.
        let numbers = findings.listing.iter().filter_map(|name| wal::segment_number(name));
        let highest = numbers.fold(self.writer.current_segment() + 1, u64::max);
        let base_file = snapshot::file_name(base.0);
        let segment = NewSegment {
            number: highest.saturating_add(2),
            entries: log.from(base.0.index.next()).cloned().collect(),
            supersedes: findings.intact.iter().filter(|name| **name != base_file).cloned().collect(),
        };
        Rewrite {
            job: JobId(0),
            encoder: needs_snapshot.then(|| Encoder::new(meta, store.clone(), cx.config.snapshots.piece_bytes)),
            base,
            segment: Some(segment),
            replaces_log: true,
        }
    }

    /// Handles the result of a step, and submits the next one. `last` is the position of the log's last entry.
    pub(in crate::agent) fn continue_rewrite(
        &mut self,
        cx: &mut Context,
        id: JobId,
        outcome: JobOutcome,
        last: Position,
    ) {
        let Phase::Rewriting(rewrite) = &mut self.watch.phase else { return };
        if rewrite.job != id {
            return;
        }
        if outcome != JobOutcome::Done {
            return self.fail_rewrite(cx, outcome == JobOutcome::NoRoom);
        }

        let (base, size) = rewrite.base;
        if let Some(bytes) = rewrite.encoder.as_mut().and_then(Encoder::next_piece) {
            let file = snapshot::UNFINISHED.to_owned();
            rewrite.base.1 += bytes.len() as u64;
            let create = (size == 0).then(|| FileOp::Remove { file: file.clone() });
            rewrite.job = submit(cx, create.into_iter().chain([FileOp::Write { file, offset: size, bytes }]).collect());
        } else if let Some(encoder) = rewrite.encoder.take() {
            self.snapshots.retire(encoder.into_store());
            let naming = FileOp::Rename { file: snapshot::UNFINISHED.to_owned(), to: snapshot::file_name(base) };
            rewrite.job = submit(cx, vec![naming]);
        } else if let Some(NewSegment { number, entries, supersedes }) = rewrite.segment.take() {
            self.watch.obsolete.extend(supersedes);
            if base.index > Index(0) {
                self.snapshots.restart_from(base, size);
            }
            // Only the founding of a cluster changes the log of a suspended server.
            if entries.last().map_or(base, Entry::position) != last || self.awaits_identity {
                return self.fail_rewrite(cx, false);
            }

            // The segment includes the effect of the held writes.
            self.held = Some(Vec::new());
            let bytes = self.writer.restart(number, base, &entries);
            let file = wal::UNFINISHED.to_owned();
            let ops = vec![
                FileOp::Remove { file: file.clone() },
                FileOp::Write { file: file.clone(), offset: 0, bytes },
                FileOp::Rename { file, to: wal::segment_name(number) },
            ];
            rewrite.job = submit(cx, ops);
        } else {
            if rewrite.replaces_log {
                self.watch.is_log_lost = false;
                self.writer.handle_restarted();
            }
            self.watch.lacks_space = false;
            self.watch.known.clear();
            self.enter(Phase::Waiting(cx.now));
        }
    }

    fn fail_rewrite(&mut self, cx: &mut Context, is_full: bool) {
        if is_full && !self.watch.lacks_space {
            cx.notify(Notice::Files(FilesEvent::NoSpace));
        }
        self.watch.lacks_space = is_full;
        self.enter(Phase::Waiting(cx.now + if is_full { DISK_FULL_PAUSE } else { RETRY_AFTER }));
        change(cx, SnapshotTask::Cleanup, remove_drafts().collect());
    }
}

fn submit(cx: &mut Context, ops: Vec<FileOp>) -> JobId {
    cx.change_files(Purpose::Rewrite, ops);
    cx.file_tasks.last()
}

/// Returns the operations that free the space of unfinished files.
fn remove_drafts() -> impl Iterator<Item = FileOp> {
    [snapshot::UNFINISHED, snapshot::RECEIVED, wal::UNFINISHED]
        .into_iter()
        .map(|file| FileOp::Remove { file: file.to_owned() })
}
