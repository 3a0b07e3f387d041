//! Checks the token cache of a client agent, or of a server in a secondary datacenter.

use lictor_core::agent::Operation;
use lictor_core::api::acl::{self, NewToken, Permission};
use lictor_core::api::{Call, Error, Reply, Request, Response, cached, catalog};
use lictor_core::config::{DefaultPolicy, DownPolicy};
use lictor_core::rng::Rng;
use lictor_core::rpc::Body;
use lictor_core::time::{Duration, Instant};

use crate::harness::cluster::{Cluster, Shape, TICK, millis};
use crate::harness::requests::{instances, reads_closed, registration, stale};
use crate::harness::{CheckOutcome, RngExt as _};

/// The host that must look tokens up.
const ASKER: usize = 1;

pub(crate) const ALLOWED: Reply = Ok(Response::Done(true));

fn start(rng: &mut Rng, ttl: Option<Duration>, when_down: DownPolicy) -> Result<Cluster, String> {
    let shape = if rng.one_in(2) { Shape::LONE.with_remote() } else { Shape::of(1, 1) };
    Cluster::start(rng, shape, |config| {
        let acl = &mut config.acl;
        (acl.datacenter, acl.master_token) = (Some("dc1".to_owned()), Some("root".to_owned()));
        (acl.ttl, acl.when_down, acl.by_default) = (ttl, when_down, DefaultPolicy::Deny);
        acl.enforced.version_8 = true;
    })
}

/// Returns a call that checks whether the token `secret` has write access to the agent. The call does nothing else.
pub(crate) fn permit(secret: &str) -> Call {
    Call { token: Some(secret.to_owned()), ..Call::new(acl::Request::Permit(Permission::WriteAgent)) }
}

/// Returns a request that creates or updates a token. The token has `agent` write access if `may_write` is true, and
/// read access otherwise.
pub(crate) fn set(secret: &str, may_write: bool) -> acl::Request {
    let rules = format!("agent \"\" {{ policy = \"{}\" }}", if may_write { "write" } else { "read" });
    acl::Request::Set(NewToken { id: secret.to_owned(), kind: "client".to_owned(), rules, ..NewToken::default() })
}

/// Returns the times at which the token was looked up.
pub(crate) fn lookups(cluster: &Cluster, secret: &str) -> Vec<Instant> {
    let is_lookup =
        |request: &Request| matches!(request, Request::Acl(acl::Request::Resolve { id, .. }) if id == secret);
    cluster.forwards().filter(|(_, forward)| is_lookup(&forward.call.request)).map(|(sent, _)| sent.at).collect()
}

/// Checks that an agent caches the result of a token lookup for exactly the token TTL, while the token is randomly
/// changed or deleted.
pub(crate) fn ttl(rng: &mut Rng) -> CheckOutcome {
    let (setting, when_down) =
        (millis(rng.between(100, 1_500)), *rng.pick(&[DownPolicy::Deny, DownPolicy::ExtendCache]));
    let setting = (!rng.one_in(8)).then_some(setting);
    let (mut cluster, ttl) = (start(rng, setting, when_down)?, setting.unwrap_or(Duration::from_secs(30)));
    let (mut stored, mut cached, mut expires) = (Err(Error::UnknownToken), ALLOWED, cluster.now);
    let mut has_seen_token = false;
    for _ in 0..if setting.is_some() { 40 } else { 5 } {
        let change = match rng.below(6) {
            0 => Some((acl::Request::Destroy { id: "t".to_owned() }, Err(Error::UnknownToken))),
            1 | 2 => Some((set("t", true), ALLOWED)),
            3 => Some((set("t", false), Err(Error::PermissionDenied))),
            _ => None,
        };
        if let Some((request, reply)) = change {
            cluster.operations(0);
            cluster.must(0, request)?;
            same!(
                "metrics/operations",
                cluster.operations(0),
                [Operation::Acl, Operation::TokenKnown],
                "a token's change"
            );
            stored = reply;
        }
        let left = expires.since(cluster.now);
        cluster.run(*rng.pick(&[left, left.saturating_sub(TICK), left / 2]));
        // A token that the agent has never seen may have been created since the last lookup.
        let is_fetched = cluster.now >= expires || !has_seen_token && cluster.now + ttl > expires;
        if is_fetched {
            (cached, expires) = (stored.clone(), cluster.now + ttl);
            has_seen_token |= cached != Err(Error::UnknownToken);
        }
        // Token lookups are exempt from the server's rate limit.
        cluster.set_rates(0, reads_closed(rng.one_in(2)))?;
        cluster.sent.clear();
        cluster.operations(ASKER);
        same!("tokens/ttl", cluster.call(ASKER, permit("t"))?, cached, "the reply with a token TTL of {ttl:?}");
        // The leader must confirm that a token does not exist.
        let count = usize::from(is_fetched) * if cached == Err(Error::UnknownToken) { 2 } else { 1 };
        same!("tokens/lookups", lookups(&cluster, "t").len(), count, "the number of lookups");
        let mut expected = vec![Operation::Rpc; count];
        if cached.is_ok() {
            expected.insert(0, if is_fetched { Operation::TokenFetched } else { Operation::TokenKnown });
        }
        same!("metrics/operations", cluster.operations(ASKER), expected, "the operations for a call with a token");
    }
    Ok(())
}

/// Drops all token lookups for a while, and checks when the agent applies its ACL down policy.
pub(crate) fn outage(rng: &mut Rng) -> CheckOutcome {
    let (ttl, wait) = (millis(rng.between(1_000, 2_000)), millis(3_000));
    let when_down = *rng.pick(&[DownPolicy::Allow, DownPolicy::Deny, DownPolicy::ExtendCache]);
    let mut cluster = start(rng, Some(ttl), when_down)?;
    for secret in ["a", "b", "unused"] {
        cluster.must(0, set(secret, true))?;
    }
    for secret in ["a", "b"] {
        same!("tokens/ttl", cluster.call(ASKER, permit(secret))?, ALLOWED, "the reply before the outage");
    }
    cluster.drops = Some(|body| matches!(body, Body::Forward(_)));
    cluster.run(ttl);
    cluster.sent.clear();
    let verdict = |is_allowed| {
        if is_allowed { ALLOWED } else { Err(Error::PermissionDenied) }
    };
    let (known, unknown) = (verdict(when_down != DownPolicy::Deny), verdict(when_down == DownPolicy::Allow));
    // Each token waits for one lookup, unless the down policy lets the agent use its cached answer.
    let second_wait = if when_down == DownPolicy::ExtendCache { Duration::ZERO } else { wait };
    let (start, none) = (cluster.now, Duration::ZERO);
    for (secret, took, reply) in [
        ("a", wait, &known),
        ("a", none, &known),
        ("b", second_wait, &known),
        ("unused", wait, &unknown),
        ("unused", none, &unknown),
        ("a", none, &known),
    ] {
        let id = cluster.send(ASKER, permit(secret));
        same!("tokens/down-policy", cluster.wait(id)?, (took, reply.clone()), "the token {secret} with {when_down:?}");
    }
    let probes = lookups(&cluster, acl::ANONYMOUS);
    same!("tokens/probe", probes.first(), Some(&(start + wait + millis(1))), "the time of the first probe");

    cluster.must(0, acl::Request::Destroy { id: "a".to_owned() })?;
    cluster.run(millis(rng.below(8_000)));
    cluster.drops = None;
    cluster.run(millis(5_000) + ttl);
    cluster.sent.clear();
    cluster.run(millis(1_500));
    same!("tokens/probe", lookups(&cluster, acl::ANONYMOUS).len(), 0, "the number of probes after the outage");
    for (secret, reply) in [("a", Err(Error::UnknownToken)), ("b", ALLOWED), ("unused", ALLOWED)] {
        same!("tokens/ttl", cluster.call(ASKER, permit(secret))?, reply, "the token {secret} after the outage");
    }
    Ok(())
}

/// Overfills the cache of unknown tokens. Checks that the oldest unknown token is evicted, and that a valid token stays
/// cached.
pub(crate) fn unknown(rng: &mut Rng) -> CheckOutcome {
    let (length, room) = *rng.pick(&[(8, 1_024), (32 << 10, 32), ((32 << 10) + 1, 31), (16 << 10, 64)]);
    let mut cluster = start(rng, None, DownPolicy::Deny)?;
    cluster.must(0, set("valid", true))?;
    same!("tokens/ttl", cluster.call(ASKER, permit("valid"))?, ALLOWED, "the reply for a valid token");
    let filling = (0..room).map(|number| (number, false));
    let overflow = [(0, true), (room, false), (1, true), (room, true), (0, false), (2, true), (1, false)];
    for (number, is_cached) in filling.chain(overflow) {
        let secret = format!("{number:08}{}", "x".repeat(length - 8));
        cluster.sent.clear();
        same!("tokens/ttl", cluster.call(ASKER, permit(&secret))?, Err(Error::UnknownToken), "an unknown token");
        same!("tokens/capacity", cluster.sent.is_empty(), is_cached, "whether token {number} of {room} is cached");
    }
    cluster.sent.clear();
    let reply = cluster.call(ASKER, permit("valid"))?;
    same!("tokens/capacity", (reply, cluster.sent.len()), (ALLOWED, 0), "the reply and the messages for a valid token");
    Ok(())
}

/// Checks that revoking a token fails the blocked calls that use it. An agent that caches the token rechecks it
/// periodically. That agent must fail the call at the first recheck after the cached token expires.
pub(crate) fn revocation(rng: &mut Rng) -> CheckOutcome {
    let ttl_ms = *rng.pick(&[450, 1_600, 2_400, 8_500]);
    let mut cluster = start(rng, Some(millis(ttl_ms)), DownPolicy::Deny)?;
    let noticed = millis(ttl_ms.next_multiple_of((ttl_ms / 8).clamp(100, 1_000)));
    let hold = |secret: &str| Call { request: acl::Request::Hold(Permission::WriteAgent).into(), ..permit(secret) };
    for secret in ["kept", "revoked"] {
        cluster.must(0, set(secret, true))?;
    }
    let (start, kept) = (cluster.now, cluster.send(ASKER, hold("kept")));
    let calls = [(0, Duration::ZERO), (ASKER, noticed)].map(|(host, took)| (cluster.send(host, hold("revoked")), took));
    let (change, error) = match rng.one_in(2) {
        true => (set("revoked", false), Error::PermissionDenied),
        false => (acl::Request::Destroy { id: "revoked".to_owned() }, Error::UnknownToken),
    };
    cluster.must(0, change)?;
    cluster.run(noticed);
    for (id, took) in calls {
        same!("tokens/revocation", cluster.take(id), Some((start + took, Err(error.clone()))), "a waiting call");
    }
    cluster.drops = Some(|body| matches!(body, Body::Forward(_)));
    let expected = (noticed + millis(3_000), Err(Error::PermissionDenied));
    same!("tokens/revocation", cluster.wait(kept)?, expected, "a waiting call during an outage");
    Ok(())
}

/// Checks that a cached response is not reused after the token's permissions change. Also checks that `?cached` does
/// not change the reply for an unknown token, whether or not the request needs a token.
pub(crate) fn cached_reads(rng: &mut Rng) -> CheckOutcome {
    let (ttl, when_down) = (millis(1_000), *rng.pick(&[DownPolicy::Allow, DownPolicy::Deny, DownPolicy::ExtendCache]));
    let mut cluster = start(rng, Some(ttl), when_down)?;
    for request in [instances(None, stale()), catalog::Request::Datacenters.into()] {
        let host = cluster.any_host(rng);
        let mut error_of = |request: Request| {
            let id = cluster.send(host, Call { request, ..permit("unknown") });
            cluster.wait(id).map(|(_, reply)| reply.err())
        };
        let expected = error_of(request.clone())?;
        let actual = error_of(cached::Request::new(request.clone()).into())?;
        same!("cache/unknown-token", actual, expected, "the error of a cached {request:?} on host {host}");
    }

    // The cache keeps only a result with rows up to date.
    let request = catalog::Request::Register(registration("external", "192.0.2.1", "web")).into();
    let id = cluster.send(ASKER, Call { request, ..permit("root") });
    same!("cache/permissions", cluster.wait(id)?.1.is_ok(), true, "whether the registration succeeds");

    let is_hit = |cluster: &mut Cluster| {
        let id =
            cluster.send(ASKER, Call { request: cached::Request::new(instances(None, stale())).into(), ..permit("t") });
        let is_hit = |response| matches!(response, Response::Cached(answer) if answer.age.is_some());
        cluster.wait(id).map(|(_, reply)| reply.map(is_hit))
    };
    for (policy, expected) in [("write", false), ("write", true), ("read", false), ("read", true)] {
        let rules = format!(r#"service "" {{ policy = "{policy}" }} node "" {{ policy = "read" }}"#);
        let token = NewToken { id: "t".to_owned(), kind: "client".to_owned(), rules, ..NewToken::default() };
        cluster.must(0, acl::Request::Set(token))?;
        cluster.run(ttl);
        same!("cache/permissions", is_hit(&mut cluster)?, Ok(expected), "whether a read is a hit");
    }
    cluster.silent = Some(0);
    cluster.run(ttl);
    let unreachable = Error::DatacenterUnreachable("dc1".to_owned());
    let expected = if when_down == DownPolicy::Deny { Err(unreachable) } else { Ok(true) };
    same!("cache/permissions", is_hit(&mut cluster)?, expected, "whether a read is a hit with {when_down:?}");
    Ok(())
}
