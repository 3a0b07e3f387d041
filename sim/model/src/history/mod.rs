//! Key history. The engine reconstructs earlier states from undo logs. The model instead keeps all keys at every
//! index, and tracks only which versions the retention limits leave readable.

mod reader;

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use lictor_core::api::history::{MAX_PREFIXES, Problem, Scope, Settings};
use lictor_core::api::kv::{Entry, Key};
use lictor_core::id::Index;
use lictor_core::store::history::Stamp;
use lictor_core::time::Duration;

pub(crate) use reader::written_and_deleted;
pub use reader::{Content, Reader};

/// The size that each change and each key adds to a history, besides the lengths of keys and values.
const OVERHEAD_BYTES: usize = 256;

/// The maximum number of keys that one deletion changes under a prefix.
const MAX_DELETED_KEYS: usize = 100_000;

type Keys = OrdMap<Key, Arc<Entry>>;

/// Returns the rows of a table whose keys are in `scope`.
pub(crate) fn within<'a, T>(table: &'a OrdMap<Key, T>, scope: &Scope) -> impl Iterator<Item = (&'a Key, &'a T)> {
    table.range(scope.name().clone()..).take_while(|(key, _)| scope.contains(key))
}

/// The effect of one log entry on the keys.
#[derive(Clone, Copy)]
pub(crate) struct Write<'a> {
    pub(crate) index: Index,
    pub(crate) stamp: Stamp,
    pub(crate) touched: &'a BTreeSet<Key>,
    pub(crate) before: &'a Keys,
    pub(crate) after: &'a Keys,
}

impl<'a> Write<'a> {
    fn changed_under(self, prefix: &Key) -> Vec<&'a Key> {
        let is_changed = |key: &&Key| key.starts_with(prefix) && self.before.get(*key) != self.after.get(*key);
        self.touched.iter().filter(is_changed).collect()
    }

    /// Returns the size of a history that holds only this write's changes to `keys`.
    fn bytes(self, keys: &[&Key]) -> u64 {
        let replaced = |key: &Key| self.before.get(key).map_or(0, |entry| entry.value.len());
        keys.iter().map(|key| (2 * (key.len() + OVERHEAD_BYTES) + replaced(key)) as u64).sum()
    }
}

/// A change or a purge of a key.
#[derive(Debug, Default)]
struct Event {
    index: Index,
    stamp: Stamp,
    is_purge: bool,
    before: Option<Arc<Entry>>,
    after: Option<Arc<Entry>>,
}

/// The retained events of one key. There is at least one.
#[derive(Clone, Debug, Default)]
struct Events {
    /// The key's last purge or last discarded change.
    start: Option<Arc<Event>>,
    changes: Vec<Arc<Event>>,
}

impl Events {
    fn oldest(&self) -> &Event {
        self.changes.first().or(self.start.as_ref()).expect("a key with history has an event")
    }

    /// Returns false if the age limit has left only the author of the current version.
    fn can_expire(&self) -> bool {
        !self.changes.is_empty() || self.oldest().is_purge
    }

    fn bytes(&self, key: &Key) -> u64 {
        let values: usize = self.changes.iter().filter_map(|it| it.before.as_ref()).map(|old| old.value.len()).sum();
        (values + (self.changes.len() + 1) * (key.len() + OVERHEAD_BYTES)) as u64
    }
}

/// The history of one prefix.
#[derive(Clone, Debug)]
struct Retained {
    settings: Settings,
    since: Index,
    /// The keys after each change under the prefix. `None` starts a range of indexes that a restore skipped.
    past: OrdMap<Index, Option<Keys>>,
    events: OrdMap<Key, Arc<Events>>,
    /// The readings of the expiry clock, each with the last index that precedes it.
    readings: OrdMap<Duration, Index>,
    /// The total size of `events`.
    bytes: u64,
}

impl Retained {
    fn new(settings: Settings, since: Index, keys: &Keys) -> Self {
        Self {
            settings,
            since,
            past: OrdMap::unit(Index(0), Some(keys.clone())),
            events: OrdMap::new(),
            readings: OrdMap::new(),
            bytes: 0,
        }
    }

    fn take(&mut self, key: &Key) -> Events {
        let events = self.events.remove(key).inspect(|events| self.bytes -= events.bytes(key));
        events.map_or_default(Arc::unwrap_or_clone)
    }

    /// Stores the events of a key that has none, and enforces the version limit.
    fn put(&mut self, key: &Key, mut events: Events) {
        while events.changes.len() >= self.settings.max_versions as usize {
            events.start = Some(events.changes.remove(0));
        }
        self.bytes += events.bytes(key);
        self.events.insert(key.clone(), Arc::new(events));
    }

    /// Discards the oldest event of a key. `keeps_author` retains the author of an existing key's current version.
    fn discard(&mut self, key: &Key, keeps_author: bool) {
        let events = self.take(key);
        self.since = self.since.max(events.oldest().index);
        if let Some((oldest, rest)) = events.changes.split_first()
            && (!rest.is_empty() || keeps_author && oldest.after.is_some())
        {
            self.put(key, Events { start: Some(Arc::clone(oldest)), changes: rest.to_vec() });
        }
    }

    /// Discards the history of the keys that a write has changed. Each key keeps a purge event if those events take at
    /// most half of the size limit. Otherwise the history of the prefix as a whole starts at the write.
    fn forget(&mut self, write: Write<'_>, keys: &[&Key]) {
        let purge = Arc::new(Event { index: write.index, stamp: write.stamp, is_purge: true, ..Event::default() });
        let purged = Events { start: Some(purge), changes: Vec::new() };
        let keeps_events = keys.iter().map(|key| purged.bytes(key)).sum::<u64>() <= self.settings.max_bytes / 2;
        for key in keys {
            self.take(key);
            if keeps_events {
                self.put(key, purged.clone());
            }
        }
        if !keeps_events {
            self.since = write.index;
        }
        self.past.insert(write.index, Some(write.after.clone()));
        self.enforce_size();
    }

    fn enforce_size(&mut self) {
        while self.bytes > self.settings.max_bytes {
            let oldest = self.events.iter().min_by_key(|(_, events)| (events.can_expire(), events.oldest().index));
            self.discard(&oldest.expect("a history with a size has events").0.clone(), false);
        }
    }

    /// Returns the wall-clock time at which the oldest event exceeds the age limit, and the event's key.
    fn next_expiry(&self) -> Option<(Duration, Key)> {
        let (key, event) = self.next_to_expire()?;
        Some((event.stamp.time.unwrap_or_default() + self.settings.max_age, key))
    }

    /// Returns the oldest event that is subject to the age limit, and its key.
    fn next_to_expire(&self) -> Option<(Key, &Event)> {
        let (key, events) =
            self.events.iter().filter(|(_, it)| it.can_expire()).min_by_key(|(_, it)| it.oldest().index)?;
        Some((key.clone(), events.oldest()))
    }
}

/// The histories of all prefixes.
#[derive(Clone, Debug, Default)]
pub struct History(OrdMap<Key, Retained>);

impl History {
    /// Returns the prefixes that have history.
    pub fn prefixes(&self) -> impl Iterator<Item = &Key> {
        self.0.keys()
    }

    /// Returns the prefix whose history covers a key or a longer prefix.
    pub fn prefix_of(&self, name: &[u8]) -> Option<&Key> {
        self.prefixes().find(|prefix| name.starts_with(prefix))
    }

    /// Returns the wall-clock time at which the next version exceeds its age limit.
    pub fn next_expiry(&self) -> Option<Duration> {
        self.0.values().filter_map(Retained::next_expiry).map(|(time, _)| time).min()
    }

    /// Returns the age limit of a prefix, and the index at which its history starts.
    pub fn retention(&self, prefix: &Key) -> Option<(Duration, Index)> {
        self.0.get(prefix).map(|retained| (retained.settings.max_age, retained.since))
    }

    /// Returns the age limit of each prefix that has versions to expire, and the index of its oldest change.
    pub fn oldest_changes(&self) -> impl Iterator<Item = (Duration, Index)> {
        self.0.values().filter_map(|retained| Some((retained.settings.max_age, retained.next_to_expire()?.1.index)))
    }

    fn update_each(&mut self, change: impl Fn(&Key, &mut Retained)) {
        self.0.clone().keys().for_each(|prefix| change(prefix, &mut self.0[prefix]));
    }

    /// Records a change to a key. `keys` holds the entries after the change.
    pub(crate) fn record(&mut self, index: Index, stamp: Stamp, key: &Key, before: Option<&Arc<Entry>>, keys: &Keys) {
        let Some(prefix) = self.prefix_of(key).filter(|_| before != keys.get(key)).cloned() else { return };
        let retained = &mut self.0[&prefix];
        let change = Event { index, stamp, is_purge: false, before: before.cloned(), after: keys.get(key).cloned() };
        let mut events = retained.take(key);
        events.changes.push(Arc::new(change));
        retained.put(key, events);
        retained.past.insert(index, Some(keys.clone()));
        retained.enforce_size();
    }

    /// Returns whether a client's deletion is refused, because the history of a prefix could not undo it.
    pub(crate) fn refuses_deletion(&self, write: Write<'_>) -> bool {
        self.0.iter().any(|(prefix, retained)| {
            let changed = write.changed_under(prefix);
            let deletes = changed.iter().any(|key| !write.after.contains_key(*key));
            changed.len() > MAX_DELETED_KEYS || deletes && write.bytes(&changed) > retained.settings.max_bytes
        })
    }

    /// Records a write. A purge, and a write whose changes exceed the size limit, instead lose their own keys' history.
    pub(crate) fn record_or_forget(&mut self, write: Write<'_>, is_purge: bool) {
        for prefix in self.0.clone().keys() {
            let changed = write.changed_under(prefix);
            let is_recorded = !is_purge && write.bytes(&changed) <= self.0[prefix].settings.max_bytes;
            if is_recorded {
                for key in changed {
                    self.record(write.index, write.stamp, key, write.before.get(key), write.after);
                }
            } else if !changed.is_empty() {
                self.0[prefix].forget(write, &changed);
            }
        }
    }

    fn accepts(&self, prefix: &Key, settings: Settings) -> Result<(), Problem> {
        let others = || self.prefixes().filter(|other| *other != prefix);
        let is_valid = (2..=1_000).contains(&settings.max_versions)
            && (Duration::from_secs(1)..=Duration::from_hours(87_600)).contains(&settings.max_age)
            && (1 << 10..=1 << 30).contains(&settings.max_bytes)
            && others().count() < MAX_PREFIXES
            && !others().any(|other| other.starts_with(prefix) || prefix.starts_with(other));
        if is_valid { Ok(()) } else { Err(Problem::Invalid) }
    }

    pub(crate) fn enable(
        &mut self,
        index: Index,
        prefix: &Key,
        settings: Settings,
        keys: &Keys,
    ) -> Result<(), Problem> {
        self.accepts(prefix, settings)?;
        let retained = self.0.entry(prefix.clone()).or_insert_with(|| Retained::new(settings, index, keys));
        retained.settings = settings;
        for key in retained.events.clone().keys() {
            let events = retained.take(key);
            retained.put(key, events);
        }
        retained.enforce_size();
        Ok(())
    }

    /// Disables history for a prefix. Returns whether the prefix had history.
    pub(crate) fn disable(&mut self, prefix: &Key) -> bool {
        self.0.remove(prefix).is_some()
    }

    pub(crate) fn prune(&mut self, time: Duration) {
        self.update_each(|_, retained| {
            while let Some((_, key)) = retained.next_expiry().filter(|(expiry, _)| *expiry <= time) {
                retained.discard(&key, true);
            }
        });
    }

    /// Handles a reading of the expiry clock that was taken after the index `applied`. Ages have a resolution of 1/256
    /// of their limit.
    pub(crate) fn age(&mut self, clock: Duration, applied: Index) {
        self.update_each(|_, retained| {
            let max_age = retained.settings.max_age;
            if retained.readings.get_max().is_none_or(|(last, _)| *last + max_age / 256 <= clock) {
                retained.readings.insert(clock, applied);
            }
            while let Some(&(time, index)) = retained.readings.get_min().filter(|(time, _)| *time + max_age <= clock) {
                retained.readings.remove(&time);
                while let Some((key, _)) = retained.next_to_expire().filter(|(_, event)| event.index <= index) {
                    retained.discard(&key, true);
                }
            }
        });
    }

    pub(crate) fn purge(&mut self, index: Index, stamp: Stamp, scope: &Scope, keys: &Keys) {
        let purge = Arc::new(Event { index, stamp, is_purge: true, ..Event::default() });
        self.update_each(|prefix, retained| {
            if matches!(scope, Scope::Prefix(_)) && scope.contains(prefix) {
                *retained = Retained::new(retained.settings, index, keys);
            }
            for (key, _) in within(&retained.events.clone(), scope) {
                retained.take(key);
                retained.put(key, Events { start: Some(Arc::clone(&purge)), changes: Vec::new() });
            }
        });
    }

    /// Returns the history after a restore at the index `at`, of an image that was saved at the index `saved`. If the
    /// image has no history, the current prefixes stay enabled and start again.
    pub(crate) fn restored(&self, image: &Self, saved: Index, at: Index, keys: &Keys) -> Self {
        if image.0.is_empty() {
            return Self(
                self.0.iter().map(|(prefix, old)| (prefix.clone(), Retained::new(old.settings, at, keys))).collect(),
            );
        }
        let mut restored = image.clone();
        restored.update_each(|_, retained| retained.past.extend([(saved.next(), None), (at, Some(keys.clone()))]));
        restored
    }
}
