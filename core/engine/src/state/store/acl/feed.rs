//! The primary datacenter's side of ACL replication. This module lists the changes after a [`Cursor`], one page at a
//! time.
//!
//! A page has three sections: deletions, changed records (policies, roles and tokens), and the next key range of a full
//! copy. Each section has a separate cursor. A deletion therefore never waits behind a large number of writes, and a
//! token never arrives before its policies.
//!
//! The primary keeps no state for a replica. If the primary's history does not cover the cursor, the primary starts a
//! full copy. The last page carries a digest of all records. With this digest, a replica detects any other divergence,
//! such as a rebuilt primary.

use std::sync::Arc;

use bytes::Bytes;
use uuid::Uuid;

use super::Tokens;
use crate::api::acl::{Cursor, Page, Policy, RecordKey, Role, Token, TokenDetails};
use crate::api::{Error, Read, Response};
use crate::id::Index;
use crate::peers::layout::{Layout, Writer};
use crate::protocol::Protocol;
use crate::state::store::{QueryResult, Store, legacy};

/// The row and byte limits of an ACL replication page. A page may exceed a limit, but only by one record or by the
/// changes from one log entry.
const PAGE_ROWS: usize = 1024;
const PAGE_BYTES: usize = 512 << 10;

/// The byte that starts the tombstone key of a policy or role. This byte never occurs in UTF-8, so the key cannot
/// collide with a token's secret.
pub(in crate::state::store) const RECORD_TOMBSTONE: u8 = 0xff;

/// Returns the key of a record's tombstone.
pub(super) fn tombstone_of(key: &RecordKey) -> Bytes {
    match key {
        RecordKey::Policy(id) => [&[RECORD_TOMBSTONE, 0][..], id.as_bytes()].concat().into(),
        RecordKey::Role(id) => [&[RECORD_TOMBSTONE, 1][..], id.as_bytes()].concat().into(),
        RecordKey::Token(id) => Bytes::copy_from_slice(id.as_bytes()),
    }
}

/// Returns the key of the record that a tombstone refers to, or `None` if the tombstone is malformed.
pub(super) fn record_of(tombstone: &[u8]) -> Option<RecordKey> {
    match tombstone {
        [RECORD_TOMBSTONE, 0, id @ ..] => Uuid::from_slice(id).ok().map(RecordKey::Policy),
        [RECORD_TOMBSTONE, 1, id @ ..] => Uuid::from_slice(id).ok().map(RecordKey::Role),
        id => str::from_utf8(id).ok().map(|id| RecordKey::Token(id.to_owned())),
    }
}

fn encoded(value: &impl Layout) -> Vec<u8> {
    let mut out = Writer::new(Vec::with_capacity(256), Protocol::V10);
    value.write(&mut out);
    out.finish().bytes
}

/// Returns a record's contribution to the digest. The record's encoding is hashed with FNV-1a and then mixed with the
/// `SplitMix64` finalizer. All releases must compute the same value.
pub(super) fn checksum(record: &impl Layout) -> u64 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    let hash = encoded(record).into_iter().fold(0xcbf2_9ce4_8422_2325, step);
    let hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

/// Returns a copy of a token without its indexes, which differ between datacenters. The copy stores its accessor
/// explicitly, so the accessor does not depend on those indexes.
pub(super) fn portable(token: &Token) -> Token {
    let plain = || Box::new(TokenDetails { accessor: token.accessor(), ..TokenDetails::default() });
    let mut copy = Token { create_index: Index(0), modify_index: Index(0), ..token.clone() };
    copy.details.get_or_insert_with(plain);
    copy
}

/// A stored record.
#[derive(Clone, Copy)]
pub(super) enum Record<'a> {
    Policy(&'a Arc<Policy>),
    Role(&'a Arc<Role>),
    Token(&'a Arc<Token>),
}

impl Record<'_> {
    pub(super) fn key(self) -> RecordKey {
        match self {
            Self::Policy(policy) => RecordKey::Policy(policy.id),
            Self::Role(role) => RecordKey::Role(role.id),
            Self::Token(token) => RecordKey::Token(token.id.clone()),
        }
    }
}

/// A page that is being filled.
#[derive(Default)]
struct Builder {
    page: Page,
    rows: usize,
    bytes: usize,
}

impl Builder {
    const fn is_full(&self) -> bool {
        self.rows >= PAGE_ROWS || self.bytes >= PAGE_BYTES
    }

    fn write(&mut self, record: Record<'_>) {
        match record {
            Record::Policy(policy) => self.push(Arc::clone(policy), |page| &mut page.policies),
            Record::Role(role) => self.push(Arc::clone(role), |page| &mut page.roles),
            Record::Token(token) => self.push(Arc::new(portable(token)), |page| &mut page.tokens),
        }
    }

    fn delete(&mut self, key: RecordKey) {
        self.push(key, |page| &mut page.deleted);
    }

    fn push<T: Layout>(&mut self, item: T, list: fn(&mut Page) -> &mut Vec<T>) {
        self.rows += 1;
        self.bytes += encoded(&item).len();
        list(&mut self.page).push(item);
    }

    /// Adds changes to the page in index order until the page is full. Sets `cursor` to the index of the last added
    /// change, or to `newest` if all changes fit.
    fn fill<T>(
        &mut self,
        cursor: &mut Index,
        newest: Index,
        changes: impl Iterator<Item = (Index, T)>,
        add: impl Fn(&mut Self, T),
    ) {
        for (index, change) in changes {
            // A cursor cannot point between two changes of one log entry.
            if self.is_full() && index > *cursor {
                return;
            }
            add(self, change);
            *cursor = index;
        }
        *cursor = newest;
    }
}

impl Tokens {
    /// Returns the checksum of all tokens, policies and roles.
    pub(super) const fn digest(&self) -> u64 {
        self.token_digest.wrapping_add(self.policies.digest()).wrapping_add(self.roles.digest())
    }

    /// Returns the replicated records after a key, in key order.
    pub(super) fn records_after<'a>(&'a self, key: &RecordKey) -> impl Iterator<Item = Record<'a>> + use<'a> {
        let (policy, role, token) = match key {
            RecordKey::Policy(id) => (*id, None, None),
            RecordKey::Role(id) => (Uuid::max(), Some(*id), None),
            RecordKey::Token(id) => (Uuid::max(), Some(Uuid::max()), Some(id)),
        };
        let policies = self.policies.after(Some(&policy)).map(Record::Policy);
        let roles = self.roles.after(role.as_ref()).map(Record::Role);
        let tokens = crate::state::store::table::after(&self.rows, token).map(|(_, row)| &row.token);
        policies.chain(roles).chain(tokens.filter(|token| !token.is_stored_locally()).map(Record::Token))
    }

    /// Builds a page of ACL changes for a replica. `from` is the cursor that the replica requested. The page begins at
    /// `start`, which equals `from` unless the replica has to start a full copy.
    fn page(&self, from: &Cursor, start: Cursor, newest: Index) -> Page {
        let (mut builder, mut to) = (Builder::default(), start);
        let deleted = self.tombstones.since(to.deleted).filter_map(|(index, key)| Some((index, record_of(key)?)));
        builder.fill(&mut to.deleted, newest, deleted, Builder::delete);
        let policies = self.policies.since(to.policies).map(|(index, policy)| (index, Record::Policy(policy)));
        builder.fill(&mut to.policies, newest, policies, Builder::write);
        // Roles and tokens may link to other records. Hold them back until the full copy has covered those records.
        if !matches!(to.scan, Some(RecordKey::Policy(_))) {
            let roles = self.roles.since(to.roles).map(|(index, role)| (index, Record::Role(role)));
            builder.fill(&mut to.roles, newest, roles, Builder::write);
        }
        if matches!(to.scan, None | Some(RecordKey::Token(_))) {
            let changed = self.by_index.range((to.tokens.next(), String::new())..);
            let tokens = changed.filter_map(|(index, id)| Some((*index, Record::Token(&self.get(id)?.token))));
            builder.fill(&mut to.tokens, newest, tokens, Builder::write);
        }
        if let Some(after) = to.scan.take_if(|_| !builder.is_full()) {
            for record in self.records_after(&after) {
                builder.write(record);
                if builder.is_full() {
                    to.scan = Some(record.key());
                    break;
                }
            }
            builder.page.scanned_after = Some(after);
        }
        let digest = (to == cursor_at(newest)).then(|| self.digest());
        Page { from: from.clone(), to, digest, ..builder.page }
    }
}

const fn cursor_at(index: Index) -> Cursor {
    Cursor { deleted: index, policies: index, roles: index, tokens: index, scan: None }
}

impl Store {
    /// Returns the changes after a cursor. The reply is an error until [`Protocol::V10`] is active.
    pub(super) fn changes_after(&self, from: &Cursor) -> QueryResult {
        let newest = self.tokens.changed.max(self.restored_at).max(Index(1));
        let known = self.restored_at.max(Index(1))..=newest;
        let is_covered = from.deleted >= self.tokens.tombstones.floor()
            && [from.deleted, from.policies, from.roles, from.tokens].iter().all(|index| known.contains(index));
        let full_copy = Cursor { scan: Some(RecordKey::Policy(Uuid::nil())), ..cursor_at(newest) };
        let reply = if legacy::tracks_acl_changes(self.protocol) {
            let start = if is_covered { from.clone() } else { full_copy };
            Ok(Response::AclChanges(Read::new(Box::new(self.tokens.page(from, start, newest)))))
        } else {
            Err(Error::NotYet { behind: Vec::new() })
        };
        // A cursor from a different history may be ahead of this store, so the query must not block.
        let changed = if is_covered && reply.is_ok() { newest } else { Index(u64::MAX) };
        QueryResult { index: newest, changed, reply }
    }
}
