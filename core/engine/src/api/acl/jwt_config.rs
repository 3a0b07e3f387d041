//! Parses and validates the `Config` object of an auth method of type `jwt`.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::rules::jwt::{self, Algorithm, Claims, Expectations, Identity, KeySet};
use crate::time::Duration;
use crate::{duration, spelling};

const KEYS: [&str; 13] = [
    "JWTValidationPubKeys",
    "JWKSURL",
    "JWKSCACert",
    "OIDCDiscoveryURL",
    "OIDCDiscoveryCACert",
    "JWTSupportedAlgs",
    "BoundIssuer",
    "BoundAudiences",
    "ClaimMappings",
    "ListClaimMappings",
    "ExpirationLeeway",
    "NotBeforeLeeway",
    "ClockSkewLeeway",
];

/// A URL from which the leader fetches keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct KeyUrl {
    pub(crate) url: String,
    /// The trusted CA certificates in PEM format. If it is empty, the system's CAs are used.
    pub(crate) ca_pem: String,
    /// Whether the URL points to an OIDC provider. If so, the provider's discovery document contains the URL of the key
    /// set.
    pub(crate) is_discovery: bool,
}

impl KeyUrl {
    /// Returns the name of the `Config` field that holds the URL.
    pub(crate) const fn key(&self) -> &'static str {
        if self.is_discovery { "OIDCDiscoveryURL" } else { "JWKSURL" }
    }

    /// Returns the name of the `Config` field that holds the CA certificates.
    pub(crate) const fn ca_key(&self) -> &'static str {
        if self.is_discovery { "OIDCDiscoveryCACert" } else { "JWKSCACert" }
    }
}

/// The source of the keys that verify a JWT.
#[derive(Clone, Debug)]
pub(crate) enum KeySource {
    Fixed(KeySet),
    Remote(KeyUrl),
}

/// A validated configuration.
#[derive(Clone, Debug)]
pub(crate) struct JwtConfig {
    pub(crate) source: KeySource,
    pub(crate) algorithms: Vec<Algorithm>,
    issuer: String,
    audiences: Vec<String>,
    /// The `ClaimMappings` setting. It maps a JWT claim to the `NAME` that binding rules use in `value.NAME`.
    values: BTreeMap<String, String>,
    /// The `ListClaimMappings` setting. It maps each list-valued JWT claim to the name that binding rules use for it.
    lists: BTreeMap<String, String>,
    /// The leeway for a JWT's expiration time, in nanoseconds. [`Expectations`] uses this unit for all three leeways.
    expiration_leeway: i64,
    not_before_leeway: i64,
    clock_skew_leeway: i64,
}

impl JwtConfig {
    /// Parses and validates a JSON object. Keys are case-insensitive, and `null` counts as absent.
    pub(super) fn parse(json: &str) -> Result<Self, String> {
        let object = Object::parse(json)?;
        let algorithms: Vec<String> = object.get("JWTSupportedAlgs", "a list of strings")?;
        Ok(Self {
            source: object.source()?,
            algorithms: Algorithm::parse_list(&algorithms).map_err(|why| format!("JWTSupportedAlgs: {why}"))?,
            issuer: object.get("BoundIssuer", "a string")?,
            audiences: object.get("BoundAudiences", "a list of strings")?,
            values: object.mappings("ClaimMappings")?,
            lists: object.mappings("ListClaimMappings")?,
            expiration_leeway: object.nanos("ExpirationLeeway")?,
            not_before_leeway: object.nanos("NotBeforeLeeway")?,
            clock_skew_leeway: object.nanos("ClockSkewLeeway")?,
        })
    }

    /// Fails if a leeway is a number that was probably meant as seconds. Stored methods may have such a number, so
    /// [`parse`](Self::parse) accepts it.
    pub(crate) fn check_units(json: &str) -> Result<(), String> {
        for (key, value) in Object::parse(json)?.0 {
            if let Some(number @ 1..1_000_000_000) = value.as_u64().filter(|_| key.ends_with("Leeway")) {
                return Err(format!(
                    "{key} is {number} nanoseconds, which is less than a second: add a unit, as in \"{number}s\""
                ));
            }
        }
        Ok(())
    }

    /// Returns whether `ClaimMappings` maps a claim to this name.
    pub(crate) fn maps_value(&self, name: &str) -> bool {
        self.values.values().any(|mapped| mapped == name)
    }

    /// Validates the claims of a JWT whose signature has been verified, and maps them to an identity. `discovered` is
    /// the issuer from the discovery document.
    pub(crate) fn identity(
        &self,
        claims: &Claims,
        discovered: Option<&str>,
        time_of_day: Duration,
    ) -> Result<Identity, jwt::Error> {
        let expected = |issuer| Expectations {
            issuer,
            audiences: &self.audiences,
            allow_unbound_audience: discovered.is_some(),
            expiration_leeway: self.expiration_leeway,
            not_before_leeway: self.not_before_leeway,
            clock_skew_leeway: self.clock_skew_leeway,
        };
        // Google omits the scheme in some of its JWTs.
        let spelled =
            discovered.map(|url| url.strip_prefix("https://").filter(|rest| *rest == claims.issuer()).unwrap_or(url));
        for issuer in spelled.into_iter().chain([self.issuer.as_str()]) {
            claims.check(&expected(issuer), time_of_day.as_secs())?;
        }
        claims.map(&self.values, &self.lists)
    }
}

/// The fields of a `Config` object, keyed by their canonical names.
struct Object(BTreeMap<&'static str, Value>);

impl Object {
    fn parse(json: &str) -> Result<Self, String> {
        let written: BTreeMap<String, Value> =
            serde_json::from_str(json).map_err(|_| "Config must be a JSON object".to_owned())?;
        let mut values = BTreeMap::new();
        for (name, value) in written {
            let Some(key) = KEYS.into_iter().find(|key| key.eq_ignore_ascii_case(&name)) else {
                let hint = spelling::nearest(&name, KEYS.into_iter())
                    .map_or("remove it".to_owned(), |key| format!("use {key}"));
                return Err(format!("Config has the unknown key {name:?}: {hint}"));
            };
            if !value.is_null() && values.insert(key, value).is_some() {
                return Err(format!("Config has the key {key} twice: remove one"));
            }
        }
        Ok(Self(values))
    }

    fn get<T: DeserializeOwned + Default>(&self, key: &str, expected: &str) -> Result<T, String> {
        let value = self.0.get(key).map(T::deserialize).transpose();
        value.map(Option::unwrap_or_default).map_err(|_| format!("{key} must be {expected}"))
    }

    fn mappings(&self, key: &str) -> Result<BTreeMap<String, String>, String> {
        let mappings = self.get(key, "an object that maps claims to names")?;
        jwt::check_mappings(key, &mappings).map_err(|why| why.to_string())?;
        Ok(mappings)
    }

    fn nanos(&self, key: &str) -> Result<i64, String> {
        const EXPECTED: &str = "a duration such as \"30s\", or a whole number of nanoseconds";
        match self.0.get(key) {
            Some(Value::String(text)) => duration::parse_nanos(text).ok_or_else(|| format!("{key} must be {EXPECTED}")),
            _ => self.get(key, EXPECTED),
        }
    }

    fn source(&self) -> Result<KeySource, String> {
        let pems: Vec<String> = self.get("JWTValidationPubKeys", "a list of strings")?;
        let (jwks, discovery) = (self.url(false)?, self.url(true)?);
        match (pems.is_empty(), jwks, discovery) {
            (false, None, None) => KeySet::from_pem(&pems).map(KeySource::Fixed).map_err(|why| why.to_string()),
            (true, Some(url), None) | (true, None, Some(url)) => Ok(KeySource::Remote(url)),
            _ => Err("exactly one of 'JWTValidationPubKeys', 'JWKSURL', or 'OIDCDiscoveryURL' must be set".to_owned()),
        }
    }

    fn url(&self, is_discovery: bool) -> Result<Option<KeyUrl>, String> {
        let mut source = KeyUrl { url: String::new(), ca_pem: String::new(), is_discovery };
        let (key, ca_key) = (source.key(), source.ca_key());
        (source.url, source.ca_pem) = (self.get(key, "a string")?, self.get(ca_key, "a string")?);
        let scheme = source.url.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
        match (scheme.as_deref(), source.ca_pem.is_empty()) {
            (_, true) if source.url.is_empty() => Ok(None),
            (_, false) if source.url.is_empty() => Err(format!("'{ca_key}' should not be set unless '{key}' is set")),
            (Some("http" | "https"), true) => Ok(Some(source)),
            (Some("http" | "https"), false) => {
                jwt::check_ca_pem(&source.ca_pem).map_err(|why| format!("error checking {ca_key}: {why}"))?;
                Ok(Some(source))
            }
            _ => Err(format!("error checking {key}: the URL must begin with https:// or http://")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_ignore_case_and_empty_values_are_absent() {
        let json = r#"{"jwksurl": "https://a/keys", "JWKSCACert": "", "JWTValidationPubKeys": null,
            "ClockSkewLeeway": "-1s", "ExpirationLeeway": 5, "ClaimMappings": {"sub": "name"}}"#;
        let config = JwtConfig::parse(json).unwrap();
        assert!(matches!(&config.source, KeySource::Remote(source) if source.url == "https://a/keys"));
        assert_eq!((config.clock_skew_leeway, config.expiration_leeway), (-1_000_000_000, 5));
        assert!(config.maps_value("name") && !config.maps_value("sub"));
    }

    #[test]
    fn invalid_configuration_names_its_problem() {
        for (fields, part) in [
            (r#""OIDCDiscoveryURL": "https://b""#, "exactly one of"),
            (r#""OIDCDiscoveryCACert": "x""#, "unless 'OIDCDiscoveryURL' is set"),
            (r#""JWKSCACert": "x""#, "error checking JWKSCACert"),
            (r#""jwksURL": "https://b""#, "JWKSURL twice"),
            (r#""BoundAudience": ["a"]"#, "use BoundAudiences"),
            (r#""BoundAudiences": "a""#, "must be a list of strings"),
            (r#""JWTSupportedAlgs": ["ES512"]"#, "ES512"),
            (r#""JWTSupportedAlgs": ["HS256"]"#, "HS256"),
            (r#""ClaimMappings": {"a": "x", "b": "x"}"#, "more than one claim"),
            (r#""NotBeforeLeeway": "soon""#, "must be a duration"),
        ] {
            let why = JwtConfig::parse(&format!(r#"{{"JWKSURL": "https://a", {fields}}}"#)).unwrap_err();
            assert!(why.contains(part), "{fields}: {why}");
        }
        for (json, part) in [("{}", "exactly one"), ("[]", "object"), (r#"{"JWKSURL": "file:///a"}"#, "https://")] {
            assert!(JwtConfig::parse(json).unwrap_err().contains(part), "{json}");
        }
    }
}
