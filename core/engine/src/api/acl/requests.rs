//! Requests about tokens, policies and roles, as Consul has had them since its release 1.4.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Grants, Link, Policy, Role, Spelling};
use crate::time::Duration;

/// A change of a token, a policy or a role. To delete what does not exist is no error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Creates the first management token. It needs no token, and works once.
    Bootstrap {
        /// The secret; if empty, one is drawn.
        secret: String,
    },
    /// Creates a token.
    CreateToken(TokenSpec),
    /// Replaces the description and the grants of a token, and any rules of its own. All else must be absent or stay as it is.
    UpdateToken(TokenSpec),
    /// Creates a token that may do what another one may, and for as long.
    CloneToken {
        /// The accessor of the other one.
        accessor: Uuid,
        /// The description; if empty, that of the other one.
        description: String,
    },
    /// Deletes the token with this accessor.
    DeleteToken(Uuid),
    /// Replaces a policy, or creates it if its ID is nil.
    SetPolicy(Policy),
    /// Deletes a policy. Tokens and roles lose its rules.
    DeletePolicy(Uuid),
    /// Replaces a role, or creates it if its ID is nil.
    SetRole(Role),
    /// Deletes a role. Tokens lose its rules.
    DeleteRole(Uuid),
}

/// A token as a client describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TokenSpec {
    /// The accessor; if nil, one is drawn.
    pub accessor: Uuid,
    /// The secret; if empty, one is drawn.
    pub secret: String,
    /// A text for people.
    pub description: String,
    /// Its policies, roles and identities.
    pub grants: Grants,
    /// The only datacenter in which a local token is valid; empty for that of the agent that is asked.
    pub local_to: Option<String>,
    /// The time of day at which it expires, since the beginning of 1970.
    pub expires: Option<Duration>,
    /// The time after which it expires, in place of that.
    pub ttl: Option<Duration>,
    /// How the client wrote the accessor and the expiration time.
    pub spelling: Spelling,
    /// The auth method that created the token. A client can only repeat it in an update, or leave it empty.
    pub auth_method: String,
}

/// A read of tokens, policies, roles, auth methods or binding rules. What does not exist gives an empty list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// The token with this secret; if empty, the caller's. It needs no permission.
    Own(String),
    /// The token with this accessor.
    Token(Uuid),
    /// All tokens, without their secrets.
    Tokens {
        /// A policy that they must be linked to.
        policy: Option<Uuid>,
        /// A role that they must be linked to.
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
        /// A policy that they must be linked to.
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
        /// The auth method that they must belong to, unless this is empty.
        method: String,
    },
    /// The tokens that an auth method has created, without their secrets.
    MethodTokens {
        /// The name of the auth method.
        method: String,
        /// A policy that they must be linked to.
        policy: Option<Uuid>,
        /// A role that they must be linked to.
        role: Option<Uuid>,
    },
}

/// One of the tokens that an agent has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AgentToken {
    /// The token for calls without one.
    Default,
    /// The token that the agent itself uses.
    Agent,
    /// The token that gives access to the agent without any server.
    Recovery,
    /// The token with which a leader copies the tokens of another datacenter.
    Replication,
    /// The token for DNS queries.
    Dns,
    /// The token for services and checks in configuration files that name none.
    ConfigFileRegistration,
}
