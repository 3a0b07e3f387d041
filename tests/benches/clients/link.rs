//! The connections of a stand-in (a lightweight substitute for a client agent). They use the same handshake, timeouts
//! and backoff as a real agent with a gossip key.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use base64::Engine as _;
use lictor_core::id::PeerId;
use lictor_core::rpc::Envelope;
use lictor_core::wire::{self, Content, HEADER_BYTES};
use lictor_runtime::tls::rustls::pki_types::{PrivatePkcs8KeyDer, ServerName};
use lictor_runtime::tls::rustls::{ServerConfig, crypto};
use lictor_runtime::tls::{Files, Material, TlsAcceptor, TlsConnector, unverified};
use ring::hmac;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep, timeout};

/// An input event for a stand-in client agent.
pub(crate) enum Event {
    Round { round: u8, begins: Instant },
    Message(Box<Envelope>),
}

/// The gossip key of the cluster.
const KEY: [u8; 16] = *b"only-for-a-bench";

/// The TLS exporter label. Both sides of a connection use it to derive the same secret.
const LABEL: &[u8] = b"EXPORTER-lictor-cluster-key";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
const BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// Returns the gossip key in the format of the `-encrypt` option.
pub(crate) fn encoded_key() -> String {
    base64::engine::general_purpose::STANDARD.encode(KEY)
}

/// A server's ID, and the port on which the server accepts connections from other agents.
pub(crate) struct Server {
    pub(crate) id: PeerId,
    pub(crate) address: SocketAddr,
}

/// Counts of the failed connections to one server.
#[derive(Default)]
struct Failures {
    refused: AtomicU64,
    timed_out: AtomicU64,
    is_killed: AtomicBool,
}

/// The state shared by all mock client agents in one worker process.
pub(crate) struct Network {
    pub(crate) servers: Vec<Server>,
    /// The number of calls that ended with an error, or without a reply.
    pub(crate) failed_calls: AtomicU64,
    failures: Vec<Failures>,
    connector: TlsConnector,
    acceptor: TlsAcceptor,
}

impl Network {
    pub(crate) fn new(servers: Vec<Server>) -> Self {
        let drawn = rcgen::generate_simple_self_signed(Vec::new()).expect("a certificate");
        let key = PrivatePkcs8KeyDer::from(drawn.signing_key.serialize_der());
        #[expect(deprecated, reason = "the agents use the same provider")]
        let builder = ServerConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()));
        let builder = builder.with_safe_default_protocol_versions().expect("versions of TLS").with_no_client_auth();
        let mut inbound = builder.with_single_cert(vec![drawn.cert.der().clone()], key.into()).expect("a valid key");
        inbound.send_tls13_tickets = 0;
        Self {
            failures: servers.iter().map(|_| Failures::default()).collect(),
            servers,
            failed_calls: AtomicU64::new(0),
            connector: unverified(&Material::load(&Files::default()).expect("no files are read")).into(),
            acceptor: Arc::new(inbound).into(),
        }
    }

    /// Excludes a killed server from the counts of failed connections.
    pub(crate) fn forget_failures_of(&self, server: usize) {
        self.failures[server].is_killed.store(true, Ordering::Relaxed);
    }

    /// Returns the connection failure counts as `(closed_by_server, timed_out)`, and resets them. Ignores connections
    /// to killed servers.
    pub(crate) fn take_failures(&self) -> (u64, u64) {
        let live = self.failures.iter().filter(|failures| !failures.is_killed.load(Ordering::Relaxed));
        live.fold((0, 0), |(refused, timed_out), failures| {
            let take = |count: &AtomicU64| count.swap(0, Ordering::Relaxed);
            (refused + take(&failures.refused), timed_out + take(&failures.timed_out))
        })
    }
}

/// Returns an HMAC that proves knowledge of the gossip key. `side` is 0 for the side that opened the connection, and 1
/// for the side that accepted it.
fn proof(side: u8, secret: &[u8; 32]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &KEY), &[&[side][..], &secret[..]].concat())
}

/// Starts a listener and returns its address. Servers connect to this listener to send their replies.
pub(crate) fn listen(ip: IpAddr, network: Arc<Network>, events: UnboundedSender<Event>) -> SocketAddr {
    let listener = std::net::TcpListener::bind((ip, 0)).expect("a loopback address");
    listener.set_nonblocking(true).expect("a socket");
    let listener = TcpListener::from_std(listener).expect("a socket");
    let address = listener.local_addr().expect("a bound socket");
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.expect("a free descriptor");
            tokio::spawn(accept(stream, network.clone(), events.clone()));
        }
    });
    address
}

async fn accept(mut stream: TcpStream, network: Arc<Network>, events: UnboundedSender<Event>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    stream.read_u8().await?;
    let mut stream = network.acceptor.accept(stream).await?;
    let secret = stream.get_ref().1.export_keying_material([0; 32], LABEL, None).map_err(io::Error::other)?;
    stream.read_exact(&mut [0; 32]).await?;
    stream.write_all(proof(1, &secret).as_ref()).await?;
    stream.flush().await?;
    receive(stream, &events).await
}

/// Reads messages from the connection and passes them to the mock client agent, until the connection fails.
async fn receive(mut stream: impl AsyncRead + Unpin, events: &UnboundedSender<Event>) -> io::Result<()> {
    loop {
        let mut header = [0; HEADER_BYTES];
        stream.read_exact(&mut header).await?;
        let mut body = vec![0; wire::body_length(&header).expect("a valid header")];
        stream.read_exact(&mut body).await?;
        if let Content::Packet(packet) = wire::decode_content(&header, &body).expect("a valid frame") {
            let _ = events.send(Event::Message(Box::new(packet.into_envelope())));
        }
    }
}

/// Returns a queue for sending frames to a server. A background task connects from `ip` whenever the queue has a frame
/// to send.
pub(crate) fn open(
    ip: IpAddr,
    server: usize,
    network: Arc<Network>,
    events: UnboundedSender<Event>,
) -> UnboundedSender<Vec<u8>> {
    let (queue, mut frames) = unbounded_channel();
    tokio::spawn(async move {
        let mut backoff = BACKOFF;
        while let Some(first) = frames.recv().await {
            let begun = Instant::now();
            let exchanging = exchange(ip, network.servers[server].address, &network, first, &mut frames, &events);
            let Err(error) = Box::pin(exchanging).await else { return };
            let Failures { refused, timed_out, .. } = &network.failures[server];
            let count = if error.kind() == io::ErrorKind::TimedOut { timed_out } else { refused };
            count.fetch_add(1, Ordering::Relaxed);
            while frames.try_recv().is_ok() {}
            backoff = if begun.elapsed() > MAX_BACKOFF { BACKOFF } else { (backoff * 2).min(MAX_BACKOFF) };
            sleep(backoff).await;
        }
    });
    queue
}

/// Opens a connection, and exchanges frames until the connection fails.
async fn exchange(
    from: IpAddr,
    to: SocketAddr,
    network: &Network,
    first: Vec<u8>,
    frames: &mut UnboundedReceiver<Vec<u8>>,
    events: &UnboundedSender<Event>,
) -> io::Result<()> {
    let socket = TcpSocket::new_v4().expect("a free descriptor");
    socket.bind((from, 0).into()).expect("a loopback address");
    let mut stream = timeout(CONNECT_TIMEOUT, socket.connect(to)).await??;
    stream.set_nodelay(true)?;
    let handshake = async {
        stream.write_all(b"K").await?;
        let name = ServerName::try_from("agent").expect("a valid name");
        let mut stream = network.connector.connect(name, stream).await?;
        let secret = stream.get_ref().1.export_keying_material([0; 32], LABEL, None).map_err(io::Error::other)?;
        stream.write_all(proof(0, &secret).as_ref()).await?;
        stream.flush().await?;
        let mut theirs = [0; 32];
        stream.read_exact(&mut theirs).await?;
        assert_eq!(theirs, proof(1, &secret).as_ref(), "the server has the gossip key");
        io::Result::Ok(stream)
    };
    let (reading, mut writing) = tokio::io::split(timeout(HANDSHAKE_TIMEOUT, handshake).await??);
    let sending = async {
        let mut next = Some(first);
        while let Some(mut bytes) = next {
            while let Ok(more) = frames.try_recv() {
                bytes.extend(more);
            }
            writing.write_all(&bytes).await?;
            writing.flush().await?;
            next = frames.recv().await;
        }
        io::Result::Ok(())
    };
    tokio::select! {
        end = receive(reading, events) => end,
        end = sending => end,
    }
}
