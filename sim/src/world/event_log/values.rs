//! Formats values and JSON bodies for the event log.

use std::fmt::Write as _;

use lictor_core::api::catalog::{Check, Node, Service};
use lictor_core::duration;
use lictor_core::time::Duration;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::text::{VALUE_BYTES, size};

/// The threshold for deciding whether a stored value starts with an operation ID. The value's first eight bytes are
/// read as a number. A number below the threshold is an ID. Ordinary text always yields a larger number.
const WRITER_LIMIT: usize = 1 << 56;

/// Maximum number of characters shown for a text value.
const TEXT_CHARACTERS: usize = 64;

/// The JSON key that marks preformatted text. If an object has only this key, the key's value is printed as is.
const FORMATTED: &str = "\0";

/// Fields that are printed first in an object, because long lines are truncated at the end.
const FIRST: [&str; 8] = ["Verb", "Key", "Value", "ID", "CheckID", "Name", "Node", "Service"];

/// The names of the fields in engine types that hold maps with user-defined keys.
const USER_MAPS: [&str; 8] =
    ["meta", "node_meta", "service_meta", "tagged_addresses", "header", "tags", "keys", "errors"];

/// Returns the ID of the operation that wrote a value, or `None` if the value has a workload-specific format such as
/// text.
pub(crate) fn writer_of(value: &[u8]) -> Option<usize> {
    let number = u64::from_le_bytes(*value.first_chunk::<8>()?);
    usize::try_from(number).ok().filter(|writer| *writer < WRITER_LIMIT)
}

/// Formats a stored value. Text appears in quotes. A value that holds an operation ID appears as a number, such as
/// `#7`. Other bytes appear in hexadecimal.
pub(super) fn value(bytes: &[u8]) -> String {
    if let Some(writer) = writer_of(bytes) {
        return format!("#{writer}");
    }
    let Ok(text) = std::str::from_utf8(bytes) else {
        let mut hex = "0x".to_owned();
        for byte in bytes.iter().take(VALUE_BYTES) {
            let _ = write!(hex, "{byte:02x}");
        }
        return if bytes.len() > VALUE_BYTES { format!("{hex}… ({})", size(bytes.len())) } else { hex };
    };
    match text.char_indices().nth(TEXT_CHARACTERS) {
        Some((end, _)) => format!("{} ({})", quote(&format!("{}…", &text[..end])), size(bytes.len())),
        None => quote(text),
    }
}

/// Puts text in quotes. If the text contains double quotes, as JSON does, single quotes are used to avoid escapes.
fn quote(text: &str) -> String {
    let is_plain = !text.contains(|c: char| c == '\'' || c.is_control());
    if text.contains('"') && is_plain { format!("'{text}'") } else { format!("{text:?}") }
}

/// Converts bytes to a JSON field for the event log. The field shows the readable text from [`value`], whereas the HTTP
/// API would use Base64.
pub(super) fn field(bytes: &[u8]) -> Value {
    if bytes.is_empty() { Value::Null } else { json!({ FORMATTED: value(bytes) }) }
}

/// Returns a duration as the HTTP API writes it, or null for zero.
pub(super) fn time(time: Duration) -> Value {
    if time.is_zero() { Value::Null } else { duration::format(time).into() }
}

/// Converts an engine type to JSON in the style of the HTTP API, with keys in `PascalCase` and durations as strings.
pub(super) fn record(record: &impl Serialize) -> Value {
    restyle(serde_json::to_value(record).unwrap_or_else(|_| "…".into()))
}

fn restyle(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(restyle).collect(),
        Value::Object(fields) => match ["secs", "nanos"].map(|key| fields.get(key).and_then(Value::as_u64)) {
            [Some(seconds), Some(nanos)] => time(Duration::new(seconds, nanos as u32)),
            _ => {
                let field = |(key, value): (String, Value)| {
                    (pascal_case(&key), if USER_MAPS.contains(&key.as_str()) { value } else { restyle(value) })
                };
                Value::Object(fields.into_iter().map(field).collect())
            }
        },
        other => other,
    }
}

fn pascal_case(key: &str) -> String {
    let word = |word: &str| match word {
        "id" | "ttl" | "http" | "tcp" | "tls" | "dns" | "grpc" => word.to_uppercase(),
        _ => word.chars().take(1).flat_map(char::to_uppercase).chain(word.chars().skip(1)).collect(),
    };
    key.split('_').map(word).collect()
}

pub(super) fn node(node: &Node) -> Value {
    json!({
        "ID": node.id,
        "Node": node.name,
        "Address": node.address,
        "TaggedAddresses": node.tagged_addresses,
        "Meta": node.meta,
        "CreateIndex": node.create_index,
        "ModifyIndex": node.modify_index,
    })
}

pub(super) fn service(service: &Service) -> Value {
    let fields = json!({
        "ID": service.id,
        "Node": service.node,
        "Service": service.name,
        "Tags": service.tags,
        "Address": service.address,
        "Port": service.port,
        "Meta": service.meta,
        "EnableTagOverride": service.enable_tag_override,
        "CreateIndex": service.create_index,
        "ModifyIndex": service.modify_index,
    });
    extended(fields, record(&service.details))
}

pub(super) fn check(check: &Check) -> Value {
    extended(record(check), json!({ "ID": null, "CheckID": check.id, "Kind": null, "Type": check.kind }))
}

/// Merges the fields of `more` into `object`, replacing any fields with the same name.
pub(super) fn extended(mut object: Value, more: Value) -> Value {
    if let (Value::Object(fields), Value::Object(more)) = (&mut object, more) {
        fields.extend(more);
    }
    object
}

/// Formats JSON on one line, without the fields that are empty, zero or false.
pub(super) fn compact(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("[{}]", items.iter().map(compact).collect::<Vec<_>>().join(",")),
        Value::Object(fields) => match fields.get(FORMATTED).and_then(Value::as_str) {
            Some(text) => text.to_owned(),
            None => compact_object(fields),
        },
        other => other.to_string(),
    }
}

fn compact_object(fields: &Map<String, Value>) -> String {
    let is_empty = |text: &str| {
        ["null", "false", "0", "\"\"", "[]", "{}", "\"00000000-0000-0000-0000-000000000000\""].contains(&text)
    };
    let mut fields: Vec<_> =
        fields.iter().map(|(key, value)| (key, compact(value))).filter(|(_, text)| !is_empty(text)).collect();
    fields.sort_by_key(|(key, _)| FIRST.iter().position(|first| first == key).unwrap_or(FIRST.len()));
    format!("{{{}}}", fields.iter().map(|(key, text)| format!("{key:?}:{text}")).collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_values_are_shown_in_full() {
        assert_eq!(value(b"3"), r#""3""#);
        assert_eq!(value(b""), r#""""#);
        assert_eq!(value("gr\u{fc}n\n".as_bytes()), "\"gr\u{fc}n\\n\"");
        assert_eq!(value(br#"{"a": 1}"#), r#"'{"a": 1}'"#);
        assert_eq!(value(&7_u64.to_le_bytes()), "#7");
        assert_eq!(value(b"\xff\x00"), "0xff00");
    }

    #[test]
    fn long_values_are_truncated() {
        let text = "\u{e9}".repeat(1024);
        assert_eq!(value(text.as_bytes()), format!("\"{}…\" (2.0 KiB)", "\u{e9}".repeat(64)));
        assert_eq!(value(&[0xff; 17]), format!("0x{}… (17 B)", "ff".repeat(16)));
    }

    #[test]
    fn records_preserve_user_defined_keys() {
        let fields = json!({ "check_id": "c", "meta": { "my_key": "v" }, "port": 0, "ttl": Duration::from_secs(90) });
        assert_eq!(compact(&record(&fields)), r#"{"CheckID":"c","Meta":{"my_key":"v"},"TTL":"1m30s"}"#);
    }
}
