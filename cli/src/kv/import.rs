//! `lictor kv import`: stores exported entries.

use std::ffi::OsString;

use api_client::Op;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::Method;
use lictor_core::text_file;
use lictor_http::parse;
use serde_json::Value;

use super::export::Exported;
use super::{CommandError, normalized, put};
use crate::client::{self, Client};
use crate::hint;

/// Most bytes of an export.
const LONGEST: u64 = 1 << 30;

/// List with one entry.
const EXAMPLE: &str = r#"[{"key": "shop/name", "flags": 0, "value": "eA=="}]"#;

/// Imports entries that were exported with lictor kv export
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Imports entries that were exported with lictor kv export. DATA is either the JSON itself, @file\n\
                  to read a file, or - to read standard input.\n\n    \
                  $ lictor kv import @config.json"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: client::Options,
    /// Key prefix under which the imported keys are stored.
    #[arg(long, value_name = "prefix", default_value = "")]
    prefix: String,
    /// JSON to import, @file, or - for standard input.
    data: Vec<OsString>,
}

pub(super) fn run(args: Args) -> Result<(), CommandError> {
    let number = args.data.len();
    let data = match <[OsString; 1]>::try_from(args.data) {
        Ok([data]) => put::value(data, LONGEST)?,
        Err(_) if number == 0 => return Err(CommandError::error("Missing DATA argument")),
        Err(_) => return Err(CommandError::error(format!("Too many arguments (expected 1, got {number})"))),
    };
    let entries = text_file::decode(&data)
        .and_then(|text| read(text.as_bytes()))
        .map_err(|why| CommandError(format!("Cannot unmarshal data: {why}")))?;
    let failed = |error: client::Error| CommandError(format!("Error connecting to Lictor agent: {error}"));
    let client = Client::new(args.client).map_err(failed)?;
    if entries.is_empty() {
        hint::hint("Nothing was imported: the list of entries is empty.");
    }
    for Exported { key, flags, mut value } in entries {
        // Tools that encode in base64 break lines.
        value.retain(|c| !c.is_ascii_whitespace());
        let value = STANDARD
            .decode(&value)
            .map_err(|error| CommandError::error(format!("base 64 decoding value for key {key}: {error}")))?;
        let key = joined(&normalized(&args.prefix), key);
        let written = store(&client, &key, flags, &value);
        written.map_err(|error| CommandError::error(format!("Failed writing data for key {key}: {error}")))?;
        say!("Imported: {key}");
    }
    Ok(())
}

/// Stores an entry under exactly this key. A key such as `a//b` cannot be named in a URL, so it needs a transaction.
fn store(client: &Client, key: &str, flags: u64, value: &[u8]) -> Result<(), client::Error> {
    if normalized(key) == key {
        return client.call(|api| api.kv().put(key, value).flags(flags)).map(drop);
    }
    // The untyped request reports a rollback as an error with the agent's response.
    let request = client.api().request(Method::PUT, "txn").json(&[Op::set(key, value).flags(flags)]);
    client.call(|_| async { request.send().await?.ok() }).map(drop)
}

/// Returns a key below a prefix, with one slash between them.
fn joined(prefix: &str, key: String) -> String {
    match prefix.trim_end_matches('/') {
        "" => key,
        prefix => format!("{prefix}/{}", key.trim_start_matches('/')),
    }
}

/// Parses the entries. The error for invalid JSON has Go's wording.
fn read(data: &[u8]) -> Result<Vec<Exported>, String> {
    let Value::Array(entries) = parse::value(data)? else {
        return Err(format!("the data must be a JSON array of entries, in the format of lictor kv export: {EXAMPLE}"));
    };
    entries
        .into_iter()
        .zip(1..)
        .map(|(entry, number)| read_entry(entry).map_err(|why| format!("entry {number}: {why}")))
        .collect()
}

/// Reads an entry. An answer of /v1/kv has capital letters, and null for what is empty.
fn read_entry(entry: Value) -> Result<Exported, String> {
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
        let read = read(br#"[{"key": "a"}, {"key": "b", "flags": 9, "value": "MQ==", "namespace": "x"}]"#).unwrap();
        let exported = |key: &str, flags, value: &str| Exported { key: key.into(), flags, value: value.into() };
        assert_eq!(read, [exported("a", 0, ""), exported("b", 9, "MQ==")]);
        let answer = br#"[{"LockIndex": 0, "Key": "c", "Flags": 3, "Value": null, "CreateIndex": 9}, {"key": "d", "flags": null}]"#;
        assert_eq!(super::read(answer).unwrap(), [exported("c", 3, ""), exported("d", 0, "")]);
    }

    #[test]
    fn prefix_is_a_folder() {
        let key = |prefix: &str, key: &str| joined(prefix, key.to_owned());
        assert_eq!([key("", "a/"), key("x", "a/"), key("x/", "/a")], ["a/", "x/a/", "x/a"]);
    }

    #[test]
    fn invalid_json_is_reported_in_gos_wording() {
        assert_eq!(read(b"not json").unwrap_err(), "invalid character 'o' in literal null (expecting 'u')");
        for (data, why) in [
            (
                &br#"{"shop/name": "x"}"#[..],
                "the data must be a JSON array of entries, in the format of lictor kv export: [{",
            ),
            (br#"{"key": "a"}"#, "must be a JSON array"),
            (b"null", "must be a JSON array"),
            (br#"[{"key": "a"}, "b"]"#, "entry 2: expected a JSON object, as in"),
            (br#"[{"kee": "a"}]"#, "entry 1: missing field `key`"),
        ] {
            let error = read(data).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }
}
