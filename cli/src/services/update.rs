//! `lictor services update`: changes the tags, metadata or weights of a registered service.

use lictor_client::endpoints::agent::ServiceUpdate;

use super::register::pair;
use crate::client::{Client, Options};
use crate::error::CommandError;
use crate::line::one_line;
use crate::{flags, help};

/// Changes the tags, metadata or weights of a service
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Changes the tags, metadata or weights of a service, on the agent that it was registered with. Its\n\
                  checks and everything else stay as they are. A service from the agent's own configuration keeps the\n\
                  change until its definition there changes.\n\n    \
                  $ lictor services update -id=web -add-tag=canary -remove-tag=stable\n    \
                  $ lictor services update -id=web -meta=version=1.4 -passing-weight=10"
)]
pub(super) struct Args {
    #[command(flatten)]
    client: Options,
    /// Tag to add. Can be specified multiple times.
    #[arg(long, value_name = "tag")]
    add_tag: Vec<String>,
    /// ID of the service. A service that was registered without an ID uses its name as the ID.
    #[arg(long, value_name = "id", default_value = "")]
    id: String,
    /// Metadata to add or overwrite. Can be specified multiple times.
    #[arg(long, value_name = "key=value", value_parser = pair)]
    meta: Vec<(String, String)>,
    /// Weight in DNS while all checks pass.
    #[arg(long, value_name = "number", value_parser = weight)]
    passing_weight: Option<u16>,
    /// Metadata key to remove. Can be specified multiple times.
    #[arg(long, value_name = "key")]
    remove_meta: Vec<String>,
    /// Tag to remove. Can be specified multiple times.
    #[arg(long, value_name = "tag")]
    remove_tag: Vec<String>,
    /// Weight in DNS while a check has a warning.
    #[arg(long, value_name = "number", value_parser = weight)]
    warning_weight: Option<u16>,
}

pub(super) fn run(args: Args) -> Result<(), CommandError> {
    let mut update = ServiceUpdate::default();
    update = args.add_tag.into_iter().fold(update, ServiceUpdate::add_tag);
    update = args.remove_tag.into_iter().fold(update, ServiceUpdate::remove_tag);
    update = args.meta.into_iter().fold(update, |update, (key, value)| update.set_meta(key, value));
    update = args.remove_meta.into_iter().fold(update, ServiceUpdate::remove_meta);
    update = args.passing_weight.into_iter().fold(update, ServiceUpdate::passing_weight);
    update = args.warning_weight.into_iter().fold(update, ServiceUpdate::warning_weight);
    let id = args.id;
    if id.is_empty() || update == ServiceUpdate::default() {
        return Err(help::after("Specify -id and at least one change.", &["services", "update"]));
    }

    let client =
        Client::new(args.client).map_err(|error| CommandError(format!("Error connecting to Lictor agent: {error}")))?;
    client
        .call(|api| api.agent().update_service(&id, &update))
        .map_err(|error| CommandError(format!("Error updating service {id:?}: {error}")))?;
    say!("Updated service: {}", one_line(&id));
    Ok(())
}

fn weight(text: &str) -> Result<u16, String> {
    flags::number(text).map_err(|_| "the weight must be a number between 0 and 65535".to_owned())
}
