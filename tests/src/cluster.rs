//! Helpers that build the options of a cluster's agents and query the cluster's membership.

use std::path::Path;
use std::sync::atomic::{AtomicU8, Ordering};

use serde_json::Value;

use crate::agent::Agent;
use crate::wait::until;

/// Returns the options for one of `expect` servers that bootstrap a cluster together.
#[must_use]
pub fn server_of(expect: usize, name: &str, directory: &Path) -> Vec<String> {
    let mut options = client(name, directory);
    options.extend(["-server".into(), format!("-bootstrap-expect={expect}")]);
    options
}

/// Returns the options for a client agent.
#[must_use]
pub fn client(name: &str, directory: &Path) -> Vec<String> {
    vec![format!("-node={name}"), format!("-data-dir={}", directory.join(name).display())]
}

/// Returns a `-bind` option with a loopback address that no other agent uses. The agent can then get the same ports
/// after a restart. On the shared address 127.0.0.1, another socket could take those ports as the agent exits.
#[must_use]
pub fn own_address() -> String {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    format!("-bind=127.0.72.{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Returns `options` plus a `-join` option for the given agent.
#[must_use]
pub fn joining(mut options: Vec<String>, whom: &Agent) -> Vec<String> {
    options.push(format!("-join={}", whom.gossip()));
    options
}

/// Returns the status of the member `name` as seen by `agent`, using the same words as `lictor members`. Returns `None`
/// if the agent does not know the member.
///
/// # Panics
/// Panics if the agent does not respond with a list of members.
#[must_use]
pub fn status(agent: &Agent, name: &str) -> Option<&'static str> {
    let members = members(agent)?;
    let member = members.as_array().expect("a list").iter().find(|member| member["Name"] == name)?;
    let names = ["none", "alive", "leaving", "left", "failed"];
    let number = member["Status"].as_u64().and_then(|number| usize::try_from(number).ok());
    number.and_then(|number| names.get(number)).copied()
}

/// Returns the agent's members, or `None` while no server can resolve the agent's default token.
fn members(agent: &Agent) -> Option<serde_json::Value> {
    let answer = agent.get("/v1/agent/members");
    (answer.status != 500).then(|| answer.json())
}

/// Waits until `agent` reports all members in `names` as alive.
pub fn wait_for_members(agent: &Agent, names: &[&str]) {
    for name in names {
        until(&format!("{name} is alive"), || (status(agent, name) == Some("alive")).then_some(()));
    }
}

/// Waits until `agent` reports a value in `Stats.cluster`, such as `log_id`, and returns the value.
#[must_use]
pub fn cluster_stat(agent: &Agent, name: &str) -> String {
    until(&format!("the agent has a {name}"), || {
        let shown = agent.get("/v1/agent/self").json();
        shown["Stats"]["cluster"][name].as_str().filter(|value| !value.is_empty()).map(str::to_owned)
    })
}

/// Returns the status of a node's check in the catalog, queried through `agent`.
#[must_use]
pub fn check_state(agent: &Agent, node: &str, check: &str) -> Option<String> {
    let answer = agent.get(&format!("/v1/health/node/{node}"));
    if answer.status != 200 {
        return None;
    }
    let checks = answer.json();
    let check = checks.as_array()?.iter().find(|it| it["CheckID"] == check)?;
    check["Status"].as_str().map(str::to_owned)
}

/// A server in the raft configuration.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Peer {
    name: String,
    /// The server's raft ID. A server that loses its data gets a new ID, but keeps its name and address.
    id: String,
    address: String,
    is_voter: bool,
}

/// Returns the raft peers, sorted by name. Queries the leader through `agent`, and returns `None` if the request fails.
fn raft_peers(agent: &Agent) -> Option<Vec<Peer>> {
    let answer = agent.get("/v1/operator/raft/configuration");
    if answer.status != 200 {
        return None;
    }
    let peer = |server: &Value| {
        let text = |key: &str| server[key].as_str().map(str::to_owned);
        let is_voter = server["Voter"].as_bool()?;
        Some(Peer { name: text("Node")?, id: text("ID")?, address: text("Address")?, is_voter })
    };
    let mut peers: Vec<_> = answer.json()["Servers"].as_array()?.iter().map(peer).collect::<Option<_>>()?;
    peers.sort();
    Some(peers)
}

/// Waits until the raft configuration consists of exactly `servers`, each as a voter with its current name, ID and
/// address. Also waits until `agent` has learned the IDs through gossip.
///
/// # Panics
/// Panics if that does not happen in time.
pub fn wait_for_voters(agent: &Agent, servers: &[&Agent]) {
    let mut wanted: Vec<_> = servers.iter().map(|server| voter(server)).collect();
    wanted.sort();
    until("the pool knows the servers by their IDs", || {
        let members = members(agent)?;
        let members = members.as_array()?;
        // The status 0 marks a saved member that has not been seen since a restart.
        let seen = || members.iter().filter(|it| it["Status"] != 0);
        let is_known = |peer: &Peer| seen().any(|it| it["Name"] == peer.name && it["Tags"]["id"] == peer.id);
        wanted.iter().all(is_known).then_some(())
    });
    let names: Vec<_> = wanted.iter().map(|peer| peer.name.as_str()).collect();
    let what = format!("raft's members are {}", names.join(", "));
    until(&what, || (raft_peers(agent).as_ref() == Some(&wanted)).then_some(()));
}

/// Returns the raft configuration entry to expect for `server` after it has become a voter.
fn voter(server: &Agent) -> Peer {
    let shown = server.get("/v1/agent/self").json();
    let member = &shown["Member"];
    let text = |value: &Value| value.as_str().expect("a text").to_owned();
    let address = format!("{}:{}", text(&member["Addr"]), text(&member["Tags"]["port"]));
    Peer { name: text(&member["Name"]), id: text(&member["Tags"]["id"]), address, is_voter: true }
}

/// Returns the index of the leader in `servers`, as reported by `agent`.
#[must_use]
pub fn leader(agent: &Agent, servers: &[Agent]) -> Option<usize> {
    let address = agent.get("/v1/status/leader");
    let address = address.json();
    servers.iter().position(|server| address == voter(server).address.as_str())
}
