//! Formats output lines as JSON objects with the fields of Consul's logs (`log_json`).

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use serde_json::json;
use tracing::Level;

use super::time::timestamp;

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// Switches all further output to JSON.
pub(crate) fn enable() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

/// Formats `text` as one line of JSON, or returns `None` if JSON output is disabled. The word before the first colon
/// becomes the module name. For example, the module of `http: GET /v1/kv/a` is `http`.
pub(crate) fn json_line(level: Level, text: &str) -> Option<String> {
    IS_ENABLED.load(Ordering::Relaxed).then(|| object(level, text))
}

fn object(level: Level, text: &str) -> String {
    let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_lowercase());
    let (module, message) = match text.split_once(": ") {
        Some((module, message)) if is_word(module) => (Some(module), message),
        _ => (None, text),
    };
    let mut object = json!({
        "@level": level.as_str().to_ascii_lowercase(), "@message": message, "@timestamp": timestamp()
    });
    if let Some(module) = module {
        object["@module"] = module.into();
    }
    format!("{object}\n")
}

/// Converts lines of the text log to JSON, for `/v1/agent/monitor?logjson`.
pub(crate) fn converted(lines: &[u8]) -> Bytes {
    let convert = |line: &str| {
        let (level, text) = line.split_once(" [").and_then(|(_, rest)| rest.split_once("] ")).unwrap_or(("WARN", line));
        // The text log uses Consul's level name `ERR`, which `Level` cannot parse, so fall back to `ERROR`.
        object(level.parse().unwrap_or(Level::ERROR), text)
    };
    String::from_utf8_lossy(lines).lines().map(convert).collect::<String>().into()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn line_has_the_fields_of_consuls_logs() {
        for (text, module, message) in [
            ("http: GET /v1/kv/a: 200", Some("http"), "GET /v1/kv/a: 200"),
            ("a datagram is not sent: \"no\"\n\u{1b}[2J", None, "a datagram is not sent: \"no\"\n\u{1b}[2J"),
            (": ", None, ": "),
        ] {
            let line = object(Level::ERROR, text);
            assert_eq!(line.lines().count(), 1, "{line}");
            let object: Value = serde_json::from_str(&line).unwrap();
            assert_eq!((&object["@level"], &object["@message"]), (&json!("error"), &json!(message)));
            assert_eq!(object.get("@module").and_then(Value::as_str), module);
            let time = object["@timestamp"].as_str().unwrap().replace(|c: char| c.is_ascii_digit(), "9");
            assert_eq!(time, "9999-99-99T99:99:99.999999Z");
        }
    }
}
