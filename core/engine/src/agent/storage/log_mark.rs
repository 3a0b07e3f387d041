//! Updates the [log mark](LogMark) in the background. An update follows shortly after each log write becomes durable,
//! even if no further write arrives. Updates are frequent, because recovery can detect lost entries only up to the last
//! update. The loss of later entries looks like an ordinary crash.
//!
//! An update must not slow down the syncs of the log itself. Updates run as file tasks, one at a time, and usually
//! overwrite a few bytes in place. Overwriting does not touch the file system's journal, so the log does not have to
//! wait for a journal write. The bytes fit in one sector, and disks write a sector atomically.

use bytes::Bytes;

use crate::agent::context::Context;
use crate::disk::file::JobOutcome;
use crate::disk::state_file::{self, FOLDER};
use crate::disk::wal::Extent;
use crate::id::WriteSeq;
use crate::recovery::{LOG_MARK, LogMark, Recovered};
use crate::time::{Duration, Instant};

/// The minimum interval between two writes of the log mark, measured from start to start. The mark must stay within 100
/// ms of the log, so the interval leaves time for the sync.
const PAUSE: Duration = Duration::from_millis(50);

/// The delay before retrying an update that failed because the disk was full.
const DISK_FULL_PAUSE: Duration = Duration::from_secs(1);

/// The writer of the log mark, a separate file that records where the log ends. It updates the file as the log grows.
#[derive(Debug)]
pub(super) struct LogMarker {
    wanted: LogMark,
    /// The mark on disk and its size in bytes. It is `None` if there is no mark. It is also `None` after a write has
    /// failed on a full disk, because the mark may then be incomplete.
    on_disk: Option<(LogMark, usize)>,
    /// The mark that is being written.
    pending: Option<(LogMark, usize)>,
    /// The earliest time of the next update.
    next: Instant,
}

impl LogMarker {
    pub(super) fn new(recovered: &Recovered) -> Self {
        let file = recovered.files.get(&format!("{FOLDER}{LOG_MARK}"));
        let on_disk = file.and_then(|bytes| Some((state_file::open(bytes).ok()?, bytes.len())));
        Self { wanted: LogMark::default(), on_disk, pending: None, next: Instant::ZERO }
    }

    /// Starts rewriting the log mark if an update is due. The mark is a state file that records how far the log
    /// reaches. `extent` is the new durable end of the log, or `None` if the end has not moved.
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

    /// Handles the result of an update.
    pub(super) fn handle_written(&mut self, now: Instant, outcome: JobOutcome) {
        let written = self.pending.take();
        self.on_disk = written.filter(|_| outcome == JobOutcome::Done);
        if outcome == JobOutcome::NoRoom {
            self.next = now + DISK_FULL_PAUSE;
        }
    }

    /// Returns when [`poll`](Self::poll) must be called next, even if there is no other input.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        (self.pending.is_none() && self.is_behind()).then_some(self.next)
    }

    /// Returns whether the log mark on disk shows that the log has reached the write `seq`.
    pub(super) fn covers(&self, seq: WriteSeq) -> bool {
        self.on_disk.map_or(WriteSeq(0), |(mark, _)| mark.extent.seq) >= seq
    }

    /// Returns whether a valid log mark is on disk. The mark is a separate record of how far this log has reached.
    pub(super) fn is_on_disk(&self) -> bool {
        self.on_disk.is_some()
    }

    fn is_behind(&self) -> bool {
        self.wanted.extent.segment > 0 && self.on_disk.is_none_or(|(mark, _)| mark != self.wanted)
    }
}
