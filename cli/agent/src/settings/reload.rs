//! Decides which new values a reload applies. A reload never allows what neither the old nor the new configuration
//! allows.
//!
//! A *guard* is a setting that limits or records access and needs a restart, such as `client_addr`. The new
//! configuration may rely on a new guard: for example, it may set a default token because the API now listens only on
//! loopback. While a change to any guard waits for a restart, a reload therefore applies only the changes that cannot
//! allow more than before.
//!
//! A setting that this file does not name is treated cautiously: it is a guard, or it waits for the guards.

use lictor_core::config::ScriptChecks;

use super::table::Setting;
use super::{Count, Decimal, PartialConfig, SETTINGS};

/// The settings that have no bearing on who may do what through this agent. A trailing `*` matches any suffix.
#[rustfmt::skip]
const NEUTRAL: &[&str] = &[
    "node_id", "node_meta", "pid_file", "auto_reload_config", "log_*", "enable_syslog", "syslog_*", "backup.*",
    "telemetry.*", "bootstrap*", "retry_*", "start_join*", "rejoin_after_leave", "leave_on_terminate",
    "skip_leave_on_interrupt", "performance.*", "advertise_*", "domain", "alt_domain", "dns_config.*", "services",
    "checks", "watches", "check_*", "session_ttl_min", "reconnect_timeout*", "gossip_lan.*", "gossip_wan.*",
    "discard_check_output", "disable_coordinates", "translate_wan_addrs", "protocol", "max_protocol", "autopilot.*",
    // The agent's own credentials, whose rotation must not wait for a restart.
    "acl_agent_token", "acl_replication_token", "acl.tokens.config_file_service_registration", "cert_file", "key_file",
    "tls.https.cert_file", "tls.https.key_file", "tls.internal_rpc.cert_file", "tls.internal_rpc.key_file",
];

impl PartialConfig {
    /// Returns the settings that are in force after an agent with these settings has reloaded `new`. `awaits_tls` is
    /// whether `new` enables TLS between agents, which needs a restart although its settings are reloadable.
    pub(crate) fn reloaded(&self, new: &Self, awaits_tls: bool) -> Self {
        let changed = || SETTINGS.iter().filter(|setting| !(setting.is_same)(self, new));
        let is_safe = |setting: &Setting| is_neutral(setting.key()) || is_safe_change(setting.key(), self, new);
        let awaits_guard = awaits_tls || changed().any(|setting| !setting.is_reloaded && !is_safe(setting));
        let mut applied = self.clone();
        for setting in changed().filter(|setting| setting.is_reloaded && (!awaits_guard || is_safe(setting))) {
            (setting.copy)(&mut applied, new);
        }
        // A command that was removed or redefined stops working, even if the other changes to the list must wait.
        if let Some(commands) = &mut applied.exec_commands {
            commands.retain(|name, command| new.exec_commands.as_ref().and_then(|all| all.get(name)) == Some(command));
        }
        applied
    }

    /// Returns the keys of the reloadable settings that differ from `new`.
    pub(crate) fn postponed(&self, new: &Self) -> Vec<&'static str> {
        SETTINGS
            .iter()
            .filter(|setting| setting.is_reloaded && !(setting.is_same)(self, new))
            .map(Setting::key)
            .collect()
    }

    /// Returns whether remote execution is enabled.
    pub(crate) fn has_remote_exec(&self) -> bool {
        self.disable_remote_exec == Some(false)
    }

    /// Returns the script checks that the two settings allow.
    pub(crate) const fn script_checks(&self) -> ScriptChecks {
        match (self.enable_script_checks, self.enable_local_script_checks) {
            (Some(true), _) => ScriptChecks::All,
            (_, Some(true)) => ScriptChecks::Files,
            (None, None) => ScriptChecks::FilesAndStored,
            _ => ScriptChecks::Disabled,
        }
    }
}

fn is_neutral(key: &str) -> bool {
    NEUTRAL.iter().any(|known| known.strip_suffix('*').map_or(key == *known, |prefix| key.starts_with(prefix)))
}

/// Returns whether the change to a reloadable setting allows nothing new, or the change to a guard needs no restart to
/// protect the agent.
fn is_safe_change(key: &str, old: &PartialConfig, new: &PartialConfig) -> bool {
    let is_unset = |text: &Option<String>| text.as_deref().is_none_or(str::is_empty);
    let keeps = |flag: fn(&PartialConfig) -> Option<bool>| flag(new) == Some(true) || flag(old) != Some(true);
    let keeps_override = |flag: fn(&PartialConfig) -> Option<bool>| flag(new) == Some(true) || flag(old) == Some(false);
    let lowers = |limit: fn(&PartialConfig) -> Option<f64>| {
        limit(old).is_none_or(|old| limit(new).is_some_and(|new| new <= old))
    };
    let lowers_count = |old: Option<Count>, new: Option<Count>| {
        new.is_some_and(|new| new.positive().is_some() && old.is_none_or(|old| new <= old))
    };
    let recurses = |config: &PartialConfig| config.recursors.iter().flatten().any(|entry| !entry.trim().is_empty());
    let is_tls13 = |version: &Option<String>| matches!(version.as_deref(), Some("tls13" | "TLSv1_3"));
    match key {
        // The stored keyring overrides a replaced key.
        "encrypt" => is_unset(&old.encrypt) == is_unset(&new.encrypt),
        "disable_remote_exec" => old.has_remote_exec() || !new.has_remote_exec(),
        "exec.only_named_commands" => !new.has_remote_exec() || keeps(|config| config.exec_only_named_commands),
        "exec.commands" => !new.has_remote_exec() || new.exec_commands.is_none(),
        "enable_script_checks" | "enable_local_script_checks" => new.script_checks() <= old.script_checks(),
        "enable_agent_tls_for_checks" => new.enable_agent_tls_for_checks != Some(true),
        "acl_token" => is_unset(&new.acl_token),
        "acl_agent_master_token" => is_unset(&new.acl_agent_master_token),
        "acl.tokens.dns" => is_unset(&new.acl_dns_token) && is_unset(&new.acl_token),
        "recursors" => recurses(old) || !recurses(new),
        "verify_incoming" => keeps(|config| config.verify_incoming),
        "verify_incoming_rpc" => keeps(|config| config.verify_incoming_rpc),
        "verify_incoming_https" => keeps(|config| config.verify_incoming_https),
        "verify_outgoing" => keeps(|config| config.verify_outgoing),
        "verify_server_hostname" => keeps_override(|config| config.verify_server_hostname),
        "tls.https.verify_incoming" => keeps_override(|config| config.https_verify_incoming),
        "tls.internal_rpc.verify_incoming" => keeps_override(|config| config.rpc_verify_incoming),
        "tls_min_version" => is_tls13(&new.tls_min_version),
        "tls.https.tls_min_version" => is_tls13(&new.https_min_version),
        "tls.internal_rpc.tls_min_version" => is_tls13(&new.rpc_min_version),
        "tls_cipher_suites" => is_unset(&old.tls_cipher_suites),
        // An agent without a CA verifies nobody, so its first CA admits nobody new.
        _ if key.ends_with("ca_file") || key.ends_with("ca_path") => {
            [&old.ca_file, &old.ca_path, &old.https_ca_file, &old.https_ca_path, &old.rpc_ca_file, &old.rpc_ca_path]
                .into_iter()
                .all(is_unset)
        }
        "limits.http_max_conns_per_client" => {
            lowers_count(old.http_max_conns_per_client, new.http_max_conns_per_client)
        }
        "limits.rpc_max_conns_per_client" => lowers_count(old.rpc_max_conns_per_client, new.rpc_max_conns_per_client),
        "limits.rpc_rate" => lowers(|config| config.rpc_rate.map(Decimal::get).filter(|rate| *rate > 0.0)),
        "limits.request_limits.read_rate" => {
            lowers(|config| config.read_rate.map(Decimal::get).filter(|rate| *rate >= 0.0))
        }
        "limits.request_limits.write_rate" => {
            lowers(|config| config.write_rate.map(Decimal::get).filter(|rate| *rate >= 0.0))
        }
        "limits.request_limits.mode" => old.request_limits_mode.as_deref() != Some("enforcing"),
        _ => false,
    }
}

/// Returns a configuration for each setting and each of `values` that its type accepts, with the setting's key and
/// whether it is reloadable.
#[cfg(test)]
pub(crate) fn samples(values: &[serde_json::Value]) -> Vec<(&'static str, bool, PartialConfig)> {
    let mut samples = Vec::new();
    for setting in SETTINGS {
        let before = samples.len();
        for value in values {
            let mut config = PartialConfig::default();
            if (setting.read)(&mut config, setting.key(), value, &mut Vec::new()).is_ok() {
                samples.push((setting.key(), setting.is_reloaded, config));
            }
        }
        assert!(samples.len() > before, "add a sample value for {}", setting.key());
    }
    samples
}
