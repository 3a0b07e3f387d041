//! Tests the validation of JWT claims: validity periods (accurate to one second), issuers, audiences and claim
//! mappings.

use std::collections::BTreeMap;

use lictor_core::api::acl::AuthChange;
use lictor_core::io::Input;
use lictor_core::jwt::{Algorithm, Error, Jwt, KeySet};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use lictor_model::provider;
use serde_json::{Value, json};

use super::fixtures::{self, NANOSECOND, SECOND, UNBOUND, Verdict, as_root, log_in, method, sign, static_keys};
use crate::harness::cluster::Cluster;
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "login/claims";

/// Writes a random leeway setting to `config`, and returns the effective leeway in seconds.
fn draw_leeway(rng: &mut Rng, config: &mut Value, key: &str, default: i64) -> i64 {
    let seconds = rng.between(1, 400) as i64;
    let (written, meaning) = match rng.below(6) {
        0 => (Value::Null, default),
        1 => (json!(0), default),
        2 => (json!("-5s"), 0),
        3 => (json!(seconds * 1_000_000_000), seconds),
        _ => (json!(format!("{seconds}s")), seconds),
    };
    config[if rng.one_in(4) { key.to_lowercase() } else { key.to_owned() }] = written;
    meaning
}

/// Sets the `iat`, `nbf` and `exp` claims so that `now` is inside the JWT's validity period or just outside it. Returns
/// the expected error, if any.
fn draw_times(rng: &mut Rng, claims: &mut Value, now: i64, [lifetime, lead, skew]: [i64; 3]) -> Option<Error> {
    let [issued, not_before, expires] =
        [0, *rng.pick(&[-20, 20]), rng.between(30, 900) as i64].map(|time| (!rng.one_in(2)).then_some(time));
    let (start, end) = match (not_before.or(issued), expires) {
        (None, None) => return Some(Error::NoTimes),
        (None, Some(end)) => (end - lead, end),
        (Some(start), Some(end)) => (start, end),
        (Some(start), None) => (start, start.max(issued.unwrap_or(start)) + lifetime),
    };
    let (first, last) = (start - skew, end + skew);
    let time = *rng.pick(&[first - 1, first, first, start, end, last, last, last + 1]);
    for (name, claim) in [("iat", issued), ("nbf", not_before), ("exp", expires)] {
        if let Some(seconds) = claim.map(|claim| claim - time + now) {
            claims[name] = if rng.one_in(4) { json!(seconds as f64 + 0.75) } else { json!(seconds) };
        }
    }
    if rng.one_in(16) {
        let claim = *rng.pick(&["iat", "nbf", "exp"]);
        claims[claim] = "soon".into();
        Some(Error::InvalidClaim { claim: claim.to_owned(), expected: "a number" })
    } else if time > last {
        Some(Error::Expired(time.abs_diff(end)))
    } else if time >= first {
        None
    } else if not_before.or(issued).is_some() {
        Some(Error::NotYetValid(time.abs_diff(start)))
    } else {
        Some(Error::NoStart(time.abs_diff(start)))
    }
}

/// Sets a random `aud` claim, and returns the expected error, if any. If `is_bound` is true, the auth method accepts
/// the audiences `a` and `b`.
fn draw_audience(rng: &mut Rng, claims: &mut Value, is_bound: bool) -> Option<Error> {
    let options = [json!(null), json!([]), json!("b"), json!(["c", "a"]), json!("c"), json!(["a", 1])];
    let choice = rng.below(options.len() as u64) as usize;
    claims["aud"] = options[choice].clone();
    match (choice, is_bound) {
        (5, _) => Some(Error::InvalidClaim { claim: "aud".to_owned(), expected: "a string or a list of strings" }),
        (0 | 1, false) | (2 | 3, true) => None,
        (_, false) => Some(Error::UnboundAudience),
        (_, true) => Some(Error::WrongAudience),
    }
}

fn check_requirements(rng: &mut Rng, cluster: &mut Cluster) -> CheckOutcome {
    let mut config = static_keys();
    let leeways = [("ExpirationLeeway", 150), ("NotBeforeLeeway", 150), ("ClockSkewLeeway", 60)]
        .map(|(key, default)| draw_leeway(rng, &mut config, key, default));
    let (has_issuer, has_audiences) = (rng.one_in(2), rng.one_in(2));
    config["BoundIssuer"] = has_issuer.then_some("idp").into();
    config["BoundAudiences"] = has_audiences.then(|| vec!["a", "b"]).into();
    cluster.must(0, AuthChange::SetMethod(method("m", &config)))?;
    // The agent ignores a step of the wall clock that is shorter than one second.
    let time_of_day = |cluster: &Cluster| cluster.agents[0].time_of_day(cluster.now).unwrap_or_default();
    let step = *rng.pick(&[SECOND - NANOSECOND, SECOND, SECOND * 500]);
    let before = time_of_day(cluster);
    let after = if rng.one_in(2) { before + step } else { before - step };
    cluster.feed(0, Input::TimeOfDay(after));
    same!(RULE, time_of_day(cluster), if step < SECOND { before } else { after }, "the time after a step of {step:?}");
    for _ in 0..4 {
        cluster.skip(rng.duration(Duration::ZERO, SECOND));
        let (now, issuer) = (time_of_day(cluster).as_secs(), *rng.pick(&[None, Some("IDP"), Some("idp"), Some("idp")]));
        let mut claims = json!({ "iss": issuer });
        let wrong_issuer = Error::WrongIssuer(issuer.unwrap_or_default().to_owned());
        let errors = [
            draw_times(rng, &mut claims, now as i64, leeways),
            (has_issuer && issuer != Some("idp")).then_some(wrong_issuer),
            draw_audience(rng, &mut claims, has_audiences),
        ];
        let message = errors.iter().flatten().next().map(Error::to_string);
        let reply = cluster.call(0, log_in("m", &sign(0, "", &claims)))?;
        let verdict = message.as_deref().map_or(UNBOUND, Verdict::Invalid);
        verdict.check(RULE, format_args!("the claims {claims} at {now} with {config}"), &reply)?;
    }
    Ok(())
}

/// Checks claim mappings for every JSON type. Each claim is mapped once to a single value and once to a list.
fn check_mappings(rng: &mut Rng) -> CheckOutcome {
    let number = rng.u64();
    let text = number.to_string();
    // Each claim has its result as a value and as a list. `None` means that the mapping fails.
    let cases: [(Value, _, Option<&[&str]>); 10] = [
        (json!("Web"), Some("Web"), Some(&["Web"])),
        (json!(""), Some(""), Some(&[])),
        (json!(false), Some("false"), Some(&["false"])),
        (json!(-2.75), Some("-2"), Some(&["-2"])),
        (json!(1e20), None, None),
        (json!([-1e16]), None, None),
        (json!(number), Some(&text), Some(&[&text])),
        (json!(["b", "", 7, true]), None, Some(&["b", "7", "true"])),
        (json!(["a", ["b"]]), None, None),
        (json!({ "a": "b" }), None, None),
    ];
    let all: BTreeMap<String, &Value> = cases.iter().enumerate().map(|(n, case)| (n.to_string(), &case.0)).collect();
    let mut payload = json!(all);
    payload["a/b"] = json!(all);
    let verified = KeySet::from_pem(&[provider::pem(0)])
        .and_then(|keys| Jwt::parse(&sign(0, "", &payload))?.verify(&keys, &[Algorithm::EdDsa]));
    let claims = verified.map_err(|why| violation!(RULE, "a valid JWT was rejected: {why}"))?;
    for (n, (claim, value, list)) in cases.iter().enumerate() {
        let path = format!("{}{n}", rng.pick(&["", "/", "/a~1b/"]));
        let mappings = [(path.as_str(), "x"), ("missing", "y"), ("/a/b", "z")];
        let mappings = BTreeMap::from(mappings.map(|(claim, name)| (claim.to_owned(), name.to_owned())));
        let map = |values, lists| match claims.map(values, lists) {
            Ok(identity) => json!([identity.values, identity.lists]),
            Err(Error::InvalidClaim { claim, .. }) => json!(claim),
            Err(other) => json!(other.to_string()),
        };
        let none = BTreeMap::new();
        let expected = value.map_or_else(|| json!(path), |value| json!([{ "x": value }, {}]));
        same!(RULE, map(&mappings, &none), expected, "{claim} as a value");
        let expected = list.map_or_else(|| json!(path), |list| json!([{}, { "x": list }]));
        same!(RULE, map(&none, &mappings), expected, "{claim} as a list");
    }
    Ok(())
}

/// Checks that a leeway without a unit is refused in a write, but stays valid in a stored method.
fn check_missing_unit(cluster: &mut Cluster) -> CheckOutcome {
    let mut config = static_keys();
    config["ClockSkewLeeway"] = json!(300);
    let method = method("m", &config);
    same!(RULE, method.check(), Ok(()), "a stored leeway without a unit");
    let reply = cluster.call(0, as_root(AuthChange::SetMethod(method)))?;
    Verdict::Invalid("ClockSkewLeeway is 300 nanoseconds").check(RULE, "a new leeway without a unit", &reply)
}

pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = fixtures::single(rng)?;
    (0..10).try_for_each(|_| check_requirements(rng, &mut cluster))?;
    check_missing_unit(&mut cluster)?;
    check_mappings(rng)
}
