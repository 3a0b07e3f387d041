//! Checks which server answers a request about a token, and when an agent stops trusting a token that it knows.

use lictor_core::api::acl::{self, AgentToken, Change, Permission, Query, TokenSpec};
use lictor_core::api::{Call, Consistency, Error, ReadOptions, Request, Response, agent};
use lictor_core::config::{DefaultPolicy, DownPolicy};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::rpc::Body;
use lictor_core::time::Duration;

use super::tokens::{ALLOWED, lookups, permit, set};
use crate::harness::cluster::{Cluster, Shape, TICK, millis};
use crate::harness::requests::{get, put, stale};
use crate::harness::{CheckOutcome, RngExt as _};

/// Starts a cluster with access control. The remote datacenter, if there is one, is the primary datacenter.
fn start(rng: &mut Rng, shape: Shape, when_down: DownPolicy, replicates: bool) -> Result<Cluster, String> {
    Cluster::start(rng, shape, |config| {
        let (acl, primary) = (&mut config.acl, if shape.has_remote { "dc2" } else { "dc1" });
        (acl.datacenter, acl.master_token) = (Some(primary.to_owned()), Some("root".to_owned()));
        acl.replication_token = replicates.then(|| "root".to_owned());
        (acl.when_down, acl.by_default, acl.enforced.version_8) = (when_down, DefaultPolicy::Deny, true);
    })
}

fn resolve(secret: &str, read: ReadOptions) -> acl::Request {
    acl::Request::Resolve { id: secret.to_owned(), known: None, read }
}

fn change(change: Change) -> acl::Request {
    acl::Request::Change(Box::new(change))
}

/// Sends a request to `host`, and checks which servers it is forwarded to.
fn check_route(cluster: &mut Cluster, host: usize, what: &str, request: acl::Request, route: &[usize]) -> CheckOutcome {
    let without_options = |mut request: Request| {
        request.read_options_mut().into_iter().for_each(|read| *read = stale());
        request
    };
    let request = Request::from(request);
    cluster.sent.clear();
    let error = cluster.ask(host, request.clone())?.err();
    let wanted = without_options(request.clone());
    let forwards = cluster.forwards().filter(|(_, forward)| without_options(forward.call.request.clone()) == wanted);
    let mut servers: Vec<_> = forwards.map(|(sent, _)| sent.to).collect();
    servers.dedup();
    same!("tokens/route", servers, route, "the route for {what} in {request:?}, with the error {error:?}");
    Ok(())
}

/// Checks that a follower in a secondary datacenter asks its own leader only about tokens that may be local.
pub(super) fn routes(rng: &mut Rng) -> CheckOutcome {
    const PRIMARY: usize = 2;
    let mut cluster = start(rng, Shape::of(2, 0).with_remote(), DownPolicy::Deny, true)?;
    let [global, local, unknown] = [None, Some("dc1".to_owned()), None].map(|local_to| TokenSpec {
        accessor: rng.uuid(),
        secret: rng.uuid().to_string(),
        local_to,
        ..TokenSpec::default()
    });
    cluster.wait_until("dc2 has its management token", |cluster| {
        cluster.agents[PRIMARY].store().token("root").is_some()
    })?;
    cluster.must(PRIMARY, change(Change::CreateToken(global.clone())))?;
    cluster.wait_until("a token is replicated", |cluster| {
        cluster.agents[PRIMARY].servers_of("dc1").len() == 2
            && cluster.agents.values().all(|agent| agent.store().token(&global.secret).is_some())
    })?;
    let (leader, follower) = (cluster.leader(), 1 - cluster.leader());
    let query = |query| acl::Request::Query { query, read: stale() };
    let listing = || query(Query::Tokens { policy: None, role: None });
    let create = |token: &TokenSpec| change(Change::CreateToken(token.clone()));
    let delete = |token: &TokenSpec| change(Change::DeleteToken(token.accessor));
    let foreign = TokenSpec { local_to: Some("dc2".to_owned()), ..TokenSpec::default() };
    for (what, request, route) in [
        ("an unknown token, without local tokens", resolve(&unknown.secret, stale()), &[PRIMARY][..]),
        ("all tokens, without local tokens", listing(), &[PRIMARY]),
        ("an unknown token", delete(&unknown), &[leader, PRIMARY]),
        ("a token for the primary datacenter", create(&foreign), &[PRIMARY]),
        ("a local token", create(&local), &[leader]),
    ] {
        check_route(&mut cluster, follower, what, request, route)?;
    }
    cluster.run(millis(200));
    for (what, request, route) in [
        ("an unknown token", resolve(&unknown.secret, stale()), &[leader, PRIMARY][..]),
        ("a global token", resolve(&global.secret, stale()), &[PRIMARY]),
        ("a global token", resolve(&global.secret, ReadOptions::default()), &[PRIMARY]),
        ("a local token", resolve(&local.secret, stale()), &[]),
        ("a local token", resolve(&local.secret, ReadOptions::default()), &[leader]),
        ("a local token", query(Query::Token(local.accessor)), &[]),
        ("a local token", query(Query::Own(local.secret.clone())), &[]),
        ("all tokens", listing(), &[]),
        ("all policies", query(Query::Policies), &[PRIMARY]),
        ("a global token", delete(&global), &[PRIMARY]),
    ] {
        check_route(&mut cluster, follower, what, request, route)?;
    }
    check_lag(&mut cluster, follower, &local.secret)?;
    cluster.drops = Some(|body| matches!(body, Body::Raft(_)));
    cluster.wait_until("a follower loses its leader", |cluster| cluster.agents[follower].raft().leader().is_none())?;
    check_route(
        &mut cluster,
        follower,
        "an unknown token, without a leader",
        resolve(&unknown.secret, stale()),
        &[PRIMARY],
    )
}

/// Checks that a follower reports a token as unchanged only until two heartbeats are overdue.
fn check_lag(cluster: &mut Cluster, follower: usize, secret: &str) -> CheckOutcome {
    cluster.must(cluster.leader(), put("k", 1))?;
    let known = match cluster.must(follower, resolve(secret, stale()))? {
        Response::Tokens(read) => read.value.first().map(|token| token.fingerprint()),
        _ => None,
    };
    cluster.silent = Some(follower);
    for (pause, is_short) in [(Duration::ZERO, true), (millis(200), true), (TICK, false)] {
        cluster.run(pause);
        let response = cluster.must(follower, acl::Request::Resolve { id: secret.to_owned(), known, read: stale() })?;
        same!("tokens/lag", response == Response::TokenUnchanged, is_short, "whether a follower omits a known token");
    }
    cluster.silent = None;
    Ok(())
}

/// Checks which lookups a server answers in place of an unreachable primary datacenter.
pub(super) fn fallback(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "tokens/fallback";
    let (extends, replicates) = (!rng.one_in(4), rng.one_in(2));
    let when_down = if extends { DownPolicy::ExtendCache } else { DownPolicy::Deny };
    let mut cluster = start(rng, Shape::LONE.with_remote(), when_down, replicates)?;
    for secret in ["cached", "unused"] {
        cluster.must(1, set(secret, true))?;
    }
    cluster.run(millis(if replicates { 12_000 } else { 0 }));
    let own = |secret: &str| acl::Request::Query { query: Query::Own(secret.to_owned()), read: stale() };
    check_route(&mut cluster, 0, "the caller's token", own("cached"), &[1])?;
    let known_leader = |mut response: Response| response.meta_mut().is_some_and(|meta| meta.known_leader);
    same!(
        RULE,
        known_leader(cluster.must(0, resolve("cached", stale()))?),
        true,
        "whether the primary datacenter answers"
    );

    // The server caches this token, but cannot replicate it.
    cluster.drops = Some(|body| matches!(body, Body::ForwardReply { .. }));
    cluster.must(1, set("recent", true))?;
    cluster.drops = None;
    cluster.must(0, resolve("recent", stale()))?;
    let has_recent = cluster.agents[0].store().token("recent").is_some();
    cluster.silent = Some(1);
    cluster.run(TICK);
    let cases = [
        (resolve("cached", stale()), true),
        (resolve("recent", ReadOptions::default()), true),
        (resolve("unused", stale()), replicates),
        (own("cached"), replicates),
        (own("recent"), has_recent),
        (resolve("cached", ReadOptions { consistency: Consistency::Consistent, ..stale() }), false),
        (resolve("cached", ReadOptions { index: Index(1), wait: Some(millis(10)), ..stale() }), false),
    ];
    for (id, request, is_known) in
        cases.map(|(request, is_known)| (cluster.send(0, Call::new(request.clone())), request, is_known))
    {
        let reply = cluster.wait(id)?.1;
        let error = (!extends || !is_known).then(|| Error::DatacenterUnreachable("dc2".to_owned()));
        same!(
            RULE,
            reply.clone().err(),
            error,
            "the error of {request:?} with {when_down:?}, replication: {replicates}"
        );
        if let Ok(Response::Tokens(read)) = reply {
            same!(RULE, (read.value.len(), read.meta.known_leader), (1, false), "the fallback for {request:?}");
        }
    }
    Ok(())
}

/// Checks that a client agent stops accepting a token before its TTL expires, if a server has rejected the token or
/// the operator has replaced it.
pub(super) fn invalidation(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "tokens/invalidation";
    const CLIENT: usize = 2;
    let mut cluster = start(rng, Shape::of(2, 1), DownPolicy::Deny, false)?;
    let leader = cluster.leader();
    for secret in ["t", "shared"] {
        cluster.must(leader, set(secret, true))?;
    }
    cluster.run(millis(200));
    same!(RULE, cluster.call(CLIENT, permit("t"))?, ALLOWED, "a valid token");
    cluster.must(leader, acl::Request::Destroy { id: "t".to_owned() })?;
    cluster.run(millis(200));
    same!(RULE, cluster.call(CLIENT, permit("t"))?, ALLOWED, "a cached token");
    for call in [Call { request: get("k", ReadOptions::default()), ..permit("t") }, permit("t")] {
        same!(RULE, cluster.call(CLIENT, call)?, Err(Error::UnknownToken), "a token that a server has rejected");
    }

    let host = *rng.pick(&[leader, CLIENT]);
    let reloads = rng.one_in(2);
    let set_recovery = |cluster: &mut Cluster, secret: &str| {
        let (which, secret) = (AgentToken::Recovery, secret.to_owned());
        if !reloads {
            return cluster.must(host, agent::Request::SetToken { which, secret });
        }
        let mut settings = agent::Reloadable::of(cluster.agents[host].view().config());
        settings.tokens.retain(|(other, _)| *other != which);
        settings.tokens.push((which, secret));
        cluster.must(host, agent::Request::Reconfigure(Box::new(settings)))
    };
    set_recovery(&mut cluster, "old")?;
    let held = cluster.send(host, Call { request: acl::Request::Hold(Permission::ReadAgent).into(), ..permit("old") });
    cluster.run(millis(rng.below(1_200)));
    same!(RULE, cluster.take(held).is_some(), false, "whether a stream with the recovery token has ended");
    set_recovery(&mut cluster, "new")?;
    same!(
        RULE,
        cluster.wait(held)?,
        (Duration::ZERO, Err(Error::UnknownToken)),
        "a stream with a replaced recovery token"
    );

    cluster.drops = Some(|body| matches!(body, Body::Forward(_)));
    for _ in 0..3 {
        cluster.send(CLIENT, permit("shared"));
    }
    same!("tokens/lookups", lookups(&cluster, "shared").len(), 1, "the lookups for three concurrent calls");
    check_lag(&mut cluster, 1 - leader, "shared")
}
