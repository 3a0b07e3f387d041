//! Converts auth methods and binding rules to and from Consul's records.

use std::io;

use lictor_core::api::acl::{AuthMethod, BindingRule};
use lictor_core::id::Index;
use lictor_core::store::Contents;
use lictor_core::time::Duration;
use serde_json::Value as Json;

use super::read::wrong;
use super::write::Value;
use super::{Error, LeftOut, records};

/// The auth methods and binding rules of an archive.
#[derive(Debug, Default)]
pub(super) struct Auth {
    pub(super) methods: Vec<records::AuthMethod>,
    pub(super) rules: Vec<records::BindingRule>,
}

impl Auth {
    /// Adds the supported auth methods and their binding rules to `contents`. Counts the unsupported ones in
    /// `left_out`.
    pub(super) fn convert(self, contents: &mut Contents, left_out: &mut LeftOut) -> Result<(), Error> {
        for method in self.methods.into_iter().map(method) {
            let label = format!("auth method {:?}", method.name);
            match method.check() {
                Ok(()) => contents.auth_methods.push(method),
                Err(_) if method.kind == "jwt" => {
                    left_out.name("ACL auth methods with unsupported keys or settings", label);
                }
                Err(_) => left_out.name("ACL auth methods of types other than jwt", label),
            }
        }
        for record in self.rules {
            let label = format!("binding rule {} of {:?}", record.id.escape_debug(), record.auth_method);
            // Consul compares method names case-insensitively.
            let mut methods = contents.auth_methods.iter();
            let Some(method) = methods.find(|method| method.name.eq_ignore_ascii_case(&record.auth_method)) else {
                left_out.name("ACL binding rules of unsupported auth methods", label);
                continue;
            };
            let mut rule = BindingRule::default();
            rule.id = record.id.parse().map_err(|_| wrong("ACL binding rule", &record.id))?;
            (rule.auth_method, rule.description) = (method.name.clone(), record.description);
            (rule.selector, rule.bind_type, rule.bind_name) = (record.selector, record.bind_type, record.bind_name);
            rule.bind_vars_name = record.bind_vars.unwrap_or_default().name;
            (rule.create_index, rule.modify_index) = (Index(record.create_index), Index(record.modify_index));
            match rule.check() {
                Ok(()) => contents.binding_rules.push(rule),
                Err(_) => left_out.name("ACL binding rules with unsupported templates or selectors", label),
            }
        }
        Ok(())
    }
}

fn method(mut record: records::AuthMethod) -> AuthMethod {
    // Consul decodes every JSON number as a float, but the leeways are whole nanoseconds.
    for value in record.config.values_mut().filter(|value| value.is_f64()) {
        *value = value.as_f64().map(|number| number as i64).into();
    }
    let mut method = AuthMethod::default();
    (method.name, method.kind, method.token_locality) = (record.name, record.kind, record.token_locality);
    (method.display_name, method.description) = (record.display_name, record.description);
    method.max_token_ttl = Duration::from_nanos(record.max_token_ttl);
    method.config = Json::Object(record.config).to_string();
    (method.create_index, method.modify_index) = (Index(record.create_index), Index(record.modify_index));
    method
}

/// Calls `write` with the record type and value of each auth method and binding rule.
pub(super) fn write_records(
    contents: &Contents,
    mut write: impl FnMut(u8, Value<'_>) -> io::Result<()>,
) -> io::Result<()> {
    for method in &contents.auth_methods {
        let config: Json = serde_json::from_str(&method.config)?;
        let fields = vec![
            ("Name", (&method.name).into()),
            ("Type", (&method.kind).into()),
            ("DisplayName", (&method.display_name).into()),
            ("Description", (&method.description).into()),
            ("MaxTokenTTL", method.max_token_ttl.into()),
            ("TokenLocality", (&method.token_locality).into()),
            ("Config", value(&config)),
            ("CreateIndex", method.create_index.into()),
            ("ModifyIndex", method.modify_index.into()),
        ];
        write(records::AUTH_METHOD, Value::Map(fields))?;
    }
    for rule in &contents.binding_rules {
        let mut fields = vec![
            ("ID", Value::Owned(rule.id.to_string())),
            ("Description", (&rule.description).into()),
            ("AuthMethod", (&rule.auth_method).into()),
            ("Selector", (&rule.selector).into()),
            ("BindType", (&rule.bind_type).into()),
            ("BindName", (&rule.bind_name).into()),
            ("CreateIndex", rule.create_index.into()),
            ("ModifyIndex", rule.modify_index.into()),
        ];
        if !rule.bind_vars_name.is_empty() {
            fields.push(("BindVars", Value::Map(vec![("name", (&rule.bind_vars_name).into())])));
        }
        write(records::BINDING_RULE, Value::Map(fields))?;
    }
    Ok(())
}

/// Converts an auth method's `Config` to a MessagePack value. All numbers in a valid `Config` are integers.
fn value(json: &Json) -> Value<'_> {
    match json {
        Json::Null => Value::Nil,
        Json::Bool(flag) => Value::Bool(*flag),
        Json::Number(number) => number.as_i64().map_or(Value::Nil, Value::Signed),
        Json::String(text) => text.into(),
        Json::Array(items) => Value::List(items.iter().map(value).collect()),
        Json::Object(fields) => Value::Map(fields.iter().map(|(name, field)| (name.as_str(), value(field))).collect()),
    }
}
