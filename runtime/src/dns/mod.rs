//! The DNS server's sockets and limits. [`lictor_core::dns`] computes the answers.
//!
//! | file | subject |
//! |---|---|
//! | `answering.rs` | turning a query into a response |
//! | `counts.rs` | query metrics |
//! | `datagrams.rs` | UDP sockets that reply from the address that was queried |
//! | `message.rs` | parsing queries, and building and truncating responses |
//! | `recursion.rs` | forwarding queries for external domains to upstream servers |
//! | `slots.rs` | worker slots that schedule expensive queries fairly |
//! | `writer.rs` | encoding records in the wire format |
//!
//! The DNS server runs on dedicated threads, so a flood of queries cannot stall the threads that serve HTTP clients and
//! other agents.

mod answering;
mod counts;
mod datagrams;
pub mod message;
mod recursion;
mod slots;
#[cfg(test)]
mod tests;
mod writer;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::task::Poll;
use std::thread::available_parallelism;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use lictor_core::admission::{Activity, ConnectionTable, Full, Outlook, Phase, Slot, Urgency};
use lictor_core::dns;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::descriptors::Share;
use crate::refusals::Refusals;
use crate::{GossipSockets, Handle, platform, random_seed};
pub use counts::Counts;
use datagrams::Datagrams;
use message::Transport;
use recursion::Recursing;
use slots::Slots;
pub use writer::Soa;

/// The maximum number of threads that serve the sockets. Most queries take only microseconds.
const MAX_THREADS: usize = 4;

/// The capacity of the queue in which expensive queries wait for a worker slot. Further queries fail immediately.
const MAX_WAITING_FOR_SLOT: usize = 512;

/// The maximum number of pending UDP queries, such as those waiting for another server. Further queries are dropped,
/// and their clients retry.
const MAX_WAITING: usize = 4096;

/// The timeout for computing a DNS answer. The next constant, `IDLE_TIMEOUT`, applies to idle TCP connections.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The time that a TCP client has to make room for one response.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// The limit for unsent bytes in a TCP socket. Without it, the kernel would queue megabytes of responses, and a write
/// would block until the client has read a third of them.
const UNSENT_BYTES: u32 = 4 << 10;

/// The maximum number of accepted TCP connections that wait for a slot. They use the reserve of descriptors.
const MAX_WAITING_CONNECTIONS: usize = 8;

/// How long a draining server waits for the first query of a TCP connection that it has accepted.
const FIRST_QUERY_GRACE: Duration = Duration::from_millis(250);

/// The time that an evicted TCP connection has to read a query that has already arrived. Any timer suffices, because tokio
/// polls the sockets before it fires a timer.
const SETTLE: Duration = Duration::from_millis(1);

/// The DNS server's options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The options for resolving names, including the TTLs of answers.
    pub names: dns::Options,
    /// The maximum number of answer records in a UDP response (`udp_answer_limit`). The limit applies only to clients
    /// that do not use EDNS.
    pub udp_answers: usize,
    /// Whether to set the TC flag whenever a response omits answer records (`enable_truncate`).
    pub marks_truncated: bool,
    /// Whether name compression is disabled (`disable_compression`).
    pub writes_out_names: bool,
    /// The upstream DNS servers for external domains, in the order in which they are tried (`recursors`).
    pub recursors: Vec<SocketAddr>,
    /// The timeout for each upstream DNS server (`recursor_timeout`).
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

/// The UDP and TCP sockets for one listen address.
#[derive(Debug)]
pub struct Sockets {
    udp: std::net::UdpSocket,
    tcp: std::net::TcpListener,
}

impl Sockets {
    /// Opens a UDP and a TCP socket on the same port.
    ///
    /// # Errors
    ///
    /// Fails if a socket cannot be bound, for example because the port is in use.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        let GossipSockets { udp, tcp } = GossipSockets::bind(address)?;
        Self::from_std(udp, tcp)
    }

    /// Takes over two sockets that are bound to the same address.
    ///
    /// # Errors
    ///
    /// Fails if a socket cannot be made non-blocking.
    pub fn from_std(udp: std::net::UdpSocket, tcp: std::net::TcpListener) -> io::Result<Self> {
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        Ok(Self { udp, tcp })
    }

    /// Duplicates the descriptors of both sockets, so that another process can take the sockets over.
    ///
    /// # Errors
    ///
    /// Fails if the process has no free descriptor.
    pub fn duplicate(&self) -> io::Result<[OwnedFd; 2]> {
        Ok([self.udp.try_clone()?.into(), self.tcp.try_clone()?.into()])
    }

    /// Returns the local address, including the port if the OS chose it.
    ///
    /// # Errors
    ///
    /// Fails if the OS cannot report the socket's address.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.udp.local_addr()
    }
}

/// A running DNS server. Dropping the server closes its sockets.
#[derive(Debug)]
pub struct Server {
    /// The server's dedicated tokio runtime, or `None` if there are no sockets. Taken only on drop.
    threads: Option<Runtime>,
    counts: Arc<Counts>,
    options: Arc<ArcSwap<Options>>,
    caching: Arc<ArcSwap<Option<dns::Caching>>>,
    soa: Arc<ArcSwap<Soa>>,
    /// The local addresses of the server's sockets.
    own: Vec<SocketAddr>,
    /// The sender for every task's [`Draining`].
    draining: watch::Sender<()>,
}

/// A task's signal to take no further queries. [`Server::drain`] waits until all clones have been dropped.
#[derive(Clone)]
struct Draining(watch::Receiver<()>);

impl Draining {
    fn has_begun(&self) -> bool {
        self.0.has_changed().unwrap_or(true)
    }

    async fn begun(&self) {
        // Waiting marks the change as seen, so it needs a receiver of its own.
        let _ = self.0.clone().changed().await;
    }
}

impl Server {
    /// Starts serving DNS queries on `sockets`, using dedicated threads.
    ///
    /// # Errors
    ///
    /// Fails if the threads cannot be started or a socket cannot be registered with them.
    pub fn start(sockets: Vec<Sockets>, options: Options, handle: Handle) -> io::Result<Self> {
        let own: Vec<SocketAddr> = sockets.iter().filter_map(|sockets| sockets.address().ok()).collect();
        let options = Arc::new(ArcSwap::from_pointee(without_own_recursors(options, &own)));
        let counts = Arc::<Counts>::default();
        let caching = Arc::default();
        let soa = Arc::default();
        let draining = watch::Sender::new(());
        if sockets.is_empty() {
            return Ok(Self { threads: None, counts, options, caching, soa, own, draining });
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
            caching: Arc::clone(&caching),
            soa: Arc::clone(&soa),
            handle,
            seed: AtomicU64::new(random_seed()),
            // Expensive queries may use at most half of the CPUs, so that other work is not starved.
            slots: Slots::new((processors / 2).max(1), MAX_WAITING_FOR_SLOT),
            waiting: Arc::new(Semaphore::new(MAX_WAITING)),
            waiting_connections: Arc::new(Semaphore::new(MAX_WAITING_CONNECTIONS)),
            recursing: Recursing::new(Share::Recursors.size()),
            started: Instant::now(),
        });
        let server = Self { threads: Some(threads), counts, options, caching, soa, own, draining };
        let within = server.threads.as_ref().map(Runtime::enter);
        let connections = Share::Dns.size().max(sockets.len());
        let table = ConnectionTable::new(connections, None);
        for Sockets { udp, tcp } in sockets {
            let (udp, tcp) = (Datagrams::new(udp)?, TcpListener::from_std(tcp)?);
            let draining = Draining(server.draining.subscribe());
            tokio::spawn(Arc::clone(&resolver).serve_udp(Arc::new(udp), draining.clone()));
            tokio::spawn(Arc::clone(&resolver).serve_tcp(tcp, table.clone(), draining));
        }
        drop(within);
        Ok(server)
    }

    /// Stops receiving queries, and waits up to `limit` for the answers to those already received. Later queries stay in
    /// the sockets, for a process that holds [duplicates](Sockets::duplicate).
    pub async fn drain(&self, limit: Duration) {
        self.draining.send_replace(());
        let _ = timeout(limit, self.draining.closed()).await;
    }

    /// Replaces the options while the server runs.
    pub fn set_options(&self, options: Options) {
        self.options.store(Arc::new(without_own_recursors(options, &self.own)));
    }

    /// Sets whether lookups that need another agent use this agent's cache. By default, they do not.
    pub fn set_caching(&self, caching: Option<dns::Caching>) {
        self.caching.store(Arc::new(caching));
    }

    /// Sets the timers of the zone's SOA record.
    pub fn set_soa(&self, soa: Soa) {
        self.soa.store(Arc::new(soa));
    }

    /// Returns the server's live query counters.
    #[must_use]
    pub const fn counts(&self) -> &Arc<Counts> {
        &self.counts
    }
}

/// Returns whether the cluster's DNS gives the name `host` to `agent`. The agent need not serve DNS itself.
///
/// # Errors
///
/// Fails if the name needs a lookup in the catalog, and that lookup fails.
pub fn is_own_name(
    agent: &Handle,
    names: &lictor_core::dns::Options,
    host: &str,
) -> impl Future<Output = Result<bool, lictor_core::api::Error>> + Send + use<> {
    let view = agent.view();
    let config = view.config();
    let name = lictor_core::dns::OwnName::parse(names, &config.settings.node_name, config.server, host);
    let call = name.as_ref().and_then(|name| name.call(names, config.acl.dns_token.as_deref()));
    let agent = agent.clone();
    async move {
        match (name, call) {
            (Some(name), Some(call)) => name.is_confirmed_by(agent.call(call).await.reply),
            (name, _) => Ok(name.is_some()),
        }
    }
}

/// Removes any recursor that points to this agent itself, because queries forwarded there would loop.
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

/// Returns whether packets sent to `address` would reach a socket bound to the local address `own`.
fn serves(own: SocketAddr, address: SocketAddr) -> bool {
    let is_any = own.ip().is_unspecified() && (own.is_ipv6() || address.is_ipv4());
    // Binding succeeds only if the address belongs to this machine.
    let is_here = || std::net::UdpSocket::bind((address.ip(), 0)).is_ok();
    own == address || is_any && own.port() == address.port() && is_here()
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(threads) = self.threads.take() {
            // Do not wait for queries that are still in progress.
            threads.shutdown_background();
        }
    }
}

/// The state shared by all tasks that answer DNS queries.
struct Resolver {
    counts: Arc<Counts>,
    options: Arc<ArcSwap<Options>>,
    caching: Arc<ArcSwap<Option<dns::Caching>>>,
    soa: Arc<ArcSwap<Soa>>,
    handle: Handle,
    /// The seed for shuffling the records of the next answer.
    seed: AtomicU64,
    /// The worker slots for expensive queries.
    slots: Slots,
    /// The permits for pending UDP queries. A query holds one permit if it cannot be answered immediately.
    waiting: Arc<Semaphore>,
    /// The permits for TCP connections that wait for a slot.
    waiting_connections: Arc<Semaphore>,
    recursing: Recursing,
    /// The instant from which the phases of TCP connections are timed.
    started: Instant,
}

/// The place of a TCP connection that has just been accepted.
enum Place {
    Slot(Slot),
    /// A permit to wait for a slot.
    Waiting(OwnedSemaphorePermit),
}

/// A TCP connection that gets no slot.
struct Refused {
    from: SocketAddr,
    full: Full,
}

impl Resolver {
    async fn serve_udp(self: Arc<Self>, socket: Arc<Datagrams>, draining: Draining) {
        let mut buffer = [0; message::MAX_UDP_BYTES];
        let mut begun = pin!(draining.begun());
        // The loop's condition is the cheap test for a busy socket. `begun` is polled only while the socket is empty.
        while !draining.has_begun() {
            let received = tokio::select! {
                biased;
                received = socket.receive(&mut buffer) => received,
                () = &mut begun => return,
            };
            let (length, route) = match received {
                Ok(received) => received,
                // Errors such as a client's closed port affect only one query, so keep serving.
                Err(error) => {
                    tracing::debug!("dns: cannot receive a UDP query: {error}");
                    tokio::task::yield_now().await;
                    continue;
                }
            };
            let (resolver, question) = (Arc::clone(&self), buffer[..length].to_vec());
            let mut answering =
                Box::pin(async move { resolver.respond(&question, route.client(), Transport::Udp).await });
            // Servers can answer most queries immediately. A slower query moves to a separate task so that it does not
            // delay the next one.
            match std::future::poll_fn(|cx| Poll::Ready(answering.as_mut().poll(cx))).await {
                Poll::Ready(Some(answer)) => drop(socket.send(&answer, route).await),
                Poll::Ready(None) => {}
                Poll::Pending => {
                    let Ok(place) = Arc::clone(&self.waiting).try_acquire_owned() else { continue };
                    let socket = Arc::clone(&socket);
                    let draining = draining.clone();
                    tokio::spawn(async move {
                        if let Ok(Some(answer)) = timeout(ANSWER_TIMEOUT * 2, answering).await {
                            let _ = socket.send(&answer, route).await;
                        }
                        drop((place, draining));
                    });
                }
            }
        }
    }

    /// Accepts and serves TCP connections. All listeners share one total connection limit and one per-address limit. At
    /// a limit, a new connection replaces an unused one.
    async fn serve_tcp(self: Arc<Self>, listener: TcpListener, table: ConnectionTable, draining: Draining) {
        let mut connections = JoinSet::new();
        let mut refusals = Refusals::of(&listener);
        loop {
            let accepted = tokio::select! {
                biased;
                () = draining.begun() => break,
                Some(ended) = connections.join_next() => {
                    if let Ok(Err(Refused { from, full })) = ended {
                        refusals.note(from, format_args!("{full}"));
                    }
                    continue;
                }
                accepted = listener.accept() => accepted,
                never = refusals.report() => match never {},
            };
            match accepted {
                Ok((stream, from)) => match self.find_place(&table, from.ip().to_canonical()).await {
                    Ok(place) => {
                        connections.spawn(Arc::clone(&self).serve_in(
                            place,
                            stream,
                            from,
                            table.clone(),
                            draining.clone(),
                        ));
                    }
                    Err(full) => refusals.note(from, format_args!("{full}")),
                },
                Err(error) => {
                    tracing::warn!("dns: cannot accept connections: {error}");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
        while connections.join_next().await.is_some() {}
    }

    /// Finds a place for a new TCP connection. All later connections wait for this function, so it waits only while
    /// they could not get a slot either.
    async fn find_place(&self, table: &ConnectionTable, from: IpAddr) -> Result<Place, Full> {
        loop {
            let now = self.started.elapsed();
            let full = match table.enter(Some(from), now, Urgency::Now) {
                Ok(slot) => return Ok(Place::Slot(slot)),
                Err(full) => full,
            };
            if full.outlook == Outlook::Closing {
                tokio::time::sleep(SETTLE).await;
            } else if full.is_per_address {
                return Err(full);
            } else if let Ok(permit) = Arc::clone(&self.waiting_connections).try_acquire_owned() {
                return Ok(Place::Waiting(permit));
            } else if table.has_unused_below(from, now) {
                return Err(full);
            } else {
                tokio::time::sleep(SETTLE * 10).await;
            }
        }
    }

    /// Serves a TCP connection once it has a slot. Fails if its address reaches its own limit during the wait.
    async fn serve_in(
        self: Arc<Self>,
        place: Place,
        stream: TcpStream,
        from: SocketAddr,
        table: ConnectionTable,
        draining: Draining,
    ) -> Result<(), Refused> {
        let slot = match place {
            Place::Slot(slot) => slot,
            Place::Waiting(_permit) => {
                self.take_slot(&table, from.ip().to_canonical()).await.map_err(|full| Refused { from, full })?
            }
        };
        let ended = tokio::select! {
            biased;
            ended = self.serve_connection(stream, from.ip(), slot.activity(), &draining) => ended,
            () = slot.evicted(|| tokio::time::sleep(SETTLE)) => {
                Err(io::Error::other("it was unused, and the connection limit has been reached"))
            }
        };
        if let Err(error) = ended {
            tracing::debug!("dns: connection from {from} ended: {error}");
        }
        Ok(())
    }

    /// Takes a slot for a TCP connection. At the total limit, waits until a connection closes or can be evicted.
    async fn take_slot(&self, table: &ConnectionTable, from: IpAddr) -> Result<Slot, Full> {
        loop {
            match table.enter(Some(from), self.started.elapsed(), Urgency::Now) {
                Err(full) if full.outlook == Outlook::Closing => tokio::time::sleep(SETTLE).await,
                Err(full) if !full.is_per_address => tokio::time::sleep(SETTLE * 10).await,
                entered => return entered,
            }
        }
    }

    /// Answers the queries on one TCP connection sequentially. A draining server closes the connection between queries.
    async fn serve_connection(
        self: &Arc<Self>,
        mut stream: TcpStream,
        from: IpAddr,
        activity: &Activity,
        draining: &Draining,
    ) -> io::Result<()> {
        if let Err(error) = platform::limit_unsent(&stream, UNSENT_BYTES) {
            tracing::debug!("dns: cannot set TCP_NOTSENT_LOWAT on a connection: {error}");
        }
        // A client repeats a query if a used connection closes, but reports a failure if a new one does.
        let mut grace = FIRST_QUERY_GRACE;
        loop {
            let mut length = [0; 2];
            let drained = async move {
                draining.begun().await;
                tokio::time::sleep(grace).await;
            };
            let has_query = tokio::select! {
                biased;
                read = timeout(IDLE_TIMEOUT, stream.read_exact(&mut length)) => matches!(read, Ok(Ok(_))),
                () = drained => false,
            };
            if !has_query {
                return Ok(());
            }
            activity.set(Phase::Receiving, self.started.elapsed());
            let mut question = Vec::new();
            let length = u64::from(u16::from_be_bytes(length));
            // The buffer grows as data arrives, instead of being sized by the untrusted length prefix.
            timeout(IDLE_TIMEOUT, (&mut stream).take(length).read_to_end(&mut question)).await??;
            activity.set_busy();
            let answering = timeout(ANSWER_TIMEOUT * 2, self.respond(&question, from, Transport::Tcp)).await?;
            let Some(answer) = answering else { return Ok(()) };
            let length = u16::try_from(answer.len()).expect("TCP responses are truncated to fit a 16-bit length");
            let framed = [&length.to_be_bytes()[..], &answer].concat();
            timeout(WRITE_TIMEOUT, stream.write_all(&framed)).await??;
            if draining.has_begun() {
                return Ok(());
            }
            activity.set(Phase::Idle, self.started.elapsed());
            grace = Duration::ZERO;
        }
    }
}
