//! A test cluster whose default ACL policy is deny, and helpers for the tests that use it. The cluster uses the
//! settings of the `acl` configuration object.

use lictor_core::acl::Enforced;
use lictor_core::api::acl::{NewToken, Request as Acl};
use lictor_core::api::catalog::{self, Check, Filter, Node, Registration, Service};
use lictor_core::api::prepared::{self, Query};
use lictor_core::api::{ReadOptions, Reply, Response, health};
use lictor_core::config::{self, DefaultPolicy, DownPolicy};
use lictor_core::id::Index;
use lictor_core::time::Duration;
use lictor_sim::Cluster;

use crate::quiet::{client, servers_with};
use crate::support::SECOND;

/// The host of the client agent.
pub(super) const CLIENT: u64 = 9;
pub(super) const ROOT: &str = "root";
pub(super) const TTL: Duration = Duration::from_secs(2);
pub(super) const READ_ALL: &str = r#"service "" { policy = "read" } node "" { policy = "read" }"#;

/// Starts three servers and one client agent. All of them have ACLs enabled, with the default policy `deny`.
pub(super) fn guarded(seed: u64, when_down: DownPolicy) -> Cluster {
    guarded_servers(3, seed, when_down)
}

/// Starts the cluster of [`guarded`] with `count` servers.
pub(super) fn guarded_servers(count: u32, seed: u64, when_down: DownPolicy) -> Cluster {
    let acl = config::Acl {
        datacenter: Some("dc1".to_owned()),
        by_default: DefaultPolicy::Deny,
        when_down,
        master_token: Some(ROOT.to_owned()),
        agent_token: Some(ROOT.to_owned()),
        agent_master_token: Some("recovery".to_owned()),
        enforced: Enforced { version_8: true, key_list: false },
        refuses_openly: true,
        ttl: Some(TTL),
        ..config::Acl::default()
    };
    let mut cluster = servers_with(seed, count, |config| config.acl = acl.clone());
    cluster.start(config::Config { acl, ..client(CLIENT) });
    cluster.join(CLIENT, 1);
    cluster.run(SECOND * 2);
    cluster
}

/// Creates a token or replaces its rules, and waits for the change to reach all servers.
pub(super) fn set_token(cluster: &mut Cluster, id: &str, rules: &str) {
    let token =
        NewToken { id: id.to_owned(), kind: "client".to_owned(), rules: rules.to_owned(), ..NewToken::default() };
    cluster.ask_as(1, ROOT, Acl::Set(token)).unwrap();
    cluster.run(SECOND / 4);
}

pub(super) fn destroy_token(cluster: &mut Cluster, id: &str) {
    cluster.ask_as(cluster.leader().unwrap(), ROOT, Acl::Destroy { id: id.to_owned() }).unwrap();
}

/// Returns the registration of a service with a passing check.
pub(super) fn instance(node: &str, name: &str, check: &str) -> catalog::Request {
    let node = Node { name: node.to_owned(), address: "10.0.0.1".to_owned(), ..Node::default() };
    let service = Some(Service { name: name.to_owned(), ..Service::default() });
    let (id, service_id, status) = (check.to_owned(), name.to_owned(), "passing".to_owned());
    let checks = vec![Check { id, service_id, status, ..Check::default() }];
    catalog::Request::Register(Box::new(Registration { node, service, checks }))
}

pub(super) fn register(cluster: &mut Cluster, node: &str, name: &str) {
    cluster.ask_as(1, ROOT, instance(node, name, name)).unwrap();
    cluster.run(SECOND / 4);
}

pub(super) fn blocking(index: Index) -> ReadOptions {
    ReadOptions { index, ..ReadOptions::default() }
}

pub(super) fn health_of(name: &str, read: ReadOptions) -> health::Request {
    health::Request::Service { name: name.to_owned(), tag: None, passing: false, filter: Filter::default(), read }
}

/// Creates the prepared query `q` for a service. If `token` is not empty, it is stored in the query.
pub(super) fn create_query(cluster: &mut Cluster, service: &str, token: &str) {
    let service = prepared::Service { service: service.to_owned(), ..prepared::Service::default() };
    let query = Query { name: "q".to_owned(), token: token.to_owned(), service, ..Query::default() };
    cluster.ask_as(1, ROOT, prepared::Request::Create(Box::new(query))).unwrap();
    cluster.run(SECOND / 4);
}

pub(super) fn execute(limit: usize) -> prepared::Request {
    let (name, agent, read) = ("q".to_owned(), String::new(), ReadOptions::default());
    prepared::Request::Execute { name, limit, near: None, agent, client: None, read }
}

/// Returns the sorted node names of the instances in a reply, and the reply's index.
pub(super) fn nodes_in(reply: &Reply) -> (Vec<String>, Index) {
    let (instances, meta) = match reply {
        Ok(Response::HealthOf(read)) => (&read.value, read.meta),
        Ok(Response::Executed(read)) => (&read.value.instances, read.meta),
        Ok(Response::Cached(answer)) => return nodes_in(&Ok(Response::clone(&answer.response))),
        other => panic!("no instances: {other:?}"),
    };
    let mut nodes: Vec<String> = instances.iter().map(|instance| instance.node.name.clone()).collect();
    nodes.sort();
    (nodes, meta.index)
}
