//! `lictor enroll`: trades a join token for this machine's identity.

use std::fs;
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use lictor_core::api::enrollment::Role;
use lictor_core::enrollment::JoinToken;
use lictor_core::text_file;
use lictor_runtime::identity::Folder;
use lictor_runtime::renewal::{self, Applicant};

use super::config_file::{Configuration, Existing, Membership};
use super::options::Options;
use super::transaction::Transaction;
use super::{former_cluster, instructions};
use crate::client::{Runtime, go_file_reason};
use crate::error::{self, CommandError};
use crate::signals::{ENDING, Signals};

/// The maximum size of a join token's file.
const MAX_TOKEN_BYTES: u64 = 64 << 10;

/// Adds this machine to a cluster with a join token
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Adds this machine to a cluster that `lictor init` has founded. The command trades a join token for\n\
                  a certificate, the gossip keys and an agent token, and writes cluster.hcl. The join token decides\n\
                  whether the machine becomes a server. If the outcome is unknown, repeat the command, which costs\n\
                  no further use of the token.\n\n\
                  To replace an identity that the cluster refuses, stop the agent and run the command again. It keeps\n\
                  the configuration and the data.\n\n    \
                  $ lictor enroll -token-file=join.token\n    \
                  $ lictor enroll -token-file=- -node=web1 < join.token"
)]
pub(crate) struct Args {
    /// File with the output of `lictor join-token create`, or - for standard input. Required.
    #[arg(long, value_name = "path")]
    token_file: Option<PathBuf>,
    #[command(flatten)]
    machine: Options,
    /// Arguments are refused by the command itself, because the parser's error would quote a join token.
    #[arg(hide = true)]
    arguments: Vec<String>,
    /// Refused like an argument, so that the error names the alternative.
    #[arg(long, hide = true)]
    token: Option<String>,
}

pub(crate) fn run(args: &Args) -> ExitCode {
    error::status(enroll(args).map_err(|why| CommandError(format!("Error enrolling this machine: {why}"))))
}

fn enroll(args: &Args) -> Result<(), String> {
    let exposes_token = args.token.is_some() || !args.arguments.is_empty();
    let file = args.token_file.as_deref().filter(|_| !exposes_token).ok_or(
        "pass the join token with -token-file=FILE, or on standard input with -token-file=-. The command does not \
         accept it as an argument, which other users could read in the process list",
    )?;
    let token = read_token(file)?;
    let membership = Membership { role: token.role, datacenter: &token.datacenter, domain: &token.domain };
    let configuration = Existing::read(&args.machine.config_dir)?.configure(&args.machine, membership)?;

    let transaction = Transaction::begin(&configuration)?;
    let former = transaction.as_agent(|| obtain_identity(&configuration, &token))?;
    transaction.commit().map_err(|why| format!("{why}. The machine has its identity: repeat the command"))?;

    let config = &configuration.placement.config;
    let role = if token.role == Role::Server { "a server" } else { "a client agent" };
    say!("Enrolled {} as {role} of datacenter {}, at {}.", config.name, token.datacenter, config.address.ip());
    instructions::print_files(&configuration);
    for folder in former {
        say!("==> Moved the former identity and raft log to {}, because the CA has changed", folder.display());
    }
    instructions::print_start(&configuration);
    Ok(())
}

/// Reads a join token from a file, or from standard input for `-`. No error quotes the token.
fn read_token(file: &Path) -> Result<JoinToken, String> {
    let is_token = file.to_str().is_some_and(|name| name.starts_with("lictor1_") && !file.exists());
    if is_token {
        return Err("-token-file takes the name of a file, not the join token: save the token in a file".to_owned());
    }
    let (source, bytes) = if file == Path::new("-") {
        if io::stdin().is_terminal() {
            complain!("Paste the join token, and press Enter and Ctrl-D.");
        }
        ("standard input".to_owned(), lictor_runtime::read_all(io::stdin().lock(), MAX_TOKEN_BYTES))
    } else {
        (file.display().to_string(), lictor_runtime::read_file(file, MAX_TOKEN_BYTES))
    };
    let bytes =
        bytes.map_err(|error| format!("cannot read the join token from {source}: {}", go_file_reason(&error)))?;
    let text = text_file::token(&bytes).map_err(|why| format!("{source}: {why}"))?;
    if text.is_empty() {
        return Err(format!("{source} is empty: create a join token with `lictor join-token create`"));
    }
    JoinToken::parse(&text).map_err(|why| format!("{source}: {why}"))
}

/// Enrolls the machine, and stores its identity. Returns the folders with a former cluster's files, if there are any.
fn obtain_identity(configuration: &Configuration, token: &JoinToken) -> Result<Vec<PathBuf>, String> {
    let data_dir = &configuration.data_dir;
    let staging = former_cluster::staging(data_dir);
    let mut former = Vec::new();
    if former_cluster::is_present(data_dir, token.pin) {
        exchange(&Folder::new(&staging), configuration, token).inspect_err(|_| {
            // After an unknown outcome, the directory has the key, and stays.
            let _ = fs::remove_dir(&staging);
        })?;
        former = former_cluster::replace(data_dir).map_err(|error| {
            let why = go_file_reason(&error);
            format!("cannot move the former raft log within {}: {why}. Repeat the command", data_dir.display())
        })?;
    } else {
        exchange(&Folder::new(data_dir), configuration, token)?;
    }
    // The directory is absent, empty, or left from an attempt with another join token.
    let _ = fs::remove_dir_all(&staging);
    Ok(former)
}

/// Trades the join token for an identity in `folder`. A signal ends the attempt, so that the caller can remove its drafts.
fn exchange(folder: &Folder, configuration: &Configuration, token: &JoinToken) -> Result<(), String> {
    let name = &configuration.placement.config.name;
    let applicant = Applicant { name, wants_server: None, addresses: configuration.addresses() };
    Runtime::new().map_err(|error| error.to_string())?.block_on(async {
        let mut signals = Signals::new(&ENDING).map_err(|error| format!("cannot handle signals: {error}"))?;
        tokio::select! {
            done = renewal::enroll(folder, token, &applicant) => done.map(drop).map_err(|error| error.to_string()),
            _ = signals.next() => Err("interrupted before the outcome was known: repeat the command".to_owned()),
        }
    })
}
