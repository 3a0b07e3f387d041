//! The `lictor acl` command, which manages tokens, policies, roles, auth methods and binding rules.

mod api;
mod auth_method;
mod binding_rule;
pub(crate) mod check;
mod expanded;
mod grants;
mod policy;
mod print;
mod role;
mod token;

use std::process::ExitCode;

use clap::Subcommand;
use lictor_core::acl::{MAX_RULES_BYTES, Policy, Syntax, translate};
use lictor_core::text_file;

use crate::error::{self, CommandError};
use crate::line::printable;
use crate::{help, kv};
use api::{Api, Common, Kind};

/// Manages tokens, policies, roles and auth methods
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    disable_help_subcommand = true,
    long_about = "Manages access control: ACL tokens, and the policies and roles that define their permissions.\n\n    \
                  $ lictor acl bootstrap\n    \
                  $ lictor acl policy create -name=app -rules=@app.hcl\n    \
                  $ lictor acl token create -policy-name=app"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Option<Commands>,
}

#[derive(Debug, Subcommand)]
enum Commands {
    /// Manages auth methods, which let workloads log in with a JWT
    AuthMethod {
        #[command(subcommand)]
        command: Option<auth_method::Commands>,
    },
    /// Manages binding rules, which determine the permissions of a login
    BindingRule {
        #[command(subcommand)]
        command: Option<binding_rule::Commands>,
    },
    /// Creates the first management token
    Bootstrap {
        #[command(flatten)]
        common: Common,
        /// File that contains the token's secret ID, or - for standard input. [default: a generated secret ID]
        file: Option<String>,
    },
    Check(check::Args),
    /// Manages policies, which are named sets of rules
    Policy {
        #[command(subcommand)]
        command: Option<policy::Commands>,
    },
    /// Manages roles, which are named sets of policies and identities
    Role {
        #[command(subcommand)]
        command: Option<role::Commands>,
    },
    /// Sets one of the agent's ACL tokens
    SetAgentToken {
        #[command(flatten)]
        common: Common,
        /// Token type: default, agent, recovery, replication, dns or config_file_service_registration.
        #[arg(value_name = "TYPE")]
        which: String,
        /// The token's secret ID, @FILE, or - for standard input. An empty value clears the token.
        #[arg(value_name = "TOKEN")]
        secret: String,
    },
    /// Manages tokens
    Token {
        #[command(subcommand)]
        command: Option<token::Commands>,
    },
    /// Translates the rules of a legacy (Consul 0.7) token into policy syntax
    TranslateRules {
        #[command(flatten)]
        common: Common,
        /// Treat the argument as the accessor ID of a legacy token, and translate that token's rules.
        #[arg(long)]
        token_accessor: bool,
        /// Treat the argument as the secret ID of a legacy token, and translate that token's rules.
        #[arg(long, conflicts_with = "token_accessor")]
        token_secret: bool,
        /// The rules, @FILE, or - for standard input.
        rules: String,
    },
}

/// The text that a command prints, or the command's error.
type Outcome = Result<String, CommandError>;

pub(crate) fn run(args: Args) -> ExitCode {
    if let Some(Commands::Check(args)) = args.command {
        return check::run(args);
    }
    // Escape control characters, because the rules and descriptions were written by other users. Error messages may
    // quote them too.
    let done = execute(args.command).map(|text| say!("{}", printable(text.trim_end())));
    error::status(done.map_err(|CommandError(why)| CommandError(printable(&why))))
}

fn execute(command: Option<Commands>) -> Outcome {
    let missing = |path: &[&str]| help::after("A subcommand must be specified", path);
    match command.ok_or_else(|| missing(&["acl"]))? {
        Commands::AuthMethod { command } => auth_method::run(command.ok_or_else(|| missing(&["acl", "auth-method"]))?),
        Commands::BindingRule { command } => {
            binding_rule::run(command.ok_or_else(|| missing(&["acl", "binding-rule"]))?)
        }
        Commands::Check(_) => unreachable!("`run` handles this command, which has its own exit statuses"),
        Commands::Policy { command } => policy::run(command.ok_or_else(|| missing(&["acl", "policy"]))?),
        Commands::Role { command } => role::run(command.ok_or_else(|| missing(&["acl", "role"]))?),
        Commands::Token { command } => token::run(command.ok_or_else(|| missing(&["acl", "token"]))?),
        Commands::Bootstrap { common, file } => {
            let secret =
                file.map(|file| token_argument(if file == "-" { file } else { format!("@{file}") })).transpose()?;
            let (api, secret) = (Api::new(common, Kind::Token)?, secret.unwrap_or_default());
            Ok(api.format_record(&api.call("Failed ACL bootstrapping", |acl| acl.bootstrap(&secret))?))
        }
        Commands::SetAgentToken { common, which, secret } => {
            let name = match &*which {
                "master" | "recovery" => "agent_master",
                "default" | "agent" | "replication" | "dns" | "config_file_service_registration" => &which,
                _ => {
                    return Err(CommandError(
                        "Unknown token type: expected default, agent, recovery, replication, dns or \
                         config_file_service_registration"
                            .to_owned(),
                    ));
                }
            };
            let (secret, failure) = (token_argument(secret)?, format!("Failed to set ACL token {which:?}"));
            Api::new(common, Kind::Token)?.call(&failure, |acl| acl.set_agent_token(name, &secret))?;
            Ok(format!("ACL token {which:?} set successfully"))
        }
        Commands::TranslateRules { common, token_accessor, token_secret, rules } if token_accessor || token_secret => {
            Api::new(common, Kind::Token)?.rules_of(&token_argument(rules)?, token_secret)
        }
        Commands::TranslateRules { rules, .. } => translated(&argument(rules)?),
    }
}

/// Parses an option of the form `key=value`.
pub(crate) fn key_and_value(given: &str) -> Result<(String, String), &'static str> {
    let (key, value) = given.split_once('=').ok_or("expected the form key=value")?;
    Ok((key.to_owned(), value.to_owned()))
}

fn translated(rules: &str) -> Outcome {
    let translated = Policy::check_words(rules).and_then(|()| translate(rules, Syntax::TOKEN));
    translated.map_err(|why| CommandError(format!("Error translating rules: {why}")))
}

/// Resolves an argument to text: `@FILE` reads a file, `-` reads standard input, and any other value is the text
/// itself.
fn argument(given: String) -> Outcome {
    text_file::decode(&bytes_of(given)?).map_err(CommandError::error)
}

/// Resolves an argument to a token: `@FILE` reads a file, `-` reads standard input, and any other value is the token
/// itself.
fn token_argument(given: String) -> Outcome {
    text_file::token(&bytes_of(given)?).map_err(CommandError::error)
}

fn bytes_of(given: String) -> Result<Vec<u8>, CommandError> {
    // A UTF-16 file needs twice as many bytes, plus a byte order mark.
    kv::put::value(given.into(), 2 * MAX_RULES_BYTES as u64 + 2)
}
