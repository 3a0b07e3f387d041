//! A model of a server's log and of its writes. Sizes and memberships are computed from the entries on every use.

use lictor_core::id::{Index, PeerId, Term, WriteSeq};
use lictor_core::raft::{Configuration, Entry, HardState, Payload, Position, SnapshotMeta};

/// Returns the size of an entry for the purpose of all byte limits.
pub(super) fn size(entry: &Entry) -> usize {
    32 + match &entry.payload {
        Payload::Noop => 0,
        Payload::Configuration(members) => 48 * members.servers.len(),
        Payload::Command(command) => command.len(),
    }
}

/// Returns the voters of a membership.
pub(super) fn voters(members: &Configuration) -> Vec<PeerId> {
    members.servers.iter().filter(|(_, server)| server.voter).map(|(id, _)| *id).collect()
}

/// The entries in memory.
#[derive(Debug)]
pub(super) struct Log {
    /// The position before the first entry, and the membership at that position.
    pub(super) base: SnapshotMeta,
    pub(super) entries: Vec<Entry>,
    pub(super) commit: Index,
    pub(super) applied: Index,
}

impl Log {
    pub(super) fn last(&self) -> Position {
        self.entries.last().map_or(self.base.position, |entry| Position { index: entry.index, term: entry.term })
    }

    /// Returns the entries after `index`.
    pub(super) fn after(&self, index: Index) -> &[Entry] {
        &self.entries[self.entries.partition_point(|entry| entry.index <= index)..]
    }

    pub(super) fn bytes_after(&self, index: Index) -> usize {
        self.after(index).iter().map(size).sum()
    }

    /// Returns the positions of all entries, newest first, followed by the position just before the first entry.
    fn positions(&self) -> impl Iterator<Item = Position> {
        let entries = self.entries.iter().rev().map(|entry| Position { index: entry.index, term: entry.term });
        entries.chain([self.base.position])
    }

    pub(super) fn term(&self, index: Index) -> Option<Term> {
        self.positions().find(|position| position.index == index).map(|position| position.term)
    }

    /// Returns the last log position with `index <= other.index` and `term <= other.term`.
    pub(super) fn hint(&self, other: Position) -> Position {
        self.positions().find(|at| at.index <= other.index && at.term <= other.term).unwrap_or(self.base.position)
    }

    /// Returns all memberships with the indexes of their entries, newest first.
    pub(super) fn memberships(&self) -> impl Iterator<Item = (Index, &Configuration)> {
        let logged = self.entries.iter().rev().filter_map(|entry| match &entry.payload {
            Payload::Configuration(members) => Some((entry.index, members)),
            _ => None,
        });
        logged.chain([(self.base.configuration_index, &self.base.configuration)])
    }

    /// Returns the membership that is active at `index`, and the index of its entry.
    pub(super) fn members_at(&self, index: Index) -> (Index, &Configuration) {
        self.memberships().find(|(at, _)| *at <= index).expect("the base has a membership")
    }

    /// Returns the metadata of a snapshot at `index`.
    pub(super) fn meta(&self, index: Index) -> SnapshotMeta {
        let (configuration_index, members) = self.members_at(index);
        let position = Position { index, term: self.term(index).expect("the log has the snapshot's last entry") };
        SnapshotMeta { position, configuration: members.clone(), configuration_index }
    }

    /// Drops the entries up to `index`.
    pub(super) fn compact(&mut self, index: Index) {
        if index > self.base.position.index {
            self.base = self.meta(index);
            self.entries.retain(|entry| entry.index > index);
        }
    }
}

/// The state that a server's disk has once a given write completes. This type describes both pending writes and the
/// current durable state.
#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    pub(super) seq: WriteSeq,
    pub(super) hard_state: HardState,
    /// The index up to which the log on disk, as of this write, matches the log in memory.
    pub(super) covers: Index,
}

/// A server's disk writes, oldest first. The first element is the last durable write. The later writes are still in
/// progress.
#[derive(Debug)]
pub(super) struct Writes(pub(super) Vec<Write>);

impl Writes {
    pub(super) fn durable(&self) -> Write {
        self.0[0]
    }

    pub(super) fn latest(&self) -> Write {
        self.0[self.0.len() - 1]
    }

    /// Records that the log in memory has changed after `index`.
    pub(super) fn invalidate_after(&mut self, index: Index) {
        for write in &mut self.0 {
            write.covers = write.covers.min(index);
        }
    }

    /// Records that a durable snapshot reaches `index`.
    pub(super) fn cover(&mut self, index: Index) {
        for write in &mut self.0 {
            write.covers = write.covers.max(index);
        }
    }
}
