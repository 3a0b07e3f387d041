//! The resources whose lack makes an agent refuse some writes, although the servers can commit.

use super::condition::{Condition, Kind, Level};

/// The cause of a [`Kind::WritesRefused`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Shortage {
    /// The leader's disk has no space or no inode for the log.
    LogSpace,
    /// The agent's disk has no space or no inode for a state file.
    FileSpace,
    /// The leader has no memory for further uncommitted writes.
    Memory,
    /// A write would exceed the storage quota.
    Quota,
}

impl Shortage {
    const ALL: [Self; 4] = [Self::LogSpace, Self::FileSpace, Self::Memory, Self::Quota];

    const fn detail(self) -> &'static str {
        match self {
            Self::LogSpace => "l",
            Self::FileSpace => "f",
            Self::Memory => "m",
            Self::Quota => "q",
        }
    }

    pub(crate) fn condition(self) -> Condition {
        let level = Level::failing_if(self == Self::LogSpace);
        Condition { level, kind: Kind::WritesRefused, detail: self.detail().to_owned() }
    }

    /// Describes the refusals of the agents `who`. The `detail` is empty if the gossip tags had no space for it.
    pub(super) fn describe(detail: &str, who: &str) -> String {
        match Self::ALL.into_iter().find(|shortage| shortage.detail() == detail) {
            Some(Self::LogSpace) => {
                format!(
                    "The disk of {who} has no room for the log, so large writes are refused. Free space or inodes there."
                )
            }
            Some(Self::FileSpace) => format!(
                "The disk of {who} has no room for registrations, check results or tokens. Free space or inodes there."
            ),
            Some(Self::Memory) => format!(
                "Writes arrive faster than {who} can commit them within its memory, so some are refused. Write less, or \
                 give the servers more memory or faster disks."
            ),
            Some(Self::Quota) => format!(
                "Writes that would exceed the storage quota are refused by {who}. Run `lictor operator storage`."
            ),
            None => format!("Some writes are refused by {who}. Check its disk and its memory."),
        }
    }
}
