//! Local ports: binding, the accept backlog, `TIME_WAIT` and `SO_REUSEADDR`.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use super::{Kind, Protocol, SocketId, error, overlap};
use crate::kernel::host::Host;
use crate::kernel::time;
use crate::kernel::world::World;

/// The backlog that `std` and tokio request.
const DEFAULT_BACKLOG: usize = 128;

/// The largest backlog, as with the default of `net.core.somaxconn`.
const MAX_BACKLOG: usize = 4_096;

/// How long the end that has closed first keeps its port.
const TIME_WAIT: Duration = Duration::from_secs(60);

/// The port of a closed connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClosedPort {
    pub(super) host: Host,
    port: u16,
    reuses_address: bool,
}

impl World {
    /// Adds a UDP socket to the host of the running process.
    pub(super) fn bind_udp(&mut self, address: SocketAddr) -> io::Result<SocketId> {
        self.bind(Protocol::Udp, address, Kind::Udp { peer: None, inbox: VecDeque::new() })
    }

    /// Adds a listener to the host of the running process. `reuses_address` is the value of `SO_REUSEADDR`.
    pub(super) fn bind_tcp(&mut self, address: SocketAddr, reuses_address: bool) -> io::Result<SocketId> {
        if self.is_held_by_connection(address, reuses_address) {
            return Err(error(libc::EADDRINUSE));
        }
        let listener = Kind::Listener { pending: VecDeque::new(), backlog: DEFAULT_BACKLOG };
        let id = self.bind(Protocol::Tcp, address, listener)?;
        self.socket(id).reuses_address = reuses_address;
        Ok(id)
    }

    fn bind(&mut self, protocol: Protocol, address: SocketAddr, kind: Kind) -> io::Result<SocketId> {
        let host = self.own_host();
        let local = self.local_address(address)?;
        if self.network.receiver(host, protocol, local).is_some() {
            return Err(error(libc::EADDRINUSE));
        }
        let id = self.add_socket(host, local, kind);
        self.network.bound.entry((host, protocol, local.port())).or_default().push(id);
        Ok(id)
    }

    /// Returns whether an open or recently closed connection keeps a listener from `address`. The two can share the port
    /// only if both have `SO_REUSEADDR`.
    fn is_held_by_connection(&self, address: SocketAddr, reuses_address: bool) -> bool {
        let host = self.own_host();
        let port = address.port();
        let conflicts = |other_reuses: bool| !(reuses_address && other_reuses);
        let is_open = self.network.sockets.values().any(|socket| {
            let has_address =
                socket.host == host && socket.local.port() == port && overlap(socket.local.ip(), address.ip());
            has_address && matches!(socket.kind, Kind::Stream(_)) && conflicts(socket.reuses_address)
        });
        let is_in_time_wait = [false, true].into_iter().filter(|other| conflicts(*other)).any(|reuses_address| {
            let end = self.network.time_wait.get(&ClosedPort { host, port, reuses_address });
            end.is_some_and(|end| time::elapsed() < *end)
        });
        is_open || is_in_time_wait
    }

    /// Keeps the port of a connection that is about to be removed.
    pub(super) fn begin_time_wait(&mut self, id: SocketId) {
        let socket = self.socket(id);
        let port = ClosedPort { host: socket.host, port: socket.local.port(), reuses_address: socket.reuses_address };
        self.network.time_wait.insert(port, time::elapsed() + TIME_WAIT);
    }

    /// Changes the backlog of a listener, like a further call of `listen`.
    pub(super) fn set_backlog(&mut self, id: SocketId, length: usize) -> io::Result<()> {
        let Kind::Listener { backlog, .. } = &mut self.socket(id).kind else { return Err(error(libc::EINVAL)) };
        *backlog = length.min(MAX_BACKLOG);
        Ok(())
    }

    /// Returns whether a listener drops requests to connect. Linux queues one connection more than the backlog.
    pub(super) fn is_backlog_full(&mut self, id: SocketId) -> bool {
        matches!(&self.socket(id).kind, Kind::Listener { pending, backlog } if pending.len() > *backlog)
    }
}
