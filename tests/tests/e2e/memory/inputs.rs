//! Generates the largest and the most expansive inputs of every route and form. The routes come from the route table,
//! their fields from the OpenAPI description, and the forms from the pages of the web UI.

use std::collections::{BTreeMap, BTreeSet};

use lictor_tests::Agent;
use serde_json::Value;

use super::{Input, ROOT, WRITER, status};

/// Returns the text between each `start` and the following `end`.
fn between<'t>(text: &'t str, start: &'t str, end: &'t str) -> impl Iterator<Item = &'t str> {
    text.split(start).skip(1).filter_map(move |rest| Some(rest.split_once(end)?.0))
}

fn list(item: &str, count: usize) -> String {
    format!("[{}{item}]", format!("{item},").repeat(count - 1))
}

/// Adds the list and map fields in a part of the OpenAPI description, each with its most expansive value.
fn find_fields(part: &Value, fields: &mut BTreeSet<(String, String)>) {
    for (name, schema) in part["properties"].as_object().into_iter().flatten() {
        let value = match &schema["items"] {
            items if items["type"] == "string" => list(r#""""#, 130_000),
            Value::Object(_) => list("{}", 16_000),
            // Each of the wrong values causes an error that names the key.
            _ if schema["additionalProperties"].is_object() => {
                format!(r#"{{"{}":{}}}"#, "k".repeat(400_000), list("0", 20_000))
            }
            _ => continue,
        };
        fields.insert((name.clone(), value));
    }
    match part {
        Value::Object(members) => members.values().for_each(|member| find_fields(member, fields)),
        Value::Array(items) => items.iter().for_each(|item| find_fields(item, fields)),
        _ => {}
    }
}

fn route_urls() -> BTreeSet<String> {
    let name = |path: &str| if path.ends_with('/') { "5ca1ab1e-0000-4000-8000-000000000000" } else { "" };
    lictor_api::routes::all().map(|route| format!("/v1/{}{}?wait=1ms", route.path, name(route.path))).collect()
}

pub(super) fn of_routes(agent: &Agent) -> Vec<Input> {
    let mut fields = BTreeSet::new();
    find_fields(&agent.get("/v1/openapi.json").json(), &mut fields);
    let mut inputs = Vec::new();
    for url in route_urls() {
        inputs.push(Input::new("GET", format!("{url}&{}", "tag=a&".repeat(10_000)), ""));
        let accepts = |&(method, bytes): &(&str, usize)| {
            status(&mut Input::new(method, &url, "").announce(agent, WRITER, bytes)) == Some(100)
        };
        let limits = [("PUT", 4 << 20), ("POST", 4 << 20), ("PUT", 512 << 10), ("POST", 512 << 10)];
        let Some((method, bytes)) = limits.into_iter().find(accepts) else { continue };
        let mut bodies = vec![list(r#"{"":0}"#, bytes / 7 - 1), format!(r#"{{"Name":"{}"}}"#, "n".repeat(bytes - 16))];
        for (field, value) in &fields {
            let answer = agent.ask(method, &format!("{url}&token={WRITER}"), format!(r#"{{"{field}":0}}"#).as_bytes());
            if answer.text().contains(&format!("'{field}'")) {
                bodies.push(format!(r#"{{"{field}":{value}}}"#));
            }
        }
        inputs.extend(bodies.into_iter().map(|body| Input::new(method, &url, body)));
    }
    assert!(inputs.iter().any(|input| input.body.starts_with(r#"{"Header""#)), "the fields were not found");
    inputs
}

pub(super) fn of_forms(agent: &Agent) -> Vec<Input> {
    let mut pages = vec!["/ui/dc1/overview".to_owned()];
    let mut seen = BTreeSet::new();
    // One form for each distinct set of fields.
    let mut forms = BTreeMap::new();
    while let Some(url) = pages.pop() {
        let mut http = agent.http();
        http.write(format!("GET {url} HTTP/1.1\r\nHost: lictor\r\nX-Consul-Token: {ROOT}\r\n\r\n").as_bytes()).unwrap();
        let page = http.read().unwrap().text().replace("&amp;", "&");
        let links = between(&page, "href=\"", "\"").filter(|link| link.starts_with("/ui/dc1/"));
        pages.extend(links.filter(|link| seen.insert(link.split('?').next().map(str::to_owned))).map(str::to_owned));
        for form in between(&page, "method=\"post\"", "</form>") {
            let names: Vec<_> = between(form, " name=\"", "\"").map(str::to_owned).collect();
            forms.entry(names).or_insert_with(|| (url.clone(), form.to_owned()));
        }
    }
    let keys: Vec<_> = (0..10_000).map(|number| format!(r#"{{"key":"{number}"}}"#)).collect();
    let fillings = [
        (format!("[{}]", keys.join(",")), "p".repeat(60_000)),
        (list(r#"{"":0}"#, 400_000), "p".to_owned()),
        ("\"".repeat(1 << 20), "\"".repeat(200_000)),
    ];
    let mut inputs = Vec::new();
    for (url, form) in forms.into_values() {
        let mut bodies = BTreeSet::new();
        for (long, short) in &fillings {
            let fields = between(&form, "<", ">").filter_map(|tag| {
                let value = match tag {
                    _ if tag.starts_with("textarea") => long,
                    _ if tag.contains("type=\"text\"") => short,
                    _ if tag.contains("type=\"hidden\"") => between(tag, "value=\"", "\"").next()?,
                    _ => return None,
                };
                Some(format!("{}={value}", between(tag, " name=\"", "\"").next()?))
            });
            bodies.insert(fields.collect::<Vec<_>>().join("&"));
        }
        inputs.extend(bodies.into_iter().map(|body| Input::new("POST", &url, body)));
    }
    assert!(inputs.iter().any(|input| input.url.contains("/keys/import")), "the forms were not found");
    inputs
}

/// Returns requests in which one part is copied for each element of another part.
pub(super) fn products() -> [Input; 4] {
    let name = "n".repeat(200_000);
    let checks: Vec<_> = (0..5_000).map(|number| format!(r#"{{"Name":"{number}","ServiceID":"s"}}"#)).collect();
    let checks = checks.join(",");
    let registration =
        format!(r#"{{"Node":"n","Address":"a","Service":{{"ID":"s","Service":"{name}"}},"Checks":[{checks}]}}"#);
    let query = |name: &str, regexp: String, service: String| {
        let template = format!(r#""Template":{{"Type":"name_prefix_match","Regexp":"{regexp}"}}"#);
        Input::new(
            "POST",
            "/v1/query",
            format!(r#"{{"Name":"{name}",{template},"Service":{{"Service":"{service}"}}}}"#),
        )
    };
    [
        Input::new("PUT", "/v1/catalog/register", registration),
        query(&name, String::new(), "${name.full}".repeat(20_000)),
        query("classes", r"\\pL".repeat(120_000), "s".to_owned()),
        query("groups", "(g?)".repeat(5_000), "s".to_owned()),
    ]
}
