//! `lictor services deregister`: deregisters services by ID or by the files that define them.

use std::path::PathBuf;

use lictor_core::case::same_name;

use crate::client::{Client, Options};
use crate::error::CommandError;
use crate::help;
use crate::line::one_line;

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
        _ => {
            return Err(help::after(
                "Specify either -id or at least one service definition file.",
                &["services", "deregister"],
            ));
        }
    };
    let client =
        Client::new(args.client).map_err(|error| CommandError(format!("Error connecting to Lictor agent: {error}")))?;
    // Look up the services first. If ACLs are disabled, the agent reports success even for an unknown ID.
    let registered = client.call(|api| api.agent().services()).ok();
    for id in ids {
        let is_same = |other: &str| same_name(other, &id);
        let if_unknown = registered.as_ref().filter(|services| !services.keys().any(|other| is_same(other)));
        let instances = if_unknown.into_iter().flatten().filter(|(_, service)| is_same(&service.service));
        let advice = match instances.map(|(id, _)| one_line(id)).collect::<Vec<_>>().join(", ") {
            ids if ids.is_empty() => String::new(),
            ids => format!("\nThe instances of service {id:?} have these IDs: {ids}"),
        };
        client
            .call(|api| api.agent().deregister_service(&id))
            .map_err(|error| CommandError(format!("Error deregistering service {id:?}: {error}{advice}")))?;
        match if_unknown {
            None => say!("Deregistered service: {}", one_line(&id)),
            Some(_) => complain!("Nothing was deregistered: the agent has no service with the ID {id:?}.{advice}"),
        }
    }
    Ok(())
}
