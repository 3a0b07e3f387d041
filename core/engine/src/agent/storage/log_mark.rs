//! Renews the [mark of the log](LogMark) in the background, soon after each write that became durable, the last one
//! included. What the log lost since the last renewal looks like a crash, so the pause between two is short.
//!
//! The renewal has to cost the log's own syncs nothing. It is a file task, one at a time, and mostly overwrites the few
//! bytes in place: then the file system has no journal to write, which the log would wait for. They lie in one sector,
//! which disks write as a whole.

use bytes::Bytes;

use crate::agent::context::Context;
use crate::disk::file::JobOutcome;
use crate::disk::state_file::{self, FOLDER};
use crate::disk::wal::Extent;
use crate::id::WriteSeq;
use crate::recovery::{LOG_MARK, LogMark, Recovered};
use crate::time::{Duration, Instant};

/// The time between the beginnings of two renewals. A mark is at most 100 ms behind, and its own sync takes some of
/// that.
const PAUSE: Duration = Duration::from_millis(50);

/// The time until the next attempt after the disk had no room.
const NO_ROOM_PAUSE: Duration = Duration::from_secs(1);

/// The mark of the log: the one on the disk, and the one that should be there.
#[derive(Debug)]
pub(super) struct LogMarker {
    wanted: LogMark,
    /// The mark on the disk and its size in bytes; `None` if there is none, or a full disk may have left it incomplete.
    on_disk: Option<(LogMark, usize)>,
    /// The mark that is being written.
    pending: Option<(LogMark, usize)>,
    /// The earliest time of the next renewal.
    next: Instant,
}

impl LogMarker {
    pub(super) fn new(recovered: &Recovered) -> Self {
        let file = recovered.files.get(&format!("{FOLDER}{LOG_MARK}"));
        let on_disk = file.and_then(|bytes| Some((state_file::open(bytes).ok()?, bytes.len())));
        Self { wanted: LogMark::default(), on_disk, pending: None, next: Instant::ZERO }
    }

    /// Renews the mark if that is due. `extent` is how far the log reaches, if that has changed; all of it is durable.
    pub(super) fn poll(&mut self, cx: &mut Context, extent: Option<Extent>, has_peers: bool) {
        self.wanted = LogMark { extent: extent.unwrap_or(self.wanted.extent), has_peers };
        if self.pending.is_some() || !self.is_behind() || cx.now < self.next {
            return;
        }
        let bytes = Bytes::from(state_file::seal(&self.wanted));
        self.pending = Some((self.wanted, bytes.len()));
        self.next = cx.now + PAUSE;
        let fits = self.on_disk.is_some_and(|(_, size)| size == bytes.len());
        cx.write_log_mark(bytes, fits);
    }

    /// Handles the end of a renewal.
    pub(super) fn handle_written(&mut self, now: Instant, outcome: JobOutcome) {
        let written = self.pending.take();
        self.on_disk = written.filter(|_| outcome == JobOutcome::Done);
        if outcome == JobOutcome::NoRoom {
            self.next = now + NO_ROOM_PAUSE;
        }
    }

    /// Returns when to call [`poll`](Self::poll) though nothing else happened.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        (self.pending.is_none() && self.is_behind()).then_some(self.next)
    }

    /// Returns whether the mark on the disk covers a write.
    pub(super) fn covers(&self, seq: WriteSeq) -> bool {
        self.on_disk.map_or(WriteSeq(0), |(mark, _)| mark.extent.seq) >= seq
    }

    /// Returns whether there is a mark of this log on the disk.
    pub(super) fn is_on_disk(&self) -> bool {
        self.on_disk.is_some()
    }

    fn is_behind(&self) -> bool {
        self.wanted.extent.segment > 0 && self.on_disk.is_none_or(|(mark, _)| mark != self.wanted)
    }
}
