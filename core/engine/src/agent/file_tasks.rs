//! Tracks the file tasks that the driver has not completed yet. A file task changes files other than the raft log.

use std::collections::BTreeMap;

use crate::disk::file::{FileName, FileOp, JobOutcome};
use crate::id::{JobId, Ticket};
use crate::raft::Position;
use crate::time::{Duration, Instant};

/// The delay before a failed change to a state file is repeated.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The purpose of a file task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Writes or removes a snapshot.
    Snapshot(SnapshotTask),
    /// Writes or removes a state file.
    State(WhenDurable),
    /// Writes lost files again.
    Rewrite,
}

/// The purpose of a snapshot's file task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotTask {
    /// Writes a chunk of this server's own snapshot.
    OwnChunk,
    /// Renames this server's own snapshot to its final name, which completes the snapshot.
    OwnName(Position),
    /// Writes a chunk of a leader's snapshot. All chunks before `next` are then durable.
    ReceivedChunk { position: Position, next: u32 },
    /// Renames a leader's snapshot to its final name, which completes the snapshot.
    ReceivedName(Position),
    /// Removes obsolete files.
    Cleanup,
}

/// The action to take once a state file is durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WhenDurable {
    /// Do nothing.
    Nothing,
    /// Answer this call.
    Answer(Ticket),
    /// Answer the calls that wait for the change to services and checks with this number.
    Registration(u64),
    /// Deliver the user events that were waiting for their Lamport time to be saved to disk.
    DeliverEvents,
    /// Record that the LAN member list has been saved. The agent rejoins these members after a restart.
    Members,
    /// Mark the list of WAN servers as saved. After a restart, the agent uses this list to rejoin the WAN pool.
    WanServers,
    /// Finish leaving the gossip pool.
    Left,
    /// Send the bootstrap promise with this number to the proposing server (see `membership/bootstrap.rs`).
    Promise(u64),
    /// Answer the updates that wait for this batch of check states, and allow the next batch. The batch may be unsynced.
    CheckStates,
    /// The log mark has been written, so its next write may start. The log mark is the file that records where the raft
    /// log ends.
    LogMark,
    /// Advertise this datacenter's ID to other agents.
    DatacenterId,
    /// Release the log writes that wait for the log's identity.
    LogId,
    /// Record that the state of the ACL replica has been saved.
    ReplicaLag,
    /// Record that a client agent's cluster has been saved.
    Cluster,
    /// Record that the names and IDs of remote datacenters have been saved.
    DatacenterNames,
    /// Record that the datacenters whose servers must prove their name have been saved.
    ServerNames,
    /// Reply to the keyring requests that were waiting for this write. The write saves all changes up to `revision`.
    Keyring { wan: bool, revision: u64 },
}

impl WhenDurable {
    /// Returns whether [`FileTasks`] repeats a failed write. The owners of the other files do that themselves.
    pub(super) const fn is_retried(&self) -> bool {
        matches!(self, Self::Nothing | Self::Answer(_))
    }
}

/// The latest change to a state file, which is not durable yet.
#[derive(Debug)]
struct Unsaved {
    /// The task that makes the change, or `None` if that task has failed.
    task: Option<JobId>,
    ops: Vec<FileOp>,
}

/// The pending file tasks.
#[derive(Debug, Default)]
pub(crate) struct FileTasks {
    pending: BTreeMap<JobId, Purpose>,
    last: JobId,
    unsaved: BTreeMap<FileName, Unsaved>,
    retry_at: Option<Instant>,
}

impl FileTasks {
    /// Registers a new file task and returns its ID.
    pub(crate) fn begin(&mut self, purpose: Purpose) -> JobId {
        self.last = self.last.next();
        self.pending.insert(self.last, purpose);
        self.last
    }

    /// Completes a file task, and returns its purpose.
    pub(crate) fn finish(&mut self, id: JobId) -> Option<Purpose> {
        self.pending.remove(&id)
    }

    /// Returns whether obsolete snapshots or segments are being removed.
    pub(crate) fn has_cleanup(&self) -> bool {
        self.pending.values().any(|purpose| *purpose == Purpose::Snapshot(SnapshotTask::Cleanup))
    }

    /// Records that the latest task supersedes all earlier changes to `file`. If that task fails, `retry` is repeated.
    pub(super) fn note_change(&mut self, file: FileName, retry: Option<Vec<FileOp>>) {
        match retry {
            Some(ops) => self.unsaved.insert(file, Unsaved { task: Some(self.last), ops }),
            None => self.unsaved.remove(&file),
        };
    }

    /// Schedules the retry of a state file's task, if the task has failed.
    pub(super) fn note_outcome(&mut self, now: Instant, id: JobId, outcome: JobOutcome) {
        if outcome == JobOutcome::Done {
            self.unsaved.retain(|_, unsaved| unsaved.task != Some(id));
        } else if let Some(unsaved) = self.unsaved.values_mut().find(|unsaved| unsaved.task == Some(id)) {
            unsaved.task = None;
            self.retry_at.get_or_insert(now + RETRY_AFTER);
        }
    }

    /// Returns when [`take_failed`](Self::take_failed) should be called.
    pub(super) const fn poll_timeout(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Takes the changes to state files that must be repeated.
    pub(super) fn take_failed(&mut self) -> Vec<(FileName, Vec<FileOp>)> {
        self.retry_at = None;
        let failed = self.unsaved.extract_if(.., |_, unsaved| unsaved.task.is_none());
        failed.map(|(file, unsaved)| (file, unsaved.ops)).collect()
    }

    /// Returns the ID of the most recently started task.
    pub(super) const fn last(&self) -> JobId {
        self.last
    }

    /// Returns whether a pending task changes a snapshot or a segment.
    pub(super) fn has_snapshot_task(&self) -> bool {
        self.pending.values().any(|purpose| !matches!(purpose, Purpose::State(_)))
    }

    /// Returns the number of pending tasks that write or rename this server's own snapshot.
    pub(super) fn own_snapshot_len(&self) -> usize {
        let is_own = |purpose: &&Purpose| {
            matches!(purpose, Purpose::Snapshot(SnapshotTask::OwnChunk | SnapshotTask::OwnName(_)))
        };
        self.pending.values().filter(is_own).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_change_to_a_file_is_repeated() {
        let mut tasks = FileTasks::default();
        let mut change = |file: &str, is_retried: bool| {
            let id = tasks.begin(Purpose::State(WhenDurable::Nothing));
            tasks.note_change(file.to_owned(), is_retried.then(Vec::new));
            id
        };
        let failed = [change("failed", true), change("rewritten", true), change("taken over", true)];
        let done = [change("rewritten", true), change("taken over", false)];
        for id in failed {
            tasks.note_outcome(Instant::ZERO, id, JobOutcome::NoRoom);
        }
        for id in done {
            tasks.note_outcome(Instant::ZERO, id, JobOutcome::Done);
        }

        assert_eq!(tasks.poll_timeout(), Some(Instant::ZERO + RETRY_AFTER));
        assert_eq!(tasks.take_failed(), [("failed".to_owned(), Vec::new())]);
        assert!(tasks.unsaved.is_empty() && tasks.poll_timeout().is_none());
    }
}
