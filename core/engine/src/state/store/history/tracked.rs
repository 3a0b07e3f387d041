//! Stores the key history of one prefix, and enforces its retention limits.

use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdSet;

use super::age::Mark;
use super::key_log::{Change, Event, KeyLog};
use super::log_tree::LogTree;
use super::tree_key::TreeKey;
use crate::api::history::{Prefix, Scope, Settings};
use crate::api::kv::Key;
use crate::id::Index;
use crate::rules::acl::KeyRange;
use crate::state::store::kv::Table;
use crate::state::store::rows::OwnedRow;
use crate::state::store::size::Count;
use crate::time::Duration;

/// The maximum number of restores that the history of a prefix can span.
const MAX_GAPS: usize = 64;

/// A range of indexes that has no history, because a snapshot restore skipped over it. `after` is the index of the
/// restored snapshot, and `before` is the index of the restore itself. Both bounds are exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::state::store) struct Gap {
    pub(in crate::state::store) after: Index,
    pub(in crate::state::store) before: Index,
}

/// The sort key that decides which key's history log is evicted next. A log is *idle* if all its changes have expired.
/// Idle logs are evicted first, because they no longer hold any earlier version of their key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct EvictionRank {
    can_expire: bool,
    /// The index of the log's oldest event.
    index: Index,
}

impl EvictionRank {
    /// Returns the eviction rank of one key's history, or `None` if that history is empty.
    fn of(log: &KeyLog) -> Option<Self> {
        Some(Self { can_expire: log.can_expire(), index: log.oldest()?.index })
    }
}

/// The history of one prefix, with one log of changes per key. Invariants:
///
/// - A key's log contains every change that is newer than both `since` and the log's floor (its last discarded change
///   or purge).
/// - `order` has one item for each log.
/// - If all changes of a log have expired, the index of its `base` event is at most `since`.
/// - `bytes` is the total size of the logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::state::store) struct Tracked {
    pub(in crate::state::store) prefix: Key,
    pub(in crate::state::store) settings: Settings,
    /// The index at which the history starts. Initially, this is the index at which history was enabled. When the age
    /// or size limit discards an event, the start moves to the index of that event. It also moves to the index of a
    /// [skipped](Self::skip) write, so a log may hold older changes.
    pub(in crate::state::store) since: Index,
    /// The gaps left by restores, in order.
    pub(in crate::state::store) gaps: Vec<Gap>,
    /// The marks that date the changes, oldest first.
    pub(in crate::state::store) marks: Arc<[Mark]>,
    logs: LogTree,
    order: OrdSet<(EvictionRank, TreeKey)>,
    bytes: u64,
}

impl Tracked {
    /// Creates a history that starts at the index `since`.
    pub(in crate::state::store) fn new(prefix: Key, settings: Settings, since: Index) -> Self {
        Self {
            prefix,
            settings,
            since,
            gaps: Vec::new(),
            marks: Arc::default(),
            logs: LogTree::default(),
            order: OrdSet::new(),
            bytes: 0,
        }
    }

    /// Returns the summary of this prefix that clients see.
    pub(super) fn summary(&self) -> Prefix {
        let Self { settings, since, bytes, .. } = *self;
        Prefix { prefix: self.prefix.clone(), settings, since, keys: self.order.len(), bytes }
    }

    pub(super) fn size(&self, count: Count) -> u64 {
        count.choose(self.bytes, || self.logs_from(Bound::Unbounded).map(KeyLog::size))
    }

    pub(super) fn log(&self, key: &[u8]) -> Option<&KeyLog> {
        self.logs.get(key)
    }

    pub(super) const fn logs(&self) -> &LogTree {
        &self.logs
    }

    /// Returns the history of each key in key order, beginning at `start`.
    pub(in crate::state::store) fn logs_from<'a>(
        &'a self,
        start: Bound<&[u8]>,
    ) -> impl Iterator<Item = &'a KeyLog> + use<'a> {
        let start = match start {
            Bound::Included(key) => key.to_vec(),
            Bound::Excluded(key) => [key, &[0]].concat(),
            Bound::Unbounded => Vec::new(),
        };
        self.logs.range(&KeyRange { start, end: None })
    }

    /// Returns the change log of each key in `scope`.
    pub(super) fn logs_in<'a>(&'a self, scope: &Scope) -> impl Iterator<Item = &'a KeyLog> + use<'a> {
        self.logs.range(&match scope {
            Scope::Key(key) => KeyRange::of_key(key),
            Scope::Prefix(prefix) => KeyRange::of_prefix(prefix),
        })
    }

    /// Records a change to a key, and enforces the version and size limits.
    fn record(&mut self, key: &[u8], change: Change) {
        let versions = self.settings.max_versions;
        self.update(key, |log| {
            log.push(change);
            log.trim(versions);
        });
        self.enforce_size();
    }

    /// Records a batch of changes, which must be ordered oldest first. This is equivalent to calling
    /// [`record`](Self::record) for each change.
    pub(super) fn record_all(&mut self, changes: &[(&TreeKey, &Change)]) {
        // A prefix that is at its size limit would almost certainly exceed the limit again.
        let has_space = self.bytes < self.settings.max_bytes - self.settings.max_bytes / 128;
        match has_space.then(|| self.clone().record_by_key(changes)).flatten() {
            Some(recorded) => *self = recorded,
            None => changes.iter().for_each(|(key, change)| self.record(key, (*change).clone())),
        }
    }

    /// Records `changes` in key order instead of time order, so that each key's log is visited once, in a single pass
    /// through the tree.
    ///
    /// Returns `None` if any change would push the prefix over its size limit. In that case, reordering the changes
    /// could alter the result.
    fn record_by_key(mut self, changes: &[(&TreeKey, &Change)]) -> Option<Self> {
        let (versions, mut bytes) = (self.settings.max_versions, self.bytes);
        let mut by_key: Vec<_> =
            changes.iter().enumerate().map(|(at, (key, _))| (key.word_at(self.prefix.len()), *key, at)).collect();
        by_key.sort_unstable();
        // For each change, the size of its key's log before and after the change.
        let mut sizes = vec![(0, 0); changes.len()];
        for same_key in by_key.chunk_by(|one, other| one.1 == other.1) {
            self.update(same_key[0].1, |log| {
                for &(.., at) in same_key {
                    let before = log.size();
                    log.push(changes[at].1.clone());
                    log.trim(versions);
                    sizes[at] = (before, log.size());
                }
            });
        }
        let fits = sizes.into_iter().all(|(before, after)| {
            bytes = bytes + after - before;
            bytes <= self.settings.max_bytes
        });
        fits.then_some(self)
    }

    /// Replaces the settings, and enforces the new version and size limits.
    pub(super) fn configure(&mut self, settings: Settings) {
        self.settings = settings;
        let too_long = self.logs_from(Bound::Unbounded).filter(|log| log.len() >= settings.max_versions as usize);
        let keys: Vec<Key> = too_long.map(|log| log.key.clone()).collect();
        for key in keys {
            self.update(&key, |log| log.trim(settings.max_versions));
        }
        self.enforce_size();
    }

    /// Discards all history, and starts again at `index`.
    pub(super) fn restart(&mut self, index: Index) {
        *self = Self::new(self.prefix.clone(), self.settings, index);
    }

    /// Discards the history of the keys in `scope`. Each key keeps an empty change log, which makes reads at indexes
    /// before the purge fail.
    pub(super) fn purge(&mut self, event: Event, scope: &Scope) {
        if matches!(scope, Scope::Prefix(prefix) if self.prefix.starts_with(prefix)) {
            return self.restart(event.index);
        }
        let keys: Vec<Key> = self.logs_in(scope).map(|log| log.key.clone()).collect();
        for key in keys {
            self.update(&key, |log| log.purge(event));
        }
    }

    /// Discards the history of `keys` like [`purge`](Self::purge), including the keys that have no log yet.
    pub(super) fn purge_keys<'a>(&mut self, event: Event, keys: impl Iterator<Item = &'a [u8]>) {
        for key in keys {
            self.update(key, |log| log.purge(event));
        }
        self.enforce_size();
    }

    /// Passes over the write at `index` without recording it, and removes the logs of the keys that it has changed. The
    /// other logs stay complete, so each of their keys can still be read before `index`, but no prefix can.
    pub(super) fn skip(&mut self, index: Index, is_changed: impl Fn(&[u8]) -> bool) {
        let changed = self.logs_from(Bound::Unbounded).filter(|log| is_changed(&log.key));
        let keys: Vec<Key> = changed.map(|log| log.key.clone()).collect();
        for key in keys {
            self.update(&key, |log| *log = KeyLog::new(log.key.clone()));
        }
        self.since = index;
    }

    /// Records that a restore has skipped indexes.
    pub(super) fn add_gap(&mut self, gap: Gap) {
        self.gaps.push(gap);
        if self.gaps.len() > MAX_GAPS {
            let end = self.gaps.remove(0).before;
            while self.order.get_min().is_some_and(|(place, _)| place.index < end) {
                self.discard_oldest();
            }
            self.since = self.since.max(end);
        }
    }

    /// Finds the oldest history event that is subject to the age limit, and returns its entry in `order`.
    fn next_to_expire(&self) -> Option<&(EvictionRank, TreeKey)> {
        self.order.get_next(&(EvictionRank { can_expire: true, index: Index(0) }, TreeKey::new(&[])))
    }

    /// Returns the index of the oldest event that is subject to the age limit.
    pub(super) fn oldest_expirable(&self) -> Option<Index> {
        self.next_to_expire().map(|(rank, _)| rank.index)
    }

    /// Returns the wall-clock time at which the oldest event exceeds the age limit. An event without a timestamp counts
    /// as already expired.
    pub(super) fn next_expiry(&self) -> Option<Duration> {
        let (_, key) = self.next_to_expire()?;
        Some(self.log(key)?.oldest()?.stamp.time.unwrap_or_default().saturating_add(self.settings.max_age))
    }

    /// Discards the oldest history event, which has exceeded the age limit. If the event's key still exists in `table`,
    /// the key's history keeps the time and author of the current version.
    pub(super) fn expire_oldest(&mut self, table: &Table) {
        let Some((place, key)) = self.next_to_expire().cloned() else { return };
        self.discard(place, &key, table.entry(&key).is_some());
    }

    /// Discards the oldest event in this prefix's history, to make space for new events.
    fn discard_oldest(&mut self) {
        let Some((place, key)) = self.order.get_min().cloned() else { return };
        self.discard(place, &key, false);
    }

    fn discard(&mut self, place: EvictionRank, key: &[u8], may_idle: bool) {
        self.since = self.since.max(place.index);
        self.update(key, |log| log.discard_oldest(may_idle));
    }

    fn enforce_size(&mut self) {
        while self.bytes > self.settings.max_bytes {
            self.discard_oldest();
        }
    }

    /// Modifies the log of a key, and updates `order` and `bytes` to match. Creates or removes the log as needed.
    fn update(&mut self, key: &[u8], change: impl FnOnce(&mut KeyLog)) {
        self.logs.update(key, |tree_key, log| {
            let (old_place, old_size) = (EvictionRank::of(log), log.size());
            change(log);
            self.bytes = self.bytes + log.size() - old_size;
            let new_place = EvictionRank::of(log);
            if new_place == old_place {
                return;
            }
            if let Some(place) = old_place {
                self.order.remove(&(place, tree_key.clone()));
            }
            if let Some(place) = new_place {
                self.order.insert((place, tree_key.clone()));
            }
        });
    }

    /// Validates a prefix's history after it is loaded from a snapshot. `visible` is the snapshot's index. Returns
    /// `true` if all of these hold:
    ///
    /// - The history has at most `MAX_GAPS` gaps.
    /// - The gaps are in order, and none extends past `visible`.
    /// - `since` is at most `visible`.
    pub(super) fn has_valid_indexes(&self, visible: Index) -> bool {
        let bounds = self.gaps.iter().flat_map(|gap| [gap.after, gap.before]);
        self.since <= visible && self.gaps.len() <= MAX_GAPS && bounds.chain([visible]).is_sorted()
    }

    /// Restores the base event of a key's history from a snapshot. The base event is the last discarded change or
    /// purge.
    pub(in crate::state::store) fn load_base(&mut self, key: &[u8], base: Event, is_purged: bool) {
        self.update(key, |log| (log.base, log.is_purged) = (Some(base), is_purged));
    }

    /// Restores one change of a key's history from a snapshot. The change must be newer than all other events in that
    /// history.
    pub(in crate::state::store) fn load_change(&mut self, key: &[u8], change: Change) -> Result<(), &'static str> {
        let index = change.event.index;
        let is_late = self.log(key).map_or(Index(0), KeyLog::newest) < index;
        let previous = change.previous.as_ref().map(OwnedRow::row);
        if !is_late || previous.is_some_and(|row| row.key != key || row.modify_index >= index) {
            return Err("a change in a key's history has an invalid index, or refers to the wrong previous version");
        }
        self.update(key, |log| log.push(change));
        Ok(())
    }

    /// Returns whether all key histories were loaded completely from a snapshot. An empty history is valid only if it
    /// was purged or its changes have expired.
    pub(in crate::state::store) fn is_complete(&self) -> bool {
        self.order.iter().take_while(|(place, _)| !place.can_expire).all(|(place, _)| place.index <= self.since)
    }
}

/// Returns the overlap of two prefixes. If one prefix starts with the other, the overlap is the longer prefix.
/// Otherwise the result is `None`.
pub(super) fn overlap<'a>(one: &'a [u8], other: &'a [u8]) -> Option<&'a [u8]> {
    if other.starts_with(one) { Some(other) } else { one.starts_with(other).then_some(one) }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::state::store::history::Stamp;

    proptest! {
        #[test]
        fn recording_many_changes_equals_recording_each(
            batches in vec(vec((0..3u8, 0..12usize), 1..30), 1..5),
            max_versions in 2..6u32,
            max_bytes in 1024..40_000u64,
        ) {
            let settings = Settings { max_versions, max_bytes, ..Settings::default() };
            let mut each = Tracked::new(Key::from_static(b"p/"), settings, Index(0));
            let mut many = each.clone();
            let mut indexes = 1..;
            for batch in batches {
                let change = |((byte, length), index): ((u8, usize), u64)| {
                    let event = Event { index: Index(index), stamp: Stamp::default() };
                    (TreeKey::new(&[&b"p/"[..], &vec![byte; length]].concat()), Change { event, previous: None })
                };
                let changes: Vec<_> = batch.into_iter().zip(&mut indexes).map(change).collect();
                for (key, change) in &changes {
                    each.record(key, change.clone());
                }
                many.record_all(&changes.iter().map(|(key, change)| (key, change)).collect::<Vec<_>>());
                prop_assert_eq!(&many, &each);
            }
        }
    }
}
