//! Limits the connections to the server port, and holds the state that the port shares with outbound connections.
//!
//! Each connection takes a slot. Any agent may take an ordinary slot. A few additional slots are reserved for servers,
//! so that they can reach each other even if client agents fill the port.
//!
//! A new connection can be identified only by its IP address, which NAT may have changed. Half of the reserved slots
//! are therefore open to any address. To keep a reserved slot, a connection must show with its first message that it
//! comes from a server. Otherwise `inbound.rs` closes the connection.

use std::net::IpAddr;
use std::sync::Arc;

use lictor_core::id::PeerId;
use lictor_core::raft::Configuration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::return_paths::ReturnPaths;

/// The maximum number of connection slots that are reserved for other servers. The port reserves 1/16 of its slots, up
/// to this maximum.
const MAX_RESERVED: usize = 64;

/// The shared state of the server port: its connection slots, and the inbound connections that can carry replies.
/// Clones refer to the same state. A client agent does not listen on this port, but still uses this struct for its
/// outbound connections.
#[derive(Clone)]
pub(crate) struct ServerPort {
    ordinary: Arc<Semaphore>,
    reserved: Arc<Semaphore>,
    /// How many of the reserved connection slots are available only to the IP addresses of known servers.
    kept_for_known: usize,
    servers: Arc<dyn Fn() -> Arc<Configuration> + Send + Sync>,
    pub(super) return_paths: ReturnPaths,
}

/// Permission for one inbound connection. Dropping the slot frees it.
pub(super) struct Slot {
    pub(super) is_reserved: bool,
    _permit: OwnedSemaphorePermit,
}

impl ServerPort {
    /// Creates a port with `slots` connection slots. The callback `servers` returns the current raft configuration.
    pub(crate) fn new(slots: usize, servers: impl Fn() -> Arc<Configuration> + Send + Sync + 'static) -> Self {
        let reserved = (slots / 16).min(MAX_RESERVED);
        Self {
            ordinary: Arc::new(Semaphore::new(slots - reserved)),
            reserved: Arc::new(Semaphore::new(reserved)),
            kept_for_known: reserved / 2,
            servers: Arc::new(servers),
            return_paths: ReturnPaths::default(),
        }
    }

    /// Acquires a slot for a connection from the address `from`. Returns `None` if the port is full.
    pub(super) fn admit(&self, from: IpAddr) -> Option<Slot> {
        if let Some(permit) = self.borrow_slot() {
            return Some(Slot { is_reserved: false, _permit: permit });
        }
        let is_known = || (self.servers)().servers.values().any(|server| server.address.ip() == from);
        if self.reserved.available_permits() <= self.kept_for_known && !is_known() {
            return None;
        }
        self.reserved.clone().try_acquire_owned().ok().map(|permit| Slot { is_reserved: true, _permit: permit })
    }

    /// Acquires an unreserved connection slot, or returns `None` if none is free. Both inbound and outbound connections
    /// may use these slots.
    pub(super) fn borrow_slot(&self) -> Option<OwnedSemaphorePermit> {
        self.ordinary.clone().try_acquire_owned().ok()
    }

    /// Returns whether an agent is in the raft configuration.
    pub(super) fn is_server(&self, id: PeerId) -> bool {
        (self.servers)().is_member(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_peers_leave_reserved_slots_to_known_servers() {
        let (server, outsider) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        let servers = Arc::new(Configuration::new([(PeerId::numbered(1), (server, 8300).into())]));
        let port = ServerPort::new(64, move || servers.clone());
        let taken: Vec<Slot> = std::iter::from_fn(|| port.admit(outsider)).collect();
        assert_eq!((taken.len(), taken.iter().filter(|slot| slot.is_reserved).count()), (62, 2));
        assert!(port.borrow_slot().is_none());
        assert_eq!(std::iter::from_fn(|| port.admit(server)).collect::<Vec<_>>().len(), 2);
        drop(taken);
        assert!(port.admit(outsider).is_some_and(|slot| !slot.is_reserved));
    }
}
