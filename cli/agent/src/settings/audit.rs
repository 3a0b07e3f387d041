//! Parses the `audit` setting, which has Consul's format. Mistakes in this setting cause warnings instead of errors,
//! because release 0.2.0 accepted any value.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use super::kinds::{Kind, read, wrong};
use super::{PartialConfig, SETTINGS};

/// A destination for audit records. The `audit` module validates these values if the audit log is enabled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AuditSink {
    pub(crate) kind: Option<String>,
    pub(crate) format: Option<String>,
    pub(crate) path: Option<String>,
    pub(crate) delivery_guarantee: Option<String>,
    pub(crate) mode: Option<String>,
    pub(crate) rotate_bytes: Option<usize>,
    pub(crate) rotate_duration: Option<Duration>,
    pub(crate) rotate_max_files: Option<usize>,
}

impl Kind for BTreeMap<String, AuditSink> {
    const NAME: &'static str = "map of objects";

    fn read(key: &str, value: &Value, remarks: &mut Vec<String>) -> Result<Self, String> {
        let sinks = fields(key, "an object", value, remarks).into_iter();
        Ok(sinks.map(|(name, it)| (name.clone(), sink(&format!("{key}.{name}"), it, remarks))).collect())
    }

    /// Merges two maps. A sink in `over` completely replaces the sink of the same name.
    fn overlaid(mut self, over: Self) -> Self {
        self.extend(over);
        self
    }
}

/// Parses the value of `audit` into `config`. Adds a warning to `remarks` for each part that is ignored.
pub(super) fn read_block(config: &mut PartialConfig, value: &Value, remarks: &mut Vec<String>) {
    let earlier = remarks.len();
    for (name, value) in fields("audit", "an object", value, remarks) {
        let key = format!("audit.{}", name.to_ascii_lowercase());
        let result = match SETTINGS.iter().find(|setting| setting.keys.contains(&key.as_str())) {
            Some(setting) => (setting.read)(config, &key, value, remarks),
            None => Err(unknown(&key, "enabled, sink, reads and refuse_writes_on_failure")),
        };
        remarks.extend(result.err().map(|why| ignored(&why)));
    }
    if config.audit_enabled.is_none() && remarks.len() > earlier {
        remarks.push("the audit log records no requests unless audit.enabled is true".to_owned());
    }
}

fn ignored(why: &str) -> String {
    format!("ignoring a setting of the audit log: {why}")
}

fn unknown(key: &str, known: &str) -> String {
    format!("the key '{}' is unknown (the valid keys are {known})", key.escape_debug())
}

/// Returns the fields of an object, or of a list of objects.
fn fields<'v>(key: &str, expected: &str, value: &'v Value, remarks: &mut Vec<String>) -> Vec<(&'v String, &'v Value)> {
    match value {
        Value::Object(object) => object.iter().collect(),
        Value::Array(blocks) => blocks.iter().flat_map(|block| fields(key, expected, block, remarks)).collect(),
        Value::Null => Vec::new(),
        _ => {
            remarks.push(ignored(&wrong(key, expected, value)));
            Vec::new()
        }
    }
}

fn sink(path: &str, value: &Value, remarks: &mut Vec<String>) -> AuditSink {
    let mut sink = AuditSink::default();
    for (name, value) in fields(path, "a named block such as sink \"file\" { … }", value, remarks) {
        let key = &format!("{path}.{name}");
        let result = match &*name.to_ascii_lowercase() {
            "type" => read(&mut sink.kind, key, value, remarks),
            "format" => read(&mut sink.format, key, value, remarks),
            "path" => read(&mut sink.path, key, value, remarks),
            "delivery_guarantee" => read(&mut sink.delivery_guarantee, key, value, remarks),
            "mode" => read(&mut sink.mode, key, value, remarks),
            "rotate_bytes" => read(&mut sink.rotate_bytes, key, value, remarks),
            "rotate_duration" => read(&mut sink.rotate_duration, key, value, remarks),
            "rotate_max_files" => read(&mut sink.rotate_max_files, key, value, remarks),
            _ => Err(unknown(
                key,
                "type, format, path, delivery_guarantee, mode, rotate_bytes, rotate_duration and rotate_max_files",
            )),
        };
        remarks.extend(result.err().map(|why| ignored(&why)));
    }
    sink
}
