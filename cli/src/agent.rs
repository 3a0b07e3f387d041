//! `lictor agent`: runs the daemon from the `lictor-agent` crate. This module also gives the daemon a function that
//! releases the allocator's unused memory.

use std::process::ExitCode;

use clap::{ArgMatches, Command};
use lictor_agent::daemon;
pub(crate) use lictor_agent::daemon::{Args, release_kept_sockets};

/// Runs the agent. `matches` is the parsed form of the whole command line.
pub(crate) fn run(args: Args, matches: &ArgMatches) -> ExitCode {
    let ignored = matches.subcommand_matches("agent").map_or_default(daemon::ignored_options);
    crate::allocator::fit_data_limit();
    daemon::run(args, &ignored, crate::allocator::release_memory)
}

/// Adds the Consul options that the agent accepts but ignores.
pub(crate) fn with_ignored_options(command: Command) -> Command {
    daemon::with_ignored_options(command, |name| format!("-{name}"))
}
