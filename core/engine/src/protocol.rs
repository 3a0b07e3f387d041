//! The versions of what agents say to each other and write into their log.
//!
//! | version | brings |
//! |---|---|
//! | 7 | the base, that of release 89cece7: every agent of a cluster knows it |
//! | 8 | the version in force as an entry of the log; prepared queries that choose by metadata and ignore checks |
//! | 9 | policies, roles, and tokens with accessors and expiry; refusals that name what is missing; types of checks, lists of checks in sessions, registrations that keep or rename their node |
//! | 10 | incremental replication of tokens, policies and roles, and the cause of its failure; a transaction that deletes a node by its ID ends the node's sessions; conditional restores, and lock delays for the locks that a restore removes; followers report full disks, and errors and server health name the cause |
//!
//! A message is written in the oldest version that has a place for its content, and its layout (`layout/`) says which that is. A command
//! of the log may only need what is *in force*: see [`Store::protocol`](crate::store::Store::protocol).

use std::fmt;

use serde::{Deserialize, Serialize};

/// The tag with the build of an agent, such as `0.1.0 (89cece7)`.
pub const BUILD_TAG: &str = "lictor";

/// The tag with the newest version of the protocol that an agent knows. One without it knows the base.
pub const PROTOCOL_TAG: &str = "lictor_protocol";

/// The tag with the version of gossip that it speaks.
pub const GOSSIP_TAG: &str = "lictor_gossip";

/// A version of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Protocol(pub u16);

impl Protocol {
    /// The base, which every agent knows.
    pub const V7: Self = Self(7);
    /// The version in force becomes an entry of the log.
    pub const V8: Self = Self(8);
    /// Access control has policies and roles. A restoration takes place once, however often its steps come.
    pub const V9: Self = Self(9);
    /// Tokens, policies and roles are replicated incrementally.
    pub const V10: Self = Self(10);
    /// The newest version that this build knows.
    pub const NEWEST: Self = Self::V10;

    /// Returns the version of a file's format while this version of the protocol is in force. `base` is the one of the base: as long as that is
    /// in force, the release before this one reads all files.
    #[must_use]
    pub(crate) fn of_files(self, base: u32) -> u32 {
        if self == Self::default() { base } else { self.0.into() }
    }

    /// Returns the version of the protocol that a file's format belongs to; `None` if it is not known.
    #[must_use]
    pub(crate) fn from_files(version: u32, base: u32) -> Option<Self> {
        let known = [Self::V7, Self::V8, Self::V9, Self::V10];
        known.into_iter().find(|protocol| protocol.of_files(base) == version)
    }
}

/// The base.
impl Default for Protocol {
    fn default() -> Self {
        Self::V7
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
