//! The log commands of key history, and their binary encoding.

use std::fmt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::api::history::{Scope, Settings};
use crate::api::kv::Key;
use crate::id::Index;
use crate::peers::layout::{Invalid, Layout, Reader, Writer, enums, structs};
use crate::state::store::{self, expiry, kv, txn};
use crate::time::Duration;

/// The variant tag of [`store::Command::Stamped`] in `store/layout.rs`.
const STAMPED: u32 = 17;

/// A change to key history. Fields that also occur in [`Request`](crate::api::history::Request) are documented there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Command {
    /// Enables history for a prefix, or replaces its settings.
    Enable {
        /// The prefix.
        prefix: Key,
        /// The retention limits of the history.
        settings: Settings,
    },
    /// Disables history for a prefix.
    Disable {
        /// The prefix.
        prefix: Key,
    },
    /// Reverts keys to their state at an earlier index.
    Rollback {
        /// The keys.
        scope: Scope,
        /// The index to revert to.
        to: Index,
        /// The caller's check-and-set index.
        cas: Option<Index>,
        /// The index, as clients see it, at which the leader authorized the rollback. The rollback fails if any of the
        /// selected keys has changed since then. `None` if the caller may write every key in the scope.
        judged_at: Option<Index>,
    },
    /// Discards the earlier versions of keys.
    Purge {
        /// The keys.
        scope: Scope,
        /// Whether the keys are also deleted.
        delete: bool,
        /// The modify index that the key must have, if the scope is a single key.
        cas: Option<Index>,
    },
    /// Discards changes that have exceeded the age limit of their prefix by the wall clock. From protocol 11 on,
    /// leaders propose [`Age`](Self::Age) instead.
    Prune {
        /// The leader's wall-clock time.
        time: Duration,
    },
    /// Advances the expiry clock, and discards changes that have exceeded the age limit of their prefix by that clock.
    #[non_exhaustive]
    Age {
        /// The leader's reading of the expiry clock.
        stamp: expiry::Stamp,
        /// The index, as clients see it, that the leader had applied at the time of the reading.
        applied: Index,
    },
}

/// The time and the author of a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Stamp {
    /// The leader's wall-clock time, if known.
    pub time: Option<Duration>,
    /// The accessor of the caller's token. `None` if access control is disabled or the leader issued the command
    /// itself.
    pub accessor: Option<Uuid>,
}

/// A command together with its time and author, which key history records. The leader wraps a command this way only if
/// the command may change keys and history is enabled for some prefix.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Stamped {
    /// The time and the author.
    pub stamp: Stamp,
    /// The inner command, which is never itself stamped.
    pub command: store::Command,
}

impl store::Command {
    /// Attaches a time and an author to the command, for key history. `accessor` identifies the author's token. A
    /// command that cannot change keys is returned unchanged.
    #[must_use]
    pub fn stamped(self, time: Option<Duration>, accessor: Option<Uuid>) -> Self {
        if !self.may_change_keys() {
            return self;
        }
        Self::Stamped(Box::new(Stamped { stamp: Stamp { time, accessor }, command: self.unstamped() }))
    }

    /// Returns the command without its stamp.
    #[must_use]
    pub fn unstamped(self) -> Self {
        match self {
            Self::Stamped(stamped) => stamped.command,
            command => command,
        }
    }

    /// Returns the inner command if this command is wrapped in a stamp (its time and author). Otherwise returns the
    /// command itself.
    pub(crate) fn as_unstamped(&self) -> &Self {
        match self {
            Self::Stamped(stamped) => &stamped.command,
            command => command,
        }
    }

    /// Returns the puts and deletions that the command states, alone or in a transaction.
    pub(crate) fn key_writes(&self) -> impl Iterator<Item = &kv::Command> {
        let (single, ops) = match self.as_unstamped() {
            Self::Kv(write) => (Some(write), &[][..]),
            Self::Expiry(command) if let expiry::Command::Put { put, .. } = &**command => (Some(put), &[][..]),
            Self::Txn(ops) => (None, &ops[..]),
            _ => (None, &[][..]),
        };
        let in_transaction =
            ops.iter().filter_map(|op| if let txn::Op::Write(write) = op { Some(write) } else { None });
        single.into_iter().chain(in_transaction)
    }

    /// Returns whether the command may change keys, in which case key history must record its effect. Unlisted
    /// commands, including any that are added later, default to `true`.
    pub(super) fn may_change_keys(&self) -> bool {
        match self {
            Self::History(command) => matches!(**command, Command::Rollback { .. } | Command::Purge { .. }),
            // A restore replaces the history together with the keys.
            Self::Restore { .. }
            | Self::ReapTombstones { .. }
            | Self::SetAutopilot { .. }
            | Self::UpdateCoordinates(_)
            | Self::CreateSession(_)
            | Self::BindSessions { .. }
            | Self::EndLockDelays(_)
            | Self::Prepared(_)
            | Self::Acl(_)
            | Self::Enrollment(_)
            | Self::Upgrade { .. } => false,
            _ => true,
        }
    }
}

impl From<Command> for store::Command {
    fn from(command: Command) -> Self {
        Self::History(Box::new(command))
    }
}

/// Formats one line for logs and traces.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Enable { prefix, .. } => write!(f, "enable-history {}", prefix.escape_ascii()),
            Self::Disable { prefix } => write!(f, "disable-history {}", prefix.escape_ascii()),
            Self::Rollback { scope, to, .. } => write!(f, "rollback {scope} to={to}"),
            Self::Purge { scope, delete, .. } => write!(f, "purge-history {scope} delete={delete}"),
            Self::Prune { time } => write!(f, "prune-history time={time:?}"),
            Self::Age { stamp, applied } => write!(f, "age-history clock={:?} applied={applied}", stamp.clock),
        }
    }
}

impl Layout for Stamped {
    fn write(&self, out: &mut Writer) {
        self.stamp.write(out);
        self.command.write(out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        let stamp = Stamp::read(input)?;
        // Reject nested stamps, which would allow unbounded recursion.
        if input.peek_variant()? == STAMPED {
            return Err(Invalid);
        }
        Ok(Self { stamp, command: Layout::read(input)? })
    }
}

structs! {
    Stamp { time, accessor }
}

enums! {
    Command {
        0 Enable { prefix, settings },
        1 Disable { prefix },
        2 Rollback { scope, to, cas, judged_at },
        3 Purge { scope, delete, cas },
        4 Prune { time };
        V11: 5 Age { stamp, applied }
    }
}
