//! A reference model of the ACL tables, which hold the tokens, policies and roles.

use std::collections::BTreeMap;
use std::sync::Arc;

use lictor_core::api::acl::{
    ANONYMOUS, Change, GLOBAL_MANAGEMENT, Grants, Kind, Link, Policy, Query, Records, Role, Syntax, Token,
    TokenDetails, TokenSpec,
};
use lictor_core::api::{Error, Reply, Response};
use lictor_core::id::Index;
use lictor_core::store::Contents;
use lictor_core::store::acl::Stamp;
use lictor_core::time::Duration;
use uuid::Uuid;

use super::validation::distinct;

/// The result of a change. `Ok` holds the written record, if any. `Err` holds a substring of the error message.
pub(super) type Outcome = Result<Option<Records>, &'static str>;

/// A substring of the error message that rejects a repeated bootstrap.
pub(super) const BOOTSTRAPPED: &str = "bootstrap no longer allowed";

/// The outcome that represents `Error::NoSuchAclRecord`.
pub(super) const NO_SUCH_RECORD: &str = "no such record";

/// Returns whether a reply reports the outcome.
pub(super) fn is_outcome(reply: &Reply, outcome: &Outcome) -> bool {
    match (reply, outcome) {
        (Ok(Response::AclRecords(read)), Ok(Some(records))) => read.value == *records,
        (Ok(Response::Done(true)), Ok(None)) => true,
        (Err(Error::NoSuchAclRecord), Err(part)) => *part == NO_SUCH_RECORD,
        (Err(Error::Bootstrapped { .. }), Err(part)) => *part == BOOTSTRAPPED,
        (Err(Error::Invalid(why)), Err(part)) => why.contains(part),
        _ => false,
    }
}

#[derive(Clone, Debug)]
pub(super) struct Tables {
    /// The tokens, keyed by secret.
    pub(super) tokens: BTreeMap<String, Token>,
    /// The policies, including the built-in one.
    pub(super) policies: BTreeMap<Uuid, Policy>,
    pub(super) roles: BTreeMap<Uuid, Role>,
    /// The index of the last bootstrap, or the index at which the configured management token was created.
    pub(super) reset_index: Index,
    /// The secret of the first management token. Clients use this token and never change it.
    pub(super) root: Option<String>,
}

impl Default for Tables {
    fn default() -> Self {
        let policies = BTreeMap::from([(GLOBAL_MANAGEMENT, Policy::global_management())]);
        Self { tokens: BTreeMap::new(), policies, roles: BTreeMap::new(), reset_index: Index(0), root: None }
    }
}

/// Returns `Err(error)` if `is_wrong` is true.
const fn refuse_if(is_wrong: bool, error: &'static str) -> Result<(), &'static str> {
    if is_wrong { Err(error) } else { Ok(()) }
}

/// The IDs and names of all policies or roles.
struct Names<'a>(Vec<(Uuid, &'a String)>);

impl Names<'_> {
    fn find(&self, link: &Link) -> Option<Uuid> {
        let is_match = |(id, name): &&(Uuid, &String)| {
            if link.id.is_nil() { name.to_lowercase() == link.name.to_lowercase() } else { *id == link.id }
        };
        self.0.iter().find(is_match).map(|(id, _)| *id)
    }

    fn stored(&self, links: &[Link]) -> Result<Vec<Link>, &'static str> {
        let by_id =
            |link: &Link| self.find(link).map(Link::from).ok_or(if link.id.is_nil() { "with name" } else { "with ID" });
        Ok(distinct(links.iter().map(by_id).collect::<Result<Vec<_>, _>>()?))
    }

    fn shown(&self, links: &[Link]) -> Vec<Link> {
        let found = links.iter().filter_map(|link| self.0.iter().find(|(id, _)| *id == link.id));
        found.map(|(id, name)| Link { id: *id, name: (*name).clone() }).collect()
    }

    /// Returns the ID for a record that is being written: `given` for an update, or `fresh` if `given` is nil. Fails if
    /// the record to update does not exist, or if another record already has this `name`.
    fn claim(&self, given: Uuid, fresh: Uuid, name: &str) -> Result<Uuid, &'static str> {
        let id = if given.is_nil() { fresh } else { self.find(&given.into()).ok_or("cannot find")? };
        let holder = self.find(&Link { id: Uuid::nil(), name: name.to_owned() });
        refuse_if(holder.is_some_and(|holder| holder != id), "already exists").map(|()| id)
    }
}

impl Tables {
    fn policy_names(&self) -> Names<'_> {
        Names(self.policies.iter().map(|(id, policy)| (*id, &policy.name)).collect())
    }

    fn role_names(&self) -> Names<'_> {
        Names(self.roles.iter().map(|(id, role)| (*id, &role.name)).collect())
    }

    fn by_accessor(&self, accessor: Uuid) -> Option<&Token> {
        self.tokens.values().find(|token| token.accessor() == accessor)
    }

    fn stored(&self, grants: Grants) -> Result<Grants, &'static str> {
        let policies = self.policy_names().stored(&grants.policies)?;
        Ok(Grants { policies, roles: self.role_names().stored(&grants.roles)?, ..grants })
    }

    fn shown(&self, grants: &Grants) -> Grants {
        let (policies, roles) = (self.policy_names().shown(&grants.policies), self.role_names().shown(&grants.roles));
        Grants { policies, roles, ..grants.clone() }
    }

    fn shown_role(&self, role: &Role) -> Role {
        Role { grants: self.shown(&role.grants), ..role.clone() }
    }

    fn shown_token(&self, token: &Token) -> Token {
        let mut details = TokenDetails { accessor: token.accessor(), ..*token.details.clone().unwrap_or_default() };
        if token.kind == Kind::Management {
            details.grants.policies = vec![GLOBAL_MANAGEMENT.into()];
        }
        details.grants = self.shown(&details.grants);
        Token { details: Some(Box::new(details)), ..token.clone() }
    }

    /// Stores a token, and returns it as clients see it.
    pub(super) fn write_token(&mut self, index: Index, token: Token) -> Records {
        let create_index = self.tokens.get(&token.id).map_or(index, |before| before.create_index);
        let token = Token { create_index, modify_index: index, ..token };
        let shown = self.shown_token(&token);
        self.tokens.insert(token.id.clone(), token);
        Records::Tokens(vec![shown])
    }

    /// Creates a token from the leader's configuration, unless the token already exists.
    pub(super) fn provide(&mut self, index: Index, token: Token) {
        if self.tokens.contains_key(&token.id) {
            return;
        }
        if token.kind == Kind::Management && self.root.is_none() {
            (self.root, self.reset_index) = (Some(token.id.clone()), index);
        }
        self.write_token(index, token);
    }

    pub(super) fn expire(&mut self, until: Duration) {
        self.tokens.retain(|_, token| token.expires().is_none_or(|time| time > until));
    }

    /// Applies a change. A change that fails has no effect.
    pub(super) fn apply(&mut self, index: Index, change: Change, stamp: Stamp) -> Outcome {
        let written = match change {
            Change::Bootstrap { secret } => self.bootstrap(index, secret, stamp)?,
            Change::CreateToken(spec) => self.create_token(index, spec, stamp)?,
            Change::UpdateToken(spec) => self.update_token(index, spec)?,
            Change::CloneToken { accessor, description } => {
                let source = self.by_accessor(accessor).ok_or(NO_SUCH_RECORD)?.clone();
                let mut details = source.details.clone().unwrap_or_default();
                (details.accessor, details.created) = (stamp.id, stamp.time);
                let name = if description.is_empty() { source.name.clone() } else { description };
                self.write_token(index, Token { id: stamp.secret.to_string(), name, details: Some(details), ..source })
            }
            Change::SetPolicy(policy) => self.set_policy(index, policy, stamp)?,
            Change::SetRole(role) => {
                let grants = self.stored(role.grants.clone())?;
                let id = self.role_names().claim(role.id, stamp.id, &role.name)?;
                let create_index = self.roles.get(&id).map_or(index, |before| before.create_index);
                self.roles.insert(id, Role { id, grants, create_index, modify_index: index, ..role });
                Records::Roles(vec![self.shown_role(&self.roles[&id])])
            }
            Change::DeleteToken(accessor) => {
                refuse_if(self.by_accessor(accessor).is_some_and(|token| token.id == ANONYMOUS), "anonymous token")?;
                self.tokens.retain(|_, token| token.accessor() != accessor);
                return Ok(None);
            }
            Change::DeletePolicy(id) => {
                refuse_if(id == GLOBAL_MANAGEMENT, "not permitted on the builtin")?;
                self.policies.remove(&id);
                return Ok(None);
            }
            Change::DeleteRole(id) => {
                self.roles.remove(&id);
                return Ok(None);
            }
        };
        Ok(Some(written))
    }

    fn bootstrap(&mut self, index: Index, secret: String, stamp: Stamp) -> Result<Records, &'static str> {
        refuse_if(stamp.reset_index != self.reset_index, BOOTSTRAPPED)?;
        let secret = if secret.is_empty() { stamp.secret.to_string() } else { secret };
        let spec = TokenSpec {
            secret: secret.clone(),
            description: "Bootstrap Token (Global Management)".to_owned(),
            grants: Grants { policies: vec![GLOBAL_MANAGEMENT.into()], ..Grants::default() },
            ..TokenSpec::default()
        };
        let written = self.create_token(index, spec, stamp)?;
        self.reset_index = index;
        self.root.get_or_insert(secret);
        Ok(written)
    }

    fn create_token(&mut self, index: Index, spec: TokenSpec, stamp: Stamp) -> Result<Records, &'static str> {
        let accessor = if spec.accessor.is_nil() { stamp.id } else { spec.accessor };
        let id = if spec.secret.is_empty() { stamp.secret.to_string() } else { spec.secret };
        let mut used: Vec<String> =
            self.tokens.values().flat_map(|token| [token.id.clone(), token.accessor().to_string()]).collect();
        refuse_if(used.contains(&accessor.to_string()), "AccessorID is already in use")?;
        used.push(accessor.to_string());
        refuse_if(used.contains(&id), "SecretID is already in use")?;
        let details = Box::new(TokenDetails {
            accessor,
            grants: self.stored(spec.grants)?,
            local_to: spec.local_to,
            created: stamp.time,
            expires: spec.ttl.map(|ttl| stamp.time + ttl).or(spec.expires),
            spelling: spec.spelling,
            ..TokenDetails::default()
        });
        Ok(self.write_token(index, Token { id, name: spec.description, details: Some(details), ..Token::default() }))
    }

    fn update_token(&mut self, index: Index, spec: TokenSpec) -> Result<Records, &'static str> {
        let Token { id, details, .. } = self.by_accessor(spec.accessor).ok_or("Cannot find token")?.clone();
        let mut details = details.unwrap_or_default();
        refuse_if(!spec.secret.is_empty() && spec.secret != id, "SecretID is not permitted")?;
        refuse_if(spec.local_to.is_some() != details.local_to.is_some(), "cannot toggle local mode")?;
        let changes_expiry = spec.ttl.is_some() || spec.expires.is_some() && spec.expires != details.expires;
        refuse_if(changes_expiry, "Cannot change expiration time")?;
        (details.accessor, details.grants) = (spec.accessor, self.stored(spec.grants)?);
        Ok(self.write_token(index, Token { id, name: spec.description, details: Some(details), ..Token::default() }))
    }

    fn set_policy(&mut self, index: Index, mut policy: Policy, stamp: Stamp) -> Result<Records, &'static str> {
        let before = self.policies.get(&policy.id);
        // If a client writes rules back unchanged, the rules keep their original syntax and therefore their meaning.
        if before.is_some_and(|before| before.rules.text == policy.rules.text && before.rules.syntax == Syntax::POLICY)
        {
            policy.rules.syntax = Syntax::POLICY;
        }
        if policy.id == GLOBAL_MANAGEMENT {
            refuse_if(!policy.rules.datacenters.is_empty(), "Changing the Datacenters")?;
            refuse_if(policy.rules != Policy::global_management().rules, "Changing the Rules")?;
        }
        let create_index = before.map_or(index, |before| before.create_index);
        let id = self.policy_names().claim(policy.id, stamp.id, &policy.name)?;
        let policy = Policy { id, create_index, modify_index: index, ..policy };
        self.policies.insert(id, policy.clone());
        Ok(Records::Policies(vec![Arc::new(policy)]))
    }

    /// Returns the result of a query that is sent with a management token.
    pub(super) fn query(&self, query: &Query) -> Records {
        let has = |links: &[Link], id: Option<Uuid>| id.is_none_or(|id| links.iter().any(|link| link.id == id));
        let tokens = self.tokens.values().map(|token| self.shown_token(token));
        let policies = self.policies.values().cloned().map(Arc::new);
        let roles = self.roles.values().map(|role| self.shown_role(role));
        match query {
            Query::Own(secret) => {
                let secret = if secret.is_empty() { self.root.as_ref() } else { Some(secret) };
                Records::Tokens(tokens.filter(|token| Some(&token.id) == secret).collect())
            }
            Query::Token(accessor) => Records::Tokens(tokens.filter(|token| token.accessor() == *accessor).collect()),
            Query::Tokens { policy, role } => {
                let is_linked = |grants: &Grants| has(&grants.policies, *policy) && has(&grants.roles, *role);
                let linked = tokens.filter(|token| token.details.iter().all(|details| is_linked(&details.grants)));
                let mut listed: Vec<Token> = linked.map(|token| Token { id: String::new(), ..token }).collect();
                listed.sort_by_key(Token::accessor);
                Records::Tokens(listed)
            }
            Query::Policy(link) => {
                Records::Policies(policies.filter(|policy| Some(policy.id) == self.policy_names().find(link)).collect())
            }
            Query::Policies => Records::Policies(policies.collect()),
            Query::Role(link) => {
                Records::Roles(roles.filter(|role| Some(role.id) == self.role_names().find(link)).collect())
            }
            Query::Roles { policy } => {
                Records::Roles(roles.filter(|role| has(&role.grants.policies, *policy)).collect())
            }
            // This workload creates no auth methods.
            Query::AuthMethod(_) | Query::AuthMethods => Records::AuthMethods(Vec::new()),
            Query::BindingRule(_) | Query::BindingRules { .. } => Records::BindingRules(Vec::new()),
            Query::MethodTokens { .. } => Records::Tokens(Vec::new()),
        }
    }

    /// Returns whether a store has exactly these records.
    pub(super) fn matches(&self, contents: &Contents) -> bool {
        let built_in = Policy::global_management();
        contents.reset_index == self.reset_index
            && contents.tokens.iter().eq(self.tokens.values())
            && contents.policies.iter().eq(self.policies.values().filter(|policy| **policy != built_in))
            && contents.roles.iter().eq(self.roles.values())
    }
}
