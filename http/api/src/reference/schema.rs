//! Converts the types and objects of the sources to JSON Schema.

use serde_json::{Map, Value, json};

use super::source::{Field, Source};

/// Returns the schema of a type such as `map<string[]> | null`. Panics if the type names an unknown object.
pub(super) fn of_type(source: &Source, kind: &str) -> Value {
    if let Some(item) = kind.strip_prefix('(').and_then(|rest| rest.strip_suffix(")[]")) {
        return json!({ "type": "array", "items": of_type(source, item) });
    }
    let choices: Vec<&str> = kind.split(" | ").collect();
    if choices.iter().all(|choice| choice.starts_with('\'')) {
        let words: Vec<_> = choices.iter().map(|choice| choice.trim_matches('\'')).collect();
        return json!({ "type": "string", "enum": words });
    }
    if choices.len() > 1 {
        let schemas: Vec<_> = choices.iter().map(|choice| of_type(source, choice)).collect();
        // OpenAPI Generator gives an `anyOf` a type only if the alternative is `null`.
        let keyword = if choices.contains(&"null") { "anyOf" } else { "oneOf" };
        return json!({ keyword: schemas });
    }
    if let Some(item) = kind.strip_suffix("[]") {
        return json!({ "type": "array", "items": of_type(source, item) });
    }
    if let Some(value) = kind.strip_prefix("map<").and_then(|rest| rest.strip_suffix('>')) {
        return json!({ "type": "object", "additionalProperties": of_type(source, value) });
    }
    match kind {
        "string" | "boolean" | "object" | "null" => json!({ "type": kind }),
        "number" => json!({ "type": "number", "format": "double" }),
        "integer" => json!({ "type": "integer", "format": "int64" }),
        "unsigned" => json!({ "type": "integer", "format": "int64", "minimum": 0 }),
        "digits" => json!({ "type": "string", "pattern": "^[0-9]+$" }),
        "base64" => json!({ "type": "string", "contentEncoding": "base64" }),
        "duration" => json!({ "type": "string", "format": "go-duration" }),
        "time" => json!({ "type": "string", "format": "date-time" }),
        "flag" => json!({ "$ref": "#/components/schemas/Flag" }),
        name => {
            source.object(name);
            json!({ "$ref": format!("#/components/schemas/{name}") })
        }
    }
}

/// Returns the schema of a parameter that is on if it is present. It is no boolean, because generated clients would send
/// `recurse=false`, which a deletion rejects.
pub(super) fn flag() -> Value {
    json!({ "type": "string", "enum": ["true"], "description": "A flag. Omit it to turn it off." })
}

/// Returns the schema of an object. The schema permits further fields, because later releases may add some.
pub(super) fn of_object(source: &Source, name: &str) -> Value {
    let (object, fields) = (source.object(name), source.fields(name));
    let property = |field: &&Field| {
        let mut schema = of_type(source, &field.kind);
        schema["description"] = without_links(&field.about).into();
        (field.name.clone(), schema)
    };
    let properties: Map<_, _> = fields.iter().map(property).collect();
    assert_eq!(properties.len(), fields.len(), "{name} has a field twice");
    let mut schema = json!({ "type": "object", "description": without_links(&object.about), "properties": properties });
    let required: Vec<_> = fields.iter().filter(|field| !field.is_optional).map(|field| &field.name).collect();
    if !required.is_empty() {
        schema["required"] = json!(required);
    }
    if object.example.is_some() {
        schema["examples"] = json!([example(source, name)]);
    }
    schema
}

/// Returns an object's example, with the examples that it refers to.
fn example(source: &Source, name: &str) -> Value {
    fn expand(source: &Source, value: &mut Value) {
        if let Some(name) = value.as_str().and_then(|text| text.strip_prefix('@')) {
            *value = example(source, name);
            return;
        }
        match value {
            Value::Array(items) => items.iter_mut().for_each(|item| expand(source, item)),
            Value::Object(fields) => fields.values_mut().for_each(|field| expand(source, field)),
            _ => {}
        }
    }
    let text = source.object(name).example.as_ref().unwrap_or_else(|| panic!("{name} needs an example"));
    let mut value = serde_json::from_str(text).unwrap_or_else(|error| panic!("the example of {name}: {error}"));
    expand(source, &mut value);
    value
}

/// Replaces each Markdown link with its text, because the agent serves the description without the manual.
pub(super) fn without_links(markdown: &str) -> String {
    let Some((before, after)) = markdown.split_once("](") else { return markdown.to_owned() };
    let (start, text) = before.rsplit_once('[').expect("a link begins with a bracket");
    let (_, rest) = after.split_once(')').expect("a link ends with a parenthesis");
    [start, text, without_links(rest).as_str()].concat()
}
