//! Operations on ACL tokens, policies and roles (see `docs/reference/http.md`).
//!
//! Two APIs operate on the same table of tokens. The legacy API of Consul 0.7 identifies a token by its secret, and
//! stores rules directly in the token. The newer API ([`Change`] and [`Query`]) identifies a token by its accessor, and
//! links the token to policies, roles and identities. The legacy API shows the rules from all of those links as one
//! combined text.

mod auth;
mod decision;
mod jwt_config;
mod records;
mod replication;
mod requests;
mod subject;

use std::fmt;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub use auth::{AuthChange, AuthMethod, BindingRule, Login};
pub use decision::{Decision, Origin, OriginKind};
pub(crate) use jwt_config::{JwtConfig, KeySource, KeyUrl};
pub use records::{
    ANONYMOUS_ACCESSOR, GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY, Grants, Link, NodeIdentity, Policy, Records, Role,
    RuleSet, ServiceIdentity, Spelling, TokenDetails,
};
pub use replication::{Cursor, Page, RecordKey};
pub use requests::{AgentToken, Change, Query, TokenSpec};
pub(crate) use subject::Subject;

use super::{ReadOptions, describe};
use crate::id::Index;
use crate::rules::acl::Rule;
pub use crate::rules::acl::Syntax;
use crate::time::Duration;

/// The ID of the anonymous token, which applies to calls without a token.
pub const ANONYMOUS: &str = "anonymous";

/// Returns whether `id` names one of Consul's built-in policies. No token may have such an ID.
#[must_use]
pub fn is_built_in(id: &str) -> bool {
    matches!(id, "allow" | "deny" | "manage")
}

/// An access control token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The secret that identifies the token.
    pub id: String,
    /// A human-readable name, which need not be unique.
    pub name: String,
    /// Whether the token is a client token or a management token.
    pub kind: Kind,
    /// The source text of the rules. If it is empty, the default policy decides every request.
    pub rules: String,
    /// The index at which the token was created, set by the store.
    pub create_index: Index,
    /// The index at which the token last changed, set by the store.
    pub modify_index: Index,
    /// The syntax version of `rules`.
    pub syntax: Syntax,
    /// The fields that Consul added in release 1.4, or `None` if the token was written without them.
    pub details: Option<Box<TokenDetails>>,
}

impl Token {
    /// Returns the token's accessor, which is its non-secret ID. If the token was written without an accessor, the
    /// accessor is derived from the token's create index. A derived accessor therefore reveals nothing about the
    /// secret.
    #[must_use]
    pub fn accessor(&self) -> Uuid {
        match &self.details {
            Some(details) => details.accessor,
            None if self.id == ANONYMOUS => ANONYMOUS_ACCESSOR,
            None => Uuid::new_v5(&ANONYMOUS_ACCESSOR, &self.create_index.0.to_be_bytes()),
        }
    }

    /// Returns the wall-clock time at which the token expires, if it does.
    #[must_use]
    pub fn expires(&self) -> Option<Duration> {
        self.details.as_ref()?.expires
    }

    /// Returns the name of the auth method that created the token, if a login created it.
    #[must_use]
    pub fn auth_method(&self) -> Option<&str> {
        self.details.as_ref().map(|details| details.auth_method.as_str()).filter(|name| !name.is_empty())
    }

    /// Returns whether the token is [stored in its own datacenter only](TokenDetails::stored_locally).
    #[must_use]
    pub fn is_stored_locally(&self) -> bool {
        self.details.as_ref().is_some_and(|details| details.stored_locally)
    }

    /// Returns a label for logs, which consists of the token's description and the start of its accessor.
    #[must_use]
    pub fn label(&self) -> String {
        let name: String = self.name.chars().take(64).collect();
        let accessor = self.accessor().as_fields().0;
        if name.is_empty() { format!("{accessor:08x} (no description)") } else { format!("{name:?} ({accessor:08x})") }
    }

    /// Returns a hash of the token's permissions. The hash may differ between builds.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.kind, &self.rules).hash(&mut hasher);
        if self.details.is_some() || self.syntax != Syntax::TOKEN {
            (self.syntax, &self.details).hash(&mut hasher);
        }
        hasher.finish()
    }
}

/// The type of a token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Kind {
    /// A token that is limited by its rules.
    #[default]
    Client,
    /// A token with all permissions.
    Management,
}

impl Kind {
    /// Parses the name of a token type. Returns `None` for an unknown name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "client" => Some(Self::Client),
            "management" => Some(Self::Management),
            _ => None,
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Client => "client",
            Self::Management => "management",
        })
    }
}

/// An unvalidated token definition from a client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewToken {
    /// The secret. If it is empty, a secret is generated.
    pub id: String,
    /// A human-readable name.
    pub name: String,
    /// The token type: `client` or `management`.
    pub kind: String,
    /// The rules in HCL or JSON.
    pub rules: String,
}

/// An operation on tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Creates a token, or replaces the name, type and rules of an existing one.
    Set(NewToken),
    /// Creates a copy of an existing token. The copy has the same name, type and rules, but a generated ID.
    Clone {
        /// The token to copy.
        id: String,
    },
    /// Destroys a token. Destroying a nonexistent token is not an error.
    Destroy {
        /// The token's ID.
        id: String,
    },
    /// Reads one token.
    Info {
        /// The token's ID.
        id: String,
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
    /// Looks up one token for an agent's token cache. The response omits the token if the cached copy is still current.
    Resolve {
        /// The token's ID.
        id: String,
        /// The [`Token::fingerprint`] of the token in the caller's cache, or `None` if the caller has not cached the
        /// token.
        known: Option<u64>,
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
    /// Lists all tokens.
    List {
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
    /// Checks that the caller's token grants a permission. This request authorizes actions that have no request type in
    /// the engine.
    Permit(Permission),
    /// Reads the status of token replication from the primary ACL datacenter.
    Replication,
    /// Changes a token, a policy or a role.
    Change(Box<Change>),
    /// Reads tokens, policies or roles.
    Query {
        /// The records to read.
        query: Query,
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
    /// Reads the next page of changes. A replica in another datacenter sends this request.
    Changes {
        /// The replica's current position.
        cursor: Box<Cursor>,
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
    /// Blocks until the caller's token loses this permission, and then fails. A front end, such as the HTTP server,
    /// uses this call to end a stream when access is revoked.
    Hold(Permission),
    /// Changes an auth method or a binding rule, logs in, or logs out.
    Auth(Box<AuthChange>),
    /// Asks whether a token has a permission in the datacenter that the call targets, and why.
    Check {
        /// The token's accessor, or `None` for the caller's own token.
        token: Option<Uuid>,
        /// The permission.
        wanted: Box<Rule>,
        /// The consistency mode. The read never blocks.
        read: ReadOptions,
    },
}

describe! {
    Request, with Change, Auth;
    "acl.set": Self::Set(NewToken { id, .. }) =>
        kind: Write, need: Manage, objects: Object::token_secret(id);
    "acl.clone": Self::Clone { id } =>
        kind: Write, need: CopyToken(id), objects: Object::token_secret(id);
    "acl.destroy": Self::Destroy { id } =>
        kind: Write, need: Manage, objects: Object::token_secret(id);
    "acl.list": Self::List { read } =>
        kind: Read(Table, read), need: Manage, objects: [];
    "acl.changes": Self::Changes { read, .. } =>
        kind: Read(Table, read), need: Manage, objects: [];
    // A caller that knows a token's secret may read the token's rules.
    "acl.info": Self::Info { id, read } =>
        kind: Read(Table, read), need: Nothing, objects: Object::token_secret(id);
    "acl.resolve": Self::Resolve { read, .. } =>
        kind: Read(Table, read), need: Nothing, objects: [];
    // The replication status reveals nothing about tokens.
    "acl.replication": Self::Replication =>
        kind: Inspect, need: Nothing, objects: [], path: at("acl/replication", "");
    "acl.query": Self::Query { query: Query::Own(secret), read } =>
        kind: Read(Table, read), need: OwnToken(secret), objects: [], path: at("acl/token/self", "");
    "acl.query": Self::Query { query: Query::Token(id), read } =>
        kind: Read(Table, read), need: ReadAcl, objects: Object::record("token", *id),
        path: at_record("acl/token", *id);
    "acl.query": Self::Query { query: Query::Tokens { .. }, read } =>
        kind: Read(Table, read), need: ReadAcl, objects: [], path: at("acl/tokens", "");
    "acl.query": Self::Query { query: Query::Policy(link), read } =>
        kind: Read(Table, read), need: ReadAcl,
        objects: Object::record("policy", link.id).into_iter().chain(named([("policy", &link.name)])),
        path: at_record("acl/policy", link.id);
    "acl.query": Self::Query { query: Query::Policies, read } =>
        kind: Read(Table, read), need: ReadAcl, objects: [], path: at("acl/policies", "");
    "acl.query": Self::Query { query: Query::Role(link), read } =>
        kind: Read(Table, read), need: ReadAcl,
        objects: Object::record("role", link.id).into_iter().chain(named([("role", &link.name)])),
        path: at_record("acl/role", link.id);
    "acl.query": Self::Query { query: Query::Roles { .. }, read } =>
        kind: Read(Table, read), need: ReadAcl, objects: [], path: at("acl/roles", "");
    "acl.query": Self::Query { query: Query::AuthMethod(name), read } =>
        kind: Read(Table, read), need: ReadAcl, objects: named([("auth-method", name)]);
    "acl.query": Self::Query { query: Query::BindingRule(id), read } =>
        kind: Read(Table, read), need: ReadAcl, objects: Object::record("binding-rule", *id);
    "acl.query": Self::Query {
        query: Query::AuthMethods | Query::BindingRules { .. } | Query::MethodTokens { .. },
        read,
    } =>
        kind: Read(Table, read), need: ReadAcl, objects: [];
    "acl.check": Self::Check { token: None, read, .. } =>
        kind: Read(Cluster, read), need: Token, objects: [], path: at("acl/check", "");
    "acl.check": Self::Check { token: Some(id), read, .. } =>
        kind: Read(Cluster, read), need: ReadAcl, objects: Object::record("token", *id), path: at("acl/check", "");
    "acl.permit.read_acl": Self::Permit(Permission::ReadAcl) =>
        kind: AnyServer, need: ReadAcl, objects: [];
    "acl.permit.write_acl": Self::Permit(Permission::WriteAcl) =>
        kind: AnyServer, need: Manage, objects: [];
    "acl.permit.read_operator": Self::Permit(Permission::ReadOperator) =>
        kind: AnyServer, need: ReadOperator, objects: [];
    "acl.permit.read_agent": Self::Permit(Permission::ReadAgent) =>
        kind: LocalRead, need: ReadAgent, objects: [];
    "acl.permit.write_agent": Self::Permit(Permission::WriteAgent) =>
        kind: LocalRead, need: WriteAgent, objects: [];
    // `authorize::permit` checks the next three permissions.
    "acl.permit.read_exec": Self::Permit(Permission::ReadExec) =>
        kind: AnyServer, need: Token, objects: [];
    "acl.permit.write_exec": Self::Permit(Permission::WriteExec) =>
        kind: AnyServer, need: Token, objects: [];
    "acl.permit.snapshot": Self::Permit(Permission::Snapshot) =>
        kind: AnyServer, need: Token, objects: [];
    "acl.hold.read_acl": Self::Hold(Permission::ReadAcl) =>
        kind: LocalRead, need: ReadAcl, objects: [];
    "acl.hold.write_acl": Self::Hold(Permission::WriteAcl) =>
        kind: LocalRead, need: Manage, objects: [];
    "acl.hold.read_operator": Self::Hold(Permission::ReadOperator) =>
        kind: LocalRead, need: ReadOperator, objects: [];
    "acl.hold.read_agent": Self::Hold(Permission::ReadAgent) =>
        kind: LocalRead, need: ReadAgent, objects: [];
    "acl.hold.write_agent": Self::Hold(Permission::WriteAgent) =>
        kind: LocalRead, need: WriteAgent, objects: [];
    // `authorize::permit` checks the next three permissions.
    "acl.hold.read_exec": Self::Hold(Permission::ReadExec) =>
        kind: LocalRead, need: Token, objects: [];
    "acl.hold.write_exec": Self::Hold(Permission::WriteExec) =>
        kind: LocalRead, need: Token, objects: [];
    "acl.hold.snapshot": Self::Hold(Permission::Snapshot) =>
        kind: LocalRead, need: Token, objects: [];
}

/// The status of token replication from another datacenter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replication {
    /// The datacenter from which tokens are replicated, or `None` if replication is disabled.
    pub source: Option<String>,
    /// The index up to which tokens have been replicated.
    pub index: Index,
    /// The time since the replica was last confirmed to be up to date.
    pub succeeded: Option<Duration>,
    /// The time since the last failure.
    pub failed: Option<Duration>,
    /// The error from the latest attempt, if that attempt failed.
    pub error: Option<String>,
}

/// A permission that a caller can ask the agent to check, without performing the operation that needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Permission {
    /// Permission to list the remote execution jobs that an agent has coordinated on behalf of its clients.
    ReadExec,
    /// Permission to run a remote execution job with an agent as its coordinator.
    WriteExec,
    /// Permission to save and restore snapshots. It is checked before a client's archive is read.
    Snapshot,
    /// Permission to read the receiving agent's log.
    ReadAgent,
    /// Permission to reload the receiving agent's configuration.
    WriteAgent,
    /// Permission to read tokens, policies and roles.
    ReadAcl,
    /// Permission to change tokens, policies and roles.
    WriteAcl,
    /// Permission to read operator information.
    ReadOperator,
}
