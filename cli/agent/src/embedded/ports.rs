//! Remembers the ports that the operating system chose for an agent with a data directory.
//!
//! The raft log lists the servers by address. If all servers came back on new ports, they could not find each other.

use std::fs;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::Path;

use crate::plan::Ports;
use crate::settings::PartialConfig;

/// The file in the data directory. It contains the server, LAN gossip and WAN gossip ports, with 0 for an unused one.
const FILE: &str = "embedded-ports";

/// Makes the ports of the previous run the defaults, as far as they are still free.
pub(super) fn reuse(data_dir: &Path, defaults: &mut PartialConfig) {
    let text = fs::read_to_string(data_dir.join(FILE)).unwrap_or_default();
    let settings = [&mut defaults.server_port, &mut defaults.serf_lan_port, &mut defaults.serf_wan_port];
    for (setting, port) in settings.into_iter().zip(text.split_whitespace()) {
        if let Some(port) = port.parse().ok().filter(|port| is_free(*port)) {
            *setting = Some(port.into());
        }
    }
}

/// Stores the ports for the next run.
pub(super) fn remember(data_dir: &Path, ports: Ports) -> Result<(), String> {
    let (path, [server, wan]) = (data_dir.join(FILE), [ports.server, ports.wan].map(Option::unwrap_or_default));
    fs::write(&path, format!("{server} {} {wan}\n", ports.gossip))
        .map_err(|error| format!("cannot write {}: {error}", path.display()))
}

fn is_free(port: u16) -> bool {
    let address = (Ipv4Addr::LOCALHOST, port);
    TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
}
