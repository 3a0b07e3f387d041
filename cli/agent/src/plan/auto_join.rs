//! Validates the `provider=` entries of `retry_join` and `retry_join_wan`, without contacting the provider.

use std::env;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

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

/// The providers that Consul adds to those of go-discover, and that the program `discover` therefore lacks.
const CONSUL_ONLY_PROVIDERS: [&str; 2] = ["k8s", "hcp"];

/// The library that the `discover` of Debian's hardware identification system links.
const HARDWARE_LIBRARY: &[u8] = b"libdiscover.so";
/// The size above which a program is not Debian's `discover`, which takes about 24 KiB.
const MAX_HARDWARE_TOOL_BYTES: u64 = 256 << 10;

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
    } else if find_discover().is_some() {
        Ok(())
    } else if let Some(why) = missing_provider(&entry) {
        Err(why)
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

/// Returns the path of the first program named `discover` on the `PATH`.
fn find_discover() -> Option<PathBuf> {
    let is_program =
        |path: &PathBuf| path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0);
    let directories = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&directories).map(|directory| directory.join("discover")).find(is_program)
}

/// Returns an explanation if go-discover's program lacks the entry's provider.
fn missing_provider(entry: &CloudEntry) -> Option<String> {
    let provider = entry.provider();
    CONSUL_ONLY_PROVIDERS.contains(&provider).then(|| {
        format!(
            "neither Lictor nor go-discover's program `discover` has the provider {provider}. Join a DNS name of the \
             servers, or use a command that prints the addresses, in the form retry_join = [\"exec=COMMAND\"]"
        )
    })
}

/// Returns whether a program is Debian's hardware tool, without running the program.
fn is_hardware_tool(program: &Path) -> bool {
    let content = lictor_runtime::read_file(program, MAX_HARDWARE_TOOL_BYTES).unwrap_or_default();
    content.windows(HARDWARE_LIBRARY.len()).any(|window| window == HARDWARE_LIBRARY)
}

/// Returns why the installed `discover` cannot look up an entry that [`check_cloud_entry`] accepts.
///
/// The reason is no error, because the entry has started earlier releases, and other entries may work.
#[must_use]
pub fn discover_obstacle(entry: &CloudEntry) -> Option<String> {
    let program = find_discover().filter(|_| !entry.is_ec2())?;
    let hardware_tool = || {
        let path = program.display();
        is_hardware_tool(&program)
            .then(|| format!("{path} is Debian's hardware tool. Put go-discover's `discover` before it on the PATH"))
    };
    let why = missing_provider(entry).or_else(hardware_tool)?;
    Some(format!("cannot join \"provider={} ...\": {why}", entry.provider()))
}

/// Returns warnings about the entries that let the agent start, but may not work as they do in Consul.
pub(super) fn warnings(config: &PartialConfig) -> Vec<String> {
    let texts = config.retry_join.iter().chain(&config.retry_join_wan).flatten().filter(|text| is_cloud_entry(text));
    let mut warnings = Vec::new();
    for entry in texts.filter_map(|text| CloudEntry::parse(text).ok()) {
        let found = if entry.is_ec2() {
            let ignored = lictor_runtime::ignored_aws_settings(&entry);
            let ignored = ignored.into_iter().map(|message| format!("for provider=aws, {message}"));
            ec2_mistakes(&entry).into_iter().chain(ignored).collect()
        } else {
            Vec::from_iter(discover_obstacle(&entry))
        };
        for warning in found {
            if !warnings.contains(&warning) {
                warnings.push(warning);
            }
        }
    }
    warnings
}

/// Returns warnings about the mistakes that go-discover tolerates. Working deployments may contain these mistakes.
fn ec2_mistakes(entry: &CloudEntry) -> Vec<String> {
    let mut warnings = Vec::new();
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
            // The environment of the test can cause further warnings.
            assert_eq!(warnings(&config).iter().filter(|text| text.starts_with("the join entry")).count(), count);
        }
    }
}
