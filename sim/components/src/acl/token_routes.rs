//! Checks which server answers a request about a token, and when an agent stops trusting a token that it knows.

use lictor_core::api::acl::{self, AgentToken, Change, Permission, Query, TokenSpec};
use lictor_core::api::{Call, Consistency, Error, ReadOptions, Request, Response, agent};
use lictor_core::config::{DefaultPolicy, DownPolicy};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::rpc::Body;
use lictor_core::time::Duration;

use super::tokens::{ALLOWED, lookups, permit, set};
use crate::harness::lab::{Lab, Shape, TICK, millis};
use crate::harness::requests::{get, put, stale};
use crate::harness::{CheckOutcome, RngExt as _};

/// Starts a cluster with access control. The remote datacenter, if there is one, is the primary datacenter.
fn start(rng: &mut Rng, shape: Shape, when_down: DownPolicy, replicates: bool) -> Result<Lab, String> {
    Lab::start(rng, shape, |config| {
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
fn check_route(lab: &mut Lab, host: usize, what: &str, request: acl::Request, route: &[usize]) -> CheckOutcome {
    let without_options = |mut request: Request| {
        request.read_options_mut().into_iter().for_each(|read| *read = stale());
        request
    };
    let request = Request::from(request);
    lab.sent.clear();
    let error = lab.ask(host, request.clone())?.err();
    let wanted = without_options(request.clone());
    let forwards = lab.forwards().filter(|(_, forward)| without_options(forward.call.request.clone()) == wanted);
    let mut servers: Vec<_> = forwards.map(|(sent, _)| sent.to).collect();
    servers.dedup();
    same!("tokens/route", servers, route, "the route for {what} in {request:?}, with the error {error:?}");
    Ok(())
}

/// Checks that a follower in a secondary datacenter asks its own leader only about tokens that may be local.
pub(super) fn routes(rng: &mut Rng) -> CheckOutcome {
    const PRIMARY: usize = 2;
    let mut lab = start(rng, Shape::of(2, 0).with_remote(), DownPolicy::Deny, true)?;
    let [global, local, unknown] = [None, Some("dc1".to_owned()), None].map(|local_to| TokenSpec {
        accessor: rng.uuid(),
        secret: rng.uuid().to_string(),
        local_to,
        ..TokenSpec::default()
    });
    lab.wait_until("dc2 has its management token", |lab| lab.agents[PRIMARY].store().token("root").is_some())?;
    lab.must(PRIMARY, change(Change::CreateToken(global.clone())))?;
    lab.wait_until("a token is replicated", |lab| {
        lab.agents[PRIMARY].servers_of("dc1").len() == 2
            && lab.agents.iter().all(|agent| agent.store().token(&global.secret).is_some())
    })?;
    let (leader, follower) = (lab.leader(), 1 - lab.leader());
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
        check_route(&mut lab, follower, what, request, route)?;
    }
    lab.run(millis(200));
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
        check_route(&mut lab, follower, what, request, route)?;
    }
    check_lag(&mut lab, follower, &local.secret)?;
    lab.drops = |body| matches!(body, Body::Raft(_));
    lab.wait_until("a follower loses its leader", |lab| lab.agents[follower].raft().leader().is_none())?;
    check_route(&mut lab, follower, "an unknown token, without a leader", resolve(&unknown.secret, stale()), &[PRIMARY])
}

/// Checks that a follower reports a token as unchanged only until two heartbeats are overdue.
fn check_lag(lab: &mut Lab, follower: usize, secret: &str) -> CheckOutcome {
    lab.must(lab.leader(), put("k", 1))?;
    let known = match lab.must(follower, resolve(secret, stale()))? {
        Response::Tokens(read) => read.value.first().map(|token| token.fingerprint()),
        _ => None,
    };
    lab.silent = Some(follower);
    for (pause, is_short) in [(Duration::ZERO, true), (millis(200), true), (TICK, false)] {
        lab.run(pause);
        let response = lab.must(follower, acl::Request::Resolve { id: secret.to_owned(), known, read: stale() })?;
        same!("tokens/lag", response == Response::TokenUnchanged, is_short, "whether a follower omits a known token");
    }
    lab.silent = None;
    Ok(())
}

/// Checks which lookups a server answers in place of an unreachable primary datacenter.
pub(super) fn fallback(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "tokens/fallback";
    let (extends, replicates) = (!rng.one_in(4), rng.one_in(2));
    let when_down = if extends { DownPolicy::ExtendCache } else { DownPolicy::Deny };
    let mut lab = start(rng, Shape::LONE.with_remote(), when_down, replicates)?;
    for secret in ["cached", "unused"] {
        lab.must(1, set(secret, true))?;
    }
    lab.run(millis(if replicates { 12_000 } else { 0 }));
    let own = |secret: &str| acl::Request::Query { query: Query::Own(secret.to_owned()), read: stale() };
    check_route(&mut lab, 0, "the caller's token", own("cached"), &[1])?;
    let known_leader = |mut response: Response| response.meta_mut().is_some_and(|meta| meta.known_leader);
    same!(RULE, known_leader(lab.must(0, resolve("cached", stale()))?), true, "whether the primary datacenter answers");

    // The server caches this token, but cannot replicate it.
    lab.drops = |body| matches!(body, Body::ForwardReply { .. });
    lab.must(1, set("recent", true))?;
    lab.drops = |_| false;
    lab.must(0, resolve("recent", stale()))?;
    let has_recent = lab.agents[0].store().token("recent").is_some();
    lab.silent = Some(1);
    lab.run(TICK);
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
        cases.map(|(request, is_known)| (lab.send(0, Call::new(request.clone())), request, is_known))
    {
        let reply = lab.wait(id)?.1;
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
    let mut lab = start(rng, Shape::of(2, 1), DownPolicy::Deny, false)?;
    let leader = lab.leader();
    for secret in ["t", "shared"] {
        lab.must(leader, set(secret, true))?;
    }
    lab.run(millis(200));
    same!(RULE, lab.call(CLIENT, permit("t"))?, ALLOWED, "a valid token");
    lab.must(leader, acl::Request::Destroy { id: "t".to_owned() })?;
    lab.run(millis(200));
    same!(RULE, lab.call(CLIENT, permit("t"))?, ALLOWED, "a cached token");
    for call in [Call { request: get("k", ReadOptions::default()), ..permit("t") }, permit("t")] {
        same!(RULE, lab.call(CLIENT, call)?, Err(Error::UnknownToken), "a token that a server has rejected");
    }

    let host = *rng.pick(&[leader, CLIENT]);
    let reloads = rng.one_in(2);
    let set_recovery = |lab: &mut Lab, secret: &str| {
        let (which, secret) = (AgentToken::Recovery, secret.to_owned());
        if !reloads {
            return lab.must(host, agent::Request::SetToken { which, secret });
        }
        let mut settings = agent::Reloadable::of(lab.agents[host].view().config());
        settings.tokens.retain(|(other, _)| *other != which);
        settings.tokens.push((which, secret));
        lab.must(host, agent::Request::Reconfigure(Box::new(settings)))
    };
    set_recovery(&mut lab, "old")?;
    let held = lab.send(host, Call { request: acl::Request::Hold(Permission::ReadAgent).into(), ..permit("old") });
    lab.run(millis(rng.below(1_200)));
    same!(RULE, lab.take(held).is_some(), false, "whether a stream with the recovery token has ended");
    set_recovery(&mut lab, "new")?;
    same!(RULE, lab.wait(held)?, (Duration::ZERO, Err(Error::UnknownToken)), "a stream with a replaced recovery token");

    lab.drops = |body| matches!(body, Body::Forward(_));
    for _ in 0..3 {
        lab.send(CLIENT, permit("shared"));
    }
    same!("tokens/lookups", lookups(&lab, "shared").len(), 1, "the lookups for three concurrent calls");
    check_lag(&mut lab, 1 - leader, "shared")
}
