//! The DNS interface: sockets and limits. [`lictor_core::dns`] decides what the answers are.
//!
//! | file | subject |
//! |---|---|
//! | `answering.rs` | the way from a message to its response |
//! | `counts.rs` | counts of questions, for operators |
//! | `datagrams.rs` | UDP sockets that answer from the address that was asked |
//! | `message.rs` | messages, and what fits into one |
//! | `recursion.rs` | questions about other domains, which go to other servers |
//! | `turns.rs` | turns for questions whose answers take long to make |
//! | `writer.rs` | records as bytes |
//!
//! All of it runs on threads of its own: no number of questions holds up those that serve HTTP and other agents.

mod answering;
mod counts;
mod datagrams;
pub mod message;
mod recursion;
#[cfg(test)]
mod tests;
mod turns;
mod writer;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::task::Poll;
use std::thread::available_parallelism;
use std::time::Duration;

use arc_swap::ArcSwap;
use lictor_core::admission::Addresses;
use lictor_core::dns;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::descriptors::Share;
use crate::refusals::Refusals;
use crate::{GossipSockets, Handle, random_seed};
pub use counts::Counts;
use datagrams::Datagrams;
use message::Transport;
use recursion::Recursing;
use turns::Turns;

/// Most threads that serve the sockets. Most answers take microseconds.
const MAX_THREADS: usize = 4;

/// Most questions that wait for their turn. More fail at once.
const MAX_WAITING_TURNS: usize = 512;

/// Most questions that wait for an answer of other servers. More are dropped, and asked again by their clients.
const MAX_WAITING: usize = 4096;

/// Time for an answer, and for the next question on a TCP connection.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Options of the interface besides those of the answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// What names mean, and how long answers count.
    pub names: dns::Options,
    /// Most answers over UDP to a client that does not say how much it takes (`udp_answer_limit`).
    pub udp_answers: usize,
    /// Whether clients are told that an answer is not complete (`enable_truncate`).
    pub marks_truncated: bool,
    /// Whether names are written out each time (`disable_compression`).
    pub writes_out_names: bool,
    /// Servers for other domains, in the order in which they are asked (`recursors`).
    pub recursors: Vec<SocketAddr>,
    /// Time for each of them (`recursor_timeout`).
    pub recursor_timeout: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            names: dns::Options::default(),
            udp_answers: 3,
            marks_truncated: false,
            writes_out_names: false,
            recursors: Vec::new(),
            recursor_timeout: Duration::from_secs(2),
        }
    }
}

/// Sockets on one address.
#[derive(Debug)]
pub struct Sockets {
    udp: std::net::UdpSocket,
    tcp: std::net::TcpListener,
}

impl Sockets {
    /// Opens a UDP and a TCP socket on the same port.
    ///
    /// # Errors
    /// If the port is taken.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        let GossipSockets { udp, tcp } = GossipSockets::bind(address)?;
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        Ok(Self { udp, tcp })
    }

    /// Returns the address, with the port that the system has chosen.
    ///
    /// # Errors
    /// If the system does not tell.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.udp.local_addr()
    }
}

/// Running DNS server. Dropping it closes its sockets.
#[derive(Debug)]
pub struct Server {
    /// Threads that serve nothing else. Only dropping takes them.
    threads: Option<Runtime>,
    counts: Arc<Counts>,
    options: Arc<ArcSwap<Options>>,
    /// The addresses of the sockets.
    own: Vec<SocketAddr>,
}

impl Server {
    /// Answers questions on all these sockets, on threads of its own.
    ///
    /// # Errors
    /// If the system refuses a thread.
    pub fn start(sockets: Vec<Sockets>, options: Options, handle: Handle) -> io::Result<Self> {
        let own: Vec<SocketAddr> = sockets.iter().filter_map(|sockets| sockets.address().ok()).collect();
        let options = Arc::new(ArcSwap::from_pointee(without_own_recursors(options, &own)));
        let counts = Arc::<Counts>::default();
        if sockets.is_empty() {
            return Ok(Self { threads: None, counts, options, own });
        }
        let processors = available_parallelism().map_or(1, usize::from);
        let threads = Builder::new_multi_thread()
            .worker_threads(processors.min(MAX_THREADS))
            .thread_name("lictor-dns")
            .enable_all()
            .build()?;
        let resolver = Arc::new(Resolver {
            counts: Arc::clone(&counts),
            options: Arc::clone(&options),
            handle,
            seed: AtomicU64::new(random_seed()),
            // Half of the processors are left to others, whatever is asked.
            turns: Turns::new((processors / 2).max(1), MAX_WAITING_TURNS),
            waiting: Arc::new(Semaphore::new(MAX_WAITING)),
            recursing: Recursing::new(Share::Recursors.size()),
        });
        let server = Self { threads: Some(threads), counts, options, own };
        let within = server.threads.as_ref().map(Runtime::enter);
        let connections = Share::Dns.size().max(sockets.len());
        let room = (Arc::new(Semaphore::new(connections)), Addresses::new(connections, None));
        for Sockets { udp, tcp } in sockets {
            let (udp, tcp) = (Datagrams::new(udp)?, TcpListener::from_std(tcp)?);
            tokio::spawn(Arc::clone(&resolver).serve_udp(Arc::new(udp)));
            tokio::spawn(Arc::clone(&resolver).serve_tcp(tcp, room.clone()));
        }
        drop(within);
        Ok(server)
    }

    /// Replaces the options while the server runs.
    pub fn set_options(&self, options: Options) {
        self.options.store(Arc::new(without_own_recursors(options, &self.own)));
    }

    /// Returns the counts of questions, which go on with each one.
    #[must_use]
    pub const fn counts(&self) -> &Arc<Counts> {
        &self.counts
    }
}

/// Removes the recursors that are this agent itself. A question to one of them would loop.
fn without_own_recursors(mut options: Options, own: &[SocketAddr]) -> Options {
    options.recursors.retain(|recursor| {
        let is_own = own.iter().any(|own| serves(*own, *recursor));
        if is_own {
            tracing::warn!("dns: ignoring the upstream DNS server {recursor} because it is this agent's own address");
        }
        !is_own
    });
    options
}

/// Returns whether a socket of this agent has what is sent to an address.
fn serves(own: SocketAddr, address: SocketAddr) -> bool {
    let is_any = own.ip().is_unspecified() && (own.is_ipv6() || address.is_ipv4());
    // Only an address of this machine can be bound.
    let is_here = || std::net::UdpSocket::bind((address.ip(), 0)).is_ok();
    own == address || is_any && own.port() == address.port() && is_here()
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(threads) = self.threads.take() {
            // What is still being answered has nobody to wait for it.
            threads.shutdown_background();
        }
    }
}

/// Answers questions.
struct Resolver {
    counts: Arc<Counts>,
    options: Arc<ArcSwap<Options>>,
    handle: Handle,
    /// Seed of the next answer's order.
    seed: AtomicU64,
    /// Turns for answers that take long to make.
    turns: Turns,
    /// One permit for each question over UDP that is not answered at once.
    waiting: Arc<Semaphore>,
    recursing: Recursing,
}

impl Resolver {
    async fn serve_udp(self: Arc<Self>, socket: Arc<Datagrams>) {
        let mut buffer = [0; message::MAX_UDP_BYTES];
        loop {
            let (length, route) = match socket.receive(&mut buffer).await {
                Ok(received) => received,
                // Such as that a client has closed its port: no reason to stop.
                Err(error) => {
                    tracing::debug!("dns: cannot receive a UDP query: {error}");
                    tokio::task::yield_now().await;
                    continue;
                }
            };
            let (resolver, question) = (Arc::clone(&self), buffer[..length].to_vec());
            let mut answering =
                Box::pin(async move { resolver.respond(&question, route.client(), Transport::Udp).await });
            // Servers know most answers at once. What takes longer does not hold up the next question.
            match std::future::poll_fn(|cx| Poll::Ready(answering.as_mut().poll(cx))).await {
                Poll::Ready(Some(answer)) => drop(socket.send(&answer, route).await),
                Poll::Ready(None) => {}
                Poll::Pending => {
                    let Ok(place) = Arc::clone(&self.waiting).try_acquire_owned() else { continue };
                    let socket = Arc::clone(&socket);
                    tokio::spawn(async move {
                        if let Ok(Some(answer)) = timeout(ANSWER_TIMEOUT * 2, answering).await {
                            let _ = socket.send(&answer, route).await;
                        }
                        drop(place);
                    });
                }
            }
        }
    }

    /// Serves connections within these limits, which all listeners share. When all places are taken, the next client waits for one.
    async fn serve_tcp(self: Arc<Self>, listener: TcpListener, (places, addresses): (Arc<Semaphore>, Addresses)) {
        let mut connections = JoinSet::new();
        let mut refusals = Refusals::of(&listener);
        loop {
            let next = async {
                let permit = Arc::clone(&places).acquire_owned().await;
                (listener.accept().await, permit)
            };
            let (accepted, permit) = tokio::select! {
                biased;
                Some(_) = connections.join_next() => continue,
                next = next => next,
                never = refusals.report() => match never {},
            };
            match accepted {
                Ok((stream, from)) => {
                    let Some(place) = addresses.enter(from.ip().to_canonical()) else {
                        refusals.note(
                            from,
                            format_args!(
                                "the limit of {} connections per IP address has been reached",
                                addresses.limit()
                            ),
                        );
                        continue;
                    };
                    let resolver = Arc::clone(&self);
                    connections.spawn(async move {
                        if let Err(error) = resolver.serve_connection(stream, from.ip()).await {
                            tracing::debug!("dns: connection from {from} ended: {error}");
                        }
                        drop((permit, place));
                    });
                }
                Err(error) => {
                    tracing::warn!("dns: cannot accept connections: {error}");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }

    /// Answers the questions of a connection, one after the other.
    async fn serve_connection(self: &Arc<Self>, mut stream: TcpStream, from: IpAddr) -> io::Result<()> {
        loop {
            let mut length = [0; 2];
            let Ok(read) = timeout(IDLE_TIMEOUT, stream.read_exact(&mut length)).await else { return Ok(()) };
            if read.is_err() {
                return Ok(());
            }
            let mut question = Vec::new();
            let length = u64::from(u16::from_be_bytes(length));
            // It grows with what comes.
            timeout(IDLE_TIMEOUT, (&mut stream).take(length).read_to_end(&mut question)).await??;
            let answering = timeout(ANSWER_TIMEOUT * 2, self.respond(&question, from, Transport::Tcp)).await?;
            let Some(answer) = answering else { return Ok(()) };
            let length = u16::try_from(answer.len()).expect("TCP responses are truncated to fit a 16-bit length");
            let framed = [&length.to_be_bytes()[..], &answer].concat();
            timeout(IDLE_TIMEOUT, stream.write_all(&framed)).await??;
        }
    }
}
