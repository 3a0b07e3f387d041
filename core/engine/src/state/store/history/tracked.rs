//! The history of one prefix, and the enforcement of its bounds.

use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::key_log::{Change, Event, KeyLog};
use crate::api::history::{Prefix, Scope, Settings};
use crate::api::kv::Key;
use crate::id::Index;
use crate::time::Duration;

/// The largest number of restores that the history of a prefix spans.
const MAX_GAPS: usize = 64;

/// The indexes between the index of an image and that of its restore, both excluded. The states at these indexes are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::state::store) struct Gap {
    pub(in crate::state::store) after: Index,
    pub(in crate::state::store) before: Index,
}

/// A prefix with history. Invariants:
///
/// - each change of a key after both `since` and the floor of the key's log is in that log;
/// - `order` has one item for each log, with the index of the log's oldest event;
/// - `bytes` is the sum of the sizes of the logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::state::store) struct Tracked {
    pub(in crate::state::store) prefix: Key,
    pub(in crate::state::store) settings: Settings,
    /// The index at which history was enabled, or the last index at which an event was discarded for its age or size.
    pub(in crate::state::store) since: Index,
    /// The gaps that restores have left, in order.
    pub(in crate::state::store) gaps: Vec<Gap>,
    logs: OrdMap<Key, Arc<KeyLog>>,
    order: OrdSet<(Index, Key)>,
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
            while self.order.get_min().is_some_and(|(index, _)| *index < end) {
                self.discard_oldest();
            }
            self.since = self.since.max(end);
        }
    }

    /// Returns the time of day at which the oldest event exceeds the age limit. An event without a time has exceeded it.
    pub(super) fn next_expiry(&self) -> Option<Duration> {
        let (_, key) = self.order.get_min()?;
        Some(self.log(key)?.oldest()?.stamp.time.unwrap_or_default().saturating_add(self.settings.max_age))
    }

    /// Discards the oldest event of the prefix.
    pub(super) fn discard_oldest(&mut self) {
        let Some((index, key)) = self.order.get_min().cloned() else { return };
        self.since = self.since.max(index);
        self.update(&key, KeyLog::discard_oldest);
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
            None => {
                let key = Key::copy_from_slice(key);
                self.logs.entry(key.clone()).or_insert_with(|| Arc::new(KeyLog::new(key)))
            }
        };
        let log = Arc::make_mut(log);
        let position = |log: &KeyLog| log.oldest().map(|event| event.index);
        let (old_position, old_size) = (position(log), log.size());
        change(log);
        self.bytes = self.bytes + log.size() - old_size;
        let new_position = position(log);
        if new_position == old_position {
            return;
        }
        let mut item = (old_position.unwrap_or_default(), log.key.clone());
        self.order.remove(&item);
        if let Some(index) = new_position {
            item.0 = index;
            self.order.insert(item);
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

    /// Returns whether each log from an image has an event.
    pub(in crate::state::store) fn is_complete(&self) -> bool {
        self.order.len() == self.logs.len()
    }
}

/// Returns the prefix of the keys that are under both prefixes; `None` if there can be no such key.
pub(super) fn overlap<'a>(one: &'a [u8], other: &'a [u8]) -> Option<&'a [u8]> {
    if other.starts_with(one) { Some(other) } else { one.starts_with(other).then_some(one) }
}
