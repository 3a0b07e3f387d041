//! `lictor services deregister`: deregisters services by ID or by the files that define them.

use std::path::PathBuf;

use crate::client::{Client, Options};
use crate::error::CommandError;
use crate::line::one_line;
use crate::{help, hint};

/// Deregisters services from the agent
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Deregisters services from the agent that they were registered with. A service that is defined in\n\
                  the agent's own configuration returns at the next reload or restart.\n\n    \
                  $ lictor services deregister -id=web\n    \
                  $ lictor services deregister web.json db.hcl"
)]
pub(super) struct Args {
    #[command(flatten)]
    client: Options,
    /// ID of the service. A service that was registered without an ID uses its name as the ID.
    #[arg(long, value_name = "id", default_value = "")]
    id: String,
    /// JSON or HCL files, or directories of such files, that define the services.
    #[arg(value_name = "FILE...")]
    files: Vec<PathBuf>,
}

pub(super) fn run(args: Args) -> Result<(), CommandError> {
    let ids = match (args.id.is_empty(), args.files.is_empty()) {
        (false, true) => vec![args.id],
        (true, false) => super::from_files(&args.files)?.into_iter().map(|service| service.id).collect(),
        _ => return Err(help::after("Specify either -id or at least one file.", &["services", "deregister"])),
    };
    let client =
        Client::new(args.client).map_err(|error| CommandError(format!("Error connecting to Lictor agent: {error}")))?;
    // The agent reports success for an unknown ID, too.
    let registered = client.call(|api| api.agent().services()).ok();
    for id in ids {
        client
            .call(|api| api.agent().deregister_service(&id))
            .map_err(|error| CommandError(format!("Error deregistering service {id:?}: {error}")))?;
        match registered.as_ref().filter(|services| !services.contains_key(&id)) {
            None => say!("Deregistered service: {}", one_line(&id)),
            Some(services) => {
                complain!("Nothing was deregistered: the agent has no service with the ID {id:?}.");
                let instances = services.values().filter(|service| service.service == id);
                let ids: Vec<_> = instances.map(|service| service.id.as_str()).collect();
                if !ids.is_empty() {
                    hint::always(format_args!("The instances of service {id:?} have these IDs: {}", ids.join(", ")));
                }
            }
        }
    }
    Ok(())
}
