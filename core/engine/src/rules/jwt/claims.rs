//! Validates the time, issuer and audience claims of a verified JWT, and maps its claims to an identity.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::error::{Error, excerpt};

const DEFAULT_LEEWAY_SECONDS: i64 = 150;
const DEFAULT_CLOCK_SKEW_SECONDS: i64 = 60;

/// 2^53, from which on a floating-point number no longer represents every integer.
const INEXACT_FROM: f64 = 9_007_199_254_740_992.0;

/// The claims of a JWT whose signature is valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claims(pub(super) Value);

/// An auth method's requirements for the claims of a JWT.
///
/// The leeways are in nanoseconds, as in the auth method's configuration. Zero selects the default, and a negative
/// value means no leeway.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expectations<'a> {
    /// The required `iss` claim. If it is empty, every issuer is accepted.
    pub issuer: &'a str,
    /// The accepted audiences. The `aud` claim must contain at least one of them.
    pub audiences: &'a [String],
    /// Whether to accept a JWT that has an `aud` claim even if `audiences` is empty.
    pub allow_unbound_audience: bool,
    /// The assumed lifetime of a JWT that has no `exp` claim. The default is 150 s.
    pub expiration_leeway: i64,
    /// The assumed validity period of a JWT that has neither an `nbf` nor an `iat` claim. Such a JWT becomes valid this
    /// long before its `exp` time. The default is 150 s.
    pub not_before_leeway: i64,
    /// The tolerated difference between the clocks of the issuer and the server. The default is 60 s.
    pub clock_skew_leeway: i64,
}

/// The claims of a JWT after the auth method's mappings have been applied. Binding rules read these values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Identity {
    /// The values that `ClaimMappings` produced, by name. A claim that is missing from the JWT has no entry.
    pub values: BTreeMap<String, String>,
    /// The lists that `ListClaimMappings` produced, by name. A claim that is missing from the JWT has no entry.
    pub lists: BTreeMap<String, Vec<String>>,
}

impl Claims {
    /// Checks the validity period, the issuer and the audience at the time `unix_seconds`.
    ///
    /// # Errors
    /// Fails with the first requirement that the claims do not meet.
    pub fn check(&self, expected: &Expectations<'_>, unix_seconds: u64) -> Result<(), Error> {
        self.check_time(expected, i64::try_from(unix_seconds).unwrap_or(i64::MAX))?;
        let issuer = self.issuer();
        if !expected.issuer.is_empty() && issuer != expected.issuer {
            return Err(Error::WrongIssuer(excerpt(issuer)));
        }
        self.check_audience(expected)
    }

    /// Returns the `iss` claim, or an empty string if there is none.
    pub(crate) fn issuer(&self) -> &str {
        self.0["iss"].as_str().unwrap_or_default()
    }

    fn check_time(&self, expected: &Expectations<'_>, now: i64) -> Result<(), Error> {
        let (issued, not_before) = (self.time("iat")?, self.time("nbf")?);
        let lifetime = leeway(expected.expiration_leeway, DEFAULT_LEEWAY_SECONDS);
        let implied_end = issued.max(not_before).map(|start| start.saturating_add(lifetime));
        let end = self.time("exp")?.or(implied_end).ok_or(Error::NoTimes)?;
        let implied_start = end.saturating_sub(leeway(expected.not_before_leeway, DEFAULT_LEEWAY_SECONDS));
        let start = not_before.or(issued).unwrap_or(implied_start);

        let skew = leeway(expected.clock_skew_leeway, DEFAULT_CLOCK_SKEW_SECONDS);
        if now > end.saturating_add(skew) {
            return Err(Error::Expired(now.abs_diff(end)));
        }
        if now < start.saturating_sub(skew) {
            let (wait, is_implied) = (now.abs_diff(start), not_before.or(issued).is_none());
            return Err(if is_implied { Error::NoStart(wait) } else { Error::NotYetValid(wait) });
        }
        Ok(())
    }

    /// Returns a time claim in whole seconds since 1970.
    fn time(&self, claim: &str) -> Result<Option<i64>, Error> {
        match &self.0[claim] {
            Value::Null => Ok(None),
            value => value.as_f64().map(|seconds| Some(seconds as i64)).ok_or_else(|| invalid(claim, "a number")),
        }
    }

    fn check_audience(&self, expected: &Expectations<'_>) -> Result<(), Error> {
        let audiences: Option<Vec<&str>> = elements(&self.0["aud"]).iter().map(Value::as_str).collect();
        let audiences = audiences.ok_or_else(|| invalid("aud", "a string or a list of strings"))?;
        if expected.audiences.is_empty() {
            let is_accepted = audiences.is_empty() || expected.allow_unbound_audience;
            return if is_accepted { Ok(()) } else { Err(Error::UnboundAudience) };
        }
        let is_accepted = expected.audiences.iter().any(|bound| audiences.contains(&bound.as_str()));
        if is_accepted { Ok(()) } else { Err(Error::WrongAudience) }
    }

    /// Builds an `Identity` by copying claims to the names that the auth method assigns to them. `values` is the
    /// method's `ClaimMappings`, and `lists` is its `ListClaimMappings`. A claim name that begins with `/` is a JSON
    /// pointer.
    ///
    /// # Errors
    /// Fails if a claim in `values` is an object or a list. Also fails if a claim in `lists` is an object or contains
    /// one, and if a number is too large to be exact.
    pub fn map(&self, values: &BTreeMap<String, String>, lists: &BTreeMap<String, String>) -> Result<Identity, Error> {
        let mut identity = Identity::default();
        for (claim, name) in values {
            let value = self.find(claim);
            if !value.is_null() {
                let text = scalar(value).ok_or_else(|| {
                    invalid(claim, "a string, a 64-bit integer or a boolean: map lists with ListClaimMappings")
                })?;
                identity.values.insert(name.clone(), text);
            }
        }
        for (claim, name) in lists.iter().filter(|(claim, _)| !self.find(claim).is_null()) {
            let texts: Option<Vec<String>> = elements(self.find(claim)).iter().map(scalar).collect();
            let mut texts = texts.ok_or_else(|| invalid(claim, "a list of strings, 64-bit integers or booleans"))?;
            texts.retain(|text| !text.is_empty());
            identity.lists.insert(name.clone(), texts);
        }
        Ok(identity)
    }

    /// Returns a claim, or null if the JWT lacks it.
    fn find(&self, claim: &str) -> &Value {
        if claim.starts_with('/') { self.0.pointer(claim).unwrap_or(&Value::Null) } else { &self.0[claim] }
    }
}

/// Validates `ClaimMappings` or `ListClaimMappings`. `field` is the name to use in the error.
///
/// # Errors
/// Fails if two claims are mapped to the same name.
pub fn check_mappings(field: &str, mappings: &BTreeMap<String, String>) -> Result<(), Error> {
    let mut names = BTreeSet::new();
    match mappings.values().find(|name| !names.insert(*name)) {
        Some(name) => Err(Error::DuplicateMapping { field: field.to_owned(), name: excerpt(name) }),
        None => Ok(()),
    }
}

/// Converts a configured leeway to seconds.
fn leeway(nanoseconds: i64, default_seconds: i64) -> i64 {
    if nanoseconds == 0 { default_seconds } else { nanoseconds.max(0) / 1_000_000_000 }
}

/// Returns the elements of a list. Null is an empty list, and any other value is a list of one element.
fn elements(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(elements) => elements,
        single => std::slice::from_ref(single),
    }
}

/// Converts a string, boolean or number to text. A number is truncated to an integer. Returns `None` if parsing may
/// have rounded that integer, because different claims would then get the same identity.
fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(flag) => Some(flag.to_string()),
        Value::Number(number) if number.is_f64() => {
            number.as_f64().filter(|number| number.abs() < INEXACT_FROM).map(|number| (number as i64).to_string())
        }
        Value::Number(number) => Some(number.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

fn invalid(claim: &str, expected: &'static str) -> Error {
    Error::InvalidClaim { claim: excerpt(claim), expected }
}
