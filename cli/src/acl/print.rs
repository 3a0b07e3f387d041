//! Tokens, policies and roles as text, with Consul's labels: scripts look for them.

use serde_json::Value;

use super::api::Kind;
use crate::line::one_line;

/// Returns the text of a record, or of a list of them.
pub(super) fn records(kind: Kind, value: &Value, has_meta: bool) -> String {
    let Value::Array(all) = value else { return lines(kind, value, has_meta).join("\n") };
    let entry = |record| {
        let mut lines = lines(kind, record, has_meta);
        if kind == Kind::Token {
            return lines.join("\n") + "\n\n";
        }
        lines.retain(|line| !line.starts_with("Name:"));
        format!("{}:\n   {}\n", text(record, "Name"), lines.join("\n   "))
    };
    all.iter().map(entry).collect()
}

fn lines(kind: Kind, record: &Value, has_meta: bool) -> Vec<String> {
    let (width, labels): (_, &[_]) = match kind {
        Kind::Token => {
            (18, &["AccessorID", "SecretID", "Description", "Local", "Create Time", "Expiration Time", "Legacy"])
        }
        Kind::Policy => (14, &["ID", "Name", "Description", "Datacenters"]),
        Kind::Role => (14, &["ID", "Name", "Description"]),
    };
    let mut lines = Vec::new();
    for label in labels.iter().chain(["Hash", "Create Index", "Modify Index"].iter().filter(|_| has_meta)) {
        let field = label.replace(' ', "");
        if record.get(&field).is_some() || field == "Datacenters" {
            lines.push(format!("{:width$}{}", format!("{label}:"), text(record, &field)));
        }
    }
    let mut list = |label: &str, line: fn(&Value) -> String| {
        let items = items(&record[label.replace(' ', "")]);
        lines.extend(items.first().map(|_| format!("{label}:")));
        lines.extend(items.iter().map(|item| format!("   {}", line(item))));
    };
    for links in ["Policies", "Roles"] {
        list(links, |link| format!("{} - {}", text(link, "ID"), text(link, "Name")));
    }
    list("Service Identities", |service| {
        let only = text(service, "Datacenters");
        format!("{} (Datacenters: {})", text(service, "ServiceName"), if only.is_empty() { "all" } else { &only })
    });
    list("Node Identities", |node| format!("{} (Datacenter: {})", text(node, "NodeName"), text(node, "Datacenter")));
    lines.extend(record["Rules"].as_str().map(|rules| format!("Rules:\n{rules}")));
    lines
}

/// Returns a field on one line.
pub(super) fn text(record: &Value, field: &str) -> String {
    let plain = |value: &Value| value.as_str().map_or_else(|| value.to_string(), |text| one_line(text).to_string());
    match &record[field] {
        Value::Null => String::new(),
        Value::Array(all) => all.iter().map(plain).collect::<Vec<_>>().join(", "),
        value => plain(value),
    }
}

/// Returns the items of a list that may be absent.
pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn records_have_consuls_labels() {
        let token =
            json!({ "AccessorID": "a", "SecretID": "s", "Hash": "h", "Policies": [{ "ID": "1", "Name": "p" }] });
        assert_eq!(
            records(Kind::Token, &token, false),
            "AccessorID:       a\nSecretID:         s\nPolicies:\n   1 - p"
        );
        let roles =
            json!([{ "ID": "1", "Name": "r", "CreateIndex": 7, "ServiceIdentities": [{ "ServiceName": "web" }] }]);
        let expected =
            "r:\n   ID:           1\n   Create Index: 7\n   Service Identities:\n      web (Datacenters: all)\n";
        assert_eq!(records(Kind::Role, &roles, true), expected);
    }
}
