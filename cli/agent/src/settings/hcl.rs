//! Parses HCL and JSON configuration into a JSON object. Repeated keys are merged by the same rules in both formats.

use lictor_core::hcl::{Malformed, Tree};
use serde_json::{Map, Value};

use crate::settings::{MAX_LISTED_KEYS, spellings};

/// The keys whose value is a list. Each block with one of these names adds one element to the list. For any other key,
/// a list that contains a single object is treated as that object.
const LISTS: [&str; 7] = ["checks", "commands", "params", "segments", "services", "upstreams", "watches"];

/// The keys that may be repeated, as `(singular, plural)` pairs. For example, repeated `check` blocks are collected
/// into the `checks` list.
const REPEATED: [(&str, &str); 2] = [("check", "checks"), ("service", "services")];

/// The settings whose values are maps with user-defined keys. These map keys keep their case. All other keys in the
/// configuration are converted to lowercase.
const USER_DEFINED_MAPS: [&str; 7] =
    ["header", "http_api_response_headers", "meta", "node_meta", "response_headers", "service_ttl", "tagged_addresses"];

/// The keys that hold one object, besides the sections and `USER_DEFINED_MAPS`.
const OBJECTS: [&str; 3] = ["check", "service", "weights"];

/// The keys that hold a command line. If one of these keys is repeated, the later command replaces the earlier one. All
/// other repeated lists are concatenated.
const COMMANDS: [&str; 3] = ["args", "script_args", "scriptargs"];

/// The parsed content of a file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Content {
    pub(crate) value: Value,
    /// Warnings about duplicate keys whose earlier values were overwritten.
    pub(crate) remarks: Vec<String>,
    /// The first guard whose value was overwritten with a different one.
    pub(crate) overwritten_guard: Option<String>,
}

/// Parses HCL. As in Consul, text that starts with a brace is parsed as JSON. An error gives the line and column.
pub(crate) fn parse(text: &str) -> Result<Content, String> {
    if text.trim_start().starts_with('{') {
        return parse_json(text).map_err(|error| error.to_string());
    }
    lictor_core::hcl::check_line_ends(text).map_err(|error| error.to_string())?;
    lictor_core::hcl::read_config(text).map(Content::of).map_err(|error| without_source_text(error).to_string())
}

/// Removes the misplaced word or string that a syntax error quotes, because it may be a secret with wrong quotes. The
/// position identifies the word.
fn without_source_text(error: Malformed) -> Malformed {
    let what = if error.what.ends_with(" is not a valid value: strings must be quoted") {
        "this is not a valid value: strings must be quoted"
    } else if error.what.ends_with(": expected a name") && !is_about_punctuation(&error.what) {
        "unexpected value: expected a name"
    } else {
        return error;
    };
    Malformed { what: what.to_owned(), ..error }
}

fn is_about_punctuation(what: &str) -> bool {
    what.strip_prefix("unexpected ").is_some_and(|rest| rest.starts_with(['{', '}', '[', ']', '=', ':', ',']))
}

/// Parses JSON, with the same nesting limit as HCL.
pub(crate) fn parse_json(text: &str) -> serde_json::Result<Content> {
    serde_json::from_str(text).map(Content::of)
}

impl Content {
    fn of(tree: Tree) -> Self {
        let mut content = Self { value: Value::Null, remarks: Vec::new(), overwritten_guard: None };
        content.value = content.value_of(tree, "");
        content
    }

    /// Converts `tree` to a JSON value. `path` is the location of `tree`, as a dot-separated list of keys.
    fn value_of(&mut self, tree: Tree, path: &str) -> Value {
        match tree {
            Tree::Null => Value::Null,
            Tree::Bool(value) => value.into(),
            Tree::Number(number) => number.into(),
            Tree::Text(text) => text.into(),
            Tree::List(items) => items.into_iter().map(|item| self.value_of(item, path)).collect(),
            Tree::Fields(fields) => {
                let mut object = Map::new();
                let is_user_defined = USER_DEFINED_MAPS.contains(&last(path));
                for (name, tree) in fields {
                    let name = if is_user_defined { name } else { name.to_ascii_lowercase() };
                    let value = self.value_of(tree, &below(path, &name));
                    self.put(&mut object, path, name, value);
                }
                object.into()
            }
        }
    }

    /// Adds a field to `object`, merging objects and lists that have the same name.
    fn put(&mut self, object: &mut Map<String, Value>, path: &str, name: String, value: Value) {
        let key = if USER_DEFINED_MAPS.contains(&last(path)) { "" } else { &*name };
        // Some languages write an empty object as an empty list, and a header without values as `null`.
        let is_object = OBJECTS.contains(&key) || USER_DEFINED_MAPS.contains(&key);
        if is_object && value.as_array().is_some_and(Vec::is_empty) || last(path) == "header" && value.is_null() {
            return;
        }
        // Unlike `check` and `service`, `watch` is not a setting, so even a single block goes into `watches`.
        if key == "watch" {
            return self.put(object, path, "watches".to_owned(), value);
        }
        let list = REPEATED.iter().find(|(one, _)| *one == key).map(|(_, list)| *list);
        if let Some(list) = list
            && let Some(first) = object.remove(&name)
        {
            self.put(object, path, list.to_owned(), first);
            return self.put(object, path, list.to_owned(), value);
        }
        let (is_list, is_command) = (LISTS.contains(&key), COMMANDS.contains(&key));
        let value = match value {
            Value::Object(_) if is_list => Value::Array(vec![value]),
            Value::Array(mut items) if !is_list && matches!(items[..], [Value::Object(_)]) => items.remove(0),
            value => value,
        };
        let Some(there) = object.get_mut(&name) else {
            object.insert(name, value);
            return;
        };
        match (there, value) {
            (Value::Array(all), Value::Array(more)) if !is_command => all.extend(more),
            (Value::Object(all), Value::Object(more)) => {
                let path = below(path, &name);
                more.into_iter().for_each(|(name, value)| self.put(all, &path, name, value));
            }
            (there, value) => {
                let path = below(path, &name);
                let remark = format!("{path} is set more than once: using the last value");
                if *there != value && !there.is_null() && spellings::is_guard(&path) {
                    self.overwritten_guard.get_or_insert(path);
                }
                if self.remarks.len() < MAX_LISTED_KEYS && !self.remarks.contains(&remark) {
                    self.remarks.push(remark);
                }
                *there = value;
            }
        }
    }
}

fn below(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }
}

/// Returns the last key of a path.
fn last(path: &str) -> &str {
    path.rsplit('.').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn value(text: &str) -> Value {
        let content = parse(text).unwrap_or_else(|error| panic!("{text}: {error}"));
        assert_eq!(content.remarks, Vec::<String>::new(), "{text}");
        content.value
    }

    #[test]
    fn single_watch_block_is_a_list_of_one() {
        assert_eq!(value(r#"watch { type = "nodes" }"#), json!({ "watches": [{ "type": "nodes" }] }));
    }

    #[test]
    fn blocks_become_objects_and_lists() {
        let text = "server = true, \"node_name\" = \"a\"\nports = { http = 1 }\nports { dns = -1 }\nnode_meta { rack = \"4\" }\n\
                    service { name = \"shop\", port = 8080\n check { tcp = \"x:1\" interval = \"10s\" } }\n\
                    services { name = \"mail\" checks = [ { ttl = \"30s\" }, { ttl = \"60s\" } ] }\n\
                    service { name = \"cart\" check { ttl = \"1s\" } check { ttl = \"2s\" } }\n\
                    retry_join = [\"a\", \"b\"]";
        let services = json!([
            { "name": "mail", "checks": [{ "ttl": "30s" }, { "ttl": "60s" }] },
            { "name": "shop", "port": 8080, "check": { "tcp": "x:1", "interval": "10s" } },
            { "name": "cart", "checks": [{ "ttl": "1s" }, { "ttl": "2s" }] },
        ]);
        let expected = json!({
            "server": true, "node_name": "a", "ports": { "http": 1, "dns": -1 }, "node_meta": { "rack": "4" },
            "services": services, "retry_join": ["a", "b"]
        });
        assert_eq!(value(text), expected);
        assert!(parse("a = {").unwrap_err().starts_with("At 1:"));
    }

    #[test]
    fn repeated_keys_are_merged_in_hcl_and_json() {
        for (text, expected) in [
            (
                r#"{"service": {"name": "a"}, "Service": {"name": "b"}}"#,
                json!({"services": [{"name": "a"}, {"name": "b"}]}),
            ),
            (r#"{"ports": {"http": 1}, "ports": {"dns": 2}}"#, json!({"ports": {"http": 1, "dns": 2}})),
            (r#"{"service": {"tags": ["a"], "tags": ["b"]}}"#, json!({"service": {"tags": ["a", "b"]}})),
            (r#"{"services": {"name": "a"}}"#, json!({"services": [{"name": "a"}]})),
            (
                r#"{"node_meta": {"a": "1", "A": "2"}, "Node_Meta": {"check": "3"}}"#,
                json!({"node_meta": {"a": "1", "A": "2", "check": "3"}}),
            ),
            (
                r#"{"ports": [{"http": 1}], "checks": [{"id": "a"}]}"#,
                json!({"ports": {"http": 1}, "checks": [{"id": "a"}]}),
            ),
            ("retry_join = [\"a\"] retry_join = [\"b\"]", json!({"retry_join": ["a", "b"]})),
            (
                "node_meta { check = \"1\" } node_meta { checks = \"1\" }",
                json!({"node_meta": {"check": "1", "checks": "1"}}),
            ),
        ] {
            assert_eq!(value(text), expected, "{text}");
        }
    }

    #[test]
    fn empty_list_for_an_object_counts_as_absent() {
        let text = r#"{"node_meta": [], "check": [], "retry_join": [], "service": {
            "name": "a", "meta": [], "weights": [], "tags": [], "check": {"header": {"A": null, "check": []}}
        }}"#;
        let service = json!({ "name": "a", "tags": [], "check": { "header": { "check": [] } } });
        assert_eq!(value(text), json!({ "retry_join": [], "service": service }));
    }

    #[test]
    fn last_duplicate_value_wins_with_a_warning() {
        for (text, expected, key) in [
            ("server = true server = false", json!({"server": false}), "server"),
            ("server = true\nserver = true", json!({"server": true}), "server"),
            (r#"{"datacenter": "a", "Datacenter": "b", "datacenter": "c"}"#, json!({"datacenter": "c"}), "datacenter"),
            ("ports { http = 1 } ports { http = 2 }", json!({"ports": {"http": 2}}), "ports.http"),
            (r#"{"check": {"args": ["a"], "args": ["b"]}}"#, json!({"check": {"args": ["b"]}}), "check.args"),
            (r#"{"ports": 1, "ports": {}}"#, json!({"ports": {}}), "ports"),
        ] {
            let content = parse(text).unwrap();
            assert_eq!(content.value, expected, "{text}");
            assert!(content.remarks[0].starts_with(&format!("{key} is set more than once")), "{:?}", content.remarks);
        }
    }

    #[test]
    fn syntax_errors_give_the_position_and_quote_only_punctuation() {
        for (text, expected) in [
            ("encrypt = hunter2", "At 1:11: this is not a valid value: strings must be quoted"),
            ("retry_join = [\n hunter2]", "At 2:2: this is not a valid value: strings must be quoted"),
            ("encrypt = \"\"2hunter\"\"", "At 1:13: unexpected value: expected a name"),
            ("encrypt 2hunter", "At 1:9: unexpected value: expected a name"),
            ("server = true }", "At 1:15: unexpected }: expected a name"),
        ] {
            assert_eq!(parse(text).unwrap_err(), expected, "{text}");
        }
    }

    #[test]
    fn nesting_depth_is_limited_in_hcl_and_json() {
        for levels in [17, 100_000] {
            let brackets = "[".repeat(levels) + &"]".repeat(levels);
            for error in [
                parse(&format!("a = {brackets}")).unwrap_err(),
                parse(&format!("{}{{}}", "a ".repeat(levels))).unwrap_err(),
                parse_json(&brackets).unwrap_err().to_string(),
            ] {
                assert!(error.contains("nested too deeply"), "{error}");
            }
        }
    }
}
