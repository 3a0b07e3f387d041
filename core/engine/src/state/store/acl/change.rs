//! Commands that change tokens, policies and roles. Checks that depend on the tables run when a command is applied,
//! because an earlier log entry may have changed the tables.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{AuthCommand, TokenTopic, Tokens};
use crate::api::acl::{
    ANONYMOUS, Change, GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY, Grants, Page, Policy, RecordKey, Records, Role, Syntax,
    Token, TokenDetails, TokenSpec,
};
use crate::api::{Error, Read, ReadMeta, Reply, Response};
use crate::id::Index;
use crate::protocol::Protocol;
use crate::state::store::{Applied, Store, legacy};
use crate::time::Duration;

/// The maximum number of expired tokens that one command removes.
pub(super) const MAX_EXPIRED_PER_COMMAND: usize = 1024;

/// A change to the ACL tables. The change has already passed every check that does not depend on the tables.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates or replaces a token. The store assigns the token's indexes. If the new token has no details, it inherits
    /// the accessor, timestamps and datacenter of the stored token.
    Set(Token),
    /// Creates a token unless its ID already exists. The store assigns its indexes.
    Provide(Token),
    /// Creates a copy of a token under a new ID.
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
    /// Changes a token, a policy or a role.
    Change {
        /// The change that the client requested.
        change: Box<Change>,
        /// The values that the leader generated.
        stamp: Stamp,
    },
    /// Deletes a batch of expired tokens, earliest first.
    Expire {
        /// The leader's wall-clock time.
        until: Duration,
    },
    /// Applies a page of changes from the primary datacenter. The page is ignored unless it starts at the replica's
    /// current cursor.
    Replicate(Box<Page>),
    /// Stops treating the ACL tables as a replica of the primary datacenter. This also happens implicitly when a
    /// command other than `Replicate` changes a replicated record.
    Detach,
    /// Changes the auth methods, binding rules or local tokens of this datacenter.
    Auth {
        /// The change.
        command: Box<AuthCommand>,
        /// The values that the leader generated.
        stamp: Stamp,
    },
}

/// The values that the leader adds to a change. The leader generates them because they are random or known only to the
/// leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// The ID or accessor to use if the new record does not specify one.
    pub id: Uuid,
    /// The secret to use if the new token does not specify one.
    pub secret: Uuid,
    /// The leader's wall-clock time.
    pub time: Duration,
    /// The expected [reset index](Store::reset_index). A bootstrap is allowed only if the store's reset index matches
    /// this value.
    pub reset_index: Index,
}

impl Stamp {
    /// Creates a stamp from a random secret and the leader's wall-clock time. The stamp's ID is a hash of the secret.
    pub(crate) fn new(secret: Uuid, time: Option<Duration>) -> Self {
        // The hash does not reveal the secret.
        Self { id: Uuid::new_v5(&secret, b"accessor"), secret, time: time.unwrap_or_default(), reset_index: Index(0) }
    }
}

impl Store {
    /// Applies a change to tokens, policies or roles.
    pub(in crate::state::store) fn change_tokens(&mut self, index: Index, command: Command) -> Applied {
        if legacy::stores_reset_index(self.protocol) {
            // Store the reset index now, because this change may delete the token from which it is derived.
            self.tokens.reset_index = self.reset_index();
        }
        let digest = (!matches!(command, Command::Replicate(_))).then(|| self.tokens.digest());
        let mut writer = Writer { tables: &mut self.tokens, index, protocol: self.protocol, touched: Vec::new() };
        let response = writer.apply(command);
        if digest.is_some_and(|before| before != writer.tables.digest()) {
            writer.tables.replica = None;
        }
        let all = (!writer.touched.is_empty()).then_some(TokenTopic::All);
        Applied { response, touched: all.into_iter().chain(writer.touched).map(TokenTopic::change).collect() }
    }
}

/// Mutable access to the ACL tables while one command is applied.
pub(super) struct Writer<'a> {
    pub(super) tables: &'a mut Tokens,
    pub(super) index: Index,
    protocol: Protocol,
    pub(super) touched: Vec<TokenTopic>,
}

impl Writer<'_> {
    fn apply(&mut self, command: Command) -> Reply {
        let token = match command {
            Command::Set(mut token) => {
                let before = self.tables.get(&token.id).and_then(|row| row.token.details.clone());
                let kept = before
                    .map(|before| Box::new(TokenDetails { grants: Grants::default(), resolved: None, ..*before }));
                token.details = token.details.or(kept);
                token
            }
            Command::Provide(token) => match self.tables.get(&token.id) {
                Some(row) => return Ok(Response::TokenSet { id: token.id, index: row.token.modify_index }),
                None => token,
            },
            Command::Clone { source, id } => {
                let mut token =
                    Token { id, ..Token::clone(&self.tables.get(&source).ok_or(Error::NoTokenToClone)?.token) };
                check_clonable(&token)?;
                if let Some(details) = &mut token.details {
                    details.accessor = Uuid::new_v5(&details.accessor, &self.index.0.to_be_bytes());
                }
                token
            }
            Command::Destroy { id } => return self.destroy([id]),
            Command::Change { change, stamp } => return self.change(*change, stamp),
            Command::Replicate(page) => {
                self.touched = self.tables.replicate(self.index, &page);
                return Ok(Response::Done(true));
            }
            Command::Detach => {
                self.tables.replica = None;
                return Ok(Response::Done(true));
            }
            Command::Auth { command, stamp } => return self.apply_auth(*command, stamp),
            Command::Expire { until } => {
                let expired =
                    self.tables.expiries.iter().take_while(|(time, _)| *time <= until).take(MAX_EXPIRED_PER_COMMAND);
                return self.destroy(expired.map(|(_, id)| id.clone()).collect::<Vec<_>>());
            }
        };
        Ok(Response::TokenSet { id: self.set(token).id, index: self.index })
    }

    fn change(&mut self, change: Change, stamp: Stamp) -> Reply {
        let value = match change {
            Change::Bootstrap { secret } => Records::Tokens(vec![self.bootstrap(secret, stamp)?]),
            Change::CreateToken(spec) => Records::Tokens(vec![self.create_token(spec, stamp)?]),
            Change::UpdateToken(spec) => Records::Tokens(vec![self.update_token(spec)?]),
            Change::CloneToken { accessor, description } => {
                Records::Tokens(vec![self.clone_token(accessor, description, stamp)?])
            }
            Change::DeleteToken(accessor) => {
                let id = self.tables.by_accessor(accessor).map(|token| token.id.clone());
                if id.as_deref() == Some(ANONYMOUS) {
                    return invalid("Delete operation not permitted on the anonymous token");
                }
                return self.destroy(id);
            }
            Change::SetPolicy(mut policy) => {
                // If a client writes the same rules back, they keep their meaning.
                if let Some(stored) = self.tables.policies.get(policy.id).map(|row| &row.record.rules)
                    && (stored.syntax, policy.rules.syntax) == (Syntax::POLICY, Syntax::POLICY_LAST_WINS)
                    && stored.text == policy.rules.text
                {
                    policy.rules.syntax = Syntax::POLICY;
                }
                self.check_built_in(&policy, stamp)?;
                let policy = self.tables.policies.set(self.index, stamp.id, policy)?;
                self.note_policies(true);
                Records::Policies(vec![policy])
            }
            Change::DeletePolicy(id) => {
                if let Some(name) = self.built_in_name(id) {
                    return invalid(format!("Delete operation not permitted on the builtin {name} policy"));
                }
                let existed = self.tables.policies.remove(id);
                self.note_deleted(existed, &RecordKey::Policy(id));
                return Ok(Response::Done(true));
            }
            Change::SetRole(role) => {
                let role = Role { grants: self.stored_grants(role.grants)?, ..role };
                let role = self.tables.roles.set(self.index, stamp.id, role)?;
                self.note_policies(true);
                Records::Roles(vec![self.tables.shown_role(&role)])
            }
            Change::DeleteRole(id) => {
                let existed = self.tables.roles.remove(id);
                self.note_deleted(existed, &RecordKey::Role(id));
                return Ok(Response::Done(true));
            }
        };
        Ok(self.written(value))
    }

    /// Returns the response to a command. The response contains the records that the command wrote.
    pub(super) fn written(&self, value: Records) -> Response {
        let meta = ReadMeta { index: self.index, known_leader: true, ..ReadMeta::default() };
        Response::AclRecords(Read { meta, value })
    }

    fn bootstrap(&mut self, secret: String, stamp: Stamp) -> Result<Token, Error> {
        let reset_index = self.tables.reset_index;
        if reset_index != stamp.reset_index {
            return Err(Error::Bootstrapped { reset_index });
        }
        let grants = Grants { policies: vec![GLOBAL_MANAGEMENT.into()], ..Grants::default() };
        let description = "Bootstrap Token (Global Management)".to_owned();
        let token = self.create_token(TokenSpec { secret, description, grants, ..TokenSpec::default() }, stamp)?;
        self.tables.reset_index = self.index;
        Ok(token)
    }

    fn create_token(&mut self, spec: TokenSpec, stamp: Stamp) -> Result<Token, Error> {
        let token = self.new_token(spec, stamp, false)?;
        Ok(self.set(token))
    }

    /// Builds a token that is ready to be stored. Fails if its accessor or secret is already in use, or if it links to
    /// a missing policy or role.
    pub(super) fn new_token(&self, spec: TokenSpec, stamp: Stamp, stored_locally: bool) -> Result<Token, Error> {
        let TokenSpec { accessor, secret, description: name, grants, local_to, expires, ttl, spelling, auth_method } =
            spec;
        let accessor = if accessor.is_nil() { stamp.id } else { accessor };
        let id = if secret.is_empty() { stamp.secret.to_string() } else { secret };
        // A caller may be allowed to see accessors but not secrets, so an accessor must never equal a secret.
        let is_used = |id: &str| {
            self.tables.get(id).is_some() || id.parse().is_ok_and(|id| self.tables.by_accessor(id).is_some())
        };
        if is_used(&accessor.to_string()) {
            return invalid("Invalid Token: AccessorID is already in use");
        }
        if is_used(&id) || id.parse() == Ok(accessor) {
            return invalid("Invalid Token: SecretID is already in use");
        }
        let (grants, expires) =
            (self.stored_grants(grants)?, expires.or(ttl.map(|ttl| stamp.time.saturating_add(ttl))));
        let details = TokenDetails {
            accessor,
            grants,
            local_to,
            created: stamp.time,
            expires,
            resolved: None,
            spelling,
            auth_method,
            stored_locally,
        };
        Ok(Token { id, name, details: Some(Box::new(details)), ..Token::default() })
    }

    fn update_token(&mut self, spec: TokenSpec) -> Result<Token, Error> {
        let accessor = spec.accessor;
        let Some(before) = self.tables.by_accessor(accessor) else {
            return invalid(format!("Cannot find token \"{accessor}\""));
        };
        // A login token's rules come from templates, which an update cannot specify.
        let kept = if before.auth_method().is_some() {
            Token { rules: before.rules.clone(), syntax: before.syntax, ..Token::default() }
        } else {
            Token::default()
        };
        let (id, before) = (before.id.clone(), before.details.clone().unwrap_or_default());
        if !spec.secret.is_empty() && spec.secret != id {
            return invalid("Changing a tokens SecretID is not permitted");
        }
        if spec.local_to.is_some() != before.local_to.is_some() {
            return invalid(format!("cannot toggle local mode of {accessor}"));
        }
        if !spec.auth_method.is_empty() && spec.auth_method != before.auth_method {
            return invalid(format!("Cannot change AuthMethod of {accessor}"));
        }
        if spec.ttl.is_some() || spec.expires.is_some_and(|time| Some(time) != before.expires) {
            return invalid(format!("Cannot change expiration time of {accessor}"));
        }
        let details = TokenDetails { accessor, grants: self.stored_grants(spec.grants)?, resolved: None, ..*before };
        Ok(self.set(Token { id, name: spec.description, details: Some(Box::new(details)), ..kept }))
    }

    fn clone_token(&mut self, accessor: Uuid, description: String, stamp: Stamp) -> Result<Token, Error> {
        let source = self.tables.by_accessor(accessor).ok_or(Error::NoSuchAclRecord)?.clone();
        check_clonable(&source)?;
        let details = TokenDetails { accessor: stamp.id, created: stamp.time, ..*source.details.unwrap_or_default() };
        let name = if description.is_empty() { source.name } else { description };
        Ok(self.set(Token { id: stamp.secret.to_string(), name, details: Some(Box::new(details)), ..source }))
    }

    /// Returns the default name of the policy `id`, if the active protocol treats that policy as built in.
    fn built_in_name(&self, id: Uuid) -> Option<&'static str> {
        if id == GLOBAL_MANAGEMENT {
            return Some("global-management");
        }
        (id == GLOBAL_READ_ONLY && legacy::protects_read_only_policy(self.protocol))
            .then_some("builtin/global-read-only")
    }

    /// Rejects changes to a built-in policy, except to its name and description.
    fn check_built_in(&self, policy: &Policy, stamp: Stamp) -> Result<(), Error> {
        let id = if policy.id.is_nil() { stamp.id } else { policy.id };
        let Some((name, before)) = self.built_in_name(id).zip(self.tables.policies.get(id)) else { return Ok(()) };

        if policy.id.is_nil() {
            // A restore or an earlier proposal has overtaken the leader's.
            return invalid(format!("The builtin {name} policy already exists"));
        }
        if !policy.rules.datacenters.is_empty() {
            return invalid(format!("Changing the Datacenters of the builtin {name} policy is not permitted"));
        }
        if policy.rules != before.record.rules {
            return invalid(format!("Changing the Rules for the builtin {name} policy is not permitted"));
        }
        Ok(())
    }

    fn stored_grants(&self, grants: Grants) -> Result<Grants, Error> {
        let Tokens { policies, roles, .. } = &*self.tables;
        Ok(Grants {
            policies: policies.stored_links(&grants.policies)?,
            roles: roles.stored_links(&grants.roles)?,
            ..grants
        })
    }

    /// Stores a token, and returns it as clients see it.
    pub(super) fn set(&mut self, token: Token) -> Token {
        self.touched.push(TokenTopic::One(token.id.clone()));
        let token = self.tables.set(self.index, token);
        self.tables.shown_token(&token)
    }

    pub(super) fn destroy(&mut self, ids: impl IntoIterator<Item = String>) -> Reply {
        self.touched.extend(ids.into_iter().filter(|id| self.tables.remove(self.index, id)).map(TokenTopic::One));
        Ok(Response::Done(true))
    }

    /// Records the deletion of a policy or role, if it existed.
    fn note_deleted(&mut self, existed: bool, key: &RecordKey) {
        if existed && legacy::tracks_acl_changes(self.protocol) {
            self.tables.add_record_tombstone(key, self.index);
        }
        self.note_policies(existed);
    }

    /// Records a change to policies or roles if `have_changed` is true. Such a change also affects the permissions of
    /// tokens.
    fn note_policies(&mut self, have_changed: bool) {
        if have_changed {
            (self.tables.changed, self.tables.policies_changed) = (self.index, self.index);
            self.touched.push(TokenTopic::Policies);
        }
    }
}

/// Returns an error if the token was issued by a login. Such a token must not be cloned, because the copy would survive
/// the logout.
fn check_clonable(token: &Token) -> Result<(), Error> {
    token.auth_method().map_or(Ok(()), |_| invalid("Cannot clone a token created from an auth method"))
}

fn invalid<T>(why: impl Into<String>) -> Result<T, Error> {
    Err(Error::Invalid(why.into()))
}
