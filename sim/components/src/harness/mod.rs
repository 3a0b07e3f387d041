//! The code that all component tests share: assertions, the table of tests, and a driver for agents.

#[macro_use]
mod assertions;
#[macro_use]
pub(crate) mod table;

pub(crate) mod lab;
pub(crate) mod requests;
pub(crate) mod server;

use std::net::{IpAddr, SocketAddr};

pub(crate) use assertions::{CheckOutcome, brief, holds, mismatch, same};
use lictor_core::config::Config;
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

/// Returns the number of the host that an address belongs to.
pub(crate) fn host_at(address: SocketAddr) -> Option<usize> {
    let IpAddr::V4(ip) = address.ip() else { return None };
    let [_, _, high, low] = ip.octets();
    usize::from(u16::from_be_bytes([high, low])).checked_sub(1)
}

/// Returns a host's default configuration.
pub(crate) fn config(host: usize) -> Config {
    Config::new(peer(host), format!("n{}", host + 1), address(host))
}
