//! The fixed set of objects that the tested tokens try to access. Requests with these tokens never change the objects.

use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::catalog::{Check, Node, Service};
use lictor_core::api::prepared::{self, Query};
use lictor_core::api::session::{self, NewSession};
use lictor_core::api::txn::{self, CatalogOp, CatalogVerb, KvOp, Op, Record, Verb};
use lictor_core::api::{ReadOptions, Request, coordinate};
use lictor_core::coordinate::Coordinate;
use lictor_core::id::Index;

pub(super) const NODES: [&str; 2] = ["x1", "x2"];
/// The node, ID and name of each service.
pub(super) const SERVICES: [(&str, &str, &str); 3] = [("x1", "s1", "web"), ("x1", "s2", "db"), ("x2", "s1", "db")];
/// The node, ID and service ID of each check.
pub(super) const CHECKS: [(&str, &str, &str); 5] =
    [("x1", "c0", ""), ("x1", "c1", "s1"), ("x1", "c2", "s2"), ("x2", "c0", ""), ("x2", "c1", "s1")];
pub(super) const KEYS: [&str; 4] = ["p/a", "p/b/1", "p/b/2", "p/c"];
/// The prefixes of the prepared queries' names. The last query has no name.
pub(super) const QUERIES: [&str; 3] = ["q1", "q2", ""];

/// The IDs that the cluster assigned to the fixture's sessions and prepared queries. The sessions are in the order of
/// [`NODES`], and the queries are in the order of [`QUERIES`].
#[derive(Debug, Default)]
pub(super) struct Fixture {
    pub(super) has_rows: bool,
    pub(super) sessions: Vec<String>,
    pub(super) queries: Vec<String>,
}

impl Fixture {
    /// Returns the next request that builds the fixture, or `None` if it is complete. `attempt` makes names unique.
    pub(super) fn next_request(&self, attempt: u64) -> Option<Request> {
        if !self.has_rows {
            let nodes = NODES.map(|name| Record::Node(Arc::new(node(name))));
            let services = SERVICES.map(|(node, id, name)| Record::Service(Arc::new(service(node, id, name))));
            let checks = CHECKS.map(|(node, id, of)| Record::Check(Arc::new(check(node, id, of))));
            let records = nodes.into_iter().chain(services).chain(checks);
            let ops = records.map(|record| CatalogOp { verb: CatalogVerb::Set, record }.into());
            let ops = ops.chain(KEYS.map(|key| key_op(Verb::Set, key))).collect();
            return Some(txn::Request { ops, read: ReadOptions::default() }.into());
        }
        if let Some(node) = NODES.get(self.sessions.len()) {
            return Some(session::Request::Create(new_session(node)).into());
        }
        let prefix = QUERIES.get(self.queries.len())?;
        let name = if prefix.is_empty() { String::new() } else { format!("{prefix}-{attempt}") };
        // Only one query has a token. The others are executed with the caller's token.
        let token = if *prefix == "q2" { super::MASTER.to_owned() } else { String::new() };
        let service = prepared::Service { service: "db".to_owned(), ..prepared::Service::default() };
        Some(prepared::Request::Create(Box::new(Query { name, token, service, ..Query::default() })).into())
    }
}

pub(super) fn node(name: &str) -> Node {
    Node {
        name: name.to_owned(),
        id: format!("id-of-{name}"),
        address: "192.0.2.7".to_owned(),
        meta: [("rack".to_owned(), name.to_owned()), ("room".to_owned(), "1".to_owned())].into(),
        ..Node::default()
    }
}

/// Returns a service that has its node's name as its tag.
pub(super) fn service(node: &str, id: &str, name: &str) -> Service {
    let tags = Some(vec![node.to_owned()]);
    Service { node: node.to_owned(), id: id.to_owned(), name: name.to_owned(), tags, ..Service::default() }
}

pub(super) fn check(node: &str, id: &str, service_id: &str) -> Check {
    let (node, id, service_id) = (node.to_owned(), id.to_owned(), service_id.to_owned());
    Check { node, id, service_id, status: "warning".to_owned(), ..Check::default() }
}

pub(super) fn new_session(node: &str) -> NewSession {
    NewSession { node: Some(node.to_owned()), checks: Some(Vec::new()), ..NewSession::default() }
}

pub(super) fn coordinate_update(node: &str) -> Request {
    let update = coordinate::NodeCoordinate { node: node.to_owned(), coordinate: Coordinate::default() };
    coordinate::Request::Update(update).into()
}

pub(super) fn key_op(verb: Verb, key: &'static str) -> Op {
    KvOp { verb, key: key.into(), value: Bytes::new(), flags: 0, index: Index(0), session: String::new() }.into()
}

/// Looks up a service in the fixture by node and service ID, and returns the service's name. Nodes are matched by
/// prefix, so `x1-3` has the same services as the fixture node `x1`.
pub(super) fn service_name(node: &str, id: &str) -> Option<&'static str> {
    SERVICES.iter().find(|it| node.starts_with(it.0) && it.1 == id).map(|it| it.2)
}

/// Returns the name of the service that a check in the fixture belongs to, or an empty string for a node check.
pub(super) fn check_owner(node: &str, id: &str) -> Option<&'static str> {
    let (_, _, service_id) = CHECKS.iter().find(|it| node.starts_with(it.0) && it.1 == id)?;
    Some(service_name(node, service_id).unwrap_or_default())
}
