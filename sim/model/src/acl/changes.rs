//! The commands that change tokens, policies and roles.

use std::sync::Arc;

use lictor_core::api::acl::{
    ANONYMOUS, Change, GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY, Grants, Link, Policy, Records, Role, Syntax, Token,
    TokenDetails, TokenSpec,
};
use lictor_core::api::{Error, Read, ReadMeta, Reply, Response};
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_core::store::acl::{Command, Stamp};
use lictor_core::time::Duration;
use uuid::Uuid;

use super::queries::Names;
use super::validation::distinct;
use super::{Tables, invalid, refuse_if, rows};

/// The description of a token that a bootstrap creates.
pub(super) const BOOTSTRAP_NAME: &str = "Bootstrap Token (Global Management)";

/// The maximum number of expired tokens that one command deletes.
const MOST_EXPIRED: usize = 1_024;

/// The result of a change, with the written record if there is one.
pub(super) type Written = Result<Option<Records>, Error>;

impl Tables {
    /// Applies a committed command, and returns the reply. See [`agrees`](super::agrees) for how to compare it.
    ///
    /// # Errors
    /// Fails if the command conflicts with the existing records, which then stay unchanged.
    pub fn apply(&mut self, index: Index, command: Command) -> Reply {
        if self.protocol >= Protocol::V9 {
            self.bootstrapped = self.reset_index();
        }
        let copy = (self.replica.is_some() && !matches!(command, Command::Replicate(_))).then(|| self.clone());
        let reply = self.execute(index, command);
        if copy.is_some_and(|copy| !self.is_copy_of(&copy)) {
            self.replica = None;
        }
        reply
    }

    fn execute(&mut self, index: Index, command: Command) -> Reply {
        let mut written = None;
        match command {
            Command::Provide(Token { id, .. }) if self.tokens.contains_key(&id) => {
                return Ok(Response::TokenSet { index: self.tokens[&id].modify_index, id });
            }
            Command::Set(token) | Command::Provide(token) => {
                // Inline rules replace the token's links, and its other details stay.
                let kept = self.token(&token.id).and_then(|before| before.details.clone());
                let kept = kept.map(|kept| TokenDetails { grants: Grants::default(), resolved: None, ..*kept });
                let id = token.id.clone();
                self.write_token(index, Token { details: token.details.or(kept.map(Box::new)), ..token });
                return Ok(Response::TokenSet { id, index });
            }
            Command::Clone { source, id } => {
                let mut token = cloned(self.token(&source).ok_or(Error::NoTokenToClone)?)?;
                if let Some(details) = &mut token.details {
                    details.accessor = Uuid::new_v5(&details.accessor, &index.0.to_be_bytes());
                }
                self.write_token(index, Token { id: id.clone(), ..token });
                return Ok(Response::TokenSet { id, index });
            }
            Command::Destroy { id } => self.delete_token(index, &id),
            Command::Expire { until } => self.expire(index, until, |_| true),
            Command::Replicate(page) => self.replicate(index, &page),
            Command::Detach => self.replica = None,
            Command::Change { change, stamp } => written = self.change(index, *change, stamp)?,
            Command::Auth { command, stamp } => written = self.change_auth(index, *command, stamp)?,
        }
        let meta = ReadMeta { index, known_leader: true, ..ReadMeta::default() };
        Ok(written.map_or(Response::Done(true), |value| Response::AclRecords(Read { meta, value })))
    }

    fn change(&mut self, index: Index, change: Change, stamp: Stamp) -> Written {
        let token = match change {
            Change::Bootstrap { secret } => {
                if stamp.reset_index != self.reset_index() {
                    return Err(Error::Bootstrapped { reset_index: self.reset_index() });
                }
                let grants = Grants { policies: vec![GLOBAL_MANAGEMENT.into()], ..Grants::default() };
                let spec = TokenSpec { secret, description: BOOTSTRAP_NAME.into(), grants, ..TokenSpec::default() };
                let token = self.new_token(spec, stamp, false)?;
                self.bootstrapped = index;
                token
            }
            Change::CreateToken(spec) => self.new_token(spec, stamp, false)?,
            Change::UpdateToken(spec) => self.updated_token(spec)?,
            Change::CloneToken { accessor, description } => {
                let source = cloned(self.by_accessor(accessor).ok_or(Error::NoSuchAclRecord)?)?;
                let details = *source.details.unwrap_or_default();
                let details = Some(Box::new(TokenDetails { accessor: stamp.id, created: stamp.time, ..details }));
                let name = if description.is_empty() { source.name } else { description };
                Token { id: stamp.secret.to_string(), name, details, ..source }
            }
            Change::DeleteToken(accessor) => {
                if let Some(secret) = self.by_accessor(accessor).map(|token| token.id.clone()) {
                    refuse_if(secret == ANONYMOUS, "anonymous token")?;
                    self.delete_token(index, &secret);
                }
                return Ok(None);
            }
            Change::SetPolicy(policy) => return self.set_policy(index, policy, stamp),
            Change::DeletePolicy(id) => {
                refuse_if(self.is_built_in_policy(id), "not permitted on the builtin")?;
                self.policies.remove(&id);
                return Ok(None);
            }
            Change::SetRole(role) => {
                let grants = self.stored(role.grants)?;
                let id = claim(&self.role_names(), role.id, stamp.id, &role.name)?;
                self.write_role(index, Role { id, grants, ..role });
                return Ok(Some(Records::Roles(vec![self.shown_role(&self.roles[&id])])));
            }
            Change::DeleteRole(id) => {
                self.roles.remove(&id);
                return Ok(None);
            }
        };
        Ok(Some(self.write_token(index, token)))
    }

    /// Stores a token, and returns it as clients see it.
    pub(super) fn write_token(&mut self, index: Index, token: Token) -> Records {
        let create_index = self.token(&token.id).map_or(index, |before| before.create_index);
        let token = Token { create_index, modify_index: index, ..token };
        let shown = self.shown_token(&token);
        self.tokens.insert(token.id.clone(), Arc::new(token));
        Records::Tokens(vec![shown])
    }

    pub(super) fn write_policy(&mut self, index: Index, policy: Policy) {
        let create_index = self.policies.get(&policy.id).map_or(index, |before| before.create_index);
        self.policies.insert(policy.id, Arc::new(Policy { create_index, modify_index: index, ..policy }));
    }

    pub(super) fn write_role(&mut self, index: Index, role: Role) {
        let create_index = self.roles.get(&role.id).map_or(index, |before| before.create_index);
        self.roles.insert(role.id, Arc::new(Role { create_index, modify_index: index, ..role }));
    }

    pub(super) fn delete_token(&mut self, index: Index, secret: &str) {
        if self.tokens.remove(secret).is_some() {
            self.last_deletion = index;
        }
    }

    /// Deletes a batch of the selected tokens that have expired by `until`, earliest first.
    pub(super) fn expire(&mut self, index: Index, until: Duration, selects: fn(&Token) -> bool) {
        let tokens = self.tokens.clone();
        let mut expired: Vec<&Token> =
            rows(&tokens).filter(|token| selects(token) && token.expires().is_some_and(|time| time <= until)).collect();
        expired.sort_by_key(|token| token.expires());
        expired.iter().take(MOST_EXPIRED).for_each(|token| self.delete_token(index, &token.id));
    }

    /// Converts links to IDs, and removes duplicates. Fails if a linked record does not exist.
    fn stored(&self, grants: Grants) -> Result<Grants, Error> {
        let by_id = |names: Names<'_>, links: &[Link]| {
            let missing = |link: &Link| invalid(if link.id.is_nil() { "with name" } else { "with ID" });
            let found = links.iter().map(|link| names.find(link).map(Link::from).ok_or_else(|| missing(link)));
            found.collect::<Result<Vec<_>, _>>().map(distinct)
        };
        let policies = by_id(self.policy_names(), &grants.policies)?;
        Ok(Grants { policies, roles: by_id(self.role_names(), &grants.roles)?, ..grants })
    }

    pub(super) fn new_token(&self, spec: TokenSpec, stamp: Stamp, stored_locally: bool) -> Result<Token, Error> {
        let accessor = if spec.accessor.is_nil() { stamp.id } else { spec.accessor };
        let id = if spec.secret.is_empty() { stamp.secret.to_string() } else { spec.secret };
        let is_used = |id: &str| self.token(id).or_else(|| self.by_accessor(id.parse().ok()?)).is_some();
        refuse_if(is_used(&accessor.to_string()), "AccessorID is already in use")?;
        refuse_if(is_used(&id) || id.eq_ignore_ascii_case(&accessor.to_string()), "SecretID is already in use")?;
        let details = Box::new(TokenDetails {
            accessor,
            grants: self.stored(spec.grants)?,
            local_to: spec.local_to,
            created: stamp.time,
            expires: spec.expires.or(spec.ttl.map(|ttl| stamp.time.saturating_add(ttl))),
            resolved: None,
            spelling: spec.spelling,
            auth_method: spec.auth_method,
            stored_locally,
        });
        Ok(Token { id, name: spec.description, details: Some(details), ..Token::default() })
    }

    fn updated_token(&self, spec: TokenSpec) -> Result<Token, Error> {
        let before = self.by_accessor(spec.accessor).ok_or_else(|| invalid("Cannot find token"))?;
        let details = *before.details.clone().unwrap_or_default();
        refuse_if(!spec.secret.is_empty() && spec.secret != before.id, "SecretID is not permitted")?;
        refuse_if(spec.local_to.is_some() != details.local_to.is_some(), "cannot toggle local mode")?;
        refuse_if(!spec.auth_method.is_empty() && spec.auth_method != details.auth_method, "Cannot change AuthMethod")?;
        let changes_expiry = spec.ttl.is_some() || spec.expires.is_some() && spec.expires != details.expires;
        refuse_if(changes_expiry, "Cannot change expiration time")?;
        let details =
            TokenDetails { accessor: spec.accessor, grants: self.stored(spec.grants)?, resolved: None, ..details };
        // The inline rules of a login token are read-only. Any other token loses its inline rules.
        let kept = if before.auth_method().is_some() { before.clone() } else { Token::default() };
        Ok(Token { id: before.id.clone(), name: spec.description, details: Some(Box::new(details)), ..kept })
    }

    fn is_built_in_policy(&self, id: Uuid) -> bool {
        id == GLOBAL_MANAGEMENT || id == GLOBAL_READ_ONLY && self.protocol >= Protocol::V12
    }

    fn set_policy(&mut self, index: Index, mut policy: Policy, stamp: Stamp) -> Written {
        let creates_built_in = policy.id.is_nil() && self.is_built_in_policy(stamp.id);
        refuse_if(creates_built_in && self.policies.contains_key(&stamp.id), "already exists")?;
        if let Some(before) = self.policies.get(&policy.id).map(|before| &before.rules) {
            // Rules that are written back unchanged keep their syntax, and therefore their meaning.
            if before.text == policy.rules.text && before.syntax == Syntax::POLICY {
                policy.rules.syntax = Syntax::POLICY;
            }
            if self.is_built_in_policy(policy.id) {
                refuse_if(!policy.rules.datacenters.is_empty(), "Changing the Datacenters")?;
                refuse_if(policy.rules != *before, "Changing the Rules")?;
            }
        }
        let id = claim(&self.policy_names(), policy.id, stamp.id, &policy.name)?;
        self.write_policy(index, Policy { id, ..policy });
        Ok(Some(Records::Policies(vec![Arc::clone(&self.policies[&id])])))
    }
}

fn cloned(token: &Token) -> Result<Token, Error> {
    refuse_if(token.auth_method().is_some(), "Cannot clone a token created from an auth method")?;
    Ok(token.clone())
}

/// Returns the ID for a policy or role that is being written: `given` for an update, or `fresh` if `given` is nil.
/// Fails if the record to update does not exist, or if another record has this `name`.
fn claim(names: &Names<'_>, given: Uuid, fresh: Uuid, name: &str) -> Result<Uuid, Error> {
    let id = if given.is_nil() { fresh } else { names.find(&given.into()).ok_or_else(|| invalid("cannot find"))? };
    refuse_if(names.named(name).is_some_and(|holder| holder != id), "already exists")?;
    Ok(id)
}
