//! `lictor version`: version of the program.

use std::ffi::OsString;
use std::process::ExitCode;

pub(crate) use lictor_agent::{REVISION, VERSION};
use lictor_core::gossip::packet::VERSION as GOSSIP;
use lictor_core::protocol::Protocol;

/// Prints the version
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Extra arguments are ignored.
    #[arg(hide = true)]
    _rest: Vec<OsString>,
}

pub(crate) fn run() -> ExitCode {
    let revision = if REVISION.is_empty() { String::new() } else { format!(" ({REVISION})") };
    say!("Lictor v{VERSION}{revision}");
    say!("Speaks the Consul HTTP API v1. Between agents: protocol {}, gossip {GOSSIP}", Protocol::NEWEST);
    ExitCode::SUCCESS
}
