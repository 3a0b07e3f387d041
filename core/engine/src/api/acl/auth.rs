//! Auth methods, binding rules, login and logout.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::jwt_config::JwtConfig;
use crate::api::describe;
use crate::id::Index;
use crate::time::Duration;

/// The maximum length of an auth method's name.
const MAX_NAME_BYTES: usize = 128;

/// A way to exchange an external credential for a token. Each datacenter has its own auth methods.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AuthMethod {
    /// The unique name.
    pub name: String,
    /// The type of credential. Only `jwt` is supported.
    pub kind: String,
    /// A human-readable name.
    pub display_name: String,
    /// A human-readable description.
    pub description: String,
    /// The lifetime of the tokens that this method creates at login. Zero means that the tokens do not expire.
    pub max_token_ttl: Duration,
    /// The scope of the tokens that this method creates. `global` means all datacenters. `local` or an empty string
    /// means this datacenter only.
    pub token_locality: String,
    /// The configuration of keys and claims, as a JSON object. It is stored as text, so that clients read back exactly
    /// what they wrote.
    pub config: String,
    /// The index at which the method was created, set by the store.
    pub create_index: Index,
    /// The index at which the method last changed, set by the store.
    pub modify_index: Index,
}

impl AuthMethod {
    /// Returns whether logins create tokens that are valid in all datacenters.
    #[must_use]
    pub fn is_global(&self) -> bool {
        self.token_locality == "global"
    }

    /// Checks that Lictor can use the method.
    ///
    /// # Errors
    /// Returns a description of the problem if the name, type, locality or configuration is invalid.
    pub fn check(&self) -> Result<(), String> {
        self.jwt_config().map(drop)
    }

    /// Checks the method as [`check`](Self::check) does, and returns its parsed configuration.
    pub(crate) fn jwt_config(&self) -> Result<JwtConfig, String> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
        let problem = if self.name.is_empty() {
            "no Name is set".to_owned()
        } else if self.name.len() > MAX_NAME_BYTES || !self.name.chars().all(is_allowed) {
            format!("invalid Name. Use at most {MAX_NAME_BYTES} alphanumeric characters, '-' and '_'")
        } else if self.kind != "jwt" {
            format!(
                "Type {:?} is not supported: use \"jwt\", which also accepts Kubernetes service accounts",
                self.kind
            )
        } else if !matches!(&*self.token_locality, "" | "local" | "global") {
            "TokenLocality should be one of 'local' or 'global'".to_owned()
        } else {
            return JwtConfig::parse(&self.config).map_err(|why| format!("Invalid Auth Method: {why}"));
        };
        Err(format!("Invalid Auth Method: {problem}"))
    }
}

/// A binding rule. If the claims of a login match the rule's selector, the rule grants the login an identity, a role or
/// a policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BindingRule {
    /// The ID, which the leader generates. A request with the nil ID creates a rule.
    pub id: Uuid,
    /// A human-readable description.
    pub description: String,
    /// The name of the auth method. It cannot change.
    pub auth_method: String,
    /// A filter expression over `value.NAME` and `list.NAME`. An empty selector matches every login.
    pub selector: String,
    /// The type of the granted object: `service`, `node`, `role`, `policy` or `templated-policy`.
    pub bind_type: String,
    /// The name of the role, policy or identity that the rule grants. The name may refer to a claim with
    /// `${value.NAME}`.
    pub bind_name: String,
    /// The value of the `Name` variable of a templated policy. The value may contain `${value.NAME}`.
    pub bind_vars_name: String,
    /// The index at which the rule was created, set by the store.
    pub create_index: Index,
    /// The index at which the rule last changed, set by the store.
    pub modify_index: Index,
}

/// A request to exchange a JWT for a token.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Login {
    /// The name of the auth method.
    pub auth_method: String,
    /// The JWT. It is never written to the raft log.
    pub bearer_token: String,
    /// Values to record in the token's description.
    pub meta: BTreeMap<String, String>,
}

impl Login {
    /// Creates a login request without metadata.
    #[must_use]
    pub fn new(auth_method: impl Into<String>, bearer_token: impl Into<String>) -> Self {
        Self { auth_method: auth_method.into(), bearer_token: bearer_token.into(), meta: BTreeMap::new() }
    }
}

/// Omits the JWT, which is a secret.
impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("auth_method", &self.auth_method).finish_non_exhaustive()
    }
}

/// A login, a logout, or a change to an auth method or binding rule. Deleting a nonexistent method or rule is not an
/// error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AuthChange {
    /// Creates or replaces an auth method. If the method specifies a key URL, the leader first fetches the keys.
    SetMethod(AuthMethod),
    /// Deletes the auth method with this name, its binding rules and its tokens.
    DeleteMethod(String),
    /// Replaces a binding rule, or creates one if the ID is nil.
    SetRule(BindingRule),
    /// Deletes a binding rule. Existing tokens keep the permissions that the rule granted them.
    DeleteRule(Uuid),
    /// Creates a token for the holder of a JWT. The call needs no token.
    Login(Login),
    /// Deletes the token with this secret, if the token was created by a login. An empty secret selects the caller's
    /// token.
    Logout(String),
}

describe! {
    AuthChange;
    "acl.auth.set_method": Self::SetMethod(method) =>
        kind: Write, need: Manage, objects: named([("auth-method", &method.name)]);
    "acl.auth.delete_method": Self::DeleteMethod(name) =>
        kind: Write, need: Manage, objects: named([("auth-method", name)]);
    "acl.auth.set_rule": Self::SetRule(rule) =>
        kind: Write, need: Manage, objects: named([("auth-method", &rule.auth_method)]);
    "acl.auth.delete_rule": Self::DeleteRule(id) =>
        kind: Write, need: Manage, objects: Object::record("binding-rule", *id);
    // The client may have put its credential into the wrong field.
    "acl.auth.login": Self::Login(Login { auth_method, bearer_token, .. }) =>
        kind: Write, need: Nothing,
        objects: named([("auth-method", if auth_method == bearer_token { "***" } else { auth_method })]);
    "acl.auth.logout": Self::Logout(secret) =>
        kind: Write, need: OwnToken(secret), objects: [];
}

impl From<AuthChange> for crate::api::Request {
    fn from(change: AuthChange) -> Self {
        Self::Acl(super::Request::Auth(Box::new(change)))
    }
}
