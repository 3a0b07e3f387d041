//! Judgement of definitions, wherever they come from: whether they can be carried out, and what in them has no effect.
//!
//! A service whose check is missing looks healthy. So a check is run, or its definition is refused with the keys that nobody
//! knows. Keys that change nothing about that are taken, and remarked on.

use lictor_core::api::agent::{CheckDefinition, Definitions, ServiceDefinition};
use lictor_core::config::Local;
use lictor_core::registrations::{self, Origin};
use serde_json::Value;

use crate::spelling::nearest;
use crate::unsupported::{asks, is_mesh_kind};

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
        if !registrations::names_a_kind(check) && own.iter().any(|remark| remark.is_unknown) {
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
    let judged = registrations::judge(definitions, &options, origin);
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
            if self.known.contains(&&*plain) || (!is_unknown && !asks(value)) {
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
                self.refused_to_clients.contains(&&*key) && asks(value) && promises(&key, value)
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
            assert!(!asks(&nothing), "{nothing}");
        }
        for something in [json!("connect-proxy"), json!({ "SidecarService": {} }), json!([{ "Port": 1 }]), json!(true)]
        {
            assert!(asks(&something), "{something}");
        }
    }
}
