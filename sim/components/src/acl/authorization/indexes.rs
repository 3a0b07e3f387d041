//! Checks that the index of a read reveals nothing about hidden objects, and advances when the token's rules change.

use lictor_core::api::acl::{Change, Grants, Role};
use lictor_core::api::catalog::{self, Filter};
use lictor_core::api::session::{self, NewSession};
use lictor_core::api::{ReadOptions, Request, health, kv};
use lictor_core::id::Index;
use lictor_core::rng::Rng;

use super::{change, create_policy, create_token, put, register, rule};
use crate::harness::CheckOutcome;
use crate::harness::cluster::Cluster;
use crate::harness::requests::with_token;

const RULE: &str = "acl/filtered-index";

fn index_of(cluster: &mut Cluster, secret: &str, request: &Request) -> Result<Index, String> {
    let mut reply = cluster.call(0, with_token(secret, request.clone()))?;
    let index = reply.as_mut().ok().and_then(|response| response.meta_mut()).map(|meta| meta.index);
    index.ok_or_else(|| violation!(RULE, "{request:?} returned {reply:?}"))
}

fn latest(cluster: &Cluster) -> Index {
    cluster.agents[0].store().visible_index()
}

/// Returns reads of the node and the service called `name`. The last read lists the node's sessions.
fn targeted_reads(name: &str, index: Index) -> [Request; 6] {
    let (name, filter, read) =
        (|| name.to_owned(), Filter::default, || ReadOptions { index, ..ReadOptions::default() });
    [
        catalog::Request::Service { name: name(), tag: None, filter: filter(), read: read() }.into(),
        catalog::Request::Node { name: name(), read: read() }.into(),
        health::Request::Service { name: name(), tag: None, passing: false, filter: filter(), read: read() }.into(),
        health::Request::Checks { service: name(), filter: filter(), read: read() }.into(),
        health::Request::Node { name: name(), read: read() }.into(),
        session::Request::Node { node: name(), read: read() }.into(),
    ]
}

fn list() -> Request {
    kv::Request::List { prefix: "a".into(), read: ReadOptions::default() }.into()
}

/// Checks that a hidden result has the index of its whole table, whether or not the object exists.
fn hidden_results(cluster: &mut Cluster, rng: &mut Rng) -> CheckOutcome {
    let session = NewSession { node: Some("x".to_owned()), checks: Some(Vec::new()), ..NewSession::default() };
    for request in [register("x", Some("x")), session::Request::Create(session).into(), put("a"), put("z")] {
        cluster.must(0, request)?;
    }
    let keys_changed = latest(cluster);
    cluster.must(0, register("z", None))?;
    let catalog_changed = latest(cluster);
    let warnings =
        health::Request::State { state: "warning".to_owned(), filter: Filter::default(), read: ReadOptions::default() };
    let mut reads = vec![(list(), keys_changed), (warnings.into(), catalog_changed)];
    for name in ["x", "absent"] {
        reads.extend(targeted_reads(name, Index(0)).into_iter().take(5).map(|read| (read, catalog_changed)));
    }
    for level in ["deny", "read"] {
        let rules = ["key_prefix", "node_prefix", "service_prefix", "session_prefix"].map(|kind| rule(kind, "", level));
        let secret = create_token(cluster, rng, &rules.concat())?.secret;
        for (request, table_index) in &reads {
            let expected = if level == "read" { index_of(cluster, "root", request)? } else { *table_index };
            same!(RULE, index_of(cluster, &secret, request)?, expected, "{request:?} with the level {level}");
        }
        // A prompt reply would reveal that the object has changed since the given index.
        for request in targeted_reads("x", Index(1)) {
            let id = cluster.send(0, with_token(&secret, request.clone()));
            same!(
                RULE,
                cluster.take(id).is_some(),
                level == "read",
                "whether {request:?} returns with the level {level}"
            );
        }
    }
    Ok(())
}

/// Checks that each change to a token, its role or their policies advances the index of a list, but not of a key.
fn changed_rules(cluster: &mut Cluster, rng: &mut Rng) -> CheckOutcome {
    let get = kv::Request::Get { key: "a".into(), read: ReadOptions::default() }.into();
    let key_index = index_of(cluster, "root", &get)?;
    let mut token = create_token(cluster, rng, &rule("key", "a", "read"))?;
    let (own, inherited) = (create_policy(cluster, rng, "")?, create_policy(cluster, rng, "")?);
    let grants = Grants { policies: vec![inherited.id.into()], ..Grants::default() };
    change(cluster, Change::SetRole(Role { name: "r".to_owned(), grants, ..Role::default() }))?;
    let role = cluster.agents[0].store().contents().roles.pop().unwrap_or_default();
    token.grants.policies.push(own.id.into());
    token.grants.roles.push(role.id.into());
    let secret = token.secret.clone();
    let deletion = if rng.one_in(2) { Change::DeleteRole(role.id) } else { Change::DeletePolicy(inherited.id) };
    for update in [
        Change::UpdateToken(token),
        Change::SetPolicy(own),
        Change::SetPolicy(inherited),
        Change::SetRole(role),
        deletion,
    ] {
        change(cluster, update.clone())?;
        let found = (index_of(cluster, &secret, &list())?, index_of(cluster, &secret, &get)?);
        same!(RULE, found, (latest(cluster), key_index), "the indexes of a list and a key after {update:?}");
    }
    Ok(())
}

pub(super) fn run(cluster: &mut Cluster, rng: &mut Rng) -> CheckOutcome {
    hidden_results(cluster, rng)?;
    changed_rules(cluster, rng)
}
