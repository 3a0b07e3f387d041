//! Defines which data a read of a change stream may return, and how large its batch may be.

use super::journal::Journal;
use crate::api::changes::{Event, Position, Scope, Selection, ServiceChange};
use crate::api::health::Instance;
use crate::id::Index;
use crate::peers::wire;
use crate::rules::acl::Authority;
use crate::state::authorize;
use crate::state::store::Store;
use crate::state::store::changes::KeyChange;

/// The size limit of a batch in bytes. A batch is full once it reaches this size.
pub(crate) const BATCH_BYTES: usize = 1 << 20;
/// The fixed number of bytes added to each key or service when measuring a batch's size. As a result, a batch holds at
/// most 4,096 rows, however small they are.
const ROW_BYTES: usize = 256;

/// The inputs of one read.
#[derive(Debug)]
pub(crate) struct Source<'a> {
    pub(crate) store: &'a Store,
    pub(crate) journal: &'a Journal,
    pub(crate) selection: &'a Selection,
    pub(crate) authority: &'a Authority,
    pub(crate) scope: Scope,
    /// The last index at which the caller's ACL rules may have changed.
    ///
    /// This is a fallback for detecting changed permissions. Normally, the `Scope` in the client's position carries a
    /// hash of the permissions. A stream uses this index only if the position has no `Scope`.
    pub(crate) rules_changed: Index,
    /// The size limit of the batch. It is [`BATCH_BYTES`], or less in simulations.
    pub(crate) batch_bytes: usize,
}

impl Source<'_> {
    /// Returns the stream position for a client that has received the complete state at `index`.
    pub(super) const fn position(&self, index: Index) -> Position {
        Position { index, scope: Some(self.scope), partial: None }
    }

    /// Returns whether a key is selected and readable.
    pub(super) fn shows_key(&self, key: &[u8]) -> bool {
        self.selection.has_key(key) && self.authority.may_read_key(key)
    }

    /// Returns whether the service with this lowercase name is selected and readable.
    pub(super) fn shows_service(&self, name: &str) -> bool {
        self.selection.has_service(name) && self.authority.may_read_service(name)
    }

    /// Returns the readable instances of a service.
    pub(super) fn instances(&self, name: &str) -> Vec<Instance> {
        let mut instances = self.store.instances(name);
        instances.retain(|instance| authorize::may_read_instance(self.authority, &instance.node, &instance.service));
        instances
    }

    /// Returns the readable part of a change to a readable service, or `None` if that part is empty.
    pub(super) fn readable(&self, change: &ServiceChange) -> Option<ServiceChange> {
        let mut change = change.clone();
        change.instances.retain(|instance| self.authority.may_read_node(&instance.node.name));
        change.removed.retain(|(node, _)| self.authority.may_read_node(node));
        (!change.instances.is_empty() || !change.removed.is_empty()).then_some(change)
    }

    /// Returns whether the store still has the tombstones of all selected keys that were deleted after `index`.
    pub(super) fn knows_deletions_after(&self, index: Index) -> bool {
        self.selection.ranges.is_empty() || self.store.tombstone_floor() <= index
    }
}

/// Adds a key change to an event, and returns the change's size.
pub(super) fn add_key(event: &mut Event, change: KeyChange) -> usize {
    let size = ROW_BYTES + change.size();
    match change {
        KeyChange::Written(entry) => event.entries.push(entry),
        KeyChange::Deleted(key) => event.deleted.push(key),
    }
    size
}

/// Adds a service change to an event, and returns the change's size.
pub(super) fn add_service(event: &mut Event, change: ServiceChange) -> usize {
    let size = ROW_BYTES + wire::size(&change);
    event.services.push(change);
    size
}
