//! The model of access control: the ACL records of one datacenter ([`Tables`]), and what they permit ([`Rights`]).
//!
//! | file | subject |
//! |---|---|
//! | `changes.rs` | commands for tokens, policies and roles |
//! | `login.rs` | auth methods, binding rules and logins |
//! | `issued.rs` | the tokens of enrolled machines |
//! | `replica.rs` | replication to a secondary datacenter, and restores |
//! | `queries.rs` | reads |
//! | `rights.rs` | rules and their evaluation |
//! | `validation.rs` | the checks that a change must pass before it enters the log |
//! | `requests.rs` | random changes and queries, for the tests that use the model |

mod changes;
mod issued;
mod login;
mod queries;
mod replica;
pub mod requests;
mod rights;
#[cfg(test)]
mod tests;
pub mod validation;

use std::sync::Arc;

use imbl::OrdMap;
use lictor_core::api::acl::{ANONYMOUS, AuthMethod, BindingRule, GLOBAL_MANAGEMENT, Kind, Policy, Role, Token};
use lictor_core::api::{Error, Reply};
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_core::store::Contents;
use uuid::Uuid;

pub use login::Claims;
pub use rights::{GENERAL, MOST_BYTES, MOST_LEVELS, NAMED, Rights, Rule};

/// The ACL records of one datacenter. Cloning takes constant time, and all indexes are those that clients see.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tables {
    /// The tokens, keyed by secret.
    pub tokens: OrdMap<String, Arc<Token>>,
    /// The policies, including the built-in one.
    pub policies: OrdMap<Uuid, Arc<Policy>>,
    /// The roles.
    pub roles: OrdMap<Uuid, Arc<Role>>,
    /// The auth methods, keyed by name.
    pub methods: OrdMap<String, Arc<AuthMethod>>,
    /// The binding rules.
    pub bindings: OrdMap<Uuid, Arc<BindingRule>>,
    /// The progress of replication, if the global records are a copy of the primary datacenter's.
    replica: Option<replica::Progress>,
    /// The recorded reset index, or 0. Protocols before version 9 do not record one.
    bootstrapped: Index,
    /// The index of the last deletion of a token since the last restore.
    last_deletion: Index,
    last_restore: Index,
    protocol: Protocol,
}

impl Default for Tables {
    fn default() -> Self {
        Self {
            tokens: OrdMap::new(),
            policies: OrdMap::unit(GLOBAL_MANAGEMENT, Arc::new(Policy::global_management())),
            roles: OrdMap::new(),
            methods: OrdMap::new(),
            bindings: OrdMap::new(),
            replica: None,
            bootstrapped: Index(0),
            last_deletion: Index(0),
            last_restore: Index(0),
            protocol: Protocol::default(),
        }
    }
}

/// Returns whether a server's reply agrees with the model's. For an error that consists of a text, the model gives only
/// the part that Consul fixes.
#[must_use]
pub fn agrees(actual: &Reply, expected: &Reply) -> bool {
    match (actual, expected) {
        (Err(Error::Invalid(text)), Err(Error::Invalid(part)))
        | (Err(Error::BadDefinition(text)), Err(Error::BadDefinition(part)))
        | (Err(Error::LoginDenied(text)), Err(Error::LoginDenied(part))) => text.contains(part),
        _ => actual == expected,
    }
}

fn invalid(part: &str) -> Error {
    Error::Invalid(part.to_owned())
}

fn refuse_if(is_wrong: bool, part: &str) -> Result<(), Error> {
    if is_wrong { Err(invalid(part)) } else { Ok(()) }
}

fn keyed<K: Ord + Clone, T: Clone>(rows: &[T], key: impl Fn(&T) -> K) -> OrdMap<K, Arc<T>> {
    rows.iter().map(|row| (key(row), Arc::new(row.clone()))).collect()
}

fn rows<K: Ord, T>(table: &OrdMap<K, Arc<T>>) -> impl Iterator<Item = &T> {
    table.values().map(Arc::as_ref)
}

impl Tables {
    /// Loads the ACL records of a snapshot.
    #[must_use]
    pub fn of(contents: &Contents, protocol: Protocol) -> Self {
        let mut tables = Self {
            tokens: keyed(&contents.tokens, |token| token.id.clone()),
            roles: keyed(&contents.roles, |role| role.id),
            methods: keyed(&contents.auth_methods, |method| method.name.clone()),
            bindings: keyed(&contents.binding_rules, |rule| rule.id),
            bootstrapped: contents.reset_index,
            protocol,
            ..Self::default()
        };
        tables.policies.extend(keyed(&contents.policies, |policy| policy.id));
        tables
    }

    /// Writes the ACL records into `contents`.
    pub fn export(&self, contents: &mut Contents) {
        contents.tokens = rows(&self.tokens).cloned().collect();
        contents.policies = without_built_in(rows(&self.policies)).cloned().collect();
        contents.roles = rows(&self.roles).cloned().collect();
        contents.auth_methods = rows(&self.methods).cloned().collect();
        contents.binding_rules = rows(&self.bindings).cloned().collect();
        contents.reset_index = self.reset_index();
    }

    /// Returns whether a store's contents have exactly these ACL records.
    #[must_use]
    pub fn matches(&self, contents: &Contents) -> bool {
        contents.reset_index == self.reset_index()
            && rows(&self.tokens).eq(&contents.tokens)
            && without_built_in(rows(&self.policies)).eq(without_built_in(contents.policies.iter()))
            && rows(&self.roles).eq(&contents.roles)
            && rows(&self.methods).eq(&contents.auth_methods)
            && rows(&self.bindings).eq(&contents.binding_rules)
    }

    /// Returns the token with this secret.
    #[must_use]
    pub fn token(&self, secret: &str) -> Option<&Token> {
        self.tokens.get(secret).map(Arc::as_ref)
    }

    pub(crate) fn by_accessor(&self, accessor: Uuid) -> Option<&Token> {
        rows(&self.tokens).find(|token| token.accessor() == accessor)
    }

    /// Returns the index that an operator needs to bootstrap again, or 0 if no token has ever been created.
    #[must_use]
    pub fn reset_index(&self) -> Index {
        if self.bootstrapped > Index(0) {
            return self.bootstrapped;
        }
        let created = rows(&self.tokens).find(|token| token.id != ANONYMOUS || token.kind == Kind::Management);
        created.map_or(self.last_deletion, |token| token.create_index)
    }

    /// Activates a protocol version.
    pub fn upgrade(&mut self, to: Protocol) {
        // A restore under an old protocol may have erased the evidence of a bootstrap.
        let lacks_evidence = self.reset_index() == Index(0) && self.tokens.contains_key(ANONYMOUS);
        if self.protocol < Protocol::V9 && to >= Protocol::V10 && lacks_evidence {
            self.bootstrapped = self.last_restore;
        }
        self.protocol = self.protocol.max(to);
    }
}

/// Omits the built-in policy unless it has been changed.
fn without_built_in<'a>(policies: impl Iterator<Item = &'a Policy>) -> impl Iterator<Item = &'a Policy> {
    policies.filter(|policy| policy.id != GLOBAL_MANAGEMENT || **policy != Policy::global_management())
}
