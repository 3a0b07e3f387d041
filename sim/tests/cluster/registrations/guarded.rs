//! A test fixture with a server, a client agent and several tokens with limited permissions. The default ACL policy is
//! deny.

use lictor_core::acl::Enforced;
use lictor_core::api::acl::{self, NewToken};
use lictor_core::api::agent::{Request, ServiceDefinition};
use lictor_core::config::{Acl, Config, DefaultPolicy};
use lictor_sim::Cluster;
use lictor_sim::cluster::initial_servers;

use super::{service, ttl};
use crate::quiet::client;
use crate::support::SECOND;

pub(super) const ROOT: &str = "root";
/// The host number of the client agent. `NODE` is its node name.
pub(super) const ME: u64 = 9;
pub(super) const NODE: &str = "n9";

/// The secret and the rules of each token.
const TOKENS: [(&str, &str); 6] = [
    ("agent", r#"node "n9" { policy = "write" } service_prefix "" { policy = "read" }"#),
    ("web", r#"service "web" { policy = "write" } key_prefix "none" { policy = "deny" }"#),
    ("pay", r#"service "pay" { policy = "write" } key_prefix "none" { policy = "deny" }"#),
    (
        "reader",
        r#"service "web" { policy = "write" } service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }"#,
    ),
    ("operator", r#"service "web" { policy = "write" } agent_prefix "" { policy = "write" }"#),
    ("node", r#"node_prefix "n9" { policy = "write" }"#),
];

fn acl(agent_token: &str) -> Acl {
    Acl {
        datacenter: Some("dc1".to_owned()),
        by_default: DefaultPolicy::Deny,
        agent_token: Some(agent_token.to_owned()),
        enforced: Enforced { version_8: true, key_list: false },
        refuses_openly: true,
        ..Acl::default()
    }
}

/// Returns the configuration of the client agent. The agent's token has the rules of a node identity.
pub(super) fn client_config() -> Config {
    Config { acl: acl("agent"), ..client(ME) }
}

/// Starts a server, creates the tokens, and starts a client agent. `change` modifies the
/// client agent's configuration.
pub(super) fn start_cluster(change: impl FnOnce(&mut Config)) -> Cluster {
    start_with_servers(1, change)
}

/// Starts a cluster like [`start_cluster`], with any number of servers.
pub(super) fn start_with_servers(servers: u64, change: impl FnOnce(&mut Config)) -> Cluster {
    let mut cluster = Cluster::new(1);
    let acl = Acl { master_token: Some(ROOT.to_owned()), ..acl(ROOT) };
    for config in initial_servers(servers) {
        cluster.start(Config { acl: acl.clone(), ..config });
    }
    for server in 2..=servers {
        cluster.join(server, 1);
    }
    cluster.run(SECOND * 2);
    for (id, rules) in TOKENS {
        let token = NewToken { id: id.into(), name: id.into(), kind: "client".into(), rules: rules.into() };
        cluster.ask_as(1, ROOT, acl::Request::Set(token)).unwrap();
    }
    start_client(&mut cluster, change);
    cluster
}

/// Starts or restarts the client agent, with its configuration modified by `change`.
pub(super) fn start_client(cluster: &mut Cluster, change: impl FnOnce(&mut Config)) {
    let mut config = client_config();
    change(&mut config);
    cluster.start(config);
    cluster.join(ME, 1);
    cluster.run(SECOND * 5);
}

/// Returns a service with a TTL check. The check has no explicit ID, so the agent generates one.
pub(super) fn checked(id: &str, name: &str) -> ServiceDefinition {
    ServiceDefinition { checks: vec![ttl("", 3_600)], ..service(id, name) }
}

pub(super) fn register(definition: ServiceDefinition) -> Request {
    Request::RegisterService(Box::new(definition))
}

/// Returns the names of the client agent's services in the catalog.
pub(super) fn in_catalog(cluster: &Cluster) -> Vec<String> {
    cluster.agent(1).store().services_of(NODE).map(|service| service.name.clone()).collect()
}
