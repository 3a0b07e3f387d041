//! The secondary datacenter's side of ACL replication. This module applies pages from the primary to the local ACL
//! tables, and tracks how current this replica is.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::feed::{Record, portable};
use super::{TokenTopic, Tokens};
use crate::api::acl::{ANONYMOUS, Cursor, Page, RecordKey, Token};
use crate::id::Index;
use crate::state::store::Store;

/// The maximum number of records that a replica deletes per page during a full copy. The next page continues after the
/// last deleted record.
const MAX_DELETED_PER_PAGE: usize = 2048;

/// The state of incremental replication.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::state::store) struct Replica {
    pub(in crate::state::store) cursor: Cursor,
    /// The primary datacenter's index as of the last time that this replica was fully up to date. 0 if the replica has
    /// never caught up.
    pub(in crate::state::store) index: Index,
    /// Whether all tokens have been copied at least once, either incrementally or by replicating the full token list.
    pub(in crate::state::store) is_complete: bool,
}

impl Tokens {
    /// Applies a page of ACL records from the primary datacenter. `index` is the index of this write in the local
    /// datacenter. Returns the watch topics that changed.
    pub(super) fn replicate(&mut self, index: Index, page: &Page) -> Vec<TokenTopic> {
        let first = || Replica { is_complete: self.rows.contains_key(ANONYMOUS), ..Replica::default() };
        let mut replica = self.replica.clone().unwrap_or_else(first);
        if replica.cursor != page.from {
            // A former leader already proposed the same page.
            return Vec::new();
        }
        replica.cursor = page.to.clone();
        let swept = self.missing_from(page);
        if swept.len() == MAX_DELETED_PER_PAGE {
            replica.cursor.scan = swept.last().cloned();
        }
        let (mut touched, mut policies_changed) = (Vec::new(), false);
        for key in page.deleted.iter().chain(&swept) {
            match key {
                RecordKey::Policy(id) => policies_changed |= self.policies.remove(*id),
                RecordKey::Role(id) => policies_changed |= self.roles.remove(*id),
                RecordKey::Token(id) if self.origins.is_local(id) => {}
                RecordKey::Token(id) => touched.extend(self.remove(index, id).then(|| TokenTopic::One(id.clone()))),
            }
        }
        page.policies.iter().for_each(|policy| policies_changed |= self.policies.replicate(index, policy));
        page.roles.iter().for_each(|role| policies_changed |= self.roles.replicate(index, role));
        for token in &page.tokens {
            if self.get(&token.id).is_none_or(|row| portable(&row.token) != **token) {
                self.set(index, Token::clone(token));
                touched.push(TokenTopic::One(token.id.clone()));
            }
        }
        if policies_changed {
            (self.changed, self.policies_changed) = (index, index);
            touched.push(TokenTopic::Policies);
        }
        match page.digest.filter(|_| replica.cursor.scan.is_none()) {
            Some(digest) if digest == self.digest() => (replica.index, replica.is_complete) = (page.to.tokens, true),
            Some(_) => replica.cursor = Cursor::default(),
            None => {}
        }
        if self.replica.replace(replica).is_none() {
            // Images omit tables that have never changed, so mark these tables as changed.
            self.changed = index;
        }
        touched
    }

    /// Returns the keys of the records that the replica has but the primary lacks. Searches only the page's key range,
    /// and returns at most `MAX_DELETED_PER_PAGE` keys.
    fn missing_from(&self, page: &Page) -> Vec<RecordKey> {
        let Some(after) = &page.scanned_after else { return Vec::new() };
        let listed: BTreeSet<RecordKey> = page.written().collect();
        let keys = self.records_after(after).map(Record::key);
        let in_range = keys.take_while(|key| page.to.scan.as_ref().is_none_or(|last| key <= last));
        in_range.filter(|key| !listed.contains(key)).take(MAX_DELETED_PER_PAGE).collect()
    }
}

/// A version stamp of the ACL replica. Compare two stamps to learn whether the replica has changed in between.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaMark {
    /// The local index of the last change.
    changed: Index,
    /// The value of [`Store::replicated_index`].
    replicated: Index,
}

impl Store {
    /// Returns whether all of the primary's tokens have been copied at least once. If so, a token that is missing from
    /// the replica does not exist.
    pub(crate) fn has_complete_replica(&self) -> bool {
        // Every primary has the anonymous token, and replication of the full token list copies that token last.
        self.tokens.replica.as_ref().map_or_else(|| self.token(ANONYMOUS).is_some(), |replica| replica.is_complete)
    }

    /// Returns how far replication has progressed, as an index in the primary's log. The replica has all changes up to
    /// this index. Returns 0 if the progress is unknown.
    pub(crate) fn replicated_index(&self) -> Index {
        self.tokens.replica.as_ref().map_or(Index(0), |replica| replica.index)
    }

    /// Returns the cursor of incremental replication, or `None` if the tables are not an incremental replica.
    #[must_use]
    pub fn replica_cursor(&self) -> Option<&Cursor> {
        self.tokens.replica.as_ref().map(|replica| &replica.cursor)
    }

    /// Returns whether this replica already matches the cursor and digest of a replication page. If so, the page does
    /// not need to be applied.
    pub(crate) fn is_confirmed_by(&self, page: &Page) -> bool {
        self.replica_cursor() == Some(&page.to) && page.digest == Some(self.tokens.digest())
    }

    /// Returns a version marker for the replicated tokens. Comparing it with a later marker shows whether the replica
    /// has changed.
    pub(crate) fn replica_mark(&self) -> ReplicaMark {
        ReplicaMark { changed: self.tokens.changed, replicated: self.replicated_index() }
    }

    /// Returns whether the changes replicated since `mark` may have reduced the permissions of the token `id`.
    pub(crate) fn replica_changed(&self, id: &str, mark: ReplicaMark) -> bool {
        let is_first_copy =
            |token: &Arc<Token>| token.create_index > mark.changed && token.create_index == token.modify_index;
        self.tokens.policies_changed > mark.changed
            || self.token_changed(id, mark) && !self.token(id).is_some_and(is_first_copy)
    }

    /// Returns whether this replica's copy of a token is at least as recent as a copy fetched from the primary
    /// datacenter.
    ///
    /// `mark` is the replica's state when the fetch started. `index` is the index in the primary's response.
    pub(crate) fn replica_supersedes(&self, id: &str, mark: ReplicaMark, index: Index) -> bool {
        let (is_missing, replicated) = (self.token(id).is_none(), self.replicated_index());
        if is_missing && self.token_changed(id, mark) {
            return true;
        }
        if !self.has_complete_replica() || self.replica_mark() == mark {
            return false;
        }
        if replicated == Index(0) {
            return is_missing || self.token_changed(id, mark);
        }
        // If the index decreased, the primary was rebuilt.
        replicated >= index || replicated < mark.replicated
    }

    /// Returns a token with the rules of all its policies and roles.
    pub(crate) fn resolved_token(&self, id: &str) -> Option<Arc<Token>> {
        self.tokens.get(id).map(|row| self.tokens.resolved(row))
    }

    fn token_changed(&self, id: &str, mark: ReplicaMark) -> bool {
        // A restore replaces the tokens that were copied by replicating the full token list.
        let replaced = if self.tokens.replica.is_some() { Index(0) } else { self.restored_at };
        self.tokens.changed > mark.changed
            && self.tokens.changed_at(&TokenTopic::One(id.to_owned())).max(replaced) > mark.changed
    }
}
