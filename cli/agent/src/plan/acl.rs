//! Builds the engine's ACL configuration. The settings come from the `acl_*` keys of Consul 0.7 and from the `acl`
//! object of later releases.

use lictor_core::acl::Enforced;
use lictor_core::config::{Acl, DefaultPolicy, DownPolicy};

use crate::plan::validate::datacenter;
use crate::settings::PartialConfig;

/// The error for an invalid ACL datacenter name.
const INVALID_DATACENTER: &str = "ACL datacenter must be alpha-numeric with underscores and hypens only";

const OPEN_BOOTSTRAP: &str = "acl.msp_disable_bootstrap is set, but only an initial management token disables the ACL \
                              bootstrap: set acl.tokens.initial_management, or remove acl.msp_disable_bootstrap";

impl PartialConfig {
    /// Returns whether agents, nodes and sessions are protected only by the default of `acl_enforce_version_8`, where
    /// releases up to 0.7.0 left them open.
    pub(crate) fn enforces_version_8_by_new_default(&self) -> bool {
        let has_datacenter = self.acl_datacenter.as_ref().is_some_and(|name| !name.is_empty());
        has_datacenter && self.acl_enabled != Some(true) && self.acl_enforce_version_8.is_none()
    }
}

/// Builds the ACL configuration for an agent in the datacenter `own`. Fails if a guard is set although access control
/// is disabled, unless `acl.enabled` is explicitly false.
pub(crate) fn plan(
    config: &PartialConfig,
    own: &str,
    is_server: bool,
    warnings: &mut Vec<String>,
) -> Result<Acl, String> {
    let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
    let named = match (given(&config.acl_datacenter), given(&config.primary_datacenter)) {
        (Some(old), Some(new)) if !old.eq_ignore_ascii_case(&new) => {
            return Err(format!(
                "acl_datacenter is {old:?}, but primary_datacenter is {new:?}: set both to the datacenter that stores \
                 the ACL tokens"
            ));
        }
        (Some(name), _) => Some(name),
        (None, primary) => (config.acl_enabled == Some(true)).then(|| primary.unwrap_or_else(|| own.to_owned())),
    };
    let is_on = named.is_some();
    // A token is cached together with its policies and roles.
    let ttls = [config.acl_ttl, config.acl_policy_ttl, config.acl_role_ttl];
    let acl = Acl {
        datacenter: named.map(|name| datacenter(&name)).transpose().map_err(|_| INVALID_DATACENTER.to_owned())?,
        by_default: by_default(&config.acl_default_policy()?)?,
        when_down: when_down(&config.acl_down_policy()?)?,
        master_token: given(&config.acl_master_token),
        token: given(&config.acl_token),
        agent_token: given(&config.acl_agent_token),
        agent_master_token: given(&config.acl_agent_master_token),
        replication_token: given(&config.acl_replication_token),
        replaces_own_tokens: config.acl_replace_own_tokens()?,
        dns_token: given(&config.acl_dns_token),
        config_file_token: given(&config.acl_config_file_token),
        enforced: Enforced {
            version_8: config.acl_enforce_version_8.unwrap_or(is_on),
            key_list: config.acl_enable_key_list_policy()?,
        },
        ttl: ttls.map(|ttl| ttl.unwrap_or(Acl::TTL)).into_iter().min().filter(|ttl| *ttl != Acl::TTL),
        refuses_openly: config.acl_enabled == Some(true),
        persists_tokens: config.acl_enable_token_persistence()?,
    };
    if !is_on && config.acl_enabled.is_none() {
        refuse_idle_guards(&acl)?;
        // This setting only changes the meaning of rules, so it does not show that access was meant to be restricted.
        if acl.enforced.key_list {
            warnings.push("acl.enable_key_list_policy has no effect, because access control is disabled".to_owned());
        }
    }
    let is_primary = is_server && acl.datacenter.as_deref() == Some(own);
    if config.acl_disable_bootstrap()? && is_primary && acl.master_token.is_none() {
        return Err(OPEN_BOOTSTRAP.to_owned());
    }
    if is_on && !acl.enforced.version_8 {
        let open = "acl_enforce_version_8 is false, so anyone without a token can control agents, and change nodes and \
                    sessions: remove the setting to restrict these operations";
        warnings.push(open.to_owned());
    }
    Ok(acl)
}

/// Fails if the configuration of an agent without access control has a setting that is meant to restrict requests.
fn refuse_idle_guards(acl: &Acl) -> Result<(), String> {
    let guards = [
        ("acl.default_policy (acl_default_policy)", acl.by_default == DefaultPolicy::Deny),
        ("acl.down_policy (acl_down_policy)", acl.when_down == DownPolicy::Deny),
        ("acl_enforce_version_8", acl.enforced.version_8),
        ("acl.tokens.initial_management (acl_master_token)", acl.master_token.is_some()),
    ];
    let idle: Vec<&str> = guards.into_iter().filter(|(_, is_set)| *is_set).map(|(key, _)| key).collect();
    if idle.is_empty() {
        return Ok(());
    }
    Err(format!(
        "access control is disabled, so every request would be allowed in spite of {}. To enable access control, set \
         acl.enabled to true, or set acl_datacenter to the datacenter that stores the ACL tokens. To run without access \
         control, set acl.enabled to false",
        idle.join(", ")
    ))
}

fn by_default(policy: &str) -> Result<DefaultPolicy, String> {
    match policy {
        "allow" => Ok(DefaultPolicy::Allow),
        "deny" => Ok(DefaultPolicy::Deny),
        other => Err(format!("Unsupported default ACL policy: {other}")),
    }
}

fn when_down(policy: &str) -> Result<DownPolicy, String> {
    match policy {
        "allow" => Ok(DownPolicy::Allow),
        "deny" => Ok(DownPolicy::Deny),
        // `async-cache` differs only in when a cached token is refreshed.
        "extend-cache" | "async-cache" => Ok(DownPolicy::ExtendCache),
        other => Err(format!("Unsupported down ACL policy: {other}")),
    }
}

/// Returns the ACL datacenter, the default policy and the down policy for `/v1/agent/self`. Tokens are never shown.
pub(crate) fn settings_texts(acl: &Acl) -> [String; 3] {
    let by_default = match acl.by_default {
        DefaultPolicy::Allow => "allow",
        DefaultPolicy::Deny => "deny",
    };
    let when_down = match acl.when_down {
        DownPolicy::Allow => "allow",
        DownPolicy::Deny => "deny",
        DownPolicy::ExtendCache => "extend-cache",
    };
    [acl.datacenter.clone().unwrap_or_default(), by_default.to_owned(), when_down.to_owned()]
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::{Value, json};

    use super::*;
    use crate::settings::ParsedFile;

    /// Applies the settings in `object` to a client agent in `dc1`. Returns the resulting ACL configuration and the
    /// warnings.
    fn planned(object: &Value) -> Result<(Acl, String), String> {
        planned_for(false, object)
    }

    fn planned_for(is_server: bool, object: &Value) -> Result<(Acl, String), String> {
        let parsed = ParsedFile::of(object.as_object().unwrap())?;
        assert_eq!(parsed.unknown, []);
        let mut warnings = Vec::new();
        let acl = plan(&parsed.config, "dc1", is_server, &mut warnings)?;
        Ok((acl, warnings.join("; ")))
    }

    #[test]
    fn disabling_the_bootstrap_needs_an_initial_token() {
        let config =
            |token| json!({ "acl": { "enabled": true, "msp_disable_bootstrap": true, "tokens": { "master": token } } });
        assert_eq!(planned_for(true, &config("")).unwrap_err(), OPEN_BOOTSTRAP);
        assert!(planned_for(true, &config("root")).is_ok() && planned(&config("")).is_ok());
    }

    #[test]
    fn legacy_keys_and_acl_object_are_equivalent() {
        let older = json!({
            "acl_datacenter": "DC1", "acl_default_policy": "deny", "acl_down_policy": "allow", "acl_master_token": "m",
            "acl_token": "t", "acl_agent_token": "a", "acl_ttl": "20s", "acl_enforce_version_8": true,
            "acl_agent_master_token": "r", "acl_enable_key_list_policy": true, "acl_replication_token": "c"
        });
        let newer = |management: &str| {
            json!({ "acl": {
                "enabled": true, "default_policy": "deny", "down_policy": "allow", "policy_ttl": "1m", "token_ttl": "20s",
                "enable_key_list_policy": true,
                "tokens": { management: "m", "default": "t", "agent": "a", "agent_recovery": "r", "replication": "c" }
            } })
        };
        let expected = Acl {
            datacenter: Some("dc1".into()),
            by_default: DefaultPolicy::Deny,
            when_down: DownPolicy::Allow,
            master_token: Some("m".into()),
            token: Some("t".into()),
            agent_token: Some("a".into()),
            agent_master_token: Some("r".into()),
            replication_token: Some("c".into()),
            enforced: Enforced { version_8: true, key_list: true },
            ttl: Some(Duration::from_secs(20)),
            ..Acl::default()
        };
        for form in [older, newer("master"), newer("initial_management")] {
            assert_eq!(
                planned(&form),
                Ok((Acl { refuses_openly: form["acl"].is_object(), ..expected.clone() }, String::new())),
                "{form}"
            );
        }
    }

    #[test]
    fn acl_is_off_without_a_datacenter() {
        let datacenter = |object: Value| planned(&object).unwrap().0.datacenter;
        for off in [json!({}), json!({ "acl_datacenter": "" }), json!({ "acl": { "enabled": false } })] {
            assert_eq!(datacenter(off.clone()), None, "{off}");
        }
        assert_eq!(datacenter(json!({ "acl": { "enabled": true }, "primary_datacenter": "DC2" })), Some("dc2".into()));
        assert_eq!(datacenter(json!({ "primary_datacenter": "dc2" })), None);
        // Contradictory settings enable access control, so that a mistake does not leave the cluster open.
        assert_eq!(datacenter(json!({ "acl": { "enabled": false }, "acl_datacenter": "dc1" })), Some("dc1".into()));
    }

    #[test]
    fn invalid_settings_are_refused() {
        for (object, why) in [
            (json!({ "acl_default_policy": "maybe" }), "Unsupported default ACL policy: maybe"),
            (json!({ "acl_default_policy": "extend-cache" }), "Unsupported default ACL policy"),
            (json!({ "acl_down_policy": "maybe" }), "Unsupported down ACL policy: maybe"),
            (json!({ "acl_datacenter": "a b" }), "ACL datacenter must be alpha-numeric"),
            (json!({ "acl_datacenter": "a", "primary_datacenter": "b" }), "set both to the datacenter"),
            (json!({ "acl_ttl": "soon" }), "'acl_ttl' must be a duration"),
            (json!({ "acl": true }), "'acl' must be an object"),
            (json!({ "acl": { "tokens": "t" } }), "'acl.tokens' must be an object"),
        ] {
            let error = planned(&object).unwrap_err();
            assert!(error.contains(why), "{object}: {error}");
        }
    }

    #[test]
    fn tokens_of_the_wrong_type_are_not_printed() {
        for key in ["acl_master_token", "acl_token", "acl_agent_token", "encrypt"] {
            let error = planned(&json!({ key: 271_828 })).unwrap_err();
            assert!(!error.contains("271828") && error.contains(&format!("'{key}'")), "{error}");
        }
    }

    #[test]
    fn guards_need_access_control_unless_it_is_explicitly_off() {
        for (guard, key) in [
            (json!({ "acl_default_policy": "deny", "acl_datacenter": "" }), "acl_default_policy"),
            (json!({ "acl": { "default_policy": "deny" }, "primary_datacenter": "dc1" }), "acl.default_policy"),
            (json!({ "acl": { "down_policy": "deny" } }), "acl.down_policy"),
            (json!({ "acl_enforce_version_8": true }), "acl_enforce_version_8"),
            (json!({ "acl": { "tokens": { "initial_management": "m" } } }), "acl.tokens.initial_management"),
        ] {
            for is_server in [false, true] {
                let error = planned_for(is_server, &guard).unwrap_err();
                assert!(error.contains(key) && error.contains("set acl.enabled to false"), "{guard}: {error}");
                for is_enabled in [false, true] {
                    let mut explicit = guard.clone();
                    explicit["acl"]["enabled"] = json!(is_enabled);
                    assert_eq!(planned_for(is_server, &explicit).unwrap().1, "", "{explicit}");
                }
            }
        }
        assert!(planned(&json!({ "acl_enable_key_list_policy": true })).unwrap().1.contains("has no effect"));
        assert!(planned(&json!({ "acl_default_policy": "allow", "acl_token": "t", "acl_agent_token": "a" })).is_ok());
    }

    #[test]
    fn agents_nodes_and_sessions_are_protected_by_default() {
        for (object, is_enforced, is_new) in [
            (json!({ "acl_datacenter": "dc1" }), true, true),
            (json!({ "acl_datacenter": "dc1", "primary_datacenter": "DC1", "acl": { "enabled": true } }), true, false),
            (json!({ "acl_datacenter": "dc1", "acl_enforce_version_8": true }), true, false),
            (json!({ "acl_datacenter": "dc1", "acl_enforce_version_8": false }), false, false),
        ] {
            let (acl, warnings) = planned(&object).unwrap();
            assert_eq!((acl.enforced.version_8, warnings.is_empty()), (is_enforced, is_enforced), "{object}");
            let config = ParsedFile::of(object.as_object().unwrap()).unwrap().config;
            assert_eq!(config.enforces_version_8_by_new_default(), is_new, "{object}");
        }
    }

    #[test]
    fn long_token_ttl_needs_long_ttls_for_policies_and_roles() {
        for (acl, seconds) in [
            (json!({}), 30),
            (json!({ "token_ttl": "5s" }), 5),
            (json!({ "role_ttl": "5s" }), 5),
            (json!({ "token_ttl": "1h" }), 30),
            (json!({ "token_ttl": "1h", "policy_ttl": "1h" }), 30),
            (json!({ "token_ttl": "1h", "policy_ttl": "1h", "role_ttl": "10m" }), 600),
        ] {
            let ttl = planned(&json!({ "acl": acl })).unwrap().0.ttl.unwrap_or(Acl::TTL);
            assert_eq!(ttl, Duration::from_secs(seconds), "{acl}");
        }
    }
}
