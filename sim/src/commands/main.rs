//! The `lictor-sim` command line: parses the arguments and dispatches to the subcommands.

// `out.rs` is a symbolic link to the `lictor` binary's module. `cargo package` replaces the link with a copy.
#[macro_use]
mod out;
#[macro_use]
mod json_output;
mod help;
mod interrupt;
mod plan_commands;
mod programs;
mod revision;
mod seed_options;
mod summary;
mod swarm_command;
mod swarm_results;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use lictor_sim::fault::catalog;
use lictor_sim::scenario;

// Linking this crate resets the inherited signal handling before the tests start any process.
#[cfg(test)]
use lictor_tests as _;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Deterministic simulator for Lictor clusters
///
/// Runs whole clusters of Lictor agents in virtual time, injects faults, and checks that Lictor's guarantees hold. A
/// seed and a scenario generate a plan, which lists the hosts, workloads and faults of one run. The same plan always
/// produces the same run.
#[derive(Debug, Parser)]
#[command(version = revision::version())]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run copies of your program against a simulated cluster, inject faults, and check how the program copes
    Test(Box<programs::TestArgs>),
    /// Run a simulated cluster in real time, and inject faults by hand
    Serve(programs::ServeArgs),
    /// Run one seed, or a plan from a file
    Run(plan_commands::RunArgs),
    /// Run many seeds of a scenario or a plan file in parallel, and report whether they pass
    Swarm(swarm_command::SwarmArgs),
    /// Reduce a failing plan to a smaller plan that fails in the same way, and save it
    Shrink(plan_commands::ShrinkArgs),
    /// Print the events that led to a failure, and write an interactive HTML page of the run
    Explain(plan_commands::ExplainArgs),
    /// Print the complete plan for a seed or a plan file as JSON, which you can edit and pass to `run --plan`
    Plan(plan_commands::PlanArgs),
    /// List the scenarios
    Scenarios,
    /// List the available faults, with their fields and defaults
    Faults {
        /// Print the list as Markdown
        #[arg(long)]
        markdown: bool,
    },
    /// Write the manual pages for a package
    #[command(hide = true)]
    Man {
        /// Existing directory for the pages
        directory: PathBuf,
    },
}

fn main() -> ExitCode {
    // `test` starts many guards per second, so they do not build the parser below.
    if programs::guard_if_asked() {
        return ExitCode::SUCCESS;
    }
    let matches = help::grouped(Cli::command()).get_matches();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    out::status(execute(cli.command).unwrap_or_else(|why| {
        complain!("error: {why}");
        ExitCode::from(2)
    }))
}

fn execute(command: Command) -> Result<ExitCode, String> {
    check_output_format()?;
    match command {
        Command::Test(args) => return programs::test(&args),
        Command::Serve(args) => programs::serve(&args)?,
        Command::Run(args) => return plan_commands::run(&args),
        Command::Swarm(args) => return swarm_command::run(&args),
        Command::Shrink(args) => return plan_commands::shrink(&args),
        Command::Explain(args) => return plan_commands::explain(&args),
        Command::Plan(args) => plan_commands::print_plan(&args)?,
        Command::Scenarios => {
            for scenario in scenario::all() {
                say!("{:<12} {}", scenario.name, scenario.about);
            }
        }
        Command::Faults { markdown } => show!("{}", if markdown { catalog::markdown() } else { catalog::text() }),
        Command::Man { directory } => clap_mangen::generate_to(Cli::command(), &directory)
            .map_err(|error| format!("cannot write the manual pages to {}: {error}", directory.display()))?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Fails if a script asks for an output format that the simulator does not print, because the script would misread it.
fn check_output_format() -> Result<(), String> {
    match std::env::var_os("LICTOR_SIM_JSON") {
        Some(value) if value != "0.5" => Err(format!(
            "LICTOR_SIM_JSON is {value:?}, but only the names of 0.5 and later are printed: unset the variable, and \
             read the names that docs/reference/plans.md lists under \"The simulator's spellings\""
        )),
        _ => Ok(()),
    }
}
