//! An IPv4 network with TCP and UDP. madsim's TCP has unbounded buffers, no half-close and no resets.
//!
//! | file | subject |
//! |---|---|
//! | `descriptor.rs` | a process's reference to a socket, and systemd's descriptor store |
//! | `port.rs` | binding, the accept backlog and `TIME_WAIT` |
//! | `stream.rs` | the life of a TCP connection |
//! | `send_buffer.rs` | a connection's send buffer, and its peer's window |
//! | `tcp.rs`, `udp.rs` | the types of `std::net` and `tokio::net` |
//! | `address.rs` | addresses as text |

mod address;
pub(crate) mod descriptor;
mod port;
mod send_buffer;
mod stream;
pub(crate) mod tcp;
pub(crate) mod udp;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::task::Waker;
use std::time::Duration;

pub use address::ToSocketAddrs;
use port::ClosedPort;
pub use send_buffer::MAX_SEND_BUFFER_BYTES;
use stream::Stream;
pub use tcp::{TcpListener, TcpStream};
pub use udp::UdpSocket;

use crate::kernel::host::{FIRST_EPHEMERAL_PORT, Host};
use crate::kernel::time;
use crate::kernel::world::{self, Event, World};

/// The number of datagrams that a socket queues.
const MAX_DATAGRAMS: usize = 2_048;

/// The properties of all links.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    /// The longest one-way delay. The shortest is half as long.
    pub latency: Duration,
    /// The probability that a packet between two hosts is lost, in parts per million.
    pub loss_ppm: u32,
    /// The size of the receive buffer of each new TCP connection.
    pub window: usize,
}

impl Default for Conditions {
    fn default() -> Self {
        Self { latency: Duration::from_micros(500), loss_ppm: 0, window: 128 << 10 }
    }
}

/// Changes the properties of all links.
pub fn set_conditions(conditions: Conditions) {
    world::with(|world| world.network.conditions = conditions);
}

/// Adds `delay` to the latency of all packets between two hosts, in each direction.
pub fn set_delay(one: Host, other: Host, delay: Duration) {
    world::with(|world| world.network.delays.extend([((one, other), delay), ((other, one), delay)]));
}

/// Drops all packets from one host to another, until each such call has been followed by a call to [`mend`].
pub fn cut(from: Host, to: Host) {
    world::with(|world| *world.network.cuts.entry((from, to)).or_default() += 1);
}

/// Undoes one call to [`cut`].
pub fn mend(from: Host, to: Host) {
    world::with(|world| *world.network.cuts.get_mut(&(from, to)).expect("the link should be cut") -= 1);
}

/// Returns whether the packets from one host to another are dropped because of a [`cut`].
#[must_use]
pub fn is_cut(from: Host, to: Host) -> bool {
    world::with(|world| world.network.is_cut(from, to))
}

/// Lets two hosts stand for two processes on one machine, whose packets do not cross the network.
pub fn share_machine(one: Host, other: Host) {
    world::with(|world| world.network.local_links.extend([(one, other), (other, one)]));
}

/// The number of a socket. Numbers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SocketId(u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Protocol {
    Tcp,
    Udp,
}

#[derive(Default)]
pub(crate) struct Network {
    conditions: Conditions,
    /// The additional latency of each directed link that has any.
    delays: BTreeMap<(Host, Host), Duration>,
    /// The number of cuts of each directed link.
    cuts: BTreeMap<(Host, Host), u32>,
    /// The directed links between hosts that share a machine.
    local_links: BTreeSet<(Host, Host)>,
    sockets: BTreeMap<SocketId, Socket>,
    /// The listeners and the UDP sockets, by port.
    bound: BTreeMap<(Host, Protocol, u16), Vec<SocketId>>,
    /// The times until which closed connections keep their ports.
    time_wait: BTreeMap<ClosedPort, Duration>,
    /// The sockets that have a real descriptor as their name, by its inode.
    named: BTreeMap<u64, SocketId>,
}

struct Socket {
    host: Host,
    local: SocketAddr,
    /// The number of descriptors, queues and stores that keep the socket open.
    references: u32,
    /// The value of `SO_REUSEADDR`.
    reuses_address: bool,
    /// The tasks that wait for any change of the socket.
    waiters: Vec<Waker>,
    kind: Kind,
}

enum Kind {
    Udp { peer: Option<SocketAddr>, inbox: VecDeque<(SocketAddr, Vec<u8>)> },
    Listener { pending: VecDeque<SocketId>, backlog: usize },
    Stream(Box<Stream>),
}

/// Something that arrives at a socket, or one of its timers.
pub(crate) enum Packet {
    Datagram { host: Host, from: SocketAddr, to: SocketAddr, bytes: Vec<u8> },
    Stream(SocketId, stream::Step),
}

fn error(code: i32) -> io::Error {
    io::Error::from_raw_os_error(code)
}

impl Socket {
    fn wait(&mut self, waker: &Waker) {
        if !self.waiters.iter().any(|waiter| waiter.will_wake(waker)) {
            self.waiters.push(waker.clone());
        }
    }

    fn wake(&mut self) {
        self.waiters.drain(..).for_each(Waker::wake);
    }
}

impl Network {
    /// Removes the sockets of a host without telling their peers.
    pub(crate) fn forget(&mut self, host: Host) {
        self.sockets.retain(|_, socket| socket.host != host);
        self.bound.retain(|(owner, ..), _| *owner != host);
        self.time_wait.retain(|port, _| port.host != host);
    }

    fn is_cut(&self, from: Host, to: Host) -> bool {
        self.cuts.get(&(from, to)).is_some_and(|cuts| *cuts > 0)
    }

    /// Returns the socket on `host` that receives the packets for `address`.
    fn receiver(&self, host: Host, protocol: Protocol, address: SocketAddr) -> Option<SocketId> {
        let candidates = self.bound.get(&(host, protocol, address.port()))?;
        candidates.iter().copied().find(|id| overlap(self.sockets[id].local.ip(), address.ip()))
    }
}

fn overlap(one: IpAddr, other: IpAddr) -> bool {
    one == other || one.is_unspecified() || other.is_unspecified()
}

/// Returns the address from which `host` sends packets to `to`.
fn source_ip(host: Host, to: SocketAddr) -> IpAddr {
    if to.ip().is_loopback() { to.ip() } else { host.ip().into() }
}

impl World {
    /// Returns the host that `from` reaches at `address`.
    fn host_at(&self, from: Host, address: SocketAddr) -> Option<Host> {
        let mut hosts = (0..self.hosts.len()).map(Host);
        if address.ip().is_loopback() { Some(from) } else { hosts.find(|host| address.ip() == host.ip()) }
    }

    /// Draws whether a packet arrives.
    fn delivers(&mut self, from: Host, to: Host) -> bool {
        let is_cut = self.network.is_cut(from, to);
        let is_local = self.network.local_links.contains(&(from, to));
        let loss_ppm = if is_local { 0 } else { self.network.conditions.loss_ppm };
        from == to || self.hosts[to.0].is_powered && !is_cut && !self.chance(loss_ppm)
    }

    /// Returns the additional latency between a host and an address.
    fn delay(&self, host: Host, peer: SocketAddr) -> Duration {
        let delays = &self.network.delays;
        if delays.is_empty() {
            return Duration::ZERO;
        }
        self.host_at(host, peer).and_then(|peer| delays.get(&(host, peer))).copied().unwrap_or_default()
    }

    /// Returns the additional latency of a connection.
    fn stream_delay(&self, id: SocketId) -> Duration {
        match self.network.sockets.get(&id) {
            Some(Socket { host, kind: Kind::Stream(stream), .. }) => self.delay(*host, stream.peer),
            _ => Duration::ZERO,
        }
    }

    /// Draws the time at which a packet arrives that is sent now, over a link with the additional latency `delay`.
    fn arrival(&mut self, delay: Duration) -> Duration {
        let half = self.network.conditions.latency / 2;
        time::elapsed() + delay + half + self.up_to(half)
    }

    fn send(&mut self, packet: Packet) {
        let delay = match &packet {
            Packet::Datagram { host, from, .. } => self.delay(*host, *from),
            Packet::Stream(id, _) => self.stream_delay(*id),
        };
        let at = self.arrival(delay);
        self.schedule(at, Event::Network(packet));
    }

    pub(crate) fn handle_packet(&mut self, packet: Packet) {
        match packet {
            Packet::Stream(id, step) => self.handle_step(id, step),
            Packet::Datagram { host, from, to, bytes } => {
                let Some(id) = self.network.receiver(host, Protocol::Udp, to) else { return };
                let socket = self.socket(id);
                if let Kind::Udp { peer, inbox } = &mut socket.kind
                    && peer.is_none_or(|peer| peer == from)
                    && inbox.len() < MAX_DATAGRAMS
                {
                    inbox.push_back((from, bytes));
                    socket.wake();
                }
            }
        }
    }

    fn socket(&mut self, id: SocketId) -> &mut Socket {
        self.network.sockets.get_mut(&id).expect("a socket with a reference should exist")
    }

    /// Checks that the running process can use the local address, and chooses its port if that is 0.
    fn local_address(&mut self, mut address: SocketAddr) -> io::Result<SocketAddr> {
        let ip = address.ip();
        if ip.is_ipv6() {
            return Err(error(libc::EAFNOSUPPORT));
        }
        if !ip.is_unspecified() && !ip.is_loopback() && ip != self.own_host().ip() {
            return Err(error(libc::EADDRNOTAVAIL));
        }
        if address.port() == 0 {
            let last = &mut self.here().last_port;
            *last = last.checked_add(1).unwrap_or(FIRST_EPHEMERAL_PORT);
            address.set_port(*last);
        }
        Ok(address)
    }

    /// Adds a socket with one reference.
    fn add_socket(&mut self, host: Host, local: SocketAddr, kind: Kind) -> SocketId {
        let id = SocketId(self.next_id());
        let socket = Socket { host, local, references: 1, reuses_address: false, waiters: Vec::new(), kind };
        self.network.sockets.insert(id, socket);
        id
    }

    /// Drops a reference to a socket, and closes the socket if that was the last one.
    pub(crate) fn release_socket(&mut self, id: SocketId) {
        // A power loss has removed the sockets of its host.
        let Some(socket) = self.network.sockets.get_mut(&id) else { return };
        socket.references -= 1;
        if socket.references > 0 {
            return;
        }
        let (protocol, pending) = match &mut socket.kind {
            Kind::Stream(_) => return self.close_stream(id, false),
            Kind::Listener { pending, .. } => (Protocol::Tcp, std::mem::take(pending)),
            Kind::Udp { .. } => (Protocol::Udp, VecDeque::new()),
        };
        let port = (socket.host, protocol, socket.local.port());
        self.network.sockets.remove(&id);
        self.network.bound.entry(port).or_default().retain(|other| *other != id);
        for unaccepted in pending {
            self.socket(unaccepted).references = 0;
            self.close_stream(unaccepted, true);
        }
    }

    pub(crate) fn accepted_connections(&self, host: Host, port: u16) -> usize {
        let Some(pid) = self.hosts[host.0].process else { return 0 };
        let sockets = self.processes[pid.0].sockets.values().map(|id| &self.network.sockets[id]);
        sockets.filter(|socket| socket.local.port() == port && matches!(socket.kind, Kind::Stream(_))).count()
    }
}
