//! Checks the permissions of change streams and of waiting reads of a job's output.

use std::collections::BTreeMap;

use lictor_core::api::acl::{Change, Grants, Link, TokenSpec};
use lictor_core::api::changes::{self, Selection};
use lictor_core::api::{Consistency, ReadOptions, Request, Response, exec};
use lictor_core::id::SessionId;
use lictor_core::rng::Rng;

use super::{change, configure, create_policy, create_token, rule};
use crate::harness::cluster::{Cluster, Shape, millis};
use crate::harness::requests::{bytes, list, with_token};
use crate::harness::{CheckOutcome, RngExt as _};

pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    let enforces_lists = !rng.one_in(4);
    let cluster = &mut Cluster::start(rng, Shape::LONE, |config| {
        configure(config);
        config.acl.enforced.key_list = enforces_lists;
    })?;
    (0..6).try_for_each(|_| stream(cluster, rng, enforces_lists))?;
    (0..3).try_for_each(|_| job_output(cluster, rng))
}

/// Checks that a stream needs the `list` permission for each prefix, but not for a single key. The denial must equal
/// that of a listing.
fn stream(cluster: &mut Cluster, rng: &mut Rng, enforces_lists: bool) -> CheckOutcome {
    const RULE: &str = "changes/list-permission";
    let (mut keys, mut prefixes, mut rules, mut denied) = (Vec::new(), Vec::new(), Vec::new(), None);
    for name in ["a/", "b/", "c/"] {
        let (level, is_prefix) = (*rng.pick(&["deny", "read", "list", "write"]), rng.one_in(2));
        rules.push(rule("key_prefix", name, level));
        (if is_prefix { &mut prefixes } else { &mut keys }).push(bytes(name));
        denied = denied.or((enforces_lists && is_prefix && matches!(level, "deny" | "read")).then_some(name));
    }
    let secret = create_token(cluster, rng, &rules.join("\n"))?.secret;
    let subject = format!("a stream of the keys {keys:?} and the prefixes {prefixes:?} with {rules:?}");
    let selection = Selection::new(keys, prefixes, &[]).expect("the selection should be valid");
    let id = cluster.send(0, with_token(&secret, changes::Request::new(selection, None, Consistency::Default)));
    let error = cluster.wait(id)?.1.err();
    same!(RULE, error.is_some(), denied.is_some(), "the denial {error:?} of {subject}");
    if let Some(prefix) = denied {
        let listing = cluster.call(0, with_token(&secret, list(prefix, ReadOptions::default())))?;
        same!(RULE, error, listing.err(), "the error of {subject}");
    }
    Ok(())
}

/// Checks that a waiting read of a job's output fails as soon as its token loses access, but survives other changes.
fn job_output(cluster: &mut Cluster, rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "exec/revoked-read";
    let mut policy = create_policy(cluster, rng, &rule("key_prefix", "jobs/", "write"))?;
    let grants = Grants { policies: vec![Link::from(policy.id)], ..Grants::default() };
    let token = TokenSpec { accessor: rng.uuid(), secret: rng.uuid().to_string(), grants, ..TokenSpec::default() };
    change(cluster, Change::CreateToken(token.clone()))?;
    let call = |request| with_token(&token.secret, Request::Exec(request));
    let (prefix, session) = ("jobs".to_owned(), SessionId(rng.uuid()));
    let opened = cluster.call(0, call(exec::Request::Open { prefix: prefix.clone(), session }))?;
    same!(RULE, opened.map(drop), Ok(()), "the result of opening an inbox");
    let collect = call(exec::Request::Collect { prefix, session, progress: BTreeMap::new(), wait: Some(millis(500)) });
    let id = cluster.send(0, collect.clone());

    policy.rules.text = rule("key_prefix", "", "write");
    change(cluster, Change::SetPolicy(policy.clone()))?;
    cluster.run(millis(rng.below(400)));
    same!(RULE, cluster.take(id), None, "the reply after the token has gained permissions");
    if rng.one_in(4) {
        same!(RULE, cluster.wait(id)?.1, Ok(Response::Collected(Vec::new())), "the reply at the end of the wait");
        return Ok(());
    }
    policy.rules.text = rule("key_prefix", "other/", "write");
    change(cluster, if rng.one_in(2) { Change::SetPolicy(policy) } else { Change::DeleteToken(token.accessor) })?;
    let reply = cluster.take(id).map(|(_, reply)| reply);
    same!(RULE, matches!(reply, Some(Err(_))), true, "whether {reply:?} denies a revoked read");
    same!(RULE, reply, Some(cluster.call(0, collect)?), "the denial of a waiting read, compared with a new read");
    Ok(())
}
