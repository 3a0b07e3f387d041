//! Finds the fields of a request body that its parser did not ask for. Dropping such a field could widen a write, as
//! with `Prefix` instead of `Key`, or remove a condition.

use lictor_core::spelling::nearest;
use serde_json::{Map, Value};

use super::{entry, in_path, is_spelling_of};

/// The fields by which Consul Enterprise selects a scope. Any object may name the default scope.
const SCOPES: [&str; 2] = ["Namespace", "Partition"];

/// Returns the error for the first field of `object` whose value would be dropped. `asked` lists the names that the
/// parser asked for, separated by spaces. `path` is empty for the root object.
pub(super) fn find(object: &Map<String, Value>, asked: &str, path: &str) -> Option<String> {
    let names = || asked.split_ascii_whitespace();
    object.iter().filter(|(_, value)| !is_empty(value)).find_map(|(key, value)| {
        let place = || format!("{:?}{}{path}", in_path(key), if path.is_empty() { "" } else { " in " });
        if let Some(name) = names().find(|name| is_spelling_of(key, name)) {
            let (used_key, used_value) = entry(object, name)?;
            return (used_key != key && used_value != value).then(|| {
                format!("json: the field {} contradicts {:?}: remove one of them", place(), in_path(used_key))
            });
        }
        if SCOPES.iter().any(|scope| is_spelling_of(key, scope)) {
            return (*value != "default")
                .then(|| format!("json: the field {} is a Consul Enterprise feature: remove it", place()));
        }
        let remedy = match similar(key, asked) {
            Some(name) => format!("did you mean {name:?}?"),
            None => "remove it, or correct its name".to_owned(),
        };
        Some(format!("json: unknown field {}: {remedy}", place()))
    })
}

/// Returns whether a value is a zero value of Go. Clients send the unset fields of their own types like this.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(values) => values.is_empty(),
        Value::Object(fields) => fields.values().all(is_empty),
    }
}

/// Returns the name in `asked` of which `key` is probably a misspelling.
fn similar<'a>(key: &str, asked: &'a str) -> Option<&'a str> {
    let lowercase = asked.to_ascii_lowercase();
    let near = nearest(&key.replace('_', "").to_ascii_lowercase(), lowercase.split_ascii_whitespace())?;
    asked.split_ascii_whitespace().find(|name| name.eq_ignore_ascii_case(near))
}
