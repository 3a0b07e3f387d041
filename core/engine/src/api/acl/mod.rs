//! Access control tokens (`http-api.txt`, "ACL"), policies and roles.
//!
//! There is one table of tokens, and two ways to it. Requests of Consul 0.7 name a token by its secret and give it rules of its own.
//! [`Change`] and [`Query`] name it by its accessor, and give it policies, roles and identities. The former see those as one text of rules.

mod auth;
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
pub(crate) use jwt_config::{JwtConfig, KeySource, KeyUrl};
pub use records::{
    ANONYMOUS_ACCESSOR, GLOBAL_MANAGEMENT, Grants, Link, NodeIdentity, Policy, Records, Role, RuleSet, ServiceIdentity,
    Spelling, TokenDetails,
};
pub use replication::{Cursor, Page, RecordKey};
pub use requests::{AgentToken, Change, Query, TokenSpec};
pub(crate) use subject::Subject;

use super::ReadOptions;
use crate::id::Index;
pub use crate::rules::acl::Syntax;
use crate::time::Duration;

/// The ID of the token that applies to calls without one.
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
    /// A name for people; need not be unique.
    pub name: String,
    /// Whether the rules limit the token.
    pub kind: Kind,
    /// The rules as they were written. If empty, the default policy decides everything.
    pub rules: String,
    /// The index at which the token was created, set by the store.
    pub create_index: Index,
    /// The index at which the token last changed, set by the store.
    pub modify_index: Index,
    /// The version of the rules.
    pub syntax: Syntax,
    /// What tokens have had since Consul 1.4; `None` if it was written without.
    pub details: Option<Box<TokenDetails>>,
}

impl Token {
    /// Returns the ID that is no secret. A token that was written without one has it from its create index, which gives nothing away.
    #[must_use]
    pub fn accessor(&self) -> Uuid {
        match &self.details {
            Some(details) => details.accessor,
            None if self.id == ANONYMOUS => ANONYMOUS_ACCESSOR,
            None => Uuid::new_v5(&ANONYMOUS_ACCESSOR, &self.create_index.0.to_be_bytes()),
        }
    }

    /// Returns the time of day at which the token expires.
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

    /// Returns the token's name in logs: its description and the beginning of its accessor.
    #[must_use]
    pub fn label(&self) -> String {
        let name: String = self.name.chars().take(64).collect();
        let accessor = self.accessor().as_fields().0;
        if name.is_empty() { format!("{accessor:08x} (no description)") } else { format!("{name:?} ({accessor:08x})") }
    }

    /// Returns a hash of what the token allows. Agents of different builds may differ in it.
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
    /// A token that its rules limit.
    #[default]
    Client,
    /// A token that may do everything.
    Management,
}

impl Kind {
    /// Parses the name of a token type; returns `None` for an unknown one.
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

/// The definition of a token as the client gave it, not yet validated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewToken {
    /// The secret; if empty, one is generated.
    pub id: String,
    /// A name for people.
    pub name: String,
    /// `client` or `management`.
    pub kind: String,
    /// The rules in HCL or JSON.
    pub rules: String,
}

/// An operation on tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Creates a token, or replaces the name, type and rules of an existing one.
    Set(NewToken),
    /// Creates a token with a generated ID and the name, type and rules of an existing one.
    Clone {
        /// The token to copy.
        id: String,
    },
    /// Destroys a token. A token that does not exist is no error.
    Destroy {
        /// The token's ID.
        id: String,
    },
    /// Reads one token.
    Info {
        /// The token's ID.
        id: String,
        /// Consistency and blocking.
        read: ReadOptions,
    },
    /// Reads one token, unless the asking agent knows it as it is.
    Resolve {
        /// The token's ID.
        id: String,
        /// The [`Token::fingerprint`] that is known.
        known: Option<u64>,
        /// Consistency and blocking.
        read: ReadOptions,
    },
    /// Lists all tokens.
    List {
        /// Consistency and blocking.
        read: ReadOptions,
    },
    /// Checks that the caller's token grants a permission that no other request stands for.
    Permit(Permission),
    /// Reads how far a datacenter has copied the tokens of the one that keeps them.
    Replication,
    /// Changes a token, a policy or a role.
    Change(Box<Change>),
    /// Reads tokens, policies or roles.
    Query {
        /// What is read.
        query: Query,
        /// Consistency and blocking.
        read: ReadOptions,
    },
    /// Reads the next page of changes for a replica in another datacenter.
    Changes {
        /// The position of the replica.
        cursor: Box<Cursor>,
        /// Consistency and blocking.
        read: ReadOptions,
    },
    /// Stays open for as long as the caller's token grants a permission, and then fails. A front end ends a stream with this call.
    Hold(Permission),
    /// Changes an auth method or a binding rule, logs in, or logs out.
    Auth(Box<AuthChange>),
}

/// The state of the copies of another datacenter's tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replication {
    /// The datacenter that keeps the tokens; `None` if they are not copied.
    pub source: Option<String>,
    /// The index up to which they are copied.
    pub index: Index,
    /// The time since they were last found to be copied in full.
    pub succeeded: Option<Duration>,
    /// The time since the last failure.
    pub failed: Option<Duration>,
    /// The cause of the failure, if the latest attempt has failed.
    pub error: Option<String>,
}

/// A permission that is checked on its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Permission {
    /// Permission to list the remote execution jobs that an agent coordinated for its clients.
    ReadExec,
    /// Permission to have an agent coordinate such a job.
    WriteExec,
    /// Permission to save and restore the whole state, checked before a client's archive is read.
    Snapshot,
    /// Permission to read the log of the very agent that is asked.
    ReadAgent,
    /// Permission to have it reload its configuration.
    WriteAgent,
    /// Permission to read tokens, policies and roles.
    ReadAcl,
    /// Permission to change them.
    WriteAcl,
    /// Permission to read what operators may know.
    ReadOperator,
}
