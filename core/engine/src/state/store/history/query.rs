//! Reads of key history.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::key_log::KeyLog;
use super::tracked::Tracked;
use crate::api::Error;
use crate::api::history::{
    Answer, Cursor, Difference, MAX_PAGE_BYTES, MAX_PAGE_ITEMS, Page, Prefix, Problem, Scope, size_of_item,
};
use crate::api::kv::{Entry, Key};
use crate::id::Index;
use crate::state::store::Store;
use crate::state::store::table::merge;

/// The history of the keys in a scope. Only keys that the caller may read are included.
#[derive(Clone, Copy)]
pub(crate) struct Selection<'a> {
    store: &'a Store,
    tracked: &'a Tracked,
    scope: &'a Scope,
    is_visible: &'a dyn Fn(&[u8]) -> bool,
}

impl Store {
    /// Returns the prefixes with history, in byte order.
    pub(crate) fn history_prefixes(&self) -> impl Iterator<Item = Prefix> {
        self.history.prefixes().iter().map(Tracked::summary)
    }

    /// Returns whether reading the history of `scope` involves at least roughly `count` keys. Existing keys and keys
    /// with earlier versions are counted separately, and either count can reach the threshold.
    pub(crate) fn has_history_rows(&self, scope: &Scope, count: usize) -> bool {
        let Ok(tracked) = self.history.containing(scope) else { return false };
        self.has_rows(scope.name(), count) || tracked.logs_in(scope, None).nth(count).is_some()
    }

    /// Selects the history of the keys in `scope` for which `is_visible` is true.
    ///
    /// # Errors
    /// Fails if `scope` does not lie entirely within a single prefix that has history enabled.
    pub(crate) fn history_of<'a>(
        &'a self,
        scope: &'a Scope,
        is_visible: &'a dyn Fn(&[u8]) -> bool,
    ) -> Result<Selection<'a>, Error> {
        Ok(Selection { store: self, tracked: self.history.containing(scope)?, scope, is_visible })
    }
}

impl<'a> Selection<'a> {
    /// Returns the logs of the selected keys, starting after the key `after` if given.
    pub(super) fn logs(self, after: Option<&Key>) -> impl Iterator<Item = &'a KeyLog> + use<'a> {
        self.tracked.logs_in(self.scope, after).filter(move |log| (self.is_visible)(&log.key))
    }

    /// Returns an empty `KeyLog` as a placeholder if the queried key has no recorded history. Returns `None` if the key
    /// has history, or if the query is for a prefix.
    fn missing_log(self) -> Option<KeyLog> {
        let Scope::Key(key) = self.scope else { return None };
        self.tracked.log(key).is_none().then(|| KeyLog::new(key.clone()))
    }

    /// Returns the *floor* of the selected keys' history. Every change after this index is still retained.
    fn floor(self) -> Index {
        self.logs(None).map(KeyLog::floor).fold(self.tracked.since, Index::max)
    }

    /// Returns the index of the oldest retained version of the queried key, or `None` if the query is for a prefix.
    /// This version may predate `floor()`, the index after which the history is complete.
    fn oldest_version(self) -> Option<Index> {
        let Scope::Key(key) = self.scope else { return None };
        let missing = self.missing_log();
        self.tracked.log(key).or(missing.as_ref())?.index_of(&self.store.kv, 0)
    }

    /// Returns the oldest index at which the selected keys can be read.
    fn since(self) -> Index {
        let floor = self.floor();
        self.oldest_version().map_or(floor, |oldest| oldest.min(floor))
    }

    /// Checks that the retained history can reconstruct the selected keys as they were at `index`.
    pub(super) fn check_covered(self, index: Index) -> Result<(), Error> {
        let (scope, current) = (self.scope, self.store.visible_index());
        if index > current {
            let text = format!("index {index} does not exist yet on this server: use an index up to {current}");
            return Err(Problem::Invalid.error(text));
        }
        let refuse = |rest: String| {
            Err(Problem::NotCovered.error(format!("the history of the {scope} does not cover index {index}{rest}")))
        };
        if let Some(gap) = self.tracked.gaps.iter().find(|gap| gap.after < index && index < gap.before) {
            return refuse(format!(
                ", because a snapshot restore discarded the state at that index: use index {} or {}",
                gap.after, gap.before
            ));
        }
        let (floor, restored_at) = (self.floor(), self.store.restored_at);
        // Gaps below the floor are not recorded. The oldest version may therefore not be valid for the indexes between
        // its own index and the last restore.
        let usable = match self.oldest_version() {
            Some(oldest) if index == oldest => return Ok(()),
            Some(oldest) => floor.min(oldest.max(restored_at)),
            None => floor,
        };
        if index >= usable {
            return Ok(());
        }
        refuse(format!(", because earlier changes were not recorded or were discarded: use index {usable} or later"))
    }

    /// Returns a page of versions, newest first.
    pub(crate) fn versions(self, page: &Page) -> Answer {
        let (table, missing) = (&self.store.kv, self.missing_log());
        let start = page.after.as_ref().map(|cursor| (Reverse(cursor.index), &cursor.key));
        // Collect one extra item to find out whether another page follows.
        let wanted = limit_of(page) + 1;
        let mut newest = BTreeMap::new();
        let logs: Vec<&KeyLog> = self.logs(None).collect();
        for log in logs.into_iter().chain(missing.as_ref()) {
            for number in (0..=log.len()).rev() {
                let Some(index) = log.index_of(table, number) else { break };
                let position = (Reverse(index), &log.key);
                if start.is_some_and(|start| position <= start) {
                    continue;
                }
                newest.insert(position, (log, number));
                if newest.len() > wanted && newest.pop_last().is_some_and(|(last, _)| last == position) {
                    break;
                }
            }
        }
        let versions = newest.into_iter().map(|((Reverse(index), _), (log, number))| log.version(table, number, index));
        let (versions, has_more) = fill(versions, page, |version| size_of_item(&version.key, [&version.entry]));
        let next = versions.last().filter(|_| has_more).map(|last| Cursor::new(last.index, last.key.clone()));
        Answer::Versions { prefix: self.tracked.prefix.clone(), since: self.since(), versions, next }
    }

    /// Returns a page of the entries as they were at `index`.
    ///
    /// # Errors
    /// Fails if history does not cover the index.
    pub(crate) fn entries_at(self, index: Index, page: &Page) -> Result<Answer, Error> {
        self.check_covered(index)?;
        let (table, name) = (&self.store.kv, self.scope.name());
        let after = page.after.as_ref().map(|cursor| &cursor.key).filter(|after| *after >= name);
        let first = table.entry(name).filter(|_| after.is_none());
        let rest = matches!(self.scope, Scope::Prefix(_)).then(|| table.entries_after(Some(after.unwrap_or(name))));
        let unchanged = (first.into_iter().chain(rest.into_iter().flatten()))
            .take_while(|row| self.scope.contains(row.key))
            .filter(|row| self.tracked.log(row.key).is_none() && (self.is_visible)(row.key))
            .map(|row| (row.key, Arc::new(row.entry())));
        let changed = self.logs(after).filter_map(|log| Some((&log.key[..], log.entry_at(table, index)?)));
        let entries = merge(changed, unchanged).map(|(_, entry)| entry);
        let (entries, has_more) = fill(entries, page, |entry| entry.key.len() + entry.value.len());
        let next = entries.last().filter(|_| has_more).map(|last| Cursor::new(index, last.key.clone()));
        Ok(Answer::Entries { entries, next })
    }

    /// Returns a page of the differences between the indexes `from` and `to`. `to` defaults to the index at which the
    /// first page was read.
    ///
    /// # Errors
    /// Fails if history does not cover both indexes.
    pub(crate) fn diff(self, from: Index, to: Option<Index>, page: &Page) -> Result<Answer, Error> {
        let cursor = page.after.as_ref();
        let to = to.or(cursor.map(|cursor| cursor.index)).unwrap_or_else(|| self.store.visible_index());
        self.check_covered(from)?;
        self.check_covered(to)?;
        let differences = self.differences(from, to, cursor.map(|cursor| &cursor.key));
        let (differences, has_more) = fill(differences, page, |it| size_of_item(&it.key, [&it.before, &it.after]));
        let next = differences.last().filter(|_| has_more).map(|last| Cursor::new(to, last.key.clone()));
        Ok(Answer::Diff { from, to, differences, next })
    }

    /// Returns the keys whose content differs between the log indexes `from` and `to`. The retained history must cover
    /// both indexes. For paging, skips all keys up to and including `after`.
    pub(super) fn differences(
        self,
        from: Index,
        to: Index,
        after: Option<&Key>,
    ) -> impl Iterator<Item = Difference> + use<'a> {
        self.logs(after).filter_map(move |log| {
            let [before, after] = [from, to].map(|index| log.entry_at(&self.store.kv, index));
            let differs = content(before.as_deref()) != content(after.as_deref());
            differs.then(|| Difference { key: log.key.clone(), before, after })
        })
    }
}

/// Returns the parts of an entry that a diff compares and a rollback restores.
fn content(entry: Option<&Entry>) -> Option<(&[u8], u64)> {
    entry.map(|entry| (&entry.value[..], entry.flags))
}

fn limit_of(page: &Page) -> usize {
    if page.limit == 0 { MAX_PAGE_ITEMS } else { page.limit.min(MAX_PAGE_ITEMS) }
}

/// Collects the items of one page. Also returns whether more items follow.
fn fill<T>(items: impl Iterator<Item = T>, page: &Page, size: impl Fn(&T) -> usize) -> (Vec<T>, bool) {
    let (mut taken, mut bytes) = (Vec::new(), 0);
    for item in items {
        bytes += size(&item);
        if taken.len() == limit_of(page) || bytes > MAX_PAGE_BYTES && !taken.is_empty() {
            return (taken, true);
        }
        taken.push(item);
    }
    (taken, false)
}
