//! A model of the history of one prefix. The engine keeps an undo log for each key. The model instead keeps a full copy of the keys
//! at every index, and one list of the events that the bounds retain.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lictor_core::api::history::{Problem, Scope, Settings};
use lictor_core::api::kv::{Entry, Key};
use lictor_core::id::Index;
use lictor_core::time::Duration;
use uuid::Uuid;

use super::PREFIX;

/// The size that each event, and each key with events, counts for besides keys and values.
const OVERHEAD_BYTES: usize = 256;

/// The entries under [`PREFIX`].
pub(super) type Rows = BTreeMap<Key, Arc<Entry>>;

/// A key with its entries in two states.
pub(super) type Difference = (Key, Option<Arc<Entry>>, Option<Arc<Entry>>);

/// The time and the accessor of a write.
pub(super) type Author = (Option<Duration>, Option<Uuid>);

/// A version in the order of a listing: its index, key, author and entry.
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
    /// The last change of an existing key, after it has exceeded the age limit. Only its author is retained.
    Expired,
}

/// The retained part of the past while history is enabled.
#[derive(Clone, Debug)]
pub(super) struct Retained {
    pub(super) settings: Settings,
    pub(super) since: Index,
    /// The events by index and key. A purge or an expired change stays in this list until its key changes again.
    events: Vec<Event>,
    /// For keys with events, the last purge or discarded change.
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

/// The keys under [`PREFIX`] with their whole past.
#[derive(Clone, Debug)]
pub(super) struct Model {
    /// The keys from each index on. `None` marks indexes that a restore has skipped.
    timeline: Vec<(Index, Option<Arc<Rows>>)>,
    restored_at: Index,
    pub(super) retained: Option<Retained>,
}

impl Default for Model {
    fn default() -> Self {
        Self { timeline: vec![(Index(0), Some(Arc::default()))], restored_at: Index(0), retained: None }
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

    /// Returns the entry that a change has replaced.
    fn replaced_by(&self, change: &Event) -> Option<Arc<Entry>> {
        self.entry_at(&change.key, Index(change.index.0 - 1))
    }

    /// Returns the number of keys with events, and the size that counts towards the byte limit.
    pub(super) fn usage(&self) -> (usize, u64) {
        let Some(retained) = &self.retained else { return (0, 0) };
        let changes = retained.events.iter().filter(|event| event.kind == Kind::Change);
        let sizes = changes.map(|change| change.key.len() + self.replaced_by(change).map_or(0, |old| old.value.len()));
        let keys = retained.keys();
        let bytes: usize = sizes.chain(keys.iter().map(|key| key.len())).map(|size| size + OVERHEAD_BYTES).sum();
        (keys.len(), bytes as u64)
    }

    fn enforce_bounds(&mut self) {
        self.retained.iter_mut().for_each(Retained::enforce_versions);
        while self.retained.as_ref().is_some_and(|retained| self.usage().1 > retained.settings.max_bytes) {
            self.retained.iter_mut().for_each(Retained::discard_oldest);
        }
    }

    /// Records the entries after the command at `index`.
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

    pub(super) fn enable(&mut self, index: Index, settings: Settings) {
        self.retained.get_or_insert_with(|| Retained::new(settings, index)).settings = settings;
        self.enforce_bounds();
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

    /// Returns the model after the restore, at the index `at`, of an archive that was saved at the index `saved`.
    pub(super) fn restore(&self, archive: &Self, saved: Index, at: Index) -> Self {
        let mut timeline = archive.timeline.clone();
        timeline.extend([(saved.next(), None), (at, Some(Arc::new(archive.rows().clone())))]);
        let restarted = || self.retained.as_ref().map(|retained| Retained::new(retained.settings, at));
        Self { timeline, restored_at: at, retained: archive.retained.clone().or_else(restarted) }
    }

    /// Selects the keys in a scope, except for a key that the caller may not read.
    pub(super) fn select<'a>(&'a self, scope: &'a Scope, hidden: Option<&'a str>) -> Result<Selection<'a>, Problem> {
        let retained = self.retained.as_ref().ok_or(Problem::NotEnabled)?;
        Ok(Selection { model: self, retained, scope, hidden })
    }
}

/// The keys that a request is about.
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

    /// Returns the entries at an index, or fails if the bounds, a purge or a restore have made them unreadable.
    pub(super) fn at(self, index: Index) -> Result<Rows, Problem> {
        let starts = self.retained.starts.values().filter(|start| self.contains(&start.key));
        let is_complete = starts.map(|start| start.index).fold(self.retained.since, Index::max) <= index;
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

    /// Returns the keys whose existence, value or flags differ.
    pub(super) fn diff(self, from: Index, to: Index) -> Result<Vec<Difference>, Problem> {
        let (before, after) = (self.at(from)?, self.at(to)?);
        let keys: BTreeSet<&Key> = before.keys().chain(after.keys()).collect();
        let pairs = keys.into_iter().map(|key| (key.clone(), before.get(key).cloned(), after.get(key).cloned()));
        Ok(pairs.filter(|(_, before, after)| content(before.as_ref()) != content(after.as_ref())).collect())
    }

    /// Returns whether no selected key was changed, purged or restored after an index.
    pub(super) fn is_unchanged_since(self, index: Index) -> bool {
        let mut events = self.retained.events.iter().filter(|event| self.contains(&event.key));
        self.model.restored_at <= index && events.all(|event| event.index <= index)
    }

    /// Returns the changes that a rollback makes at the index `now`, or `None` if `cas` does not hold.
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

/// Returns the parts of an entry that a diff compares and a rollback restores.
pub(super) fn content(entry: Option<&Arc<Entry>>) -> Option<(&[u8], u64)> {
    entry.map(|entry| (&entry.value[..], entry.flags))
}
