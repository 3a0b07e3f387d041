//! Encodes a store into the chunks of its image.

use std::borrow::{Borrow, Cow};
use std::fmt;

use bytes::Bytes;
use uuid::Uuid;

use super::frame::{HEADER_BYTES, Header, MAX_PAYLOAD_BYTES};
use super::history;
use super::row::Row;
use crate::api::kv::Key;
use crate::id::{Index, SessionId};
use crate::protocol::Protocol;
use crate::state::store::acl::RECORD_TOMBSTONE;
use crate::state::store::catalog::{CatalogTopic, Name};
use crate::state::store::expiry::{Clock, Expiry};
use crate::state::store::kv::Sweeping;
use crate::state::store::{QuotaGrace, Store, table};

/// The number of rows to sweep before encoding each chunk. The store applies large changes, such as tree deletions,
/// lazily. Sweeping applies these pending changes to the rows.
const SWEPT_ROWS: usize = 4096;

/// An encoder that produces a store's image in chunks. Cloning is O(1), and a clone continues from the same chunk. A
/// sender can therefore keep a clone as a resume point.
#[derive(Clone)]
pub struct Encoder {
    meta: Bytes,
    store: Store,
    chunk_bytes: usize,
    next: Next,
    chunks: u32,
    rows: u64,
    checksums: u32,
}

/// The position of the next row to encode. This is either the start of a table, or the row after a given key.
#[derive(Clone, Debug)]
pub(super) enum Next {
    Head,
    Sessions(Option<SessionId>),
    Entries(Option<Key>),
    Tombstones(Option<Key>),
    Staged(Option<u32>),
    CatalogTotals,
    Nodes(Option<Name>),
    Services(Option<(Name, Name)>),
    Checks(Option<(Name, Name)>),
    Coordinates(Option<Name>),
    ModifyIndexes(Option<CatalogTopic>),
    SessionTotals,
    NodeSessions(Option<Name>),
    LockDelays(Option<Key>),
    QueryTotals,
    Queries(Option<Uuid>),
    TokenTotals,
    Tokens(Option<String>),
    TokenTombstones(Option<Key>),
    CheckDefinitions(Option<(Name, Name)>),
    ServiceDetails(Option<(Name, Name)>),
    AclTotals,
    Policies(Option<Uuid>),
    Roles(Option<Uuid>),
    RecordTombstones(Option<Key>),
    Replica,
    AuthTotals,
    AuthMethods(Option<String>),
    BindingRules(Option<Uuid>),
    HistoryPrefixes(Option<Key>),
    HistoryBases(Option<Key>),
    HistoryChanges(Option<(Key, Index)>),
    HistoryMarks(Option<Key>),
    ExpiryClock,
    Expiries(Option<Key>),
    Results,
    Writers(Option<u64>),
    Epochs(Option<usize>),
    Quota,
    SoftLimits,
    Ancestors,
    Enrollment,
    JoinTokens(Option<Uuid>),
    Machines(Option<Name>),
    End,
    Nothing,
}

impl Encoder {
    /// Creates an encoder for `store` with chunks of about `chunk_bytes`. A row that is larger than that gets a
    /// separate chunk. `meta` is stored in the image and returned by [`Decoder::finish`](super::Decoder::finish).
    #[must_use]
    pub fn new(meta: Bytes, store: Store, chunk_bytes: usize) -> Self {
        let chunk_bytes = chunk_bytes.min(MAX_PAYLOAD_BYTES);
        Self { meta, store, chunk_bytes, next: Next::Head, chunks: 0, rows: 0, checksums: 0 }
    }

    /// Returns the number of chunks encoded so far, which is also the number of the next chunk.
    #[must_use]
    pub fn pieces(&self) -> u32 {
        self.chunks
    }

    /// Returns the store without encoding the remaining chunks.
    #[must_use]
    pub fn into_store(self) -> Store {
        self.store
    }

    /// Takes the store out of an encoder that will encode no further chunk.
    pub(crate) fn take_store(&mut self) -> Store {
        std::mem::take(&mut self.store)
    }

    /// Returns whether the last chunk has been encoded.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        matches!(self.next, Next::Nothing)
    }

    /// Returns the next chunk, or `None` after the last chunk. The cost depends on the size of the chunk, not on the
    /// size of the store.
    pub fn next_piece(&mut self) -> Option<Bytes> {
        let chunk = match self.next {
            Next::Head => self.head(),
            Next::End => self.end(),
            Next::Nothing => return None,
            _ => self.some_rows(),
        };
        // No rows were left, so emit the last chunk instead.
        let chunk = if chunk.rows == 0 { self.end() } else { chunk };
        Some(self.seal(chunk))
    }

    fn seal(&mut self, chunk: Chunk) -> Bytes {
        let Chunk { mut bytes, rows, .. } = chunk;
        let checksum = Header::seal(self.store.protocol, self.chunks, &mut bytes);
        self.checksums = crc32c::crc32c_append(self.checksums, &checksum.to_le_bytes());
        self.chunks += 1;
        self.rows += rows;
        bytes.into()
    }

    /// Encodes the snapshot's first chunk. It holds singleton rows, such as the metadata and the autopilot settings.
    fn head(&mut self) -> Chunk {
        let store = &self.store;
        let mut chunk = Chunk::new(self.store.protocol, 0);
        chunk.push(&Row::Meta { meta: &self.meta });
        chunk.push(&Row::State {
            applied: store.applied,
            shift: store.shift,
            restored_at: store.restored_at,
            restored: store.restored,
        });
        chunk.push(&Row::Autopilot { settings: Cow::Borrowed(&store.autopilot) });
        chunk.push(&Row::Kv { changed: store.kv.changed(), floor: store.kv.floor() });
        if let Some(staging) = &store.staging {
            chunk.push(&Row::Restoring { id: staging.id(), last_step: staging.last_step() });
        }
        self.next = Next::Sessions(None);
        chunk
    }

    /// Encodes the last chunk.
    fn end(&mut self) -> Chunk {
        let mut chunk = Chunk::new(self.store.protocol, 0);
        chunk.push(&Row::End { pieces: self.chunks, rows: self.rows, checksums: self.checksums });
        self.next = Next::Nothing;
        chunk
    }

    /// Encodes as many rows as fit into one chunk. The chunk is empty if no rows are left.
    fn some_rows(&mut self) -> Chunk {
        // Settle some rows, because every chunk has to search the unsettled rows again.
        self.store.sweep(Sweeping { rows: SWEPT_ROWS, ..Sweeping::default() });
        let mut chunk = Chunk::new(self.store.protocol, self.chunk_bytes);
        while !chunk.full && !matches!(self.next, Next::End) {
            self.next = table_rows(&self.store, &self.next, &mut chunk);
        }
        chunk
    }
}

impl Iterator for Encoder {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        self.next_piece()
    }
}

impl fmt::Debug for Encoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Encoder").field("store", &self.store).field("pieces", &self.chunks).finish_non_exhaustive()
    }
}

/// Adds the rows of one table to `chunk` until the chunk is full, starting at `next`. Returns the next position.
fn table_rows(store: &Store, next: &Next, chunk: &mut Chunk) -> Next {
    match next {
        Next::Sessions(_) | Next::Entries(_) | Next::Tombstones(_) | Next::Staged(_) => kv_rows(store, next, chunk),
        Next::CatalogTotals
        | Next::Nodes(_)
        | Next::Services(_)
        | Next::Checks(_)
        | Next::Coordinates(_)
        | Next::ModifyIndexes(_) => catalog_rows(store, next, chunk),
        Next::HistoryPrefixes(_) | Next::HistoryBases(_) | Next::HistoryChanges(_) | Next::HistoryMarks(_) => {
            history_rows(store, next, chunk)
        }
        Next::ExpiryClock | Next::Expiries(_) => expiry_rows(store, next, chunk),
        Next::Results | Next::Writers(_) => result_rows(store, next, chunk),
        Next::Epochs(after) => epoch_rows(store, *after, chunk),
        Next::Quota => quota_row(store, chunk),
        Next::SoftLimits if store.predates_soft_limits => {
            chunk.fill_one(Row::SoftLimits { only_warn: true }, Next::SoftLimits, Next::Ancestors)
        }
        Next::SoftLimits => Next::Ancestors,
        Next::Ancestors if store.ancestors.is_empty() => Next::Enrollment,
        Next::Ancestors => {
            chunk.fill_one(Row::Ancestors { ids: store.ancestors.clone() }, Next::Ancestors, Next::Enrollment)
        }
        Next::Enrollment | Next::JoinTokens(_) | Next::Machines(_) => enrollment_rows(store, next, chunk),
        _ => other_rows(store, next, chunk),
    }
}

/// Encodes the chunk `number` of an image, with up to `payload_bytes` of the rows of one table from `next` on. Returns
/// the chunk and its checksum.
pub(super) fn chunk_of_table(store: &Store, next: &Next, number: u32, payload_bytes: usize) -> (Vec<u8>, u32) {
    let mut chunk = Chunk::new(store.protocol, payload_bytes);
    table_rows(store, next, &mut chunk);
    let checksum = Header::seal(store.protocol, number, &mut chunk.bytes);
    (chunk.bytes, checksum)
}

/// Fills the snapshot chunk `chunk` with sessions, keys and the data of an unfinished restore, starting at `next`.
/// Returns the position at which encoding continues.
fn kv_rows(store: &Store, next: &Next, chunk: &mut Chunk) -> Next {
    match next {
        Next::Sessions(after) => {
            let rows = store.sessions.after(*after);
            let rows = rows.map(|(id, session)| (id, Row::Session { session: Cow::Borrowed(&**session) }));
            chunk.fill(rows, after, Next::Sessions, Next::Entries(None))
        }
        Next::Entries(after) => {
            let rows = store.kv.entries_after(after.as_ref()).map(|row| (row.key, Row::Entry { entry: *row }));
            chunk.fill_keys(rows, after, Next::Entries, Next::Tombstones(None))
        }
        Next::Tombstones(after) => {
            let rows = store.kv.tombstones_after(after.as_ref());
            let rows = rows.map(|(key, index)| (key, Row::Tombstone { index, key }));
            chunk.fill_keys(rows, after, Next::Tombstones, Next::Staged(None))
        }
        Next::Staged(after) => {
            let mut last = *after;
            for (number, bytes) in store.staging.iter().flat_map(|staging| staging.chunks_after(*after)) {
                let next = chunk.fill_one(Row::Staged { number, bytes: &bytes }, Next::Staged(last), Next::End);
                if chunk.full {
                    return next;
                }
                last = Some(number);
            }
            if store.catalog.is_unchanged() { Next::QueryTotals } else { Next::CatalogTotals }
        }
        other => unreachable!("{other:?} is not a session, KV or staging row"),
    }
}

/// Fills the snapshot chunk `chunk` with catalog rows, starting at `next`. Returns the position at which encoding
/// continues.
fn catalog_rows(store: &Store, next: &Next, chunk: &mut Chunk) -> Next {
    let catalog = &store.catalog;
    match next {
        Next::CatalogTotals => {
            let totals = Row::Catalog { changed: catalog.changed(), floor: catalog.floor() };
            chunk.fill_one(totals, Next::CatalogTotals, Next::Nodes(None))
        }
        Next::Nodes(after) => {
            let rows = catalog.nodes_after(after.as_ref());
            let rows = rows.map(|(name, node)| (name, Row::Node { node: Cow::Borrowed(node) }));
            chunk.fill(rows, after, Next::Nodes, Next::Services(None))
        }
        Next::Services(after) => {
            let rows = catalog.services_after(after.as_ref());
            let rows = rows.map(|(path, service)| (path, Row::Service { service: Cow::Borrowed(service) }));
            chunk.fill(rows, after, Next::Services, Next::Checks(None))
        }
        Next::Checks(after) => {
            let rows = catalog.checks_after(after.as_ref());
            let rows = rows.map(|(path, check)| (path, Row::Check { check: Cow::Borrowed(check) }));
            chunk.fill(rows, after, Next::Checks, Next::Coordinates(None))
        }
        Next::Coordinates(after) => {
            let rows = catalog.coordinates_after(after.as_ref());
            let rows = rows.map(|(name, node)| (name, Row::Coordinate { node: Cow::Borrowed(node) }));
            chunk.fill(rows, after, Next::Coordinates, Next::ModifyIndexes(None))
        }
        Next::ModifyIndexes(after) => {
            let rows = catalog.modify_indexes_after(after.as_ref());
            let rows =
                rows.map(|(topic, index)| (topic, Row::ModifyIndex { index: *index, topic: Cow::Borrowed(topic) }));
            chunk.fill(rows, after, Next::ModifyIndexes, Next::SessionTotals)
        }
        other => unreachable!("{other:?} is not a catalog row"),
    }
}

/// Adds rows to the chunk `chunk` until it is full, and returns the position at which encoding continues. The rows
/// include lock delays, prepared queries, tokens, and the indexes at which sessions last changed.
fn other_rows(store: &Store, next: &Next, chunk: &mut Chunk) -> Next {
    let Store { sessions, queries, tokens, .. } = store;
    match next {
        Next::SessionTotals if sessions.changed() == Index(0) => Next::QueryTotals,
        Next::SessionTotals => {
            let totals = Row::Sessions { changed: sessions.changed() };
            chunk.fill_one(totals, Next::SessionTotals, Next::NodeSessions(None))
        }
        Next::NodeSessions(after) => {
            let rows = sessions.node_changes_after(after.as_ref());
            let rows = rows.map(|(name, changed)| (name, Row::NodeSessions { changed, node: name.as_str() }));
            chunk.fill(rows, after, Next::NodeSessions, Next::LockDelays(None))
        }
        Next::LockDelays(after) => {
            let rows = store.kv.delays_after(after.as_ref());
            let rows = rows.map(|(key, delay)| (key, Row::LockDelay { delay, key }));
            chunk.fill(rows, after, Next::LockDelays, Next::QueryTotals)
        }
        Next::QueryTotals if queries.changed() == Index(0) => Next::TokenTotals,
        Next::QueryTotals => {
            let totals = Row::Queries { changed: queries.changed() };
            chunk.fill_one(totals, Next::QueryTotals, Next::Queries(None))
        }
        Next::Queries(after) => {
            let rows = queries.after(*after);
            let rows = rows.map(|(id, query)| (id, Row::Query { query: Cow::Borrowed(&**query) }));
            chunk.fill(rows, after, Next::Queries, Next::TokenTotals)
        }
        Next::TokenTotals if tokens.changed() == Index(0) => Next::CheckDefinitions(None),
        Next::TokenTotals => {
            let totals = Row::Tokens { changed: tokens.changed(), floor: tokens.tombstones().floor() };
            chunk.fill_one(totals, Next::TokenTotals, Next::Tokens(None))
        }
        Next::Tokens(after) => {
            let rows = tokens.after(after.as_ref());
            let rows = rows.map(|(id, token)| (id, Row::Token { token: Cow::Borrowed(&**token) }));
            chunk.fill(rows, after, Next::Tokens, Next::TokenTombstones(None))
        }
        Next::TokenTombstones(after) => {
            let rows = tokens.tombstones().after(after.as_ref()).map_while(|(key, index)| {
                // The tombstones of policies and roles sort last, and their keys are not text.
                Some((key, Row::TokenTombstone { index: *index, id: std::str::from_utf8(key).ok()? }))
            });
            chunk.fill(rows, after, Next::TokenTombstones, Next::CheckDefinitions(None))
        }
        Next::CheckDefinitions(after) => {
            let rows = store.catalog.definitions_after(after.as_ref()).map(|(path, check, definition)| {
                let definition = Cow::Borrowed(definition);
                (path, Row::CheckDefinition { node: &check.node, id: &check.id, definition })
            });
            chunk.fill(rows, after, Next::CheckDefinitions, Next::ServiceDetails(None))
        }
        Next::ServiceDetails(after) => {
            let rows = store.catalog.details_after(after.as_ref()).map(|(path, service, details)| {
                let details = Cow::Borrowed(details);
                (path, Row::ServiceDetails { node: &service.node, id: &service.id, details })
            });
            chunk.fill(rows, after, Next::ServiceDetails, Next::AclTotals)
        }
        _ => acl_rows(store, next, chunk),
    }
}

/// Adds ACL rows to the chunk `chunk` until it is full, and returns the position at which encoding continues. The rows
/// hold policies, roles, the replication state and auth methods.
fn acl_rows(store: &Store, next: &Next, chunk: &mut Chunk) -> Next {
    let tokens = &store.tokens;
    match next {
        Next::AclTotals if store.protocol < Protocol::V9 || tokens.changed() == Index(0) => Next::HistoryPrefixes(None),
        Next::AclTotals => {
            let totals = Row::Acl { reset_index: tokens.reset_index, policies_changed: tokens.policies_changed };
            chunk.fill_one(totals, Next::AclTotals, Next::Policies(None))
        }
        Next::Policies(after) => {
            let rows = tokens.policies.after(after.as_ref());
            let rows = rows.map(|policy| (policy.id, Row::Policy { policy: Cow::Borrowed(&**policy) }));
            chunk.fill(rows, after, Next::Policies, Next::Roles(None))
        }
        Next::Roles(after) => {
            let rows = tokens.roles.after(after.as_ref());
            let rows = rows.map(|role| (role.id, Row::Role { role: Cow::Borrowed(&**role) }));
            chunk.fill(rows, after, Next::Roles, Next::RecordTombstones(None))
        }
        Next::RecordTombstones(after) => {
            let first = Key::from_static(&[RECORD_TOMBSTONE]);
            let rows = tokens.tombstones().after(Some(after.as_ref().unwrap_or(&first)));
            let rows = rows.map(|(key, index)| (key, Row::RecordTombstone { index: *index, key }));
            chunk.fill(rows, after, Next::RecordTombstones, Next::Replica)
        }
        Next::Replica => match &tokens.replica {
            Some(replica) => {
                chunk.fill_one(Row::Replica { replica: Cow::Borrowed(replica) }, Next::Replica, Next::AuthTotals)
            }
            None => Next::AuthTotals,
        },
        Next::AuthTotals if tokens.auth.changed == Index(0) => Next::HistoryPrefixes(None),
        Next::AuthTotals => {
            chunk.fill_one(Row::Auth { changed: tokens.auth.changed }, Next::AuthTotals, Next::AuthMethods(None))
        }
        Next::AuthMethods(after) => {
            let rows = tokens.auth.methods_after(after.as_ref());
            let rows = rows.map(|method| (&method.name, Row::AuthMethod { method: Cow::Borrowed(&**method) }));
            chunk.fill(rows, after, Next::AuthMethods, Next::BindingRules(None))
        }
        Next::BindingRules(after) => {
            let rows = tokens.auth.rules_after(after.as_ref());
            let rows = rows.map(|rule| (rule.id, Row::BindingRule { rule: Cow::Borrowed(&**rule) }));
            chunk.fill(rows, after, Next::BindingRules, Next::HistoryPrefixes(None))
        }
        other => unreachable!("{other:?} is not a row kind that this function encodes"),
    }
}

/// Adds key history rows to `chunk` until the chunk is full. Returns the next position.
fn history_rows(store: &Store, next: &Next, chunk: &mut Chunk) -> Next {
    match next {
        Next::HistoryPrefixes(after) => {
            let rows = history::prefix_rows(store, after.as_ref());
            chunk.fill(rows, after, Next::HistoryPrefixes, Next::HistoryBases(None))
        }
        Next::HistoryBases(after) => {
            let rows = history::base_rows(store, after.as_ref());
            chunk.fill(rows, after, Next::HistoryBases, Next::HistoryChanges(None))
        }
        Next::HistoryChanges(after) => {
            let rows = history::change_rows(store, after.as_ref());
            chunk.fill_with(
                rows,
                after,
                |(key, index)| (key.clone(), index),
                Next::HistoryChanges,
                Next::HistoryMarks(None),
            )
        }
        Next::HistoryMarks(after) => {
            chunk.fill(history::mark_rows(store, after.as_ref()), after, Next::HistoryMarks, Next::ExpiryClock)
        }
        other => unreachable!("{other:?} is not a row of key history"),
    }
}

/// Adds the expiry clock and key TTLs to the chunk `chunk`, as far as they fit. Returns the position at which encoding
/// continues.
fn expiry_rows(store: &Store, next: &Next, chunk: &mut Chunk) -> Next {
    let Clock { time, changed } = store.kv.expiries.clock;
    match next {
        Next::Expiries(after) => {
            let rows = store.kv.expiries.after(after.as_ref()).map(|(key, &Expiry { deadline, lifetime })| {
                (key, Row::Expiry { deadline, ttl: lifetime.ttl, expires_after: lifetime.expires_after, key })
            });
            chunk.fill(rows, after, Next::Expiries, Next::Results)
        }
        _ if changed == Index(0) => Next::Results,
        _ => chunk.fill_one(Row::ExpiryClock { time, changed }, Next::ExpiryClock, Next::Expiries(None)),
    }
}

/// Adds the results of forwarded writes to `chunk` until the chunk is full. Returns the next position.
fn result_rows(store: &Store, next: &Next, chunk: &mut Chunk) -> Next {
    let results = &store.results;
    match next {
        Next::Writers(after) => {
            let rows = table::after(&results.writers, after.as_ref());
            let rows = rows.map(|(id, writer)| (id, Row::Writer { id: *id, writer: Cow::Borrowed(writer) }));
            chunk.fill(rows, after, Next::Writers, Next::Epochs(None))
        }
        _ if results.writers.is_empty() => Next::Epochs(None),
        _ => {
            let totals = Row::Results { has_dropped_writers: results.has_dropped_writers };
            chunk.fill_one(totals, Next::Results, Next::Writers(None))
        }
    }
}

/// Adds the epochs after the one with the number `after` to `chunk` until the chunk is full. Returns the next position.
fn epoch_rows(store: &Store, after: Option<usize>, chunk: &mut Chunk) -> Next {
    let epochs = store.epochs.0.iter().enumerate().skip(after.map_or(0, |number| number + 1));
    let rows = epochs.map(|(number, epoch)| (number, Row::Epoch { start: epoch.start, id: epoch.id }));
    chunk.fill(rows, &after, Next::Epochs, Next::Quota)
}

/// Adds the suspension of the default quota to `chunk`, if there is one. Returns the next position.
fn quota_row(store: &Store, chunk: &mut Chunk) -> Next {
    let row = match store.quota_grace {
        QuotaGrace::Ended => return Next::SoftLimits,
        QuotaGrace::Undecided => Row::Quota { has_grace: true },
        QuotaGrace::Kept => Row::KeptQuotaGrace { is_kept: true },
    };
    chunk.fill_one(row, Next::Quota, Next::SoftLimits)
}

/// Adds the authorities, join tokens and machines to `chunk` until the chunk is full. Returns the next position.
fn enrollment_rows(store: &Store, next: &Next, chunk: &mut Chunk) -> Next {
    let Some(table) = store.enrollment() else { return Next::End };
    match next {
        Next::JoinTokens(after) => {
            let rows = table.tokens_after(after.as_ref());
            let rows = rows.map(|(id, it)| (id, Row::JoinToken { token: Cow::Borrowed(&it.token), hash: it.hash }));
            chunk.fill(rows, after, Next::JoinTokens, Next::Machines(None))
        }
        Next::Machines(after) => {
            let rows = table.machines_after(after.as_ref());
            let rows = rows.map(|(name, machine)| (name, Row::Machine { machine: Cow::Borrowed(&**machine) }));
            chunk.fill(rows, after, Next::Machines, Next::End)
        }
        _ => {
            let authorities = Cow::Borrowed(table.authorities());
            let totals = Row::Enrollment { authorities, clock: table.clock(), dns_accessor: table.dns_accessor() };
            chunk.fill_one(totals, Next::Enrollment, Next::JoinTokens(None))
        }
    }
}

/// A chunk that is being filled.
struct Chunk {
    protocol: Protocol,
    bytes: Vec<u8>,
    /// The maximum size of the payload in bytes. A single row may exceed it.
    limit: usize,
    rows: u64,
    /// Whether a row did not fit.
    full: bool,
}

impl Chunk {
    fn new(protocol: Protocol, limit: usize) -> Self {
        let mut bytes = Vec::with_capacity(HEADER_BYTES + limit.max(128));
        bytes.resize(HEADER_BYTES, 0);
        Self { protocol, bytes, limit, rows: 0, full: false }
    }

    fn push(&mut self, row: &Row<'_>) {
        row.encode(self.protocol, &mut self.bytes);
        self.rows += 1;
    }

    /// Adds `rows` until the chunk is full. Returns the position at which encoding continues:
    ///
    /// - `then`, if all rows fit.
    /// - `more(last_added_key)`, if only some rows fit.
    /// - `more(after)`, if no row fit.
    fn fill<'a, K: Clone, B: Borrow<K>>(
        &mut self,
        rows: impl Iterator<Item = (B, Row<'a>)>,
        after: &Option<K>,
        more: impl FnOnce(Option<K>) -> Next,
        then: Next,
    ) -> Next {
        self.fill_with(rows, after, |key: B| key.borrow().clone(), more, then)
    }

    /// Like [`fill`](Self::fill), but for rows with borrowed keys. If the chunk becomes full, `to_owned` copies the
    /// last written key, so that the next chunk can continue after that key.
    fn fill_with<'a, K: Clone, B>(
        &mut self,
        rows: impl Iterator<Item = (B, Row<'a>)>,
        after: &Option<K>,
        to_owned: impl FnOnce(B) -> K,
        more: impl FnOnce(Option<K>) -> Next,
        then: Next,
    ) -> Next {
        let mut last = None;
        for (key, row) in rows {
            if self.rows > 0 && self.bytes.len() - HEADER_BYTES + row.len(self.protocol) > self.limit {
                self.full = true;
                return more(last.map(to_owned).or_else(|| after.clone()));
            }
            self.push(&row);
            last = Some(key);
        }
        then
    }

    /// Adds rows like [`fill`](Self::fill), for keys that are borrowed byte slices.
    fn fill_keys<'a>(
        &mut self,
        rows: impl Iterator<Item = (&'a [u8], Row<'a>)>,
        after: &Option<Key>,
        more: fn(Option<Key>) -> Next,
        then: Next,
    ) -> Next {
        let more = |last: Option<&[u8]>| more(last.map(Key::copy_from_slice).or_else(|| after.clone()));
        self.fill(rows, &None, more, then)
    }

    /// Adds one row to the chunk if it fits, and returns where the encoder should continue. The result is `then` if the
    /// row was added, or `again` if the row must be retried in the next chunk.
    fn fill_one(&mut self, row: Row<'_>, again: Next, then: Next) -> Next {
        self.fill([((), row)].into_iter(), &None, |_| again, then)
    }
}
