//! Formats ACL records as text for the `acl` commands. The labels match Consul's, because scripts search for them.

use lictor_client::endpoints::acl::{AuthMethod, BindingRule, Link, Record};

use super::api::Kind;
use crate::line::one_line;

/// Formats a token, policy or role as text.
pub(super) fn record(kind: Kind, record: &Record, has_meta: bool) -> String {
    lines(kind, record, has_meta).join("\n")
}

/// Formats a list of tokens, policies or roles as text.
pub(super) fn list(kind: Kind, records: &[Record], has_meta: bool) -> String {
    let entry = |record| {
        let mut lines = lines(kind, record, has_meta);
        if kind == Kind::Token {
            return lines.join("\n") + "\n\n";
        }
        lines.retain(|line| !line.starts_with("Name:"));
        list_entry(&text(record.name.as_ref()), &lines)
    };
    records.iter().map(entry).collect()
}

fn lines(kind: Kind, record: &Record, has_meta: bool) -> Vec<String> {
    fn shown(field: Option<impl ToString>) -> Option<String> {
        field.map(|field| field.to_string())
    }
    let description = ("Description", record.description.clone());
    let mut fields = match kind {
        Kind::Token => vec![
            ("AccessorID", record.accessor_id.clone()),
            ("SecretID", record.secret_id.clone()),
            description,
            ("Local", shown(record.local)),
            ("Auth Method", record.auth_method.clone().filter(|name| !name.is_empty())),
            ("Create Time", record.create_time.clone()),
            ("Expiration Time", record.expiration_time.clone()),
            ("Legacy", shown(record.legacy)),
        ],
        Kind::Policy | Kind::Role => vec![("ID", record.id.clone()), ("Name", record.name.clone()), description],
    };
    if kind == Kind::Policy {
        fields.push(("Datacenters", Some(record.datacenters.join(", "))));
    }
    if has_meta {
        let indexes = [("Create Index", shown(record.create_index)), ("Modify Index", shown(record.modify_index))];
        fields.extend([("Hash", record.hash.clone())].into_iter().chain(indexes));
    }
    let width = if kind == Kind::Token { 18 } else { 14 };
    let mut lines = aligned(fields, width);

    let links = |links: &[Link]| links.iter().map(|link| format!("{} - {}", link.id, link.name)).collect::<Vec<_>>();
    let services = record.service_identities.iter().map(|service| {
        let only = service.datacenters.join(", ");
        format!("{} (Datacenters: {})", service.service_name, if only.is_empty() { "all" } else { &only })
    });
    let nodes =
        record.node_identities.iter().map(|node| format!("{} (Datacenter: {})", node.node_name, node.datacenter));
    for (label, items) in [
        ("Policies", links(&record.policies)),
        ("Roles", links(&record.roles)),
        ("Service Identities", services.collect()),
        ("Node Identities", nodes.collect()),
    ] {
        lines.extend(items.first().map(|_| format!("{label}:")));
        lines.extend(items.iter().map(|item| format!("   {}", one_line(item))));
    }
    lines.extend(record.rules.as_ref().map(|rules| format!("Rules:\n{rules}")));
    lines
}

/// Formats an auth method as text.
pub(super) fn auth_method(method: &AuthMethod, has_meta: bool) -> String {
    let fields = [("Name", Some(method.name.clone()))].into_iter().chain(method_fields(method, has_meta));
    let config = serde_json::Value::Object(method.config.clone());
    format!("{}\nConfig:\n{config:#}", aligned(fields, 15).join("\n"))
}

/// Formats a list of auth methods as text.
pub(super) fn auth_methods(methods: &[AuthMethod], has_meta: bool) -> String {
    let entry = |method: &AuthMethod| list_entry(&method.name, &aligned(method_fields(method, has_meta), 14));
    methods.iter().map(entry).collect()
}

fn method_fields(method: &AuthMethod, has_meta: bool) -> [Field; 7] {
    let unless_empty = |text: &String| (!text.is_empty()).then(|| text.clone());
    [
        ("Type", Some(method.kind.clone())),
        ("DisplayName", unless_empty(&method.display_name)),
        ("Description", Some(method.description.clone())),
        ("MaxTokenTTL", unless_empty(&method.max_token_ttl)),
        ("TokenLocality", unless_empty(&method.token_locality)),
        ("Create Index", has_meta.then(|| method.create_index.to_string())),
        ("Modify Index", has_meta.then(|| method.modify_index.to_string())),
    ]
}

/// Formats a binding rule as text.
pub(super) fn binding_rule(rule: &BindingRule, has_meta: bool) -> String {
    aligned([("ID", Some(rule.id.clone()))].into_iter().chain(rule_fields(rule, has_meta)), 14).join("\n")
}

/// Formats a list of binding rules as text.
pub(super) fn binding_rules(rules: &[BindingRule], has_meta: bool) -> String {
    rules.iter().map(|rule| list_entry(&rule.id, &aligned(rule_fields(rule, has_meta), 14))).collect()
}

fn rule_fields(rule: &BindingRule, has_meta: bool) -> [Field; 8] {
    let variables = rule.bind_vars.iter().map(|(name, value)| format!("{name}={value}"));
    [
        ("AuthMethod", Some(rule.auth_method.clone())),
        ("Description", Some(rule.description.clone())),
        ("BindType", Some(rule.bind_type.clone())),
        ("BindName", Some(rule.bind_name.clone())),
        ("BindVars", variables.reduce(|all, next| format!("{all}, {next}"))),
        ("Selector", Some(rule.selector.clone())),
        ("Create Index", has_meta.then(|| rule.create_index.to_string())),
        ("Modify Index", has_meta.then(|| rule.modify_index.to_string())),
    ]
}

/// A label and its value. A field without a value is not printed.
type Field = (&'static str, Option<String>);

/// Returns one line for each field that has a value. Each value starts at column `width`, unless its label is too long.
fn aligned(fields: impl IntoIterator<Item = Field>, width: usize) -> Vec<String> {
    let line = |(label, value): Field| Some(format!("{:width$}{}", format!("{label}: "), one_line(&value?)));
    fields.into_iter().filter_map(line).collect()
}

fn list_entry(title: &str, lines: &[String]) -> String {
    format!("{}:\n   {}\n", one_line(title), lines.join("\n   "))
}

/// Returns a field's value as a single line, or an empty string if the field is absent.
pub(super) fn text(field: Option<&String>) -> String {
    field.map_or_default(|field| one_line(field).into_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn records_use_consul_labels() {
        let token =
            json!({ "AccessorID": "a", "SecretID": "s", "Hash": "h", "Policies": [{ "ID": "1", "Name": "p" }] });
        assert_eq!(
            record(Kind::Token, &from_value(token).unwrap(), false),
            "AccessorID:       a\nSecretID:         s\nPolicies:\n   1 - p"
        );
        let roles =
            json!([{ "ID": "1", "Name": "r", "CreateIndex": 7, "ServiceIdentities": [{ "ServiceName": "web" }] }]);
        let expected =
            "r:\n   ID:           1\n   Create Index: 7\n   Service Identities:\n      web (Datacenters: all)\n";
        assert_eq!(list(Kind::Role, &from_value::<Vec<_>>(roles).unwrap(), true), expected);
    }
}
