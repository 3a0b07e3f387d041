//! Validates service and check definitions from the API and from configuration files, and reports keys that have no effect.
//!
//! A service without its check looks healthy. A check that cannot run is therefore refused, and the error names its unknown keys.
//! Other unknown keys are accepted with a remark.

use serde_json::Value;

use super::Origin;
use crate::api::agent::{CheckDefinition, Definitions, ServiceDefinition};
use crate::config::Local;
use crate::spelling::nearest;

/// Most keys of one object that are named.
const NAMED: usize = 20;

/// Longest part of an unknown key that is named, in characters.
const KEY_CHARS: usize = 64;

/// Keys of a kind of object, in small letters and without underscores.
struct Keys {
    /// Name of the object in remarks.
    object: &'static str,
    known: &'static [&'static str],
    /// Keys of Consul that have no effect here.
    without_effect: &'static [&'static str],
    /// Keys among these that promise something to clients, who do not see the log.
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

const CHECK_OF_SERVICE: Keys = Keys { object: "check of service", ..CHECK };

/// A key that has no effect.
struct Remark {
    text: String,
    /// Whether the key is unknown, and may be a misspelt one.
    is_unknown: bool,
}

/// Returns whether a field is set to something other than its zero value. `typical` is the default kind of service.
#[must_use]
pub fn is_set(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::Bool(true) => true,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty() && text != "typical",
        Value::Array(values) => values.iter().any(is_set),
        // An empty `SidecarService` asks for a sidecar with defaults. Go's client sends other empty objects with every service.
        Value::Object(fields) => fields.iter().any(|(name, field)| {
            is_set(field) || field.is_object() && name.replace('_', "").eq_ignore_ascii_case("SidecarService")
        }),
    }
}

/// Returns whether the `Kind` of a service belongs to the mesh. Consul treats any other word as a usual service.
#[must_use]
pub fn is_mesh_kind(kind: &Value) -> bool {
    kind.as_str().is_none_or(|kind| kind.ends_with("-proxy") || kind.ends_with("-gateway"))
}

/// Judges a service that was read from `value`, with its checks. Returns remarks on the keys that have no effect.
///
/// # Errors
/// If the service or a check of it cannot be carried out, with its name, the reason, and the keys that may have been meant.
pub fn judge_service(value: &Value, service: &ServiceDefinition, origin: Origin) -> Result<Vec<String>, String> {
    let name = if service.id.is_empty() { &service.name } else { &service.id };
    let refused = |why: String| format!("Failed to register service '{name}': {why}");
    if origin == Origin::Client
        && let Some(key) = SERVICE.promise(value)
    {
        return Err(refused(format!("there is no {key} in this release")));
    }
    if origin == Origin::Client && matches!(&*service.address, "0.0.0.0" | "::" | "[::]") {
        return Err(refused("Invalid service address".to_owned()));
    }
    let mut remarks = SERVICE.remarks(value);
    // In the order in which they were read.
    let of = |key| field(value, key).filter(|found| !found.is_null());
    let listed = of("checks").and_then(Value::as_array).into_iter().flatten().filter(|check| !check.is_null());
    for (value, check) in listed.chain(of("check")).zip(&service.checks) {
        let own = CHECK_OF_SERVICE.remarks(value);
        // What names nothing to run is no check. With a misspelt key it was meant to be one.
        if !super::names_a_kind(check) && own.iter().any(|remark| remark.is_unknown) {
            return Err(refused(with_remarks("a check names nothing to run", &own)));
        }
        remarks.extend(own);
    }
    let definitions = Definitions { services: vec![service.clone()], checks: Vec::new() };
    judge(&definitions, &service.name, remarks, origin)
}

/// Judges a check that was read from `value`. Returns remarks on the keys that have no effect.
///
/// # Errors
/// As [`judge_service`].
pub fn judge_check(value: &Value, check: &CheckDefinition, origin: Origin) -> Result<Vec<String>, String> {
    let name = if check.name.is_empty() { &check.id } else { &check.name };
    let definitions = Definitions { services: Vec::new(), checks: vec![check.clone()] };
    judge(&definitions, name, CHECK.remarks(value), origin)
}

fn judge(definitions: &Definitions, name: &str, remarks: Vec<Remark>, origin: Origin) -> Result<Vec<String>, String> {
    // Whether commands may be run is for the agent to judge.
    let options = Local { script_checks: true, ..Local::default() };
    let judged = super::judge(definitions, &options, origin);
    judged.map_err(|error| with_remarks(&error.to_string(), &remarks))?;
    Ok(remarks.into_iter().map(|remark| format!("'{name}': {}", remark.text)).collect())
}

fn with_remarks(why: &str, remarks: &[Remark]) -> String {
    let texts: Vec<_> = remarks.iter().map(|remark| &*remark.text).collect();
    if texts.is_empty() { why.to_owned() } else { format!("{why} ({})", texts.join(", ")) }
}

/// Returns the field of an object whose name is this one in any case.
fn field<'v>(value: &'v Value, name: &str) -> Option<&'v Value> {
    value.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}

impl Keys {
    /// Returns remarks on the first keys of an object that have no effect.
    fn remarks(&self, value: &Value) -> Vec<Remark> {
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
                let suggestion = near.map(|near| format!(", did you mean {near}?")).unwrap_or_default();
                format!("unknown key {key} of the {object}{suggestion}")
            } else {
                format!("no effect in this release: {key} of the {object}")
            };
            Some(Remark { text, is_unknown })
        });
        remarks.take(NAMED).collect()
    }

    /// Returns the first key of an object that promises clients what there is not.
    fn promise<'v>(&self, value: &'v Value) -> Option<&'v str> {
        let mut fields = value.as_object()?.iter();
        let promises = |key: &str, value: &Value| key != "kind" || is_mesh_kind(value);
        fields
            .find(|(key, value)| {
                let key = plain(key);
                self.refused_to_clients.contains(&&*key) && is_set(value) && promises(&key, value)
            })
            .map(|(key, _)| &**key)
    }
}

/// Returns a key in small letters and without underscores.
fn plain(key: &str) -> String {
    key.replace('_', "").to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn empty_values_ask_for_nothing() {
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
