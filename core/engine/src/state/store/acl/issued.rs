//! Changes to the tokens that the cluster itself issues to enrolled machines.

use std::sync::Arc;

use uuid::Uuid;

use super::{TokenTopic, Tokens};
use crate::api::acl::Token;
use crate::id::Index;
use crate::state::store::{Store, StoreChange};

impl Store {
    /// Deletes the tokens with these accessors and creates others. Returns the changes to report to watchers.
    pub(in crate::state::store) fn replace_tokens(
        &mut self,
        index: Index,
        deleted: &[Uuid],
        created: Vec<Token>,
    ) -> Vec<StoreChange> {
        let existing = deleted.iter().filter_map(|accessor| self.token_by_accessor(*accessor));
        let mut secrets: Vec<String> = existing.map(|token| token.id.clone()).collect();
        if secrets.is_empty() && created.is_empty() {
            return Vec::new();
        }

        // The reset index may be derived from one of the deleted tokens.
        self.tokens.reset_index = self.reset_index();
        let digest = self.tokens.digest();
        for secret in &secrets {
            self.tokens.remove(index, secret);
        }
        for token in created {
            secrets.push(self.tokens.set(index, token).id.clone());
        }
        if self.tokens.digest() != digest {
            self.tokens.replica = None;
        }
        secrets.into_iter().map(TokenTopic::One).chain([TokenTopic::All]).map(TokenTopic::change).collect()
    }
}

impl Tokens {
    /// Removes a token during a restore, which leaves no tombstones.
    pub(in crate::state::store) fn discard(&mut self, accessor: Uuid) {
        if let Some(secret) = self.own_token(accessor).map(|token| token.id.clone()) {
            self.take(&secret);
        }
    }

    /// Copies a token with its indexes during a restore.
    pub(in crate::state::store) fn copy_from(&mut self, source: &Self, accessor: Uuid) {
        if let Some(token) = source.own_token(accessor) {
            self.add(Arc::new(token.clone()));
        }
    }

    /// Returns a token, unless only the primary datacenter may change it.
    fn own_token(&self, accessor: Uuid) -> Option<&Token> {
        self.by_accessor(accessor).filter(|token| self.replica.is_none() || token.is_stored_locally())
    }
}
