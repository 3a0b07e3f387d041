//! Classifies the keys of a configuration file as settings, ignored keys or unknown keys.

use std::collections::BTreeMap;

use lictor_core::spelling::nearest;
use serde_json::{Map, Value};

use super::kinds::wrong;
use super::shapes::{self, Shape};
use super::{PartialConfig, SETTINGS, audit, without_effect};

/// The maximum number of keys to list in the errors or warnings for one configuration file.
pub(crate) const MAX_LISTED_KEYS: usize = 20;

/// The keys that hold service and check definitions.
const DEFINITIONS: [&str; 4] = ["check", "checks", "service", "services"];

/// The prefixes of the keys that guard nothing, and whose invalid values cause only a warning.
const TOLERATED: [&str; 5] = [
    "dns_config.soa",
    "advertise_reconnect_timeout",
    "check_output_max_size",
    "ui_config.content_path",
    "ui_content_path",
];

/// Parsed configuration file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ParsedFile {
    pub(crate) config: PartialConfig,
    /// The values of the settings except services and checks, by the keys that the file uses.
    pub(super) values: BTreeMap<String, Value>,
    /// Keys that Consul has and Lictor ignores.
    pub(crate) without_effect: Vec<String>,
    /// Other warnings for the user.
    pub(crate) remarks: Vec<String>,
    /// The unknown keys, each paired with a similar known key to suggest, if there is one. Only the first
    /// `MAX_LISTED_KEYS` keys get a suggestion.
    pub(crate) unknown: Vec<(String, Option<&'static str>)>,
}

/// Returns all known keys, including ignored ones.
fn known_keys() -> impl Iterator<Item = &'static str> {
    SETTINGS.iter().flat_map(|setting| setting.keys).copied().chain(without_effect::keys())
}

/// Builds the error for a key to which one file gives two values.
pub(super) fn set_twice(key: &str) -> String {
    format!("'{key}' is set twice with different values: remove one of them")
}

fn is_tolerated(key: &str) -> bool {
    TOLERATED.iter().any(|prefix| key.starts_with(prefix))
}

/// Returns whether `key` is a section whose fields are separate settings.
fn is_object(key: &str) -> bool {
    known_keys().any(|known| known.strip_prefix(key).is_some_and(|rest| rest.starts_with('.')))
}

impl ParsedFile {
    /// Parses the top-level object of a file. As in Consul, keys are case-insensitive. An error names the key and the
    /// expected type.
    ///
    /// If the file has unknown keys, its services and checks are not validated. An unknown key may be a misplaced
    /// required field, and validation would misleadingly report that field as missing.
    pub(crate) fn of(object: &Map<String, Value>) -> Result<Self, String> {
        let mut parsed = Self::default();
        let keys = object.iter().map(|(key, value)| (key.to_ascii_lowercase(), value));
        let (definitions, settings): (Vec<_>, Vec<_>) = keys.partition(|(key, _)| DEFINITIONS.contains(&&**key));
        settings.into_iter().try_for_each(|(key, value)| parsed.take_all(&key, value))?;
        if parsed.unknown.is_empty() {
            definitions.into_iter().try_for_each(|(key, value)| parsed.take_all(&key, value))?;
        }
        Ok(parsed)
    }

    /// Reads one setting, or every setting in a section.
    fn take_all(&mut self, key: &str, value: &Value) -> Result<(), String> {
        if key == "audit" {
            let mut fields = audit::fields(key, "an object", value)?.into_iter();
            return fields
                .try_for_each(|(name, value)| self.take(&format!("audit.{}", name.to_ascii_lowercase()), value));
        }
        let is_section = is_object(key);
        // The settings of a section are tolerated one by one.
        if is_tolerated(key) && !(is_section && value.is_object()) {
            Shape::Plain.check(key, value)?;
            let taken = if is_section { self.take_section(key, value) } else { self.take(key, value) };
            self.remarks.extend(taken.err().map(|why| format!("{why}; it is ignored")));
            return Ok(());
        }
        if is_section { self.take_section(key, value) } else { self.take(key, value) }
    }

    fn take_section(&mut self, key: &str, value: &Value) -> Result<(), String> {
        // Some languages write an empty object as an empty list.
        if value.is_null() || value.as_array().is_some_and(Vec::is_empty) {
            return Ok(());
        }
        let Some(inner) = value.as_object() else { return Err(wrong(key, "an object", value)) };
        inner.iter().try_for_each(|(inner_key, value)| {
            self.take_all(&format!("{key}.{}", inner_key.to_ascii_lowercase()), value)
        })
    }

    fn take(&mut self, key: &str, value: &Value) -> Result<(), String> {
        if let Some(setting) = SETTINGS.iter().find(|setting| setting.keys.contains(&key)) {
            (setting.read)(&mut self.config, key, value, &mut self.remarks)?;
            if value.is_null() || DEFINITIONS.contains(&key) {
                return Ok(());
            }
            // A key can appear both nested and with dots. Lists and maps are merged.
            let earlier = self.values.insert(key.to_owned(), value.clone());
            let is_replaced =
                earlier.is_some_and(|earlier| earlier != *value) && !value.is_array() && !value.is_object();
            return if is_replaced { Err(set_twice(key)) } else { Ok(()) };
        }
        if without_effect::keys().any(|known| known == key) {
            shapes::of_ignored(key).check(key, value)?;
            without_effect::reject_unsupported(key, value)?;
            if key == "auto_config" && value.pointer("/authorization/enabled") == Some(&Value::Bool(true)) {
                self.remarks.push(
                    "auto_config.authorization has no effect: servers do not distribute configuration to agents"
                        .to_owned(),
                );
            }
            self.without_effect.push(key.to_owned());
            return Ok(());
        }
        let objects = known_keys().filter_map(|known| Some(known.rsplit_once('.')?.0));
        let similar =
            if self.unknown.len() < MAX_LISTED_KEYS { nearest(key, known_keys().chain(objects)) } else { None };
        self.unknown.push((key.to_owned(), similar));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::*;
    use crate::settings::{Count, Port};

    fn read(object: &Value) -> Result<ParsedFile, String> {
        ParsedFile::of(object.as_object().unwrap())
    }

    #[test]
    fn invalid_advertised_reconnect_timeout_only_warns() {
        for value in [json!("soon"), json!(5), json!(true)] {
            let parsed = read(&json!({ "advertise_reconnect_timeout": value })).unwrap();
            assert_eq!((parsed.config.advertise_reconnect_timeout, parsed.remarks.len()), (None, 1), "{value}");
        }
    }

    #[test]
    fn test_harness_file_is_parsed() {
        let parsed = read(&json!({
            "node_name": "node1", "performance": { "raft_multiplier": 1 }, "bootstrap": true, "server": true,
            "data_dir": "/d", "disable_update_check": true, "log_level": "debug", "bind_addr": "127.0.0.1",
            "addresses": {}, "segments": null, "audit": { "enabled": true },
            "ports": { "dns": 1, "http": 2, "https": -1, "rpc": 3, "serf_lan": 4, "serf_wan": 5, "server": 6 }
        }))
        .unwrap();
        let expected = PartialConfig {
            node_name: Some("node1".into()),
            audit_enabled: Some(true),
            raft_multiplier: Some(1),
            bootstrap: Some(true),
            server: Some(true),
            data_dir: Some("/d".into()),
            dns_port: Some(Port::Number(1)),
            log_level: Some("debug".into()),
            bind_addr: Some("127.0.0.1".into()),
            http_port: Some(Port::Number(2)),
            https_port: Some(Port::Number(-1)),
            server_port: Some(6),
            serf_lan_port: Some(4),
            serf_wan_port: Some(Port::Number(5)),
            ..PartialConfig::default()
        };
        assert_eq!(parsed.config, expected);
        assert_eq!(parsed.unknown, []);
        assert!(parsed.without_effect.contains(&"ports.rpc".to_owned()));
    }

    #[test]
    fn gossip_keys_are_parsed() {
        let config = read(&json!({
            "start_join": ["10.0.0.1"], "retry_join": ["a", "b:9"], "retry_interval": "5s", "retry_max": 3,
            "rejoin_after_leave": true, "serf_lan": "10.0.0.2", "gossip_lan": { "probe_interval": "100ms" },
            "node_meta": { "rack": "7" }, "performance": { "leave_drain_time": "0s" }, "reconnect_timeout": "9h"
        }))
        .unwrap()
        .config;
        let expected = PartialConfig {
            start_join: Some(vec!["10.0.0.1".into()]),
            retry_join: Some(vec!["a".into(), "b:9".into()]),
            retry_interval: Some(Duration::from_secs(5)),
            retry_max: Some(Count(3)),
            rejoin_after_leave: Some(true),
            serf_lan_bind: Some("10.0.0.2".into()),
            node_meta: Some([("rack".to_owned(), "7".to_owned())].into()),
            leave_drain_time: Some(Duration::ZERO),
            lan_probe_interval: Some(Duration::from_millis(100)),
            reconnect_timeout: Some(Duration::from_hours(9)),
            ..PartialConfig::default()
        };
        assert_eq!(config, expected);
    }

    #[test]
    fn services_and_checks_are_collected() {
        let config = read(&json!({
            "service": { "name": "a", "check": { "ttl": "10s" } }, "services": [{ "name": "b" }, { "name": "c" }],
            "check": { "name": "d", "tcp": "x:1", "interval": "10s" }, "checks": [{ "id": "e", "ttl": "1s" }]
        }))
        .unwrap()
        .config;
        let services: Vec<_> =
            config.services.iter().flatten().map(|service| (&*service.name, service.checks.len())).collect();
        assert_eq!(services, [("a", 1), ("b", 0), ("c", 0)]);
        let checks: Vec<_> = config.checks.iter().flatten().map(|check| (&*check.id, &*check.name)).collect();
        assert_eq!(checks, [("", "d"), ("e", "")]);
        let mistyped = json!({ "name": "x", "port": "a" });
        let why = "1 error(s) decoding:\n\n* 'Port' expected type 'int', got unconvertible type 'string'";
        assert_eq!(read(&json!({ "service": mistyped })).unwrap_err(), why);
        let among_many = read(&json!({ "services": [mistyped] })).unwrap_err();
        assert!(among_many.ends_with(&format!("service 'x': {why}")), "{among_many}");
    }

    #[test]
    fn keys_are_case_insensitive() {
        let parsed = read(&json!({
            "Datacenter": "east", "ports": { "HTTP": 8500 }, "Service": { "Name": "shop", "Port": 8080 },
            "node_meta": { "Rack": "A" }
        }));
        let config = parsed.unwrap().config;
        assert_eq!((config.datacenter.as_deref(), config.http_port), (Some("east"), Some(Port::Number(8500))));
        assert_eq!((&*config.services.unwrap()[0].name, &*config.node_meta.unwrap()["Rack"]), ("shop", "A"));
    }

    #[test]
    fn keys_of_later_consul_releases_are_known() {
        let parsed = read(&json!({
            "auto_reload_config": true, "partition": "", "locality": { "region": "a", "zone": "b" }, "raft_prevote_disabled": false,
            "server_rejoin_age_max": "604800s", "default_intention_policy": "deny", "disable_kv_key_validation": true,
            "addresses": { "grpc_tls": "127.0.0.1" }, "segment_limit": 123, "ports": [],
            "limits": { "rpc_client_timeout": "60s", "request_limits": { "mode": "permissive", "read_rate": 9.5 } },
            "http_config": { "response_headers": { "A": "b" }, "use_cache": false, "max_header_bytes": 10, "block_endpoints": [] },
            "http_config.read_timeout": "15m", "http_config.read_header_timeout": "10s", "http_config.write_timeout": "15m",
            "http_config.idle_timeout": "2m", "federation_state_anti_entropy_sync_interval": "5s", "token_dirs": "/a",
            "telemetry": { "certificate": { "cache_duration": "5m" } }, "limits.grpc_max_conns_per_client": 100,
            "auto_encrypt": { "allow_tls": true, "dns_san": ["a"], "ip_san": [], "tls": false },
            "tls": {
                "defaults": { "verify_server_hostname": true, "tls_cipher_suites": "" }, "grpc": { "use_auto_cert": true },
                "https": { "ca_file": "a", "verify_outgoing": true }, "internal_rpc": { "cert_file": "b", "tls_min_version": "TLSv1_3" }
            }
        }))
        .unwrap();
        assert_eq!(parsed.unknown, []);
        assert_eq!(parsed.config.verify_server_hostname, Some(true));
        assert_eq!(parsed.config.http_api_response_headers.unwrap()["A"], "b");
    }

    #[test]
    fn unknown_keys_are_reported_before_definitions_are_validated() {
        let of_a_request =
            json!({ "name": "shop", "port": 8080, "checks": [{ "args": ["/bin/true"], "interval": "5s" }] });
        let parsed = read(&of_a_request).unwrap();
        assert_eq!(parsed.unknown.iter().map(|(key, _)| &**key).collect::<Vec<_>>(), ["name", "port"]);
    }

    #[test]
    fn misspelt_keys_have_suggestions() {
        let parsed = read(&json!({ "datacentre": "x", "ports": { "htpp": 1 }, "zzzzzz": 1 })).unwrap();
        let unknown = |key: &str, meant| (key.to_owned(), meant);
        let expected = [
            unknown("datacentre", Some("datacenter")),
            unknown("ports.htpp", Some("ports.http")),
            unknown("zzzzzz", None),
        ];
        assert_eq!(parsed.unknown, expected);
    }

    #[test]
    fn every_supported_key_checks_its_type() {
        for key in
            SETTINGS.iter().flat_map(|setting| setting.keys).filter(|key| !is_tolerated(key) && **key != "audit.sink")
        {
            let object = key.rsplit('.').fold(json!([7]), |value, word| json!({ word: value }));
            let error = read(&object).unwrap_err();
            // An error never contains a secret, and an error about a list of services refers to its first element.
            let is_wrong = error.starts_with(&format!("'{key}' must be "))
                && (error.ends_with(", not a list with number values") || error.ends_with("must be a string"));
            let mistyped = error.starts_with(&format!("1 error(s) decoding:\n\n* '{key}' expected type '"))
                && error.ends_with("', got unconvertible type '[]interface {}'");
            let is_list =
                error.contains("expected a map, got 'float64'") || error == "'watches[0]': a watch must be an object";
            assert!(is_wrong || mistyped || is_list, "{key}: {error}");
        }
        assert!(read(&json!({ "ports": 1 })).unwrap_err().contains("'ports' must be an object"));
        assert!(read(&json!({ "bootstrap_expect": -1 })).unwrap_err().contains("whole number"));
    }

    #[test]
    fn invalid_soa_values_are_warnings_but_unknown_keys_are_not() {
        let soa = json!({ "refresh": "1h", "min_ttl": -1, "Retry": 7, "serial": 1 });
        let parsed = read(&json!({ "dns_config": { "soa": soa } })).unwrap();
        assert_eq!(parsed.config, PartialConfig { dns_soa_retry: Some(7), ..PartialConfig::default() });
        assert_eq!((parsed.remarks.len(), parsed.unknown.len()), (2, 1), "{:?}", parsed.remarks);

        let remarks = |soa: Value| read(&json!({ "dns_config": { "soa": soa } })).unwrap().remarks;
        assert_eq!(remarks(json!(true)), ["'dns_config.soa' must be an object, not a boolean; it is ignored"]);
        assert_eq!(remarks(json!({ "retry": 7 })), [""; 0]);
        assert!(read(&json!({ "dns_config": { "node_ttl": [1] } })).is_err());
    }

    #[test]
    fn no_key_is_defined_twice() {
        let mut keys: Vec<&str> = known_keys().collect();
        keys.sort_unstable();
        let twice: Vec<_> = keys.windows(2).filter(|pair| pair[0] == pair[1]).collect();
        assert!(twice.is_empty(), "{twice:?}");
    }
}
