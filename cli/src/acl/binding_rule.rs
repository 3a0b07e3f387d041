//! The `lictor acl binding-rule` subcommands, which create, read, update, delete and list binding rules.

use clap::builder::NonEmptyStringValueParser;
use lictor_client::endpoints::acl::BindingRule;

use super::api::{Api, Common, ID_CHARS, Kind, only_id};
use super::{Outcome, auth_method, key_and_value, print};
use crate::error::CommandError;
use crate::hint;

/// The default value of `-bind-type`.
const DEFAULT_TYPE: &str = "service";

#[derive(Debug, clap::Subcommand)]
pub(super) enum Commands {
    /// Creates a binding rule
    Create {
        #[command(flatten)]
        common: Common,
        /// Name of the auth method. The rule applies to logins with this method.
        #[arg(long, value_name = "name")]
        method: String,
        #[command(flatten)]
        content: Content,
    },
    /// Deletes a binding rule. Tokens from earlier logins keep their permissions
    Delete(Existing),
    /// Lists binding rules
    List {
        #[command(flatten)]
        common: Common,
        /// List only the rules of this auth method.
        #[arg(long, value_name = "name")]
        method: Option<String>,
    },
    /// Shows a binding rule
    Read(Existing),
    /// Updates a binding rule
    Update {
        #[command(flatten)]
        rule: Existing,
        #[command(flatten)]
        content: Content,
        /// Replace the rule instead of merging: clear every field that is not specified, except the auth method.
        #[arg(long)]
        no_merge: bool,
    },
}

/// Options that select one binding rule.
#[derive(Debug, clap::Args)]
pub(super) struct Existing {
    #[command(flatten)]
    common: Common,
    /// ID of the binding rule, or a unique prefix of the ID.
    #[arg(long, value_name = "id", value_parser = NonEmptyStringValueParser::new())]
    id: String,
}

impl Existing {
    /// Creates the API client and expands `-id` to the rule's complete ID.
    fn find(self) -> Result<(Api, String), CommandError> {
        let api = Api::new(self.common, Kind::Token)?;
        if self.id.len() == ID_CHARS {
            return Ok((api, self.id));
        }
        let ids = list(&api, None)?.into_iter().map(|rule| rule.id).filter(|id| id.starts_with(&self.id));
        only_id("binding rule", &self.id, ids).map(|id| (api, id))
    }
}

/// The fields of a binding rule that an update can change.
#[derive(Debug, clap::Args)]
pub(super) struct Content {
    /// Name of the service, node, role, policy or template to bind. It may contain ${value.NAME}.
    #[arg(long, value_name = "name")]
    bind_name: Option<String>,
    /// What the token gets: service, node, role, policy or templated-policy. [default: service]
    #[arg(long, value_name = "type")]
    bind_type: Option<String>,
    /// Variable of a templated policy, such as Name=${value.NAME}.
    #[arg(long, value_name = "key=value", value_parser = key_and_value)]
    bind_vars: Vec<(String, String)>,
    /// Human-readable description.
    #[arg(long, value_name = "text")]
    description: Option<String>,
    /// Filter expression that a login's claims must match. [default: every login matches]
    #[arg(long, value_name = "expression")]
    selector: Option<String>,
}

impl Content {
    /// Applies the options to `rule` and stores the result. `failure` is the prefix of the error message.
    fn store(self, api: &Api, mut rule: BindingRule, failure: &str) -> Outcome {
        let changes_type = self.bind_type.as_ref().is_some_and(|bind_type| *bind_type != rule.bind_type);
        if changes_type || !self.bind_vars.is_empty() {
            rule.bind_vars = self.bind_vars.into_iter().collect();
        }
        rule.bind_name = self.bind_name.unwrap_or(rule.bind_name);
        rule.bind_type = self.bind_type.unwrap_or(rule.bind_type);
        rule.description = self.description.unwrap_or(rule.description);
        rule.selector = self.selector.unwrap_or(rule.selector);
        if rule.bind_name.is_empty() {
            return Err(CommandError("Missing required '-bind-name' flag".to_owned()));
        }
        let stored = api.call(failure, |acl| acl.set_binding_rule(&rule))?;
        Ok(api.render(&stored, print::binding_rule))
    }
}

fn list(api: &Api, method: Option<&str>) -> Result<Vec<BindingRule>, CommandError> {
    api.call("Failed to retrieve the binding rule list", |acl| acl.binding_rules(method))
}

fn read(api: &Api, id: &str) -> Result<Option<BindingRule>, CommandError> {
    api.call(&format!("Error reading binding rule {id:?}"), |acl| acl.binding_rule(id))
}

fn not_found(id: &str) -> CommandError {
    CommandError(format!("Binding rule not found with ID {id:?}: see `lictor acl binding-rule list`"))
}

pub(super) fn run(command: Commands) -> Outcome {
    match command {
        Commands::Create { common, method, content } => {
            let rule = BindingRule::new(method, DEFAULT_TYPE, "");
            content.store(&Api::new(common, Kind::Token)?, rule, "Failed to create new binding rule")
        }
        Commands::Delete(rule) => {
            let (api, id) = rule.find()?;
            let is_missing = matches!(read(&api, &id), Ok(None));
            api.call(&format!("Error deleting binding rule {id:?}"), |acl| acl.delete_binding_rule(&id))?;
            if is_missing {
                api.report_missing("binding rule", &id)?;
            }
            Ok(format!("Binding rule {id:?} deleted successfully"))
        }
        Commands::List { common, method } => {
            let (api, method) = (Api::new(common, Kind::Token)?, method.filter(|name| !name.is_empty()));
            let rules = list(&api, method.as_deref())?;
            if rules.is_empty() && hint::is_shown() {
                match method.map(|name| auth_method::existing(&api, &name)) {
                    Some(Err(CommandError(problem))) => hint::hint(problem),
                    _ => hint::hint("no binding rules were found. Without a matching rule, a login is denied"),
                }
            }
            Ok(api.render(&rules[..], print::binding_rules))
        }
        Commands::Read(rule) => {
            let (api, id) = rule.find()?;
            Ok(api.render(&read(&api, &id)?.ok_or_else(|| not_found(&id))?, print::binding_rule))
        }
        Commands::Update { rule, content, no_merge } => {
            let (api, id) = rule.find()?;
            let mut rule = read(&api, &id)?.ok_or_else(|| not_found(&id))?;
            if no_merge {
                rule = BindingRule::new(rule.auth_method, DEFAULT_TYPE, "");
                rule.id.clone_from(&id);
            }
            content.store(&api, rule, &format!("Error updating binding rule {id:?}"))
        }
    }
}
