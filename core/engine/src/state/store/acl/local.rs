//! Local tokens, which only this datacenter stores. This module also indexes tokens by auth method.
//!
//! In a secondary datacenter, local tokens share one table with the replicated tokens. Replication does not send or
//! delete local tokens, and excludes them from its checksums.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use uuid::Uuid;

use super::Tokens;
use crate::api::acl::{GLOBAL_MANAGEMENT, Grants, Link, Token};
use crate::id::Index;
use crate::state::store::Store;
use crate::time::Duration;

/// Secondary indexes of the token table. Invariant: no set in `by_method` is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Origins {
    /// The secrets of the tokens that are [stored locally](Token::is_stored_locally).
    local: OrdSet<String>,
    /// The locally stored tokens that expire, ordered by expiry time.
    pub(super) local_expiries: OrdSet<(Duration, String)>,
    /// The secrets of login tokens, grouped by auth method. The flag in the key is true for tokens that are stored
    /// locally.
    by_method: OrdMap<(String, bool), OrdSet<String>>,
}

impl Origins {
    pub(super) fn add(&mut self, token: &Token) {
        if token.is_stored_locally() {
            self.local.insert(token.id.clone());
            self.local_expiries.extend(token.expires().map(|time| (time, token.id.clone())));
        }
        if let Some(method) = token.auth_method() {
            self.by_method.entry((method.to_owned(), token.is_stored_locally())).or_default().insert(token.id.clone());
        }
    }

    pub(super) fn remove(&mut self, token: &Token) {
        if self.local.remove(&token.id).is_some()
            && let Some(time) = token.expires()
        {
            self.local_expiries.remove(&(time, token.id.clone()));
        }
        let Some(key) = token.auth_method().map(|method| (method.to_owned(), token.is_stored_locally())) else {
            return;
        };
        if let Some(secrets) = self.by_method.get_mut(&key) {
            secrets.remove(&token.id);
            if secrets.is_empty() {
                self.by_method.remove(&key);
            }
        }
    }

    pub(super) fn is_local(&self, secret: &str) -> bool {
        self.local.contains(secret)
    }
}

impl Tokens {
    /// Returns the secrets of the tokens issued by an auth method. Yields one set for local tokens and one for global
    /// tokens, but skips an empty set.
    ///
    /// If this store replicates the primary datacenter, only local tokens are returned. The global tokens then come
    /// from the primary's auth method, which is a different method with the same name.
    pub(super) fn issued_by(&self, method: &str) -> impl Iterator<Item = &OrdSet<String>> {
        let of = |is_local| self.origins.by_method.get(&(method.to_owned(), is_local));
        of(true).into_iter().chain(of(false).filter(|_| self.replica.is_none()))
    }

    fn has_own_records(&self) -> bool {
        self.auth.changed > Index(0) || !self.origins.local.is_empty()
    }

    /// Replaces the local tokens, auth methods and binding rules with those of `source`. The replacement is recorded as
    /// a change at `index`.
    pub(super) fn with_own_records_of(mut self, source: &Self, index: Index) -> Self {
        if !self.has_own_records() && !source.has_own_records() {
            return self;
        }
        for secret in self.origins.local.clone() {
            self.take(&secret);
        }
        for row in source.origins.local.iter().filter_map(|secret| source.get(secret)) {
            if self.get(&row.token.id).is_none() {
                self.tombstones.remove(&super::key_of(&row.token.id));
                self.add(Arc::clone(&row.token));
            }
        }
        self.auth = source.auth.clone();
        (self.changed, self.auth.changed) = (index, index);
        self
    }

    /// Stores each token locally that `other` stores locally. A primary's snapshot has its local tokens among the others.
    pub(super) fn store_locally_like(&mut self, other: &Self) {
        for secret in &other.origins.local {
            let Some(mut token) = self.get(secret).map(|row| Token::clone(&row.token)) else { continue };
            if let Some(details) = token.details.as_mut().filter(|details| details.local_to.is_some()) {
                details.stored_locally = true;
                self.add(Arc::new(token));
            }
        }
    }

    /// Resolves the links in `grants` to IDs, and drops links to missing policies and roles.
    pub(super) fn existing_grants(&self, grants: Grants) -> Grants {
        let policies = grants.policies.iter().filter_map(|link| self.policies.find(link)).map(|policy| policy.id);
        let roles = grants.roles.iter().filter_map(|link| self.roles.find(link)).map(|role| role.id);
        let links = |ids: OrdSet<Uuid>| ids.into_iter().map(Link::from).collect();
        Grants { policies: links(policies.collect()), roles: links(roles.collect()), ..grants }
    }
}

impl Store {
    /// Returns whether a token is stored in this datacenter only.
    pub(crate) fn is_stored_locally(&self, secret: &str) -> bool {
        self.tokens.origins.is_local(secret)
    }

    /// Returns whether a token is stored in this datacenter only, and links to a role or policy that can change.
    pub(crate) fn is_local_with_links(&self, secret: &str) -> bool {
        self.token(secret).and_then(|token| token.details.as_deref()).is_some_and(|details| {
            let Grants { policies, roles, .. } = &details.grants;
            details.stored_locally && (!roles.is_empty() || policies.iter().any(|link| link.id != GLOBAL_MANAGEMENT))
        })
    }

    /// Returns the token with this accessor.
    #[must_use]
    pub fn token_by_accessor(&self, accessor: Uuid) -> Option<&Token> {
        self.tokens.by_accessor(accessor)
    }

    /// Returns whether this datacenter has ever stored an auth method or a local token.
    pub(crate) fn has_own_acl_records(&self) -> bool {
        self.tokens.has_own_records()
    }

    /// Returns whether the store has a complete replica of the primary's policies and roles. Local tokens link to these
    /// records.
    pub(crate) fn has_replicated_policies(&self) -> bool {
        self.replicated_index() > Index(0)
    }

    /// Returns whether all linked policies and roles exist.
    pub(crate) fn has_links(&self, grants: &Grants) -> bool {
        let Tokens { policies, roles, .. } = &*self.tokens;
        policies.stored_links(&grants.policies).is_ok() && roles.stored_links(&grants.roles).is_ok()
    }

    /// Resolves the links in `grants` to IDs, and drops links to missing policies and roles.
    pub(crate) fn existing_grants(&self, grants: Grants) -> Grants {
        self.tokens.existing_grants(grants)
    }

    /// Returns the wall-clock time at which the next locally stored token expires.
    pub(crate) fn next_local_expiry(&self) -> Option<Duration> {
        self.tokens.origins.local_expiries.get_min().map(|(time, _)| *time)
    }

    /// Returns the store without the tokens, policies and roles that were replicated from the primary datacenter.
    #[must_use]
    pub fn without_replica(self) -> Self {
        Self { tokens: Tokens::default().with_own_records_of(&self.tokens, self.tokens.changed).into(), ..self }
    }
}
