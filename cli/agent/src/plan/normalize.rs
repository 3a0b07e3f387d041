//! Rewrites the empty, zero and out-of-range values that Consul accepts, so that the rest of the plan sees only
//! ordinary values.

use std::time::Duration;

use lictor_core::discovery::{command_of, is_cloud_entry};
use lictor_core::duration;

use super::mistyped_joins::is_placeholder;
use crate::settings::{AddressTemplate, PartialConfig};

/// The interval that replaces a `retry_interval` of 0s, with which Consul retries without a pause.
const MIN_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest `reconnect_timeout` that Consul's manual allows. Consul itself does not enforce it.
const SAFE_RECONNECT_TIMEOUT: Duration = Duration::from_hours(8);

/// Normalizes `config`, whose templates must have been expanded.
pub(super) fn apply(config: &mut PartialConfig, warnings: &mut Vec<String>) {
    for text in [&mut config.node_id, &mut config.https_min_version, &mut config.rpc_min_version] {
        text.take_if(|text| text.is_empty());
    }
    config.protocol.take_if(|version| *version <= 0);
    addresses(config);
    join_lists(config, warnings);
    timeouts(config, warnings);
}

fn addresses(config: &mut PartialConfig) {
    for address in [
        &mut config.bind_addr,
        &mut config.advertise_addr,
        &mut config.advertise_addr_wan,
        &mut config.serf_lan_bind,
        &mut config.serf_wan_bind,
        &mut config.http_addr,
        &mut config.https_addr,
        &mut config.dns_addr,
    ] {
        *address = address.as_deref().map(str::trim).filter(|text| !text.is_empty()).map(AddressTemplate::from);
    }
    for network in config.allow_write_http_from.iter_mut().flatten() {
        *network = network.trim().to_owned();
    }
    if let Some(entries) = &mut config.recursors {
        *entries = entries.iter().flat_map(|entry| words(entry)).collect();
    }
}

/// Drops empty entries, and splits the result of a template into one entry per address.
fn join_lists(config: &mut PartialConfig, warnings: &mut Vec<String>) {
    for (setting, entries) in [
        ("retry_join", &mut config.retry_join),
        ("retry_join_wan", &mut config.retry_join_wan),
        ("start_join", &mut config.start_join),
        ("start_join_wan", &mut config.start_join_wan),
    ] {
        let Some(entries) = entries else { continue };
        if entries.iter().any(|entry| entry.trim().is_empty()) {
            warnings.push(format!("ignoring an empty entry of {setting}"));
        }
        let split = |entry: &AddressTemplate| {
            let is_whole = is_cloud_entry(entry) || command_of(entry).is_some() || is_placeholder(entry);
            if is_whole { vec![entry.clone()] } else { words(entry) }
        };
        *entries = entries.iter().flat_map(split).collect();
    }
}

fn words(text: &str) -> Vec<AddressTemplate> {
    text.split_whitespace().map(AddressTemplate::from).collect()
}

fn timeouts(config: &mut PartialConfig, warnings: &mut Vec<String>) {
    config.dns_recursor_timeout.take_if(|timeout| timeout.is_zero());
    for interval in [&mut config.retry_interval, &mut config.retry_interval_wan] {
        if *interval == Some(Duration::ZERO) {
            *interval = Some(MIN_RETRY_INTERVAL);
        }
    }

    for (setting, timeout) in [
        ("reconnect_timeout", &mut config.reconnect_timeout),
        ("reconnect_timeout_wan", &mut config.reconnect_timeout_wan),
    ] {
        timeout.take_if(|timeout| timeout.is_zero());
        if timeout.is_some_and(|timeout| timeout < SAFE_RECONNECT_TIMEOUT) {
            warnings.push(format!(
                "{setting} is less than 8h: after a longer network outage, agents forget each other and may have to \
                 be joined again"
            ));
        }
    }

    // A value that is out of bounds is reported when the options of the pool are built.
    let lan = config.lan_probe_interval().ok().zip(config.lan_probe_timeout().ok());
    let wan = config.wan_probe_interval().ok().zip(config.wan_probe_timeout().ok());
    for (pool, timing, setting) in
        [("gossip_lan", lan, &mut config.lan_probe_timeout), ("gossip_wan", wan, &mut config.wan_probe_timeout)]
    {
        if let Some((interval, _)) = timing.filter(|(interval, timeout)| timeout > interval) {
            let shown = duration::format(interval);
            warnings.push(format!("{pool}.probe_timeout exceeds {pool}.probe_interval: using {shown}"));
            *setting = Some(interval);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::plan::Plan;
    use crate::settings::ParsedFile;

    /// A template that expands to two addresses on any machine.
    const TWO: &str = r#"{{ "127.0.0.2" }} {{ "127.0.0.3" }}"#;

    fn plan(settings: &Value) -> Result<Plan, String> {
        let config = ParsedFile::of(settings.as_object().unwrap())?.config;
        Plan::of(PartialConfig { dev: Some(true), ..config })
    }

    /// Describes everything in a plan that the settings of these tests determine.
    fn effect(settings: &Value) -> String {
        let plan = plan(settings).unwrap_or_else(|why| panic!("{settings}: {why}"));
        let Plan { core, wan, dns, http, https, peer_addresses, restrictions, node_id, start_error, tls, .. } = &plan;
        let listeners = (http, https, dns, peer_addresses, wan, restrictions, tls);
        format!("{:?}", (listeners, &core.gossip, &core.limits, &core.local.node_meta, node_id, start_error))
    }

    #[test]
    fn forms_of_consul_mean_the_same_as_ordinary_values() {
        for (form, ordinary) in [
            (json!({ "node_id": "", "protocol": 0 }), json!({})),
            (json!({ "protocol": -1, "retry_max": -1, "retry_max_wan": -1 }), json!({})),
            (json!({ "addresses": { "http": "", "https": " ", "dns": " " } }), json!({})),
            (json!({ "tls": { "https": { "tls_min_version": "" } } }), json!({})),
            (json!({ "reconnect_timeout": "0s", "reconnect_timeout_wan": "-1s" }), json!({})),
            (json!({ "dns_config": { "recursor_timeout": "0s" } }), json!({})),
            (json!({ "retry_join": ["", null], "retry_join_wan": [" "], "recursors": [""] }), json!({})),
            (json!({ "retry_interval": "0s" }), json!({ "retry_interval": "1s" })),
            (json!({ "retry_max": 5e9 }), json!({ "retry_max": u32::MAX })),
            (json!({ "node_meta": { "a": null } }), json!({ "node_meta": { "a": "" } })),
            (json!({ "bind_addr": " 127.0.0.2\n" }), json!({ "bind_addr": "127.0.0.2" })),
            (json!({ "retry_join": [TWO, "a"] }), json!({ "retry_join": ["127.0.0.2", "127.0.0.3", "a"] })),
            (json!({ "recursors": [TWO] }), json!({ "recursors": ["127.0.0.2", "127.0.0.3"] })),
            (json!({ "recursors": "127.0.0.2 127.0.0.3" }), json!({ "recursors": ["127.0.0.2", "127.0.0.3"] })),
            (
                json!({ "http_config": { "allow_write_http_from": [" 10.0.0.0/8 "] } }),
                json!({ "http_config": { "allow_write_http_from": ["10.0.0.0/8"] } }),
            ),
            (
                json!({ "gossip_wan": { "probe_interval": "1s" } }),
                json!({ "gossip_wan": { "probe_interval": "1s", "probe_timeout": "1s" } }),
            ),
        ] {
            assert_eq!(effect(&form), effect(&ordinary), "{form}");
            assert!(ordinary == json!({}) || effect(&form) != effect(&json!({})), "{form}");
        }
    }

    #[test]
    fn risky_or_replaced_values_cause_a_warning() {
        for (settings, warning) in [
            (json!({ "start_join": [""] }), "ignoring an empty entry of start_join"),
            (json!({ "reconnect_timeout": "1h" }), "reconnect_timeout is less than 8h"),
            (json!({ "gossip_lan": { "probe_interval": "100ms" } }), "exceeds gossip_lan.probe_interval: using 100ms"),
        ] {
            let warnings = plan(&settings).unwrap().warnings;
            assert!(matches!(&warnings[..], [only] if only.contains(warning)), "{warnings:?}");
        }
        let short = plan(&json!({ "reconnect_timeout": "1h" })).unwrap();
        assert_eq!(short.core.gossip.options.reconnect_timeout, Duration::from_hours(1));
    }

    #[test]
    fn ordinary_values_stay() {
        let entries = ["exec=echo  a b", "provider=aws tag_key=a tag_value=b"];
        let settings = json!({
            "retry_join": entries, "retry_interval": "10ms", "reconnect_timeout": "8h",
            "gossip_lan": { "probe_interval": "500ms" },
        });
        let Plan { core, warnings, .. } = plan(&settings).unwrap();
        assert_eq!(core.gossip.retry_join, entries);
        assert_eq!(core.gossip.retry_interval, Duration::from_millis(10));
        assert_eq!(warnings, [""; 0]);
    }

    #[test]
    fn empty_entry_of_an_allowlist_is_an_error() {
        for entry in [json!(""), json!(" "), Value::Null] {
            assert!(plan(&json!({ "http_config": { "allow_write_http_from": [entry] } })).is_err(), "{entry}");
            assert!(plan(&json!({ "serf_lan_allowed_cidrs": [entry] })).is_err(), "{entry}");
        }
    }
}
