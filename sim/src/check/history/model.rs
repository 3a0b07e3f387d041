//! A model of the key history of one prefix. The engine keeps an undo log for each key. The model instead keeps a full
//! copy of the keys at every index, and a single list of retained events.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lictor_core::api::history::{Problem, Scope, Settings};
use lictor_core::api::kv::{Entry, Key};
use lictor_core::id::Index;
use lictor_core::time::Duration;
use uuid::Uuid;

use super::PREFIX;

/// The fixed overhead in the history's size, in bytes. The size is the sum of the key and value lengths, plus this
/// overhead for each change and for each key with history.
const OVERHEAD_BYTES: usize = 256;

/// The entries under [`PREFIX`].
pub(super) type Rows = BTreeMap<Key, Arc<Entry>>;

/// A key and its entries in the two states that are being compared. An entry is `None` if the key does not exist in
/// that state.
pub(super) type Difference = (Key, Option<Arc<Entry>>, Option<Arc<Entry>>);

/// The time of a write, and the accessor ID of the token that made the write.
pub(super) type Author = (Option<Duration>, Option<Uuid>);

/// A key version: its index, key, author and entry. The tuple sorts in listing order.
pub(super) type Version = (Reverse<Index>, Key, Author, Option<Arc<Entry>>);

/// A change or a purge of a key.
#[derive(Clone, Debug)]
struct Event {
    index: Index,
    key: Key,
    author: Author,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Change,
    Purge,
    /// The latest change to an existing key, after the change has exceeded the history's age limit. Only its author is
    /// retained.
    Expired,
}

/// The events that are retained while history is enabled.
#[derive(Clone, Debug)]
pub(super) struct Retained {
    pub(super) settings: Settings,
    pub(super) since: Index,
    /// The events, ordered by index and key. A purge or an expired change stays in this list until its key changes
    /// again.
    events: Vec<Event>,
    /// The event at which each key's retained history starts. This is the key's last purge or its last discarded
    /// change. Keys without retained events are omitted.
    starts: BTreeMap<Key, Event>,
}

impl Retained {
    const fn new(settings: Settings, since: Index) -> Self {
        Self { settings, since, events: Vec::new(), starts: BTreeMap::new() }
    }

    fn keys(&self) -> BTreeSet<&Key> {
        self.events.iter().map(|event| &event.key).collect()
    }

    fn changes<'a>(&'a self, key: &'a Key) -> impl Iterator<Item = &'a Event> {
        self.events.iter().filter(move |event| event.key == *key && event.kind == Kind::Change)
    }

    fn discard(&mut self, position: usize) {
        let event = self.events.remove(position);
        if self.keys().contains(&event.key) {
            self.starts.insert(event.key.clone(), event);
        } else {
            self.starts.remove(&event.key);
        }
    }

    fn discard_oldest(&mut self) {
        self.since = self.since.max(self.events[0].index);
        self.discard(0);
    }

    fn enforce_versions(&mut self) {
        let most = self.settings.max_versions as usize;
        while let Some(position) = self.events.iter().position(|event| self.changes(&event.key).count() >= most) {
            self.discard(position);
        }
    }
}

/// The keys under [`PREFIX`] and their complete history.
#[derive(Clone, Debug)]
pub(super) struct Model {
    /// Each state of the keys, paired with the index at which that state took effect. `None` marks indexes that a
    /// restore skipped.
    timeline: Vec<(Index, Option<Arc<Rows>>)>,
    restored_at: Index,
    pub(super) retained: Option<Retained>,
    /// The other prefixes that have history enabled. Each maps to its settings and the index at which its history
    /// starts. These prefixes never contain a key, and never overlap [`PREFIX`].
    pub(super) others: BTreeMap<Key, (Settings, Index)>,
}

impl Default for Model {
    fn default() -> Self {
        let timeline = vec![(Index(0), Some(Arc::default()))];
        Self { timeline, restored_at: Index(0), retained: None, others: BTreeMap::new() }
    }
}

impl Model {
    fn rows_at(&self, index: Index) -> Option<&Rows> {
        self.timeline[self.timeline.partition_point(|(from, _)| *from <= index) - 1].1.as_deref()
    }

    /// Returns the current entries.
    pub(super) fn rows(&self) -> &Rows {
        self.rows_at(Index(u64::MAX)).expect("the timeline ends with a known state")
    }

    fn entry_at(&self, key: &Key, index: Index) -> Option<Arc<Entry>> {
        self.rows_at(index)?.get(key).cloned()
    }

    /// Returns the key's entry as it was just before `change`.
    fn replaced_by(&self, change: &Event) -> Option<Arc<Entry>> {
        self.entry_at(&change.key, Index(change.index.0 - 1))
    }

    /// Returns the number of keys that have events, and the history's size in bytes. The byte limit applies to this
    /// size. The `hidden` key is not counted.
    pub(super) fn usage(&self, hidden: Option<&str>) -> (usize, u64) {
        let Some(retained) = &self.retained else { return (0, 0) };
        let events = retained.events.iter().filter(|event| hidden.is_none_or(|hidden| event.key != hidden));
        let changes = events.clone().filter(|event| event.kind == Kind::Change);
        let sizes = changes.map(|change| change.key.len() + self.replaced_by(change).map_or(0, |old| old.value.len()));
        let keys: BTreeSet<&Key> = events.map(|event| &event.key).collect();
        let bytes: usize = sizes.chain(keys.iter().map(|key| key.len())).map(|size| size + OVERHEAD_BYTES).sum();
        (keys.len(), bytes as u64)
    }

    fn enforce_bounds(&mut self) {
        self.retained.iter_mut().for_each(Retained::enforce_versions);
        while self.retained.as_ref().is_some_and(|retained| self.usage(None).1 > retained.settings.max_bytes) {
            self.retained.iter_mut().for_each(Retained::discard_oldest);
        }
    }

    /// Records `rows` as the state of the keys after the command at `index`.
    pub(super) fn write(&mut self, index: Index, author: Author, rows: Rows) {
        let before = self.rows();
        let keys = before.keys().chain(rows.keys());
        let changed: BTreeSet<Key> = keys.filter(|key| before.get(*key) != rows.get(*key)).cloned().collect();
        self.timeline.push((index, Some(Arc::new(rows))));
        for key in changed {
            let Some(retained) = &mut self.retained else { return };
            retained.events.retain(|event| event.key != key || event.kind == Kind::Change);
            retained.events.push(Event { index, key, author, kind: Kind::Change });
            self.enforce_bounds();
        }
    }

    /// Returns whether history can be enabled for a prefix with these settings.
    pub(super) fn accepts(&self, prefix: &Key, settings: Settings) -> bool {
        let overlaps = |other: &Key| other != prefix && (other.starts_with(prefix) || prefix.starts_with(other));
        (2..=1_000).contains(&settings.max_versions)
            && (Duration::from_secs(1)..=Duration::from_hours(87_600)).contains(&settings.max_age)
            && (1 << 10..=1 << 30).contains(&settings.max_bytes)
            && !self.others.keys().any(overlaps)
    }

    pub(super) fn enable(&mut self, index: Index, prefix: &Key, settings: Settings) {
        if *prefix == PREFIX {
            self.retained.get_or_insert_with(|| Retained::new(settings, index)).settings = settings;
            self.enforce_bounds();
        } else if self.accepts(prefix, settings) {
            self.others.entry(prefix.clone()).or_insert((settings, index)).0 = settings;
        }
    }

    /// Disables history for a prefix. Returns whether the prefix had history.
    pub(super) fn disable(&mut self, prefix: &Key) -> bool {
        if *prefix == PREFIX { self.retained.take().is_some() } else { self.others.remove(prefix).is_some() }
    }

    /// Returns the wall-clock time at which the oldest event exceeds the age limit.
    pub(super) fn next_expiry(&self) -> Option<Duration> {
        let retained = self.retained.as_ref()?;
        let oldest = retained.events.iter().find(|event| event.kind != Kind::Expired)?;
        Some(oldest.author.0.unwrap_or_default() + retained.settings.max_age)
    }

    /// Returns whether the check-and-set condition of a purge holds.
    pub(super) fn allows_purge(&self, scope: &Scope, cas: Option<Index>) -> bool {
        cas.zip(self.rows().get(scope.name())).is_none_or(|(cas, entry)| cas == entry.modify_index)
    }

    pub(super) fn prune(&mut self, time: Duration) {
        let rows = self.rows().clone();
        let Some(retained) = &mut self.retained else { return };
        while let Some(position) = retained.events.iter().position(|event| event.kind != Kind::Expired) {
            let oldest = retained.events[position].clone();
            if oldest.author.0.unwrap_or_default() + retained.settings.max_age > time {
                return;
            }
            retained.since = retained.since.max(oldest.index);
            retained.discard(position);
            if oldest.kind == Kind::Change && rows.contains_key(&oldest.key) && !retained.keys().contains(&oldest.key) {
                retained.starts.insert(oldest.key.clone(), oldest.clone());
                retained.events.insert(position, Event { kind: Kind::Expired, ..oldest });
            }
        }
    }

    pub(super) fn purge(&mut self, index: Index, author: Author, scope: &Scope) {
        let Some(retained) = &mut self.retained else { return };
        if *scope == Scope::Prefix(PREFIX.into()) {
            *retained = Retained::new(retained.settings, index);
            return;
        }
        let keys: Vec<Key> = retained.keys().into_iter().filter(|key| scope.contains(key)).cloned().collect();
        retained.events.retain(|event| !scope.contains(&event.key));
        for key in keys {
            let purge = Event { index, key: key.clone(), author, kind: Kind::Purge };
            retained.starts.insert(key, purge.clone());
            retained.events.push(purge);
        }
    }

    /// Returns the model that results from restoring an archive. `at` is the index of the restore, and `saved` is the
    /// index at which the archive was saved.
    pub(super) fn restore(&self, archive: &Self, saved: Index, at: Index) -> Self {
        let mut timeline = archive.timeline.clone();
        timeline.extend([(saved.next(), None), (at, Some(Arc::new(archive.rows().clone())))]);
        if archive.retained.is_some() || !archive.others.is_empty() {
            return Self {
                timeline,
                restored_at: at,
                retained: archive.retained.clone(),
                others: archive.others.clone(),
            };
        }
        let retained = self.retained.as_ref().map(|retained| Retained::new(retained.settings, at));
        let others = self.others.iter().map(|(prefix, (settings, _))| (prefix.clone(), (*settings, at))).collect();
        Self { timeline, restored_at: at, retained, others }
    }

    /// Selects the keys in `scope`. Leaves out the `hidden` key, which the caller is not allowed to read.
    pub(super) fn select<'a>(&'a self, scope: &'a Scope, hidden: Option<&'a str>) -> Result<Selection<'a>, Problem> {
        let retained = self.retained.as_ref().ok_or(Problem::NotEnabled)?;
        Ok(Selection { model: self, retained, scope, hidden })
    }
}

/// The keys that a request selects.
#[derive(Clone, Copy)]
pub(super) struct Selection<'a> {
    model: &'a Model,
    retained: &'a Retained,
    scope: &'a Scope,
    hidden: Option<&'a str>,
}

impl Selection<'_> {
    fn contains(self, key: &Key) -> bool {
        self.scope.contains(key) && self.hidden.is_none_or(|hidden| *key != hidden)
    }

    /// Returns the versions of a key, oldest first.
    fn versions_of(self, key: &Key) -> Vec<Version> {
        let Self { model, retained, .. } = self;
        let version = |it: &Event| (Reverse(it.index), key.clone(), it.author, model.entry_at(key, it.index));
        let first = retained.starts.get(key).filter(|start| start.kind != Kind::Purge).map(version).or_else(|| {
            let next = retained.changes(key).next();
            let entry = next.map_or_else(|| model.rows().get(key).cloned(), |change| model.replaced_by(change))?;
            Some((Reverse(entry.modify_index), key.clone(), (None, None), Some(entry)))
        });
        first.into_iter().chain(retained.changes(key).map(version)).collect()
    }

    /// Returns the versions, newest first.
    pub(super) fn versions(self) -> Vec<Version> {
        let keys = match self.scope {
            Scope::Key(key) => BTreeSet::from([key]),
            _ => self.retained.keys(),
        };
        let keys = keys.into_iter().filter(|key| self.contains(key));
        let mut versions: Vec<Version> = keys.flat_map(|key| self.versions_of(key)).collect();
        versions.sort_by_key(|(index, key, ..)| (*index, key.clone()));
        versions
    }

    /// Returns the index after which the history of the selected keys is complete.
    fn floor(self) -> Index {
        let starts = self.retained.starts.values().filter(|start| self.contains(&start.key));
        starts.map(|start| start.index).fold(self.retained.since, Index::max)
    }

    /// Returns the oldest index at which the selected keys can be read.
    pub(super) fn since(self) -> Index {
        let listed = if matches!(self.scope, Scope::Key(_)) { self.versions() } else { Vec::new() };
        listed.iter().map(|(Reverse(index), ..)| *index).fold(self.floor(), Index::min)
    }

    /// Returns the entries at an index. Fails if they are unavailable because of the retention limits, a purge or a
    /// restore.
    pub(super) fn at(self, index: Index) -> Result<Rows, Problem> {
        let is_complete = self.floor() <= index;
        let is_listed = matches!(self.scope, Scope::Key(_))
            && self
                .versions()
                .last()
                .is_some_and(|(Reverse(oldest), ..)| index == *oldest || index >= self.model.restored_at.max(*oldest));
        let mut rows =
            self.model.rows_at(index).filter(|_| is_complete || is_listed).ok_or(Problem::NotCovered)?.clone();
        rows.retain(|key, _| self.contains(key));
        Ok(rows)
    }

    /// Returns the keys whose existence, value or flags differ between the indexes `from` and `to`.
    pub(super) fn diff(self, from: Index, to: Index) -> Result<Vec<Difference>, Problem> {
        let (before, after) = (self.at(from)?, self.at(to)?);
        let keys: BTreeSet<&Key> = before.keys().chain(after.keys()).collect();
        let pairs = keys.into_iter().map(|key| (key.clone(), before.get(key).cloned(), after.get(key).cloned()));
        Ok(pairs.filter(|(_, before, after)| content(before.as_ref()) != content(after.as_ref())).collect())
    }

    /// Returns true if no selected key was changed, purged or restored after `index`.
    pub(super) fn is_unchanged_since(self, index: Index) -> bool {
        let mut events = self.retained.events.iter().filter(|event| self.contains(&event.key));
        self.model.restored_at <= index && events.all(|event| event.index <= index)
    }

    /// Returns the changes that a rollback would make if it ran at the index `now`. Returns `None` if the check-and-set
    /// condition `cas` fails.
    pub(super) fn rollback(
        self,
        now: Index,
        to: Index,
        cas: Option<Index>,
    ) -> Result<Option<Vec<Difference>>, Problem> {
        let steps = self.diff(Index(u64::MAX), to)?;
        let current = self.at(Index(u64::MAX))?;
        let modified = current.values().map(|entry| entry.modify_index).max().unwrap_or_default();
        let holds = |cas: Index| match self.scope {
            _ if cas == Index(0) => current.is_empty(),
            Scope::Key(_) if cas <= modified => cas == modified,
            _ => cas <= now && self.is_unchanged_since(cas),
        };
        Ok(cas.is_none_or(holds).then_some(steps))
    }
}

/// Returns an entry's value and flags. Diffs compare only these parts, and rollbacks restore them.
pub(super) fn content(entry: Option<&Arc<Entry>>) -> Option<(&[u8], u64)> {
    entry.map(|entry| (&entry.value[..], entry.flags))
}
