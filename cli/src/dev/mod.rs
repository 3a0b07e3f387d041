//! The `lictor dev` command, which runs a local cluster until it is interrupted or until a given command exits.
//!
//! The servers and the command run under guard processes. If this process is killed, the guards kill the servers and
//! the command. A janitor process owns the cluster's directory, and removes it once this process and all servers have
//! exited.

mod cluster;
mod command;
mod janitor;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use lictor_agent::support::ready_file::ReadyFile;
use rustix::process::Signal;
use serde_json::Value;

use self::cluster::Cluster;
use self::janitor::Janitor;
use crate::signals::Signals;

/// The maximum number of servers.
const MAX_SERVERS: i64 = 9;
/// The exit status if the cluster fails. `env` and `timeout` use the same status for their own failures.
const CLUSTER_FAILED: u8 = 125;
/// The signals that are forwarded to the command. Without a command, these signals stop the cluster.
const HANDLED: [Signal; 6] = [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];

/// Runs a temporary local cluster
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Starts a cluster of real servers on free ports of 127.0.0.1, with their data in a temporary\n\
                  directory. With a command, runs the command once the cluster can serve writes, and exits with the\n\
                  command's status. Without a command, runs until it is interrupted. The servers and their data are\n\
                  removed in both cases.\n\n    \
                  $ lictor dev -- pytest\n    \
                  $ lictor dev -servers=5 -ready-file=cluster.json\n\n\
                  The command runs with CONSUL_HTTP_ADDR set to the first server. LICTOR_DEV_FILE names a JSON file\n\
                  with the addresses, process IDs and log files of all servers."
)]
pub(crate) struct Args {
    /// Number of servers, from 1 to 9. [default: 3]
    #[arg(long, value_name = "number", default_value_t = 3, hide_default_value = true,
          value_parser = clap::value_parser!(u8).range(1..=MAX_SERVERS))]
    servers: u8,
    /// Configuration file or directory for every server. Can be specified multiple times.
    #[arg(long, value_name = "path", visible_alias = "config-dir")]
    config_file: Vec<PathBuf>,
    /// Configuration fragment in HCL for every server. Can be specified multiple times.
    #[arg(long, value_name = "text")]
    hcl: Vec<String>,
    /// File that receives the cluster's addresses as JSON once the cluster can serve writes. It is removed at exit.
    #[arg(long, value_name = "path")]
    ready_file: Option<PathBuf>,
    /// Internal: runs the janitor process.
    #[arg(long, hide = true)]
    janitor: bool,
    /// Command and its arguments. No shell is involved.
    #[arg(value_name = "COMMAND")]
    command: Vec<OsString>,
}

pub(crate) fn run(args: &Args) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let status = runtime.map_err(|error| error.to_string()).and_then(|runtime| {
        runtime.block_on(async {
            // The janitor also installs these handlers, so that the signals do not terminate it.
            let signals =
                Signals::new(&HANDLED).map_err(|error| format!("cannot install the signal handlers: {error}"))?;
            if args.janitor {
                janitor::serve(args.ready_file.as_deref()).map(|()| 0)
            } else {
                run_cluster(args, signals).await
            }
        })
    });
    ExitCode::from(status.unwrap_or_else(|why| {
        complain!("lictor dev: {why}");
        CLUSTER_FAILED
    }))
}

/// Creates the cluster, calls `serve`, and then removes the cluster. Returns the exit status.
async fn run_cluster(args: &Args, mut signals: Signals) -> Result<u8, String> {
    let ready_file = args.ready_file.clone().map(ReadyFile::prepare).transpose()?;
    let janitor = Janitor::start(args.ready_file.as_deref()).await?;
    let mut cluster = Cluster::new(&janitor);
    let status = serve(args, &mut cluster, ready_file.as_ref(), &mut signals).await;
    if let Some(file) = &ready_file {
        file.remove();
    }
    cluster.stop().await;
    janitor.finish().await;
    status
}

/// Starts the servers, and then runs the command or waits for a signal. Returns the exit status.
async fn serve(
    args: &Args,
    cluster: &mut Cluster<'_>,
    ready_file: Option<&ReadyFile>,
    signals: &mut Signals,
) -> Result<u8, String> {
    let description = tokio::select! {
        started = cluster.start(args.servers, &args.config_file, &args.hcl) => started?,
        signal = signals.next() => return Ok(command::killed_by(signal.as_raw())),
    };
    let address = match (description["http"].as_str(), description["https"].as_str()) {
        (Some(http), _) => http.to_owned(),
        (None, Some(https)) => format!("https://{https}"),
        (None, None) => {
            return Err("the servers have no HTTP API: do not disable ports.http in -hcl or -config-file".into());
        }
    };
    let file = cluster.directory().join("cluster.json");
    ReadyFile::prepare(file.clone())?.write(description.clone())?;
    if let Some(ready_file) = ready_file {
        ready_file.write(description.clone())?;
    }
    if let [program, arguments @ ..] = &args.command[..] {
        let command = command::run(program, arguments, &address, &file, signals);
        // A test may stop servers on purpose, so the command keeps running even if all servers have exited.
        let servers = async {
            cluster.report_exits().await;
            std::future::pending().await
        };
        return tokio::select! {
            status = command => status,
            status = servers => status,
        };
    }
    print_summary(&description, &address);
    tokio::select! {
        _ = signals.next() => Ok(0),
        () = cluster.report_exits() => Err("all servers have exited".to_owned()),
    }
}

fn print_summary(description: &Value, address: &str) {
    say!("The cluster is ready. Press Ctrl-C to stop it and delete its data.\n");
    for server in description["servers"].as_array().into_iter().flatten() {
        let [node, http, dns, log] = ["node", "http", "dns", "log"].map(|key| server[key].as_str().unwrap_or("off"));
        say!("{node}  HTTP {http}  DNS {dns}  PID {}  log {log}", server["pid"]);
    }
    say!("\nexport CONSUL_HTTP_ADDR={address}");
}
