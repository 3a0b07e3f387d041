//! Parses the named commands for remote execution in configuration files. The engine performs the semantic validation.

use std::collections::BTreeMap;

use lictor_core::api::exec::{NamedCommand, Parameter};
use lictor_core::spelling::nearest;
use serde_json::{Map, Value};

use crate::settings::{Kind, wrong};

const COMMAND_KEYS: [&str; 4] = ["name", "args", "params", "timeout"];
const PARAMETER_KEYS: [&str; 4] = ["name", "pattern", "values", "default"];

impl Kind for BTreeMap<String, NamedCommand> {
    const NAME: &'static str = "list of objects";

    fn read(key: &str, value: &Value, _: &mut Vec<String>) -> Result<Self, String> {
        by_name(key, value, &COMMAND_KEYS, command)
    }

    /// Merges two maps. A command in `over` completely replaces the command of the same name, so that arguments from
    /// two files are never combined.
    fn overlaid(mut self, over: Self) -> Self {
        self.extend(over);
        self
    }
}

/// An object in a list, with its path for error messages.
struct Object<'a> {
    path: String,
    fields: &'a Map<String, Value>,
}

impl Object<'_> {
    /// Parses a field, if it is present.
    fn parse<T>(&self, key: &str, parse: impl FnOnce(&str, &Value) -> Result<T, String>) -> Result<Option<T>, String> {
        let field = self.fields.iter().find(|(name, value)| name.eq_ignore_ascii_case(key) && !value.is_null());
        field.map(|(_, value)| parse(&format!("{}.{key}", self.path), value)).transpose()
    }

    /// Parses a field of one of the standard setting types.
    fn get<T: Kind>(&self, key: &str) -> Result<Option<T>, String> {
        self.parse(key, |path, value| T::read(path, value, &mut Vec::new()))
    }

    /// Rejects unknown keys, because a misspelled `pattern` or `timeout` would silently remove a restriction.
    fn check_keys(&self, known: &[&'static str]) -> Result<(), String> {
        let Some(key) = self.fields.keys().find(|key| !known.iter().any(|known| key.eq_ignore_ascii_case(known)))
        else {
            return Ok(());
        };
        let remedy = match nearest(key, known.iter().copied()) {
            Some(similar) => format!("did you mean \"{similar}\"?"),
            None => format!("the valid keys are {}", known.join(", ")),
        };
        Err(format!("'{}' has the unknown key {key:?}: {remedy}", self.path))
    }
}

/// Parses a list of objects that have unique names.
fn by_name<T>(
    path: &str,
    value: &Value,
    keys: &[&'static str],
    parse: impl Fn(&Object<'_>) -> Result<T, String>,
) -> Result<BTreeMap<String, T>, String> {
    let mistyped = || wrong(path, "a list of objects", value);
    let mut parsed = BTreeMap::new();
    for (index, item) in value.as_array().ok_or_else(mistyped)?.iter().enumerate() {
        let object = Object { path: format!("{path}[{index}]"), fields: item.as_object().ok_or_else(mistyped)? };
        object.check_keys(keys)?;
        let name: String =
            object.get("name")?.ok_or_else(|| format!("'{}' has no name: add the key \"name\"", object.path))?;
        if parsed.insert(name.clone(), parse(&object)?).is_some() {
            return Err(format!("'{path}' defines {name:?} twice: remove or rename one definition"));
        }
    }
    Ok(parsed)
}

fn command(object: &Object<'_>) -> Result<NamedCommand, String> {
    let mut command = NamedCommand::default();
    command.args = object.parse("args", strings)?.unwrap_or_default();
    command.params =
        object.parse("params", |path, value| by_name(path, value, &PARAMETER_KEYS, parameter))?.unwrap_or_default();
    command.timeout = object.get("timeout")?;
    Ok(command)
}

fn parameter(object: &Object<'_>) -> Result<Parameter, String> {
    let mut parameter = Parameter::default();
    parameter.pattern = object.get("pattern")?.unwrap_or_default();
    parameter.values = object.parse("values", strings)?.unwrap_or_default();
    parameter.default = object.get("default")?;
    Ok(parameter)
}

/// Parses a list of strings. A single string is rejected, because a command line is not split into arguments.
fn strings(path: &str, value: &Value) -> Result<Vec<String>, String> {
    match value {
        Value::Array(_) => Kind::read(path, value, &mut Vec::new()),
        _ => Err(wrong(path, "a list of strings", value)),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::settings::{ParsedFile, PartialConfig, hcl};

    fn parsed(text: &str) -> Result<PartialConfig, String> {
        Ok(ParsedFile::of(hcl::parse(text)?.value.as_object().unwrap())?.config)
    }

    #[test]
    fn lists_blocks_and_json_define_the_same_commands() {
        let list = parsed(
            r#"exec { commands = [
                { name = "Up", args = ["uptime"], timeout = "1m" },
                { name = "deploy", args = ["d", "{{v}}"], params = [{ name = "v", values = ["A"], default = "A" }] },
            ] }"#,
        );
        let blocks = parsed(
            r#"exec {
                commands { name = "Up", args = ["uptime"], timeout = "1m" }
                commands { name = "deploy", args = ["d", "{{v}}"]
                    params { name = "v", values = ["A"], default = "A" } }
            }"#,
        );
        let json = parsed(
            r#"{"exec": {"commands": [{"Name": "Up", "Args": ["uptime"], "Timeout": "1m"}, {"name": "deploy",
                "args": ["d", "{{v}}"], "params": [{"name": "v", "values": ["A"], "default": "A"}]}]}}"#,
        );
        assert_eq!((&list, &list), (&blocks, &json));
        let commands = list.unwrap().exec_commands.unwrap();
        assert_eq!(commands["Up"].timeout, Some(Duration::from_secs(60)));
        assert_eq!(commands["deploy"].params["v"].default.as_deref(), Some("A"));
    }

    #[test]
    fn later_file_replaces_a_command_of_the_same_name() {
        let first = r#"exec { commands = [{ name = "a", args = ["1"] }, { name = "b", args = ["2"] }] }"#;
        let second = r#"exec { commands = [{ name = "a", args = ["3"] }] }"#;
        let commands = parsed(first).unwrap().overlaid(parsed(second).unwrap()).exec_commands.unwrap();
        assert_eq!([&commands["a"].args[..], &commands["b"].args[..]], [["3"], ["2"]]);
    }

    #[test]
    fn errors_name_the_key() {
        for (commands, expected) in [
            (r#"{ args = ["a"] }"#, "'exec.commands[0]' has no name"),
            (r#"{ name = "a", args = "ls -l" }"#, "'exec.commands[0].args' must be a list of strings"),
            (r#"{ name = "a", timeout = 5 }"#, "'exec.commands[0].timeout' must be a duration"),
            (r#"{ name = "a" }, { name = "a" }"#, "'exec.commands' defines \"a\" twice"),
            (r#"{ name = "a", params = [{ name = "v", patern = "x" }] }"#, "did you mean \"pattern\"?"),
        ] {
            let error = parsed(&format!("exec {{ commands = [{commands}] }}")).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
