//! The UDP transport for gossip. Gossip tolerates packet loss, so this module never blocks: a datagram is dropped if a
//! buffer is full.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lictor_core::gossip::Received;
use socket2::SockRef;
use tokio::net::UdpSocket;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use crate::event::Event;
use crate::gossip::Pool;
use crate::task_tracker::TaskTracker;

/// The requested size of the socket's send and receive buffers. The OS may grant less.
const SOCKET_BUFFER_BYTES: usize = 2 << 20;

/// The size limit of the agent's datagram queue, in bytes. Each datagram counts with its length plus a fixed overhead.
const UNREAD_BYTES: usize = 4 << 20;
const COST_BYTES: usize = 128;

/// The maximum size of a datagram.
const MAX_DATAGRAM_BYTES: usize = 1 << 16;

/// The minimum interval between warnings about dropped datagrams.
const DROPPED_EVERY: Duration = Duration::from_secs(10);

/// The sending side of a gossip UDP socket.
#[derive(Debug)]
pub(crate) struct Datagrams {
    socket: std::net::UdpSocket,
    is_ipv6: bool,
}

impl Datagrams {
    /// Spawns a task that receives datagrams from the bound `socket`, and returns the sending side.
    pub(crate) fn start(socket: std::net::UdpSocket, tasks: &TaskTracker, pool: Pool) -> io::Result<Self> {
        for (what, result) in [
            ("SO_RCVBUF", SockRef::from(&socket).set_recv_buffer_size(SOCKET_BUFFER_BYTES)),
            ("SO_SNDBUF", SockRef::from(&socket).set_send_buffer_size(SOCKET_BUFFER_BYTES)),
        ] {
            if let Err(error) = result {
                tracing::debug!("cannot set {what} on the gossip socket: {error}");
            }
        }
        socket.set_nonblocking(true)?;
        let is_ipv6 = socket.local_addr()?.is_ipv6();
        let receiver = {
            let _entered = tasks.runtime().enter();
            UdpSocket::from_std(socket.try_clone()?)?
        };
        tasks.spawn(receive(receiver, tasks.clone(), pool));
        Ok(Self { socket, is_ipv6 })
    }

    /// Sends a datagram, or drops it if the socket's send buffer is full. Never blocks.
    pub(crate) fn send(&self, to: SocketAddr, bytes: &[u8]) {
        let address = match to.ip() {
            // A dual-stack socket needs IPv4 addresses in their IPv6 form.
            IpAddr::V4(ip) if self.is_ipv6 => SocketAddr::new(ip.to_ipv6_mapped().into(), to.port()),
            _ => to,
        };
        if let Err(error) = self.socket.send_to(bytes, address) {
            tracing::debug!("cannot send a datagram of {} bytes to {to}: {error}", bytes.len());
        }
    }
}

/// Forwards received datagrams to the agent, and drops them while the agent's backlog is full.
async fn receive(socket: UdpSocket, tasks: TaskTracker, pool: Pool) {
    let unread = Arc::new(Semaphore::new(UNREAD_BYTES));
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    let mut dropped = Dropped::default();
    loop {
        let (length, from) = match socket.recv_from(&mut buffer).await {
            Ok(received) => received,
            // Pause so that a persistent error does not cause a busy loop.
            Err(error) => {
                tracing::warn!("cannot receive datagrams: {error}");
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let cost = u32::try_from(length + COST_BYTES).expect("a datagram cannot be longer than its buffer");
        let Ok(share) = unread.clone().try_acquire_many_owned(cost) else {
            dropped.add_one();
            continue;
        };
        let from = SocketAddr::new(from.ip().to_canonical(), from.port());
        let input = pool.input(Received::Datagram { from, bytes: Bytes::copy_from_slice(&buffer[..length]) });
        if tasks.events().send(Event::Message(input, share)).is_err() {
            return;
        }
    }
}

/// Counts the datagrams that were dropped because the agent was busy.
#[derive(Debug, Default)]
struct Dropped {
    suppressed: u64,
    logged_at: Option<Instant>,
}

impl Dropped {
    fn add_one(&mut self) {
        self.suppressed += 1;
        if self.logged_at.is_none_or(|logged_at| logged_at.elapsed() >= DROPPED_EVERY) {
            self.logged_at = Some(Instant::now());
            let count = std::mem::take(&mut self.suppressed);
            tracing::warn!(
                "dropped {count} gossip datagrams since the last warning: they are arriving faster than the agent \
                 can process them"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use lictor_core::io::Input;

    use super::*;
    use crate::task_tracker::TaskTrackerEnd;

    const TIMEOUT: Duration = Duration::from_secs(30);

    fn start(address: &str) -> (Datagrams, SocketAddr, Receiver<Event>, TaskTrackerEnd) {
        let socket = std::net::UdpSocket::bind(address).unwrap();
        let address = socket.local_addr().unwrap();
        let (events, inbox) = channel();
        let (tasks, end) = TaskTracker::new(tokio::runtime::Handle::current(), events);
        (Datagrams::start(socket, &tasks, Pool::Lan).unwrap(), address, inbox, end)
    }

    fn next(inbox: &Receiver<Event>) -> (SocketAddr, Bytes) {
        match inbox.recv_timeout(TIMEOUT) {
            Ok(Event::Message(Input::Datagram { from, bytes }, _)) => (from, bytes),
            other => panic!("unexpected: {other:?}"),
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn datagrams_of_any_length_arrive() {
        let (here, at_here, mine, _end) = start("127.0.0.1:0");
        let (there, at_there, theirs, _end) = start("127.0.0.1:0");
        for length in [1, 1400, 65_507] {
            here.send(at_there, &vec![7; length]);
            let (from, bytes) = next(&theirs);
            assert_eq!((from, bytes.len()), (at_here, length));
            there.send(from, b"yes");
            assert_eq!(next(&mine), (at_there, Bytes::from_static(b"yes")));
        }
        // A datagram that is too large or cannot be sent does not affect later ones.
        here.send(at_there, &vec![7; 70_000]);
        here.send("[::1]:9".parse().unwrap(), b"lost");
        here.send(at_there, b"and on");
        assert_eq!(next(&theirs).1, "and on");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn dual_stack_socket_reaches_both_families() {
        let (both, at_both, inbox, _end) = start("[::]:0");
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let (one, at_one, answers, _end) = start(address);
            one.send(SocketAddr::new(at_one.ip(), at_both.port()), b"hello");
            let (from, _) = next(&inbox);
            assert_eq!(from, at_one);
            both.send(from, b"hello to you");
            assert_eq!(next(&answers).1, "hello to you");
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn flood_is_dropped_until_agent_catches_up() {
        let (_here, at_here, inbox, _end) = start("127.0.0.1:0");
        let sender = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let most = UNREAD_BYTES / (60_000 + COST_BYTES);
        let mut unread = Vec::new();
        // The excess must fit in the socket's buffer, which many kernels limit to 416 KiB.
        for n in 0..most + 3 {
            sender.send_to(&vec![1; 60_000], at_here).unwrap();
            if n < most {
                unread.push(inbox.recv_timeout(TIMEOUT).unwrap());
            }
        }
        // A short datagram still fits in the backlog. Its arrival shows that all earlier datagrams were queued or
        // dropped.
        sender.send_to(b"short", at_here).unwrap();
        assert_eq!(next(&inbox).1, "short");
        drop(unread);
        sender.send_to(&vec![2; 60_000], at_here).unwrap();
        assert_eq!(next(&inbox).1.len(), 60_000);
    }

    #[tokio::test]
    async fn socket_closes_with_the_tasks() {
        let (here, at_here, _inbox, end) = start("127.0.0.1:0");
        drop(here);
        end.end().await;
        // A process that another test is starting holds a copy of the socket until its `exec`. The sleep blocks the
        // runtime, so that a task that is still alive cannot close the socket late.
        let start = Instant::now();
        while let Err(error) = std::net::UdpSocket::bind(at_here) {
            assert!(start.elapsed() < TIMEOUT, "the socket is still open: {error}");
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}
