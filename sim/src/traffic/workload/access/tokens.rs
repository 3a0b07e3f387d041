//! The tokens of a run, and the requests that create them. Secrets are derived from token names, so agents can be
//! configured with their tokens from the start.

use lictor_core::api::acl::{
    Change, Grants, Link, NewToken, NodeIdentity, Policy, Request, Role, RuleSet, ServiceIdentity, TokenSpec,
};
use uuid::Uuid;

/// The definition of an ACL policy.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Profile {
    pub(super) name: &'static str,
    /// The rules, each with a resource, a name and an access level. The name is `None` for resources that have no
    /// names.
    rules: &'static [(&'static str, Option<&'static str>, &'static str)],
}

/// The policy that an agent needs in addition to its node identity.
const EXEC: Profile = Profile { name: "exec", rules: &[("key_prefix", Some("_rexec"), "write")] };

/// The policy for the services in the agents' configuration files.
pub(super) const FILES: Profile = Profile {
    name: "files",
    rules: &[("service_prefix", Some("many-"), "write"), ("service", Some("reloaded"), "write")],
};

const REPLICATION: Profile = Profile { name: "replication", rules: &[("acl", None, "write")] };

/// The policy for a service that is unrelated to any object in the run.
pub(super) const OUTSIDER: Profile = Profile { name: "outsider", rules: &[("service", Some("blog"), "write")] };

/// The policy of the drill's tokens.
pub(super) const DRILL: Profile = Profile {
    name: "drill",
    rules: &[
        ("key_prefix", Some("drill/"), "write"),
        ("event_prefix", Some("drill"), "write"),
        ("agent_prefix", Some(""), "read"),
        ("node_prefix", Some(""), "read"),
        ("service_prefix", Some(""), "read"),
    ],
};

const ONE_SERVICE: Profile = Profile { name: "one-service", rules: &[("service", Some("shop"), "write")] };

const TEAM: Profile = Profile {
    name: "team",
    rules: &[
        ("service_prefix", Some("shop"), "write"),
        ("node_prefix", Some("ext-shop"), "write"),
        ("session_prefix", Some("ext-shop"), "write"),
        ("key_prefix", Some("shop/"), "write"),
        ("key", Some("shop/secret"), "deny"),
        ("query_prefix", Some("shop"), "write"),
        ("event_prefix", Some("shop"), "write"),
    ],
};

/// A policy that can read almost everything except nodes.
const AUDITOR: Profile = Profile {
    name: "auditor",
    rules: &[
        ("service_prefix", Some(""), "read"),
        ("event_prefix", Some(""), "read"),
        ("agent_prefix", Some(""), "read"),
        ("query_prefix", Some(""), "read"),
        ("key_prefix", Some("pay/"), "read"),
        ("operator", None, "read"),
        ("acl", None, "read"),
    ],
};

/// A policy that can read nodes, and all services except the tenant's.
const MONITOR: Profile = Profile {
    name: "monitor",
    rules: &[
        ("node_prefix", Some(""), "read"),
        ("session_prefix", Some(""), "read"),
        ("service_prefix", Some(""), "read"),
        ("service", Some("payroll"), "deny"),
    ],
};

/// The policy of the routers. It hides a part of the catalog that each of the other workloads writes.
pub(super) const ROUTER: Profile = Profile {
    name: "router",
    rules: &[
        ("node_prefix", Some(""), "read"),
        ("node", Some("f-3"), "deny"),
        ("service_prefix", Some(""), "read"),
        ("service", Some("payroll"), "deny"),
        ("service", Some("f-db"), "deny"),
        ("service", Some("u-db"), "deny"),
    ],
};

/// All policies.
pub(super) const PROFILES: [&Profile; 10] =
    [&EXEC, &FILES, &REPLICATION, &OUTSIDER, &DRILL, &ONE_SERVICE, &TEAM, &AUDITOR, &MONITOR, &ROUTER];

/// The name of the only role, which has the policy [`MONITOR`].
pub(super) const ROLE: &str = "monitors";

/// The narrowly scoped permissions of the hostile client's tokens.
pub(super) const NARROW: [Holder; 6] = [
    Holder::Policy(&ONE_SERVICE),
    Holder::Service("shop"),
    Holder::Policy(&TEAM),
    Holder::Policy(&TEAM),
    Holder::Policy(&AUDITOR),
    Holder::Role,
];

/// The purpose of a token, which determines its permissions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Holder {
    Agent { node: String, datacenter: String },
    Service(&'static str),
    Policy(&'static Profile),
    Role,
    Replication,
}

/// Returns the secret of the token with this name.
pub(super) fn secret(name: &str) -> String {
    Uuid::new_v5(&Uuid::NAMESPACE_OID, name.as_bytes()).to_string()
}

pub(super) fn accessor(name: &str) -> Uuid {
    Uuid::new_v5(&Uuid::NAMESPACE_URL, name.as_bytes())
}

/// Returns the secret with which a service registers itself.
pub(crate) fn service_token(service: &str) -> String {
    secret(if service.starts_with("many-") || service == "reloaded" { FILES.name } else { service })
}

/// Returns the name for one of the hostile client's permanent tokens, such as `narrow-1`.
pub(super) fn narrow_name(number: usize) -> String {
    format!("narrow-{number}")
}

/// Returns the secret of a permanent token with the policy [`TEAM`].
pub(super) fn team_token() -> String {
    let number = NARROW.iter().position(|holder| *holder == Holder::Policy(&TEAM));
    secret(&narrow_name(number.expect("the team should have a token")))
}

/// Returns the name of the hostile client's short-lived token with this number. Each such token either expires or gets
/// revoked.
pub(super) fn short_lived_name(number: u64) -> String {
    format!("short-lived-{number}")
}

fn rule(resource: &str, name: Option<&str>, access: &str) -> String {
    match name {
        Some(name) => format!("{resource} \"{name}\" {{ policy = \"{access}\" }}\n"),
        None => format!("{resource} = \"{access}\"\n"),
    }
}

fn link(name: &str) -> Vec<Link> {
    vec![Link { id: Uuid::nil(), name: name.to_owned() }]
}

pub(super) fn change(change: Change) -> Request {
    Request::Change(Box::new(change))
}

impl Profile {
    fn text(&self, with_acl: bool) -> String {
        let rules = self.rules.iter().filter(|(resource, ..)| with_acl || *resource != "acl");
        rules.map(|(resource, name, access)| rule(resource, *name, access)).collect()
    }

    pub(super) fn create(&self) -> Request {
        let rules = RuleSet::new(self.text(true), Vec::new());
        change(Change::SetPolicy(Policy { name: self.name.to_owned(), rules, ..Policy::default() }))
    }
}

pub(super) fn create_role() -> Request {
    let grants = Grants { policies: link(MONITOR.name), ..Grants::default() };
    change(Change::SetRole(Role { name: ROLE.to_owned(), grants, ..Role::default() }))
}

impl Holder {
    /// Returns the token's specification in terms of policies, roles and identities.
    pub(super) fn spec(&self, name: &str) -> TokenSpec {
        let mut grants = Grants::default();
        match self {
            Self::Agent { node, datacenter } => {
                grants.nodes.push(NodeIdentity { name: node.clone(), datacenter: datacenter.clone() });
                grants.policies = link(EXEC.name);
            }
            Self::Service(name) => {
                grants.services.push(ServiceIdentity { name: (*name).to_owned(), datacenters: Vec::new() });
            }
            Self::Policy(profile) => grants.policies = link(profile.name),
            Self::Role => grants.roles = link(ROLE),
            Self::Replication => grants.policies = link(REPLICATION.name),
        }
        let description = name.to_owned();
        TokenSpec { accessor: accessor(name), secret: secret(name), description, grants, ..TokenSpec::default() }
    }

    /// Returns a request that creates or replaces the token as a legacy token with inline rules.
    pub(super) fn set_legacy(&self, name: &str) -> Request {
        let read_all = |resource| rule(resource, Some(""), "read");
        let rules = match self {
            Self::Agent { node, .. } => {
                rule("node", Some(node), "write") + &read_all("service_prefix") + &EXEC.text(false)
            }
            Self::Service(name) => {
                rule("service", Some(name), "write") + &read_all("service_prefix") + &read_all("node_prefix")
            }
            // Without at least one `_prefix` rule, every name in a legacy token's rules would be treated as a prefix.
            Self::Policy(profile) => profile.text(false) + &rule("key_prefix", Some("unused/"), "deny"),
            Self::Role => MONITOR.text(false),
            Self::Replication => String::new(),
        };
        let kind = if *self == Self::Replication { "management" } else { "client" };
        Request::Set(NewToken { id: secret(name), name: name.to_owned(), kind: kind.to_owned(), rules })
    }
}
