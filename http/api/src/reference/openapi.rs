//! Generates `docs/reference/openapi.json`.

use std::collections::BTreeSet;

use lictor_types::routes::{Outcome, Variant};
use serde_json::{Map, Value, json};

use super::schema::{self, without_links};
use super::source::{Field, Source, in_scope};
use super::subjects;
use crate::form::Route;
use crate::routes;

/// The error statuses that any route can return.
const COMMON_ERRORS: [u16; 5] = [400, 403, 429, 500, 503];

/// The length up to which a list or object is written on one line.
const LINE_BYTES: usize = 160;

/// Returns the OpenAPI description as JSON text.
pub(super) fn description(source: &Source) -> String {
    let mut paths = json!({});
    for route in routes::all() {
        let path = format!("/v1/{}{}", route.path, route.name.replace('<', "{").replace('>', "}"));
        for method in route.methods.split(", ") {
            paths[&path][method.to_lowercase()] = operation(source, route, method);
        }
    }
    let tags: Vec<_> = subjects().map(|(subject, _)| json!({ "name": subject })).collect();
    let sections = [
        ("openapi", json!("3.1.0")),
        ("info", json!({ "title": "Lictor", "version": "1", "description": source.common.introduction.trim() })),
        ("servers", json!([{ "url": "http://localhost:8500" }])),
        ("security", json!([{ "token": [] }, { "bearer": [] }, { "queryToken": [] }, {}])),
        ("tags", json!(tags)),
        ("paths", paths),
        ("components", components(source)),
    ];
    let sections = sections.map(|(name, value)| format!("  \"{name}\": {}", indented(&value, "  ")));
    format!("{{\n{}\n}}\n", sections.join(",\n"))
}

fn components(source: &Source) -> Value {
    let common = &source.common;
    let mut components = json!({
        "securitySchemes": {
            "token": { "type": "apiKey", "in": "header", "name": "X-Consul-Token", "description": "The secret of an ACL token." },
            "bearer": { "type": "http", "scheme": "bearer", "description": "The secret, if `X-Consul-Token` is absent." },
            "queryToken": {
                "type": "apiKey", "in": "query", "name": "token",
                "description": "The secret, which overrides both headers. Proxies may log it.",
            },
        },
        "responses": { "Error": error("Another error.") },
    });
    for name in source.objects.keys() {
        components["schemas"][name] = schema::of_object(source, name);
    }
    components["schemas"]["Flag"] = schema::flag();
    for (fields, place) in [(&common.parameters, "query"), (&common.request_headers, "header")] {
        for field in fields {
            components["parameters"][component_name(field)] = parameter(source, field, place);
        }
    }
    for field in &common.response_headers {
        components["headers"][&field.name] = described(source, field);
    }
    for (status, about) in common.statuses.iter().filter(|(status, _)| *status != 200) {
        let mut response = error(about);
        match status {
            301 => response = json!({ "description": without_links(about), "content": { "text/html": {} } }),
            429 | 503 => response["headers"] = json!({ "Retry-After": reference("headers", "Retry-After") }),
            _ => {}
        }
        components["responses"][format!("Status{status}")] = response;
    }
    components
}

fn operation(source: &Source, route: &Route, method: &str) -> Value {
    let variant = route.variants.iter().find(|variant| variant.method == method);
    let is_id_shared = variant.is_none() && route.methods.split(", ").count() > route.variants.len() + 1;
    let route = match variant {
        Some(&Variant { id, body, reply, errors, .. }) => &Route { id, body, reply, errors, ..*route },
        None => route,
    };
    let id = if is_id_shared { format!("{}_{method}", route.id) } else { route.id.to_owned() };
    let text = without_links(route.summary);
    let (summary, details) = text.split_once(". ").unwrap_or((text.as_str(), ""));
    let needs = if route.needs.is_empty() { "none" } else { route.needs.trim_end_matches('.') };
    let mut json = json!({
        "operationId": camel_case(&id),
        "tags": [route.subject],
        "summary": summary.trim_end_matches('.'),
        "description": format!("{details}\n\nPermissions: {needs}.").trim_start(),
        "parameters": parameters(source, route),
        "responses": responses(source, route, method),
    });
    let body = route.body;
    if !body.is_empty() {
        json["requestBody"] =
            json!({ "required": !body.ends_with('?'), "content": content(source, body.trim_end_matches('?')) });
    }
    json
}

/// Converts a name such as `READ_KEY` to `readKey`.
fn camel_case(name: &str) -> String {
    let mut words = name.split('_');
    let first = words.next().unwrap_or_default().to_lowercase();
    words.fold(first, |start, word| format!("{start}{}{}", &word[..1], word[1..].to_lowercase()))
}

fn parameters(source: &Source, route: &Route) -> Vec<Value> {
    let common = &source.common;
    let defined = |fields: &[Field], name: &str| {
        let field = in_scope(fields, name, route);
        field.unwrap_or_else(|| panic!("describe `{name}` in http/api/openapi/common.toml")).clone()
    };
    let mut parameters = Vec::new();
    if let Some((name, _)) = route.name.trim_start_matches('<').split_once('>') {
        let mut placeholder = parameter(source, &defined(&common.placeholders, name), "path");
        placeholder["required"] = true.into();
        parameters.push(placeholder);
    }

    let listed = route.params.replace("reads", "dc stale consistent index wait");
    let has_max_stale = route.takes("stale") && route.takes("wait");
    for name in listed.split_whitespace().chain(has_max_stale.then_some("max_stale")).chain(["pretty"]) {
        let field = defined(&common.parameters, name);
        if route.required.contains(&name) {
            let mut required = parameter(source, &field, "query");
            required["required"] = true.into();
            parameters.push(required);
        } else {
            parameters.push(reference("parameters", &component_name(&field)));
        }
    }
    let is_stream = route.takes("heartbeat");
    let has_pages = route.takes("after") || route.takes("cursor") && !is_stream;
    let headers =
        [("Cache-Control", route.takes("cached")), ("X-Lictor-After", has_pages), ("Last-Event-ID", is_stream)];
    for (name, applies) in headers {
        parameters.extend(applies.then(|| reference("parameters", name)));
    }
    parameters
}

fn responses(source: &Source, route: &Route, method: &str) -> Value {
    let conditional = [
        (301, !route.name.is_empty()),
        (401, route.path.starts_with("acl/")),
        (413, !route.body.is_empty()),
        (507, method != "GET" && route.takes("dc")),
    ];
    let conditional = conditional.into_iter().filter_map(|(status, applies)| applies.then_some(status));
    let mut responses = json!({ "default": reference("responses", "Error") });
    for status in conditional.chain(COMMON_ERRORS).chain(route.errors.iter().copied()) {
        responses[status.to_string()] = reference("responses", &format!("Status{status}"));
    }

    let success = Outcome { status: 200, reply: route.reply, about: "The request was processed." };
    for Outcome { status, reply, about } in [&success].into_iter().chain(route.also).filter(|it| !it.reply.is_empty()) {
        let mut response = json!({ "description": about });
        if *reply != "empty" {
            response["content"] = content(source, reply).into();
        }
        for name in header_names(route) {
            response["headers"][name] = reference("headers", name);
        }
        responses[status.to_string()] = response;
    }
    responses
}

/// Returns the names of the headers that the operation's results may have.
fn header_names(route: &Route) -> BTreeSet<&'static str> {
    let mut names: BTreeSet<_> = route.headers.iter().copied().collect();
    if route.takes("index") {
        names.insert("X-Consul-Index");
    }
    if route.takes("stale") {
        names.extend(["X-Consul-KnownLeader", "X-Consul-LastContact", "X-Consul-Effective-Consistency"]);
    }
    if route.takes("cached") {
        names.extend(["X-Cache", "Age"]);
    }
    names
}

/// Returns the media types of a content such as `Entry[], text, bytes`.
fn content(source: &Source, alternatives: &str) -> Map<String, Value> {
    let binary = json!({ "type": "string", "format": "binary" });
    let media_type = |alternative: &str| {
        let (name, schema) = match alternative {
            "text" => ("text/plain", json!({ "type": "string" })),
            "events" => ("text/event-stream", json!({ "type": "string" })),
            "bytes" => ("application/octet-stream", binary.clone()),
            "gzip" => ("application/x-gzip", binary.clone()),
            // Without a schema, generated clients do not try to decode an empty body.
            "empty or JSON" => return ("application/json".to_owned(), json!({})),
            other => match other.strip_prefix("lines of ") {
                Some(line) => ("application/x-ndjson", schema::of_type(source, line)),
                None => ("application/json", schema::of_type(source, other)),
            },
        };
        (name.to_owned(), json!({ "schema": schema }))
    };
    alternatives.split(", ").map(media_type).collect()
}

fn error(about: &str) -> Value {
    json!({ "description": without_links(about), "content": { "text/plain": { "schema": { "type": "string" } } } })
}

fn described(source: &Source, field: &Field) -> Value {
    json!({ "description": without_links(&field.about), "schema": schema::of_type(source, &field.kind) })
}

fn parameter(source: &Source, field: &Field, place: &str) -> Value {
    let mut parameter = described(source, field);
    parameter["name"] = field.name.as_str().into();
    parameter["in"] = place.into();
    parameter
}

/// Returns the name under which a parameter is shared, such as `event.tag`.
fn component_name(field: &Field) -> String {
    let parts: Vec<_> = field.scope.split('/').filter(|part| !part.is_empty()).chain([field.name.as_str()]).collect();
    parts.join(".")
}

fn reference(section: &str, name: &str) -> Value {
    json!({ "$ref": format!("#/components/{section}/{name}") })
}

/// Formats JSON with short values on one line, which halves the size of serde_json's indented form.
fn indented(value: &Value, indent: &str) -> String {
    let compact = value.to_string();
    let inner = format!("{indent}  ");
    let field = |(name, value): (&String, &Value)| format!("{inner}{}: {}", json!(name), indented(value, &inner));
    let (open, lines, close): (_, Vec<_>, _) = match value {
        _ if compact.len() <= LINE_BYTES => return compact,
        Value::Array(items) => {
            ('[', items.iter().map(|item| format!("{inner}{}", indented(item, &inner))).collect(), ']')
        }
        Value::Object(fields) => ('{', fields.iter().map(field).collect(), '}'),
        _ => return compact,
    };
    format!("{open}\n{}\n{indent}{close}", lines.join(",\n"))
}
