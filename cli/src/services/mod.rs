//! `lictor services`: registers services with an agent, and updates and deregisters them.

mod deregister;
mod register;
mod update;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Subcommand;
use lictor_agent::service_files::{self, ServiceInFile};

use crate::error::{self, CommandError};
use crate::line::{one_line, printable};

/// Registers, updates and deregisters services
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    disable_help_subcommand = true,
    long_about = "Registers services with an agent, and updates and deregisters them. To list services, use\n\
                  lictor catalog services.\n\n    \
                  $ lictor services register -name=web -port=8080\n    \
                  $ lictor services register web.json\n    \
                  $ lictor services update -id=web -add-tag=canary\n    \
                  $ lictor services deregister -id=web"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Commands,
}

#[derive(Debug, Subcommand)]
enum Commands {
    Register(register::Args),
    Update(update::Args),
    Deregister(deregister::Args),
}

pub(crate) fn run(args: Args) -> ExitCode {
    error::status(match args.command {
        Commands::Register(args) => register::run(args),
        Commands::Update(args) => update::run(args),
        Commands::Deregister(args) => deregister::run(args),
    })
}

/// Reads the services in configuration files and prints the warnings. Fails if the files define no service.
fn from_files(paths: &[PathBuf]) -> Result<Vec<ServiceInFile>, CommandError> {
    let (services, warnings) =
        service_files::read(paths).map_err(|why| CommandError(format!("Error: {}", printable(&why))))?;
    for warning in warnings {
        complain!("Warning: {}", one_line(&warning));
    }
    if services.is_empty() {
        return Err(CommandError(
            "Error: the files define no service. A definition looks like {\"service\": {\"name\": \"web\", \"port\": 80}}"
                .to_owned(),
        ));
    }
    Ok(services)
}
