//! The connection slots of the server port, and the state that this port shares with outbound connections.
//!
//! Any agent may take an ordinary slot. A few more slots are reserved, so that servers can reach each other even if
//! client agents fill the port. When a connection is accepted, only its IP address is known, and NAT may have changed
//! that address. Half of the reserved slots are therefore open to any address, and `inbound.rs` closes a connection in
//! a reserved slot unless its first message comes from a server.

use std::net::IpAddr;
use std::sync::Arc;

use lictor_core::id::PeerId;
use lictor_core::raft::Configuration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::return_paths::ReturnPaths;

/// The maximum number of reserved slots. A sixteenth of all slots is reserved, up to this maximum.
const MAX_RESERVED: usize = 64;

/// The server port's connection slots and return paths. Clones share this state. A client agent has no server port, and
/// uses the state only for its outbound connections.
#[derive(Clone)]
pub(crate) struct ServerPort {
    ordinary: Arc<Semaphore>,
    reserved: Arc<Semaphore>,
    /// The number of reserved slots that are kept for known servers. Only connections from those servers' IP addresses
    /// may take these slots.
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

    /// Acquires an unreserved slot. Outbound connections may also use such a slot.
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
