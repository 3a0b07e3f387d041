//! Validates service and check definitions from the API and from configuration files. Also reports keys that have no
//! effect.
//!
//! A check that cannot run is rejected, with an error that lists the check's unknown keys. Dropping the check instead
//! would make its service look healthy. Other unknown keys cause only a warning here, but the agent refuses them in
//! its configuration files.

use serde_json::Value;

use super::Origin;
use crate::api::agent::{CheckDefinition, Definitions, ServiceDefinition};
use crate::api::health::SESSION_CHECK;
use crate::config::Local;
use crate::spelling::nearest;

/// The maximum number of unknown or ignored keys to report for one service or check definition.
const MAX_REPORTED_KEYS: usize = 20;

/// The maximum length, in characters, of a key that is quoted in a warning.
const KEY_CHARS: usize = 64;

/// The known keys for one kind of object. The keys are in lowercase and have no underscores.
struct Keys {
    /// The name of the object in warnings.
    object: &'static str,
    known: &'static [&'static str],
    /// The keys that Consul supports but Lictor ignores.
    without_effect: &'static [&'static str],
    /// The subset of `without_effect` that is an error in API requests. A logged warning is not enough for these keys:
    /// the API client would not see it, and would assume that the feature works.
    refused_to_clients: &'static [&'static str],
}

const SERVICE: Keys = Keys {
    object: "service",
    known: &[
        "address",
        "check",
        "checks",
        "enabletagoverride",
        "id",
        "meta",
        "name",
        "port",
        "tag",
        "taggedaddresses",
        "tags",
        "token",
        "weights",
    ],
    without_effect: &["connect", "kind", "locality", "namespace", "partition", "ports", "proxy", "socketpath"],
    refused_to_clients: &["connect", "kind", "ports", "proxy", "socketpath"],
};

const CHECK: Keys = Keys {
    object: "check",
    known: &[
        "aliasnode",
        "aliasservice",
        "args",
        "body",
        "checkid",
        "deregistercriticalserviceafter",
        "disableredirects",
        "dockercontainerid",
        "failuresbeforecritical",
        "failuresbeforewarning",
        "grpc",
        "grpcusetls",
        "h2ping",
        "h2pingusetls",
        "header",
        "http",
        "id",
        "interval",
        "method",
        "name",
        "notes",
        "outputmaxsize",
        "scriptargs",
        "script",
        "serviceid",
        "shell",
        "status",
        "successbeforepassing",
        "tcp",
        "tcpusetls",
        "timeout",
        "tlsservername",
        "tlsskipverify",
        "token",
        "ttl",
        "udp",
    ],
    without_effect: &["exposedport", "namespace", "osservice", "partition", "type"],
    refused_to_clients: &[],
};

const CHECK_OF_SERVICE: Keys = Keys { object: "service's check", ..CHECK };

/// Returns the keys that a service may have, in lowercase and without underscores.
#[must_use]
pub fn service_keys() -> Vec<&'static str> {
    [SERVICE.known, SERVICE.without_effect].concat()
}

/// Returns the keys that a check may have, in lowercase and without underscores.
#[must_use]
pub fn check_keys() -> Vec<&'static str> {
    [CHECK.known, CHECK.without_effect].concat()
}

/// A warning about a key that has no effect.
struct KeyWarning {
    text: String,
    /// Whether the key is unknown, and therefore possibly misspelled.
    is_unknown: bool,
}

/// Returns whether a field is set to something other than its zero value. The string `typical` counts as unset, because
/// it is the default kind of service.
#[must_use]
pub fn is_set(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::Bool(true) => true,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty() && text != "typical",
        Value::Array(values) => values.iter().any(is_set),
        // An empty `SidecarService` requests a sidecar with defaults. The Go client sends other empty objects with every service.
        Value::Object(fields) => fields.iter().any(|(name, field)| {
            is_set(field) || field.is_object() && name.replace('_', "").eq_ignore_ascii_case("SidecarService")
        }),
    }
}

/// Returns whether the `Kind` of a service is a service mesh kind. Consul treats any other string as an ordinary service.
#[must_use]
pub fn is_mesh_kind(kind: &Value) -> bool {
    kind.as_str().is_none_or(|kind| kind.ends_with("-proxy") || kind.ends_with("-gateway"))
}

/// Validates a service and its checks, which were parsed from `value`. Returns warnings about keys that have no effect.
///
/// # Errors
/// Fails if the service or one of its checks is invalid or unsupported. The message gives the name, the reason, and suggestions
/// for misspelled keys.
pub fn judge_service(value: &Value, service: &ServiceDefinition, origin: Origin) -> Result<Vec<String>, String> {
    let name = if service.id.is_empty() { &service.name } else { &service.id };
    let refused = |why: String| format!("Failed to register service '{name}': {why}");
    if origin == Origin::Client
        && let Some(key) = SERVICE.unsupported_key(value)
    {
        return Err(refused(format!("{key} is not supported in this release")));
    }
    if origin == Origin::Client && matches!(&*service.address, "0.0.0.0" | "::" | "[::]") {
        return Err(refused("Invalid service address".to_owned()));
    }
    let mut remarks = SERVICE.remarks(value);
    // Visit the JSON checks in the order in which they were parsed, so that they line up with `service.checks`.
    let of = |key| field(value, key).filter(|found| !found.is_null());
    let listed = of("checks").and_then(Value::as_array).into_iter().flatten().filter(|check| !check.is_null());
    for (value, check) in listed.chain(of("check")).zip(&service.checks) {
        refuse_session_check(value).map_err(refused)?;
        let own = CHECK_OF_SERVICE.remarks(value);
        // A definition with nothing to run is not a check. However, an unknown key suggests that it was meant as a
        // check and has a typo.
        if !super::names_a_kind(check) && own.iter().any(|remark| remark.is_unknown) {
            return Err(refused(with_remarks("a check does not specify what to run", &own)));
        }
        remarks.extend(own);
    }
    let definitions = Definitions { services: vec![service.clone()], checks: Vec::new() };
    judge(&definitions, &service.name, remarks, origin)
}

/// Validates a check that was parsed from `value`. Returns warnings about keys that have no effect.
///
/// # Errors
/// Fails if the check is invalid, with a message like that of [`judge_service`].
pub fn judge_check(value: &Value, check: &CheckDefinition, origin: Origin) -> Result<Vec<String>, String> {
    let name = if check.name.is_empty() { &check.id } else { &check.name };
    refuse_session_check(value).map_err(|why| format!("Failed to register check '{name}': {why}"))?;
    let definitions = Definitions { services: Vec::new(), checks: vec![check.clone()] };
    judge(&definitions, name, CHECK.remarks(value), origin)
}

fn refuse_session_check(check: &Value) -> Result<(), String> {
    if field(check, "type").and_then(Value::as_str).is_some_and(|kind| kind.eq_ignore_ascii_case(SESSION_CHECK)) {
        return Err("the check type \"session\" is not supported: use a TTL check instead".to_owned());
    }
    Ok(())
}

fn judge(
    definitions: &Definitions,
    name: &str,
    remarks: Vec<KeyWarning>,
    origin: Origin,
) -> Result<Vec<String>, String> {
    // The default settings pass scripts here: the agent decides whether they are enabled.
    let options = Local::default();
    let judged = super::judge(definitions, &options, origin);
    judged.map_err(|error| with_remarks(&error.to_string(), &remarks))?;
    Ok(remarks.into_iter().map(|remark| format!("'{name}': {}", remark.text)).collect())
}

fn with_remarks(why: &str, remarks: &[KeyWarning]) -> String {
    let texts: Vec<_> = remarks.iter().map(|remark| &*remark.text).collect();
    if texts.is_empty() { why.to_owned() } else { format!("{why} ({})", texts.join(", ")) }
}

/// Looks up a field of an object by name, case-insensitively.
fn field<'v>(value: &'v Value, name: &str) -> Option<&'v Value> {
    value.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}

impl Keys {
    /// Returns a warning for each key of the object that has no effect. Returns at most `MAX_REPORTED_KEYS` warnings.
    fn remarks(&self, value: &Value) -> Vec<KeyWarning> {
        let fields = value.as_object().into_iter().flatten();
        let remarks = fields.filter_map(|(key, value)| {
            let plain = plain(key);
            let is_unknown = !self.without_effect.contains(&&*plain);
            if self.known.contains(&&*plain) || (!is_unknown && !is_set(value)) {
                return None;
            }
            let (object, key) = (self.object, key.chars().take(KEY_CHARS).collect::<String>());
            let text = if is_unknown {
                let near = nearest(&plain, self.known.iter().copied());
                let suggestion = near.map_or_default(|near| format!(", did you mean {near}?"));
                format!("unknown key {key} of the {object}{suggestion}")
            } else if plain == "ports" {
                format!("the {object}'s field `{key}` has no effect, except that its default entry sets the port")
            } else {
                format!("the {object}'s field `{key}` has no effect in this release")
            };
            Some(KeyWarning { text, is_unknown })
        });
        remarks.take(MAX_REPORTED_KEYS).collect()
    }

    /// Returns the first field name in the JSON object `value` that turns on an unsupported feature. The names to look
    /// for are in `refused_to_clients`.
    fn unsupported_key<'v>(&self, value: &'v Value) -> Option<&'v str> {
        let mut fields = value.as_object()?.iter();
        let requests_feature = |key: &str, value: &Value| key != "kind" || is_mesh_kind(value);
        fields
            .find(|(key, value)| {
                let key = plain(key);
                self.refused_to_clients.contains(&&*key) && is_set(value) && requests_feature(&key, value)
            })
            .map(|(key, _)| &**key)
    }
}

/// Normalizes a key to lowercase without underscores.
fn plain(key: &str) -> String {
    key.replace('_', "").to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn empty_values_count_as_unset() {
        for nothing in [
            json!(null),
            json!(""),
            json!({}),
            json!([]),
            json!({ "Native": false, "SidecarService": null }),
            json!("typical"),
        ] {
            assert!(!is_set(&nothing), "{nothing}");
        }
        for something in [json!("connect-proxy"), json!({ "SidecarService": {} }), json!([{ "Port": 1 }]), json!(true)]
        {
            assert!(is_set(&something), "{something}");
        }
    }
}
