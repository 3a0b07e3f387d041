//! Keys and options of Consul that Lictor accepts and ignores, each with the reason.

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};
use serde_json::Value;

/// A group of configuration keys and command-line options that the agent ignores. `why` gives the reason for the whole
/// group.
pub(super) struct WithoutEffect {
    pub(super) why: &'static str,
    pub(super) keys: &'static [&'static str],
    /// The option names. A trailing `=` marks an option that takes a value.
    pub(super) options: &'static [&'static str],
}

const fn because(why: &'static str, keys: &'static [&'static str], options: &'static [&'static str]) -> WithoutEffect {
    WithoutEffect { why, keys, options }
}

#[rustfmt::skip]
pub(super) const WITHOUT_EFFECT: &[WithoutEffect] = &[
    because("Lictor has no service mesh", &[
        "connect", "default_intention_policy", "addresses.grpc", "addresses.grpc_tls", "config_entries", "enable_central_service_config",
        "locality", "peering", "ports.expose_max_port", "ports.expose_min_port", "ports.grpc", "ports.grpc_tls", "ports.proxy_max_port",
        "ports.proxy_min_port", "ports.sidecar_max_port", "ports.sidecar_min_port", "primary_gateways", "primary_gateways_interval",
        "federation_state_anti_entropy_sync_interval", "limits.grpc_max_conns_per_client", "performance.enable_xds_load_balancing",
        "tls.grpc", "xds",
    ], &["grpc-port=", "grpc-tls-port=", "primary-gateway="]),
    because("the web UI is built in", &["ui_config.dir", "ui_dir"], &["ui-dir="]),
    because("the web UI does not contact other hosts", &[
        "ui_config.dashboard_url_templates", "ui_config.hcp_enabled", "ui_config.metrics_provider", "ui_config.metrics_provider_files",
        "ui_config.metrics_provider_options_json", "ui_config.metrics_proxy",
    ], &[]),
    because("metrics are exported only to Prometheus and statsd", &[
        "dogstatsd_addr", "dogstatsd_tags", "statsite_addr", "telemetry.circonus_api_app", "telemetry.circonus_api_token",
        "telemetry.circonus_api_url", "telemetry.circonus_broker_id", "telemetry.circonus_broker_select_tag",
        "telemetry.circonus_check_display_name", "telemetry.circonus_check_force_metric_activation", "telemetry.circonus_check_id",
        "telemetry.circonus_check_instance_id", "telemetry.circonus_check_search_tag", "telemetry.circonus_check_tags",
        "telemetry.circonus_submission_interval", "telemetry.circonus_submission_url", "telemetry.dogstatsd_addr",
        "telemetry.dogstatsd_tags", "telemetry.retry_failed_connection", "telemetry.statsite_address",
    ], &[]),
    because("Lictor does not have these metrics", &[
        "telemetry.certificate", "telemetry.disable_compat_1.9", "telemetry.disable_per_tenancy_usage_metrics", "telemetry.enable_host_metrics",
    ], &[]),
    because("Lictor reads cloud auto-join only from provider= entries in retry_join", &[
        "retry_join_azure", "retry_join_ec2", "retry_join_gce",
    ], &["retry-join-ec2-region=", "retry-join-ec2-tag-key=", "retry-join-ec2-tag-value="]),
    because("gossip keys are always stored in the data directory", &[
        "disable_keyring_file",
    ], &["disable-keyring-file"]),
    because("the data directory is always readable only by the agent's user", &["data_dir_mode"], &[]),
    because("raft snapshots are taken automatically as the log grows", &[
        "raft_snapshot_interval", "raft_snapshot_threshold", "raft_trailing_logs",
    ], &[]),
    because("Lictor has no separate snapshot agent; set backup.directory on the servers", &["snapshot_agent"], &[]),
    because("Lictor treats all servers alike, and every server becomes a voter", &[
        "autopilot.disable_upgrade_migration", "autopilot.redundancy_zone_tag", "autopilot.upgrade_version_tag",
        "non_voting_server", "read_replica",
    ], &["non-voting-server", "read-replica"]),
    because("autopilot has no minimum number of servers; to keep failed servers, turn off cleanup_dead_servers", &[
        "autopilot.min_quorum",
    ], &[]),
    because("raft pre-vote is always enabled", &["raft_prevote_disabled"], &[]),
    because("a server can rejoin no matter how long it was offline", &["server_rejoin_age_max"], &[]),
    because("Lictor has no network segments or admin partitions", &["partition", "segment", "segments"], &["segment="]),
    because("this is a Consul Enterprise setting", &["acl.tokens.managed_service_provider"], &[]),
    because("setting acl_replication_token is enough to enable ACL replication", &[
        "acl.enable_token_replication", "enable_acl_replication",
    ], &[]),
    because("each agent determines from its own configuration whether access control is enabled", &[
        "acl.disabled_ttl", "acl_disabled_ttl",
    ], &[]),
    because("the server name in certificates is always server.<datacenter>.<domain>", &["server_name"], &[]),
    because("only secure cipher suites are offered, so their order does not matter", &[
        "tls_prefer_server_cipher_suites",
    ], &[]),
    because("use advertise_addr and advertise_addr_wan instead", &[
        "advertise_addr_ipv4", "advertise_addr_ipv6", "advertise_addr_wan_ipv4", "advertise_addr_wan_ipv6", "tagged_addresses",
    ], &[]),
    because("node IDs are always random unless node_id is set", &["disable_host_node_id"], &["disable-host-node-id"]),
    because("each request specifies its own wait time and acceptable staleness", &[
        "default_query_time", "discovery_max_stale", "http_config.use_cache", "max_query_time",
    ], &["default-query-time=", "max-query-time="]),
    because("the DNS interface does not support these features", &[
        "dns_config.a_record_limit", "dns_config.enable_additional_node_meta_txt",
        "dns_config.prefer_namespace", "dns_config.recursor_strategy",
    ], &[]),
    because("these limits are not configurable", &[
        "http_config.idle_timeout", "http_config.max_header_bytes", "http_config.read_header_timeout", "http_config.read_timeout",
        "http_config.write_timeout", "limits.https_handshake_timeout", "limits.rpc_client_timeout",
        "limits.rpc_handshake_timeout", "performance.grpc_keepalive_interval",
        "performance.grpc_keepalive_timeout", "performance.rpc_hold_timeout",
    ], &[]),
    because("the command-line tools connect to the agent over HTTP", &["addresses.rpc", "ports.rpc"], &[]),
    because("the agent always reaps child processes when it runs as PID 1 in a container", &["reap"], &[]),
    because("Lictor sends no usage data or update checks, and needs no license", &[
        "cloud", "disable_anonymous_signature", "disable_update_check", "license_path", "reporting",
    ], &[]),
    because("this setting applies only to connections to other agents; set it in tls.internal_rpc", &[
        "tls.https.verify_outgoing",
    ], &[]),
    because("HashiCorp has discontinued the Atlas service", &[
        "atlas_acl_token", "atlas_endpoint", "atlas_infrastructure", "atlas_join", "atlas_token",
    ], &["atlas=", "atlas-endpoint=", "atlas-join", "atlas-token="]),
    because("these settings configure parts of Consul that Lictor does not have", &[
        "cache", "disable_http_unprintable_char_filter", "disable_kv_key_validation", "enable_debug",
        "experiments", "raft_boltdb", "raft_logstore", "raft_protocol", "rpc", "rpc_streaming", "token_dirs", "use_streaming_backend",
    ], &["raft-protocol="]),
    because("only Consul's own tests use these settings", &[
        "ae_interval", "build_date", "check_deregister_interval_min", "consul", "license_poll_base_time", "license_poll_max_time",
        "license_update_base_time", "license_update_max_time", "revision", "segment_limit", "segment_name_limit",
        "sync_coordinate_interval_min", "sync_coordinate_rate_target", "version", "version_metadata", "version_prerelease",
    ], &[]),
];

/// A guard that Lictor does not implement at this key. The key is accepted only if its value leaves the guard disabled.
pub(super) struct UnsupportedFeature {
    pub(super) key: &'static str,
    /// The field under `key` that turns the guard on, or `None` if `key` itself does.
    switch: Option<&'static str>,
    pub(super) instead: &'static str,
}

const MOVE_TO_RPC: &str = "move it to tls.internal_rpc, which applies to connections between agents";

#[rustfmt::skip]
pub(super) const UNSUPPORTED_FEATURES: &[UnsupportedFeature] = &[
    UnsupportedFeature { key: "auto_config", switch: Some("enabled"), instead: "give each agent its own settings and certificate" },
    UnsupportedFeature { key: "tls.grpc", switch: Some("verify_server_hostname"), instead: MOVE_TO_RPC },
    UnsupportedFeature { key: "tls.https.verify_server_hostname", switch: None, instead: MOVE_TO_RPC },
];

impl UnsupportedFeature {
    /// Returns the full key that turns the guard on.
    pub(super) fn name(&self) -> String {
        self.switch.map_or_else(|| self.key.to_owned(), |switch| format!("{}.{switch}", self.key))
    }
}

/// Returns all ignored keys.
pub(super) fn keys() -> impl Iterator<Item = &'static str> {
    let features = UNSUPPORTED_FEATURES.iter().map(|feature| feature.key).filter(|key| reason_ignored(key).is_none());
    WITHOUT_EFFECT.iter().flat_map(|some| some.keys).copied().chain(features)
}

/// Returns the reason why `key` is ignored, for use in a warning. Returns `None` for the key of an unsupported security
/// feature. Such a key is accepted only if it leaves the feature disabled, so it needs no warning.
#[must_use]
pub fn reason_ignored(key: &str) -> Option<&'static str> {
    WITHOUT_EFFECT.iter().find(|some| some.keys.contains(&key)).map(|some| some.why)
}

/// Fails if `key` enables a security feature that Lictor does not implement.
pub(super) fn reject_unsupported(key: &str, value: &Value) -> Result<(), String> {
    let is_given = |value: &Value| match value {
        Value::Null | Value::Bool(false) => false,
        Value::Array(all) => !all.is_empty(),
        Value::String(text) => !text.is_empty(),
        _ => true,
    };
    let Some(feature) = UNSUPPORTED_FEATURES.iter().find(|feature| feature.key == key) else { return Ok(()) };
    match is_given(feature.switch.map_or(value, |switch| &value[switch])) {
        true => Err(format!("'{}' is not supported: {}", feature.name(), feature.instead)),
        false => Ok(()),
    }
}

/// Returns the name of each ignored option, and whether the option takes a value.
fn options() -> impl Iterator<Item = (&'static str, bool)> {
    let all = WITHOUT_EFFECT.iter().flat_map(|some| some.options);
    all.map(|option| option.strip_suffix('=').map_or((*option, false), |name| (name, true)))
}

/// Adds the ignored options to the definition of `lictor agent`. `dashed` formats an option's name for the help text.
#[must_use]
pub fn with_ignored_options(command: Command, dashed: impl Fn(&str) -> String) -> Command {
    let hidden = options().map(|(name, has_value)| {
        let option = Arg::new(name).long(name).hide(true);
        if has_value { option.action(ArgAction::Append) } else { option.action(ArgAction::SetTrue) }
    });
    let mut names: Vec<_> = options().map(|(name, _)| name).collect();
    names.sort_unstable();
    let listed: String = names.iter().map(|name| format!("  {}\n", dashed(name))).collect();
    command.args(hidden).after_help(format!(
        "These options are accepted for compatibility with Consul, but have no effect in this release:\n\n{listed}"
    ))
}

/// Returns the ignored options that were given to `lictor agent`.
#[must_use]
pub fn ignored_options(matches: &ArgMatches) -> Vec<&'static str> {
    let names = options().map(|(name, _)| name);
    names.filter(|name| matches.value_source(name) == Some(ValueSource::CommandLine)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_enabled_unsupported_features_are_rejected() {
        for (key, value) in [
            ("auto_config", json!({ "enabled": true })),
            ("tls.grpc", json!({ "verify_server_hostname": true })),
            ("tls.https.verify_server_hostname", json!(true)),
        ] {
            assert!(reject_unsupported(key, &value).unwrap_err().contains("is not supported"), "{key}");
        }
        for (key, value) in [
            ("auto_config", json!({ "enabled": false, "intro_token": "a" })),
            ("auto_config", json!(null)),
            ("tls.https.verify_server_hostname", json!(false)),
            ("ui_dir", json!("/ui")),
        ] {
            assert_eq!(reject_unsupported(key, &value), Ok(()), "{key}");
        }
    }
}
