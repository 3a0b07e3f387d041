//! The access control tables: tokens, policies, roles, auth methods and binding rules.
//!
//! Each server parses a token's rules when it stores the token, so that lookups need no parsing. Rules are validated
//! before they enter the log, but another release may have accepted rules that this release cannot parse. The server
//! stores such a token like all other servers do, but the token allows nothing. Rules for unknown resources are
//! ignored.
//!
//! Like a deleted key, a deleted token leaves a tombstone, so that only the watchers of that token are woken.
//!
//! | file | subject |
//! |---|---|
//! | `named.rs` | policies and roles |
//! | `rules.rs` | the permissions of a token |
//! | `origins.rs` | the policy, role or identity that a rule comes from |
//! | `change.rs` | commands |
//! | `query.rs` | reads |
//! | `changed.rs` | the index at which the rules of a token last changed |
//! | `feed.rs` | pages of changes for replicas |
//! | `replica.rs` | the tables as a replica in a secondary datacenter |
//! | `own_records.rs` | the records that the first replication would destroy |
//! | `methods.rs` | auth methods and binding rules |
//! | `local.rs` | tokens that are not replicated, and tokens by auth method |
//! | `issued.rs` | the tokens of enrolled machines |
//! | `login.rs` | commands for auth methods, binding rules, logins and local tokens |

mod change;
mod changed;
mod feed;
mod issued;
mod local;
mod login;
mod methods;
mod named;
mod origins;
mod own_records;
mod query;
mod replica;
mod rules;

use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use uuid::Uuid;

pub use change::{Command, Stamp};
pub(super) use feed::RECORD_TOMBSTONE;
pub(crate) use login::unknown_method;
pub use login::{AuthCommand, FetchedKeys, VerifiedLogin};
pub(crate) use methods::MAX_METHODS;
pub(crate) use own_records::{Comparison, Losses};
pub use query::TokenTopic;
pub(super) use replica::Replica;
pub(crate) use replica::ReplicaMark;
use rules::TokenRow;
pub(crate) use rules::{Scope, authority_of, flaw_of};

use super::size::Count;
use super::table::after;
use super::tombstone::Tombstones;
use super::{Store, legacy};
use crate::api::Error;
use crate::api::acl::{ANONYMOUS, GLOBAL_MANAGEMENT, Kind, Link, Policy, RecordKey, Role, Token, is_built_in};
use crate::id::Index;
use crate::protocol::Protocol;
use crate::rules::acl::Authority;
use crate::time::Duration;

/// The tokens, keyed by secret, with their policies and roles. Invariants:
///
/// - No existing token has a tombstone.
/// - For each token, `1 <= create_index <= modify_index <= changed`. No other index exceeds `changed`.
/// - `accessors` contains all tokens, and `expiries` contains the tokens that expire.
/// - `unparsable` contains the tokens whose rules cannot be parsed, and `misunderstood` contains the tokens with rules
///   for unknown resources.
/// - Before [`Protocol::V9`] there are no policies, roles or token details, and their indexes are 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Tokens {
    rows: OrdMap<String, TokenRow>,
    accessors: OrdSet<(Uuid, String)>,
    expiries: OrdSet<(Duration, String)>,
    /// The replicated tokens by modify index.
    by_index: OrdSet<(Index, String)>,
    /// The tokens that have the type `management` or link to the built-in policy.
    managers: OrdSet<String>,
    /// The sum of the checksums of the replicated tokens.
    token_digest: u64,
    /// The state of incremental replication, if the tables are a replica.
    pub(super) replica: Option<Replica>,
    unparsable: OrdMap<String, Index>,
    misunderstood: OrdMap<String, Arc<Token>>,
    tombstones: Tombstones,
    pub(super) policies: named::Table<Policy>,
    pub(super) roles: named::Table<Role>,
    pub(super) auth: methods::Methods,
    origins: local::Origins,
    /// The index of the last change to any record.
    changed: Index,
    /// The index of the last change to any policy or role.
    pub(super) policies_changed: Index,
    /// The stored value of [`Store::reset_index`]. If this field is 0, the reset index is derived from the tokens
    /// instead.
    pub(super) reset_index: Index,
    /// The estimated memory of the tokens.
    token_bytes: u64,
}

impl Tokens {
    /// Returns the estimated memory of all ACL records.
    pub(super) fn size(&self, count: Count) -> u64 {
        let tokens = count.choose(self.token_bytes, || self.rows.values().map(TokenRow::size));
        tokens + self.policies.size(count) + self.roles.size(count) + self.auth.size(count)
    }

    /// Returns the index of the last change to any ACL record, or 0 if there was none.
    pub(super) fn changed(&self) -> Index {
        self.changed
    }

    /// Returns the last index at which the result of a query may have changed.
    pub(super) fn changed_at(&self, topic: &TokenTopic) -> Index {
        match topic {
            TokenTopic::All => self.changed,
            TokenTopic::Policies => self.policies_changed,
            TokenTopic::AuthMethods => self.auth.changed,
            TokenTopic::One(id) => match self.rows.get(id) {
                Some(row) => row.token.modify_index,
                None => self.tombstones.of(id.as_bytes()),
            },
        }
    }

    /// Returns the tombstones of destroyed tokens.
    pub(super) fn tombstones(&self) -> &Tombstones {
        &self.tombstones
    }

    /// Reaps the tombstones up to and including this index.
    pub(super) fn reap_tombstones(&mut self, up_to: Index) {
        self.tombstones.reap(up_to);
    }

    /// Returns the tokens in ID order, starting after `id` if given. Seeking takes O(log n).
    pub(super) fn after(&self, id: Option<&String>) -> impl Iterator<Item = (&String, &Arc<Token>)> {
        after(&self.rows, id).map(|(id, row)| (id, &row.token))
    }

    fn get(&self, id: &str) -> Option<&TokenRow> {
        self.rows.get(id)
    }

    fn by_accessor(&self, accessor: Uuid) -> Option<&Token> {
        let (_, id) = self.accessors.get_next(&(accessor, String::new())).filter(|(found, _)| *found == accessor)?;
        self.get(id).map(|row| &*row.token)
    }

    fn set(&mut self, index: Index, mut token: Token) -> Arc<Token> {
        token.create_index = self.get(&token.id).map_or(index, |row| row.token.create_index);
        token.modify_index = index;
        self.tombstones.remove(&key_of(&token.id));
        self.changed = index;
        let token = Arc::new(token);
        self.add(Arc::clone(&token));
        token
    }

    fn add(&mut self, token: Arc<Token>) {
        let row = TokenRow::of(token);
        let token = &row.token;
        self.take(&token.id);
        self.accessors.insert((token.accessor(), token.id.clone()));
        self.expiries.extend(token.expires().map(|time| (time, token.id.clone())));
        self.origins.add(token);
        if !token.is_stored_locally() {
            self.by_index.insert((token.modify_index, token.id.clone()));
            self.token_digest = self.token_digest.wrapping_add(feed::checksum(&feed::portable(token)));
        }
        let mut links = token.details.iter().flat_map(|details| &details.grants.policies);
        if token.kind == Kind::Management || links.any(|link| link.id == GLOBAL_MANAGEMENT) {
            self.managers.insert(token.id.clone());
        }
        if row.is_unparsable() {
            self.unparsable.insert(token.id.clone(), token.modify_index);
        }
        if row.has_unknown_rules() {
            self.misunderstood.insert(token.id.clone(), Arc::clone(token));
        }
        self.token_bytes += row.size();
        self.rows.insert(token.id.clone(), row);
    }

    /// Removes a token without leaving a tombstone, and returns whether it existed.
    fn take(&mut self, id: &str) -> bool {
        let Some(row) = self.rows.remove(id) else { return false };
        self.token_bytes -= row.size();

        let token = row.token;
        self.accessors.remove(&(token.accessor(), id.to_owned()));
        if let Some(time) = token.expires() {
            self.expiries.remove(&(time, id.to_owned()));
        }
        self.origins.remove(&token);
        if !token.is_stored_locally() {
            self.by_index.remove(&(token.modify_index, id.to_owned()));
            self.token_digest = self.token_digest.wrapping_sub(feed::checksum(&feed::portable(&token)));
        }
        self.managers.remove(id);
        self.unparsable.remove(id);
        self.misunderstood.remove(id);
        true
    }

    /// Removes a token, and returns whether it existed.
    fn remove(&mut self, index: Index, id: &str) -> bool {
        let existed = self.take(id);
        if existed {
            self.tombstones.insert(key_of(id), index);
            self.changed = index;
        }
        existed
    }

    /// Returns [`Store::reset_index`], which is 0 if access control was never bootstrapped.
    ///
    /// If no reset index is stored, it is inferred from the tokens and their tombstones. Creating or deleting a token
    /// requires a management token, so either action proves that a bootstrap took place.
    fn bootstrapped_at(&self) -> Index {
        if self.reset_index > Index(0) {
            return self.reset_index;
        }
        let made = self
            .rows
            .values()
            .map(|row| &row.token)
            .find(|token| token.id != ANONYMOUS || token.kind == Kind::Management);
        made.map(|token| token.create_index).or(self.tombstones.newest()).unwrap_or(self.tombstones.floor())
    }

    /// Returns the ACL tables that result from restoring a snapshot at `index`. `self` holds the snapshot's tables, and
    /// `before` holds the tables being replaced. The restore counts as a change to every token.
    ///
    /// A bootstrapped cluster stays bootstrapped, even if the snapshot has no tokens.
    ///
    /// On a replica, the restore replaces only the datacenter's local records. The replicated records stay unchanged,
    /// because only the primary decides which tokens exist.
    pub(super) fn restored(mut self, index: Index, before: &Self, active_protocol: Protocol) -> Self {
        if before.replica.is_some() {
            if legacy::restore_keeps_former_local_tokens(active_protocol) {
                self.store_locally_like(before);
            }
            return before.clone().with_own_records_of(&self, index);
        }
        let reset_index = if legacy::stores_reset_index(active_protocol) {
            self.bootstrapped_at().max(before.bootstrapped_at())
        } else {
            Index(0)
        };
        Self { tombstones: Tombstones::default(), changed: index, reset_index, replica: None, ..self }
    }

    /// Marks ACLs as bootstrapped at `index`, the index of an earlier snapshot restore. This is called during a
    /// protocol upgrade.
    ///
    /// Before [`Protocol::V9`], tokens were the only evidence of a bootstrap, and the restore may have removed those
    /// tokens.
    pub(super) fn assume_bootstrapped(&mut self, index: Index) {
        if self.bootstrapped_at() == Index(0) && self.rows.contains_key(ANONYMOUS) {
            self.reset_index = index;
        }
    }

    /// Records the deletion of a policy or role, so that replicas learn of it.
    fn add_record_tombstone(&mut self, key: &RecordKey, index: Index) {
        let key = feed::tombstone_of(key);
        self.tombstones.remove(&key);
        self.tombstones.insert(key, index);
    }

    /// Loads the tombstone of a deleted policy or role from a snapshot.
    pub(super) fn load_record_tombstone(&mut self, key: &[u8], index: Index) -> Result<(), &'static str> {
        let record = feed::record_of(key).filter(|record| !matches!(record, RecordKey::Token(_)));
        let record = record.ok_or("a tombstone does not refer to a policy or role")?;
        if index <= self.tombstones.floor() || index > self.changed {
            return Err("the tombstone of a deleted policy or role has an invalid index");
        }
        self.add_record_tombstone(&record, index);
        Ok(())
    }

    /// Creates an empty table with the indexes from a snapshot's header. The rows are loaded afterwards.
    pub(super) fn with_totals(changed: Index, floor: Index) -> Self {
        Self { tombstones: Tombstones::above(floor), changed, ..Self::default() }
    }

    /// Loads a token from a snapshot. Tokens must be loaded in ID order.
    pub(super) fn load(&mut self, token: Token) -> Result<(), &'static str> {
        if self.rows.get_max().is_some_and(|(last, _)| *last >= token.id) {
            return Err("tokens are duplicated or not sorted by ID");
        }
        let (created, modified) = (token.create_index, token.modify_index);
        if created == Index(0) || created > modified || modified > self.changed {
            return Err("a token has an invalid create or modify index");
        }
        self.add(Arc::new(token));
        Ok(())
    }

    /// Loads two indexes from a snapshot: the bootstrap reset index, and the index of the last policy or role change.
    /// Snapshots contain them since [`Protocol::V9`].
    pub(super) fn load_totals(&mut self, reset_index: Index, policies_changed: Index) -> Result<(), &'static str> {
        if reset_index.max(policies_changed) > self.changed {
            return Err("the ACL state has an invalid modify index");
        }
        (self.reset_index, self.policies_changed) = (reset_index, policies_changed);
        Ok(())
    }

    /// Loads the tombstone of a deleted token from a snapshot. All tokens must be loaded first.
    pub(super) fn load_tombstone(&mut self, id: &str, index: Index) -> Result<(), &'static str> {
        if self.rows.contains_key(id) {
            return Err("a token exists and also has a tombstone");
        }
        if index <= self.tombstones.floor() || index > self.changed {
            return Err("the tombstone of a deleted token has an invalid index");
        }
        self.tombstones.insert(key_of(id), index);
        Ok(())
    }
}

fn key_of(id: &str) -> Bytes {
    Bytes::copy_from_slice(id.as_bytes())
}

impl Store {
    /// Returns the permissions of a token. Ignores the token's expiry, and ignores rules that apply only in specific
    /// datacenters. A missing or empty `token` selects the anonymous token. If the anonymous token does not exist, only
    /// the default policy applies.
    ///
    /// Fails with [`Error::UnknownToken`] or [`Error::RootToken`].
    pub fn authority(&self, token: Option<&str>, allow_by_default: bool) -> Result<Authority, Error> {
        self.authority_in(Scope { datacenter: "", keeps_tokens: true, allows_by_default: allow_by_default }, token)
    }

    /// Returns a token's permissions in the datacenter given by `scope`. In all other respects, this method works like
    /// [`authority`](Self::authority).
    pub(crate) fn authority_in(&self, scope: Scope<'_>, token: Option<&str>) -> Result<Authority, Error> {
        let id = token.filter(|id| !id.is_empty()).unwrap_or(ANONYMOUS);
        match self.tokens.get(id) {
            _ if is_built_in(id) => Err(Error::RootToken),
            Some(row) => self.tokens.authority(row, scope),
            None if id == ANONYMOUS => Ok(Authority::combined(Vec::new(), scope.allows_by_default)),
            None => Err(Error::UnknownToken),
        }
    }

    /// Returns the reset index, which an operator must supply to bootstrap access control again. Returns 0 if there
    /// never was a management token.
    #[must_use]
    pub fn reset_index(&self) -> Index {
        self.tokens.bootstrapped_at()
    }

    /// Returns whether a policy, a role or a binding rule has this ID.
    pub(crate) fn has_acl_record(&self, id: uuid::Uuid) -> bool {
        self.tokens.policies.get(id).is_some()
            || self.tokens.roles.get(id).is_some()
            || self.tokens.auth.rule(id).is_some()
    }

    /// Returns the policy that a link refers to.
    pub(crate) fn policy(&self, link: &Link) -> Option<&Policy> {
        self.tokens.policies.find(link).map(Arc::as_ref)
    }

    /// Returns the role with this ID.
    pub(crate) fn role(&self, id: Uuid) -> Option<&Role> {
        self.tokens.roles.get(id).map(|row| &*row.record)
    }

    /// Returns the wall-clock time at which the next token expires.
    pub(crate) fn next_expiry(&self) -> Option<Duration> {
        self.tokens.expiries.get_min().map(|(time, _)| *time)
    }

    /// Returns the token with this ID.
    #[must_use]
    pub fn token(&self, id: &str) -> Option<&Arc<Token>> {
        self.tokens.get(id).map(|row| &row.token)
    }

    /// Returns all tokens, sorted by ID.
    pub fn tokens(&self) -> impl Iterator<Item = &Arc<Token>> {
        self.tokens.after(None).map(|(_, token)| token)
    }

    /// Returns the management tokens, followed by all tokens. With this order, a search for a privileged token usually
    /// ends immediately.
    pub fn tokens_by_privilege(&self) -> impl Iterator<Item = &Arc<Token>> {
        self.tokens.managers.iter().filter_map(|id| self.token(id)).chain(self.tokens())
    }

    /// Returns the IDs and modify indexes of the tokens whose rules cannot be parsed. These tokens allow nothing.
    #[must_use]
    pub fn unparsable_tokens(&self) -> &OrdMap<String, Index> {
        &self.tokens.unparsable
    }

    /// Returns the tokens that have rules for unknown resources. Such rules are ignored. Also returns the index of the
    /// last ACL change.
    pub(crate) fn misunderstood_tokens(&self) -> (Index, impl Iterator<Item = &Token>) {
        (self.tokens.changed(), self.tokens.misunderstood.values().map(Arc::as_ref))
    }
}

#[cfg(test)]
mod policy_tests;
#[cfg(test)]
mod replica_tests;
#[cfg(test)]
mod tests;
