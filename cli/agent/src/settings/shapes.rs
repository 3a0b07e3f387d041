//! The keys that may appear inside a value that the settings table does not describe: a service, a check, a watch, or a
//! block that Lictor ignores.
//!
//! An unknown key is an error even where Lictor uses nothing, because one misplaced brace can move a guard there.

use lictor_core::registrations::validation::{check_keys, service_keys};
use lictor_core::spelling::nearest;
use serde_json::Value;

/// The keys that a value may contain. A shape also applies to each element of a list.
pub(super) enum Shape {
    /// A value without keys.
    Plain,
    /// A map whose content Consul does not check either.
    FreeForm,
    /// A map with user-defined keys, and the shape of its values.
    Map(&'static Shape),
    /// The keys with plain values, and the other keys.
    Block(&'static [&'static str], Nested),
    /// The source of all keys of a service or check, and the keys that have no plain values.
    Definition(fn() -> Vec<&'static str>, Nested),
}

type Nested = &'static [(&'static str, &'static Shape)];

use Shape::{Block, Definition, FreeForm, Map, Plain};

static STRINGS: Shape = Map(&Plain);
static MESH_GATEWAY: Shape = Block(&["mode"], &[]);
static LOCALITY: Shape = Block(&["region", "zone"], &[]);

pub(super) static CHECK: Shape = Definition(check_keys, &[("header", &STRINGS)]);

#[rustfmt::skip]
pub(super) static SERVICE: Shape = Definition(service_keys, &[
    ("check", &CHECK),
    ("checks", &CHECK),
    ("connect", &Block(&["native"], &[("sidecar_service", &SERVICE)])),
    ("locality", &LOCALITY),
    ("meta", &STRINGS),
    ("ports", &Block(&["default", "name", "port"], &[])),
    ("proxy", &PROXY),
    ("tagged_addresses", &Map(&Block(&["address", "port"], &[]))),
    ("weights", &Block(&["passing", "warning"], &[])),
]);

#[rustfmt::skip]
static PROXY: Shape = Block(&[
    "destination_service_id", "destination_service_name", "local_service_address", "local_service_port",
    "local_service_socket_path", "mode", "mutual_tls_mode",
], &[
    ("access_logs", &FreeForm),
    ("config", &FreeForm),
    ("envoy_extensions", &FreeForm),
    ("expose", &Block(&["checks", "port"], &[
        ("paths", &Block(&["listener_port", "local_path_port", "path", "protocol"], &[])),
    ])),
    ("local_service_ports", &FreeForm),
    ("mesh_gateway", &MESH_GATEWAY),
    ("transparent_proxy", &Block(&["dialed_directly", "outbound_listener_port"], &[])),
    ("upstreams", &Block(&[
        "datacenter", "destination_name", "destination_namespace", "destination_partition", "destination_peer",
        "destination_port", "destination_type", "local_bind_address", "local_bind_port", "local_bind_socket_mode",
        "local_bind_socket_path",
    ], &[("config", &FreeForm), ("mesh_gateway", &MESH_GATEWAY)])),
]);

pub(super) static HTTP_HANDLER: Shape =
    Block(&["method", "path", "timeout", "tls_skip_verify"], &[("header", &STRINGS)]);

/// The ignored settings that have no plain values.
#[rustfmt::skip]
static IGNORED: Nested = &[
    ("acl.tokens.managed_service_provider", &Block(&["accessor_id", "secret_id"], &[])),
    ("auto_config", &Block(&["dns_sans", "enabled", "intro_token", "intro_token_file", "ip_sans", "server_addresses"], &[
        ("authorization", &Block(&["enabled"], &[
            ("static", &Block(&[
                "allow_reuse", "bound_audiences", "bound_issuer", "claim_assertions", "clock_skew_leeway",
                "expiration_leeway", "jwks_ca_cert", "jwks_url", "jwt_supported_algs", "jwt_validation_pub_keys",
                "not_before_leeway", "oidc_discovery_ca_cert", "oidc_discovery_url",
            ], &[("claim_mappings", &STRINGS), ("list_claim_mappings", &STRINGS)])),
        ])),
    ])),
    ("cache", &Block(&["entry_fetch_max_burst", "entry_fetch_rate"], &[])),
    ("cloud", &Block(&["auth_url", "client_id", "client_secret", "hostname", "resource_id", "scada_address"], &[])),
    ("config_entries", &Block(&[], &[("bootstrap", &FreeForm)])),
    ("connect", &Block(&[
        "ca_provider", "enable_mesh_gateway_wan_federation", "enable_serverless_plugin", "enabled",
        "test_ca_leaf_root_change_spread", "virtual_ip_cidr_v4", "virtual_ip_cidr_v6",
    ], &[("ca_config", &FreeForm)])),
    ("consul", &Block(&[], &[
        ("coordinate", &Block(&["update_batch_size", "update_max_batches", "update_period"], &[])),
        ("raft", &Block(&["election_timeout", "heartbeat_timeout", "leader_lease_timeout"], &[])),
        ("server", &Block(&["health_interval"], &[])),
    ])),
    ("locality", &LOCALITY),
    ("peering", &Block(&["enabled", "test_allow_peer_registrations"], &[])),
    ("raft_boltdb", &Block(&["no_freelist_sync"], &[])),
    ("raft_logstore", &Block(&["backend", "disable_log_cache"], &[
        ("boltdb", &Block(&["no_freelist_sync"], &[])),
        ("verification", &Block(&["enabled", "interval"], &[])),
        ("wal", &Block(&["segment_size_mb"], &[])),
    ])),
    ("reporting", &Block(&["snapshot_retention_time"], &[("license", &Block(&["enabled"], &[]))])),
    ("retry_join_azure", &Block(&[
        "client_id", "secret_access_key", "subscription_id", "tag_name", "tag_value", "tenant_id",
    ], &[])),
    ("retry_join_ec2", &Block(&["access_key_id", "region", "secret_access_key", "tag_key", "tag_value"], &[])),
    ("retry_join_gce", &Block(&["credentials_file", "project_name", "tag_value", "zone_pattern"], &[])),
    ("rpc", &Block(&["enable_streaming"], &[])),
    ("segments", &Block(&["advertise", "bind", "name", "port", "rpc_listener"], &[])),
    ("snapshot_agent", &FreeForm),
    ("tagged_addresses", &STRINGS),
    ("telemetry.certificate", &Block(&[
        "cache_duration", "critical_threshold_days", "enabled", "exclude_auto_renewable", "info_threshold_days",
        "warning_threshold_days",
    ], &[])),
    ("tls.grpc", &Block(&[
        "ca_file", "ca_path", "cert_file", "key_file", "tls_cipher_suites", "tls_min_version", "use_auto_cert",
        "verify_incoming", "verify_outgoing", "verify_server_hostname",
    ], &[])),
    ("ui_config.dashboard_url_templates", &STRINGS),
    ("ui_config.metrics_proxy", &Block(&["base_url", "path_allowlist"], &[
        ("add_headers", &Block(&["name", "value"], &[])),
    ])),
    ("xds", &Block(&["update_max_per_second"], &[])),
];

/// Returns the shape of the ignored setting `key`.
pub(super) fn of_ignored(key: &str) -> &'static Shape {
    IGNORED.iter().find(|(known, _)| *known == key).map_or(&Plain, |(_, shape)| *shape)
}

impl Shape {
    /// Fails if `value` has a key that this shape lacks. `path` is the location of `value`, for the error.
    pub(super) fn check(&self, path: &str, value: &Value) -> Result<(), String> {
        let fields = match value {
            Value::Array(items) => return items.iter().try_for_each(|item| self.check(path, item)),
            Value::Object(fields) => fields,
            _ => return Ok(()),
        };
        let (plain, nested): (Vec<&str>, Nested) = match self {
            FreeForm => return Ok(()),
            Map(shape) => return fields.iter().try_for_each(|(key, value)| shape.check(&below(path, key), value)),
            Plain => (Vec::new(), &[]),
            Block(plain, nested) => (plain.to_vec(), nested),
            Definition(keys, nested) => (keys(), nested),
        };

        let known = || nested.iter().copied().chain(plain.iter().map(|key| (*key, &Plain)));
        for (key, value) in fields {
            let Some((_, shape)) = known().find(|(known, _)| is_same_key(known, key)) else {
                let remedy = match nearest(key, known().map(|(known, _)| known)) {
                    Some(similar) => format!("did you mean {similar}?"),
                    None => "remove the key, or check the braces around it".to_owned(),
                };
                return Err(format!("unknown key {} in {path}: {remedy}", key.escape_debug()));
            };
            shape.check(&below(path, key), value)?;
        }
        Ok(())
    }
}

fn below(path: &str, key: &str) -> String {
    format!("{path}.{}", key.escape_debug())
}

/// Compares keys without regard to case and underscores, because Consul accepts many keys in the style of its API too.
fn is_same_key(one: &str, other: &str) -> bool {
    let letters = |key| str::bytes(key).filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase());
    letters(one).eq(letters(other))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::settings::{ParsedFile, without_effect};

    fn read(object: &Value) -> Result<(), String> {
        let parsed = ParsedFile::of(object.as_object().unwrap())?;
        if parsed.unknown.is_empty() { Ok(()) } else { Err(format!("unknown key {}", parsed.unknown[0].0)) }
    }

    /// Returns a file with Consul's nested blocks.
    fn nested_blocks() -> Value {
        let check = json!({ "ttl": "1s", "ServiceID": "" });
        let upstream = json!({ "destination_name": "db", "local_bind_port": 1, "mesh_gateway": { "mode": "local" } });
        let proxy = json!({ "upstreams": [upstream], "expose": { "paths": [{ "path": "/a" }] } });
        json!({
            "service": {
                "name": "web", "check": check, "checks": [check], "weights": { "passing": 2 },
                "tagged_addresses": { "wan": { "address": "10.0.0.1", "port": 1 } }, "meta": { "a": "b" },
                "connect": { "sidecar_service": { "port": 2, "proxy": proxy, "checks": [check] } },
                "locality": { "zone": "a" },
            },
            "checks": [{ "name": "a", "http": "http://a/", "interval": "1s", "header": { "A": ["b"] } }],
            "watches": [{ "type": "nodes", "handler_type": "http", "http_handler_config": { "path": "http://a/" } }],
            "audit": { "enabled": true, "sink": { "a": { "path": "/a" } } },
            "backup": { "retain": 1 },
            "exec": { "commands": [{ "name": "a", "args": ["a"], "params": [{ "name": "b" }] }] },
            "dns_config": { "soa": { "retry": 1 } },
            "tls": { "grpc": { "use_auto_cert": true }, "https": { "verify_outgoing": true } },
            "auto_config": { "authorization": { "static": { "claim_mappings": { "sub": "node" } } } },
            "connect": { "enabled": true },
            "raft_boltdb": { "NoFreelistSync": true },
            "raft_logstore": { "wal": { "segment_size_mb": 64 } },
            "segments": [{ "name": "a" }],
            "telemetry": { "certificate": { "enabled": true } },
            "ui_config": { "metrics_proxy": { "add_headers": [{ "name": "a", "value": "b" }] } },
        })
    }

    /// Returns the JSON pointers of all objects in `value`.
    fn objects(value: &Value, pointer: &str) -> Vec<String> {
        let below = |key: &dyn std::fmt::Display, value| objects(value, &format!("{pointer}/{key}"));
        match value {
            Value::Array(items) => items.iter().enumerate().flat_map(|(index, item)| below(&index, item)).collect(),
            Value::Object(fields) => {
                fields.iter().flat_map(|(key, value)| below(key, value)).chain([pointer.to_owned()]).collect()
            }
            _ => Vec::new(),
        }
    }

    #[test]
    fn guard_is_refused_inside_any_other_block() {
        let file = nested_blocks();
        assert_eq!(read(&file), Ok(()));
        for pointer in objects(&file, "").into_iter().filter(|pointer| !pointer.is_empty()) {
            let mut misplaced = file.clone();
            misplaced.pointer_mut(&pointer).unwrap()["acl"] = json!({ "enabled": true });
            assert!(read(&misplaced).is_err(), "{pointer}");
        }
    }

    #[test]
    fn guard_is_refused_inside_any_setting_that_is_ignored_or_tolerated() {
        let keys = without_effect::keys().filter(|key| *key != "snapshot_agent");
        for key in keys.chain(["check_output_max_size", "advertise_reconnect_timeout", "dns_config.soa.retry"]) {
            let error = read(&json!({ key: { "acl": { "enabled": true } } })).unwrap_err();
            assert!(error.contains("unknown key") && error.contains("acl"), "{key}: {error}");
        }
    }

    #[test]
    fn free_form_maps_may_contain_anything() {
        let any = json!({ "acl": { "enabled": true } });
        let proxy = json!({ "config": any, "upstreams": [{ "config": any }] });
        let file = json!({
            "snapshot_agent": any, "connect": { "ca_config": any }, "config_entries": { "bootstrap": [any] },
            "service": { "name": "a", "proxy": proxy, "meta": { "acl": "x" } }, "node_meta": { "encrypt": "x" },
        });
        assert_eq!(read(&file), Ok(()));
    }

    #[test]
    fn error_names_the_place_and_a_remedy() {
        let error = read(&json!({ "raft_logstore": { "wal": { "segment_size": 1 } } })).unwrap_err();
        assert!(error.starts_with("unknown key segment_size in raft_logstore.wal: "), "{error}");
        let error = read(&json!({ "services": [{ "name": "web", "weights": { "pasing": 1 } }] })).unwrap_err();
        assert_eq!(error, "'web': unknown key pasing in service.weights: did you mean passing?");
    }

    #[test]
    fn every_shape_belongs_to_an_ignored_setting() {
        for (key, _) in IGNORED {
            assert!(without_effect::keys().any(|known| known == *key), "{key}");
        }
    }
}
