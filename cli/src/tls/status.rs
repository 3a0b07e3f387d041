//! `lictor tls status`: shows each agent's certificate and trusted CAs, and whether a new connection works.

use std::process::ExitCode;

use lictor_client::types::{AgentTls, TlsStatus};
use lictor_core::status::first_names;

use crate::client::{AgentOptions, Client, Error};
use crate::explain;
use crate::format::Format;
use crate::line::one_line;
use crate::table::table;

/// The exit status if the command has no report.
const UNKNOWN: u8 = 2;

/// Shows the certificates of all agents, and tests new connections
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Makes an agent try a new TLS handshake with every agent of its datacenter. Shows the issuer and the\n\
                  expiry of each certificate, the CAs that each agent trusts, and whether the handshake works.\n\n\
                  The exit status is 0 if all is well, 1 if an agent has a problem or could not be checked, and 2 if\n\
                  the agent cannot be queried. If ACLs are enabled, the token needs agent:read and node:read.\n\n    \
                  $ lictor tls status"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: AgentOptions,
    #[command(flatten)]
    format: Format,
    /// Checks only the agents whose names begin with this prefix.
    #[arg(long, value_name = "prefix")]
    node: Option<String>,
}

pub(super) fn run(args: Args) -> ExitCode {
    match fetch(args.client, args.node.as_deref().unwrap_or_default()) {
        Ok(status) => {
            args.format.print(&status, screen);
            ExitCode::from(u8::from(!status.healthy))
        }
        Err(why) => {
            complain!("{why}");
            explain::failure(&why);
            ExitCode::from(UNKNOWN)
        }
    }
}

fn fetch(options: AgentOptions, prefix: &str) -> Result<TlsStatus, String> {
    match Client::of_agent(options).and_then(|client| client.call(|api| api.agent().tls_status(prefix))) {
        Ok(status) if status.agents.is_empty() && !status.filtered => {
            Err(format!("Error! No agent's name begins with {prefix:?}. `lictor members` lists the names"))
        }
        Ok(status) => Ok(status),
        Err(Error::Status { status, .. }) if status == 404 => {
            Err("Error! The agent does not support `lictor tls status`. Select an agent of release 0.8 or later with \
             -http-addr, which also checks the older agents"
                .to_owned())
        }
        Err(error) => Err(error.message("checking the TLS connections")),
    }
}

/// Formats the report. The table refers to CAs by number, because their names are long.
fn screen(status: &TlsStatus) -> String {
    let mut authorities = Vec::new();
    let title = ["Node", "Type", "Issuer", "Expires", "Trusts", "Handshake"].map(str::to_owned).to_vec();
    let rows = status.agents.iter().map(|agent| row(agent, &status.node, &mut authorities));
    let agents = table(&[title].into_iter().chain(rows).collect::<Vec<_>>());
    let legend = authorities.iter().zip(1..).map(|(name, number)| vec![format!("CA{number}"), (*name).to_owned()]);

    let notes: String = notes(status).iter().map(|note| one_line(note).into_owned() + "\n").collect();
    let parts = [agents, table(&legend.collect::<Vec<_>>()), notes];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("\n")
}

/// Formats an agent's row, and adds its CAs to `authorities`. `asked` is the name of the queried agent.
fn row<'a>(agent: &'a AgentTls, asked: &str, authorities: &mut Vec<&'a str>) -> Vec<String> {
    let mut label = |name: &'a str| {
        if !authorities.contains(&name) {
            authorities.push(name);
        }
        format!("CA{}", authorities.iter().take_while(|known| **known != name).count() + 1)
    };
    let issuer = match &agent.expires {
        None => "-".to_owned(),
        Some(_) if agent.auto_encrypt => format!("{} (auto_encrypt)", label(&agent.root_ca)),
        Some(_) if agent.issuer == agent.root_ca => label(&agent.issuer),
        Some(_) => format!("{} (via {})", label(&agent.root_ca), label(&agent.issuer)),
    };
    let mut trusted: Vec<_> = agent.trusted_cas.iter().map(|name| label(name)).collect();
    trusted.sort_by_key(|label| (label.len(), label.clone()));

    let is_asked = agent.node == asked && agent.handshake == "ok";
    vec![
        agent.node.clone(),
        if agent.server { "server" } else { "client" }.to_owned(),
        issuer,
        agent.expires.clone().unwrap_or_else(|| "-".to_owned()),
        if trusted.is_empty() { "-".to_owned() } else { trusted.join(",") },
        if is_asked { "self".to_owned() } else { agent.handshake.clone() },
    ]
}

/// Returns the explanations below the table. The last one is the verdict.
fn notes(status: &TlsStatus) -> Vec<String> {
    let named = |is_wanted: fn(&AgentTls) -> bool| {
        let names: Vec<_> = status.agents.iter().filter(|agent| is_wanted(agent)).map(|agent| &agent.node).collect();
        (!names.is_empty()).then(|| first_names(&names))
    };

    let mut notes = Vec::new();
    for agent in &status.agents {
        if !agent.reason.is_empty() {
            notes.push(format!("{}: {}.", agent.node, agent.reason));
        }
        notes.extend(agent.warnings.iter().cloned());
    }
    if let Some(names) = named(|agent| agent.old_release) {
        notes.push(format!(
            "Release 0.7 or older, or held at its protocol: {names}. Release 0.7 does not warn of a lockout."
        ));
    }
    if status.filtered {
        notes.push("Some agents were not checked, because the ACL token lacks node:read for them.".to_owned());
    }
    match named(|agent| !agent.healthy) {
        Some(names) => notes.push(format!("Failed or not checked: {names}. Resolve this before you restart an agent.")),
        None if status.filtered => {}
        None if named(|agent| agent.handshake != "no-tls").is_none() => {
            notes.push("No agent has a certificate for connections between agents.".to_owned());
        }
        None => notes.push(format!("The handshakes from {} have found no problem.", status.node)),
    }
    notes
}
