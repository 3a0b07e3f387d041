//! Generates HTTP requests, each with the record that `docs/reference/http.md` promises for it.

use lictor_core::rng::Rng;
use serde_json::{Value, json};

/// The secret of a token that does not exist.
pub(super) const UNKNOWN_TOKEN: &str = "hunter2";

/// A request and its expected record.
#[derive(Debug)]
pub(super) struct Drawn {
    pub(super) method: &'static str,
    /// The URL after `/v1/`.
    pub(super) target: String,
    pub(super) body: String,
    /// The fields of the record that depend only on the request.
    pub(super) expected: Value,
}

/// Generates a URL-safe key. Returns `(key, masked)`, where `masked` is the form expected in the audit record, with
/// secrets hidden. `has_unknown_token` is true if the agent treats [`UNKNOWN_TOKEN`] as the request's secret.
fn draw_key(rng: &mut Rng, has_unknown_token: bool) -> (String, String) {
    let same = |key: String| (key.clone(), key);
    match rng.below(8) {
        0 => {
            // A small set of IDs keeps the store small.
            let id = Rng::seeded(rng.below(3)).uuid().to_string();
            (format!("audit/{id}/job"), format!("audit/{}-***/job", &id[..8]))
        }
        1 | 2 if has_unknown_token => (format!("audit/{UNKNOWN_TOKEN}/x"), "audit/***/x".to_owned()),
        // Only whole words are masked.
        3 => same(format!("audit/x{UNKNOWN_TOKEN}")),
        4 => same(format!("audit/{UNKNOWN_TOKEN}x")),
        5 => same("audit/acls/token=abc".to_owned()),
        _ => same(format!("audit/{}", rng.below(3))),
    }
}

/// Generates an unusual KV key to send in a JSON body. Returns the key and its expected form in the audit record. That
/// form may have a secret masked.
fn draw_unusual_key(rng: &mut Rng) -> (String, String) {
    let long = |bytes: usize| format!("audit/{}", "k".repeat(bytes - 6));
    match rng.below(4) {
        0 => (long(513), long(513)),
        1 => ("audit/a&token=classified".to_owned(), "audit/a&token=***".to_owned()),
        2 => ("audit/eyJhbGciOiJub25lIn0.e30.classified/a".to_owned(), "audit/***/a".to_owned()),
        _ => ("audit/two\nlines\u{2028}".to_owned(), "audit/two\nlines\u{2028}".to_owned()),
    }
}

pub(super) fn draw(rng: &mut Rng, has_unknown_token: bool) -> Drawn {
    let (key, name) = draw_key(rng, has_unknown_token);
    let object = |kind: &str, name: &str| json!({ "type": kind, "name": name });
    let written = |name: &str, verb: &str| json!({ "type": "key", "name": name, "verb": verb });
    let mut body = "classified".to_owned();
    let (method, target, route, operation, objects) = match rng.below(10) {
        0 | 1 => ("PUT", format!("kv/{key}"), "kv/<key>", "kv.put", vec![written(&name, "set")]),
        2 => ("PUT", format!("kv/{key}?cas=0"), "kv/<key>", "kv.put", vec![written(&name, "cas")]),
        3 => ("DELETE", format!("kv/{key}"), "kv/<key>", "kv.delete", vec![object("key", &name)]),
        4 => ("GET", format!("kv/{key}"), "kv/<key>", "kv.get", vec![object("key", &name)]),
        5 => ("GET", format!("history/kv/{key}"), "history/kv/<key>", "history.versions", vec![object("key", &name)]),
        6 => {
            let id = rng.uuid().to_string();
            let objects = vec![object("session", &format!("{}-***", &id[..8]))];
            ("PUT", format!("session/destroy/{id}"), "session/destroy/<ID>", "session.destroy", objects)
        }
        7 => {
            let objects =
                vec![object("key-or-prefix", "audit/"), object("key-or-prefix", "b"), object("service", "web")];
            ("GET", "changes?key=b&key=audit/1&prefix=audit/&service=Web".to_owned(), "changes", "changes", objects)
        }
        _ => {
            let (other, other_name) = draw_unusual_key(rng);
            body = json!([key, other].map(|key| json!({ "KV": { "Verb": "delete", "Key": key } }))).to_string();
            ("PUT", "txn".to_owned(), "txn", "txn", vec![written(&name, "delete"), written(&other_name, "delete")])
        }
    };
    let expected = json!({
        "access": if method == "GET" { "read" } else { "write" },
        "operation": operation,
        "endpoint": format!("{method} /v1/{route}"),
        "objects": objects,
    });
    Drawn { method, target, body: if method == "PUT" { body } else { String::new() }, expected }
}
