//! The log commands for auth methods, binding rules, logins and local tokens.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::change::{MAX_EXPIRED_PER_COMMAND, Writer};
use super::{Command, Stamp, TokenTopic};
use crate::api::acl::{AuthMethod, BindingRule, Change, Grants, KeyUrl, Records, Syntax, Token, TokenSpec};
use crate::api::{Error, Reply, Response};
use crate::id::Index;

/// The maximum number of tokens per auth method. The number is limited because deleting a method deletes all of its
/// tokens in one log entry.
const MAX_TOKENS: usize = 65_536;

/// A change to this datacenter's own ACL records: its auth methods, binding rules and tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AuthCommand {
    /// Creates or replaces an auth method.
    SetMethod(AuthMethod),
    /// Deletes an auth method, its binding rules and its tokens.
    DeleteMethod(String),
    /// Replaces a binding rule, or creates one if the ID is nil.
    SetRule(BindingRule),
    /// Deletes a binding rule.
    DeleteRule(Uuid),
    /// Creates the token for a login that the leader has verified.
    Login(VerifiedLogin),
    /// Creates a token that only this datacenter stores.
    CreateLocalToken(TokenSpec),
    /// Deletes a batch of expired local tokens, earliest first. Expiry is judged by the leader's wall-clock time in the
    /// command's `Stamp`.
    ExpireLocalTokens,
    /// Passes an issuer's public keys to the caches of all servers. The store does not keep the keys.
    ShareKeys(FetchedKeys),
}

/// The public keys that the leader has fetched for an auth method.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchedKeys {
    pub(crate) source: KeyUrl,
    /// The issuer in the discovery document, if there is one.
    pub(crate) issuer: Option<String>,
    /// The JSON Web Key Set, or nothing if the issuer has no usable key.
    pub(crate) document: Bytes,
}

/// The result of verifying a JWT and evaluating the binding rules.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct VerifiedLogin {
    /// The token to create, with the name of its auth method.
    pub token: TokenSpec,
    /// The rules that come from templated policies. They become the token's inline rules.
    pub rules: String,
    /// The create index of the auth method. The login is rejected if the method has since been deleted and recreated.
    pub method_created: Index,
}

impl VerifiedLogin {
    /// Fails if the token would have no permissions.
    pub(crate) fn check_bound(&self) -> Result<(), Error> {
        if self.token.grants == Grants::default() && self.rules.is_empty() {
            return Err(Error::LoginDenied(format!(
                "Permission denied: no binding rule of auth method {:?} grants anything to this JWT: check the \
                 rules' selectors, and make sure that the bound roles and policies exist",
                self.token.auth_method
            )));
        }
        Ok(())
    }
}

/// Returns the error for a login with an auth method that does not exist.
pub(crate) fn unknown_method(name: &str) -> Error {
    Error::LoginDenied(format!("{}: auth method {name:?} not found", Error::UnknownToken))
}

/// Formats the command without its secrets.
impl fmt::Display for AuthCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SetMethod(method) => write!(f, "set-auth-method name={:?}", method.name),
            Self::DeleteMethod(name) => write!(f, "delete-auth-method name={name:?}"),
            Self::SetRule(rule) => write!(f, "set-binding-rule method={:?}", rule.auth_method),
            Self::DeleteRule(id) => write!(f, "delete-binding-rule {id}"),
            Self::Login(login) => write!(f, "login method={:?}", login.token.auth_method),
            Self::CreateLocalToken(token) => write!(f, "create-local-token name={:?}", token.description),
            Self::ExpireLocalTokens => f.write_str("expire-local-tokens"),
            Self::ShareKeys(keys) => write!(f, "share-keys bytes={}", keys.document.len()),
        }
    }
}

impl Command {
    /// Modifies a command that creates a token, so that the token is stored only in this datacenter.
    pub(crate) fn store_locally(&mut self) {
        if let Self::Change { change, stamp } = self
            && let Change::CreateToken(token) = &mut **change
        {
            let command = Box::new(AuthCommand::CreateLocalToken(std::mem::take(token)));
            *self = Self::Auth { command, stamp: *stamp };
        }
    }
}

impl Writer<'_> {
    pub(super) fn apply_auth(&mut self, command: AuthCommand, stamp: Stamp) -> Reply {
        let records = match command {
            AuthCommand::SetMethod(method) => {
                let method = self.tables.auth.set_method(self.index, method)?;
                self.note_auth(true);
                Records::AuthMethods(vec![method])
            }
            AuthCommand::DeleteMethod(name) => {
                let existed = self.tables.auth.remove_method(&name);
                self.note_auth(existed);
                return self.destroy(self.tables.issued_by(&name).flatten().cloned().collect::<Vec<_>>());
            }
            AuthCommand::SetRule(rule) => {
                let rule = self.tables.auth.set_rule(self.index, stamp.id, rule)?;
                self.note_auth(true);
                Records::BindingRules(vec![rule])
            }
            AuthCommand::DeleteRule(id) => {
                let existed = self.tables.auth.remove_rule(id);
                self.note_auth(existed);
                return Ok(Response::Done(true));
            }
            AuthCommand::Login(login) => Records::Tokens(vec![self.login(login, stamp)?]),
            AuthCommand::CreateLocalToken(spec) => {
                let token = self.new_token(spec, stamp, true)?;
                self.note_auth(self.tables.auth.changed == Index(0));
                Records::Tokens(vec![self.set(token)])
            }
            AuthCommand::ShareKeys(_) => return Ok(Response::Done(true)),
            AuthCommand::ExpireLocalTokens => {
                let expired = self.tables.origins.local_expiries.iter().take_while(|(time, _)| *time <= stamp.time);
                return self
                    .destroy(expired.take(MAX_EXPIRED_PER_COMMAND).map(|(_, id)| id.clone()).collect::<Vec<_>>());
            }
        };
        Ok(self.written(records))
    }

    /// Creates the token for a verified login. Looks up the auth method and the roles again, because they may have been
    /// deleted since the leader verified the login.
    fn login(&mut self, mut login: VerifiedLogin, stamp: Stamp) -> Result<Token, Error> {
        let name = &login.token.auth_method;
        if self.tables.auth.method(name).is_none_or(|method| method.create_index != login.method_created) {
            return Err(unknown_method(name));
        }
        if self.tables.issued_by(name).map(imbl::OrdSet::len).sum::<usize>() >= MAX_TOKENS {
            return Err(Error::Invalid(format!(
                "auth method {name:?} has reached the limit of {MAX_TOKENS} tokens: delete unused tokens, and set the \
                 method's MaxTokenTTL so that new tokens expire"
            )));
        }
        login.token.grants = self.tables.existing_grants(login.token.grants);
        login.check_bound()?;
        let is_local = login.token.local_to.is_some();
        let mut token = self.new_token(login.token, stamp, is_local)?;
        if !login.rules.is_empty() {
            (token.rules, token.syntax) = (login.rules, Syntax::POLICY);
        }
        Ok(self.set(token))
    }

    /// Records a change to auth methods or binding rules if `has_changed` is true.
    fn note_auth(&mut self, has_changed: bool) {
        if has_changed {
            (self.tables.changed, self.tables.auth.changed) = (self.index, self.index);
            self.touched.push(TokenTopic::AuthMethods);
        }
    }
}
