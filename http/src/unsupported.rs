//! Fields of Consul's objects that Lictor does not store.
//!
//! A request that sets one of them is refused, because dropping the field would change what the object means. Clients send
//! many of them with a zero value, which is ignored, like fields that Consul does not know either.

use serde_json::Value;

use crate::decode::Fields;

/// Fields of a service that belong to the service mesh.
const OF_SERVICE: [&str; 4] = ["Connect", "Ports", "Proxy", "SocketPath"];

/// Fields of a check's definition in the catalog.
const OF_DEFINITION: [&str; 9] = [
    "AliasNode",
    "AliasService",
    "DisableRedirects",
    "DockerContainerID",
    "H2PING",
    "OSService",
    "ScriptArgs",
    "TCPUseTLS",
    "UDP",
];

/// Returns whether a value asks for something, which an empty one does not. `typical` is the usual kind of service.
pub(crate) fn asks(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::Bool(true) => true,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty() && text != "typical",
        Value::Array(values) => values.iter().any(asks),
        // An empty `SidecarService` asks for a sidecar with defaults. Go's client sends other empty objects with every service.
        Value::Object(fields) => fields.iter().any(|(name, field)| {
            asks(field) || field.is_object() && name.replace('_', "").eq_ignore_ascii_case("SidecarService")
        }),
    }
}

/// Returns whether the `Kind` of a service belongs to the mesh. Consul treats any other word as a usual service.
pub(crate) fn is_mesh_kind(kind: &Value) -> bool {
    kind.as_str().is_none_or(|kind| kind.ends_with("-proxy") || kind.ends_with("-gateway"))
}

/// Refuses an object that names another namespace, partition or cluster.
pub(crate) fn refuse_scope(fields: &Fields<'_>) {
    let is_other = |value: &Value| asks(value) && *value != "default";
    for name in ["Namespace", "Partition", "PeerName"] {
        if fields.value(name).is_some_and(is_other) {
            refuse(fields, name);
        }
    }
}

/// Refuses a service for the catalog that has a field which is not stored.
pub(crate) fn refuse_service(fields: &Fields<'_>) {
    refuse_scope(fields);
    if fields.value("Kind").is_some_and(is_mesh_kind) {
        refuse(fields, "Kind");
    }
    refuse_any(fields, &OF_SERVICE);
}

/// Refuses the definition of a check for the catalog that has a field which is not stored.
pub(crate) fn refuse_definition(fields: &Fields<'_>) {
    refuse_any(fields, &OF_DEFINITION);
}

fn refuse_any(fields: &Fields<'_>, names: &[&str]) {
    for name in names.iter().filter(|name| fields.value(name).is_some_and(asks)) {
        refuse(fields, name);
    }
}

fn refuse(fields: &Fields<'_>, name: &str) {
    fields.refuse(format!("{name} is not supported, and cannot be stored: leave it out"));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::{catalog, decode};

    #[test]
    fn only_fields_that_would_change_the_meaning_are_refused() {
        let service = |value| decode::object(&value, catalog::service).map(drop);
        let check = |value| decode::object(&value, catalog::check).map(drop);
        for (field, value) in [
            ("Kind", json!("connect-proxy")),
            ("Proxy", json!({ "DestinationServiceName": "web" })),
            ("Connect", json!({ "Native": true })),
            ("Connect", json!({ "SidecarService": {} })),
            ("SocketPath", json!("/run/web")),
            ("Namespace", json!("team")),
            ("PeerName", json!("other")),
        ] {
            assert!(service(json!({ field: value })).unwrap_err().contains(field), "{field}");
        }
        assert!(check(json!({ "Definition": { "UDP": "h:1" } })).unwrap_err().contains("UDP"));
        let zero = json!({
            "Kind": "", "Proxy": { "MeshGateway": {}, "Expose": {}, "Mode": "" }, "Connect": {}, "SocketPath": null,
            "Namespace": "default", "Unknown": 1,
        });
        assert_eq!(service(zero), Ok(()));
        assert_eq!(check(json!({ "Definition": { "UDP": "", "ScriptArgs": null, "TCPUseTLS": false } })), Ok(()));
    }
}
