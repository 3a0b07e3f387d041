//! The table of access control tokens.
//!
//! Every server parses a token's rules when it stores the token, so that a lookup costs nothing more. No token with
//! invalid rules enters the log. Another version of the program may have written one all the same, as it took for valid what this
//! one does not: the store has such a token as any other server's does, but it allows nothing. If it has rules for things that are
//! unknown here, those count as absent.
//!
//! A destroyed token leaves a tombstone, as a key does, so that only its own watchers are woken.

use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::table::after;
use super::tombstone::Tombstones;
use super::{Applied, QueryResult, Store, StoreChange, Topic};
use crate::acl::{Authority, BadRules, Policy};
use crate::api::acl::{ANONYMOUS, Kind, Request, Token, is_built_in};
use crate::api::{Error, Read, Response};
use crate::id::Index;

/// A change of the tokens. Tokens were validated before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates or replaces a token. The store sets its indexes.
    Set(Token),
    /// Creates a token unless its ID exists. The store sets its indexes.
    Provide(Token),
    /// Creates a copy of a token with another ID.
    Clone {
        /// The ID of the token to copy.
        source: String,
        /// The ID of the copy.
        id: String,
    },
    /// Destroys a token.
    Destroy {
        /// The token's ID.
        id: String,
    },
}

/// The tokens that a query reads.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TokenTopic {
    /// All tokens.
    All,
    /// The token with this ID.
    One(String),
}

impl TokenTopic {
    /// Returns the topic of a query; `None` if the request is a write, or reads no token.
    #[must_use]
    pub fn of(request: &Request) -> Option<Self> {
        match request {
            Request::Info { id, .. } | Request::Resolve { id, .. } => Some(Self::One(id.clone())),
            Request::List { .. } => Some(Self::All),
            Request::Set(_)
            | Request::Clone { .. }
            | Request::Destroy { .. }
            | Request::Permit(_)
            | Request::Replication => None,
        }
    }

    fn all_of(id: &str) -> Vec<StoreChange> {
        [Self::All, Self::One(id.to_owned())].map(|topic| StoreChange::Topic(Topic::Tokens(topic))).to_vec()
    }
}

/// Returns what a token allows. Where no rule matches, `allow_by_default` decides.
pub(crate) fn authority_of(token: &Token, allow_by_default: bool) -> Authority {
    Grant::of(token).authority(allow_by_default)
}

/// Returns why the rules of a token cannot be read; `None` if they can.
pub(crate) fn flaw_of(token: &Token) -> Option<BadRules> {
    Policy::parse(&token.rules).err().filter(|_| token.kind == Kind::Client)
}

/// The permissions of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Grant {
    Everything,
    Rules(Arc<Policy>),
    /// None, as the rules are invalid.
    Nothing,
}

impl Grant {
    fn of(token: &Token) -> Self {
        Self::parse(token).0
    }

    /// Returns what a token allows, and whether some of its rules count as absent.
    fn parse(token: &Token) -> (Self, bool) {
        match token.kind {
            Kind::Management => (Self::Everything, false),
            Kind::Client => match Policy::parse_stored(&token.rules) {
                Ok((policy, has_unknown)) => (Self::Rules(Arc::new(policy)), has_unknown),
                Err(_) => (Self::Nothing, false),
            },
        }
    }

    fn authority(&self, allow_by_default: bool) -> Authority {
        match self {
            Self::Everything => Authority::everything(),
            Self::Rules(policy) => Authority::limited(Arc::clone(policy), allow_by_default),
            Self::Nothing => Authority::limited(Arc::default(), false),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Row {
    token: Arc<Token>,
    grant: Grant,
}

/// The table of tokens. Invariants:
///
/// - no existing token has a tombstone;
/// - for each token, `1 <= create_index <= modify_index <= changed`; no tombstone is beyond `changed`;
/// - `useless` has the tokens whose grant is [`Grant::Nothing`];
/// - `misunderstood` has those of which some rules count as absent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Tokens {
    rows: OrdMap<String, Row>,
    useless: OrdMap<String, Index>,
    misunderstood: OrdMap<String, Arc<Token>>,
    tombstones: Tombstones,
    /// The index of the last change of any token.
    changed: Index,
}

impl Tokens {
    /// Returns the index of the last change of any token; 0 if there never was one.
    pub(super) fn changed(&self) -> Index {
        self.changed
    }

    /// Returns the last index at which the result of a query may have changed.
    pub(super) fn changed_at(&self, topic: &TokenTopic) -> Index {
        match topic {
            TokenTopic::All => self.changed,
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

    /// Returns the tokens after this ID, by ID; without one, all tokens. Finds the first in O(log n).
    pub(super) fn after(&self, id: Option<&String>) -> impl Iterator<Item = (&String, &Arc<Token>)> {
        after(&self.rows, id).map(|(id, row)| (id, &row.token))
    }

    fn get(&self, id: &str) -> Option<&Row> {
        self.rows.get(id)
    }

    fn find(&self, topic: &TokenTopic) -> Vec<Arc<Token>> {
        match topic {
            TokenTopic::All => self.rows.values().map(|row| Arc::clone(&row.token)).collect(),
            TokenTopic::One(id) => self.get(id).map(|row| Arc::clone(&row.token)).into_iter().collect(),
        }
    }

    fn set(&mut self, index: Index, mut token: Token) {
        token.create_index = self.get(&token.id).map_or(index, |row| row.token.create_index);
        token.modify_index = index;
        self.tombstones.remove(&key_of(&token.id));
        self.changed = index;
        self.add(token);
    }

    fn add(&mut self, token: Token) {
        let (grant, has_unknown) = Grant::parse(&token);
        let token = Arc::new(token);
        self.forget_flaws(&token.id);
        if grant == Grant::Nothing {
            self.useless.insert(token.id.clone(), token.modify_index);
        }
        if has_unknown {
            self.misunderstood.insert(token.id.clone(), Arc::clone(&token));
        }
        self.rows.insert(token.id.clone(), Row { token, grant });
    }

    fn forget_flaws(&mut self, id: &str) {
        self.useless.remove(id);
        self.misunderstood.remove(id);
    }

    /// Removes a token, and returns whether it existed.
    fn remove(&mut self, index: Index, id: &str) -> bool {
        let existed = self.rows.remove(id).is_some();
        if existed {
            self.forget_flaws(id);
            self.tombstones.insert(key_of(id), index);
            self.changed = index;
        }
        existed
    }

    /// Returns the tokens after a restoration at `index`, which changes all of them.
    pub(super) fn restored(self, index: Index) -> Self {
        Self { tombstones: Tombstones::default(), changed: index, ..self }
    }

    /// Returns an empty table with the totals of an image, whose rows follow.
    pub(super) fn with_totals(changed: Index, floor: Index) -> Self {
        Self { tombstones: Tombstones::above(floor), changed, ..Self::default() }
    }

    /// Adds a token from an image. Tokens must come by ID.
    pub(super) fn load(&mut self, token: Token) -> Result<(), &'static str> {
        if self.rows.get_max().is_some_and(|(last, _)| *last >= token.id) {
            return Err("tokens do not come in their order");
        }
        let (created, modified) = (token.create_index, token.modify_index);
        if created == Index(0) || created > modified || modified > self.changed {
            return Err("a token was written at an index that cannot be");
        }
        self.add(token);
        Ok(())
    }

    /// Adds a tombstone from an image. All tokens must be loaded before.
    pub(super) fn load_tombstone(&mut self, id: &str, index: Index) -> Result<(), &'static str> {
        if self.rows.contains_key(id) {
            return Err("a token is both there and destroyed");
        }
        if index <= self.tombstones.floor() || index > self.changed {
            return Err("a token was destroyed at an index that cannot be");
        }
        self.tombstones.insert(key_of(id), index);
        Ok(())
    }
}

fn key_of(id: &str) -> Bytes {
    Bytes::copy_from_slice(id.as_bytes())
}

impl Store {
    /// Applies a change of the tokens.
    pub(super) fn change_tokens(&mut self, index: Index, command: Command) -> Applied {
        let tokens = &mut self.tokens;
        let token = match command {
            Command::Set(token) => token,
            Command::Provide(token) => {
                if let Some(row) = tokens.get(&token.id) {
                    let index = row.token.modify_index;
                    return Applied { response: Ok(Response::TokenSet { id: token.id, index }), touched: Vec::new() };
                }
                token
            }
            Command::Clone { source, id } => match tokens.get(&source) {
                Some(row) => Token { id, create_index: Index(0), ..Token::clone(&row.token) },
                None => return Applied { response: Err(Error::NoTokenToClone), touched: Vec::new() },
            },
            Command::Destroy { id } => {
                let changes = if tokens.remove(index, &id) { TokenTopic::all_of(&id) } else { Vec::new() };
                return Applied { response: Ok(Response::Done(true)), touched: changes };
            }
        };
        let id = token.id.clone();
        tokens.set(index, token);
        Applied { touched: TokenTopic::all_of(&id), response: Ok(Response::TokenSet { id, index }) }
    }

    /// Returns the permissions of a token. No token, or an empty one, stands for the anonymous token. If that does not
    /// exist, the default policy decides everything.
    ///
    /// Fails with [`Error::UnknownToken`] or [`Error::RootToken`].
    pub fn authority(&self, token: Option<&str>, allow_by_default: bool) -> Result<Authority, Error> {
        let id = token.filter(|id| !id.is_empty()).unwrap_or(ANONYMOUS);
        match self.tokens.get(id) {
            _ if is_built_in(id) => Err(Error::RootToken),
            Some(row) => Ok(row.grant.authority(allow_by_default)),
            None if id == ANONYMOUS => Ok(Authority::limited(Arc::default(), allow_by_default)),
            None => Err(Error::UnknownToken),
        }
    }

    /// Returns the token with this ID.
    #[must_use]
    pub fn token(&self, id: &str) -> Option<&Arc<Token>> {
        self.tokens.get(id).map(|row| &row.token)
    }

    /// Returns all tokens by ID.
    pub fn tokens(&self) -> impl Iterator<Item = &Arc<Token>> {
        self.tokens.after(None).map(|(_, token)| token)
    }

    /// Returns the IDs of the tokens that allow nothing, as their rules cannot be read, each with the index of its last change.
    #[must_use]
    pub fn useless_tokens(&self) -> &OrdMap<String, Index> {
        &self.tokens.useless
    }

    /// Returns the tokens with rules for things that are unknown here, which count as absent, and the index of the last change of any token.
    pub(crate) fn misunderstood_tokens(&self) -> (Index, impl Iterator<Item = &Token>) {
        (self.tokens.changed(), self.tokens.misunderstood.values().map(Arc::as_ref))
    }

    /// Returns the answer to a query of tokens; `None` for any other request.
    pub(super) fn query_tokens(&self, request: &Request) -> Option<QueryResult> {
        let topic = TokenTopic::of(request)?;
        let changed = self.tokens.changed_at(&topic).max(self.restored_at);
        let found = self.tokens.find(&topic);
        let index = if found.is_empty() { self.tokens.changed() } else { changed };
        let is_known = match request {
            Request::Resolve { known: Some(known), .. } => found.iter().any(|token| token.fingerprint() == *known),
            _ => false,
        };
        let response = if is_known { Response::TokenUnchanged } else { Response::Tokens(Read::new(found)) };
        Some(QueryResult { index: index.max(changed).max(Index(1)), changed, reply: Ok(response) })
    }
}

#[cfg(test)]
#[path = "acl_tests.rs"]
mod tests;
