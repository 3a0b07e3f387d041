//! `lictor agent`: connects the daemon of `lictor-agent` to this program's allocator.

use std::process::ExitCode;

use clap::{ArgMatches, Command};
use lictor_agent::daemon;
pub(crate) use lictor_agent::daemon::Args;

/// Runs the agent. `matches` is the whole command line.
pub(crate) fn run(args: Args, matches: &ArgMatches) -> ExitCode {
    let ignored = matches.subcommand_matches("agent").map(daemon::ignored_options).unwrap_or_default();
    daemon::run(args, &ignored, release_memory)
}

/// Adds the options that are accepted and ignored to the command.
pub(crate) fn with_ignored_options(command: Command) -> Command {
    daemon::with_ignored_options(command, |name| format!("-{name}"))
}

/// Makes mimalloc return unused memory to the operating system.
fn release_memory() {
    // SAFETY: the function takes no pointer, and any thread may call it at any time.
    #[expect(unsafe_code, reason = "mimalloc has no safe wrapper for this function")]
    unsafe {
        libmimalloc_sys::mi_collect(false);
    }
}
