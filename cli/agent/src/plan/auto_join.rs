//! Validates the `provider=` entries of `retry_join` and `retry_join_wan`, without contacting the provider.

use std::env;
use std::os::unix::fs::PermissionsExt as _;

use lictor_core::discovery::{CloudEntry, is_cloud_entry};

use crate::settings::PartialConfig;

/// The keys of an entry for EC2.
const EC2_KEYS: [&str; 10] = [
    "provider",
    "service",
    "region",
    "tag_key",
    "tag_value",
    "addr_type",
    "endpoint",
    "access_key_id",
    "secret_access_key",
    "session_token",
];

/// Checks that an agent on this machine can use a `provider=` entry.
///
/// # Errors
///
/// Fails if the entry is invalid or needs a missing program. The error quotes only the provider's name.
pub fn check_cloud_entry(text: &str) -> Result<(), String> {
    let entry = CloudEntry::parse(text).map_err(|why| format!("cannot join through a provider= entry: {why}"))?;
    let provider = entry.provider();
    let result = if entry.is_ec2() {
        check_ec2(&entry)
    } else if is_discover_installed() {
        Ok(())
    } else {
        Err(format!(
            "Lictor has no built-in cloud providers except for EC2. Install go-discover's program `discover` on the \
             PATH, or use a command that prints the addresses, in the form \
             retry_join = [\"exec=discover -q addrs provider={provider} ...\"]"
        ))
    };
    result.map_err(|why| format!("cannot join \"provider={provider} ...\": {why}"))
}

fn check_ec2(entry: &CloudEntry) -> Result<(), String> {
    // A tag's value may be empty.
    if entry.get("tag_key").is_none() || !entry.keys().any(|key| key == "tag_value") {
        return Err("the entry selects no instances: set tag_key and tag_value".to_owned());
    }
    lictor_runtime::check_ec2_location(entry)
}

fn is_discover_installed() -> bool {
    let directories = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&directories)
        .filter_map(|directory| directory.join("discover").metadata().ok())
        .any(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

/// Returns warnings about the mistakes that go-discover tolerates. Working deployments may contain these mistakes.
pub(super) fn warnings(config: &PartialConfig) -> Vec<String> {
    let texts = config.retry_join.iter().chain(&config.retry_join_wan).flatten().filter(|text| is_cloud_entry(text));
    let mut warnings = Vec::new();
    for entry in texts.filter_map(|text| CloudEntry::parse(text).ok()).filter(CloudEntry::is_ec2) {
        let mut warn = |mistake: &str| warnings.push(format!("the join entry \"provider=aws ...\" has {mistake}"));
        if entry.keys().any(|key| !EC2_KEYS.contains(&key)) {
            warn(&format!("an unknown key, which has no effect. The keys are {}", EC2_KEYS.join(", ")));
        }
        if !matches!(entry.get("addr_type"), None | Some("private_v4" | "public_v4" | "public_v6")) {
            warn("an unknown addr_type, so private_v4 applies. The other types are public_v4 and public_v6");
        }
        if !matches!(entry.get("service"), None | Some("ec2")) {
            warn("an unknown service, so ec2 applies. The other service is ecs");
        }
        if entry.get("access_key_id").is_some() != entry.get("secret_access_key").is_some() {
            warn("only one of access_key_id and secret_access_key, which has no effect. Set both or neither");
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusable_entries_are_refused_without_their_values() {
        for (pairs, why) in [
            ("tag_key=hunter2", "set tag_key and tag_value"),
            ("tag_key=a tag_value=b region=a/hunter2", "region"),
            ("tag_key=a tag_value=b endpoint=ftp://hunter2", "endpoint"),
        ] {
            let error = check_cloud_entry(&format!("provider=aws {pairs}")).unwrap_err();
            assert!(error.contains(why) && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn tolerated_mistakes_only_warn() {
        for (pairs, count) in [("addr_type=public_v6", 0), ("zone=a addr_type=b service=c access_key_id=d", 4)] {
            let entry = format!("provider=aws tag_key=a tag_value=\"\" {pairs}");
            assert_eq!(check_cloud_entry(&entry), Ok(()));
            let config = PartialConfig { retry_join_wan: Some(vec![entry.as_str().into()]), ..Default::default() };
            assert_eq!(warnings(&config).len(), count);
        }
    }
}
