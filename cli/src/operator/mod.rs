//! `lictor operator`: tools for cluster operators.

mod autopilot;
mod datacenter_id;
mod raft;
mod recover;
mod set_aside;
mod storage;
mod top;

use std::process::ExitCode;

use clap::Subcommand;

use crate::{error, help};

/// Provides tools for cluster operators
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    disable_help_subcommand = true,
    long_about = "Provides tools for cluster operators. Use them with care: removing too many servers causes an\n\
                  outage and can lose data.\n\n    \
                  $ lictor operator raft list-peers\n    \
                  $ lictor operator autopilot get-config"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Option<Commands>,
}

#[derive(Debug, Subcommand)]
enum Commands {
    Raft(Box<raft::Args>),
    Autopilot(Box<autopilot::Args>),
    Storage(Box<storage::Args>),
    Top(Box<top::Args>),
    DatacenterId(datacenter_id::Args),
    SetAside(set_aside::Args),
}

pub(crate) fn run(args: Args) -> ExitCode {
    match args.command {
        Some(Commands::Raft(args)) => raft::run(*args),
        Some(Commands::Autopilot(args)) => autopilot::run(*args),
        Some(Commands::Storage(args)) => error::status(storage::run(*args)),
        Some(Commands::Top(args)) => error::status(top::run(*args)),
        Some(Commands::DatacenterId(args)) => error::status(datacenter_id::run(args)),
        Some(Commands::SetAside(args)) => error::status(set_aside::run(&args)),
        None => error::status(Err(help::after("A subcommand must be specified", &["operator"]))),
    }
}
