//! The code that all component tests share: assertions, the table of tests, and a driver for agents.

#[macro_use]
mod assertions;
#[macro_use]
pub(crate) mod table;

pub(crate) mod cluster;
pub(crate) mod interceptor;
pub(crate) mod packets;
pub(crate) mod peers;
pub(crate) mod pool;
pub(crate) mod requests;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

pub(crate) use assertions::{CheckOutcome, brief, mismatch};
use lictor_core::config::Config;
use lictor_core::file::FileOp;
use lictor_core::id::PeerId;
pub(crate) use lictor_model::random::RngExt;

/// Returns a host's ID. Hosts are numbered from 0.
pub(crate) fn peer(host: usize) -> PeerId {
    PeerId::numbered(host as u64 + 1)
}

/// Returns a host's RPC address.
pub(crate) fn address(host: usize) -> SocketAddr {
    let [high, low] = u16::try_from(host + 1).expect("the host number should fit in a u16").to_be_bytes();
    SocketAddr::from(([10, 0, high, low], 8300))
}

/// Returns the number of the host that an address belongs to, or `usize::MAX` if there is none.
pub(crate) fn host_at(address: SocketAddr) -> usize {
    let IpAddr::V4(ip) = address.ip() else { return usize::MAX };
    let [_, _, high, low] = ip.octets();
    usize::from(u16::from_be_bytes([high, low])).wrapping_sub(1)
}

/// Returns a host's default configuration. It lists the hosts' network, so that servers admit each other under default deny.
pub(crate) fn config(host: usize) -> Config {
    let mut config = Config::new(peer(host), format!("n{}", host + 1), address(host));
    config.networks.lan = vec!["10.0.0.0/8".parse().expect("the network should be valid")];
    config
}

/// Applies file operations to files in memory.
pub(crate) fn apply(files: &mut BTreeMap<String, Vec<u8>>, operations: &[FileOp]) {
    for operation in operations {
        let mut name = operation.file();
        let mut content = files.remove(name).unwrap_or_default();
        match operation {
            FileOp::Write { offset, bytes, .. } => {
                let range = *offset as usize..*offset as usize + bytes.len();
                content.resize(content.len().max(range.end), 0);
                content[range].copy_from_slice(bytes);
            }
            FileOp::Truncate { size, .. } => content.resize(*size as usize, 0),
            FileOp::Rename { to, .. } => name = to,
            FileOp::Remove { .. } => continue,
        }
        files.insert(name.clone(), content);
    }
}
