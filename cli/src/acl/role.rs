//! The `lictor acl role` subcommands, which create, read, update, delete and list roles.

use lictor_client::endpoints::acl::Record;

use super::Outcome;
use super::api::{Api, Common, Kind, One};
use super::grants::Grants;

#[derive(Debug, clap::Subcommand)]
pub(super) enum Commands {
    /// Creates a role
    Create {
        #[command(flatten)]
        common: Common,
        /// Name of the role.
        #[arg(long, value_name = "name")]
        name: String,
        #[command(flatten)]
        grants: Grants,
    },
    /// Deletes a role
    Delete(One),
    /// Lists all roles
    List(Common),
    /// Shows a role
    Read(One),
    /// Updates a role. By default, the given policies and identities are added to the existing ones
    Update {
        #[command(flatten)]
        one: One,
        #[command(flatten)]
        grants: Grants,
        /// Replace the role instead of merging: clear every field that is not specified, except the name.
        #[arg(long)]
        no_merge: bool,
    },
}

pub(super) fn run(command: Commands) -> Outcome {
    match command {
        Commands::Create { common, name, grants } => {
            let (api, mut role) = (Api::new(common, Kind::Role)?, Record::default());
            role.name = Some(name);
            grants.add_to(&api, &mut role)?;
            api.create(&role)
        }
        Commands::Delete(one) => one.find(Kind::Role).and_then(|(api, id)| api.delete(&id)),
        Commands::List(common) => Api::new(common, Kind::Role)?.list(),
        Commands::Read(one) => one.find(Kind::Role).and_then(|(api, id)| api.read(&id)),
        Commands::Update { one, grants, no_merge } => {
            one.update(Kind::Role, no_merge, |api, mut role| grants.add_to(api, &mut role).map(|()| role))
        }
    }
}
