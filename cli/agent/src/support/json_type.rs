//! Names the types of JSON values, for errors that must not quote a secret.

use std::collections::BTreeSet;

use serde_json::Value;

/// Describes the type of a value without its content, such as "a list with number and string values".
pub(crate) fn describe(value: &Value) -> String {
    let name = |value: &Value| match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "list",
        Value::Object(_) => "object",
    };
    let (outer, inner): (_, BTreeSet<_>) = match value {
        Value::Null => return "null".to_owned(),
        Value::Array(items) => ("a list", items.iter().map(name).collect()),
        Value::Object(fields) => ("an object", fields.values().map(name).collect()),
        _ => return format!("a {}", name(value)),
    };
    if inner.is_empty() {
        return format!("an empty {}", name(value));
    }
    format!("{outer} with {} values", Vec::from_iter(inner).join(" and "))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn description_has_types_but_no_content() {
        for (value, expected) in [
            (json!("secret"), "a string"),
            (json!(7), "a number"),
            (json!([]), "an empty list"),
            (json!(["secret", 7, "secret"]), "a list with number and string values"),
            (json!({ "secret": ["secret"] }), "an object with list values"),
        ] {
            assert_eq!(describe(&value), expected);
        }
    }
}
