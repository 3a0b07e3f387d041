//! The ID of a raft log, and the state file that stores it.

use std::collections::BTreeSet;
use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::id::{Index, PeerId, Term};
use crate::raft::Position;

/// The state file that holds a [`LogIdFile`].
pub(crate) const LOG_ID_FILE: &str = "logid";

/// The state file that holds a server's promise to found a log.
pub(crate) const PROMISE_FILE: &str = "founding";

/// The ID of a raft log. Its text form is 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LogId(pub(crate) u64);

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for LogId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        u64::from_str_radix(text, 16).map(Self)
    }
}

/// The ID of the snapshot that a log starts with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotId {
    /// The checksum of the operator's archive.
    pub(crate) checksum: u64,
    /// The index that clients see for the log's first entry.
    pub(crate) index: Index,
}

impl fmt::Display for SnapshotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}", self.checksum, self.index)
    }
}

/// A log's ID and how the log got it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogIdentity {
    pub(crate) id: LogId,
    pub(crate) origin: LogOrigin,
}

/// How a log got its ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LogOrigin {
    /// A leader has proposed the ID for a log that had none. A smaller or a final ID may still replace it.
    Proposed,
    /// All members have accepted a proposed ID.
    Agreed,
    /// The ID was drawn before the first entry was written.
    Founded,
    /// An operator has forced a configuration, which may have dropped committed entries of the log `parent`. The
    /// `survivors` in that configuration continue with their copies of that log. One of those copies ended at `last`.
    Recovered { parent: LogId, survivors: BTreeSet<PeerId>, last: Position },
    /// Like `Founded`, but the log starts with the state of this snapshot.
    Snapshot(SnapshotId),
}

impl LogIdentity {
    /// Returns the identity of the log `parent` after a recovery. Each survivor computes the same ID on its own.
    pub(crate) fn recovered(parent: LogId, survivors: BTreeSet<PeerId>, last: Position) -> Self {
        let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
        hash.update(&parent.0.to_le_bytes());
        survivors.iter().for_each(|id| hash.update(id.0.as_bytes()));
        let id = u64::from_le_bytes(*hash.finish().as_ref().first_chunk().expect("a digest has 32 bytes"));
        Self { id: LogId(id), origin: LogOrigin::Recovered { parent, survivors, last } }
    }

    pub(crate) fn is_final(&self) -> bool {
        self.origin != LogOrigin::Proposed
    }

    pub(crate) const fn parent(&self) -> Option<LogId> {
        match self.origin {
            LogOrigin::Recovered { parent, .. } => Some(parent),
            _ => None,
        }
    }

    /// Returns whether this recovered log contains everything that a server of its parent has committed, given that
    /// server's `term` and `commit` index. The leader that wrote `last` had all entries committed up to its own term.
    pub(crate) fn covers(&self, term: Term, commit: Index) -> bool {
        matches!(self.origin, LogOrigin::Recovered { last, .. } if term <= last.term && commit <= last.index)
    }

    /// Returns whether this log continues the copy of the log `former` that `server` has.
    pub(crate) fn continues(&self, former: LogId, server: PeerId) -> bool {
        matches!(&self.origin, LogOrigin::Recovered { parent, survivors, .. } if *parent == former && survivors.contains(&server))
    }
}

/// The content of `agent/logid`. The file is meaningless while the log is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogIdFile {
    pub(crate) log: Option<LogIdentity>,
    /// Whether the server is on [probation](crate::raft::probation).
    pub(crate) is_on_probation: bool,
    /// The index of the configuration entry that an unfinished recovery overrode. It tells a restart during that recovery
    /// from a new recovery. Releases before 0.7.0 keep it afterwards.
    pub(crate) recovered_at: Option<Index>,
}
