//! The command line. Its options, exit statuses and outcome lines are those of `lictor-sim`, as far as they apply.

/// Prints a line for people: on standard output, or with `--json` on standard error.
macro_rules! tell {
    ($json:expr, $($words:tt)*) => { if $json { complain!($($words)*) } else { say!($($words)*) } };
}

mod case;
mod parallel;
mod run;
mod shrink;
mod swarm;
mod whatif;

use std::num::NonZero;
use std::process::ExitCode;

use case::CaseArgs;
use clap::{Parser, Subcommand};

use crate::interrupt;
use crate::job::{self, Stopped};

/// The exit status after SIGINT or SIGTERM.
const INTERRUPTED: u8 = 130;

/// Runs the Lictor agent that ships in a deterministic simulation
///
/// Each agent is a madsim node with its real settings parser, threads, disk writers, TLS, gossip, DNS and HTTP server.
/// Clients on other nodes send HTTP requests, and judge the answers. The same plan always produces the same run.
#[derive(Debug, Parser)]
#[command(name = "lictor-madsim", version = crate::revision::version())]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Say whether a cluster survives the loss of a machine or a zone, and for how long writes, locks and discovery suffer
    Whatif(whatif::Args),
    /// Run one seed, or a plan from a file
    Run(run::Args),
    /// Run many seeds of a scenario or a plan file in parallel, and report whether they pass
    Swarm(swarm::Args),
    /// Reduce a failing plan to a smaller plan that fails in the same way, and save it
    Shrink(shrink::Args),
    /// Print the plan for a seed or a plan file as JSON, which you can edit and pass to `run --plan`
    Plan(CaseArgs),
    #[command(name = job::COMMAND, hide = true)]
    Job,
}

/// Runs the command that the arguments select. An error means invalid input.
pub(crate) fn main() -> Result<ExitCode, String> {
    let command = Cli::parse().command;
    interrupt::listen();
    let ended = match command {
        Command::Whatif(args) => whatif::run(&args),
        Command::Run(args) => run::run(&args),
        Command::Swarm(args) => swarm::run(&args),
        Command::Shrink(args) => shrink::run(&args),
        Command::Plan(args) => {
            say!("{}", args.case()?.plan.to_text().trim_end());
            Ok(ExitCode::SUCCESS)
        }
        Command::Job => return job::execute().map(|()| ExitCode::SUCCESS),
    };
    match ended {
        Ok(status) => Ok(status),
        Err(Stopped::Interrupted) => Ok(ExitCode::from(INTERRUPTED)),
        Err(Stopped::Error(why)) => Err(why),
    }
}

/// Returns the number of parallel runs.
fn jobs(option: Option<usize>) -> usize {
    option.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, NonZero::get)).max(1)
}
