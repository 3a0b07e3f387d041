//! Checks that the OpenAPI description avoids the names and types from which OpenAPI Generator makes broken clients.
//! `.ci/openapi` runs the generator itself.

use std::collections::BTreeSet;
use std::fs;

use serde_json::{Map, Value, json};

/// The names that every Go client declares, besides those that start with `Nullable` or `NewNullable`.
const GO_NAMES: &str = "APIClient APIKey APIResponse BasicAuth CacheExpires Configuration GenericOpenAPIError IsNil \
                        MappedNullable NewAPIClient NewAPIResponse NewAPIResponseWithError NewConfiguration PtrBool \
                        PtrFloat32 PtrFloat64 PtrInt PtrInt32 PtrInt64 PtrString PtrTime ServerConfiguration \
                        ServerConfigurations ServerVariable";
/// The types for which every Go client declares `NullableX`.
const GO_NULLABLES: &str = "Bool Float32 Float64 Int Int32 Int64 String Time";

fn description() -> Value {
    serde_json::from_slice(&fs::read("../../docs/reference/openapi.json").unwrap()).unwrap()
}

/// Returns all objects in a value, at any depth.
fn objects(value: &Value) -> Vec<&Map<String, Value>> {
    match value {
        Value::Object(object) => object.values().flat_map(objects).chain([object]).collect(),
        Value::Array(items) => items.iter().flat_map(objects).collect(),
        _ => Vec::new(),
    }
}

/// Converts a name such as `node-meta` to `NodeMeta`.
fn go_name(name: &str) -> String {
    let words = name.split(['_', '-', ' ', '.']).filter(|word| !word.is_empty());
    words.map(|word| word[..1].to_uppercase() + &word[1..]).collect()
}

/// Returns the identifiers that Go declares for each name. `*` in `forms` stands for the name.
fn declared<'n>(names: impl IntoIterator<Item = &'n str>, forms: &str) -> Vec<String> {
    names.into_iter().flat_map(|name| forms.split(' ').map(move |form| form.replace('*', &go_name(name)))).collect()
}

/// Returns the identifiers that a Go client would declare twice in one scope.
fn go_collisions(description: &Value) -> Vec<String> {
    let schemas = description["components"]["schemas"].as_object().unwrap();
    let mut package = declared(GO_NAMES.split_whitespace(), "*");
    package.extend(declared(GO_NULLABLES.split(' '), "Nullable* NewNullable*"));
    package.extend(declared(schemas.keys().map(String::as_str), "* New* New*WithDefaults Nullable* NewNullable*"));

    let mut scopes = Vec::new();
    for (name, schema) in schemas {
        // The values of a named enumeration become constants without a prefix.
        let values = schema["enum"].as_array().into_iter().flatten();
        package.extend(values.map(|value| value.as_str().unwrap().to_uppercase()));

        let fields = schema["properties"].as_object().into_iter().flat_map(Map::keys).map(String::as_str);
        let mut members = declared(fields, "* Get* Get*Ok Has* Set* Set*Nil Unset*");
        members.extend(["AdditionalProperties", "MarshalJSON", "ToMap", "UnmarshalJSON"].map(str::to_owned));
        scopes.push((name.as_str(), members));
    }
    for operation in objects(&description["paths"]) {
        let Some(id) = operation.get("operationId").and_then(Value::as_str) else { continue };
        package.extend(declared([id], "Api*Request"));

        // Each parameter and the body become a method of the request.
        let parameters = operation["parameters"].as_array().unwrap().iter().map(|parameter| {
            let shared = parameter["$ref"].as_str().and_then(|path| description.pointer(&path[1..]));
            shared.unwrap_or(parameter)["name"].as_str().unwrap()
        });
        let body = operation.get("requestBody").map(|body| {
            let schema = body["content"]["application/json"]["schema"]["$ref"].as_str();
            schema.map_or("Body", |path| path.trim_start_matches("#/components/schemas/"))
        });
        scopes.push((id, declared(parameters.chain(body).chain(["ApiService", "Execute"]), "*")));
    }
    scopes.push(("package", package));

    let mut collisions = Vec::new();
    for (scope, names) in scopes {
        let mut seen = BTreeSet::new();
        collisions.extend(names.iter().filter(|name| !seen.insert(*name)).map(|name| format!("{scope}.{name}")));
    }
    collisions
}

#[test]
fn go_client_declares_no_name_twice() {
    let collisions = go_collisions(&description());
    assert!(collisions.is_empty(), "rename the schemas, fields or parameters behind {collisions:?}");
}

#[test]
fn go_collisions_are_found_in_each_scope() {
    let description = json!({
        "paths": { "/": { "get": { "operationId": "read", "parameters": [{ "name": "execute" }] } } },
        "components": { "schemas": { "A": { "properties": { "B": {}, "set_b": {} } }, "NewA": {} } },
    });
    assert_eq!(go_collisions(&description), ["A.SetB", "read.Execute", "package.NewA"]);
}

/// With any other format, Go, Java and C# get a type of 32 bits.
#[test]
fn numbers_have_64_bits() {
    for schema in objects(&description()) {
        let wanted = match schema.get("type").and_then(Value::as_str) {
            Some("integer") => "int64",
            Some("number") => "double",
            _ => continue,
        };
        assert_eq!(schema.get("format"), Some(&json!(wanted)), "{schema:?}");
    }
}

/// TypeScript gets an empty interface for other uses of `anyOf`, and does not convert the objects in alternative lists.
#[test]
fn alternatives_have_a_type() {
    for schema in objects(&description()) {
        if let Some(Value::Array(choices)) = schema.get("anyOf") {
            assert!(choices.len() == 2 && choices[1]["type"] == "null", "use oneOf: {schema:?}");
        }
        if let Some(Value::Array(choices)) = schema.get("oneOf") {
            assert!(choices.iter().all(|choice| choice["type"] != "array"), "use a list of oneOf: {schema:?}");
        }
    }
}
