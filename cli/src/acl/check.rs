//! `lictor acl check`: asks the servers whether a token has a permission, and by which rule.

use std::fmt::Write as _;
use std::process::ExitCode;

use lictor_client::types::AccessDecision;
use lictor_core::acl::{Resource, Rule};

use super::api::{Api, Kind};
use crate::client::Options;
use crate::error::CommandError;
use crate::explain;
use crate::format::Format;
use crate::line::one_line;

/// The exit status if the question has no answer. 0 means allowed, and 1 denied.
pub(crate) const UNKNOWN: u8 = 2;

/// Shows whether a token has a permission, and by which rule
#[derive(Debug, clap::Args)]
#[command(
    long_about = "Shows whether a token has a permission, and which rule, policy, role, identity or default policy\n\
                        decides. Any token may ask for its own verdict. The rule and other tokens need acl:read.\n\n\
                        The exit status is 0 if the permission is allowed, 1 if it is denied, and 2 if the servers\n\
                        give no answer or the command line is invalid.\n\n    \
                        $ lictor acl check -token-file=app.token service:read web\n    \
                        $ lictor acl check -id=6a1253d2 key_prefix:write app/\n    \
                        $ lictor acl check operator:read"
)]
pub(super) struct Args {
    #[command(flatten)]
    client: Options,
    #[command(flatten)]
    format: Format,
    /// Accessor ID of the token, a unique prefix of the accessor ID, or `anonymous`. [default: the command's own token]
    #[arg(long, alias = "accessor-id", value_name = "id")]
    id: Option<String>,
    /// Resource and access level, such as key:write. The resource is acl, agent, command, event, exec, key, keyring,
    /// node, operator, query, service or session. With the suffix _prefix, key, node and service stand for every name
    /// that starts with NAME. The access level is read or write, or list for keys.
    #[arg(value_name = "RESOURCE:ACCESS")]
    permission: String,
    /// The key, name or prefix. Agents and sessions are named by their node. acl, exec, keyring and operator take none.
    name: Option<String>,
}

pub(super) fn run(args: Args) -> ExitCode {
    match check(args) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(CommandError(why)) => {
            complain!("{}", one_line(&why));
            explain::failure(&why);
            ExitCode::from(UNKNOWN)
        }
    }
}

/// Prints the decision, and returns whether the permission is allowed.
fn check(Args { client, format, id, permission, name }: Args) -> Result<bool, CommandError> {
    let mut name = name.unwrap_or_default();
    // The other commands and the API ignore the leading slashes of a key.
    if permission.starts_with("key:") || permission.starts_with("key_prefix:") {
        name = name.trim_start_matches('/').to_owned();
    }
    let wanted = Rule::parse_permission(&permission, name.clone())
        .map_err(|why| CommandError(format!("Invalid permission {permission:?}: {why}")))?;
    let api = Api::with_options(client, &format, Kind::Token)?;
    let accessor = id.map(|id| api.resolve_id(Kind::Token, &id)).transpose()?;
    let decision = api.client().call(|client| {
        let own = client.acl().check(&permission, &name);
        if let Some(accessor) = &accessor { own.accessor(accessor) } else { own }
    });
    let decision = decision.map_err(|error| match explain::needs_upgrade(&error) {
        Some(why) => CommandError(format!("Error checking the permission: {why}")),
        None => CommandError(error.message("checking the permission")),
    })?;
    format.print(&decision, |decision| screen(decision, &permission, &wanted));
    Ok(decision.allowed)
}

fn screen(decision: &AccessDecision, permission: &str, wanted: &Rule) -> String {
    let mut verdict = format!("{}: {permission}", if decision.allowed { "ALLOWED" } else { "DENIED" });
    if wanted.resource.has_names() {
        let _ = write!(verdict, " on \"{}\"", wanted.name_text());
    }
    if !decision.token.is_empty() {
        let _ = write!(verdict, " for the token {}", decision.token);
    }
    let mut text = format!("{}.\n{}.\n", one_line(&verdict), one_line(&decision.reason));

    // The keys and events of a named command need a `command` rule instead of their own.
    let lacks_own_rule = decision.basis == "default-policy"
        || decision.basis == "needs-rule" && matches!(wanted.resource, Resource::Acl | Resource::Command);
    if !decision.allowed && lacks_own_rule {
        let _ =
            writeln!(text, "To allow it, add this rule to a policy of the token: {}", one_line(&wanted.to_string()));
    }
    if decision.basis == "hidden" {
        if !decision.allowed {
            let _ = writeln!(text, "Unless a rule denies it, the token lacks: {}", one_line(&wanted.to_string()));
        }
        if let Some(accessor) = decision.accessor_id.get(..8) {
            let _ = writeln!(
                text,
                "To see the rule, repeat the command with -id={accessor} and a token that has acl:read."
            );
        }
    }
    text
}
