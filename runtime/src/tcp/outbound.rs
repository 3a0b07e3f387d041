//! Manages outbound peer connections. Each destination has a *lane*: a bounded queue and a task that maintains one
//! connection. Idle lanes are closed and removed, because servers join, leave and change addresses.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use lictor_core::gossip::{Encryption, Key};
use lictor_core::io::{Input, Packet};
use lictor_core::log_text::RATE_LIMITED;
use lictor_core::raft::MessageKind;
use lictor_core::rpc::{Body, Envelope, ExecMessage};
use lictor_core::wire::{self, Content, Malformed};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use super::LINGER;
use super::protection::{Protection, Sender as Peer};
use super::queue::{Closed, IDLE, Queue};
use super::reader::{FrameReader, Memory, ReadError};
use super::roles::{is_for_servers, is_reply};
use super::server_port::ServerPort;
use super::window::WatchedStream;
use crate::descriptors::Share;
use crate::event::Event;
use crate::source::Source;
use crate::tls::{ALERT, PeerTls, Proof, Rejected, explain};

/// The maximum number of unsent bytes in the kernel's send buffer. It is kept small because an urgent message cannot
/// overtake those bytes.
const UNSENT_BYTES: u32 = 128 << 10;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for a TLS handshake, which needs several round trips.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// The age at which a TLS connection shows that both certificates are accepted.
const ACCEPTED_AFTER: Duration = Duration::from_secs(2);
const BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// The maximum backoff while no connection comes about. Such an attempt costs the peer nothing.
const MAX_BACKOFF_UNCONNECTED: Duration = Duration::from_millis(250);

/// The minimum interval between two scans for closed lanes (per-peer queues). A scan visits every lane and runs on the
/// agent's thread.
const PRUNE_EVERY: Duration = Duration::from_secs(1);

/// The outbound connections to peers. Dropping this value closes all of them.
pub(crate) struct Peers {
    runtime: tokio::runtime::Handle,
    lanes: HashMap<Destination, Lane>,
    /// The maximum number of lanes, each of which serves one destination. A limit is needed because replies go to
    /// whatever address an incoming message specifies.
    limit: usize,
    /// The semaphore that limits the number of per-peer send queues, called lanes. Each lane holds one permit. The
    /// exception is a lane that has borrowed one of the server port's connection slots instead.
    slots: Arc<Semaphore>,
    /// The state that this connection pool shares with the server port. The pool uses it in two ways:
    ///
    /// - To send replies over the port's inbound connections (return paths).
    /// - To borrow connection slots from the port once the pool has reached `limit`.
    server_port: Option<ServerPort>,
    /// The time at which closed connections (lanes) were last removed from the pool.
    pruned: Instant,
    protection: Protection,
    /// The source of connections within the datacenter.
    lan_source: Source,
    /// The source of connections to the servers of other datacenters.
    wan_source: Source,
    /// The memory budget for the replies that arrive on outbound connections.
    memory: Memory,
    /// The queues that have received new frames since the last flush. Their tasks have not been woken yet.
    unflushed: Vec<Arc<Queue>>,
    /// The agent's event queue. It receives replies, and reports of connections that have ended.
    events: Option<Sender<Event>>,
}

/// The key that identifies a lane, which is the queue and connection for one peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Destination {
    address: SocketAddr,
    source: Source,
    /// The identity that the peer must prove. Messages that need different proofs use separate connections, even to the
    /// same address.
    proof: Proof,
}

struct Lane {
    queue: Arc<Queue>,
    task: AbortHandle,
}

impl Peers {
    /// Creates an empty connection pool for at most `limit` destinations. Its tasks run on `runtime`.
    pub(crate) fn new(runtime: tokio::runtime::Handle, limit: usize, protection: Protection) -> Self {
        Self {
            runtime,
            lanes: HashMap::new(),
            limit,
            slots: Arc::new(Semaphore::new(limit)),
            server_port: None,
            pruned: Instant::now(),
            protection,
            lan_source: Source::default(),
            wan_source: Source::default(),
            memory: Memory::default(),
            unflushed: Vec::new(),
            events: None,
        }
    }

    /// Lets this connection pool share resources with the server port. The pool can then send replies on the port's
    /// inbound connections. When the pool reaches its own connection limit, it can also borrow the port's connection
    /// slots.
    pub(crate) fn sharing(mut self, server_port: ServerPort) -> Self {
        self.server_port = Some(server_port);
        self
    }

    /// Sets the sources of the connections within the datacenter, and of those to other datacenters.
    pub(crate) fn connecting_from(mut self, lan: Source, wan: Source) -> Self {
        self.lan_source = lan;
        self.wan_source = wan;
        self
    }

    /// Reports failed and closed connections to the agent through `events`.
    pub(crate) fn reporting_to(mut self, events: Sender<Event>) -> Self {
        self.events = Some(events);
        self
    }

    /// Replaces the gossip keys that authenticate connections. A connection that uses an outdated key is reopened
    /// before its next write.
    pub(crate) fn authenticate(&self, encryption: Encryption) {
        self.protection.keys.replace(encryption);
    }

    /// Sets the datacenters whose servers must prove their name, for all later messages in both directions.
    pub(crate) fn verify_servers(&self, datacenters: &BTreeSet<String>) {
        if let Some(tls) = &self.protection.tls {
            tls.verify_servers(datacenters);
        }
    }

    /// Wakes the tasks that have new frames to send. Waking them once per batch avoids a system call per message.
    pub(crate) fn flush(&mut self) {
        self.unflushed.drain(..).for_each(|queue| queue.arrived.notify_one());
    }

    /// Queues a message to be sent at the next [`flush`](Self::flush), or drops it if the queue is full. Never blocks.
    pub(crate) fn send(&mut self, address: SocketAddr, packet: impl Into<Packet>) {
        self.send_with_proof(address, Proof::Server, &packet.into());
    }

    /// Like [`send`](Self::send), but for a server in a remote datacenter.
    pub(crate) fn send_remote(&mut self, address: SocketAddr, datacenter: &str, packet: impl Into<Packet>) {
        self.send_with_proof(address, Proof::ServerOf(datacenter.to_owned()), &packet.into());
    }

    /// Queues a message for `address`. If the message is only for servers, the peer's certificate must first prove the
    /// identity `of_servers`. This check applies only if the servers of that datacenter are verified.
    fn send_with_proof(&mut self, address: SocketAddr, of_servers: Proof, packet: &Packet) {
        let envelope = packet.envelope();
        let is_verified = |tls: &PeerTls| match &of_servers {
            Proof::ServerOf(datacenter) => tls.verifies_servers(wire::cluster_tag(datacenter)),
            Proof::Server | Proof::Agent => tls.verifies_servers(tls.cluster_tag()),
        };
        let must_be_server = is_for_servers(&envelope.body) && self.protection.tls.as_ref().is_some_and(is_verified);
        let source = if matches!(of_servers, Proof::ServerOf(_)) { self.wan_source } else { self.lan_source };
        let to = Destination { address, source, proof: if must_be_server { of_servers } else { Proof::Agent } };
        let (bulk, call) = (is_bulk(&envelope.body) || packet.has_low_priority(), envelope.body.unrepeatable_call());
        let Some(mut frame) = encode(address, packet) else { return };
        if let Some(queue) = self.open_queue(&to, envelope) {
            match queue.push_with_call(frame, bulk, call) {
                Ok(is_first) => return self.unflushed.extend(is_first.then_some(queue)),
                Err(Closed(unsent)) => frame = unsent,
            }
        }
        if let Some(queue) = self.open_lane(to, envelope) {
            // The push cannot fail, because a new lane stays open for at least the idle time.
            let _ = queue.push_with_call(frame, bulk, call);
            self.unflushed.push(queue);
        }
    }

    /// Returns the queue of an existing connection that can carry a message. The queue may have been closed.
    fn open_queue(&self, to: &Destination, envelope: &Envelope) -> Option<Arc<Queue>> {
        let port = self.server_port.as_ref().filter(|_| is_reply(&envelope.body));
        let return_path = port.and_then(|port| port.return_paths.find(to.address, &envelope.body, &self.protection));
        return_path.or_else(|| self.lanes.get(to).map(|lane| lane.queue.clone()))
    }

    /// Starts a task for a destination and returns its queue. Returns `None` if the connection limit has been reached.
    fn open_lane(&mut self, to: Destination, envelope: &Envelope) -> Option<Arc<Queue>> {
        // The destination may already have a lane, if the caller chose a return path that has just ended.
        if let Some(lane) = self.lanes.get(&to).filter(|lane| !lane.queue.is_closed()) {
            return Some(lane.queue.clone());
        }
        if self.pruned.elapsed() >= PRUNE_EVERY {
            self.lanes.retain(|_, lane| !lane.queue.is_closed());
            self.pruned = Instant::now();
        }
        let Some(slot) = self.take_slot(envelope) else {
            tracing::warn!(
                target: RATE_LIMITED,
                "dropped a message to {}: the limit of connections to and from other agents has been reached; {}",
                to.address,
                Share::Server.remedy()
            );
            return None;
        };
        let queue = Arc::new(Queue::default());
        let link = Link {
            to: to.clone(),
            queue: queue.clone(),
            protection: self.protection.clone(),
            memory: self.memory.clone(),
            events: self.events.clone(),
        };
        let task = self.runtime.spawn(async move {
            keep_connected(&link).await;
            drop(slot);
        });
        self.lanes.insert(to, Lane { queue: queue.clone(), task: task.abort_handle() });
        Some(queue)
    }

    /// Acquires a permit to open a lane (a queue and a connection) to the message's recipient. The last quarter of the
    /// permits is reserved for recipients that are servers.
    fn take_slot(&self, envelope: &Envelope) -> Option<OwnedSemaphorePermit> {
        let port = self.server_port.as_ref();
        let is_allowed = self.slots.available_permits() > self.limit / 4
            || is_for_servers(&envelope.body)
            || port.is_some_and(|port| port.is_server(envelope.to));
        let own = is_allowed.then(|| self.slots.clone().try_acquire_owned().ok()).flatten();
        own.or_else(|| port?.borrow_slot())
    }
}

impl Drop for Peers {
    fn drop(&mut self) {
        for lane in self.lanes.values() {
            lane.task.abort();
        }
    }
}

/// Encodes a message, or returns `None` if it exceeds the maximum size that peers accept.
fn encode(address: SocketAddr, packet: &Packet) -> Option<Bytes> {
    let frame = wire::encode_packet(packet);
    let fits = frame.len() <= wire::HEADER_BYTES + wire::MAX_BODY_BYTES;
    if !fits {
        tracing::warn!("dropped a message of {} bytes to {address}: it exceeds the maximum message size", frame.len());
    }
    fits.then_some(frame)
}

/// Returns whether a message has low priority. Snapshot chunks and chunks of command output have low priority, because
/// they are large and numerous. On a slow link, a heartbeat that was queued behind them would arrive too late.
fn is_bulk(body: &Body) -> bool {
    match body {
        Body::Raft(message) => matches!(message.kind, MessageKind::Piece(_)),
        body => matches!(body, Body::Exec(ExecMessage::Piece { .. })),
    }
}

/// The reason why a connection failed or was closed.
#[derive(Debug)]
enum Failure {
    /// One side rejected the other. An operator must fix the configuration.
    Refused(String),
    /// One side rejected the other's certificate.
    Certificate(Rejected, String),
    Lost(io::Error),
    /// The peer has closed the connection.
    Closed,
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match (explain(&error), Rejected::of(&error)) {
            (Some(why), Some(whose)) => Self::Certificate(whose, why),
            (Some(why), None) => Self::Refused(why),
            (None, _) => Self::Lost(error),
        }
    }
}

/// The state of the task that maintains one outbound connection.
struct Link {
    to: Destination,
    queue: Arc<Queue>,
    protection: Protection,
    memory: Memory,
    events: Option<Sender<Event>>,
}

/// Maintains the connection to one peer. Connects whenever there are frames to send, with exponential backoff after
/// failures. Returns once there has been nothing to send for `IDLE`.
async fn keep_connected(link: &Link) {
    let Link { to, queue, events, .. } = link;
    let address = to.address;
    let mut backoff = BACKOFF;
    let mut last_refusal = None;
    loop {
        if !queue.wait().await {
            if queue.close_if_empty() {
                tracing::debug!("removed the send queue for peer {address} after {IDLE:?} without messages");
                return;
            }
            continue;
        }
        let begun = Instant::now();
        let mut longest = MAX_BACKOFF;
        if let Err(failure) = connect_and_send(link).await {
            if matches!(&failure, Failure::Lost(error) if is_unconnected(error)) {
                longest = MAX_BACKOFF_UNCONNECTED;
            }
            // After a failure, the queued messages are stale and are dropped. Their senders retry if needed. After a
            // clean close, the messages are kept, because the peer may accept a new connection.
            let unsent = if matches!(failure, Failure::Closed) { Vec::new() } else { queue.clear() };
            if let (Failure::Certificate(whose, _), Some(tls)) = (&failure, &link.protection.tls) {
                tls.note_rejected(address, *whose);
            }
            match failure {
                Failure::Closed => tracing::debug!("peer {address} closed the connection"),
                // Warn only once per reason, since the refusal repeats until an operator acts.
                Failure::Refused(why) | Failure::Certificate(_, why) if last_refusal.as_ref() != Some(&why) => {
                    tracing::warn!("no connection to peer {address}: {why}");
                    last_refusal = Some(why);
                }
                Failure::Refused(why) | Failure::Certificate(_, why) => {
                    tracing::debug!("no connection to peer {address}: {why}");
                }
                Failure::Lost(error) => tracing::debug!("no connection to peer {address}: {error}"),
            }
            if let Some(events) = events {
                // Sending fails only if the agent has stopped and no longer needs the report.
                let _ = events.send(Event::Input(Input::Disconnected { to: address, unsent }));
            }
        }
        // Reset the backoff only after a long-lived connection. Otherwise a peer that accepts and immediately closes
        // would be retried in a tight loop.
        backoff = if begun.elapsed() > MAX_BACKOFF { BACKOFF } else { (backoff * 2).min(longest) };
        tokio::time::sleep(backoff).await;
    }
}

/// Returns whether an error means that the attempt has not reached the peer's process.
fn is_unconnected(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable};
    matches!(error.kind(), ConnectionRefused | HostUnreachable | NetworkUnreachable)
}

/// Opens a TCP connection to a peer and sets its socket options.
async fn connect(to: &Destination) -> io::Result<WatchedStream> {
    let connected = to.source.connect(to.address, CONNECT_TIMEOUT).await;
    let stream = connected.unwrap_or_else(|_| Err(timed_out("the connection attempt timed out")))?;
    super::prepare(&stream);
    if let Err(error) = crate::platform::limit_unsent(&stream, UNSENT_BYTES) {
        tracing::debug!("cannot set TCP_NOTSENT_LOWAT on a peer connection: {error}");
    }
    Ok(WatchedStream::new(stream))
}

fn timed_out(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, what)
}

/// Opens and authenticates a connection, then sends queued frames until the connection ends.
async fn connect_and_send(link: &Link) -> Result<(), Failure> {
    let Link { to, protection, .. } = link;
    let tls = protection.tls.as_ref();
    if let Some(issued) = tls.and_then(PeerTls::issued) {
        let available = timeout(HANDSHAKE_TIMEOUT, issued.available()).await;
        available.map_err(|_| timed_out("auto_encrypt has not obtained a certificate yet"))?;
    }
    let stream = connect(to).await?;
    let Some((connector, name)) = tls.and_then(|tls| tls.connector(to.address.ip(), &to.proof)) else {
        let keys = protection.keys.outbound_keys();
        if !keys.is_empty() {
            return send_with_keys(link, stream, &keys).await;
        }
        tracing::debug!("connected to peer {}", to.address);
        let refusal = || {
            Failure::Refused(
                "the peer requires authentication: set encrypt (the gossip key) or verify_outgoing (TLS)".to_owned(),
            )
        };
        return exchange(link, stream, Peer::unknown(), || true, refusal).await;
    };
    let secured = timeout(HANDSHAKE_TIMEOUT, connector.connect(name, stream)).await;
    let secured = secured.unwrap_or_else(|_| Err(timed_out("the TLS handshake timed out")));
    let stream = secured.map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => Failure::Refused(
            "the peer did not accept the TLS connection: check that the peer has a certificate and has not reached \
             its connection limit"
                .to_owned(),
        ),
        _ => error.into(),
    })?;
    tracing::debug!("connected to peer {} over TLS", to.address);
    let refusal = || {
        let name = tls.map_or("", PeerTls::server_name);
        let why = format!(
            "the peer accepts this type of message only from servers, but this agent's certificate is not valid for \
             the server name {name}: create one with `lictor tls cert create -server`"
        );
        Failure::Certificate(Rejected::Own, why)
    };
    let peer = tls.map_or(Peer::unknown(), |tls| Peer::certified(tls, stream.get_ref().1.peer_certificates()));
    let mut exchanging = pin!(exchange(link, stream, peer, || true, refusal));
    // In TLS 1.3, the peer rejects a certificate only after this side's handshake has completed.
    if let Ok(ended) = timeout(ACCEPTED_AFTER, &mut exchanging).await {
        return ended;
    }
    if let Some(tls) = tls {
        tls.rejections().note_accepted(to.address);
    }
    exchanging.await
}

/// Authenticates with a gossip key, then sends queued frames until the connection ends or the primary key changes.
/// Tries each of `keys` in order, because during a key rotation the peer might not have this agent's primary key.
async fn send_with_keys(link: &Link, stream: WatchedStream, keys: &[Key]) -> Result<(), Failure> {
    let Link { to, protection, .. } = link;
    let (mut first, mut refusal) = (Some(stream), None);
    for key in keys {
        let stream = match first.take() {
            Some(stream) => stream,
            None => connect(to).await?,
        };
        let secured = timeout(HANDSHAKE_TIMEOUT, protection.keys.connect(stream, key)).await;
        match secured.unwrap_or_else(|_| Err(timed_out("the gossip key handshake timed out"))) {
            Ok(stream) => {
                tracing::debug!("connected to peer {} and authenticated with a gossip key", to.address);
                let is_current = || protection.keys.outbound_key().as_ref() == keys.first() && protection.keys.has(key);
                let refusal = || Failure::Refused("the peer requires TLS: set verify_outgoing".to_owned());
                return exchange(link, stream, Peer::keyed(key.clone()), is_current, refusal).await;
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => refusal = Some(error.to_string()),
            Err(error) => return Err(error.into()),
        }
    }
    Err(Failure::Refused(refusal.unwrap_or_default()))
}

/// Sends queued frames and receives replies until the connection breaks, is closed by the peer, or has been idle for
/// too long. Sending also stops as soon as `is_current` returns false.
///
/// A peer refuses a message by sending an alert. `refusal` builds the failure for that case.
async fn exchange(
    link: &Link,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    peer: Peer,
    is_current: impl Fn() -> bool,
    refusal: impl Fn() -> Failure,
) -> Result<(), Failure> {
    let (reading, writing) = tokio::io::split(stream);
    let mut receiving = pin!(receive_replies(link, reading, &peer, refusal));
    tokio::select! {
        // Check for a closed connection first, because a frame written to a closed connection is silently lost.
        biased;
        failure = &mut receiving => return Err(failure),
        sent = send_frames(writing, &link.queue, is_current) => sent?,
    }
    // Replies may still be on their way. The peer closes the connection after the last one.
    let _ = timeout(LINGER, receiving).await;
    Ok(())
}

/// Sends queued frames. Shuts the stream down when it is idle or when `is_current` returns false.
async fn send_frames(
    mut stream: impl AsyncWrite + Unpin,
    queue: &Queue,
    is_current: impl Fn() -> bool,
) -> io::Result<()> {
    while is_current() {
        let mut frames = queue.take();
        if frames.has_remaining() {
            stream.write_all_buf(&mut frames).await?;
            // The TLS layer may still be buffering the end of the last frame.
            stream.flush().await?;
        } else if !queue.wait().await {
            break;
        }
    }
    stream.shutdown().await
}

/// Receives replies from a [return path](super::return_paths) and passes them to the agent. Returns the reason why the
/// connection ended.
async fn receive_replies(
    link: &Link,
    mut stream: impl AsyncRead + Unpin,
    peer: &Peer,
    refusal: impl Fn() -> Failure,
) -> Failure {
    let mut reader = FrameReader::new(&link.memory, None);
    let report = |event| {
        // A stopped agent needs no report.
        if let Some(events) = &link.events {
            let _ = events.send(event);
        }
    };
    let error = loop {
        match reader.next(&mut stream).await {
            // The peer tests whether the connection is alive.
            Ok((Content::Gossip(_), _)) => {}
            Ok((Content::Packet(packet), share)) if is_reply(&packet.envelope().body) => {
                match link.protection.refusal(peer, packet.envelope()) {
                    Some(why) => return Failure::Refused(format!("this agent refused the peer's reply: {why}")),
                    None => report(Event::Message(Input::Packet(packet), share)),
                }
            }
            Ok(_) => break Malformed::Misdirected.into(),
            Err(error) => break error,
        }
    };
    match error {
        _ if reader.rest().first() == Some(&ALERT) => refusal(),
        ReadError::Lost(error) if error.kind() != io::ErrorKind::UnexpectedEof => error.into(),
        ReadError::Closed | ReadError::Lost(_) => Failure::Closed,
        ReadError::Malformed(reason) => {
            report(Event::Input(Input::InvalidFrame { from: Some(link.to.address), reason }));
            Failure::Lost(io::Error::other(reason))
        }
        ReadError::TimedOut | ReadError::NoMemory => Failure::Lost(io::Error::other(error)),
    }
}

#[cfg(test)]
mod tests {
    use lictor_core::id::{CallId, PeerId};
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;

    use super::*;
    use lictor_core::protocol::Protocol;

    const LANES: usize = 256;

    fn hello() -> Envelope {
        let (from, to) = (PeerId::numbered(1), PeerId::numbered(2));
        let body = Body::CancelForward { id: CallId(1), origin: 0 };
        Envelope {
            from,
            to,
            address: SocketAddr::from(([127, 0, 0, 1], 1)),
            cluster: 3,
            body,
            knows: Protocol::NEWEST,
            reads: Protocol::NEWEST,
        }
    }

    // These tests pause tokio's clock, which then advances automatically whenever all tasks are idle.

    #[tokio::test(start_paused = true)]
    async fn idle_address_is_removed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (there, moved) = (listener.local_addr().unwrap(), SocketAddr::from(([127, 0, 0, 1], 1)));
        let mut peers = Peers::new(tokio::runtime::Handle::current(), LANES, Protection::unkeyed(None));
        for _ in 0..2 {
            // The first address refuses connections. The second accepts one, which then becomes idle.
            peers.send(moved, hello());
            peers.send(there, hello());
            peers.flush();
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut bytes = Vec::new();
            stream.read_to_end(&mut bytes).await.unwrap();
            assert_eq!(bytes, wire::encode_packet(&hello().into()));
            tokio::time::sleep(IDLE + CONNECT_TIMEOUT + MAX_BACKOFF).await;
            assert!(peers.lanes.values().all(|lane| lane.queue.is_closed()), "a lane is still open");
        }
        // Opening a new lane removes the closed lanes.
        peers.send(SocketAddr::from(([127, 0, 0, 1], 2)), hello());
        peers.flush();
        assert_eq!(peers.lanes.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn number_of_lanes_is_limited() {
        let mut peers = Peers::new(tokio::runtime::Handle::current(), LANES, Protection::unkeyed(None));
        let address = |n: usize| SocketAddr::from(([127, 0, 0, 1], u16::try_from(n).unwrap() + 1));
        let destination =
            |n: usize| Destination { address: address(n), source: Source::default(), proof: Proof::Agent };
        for n in 0..LANES + 10 {
            peers.send(address(n), hello());
            peers.flush();
        }
        assert_eq!(peers.lanes.len(), LANES);
        assert!(!peers.lanes.contains_key(&destination(LANES)));
        tokio::time::sleep(2 * IDLE).await;
        peers.send(address(LANES), hello());
        peers.flush();
        assert!(peers.lanes.contains_key(&destination(LANES)) && peers.lanes.len() == 1);
    }
}
