//! The rules of the store that depend on the active protocol version, and the commands of the oldest logs.
//!
//! A log entry must have the same effect whenever it is applied, so a server replays each entry by the rules of the
//! version that was active at its index. No rule here may change or go. To change the effect of a command, add a
//! predicate for a new version, and record a log on both sides of that version in `tests.rs`.
//!
//! Apart from this module, only the encodings (`layout.rs` and `image/`) compare protocol versions.

pub(super) mod v1;

use crate::protocol::Protocol;

/// The oldest active version of a cluster that starts from a snapshot. Such a cluster needs a cluster ID from its first
/// entry on. Any other cluster starts at the base version.
pub(super) const OLDEST_BOOTSTRAPPED: Protocol = Protocol::V11;

/// The oldest version whose stores can hold policies, roles and a reset index.
pub(super) const OLDEST_WITH_POLICIES: Protocol = Protocol::V9;

/// The oldest version whose stores can hold auth methods, binding rules and local tokens.
pub(super) const OLDEST_WITH_AUTH_METHODS: Protocol = Protocol::V10;

/// Returns whether registering a known node ID under a new name renames the node, and ends its sessions. Earlier
/// versions add a second node with the same ID.
pub(super) fn renames_nodes(active: Protocol) -> bool {
    active >= Protocol::V9
}

/// Returns whether a change of a service's tags advances the indexes of the listings with that service's checks.
/// Earlier versions leave those indexes unchanged.
pub(super) fn tags_change_check_listings(active: Protocol) -> bool {
    active >= Protocol::V9
}

/// Returns whether a transaction that deletes a node by its ID ends the node's sessions. Earlier versions keep them.
pub(super) fn deletion_by_id_ends_sessions(active: Protocol) -> bool {
    active >= Protocol::V10
}

/// Returns whether the default autopilot settings have index 1, which a `cas` may name and the first change keeps as its
/// create index. In earlier versions, they have index 0.
pub(super) fn default_autopilot_has_index(active: Protocol) -> bool {
    active >= Protocol::V9
}

/// Returns whether the steps of the last completed restore have no effect when they are repeated. Earlier versions
/// restore the snapshot again.
pub(super) fn ignores_repeated_restore(active: Protocol) -> bool {
    active >= Protocol::V9
}

/// Returns whether a [conditional restore](crate::api::snapshot::conditional_id) fails after another restore has
/// overtaken it. Earlier versions ignore the condition.
pub(super) fn checks_restore_condition(active: Protocol) -> bool {
    active >= Protocol::V10
}

/// Returns whether an empty store that receives a snapshot records the snapshot's datacenter ID. The images of earlier
/// versions have no row for it.
pub(super) fn records_ancestors(active: Protocol) -> bool {
    active >= Protocol::V15
}

/// Returns whether a replica keeps its local tokens when it restores a snapshot from its time as a primary. In earlier
/// versions, it loses them.
pub(super) fn restore_keeps_former_local_tokens(active: Protocol) -> bool {
    active >= Protocol::V15
}

/// Returns whether a restore starts a lock delay for each lock and lock delay that it removes. In earlier versions, those
/// keys can be locked at once.
pub(super) fn restore_keeps_lock_delays(active: Protocol) -> bool {
    active >= Protocol::V10
}

/// Returns whether ACL changes and restores store the reset index, so that a cluster stays bootstrapped. Earlier versions
/// derive the index from the tokens that remain.
pub(super) fn stores_reset_index(active: Protocol) -> bool {
    active >= Protocol::V9
}

/// Returns whether an upgrade counts an earlier restore as an ACL bootstrap, because the restore may have removed the
/// only evidence of one. An upgrade to version 9 does not, and an upgrade from version 9 on has a stored reset index.
pub(super) fn upgrade_assumes_acl_bootstrap(active: Protocol, to: Protocol) -> bool {
    !stores_reset_index(active) && to >= Protocol::V10
}

/// Returns whether ACL records are replicated incrementally: a deleted policy or role leaves a tombstone, and the store
/// lists the changes after a cursor. Earlier versions leave no such tombstone, and reject the query.
pub(super) fn tracks_acl_changes(active: Protocol) -> bool {
    active >= Protocol::V10
}

/// Returns whether the policy `builtin/global-read-only` is protected from changes and deletion. Earlier versions treat
/// it like any other policy.
pub(super) fn protects_read_only_policy(active: Protocol) -> bool {
    active >= Protocol::V12
}

/// Returns whether the cluster has been upgraded before. The first upgrade of a cluster without keys counts as the
/// cluster's creation, so it suspends no quota. Every later upgrade assumes older data.
pub(super) fn was_upgraded(active: Protocol) -> bool {
    active > Protocol::V7
}

/// Returns whether the default quota applies, unless it is suspended. Earlier versions have no default quota.
pub(super) fn has_default_quota(active: Protocol) -> bool {
    active >= Protocol::V12
}

/// Returns whether restoring a snapshot that was not subject to the default quota suspends that quota. In earlier
/// versions, only an upgrade suspends it.
pub(super) fn restore_suspends_quota(active: Protocol) -> bool {
    active >= Protocol::V13
}

/// Returns whether soft memory limits lower the default quota, unless the data is older than this rule. Earlier versions
/// follow only hard limits, and do not record the age of the data.
pub(super) fn quota_has_soft_limits(active: Protocol) -> bool {
    active >= Protocol::V13
}

/// Returns whether a write fails if it would give a check to another service, or move it between a service and the node.
/// Earlier versions move the check.
pub(super) fn checks_keep_their_owner(active: Protocol) -> bool {
    active >= Protocol::V15
}

/// Returns whether a put that would store the current entry again leaves the key's modify index unchanged, and reports no
/// change. Earlier versions treat every put as a change.
pub(super) fn skips_unchanged_puts(active: Protocol) -> bool {
    active >= Protocol::V15
}

/// Returns whether a write that key history cannot record is refused if it is a deletion, and otherwise loses only the
/// history of its own keys. In earlier versions, every such write discards the history of the whole prefix.
pub(super) fn protects_history(active: Protocol) -> bool {
    active >= Protocol::V15
}

#[cfg(test)]
mod tests;
