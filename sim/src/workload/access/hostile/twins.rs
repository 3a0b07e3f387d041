//! Pairs of requests that differ only in a name: one names an object of the tenant, and the other names nothing. A token
//! that may read neither must get the same answer to both.

use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::catalog::{self, Check, Deregistration, Filter, Node, Service};
use lictor_core::api::txn::{self, CatalogOp, CatalogVerb, KvOp, Op, Record, Verb};
use lictor_core::api::{Error, ReadOptions, Reply, Request, Response, agent, health, kv, session};
use lictor_core::id::Index;
use lictor_core::rng::Rng;

use crate::kernel::rng::RngExt as _;
use crate::require;
use crate::workload::access::{EXTERNAL, TENANT};

/// The name that no object has.
const ABSENT: &str = "payback";

/// Draws the request about the hidden object, and that about the absent one.
pub(super) fn draw(rng: &mut Rng) -> [Request; 2] {
    let seed = rng.u64();
    [TENANT, ABSENT].map(|name| about(&mut Rng::seeded(seed), name))
}

fn about(rng: &mut Rng, name: &str) -> Request {
    let (read, filter, name) = (ReadOptions::default(), Filter::default(), name.to_owned());
    let (key, node, check) =
        (Bytes::from(format!("pay/{name}")), format!("{EXTERNAL}{name}"), format!("service:{name}"));
    // The node of a service or check either exists or is the absent one.
    let parent = if rng.one_in(3) { node.clone() } else { format!("{EXTERNAL}{TENANT}") };
    let txn = |op: Op| txn::Request { ops: vec![op], read: ReadOptions::default() }.into();
    let deregister =
        |node, service_id, check_id| catalog::Request::Deregister(Deregistration { node, service_id, check_id }).into();
    match rng.below(22) {
        0 => kv::Request::Get { key, read }.into(),
        1 => kv::Request::List { prefix: key, read }.into(),
        2 => kv::Request::Keys { prefix: key, separator: Bytes::from_static(b"/"), read }.into(),
        3..6 => {
            let verbs = [Verb::Get, Verb::Get, Verb::GetTree, Verb::CheckIndex, Verb::CheckNotExists, Verb::Delete];
            let (verb, value, session) = (rng.pick(&verbs).clone(), Bytes::new(), String::new());
            txn(KvOp { verb, key, value, flags: 0, index: Index(1), session }.into())
        }
        6..12 => {
            let record = match rng.below(3) {
                0 => Record::Node(Arc::new(Node { name: node, ..Node::default() })),
                1 => Record::Service(Arc::new(Service { node: parent, id: name, ..Service::default() })),
                _ => Record::Check(Arc::new(Check { node: parent, id: check, ..Check::default() })),
            };
            let verb = rng.pick(&[CatalogVerb::Get, CatalogVerb::Get, CatalogVerb::Delete, CatalogVerb::DeleteCas]);
            txn(CatalogOp { verb: verb.clone(), record }.into())
        }
        12 => catalog::Request::Node { name: node, read }.into(),
        13 => catalog::Request::Service { name, tag: None, filter, read }.into(),
        14 => health::Request::Node { name: node, read }.into(),
        15 => health::Request::Checks { service: name, filter, read }.into(),
        16 => health::Request::Service { name, tag: None, passing: false, filter, read }.into(),
        17 => session::Request::Node { node, read }.into(),
        18 => deregister(parent, name, String::new()),
        19 => deregister(parent, String::new(), check),
        20 => agent::Request::ServicesNamed(name).into(),
        _ => agent::Request::Service { id: name, known: String::new(), wait: None }.into(),
    }
}

/// Compares the two replies of a pair. Returns false if one of them says nothing about the object.
pub(super) fn compare(request: &Request, first: Reply, second: Reply) -> Result<bool, String> {
    let (Some(first), Some(second)) = (without_names(first), without_names(second)) else { return Ok(false) };
    require!(
        first == second,
        "access/hidden-equals-absent",
        [],
        "the response for an object hidden by ACLs differs from the response for a nonexistent object: {first} and \
         {second}\n    request: {request:?}"
    );
    Ok(true)
}

/// Returns a reply as text without its metadata and the two names, unless it depends on the moment.
fn without_names(mut reply: Reply) -> Option<String> {
    match &mut reply {
        Ok(Response::Txn(outcome)) => outcome.read = None,
        Ok(response) => response.meta_mut().into_iter().for_each(|meta| *meta = Default::default()),
        Err(
            Error::NoLeader
            | Error::LeadershipLost
            | Error::LeaderUnreachable
            | Error::NoPathToDatacenter
            | Error::DatacenterUnreachable(_)
            | Error::DatacenterSilent(_)
            | Error::NoServers
            | Error::NoAnswer
            | Error::Busy { .. }
            | Error::DiskFull
            | Error::CannotCommit { .. }
            | Error::ShuttingDown
            | Error::NotYet { .. }
            | Error::UnknownToken,
        ) => return None,
        Err(_) => {}
    }
    Some(format!("{reply:?}").replace(TENANT, "?").replace(ABSENT, "?"))
}
