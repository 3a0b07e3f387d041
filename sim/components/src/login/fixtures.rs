//! The configurations, requests and assertions that the tests of logins share.

use std::fmt::Display;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lictor_core::api::acl::{self, AuthChange, AuthMethod, BindingRule, Change, Login, Query, Records, Token};
use lictor_core::api::{Call, Error, Read, ReadOptions, Reply, Request, Response};
use lictor_core::config::{Config, DefaultPolicy};
use lictor_core::raft::Configuration;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use lictor_model::provider::{self, FAR_FUTURE};
use serde_json::{Value, json};

use crate::harness::CheckOutcome;
use crate::harness::cluster::Cluster;
use crate::harness::requests::with_token;

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const NANOSECOND: Duration = Duration::from_nanos(1);

/// The secret of the management token.
pub(super) const ROOT: &str = "root";

/// The wall-clock time at which the agents start.
const EPOCH: Duration = Duration::from_secs(1_700_000_000);

/// Returns the configuration of a datacenter's only server. The primary datacenter is `dc1`.
pub(super) fn server(agent: usize, datacenter: &str) -> Config {
    let mut config = crate::harness::config(agent);
    (config.datacenter, config.bootstrap) =
        (datacenter.to_owned(), Some(Configuration::new([(config.id, config.address)])));
    (config.acl.datacenter, config.acl.by_default) = (Some("dc1".to_owned()), DefaultPolicy::Deny);
    (config.acl.master_token, config.acl.agent_token) = (Some(ROOT.to_owned()), Some(ROOT.to_owned()));
    (config.local.time_of_day, config.gossip.send_coordinates) = (Some(EPOCH), false);
    config.limits.token_ttl_min = SECOND * 2;
    config
}

/// Starts the agents, and waits until the first agent has created the management token.
pub(super) fn start(rng: &mut Rng, configs: Vec<Config>) -> Result<Cluster, String> {
    let mut cluster = Cluster::new(rng, Instant::ZERO, configs);
    cluster.wait_until("the management token exists", |cluster| cluster.agents[0].store().token(ROOT).is_some())?;
    cluster.run(SECOND);
    Ok(cluster)
}

/// Starts a datacenter with one server.
pub(super) fn single(rng: &mut Rng) -> Result<Cluster, String> {
    start(rng, vec![server(0, "dc1")])
}

pub(super) fn as_root(request: impl Into<Request>) -> Call {
    with_token(ROOT, request)
}

pub(super) fn log_in(method: &str, jwt: &str) -> Call {
    with_token("", AuthChange::Login(Login::new(method, jwt)))
}

pub(super) fn change(change: Change) -> acl::Request {
    acl::Request::Change(Box::new(change))
}

pub(super) fn query(query: Query) -> acl::Request {
    acl::Request::Query { query, read: ReadOptions::default() }
}

/// Returns a `Config` object that trusts the provider's key number 0.
pub(super) fn static_keys() -> Value {
    json!({ "JWTSupportedAlgs": ["EdDSA"], "JWTValidationPubKeys": [provider::pem(0)] })
}

pub(super) fn method(name: &str, config: &Value) -> AuthMethod {
    let mut method = AuthMethod::default();
    (method.name, method.kind, method.config) = (name.to_owned(), "jwt".to_owned(), config.to_string());
    method
}

pub(super) fn rule(method: &str, kind: &str, name: &str) -> BindingRule {
    let mut rule = BindingRule::default();
    (rule.auth_method, rule.bind_type, rule.bind_name) = (method.to_owned(), kind.to_owned(), name.to_owned());
    rule
}

/// Returns claims that are valid at any time.
pub(super) fn timeless() -> Value {
    json!({ "nbf": 1, "exp": FAR_FUTURE })
}

/// Returns a JWT that is signed with one of the provider's keys. `id` is the `kid` in the header.
pub(super) fn sign(key: u64, id: &str, claims: &Value) -> String {
    let signed = format!("{}.{}", provider::encode(&json!({ "alg": "EdDSA", "kid": id })), provider::encode(claims));
    let signature = URL_SAFE_NO_PAD.encode(provider::key(key).sign(signed.as_bytes()));
    format!("{signed}.{signature}")
}

pub(super) fn records(reply: Reply) -> Result<Read<Records>, String> {
    match reply {
        Ok(Response::AclRecords(read)) => Ok(read),
        other => Err(violation!("login/response-type", "expected ACL records, but got {other:?}")),
    }
}

pub(super) fn tokens(reply: Reply) -> Result<Vec<Token>, String> {
    match records(reply)?.value {
        Records::Tokens(tokens) => Ok(tokens),
        other => Err(violation!("login/response-type", "expected tokens, but got {other:?}")),
    }
}

pub(super) fn token(reply: Reply) -> Result<Token, String> {
    tokens(reply)?.pop().ok_or_else(|| violation!("login/response-type", "expected a token, but got none"))
}

/// The expected kind of reply. Each error variant holds a substring of the expected error message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict<'a> {
    Accepted,
    Invalid(&'a str),
    Denied(&'a str),
}

/// The expected result of a login if the JWT is valid but no binding rule grants it any permissions.
pub(super) const UNBOUND: Verdict<'static> = Verdict::Denied("no binding rule");

/// The verdict on a JWT with a wrong signature.
pub(super) const NO_KEY: Verdict<'static> = Verdict::Invalid("no key of the auth method verifies");

impl Verdict<'_> {
    pub(super) fn check(self, rule: &str, what: impl Display, reply: &Reply) -> CheckOutcome {
        let is_met = match (self, reply) {
            (Self::Accepted, Ok(_)) => true,
            (Self::Invalid(part), Err(Error::Invalid(why))) | (Self::Denied(part), Err(Error::LoginDenied(why))) => {
                why.contains(part)
            }
            _ => false,
        };
        require!(is_met, rule, "{what}: expected {self:?}, but got {reply:?}");
        Ok(())
    }
}
