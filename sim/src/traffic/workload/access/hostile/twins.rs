//! Generates pairs of requests that differ only in a name. One request names an object of the tenant, and the other
//! names a nonexistent object. If a token may not read either name, both requests must get the same response.

use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::catalog::{self, Check, Deregistration, Filter, Node, Service};
use lictor_core::api::txn::{self, CatalogOp, CatalogVerb, KvOp, Op, Record, Verb};
use lictor_core::api::{Error, ReadOptions, Reply, Request, Response, agent, health, kv, session};
use lictor_core::id::Index;
use lictor_core::rng::Rng;

use crate::require;
use crate::traffic::workload::access::{EXTERNAL, TENANT};
use crate::world::kernel::rng::RngExt as _;

/// A name that no object has.
const ABSENT: &str = "payback";

/// Generates two requests that differ only in their target. The first names an object that the client may not read, and
/// the second names an object that does not exist.
pub(super) fn draw(rng: &mut Rng) -> [Request; 2] {
    let seed = rng.u64();
    [TENANT, ABSENT].map(|name| about(&mut Rng::seeded(seed), name))
}

fn about(rng: &mut Rng, name: &str) -> Request {
    let (read, filter, name) = (ReadOptions::default(), Filter::default(), name.to_owned());
    let (key, node, check) =
        (Bytes::from(format!("pay/{name}")), format!("{EXTERNAL}{name}"), format!("service:{name}"));
    // The node of a service or check is usually the tenant's node, and otherwise the node that is derived from `name`.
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

/// Checks that a hidden object and a nonexistent object produced the same reply, and returns an error if not. Returns
/// `Ok(false)` without comparing if either reply is a transient error.
pub(super) fn compare(request: &Request, first: Reply, second: Reply) -> Result<bool, String> {
    let (Some(first), Some(second)) = (without_names(first), without_names(second)) else { return Ok(false) };
    require!(
        first == second,
        "access/hidden-equals-absent",
        [],
        "the response for an object hidden by ACLs ({first}) differs from the response for a nonexistent object \
         ({second})\n    request: {request:?}"
    );
    Ok(true)
}

/// Formats a reply for comparison: clears its metadata and the description of the caller's token, and replaces the
/// names `TENANT` and `ABSENT` with `?`. Returns `None` for errors that depend on timing.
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
        // A token's accessor and name can change between the two requests, for example after a restore.
        Err(Error::Lacks { token, .. }) => token.clear(),
        Err(_) => {}
    }
    Some(format!("{reply:?}").replace(TENANT, "?").replace(ABSENT, "?"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denials_may_differ_in_the_token_but_not_in_the_rule() {
        let [request, _] = draw(&mut Rng::seeded(1));
        let denial = |token: &str, rule: &str| Err(Error::Lacks { token: token.to_owned(), rule: rule.to_owned() });
        assert_eq!(compare(&request, denial("old", "node:read"), denial("new", "node:read")), Ok(true));
        assert!(compare(&request, denial("old", "node:read"), denial("old", "service:read")).is_err());
    }
}
