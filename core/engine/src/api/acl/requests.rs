//! Requests for tokens, policies and roles, following the API that Consul introduced in release 1.4.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Grants, Link, Policy, Role, Spelling};
use crate::api::describe;
use crate::time::Duration;

/// A change to a token, policy or role. Deleting a nonexistent record is not an error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Creates the first management token. This request needs no token and succeeds only once.
    Bootstrap {
        /// The secret. If it is empty, a secret is generated.
        secret: String,
    },
    /// Creates a token.
    CreateToken(TokenSpec),
    /// Replaces a token's description, grants and any embedded rules. All other fields must be omitted or unchanged.
    UpdateToken(TokenSpec),
    /// Creates a token with the same permissions and expiration time as an existing token.
    CloneToken {
        /// The accessor of the token to clone.
        accessor: Uuid,
        /// The new token's description. If it is empty, the original description is used.
        description: String,
    },
    /// Deletes the token with this accessor.
    DeleteToken(Uuid),
    /// Replaces a policy, or creates it if its ID is nil.
    SetPolicy(Policy),
    /// Deletes a policy. Tokens and roles that link to the policy lose its rules.
    DeletePolicy(Uuid),
    /// Replaces a role, or creates it if its ID is nil.
    SetRole(Role),
    /// Deletes a role. Tokens that link to the role lose its rules.
    DeleteRole(Uuid),
}

describe! {
    Change;
    // The store allows only one bootstrap.
    "acl.change.bootstrap": Self::Bootstrap { .. } =>
        kind: Write, need: Nothing, objects: [];
    "acl.change.create_token": Self::CreateToken(TokenSpec { accessor, .. }) =>
        kind: Write, need: Manage, objects: Object::record("token", *accessor), path: at_record("acl/token", *accessor);
    "acl.change.update_token": Self::UpdateToken(TokenSpec { accessor, .. }) =>
        kind: Write, need: Manage, objects: Object::record("token", *accessor), path: at_record("acl/token", *accessor);
    "acl.change.clone_token": Self::CloneToken { accessor, .. } =>
        kind: Write, need: Manage, objects: Object::record("token", *accessor);
    "acl.change.delete_token": Self::DeleteToken(accessor) =>
        kind: Write, need: Manage, objects: Object::record("token", *accessor), path: at_record("acl/token", *accessor);
    "acl.change.set_policy": Self::SetPolicy(policy) =>
        kind: Write, need: Manage, objects: named([("policy", &policy.name)]), path: at_record("acl/policy", policy.id);
    "acl.change.delete_policy": Self::DeletePolicy(id) =>
        kind: Write, need: Manage, objects: Object::record("policy", *id), path: at_record("acl/policy", *id);
    "acl.change.set_role": Self::SetRole(role) =>
        kind: Write, need: Manage, objects: named([("role", &role.name)]), path: at_record("acl/role", role.id);
    "acl.change.delete_role": Self::DeleteRole(id) =>
        kind: Write, need: Manage, objects: Object::record("role", *id), path: at_record("acl/role", *id);
}

/// A token definition from a client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TokenSpec {
    /// The token's accessor ID. Pass the nil UUID to have an ID generated.
    pub accessor: Uuid,
    /// The secret. If it is empty, a secret is generated.
    pub secret: String,
    /// A human-readable description.
    pub description: String,
    /// The token's policies, roles and identities.
    pub grants: Grants,
    /// The datacenter of a local token, or `None` for a global token. A local token is valid only in that datacenter.
    /// An empty name means the receiving agent's datacenter.
    pub local_to: Option<String>,
    /// The expiration time, as a duration since the start of 1970.
    pub expires: Option<Duration>,
    /// The token's lifetime, as an alternative to `expires`.
    pub ttl: Option<Duration>,
    /// The accessor ID and the expiration time, exactly as the client wrote them.
    pub spelling: Spelling,
    /// The auth method that created the token. Clients cannot set this field. It must be empty or, in an update, equal
    /// to the stored value.
    pub auth_method: String,
}

/// A read of tokens, policies, roles, auth methods or binding rules. Reading a nonexistent record returns an empty
/// list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// Reads the token with this secret. An empty secret selects the caller's own token. This query requires no
    /// permission.
    Own(String),
    /// The token with this accessor.
    Token(Uuid),
    /// All tokens, without their secrets.
    Tokens {
        /// Selects only the tokens that link to this policy.
        policy: Option<Uuid>,
        /// Selects only the tokens that link to this role.
        role: Option<Uuid>,
    },
    /// One policy.
    Policy(Link),
    /// All policies.
    Policies,
    /// One role.
    Role(Link),
    /// All roles.
    Roles {
        /// Selects only the roles that link to this policy.
        policy: Option<Uuid>,
    },
    /// The auth method with this name.
    AuthMethod(String),
    /// All auth methods.
    AuthMethods,
    /// The binding rule with this ID.
    BindingRule(Uuid),
    /// All binding rules.
    BindingRules {
        /// Selects only the rules of this auth method. An empty name selects all rules.
        method: String,
    },
    /// Lists the tokens that an auth method has created. The tokens' secrets are omitted.
    MethodTokens {
        /// The name of the auth method.
        method: String,
        /// Selects only the tokens that link to this policy.
        policy: Option<Uuid>,
        /// Selects only the tokens that link to this role.
        role: Option<Uuid>,
    },
}

/// The purpose of one of an agent's own tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AgentToken {
    /// The token for calls that carry no token.
    Default,
    /// The token for the agent's internal operations.
    Agent,
    /// The token that grants access to the agent even when no server is reachable.
    Recovery,
    /// The token that a leader uses to replicate tokens from another datacenter.
    Replication,
    /// The token for DNS queries.
    Dns,
    /// The token for services and checks from configuration files. It is used if a definition has no token of its own.
    ConfigFileRegistration,
}

impl AgentToken {
    pub(in crate::api) const fn audit_name(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Agent => "agent",
            Self::Recovery => "recovery",
            Self::Replication => "replication",
            Self::Dns => "dns",
            Self::ConfigFileRegistration => "config_file_registration",
        }
    }
}
