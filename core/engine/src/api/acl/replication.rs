//! Incremental replication of tokens, policies and roles from the primary datacenter.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Policy, Role, Token};
use crate::id::Index;

/// The key of a policy, role or token. Keys sort in this order, so a record comes after the records that it links to.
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

/// The position of a replica in the primary's history. All indexes are the primary's. The default requests a full copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Cursor {
    /// The index up to which the replica has all deletions.
    pub deleted: Index,
    /// The index up to which it has all writes of policies.
    pub policies: Index,
    /// The index up to which it has all writes of roles.
    pub roles: Index,
    /// The index up to which it has all writes of tokens.
    pub tokens: Index,
    /// The last key that a full copy has covered; `None` if no full copy is in progress.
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
    /// The exclusive start of a key range whose records are all in this page. The range ends with the `scan` of [`to`](Self::to),
    /// or is unbounded if that is `None`.
    pub scanned_after: Option<RecordKey>,
    /// The checksum of all records of the primary, if the page leaves nothing to replicate.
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
