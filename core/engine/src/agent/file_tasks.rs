//! File tasks: changes of files beside the log that the owner has not completed yet.

use std::collections::BTreeMap;

use crate::id::{JobId, Ticket};
use crate::raft::Position;

/// The purpose of a file task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A snapshot.
    Snapshot(SnapshotTask),
    /// A state file.
    State(WhenDurable),
}

/// The purpose of a snapshot's file task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotTask {
    /// A piece of our own snapshot.
    OwnPiece,
    /// The name of our own snapshot, which is complete with it.
    OwnName(Position),
    /// A piece of a leader's snapshot: all before `next` are durable with it.
    ReceivedPiece { position: Position, next: u32 },
    /// The name of a leader's snapshot, which is complete with it.
    ReceivedName(Position),
    /// The removal of something obsolete.
    Cleanup,
}

/// The consequence of a state file becoming durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WhenDurable {
    /// Nothing. A task that fails on a full disk is not retried.
    Nothing,
    /// This call is answered.
    Answer(Ticket),
    /// The user events up to the clock that was written are delivered.
    DeliverEvents,
    /// A restart rejoins the members of the LAN pool.
    Members,
    /// A restart rejoins the servers of other datacenters.
    WanServers,
    /// The agent has left its pool.
    Left,
    /// The promise with this number is sent to the server that bootstraps a cluster: see `membership/bootstrap.rs`.
    Promise(u64),
    /// The next states of checks may be written.
    CheckStates,
    /// The mark of the log may be renewed.
    LogMark,
    /// Others are shown the ID of our datacenter.
    DatacenterId,
    /// The names of other datacenters stay bound over a restart.
    DatacenterNames,
    /// Requests that changed the gossip keyring up to this revision are answered.
    Keyring { wan: bool, revision: u64 },
}

/// The pending file tasks.
#[derive(Debug, Default)]
pub(crate) struct FileTasks {
    pending: BTreeMap<JobId, Purpose>,
    last: JobId,
}

impl FileTasks {
    /// Gives a change its number.
    pub(crate) fn begin(&mut self, purpose: Purpose) -> JobId {
        self.last = self.last.next();
        self.pending.insert(self.last, purpose);
        self.last
    }

    /// Completes a file task, and returns its purpose.
    pub(crate) fn finish(&mut self, id: JobId) -> Option<Purpose> {
        self.pending.remove(&id)
    }

    /// Returns the number that was given last.
    pub(super) const fn last(&self) -> JobId {
        self.last
    }

    /// Returns how many pieces and names of our own snapshot are on their way to the disk.
    pub(super) fn own_snapshot_len(&self) -> usize {
        let is_own = |purpose: &&Purpose| {
            matches!(purpose, Purpose::Snapshot(SnapshotTask::OwnPiece | SnapshotTask::OwnName(_)))
        };
        self.pending.values().filter(is_own).count()
    }
}
