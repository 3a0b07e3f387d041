//! Incremental replication of tokens, policies and roles from the primary datacenter.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Policy, Role, Token};
use crate::id::Index;

/// The key of a policy, role or token. Policies sort first and tokens last, so a record always follows the records that
/// it links to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RecordKey {
    /// A policy's ID.
    Policy(Uuid),
    /// A role's ID.
    Role(Uuid),
    /// A token's secret.
    Token(String),
}

/// The position of a replica in the primary's history. All indexes refer to the primary's log. The default cursor
/// requests a full copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Cursor {
    /// The index up to which deletions have been replicated.
    pub deleted: Index,
    /// The index up to which policy writes have been replicated.
    pub policies: Index,
    /// The index up to which role writes have been replicated.
    pub roles: Index,
    /// The index up to which token writes have been replicated.
    pub tokens: Index,
    /// The key of the last record copied so far in a full sync, or `None` if no full sync is in progress.
    pub scan: Option<RecordKey>,
}

/// A bounded set of changes that moves a replica from one cursor to the next.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Page {
    /// The cursor of the request.
    pub from: Cursor,
    /// The cursor for the next request.
    pub to: Cursor,
    /// The records to delete.
    pub deleted: Vec<RecordKey>,
    /// The policies to write.
    pub policies: Vec<Arc<Policy>>,
    /// The roles to write.
    pub roles: Vec<Arc<Role>>,
    /// The tokens to write, with links to their policies and roles.
    pub tokens: Vec<Arc<Token>>,
    /// The exclusive start of this page's key range during a full copy. The page contains every record in the range.
    /// The range ends at the `scan` field of [`to`](Self::to). If `scan` is `None`, the range has no end.
    pub scanned_after: Option<RecordKey>,
    /// The checksum of all of the primary's records. It is present only if the replica is up to date after this page.
    pub digest: Option<u64>,
}

impl Page {
    /// Returns the keys of the records to write.
    pub fn written(&self) -> impl Iterator<Item = RecordKey> {
        let policies = self.policies.iter().map(|policy| RecordKey::Policy(policy.id));
        let roles = self.roles.iter().map(|role| RecordKey::Role(role.id));
        policies.chain(roles).chain(self.tokens.iter().map(|token| RecordKey::Token(token.id.clone())))
    }
}
