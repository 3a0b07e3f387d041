//! The answer to the question whether a token has a permission.

use std::fmt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::Grants;
use crate::rules::acl::Basis;

/// The response to [`Request::Check`](super::Request::Check).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// Whether the token has the permission.
    pub is_allowed: bool,
    /// The reason.
    pub basis: Basis,
    /// The sources of the deciding rule. The list is empty if no rule decides, if the caller lacks `acl:read`, or
    /// if the server's datacenter does not store the token.
    pub origins: Vec<Origin>,
    /// The token's accessor, or `None` if no stored token has decided.
    pub accessor: Option<Uuid>,
    /// The token's [label](super::Token::label), or an empty string if there is no accessor.
    pub label: String,
}

/// The source of some of a token's rules.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Origin {
    /// The kind of source.
    pub kind: OriginKind,
    /// The name of the policy, role, service or node. It is empty for the token itself.
    pub name: String,
    /// The role that links the token to the source, if the token has no direct link.
    pub role: Option<String>,
}

/// The kind of an [`Origin`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum OriginKind {
    /// The rules or the type of a legacy token.
    Token,
    /// A policy.
    Policy,
    /// A service identity.
    ServiceIdentity,
    /// A node identity.
    NodeIdentity,
}

impl OriginKind {
    /// Returns the kind's lowercase name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Token => "token",
            Self::Policy => "policy",
            Self::ServiceIdentity => "service identity",
            Self::NodeIdentity => "node identity",
        }
    }
}

impl Origin {
    /// Creates a source that is linked directly to a token.
    pub fn new(kind: OriginKind, name: impl Into<String>) -> Self {
        Self { kind, name: name.into(), role: None }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            OriginKind::Token => f.write_str("the token itself")?,
            kind => write!(f, "{} {}", kind.name(), self.name)?,
        }
        self.role.iter().try_for_each(|role| write!(f, " of role {role}"))
    }
}

impl Grants {
    /// Returns the identities, in the order of [`identity_rules`](Self::identity_rules).
    pub fn identities(&self) -> impl Iterator<Item = Origin> {
        let services = self.services.iter().map(|service| Origin::new(OriginKind::ServiceIdentity, &service.name));
        services.chain(self.nodes.iter().map(|node| Origin::new(OriginKind::NodeIdentity, &node.name)))
    }
}

impl Decision {
    /// Returns the reason as a sentence without a full stop.
    #[must_use]
    pub fn reason(&self) -> String {
        let verb = if self.is_allowed { "allows" } else { "denies" };
        let origins: Vec<_> = self.origins.iter().map(Origin::to_string).collect();
        let from = if origins.is_empty() { String::new() } else { format!(", from {}", origins.join(" and ")) };
        match &self.basis {
            Basis::Disabled => "Access control is disabled".to_owned(),
            Basis::Management if self.origins.iter().all(|origin| origin.kind == OriginKind::Token) => {
                "The token has all permissions".to_owned()
            }
            Basis::Management => format!("The token has all permissions{from}"),
            Basis::Rule(rule) => format!("The deciding rule is {rule}{from}"),
            Basis::Hidden => format!("A rule or the default policy {verb} it. Seeing which one needs acl:read"),
            Basis::DefaultPolicy => format!("No rule covers it, so the default policy {verb} it"),
            Basis::NeedsRule => "No rule covers it, and the default policy never allows it".to_owned(),
            Basis::NotEnforced => "The settings of the servers do not enforce this permission".to_owned(),
            Basis::DownPolicy => format!("No server can resolve the token, so the down policy {verb} it"),
            Basis::Unparsable => format!("The token allows nothing, because it has rules that cannot be parsed{from}"),
            Basis::InvalidToken => "The token has expired, or is local to another datacenter".to_owned(),
        }
    }
}
