//! Finds the records that the first replication would destroy in a datacenter that was its own primary.
//!
//! A snapshot does not say whether its ACL tables were a replica, and a secondary datacenter that was migrated from
//! Consul starts with such tables. The tables therefore count as a replica if they share a token with the primary, and
//! if every record that differs from the primary's came from the snapshot.

use std::collections::BTreeSet;

use uuid::Uuid;

use super::feed::Record;
use crate::api::acl::{ANONYMOUS, Cursor, GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY, Grants, Kind, Page, RecordKey, Token};
use crate::id::Index;
use crate::state::store::Store;

/// A comparison of this datacenter's ACL records with a full copy of the primary's.
#[derive(Debug, Default)]
pub(crate) struct Comparison {
    /// The position in the primary's records.
    cursor: Cursor,
    /// The records for which the primary has sent no equivalent.
    unmatched: BTreeSet<RecordKey>,
    /// The unmatched tokens whose secret the primary uses for other permissions.
    conflicts: BTreeSet<String>,
    /// Whether a token was created once, and then copied from one datacenter to the other.
    shares_token: bool,
}

/// The numbers of records that replication would delete or overwrite.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Losses {
    pub(crate) tokens: usize,
    pub(crate) policies: usize,
    pub(crate) roles: usize,
}

impl Comparison {
    /// Starts a comparison. Returns `None` if the store is already a replica, or has no records to lose.
    pub(crate) fn new(store: &Store) -> Option<Self> {
        // Every primary has the anonymous token.
        if store.tokens.replica.is_some() || store.token(ANONYMOUS).is_none() {
            return None;
        }

        let records = store.tokens.records_after(&RecordKey::Policy(Uuid::nil()));
        let unmatched: BTreeSet<_> = records.filter(|record| !is_default(*record)).map(Record::key).collect();
        (!unmatched.is_empty()).then(|| Self { unmatched, ..Self::default() })
    }

    /// Returns the cursor from which to request the next page.
    pub(crate) const fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    /// Compares a page of the primary's records. Returns whether the comparison is complete.
    pub(crate) fn handle_page(&mut self, store: &Store, page: &Page) -> bool {
        if page.from != self.cursor {
            return false;
        }
        self.cursor = page.to.clone();

        for policy in &page.policies {
            if store.tokens.policies.get(policy.id).is_some_and(|own| own.record.rules == policy.rules) {
                self.unmatched.remove(&RecordKey::Policy(policy.id));
            }
        }
        for role in &page.roles {
            if store.role(role.id).is_some_and(|own| own.grants == role.grants) {
                self.unmatched.remove(&RecordKey::Role(role.id));
            }
        }
        for token in &page.tokens {
            let Some(own) = store.token(&token.id) else { continue };
            self.shares_token |= has_same_origin(own, token);
            if own.kind == token.kind && own.rules == token.rules && grants_of(own) == grants_of(token) {
                self.unmatched.remove(&RecordKey::Token(token.id.clone()));
            } else {
                self.conflicts.insert(token.id.clone());
            }
        }
        page.digest.is_some()
    }

    /// Returns whether the tables were once copied from the primary. A record that the primary lacks may then be one
    /// that the primary has revoked.
    pub(crate) const fn shares_history(&self) -> bool {
        self.shares_token
    }

    /// Returns whether the tables are only an outdated replica from a snapshot.
    pub(crate) fn is_restored_replica(&self, store: &Store) -> bool {
        let is_restored = |key| modify_index(store, key).is_none_or(|index| index <= store.restored_at);
        self.shares_token && self.unmatched.iter().all(is_restored)
    }

    /// Returns the secrets of the unmatched tokens that are valid only in `datacenter`, and can be stored there.
    pub(crate) fn local_tokens(&self, store: &Store, datacenter: &str) -> Vec<String> {
        let is_local = |secret: &&String| {
            let local_to = store.token(secret).and_then(|token| token.details.as_ref()?.local_to.as_deref());
            local_to.is_some_and(|name| name.is_empty() || name == datacenter) && !self.conflicts.contains(*secret)
        };
        let secrets = self.unmatched.iter().filter_map(|key| match key {
            RecordKey::Token(secret) => Some(secret),
            RecordKey::Policy(_) | RecordKey::Role(_) => None,
        });
        secrets.filter(is_local).cloned().collect()
    }

    /// Counts the records that replication would destroy.
    pub(crate) fn losses(&self, store: &Store) -> Losses {
        let mut losses = Losses::default();
        for key in self.unmatched.iter().filter(|key| modify_index(store, key).is_some()) {
            match key {
                RecordKey::Policy(_) => losses.policies += 1,
                RecordKey::Role(_) => losses.roles += 1,
                RecordKey::Token(secret) => losses.tokens += usize::from(!store.is_stored_locally(secret)),
            }
        }
        losses
    }
}

/// Returns whether every primary starts with this record.
fn is_default(record: Record<'_>) -> bool {
    match record {
        Record::Policy(policy) => [GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY].contains(&policy.id),
        Record::Role(_) => false,
        Record::Token(token) => {
            token.id == ANONYMOUS && token.kind == Kind::Client && token.rules.is_empty() && grants_of(token).is_none()
        }
    }
}

/// Returns a token's policies, roles and identities, or `None` if it has none.
fn grants_of(token: &Token) -> Option<&Grants> {
    token.details.as_ref().map(|details| &details.grants).filter(|grants| **grants != Grants::default())
}

/// Returns whether two tokens with the same secret are copies of each other. The secret alone proves little, because
/// operators often configure the same one in several datacenters.
fn has_same_origin(own: &Token, other: &Token) -> bool {
    match (&own.details, &other.details) {
        (Some(own), Some(other)) if !own.created.is_zero() => {
            own.accessor == other.accessor && own.created == other.created
        }
        // A legacy token has only its secret.
        _ => own.id != ANONYMOUS && own.kind == Kind::Client,
    }
}

fn modify_index(store: &Store, key: &RecordKey) -> Option<Index> {
    match key {
        RecordKey::Policy(id) => store.tokens.policies.get(*id).map(|row| row.record.modify_index),
        RecordKey::Role(id) => store.role(*id).map(|role| role.modify_index),
        RecordKey::Token(secret) => store.token(secret).map(|token| token.modify_index),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::Response;
    use crate::api::acl::TokenDetails;
    use crate::protocol::Protocol;
    use crate::state::store::acl::Command as Change;
    use crate::state::store::{Command, Contents};
    use crate::time::Duration;

    /// Returns a token that was created at the time `created`, in seconds.
    fn token(secret: &str, created: u64) -> Token {
        let accessor = Uuid::new_v5(&GLOBAL_MANAGEMENT, secret.as_bytes());
        let details = TokenDetails { accessor, created: Duration::from_secs(created), ..TokenDetails::default() };
        let details = Some(Box::new(details));
        Token { id: secret.to_owned(), create_index: Index(1), modify_index: Index(1), details, ..Token::default() }
    }

    fn restored(tokens: Vec<Token>) -> Store {
        let mut saved = Contents { index: Index(5), tokens, ..Contents::default() }.into_store().unwrap();
        saved.protocol = Protocol::FLOOR;
        Store::bootstrapped(Uuid::from_u128(1), saved, Index(0)).unwrap()
    }

    fn compare(own: &Store, primary: Vec<Token>) -> Comparison {
        let mut comparison = Comparison::new(own).unwrap();
        let reply = restored(primary).changes_after(comparison.cursor()).reply;
        let Ok(Response::AclChanges(page)) = reply else { panic!("{reply:?}") };
        assert!(comparison.handle_page(own, &page.value));
        comparison
    }

    #[test]
    fn tables_without_own_records_need_no_comparison() {
        assert!(Comparison::new(&Store::default()).is_none());
        assert!(Comparison::new(&restored(vec![token(ANONYMOUS, 1)])).is_none());
    }

    #[test]
    fn migrated_replica_may_hold_a_revoked_token() {
        let own = restored(vec![token(ANONYMOUS, 1), token("revoked", 2)]);
        assert!(compare(&own, vec![token(ANONYMOUS, 1)]).is_restored_replica(&own));
    }

    #[test]
    fn same_secret_does_not_make_a_replica() {
        let own = restored(vec![token(ANONYMOUS, 1), token("same", 2), token("own", 3)]);
        let comparison = compare(&own, vec![token(ANONYMOUS, 7), token("same", 8)]);
        assert!(!comparison.is_restored_replica(&own));
        assert_eq!(comparison.losses(&own), Losses { tokens: 1, ..Losses::default() });
    }

    #[test]
    fn overwritten_permissions_are_a_loss() {
        let own = restored(vec![Token { rules: r#"key "" { policy = "read" }"#.to_owned(), ..token(ANONYMOUS, 1) }]);
        assert_eq!(compare(&own, vec![token(ANONYMOUS, 7)]).losses(&own).tokens, 1);
    }

    #[test]
    fn replica_that_has_acted_as_the_primary_has_own_records() {
        let mut own = restored(vec![token(ANONYMOUS, 1)]);
        own.apply(Index(2), Command::Acl(Change::Set(token("own", 3))));
        let comparison = compare(&own, vec![token(ANONYMOUS, 1)]);
        assert!(comparison.shares_history() && !comparison.is_restored_replica(&own));
    }
}
