//! The in-memory representation of the rows of the key-value table.
//!
//! Most keys have a short value, no flags and no lock. Such a row needs one allocation. Its overhead is 36 bytes in
//! that allocation, plus 24 bytes in the tree. An [`Entry`] has five times that overhead, so entries are created only
//! when a row is read.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::ops::{Bound, Deref};
use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;

use super::latest_writes::{LatestWrites, Range, Write};
use super::size::{self, Count};
use super::table::end_of;
use crate::api::kv::{Entry, Key};
use crate::id::{Index, SessionId};

/// The maximum length of a value that shares a buffer with its key.
///
/// The limit is small because the buffer can outlive its row. After the row is replaced, an inner node of the tree may
/// still use the key as a separator, which keeps the old value in memory too.
const PACKED_VALUE_BYTES: usize = 256;

/// The size of a row's header, which holds the key length, the create index and the modify index.
const HEADER_BYTES: usize = 4 + 8 + 8;

/// The size of the reference counts of an `Arc`.
const ARC_BYTES: usize = 16;

/// A row's share of the tree's memory.
const SLOT_BYTES: u64 = 56;

/// The memory of a row's [`Rare`] fields.
const RARE_BYTES: u64 = 128;

/// An [`Entry`] that borrows its key and its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fields<'a> {
    pub(super) key: &'a [u8],
    pub(super) value: &'a [u8],
    pub(super) flags: u64,
    pub(super) create_index: Index,
    pub(super) modify_index: Index,
    pub(super) lock_index: u64,
    pub(super) session: Option<SessionId>,
}

impl<'a> Fields<'a> {
    pub(super) fn of(entry: &'a Entry) -> Self {
        let Entry { ref key, ref value, flags, create_index, modify_index, lock_index, session } = *entry;
        Self { key, value, flags, create_index, modify_index, lock_index, session }
    }

    /// Returns a copy of the key. The copy does not keep the row in memory.
    pub(super) fn owned_key(&self) -> Key {
        Key::copy_from_slice(self.key)
    }

    /// Returns the estimated memory of a row with these fields, including its lock.
    pub(super) fn size(&self) -> u64 {
        let is_long = self.value.len() > PACKED_VALUE_BYTES;
        let packed = ARC_BYTES + HEADER_BYTES + self.key.len() + if is_long { 0 } else { self.value.len() };
        let long_value = if is_long { size::allocation(self.value.len()) } else { 0 };
        let is_plain = !is_long && self.flags == 0 && self.lock_index == 0 && self.session.is_none();
        let rare = if is_plain { 0 } else { RARE_BYTES };
        let lock = self.session.map_or(0, |_| size::keyed(size::LOCK_BYTES, self.key));
        SLOT_BYTES + size::allocation(packed) + long_value + rare + lock
    }

    /// Returns the entry with an empty value.
    pub(super) fn without_value(&self) -> Entry {
        self.with(self.owned_key(), Bytes::new())
    }

    fn with(&self, key: Key, value: Bytes) -> Entry {
        let Self { flags, create_index, modify_index, lock_index, session, .. } = *self;
        Entry { key, value, flags, create_index, modify_index, lock_index, session }
    }
}

/// A header, a key and a short value in one buffer. Ordered by key.
#[derive(Clone, Debug)]
struct Packed(Arc<[u8]>);

impl Packed {
    fn new(fields: &Fields<'_>, value: &[u8]) -> Self {
        let length = u32::try_from(fields.key.len()).expect("a key is smaller than 4 GiB").to_le_bytes();

        // Converting a `Vec` would allocate and copy twice.
        let mut shared: Arc<[u8]> = std::iter::repeat_n(0, HEADER_BYTES + fields.key.len() + value.len()).collect();
        let buffer = Arc::get_mut(&mut shared).expect("a new buffer is not shared");
        let (header, rest) = buffer.split_at_mut(HEADER_BYTES);
        header[..4].copy_from_slice(&length);
        header[4..12].copy_from_slice(&fields.create_index.0.to_le_bytes());
        header[12..].copy_from_slice(&fields.modify_index.0.to_le_bytes());

        let (key, rest) = rest.split_at_mut(fields.key.len());
        key.copy_from_slice(fields.key);
        rest.copy_from_slice(value);
        Self(shared)
    }

    fn header<const N: usize>(&self, at: usize) -> [u8; N] {
        *self.0[at..].first_chunk().expect("each row has a header")
    }

    fn key(&self) -> &[u8] {
        &self.0[HEADER_BYTES..][..u32::from_le_bytes(self.header(0)) as usize]
    }
}

impl Borrow<[u8]> for Packed {
    fn borrow(&self) -> &[u8] {
        self.key()
    }
}

impl Ord for Packed {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(other.key())
    }
}

impl PartialOrd for Packed {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Packed {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Packed {}

/// The fields that most rows do not need.
#[derive(Debug)]
struct Rare {
    flags: u64,
    lock_index: u64,
    session: Option<SessionId>,
    long_value: Option<Bytes>,
}

/// A row of the table.
#[derive(Clone, Copy, Debug)]
pub(super) struct Row<'a> {
    fields: Fields<'a>,
    packed: &'a Packed,
    rare: &'a Option<Arc<Rare>>,
    long_value: Option<&'a Bytes>,
}

impl<'a> Deref for Row<'a> {
    type Target = Fields<'a>;

    fn deref(&self) -> &Fields<'a> {
        &self.fields
    }
}

impl<'a> Row<'a> {
    fn of((packed, shared): (&'a Packed, &'a Option<Arc<Rare>>)) -> Self {
        let (key, rare) = (packed.key(), shared.as_deref());
        let long_value = rare.and_then(|rare| rare.long_value.as_ref());
        let fields = Fields {
            key,
            value: long_value.map_or(&packed.0[HEADER_BYTES + key.len()..], |value| value),
            flags: rare.map_or(0, |rare| rare.flags),
            create_index: Index(u64::from_le_bytes(packed.header(4))),
            modify_index: Index(u64::from_le_bytes(packed.header(12))),
            lock_index: rare.map_or(0, |rare| rare.lock_index),
            session: rare.and_then(|rare| rare.session),
        };
        Self { fields, packed, rare: shared, long_value }
    }

    /// Returns the row with its lock released. `index` is the index at which the holder's session ended.
    pub(super) fn released(self, index: Index) -> Self {
        Self { fields: Fields { session: None, modify_index: index, ..self.fields }, ..self }
    }

    /// Returns the entry, which shares its key and its value with the row.
    pub(super) fn entry(&self) -> Entry {
        let mut rest = Bytes::from_owner(Arc::clone(&self.packed.0));
        let key = rest.slice(HEADER_BYTES..HEADER_BYTES + self.key.len());
        bytes::Buf::advance(&mut rest, HEADER_BYTES + key.len());
        self.with(key, self.long_value.map_or(rest, Bytes::clone))
    }
}

/// A row that is kept outside the table, such as an earlier version of a key.
#[derive(Clone, Debug)]
pub(super) struct OwnedRow(Packed, Option<Arc<Rare>>);

impl OwnedRow {
    /// Creates a row with these fields. `long_value` holds the value if it is too long to share a buffer with the key.
    fn new(fields: Fields<'_>, long_value: Option<Bytes>) -> Self {
        let Fields { flags, lock_index, session, .. } = fields;
        let packed = Packed::new(&fields, if long_value.is_some() { &[] } else { fields.value });
        let is_plain = (flags, lock_index, session) == (0, 0, None) && long_value.is_none();
        Self(packed, (!is_plain).then(|| Arc::new(Rare { flags, lock_index, session, long_value })))
    }

    /// Returns a row with a copy of these fields.
    pub(super) fn copy_of(fields: Fields<'_>) -> Self {
        Self::new(fields, (fields.value.len() > PACKED_VALUE_BYTES).then(|| Bytes::copy_from_slice(fields.value)))
    }

    pub(super) fn row(&self) -> Row<'_> {
        Row::of((&self.0, &self.1))
    }
}

/// Creates an owned row that shares memory with the stored row. A [released](Row::released) row is copied instead,
/// because its stored form still contains the lock.
impl From<Row<'_>> for OwnedRow {
    fn from(row: Row<'_>) -> Self {
        let holder = row.rare.as_ref().and_then(|rare| rare.session);
        if row.session == holder {
            Self(row.packed.clone(), row.rare.clone())
        } else {
            Self::new(row.fields, row.long_value.cloned())
        }
    }
}

impl PartialEq for OwnedRow {
    fn eq(&self, other: &Self) -> bool {
        self.row().fields == other.row().fields
    }
}

impl Eq for OwnedRow {}

/// All rows, in the byte order of their keys. Cloning is O(1).
#[derive(Clone, Debug, Default)]
pub(super) struct Rows {
    tree: OrdMap<Packed, Option<Arc<Rare>>>,
    latest_writes: LatestWrites,
    /// The sum of the [sizes](Fields::size) of the rows.
    bytes: u64,
}

impl PartialEq for Rows {
    fn eq(&self, other: &Self) -> bool {
        self.after(None).map(|row| row.fields).eq(other.after(None).map(|row| row.fields))
    }
}

impl Rows {
    pub(super) fn len(&self) -> usize {
        self.tree.len()
    }

    pub(super) fn size(&self, count: Count) -> u64 {
        count.choose(self.bytes, || self.after(None).map(|row| row.size()))
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Row<'_>> {
        self.tree.get_key_value(key).map(Row::of)
    }

    /// Returns the rows after `key`, or all rows if `key` is `None`. Seeking takes O(log n).
    pub(super) fn after<'a>(&'a self, key: Option<&[u8]>) -> impl Iterator<Item = Row<'a>> + use<'a> {
        self.between(key.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)
    }

    /// Returns the rows whose keys begin with `prefix`. Finding both ends of the range takes O(log n).
    pub(super) fn under<'a>(&'a self, prefix: &[u8]) -> impl Iterator<Item = Row<'a>> + use<'a> {
        self.between(Bound::Included(prefix), end_of(prefix).as_ref().map(Vec::as_slice))
    }

    /// Returns the highest modify index under `prefix` in O(log n), or the higher one of a row that has been removed.
    pub(super) fn latest_write_under(&self, prefix: &[u8]) -> Index {
        let end = end_of(prefix);
        let end = if let Bound::Excluded(end) = &end { Some(&end[..]) } else { None };
        self.latest_writes.latest_in(Range { start: prefix, end }, |part| {
            let rows = self.between(Bound::Included(part.start), part.end.map_or(Bound::Unbounded, Bound::Excluded));
            rows.map(|row| row.modify_index).max().unwrap_or_default()
        })
    }

    /// Returns whether at least `count` keys begin with `prefix`, without decoding the rows.
    pub(super) fn has(&self, prefix: &[u8], count: usize) -> bool {
        let end = end_of(prefix);
        let mut rows = self.tree.range::<_, [u8]>((Bound::Included(prefix), end.as_ref().map(Vec::as_slice)));
        count == 0 || rows.nth(count - 1).is_some()
    }

    /// Returns the lock holder of each row whose key begins with `prefix`. This reads neither keys nor values, which
    /// saves a cache miss for each row.
    pub(super) fn holders_under<'a>(&'a self, prefix: &[u8]) -> impl Iterator<Item = Option<SessionId>> + use<'a> {
        let rows = self.tree.range::<_, [u8]>((Bound::Included(prefix), end_of(prefix).as_ref().map(Vec::as_slice)));
        rows.map(|(_, rare)| rare.as_ref().and_then(|rare| rare.session))
    }

    /// Returns the rows whose keys are between two bounds.
    pub(super) fn between<'a>(
        &'a self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
    ) -> impl Iterator<Item = Row<'a>> + use<'a> {
        self.tree.range::<_, [u8]>((from, to)).map(Row::of)
    }

    /// Inserts or replaces a row. The bytes are copied, because they may be slices of a much larger command or snapshot
    /// buffer. `replaced` is the size of the key's current row, or 0 if there is none. Passing it saves a lookup.
    pub(super) fn insert(&mut self, fields: Fields<'_>, replaced: u64) {
        let long_value = (fields.value.len() > PACKED_VALUE_BYTES).then(|| Bytes::copy_from_slice(fields.value));
        self.put(fields, long_value, replaced);
    }

    /// Inserts the row of a new key. Shares a long value with the same key's row in `other`, if the values are equal.
    pub(super) fn insert_sharing(&mut self, fields: Fields<'_>, other: &Self) {
        let known = other.get(fields.key).and_then(|row| row.long_value);
        match known.filter(|known| known[..] == *fields.value) {
            Some(value) => self.put(fields, Some(value.clone()), 0),
            None => self.insert(fields, 0),
        }
    }

    /// Releases the lock of a key at `index`, because its holder's session has ended.
    pub(super) fn release(&mut self, key: &[u8], index: Index) {
        let Some((packed, rare)) = self.tree.get_key_value(key).map(|(packed, rare)| (packed.clone(), rare.clone()))
        else {
            return;
        };
        let row = Row::of((&packed, &rare));
        self.put(row.released(index).fields, row.long_value.cloned(), row.size());
    }

    fn put(&mut self, fields: Fields<'_>, long_value: Option<Bytes>, replaced: u64) {
        self.bytes = self.bytes + fields.size() - replaced;
        let OwnedRow(packed, rare) = OwnedRow::new(fields, long_value);
        let is_new = self.tree.insert(packed, rare).is_none();
        self.latest_writes.record(Write { key: fields.key, index: fields.modify_index, is_new }, |start| {
            let rows = self.tree.range::<_, [u8]>((Bound::Included(start), Bound::Unbounded)).map(Row::of);
            rows.map(|row| (row.key, row.modify_index))
        });
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        if let Some((packed, rare)) = self.tree.remove_with_key(key) {
            self.bytes -= Row::of((&packed, &rare)).size();
            self.latest_writes.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;
    use uuid::Uuid;

    use super::*;

    fn entry() -> impl Strategy<Value = Entry> {
        let sizes = select(&[0, 1, PACKED_VALUE_BYTES, PACKED_VALUE_BYTES + 1][..]);
        let rare = (select(&[0, u64::MAX][..]), 0..2u64, prop::option::of(0..2u128));
        (vec(select(&[0, b'a', 255][..]), 0..4), sizes, any::<(u8, u64, u64)>(), rare).prop_map(
            |(key, size, (byte, created, modified), (flags, lock_index, session))| Entry {
                key: key.into(),
                value: vec![byte; size].into(),
                flags,
                create_index: Index(created),
                modify_index: Index(modified),
                lock_index,
                session: session.map(|id| SessionId(Uuid::from_u128(id))),
            },
        )
    }

    proptest! {
        #[test]
        fn rows_match_a_map_of_entries(changes in vec((entry(), 0..5), 1..60)) {
            let (mut rows, mut model) = (Rows::default(), BTreeMap::<Key, Entry>::new());
            for (entry, change) in changes {
                let (key, index) = (entry.key.clone(), entry.modify_index);
                match change {
                    0 => {
                        rows.remove(&key);
                        model.remove(&key);
                    }
                    1 => {
                        rows.release(&key, index);
                        model.entry(key.clone()).and_modify(|old| (old.session, old.modify_index) = (None, index));
                    }
                    _ => {
                        let replaced = rows.get(&key).map_or(0, |row| row.size());
                        rows.insert(Fields::of(&entry), replaced);
                        model.insert(key.clone(), entry);
                    }
                }
                prop_assert_eq!(rows.get(&key).map(|row| row.entry()), model.get(&key).cloned());
                prop_assert_eq!(rows.size(Count::Counter), rows.size(Count::Rows));
                let under: Vec<_> = model.values().filter(|entry| entry.key.starts_with(&key)).cloned().collect();
                prop_assert!(rows.has(&key, under.len()) && !rows.has(&key, under.len() + 1));
                prop_assert_eq!(rows.under(&key).map(|row| row.entry()).collect::<Vec<_>>(), under);
            }
            prop_assert!(rows.after(None).map(|row| row.fields).eq(model.values().map(Fields::of)));
        }
    }

    #[test]
    fn rows_equality_compares_values() {
        let with = |value| {
            let (create_index, modify_index, mut rows) = (Index(1), Index(1), Rows::default());
            rows.insert(
                Fields { key: b"a", value, flags: 0, create_index, modify_index, lock_index: 0, session: None },
                0,
            );
            rows
        };
        assert!(with(b"1") == with(b"1") && with(b"1") != with(b"2"));
    }
}
