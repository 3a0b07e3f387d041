//! The tables of a secondary datacenter as a replica of the primary's: how pages change them, and how recent they are.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::feed::{Record, portable};
use super::{TokenTopic, Tokens};
use crate::api::acl::{ANONYMOUS, Cursor, Page, RecordKey, Token};
use crate::id::Index;
use crate::state::store::Store;

/// The most records that one page of a full copy deletes. The next page continues after them.
const SWEPT_AT_ONCE: usize = 2048;

/// The state of incremental replication.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::state::store) struct Replica {
    pub(in crate::state::store) cursor: Cursor,
    /// The primary's index at which the tables last equalled the primary's; 0 if they never did.
    pub(in crate::state::store) index: Index,
    /// Whether all tokens have been copied at least once, by pages or by a list.
    pub(in crate::state::store) is_complete: bool,
}

impl Tokens {
    /// Applies a page at the local `index`, and returns the topics that changed.
    pub(super) fn replicate(&mut self, index: Index, page: &Page) -> Vec<TokenTopic> {
        let first = || Replica { is_complete: self.rows.contains_key(ANONYMOUS), ..Replica::default() };
        let mut replica = self.replica.clone().unwrap_or_else(first);
        if replica.cursor != page.from {
            // A former leader has proposed the same page.
            return Vec::new();
        }
        replica.cursor = page.to.clone();
        let swept = self.missing_from(page);
        if swept.len() == SWEPT_AT_ONCE {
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
            // An image leaves out tables that have never changed.
            self.changed = index;
        }
        touched
    }

    /// Returns the first records in a page's key range that the primary does not have.
    fn missing_from(&self, page: &Page) -> Vec<RecordKey> {
        let Some(after) = &page.scanned_after else { return Vec::new() };
        let listed: BTreeSet<RecordKey> = page.written().collect();
        let keys = self.records_after(after).map(Record::key);
        let in_range = keys.take_while(|key| page.to.scan.as_ref().is_none_or(|last| key <= last));
        in_range.filter(|key| !listed.contains(key)).take(SWEPT_AT_ONCE).collect()
    }
}

/// The state of a replica at one moment, for comparison with a later state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaMark {
    /// The local index of the last change.
    changed: Index,
    /// [`Store::replicated_index`].
    replicated: Index,
}

impl Store {
    /// Returns whether all tokens of the primary have been copied at least once, so that a missing token does not exist.
    pub(crate) fn has_complete_replica(&self) -> bool {
        // Every primary has the anonymous token, and list replication copies it last.
        self.tokens.replica.as_ref().map_or_else(|| self.token(ANONYMOUS).is_some(), |replica| replica.is_complete)
    }

    /// Returns the primary's index up to which the replica has all changes; 0 if that is unknown.
    pub(crate) fn replicated_index(&self) -> Index {
        self.tokens.replica.as_ref().map_or(Index(0), |replica| replica.index)
    }

    /// Returns the position of incremental replication; `None` if the tables are not such a replica.
    #[must_use]
    pub fn replica_cursor(&self) -> Option<&Cursor> {
        self.tokens.replica.as_ref().map(|replica| &replica.cursor)
    }

    /// Returns whether a page only confirms that the replica is up to date.
    pub(crate) fn is_confirmed_by(&self, page: &Page) -> bool {
        self.replica_cursor() == Some(&page.to) && page.digest == Some(self.tokens.digest())
    }

    /// Returns the present state of the replica.
    pub(crate) fn replica_mark(&self) -> ReplicaMark {
        ReplicaMark { changed: self.tokens.changed, replicated: self.replicated_index() }
    }

    /// Returns whether a token may have lost permissions in the replica since `mark`.
    pub(crate) fn replica_changed(&self, id: &str, mark: ReplicaMark) -> bool {
        let is_first_copy =
            |token: &Arc<Token>| token.create_index > mark.changed && token.create_index == token.modify_index;
        self.tokens.policies_changed > mark.changed
            || self.token_changed(id, mark) && !self.token(id).is_some_and(is_first_copy)
    }

    /// Returns whether the replica knows a token better than an answer of the primary. The answer reflects the primary's `index`, and
    /// was requested when the replica was at `mark`.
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
        // An index that went backwards belongs to a rebuilt primary.
        replicated >= index || replicated < mark.replicated
    }

    /// Returns a token with the rules of all its policies and roles.
    pub(crate) fn resolved_token(&self, id: &str) -> Option<Arc<Token>> {
        self.tokens.get(id).map(|row| self.tokens.resolved(row))
    }

    fn token_changed(&self, id: &str, mark: ReplicaMark) -> bool {
        // A restoration replaces the copies of list replication.
        let replaced = if self.tokens.replica.is_some() { Index(0) } else { self.restored_at };
        self.tokens.changed > mark.changed
            && self.tokens.changed_at(&TokenTopic::One(id.to_owned())).max(replaced) > mark.changed
    }
}
