//! The file format of `lictor kv export`. Both the CLI and the web UI use this module to import such files.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lictor_core::text_file;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{fields, go_json};

/// An example export with one entry, for error messages.
const EXAMPLE: &str = r#"[{"key": "shop/name", "flags": 0, "value": "eA=="}]"#;

/// The fields of an entry in an export, or in a response of `/v1/kv`.
const ENTRY_FIELDS: [&str; 11] = [
    "Key",
    "Flags",
    "Value",
    "LockIndex",
    "Session",
    "CreateIndex",
    "ModifyIndex",
    "TTL",
    "ExpiresAfter",
    "Namespace",
    "Partition",
];

/// An entry of an export.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Exported {
    /// The name of the key.
    pub key: String,
    /// The flags of the key.
    #[serde(default)]
    pub flags: u64,
    /// The value in base64.
    #[serde(default)]
    pub value: String,
}

impl Exported {
    /// Creates an entry, encoding `value` in base64.
    #[must_use]
    pub fn new(key: String, flags: u64, value: &[u8]) -> Self {
        Self { key, flags, value: STANDARD.encode(value) }
    }

    /// Decodes the value. Whitespace is ignored, because base64 tools often wrap lines.
    ///
    /// # Errors
    /// Fails if the value is not base64.
    pub fn decoded_value(&self) -> Result<Vec<u8>, String> {
        STANDARD.decode(self.value.split_ascii_whitespace().collect::<String>()).map_err(|error| error.to_string())
    }

    /// Returns `prefix` and the key, joined by exactly one slash.
    #[must_use]
    pub fn key_below(&self, prefix: &str) -> String {
        match prefix.trim_end_matches('/') {
            "" => self.key.clone(),
            prefix => format!("{prefix}/{}", self.key.trim_start_matches('/')),
        }
    }
}

/// Parses an export, or a response of `/v1/kv`, in any encoding that [`text_file::decode`] accepts.
///
/// # Errors
/// Fails if the data is not a list of entries. The error for invalid JSON has Go's wording.
pub fn parse(data: &[u8]) -> Result<Vec<Exported>, String> {
    let Value::Array(entries) = go_json::value(text_file::decode(data)?.as_bytes())? else {
        return Err(format!("the data must be a JSON array of entries, in the format of lictor kv export: {EXAMPLE}"));
    };
    entries
        .into_iter()
        .zip(1..)
        .map(|(entry, number)| parse_entry(entry).map_err(|why| format!("entry {number}: {why}")))
        .collect()
}

/// Parses an entry. Also accepts entries from a `/v1/kv` response, which have capitalized field names and `null` for an
/// empty value.
fn parse_entry(entry: Value) -> Result<Exported, String> {
    if entry.is_object() {
        // An entry with a misspelled `value` would empty its key.
        fields::object(&entry, |fields| fields.ignore(&ENTRY_FIELDS))?;
    }
    let Value::Object(fields) = entry else { return Err(format!("expected a JSON object, as in {EXAMPLE}")) };
    let given = fields.into_iter().filter(|(_, value)| !value.is_null());
    let fields = given.map(|(name, value)| (name.to_ascii_lowercase(), value)).collect();
    serde_json::from_value(Value::Object(fields)).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absent_fields_have_defaults() {
        let read = parse(br#"[{"key": "a"}, {"key": "b", "flags": 9, "value": "MQ==", "namespace": "x"}]"#).unwrap();
        let exported = |key: &str, flags, value: &str| Exported { key: key.into(), flags, value: value.into() };
        assert_eq!(read, [exported("a", 0, ""), exported("b", 9, "MQ==")]);
        let answer = br#"[{"LockIndex": 0, "Key": "c", "Flags": 3, "Value": null, "CreateIndex": 9}, {"key": "d", "flags": null}]"#;
        assert_eq!(parse(answer).unwrap(), [exported("c", 3, ""), exported("d", 0, "")]);
    }

    #[test]
    fn misspelled_value_is_refused() {
        assert!(parse(br#"[{"key": "a", "vaule": "MQ=="}]"#).unwrap_err().contains(r#"did you mean "Value"?"#));
    }

    #[test]
    fn prefix_is_a_folder() {
        let key = |prefix: &str, key: &str| Exported::new(key.to_owned(), 0, b"").key_below(prefix);
        assert_eq!([key("", "a/"), key("x", "a/"), key("x/", "/a")], ["a/", "x/a/", "x/a"]);
    }

    #[test]
    fn invalid_json_is_reported_in_gos_wording() {
        assert_eq!(parse(b"not json").unwrap_err(), "invalid character 'o' in literal null (expecting 'u')");
        for (data, why) in [
            (
                &br#"{"shop/name": "x"}"#[..],
                "the data must be a JSON array of entries, in the format of lictor kv export: [{",
            ),
            (br#"{"key": "a"}"#, "must be a JSON array"),
            (b"null", "must be a JSON array"),
            (br#"[{"key": "a"}, "b"]"#, "entry 2: expected a JSON object, as in"),
            (br#"[{"value": "MQ=="}]"#, "entry 1: missing field `key`"),
        ] {
            let error = parse(data).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }
}
