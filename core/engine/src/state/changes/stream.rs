//! Reads the next events of a change stream: from the journal if possible, or else from the store or with a reset.

use super::page;
use super::replay::{self, Replay};
use super::source::Source;
use crate::api::changes::{Batch, EventKind, Position, ResetReason, Scope};
use crate::id::Index;
use crate::state::store::Store;

/// Returns the change stream's events after `position`. If `position` is `None`, returns the first page of the full
/// state. Only the leader may pass a position that is ahead of the store.
///
/// Some reads must scan the store. These reads return `None` if `may_search` is false.
pub(super) fn read(source: &Source<'_>, position: Option<&Position>, may_search: bool) -> Option<Batch> {
    let full_state = |kind| may_search.then(|| page::first(source, kind, Index(0)));
    let reset = |reason| full_state(EventKind::Reset(reason));
    let Some(position) = position else { return full_state(EventKind::State) };
    if let Some(reason) = discontinuity(source, position) {
        return reset(reason);
    }
    if let Some(partial) = &position.partial {
        let oldest = if partial.base == Index(0) { position.index } else { partial.base };
        if !source.knows_deletions_after(oldest) {
            return reset(ResetReason::Expired);
        }
        return may_search
            .then(|| page::next(source, position.index, partial))?
            .or_else(|| reset(ResetReason::Lagging));
    }
    match replay::replay(source, position.index) {
        Replay::Batch(batch) => Some(batch),
        Replay::UnchangedUntil(base) => may_search.then(|| search(source, base)),
    }
}

/// Scans the store for the net changes after `base`.
pub(super) fn search(source: &Source<'_>, base: Index) -> Batch {
    if source.knows_deletions_after(base) {
        page::first(source, EventKind::Merged, base)
    } else {
        page::first(source, EventKind::Reset(ResetReason::Expired), Index(0))
    }
}

/// Returns the reason why the client needs a reset, or `None` if it can continue with incremental changes. Does not
/// check for reaped tombstones.
pub(super) fn discontinuity(source: &Source<'_>, position: &Position) -> Option<ResetReason> {
    let is_foreign = !is_in_history(source.store, source.scope, position);
    let has_other_rules = match position.scope {
        Some(scope) => scope.permissions != source.scope.permissions,
        None => source.rules_changed > position.index,
    };
    if position.scope.is_some_and(|scope| scope.selectors != source.scope.selectors) {
        Some(ResetReason::Selectors)
    } else if is_foreign || position.index == Index(0) {
        Some(ResetReason::UnknownIndex)
    } else if position.index < source.store.restored_at() {
        Some(ResetReason::Restored)
    } else {
        has_other_rules.then_some(ResetReason::Permissions)
    }
}

/// Returns whether a position is part of the store's history, as far as the position tells. `own` is the store's scope.
///
/// A position from before protocol 12 names no epoch, so only its cluster and its index can be checked.
pub(crate) fn is_in_history(store: &Store, own: Scope, position: &Position) -> bool {
    let has_epoch = |scope: Scope| {
        // The cluster's digest cancels out, unless the position comes from another cluster.
        let epoch = scope.cluster ^ own.cluster ^ store.epochs.current();
        scope.cluster == 0 || epoch == 0 || store.epochs.lasts_until(epoch, position.index)
    };
    position.index <= store.visible_index() && position.scope.is_none_or(has_epoch)
}
