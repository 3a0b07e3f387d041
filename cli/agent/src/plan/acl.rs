//! Builds the engine's ACL configuration. The settings come from the `acl_*` keys of Consul 0.7 and from the `acl`
//! object of later releases.

use lictor_core::acl::Enforced;
use lictor_core::config::{Acl, DefaultPolicy, DownPolicy};

use crate::plan::validate::datacenter;
use crate::settings::PartialConfig;

/// The error for an invalid ACL datacenter name.
const INVALID_DATACENTER: &str = "ACL datacenter must be alpha-numeric with underscores and hypens only";

/// The error that a server reports if its default policy is `deny` but access control is disabled.
const UNPROTECTED: &str = "acl_default_policy is \"deny\", but access control is disabled, so every request would be \
                           allowed. To enable access control, set acl.enabled to true, or set acl_datacenter to the \
                           datacenter that stores the ACL tokens. To run without access control, set acl.enabled to \
                           false";

const OPEN_BOOTSTRAP: &str = "acl.msp_disable_bootstrap is set, but only an initial management token disables the ACL \
                              bootstrap: set acl.tokens.initial_management, or remove acl.msp_disable_bootstrap";

/// Builds the ACL configuration for an agent in the datacenter `own`. If access control is disabled, a default policy
/// of `deny` is an error on a server. Other ACL settings that have no effect cause only warnings.
pub(crate) fn plan(
    config: &PartialConfig,
    own: &str,
    is_server: bool,
    warnings: &mut Vec<String>,
) -> Result<Acl, String> {
    let is_meant_to_be_off = config.acl_enabled == Some(false);
    let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
    let named = match (given(&config.acl_datacenter), config.acl_enabled) {
        (Some(name), _) => Some(name),
        (None, Some(true)) => Some(given(&config.primary_datacenter).unwrap_or_else(|| own.to_owned())),
        (None, _) => None,
    };
    let acl = Acl {
        datacenter: named.map(|name| datacenter(&name)).transpose().map_err(|_| INVALID_DATACENTER.to_owned())?,
        by_default: by_default(&config.acl_default_policy()?)?,
        when_down: when_down(&config.acl_down_policy()?)?,
        master_token: given(&config.acl_master_token),
        token: given(&config.acl_token),
        agent_token: given(&config.acl_agent_token),
        agent_master_token: given(&config.acl_agent_master_token),
        replication_token: given(&config.acl_replication_token),
        dns_token: given(&config.acl_dns_token),
        config_file_token: given(&config.acl_config_file_token),
        enforced: Enforced {
            // Users of the `acl` object expect the behaviour of the Consul releases that introduced that object.
            version_8: config.acl_enforce_version_8.unwrap_or(config.acl_enabled == Some(true)),
            key_list: config.acl_enable_key_list_policy()?,
        },
        ttl: [config.acl_ttl, config.acl_policy_ttl, config.acl_role_ttl]
            .into_iter()
            .flatten()
            .min()
            .map(|ttl| ttl.min(config.acl_ttl.unwrap_or(Acl::TTL))),
        refuses_openly: config.acl_enabled == Some(true),
        persists_tokens: config.acl_enable_token_persistence()?,
    };
    if !acl.is_on() && !is_meant_to_be_off {
        let denies = acl.by_default == DefaultPolicy::Deny;
        if denies && is_server {
            return Err(UNPROTECTED.to_owned());
        }
        let idle = [
            ("acl_default_policy", denies),
            ("acl_down_policy", acl.when_down == DownPolicy::Deny),
            ("acl_enable_key_list_policy", acl.enforced.key_list),
            ("acl_enforce_version_8", acl.enforced.version_8),
            ("acl_master_token", acl.master_token.is_some()),
        ];
        let idle: Vec<&str> = idle.into_iter().filter(|(_, is_set)| *is_set).map(|(key, _)| key).collect();
        if !idle.is_empty() {
            let keys = idle.join(", ");
            warnings.push(format!(
                "access control is disabled, so every request is allowed and these settings have no effect: {keys}. \
                 Set acl_datacenter to enable access control"
            ));
        }
    }
    let is_primary = is_server && acl.datacenter.as_deref() == Some(own);
    if config.acl_disable_bootstrap()? && is_primary && acl.master_token.is_none() {
        return Err(OPEN_BOOTSTRAP.to_owned());
    }
    if acl.is_on() && !acl.enforced.version_8 {
        let open = "ACLs are not enforced for agents, nodes and sessions. Anyone without a token can control agents, \
            change nodes and sessions, and run commands by registering a script check. Set acl_enforce_version_8 to \
            true to restrict these operations";
        warnings.push(open.to_owned());
    }
    Ok(acl)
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
    fn checks_are_protected_only_with_enforced_default_deny() {
        let guards = |object: Value| planned(&object).unwrap().0.guards_checks();
        assert!(guards(json!({ "acl": { "enabled": true, "default_policy": "deny" } })));
        for open in [
            json!({ "acl_enforce_version_8": true, "acl_default_policy": "deny" }),
            json!({ "acl": { "enabled": true } }),
            json!({ "acl_datacenter": "dc1", "acl_default_policy": "deny" }),
        ] {
            assert!(!guards(open.clone()), "{open}");
        }
    }

    #[test]
    fn server_that_denies_by_default_needs_access_control() {
        for open in [
            json!({ "acl_default_policy": "deny" }),
            json!({ "acl_default_policy": "deny", "acl_datacenter": "", "acl_master_token": "m" }),
            json!({ "acl": { "default_policy": "deny" }, "primary_datacenter": "dc1" }),
        ] {
            assert_eq!(planned_for(true, &open), Err(UNPROTECTED.to_owned()), "{open}");
            assert!(
                planned(&open).unwrap().1.contains("access control is disabled"),
                "a client agent protects no data"
            );
        }
        for meant in [
            json!({ "acl": { "enabled": false, "default_policy": "deny" } }),
            json!({ "acl": { "enabled": false }, "acl_default_policy": "deny" }),
            json!({ "acl": { "enabled": true, "default_policy": "deny" } }),
            json!({ "acl_default_policy": "allow" }),
        ] {
            assert_eq!(planned_for(true, &meant).map(|(_, warnings)| warnings), Ok(String::new()), "{meant}");
        }
    }

    #[test]
    fn ineffective_settings_cause_warnings() {
        let warning = |object: Value| planned(&object).unwrap().1;
        assert!(warning(json!({ "acl_default_policy": "deny" })).contains("access control is disabled"));
        assert!(warning(json!({ "acl_master_token": "m" })).contains("access control is disabled"));
        assert!(warning(json!({ "acl_enforce_version_8": true })).contains("no effect: acl_enforce_version_8."));
        let open = warning(json!({ "acl_datacenter": "dc1", "acl_default_policy": "deny" }));
        assert!(open.contains("run commands") && open.contains("Set acl_enforce_version_8"), "{open}");
        let opened = warning(json!({ "acl": { "enabled": true }, "acl_enforce_version_8": false }));
        assert!(opened.contains("Set acl_enforce_version_8"), "{opened}");
        for closed in
            [json!({ "acl": { "enabled": true } }), json!({ "acl_datacenter": "dc2", "acl_enforce_version_8": true })]
        {
            assert_eq!(warning(closed.clone()), "", "{closed}");
        }
    }
}
