//! `lictor join-token`: manages the tokens with which machines enroll, and lists the enrolled machines.

use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use lictor_client::types::{JoinToken, Machine, NewJoinToken};
use lictor_core::duration;

use crate::client::{Client, Error, Options};
use crate::error::{self, CommandError};
use crate::format::{Format, short_fingerprint};
use crate::hint;
use crate::table::table;

/// The length of a UUID in text form.
const ID_BYTES: usize = 36;

/// Manages the tokens with which new machines enroll
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    disable_help_subcommand = true,
    long_about = "Manages the tokens with which new machines enroll in a cluster that `lictor init` has created. A join\n\
                  token holds the servers' addresses, a pin of the CA and a secret.\n\n    \
                  $ lictor join-token create -server -uses=2 > join.token\n    \
                  $ lictor join-token list"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Commands,
}

#[derive(Debug, Subcommand)]
enum Commands {
    Create(Create),
    Delete(Delete),
    /// Lists the join tokens, without their secrets
    List(List),
    /// Lists the enrolled machines
    Machines(List),
}

/// Creates a join token
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Creates a join token and prints it as one line. The token cannot be shown again. Keep it secret: a\n\
                  machine that enrolls with a server's token receives the CA's key. The command needs acl:write.\n\n    \
                  $ lictor join-token create -uses=10 -ttl=24h > join.token"
)]
struct Create {
    #[command(flatten)]
    client: Options,
    /// Enroll servers instead of client agents.
    #[arg(long)]
    server: bool,
    /// Number of machines that may enroll with the token. [default: 1]
    #[arg(long, value_name = "count")]
    uses: Option<u64>,
    /// Lifetime of the token, such as 10m or 24h. [default: 1h]
    #[arg(long, value_name = "duration", value_parser = parse_ttl)]
    ttl: Option<Duration>,
    /// Let the machines run named commands for `lictor exec`. This never enables shell commands.
    #[arg(long)]
    exec: bool,
}

/// Deletes a join token
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Deletes a join token. Machines that have enrolled with the token stay enrolled: remove them with\n\
                  `lictor force-leave -prune`. The command needs acl:write."
)]
struct Delete {
    #[command(flatten)]
    client: Options,
    /// ID of the join token, as `lictor join-token list` shows it.
    id: String,
}

#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true)]
struct List {
    #[command(flatten)]
    client: Options,
    #[command(flatten)]
    format: Format,
}

fn parse_ttl(text: &str) -> Result<Duration, String> {
    duration::parse_positive(text).map(Option::unwrap_or_default).ok_or_else(|| duration::why_not(text))
}

pub(crate) fn run(args: Args) -> ExitCode {
    let (action, result) = match args.command {
        Commands::Create(args) => ("creating the join token", create(args)),
        Commands::Delete(args) => ("deleting the join token", delete(args)),
        Commands::List(args) => ("listing the join tokens", list(args)),
        Commands::Machines(args) => ("listing the enrolled machines", machines(args)),
    };
    error::status(result.map_err(|error| CommandError(error.message(action))))
}

fn create(args: Create) -> Result<(), Error> {
    let mut settings = NewJoinToken::default();
    settings.role = String::from(if args.server { "server" } else { "client" });
    settings.uses = args.uses;
    settings.ttl = args.ttl.map_or_default(duration::format);
    settings.exec = args.exec;
    let created = Client::new(args.client)?.call(|api| api.enrollment().create_token(&settings))?;

    say!("{}", created.token.0);
    let JoinToken { id, uses, expiration_time, .. } = created.listed;
    let machine = if args.server { "server" } else { "client agent" };
    let plural = if uses == 1 { "" } else { "s" };
    hint::hint(format_args!(
        "The join token {id} enrolls {uses} {machine}{plural} until {expiration_time}, and cannot be shown again. Copy \
         it to a file on each new machine, and run \"lictor enroll -token-file=FILE\" there."
    ));
    Ok(())
}

fn delete(Delete { client, id }: Delete) -> Result<(), Error> {
    // A token's text must not reach a URL, which proxies and errors repeat.
    if id.len() != ID_BYTES {
        return Err(Error::Unsupported("the argument is not an ID: `lictor join-token list` shows the IDs".to_owned()));
    }
    Client::new(client)?.call(|api| api.enrollment().delete_token(&id))?;
    say!("Deleted the join token {id}");
    Ok(())
}

fn list(List { client, format }: List) -> Result<(), Error> {
    let tokens = Client::new(client)?.call(|api| api.enrollment().tokens())?;
    format.print(&tokens, |tokens| {
        let row = |token: &JoinToken| {
            let uses = format!("{} of {}", token.uses_left, token.uses);
            vec![token.id.clone(), token.role.clone(), uses, token.expiration_time.clone(), token.exec.to_string()]
        };
        let mut rows = vec![["ID", "Role", "Uses left", "Expires", "Exec"].map(str::to_owned).to_vec()];
        rows.extend(tokens.iter().map(row));
        table(&rows)
    });
    Ok(())
}

fn machines(List { client, format }: List) -> Result<(), Error> {
    let state = Client::new(client)?.call(|api| api.enrollment().state())?;
    format.print(&state.machines, |machines| {
        let row = |machine: &Machine| {
            let Machine { node, role, status, exec, issuer, join_token, .. } = machine;
            let join_token = join_token.as_deref().unwrap_or("(init)");
            [node, role, status, &exec.to_string(), short_fingerprint(issuer), join_token].map(str::to_owned).to_vec()
        };
        let mut rows = vec![["Node", "Role", "Status", "Exec", "Issuer", "Join token"].map(str::to_owned).to_vec()];
        rows.extend(machines.iter().map(row));
        table(&rows)
    });
    Ok(())
}
