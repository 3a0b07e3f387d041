//! The requests of the administrator and the login clients.

use lictor_core::api::acl::{self, AuthChange, AuthMethod, BindingRule, Login, Records};
use lictor_core::api::{Call, Error, Read, ReadOptions, Request, Response, agent, catalog};
use lictor_core::time::Duration;

use super::provider::{self, FAR_FUTURE, Provider};
use crate::check::login::{Attempt, Attempts, OPERATORS, shows_anything};
use crate::world::kernel::remote::datacenter_name;
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::counts;

/// The timeout of a call. It is longer than the timeout for fetching the keys (JWKS) of an auth method.
pub(super) const TIMEOUT: Duration = Duration::from_secs(8);

counts! {
    /// Counts of the login workload's results.
    Results {
        /// Logins that returned a token.
        logins: "logins",
        /// Successful logins that used keys from the JWKS endpoint.
        with_fetched_keys: "with fetched keys",
        /// Successful logins in a secondary datacenter.
        in_secondary: "in a secondary datacenter",
        /// Logins that failed because of a problem with the JWT or its verification keys.
        rejected: "JWTs rejected",
        /// Logins that failed because the auth method or a matching binding rule was missing.
        denied: "denied",
        /// Acknowledged logouts.
        logouts: "logouts",
        /// Acknowledged deletions of auth methods.
        deleted_methods: "methods deleted",
        /// Probe requests whose token was accepted.
        accepted: "tokens accepted",
        /// Probe requests whose token was rejected.
        refused: "tokens refused",
    }
}

/// A request that tests whether a token is accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    /// A request in which the token reads its own record. The leader answers this request.
    Own,
    /// A request that lists the members. The agent authorizes this request from its token cache.
    Members,
    /// A request that lists the services of another datacenter.
    Remote,
}

impl Probe {
    pub(super) fn ask(self, world: &World, secret: &str) -> Ask {
        let read = ReadOptions::default();
        let ask = match self {
            Self::Own => Ask::new(acl::Request::Query { query: acl::Query::Own(String::new()), read }),
            Self::Members => Ask::new(agent::Request::Members { wan: false }),
            Self::Remote => {
                let call = Call::new(catalog::Request::Services { node_meta: catalog::Meta::new(), read });
                Ask::of(Call { datacenter: Some(datacenter_name(usize::from(world.is_primary()))), ..call })
            }
        };
        ask.with_token(Some(secret.to_owned()))
    }
}

/// Returns whether an auth method gets its keys from the JWKS endpoint. The name decides, so that a JWT is equally
/// valid for every version of the method.
fn fetches_keys(method: &str) -> bool {
    !method.starts_with("static")
}

pub(super) fn set_method(name: &str, ttl: Duration, is_global: bool) -> Ask {
    let mut method = AuthMethod::default();
    method.name = name.to_owned();
    method.kind = "jwt".to_owned();
    method.max_token_ttl = ttl;
    method.config = provider::config(fetches_keys(name));
    method.token_locality = String::from(if is_global { "global" } else { "" });
    Ask::new(AuthChange::SetMethod(method))
}

/// Writes a binding rule, or creates one if `id` is nil. The rule grants either the identity [`OPERATORS`] to that
/// group's members, or the service identity that the JWT names.
pub(super) fn set_rule(id: uuid::Uuid, method: &str, is_for_operators: bool) -> Ask {
    let mut rule = BindingRule::default();
    rule.id = id;
    rule.auth_method = method.to_owned();
    rule.bind_type = "service".to_owned();
    rule.selector =
        if is_for_operators { format!("{OPERATORS:?} in list.groups") } else { "\"service\" in value".into() };
    rule.bind_name = String::from(if is_for_operators { OPERATORS } else { "${value.service}" });
    Ask::new(AuthChange::SetRule(rule))
}

pub(super) fn valid_attempt(world: &World, method: &str) -> Attempt {
    Attempt {
        method: method.to_owned(),
        invoked: world.now(),
        floor: world.record.reads.highest(),
        flaw: None,
        expires: Duration::from_secs(FAR_FUTURE),
        service: Some("drill"),
        is_operator: false,
    }
}

pub(super) fn logout(secret: &str) -> Ask {
    Ask::new(AuthChange::Logout(String::new())).with_token(Some(secret.to_owned()))
}

/// The state that the login clients of one datacenter share.
#[derive(Debug, Default)]
pub(super) struct Users {
    pub(super) provider: Provider,
    /// The secrets that logins have returned, oldest first.
    pub(super) secrets: Vec<String>,
    pub(super) counts: Results,
}

impl Users {
    pub(super) fn login(&self, world: &World, attempt: Attempt) -> Ask {
        let mut login = Login::new(&attempt.method, self.provider.jwt(&attempt, fetches_keys(&attempt.method)));
        login.meta.insert("request".to_owned(), world.record.shared.lock::<Attempts>().add(attempt));
        Ask::new(AuthChange::Login(login)).with_token(None)
    }

    /// Counts an answer, and keeps a new token's secret. Returns whether the call succeeded.
    pub(super) fn note(&mut self, world: &World, call: &OpenCall, answer: &Answer) -> bool {
        let Answer::Reply(reply) = answer else { return false };
        let counts = &mut self.counts;
        let Request::Acl(acl::Request::Auth(change)) = &call.call.request else {
            let works = reply.as_ref().is_ok_and(shows_anything);
            *(if works { &mut counts.accepted } else { &mut counts.refused }) += 1;
            return works;
        };
        match (&**change, reply) {
            (AuthChange::Login(login), Ok(Response::AclRecords(Read { value: Records::Tokens(tokens), .. }))) => {
                self.secrets.extend(tokens.iter().map(|token| token.id.clone()));
                counts.logins += 1;
                counts.with_fetched_keys += u64::from(fetches_keys(&login.auth_method));
                counts.in_secondary += u64::from(!world.is_primary());
            }
            (AuthChange::Login(_), Err(Error::LoginDenied(_))) => counts.denied += 1,
            (AuthChange::Login(_), Err(Error::Invalid(_))) => counts.rejected += 1,
            (AuthChange::DeleteMethod(_), Ok(_)) => counts.deleted_methods += 1,
            (AuthChange::Logout(_), Ok(_)) => counts.logouts += 1,
            _ => {}
        }
        reply.is_ok()
    }
}
