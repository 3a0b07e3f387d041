//! The `lictor acl auth-method` subcommands, which create, read, update, delete and list auth methods.

use clap::builder::NonEmptyStringValueParser;
use lictor_client::endpoints::acl::AuthMethod;
use serde_json::{Map, Value};

use super::api::{Api, Common, Kind};
use super::{Outcome, argument, print};
use crate::error::CommandError;
use crate::hint;

#[derive(Debug, clap::Subcommand)]
pub(super) enum Commands {
    /// Creates an auth method
    Create {
        #[command(flatten)]
        method: Named,
        /// Type of the auth method. Lictor supports jwt.
        #[arg(long = "type", value_name = "type")]
        kind: String,
        #[command(flatten)]
        content: Content,
    },
    /// Deletes an auth method, its binding rules and all tokens that it has issued
    Delete(Named),
    /// Lists all auth methods
    List(Common),
    /// Shows an auth method with its configuration
    Read(Named),
    /// Updates an auth method
    Update {
        #[command(flatten)]
        method: Named,
        #[command(flatten)]
        content: Content,
        /// Replace the auth method instead of merging: clear every field that is not specified, except the type.
        #[arg(long)]
        no_merge: bool,
    },
}

/// Options that select one auth method.
#[derive(Debug, clap::Args)]
pub(super) struct Named {
    #[command(flatten)]
    common: Common,
    /// Name of the auth method.
    #[arg(long, value_name = "name", value_parser = NonEmptyStringValueParser::new())]
    name: String,
}

/// The fields of an auth method that an update can change.
#[derive(Debug, clap::Args)]
pub(super) struct Content {
    /// Configuration as a JSON object, @FILE, or - for standard input. It replaces the whole previous configuration.
    #[arg(long, value_name = "json")]
    config: Option<String>,
    /// Human-readable description.
    #[arg(long, value_name = "text")]
    description: Option<String>,
    /// Name to show in user interfaces.
    #[arg(long, value_name = "text")]
    display_name: Option<String>,
    /// Time after which the tokens of this method expire, at least 1m. [default: never]
    #[arg(long, value_name = "duration")]
    max_token_ttl: Option<String>,
    /// Where the tokens are valid: local for this datacenter, or global for all. [default: local]
    #[arg(long, value_name = "locality")]
    token_locality: Option<String>,
    /// Address of the Kubernetes API server. Only Consul servers support the type kubernetes.
    #[arg(long, value_name = "url", conflicts_with = "config", help_heading = KUBERNETES)]
    kubernetes_host: Option<String>,
    /// CA certificate of the Kubernetes API server, or @FILE.
    #[arg(long, value_name = "pem", conflicts_with = "config", help_heading = KUBERNETES)]
    kubernetes_ca_cert: Option<String>,
    /// JWT of a service account that may use the TokenReview API.
    #[arg(long, value_name = "jwt", conflicts_with = "config", help_heading = KUBERNETES)]
    kubernetes_service_account_jwt: Option<String>,
}

const KUBERNETES: &str = "Type kubernetes";

impl Content {
    /// Applies the options to `method` and stores the result. `failure` is the prefix of the error message.
    fn store(self, api: &Api, mut method: AuthMethod, failure: &str) -> Outcome {
        method.description = self.description.unwrap_or(method.description);
        method.display_name = self.display_name.unwrap_or(method.display_name);
        method.max_token_ttl = self.max_token_ttl.unwrap_or(method.max_token_ttl);
        method.token_locality = self.token_locality.unwrap_or(method.token_locality);
        if let Some(config) = self.config {
            method.config = parse_config(&argument(config)?)?;
        }
        for (key, value) in [
            ("Host", self.kubernetes_host),
            ("CACert", self.kubernetes_ca_cert.map(argument).transpose()?),
            ("ServiceAccountJWT", self.kubernetes_service_account_jwt),
        ] {
            method.config.extend(value.map(|value| (key.to_owned(), value.into())));
        }
        let stored = api.call(failure, |acl| acl.set_auth_method(&method))?;
        Ok(api.render(&stored, print::auth_method))
    }
}

fn parse_config(text: &str) -> Result<Map<String, Value>, CommandError> {
    serde_json::from_str(text).map_err(|error| {
        CommandError(format!("-config is not a JSON object: {error}. To read a file, use -config=@FILE"))
    })
}

fn find(api: &Api, name: &str) -> Result<Option<AuthMethod>, CommandError> {
    api.call(&format!("Error reading auth method {name:?}"), |acl| acl.auth_method(name))
}

/// Reads an auth method, and returns an error if it does not exist.
pub(super) fn existing(api: &Api, name: &str) -> Result<AuthMethod, CommandError> {
    find(api, name)?.ok_or_else(|| {
        CommandError(format!("Auth method not found with name {name:?}: see `lictor acl auth-method list`"))
    })
}

pub(super) fn run(command: Commands) -> Outcome {
    let connect = |common| Api::new(common, Kind::Token);
    match command {
        Commands::Create { method: Named { common, name }, kind, content } => {
            let mut method = AuthMethod::default();
            (method.name, method.kind) = (name, kind);
            content.store(&connect(common)?, method, "Failed to create new auth method")
        }
        Commands::Delete(Named { common, name }) => {
            let api = connect(common)?;
            let is_missing = matches!(find(&api, &name), Ok(None));
            api.call(&format!("Error deleting auth method {name:?}"), |acl| acl.delete_auth_method(&name))?;
            if is_missing {
                api.report_missing("auth method", &name)?;
            }
            Ok(format!("Auth method {name:?} deleted successfully"))
        }
        Commands::List(common) => {
            let api = connect(common)?;
            let methods = api.call("Failed to retrieve the auth method list", |acl| acl.auth_methods())?;
            if methods.is_empty() {
                hint::hint("this datacenter has no auth methods");
            }
            Ok(api.render(&methods[..], print::auth_methods))
        }
        Commands::Read(Named { common, name }) => {
            let api = connect(common)?;
            Ok(api.render(&existing(&api, &name)?, print::auth_method))
        }
        Commands::Update { method: Named { common, name }, content, no_merge } => {
            let api = connect(common)?;
            let mut method = existing(&api, &name)?;
            if no_merge {
                let before = std::mem::take(&mut method);
                (method.name, method.kind) = (before.name, before.kind);
            }
            content.store(&api, method, &format!("Error updating auth method {name:?}"))
        }
    }
}
