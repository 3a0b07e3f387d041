//! Refuses configuration files that contradict themselves. If the last value simply won, the order of the files or of
//! their keys would decide whether a guard applies.

use std::collections::BTreeMap;

use serde_json::Value;

use super::table::Setting;
use super::{PartialConfig, SETTINGS};

/// The prefixes of the keys that limit or record access.
#[rustfmt::skip]
const GUARDS: &[&str] = &[
    "acl", "addresses", "audit", "auto_encrypt", "bind_addr", "ca_", "client_addr", "disable_remote_exec",
    "discard_check_output", "enable_agent_tls_for_checks", "enable_local_script_checks", "enable_script_checks",
    "encrypt", "enrollment", "exec", "http_config", "ports.dns", "ports.http", "primary_datacenter", "serf_", "tls",
    "unix_sockets", "verify_",
];

/// Returns whether the key at the dotted `path` limits or records access. One file must not give it two values.
pub(super) fn is_guard(path: &str) -> bool {
    GUARDS.iter().any(|prefix| path.starts_with(prefix))
}

/// The values of the settings that have several keys, by key.
#[derive(Debug, Default)]
pub(super) struct Spellings(BTreeMap<&'static str, Spelling>);

/// What the files have set through one key.
#[derive(Debug, Default)]
struct Spelling {
    config: PartialConfig,
    /// The last file that has the key.
    file: String,
}

impl Spellings {
    /// Records the valid `values` of a file, which override those that earlier files gave to the same keys.
    pub(super) fn add(&mut self, file: &str, values: &BTreeMap<String, Value>) {
        for setting in SETTINGS.iter().filter(|setting| setting.keys.len() > 1) {
            for (key, value) in setting.keys.iter().filter_map(|key| Some((*key, values.get(*key)?))) {
                let spelling = self.0.entry(key).or_default();
                if (setting.read)(&mut spelling.config, key, &canonical(key, value), &mut Vec::new()).is_ok() {
                    file.clone_into(&mut spelling.file);
                }
            }
        }
    }

    /// Fails if two keys of one setting have different values. `merged` holds the settings of all files. The error
    /// quotes no value, because a value may be a token.
    pub(super) fn check(&self, merged: &PartialConfig) -> Result<(), String> {
        for setting in SETTINGS {
            let given: Vec<_> = setting.keys.iter().filter_map(|key| Some((*key, self.0.get(key)?))).collect();
            for (index, (key, one)) in given.iter().enumerate() {
                for (other_key, other) in &given[index + 1..] {
                    // In Consul, these are two settings, and the narrower one wins.
                    let is_override = key.starts_with("tls.defaults.")
                        && other_key.starts_with("tls.internal_rpc.")
                        && (setting.is_same)(&other.config, merged);
                    if !is_override && contradict(setting, &one.config, &other.config) {
                        return Err(format!(
                            "'{key}' in {} and '{other_key}' in {} are the same setting, but have different values: \
                             remove one of the keys",
                            one.file, other.file
                        ));
                    }
                }
            }
        }
        Ok(())
    }
}

/// Returns the value with one name for each TLS version.
fn canonical(key: &str, value: &Value) -> Value {
    match value.as_str().filter(|_| key.ends_with("tls_min_version")) {
        Some("TLSv1_2" | "TLS_AUTO") => "tls12".into(),
        Some("TLSv1_3") => "tls13".into(),
        _ => value.clone(),
    }
}

/// Returns whether merging two values of `setting` loses a part of one.
fn contradict(setting: &Setting, one: &PartialConfig, other: &PartialConfig) -> bool {
    let merged = |below: &PartialConfig, above: &PartialConfig| {
        let mut both = below.clone();
        (setting.overlay)(&mut both, &mut above.clone());
        both
    };
    // Lists are concatenated, so they lose nothing.
    let is_list = !(setting.is_same)(&merged(one, one), one);
    !is_list && !(setting.is_same)(&merged(one, other), &merged(other, one))
}

#[cfg(test)]
mod tests {
    use crate::settings::files::read_hcl_fragments;

    fn read(texts: &[&str]) -> Result<(), String> {
        read_hcl_fragments(&texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>()).map(drop)
    }

    #[test]
    fn two_keys_with_different_values_are_refused_in_any_order() {
        for (old, new) in [
            (r#"acl_default_policy = "allow""#, r#"acl { default_policy = "deny" }"#),
            (r#"acl_token = "hunter2""#, r#"acl { tokens { default = "" } }"#),
            (r#"acl { tokens { master = "hunter2" } }"#, r#"acl { tokens { initial_management = "b" } }"#),
            (r#"acl_ttl = "1h""#, r#"acl { token_ttl = "1s" }"#),
            ("verify_incoming = false", "tls { defaults { verify_incoming = true } }"),
            ("verify_outgoing = false", "tls { internal_rpc { verify_outgoing = true } }"),
            ("ui = true", "ui_config { enabled = false }"),
            (r#"http_api_response_headers { A = "1", B = "1" }"#, r#"http_config { response_headers { A = "2" } }"#),
        ] {
            for texts in [&[old, new][..], &[new, old], &[&format!("{old}\n{new}")]] {
                let error = read(texts).unwrap_err();
                assert!(error.contains("remove one of the keys") && !error.contains("hunter2"), "{texts:?}: {error}");
            }
        }
    }

    #[test]
    fn values_that_agree_or_add_up_are_accepted() {
        for texts in [
            &[r#"acl_ttl = "60s""#, r#"acl { token_ttl = "1m" }"#][..],
            &[r#"acl_token = "a""#, r#"acl_token = "b""#],
            &[r#"acl_token = "a""#, r#"acl_token = "b""#, r#"acl { tokens { default = "b" } }"#],
            &[r#"{"acl_token": null}"#, r#"acl { tokens { default = "b" } }"#],
            &[r#"tls_min_version = "tls13""#, r#"tls { defaults { tls_min_version = "TLSv1_3" } }"#],
            &[r#"recursor = "10.0.0.1""#, r#"recursors = ["10.0.0.2"]"#],
            &[r#"service { name = "a" }"#, r#"services = [{ name = "b" }]"#],
            &[r#"http_api_response_headers { A = "1" }"#, r#"http_config { response_headers { B = "2" } }"#],
        ] {
            assert_eq!(read(texts), Ok(()), "{texts:?}");
        }
    }

    #[test]
    fn internal_rpc_may_override_the_defaults_but_not_the_reverse() {
        let defaults = "tls { defaults { verify_server_hostname = false } }";
        let narrower = "tls { internal_rpc { verify_server_hostname = true } }";
        assert_eq!(read(&[defaults, narrower]), Ok(()));
        assert_eq!(read(&[&format!("{narrower}\n{defaults}")]), Ok(()));
        assert!(read(&[narrower, defaults]).is_err());
    }

    #[test]
    fn one_file_may_not_give_a_guard_two_values() {
        for text in [
            "acl { enabled = true }\nacl { enabled = false }",
            r#"{"encrypt": "hunter2", "Encrypt": ""}"#,
            r#"{"acl": {"enabled": true}, "acl.enabled": false}"#,
            r#"{"acl": {"enabled": true}, "acl": null}"#,
        ] {
            let error = read(&[text]).unwrap_err();
            assert!(error.contains("twice with different values") && !error.contains("hunter2"), "{text}: {error}");
        }
        for text in ["verify_incoming = true\nverify_incoming = true", "log_level = \"info\"\nlog_level = \"warn\""] {
            assert_eq!(read(&[text]), Ok(()), "{text}");
        }
    }
}
