//! Finds the settings of a running Consul agent whose loss would change the agent's behavior.

use lictor_agent::daemon::{check_cloud_entry, discover_obstacle, reason_ignored};
use lictor_core::config::Limits;
use lictor_core::discovery::{CloudEntry, is_cloud_entry};
use lictor_core::registrations::validation::is_set;
use lictor_core::{duration, raft};
use serde_json::Value;

use super::report::Report;

/// The ignored settings that are off by default: the JSON pointer into `DebugConfig`, and the configuration key.
const IGNORED: [(&str, &str); 18] = [
    ("/AutopilotMinQuorum", "autopilot.min_quorum"),
    ("/AutopilotRedundancyZoneTag", "autopilot.redundancy_zone_tag"),
    ("/ConfigEntryBootstrap", "config_entries"),
    ("/DNSARecordLimit", "dns_config.a_record_limit"),
    ("/DisableKeyringFile", "disable_keyring_file"),
    ("/DiscoveryMaxStale", "discovery_max_stale"),
    ("/HTTPMaxHeaderBytes", "http_config.max_header_bytes"),
    ("/NonVotingServer", "non_voting_server"),
    ("/PrimaryGateways", "primary_gateways"),
    ("/ReadReplica", "read_replica"),
    ("/SegmentName", "segment"),
    ("/Segments", "segments"),
    ("/Telemetry/CirconusSubmissionURL", "telemetry.circonus_submission_url"),
    ("/Telemetry/DogstatsdAddr", "telemetry.dogstatsd_addr"),
    ("/Telemetry/StatsiteAddr", "telemetry.statsite_address"),
    ("/UIConfig/Dir", "ui_config.dir"),
    ("/UIConfig/MetricsProvider", "ui_config.metrics_provider"),
    ("/UIDir", "ui_dir"),
];

/// An ignored setting whose default in Consul is not empty.
struct WithDefault {
    /// The JSON pointer into `DebugConfig`.
    pointer: &'static str,
    key: &'static str,
    default: &'static str,
}

const fn with_default(pointer: &'static str, key: &'static str, default: &'static str) -> WithDefault {
    WithDefault { pointer, key, default }
}

const IGNORED_WITH_DEFAULT: [WithDefault; 5] = [
    with_default("/DNSNodeMetaTXT", "dns_config.enable_additional_node_meta_txt", "true"),
    with_default("/DNSRecursorStrategy", "dns_config.recursor_strategy", "sequential"),
    with_default("/DefaultQueryTime", "default_query_time", "5m0s"),
    with_default("/HTTPUseCache", "http_config.use_cache", "true"),
    with_default("/MaxQueryTime", "max_query_time", "10m0s"),
];

/// Examines a `provider=` entry of the setting `key`.
fn examine_cloud_entry(key: &str, text: &str, report: &mut Report) {
    // Consul hides secrets word by word, which can break the quoting of a valid entry.
    let Ok(entry) = CloudEntry::parse(text) else {
        report.note("setting", key, "Consul hides part of a provider= entry: check the entry with `lictor validate`");
        return;
    };
    if let Some(why) = check_cloud_entry(text).err().or_else(|| discover_obstacle(&entry)) {
        report.problem("setting", key, why);
        return;
    }
    if entry.is_ec2() && entry.get("region").is_none() {
        let why = "if the agent has AWS_REGION or AWS_DEFAULT_REGION, Lictor searches that region before the instance's \
                   own. Add region= to the entry to search only one";
        report.note("setting", key, why);
    }
    if entry.is_ec2() && entry.get("access_key_id").is_none() {
        let why = "Lictor takes AWS credentials from the environment, or from the role of the container or instance. \
                   It reads neither ~/.aws nor a web identity token";
        report.note("setting", key, why);
    }
}

/// Adds a note if a server's `raft_multiplier` gives Lictor a shorter election timeout than its default.
fn examine_raft_timing(config: &Value, report: &mut Report) {
    // Consul reports only its timeout, which is one second times the multiplier.
    let timeout = config["ConsulRaftElectionTimeout"].as_str().and_then(duration::parse_positive).flatten();
    let multiplier = timeout.and_then(|timeout| u32::try_from(timeout.as_secs()).ok());
    if let Some(multiplier @ 1..5) = multiplier
        && config["ServerMode"] == true
    {
        let millis = raft::Options::with_multiplier(multiplier).election_timeout.as_millis();
        let why = format!(
            "the election timeout will be {millis} ms instead of {multiplier} s, so shorter pauses will cause \
             elections. Set 5 for Lictor's default of 1 s"
        );
        report.note("setting", "performance.raft_multiplier", why);
    }
}

/// Examines the `DebugConfig` of `/v1/agent/self`.
pub(super) fn examine(config: &Value, report: &mut Report) {
    if !config.is_object() {
        return report.note("setting", "", "this agent does not report its settings: check them with -config-dir");
    }
    let is_on = |pointer| config.pointer(pointer).is_some_and(|value| is_set(value) && value != "0s");
    for (_, key) in IGNORED.into_iter().filter(|(pointer, _)| is_on(*pointer)) {
        report.problem("setting", key, reason_ignored(key).unwrap_or_default());
    }
    for WithDefault { pointer, key, default } in IGNORED_WITH_DEFAULT {
        let Some(value) = config.pointer(pointer) else { continue };
        let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        if !value.is_empty() && value != default {
            report.problem("setting", key, format!("{value} is ignored: {}", reason_ignored(key).unwrap_or_default()));
        }
    }
    for (field, key, limit) in [
        ("KVMaxValueSize", "limits.kv_max_value_size", Limits::MAX_VALUE_BYTES),
        ("TxnMaxReqLen", "limits.txn_max_req_len", Limits::MAX_TXN_BYTES),
        ("CheckOutputMaxSize", "check_output_max_size", lictor_core::check_run::MAX_OUTPUT_BYTES),
    ] {
        if config[field].as_u64().is_some_and(|bytes| bytes > limit as u64) {
            report.problem("setting", key, format!("Lictor accepts at most {limit} bytes"));
        }
    }

    if is_on("/AutoConfig/Enabled") || is_on("/AutoConfig/Authorizer/Enabled") {
        report.problem("setting", "auto_config", "give each agent its own settings and certificate");
    }
    for (field, key) in [("RetryJoinLAN", "retry_join"), ("RetryJoinWAN", "retry_join_wan")] {
        let entries = config[field].as_array().into_iter().flatten().filter_map(Value::as_str);
        for entry in entries.filter(|entry| is_cloud_entry(entry)) {
            examine_cloud_entry(key, entry, report);
        }
    }
    examine_raft_timing(config, report);
    if config["EnableLocalScriptChecks"] == false && config["EnableRemoteScriptChecks"] == false {
        let why =
            "Lictor runs the scripts in configuration files by default. To disable them, set this setting to false";
        report.note("setting", "enable_script_checks", why);
    }
    if is_on("/ACLsEnabled") && !is_on("/ACLEnableTokenPersistence") && !is_on("/ACLTokens/EnablePersistence") {
        let why = "the setting is off, so any token from `acl set-agent-token` is lost when the agent stops";
        report.note("setting", "acl.enable_token_persistence", why);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn low_raft_multiplier_of_a_server_gets_a_note() {
        let output = |is_server: bool, timeout: &str| {
            let mut report = Report::default();
            examine(&json!({ "ServerMode": is_server, "ConsulRaftElectionTimeout": timeout }), &mut report);
            assert_eq!(report.status(), 0);
            report.pretty()
        };
        assert!(output(true, "1s").contains("raft_multiplier\": the election timeout will be 200 ms instead of 1 s"));
        assert!(output(true, "4s").contains("800 ms instead of 4 s"));
        for (is_server, timeout) in [(true, "5s"), (true, "52ms"), (true, ""), (false, "1s")] {
            assert!(!output(is_server, timeout).contains("raft_multiplier"), "{is_server} {timeout}");
        }
    }

    #[test]
    fn listed_settings_are_ignored_by_the_agent() {
        for key in IGNORED.map(|(_, key)| key).into_iter().chain(IGNORED_WITH_DEFAULT.map(|setting| setting.key)) {
            assert!(reason_ignored(key).is_some(), "{key}");
        }
    }
}
