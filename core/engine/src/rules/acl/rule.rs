//! A single ACL rule: a resource, a name or prefix, and an access level.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::policy::{Access, Policy, Prefixes};
use crate::rules::hcl;

/// A kind of object that rules govern.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Resource {
    /// Tokens, policies and roles.
    Acl,
    /// An agent's local endpoints, by node name.
    Agent,
    /// Named commands.
    Command,
    /// User events.
    Event,
    /// Remote execution over HTTP.
    Exec,
    /// Keys.
    Key,
    /// The gossip encryption keys.
    Keyring,
    /// Nodes.
    Node,
    /// The cluster's configuration.
    Operator,
    /// Prepared queries.
    Query,
    /// Services.
    Service,
    /// Sessions, by node name.
    Session,
}

impl Resource {
    /// All resources, in alphabetical order.
    pub const ALL: [Self; 12] = [
        Self::Acl,
        Self::Agent,
        Self::Command,
        Self::Event,
        Self::Exec,
        Self::Key,
        Self::Keyring,
        Self::Node,
        Self::Operator,
        Self::Query,
        Self::Service,
        Self::Session,
    ];

    /// Returns the word that rules use.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Acl => "acl",
            Self::Agent => "agent",
            Self::Command => "command",
            Self::Event => "event",
            Self::Exec => "exec",
            Self::Key => "key",
            Self::Keyring => "keyring",
            Self::Node => "node",
            Self::Operator => "operator",
            Self::Query => "query",
            Self::Service => "service",
            Self::Session => "session",
        }
    }

    /// Returns whether the resource's rules have a name or a prefix.
    #[must_use]
    pub const fn has_names(self) -> bool {
        !matches!(self, Self::Acl | Self::Exec | Self::Keyring | Self::Operator)
    }
}

/// One rule of a policy. A rule also states a permission that a token may be asked about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rule {
    /// The kind of object.
    pub resource: Resource,
    /// The name or prefix. It is empty if the resource has no names.
    pub name: Bytes,
    /// Whether the rule covers every name that starts with `name`.
    pub is_prefix: bool,
    /// The access level.
    pub access: Access,
}

impl Rule {
    /// Creates a rule for one name.
    pub fn exact(resource: Resource, name: impl Into<Bytes>, access: Access) -> Self {
        Self { resource, name: name.into(), is_prefix: false, access }
    }

    /// Creates a rule for all names with a prefix.
    pub fn prefix(resource: Resource, prefix: impl Into<Bytes>, access: Access) -> Self {
        Self { resource, name: prefix.into(), is_prefix: true, access }
    }

    /// Parses a permission such as `key:read` or `key_prefix:write`, for the object `name`.
    ///
    /// # Errors
    /// Fails with a message for the user if the permission is malformed, or if [`validate`](Self::validate) fails.
    pub fn parse_permission(permission: &str, name: impl Into<Bytes>) -> Result<Self, String> {
        let (resource, access) =
            permission.split_once(':').ok_or("a permission has the form RESOURCE:ACCESS, such as key:read")?;
        let word = resource.strip_suffix("_prefix").unwrap_or(resource);
        let is_prefix = word != resource;
        let Some(resource) = Resource::ALL.into_iter().find(|resource| resource.name() == word) else {
            return Err(format!("unknown resource: use one of {}", Resource::ALL.map(Resource::name).join(", ")));
        };
        let access = Access::parse(access).ok_or("unknown access: use read or write, or list for keys")?;
        let rule = Self { resource, name: name.into(), is_prefix, access };
        rule.validate().map(|()| rule)
    }

    /// Checks that the rule states a permission which some request needs.
    ///
    /// # Errors
    /// Fails with a message for the user.
    pub fn validate(&self) -> Result<(), String> {
        let resource = self.resource.name();
        let may_be_unnamed = self.is_prefix || self.access == Access::List || self.resource == Resource::Query;
        if self.access == Access::Deny {
            Err("deny is not a permission: use read or write".to_owned())
        } else if self.access == Access::List && self.resource != Resource::Key {
            Err(format!("only keys can be listed: use {resource}:read"))
        } else if self.is_prefix && !matches!(self.resource, Resource::Key | Resource::Node | Resource::Service) {
            Err(format!("only key, node and service can be checked for a whole prefix: use {resource}"))
        } else if !self.resource.has_names() && !self.name.is_empty() {
            Err(format!("the resource {resource} takes no name"))
        } else if self.resource.has_names() && self.name.is_empty() && !may_be_unnamed {
            Err(format!("the resource {resource} needs a name"))
        } else {
            Ok(())
        }
    }

    /// Returns the name as text, replacing invalid UTF-8.
    #[must_use]
    pub fn name_text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.name)
    }
}

/// Formats the rule in the syntax of policies.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let resource = self.resource.name();
        if !self.resource.has_names() {
            return write!(f, "{resource} = \"{}\"", self.access);
        }
        let form = if self.is_prefix { "_prefix" } else { "" };
        write!(f, "{resource}{form} {} {{ policy = \"{}\" }}", hcl::quote(&self.name_text()), self.access)
    }
}

impl Policy {
    /// Returns the rules for a resource that has names.
    pub(super) const fn named(&self, resource: Resource) -> Option<&Prefixes> {
        match resource {
            Resource::Agent => Some(&self.agents),
            Resource::Command => Some(&self.commands),
            Resource::Event => Some(&self.events),
            Resource::Key => Some(&self.keys),
            Resource::Node => Some(&self.nodes),
            Resource::Query => Some(&self.queries),
            Resource::Service => Some(&self.services),
            Resource::Session => Some(&self.sessions),
            Resource::Acl | Resource::Exec | Resource::Keyring | Resource::Operator => None,
        }
    }

    /// Returns the access level for a resource that has no names.
    pub(super) const fn unnamed(&self, resource: Resource) -> Option<Access> {
        match resource {
            Resource::Acl => self.acl,
            Resource::Exec => self.exec,
            Resource::Keyring => self.keyring,
            Resource::Operator => self.operator,
            _ => None,
        }
    }

    /// Returns all rules of the policy.
    pub fn each_rule(&self) -> impl Iterator<Item = Rule> {
        Resource::ALL.into_iter().flat_map(move |resource| {
            let named = self.named(resource).into_iter().flat_map(Prefixes::rules);
            let named = named.map(move |(name, is_prefix, access)| Rule {
                resource,
                name: Bytes::copy_from_slice(name),
                is_prefix,
                access,
            });
            named.chain(self.unnamed(resource).map(|access| Rule::exact(resource, "", access)))
        })
    }

    /// Returns whether the policy contains exactly this rule.
    pub(crate) fn has_rule(&self, rule: &Rule) -> bool {
        let named = self.named(rule.resource).and_then(|rules| rules.get(&rule.name, rule.is_prefix));
        named.or_else(|| self.unnamed(rule.resource)) == Some(rule.access)
    }
}
