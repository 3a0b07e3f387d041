//! Rejects requests that set an unsupported Consul field.
//!
//! Lictor does not store these fields, and silently dropping one would change the object's meaning. A field that has its
//! zero value is ignored, because clients send many of them.

use lictor_core::registrations::validation::{is_mesh_kind, is_set};
use serde_json::Value;

use crate::fields::Fields;

/// The service fields that configure Consul's service mesh.
const SERVICE_FIELDS: [&str; 4] = ["Connect", "Ports", "Proxy", "SocketPath"];

/// The unsupported fields of a check definition in the catalog.
const DEFINITION_FIELDS: [&str; 9] = [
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

/// Rejects an object that names a non-default namespace, partition or peer cluster.
pub(crate) fn refuse_scope(fields: &Fields<'_>) {
    let is_other = |value: &Value| is_set(value) && *value != "default";
    for name in ["Namespace", "Partition", "PeerName"] {
        if fields.value(name).is_some_and(is_other) {
            refuse(fields, name);
        }
    }
}

/// Rejects a catalog service that sets an unsupported field.
pub(crate) fn refuse_service(fields: &Fields<'_>) {
    refuse_scope(fields);
    if fields.value("Kind").is_some_and(is_mesh_kind) {
        refuse(fields, "Kind");
    }
    refuse_any(fields, &SERVICE_FIELDS);
}

/// Rejects a check definition in the catalog if it sets an unsupported field.
pub(crate) fn refuse_definition(fields: &Fields<'_>) {
    refuse_any(fields, &DEFINITION_FIELDS);
}

fn refuse_any(fields: &Fields<'_>, names: &[&str]) {
    for name in names.iter().filter(|name| fields.value(name).is_some_and(is_set)) {
        refuse(fields, name);
    }
}

fn refuse(fields: &Fields<'_>, name: &str) {
    fields.refuse(format!("the field {name} is not supported: remove it from the request"));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::endpoints::catalog;
    use crate::fields;
    use crate::schema::Body;

    #[test]
    fn only_fields_that_would_change_the_meaning_are_refused() {
        let service = |value| fields::object(&value, |it| catalog::service(Body::new(it))).map(drop);
        let check = |value| fields::object(&value, |it| catalog::check(Body::new(it))).map(drop);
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
            "Namespace": "default",
        });
        assert_eq!(service(zero), Ok(()));
        assert_eq!(check(json!({ "Definition": { "UDP": "", "ScriptArgs": null, "TCPUseTLS": false } })), Ok(()));
    }
}
