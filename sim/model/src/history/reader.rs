//! The expected replies to history requests.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lictor_core::api::history::{
    Answer, Cursor, MAX_PAGE_BYTES, MAX_PAGE_ITEMS, MAX_ROLLBACK_BYTES, MAX_ROLLBACK_KEYS, Page, Problem, Request,
    Scope, Settings,
};
use lictor_core::api::kv::{Entry, Key};
use lictor_core::api::{Error, Reply, Response};
use lictor_core::id::Index;
use lictor_core::time::Duration;
use uuid::Uuid;

use super::{Event, Events, History, Keys, Retained, within};

/// A key and its entries in two states.
type Difference = (Key, Option<Arc<Entry>>, Option<Arc<Entry>>);
/// A version's index, key, time, accessor and entry.
type Version = (Index, Key, Option<Duration>, Option<Uuid>, Option<Arc<Entry>>);
/// The items of a page, and the cursor for the next page.
type Paged<T> = (Vec<T>, Option<Cursor>);

/// The content of a reply to a history request. Only the engine can construct an [`Answer`] itself.
#[derive(Debug, PartialEq)]
#[non_exhaustive]
pub enum Content {
    /// Each prefix with its settings, its `since` index, and its numbers of keys and bytes.
    Prefixes(Vec<(Key, Settings, Index, usize, u64)>),
    /// The prefix for which history is enabled, the oldest readable index, and a page of versions.
    Versions(Key, Index, Paged<Version>),
    /// A page of entries at an earlier index.
    Entries(Paged<Arc<Entry>>),
    /// Two indexes, and a page of the keys that differ between them.
    Diff(Index, Index, Paged<Difference>),
    /// The written and the deleted keys, or `None` if the condition failed.
    Rollback(Option<(Vec<Key>, Vec<Key>)>),
    /// An error.
    Refused(Problem),
}

impl Content {
    /// Extracts the content of a reply. Returns `None` if the reply is neither an [`Answer`] nor a history error.
    pub fn of(reply: &Reply) -> Option<Self> {
        let answer = match reply {
            Ok(Response::History(read)) => read.value.clone(),
            Err(Error::History { problem, .. }) => return Some(Self::Refused(*problem)),
            _ => return None,
        };
        Some(match answer {
            Answer::Prefixes(all) => Self::Prefixes(
                all.into_iter().map(|it| (it.prefix, it.settings, it.since, it.keys, it.bytes)).collect(),
            ),
            Answer::Versions { prefix, since, versions, next } => {
                let versions = versions.into_iter().map(|it| (it.index, it.key, it.time, it.accessor, it.entry));
                Self::Versions(prefix, since, (versions.collect(), next))
            }
            Answer::Entries { entries, next } => Self::Entries((entries, next)),
            Answer::Diff { from, to, differences, next } => {
                Self::Diff(from, to, (differences.into_iter().map(|it| (it.key, it.before, it.after)).collect(), next))
            }
            Answer::Rollback { is_applied, written, deleted } => {
                Self::Rollback(is_applied.then_some((written, deleted)))
            }
            _ => return None,
        })
    }
}

/// The key history of one state, as one caller sees it.
#[derive(Clone, Copy)]
pub struct Reader<'a> {
    pub(crate) history: &'a History,
    pub(crate) keys: &'a Keys,
    pub(crate) index: Index,
    pub(crate) restored_at: Index,
    pub(crate) may_read: &'a dyn Fn(&[u8]) -> bool,
}

impl<'a> Reader<'a> {
    /// Returns the expected reply to a read or a rollback, or the error of an invalid request. Returns `None` for other
    /// valid writes. `shows_accessors` is true if the caller may read ACL records.
    pub fn reply(self, request: &Request, shows_accessors: bool) -> Option<Content> {
        self.try_reply(request, shows_accessors).unwrap_or_else(|problem| Some(Content::Refused(problem)))
    }

    fn try_reply(self, request: &Request, shows_accessors: bool) -> Result<Option<Content>, Problem> {
        let follows = |page: &Page, key: &Key| page.after.as_ref().is_none_or(|cursor| *key > cursor.key);
        Ok(Some(match request {
            Request::Prefixes { .. } => {
                let readable = self.history.0.iter().filter(|(prefix, _)| (self.may_read)(prefix));
                let described = readable.map(|(prefix, retained)| {
                    let events = || retained.events.iter().filter(|(key, _)| (self.may_read)(key));
                    let bytes = events().map(|(key, events)| events.bytes(key)).sum();
                    (prefix.clone(), retained.settings, retained.since, events().count(), bytes)
                });
                Content::Prefixes(described.collect())
            }
            Request::Versions { scope, page, .. } => {
                let keys = self.select(scope)?;
                let since = keys.oldest_version().into_iter().fold(keys.floor(), Index::min);
                let start = page.after.as_ref().map(|cursor| (Reverse(cursor.index), &cursor.key));
                let rest = keys.versions().into_iter().filter(|(index, key, ..)| Some((Reverse(*index), key)) > start);
                let shown =
                    rest.map(|(index, key, time, by, entry)| (index, key, time, by.filter(|_| shows_accessors), entry));
                let page = page_of(shown, page, |(index, key, .., entry)| (*index, key, size(entry.as_ref())));
                Content::Versions(keys.prefix.clone(), since, page)
            }
            Request::At { scope, index, page, .. } => {
                let entries = self.select(scope)?.at(*index)?.into_values().filter(|entry| follows(page, &entry.key));
                Content::Entries(page_of(entries.cloned(), page, |entry| (*index, &entry.key, entry.value.len())))
            }
            Request::Diff { scope, from, to, page, .. } => {
                let to = to.or(page.after.as_ref().map(|cursor| cursor.index)).unwrap_or(self.index);
                let rest = self.select(scope)?.diff(*from, to)?.into_iter().filter(|(key, ..)| follows(page, key));
                let page = page_of(rest, page, |(key, old, new)| (to, key, size(old.as_ref()) + size(new.as_ref())));
                Content::Diff(*from, to, page)
            }
            Request::Rollback { scope, to, cas } => {
                let steps = Self { may_read: &|_| true, ..self }.rollback(scope, *to, *cas, None)?;
                Content::Rollback(steps.as_deref().map(written_and_deleted))
            }
            Request::Enable { prefix, settings } => return self.history.accepts(prefix, *settings).map(|()| None),
            Request::Purge { scope: Scope::Prefix(_), cas: Some(_), .. } => return Err(Problem::Invalid),
            _ => return Ok(None),
        }))
    }

    fn select(self, scope: &'a Scope) -> Result<Selection<'a>, Problem> {
        let prefix = self.history.prefix_of(scope.name()).ok_or(Problem::NotEnabled)?;
        Ok(Selection { reader: self, prefix, retained: &self.history.0[prefix], scope })
    }

    /// Returns the changes that a rollback makes. Returns `None` if `cas` fails, or if a key has changed since the
    /// leader authorized the rollback at `judged_at`.
    pub(crate) fn rollback(
        self,
        scope: &Scope,
        to: Index,
        cas: Option<Index>,
        judged_at: Option<Index>,
    ) -> Result<Option<Vec<Difference>>, Problem> {
        let keys = self.select(scope)?;
        let steps = keys.diff(self.index, to)?;
        let modified = within(self.keys, scope).map(|(_, entry)| entry.modify_index).max().unwrap_or_default();
        let is_unchanged_since = |index: Index| {
            let mut all = keys.events().flat_map(|(_, events)| events.start.iter().chain(&events.changes));
            (self.restored_at..=self.index).contains(&index) && all.all(|event| event.index <= index)
        };
        let holds = |cas: Index| {
            let is_exact = cas == Index(0) || matches!(scope, Scope::Key(_)) && cas <= modified;
            if is_exact { cas == modified } else { is_unchanged_since(cas) }
        };
        if !cas.is_none_or(holds) || !judged_at.is_none_or(is_unchanged_since) {
            return Ok(None);
        }
        let bytes: usize = steps.iter().map(|(key, _, after)| key.len() + size(after.as_ref())).sum();
        if steps.len() > MAX_ROLLBACK_KEYS || bytes > MAX_ROLLBACK_BYTES {
            Err(Problem::TooLarge)
        } else {
            Ok(Some(steps))
        }
    }
}

/// The readable keys in the scope of a request.
#[derive(Clone, Copy)]
struct Selection<'a> {
    reader: Reader<'a>,
    prefix: &'a Key,
    retained: &'a Retained,
    scope: &'a Scope,
}

impl<'a> Selection<'a> {
    fn events(self) -> impl Iterator<Item = (&'a Key, &'a Arc<Events>)> {
        within(&self.retained.events, self.scope).filter(move |(key, _)| (self.reader.may_read)(key))
    }

    /// Returns the versions of a key, oldest first.
    fn versions_of(self, key: &Key) -> Vec<Version> {
        let events = self.retained.events.get(key).cloned().unwrap_or_default();
        let version = |it: &Arc<Event>| (it.index, key.clone(), it.stamp.time, it.stamp.accessor, it.after.clone());
        let first = events.start.as_ref().filter(|start| !start.is_purge).map(version).or_else(|| {
            let entry = events.changes.first().map_or(self.reader.keys.get(key), |change| change.before.as_ref())?;
            Some((entry.modify_index, key.clone(), None, None, Some(Arc::clone(entry))))
        });
        first.into_iter().chain(events.changes.iter().map(version)).collect()
    }

    /// Returns the versions, newest first.
    fn versions(self) -> Vec<Version> {
        let mut versions = match self.scope {
            Scope::Key(key) => self.versions_of(key),
            _ => self.events().flat_map(|(key, _)| self.versions_of(key)).collect(),
        };
        versions.sort_by_key(|(index, ..)| Reverse(*index));
        versions
    }

    /// Returns the index of the oldest version, if the scope is a single key.
    fn oldest_version(self) -> Option<Index> {
        let Scope::Key(key) = self.scope else { return None };
        self.versions_of(key).first().map(|(index, ..)| *index)
    }

    /// Returns the index after which the history of the selected keys is complete.
    fn floor(self) -> Index {
        self.events().filter_map(|(_, it)| it.start.as_ref()).map(|it| it.index).fold(self.retained.since, Index::max)
    }

    /// Returns the entries at an index. Fails if the retention limits, a purge or a restore have made them unavailable.
    fn at(self, index: Index) -> Result<BTreeMap<&'a Key, &'a Arc<Entry>>, Problem> {
        if index > self.reader.index {
            return Err(Problem::Invalid);
        }
        let is_listed = |oldest: Index| index == oldest || index >= self.reader.restored_at.max(oldest);
        let is_covered = self.floor() <= index || self.oldest_version().is_some_and(is_listed);
        let keys = self.retained.past.get_prev(&index).and_then(|(_, keys)| keys.as_ref());
        let keys = keys.filter(|_| is_covered).ok_or(Problem::NotCovered)?;
        Ok(within(keys, self.scope).filter(|(key, _)| (self.reader.may_read)(key)).collect())
    }

    /// Returns the keys whose existence, value or flags differ between two indexes.
    fn diff(self, from: Index, to: Index) -> Result<Vec<Difference>, Problem> {
        let before = self.at(from)?;
        let after = self.at(to)?;
        let keys: BTreeSet<&Key> = before.keys().chain(after.keys()).copied().collect();
        let pairs = keys.into_iter().map(|key| (key, before.get(key).copied(), after.get(key).copied()));
        let content = |entry: Option<&'a Arc<Entry>>| entry.map(|entry| (&entry.value, entry.flags));
        let changed = pairs.filter(|(_, before, after)| content(*before) != content(*after));
        Ok(changed.map(|(key, before, after)| (key.clone(), before.cloned(), after.cloned())).collect())
    }
}

fn size(entry: Option<&Arc<Entry>>) -> usize {
    entry.map_or(0, |entry| entry.value.len())
}

/// Returns the keys that a rollback writes, and those that it deletes.
pub(crate) fn written_and_deleted(steps: &[Difference]) -> (Vec<Key>, Vec<Key>) {
    let keys = |exists| steps.iter().filter(|(.., new)| new.is_some() == exists).map(|(key, ..)| key.clone()).collect();
    (keys(true), keys(false))
}

/// Returns the first page of `items`. `describe` returns an item's cursor and the size of its values.
fn page_of<T>(items: impl Iterator<Item = T>, page: &Page, describe: impl Fn(&T) -> (Index, &Key, usize)) -> Paged<T> {
    let mut taken = Vec::new();
    let mut bytes = 0;
    for item in items {
        let (_, key, size) = describe(&item);
        bytes += key.len() + size;
        let is_full = [page.limit, MAX_PAGE_ITEMS].contains(&taken.len()) || bytes > MAX_PAGE_BYTES;
        if let Some((index, key, _)) = taken.last().filter(|_| is_full).map(&describe) {
            let next = Cursor::new(index, key.clone());
            return (taken, Some(next));
        }
        taken.push(item);
    }
    (taken, None)
}
