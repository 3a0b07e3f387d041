//! Checks reloads against every pair of a reloadable setting and a setting that needs a restart. The effect of a setting
//! is read from the resulting plan, so the test does not depend on the lists in `settings/reload.rs`.

use std::collections::BTreeSet;

use lictor_core::config::ScriptChecks;
use lictor_runtime::tls::MinVersion;
use lictor_test_require::sweep;
use serde_json::json;

use super::*;
use crate::settings::{ParsedFile, samples};

/// The access that a configuration allows.
struct Access {
    /// A description of who can reach the agent, and of what is checked and recorded.
    guards: String,
    /// The things that a caller can do after passing the guards.
    grants: BTreeSet<String>,
}

/// Returns `None` for an invalid configuration.
fn access(config: &PartialConfig) -> Option<Access> {
    let plan = Plan::of(config.clone()).ok()?;
    let Config { acl, exec, local, gossip, networks, limits, .. } = &plan.core;
    let encryption = &gossip.encryption;
    let guards = format!(
        "{:?}",
        (
            (&plan.http, &plan.https, &plan.dns.addresses, plan.unix_sockets, &plan.restrictions, &plan.allowed_hosts),
            (plan.peer_addresses.gossip_bind, plan.server_port, plan.wan.as_ref().map(|wan| wan.bind), networks),
            (&acl.datacenter, acl.by_default, acl.when_down, acl.enforced, acl.ttl, &plan.audit),
            (encryption.key.is_some(), encryption.verify_incoming, plan.tls.issued_lifetime),
        )
    );
    let switches = [
        ("run shell commands", exec.enabled && !exec.commands.only_named),
        ("run named commands", exec.enabled && !exec.commands.defined.is_empty()),
        ("run scripts from files", local.script_checks >= ScriptChecks::Files),
        ("run stored scripts", local.script_checks >= ScriptChecks::FilesAndStored),
        ("run new scripts from the API", local.script_checks == ScriptChecks::All),
        ("use HTTPS without a certificate", !plan.tls.verify_clients),
        ("use RPC without a certificate", !plan.tls.policy.verify_incoming),
        ("pose as a server", plan.tls.policy.verify_server_hostname != Some(true)),
        ("always pose as a server", plan.tls.policy.verify_server_hostname == Some(false)),
        ("use TLS 1.2", plan.tls.https_files.min_version == MinVersion::Tls12),
        ("resolve any name", !plan.dns.options.recursors.is_empty()),
        ("write at any rate", limits.rates.writes.is_none()),
    ];
    let mut grants: BTreeSet<String> =
        switches.iter().filter(|(_, is_on)| *is_on).map(|(what, _)| (*what).to_owned()).collect();
    let tokens = [&acl.token, &acl.dns_token, &acl.agent_master_token];
    grants.extend(tokens.into_iter().flatten().map(|token| format!("act as {token}")));
    let authorities = [&plan.tls.files, &plan.tls.https_files].map(|files| [&files.ca_file, &files.ca_path]);
    grants
        .extend(authorities.into_iter().flatten().flatten().map(|ca| format!("use a certificate of {}", ca.display())));
    Some(Access { guards, grants })
}

fn check_reload(old: &PartialConfig, new: &PartialConfig, what: &str) {
    let (Some(before), Some(wanted)) = (access(old), access(new)) else { return };
    let after = access(&old.reloaded(new, false)).unwrap_or_else(|| panic!("{what}: the result is invalid"));
    let stays_within = |other: &Access| after.guards == other.guards && after.grants.is_subset(&other.grants);
    assert!(stays_within(&before) || stays_within(&wanted), "{what}: callers may now {:?}", after.grants);
    let kept = after.grants.difference(&wanted.grants).find(|grant| grant.starts_with("run "));
    assert_eq!(kept, None, "{what}: turning commands off must apply at once");
}

#[test]
fn reload_allows_only_what_the_old_or_the_new_configuration_allows() {
    let values = json!([
        true, false, 7, "7s", "deny", "tls13", "0600", "127.0.0.2", "3lg9DxVfKNzI8O+IQ5Ek+Q==", ["127.0.0.2"],
        ["/v1/kv/"], [], {}, [{ "name": "a", "args": ["true"] }],
    ]);
    let base = json!({
        "server": true, "data_dir": "/d", "bind_addr": "127.0.0.1", "disable_remote_exec": false, "ca_file": "ca",
        "cert_file": "c", "key_file": "k", "acl": { "enabled": true },
        "limits": { "request_limits": { "mode": "enforcing" } },
    });
    let base = ParsedFile::of(base.as_object().unwrap()).unwrap().config;
    let with = |changes: &[&PartialConfig]| changes.iter().fold(base.clone(), |all, one| all.overlaid((*one).clone()));
    let plain = access(&base).unwrap();
    let mut changes = samples(values.as_array().unwrap());
    changes.retain(|(_, _, change)| {
        access(&with(&[change])).is_some_and(|it| it.guards != plain.guards || it.grants != plain.grants)
    });
    changes.dedup_by(|one, other| one.0 == other.0 && !one.0.contains("script"));
    let (reloadable, fixed): (Vec<_>, Vec<_>) = changes.iter().partition(|(_, is_reloaded, _)| *is_reloaded);
    assert!(reloadable.len() >= 20 && fixed.len() >= 25, "{} and {} samples", reloadable.len(), fixed.len());

    // The short form samples the pairs, but still uses every setting.
    let stride: usize = sweep(7, 1);
    for (number, (key, _, change)) in reloadable.into_iter().enumerate() {
        let changed = with(&[change]);
        assert!(base.reloaded(&changed, false) == changed && changed.reloaded(&base, false) == base, "{key} alone");
        for (other, _, guard) in fixed.iter().skip(number % stride).step_by(stride) {
            let what = format!("{key} with {other}");
            for (one, two) in [(&base, &with(&[change, guard])), (&changed, &with(&[guard]))] {
                check_reload(one, two, &what);
                check_reload(two, one, &what);
            }
        }
    }
}
