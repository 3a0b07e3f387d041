//! Completes the settings of an enrolled agent from its credentials, and refuses settings that contradict them.

use std::io;
use std::path::Path;

use lictor_core::keyring::format_key;
use lictor_core::migration::survey::Survey;
use lictor_runtime::identity::{Credentials, Error, Folder};

use crate::settings::PartialConfig;

/// The identity of an agent that uses enrollment.
#[derive(Clone, Debug)]
pub(crate) struct Enrollment {
    pub(crate) folder: Folder,
    /// The credentials when the plan was made, or `None` if there are none or this user cannot read them.
    pub(crate) credentials: Option<Credentials>,
    /// Whether `lictor snapshot bootstrap` has prepared the data directory.
    awaits_bootstrap: bool,
}

impl Enrollment {
    /// Returns the identity of an agent that has none yet, if `enrollment.enabled` is set.
    pub(super) fn empty(config: &PartialConfig) -> Option<Self> {
        let folder = Folder::new(Path::new(config.data_dir.as_deref().unwrap_or_default()));
        let empty = Self { folder, credentials: None, awaits_bootstrap: false };
        (config.enrollment_enabled == Some(true)).then_some(empty)
    }

    /// Reads the identity in `data_dir`. An identity implies the setting, so that an agent never starts unprotected
    /// because its join token is gone.
    pub(super) fn read(config: &PartialConfig, data_dir: &Path) -> Result<Option<Self>, String> {
        if config.enrollment_enabled == Some(false) {
            return Ok(None);
        }
        let folder = Folder::new(data_dir);
        let credentials = match folder.load() {
            Ok(None) => return Ok(Self::empty(config)),
            Ok(found) => found,
            // The start fails by itself, but `validate` often runs as another user.
            Err(Error::Read { source, .. }) if source.kind() == io::ErrorKind::PermissionDenied => {
                if !folder.path().exists() {
                    return Ok(Self::empty(config));
                }
                None
            }
            Err(error) => return Err(error.to_string()),
        };
        Ok(Some(Self { folder, credentials, awaits_bootstrap: data_dir.join("agent/bootstrap").exists() }))
    }

    /// Returns the reason why the agent cannot start without credentials.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let missing = || {
            format!(
                "enrollment.enabled is set, but {} holds no identity: run `lictor enroll`, or set LICTOR_JOIN_TOKEN",
                self.folder.path().display()
            )
        };
        self.credentials.is_none().then(|| self.folder.load().err().map_or_else(missing, |error| error.to_string()))
    }

    /// Fills in the settings that enrollment implies.
    pub(super) fn apply(
        &self,
        config: &mut PartialConfig,
        directory: &Survey,
        warnings: &mut Vec<String>,
    ) -> Result<(), String> {
        self.refuse_conflicts(config, directory)?;
        config.enrollment_enabled = Some(true);
        config.rpc_verify_incoming = Some(true);
        config.verify_server_hostname = Some(true);
        config.acl_enabled = Some(true);
        config.acl_default_policy.get_or_insert_with(|| "deny".to_owned());
        config.acl_enable_token_persistence.get_or_insert(true);
        if config.encrypt.take().is_some_and(|key| !key.is_empty()) {
            warnings.push("encrypt has no effect: an enrolled agent receives the cluster's gossip keys".to_owned());
        }
        match &self.credentials {
            Some(credentials) => apply_credentials(credentials, config, directory),
            None => Ok(()),
        }
    }

    fn refuse_conflicts(&self, config: &PartialConfig, directory: &Survey) -> Result<(), String> {
        let is_off = |setting: Option<bool>| setting == Some(false);
        let bootstraps = config.bootstrap == Some(true) || config.bootstrap_expect.is_some_and(|expect| expect > 0);
        let has_cluster = directory.stored.has_log || self.awaits_bootstrap;
        let certificate = config.rpc_cert_file.as_ref().or(config.cert_file.as_ref());
        let conflicts = [
            (config.dev == Some(true), "-dev, which stores no identity: remove it, and set data_dir"),
            (
                bootstraps && !has_cluster,
                "bootstrap or bootstrap_expect, because an enrolled server joins its cluster: remove the setting",
            ),
            (is_off(config.acl_enabled), "acl.enabled = false: remove the setting"),
            (
                is_off(config.rpc_verify_incoming.or(config.verify_incoming_rpc)),
                "verify_incoming_rpc = false: remove the setting",
            ),
            (is_off(config.verify_outgoing), "verify_outgoing = false: remove the setting"),
            (is_off(config.verify_server_hostname), "verify_server_hostname = false: remove the setting"),
            (config.auto_encrypt_tls == Some(true), "auto_encrypt.tls: remove the setting"),
            (
                certificate.is_some_and(|path| !path.is_empty()),
                "cert_file: remove it and key_file, or move both to tls.https for a separate HTTPS certificate",
            ),
        ];
        match conflicts.into_iter().find(|(applies, _)| *applies) {
            Some((_, conflict)) => Err(format!("enrollment cannot be combined with {conflict}")),
            None => Ok(()),
        }
    }
}

fn apply_credentials(credentials: &Credentials, config: &mut PartialConfig, directory: &Survey) -> Result<(), String> {
    let recorded = [
        ("node_name", &mut config.node_name, &credentials.name),
        ("datacenter", &mut config.datacenter, &credentials.datacenter),
        ("domain", &mut config.domain, &credentials.domain),
    ];
    for (key, setting, recorded) in recorded {
        match setting.as_deref().filter(|given| !given.is_empty()) {
            None => *setting = Some(recorded.clone()),
            Some(given) if is_same_name(given, recorded) => {}
            Some(given) => return Err(mismatch(key, &format!("{given:?}"), &format!("{recorded:?}"))),
        }
    }
    let is_server = *config.server.get_or_insert(credentials.is_server);
    if is_server != credentials.is_server {
        return Err(mismatch("server", &is_server.to_string(), &credentials.is_server.to_string()));
    }
    if config.acl_datacenter.is_none() && !credentials.primary_datacenter.is_empty() {
        config.primary_datacenter.get_or_insert_with(|| credentials.primary_datacenter.clone());
    }

    let has_keyrings = directory.stored.has_lan_keyring && (directory.stored.has_wan_keyring || !is_server);
    config.encrypt = credentials.lan_keys.first().filter(|_| !has_keyrings).map(format_key);
    let servers = credentials.gossip_addresses.iter().map(|address| address.to_string().as_str().into());
    config.retry_join.get_or_insert_default().extend(servers);

    // The join token never enables a shell. Only the operator's own settings can do that.
    if credentials.exec && *config.exec_only_named_commands.get_or_insert(true) {
        config.disable_remote_exec.get_or_insert(false);
    }
    Ok(())
}

/// Returns whether two names of a node, a datacenter or a domain are the same.
pub(crate) fn is_same_name(a: &str, b: &str) -> bool {
    a.trim_end_matches('.').eq_ignore_ascii_case(b.trim_end_matches('.'))
}

fn mismatch(key: &str, given: &str, recorded: &str) -> String {
    format!(
        "{key} is {given}, but this machine has enrolled with {recorded}: correct the setting, or delete the folder \
         identity in the data directory and enroll again"
    )
}

#[cfg(test)]
mod tests {
    use lictor_core::config::DefaultPolicy;
    use lictor_core::gossip::Key;
    use lictor_core::trust::Enforcement;
    use serde_json::{Value, json};

    use super::*;
    use crate::plan::Plan;
    use crate::settings::ParsedFile;

    /// Plans an agent with `settings` whose data directory holds the credentials of a server that may run commands.
    fn plan(settings: &Value) -> Result<Plan, String> {
        let directory = tempfile::tempdir().unwrap();
        let credentials = Credentials {
            name: "s2".to_owned(),
            is_server: true,
            exec: true,
            datacenter: "east".to_owned(),
            primary_datacenter: "east".to_owned(),
            domain: "consul".to_owned(),
            chain: vec![vec![1]],
            authorities: vec![vec![2]],
            generation: 1,
            agent_token: "hunter2".to_owned(),
            dns_token: "hunter3".to_owned(),
            lan_keys: vec![Key::new(&[1; 32]).unwrap()],
            wan_keys: Vec::new(),
            servers: Vec::new(),
            gossip_addresses: vec!["127.0.0.9:8301".parse().unwrap()],
        };
        Folder::new(directory.path()).save(&credentials).unwrap();
        let mut config = ParsedFile::of(settings.as_object().unwrap())?.config;
        config.data_dir = Some(directory.path().display().to_string());
        config.bind_addr = Some("127.0.0.1".into());
        Plan::of(config)
    }

    #[test]
    fn identity_alone_closes_every_guard() {
        let plan = plan(&json!({})).unwrap();
        let core = &plan.core;
        assert_eq!((core.name.as_str(), core.datacenter.as_str(), core.server), ("s2", "east", true));
        assert_eq!((core.acl.by_default, core.peer_tls), (DefaultPolicy::Deny, Enforcement::On));
        assert!(plan.has_keyring() && plan.tls.policy.verify_outgoing && plan.start_error.is_none());
        assert_eq!(core.gossip.retry_join, ["127.0.0.9:8301"]);
        assert!(!format!("{plan:?}").contains("hunter"));
    }

    #[test]
    fn join_token_enables_only_named_commands() {
        let exec = |settings: Value| plan(&settings).map(|plan| plan.core.exec).unwrap();
        let granted = exec(json!({}));
        assert!(granted.enabled && granted.commands.only_named);
        assert!(!exec(json!({ "exec": { "only_named_commands": false } })).enabled);
        assert!(!exec(json!({ "disable_remote_exec": true })).enabled);
    }

    #[test]
    fn contradicting_settings_are_refused() {
        for (settings, why) in [
            (json!({ "node_name": "s3" }), "has enrolled with \"s2\""),
            (json!({ "server": false }), "has enrolled with true"),
            (json!({ "bootstrap_expect": 3 }), "joins its cluster"),
            (json!({ "verify_server_hostname": false }), "verify_server_hostname = false"),
            (json!({ "tls": { "internal_rpc": { "verify_incoming": false } } }), "verify_incoming_rpc = false"),
            (json!({ "cert_file": "c", "key_file": "k" }), "tls.https"),
        ] {
            let error = plan(&settings).unwrap_err();
            assert!(error.contains(why), "{settings}: {error}");
        }
    }
}
