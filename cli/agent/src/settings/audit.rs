//! Parses the `audit` setting, which has Consul's format.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use super::kinds::{Kind, read, wrong};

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
        let sinks = fields(key, "an object", value)?.into_iter();
        sinks.map(|(name, it)| Ok((name.clone(), sink(&format!("{key}.{name}"), it, remarks)?))).collect()
    }

    /// Merges two maps. A sink in `over` completely replaces the sink of the same name.
    fn overlaid(mut self, over: Self) -> Self {
        self.extend(over);
        self
    }
}

/// Returns the fields of an object, or of a list of objects.
pub(super) fn fields<'v>(key: &str, expected: &str, value: &'v Value) -> Result<Vec<(&'v String, &'v Value)>, String> {
    match value {
        Value::Object(object) => Ok(object.iter().collect()),
        Value::Array(blocks) => {
            let all = blocks.iter().map(|block| fields(key, expected, block));
            Ok(all.collect::<Result<Vec<_>, _>>()?.concat())
        }
        Value::Null => Ok(Vec::new()),
        _ => Err(wrong(key, expected, value)),
    }
}

fn sink(path: &str, value: &Value, remarks: &mut Vec<String>) -> Result<AuditSink, String> {
    let mut sink = AuditSink::default();
    for (name, value) in fields(path, "a named block such as sink \"file\" { … }", value)? {
        let key = &format!("{path}.{name}");
        match &*name.to_ascii_lowercase() {
            "type" => read(&mut sink.kind, key, value, remarks),
            "format" => read(&mut sink.format, key, value, remarks),
            "path" => read(&mut sink.path, key, value, remarks),
            "delivery_guarantee" => read(&mut sink.delivery_guarantee, key, value, remarks),
            "mode" => read(&mut sink.mode, key, value, remarks),
            "rotate_bytes" => read(&mut sink.rotate_bytes, key, value, remarks),
            "rotate_duration" => read(&mut sink.rotate_duration, key, value, remarks),
            "rotate_max_files" => read(&mut sink.rotate_max_files, key, value, remarks),
            _ => Err(format!(
                "unknown key {} in {path}: the valid keys are type, format, path, delivery_guarantee, mode, \
                 rotate_bytes, rotate_duration and rotate_max_files",
                name.escape_debug()
            )),
        }?;
    }
    Ok(sink)
}
