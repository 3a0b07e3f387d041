//! Compares the rate limit on signature checks with a token bucket model. Also checks the size limits of a login.

use lictor_core::api::Error;
use lictor_core::api::acl::{AuthChange, Login};
use lictor_core::error::Busy;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use lictor_model::provider;
use serde_json::json;

use super::fixtures::{
    self, NANOSECOND, NO_KEY, SECOND, UNBOUND, Verdict, log_in, method, rule, sign, static_keys, timeless,
};
use crate::harness::cluster::Cluster;
use crate::harness::requests::with_token;
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "login/limits";

/// The time that the rate limiter needs to allow one more signature check. The limit is 256 checks per second.
const CHECK: Duration = Duration::from_nanos(1_000_000_000 / 256);

/// The duration of the penalty for a refused JWT. During the penalty, the affected auth method may use only half of
/// the rate limit's burst.
const PENALTY: Duration = Duration::from_secs(2);

fn check_rate(rng: &mut Rng, cluster: &mut Cluster, jwt: &str) -> CheckOutcome {
    // A login costs one check per key. The test stays fast: the first key matches, or the signature is too short.
    let (costs, pem) = ([64, rng.between(33, 63) as u32, rng.between(1, 32) as u32], provider::pem(0));
    for cost in costs {
        let mut config = static_keys();
        config["JWTValidationPubKeys"] = json!(vec![&pem; cost as usize]);
        cluster.must(0, AuthChange::SetMethod(method(&cost.to_string(), &config)))?;
    }
    // Only the first method grants anything.
    cluster.must(0, AuthChange::SetRule(rule(&costs[0].to_string(), "service", "web")))?;
    let forged = format!("{}.AAAA", jwt.rsplit_once('.').unwrap_or_default().0);
    // The credit is the number of available checks, multiplied by `CHECK`.
    let (mut credit, mut penalty_ends) = (CHECK * 512, [Instant::ZERO; 3]);
    for _ in 0..80 {
        let number = *rng.pick(&[0, 0, 1, 1, 2]);
        let (cost, penalty_end) = (CHECK * costs[number], penalty_ends[number]);
        let needed = |now: Instant| cost + if now < penalty_end { CHECK * 256 } else { Duration::ZERO };
        let (until_enough, until_pardon) = (needed(cluster.now).saturating_sub(credit), penalty_end.since(cluster.now));
        let wait = match rng.below(8) {
            0 => until_enough,
            1 => until_enough.saturating_sub(NANOSECOND),
            2..5 if until_pardon < SECOND / 2 => until_pardon.saturating_sub(NANOSECOND * rng.below(2) as u32),
            5 => rng.duration(Duration::ZERO, SECOND / 2),
            _ => Duration::ZERO,
        };
        cluster.skip(wait);
        credit = (credit + wait).min(CHECK * 512);
        let is_forged = rng.one_in(6);
        let reply = cluster.call(0, log_in(&costs[number].to_string(), if is_forged { &forged } else { jwt }))?;
        let what = format!("a login that needs {:?} of the credit {credit:?}", needed(cluster.now));
        if credit < needed(cluster.now) {
            same!(RULE, reply, Err(Error::Busy { what: Busy::Logins, limit: 256 }), "{what}");
            continue;
        }
        credit -= cost;
        let verdict = if is_forged {
            NO_KEY
        } else if number == 0 {
            Verdict::Accepted
        } else {
            UNBOUND
        };
        if verdict != Verdict::Accepted {
            penalty_ends[number] = cluster.now + PENALTY;
        }
        verdict.check(RULE, &what, &reply)?;
    }
    Ok(())
}

/// Checks the size limits of a login request. Each request names a nonexistent auth method. This ensures that a size
/// error comes from the validation that runs before the request is forwarded.
fn check_sizes(cluster: &mut Cluster, jwt: &str) -> CheckOutcome {
    let missing = Verdict::Denied("auth method \"missing\" not found");
    for (jwt_bytes, meta_bytes, verdict) in [
        (16_384, 4_096, missing),
        (16_385, 8, Verdict::Invalid("the JWT has 16385 bytes")),
        (1_000, 4_097, Verdict::Invalid("exceeds 4096 bytes")),
    ] {
        let mut login = Login::new("missing", format!("{jwt}{}\n", "=".repeat(jwt_bytes - jwt.len())));
        login.meta.insert("a".to_owned(), "x".repeat(meta_bytes - r#"{"a":""}"#.len()));
        let reply = cluster.call(0, with_token("", AuthChange::Login(login)))?;
        verdict.check(RULE, format_args!("a JWT of {jwt_bytes} bytes with {meta_bytes} bytes of Meta"), &reply)?;
    }
    Ok(())
}

pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    let (mut cluster, jwt) = (fixtures::single(rng)?, sign(0, "", &timeless()));
    check_rate(rng, &mut cluster, &jwt)?;
    check_sizes(&mut cluster, &jwt)
}
