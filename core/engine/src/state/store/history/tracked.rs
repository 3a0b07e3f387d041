//! The history of one prefix, and the enforcement of its bounds.

use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::key_log::{Change, Event, KeyLog};
use crate::api::history::{Prefix, Scope, Settings};
use crate::api::kv::Key;
use crate::id::Index;
use crate::state::store::kv::Table;
use crate::time::Duration;

/// The largest number of restores that the history of a prefix spans.
const MAX_GAPS: usize = 64;

/// The indexes between the index of an image and that of its restore, both excluded. The states at these indexes are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::state::store) struct Gap {
    pub(in crate::state::store) after: Index,
    pub(in crate::state::store) before: Index,
}

/// The place of a log in the order of discarding. Idle logs come first, because they hold no earlier version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    can_expire: bool,
    /// The index of the log's oldest event.
    index: Index,
}

impl Place {
    /// Returns the place of a log; `None` if the log has no event.
    fn of(log: &KeyLog) -> Option<Self> {
        Some(Self { can_expire: log.can_expire(), index: log.oldest()?.index })
    }
}

/// A prefix with history. Invariants:
///
/// - each change of a key after both `since` and the floor of the key's log is in that log;
/// - `order` has one item for each log;
/// - the base of an idle log is not after `since`;
/// - `bytes` is the sum of the sizes of the logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::state::store) struct Tracked {
    pub(in crate::state::store) prefix: Key,
    pub(in crate::state::store) settings: Settings,
    /// The index at which history was enabled, or the last index at which an event was discarded for its age or size.
    pub(in crate::state::store) since: Index,
    /// The gaps that restores have left, in order.
    pub(in crate::state::store) gaps: Vec<Gap>,
    /// The logs by key. A write copies a path of this tree, and an `Arc` is cheaper to clone than a [`Key`].
    logs: OrdMap<Arc<[u8]>, Arc<KeyLog>>,
    order: OrdSet<(Place, Key)>,
    bytes: u64,
}

impl Tracked {
    /// Returns a history that starts at an index.
    pub(in crate::state::store) fn new(prefix: Key, settings: Settings, since: Index) -> Self {
        Self { prefix, settings, since, gaps: Vec::new(), logs: OrdMap::new(), order: OrdSet::new(), bytes: 0 }
    }

    /// Returns the description for clients.
    pub(super) fn summary(&self) -> Prefix {
        let Self { settings, since, bytes, .. } = *self;
        Prefix { prefix: self.prefix.clone(), settings, since, keys: self.logs.len(), bytes }
    }

    pub(super) fn log(&self, key: &[u8]) -> Option<&KeyLog> {
        self.logs.get(key).map(|log| &**log)
    }

    /// Returns the logs from a bound on, in the order of their keys.
    pub(in crate::state::store) fn logs_from<'a>(
        &'a self,
        start: Bound<&[u8]>,
    ) -> impl Iterator<Item = &'a KeyLog> + use<'a> {
        self.logs.range::<_, [u8]>((start, Bound::Unbounded)).map(|(_, log)| &**log)
    }

    /// Returns the logs in a scope whose keys follow `after`.
    pub(super) fn logs_in<'a>(
        &'a self,
        scope: &'a Scope,
        after: Option<&Key>,
    ) -> impl Iterator<Item = &'a KeyLog> + use<'a> {
        let after = after.filter(|after| *after >= scope.name());
        let start = after.map_or(Bound::Included(&scope.name()[..]), |after| Bound::Excluded(&after[..]));
        self.logs_from(start).take_while(move |log| scope.contains(&log.key))
    }

    /// Records a change of a key, and enforces the bounds on versions and bytes.
    pub(super) fn record(&mut self, key: &[u8], change: Change) {
        let versions = self.settings.max_versions;
        self.update(key, |log| {
            log.push(change);
            log.trim(versions);
        });
        self.enforce_size();
    }

    /// Replaces the settings, and enforces the new bounds on versions and bytes.
    pub(super) fn configure(&mut self, settings: Settings) {
        self.settings = settings;
        let too_long = self.logs.values().filter(|log| log.len() >= settings.max_versions as usize);
        let keys: Vec<Key> = too_long.map(|log| log.key.clone()).collect();
        for key in keys {
            self.update(&key, |log| log.trim(settings.max_versions));
        }
        self.enforce_size();
    }

    /// Discards everything before an index.
    pub(super) fn restart(&mut self, index: Index) {
        *self = Self::new(self.prefix.clone(), self.settings, index);
    }

    /// Discards the changes of the keys in a scope. A log stays behind for each of them, so that reads of earlier indexes fail.
    pub(super) fn purge(&mut self, event: Event, scope: &Scope) {
        if matches!(scope, Scope::Prefix(prefix) if self.prefix.starts_with(prefix)) {
            return self.restart(event.index);
        }
        let keys: Vec<Key> = self.logs_in(scope, None).map(|log| log.key.clone()).collect();
        for key in keys {
            self.update(&key, |log| log.purge(event));
        }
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

    /// Returns the item of the oldest event to which the age limit applies.
    fn next_to_expire(&self) -> Option<&(Place, Key)> {
        self.order.get_next(&(Place { can_expire: true, index: Index(0) }, Key::new()))
    }

    /// Returns the time of day at which the oldest event exceeds the age limit. An event without a time has exceeded it.
    pub(super) fn next_expiry(&self) -> Option<Duration> {
        let (_, key) = self.next_to_expire()?;
        Some(self.log(key)?.oldest()?.stamp.time.unwrap_or_default().saturating_add(self.settings.max_age))
    }

    /// Discards the oldest event for its age. A key that exists in `table` keeps the time and author of its current version.
    pub(super) fn expire_oldest(&mut self, table: &Table) {
        let Some((place, key)) = self.next_to_expire().cloned() else { return };
        self.discard(place, &key, table.entry(&key).is_some());
    }

    /// Discards the oldest event of the prefix to make room.
    fn discard_oldest(&mut self) {
        let Some((place, key)) = self.order.get_min().cloned() else { return };
        self.discard(place, &key, false);
    }

    fn discard(&mut self, place: Place, key: &[u8], may_idle: bool) {
        self.since = self.since.max(place.index);
        self.update(key, |log| log.discard_oldest(may_idle));
    }

    fn enforce_size(&mut self) {
        while self.bytes > self.settings.max_bytes {
            self.discard_oldest();
        }
    }

    /// Changes the log of a key, and keeps `order` and `bytes` in line. Creates and removes the log as needed.
    fn update(&mut self, key: &[u8], change: impl FnOnce(&mut KeyLog)) {
        let log = match self.logs.get_mut(key) {
            Some(log) => log,
            None => self.logs.entry(key.into()).or_insert_with(|| Arc::new(KeyLog::new(Key::copy_from_slice(key)))),
        };
        let log = Arc::make_mut(log);
        let (old_place, old_size) = (Place::of(log), log.size());
        change(log);
        self.bytes = self.bytes + log.size() - old_size;
        let new_place = Place::of(log);
        if new_place == old_place {
            return;
        }
        if let Some(place) = old_place {
            self.order.remove(&(place, log.key.clone()));
        }
        if let Some(place) = new_place {
            self.order.insert((place, log.key.clone()));
        } else {
            self.logs.remove(key);
        }
    }

    /// Returns whether the indexes of the prefix itself are possible in an image whose index is `visible`.
    pub(super) fn has_valid_indexes(&self, visible: Index) -> bool {
        let bounds = self.gaps.iter().flat_map(|gap| [gap.after, gap.before]);
        self.since <= visible && self.gaps.len() <= MAX_GAPS && bounds.chain([visible]).is_sorted()
    }

    /// Adds the base of a log from an image.
    pub(in crate::state::store) fn load_base(&mut self, key: &[u8], base: Event, is_purged: bool) {
        self.update(key, |log| (log.base, log.is_purged) = (Some(base), is_purged));
    }

    /// Adds a change from an image, if it follows the other events of its key.
    pub(in crate::state::store) fn load_change(&mut self, key: &[u8], change: Change) -> Result<(), &'static str> {
        let index = change.event.index;
        let is_late = index >= self.since && self.log(key).map_or(Index(0), KeyLog::newest) < index;
        if !is_late || change.previous.as_ref().is_some_and(|entry| *entry.key != *key || entry.modify_index >= index) {
            return Err("a change in the history of a key has an invalid index or entry");
        }
        self.update(key, |log| log.push(change));
        Ok(())
    }

    /// Returns whether each log from an image has its changes, unless the log marks a purge or its changes have expired.
    pub(in crate::state::store) fn is_complete(&self) -> bool {
        self.order.iter().take_while(|(place, _)| !place.can_expire).all(|(place, _)| place.index <= self.since)
    }
}

/// Returns the prefix of the keys that are under both prefixes; `None` if there can be no such key.
pub(super) fn overlap<'a>(one: &'a [u8], other: &'a [u8]) -> Option<&'a [u8]> {
    if other.starts_with(one) { Some(other) } else { one.starts_with(other).then_some(one) }
}
