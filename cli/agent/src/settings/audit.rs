//! The `sink` blocks of the `audit` setting, in Consul's format.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use crate::settings::{Kind, wrong};

/// A destination of audit records. The `audit` module validates the values if the log is enabled.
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
        let sinks = value.as_object().ok_or_else(|| wrong(key, "an object", value))?;
        sinks.iter().map(|(name, it)| Ok((name.clone(), sink(&format!("{key}.{name}"), it, remarks)?))).collect()
    }

    /// Replaces a sink as a whole.
    fn overlaid(mut self, over: Self) -> Self {
        self.extend(over);
        self
    }
}

fn sink(path: &str, value: &Value, remarks: &mut Vec<String>) -> Result<AuditSink, String> {
    use super::kinds::read;
    let fields = value.as_object().ok_or_else(|| wrong(path, "a named block such as sink \"file\" { … }", value))?;
    let mut sink = AuditSink::default();
    for (name, value) in fields {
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
                "'{path}' has the unknown key {name:?}: the keys are type, format, path, delivery_guarantee, mode, \
                 rotate_bytes, rotate_duration and rotate_max_files"
            )),
        }?;
    }
    Ok(sink)
}
