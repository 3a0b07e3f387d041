//! Paginated key listings, and reads of a single key with its TTL.
//!
//! A page is built from the keys that the caller may read. Unreadable keys therefore never shorten a page, and the
//! continuation marker is always one of the names on the page.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Bound;
use std::sync::Arc;

use super::kv::position;
use super::rows::Row;
use super::table::end_of;
use super::{QueryResult, Store};
use crate::api::kv::{Key, MAX_PAGE_BYTES, Page, PageItems, PageRequest};
use crate::api::storage::{MAX_PARTS, Part, Report};
use crate::api::{Read, Response};
use crate::id::Index;
use crate::rules::acl::{Authority, KeyRange, Readable};

/// The maximum length of a name in a listing of sizes, without the prefix.
const PART_NAME_BYTES: usize = 256;

impl Store {
    /// Returns whether `authority` may read any key in a folder. Skips the ranges that its rules hide.
    pub(crate) fn has_readable_key(&self, folder: &[u8], authority: &Authority) -> bool {
        let has_key = |(Readable::All(range) | Readable::PerKey(range)): &Readable| {
            let mut rows = self.kv.rows_between(Bound::Included(&range.start), range.end_bound());
            rows.any(|(key, row)| row.is_ok() && authority.may_read_key(key))
        };
        let first = self.kv.entries_under(folder).next();
        first.is_some_and(|row| authority.may_read_key(row.key)) || authority.readable_keys(folder).iter().any(has_key)
    }

    /// Returns a page of the keys that `authority` may read.
    pub(crate) fn read_page_as(&self, request: &PageRequest, authority: &Authority) -> QueryResult {
        let readable = authority.readable_keys(&request.prefix).into_iter();
        let ranges: Vec<_> = readable.map(|(Readable::All(range) | Readable::PerKey(range))| range).collect();
        self.read_page(request, &ranges, |key| authority.may_read_key(key))
    }

    /// Returns a page of the keys for which `is_readable` is true, all of which must be in the sorted `ranges`. The cost
    /// is proportional to the page size plus the number of unreadable keys in those ranges. A folder costs one seek,
    /// regardless of how many keys it contains.
    fn read_page(
        &self,
        request: &PageRequest,
        ranges: &[KeyRange],
        is_readable: impl Fn(&[u8]) -> bool,
    ) -> QueryResult {
        if request.lists_sizes {
            let report = Box::new(self.read_sizes(request, is_readable));
            let changed = self.kv.changed();
            return self.page_result(changed, PageItems::Sizes(report), None);
        }
        let (mut entries, mut keys) = (Vec::new(), Vec::new());
        let (mut bytes, mut latest) = (0, Index(0));
        let (mut last, mut next) = (None, None);
        for (count, (name, row)) in self.listing(request, ranges, is_readable).enumerate() {
            // Include the index of the first key after the page. Creating that key changes the page, which gains a
            // continuation marker.
            latest = latest.max(row.modify_index);
            bytes += name.len() + if request.separator.is_some() { 0 } else { row.value.len() };
            if count > 0 && (count >= request.limit as usize || bytes > MAX_PAGE_BYTES) {
                next = last.map(Key::copy_from_slice);
                break;
            }
            last = Some(name);
            match request.separator {
                Some(_) => keys.push(Key::copy_from_slice(name)),
                None => entries.push((Arc::new(row.entry()), self.kv.expiries.lifetime(name))),
            }
        }
        let items = if request.separator.is_some() { PageItems::Keys(keys) } else { PageItems::Entries(entries) };
        self.page_result(self.kv.latest_deletion(&request.prefix, latest), items, next)
    }

    /// Adds up the readable keys in each folder below the prefix, and keeps the largest folders.
    fn read_sizes(&self, request: &PageRequest, is_readable: impl Fn(&[u8]) -> bool) -> Report {
        let name_of = |key| part_name(key, request.prefix.len());
        let mut rows = self.kv.entries_under(&request.prefix).filter(|row| is_readable(row.key)).peekable();
        let mut largest = BinaryHeap::new();
        let mut others = Part::default();

        // The keys of a folder are adjacent.
        while let Some(first) = rows.next() {
            let name = name_of(first.key);
            let mut keys = 1;
            let mut bytes = first.size();
            while let Some(row) = rows.next_if(|row| name_of(row.key) == name) {
                keys += 1;
                bytes += row.size();
            }

            largest.push((Reverse(bytes), name, keys));
            if largest.len() > request.limit.min(MAX_PARTS) as usize
                && let Some((Reverse(bytes), _, keys)) = largest.pop()
            {
                others.keys += keys;
                others.bytes += bytes;
            }
        }

        let parts = largest.into_sorted_vec().into_iter();
        let parts = parts.map(|(Reverse(bytes), name, keys)| Part { name: Key::copy_from_slice(name), keys, bytes });
        Report { prefix: request.prefix.clone(), parts: parts.collect(), others, ..Report::default() }
    }

    /// Returns one key with its TTL, as a page of at most one entry.
    pub(super) fn read_with_ttl(&self, key: &[u8]) -> QueryResult {
        let entry = self.kv.entry(key).map(|row| (Arc::new(row.entry()), self.kv.expiries.lifetime(key)));
        let changed = entry.as_ref().map_or_else(|| self.kv.get(key).0, |(entry, _)| entry.modify_index);
        self.page_result(changed, PageItems::Entries(entry.into_iter().collect()), None)
    }

    fn page_result(&self, changed: Index, items: PageItems, next: Option<Key>) -> QueryResult {
        let page = Page { items, next, store_index: self.visible_index() };
        let changed = changed.max(self.restored_at);
        let index = if page.is_empty() { self.kv.changed().max(changed) } else { changed };
        QueryResult { index: index.max(Index(1)), changed, reply: Ok(Response::KvPage(Read::new(Box::new(page)))) }
    }

    /// Lists the keys and folders after `request.after`, in byte order. A key is paired with its row. A folder is
    /// paired with the first readable row inside it.
    fn listing<'a>(
        &'a self,
        request: &'a PageRequest,
        ranges: &'a [KeyRange],
        is_readable: impl Fn(&[u8]) -> bool,
    ) -> impl Iterator<Item = (&'a [u8], Row<'a>)> {
        let prefix = &request.prefix[..];
        let separator = request.separator.as_deref().unwrap_or_default();
        let after = request.after.as_deref().filter(|after| *after >= prefix);
        let mut rows =
            Some(self.kv.rows_between(after.map_or(Bound::Included(prefix), Bound::Excluded), Bound::Unbounded));
        std::iter::from_fn(move || {
            loop {
                // Test the prefix first, so that the scan does not continue through a deleted tree that follows the
                // prefix.
                let (key, row) = rows.as_mut()?.next().filter(|(key, _)| key.starts_with(prefix))?;
                let Ok(row) = row else { continue };
                if !is_readable(key) {
                    let next = ranges.get(ranges.partition_point(|range| !range.ends_after(key)))?;
                    if !next.contains(key) {
                        rows = Some(self.kv.rows_between(Bound::Included(&next.start), Bound::Unbounded));
                    }
                    continue;
                }
                let Some(at) = position(&key[prefix.len()..], separator) else { return Some((key, row)) };
                let folder = &key[..prefix.len() + at + separator.len()];
                rows = match end_of(folder) {
                    Bound::Excluded(end) => Some(self.kv.rows_between(Bound::Included(&end[..]), Bound::Unbounded)),
                    _ => None,
                };
                if after.is_none_or(|after| folder > after) {
                    return Some((folder, row));
                }
            }
        })
    }
}

/// Returns the part of `key` from the offset `start` up to and including the next slash.
fn part_name(key: &[u8], start: usize) -> &[u8] {
    let rest = &key[start..key.len().min(start + PART_NAME_BYTES)];
    position(rest, b"/").map_or(rest, |at| &rest[..=at])
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::state::store::kv::{Command, Mode};

    fn store_of(keys: impl IntoIterator<Item = Vec<u8>>, value: &Bytes) -> Store {
        let mut store = Store::default();
        for key in keys {
            let put = Command::Put { key: key.into(), value: value.clone(), flags: 0, mode: Mode::Set };
            store.apply(store.index().next(), put.into());
        }
        store
    }

    #[test]
    fn sizes_list_the_largest_readable_folders() {
        let keys = ["a/x/1", "a/x/2", "a/x/secret", "a/y/1", "a/y/2", "a/y/3", "a/z", "a/secret/1", "b/1"];
        let store = store_of(keys.map(|key| key.as_bytes().to_vec()), &Bytes::new());
        let is_readable = |key: &[u8]| position(key, b"secret").is_none();
        let report = store.read_sizes(&PageRequest::sizes("a/".into(), 2), is_readable);

        let part = |name: &'static str, keys: u64| Part { name: name.into(), keys, bytes: keys * 104 };
        assert_eq!(report.parts, [part("y/", 3), part("x/", 2)]);
        assert_eq!(report.others, part("", 1));
    }

    /// Reads all pages of a listing, and returns the key and folder names on each page.
    fn pages(store: &Store, mut request: PageRequest, is_readable: impl Fn(&[u8]) -> bool) -> Vec<Vec<Key>> {
        let mut pages = Vec::new();
        loop {
            let result = store.read_page(&request, &[KeyRange::of_prefix(b"")], &is_readable);
            let Ok(Response::KvPage(read)) = result.reply else { panic!("no page") };
            pages.push(read.value.names().cloned().collect::<Vec<_>>());
            let Some(next) = read.value.next.clone() else { return pages };
            assert_eq!(read.value.names().last(), Some(&next));
            assert!(pages.len() < 100, "the listing does not advance");
            request = request.after(next);
        }
    }

    fn text(length: std::ops::Range<usize>) -> impl Strategy<Value = Vec<u8>> {
        vec(select(&[b'a', b'b', b'/', 255][..]), length)
    }

    proptest! {
        #[test]
        fn pages_add_up_to_the_listing_of_the_readable_keys(
            keys in btree_set(text(1..5), 0..30), prefix in text(0..2), separator in text(0..3), limit in 1..4u32,
        ) {
            let is_readable = |key: &[u8]| !key.ends_with(b"b");
            let readable = store_of(keys.iter().filter(|key| is_readable(key)).cloned(), &Bytes::new());
            let Response::KvKeys(expected) = readable.kv.keys(&prefix, &separator).1 else { panic!("no keys") };
            let request = PageRequest::keys(prefix.into(), separator.into(), limit);
            let pages = pages(&store_of(keys, &Bytes::new()), request, is_readable);
            prop_assert_eq!(pages.len(), expected.value.len().div_ceil(limit as usize).max(1));
            prop_assert_eq!(pages.concat(), expected.value);
        }
    }

    #[test]
    fn large_folders_keep_their_names_and_index() {
        let key = |number: usize| format!("{}/{}/{number}", number % 3, number % 7).into_bytes();
        let mut store = store_of((0..6_000).map(key), &Bytes::new());
        for step in 0..60 {
            let key = key(step * 97).into();
            let command = match step % 20 {
                19 => Command::DeleteTree { prefix: format!("{}/{}", step % 3, step % 7).into() },
                0..10 => Command::Put { key, value: "new".into(), flags: 0, mode: Mode::Set },
                _ => Command::Delete { key, cas: None },
            };
            store.apply(store.index().next(), command.into());

            for prefix in ["", "0", "1/", "2/3", "2/3/1", "3"].map(str::as_bytes) {
                let mut names = Vec::new();
                let index = store.kv.visit_under(prefix, |row| {
                    names.push(Key::copy_from_slice(&row.key[..prefix.len() + part_name(row.key, prefix.len()).len()]));
                });
                names.dedup();
                assert_eq!(store.kv.keys(prefix, b"/"), (index, Response::KvKeys(Read::new(names))), "step {step}");
            }
        }
    }

    #[test]
    fn a_page_skips_a_hidden_range_in_one_step() {
        let keys = (0..3_000).map(|number| format!("{}/{number}", number % 3).into_bytes());
        let store = store_of(keys, &Bytes::new());
        let tested = std::cell::Cell::new(0);
        let is_readable = |key: &[u8]| {
            tested.set(tested.get() + 1);
            key.starts_with(b"1/")
        };
        let request = PageRequest::keys(Key::new(), "/".into(), 10);
        let names: Vec<_> = store
            .listing(&request, &[KeyRange::of_prefix(b"1/")], is_readable)
            .map(|(name, _)| name.to_vec())
            .collect();
        assert_eq!(names, [b"1/"]);
        assert_eq!(tested.get(), 3);
    }

    #[test]
    fn a_page_is_bounded_in_bytes_but_never_empty() {
        for (size, lengths) in [(MAX_PAGE_BYTES / 3, &[2, 1][..]), (MAX_PAGE_BYTES + 1, &[1, 1, 1])] {
            let store = store_of([b"a".to_vec(), b"b".to_vec(), b"c".to_vec()], &vec![0; size].into());
            let pages = pages(&store, PageRequest::entries(Key::new(), 100), |_| true);
            assert_eq!(pages.iter().map(Vec::len).collect::<Vec<_>>(), lengths);
        }
    }
}
