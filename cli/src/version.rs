//! `lictor version`: prints the version of the program.
//!
//! If the program is invoked as `consul`, it reports the compatible Consul version on the first line and in the JSON
//! field `Version`. Ansible, Puppet and Go's `testutil` compare these values with Consul's version numbers.

use std::ffi::OsString;
use std::process::ExitCode;

pub(crate) use lictor_agent::{REVISION, VERSION};
use lictor_agent::{consul_version, is_named_consul};
use lictor_core::gossip::packet::VERSION as GOSSIP;
use lictor_core::protocol::Protocol;
use serde_json::json;

use crate::format::{Format, print_json};

/// Prints the version
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    format: Format,
    /// Extra arguments are ignored.
    #[arg(hide = true)]
    _rest: Vec<OsString>,
}

/// Prints the version in the requested format.
pub(crate) fn run_with(args: &Args) -> ExitCode {
    if !args.format.is_json() {
        return run();
    }
    let version = if is_named_consul() { consul_version() } else { VERSION };
    let (version, prerelease) = version.split_once('-').unwrap_or((version, ""));
    print_json(&json!({
        "Version": version,
        "Prerelease": prerelease,
        "Revision": REVISION,
        // The values that the agent's `-protocol` option accepts, as in Consul.
        "RPC": { "Default": 2, "Min": 2, "Max": 3 },
        "ConsulVersion": consul_version(),
        "Lictor": { "Version": VERSION, "Protocol": Protocol::NEWEST.0, "Gossip": GOSSIP },
    }));
    ExitCode::SUCCESS
}

/// Prints the version as text.
pub(crate) fn run() -> ExitCode {
    if is_named_consul() {
        // Ansible compares the whole line, so nothing may follow the number.
        say!("Consul v{}", consul_version());
    }
    let revision = if REVISION.is_empty() { String::new() } else { format!(" ({REVISION})") };
    say!("Lictor v{VERSION}{revision}");
    say!("Speaks the Consul HTTP API v1. Between agents: protocol {}, gossip {GOSSIP}", Protocol::NEWEST);
    ExitCode::SUCCESS
}
