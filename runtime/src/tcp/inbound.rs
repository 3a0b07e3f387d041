//! Accepts and reads inbound peer connections. The first byte of a connection shows what follows: a TLS handshake, a
//! gossip key proof, a certificate request, an enrollment or a plaintext frame. A peer is treated as unknown until it has
//! sent a valid frame.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use lictor_core::admission::{AddressLimit, Addresses};
use lictor_core::enrollment::{self, Greeting};
use lictor_core::gossip::Received;
use lictor_core::io::Input;
use lictor_core::log_text::RATE_LIMITED;
use lictor_core::rpc::Envelope;
use lictor_core::trust::Rejection;
use lictor_core::wire::{Content, Malformed};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use super::LINGER;
use super::protection::{Protection, Sender as Peer};
use super::queue::Queue;
use super::reader::{FrameReader, Memory, ReadError, TIMEOUT};
use super::return_paths::{Claim, Claimant, send_replies};
use super::roles::{is_from_servers, is_request};
use super::server_port::ServerPort;
use super::window::WatchedStream;
use crate::auto_encrypt::ENTRANCE;
use crate::descriptors::Share;
use crate::enrollment::turn_away;
use crate::event::Event;
use crate::gossip::Pool;
use crate::refusals::Refusals;
use crate::tls;

/// The length of the accept queue. It must be long because all client agents connect at the same time after a leader
/// change.
const BACKLOG: i32 = 4096;

/// The time limit for a connection to identify its peer as a server. The limit applies only to connections that occupy
/// one of the slots reserved for servers.
const TRIAL: Duration = Duration::from_secs(3);

/// A handle to a running listener, which owns the accept task and the tasks that read from connections.
pub(crate) struct Listening {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Listening {
    /// Starts accepting connections on the bound `listener`, subject to `limits`. Must be called within a tokio
    /// runtime.
    pub(crate) fn start(
        listener: std::net::TcpListener,
        events: Sender<Event>,
        limits: Limits,
        protection: Protection,
        pool: Pool,
    ) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        SockRef::from(&listener).listen(BACKLOG)?;
        let listener = TcpListener::from_std(listener)?;
        let (stop, stopped) = oneshot::channel();
        let server_port = limits.server_port.clone();
        let receiver =
            Arc::new(Receiver { events, memory: Memory::new(limits.unread_bytes), protection, pool, server_port });
        Ok(Self { stop, task: tokio::spawn(accept(listener, receiver, limits, stopped)) })
    }

    /// Closes the listener and all its connections, and waits until they are closed.
    pub(crate) async fn stop(self) {
        let _ = self.stop.send(());
        let _ = self.task.await;
    }
}

/// The limits on a listener's connections: their sources, and their number in total and per IP address.
pub(crate) struct Limits {
    /// The test that a new connection's source address must pass.
    pub(crate) check_source: Box<dyn Fn(IpAddr) -> Result<(), Rejection> + Send + Sync>,
    pub(crate) all: usize,
    pub(crate) per_address: AddressLimit,
    /// The listener's share of the file descriptors. The total limit `all` is derived from this share.
    pub(crate) share: Share,
    /// The server port's connection slots, or `None` if this listener is a gossip port.
    pub(crate) server_port: Option<ServerPort>,
    /// The maximum total size of the received messages that wait for the agent.
    pub(crate) unread_bytes: usize,
}

#[cfg(test)]
impl Limits {
    /// Returns the limits of a gossip port.
    pub(super) fn new(all: usize, per_address: Option<usize>) -> Self {
        Self {
            check_source: Box::new(|_| Ok(())),
            all,
            per_address: AddressLimit::new(per_address),
            share: Share::Lan,
            server_port: None,
            unread_bytes: usize::MAX,
        }
    }
}

/// Accepts connections until the listener is stopped. Connections that exceed a limit are closed immediately.
async fn accept(listener: TcpListener, receiver: Arc<Receiver>, limits: Limits, mut stopped: oneshot::Receiver<()>) {
    let mut connections = JoinSet::new();
    let addresses = Addresses::new(limits.all, None);
    let mut refusals = Refusals::of(&listener);
    let full = format!("the limit of {} open connections has been reached; {}", limits.all, limits.share.remedy());
    loop {
        let accepted = tokio::select! {
            biased;
            _ = &mut stopped => break,
            Some(ended) = connections.join_next() => {
                if let Ok(Some(refused)) = ended {
                    refusals.note(refused, format_args!("{full}"));
                }
                continue;
            }
            accepted = listener.accept() => accepted,
            never = refusals.report() => match never {},
        };
        match accepted {
            Ok((stream, from)) => {
                let from = SocketAddr::new(from.ip().to_canonical(), from.port());
                if let Err(why) = (limits.check_source)(from.ip()) {
                    refusals.note(from, format_args!("{why}"));
                    continue;
                }
                let slot = limits.server_port.as_ref().map(|port| port.admit(from.ip()));
                if slot.as_ref().map_or(connections.len() >= limits.all, Option::is_none) {
                    refusals.note(from, format_args!("{full}"));
                    continue;
                }
                let addresses = addresses.within(&limits.per_address);
                let Some(place) = addresses.enter(from.ip()) else {
                    refusals.note(
                        from,
                        format_args!(
                            "the limit of {} connections per IP address has been reached; raise \
                             limits.rpc_max_conns_per_client if that many agents share the address",
                            addresses.limit()
                        ),
                    );
                    continue;
                };
                super::prepare(&stream);
                let slot = slot.flatten();
                let is_on_trial = AtomicBool::new(slot.as_ref().is_some_and(|slot| slot.is_reserved));
                let connection = Connection { from, receiver: receiver.clone(), is_on_trial };
                connections.spawn(async move {
                    tokio::select! {
                        biased;
                        () = connection.receive(stream) => {}
                        () = connection.failed_trial() => {}
                    }
                    drop((place, slot));
                    connection.is_on_trial().then_some(from)
                });
            }
            // The process has probably run out of file descriptors. Pause to avoid a busy loop.
            Err(error) => {
                tracing::warn!("cannot accept a connection from a peer: {error}");
                sleep(Duration::from_millis(100)).await;
            }
        }
    }
    connections.shutdown().await;
}

/// The state shared by all connections of a listener.
struct Receiver {
    events: Sender<Event>,
    memory: Memory,
    protection: Protection,
    /// The gossip pool that this listener serves.
    pool: Pool,
    server_port: Option<ServerPort>,
}

struct Connection {
    from: SocketAddr,
    receiver: Arc<Receiver>,
    /// Whether the connection occupies a slot reserved for servers without having shown yet that it comes from a
    /// server.
    is_on_trial: AtomicBool,
}

/// The reason why the agent stops reading from a connection.
enum End {
    Read(ReadError),
    /// The message requires stronger authentication than the sender has provided.
    Refused(String),
    /// The port has reached its connection limit, or the agent has stopped.
    Unwanted,
}

impl Connection {
    fn is_on_trial(&self) -> bool {
        self.is_on_trial.load(Ordering::Relaxed)
    }

    /// Completes if the connection uses a reserved slot and its peer has not been identified as a server within
    /// `TRIAL`. Otherwise never completes.
    async fn failed_trial(&self) {
        if self.is_on_trial() {
            sleep(TRIAL).await;
        }
        if !self.is_on_trial() {
            std::future::pending::<()>().await;
        }
    }

    /// Receives messages until the peer closes the connection, is refused, sends an invalid frame, or times out.
    async fn receive(&self, stream: TcpStream) {
        let mut first = [0];
        // The futures are boxed, so that a connection only uses the memory that its type of connection needs.
        match timeout(TIMEOUT, stream.peek(&mut first)).await {
            Ok(Ok(1)) if first[0] == tls::HELLO => Box::pin(self.receive_encrypted(stream)).await,
            Ok(Ok(1)) if first[0] == tls::KEYED => Box::pin(self.receive_keyed(stream)).await,
            Ok(Ok(1)) if first[0] == ENTRANCE => Box::pin(self.receive_certificate_request(stream)).await,
            Ok(Ok(1)) if first[0] == enrollment::ENTRANCE => Box::pin(self.receive_enrollment(stream)).await,
            Ok(Ok(1)) => Box::pin(self.read(&mut WatchedStream::new(stream), Peer::unknown())).await,
            Ok(Ok(_)) => {}
            Ok(Err(error)) => tracing::debug!("lost a connection from {}: {error}", self.from),
            Err(_) => tracing::debug!("closed a connection from {}: no data received for {TIMEOUT:?}", self.from),
        }
    }

    async fn receive_encrypted(&self, stream: TcpStream) {
        let from = self.from;
        let Some((tls, acceptor)) = self.receiver.protection.tls.as_ref().and_then(|tls| Some((tls, tls.acceptor()?)))
        else {
            tracing::warn!(
                target: RATE_LIMITED,
                "refused a connection from {from}: the peer uses TLS, but this agent has no certificate"
            );
            return;
        };
        match Box::pin(tls::accept(acceptor, WatchedStream::new(stream))).await {
            Ok(mut stream) => {
                let sender = Peer::certified(tls, stream.get_ref().1.peer_certificates());
                tracing::debug!("{} connected from {from} over TLS", sender.identity);
                self.read(&mut stream, sender).await;
            }
            Err(why) => tracing::warn!(target: RATE_LIMITED, "refused a connection from {from}: {why}"),
        }
    }

    async fn receive_certificate_request(&self, stream: TcpStream) {
        let from = self.from;
        match self.receiver.protection.issuer.clone().filter(|_| self.receiver.pool == Pool::Lan) {
            Some(issuer) => issuer.serve(stream, from).await,
            None => tracing::warn!(
                target: RATE_LIMITED,
                "refused a connection from {from}: the peer wants this agent to issue it a certificate, but \
                 auto_encrypt.allow_tls is not set"
            ),
        }
    }

    async fn receive_enrollment(&self, stream: TcpStream) {
        match &self.receiver.protection.entrance {
            Ok(entrance) if self.receiver.pool == Pool::Lan => entrance.serve(stream, self.from).await,
            Ok(_) => turn_away(stream, self.from, Greeting::NotEnrolling).await,
            Err(greeting) => turn_away(stream, self.from, *greeting).await,
        }
    }

    async fn receive_keyed(&self, stream: TcpStream) {
        match Box::pin(self.receiver.protection.keys.accept(WatchedStream::new(stream))).await {
            Ok((mut stream, key)) => {
                tracing::debug!("a peer connected from {} and authenticated with a gossip key", self.from);
                self.read(&mut stream, Peer::keyed(key)).await;
            }
            Err(why) => tracing::warn!(target: RATE_LIMITED, "refused a connection from {}: {why}", self.from),
        }
    }

    /// Reads frames until the connection ends. Meanwhile, sends any replies that are routed back over this connection.
    /// Invalid frames are reported to the agent, which counts them.
    async fn read<S>(&self, stream: &mut S, sender: Peer)
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let replies = Arc::new(Queue::default());
        let end = {
            let (mut reading, mut writing) = tokio::io::split(&mut *stream);
            let mut sending = pin!(send_replies(&mut writing, &replies));
            let end = tokio::select! {
                end = self.read_frames(&mut reading, &sender, &replies) => end,
                Err(error) = &mut sending => End::Read(error.into()),
            };
            replies.close();
            if matches!(end, End::Read(ReadError::Closed)) {
                // A peer that replaces its connection still reads the old one.
                let _ = timeout(LINGER, sending).await;
            }
            end
        };
        let from = self.from;
        match end {
            End::Read(ReadError::Closed) | End::Unwanted => {}
            End::Read(ReadError::Lost(error)) => tracing::debug!("lost a connection from {from}: {error}"),
            End::Read(ReadError::Malformed(reason)) => {
                let _ = self.receiver.events.send(Event::Input(Input::InvalidFrame { from: Some(from), reason }));
            }
            End::Read(why) => tracing::debug!("closed a connection from {from}: {why}"),
            End::Refused(why) => {
                tracing::warn!(target: RATE_LIMITED, "refused a message from {from}: {why}");
                Box::pin(tls::refuse(stream)).await;
            }
        }
    }

    async fn read_frames(&self, stream: &mut (impl AsyncRead + Unpin), sender: &Peer, replies: &Arc<Queue>) -> End {
        let mut reader = FrameReader::new(&self.receiver.memory, Some(Instant::now() + TIMEOUT));
        let (mut claim, origin) = (None, Arc::new(OnceLock::new()));
        loop {
            let (frame, share) = match reader.next(stream).await {
                Ok(next) => next,
                Err(error) => return End::Read(error),
            };
            let input = match frame {
                // The WAN port carries only gossip.
                Content::Packet(_) if self.receiver.pool == Pool::Wan => {
                    return End::Read(Malformed::Misdirected.into());
                }
                Content::Packet(packet) => {
                    let envelope = packet.envelope();
                    if let Some(why) = self.receiver.protection.refusal(sender, envelope) {
                        return End::Refused(why);
                    }
                    if let Some(port) = &self.receiver.server_port {
                        if self.is_on_trial() && (is_from_servers(&envelope.body) || port.is_server(envelope.from)) {
                            self.is_on_trial.store(false, Ordering::Relaxed);
                        }
                        if let Some(run) = packet.caller_run() {
                            origin.get_or_init(|| run);
                        }
                        let is_claimed = claim.as_ref().is_some_and(|claim: &Claim| claim.address == envelope.address);
                        if !is_claimed && is_request(&envelope.body) && !self.is_on_trial() {
                            let takes_replies = self.takes_replies(port, envelope);
                            let claimant = Claimant {
                                queue: replies.clone(),
                                sender: sender.clone(),
                                takes_replies,
                                origin: origin.clone(),
                            };
                            claim = Some(port.return_paths.claim(envelope.address, claimant));
                        }
                    }
                    Input::Packet(packet.received_from(self.from.ip()))
                }
                // Gossip has its own encryption, so the TLS requirements do not apply to it.
                Content::Gossip(bytes) => self.receiver.pool.input(Received::Stream { from: self.from, bytes }),
            };
            if self.is_on_trial() || self.receiver.events.send(Event::Message(input, share)).is_err() {
                return End::Unwanted;
            }
        }
    }

    /// Returns whether this connection may serve as a return path, which carries the replies to a request. Servers do
    /// not need return paths, because they are already connected to each other.
    fn takes_replies(&self, port: &ServerPort, request: &Envelope) -> bool {
        request.address.ip().to_canonical() == self.from.ip() && !port.is_server(request.from)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use lictor_core::id::{CallId, PeerId};
    use lictor_core::protocol::Protocol;
    use lictor_core::rpc::Body;
    use lictor_core::wire;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpSocket;

    use super::*;

    const CONNECTIONS: usize = 100;

    fn listen() -> (Listening, SocketAddr, Receiver<Event>) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (events, inbox) = channel();
        let limits = Limits::new(2 * CONNECTIONS, Some(CONNECTIONS));
        (Listening::start(listener, events, limits, Protection::unkeyed(None), Pool::Lan).unwrap(), address, inbox)
    }

    fn frame(n: u64) -> Vec<u8> {
        let body = Body::CancelForward { id: CallId(n), origin: 0 };
        let here = SocketAddr::from(([127, 0, 0, 1], 1));
        let envelope = Envelope {
            from: PeerId::numbered(1),
            to: PeerId::numbered(2),
            address: here,
            cluster: 3,
            body,
            knows: Protocol::NEWEST,
            reads: Protocol::NEWEST,
        };
        wire::encode_packet(&envelope.into()).to_vec()
    }

    fn messages(inbox: &Receiver<Event>) -> Vec<u64> {
        let number = |event| match event {
            Event::Message(Input::Packet(packet), _) if let Body::CancelForward { id, .. } = packet.envelope().body => {
                id.0
            }
            other => panic!("unexpected: {other:?}"),
        };
        inbox.try_iter().map(number).collect()
    }

    /// Waits until the other side closes the connection.
    async fn closed(stream: &mut TcpStream) {
        let mut bytes = [0; 1];
        let end = tokio::time::timeout(Duration::from_secs(30), stream.read(&mut bytes)).await;
        assert!(matches!(end, Ok(Ok(0) | Err(_))), "the connection is still open");
    }

    #[tokio::test]
    async fn frames_are_reassembled_from_small_chunks() {
        let (listening, address, inbox) = listen();
        let mut stream = TcpStream::connect(address).await.unwrap();
        let bytes: Vec<u8> = (0..50).flat_map(frame).collect();
        for piece in bytes.chunks(7) {
            stream.write_all(piece).await.unwrap();
            tokio::task::yield_now().await;
        }
        stream.shutdown().await.unwrap();
        closed(&mut stream).await;
        assert_eq!(messages(&inbox), (0..50).collect::<Vec<_>>());
        listening.stop().await;
    }

    // These tests pause tokio's clock, which then advances automatically whenever all tasks are idle.

    #[tokio::test(start_paused = true)]
    async fn silent_connection_is_closed() {
        let (listening, address, inbox) = listen();
        let mut stream = TcpStream::connect(address).await.unwrap();
        closed(&mut stream).await;
        assert!(messages(&inbox).is_empty());
        listening.stop().await;
    }

    #[tokio::test(start_paused = true)]
    async fn connection_with_half_a_frame_is_closed() {
        let (listening, address, inbox) = listen();
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(&[frame(1), frame(2)[..20].to_vec()].concat()).await.unwrap();
        closed(&mut stream).await;
        assert_eq!(messages(&inbox), [1]);
        listening.stop().await;
    }

    #[tokio::test(start_paused = true)]
    async fn idle_peer_stays_connected() {
        let (listening, address, inbox) = listen();
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(&frame(1)).await.unwrap();
        let silence = tokio::time::timeout(TIMEOUT * 100, stream.read_u8()).await;
        assert!(silence.is_err(), "the connection was closed");
        stream.write_all(&frame(2)).await.unwrap();
        stream.shutdown().await.unwrap();
        closed(&mut stream).await;
        assert_eq!(messages(&inbox), [1, 2]);
        listening.stop().await;
    }

    #[tokio::test]
    async fn connections_are_limited() {
        let (listening, address, inbox) = listen();
        let mut open = Vec::new();
        for n in 0..CONNECTIONS as u64 {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(&frame(n)).await.unwrap();
            open.push(stream);
        }
        closed(&mut TcpStream::connect(address).await.unwrap()).await;
        let elsewhere = TcpSocket::new_v4().unwrap();
        elsewhere.bind(SocketAddr::from(([127, 0, 0, 2], 0))).unwrap();
        let mut other = elsewhere.connect(address).await.unwrap();
        other.write_all(&frame(999)).await.unwrap();
        other.shutdown().await.unwrap();
        closed(&mut other).await;
        let mut leaving = open.pop().unwrap();
        leaving.shutdown().await.unwrap();
        closed(&mut leaving).await;
        let mut seen = messages(&inbox);
        assert!(seen.contains(&999), "there is room for other addresses");
        let deadline = Instant::now() + Duration::from_secs(30);
        while !seen.contains(&1_000) {
            assert!(Instant::now() < deadline, "no new connection is accepted");
            // New connections are refused until the listener has released the closed connection's slot.
            let mut late = TcpStream::connect(address).await.unwrap();
            let _ = late.write_all(&frame(1_000)).await;
            let _ = late.shutdown().await;
            closed(&mut late).await;
            seen.extend(messages(&inbox));
        }
        listening.stop().await;
    }
}
