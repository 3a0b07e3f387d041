//! The leader's handling of auth methods: validating methods and binding rules, verifying JWTs, and evaluating binding
//! rules.
//!
//! Only the results change the store, so a server can apply the log without any key or JWT.
//!
//! | file | subject |
//! |---|---|
//! | `binding.rs` | binding rules |
//! | `keys.rs` | the cache of fetched keys |
//! | `rate.rs` | the limits on signature checks and on waiting logins |

mod binding;
mod keys;
mod rate;

use std::collections::BTreeMap;
use std::sync::Arc;

use binding::{Binding, Bound};
use keys::{KeyCache, Refresh};
use rate::{RateLimit, Waiters};

use super::context::Context;
use crate::api::Error;
use crate::api::acl::{AuthChange, AuthMethod, BindingRule, JwtConfig, KeySource, KeyUrl, Login, TokenSpec};
use crate::duration;
use crate::id::Index;
use crate::log_text::{redact, truncate};
use crate::rules::jwt::{self, Claims, Jwt, KeySet, MAX_JWT_BYTES};
use crate::state::authorize;
use crate::state::store::Store;
use crate::state::store::acl::{AuthCommand, Command, Stamp, VerifiedLogin, unknown_method};
use crate::time::Instant;

/// The maximum size of a login's `Meta` in JSON.
const MAX_META_BYTES: usize = 4 << 10;

/// The reason why a request cannot be proposed to raft now: it was rejected, or it must wait for an auth method's keys.
#[derive(Debug)]
pub(super) enum Stop {
    /// The request fails.
    Refuse(Error),
    /// The request must wait for keys. It is prepared again when a key fetch completes or at this deadline, whichever
    /// comes first.
    AwaitKeys(Instant),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Refuse(error)
    }
}

impl From<jwt::Error> for Stop {
    fn from(error: jwt::Error) -> Self {
        invalid(error.to_string())
    }
}

fn invalid(why: impl Into<String>) -> Stop {
    Stop::Refuse(Error::Invalid(why.into()))
}

/// Rejects a login that is too large, before it is forwarded.
pub(super) fn check_size(login: &Login) -> Result<(), Error> {
    let jwt_bytes = login.bearer_token.trim().len();
    if jwt_bytes > MAX_JWT_BYTES {
        return Err(Error::Invalid(jwt::Error::TooLarge(jwt_bytes).to_string()));
    }
    if serde_json::json!(login.meta).to_string().len() > MAX_META_BYTES {
        return Err(Error::Invalid(format!(
            "the Meta field of the login request exceeds {MAX_META_BYTES} bytes: send less metadata"
        )));
    }
    Ok(())
}

/// An auth method with its configuration and binding rules in parsed form.
#[derive(Debug)]
struct Compiled {
    name: String,
    config: JwtConfig,
    bindings: Vec<Binding>,
}

/// The caches and rate limits for logins.
#[derive(Debug, Default)]
pub(super) struct Logins {
    pub(super) keys: KeyCache,
    rate: RateLimit,
    pub(super) waiters: Waiters,
    /// The compiled methods, by name. The cache is valid while the store's [`auth_index`](Store::auth_index) equals
    /// `compiled_at`.
    compiled: BTreeMap<String, Arc<Compiled>>,
    compiled_at: Index,
}

impl Logins {
    /// Validates an authorized request and returns its command. `opened` is the request's arrival time.
    pub(super) fn prepare(
        &mut self,
        cx: &mut Context,
        store: &Store,
        (change, opened): (&AuthChange, Instant),
        stamp: Stamp,
    ) -> Result<Command, Stop> {
        let command = match change {
            AuthChange::SetMethod(method) => AuthCommand::SetMethod(self.checked_method(cx, store, method, opened)?),
            AuthChange::DeleteMethod(name) => AuthCommand::DeleteMethod(name.clone()),
            AuthChange::SetRule(rule) => AuthCommand::SetRule(checked_rule(store, rule)?),
            AuthChange::DeleteRule(id) => AuthCommand::DeleteRule(*id),
            AuthChange::Login(login) => AuthCommand::Login(self.login(cx, store, login, opened)?),
            AuthChange::Logout(secret) => {
                if store.token(secret).ok_or(Error::UnknownToken)?.auth_method().is_none() {
                    let why = "Permission denied: cannot log out, because the token was not created by a login";
                    return Err(Error::LoginDenied(why.to_owned()).into());
                }
                return Ok(Command::Destroy { id: secret.clone() });
            }
        };
        Ok(Command::Auth { command: Box::new(command), stamp })
    }

    /// Validates an auth method, and checks that its public keys can be fetched. If an update omits the method's type,
    /// the stored type is kept.
    fn checked_method(
        &mut self,
        cx: &mut Context,
        store: &Store,
        method: &AuthMethod,
        opened: Instant,
    ) -> Result<AuthMethod, Stop> {
        let mut method = method.clone();
        if let Some(before) = store.auth_method(&method.name).filter(|_| method.kind.is_empty()) {
            method.kind.clone_from(&before.kind);
        }
        let config = method.jwt_config().map_err(invalid)?;
        // An imported method may keep a number that a new method would be refused.
        if store.auth_method(&method.name).is_none_or(|before| JwtConfig::check_units(&before.config).is_ok()) {
            JwtConfig::check_units(&method.config).map_err(|why| invalid(format!("Invalid Auth Method: {why}")))?;
        }
        check_locality(cx, &method)?;
        let (ttl, shortest) = (method.max_token_ttl, cx.config.limits.token_ttl_min);
        if !ttl.is_zero() && ttl < shortest {
            let (ttl, shortest) = (duration::format(ttl), duration::format(shortest));
            return Err(invalid(format!("MaxTokenTTL {ttl} cannot be less than {shortest}")));
        }
        if let KeySource::Remote(source) = &config.source {
            // Keep the text `error checking JWKSURL`, because Nomad looks for it.
            self.await_keys(cx, source, opened)?
                .map_err(|why| invalid(format!("Invalid Auth Method: error checking {}: {why}", source.key())))?;
        }
        Ok(method)
    }

    /// Verifies a JWT and evaluates the binding rules.
    fn login(
        &mut self,
        cx: &mut Context,
        store: &Store,
        login: &Login,
        opened: Instant,
    ) -> Result<VerifiedLogin, Stop> {
        // The caller may have swapped the name and the JWT.
        let unknown = || unknown_method(&truncate(&redact(&login.auth_method, &[]), 256));
        let method = store.auth_method(&login.auth_method).ok_or_else(unknown)?;
        check_locality(cx, method)?;
        let jwt = Jwt::parse(&login.bearer_token)?;
        let compiled = self.compile(store, method)?;
        jwt.check_algorithm(&compiled.config.algorithms)?;
        let (claims, issuer) = match &compiled.config.source {
            KeySource::Fixed(keys) => (verify(&mut self.rate, cx.now, &jwt, keys, &compiled)?, None),
            KeySource::Remote(source) => self.verify_remotely(cx, &jwt, (source, &compiled), opened)?,
        };
        // Anyone can replay an expired or foreign JWT, and its signature costs as much as a wrong one.
        Self::bind(cx, store, (method, &compiled), login, (&claims, issuer.as_deref()))
            .inspect_err(|_| self.rate.record_failure(cx.now, &method.name))
    }

    /// Validates the claims of a JWT whose signature is valid, and evaluates the binding rules.
    fn bind(
        cx: &Context,
        store: &Store,
        (method, compiled): (&AuthMethod, &Compiled),
        login: &Login,
        (claims, issuer): (&Claims, Option<&str>),
    ) -> Result<VerifiedLogin, Stop> {
        let config = &compiled.config;
        let time = cx.config.time_of_day(cx.now);
        let time = time.ok_or_else(|| invalid("cannot verify the JWT: the leader has no wall-clock time"))?;
        let identity = config.identity(claims, issuer, time)?;
        let (datacenter, mut bound) = (&cx.config.datacenter, Bound::default());
        for binding in &compiled.bindings {
            let applied = binding.apply(config, &identity, datacenter, &mut bound);
            applied.map_err(|why| invalid(format!("cannot apply a binding rule of {:?}: {why}", method.name)))?;
        }
        let rules = bound.rules();
        let token = TokenSpec {
            description: description(login),
            grants: store.existing_grants(bound.grants),
            local_to: (!method.is_global()).then(|| datacenter.clone()),
            ttl: Some(method.max_token_ttl).filter(|ttl| !ttl.is_zero()),
            auth_method: method.name.clone(),
            ..TokenSpec::default()
        };
        let verified = VerifiedLogin { token, rules, method_created: method.create_index };
        verified.check_bound()?;
        Ok(verified)
    }

    /// Verifies a JWT with the keys fetched from `source`. If no key matches, fetches the keys again. Returns the JWT's
    /// claims, along with the discovery document's issuer if there is one.
    fn verify_remotely(
        &mut self,
        cx: &mut Context,
        jwt: &Jwt,
        (source, method): (&KeyUrl, &Compiled),
        opened: Instant,
    ) -> Result<(Claims, Option<String>), Stop> {
        if let Some(until) = self.keys.renew(cx, source, opened) {
            return Err(Stop::AwaitKeys(until));
        }
        if let Some(keys) = self.keys.get(cx.now, source).filter(|keys| keys.set.candidates(jwt) > 0) {
            match verify(&mut self.rate, cx.now, jwt, &keys.set, method) {
                Ok(claims) => return Ok((claims, keys.issuer.clone())),
                // The issuer may have replaced a key without changing its ID.
                Err(Stop::Refuse(Error::Invalid(_))) if !self.keys.is_pausing(cx.now, source) => {}
                Err(stop) => return Err(stop),
            }
        }
        Err(match self.await_keys(cx, source, opened)? {
            Ok(()) => jwt::Error::NoMatchingKey.into(),
            Err(why) => invalid(format!("cannot verify the JWT: error fetching keys from {}: {why}", source.key())),
        })
    }

    /// Returns the outcome of fetching the issuer's signing keys. The fetch must be no older than `opened`, the
    /// request's arrival time. Until such a fetch has completed, fails with `Stop::AwaitKeys`, which makes the request
    /// wait.
    fn await_keys(&mut self, cx: &mut Context, source: &KeyUrl, opened: Instant) -> Result<Result<(), String>, Stop> {
        match self.keys.refresh(cx, source, opened) {
            Refresh::Done(result) => Ok(result),
            Refresh::Wait(until) => Err(Stop::AwaitKeys(until)),
        }
    }

    /// Returns an auth method in parsed form. This can fail, because a method that was restored from an archive may be
    /// invalid. Invalid binding rules are skipped.
    fn compile(&mut self, store: &Store, method: &AuthMethod) -> Result<Arc<Compiled>, Stop> {
        if std::mem::replace(&mut self.compiled_at, store.auth_index()) != store.auth_index() {
            self.compiled.clear();
        }
        if let Some(compiled) = self.compiled.get(&method.name) {
            return Ok(Arc::clone(compiled));
        }
        let bindings = store.binding_rules(&method.name).filter_map(|rule| Binding::compile(rule).ok());
        let config = method.jwt_config().map_err(invalid)?;
        let compiled = Arc::new(Compiled { name: method.name.clone(), config, bindings: bindings.collect() });
        self.compiled.insert(method.name.clone(), Arc::clone(&compiled));
        Ok(compiled)
    }
}

/// Verifies a JWT's signature, subject to the rate limit.
fn verify(rate: &mut RateLimit, now: Instant, jwt: &Jwt, keys: &KeySet, method: &Compiled) -> Result<Claims, Stop> {
    rate.take(now, &method.name, keys.candidates(jwt))?;
    Ok(jwt.verify(keys, &method.config.algorithms).inspect_err(|_| rate.record_failure(now, &method.name))?)
}

fn check_locality(cx: &Context, method: &AuthMethod) -> Result<(), Stop> {
    if method.is_global() && !authorize::keeps_tokens(&cx.config) {
        return Err(invalid("Invalid Auth Method: TokenLocality 'global' can only be used in the primary datacenter"));
    }
    Ok(())
}

fn checked_rule(store: &Store, rule: &BindingRule) -> Result<BindingRule, Stop> {
    let config = store.method_of_rule(rule)?.jwt_config().map_err(invalid)?;
    let checked = Binding::compile(rule).and_then(|binding| binding.check_name(&config));
    checked.map_err(|why| invalid(format!("Invalid Binding Rule: {why}")))?;
    Ok(rule.clone())
}

fn description(login: &Login) -> String {
    const TEXT: &str = "token created via login";
    if login.meta.is_empty() { TEXT.to_owned() } else { format!("{TEXT}: {}", serde_json::json!(login.meta)) }
}
