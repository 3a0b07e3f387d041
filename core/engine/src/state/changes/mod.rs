//! Evaluates reads of change streams. `docs/internals/features.md` explains the design.
//!
//! | file | subject |
//! |---|---|
//! | `mod.rs` | the choice between the journal, the store and a reset |
//! | `replay.rs` | one event per log entry, from the journal |
//! | `page.rs` | full states and merged changes, from the store |
//! | `source.rs` | the data that one caller may read, and the size of a batch |
//! | `journal.rs` | the record of recent changes |

mod journal;
mod page;
mod replay;
mod source;
#[cfg(test)]
mod tests;

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use uuid::Uuid;

pub(crate) use journal::Journal;
use replay::Replay;
pub(crate) use source::{BATCH_BYTES, Source};

use crate::api::changes::{Batch, EventKind, Position, Request, ResetReason, Scope};
use crate::id::Index;
use crate::rules::acl::Authority;

/// Returns a change stream's `Scope`, which identifies its selection, the caller's permissions and the cluster.
///
/// If this server does not know the history's `id` yet, the scope keeps the cluster ID from the client's position. A
/// later read can then still detect that the cluster was rebuilt.
pub(crate) fn scope(datacenter: &str, id: Option<Uuid>, request: &Request, authority: &Authority) -> Scope {
    let former = request.position.as_ref().and_then(|position| position.scope).map_or(0, |scope| scope.cluster);
    let cluster = id.map(|id| id.as_u64_pair()).map_or(former, |(high, low)| (high ^ low).max(1));
    let mut hasher = DefaultHasher::new();
    (datacenter, request.selection.digest).hash(&mut hasher);
    Scope { selectors: hasher.finish(), permissions: authority.read_digest(), cluster }
}

/// Returns the change stream's events after `position`. If `position` is `None`, returns the first page of the full
/// state. Only the leader may pass a position that is ahead of the store.
///
/// Some reads must scan the store or a large service. These reads return `None` if `may_search` is false.
pub(crate) fn read(source: &Source<'_>, position: Option<&Position>, may_search: bool) -> Option<Batch> {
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
    match replay::replay(source, position.index, may_search) {
        Replay::Deferred => None,
        Replay::Batch(batch) => Some(batch),
        Replay::UnchangedUntil(base) if !source.knows_deletions_after(base) => reset(ResetReason::Expired),
        Replay::UnchangedUntil(base) => may_search.then(|| page::first(source, EventKind::Merged, base)),
    }
}

/// Returns the reason why the client needs a reset, or `None` if it can continue with incremental changes. Does not
/// check for reaped tombstones.
fn discontinuity(source: &Source<'_>, position: &Position) -> Option<ResetReason> {
    let is_foreign = position.scope.is_some_and(|scope| scope.cluster != 0 && scope.cluster != source.scope.cluster);
    let has_other_rules = match position.scope {
        Some(scope) => scope.permissions != source.scope.permissions,
        None => source.rules_changed > position.index,
    };
    if position.scope.is_some_and(|scope| scope.selectors != source.scope.selectors) {
        Some(ResetReason::Selectors)
    } else if is_foreign || position.index > source.store.visible_index() || position.index == Index(0) {
        Some(ResetReason::UnknownIndex)
    } else if position.index < source.store.restored_at() {
        Some(ResetReason::Restored)
    } else {
        has_other_rules.then_some(ResetReason::Permissions)
    }
}
