//! Tests the leader's cache of JWT signing keys against a mock identity provider. Checks when the leader fetches the
//! keys, and how long each request waits for them.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lictor_core::api::acl::AuthChange;
use lictor_core::api::{Call, Error};
use lictor_core::id::CallId;
use lictor_core::io::Input;
use lictor_core::io::Notice;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use lictor_model::provider;
use ring::signature::KeyPair as _;
use serde_json::{Value, json};

use super::fixtures::{self, NANOSECOND, NO_KEY, UNBOUND, Verdict, as_root, log_in, method, sign, timeless};
use super::formats;
use crate::harness::cluster::Cluster;
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "login/key-cache";

const TIMEOUT: Duration = Duration::from_secs(4);
const LATE_TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_secs(1);
const RENEW_AFTER: Duration = Duration::from_secs(300);
const MAX_AGE: Duration = Duration::from_secs(3600);

/// The URL of the key set in the discovery document.
const KEYS_URL: &str = "https://keys.test/set";

/// A server with one auth method, `m`, whose keys come from a URL.
struct Story {
    cluster: Cluster,
    rng: Rng,
    is_discovery: bool,
    /// The configured URL. It contains credentials, which must not be logged.
    url: String,
    ca_pem: String,
    /// The IDs of all fetches so far.
    ids: Vec<u64>,
    /// The start of the last attempt to fetch the keys.
    started: Instant,
}

fn key_set(key: u64, id: &str) -> String {
    let public = URL_SAFE_NO_PAD.encode(provider::key(key).public_key());
    json!({ "keys": [{ "kid": id, "kty": "OKP", "crv": "Ed25519", "x": public }] }).to_string()
}

impl Story {
    fn new(rng: &mut Rng, is_discovery: bool) -> Result<Self, String> {
        let suffix = *rng.pick(if is_discovery { &["", "/"] } else { &["?key=secret", "#secret"] });
        Ok(Self {
            cluster: fixtures::single(rng)?,
            rng: Rng::seeded(rng.u64()),
            is_discovery,
            url: format!("https://user:secret@idp.test/a{suffix}"),
            ca_pem: if rng.one_in(2) { formats::authority(rng) } else { String::new() },
            ids: Vec::new(),
            started: Instant::ZERO,
        })
    }

    /// Returns the names of the settings for the URL and for the CA certificate.
    const fn settings(&self) -> (&'static str, &'static str) {
        if self.is_discovery { ("OIDCDiscoveryURL", "OIDCDiscoveryCACert") } else { ("JWKSURL", "JWKSCACert") }
    }

    fn set_method(&mut self) -> Result<CallId, String> {
        let (url, ca) = self.settings();
        let config = json!({ "JWTSupportedAlgs": ["EdDSA"], url: self.url, ca: self.ca_pem });
        Ok(self.cluster.send(0, as_root(AuthChange::SetMethod(method("m", &config)))))
    }

    fn login(&self, key: u64, id: &str, extra: Option<(&str, &str)>) -> Call {
        let mut claims = timeless();
        claims["iss"] = self.url.as_str().into();
        if let Some((name, value)) = extra {
            claims[name] = Value::from(value);
        }
        log_in("m", &sign(key, id, &claims))
    }

    fn log_in(&mut self, key: u64, id: &str) -> Result<CallId, String> {
        let call = self.login(key, id, None);
        Ok(self.cluster.send(0, call))
    }

    /// Checks that a call has received the expected reply, and that the agent has not started a new key fetch.
    fn answered(&mut self, id: CallId, what: &str, verdict: Verdict<'_>) -> CheckOutcome {
        let reply = self.cluster.reply(id, what)?;
        verdict.check(RULE, what, &reply)?;
        same!(RULE, self.cluster.fetches, Vec::new(), "the fetches after {what}");
        Ok(())
    }

    /// Checks that the server has produced no reply, fetch or warning since the last check.
    fn quiet(&self, what: &str) -> CheckOutcome {
        let Cluster { replies, fetches, notices, .. } = &self.cluster;
        let warnings: Vec<_> = notices.iter().filter(|(.., it)| matches!(it, Notice::KeyFetchFailed { .. })).collect();
        let is_quiet = replies.is_empty() && fetches.is_empty() && warnings.is_empty();
        require!(is_quiet, RULE, "{what}: expected no output, but got {replies:?}, {fetches:?}, {warnings:?}");
        Ok(())
    }

    /// Checks that the agent has started exactly one new fetch, for `url`, and has produced no other output.
    fn fetched(&mut self, what: &str, url: &str) -> CheckOutcome {
        let fetches = std::mem::take(&mut self.cluster.fetches);
        let found: Vec<_> =
            fetches.iter().map(|it| (&*it.url, &it.ca_pem, it.limit, it.timeout, self.ids.contains(&it.id))).collect();
        let expected = vec![(url, &self.ca_pem, 1 << 20, LATE_TIMEOUT, false)];
        same!(RULE, found, expected, "the fetches for {what}");
        self.ids.push(fetches[0].id);
        self.quiet(what)
    }

    /// Checks that an attempt to fetch the keys has just started.
    fn began(&mut self, what: &str) -> CheckOutcome {
        self.started = self.cluster.now;
        let document = format!("{}/.well-known/openid-configuration", self.url.trim_end_matches('/'));
        let url = if self.is_discovery { document } else { self.url.clone() };
        self.fetched(what, &url)
    }

    /// Advances the clock to one nanosecond before `self.started + delay`, where `started` is the start of the last
    /// fetch attempt. Checks that the server produces no reply, fetch or warning in that time.
    fn approach(&mut self, delay: Duration) -> CheckOutcome {
        let wait = (self.started + delay).since(self.cluster.now).saturating_sub(NANOSECOND);
        if wait > TIMEOUT {
            self.cluster.skip(wait);
        } else {
            self.cluster.run(wait);
        }
        self.quiet("before a deadline")
    }

    /// Advances the clock to a deadline, which is `delay` after the start of the last fetch attempt. Checks that the
    /// server produces no reply, fetch or warning before the deadline.
    fn reach(&mut self, delay: Duration) -> CheckOutcome {
        self.approach(delay)?;
        self.cluster.run(NANOSECOND);
        Ok(())
    }

    /// Answers the newest fetch after a short delay.
    fn respond(&mut self, result: Result<String, &str>) -> CheckOutcome {
        self.cluster.run(self.rng.duration(NANOSECOND, PAUSE / 4));
        self.quiet("during a fetch")?;
        let (id, result) = (self.ids[self.ids.len() - 1], result.map(Into::into).map_err(str::to_owned));
        self.cluster.feed(0, Input::Fetched { id, result });
        Ok(())
    }

    fn discover(&mut self) -> CheckOutcome {
        if !self.is_discovery {
            return Ok(());
        }
        self.respond(Ok(json!({ "issuer": self.url, "jwks_uri": KEYS_URL }).to_string()))?;
        self.fetched("a discovery document", KEYS_URL)
    }

    /// Answers the server's pending key fetch with a JWKS document that contains a single key.
    fn serve(&mut self, key: u64, id: &str) -> CheckOutcome {
        self.discover()?;
        self.respond(Ok(key_set(key, id)))
    }

    /// Makes the current key fetch fail, and returns a suffix of the expected error message. Checks that the server
    /// logs the failure only if it is the first in a series (`is_first`).
    fn fail(&mut self, may_hang: bool, is_first: bool) -> Result<String, String> {
        if self.rng.one_in(2) {
            self.discover()?;
        }
        let reason = match self.rng.below(if may_hang { 5 } else { 3 }) {
            0 => {
                let reason = *self.rng.pick(&["tls: handshake failed. Retry", "no certificate. Retry"]);
                self.respond(Err(reason))?;
                reason.to_owned()
            }
            1 => {
                self.respond(Err("tls: unknown certificate. Check ca_file"))?;
                let remedy = "If the issuer uses a private CA or a self-signed certificate, add that certificate to";
                format!("tls: unknown certificate. {remedy} {}", self.settings().1)
            }
            2 => {
                self.respond(Ok("<html>".to_owned()))?;
                "is invalid: it is not JSON (line 1, column 1)".to_owned()
            }
            _ => {
                self.reach(TIMEOUT)?;
                "no response within 4 s".to_owned()
            }
        };
        let warnings = take_warnings(&mut self.cluster);
        let is_right = |(url, logged): &(String, String)| {
            url.trim_end_matches('/') == "https://idp.test/a" && logged.ends_with(&reason)
        };
        let is_met = warnings.len() == usize::from(is_first) && warnings.iter().all(is_right);
        require!(is_met, RULE, "the failure {reason:?} (first in a series: {is_first}) was logged as {warnings:?}");
        Ok(reason)
    }

    /// Tries three times to create the auth method. The first two attempts must be rejected, because fetching the
    /// method's keys fails. The third must succeed.
    fn create(&mut self) -> CheckOutcome {
        for number in 0..3 {
            let id = self.set_method()?;
            if number > 0 && self.cluster.now < self.started + PAUSE {
                self.reach(PAUSE)?;
            }
            self.began("a new method")?;
            if let [.., earlier, _] = self.ids[..] {
                self.cluster.feed(0, Input::Fetched { id: earlier, result: Ok(key_set(9, "a").into()) });
                self.quiet("a late response")?;
            }
            if number == 2 {
                self.serve(0, "a")?;
                return self.answered(id, "a method whose keys have arrived", Verdict::Accepted);
            }
            let reason = self.fail(true, number == 0)?;
            self.answered(id, "a method whose keys are unavailable", Verdict::Invalid(&reason))?;
        }
        Ok(())
    }

    /// Checks logins with an unexpected `iss` or `aud` claim. The result depends on whether the auth method uses OIDC
    /// discovery.
    fn check_claims(&mut self) -> CheckOutcome {
        let (issuer, audience) = (Verdict::Invalid("has the issuer"), Verdict::Invalid("has no BoundAudiences"));
        let verdicts = if self.is_discovery { [issuer, UNBOUND] } else { [UNBOUND, audience] };
        for (claim, verdict) in ["iss", "aud"].into_iter().zip(verdicts) {
            let call = self.login(0, "a", Some((claim, "other")));
            let id = self.cluster.send(0, call);
            self.answered(id, "a login with another issuer or audience", verdict)?;
        }
        let call = self.login(0, "a", Some(("iss", self.url.trim_start_matches("https://"))));
        let id = self.cluster.send(0, call);
        self.answered(id, "an issuer without its scheme", UNBOUND)
    }

    /// Checks logins while the identity provider rotates its signing key. When this method returns, the provider is
    /// serving test key 2 under the key ID `b`.
    fn rotate(&mut self) -> CheckOutcome {
        self.approach(PAUSE)?;
        let id = self.log_in(9, "a")?;
        self.answered(id, "a wrong signature just after a fetch", NO_KEY)?;
        let first = self.log_in(1, "b")?;
        self.quiet("a new key ID just after a fetch")?;
        self.cluster.run(NANOSECOND);
        self.began("a new key ID")?;
        let (second, cached) = (self.log_in(1, "b")?, self.log_in(0, "a")?);
        self.answered(cached, "a cached key during a fetch", UNBOUND)?;
        let forged = self.log_in(9, "a")?;
        self.serve(1, "b")?;
        self.answered(first, "a rotated key", UNBOUND)?;
        self.answered(second, "a login that joined a fetch", UNBOUND)?;
        self.answered(forged, "a wrong signature during a fetch", NO_KEY)?;
        self.reach(PAUSE)?;
        let id = self.log_in(2, "b")?;
        self.began("a replaced key with the same ID")?;
        self.serve(2, "b")?;
        self.answered(id, "a replaced key with the same ID", UNBOUND)
    }

    /// Checks logins after the cached keys are due for renewal. In the first round, the issuer has withdrawn a key.
    /// In the second round, the issuer is down.
    fn age(&mut self) -> CheckOutcome {
        self.approach(RENEW_AFTER)?;
        let id = self.log_in(2, "b")?;
        self.answered(id, "a key that is almost too old", UNBOUND)?;
        self.cluster.run(NANOSECOND);
        let id = self.log_in(2, "b")?;
        self.began("old keys")?;
        self.serve(3, "c")?;
        self.answered(id, "a withdrawn key", NO_KEY)?;

        self.reach(RENEW_AFTER)?;
        let id = self.log_in(3, "c")?;
        self.began("old keys")?;
        self.fail(true, true)?;
        self.answered(id, "an old key after a failed fetch", UNBOUND)?;
        self.cluster.run(PAUSE);
        let id = self.log_in(3, "c")?;
        let reply = self.cluster.reply(id, "an old key during an outage")?;
        UNBOUND.check(RULE, "an old key during an outage", &reply)?;
        self.began("old keys during an outage")?;
        self.cluster.run(NANOSECOND);
        let id = self.log_in(4, "d")?;
        self.fail(true, false)?;
        let problem = format!("error fetching keys from {}", self.settings().0);
        self.answered(id, "a new key during an outage", Verdict::Invalid(&problem))
    }

    /// Checks that a cached key stops working after a long outage, and when the issuer serves no usable key.
    fn revoke(&mut self) -> CheckOutcome {
        self.reach(MAX_AGE)?;
        let id = self.log_in(3, "c")?;
        self.began("expired keys")?;
        let reason = self.fail(true, false)?;
        self.answered(id, "an expired key during an outage", Verdict::Invalid(&reason))?;
        self.cluster.run(PAUSE);
        let id = self.log_in(3, "c")?;
        self.began("the end of an outage")?;
        self.serve(3, "c")?;
        self.answered(id, "a key after an outage", UNBOUND)?;

        self.reach(RENEW_AFTER)?;
        let id = self.log_in(3, "c")?;
        self.began("old keys")?;
        self.discover()?;
        let keys = *self.rng.pick(&["[]", "null", r#"[{"kty": "oct"}]"#]);
        self.respond(Ok(format!(r#"{{"keys": {keys}}}"#)))?;
        same!(RULE, take_warnings(&mut self.cluster).len(), 1, "the warnings about an empty key set");
        self.answered(id, "the last key after its withdrawal", Verdict::Invalid("no usable key"))
    }

    /// Checks the limit on the number of logins that wait for a key fetch. Auth method writes are exempt from the
    /// limit, and finished logins no longer count towards it.
    fn crowd(&mut self) -> CheckOutcome {
        self.cluster.run(PAUSE);
        let call = self.login(4, "d", None);
        let last = self.cluster.send_batch(0, vec![call; 513]);
        let reply = self.cluster.reply(last, "a login beyond the limit on waiting logins")?;
        require!(matches!(reply, Err(Error::Busy { .. })), RULE, "the 513th waiting login got {reply:?}");
        self.set_method()?;
        self.began("many logins")?;
        self.fail(false, false)?;
        let replies = std::mem::take(&mut self.cluster.replies);
        let failed = replies.values().filter(|(_, reply)| matches!(reply, Err(Error::Invalid(_)))).count();
        same!(RULE, failed, 513, "the requests that a failed fetch ends");
        let id = self.log_in(4, "d")?;
        self.reach(PAUSE)?;
        self.began("a login after the crowd")?;
        self.serve(4, "d")?;
        self.answered(id, "a login after the crowd", UNBOUND)
    }

    /// Checks eviction from the key cache. The test fills the cache with 255 failing URLs, and then adds one more. The
    /// oldest failing URL must be evicted, so its next failure is logged again. The working URL must stay cached.
    fn displace(&mut self) -> CheckOutcome {
        let again = [(0, 0), (255, 1), (2, 0), (1, 1)];
        for (number, warnings) in (0..255).map(|number| (number, 1)).chain(again) {
            self.cluster.run(PAUSE / 200);
            let config = json!({ "JWKSURL": format!("http://idp.test/{}", 999 - number) });
            let call = self.cluster.send(0, as_root(AuthChange::SetMethod(method("other", &config))));
            for fetch in std::mem::take(&mut self.cluster.fetches) {
                self.cluster.feed(0, Input::Fetched { id: fetch.id, result: Err("refused".to_owned()) });
            }
            self.answered(call, "an unreachable URL", Verdict::Invalid("error checking JWKSURL: refused"))?;
            let found = take_warnings(&mut self.cluster).len();
            same!(RULE, found, warnings, "the warnings about URL number {number}");
        }
        let id = self.log_in(4, "d")?;
        self.answered(id, "a cached key in a full cache", UNBOUND)
    }
}

pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    for is_discovery in [false, true] {
        let mut story = Story::new(rng, is_discovery)?;
        story.create()?;
        story.check_claims()?;
        story.rotate()?;
        story.age()?;
        story.revoke()?;
        if rng.one_in(6) {
            story.crowd()?;
            story.displace()?;
        }
    }
    Ok(())
}

/// Drains the notices, and returns the URL and the reason of each failed fetch.
fn take_warnings(cluster: &mut Cluster) -> Vec<(String, String)> {
    let warning =
        |(_, _, notice)| if let Notice::KeyFetchFailed { url, reason } = notice { Some((url, reason)) } else { None };
    cluster.notices.drain(..).filter_map(warning).collect()
}
