//! Checks which writes the leader answers without a log entry.

use lictor_core::api::acl::{self, Change, TokenSpec};
use lictor_core::api::{Call, ReadOptions, Request, Response, kv, operator, prepared, session};
use lictor_core::id::Index;
use lictor_core::io::Input;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use uuid::Uuid;

use crate::harness::cluster::{Cluster, Shape, TICK, millis};
use crate::harness::requests::bytes;
use crate::harness::{CheckOutcome, RngExt as _};

/// Sends a write to the leader. `error` is a part of the expected error, or empty if the write must succeed.
fn check(cluster: &mut Cluster, token: &str, request: &Request, error: &str, is_logged: bool) -> CheckOutcome {
    let before = cluster.agents[0].store().index();
    let reply = cluster.call(0, Call { token: Some(token.to_owned()), ..Call::new(request.clone()) })?;
    let text = reply.err().map_or_default(|error| error.to_string());
    let is_expected = text.contains(error) && text.is_empty() == error.is_empty();
    require!(is_expected, "writes/error", "{request:?} has the error {text:?}, expected {error:?}");
    same!("writes/logged", cluster.agents[0].store().index() > before, is_logged, "whether {token} logs {request:?}");
    Ok(())
}

fn create(token: TokenSpec) -> Request {
    acl::Request::Change(Box::new(Change::CreateToken(token))).into()
}

/// Sends writes that are invalid, have no effect, or are exactly at a limit.
pub(super) fn before_the_log(rng: &mut Rng) -> CheckOutcome {
    let (min, max) = (millis(rng.between(1_000, 9_000)), millis(rng.between(10_000, 90_000)));
    let cluster = &mut Cluster::start(rng, Shape::of(1, 1), |config| {
        (config.acl.datacenter, config.acl.master_token) = (Some("dc1".to_owned()), Some("root".to_owned()));
        (config.limits.token_ttl_min, config.limits.token_ttl_max) = (min, max);
    })?;
    let (id, read, spec) = (rng.uuid().to_string(), ReadOptions::default, TokenSpec::default);
    // A token without management rights must not be able to fill the log with writes to missing objects.
    for token in ["root", acl::ANONYMOUS] {
        check(cluster, token, &session::Request::Destroy { id: id.clone() }.into(), "", token == "root")?;
        check(cluster, token, &prepared::Request::Delete { id: id.clone() }.into(), "non-existent", token == "root")?;
    }
    let mode = kv::PutMode::Acquire(Uuid::nil().to_string());
    for (request, error) in [
        (kv::Request::Put { key: bytes("k"), value: bytes(""), flags: 0, mode }.into(), "session"),
        (prepared::Request::Update { id, query: Box::default() }.into(), "non-existent"),
        (create(TokenSpec { auth_method: "jwt".to_owned(), ..spec() }), "AuthMethod"),
        (create(TokenSpec { ttl: Some(min), ..spec() }), "wall-clock"),
        (create(TokenSpec { accessor: Uuid::from_u128(0xff), ..spec() }), "reserved"),
        (create(TokenSpec { accessor: Uuid::from_u128(0x100), ..spec() }), ""),
    ] {
        check(cluster, "root", &request, error, error.is_empty())?;
    }
    let time = Duration::from_secs(1_500_000_000);
    cluster.feed(0, Input::TimeOfDay(time));
    for (ttl, error) in [(min - TICK, "less than"), (min, ""), (max, ""), (max + TICK, "more than")] {
        let (ttl, expires) = if rng.one_in(2) { (Some(ttl), None) } else { (None, Some(time + ttl)) };
        check(cluster, "root", &create(TokenSpec { ttl, expires, ..spec() }), error, error.is_empty())?;
    }
    let settings = operator::Autopilot::default();
    let autopilot = Request::from(operator::Request::SetAutopilotConfiguration { settings, cas: Some(Index(0)) });
    check(cluster, "root", &autopilot, "", false)?;
    same!("writes/error", cluster.must(0, autopilot)?, Response::Done(false), "a check-and-set with the index 0");

    // A client agent rejects a malformed ID without asking a server.
    cluster.silent = Some(0);
    let id = || "malformed".to_owned();
    for request in [
        Request::from(session::Request::Renew { id: id() }),
        session::Request::Info { id: id(), read: read() }.into(),
        prepared::Request::Get { id: id(), read: read() }.into(),
        prepared::Request::Delete { id: id() }.into(),
    ] {
        same!("writes/error", cluster.ask(1, request.clone())?.is_err(), true, "whether {request:?} fails");
    }
    Ok(())
}
