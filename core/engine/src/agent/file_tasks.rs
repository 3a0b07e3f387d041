//! Tracks the file tasks that the driver has not completed yet. A file task changes files other than the raft log.

use std::collections::BTreeMap;

use crate::id::{JobId, Ticket};
use crate::raft::Position;

/// The purpose of a file task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Writes or removes a snapshot.
    Snapshot(SnapshotTask),
    /// Writes or removes a state file.
    State(WhenDurable),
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
    /// Do nothing. Such a write is not retried after a disk-full error.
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

/// The pending file tasks.
#[derive(Debug, Default)]
pub(crate) struct FileTasks {
    pending: BTreeMap<JobId, Purpose>,
    last: JobId,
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

    /// Returns the ID of the most recently started task.
    pub(super) const fn last(&self) -> JobId {
        self.last
    }

    /// Returns the number of pending tasks that write or rename this server's own snapshot.
    pub(super) fn own_snapshot_len(&self) -> usize {
        let is_own = |purpose: &&Purpose| {
            matches!(purpose, Purpose::Snapshot(SnapshotTask::OwnChunk | SnapshotTask::OwnName(_)))
        };
        self.pending.values().filter(is_own).count()
    }
}
