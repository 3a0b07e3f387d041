//! The `lictor acl policy` subcommands, which create, read, update, delete and list policies.

use lictor_client::endpoints::acl::Record;

use super::api::{Api, Common, Kind, One};
use super::{Outcome, argument};
use crate::error::CommandError;

#[derive(Debug, clap::Subcommand)]
pub(super) enum Commands {
    /// Creates a policy
    Create {
        #[command(flatten)]
        common: Common,
        /// Name of the policy.
        #[arg(long, value_name = "name")]
        name: String,
        #[command(flatten)]
        content: Content,
        /// Copy the rules from the legacy (Consul 0.7) token with this accessor ID.
        #[arg(long, value_name = "id", conflicts_with = "rules")]
        from_token: Option<String>,
        /// Treat the value of -from-token as a secret ID instead of an accessor ID.
        #[arg(long, requires = "from_token")]
        token_secret: bool,
    },
    /// Deletes a policy
    Delete(One),
    /// Lists all policies
    List(Common),
    /// Shows a policy with its rules
    Read(One),
    /// Updates a policy
    Update {
        #[command(flatten)]
        one: One,
        #[command(flatten)]
        content: Content,
        /// Replace the policy instead of merging: clear every field that is not specified, except the name.
        #[arg(long)]
        no_merge: bool,
    },
}

/// The fields of a policy other than its name.
#[derive(Debug, clap::Args)]
pub(super) struct Content {
    /// Human-readable description.
    #[arg(long, value_name = "text")]
    description: Option<String>,
    /// The rules, @FILE, or - for standard input.
    #[arg(long, value_name = "rules")]
    rules: Option<String>,
    /// Datacenter in which the policy applies. Can be specified multiple times. [default: all]
    #[arg(long, value_name = "name")]
    valid_datacenter: Vec<String>,
}

impl Content {
    fn apply_to(self, mut policy: Record) -> Result<Record, CommandError> {
        policy.description = self.description.or(policy.description);
        policy.rules = self.rules.map(argument).transpose()?.or(policy.rules);
        if !self.valid_datacenter.is_empty() {
            policy.datacenters = self.valid_datacenter;
        }
        Ok(policy)
    }
}

pub(super) fn run(command: Commands) -> Outcome {
    match command {
        Commands::Create { common, name, content, from_token, token_secret } => {
            let api = Api::new(common, Kind::Policy)?;
            let rules = from_token.map(|token| api.rules_of(argument(token)?.trim(), token_secret)).transpose()?;
            api.create(&content.apply_to(Record::policy(&name, &rules.unwrap_or_default()))?)
        }
        Commands::Delete(one) => one.find(Kind::Policy).and_then(|(api, id)| api.delete(&id)),
        Commands::List(common) => Api::new(common, Kind::Policy)?.list(),
        Commands::Read(one) => one.find(Kind::Policy).and_then(|(api, id)| api.read(&id)),
        Commands::Update { one, content, no_merge } => {
            one.update(Kind::Policy, no_merge, |_, policy| content.apply_to(policy))
        }
    }
}
