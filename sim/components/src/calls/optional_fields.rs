//! Checks writes with informational fields that an older protocol version cannot represent.

use std::sync::Arc;

use lictor_core::api::acl::{self, Change, Records, Syntax};
use lictor_core::api::txn::{self, CatalogOp, CatalogVerb, Record};
use lictor_core::api::{Read, Response, catalog, health, session};
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use uuid::Uuid;

use crate::harness::cluster::{Cluster, Shape};
use crate::harness::mismatch;
use crate::harness::requests::{registration, stale};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "upgrade/optional-fields";

/// Checks that each write succeeds, and keeps its informational field if and only if the active protocol has the field.
pub(super) fn writes(rng: &mut Rng) -> CheckOutcome {
    let protocol = *rng.pick(&[Protocol::V8, Protocol::V9, Protocol::V10, Protocol::NEWEST]);
    let mut cluster = Cluster::start(rng, Shape::LONE, |config| {
        (config.acl.datacenter, config.acl.master_token) = (Some("dc1".to_owned()), Some("root".to_owned()));
        config.protocol = protocol;
    })?;
    let check = |name: &str| {
        let [node, id, name, kind] = ["x", name, name, "ttl"].map(str::to_owned);
        catalog::Check { node, id, name, kind, ..catalog::Check::default() }
    };
    let mut what = registration("x", "192.0.2.1", "web");
    what.checks.push(check("a"));
    cluster.must(0, catalog::Request::Register(what))?;
    let set = CatalogOp { verb: CatalogVerb::Set, record: Record::Check(Arc::new(check("b"))) };
    cluster.must(0, txn::Request { ops: vec![set.into()], read: stale() })?;
    let check_lists = Some(session::CheckLists { node: Vec::new(), service: vec![health::SERF_CHECK_ID.to_owned()] });
    cluster.must(0, session::Request::Create(session::NewSession { check_lists, ..Default::default() }))?;

    let mut kept = Vec::new();
    if let Response::Checks(read) = cluster.must(0, health::Request::Node { name: "x".to_owned(), read: stale() })? {
        kept.extend(read.value.iter().map(|check| check.kind == "ttl"));
    }
    if let Response::Sessions(read) = cluster.must(0, session::Request::List { read: stale() })? {
        kept.extend(read.value.iter().map(|session| session.check_lists.is_some()));
    }
    same!(RULE, kept, [protocol >= Protocol::V9; 3], "the fields of two checks and a session in protocol {protocol}");
    if protocol == Protocol::V8 {
        return Ok(());
    }

    let mut token = acl::TokenSpec { accessor: Uuid::from_u64_pair(0xabc, rng.u64()), ..Default::default() };
    token.spelling.accessor = token.accessor.to_string().to_uppercase();
    let mut policy = acl::Policy { name: "p".to_owned(), ..Default::default() };
    (policy.rules.text, policy.rules.syntax) = ("operator = \"read\"".to_owned(), Syntax::POLICY_LAST_WINS);
    for change in [Change::CreateToken(token), Change::SetPolicy(policy)] {
        let is_kept = match cluster.must(0, acl::Request::Change(Box::new(change.clone())))? {
            Response::AclRecords(Read { value: Records::Tokens(tokens), .. }) => {
                tokens[0].details.as_ref().is_some_and(|details| !details.spelling.accessor.is_empty())
            }
            Response::AclRecords(Read { value: Records::Policies(policies), .. }) => {
                policies[0].rules.syntax == Syntax::POLICY_LAST_WINS
            }
            other => return Err(mismatch(RULE, "the reply to an ACL change", &other, &"the new record")),
        };
        same!(RULE, is_kept, protocol >= Protocol::V10, "whether protocol {protocol} keeps all fields of {change:?}");
    }
    Ok(())
}
