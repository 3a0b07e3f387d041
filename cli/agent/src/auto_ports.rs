//! Lets the operating system choose the ports, for embedded agents and for `-ports=auto`.
//!
//! An agent with a data directory saves these ports and reuses them after a restart. The raft log lists servers by
//! address, so the servers could not find each other if they all restarted on new ports.

use std::fs;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::Path;

use lictor_runtime::NewFile;

use crate::plan::Ports;
use crate::settings::{PartialConfig, Port};

/// The name of the ports file in the data directory. The file contains the server, LAN gossip and WAN gossip ports,
/// with 0 for an unused port.
const FILE: &str = "embedded-ports";

/// Returns default settings that let the operating system choose the ports. Ports that are disabled by default stay
/// disabled.
pub(crate) fn defaults() -> PartialConfig {
    PartialConfig {
        http_port: Some(Port::Number(0)),
        dns_port: Some(Port::Number(0)),
        server_port: Some(0),
        serf_lan_port: Some(0),
        serf_wan_port: Some(Port::Number(0)),
        ..PartialConfig::default()
    }
}

/// Copies the ports from the agent's previous run into `defaults`. Skips any port that is no longer free.
pub(crate) fn reuse(data_dir: &Path, defaults: &mut PartialConfig) {
    let Some(ports) = remembered(data_dir) else { return };
    let [server, lan, wan] = ports.map(|port| is_free(port).then_some(i32::from(port)));
    defaults.server_port = server.or(defaults.server_port);
    defaults.serf_lan_port = lan.or(defaults.serf_lan_port);
    defaults.serf_wan_port = wan.map(Port::Number).or(defaults.serf_wan_port);
}

/// Stores the ports for the next run.
pub(crate) fn remember(data_dir: &Path, ports: Ports) -> Result<(), String> {
    let (path, [server, wan]) = (data_dir.join(FILE), [ports.server, ports.wan].map(Option::unwrap_or_default));
    NewFile::create(&path, 0o666)
        .and_then(|file| file.write(format!("{server} {} {wan}\n", ports.gossip)))
        .map_err(|error| format!("cannot write {}: {error}", path.display()))
}

/// Reads an agent's LAN gossip port from its data directory. The agent must run with `-ports=auto`. The port is
/// available once the agent is listening.
#[doc(hidden)]
#[must_use]
pub fn gossip_port(data_dir: &Path) -> Option<u16> {
    remembered(data_dir).map(|[_, lan, _]| lan)
}

/// Reads the stored ports. Returns `None` if the file is missing or incomplete.
fn remembered(data_dir: &Path) -> Option<[u16; 3]> {
    let text = fs::read_to_string(data_dir.join(FILE)).ok()?;
    let ports: Option<Vec<u16>> = text.strip_suffix('\n')?.split_whitespace().map(|port| port.parse().ok()).collect();
    ports?.try_into().ok()
}

fn is_free(port: u16) -> bool {
    let address = (Ipv4Addr::LOCALHOST, port);
    TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
}
