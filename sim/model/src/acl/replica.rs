//! The two ways in which ACL records arrive from elsewhere: replication from the primary datacenter, and a restore.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lictor_core::api::acl::{Cursor, GLOBAL_MANAGEMENT, Page, Policy, RecordKey, Role, Token};
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;

use super::{Tables, rows, without_built_in};

/// The maximum number of records that a replica deletes per page of a full copy.
const MOST_SWEPT: usize = 2_048;

/// The position at which a replica expects its next page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    cursor: Cursor,
    /// Whether the replica may have found that it differs from the primary, and may therefore start a full copy.
    may_restart: bool,
}

// Each datacenter assigns its own indexes, so records are compared without them.
fn policy_content(policy: &Policy) -> Policy {
    Policy { create_index: Index(0), modify_index: Index(0), ..policy.clone() }
}

fn role_content(role: &Role) -> Role {
    Role { create_index: Index(0), modify_index: Index(0), ..role.clone() }
}

fn token_content(token: &Token) -> Token {
    let mut content = Token { create_index: Index(0), modify_index: Index(0), ..token.clone() };
    content.details.get_or_insert_default().accessor = token.accessor();
    content
}

impl Tables {
    /// Returns the tokens that replication covers.
    pub fn replicated_tokens(&self) -> impl Iterator<Item = &Token> {
        rows(&self.tokens).filter(|token| !token.is_stored_locally())
    }

    /// Returns the modify index of each record that replication covers.
    #[must_use]
    pub fn versions(&self) -> BTreeMap<RecordKey, Index> {
        let policies = without_built_in(rows(&self.policies)).map(|it| (RecordKey::Policy(it.id), it.modify_index));
        let roles = rows(&self.roles).map(|it| (RecordKey::Role(it.id), it.modify_index));
        let tokens = self.replicated_tokens().map(|it| (RecordKey::Token(it.id.clone()), it.modify_index));
        policies.chain(roles).chain(tokens).collect()
    }

    /// Returns whether the tables receive incremental replication, which needs protocol 10 in both datacenters.
    #[must_use]
    pub const fn is_replica(&self) -> bool {
        self.replica.is_some()
    }

    /// Returns whether both tables agree on all records that replication covers.
    #[must_use]
    pub fn is_copy_of(&self, primary: &Self) -> bool {
        rows(&self.policies).map(policy_content).eq(rows(&primary.policies).map(policy_content))
            && rows(&self.roles).map(role_content).eq(rows(&primary.roles).map(role_content))
            && self.replicated_tokens().map(token_content).eq(primary.replicated_tokens().map(token_content))
    }

    pub(super) fn replicate(&mut self, index: Index, page: &Page) {
        let expected = self.replica.clone().unwrap_or_default();
        let is_first = page.from == Cursor::default();
        if page.from != expected.cursor && !(is_first && expected.may_restart) {
            return;
        }
        // A page of a full copy lists every record in its range.
        let listed: BTreeSet<RecordKey> = page.written().collect();
        let is_gone = |key: &RecordKey| {
            page.scanned_after.as_ref().is_some_and(|start| key > start)
                && page.to.scan.as_ref().is_none_or(|end| key <= end)
                && !listed.contains(key)
        };
        let swept: Vec<RecordKey> = self.versions().into_keys().filter(is_gone).take(MOST_SWEPT).collect();
        let mut cursor = page.to.clone();
        cursor.scan = swept.get(MOST_SWEPT - 1).cloned().or(cursor.scan);
        self.replica = Some(Progress { cursor, may_restart: page.digest.is_some() && !is_first });

        for key in page.deleted.iter().chain(&swept) {
            match key {
                RecordKey::Policy(id) => drop(self.policies.remove(id)),
                RecordKey::Role(id) => drop(self.roles.remove(id)),
                RecordKey::Token(id) if !self.token(id).is_some_and(Token::is_stored_locally) => {
                    self.delete_token(index, id);
                }
                _ => {}
            }
        }
        self.copy_policies(index, &page.policies);
        self.copy_roles(index, &page.roles);
        for token in page.tokens.iter().map(|token| token_content(token)) {
            if self.token(&token.id).is_none_or(|copy| token_content(copy) != token) {
                self.write_token(index, token);
            }
        }
    }

    /// Stores the policies that differ. A former holder of a name gets a placeholder until its own change arrives.
    fn copy_policies(&mut self, index: Index, policies: &[Arc<Policy>]) {
        // The built-in policy becomes a record only when the primary changes it.
        let built_in = Arc::new(Policy::global_management());
        if self.policies.get(&GLOBAL_MANAGEMENT) == Some(&built_in) {
            self.policies.remove(&GLOBAL_MANAGEMENT);
        }
        for policy in policies.iter().map(|policy| policy_content(policy)) {
            if let Some(holder) = self.policy_named(&policy.name).filter(|holder| *holder != policy.id) {
                self.write_policy(
                    index,
                    Policy { name: format!("({holder})"), ..Policy::clone(&self.policies[&holder]) },
                );
            }
            if self.policies.get(&policy.id).is_none_or(|copy| policy_content(copy) != policy) {
                self.write_policy(index, policy);
            }
        }
        self.policies.entry(GLOBAL_MANAGEMENT).or_insert(built_in);
    }

    fn copy_roles(&mut self, index: Index, roles: &[Arc<Role>]) {
        for role in roles.iter().map(|role| role_content(role)) {
            if let Some(holder) = self.role_named(&role.name).filter(|holder| *holder != role.id) {
                self.write_role(index, Role { name: format!("({holder})"), ..Role::clone(&self.roles[&holder]) });
            }
            if self.roles.get(&role.id).is_none_or(|copy| role_content(copy) != role) {
                self.write_role(index, role);
            }
        }
    }

    /// Replaces the records with those of a snapshot. A replica keeps its replicated records, and a bootstrapped
    /// cluster stays bootstrapped.
    pub fn restore(&mut self, index: Index, snapshot: &Self) {
        if self.is_replica() {
            let mut saved = snapshot.tokens.clone();
            // The snapshot may come from the time when this datacenter was a primary, which marks no token.
            for own in self.tokens.values().filter(|own| own.is_stored_locally() && self.protocol >= Protocol::V15) {
                if let Some(details) = saved.get_mut(&own.id).and_then(|token| Arc::make_mut(token).details.as_mut()) {
                    details.stored_locally |= details.local_to.is_some();
                }
            }
            let local = saved.into_iter().filter(|(_, token)| token.is_stored_locally());
            let replicated = self.tokens.clone().into_iter().filter(|(_, token)| !token.is_stored_locally());
            self.tokens = local.chain(replicated).collect();
        } else {
            let reset_index = self.reset_index().max(snapshot.reset_index());
            self.bootstrapped = if self.protocol >= Protocol::V9 { reset_index } else { Index(0) };
            self.last_deletion = Index(0);
            self.tokens.clone_from(&snapshot.tokens);
            self.policies.clone_from(&snapshot.policies);
            self.roles.clone_from(&snapshot.roles);
        }
        self.methods.clone_from(&snapshot.methods);
        self.bindings.clone_from(&snapshot.bindings);
        self.last_restore = index;
    }

    /// Returns the records that a secondary datacenter's snapshot may contain.
    #[must_use]
    pub fn without_replica(&self) -> Self {
        let tokens = self.tokens.clone().into_iter().filter(|(_, token)| token.is_stored_locally()).collect();
        Self { tokens, methods: self.methods.clone(), bindings: self.bindings.clone(), ..Self::default() }
    }
}
