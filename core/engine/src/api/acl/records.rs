//! Policies, roles, and what links tokens to them. Times of day count from the beginning of 1970.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{AuthMethod, BindingRule, Syntax, Token};
use crate::id::Index;
use crate::rules::hcl::quote;
use crate::time::Duration;

/// The ID of the policy that allows everything. It is always there.
pub const GLOBAL_MANAGEMENT: Uuid = Uuid::from_u128(1);

/// The accessor of the anonymous token.
pub const ANONYMOUS_ACCESSOR: Uuid = Uuid::from_u128(2);

/// The part of a token that Consul 0.7 does not have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TokenDetails {
    /// The ID that is no secret.
    pub accessor: Uuid,
    /// Its policies, roles and identities.
    pub grants: Grants,
    /// The only datacenter in which a local token is valid; empty for the one that stores the original.
    pub local_to: Option<String>,
    /// The time of day at which it was created; zero if that is unknown.
    pub created: Duration,
    /// The time of day from which on it is not valid.
    pub expires: Option<Duration>,
    /// In what other agents are told: all rules that the token has, from wherever. They count in place of its own, which stand in for them
    /// where this field is not known.
    pub resolved: Option<Vec<RuleSet>>,
    /// How the client wrote the accessor and the expiration time.
    pub spelling: Spelling,
    /// The auth method that created the token; empty unless the token comes from a login.
    pub auth_method: String,
    /// Whether only the datacenter in which this local token is valid stores it. The primary datacenter stores all other
    /// tokens, and replicates them.
    pub stored_locally: bool,
}

/// Values of a token as a client wrote them, if that differs from their usual form. They are only shown, never compared:
/// tools such as Terraform replace a token that does not come back as it was sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Spelling {
    /// The accessor, if it had capital letters; otherwise empty.
    pub accessor: String,
    /// The expiration time in RFC 3339, if it had a time zone or a shortened fraction; otherwise empty.
    pub expires: String,
}

/// The sources of the rules of a token or a role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Grants {
    /// Linked policies.
    pub policies: Vec<Link>,
    /// Linked roles. A role has none.
    pub roles: Vec<Link>,
    /// Services for which the holder acts.
    pub services: Vec<ServiceIdentity>,
    /// Nodes for which the holder acts.
    pub nodes: Vec<NodeIdentity>,
}

impl Grants {
    /// Returns the rules that the identities stand for.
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

/// A reference to a policy or a role. A request has the ID or the name, the store the ID, and an answer both.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Link {
    /// The ID; nil if the name counts.
    pub id: Uuid,
    /// The name, in any case.
    pub name: String,
}

impl From<Uuid> for Link {
    fn from(id: Uuid) -> Self {
        Self { id, name: String::new() }
    }
}

/// The right to register one service, and to find all others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ServiceIdentity {
    /// The name of the service.
    pub name: String,
    /// The datacenters in which it holds; if empty, all.
    pub datacenters: Vec<String>,
}

/// The right to register one node, and to read all services: what an agent needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeIdentity {
    /// The name of the node.
    pub name: String,
    /// The datacenter of the node.
    pub datacenter: String,
}

/// Rules, and where they hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RuleSet {
    /// The rules as they were written, in HCL or JSON.
    pub text: String,
    /// The version of the rules.
    pub syntax: Syntax,
    /// The datacenters in which they hold; if empty, all.
    pub datacenters: Vec<String>,
}

impl RuleSet {
    /// Returns rules in the language of policies.
    #[must_use]
    pub const fn new(text: String, datacenters: Vec<String>) -> Self {
        Self { text, syntax: Syntax::POLICY, datacenters }
    }

    /// Returns rules that give this access to everything.
    #[must_use]
    pub fn for_everything(access: &str) -> Self {
        let general = ["acl", "exec", "keyring", "operator"].map(|kind| format!("{kind} = \"{access}\"\n"));
        let named = ["agent", "event", "key", "node", "query", "service", "session"]
            .map(|kind| format!("{kind}_prefix \"\" {{ policy = \"{access}\" }}\n"));
        Self::new(general.concat() + &named.concat(), Vec::new())
    }
}

/// Rules with a name, for any number of tokens and roles.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Policy {
    /// The ID, which the leader draws.
    pub id: Uuid,
    /// A name that no other policy has, in any case.
    pub name: String,
    /// A text for people.
    pub description: String,
    /// The rules.
    pub rules: RuleSet,
    /// The index at which it was created, set by the store.
    pub create_index: Index,
    /// The index at which it last changed, set by the store.
    pub modify_index: Index,
}

impl Policy {
    /// Returns the policy [`GLOBAL_MANAGEMENT`] as it is until somebody renames it.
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
}

/// Policies and identities with a name, for any number of tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Role {
    /// The ID, which the leader draws.
    pub id: Uuid,
    /// A name that no other role has, in any case.
    pub name: String,
    /// A text for people.
    pub description: String,
    /// Its policies and identities.
    pub grants: Grants,
    /// The index at which it was created, set by the store.
    pub create_index: Index,
    /// The index at which it last changed, set by the store.
    pub modify_index: Index,
}

/// The result of a [`Query`](super::Query), or what a [`Change`](super::Change) has written. Links have their names, and none leads
/// nowhere.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Records {
    /// Tokens by accessor, all with details.
    Tokens(Vec<Token>),
    /// Policies by ID.
    Policies(Vec<Arc<Policy>>),
    /// Roles by ID.
    Roles(Vec<Role>),
    /// Auth methods by name.
    AuthMethods(Vec<Arc<AuthMethod>>),
    /// Binding rules by ID.
    BindingRules(Vec<Arc<BindingRule>>),
}
