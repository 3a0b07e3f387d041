//! Policies, roles, and the links from tokens to them. Wall-clock times are durations since the start of 1970.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{AuthMethod, BindingRule, Syntax, Token};
use crate::id::Index;
use crate::rules::hcl::quote;
use crate::time::Duration;

/// The ID of the built-in policy that grants all permissions. This policy always exists.
pub const GLOBAL_MANAGEMENT: Uuid = Uuid::from_u128(1);

/// The ID of the built-in policy that allows reading everything. It is an ordinary record, which the leader of the primary
/// datacenter creates, unless an import has brought it.
pub const GLOBAL_READ_ONLY: Uuid = Uuid::from_u128(2);

/// The accessor of the anonymous token.
pub const ANONYMOUS_ACCESSOR: Uuid = Uuid::from_u128(2);

/// The token fields that Consul 0.7 does not have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TokenDetails {
    /// The token's non-secret ID.
    pub accessor: Uuid,
    /// The token's policies, roles and identities.
    pub grants: Grants,
    /// The only datacenter in which the token is valid, or `None` for a global token. An empty string stands for the
    /// datacenter that stores the original token rather than a replica.
    pub local_to: Option<String>,
    /// The wall-clock time at which the token was created, or zero if it is unknown.
    pub created: Duration,
    /// The wall-clock time at which the token expires.
    pub expires: Option<Duration>,
    /// All rules that apply to the token, from every source. This field is set only in tokens that are sent to other
    /// agents. It takes precedence over the token's own `rules`. Older agents do not know this field and use `rules`
    /// instead.
    pub resolved: Option<Vec<RuleSet>>,
    /// The accessor ID and the expiration time, formatted exactly as the client sent them.
    pub spelling: Spelling,
    /// The auth method that created the token. It is empty unless the token comes from a login.
    pub auth_method: String,
    /// Whether this is a local token that only its own datacenter stores. All other tokens are stored in the primary
    /// datacenter and replicated from there.
    pub stored_locally: bool,
}

/// The client's original spelling of token fields. A spelling is kept only if it differs from the canonical form.
///
/// These values are only echoed back to clients, and are never compared. They are kept because tools such as Terraform
/// replace a token if it is not returned exactly as it was sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Spelling {
    /// The accessor ID as the client wrote it, if it contained uppercase letters. Empty otherwise.
    pub accessor: String,
    /// The RFC 3339 expiration time, exactly as the client wrote it. The text is kept only if it differs from the
    /// format that Lictor prints, for example by a time zone offset or fewer fractional digits. Otherwise this field is
    /// empty.
    pub expires: String,
}

/// The sources of a token's or role's rules: policies, roles and identities.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Grants {
    /// Linked policies.
    pub policies: Vec<Link>,
    /// Linked roles. Only tokens can link to roles.
    pub roles: Vec<Link>,
    /// The service identities, which name the services that the holder may act as.
    pub services: Vec<ServiceIdentity>,
    /// The node identities, which name the nodes that the holder may act as.
    pub nodes: Vec<NodeIdentity>,
}

impl Grants {
    /// Returns the rules that the service and node identities grant.
    pub fn identity_rules(&self) -> impl Iterator<Item = RuleSet> {
        let rule =
            |kind: &str, name: &str, access: &str| format!("{kind} {} {{ policy = \"{access}\" }}\n", quote(name));
        let services = self.services.iter().map(move |ServiceIdentity { name, datacenters }| {
            let own = rule("service", name, "write") + &rule("service", &format!("{name}-sidecar-proxy"), "write");
            RuleSet::new(
                own + &rule("service_prefix", "", "read") + &rule("node_prefix", "", "read"),
                datacenters.clone(),
            )
        });
        services.chain(self.nodes.iter().map(move |NodeIdentity { name, datacenter }| {
            RuleSet::new(rule("node", name, "write") + &rule("service_prefix", "", "read"), vec![datacenter.clone()])
        }))
    }
}

/// A reference to a policy or role. A request sets either the ID or the name. The store keeps only the ID. A response
/// contains both.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Link {
    /// The ID, or nil if the link refers to the record by name.
    pub id: Uuid,
    /// The name, which is case-insensitive.
    pub name: String,
}

impl From<Uuid> for Link {
    fn from(id: Uuid) -> Self {
        Self { id, name: String::new() }
    }
}

/// An identity that grants permission to register one service and to discover all other services.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ServiceIdentity {
    /// The name of the service.
    pub name: String,
    /// The datacenters in which the identity is valid. An empty list means all datacenters.
    pub datacenters: Vec<String>,
}

/// An identity for an agent. It grants permission to register one node and to read all services.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeIdentity {
    /// The name of the node.
    pub name: String,
    /// The datacenter of the node.
    pub datacenter: String,
}

/// ACL rules and the datacenters in which they apply.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RuleSet {
    /// The source text of the rules, in HCL or JSON.
    pub text: String,
    /// The syntax version of the rules.
    pub syntax: Syntax,
    /// The datacenters in which the rules apply. An empty list means all datacenters.
    pub datacenters: Vec<String>,
}

impl RuleSet {
    /// Creates a rule set that uses the policy syntax.
    #[must_use]
    pub const fn new(text: String, datacenters: Vec<String>) -> Self {
        Self { text, syntax: Syntax::POLICY, datacenters }
    }

    /// Returns whether the rules apply in a datacenter.
    #[must_use]
    pub fn applies_in(&self, datacenter: &str) -> bool {
        self.datacenters.is_empty() || self.datacenters.iter().any(|name| name.eq_ignore_ascii_case(datacenter))
    }

    /// Returns rules that grant the given access level to all resources.
    #[must_use]
    pub fn for_everything(access: &str) -> Self {
        let general = ["acl", "exec", "keyring", "operator"].map(|kind| format!("{kind} = \"{access}\"\n"));
        let named = ["agent", "event", "key", "node", "query", "service", "session"]
            .map(|kind| format!("{kind}_prefix \"\" {{ policy = \"{access}\" }}\n"));
        Self::new(general.concat() + &named.concat(), Vec::new())
    }
}

/// A named set of rules that tokens and roles can link to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Policy {
    /// The ID, which the leader generates.
    pub id: Uuid,
    /// The name, which is unique among policies, ignoring case.
    pub name: String,
    /// A human-readable description.
    pub description: String,
    /// The rules.
    pub rules: RuleSet,
    /// The index at which the policy was created, set by the store.
    pub create_index: Index,
    /// The index at which the policy last changed, set by the store.
    pub modify_index: Index,
}

impl Policy {
    /// Returns the [`GLOBAL_MANAGEMENT`] policy with its default name.
    #[must_use]
    pub fn global_management() -> Self {
        Self {
            id: GLOBAL_MANAGEMENT,
            name: "global-management".to_owned(),
            description: "Builtin Policy that grants unlimited access".to_owned(),
            rules: RuleSet::for_everything("write"),
            create_index: Index(1),
            modify_index: Index(1),
        }
    }

    /// Returns the [`GLOBAL_READ_ONLY`] policy with its default name, and without indexes.
    #[must_use]
    pub fn global_read_only() -> Self {
        Self {
            id: GLOBAL_READ_ONLY,
            name: "builtin/global-read-only".to_owned(),
            description: "Built-in policy that allows reading everything".to_owned(),
            rules: RuleSet::for_everything("read"),
            ..Self::default()
        }
    }
}

/// A named set of policies and identities that tokens can link to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Role {
    /// The ID, which the leader generates.
    pub id: Uuid,
    /// The name, which is unique among roles, ignoring case.
    pub name: String,
    /// A human-readable description.
    pub description: String,
    /// The role's policies and identities.
    pub grants: Grants,
    /// The index at which the role was created, set by the store.
    pub create_index: Index,
    /// The index at which the role last changed, set by the store.
    pub modify_index: Index,
}

/// The records that a [`Query`](super::Query) found or a [`Change`](super::Change) wrote. Each link in a record
/// includes the name of its target. Dangling links are omitted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Records {
    /// Tokens, sorted by accessor. Each token includes its details.
    Tokens(Vec<Token>),
    /// Policies, sorted by ID.
    Policies(Vec<Arc<Policy>>),
    /// Roles, sorted by ID.
    Roles(Vec<Role>),
    /// Auth methods, sorted by name.
    AuthMethods(Vec<Arc<AuthMethod>>),
    /// Binding rules, sorted by ID.
    BindingRules(Vec<Arc<BindingRule>>),
}
