//! The output of `serve`: the startup banner, the agents' status and the control page.

use std::net::SocketAddr;
use std::path::Path;

use maud::{Html, html};

use crate::programs::faults::duration_text;
use crate::programs::live::Live;
use crate::programs::report::document;
use crate::programs::text::count;

/// The addresses that `serve` listens on.
#[derive(Debug)]
pub(super) struct Addresses {
    pub(super) agents: Vec<SocketAddr>,
    pub(super) control: SocketAddr,
}

fn role(live: &Live, host: u64) -> &'static str {
    match host {
        _ if live.cluster.leader() == Some(host) => "leader",
        _ if host <= live.servers => "server",
        _ => "client agent",
    }
}

pub(super) fn state(live: &Live, host: u64) -> String {
    let state = match (live.cluster.is_running(host), live.is_isolated(host)) {
        (true, false) => "running",
        (true, true) => "isolated",
        (false, false) => "down",
        (false, true) => "down and isolated",
    };
    match live.delays.get(&host) {
        Some(delay) => format!("{state}, with a latency of {}", duration_text(*delay)),
        None => state.to_owned(),
    }
}

/// Describes what the faults mean for the cluster's clients. Also returns whether writes work.
fn writes(live: &Live) -> (String, bool) {
    let is_connected = |host: &u64| live.cluster.is_running(*host) && (live.servers == 1 || !live.is_isolated(*host));
    let connected = (1..=live.servers).filter(is_connected).count();
    let quorum = live.servers as usize / 2 + 1;
    if connected < quorum {
        let text = format!("Writes fail: a quorum needs {quorum} connected servers, and the cluster has {connected}.");
        return (text, false);
    }
    match live.cluster.leader().filter(is_connected) {
        Some(_) => {
            let spare = count(connected - quorum, "more server failure");
            (format!("Writes work, and the cluster can tolerate {spare}."), true)
        }
        None => ("Writes wait: the servers are electing a leader.".to_owned(), false),
    }
}

/// Describes a host's node as the leader's catalog has it.
fn catalog_state(live: &Live, host: u64) -> &'static str {
    let Some(leader) = live.cluster.leader() else { return "unknown" };
    match live.cluster.agent(leader).store().check(&format!("n{host}"), "serfHealth") {
        Some(check) if check.status == "passing" => "alive",
        Some(_) => "failed, so its services are unhealthy and its locks are released",
        None => "removed",
    }
}

/// Formats one line for each agent, and a last line about writes.
pub(super) fn status(addresses: &Addresses, live: &Live) -> String {
    let line = |(host, address)| format!("n{host:<3} {address}  {:<12}  {}\n", role(live, host), state(live, host));
    let agents = (1..).zip(&addresses.agents).map(line).collect::<Vec<_>>().concat();
    format!("{agents}{}\n", writes(live).0)
}

fn commands(control: SocketAddr) -> String {
    let commands = [
        ("-X POST ", "crash/leader", "kill an agent: leader, n1, n2, ..."),
        ("-X POST ", "restart/n1", "start it again"),
        ("-X POST ", "isolate/n2", "isolate an agent from the others"),
        ("-X POST ", "latency/n2/500ms", "delay its HTTP responses"),
        ("-X POST ", "heal/n2", "end its isolation and its latency"),
        ("-X POST ", "heal", "end all faults"),
        ("", "status", "list the agents"),
        ("", "plan", "print the actions as a plan"),
    ];
    commands
        .map(|(method, path, about)| format!("{:<48} # {about}\n", format!("curl {method}{control}/{path}")))
        .concat()
}

pub(super) fn banner(addresses: &Addresses, live: &Live, file: &Path) -> String {
    format!(
        "{}\nexport CONSUL_HTTP_ADDR={}\n{}\nControl page: http://{}/\nActions are saved in {}. Press Ctrl-C to stop.\n",
        status(addresses, live),
        addresses.agents[addresses.agents.len() - 1],
        commands(addresses.control),
        addresses.control,
        file.display()
    )
}

fn button(path: &str, label: &str) -> Html {
    html! { form method="post" action={ "/" (path) "?page" } { button { (label) } } " " }
}

pub(super) fn page(addresses: &Addresses, live: &Live, plan: &str) -> String {
    let content = html! {
        h1 { "Simulated Lictor cluster" }
        @let (verdict, is_working) = writes(live);
        p.wrong[!is_working] { (verdict) }
        table {
            tr { th { "agent" } th { "address" } th { "role" } th { "state" } th { "node in the catalog" } th { "actions" } }
            @for (host, address) in (1..).zip(&addresses.agents) {
                @let (is_running, is_isolated) = (live.cluster.is_running(host), live.is_isolated(host));
                @let is_slow = live.delays.contains_key(&host);
                tr {
                    td { "n" (host) }
                    td { code { (address) } }
                    td { (role(live, host)) }
                    td.wrong[!is_running || is_isolated || is_slow] { (state(live, host)) }
                    td { (catalog_state(live, host)) }
                    td {
                        @if is_running { (button(&format!("crash/n{host}"), "Crash")) }
                        @else { (button(&format!("restart/n{host}"), "Restart")) }
                        @if is_isolated { (button(&format!("heal/n{host}"), "Reconnect")) }
                        @else { (button(&format!("isolate/n{host}"), "Isolate")) }
                        @if !is_slow { (button(&format!("latency/n{host}"), "Add latency")) }
                        @else if !is_isolated { (button(&format!("heal/n{host}"), "End latency")) }
                    }
                }
            }
        }
        h2 { "All agents" }
        (button("heal", "End all faults"))
        h2 { "From a shell" }
        pre { (commands(addresses.control)) }
        h2 { "The actions as a plan" }
        pre { (plan) }
    };
    document("Simulated Lictor cluster", Some(2), &content)
}
