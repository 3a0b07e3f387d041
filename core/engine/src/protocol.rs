//! Versions of the protocol, which covers the messages between agents and the commands in the Raft log.
//!
//! A live agent must support [`Protocol::FLOOR`]. The earlier versions remain because stored logs and snapshots use them,
//! and because a message is still encoded in the oldest version that fits.
//!
//! - Version 7 is the base version, that of release 0.1.1.
//! - Version 8 records the active version in a log entry. Prepared queries can filter by metadata and ignore checks.
//! - Version 9 adds:
//!   - policies, roles, and tokens with accessors and expiry
//!   - permission errors that name the missing permission
//!   - check types, and check lists in sessions
//!   - registrations that keep or rename their node
//! - Version 10 makes these changes:
//!   - Tokens, policies and roles are replicated incrementally, and a failed replication reports its cause.
//!   - A transaction that deletes a node by ID invalidates the node's sessions.
//!   - Transactions have the verb `get-or-empty`.
//!   - Restores can be conditional, and lock delays apply to the locks that a restore removes.
//!   - Followers report when their disks are full. Errors and server health reports include this information.
//!   - A forwarded read includes its filter.
//!   - An error states which rate limit was exceeded.
//!   - Datacenters store auth methods, binding rules and their own local tokens.
//!   - Servers report their recent activity, and serve change streams and paged listings.
//!   - Keys can expire.
//!   - Key history can be enabled for a prefix. Log commands then include a timestamp and an author.
//!   - An agent reads replies on the connections that it has opened.
//! - Version 11 adds [packets](crate::io::Packet), which carry the [identity](crate::identity) of the sender's cluster,
//!   and the [attribution](crate::api::audit::Attribution) of audited calls. The leader also shares the fetched keys of
//!   auth methods through the log.
//!   Key history ages on the expiry clock, and a reply reports if a deletion has discarded history.
//!   Forwarded writes have IDs, under which log entries and snapshots record their results. Agents probe their servers
//!   instead of resending calls, and large replies travel in chunks.
//! - Version 12 adds a random ID to the first command of a term. Snapshots and the cursors of change streams record it.
//!   It also enforces the default [quota](crate::api::storage::Quota), and adds the quota's errors.
//! - Version 13 records in the log that a cluster was above the default quota at its upgrade, and adds an error for a
//!   restore that does not fit into memory. A reply can carry a caveat, such as a filter that a server has ignored.
//!   An agent can report the results of its existing checks with its own token.
//!   It can read its own catalog rows in pages. The store records whether the cluster is older than this version.
//!   A leader can ask its followers whether their gossip works.
//! - Version 14 marks an agent's own catalog writes, and adds queries about removed members.
//! - Version 15 binds sessions to their machines, and changes the rules for unchanged keys, key history and the owners of
//!   checks. Agents compare their wall clocks, and can cancel a snapshot download. It adds enrollment: join tokens, the
//!   records of machines, and the certificates of the cluster's CAs. Servers list locks, and explain a token's permissions.
//!
//! A message is encoded in the oldest version that can represent its content, as determined by its layout
//! (`peers/layout/`). A log command may only use features of the cluster's *active* version (see
//! [`Store::protocol`](crate::store::Store::protocol)).

use std::fmt;

use serde::{Deserialize, Serialize};

/// The member tag that holds an agent's build, such as `0.1.0 (89cece7)`.
pub const BUILD_TAG: &str = "lictor";

/// The name of the gossip tag that holds an agent's newest supported protocol version. An agent without this tag
/// supports the base version.
pub const PROTOCOL_TAG: &str = "lictor_protocol";

/// The member tag that holds an agent's gossip protocol version.
pub const GOSSIP_TAG: &str = "lictor_gossip";

/// The sentence that ends each message about an agent below [`Protocol::FLOOR`].
pub(crate) const REMEDY: &str = "Upgrade to Lictor 0.7.0 or later there, and remove any max_protocol below 14";

/// A version of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Protocol(pub u16);

impl Protocol {
    /// The version of an empty store, and of every encoding that uses nothing newer.
    pub const BASE: Self = Self::V7;
    /// The oldest version that another agent must support. It is that of the previous release. A leader activates it
    /// before serving anything.
    pub const FLOOR: Self = Self::V14;
    /// The newest version that this build supports.
    pub const NEWEST: Self = Self::V15;

    /// The first version with a stable encoding.
    pub const V7: Self = Self(7);
    /// Adds a log entry that records the cluster's active protocol version.
    pub const V8: Self = Self(8);
    /// Adds ACL policies and roles. Also ensures that a snapshot restore is applied only once, even if its steps are
    /// repeated.
    pub const V9: Self = Self(9);
    /// Adds incremental replication of tokens, policies and roles.
    pub const V10: Self = Self(10);
    /// Adds the identity of clusters, and probation for servers that have lost their state.
    pub const V11: Self = Self(11);
    /// Adds IDs that distinguish a term from its repetition after a disk was rolled back.
    pub const V12: Self = Self(12);
    /// Adds the lasting suspension of the default quota, and replies with caveats.
    pub const V13: Self = Self(13);
    /// Marks an agent's own catalog writes, and adds queries about removed members.
    pub const V14: Self = Self(14);
    /// Binds sessions to their machines, and lets a restore skip indexes. An unchanged key keeps its index, a check keeps its
    /// owner, and a deletion keeps the history of other keys.
    pub const V15: Self = Self(15);

    /// Returns the file format version to write while this protocol version is active.
    ///
    /// Under the base protocol, the result is `base`, the file's original format version, so that older releases can
    /// still read all files. Under a later protocol, the result is the protocol's own number.
    #[must_use]
    pub(crate) fn of_files(self, base: u32) -> u32 {
        if self == Self::BASE { base } else { self.0.into() }
    }

    /// Returns the protocol version that corresponds to a file format version, or `None` if the format version is unknown.
    #[must_use]
    pub(crate) fn from_files(version: u32, base: u32) -> Option<Self> {
        (Self::BASE.0..=Self::NEWEST.0).map(Self).find(|protocol| protocol.of_files(base) == version)
    }
}

/// The default is the version of an empty store or log. It says nothing about another agent.
impl Default for Protocol {
    fn default() -> Self {
        Self::BASE
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
