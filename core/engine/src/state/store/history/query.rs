//! Reads of key history.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;

use super::key_log::KeyLog;
use super::listing::Listing;
use super::log_tree::{Node, Summary, walk};
use super::tracked::Tracked;
use crate::api::Error;
use crate::api::history::{
    Answer, Cursor, Difference, MAX_PAGE_BYTES, MAX_PAGE_ITEMS, Page, Prefix, Problem, Scope, size_of_item,
};
use crate::api::kv::{Entry, Key};
use crate::id::Index;
use crate::rules::acl::{Authority, KeyRange, Readable};
use crate::state::store::Store;

/// The history of the keys in a scope. Only keys that the caller may read are included.
pub(crate) struct Selection<'a> {
    store: &'a Store,
    tracked: &'a Tracked,
    scope: &'a Scope,
    /// The readable parts of the scope, in key order.
    ranges: Vec<KeyRange>,
    /// The summary of the logs in `ranges`.
    summary: Summary,
}

impl Store {
    /// Returns the prefixes with history that the caller may read, in byte order. Their sizes count only readable keys.
    pub(crate) fn history_prefixes(&self, caller: &Authority) -> Vec<Prefix> {
        let describe = |tracked: &Tracked| {
            if caller.may_read_keys_below(&tracked.prefix) {
                return tracked.summary();
            }
            let scope = Scope::Prefix(tracked.prefix.clone());
            let Summary { keys, bytes, .. } = Selection::new(self, tracked, &scope, caller).summary;
            Prefix { keys, bytes, ..tracked.summary() }
        };
        self.history.prefixes().iter().filter(|tracked| caller.may_read_key(&tracked.prefix)).map(describe).collect()
    }

    /// Returns whether reading the history of `scope` involves at least roughly `count` keys. Existing keys and keys
    /// with earlier versions are counted separately, and either count can reach the threshold.
    pub(crate) fn has_history_rows(&self, scope: &Scope, count: usize) -> bool {
        let Ok(tracked) = self.history.containing(scope) else { return false };
        self.has_rows(scope.name(), count) || tracked.logs_in(scope).nth(count).is_some()
    }

    /// Selects the history of the keys in `scope` that the caller may read.
    ///
    /// # Errors
    /// Fails if `scope` does not lie entirely within a single prefix that has history enabled.
    pub(crate) fn history_of<'a>(&'a self, scope: &'a Scope, caller: &Authority) -> Result<Selection<'a>, Error> {
        Ok(Selection::new(self, self.history.containing(scope)?, scope, caller))
    }
}

impl<'a> Selection<'a> {
    fn new(store: &'a Store, tracked: &'a Tracked, scope: &'a Scope, caller: &Authority) -> Self {
        let readable = match scope {
            Scope::Key(key) => Vec::from_iter(caller.may_read_key(key).then(|| Readable::All(KeyRange::of_key(key)))),
            Scope::Prefix(prefix) => caller.readable_keys(prefix),
        };
        let mut ranges = Vec::new();
        for readable in readable {
            match readable {
                Readable::All(range) => ranges.push(range),
                Readable::PerKey(range) => {
                    let current = store.kv.rows_between(Included(&range.start), range.end_bound()).map(|(key, _)| key);
                    let keys = tracked.logs().range(&range).map(|log| &log.key[..]).chain(current);
                    let keys: BTreeSet<_> = keys.filter(|key| caller.may_read_key(key)).collect();
                    ranges.extend(keys.into_iter().map(KeyRange::of_key));
                }
            }
        }
        let summary = Summary::of(ranges.iter().flat_map(|range| tracked.logs().cover(range)), &store.kv);
        Self { store, tracked, scope, ranges, summary }
    }

    /// Returns the selected ranges, starting after the key `after` if given.
    fn ranges_after(&self, after: Option<&Key>) -> impl Iterator<Item = KeyRange> {
        self.ranges.iter().filter_map(move |range| after.map_or_else(|| Some(range.clone()), |key| range.after(key)))
    }

    /// Returns the subtrees that hold the selected logs, starting after the key `after` if given.
    fn subtrees(&self, after: Option<&Key>) -> Vec<&'a Node> {
        self.ranges_after(after).flat_map(|range| self.tracked.logs().cover(&range)).collect()
    }

    /// Returns the index of the last change or purge of a selected key.
    pub(super) const fn last_event(&self) -> Index {
        self.summary.last_event
    }

    /// Returns an empty `KeyLog` as a placeholder if the queried key has no recorded history. Returns `None` if the key
    /// has history, or if the query is for a prefix.
    fn missing_log(&self) -> Option<KeyLog> {
        let Scope::Key(key) = self.scope else { return None };
        self.tracked.log(key).is_none().then(|| KeyLog::new(key.clone()))
    }

    /// Returns the *floor* of the selected keys' history. Every change after this index is still retained.
    fn floor(&self) -> Index {
        self.summary.floor.max(self.tracked.since)
    }

    /// Returns the index of the oldest retained version of the queried key, or `None` if the query is for a prefix.
    /// This version may predate `floor()`, the index after which the history is complete.
    fn oldest_version(&self) -> Option<Index> {
        let Scope::Key(key) = self.scope else { return None };
        let missing = self.missing_log();
        let log = self.tracked.log(key).or(missing.as_ref())?;
        // If the first change has created the key, version 0 does not exist.
        log.index_of(&self.store.kv, 0).or_else(|| log.index_of(&self.store.kv, 1))
    }

    /// Returns the oldest index at which the selected keys can be read.
    fn since(&self) -> Index {
        let floor = self.floor();
        self.oldest_version().map_or(floor, |oldest| oldest.min(floor))
    }

    /// Checks that the retained history can reconstruct the selected keys as they were at `index`.
    pub(super) fn check_covered(&self, index: Index) -> Result<(), Error> {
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
    pub(crate) fn versions(&self, page: &Page) -> Answer {
        let missing = self.missing_log();
        let mut versions = Listing::new(&self.store.kv, page.after.as_ref());
        self.subtrees(None).into_iter().for_each(|node| versions.add_subtree(node));
        if let Some(log) = &missing {
            versions.add_log(log);
        }
        let (versions, has_more) = fill(versions, page, |version| size_of_item(&version.key, [&version.entry]));
        let next = versions.last().filter(|_| has_more).map(|last| Cursor::new(last.index, last.key.clone()));
        Answer::Versions { prefix: self.tracked.prefix.clone(), since: self.since(), versions, next }
    }

    /// Returns a page of the entries as they were at `index`.
    ///
    /// # Errors
    /// Fails if history does not cover the index.
    pub(crate) fn entries_at(&self, index: Index, page: &Page) -> Result<Answer, Error> {
        self.check_covered(index)?;
        let ranges: Vec<_> = self.ranges_after(page.after.as_ref().map(|cursor| &cursor.key)).collect();
        let entries = ranges.iter().flat_map(|range| self.entries_in(range, index));
        let (entries, has_more) = fill(entries, page, |entry| entry.key.len() + entry.value.len());
        let next = entries.last().filter(|_| has_more).map(|last| Cursor::new(index, last.key.clone()));
        Ok(Answer::Entries { entries, next })
    }

    /// Returns the entries in `range` as they were at `index`.
    fn entries_in<'r>(&'r self, range: &'r KeyRange, index: Index) -> impl Iterator<Item = Arc<Entry>> {
        let table = &self.store.kv;
        let nodes = walk(self.tracked.logs().cover(range), move |node| node.may_have_existed(table, index));
        let mut start = Included(&range.start[..]);
        nodes.map(Some).chain([None]).flat_map(move |node| {
            // The keys between two nodes have no log, so they have not changed.
            let unchanged = table.rows_between(start, node.map_or(range.end_bound(), |node| Excluded(&node.first)));
            start = node.map_or(start, |node| Excluded(node.last()));
            let changed = node.and_then(Node::log).and_then(|log| log.entry_at(table, index));
            unchanged.filter_map(|(_, row)| Some(Arc::new(row.ok()?.entry()))).chain(changed)
        })
    }

    /// Returns a page of the differences between the indexes `from` and `to`. `to` defaults to the index at which the
    /// first page was read.
    ///
    /// # Errors
    /// Fails if history does not cover both indexes.
    pub(crate) fn diff(&self, from: Index, to: Option<Index>, page: &Page) -> Result<Answer, Error> {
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
        &self,
        from: Index,
        to: Index,
        after: Option<&Key>,
    ) -> impl Iterator<Item = Difference> + use<'a> {
        let table = &self.store.kv;
        let nodes = walk(self.subtrees(after), move |node| node.may_have_changed(table, from.min(to), from.max(to)));
        let logs = nodes.filter_map(Node::log).filter(move |log| log.number_at(from) != log.number_at(to));
        logs.filter_map(move |log| {
            let [before, after] = [from, to].map(|index| log.entry_at(table, index));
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
