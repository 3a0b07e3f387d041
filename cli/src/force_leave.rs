//! `lictor force-leave`: forces a failed member into the left state.

use std::process::ExitCode;

use lictor_client::endpoints::agent::Pool;
use lictor_client::types::Member;
use lictor_core::case::same_name;

use crate::client::{AgentOptions, Client, Error};
use crate::error::{self, CommandError};
use crate::{help, hint};

/// Forces a failed member into the left state
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Forces a failed member into the left state, so that other agents stop trying to reach it. If the\n\
                  member is still alive, it rejoins the cluster.\n\n    \
                  $ lictor force-leave node5"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: AgentOptions,
    /// Remove the member from the member list immediately.
    #[arg(long)]
    prune: bool,
    /// Remove a server from the WAN pool only. Its name there is NODE.DATACENTER.
    #[arg(long)]
    wan: bool,
    /// Node name of the member.
    node: Vec<String>,
}

pub(crate) fn run(args: Args) -> ExitCode {
    error::status_on_stdout(force_leave(args))
}

fn force_leave(args: Args) -> Result<(), CommandError> {
    let [node] = &args.node[..] else {
        return Err(help::after("A single node name must be specified to force leave.", &["force-leave"]));
    };
    let failed = |error: Error| CommandError(error.message("force leaving"));
    let client = Client::of_agent(args.client).map_err(failed)?;
    let before = hint::is_shown().then(|| status_of(&client, node));
    if args.wan {
        client.call(|api| api.agent().force_leave_wan(node, args.prune)).map_err(failed)?;
    } else {
        client.call(|api| api.agent().force_leave(node, args.prune)).map_err(failed)?;
    }
    match before {
        Some(Ok(None)) => hint::hint(format_args!("\"lictor members\" lists no member named {node:?}.")),
        Some(Ok(Some("alive"))) => {
            hint::hint(format_args!(
                "{node} is alive, so it will rejoin. To remove it, run \"lictor leave\" on that node."
            ));
        }
        _ => {}
    }
    Ok(())
}

/// Returns the status of a member in the LAN or WAN pool. The lookup is needed because `force-leave` succeeds even for
/// an unknown name.
fn status_of(client: &Client, node: &str) -> Result<Option<&'static str>, Error> {
    let lan = client.call(|api| api.agent().members(Pool::Lan))?;
    // Ignore errors, because a client agent has no WAN pool.
    let wan = client.call(|api| api.agent().members(Pool::Wan)).unwrap_or_default();
    Ok(lan.iter().chain(&wan).find(|member| same_name(&member.name, node)).map(Member::status_name))
}
