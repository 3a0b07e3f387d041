//! The `lictor acl token` subcommands, which create, clone, read, update, delete and list tokens.

use lictor_client::endpoints::acl::{NodeIdentity, Record};

use super::api::{Api, Common, Kind};
use super::grants::{Grants, links, node_identity, service_identity};
use super::{Outcome, expanded};
use crate::error::CommandError;

#[derive(Debug, clap::Subcommand)]
pub(super) enum Commands {
    /// Creates a token with the same permissions as an existing token
    Clone {
        #[command(flatten)]
        token: Existing,
        /// Human-readable description. [default: the description of the original token]
        #[arg(long, value_name = "text")]
        description: Option<String>,
    },
    /// Creates a token
    Create {
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        rights: Rights,
        /// Accessor ID of the token, a UUID. [default: generated]
        #[arg(long, value_name = "uuid")]
        accessor: Option<String>,
        /// Secret ID of the token, a UUID. [default: generated]
        #[arg(long, value_name = "uuid")]
        secret: Option<String>,
        /// Make the token valid only in this datacenter.
        #[arg(long)]
        local: bool,
        /// Time after which the token expires, at least 1m. [default: never]
        #[arg(long, value_name = "duration")]
        expires_ttl: Option<String>,
    },
    /// Deletes a token
    Delete(Existing),
    /// Lists all tokens
    List(Common),
    /// Shows a token
    Read {
        #[command(flatten)]
        token: Existing,
        /// Show the token that this command uses to authenticate.
        #[arg(long = "self")]
        own: bool,
        /// Also show the token's policies with their rules, its roles, and the agent's default policy.
        #[arg(long)]
        expanded: bool,
    },
    /// Updates a token. By default, the given policies, roles and identities replace all existing ones
    Update {
        #[command(flatten)]
        token: Existing,
        #[command(flatten)]
        rights: Rights,
        #[command(flatten)]
        appended: Box<Appended>,
        /// Keep the token's existing policies.
        #[arg(long)]
        merge_policies: bool,
        /// Keep the token's existing roles.
        #[arg(long)]
        merge_roles: bool,
        /// Keep the token's existing service identities.
        #[arg(long)]
        merge_service_identities: bool,
        /// Keep the token's existing node identities.
        #[arg(long)]
        merge_node_identities: bool,
        /// Allow updating a legacy (Consul 0.7) token. This removes the token's inline rules.
        #[arg(long)]
        upgrade_legacy: bool,
    },
}

/// Options that select one token.
#[derive(Debug, clap::Args)]
pub(super) struct Existing {
    #[command(flatten)]
    common: Common,
    /// Accessor ID of the token, a unique prefix of the accessor ID, or `anonymous`.
    #[arg(long, alias = "accessor-id", value_name = "id")]
    id: Option<String>,
}

impl Existing {
    /// Creates the API client and expands `-id` to the token's complete accessor ID.
    fn find(self) -> Result<(Api, String), CommandError> {
        let id = self.id.ok_or_else(|| CommandError("Must specify the -id parameter".to_owned()))?;
        let api = Api::new(self.common, Kind::Token)?;
        api.resolve_id(Kind::Token, &id).map(|id| (api, id))
    }
}

/// Options that define a token's permissions.
#[derive(Debug, clap::Args)]
pub(super) struct Rights {
    #[command(flatten)]
    grants: Grants,
    /// ID of a role to attach. Can be specified multiple times.
    #[arg(long, value_name = "id")]
    role_id: Vec<String>,
    /// Name of a role to attach. Can be specified multiple times.
    #[arg(long, value_name = "name")]
    role_name: Vec<String>,
}

impl Rights {
    fn is_empty(&self) -> bool {
        self.grants.is_empty() && self.role_id.is_empty() && self.role_name.is_empty()
    }

    fn apply_to(self, api: &Api, mut token: Record) -> Result<Record, CommandError> {
        token.roles.extend(links(api, Kind::Role, &self.role_id, &self.role_name)?);
        self.grants.add_to(api, &mut token).map(|()| token)
    }
}

/// Options that add permissions to a token without replacing any.
#[derive(Debug, clap::Args)]
pub(super) struct Appended {
    /// ID of a policy to add to the existing ones. Can be specified multiple times.
    #[arg(long = "append-policy-id", value_name = "id")]
    policy_ids: Vec<String>,
    /// Name of a policy to add to the existing ones. Can be specified multiple times.
    #[arg(long = "append-policy-name", value_name = "name")]
    policy_names: Vec<String>,
    /// ID of a role to add to the existing ones. Can be specified multiple times.
    #[arg(long = "append-role-id", value_name = "id")]
    role_ids: Vec<String>,
    /// Name of a role to add to the existing ones. Can be specified multiple times.
    #[arg(long = "append-role-name", value_name = "name")]
    role_names: Vec<String>,
    /// Service identity to add to the existing ones: NAME or NAME:DC1,DC2. Can be specified multiple times.
    #[arg(long = "append-service-identity", value_name = "service")]
    services: Vec<String>,
    /// Node identity to add to the existing ones: NAME:DATACENTER. Can be specified multiple times.
    #[arg(long = "append-node-identity", value_name = "node", value_parser = node_identity)]
    nodes: Vec<NodeIdentity>,
}

impl Appended {
    fn add_to(self, api: &Api, token: &mut Record) -> Result<(), CommandError> {
        token.policies.extend(links(api, Kind::Policy, &self.policy_ids, &self.policy_names)?);
        token.roles.extend(links(api, Kind::Role, &self.role_ids, &self.role_names)?);
        token.service_identities.extend(self.services.iter().map(|given| service_identity(given)));
        token.node_identities.extend(self.nodes);
        Ok(())
    }
}

pub(super) fn run(command: Commands) -> Outcome {
    match command {
        Commands::Clone { token, description } => {
            let (api, id) = token.find()?;
            Ok(api.format_record(&api.call("Error cloning token", |acl| acl.clone_token(&id, description.as_deref()))?))
        }
        Commands::Create { rights, .. } if rights.is_empty() => Err(CommandError(
            "Must specify at least one of -policy-name, -policy-id, -role-name, -role-id, -service-identity or \
             -node-identity"
                .to_owned(),
        )),
        Commands::Create { common, rights, accessor, secret, local, expires_ttl } => {
            let api = Api::new(common, Kind::Token)?;
            let mut token = Record::default();
            token.accessor_id = accessor;
            token.secret_id = secret;
            token.local = Some(local);
            if let Some(ttl) = &expires_ttl {
                token.set_expiration_ttl(ttl);
            }
            api.create(&rights.apply_to(&api, token)?)
        }
        Commands::Delete(token) => token.find().and_then(|(api, id)| api.delete(&id)),
        Commands::List(common) => Api::new(common, Kind::Token)?.list(),
        Commands::Read { token, own, expanded } => {
            let (api, id) =
                if own { (Api::new(token.common, Kind::Token)?, "self".to_owned()) } else { token.find()? };
            if expanded { expanded::read(&api, &id) } else { api.read(&id) }
        }
        Commands::Update {
            token,
            rights,
            appended,
            merge_policies,
            merge_roles,
            merge_service_identities,
            merge_node_identities,
            upgrade_legacy,
        } => {
            let (api, id) = token.find()?;
            let before = api.fetch(&id)?;
            let mut token = before.clone();
            if token.rules.take().is_some() && !upgrade_legacy {
                return Err(CommandError(
                    "This is a legacy token, and the update would remove its inline rules. Use -upgrade-legacy to \
                     update it anyway"
                        .to_owned(),
                ));
            }
            if !rights.is_empty() {
                let keeps_policies =
                    merge_policies || !appended.policy_ids.is_empty() || !appended.policy_names.is_empty();
                let keeps_roles = merge_roles || !appended.role_ids.is_empty() || !appended.role_names.is_empty();
                token.policies.retain(|_| keeps_policies);
                token.roles.retain(|_| keeps_roles);
                token.service_identities.retain(|_| merge_service_identities || !appended.services.is_empty());
                token.node_identities.retain(|_| merge_node_identities || !appended.nodes.is_empty());
            }
            appended.add_to(&api, &mut token)?;
            api.update(&id, &before, &rights.apply_to(&api, token)?)
        }
    }
}
