//! The log commands of key history, and their layout.

use std::fmt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::api::history::{Scope, Settings};
use crate::api::kv::Key;
use crate::id::Index;
use crate::peers::layout::{Invalid, Layout, Reader, Writer, enums, structs};
use crate::state::store;
use crate::time::Duration;

/// The number of [`store::Command::Stamped`] in `store/layout.rs`.
const STAMPED: u32 = 17;

/// A change of key history. [`Request`](crate::api::history::Request) documents the fields that the two types share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Command {
    /// Enables history for a prefix, or replaces its settings.
    Enable {
        /// The prefix.
        prefix: Key,
        /// The bounds of the history.
        settings: Settings,
    },
    /// Disables history for a prefix.
    Disable {
        /// The prefix.
        prefix: Key,
    },
    /// Returns keys to their state at an index.
    Rollback {
        /// The keys.
        scope: Scope,
        /// The index to return to.
        to: Index,
        /// The caller's condition.
        cas: Option<Index>,
        /// The visible index at which the leader authorized the effect. A later change in the scope fails the rollback. `None` if
        /// the caller may have any effect on the scope.
        judged_at: Option<Index>,
    },
    /// Discards the earlier versions of keys.
    Purge {
        /// The keys.
        scope: Scope,
        /// Whether the keys are also deleted.
        delete: bool,
        /// The modify index that a single key must have.
        cas: Option<Index>,
    },
    /// Discards changes that have exceeded the age limit of their prefix.
    Prune {
        /// The leader's time of day.
        time: Duration,
    },
}

/// The time and the author of a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Stamp {
    /// The leader's time of day, if the leader knew it.
    pub time: Option<Duration>,
    /// The accessor of the caller's token. `None` without access control, and for the leader's own commands.
    pub accessor: Option<Uuid>,
}

/// A command that may change keys, with its stamp. The leader adds stamps only while some prefix has history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Stamped {
    /// The time and the author.
    pub stamp: Stamp,
    /// The command, which has no stamp of its own.
    pub command: store::Command,
}

impl store::Command {
    /// Returns the command with a stamp, or unchanged if it cannot change keys.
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

    /// Returns a reference to the command without its stamp.
    pub(crate) fn as_unstamped(&self) -> &Self {
        match self {
            Self::Stamped(stamped) => &stamped.command,
            command => command,
        }
    }

    /// Returns whether history must record the effect of the command. A new kind of command is recorded unless it is listed here.
    pub(super) fn may_change_keys(&self) -> bool {
        match self {
            Self::History(command) => matches!(**command, Command::Rollback { .. } | Command::Purge { .. }),
            // A restore replaces the history together with the keys.
            Self::Restore { .. }
            | Self::ReapTombstones { .. }
            | Self::SetAutopilot { .. }
            | Self::UpdateCoordinates(_)
            | Self::CreateSession(_)
            | Self::EndLockDelays(_)
            | Self::Prepared(_)
            | Self::Acl(_)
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
        // Nested stamps would make the depth of the recursion unbounded.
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
        4 Prune { time },
    }
}
