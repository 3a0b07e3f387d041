//! Inbound connections. The first byte tells whether they begin with TLS, with a proof of the gossip key, with a request
//! for a certificate, or with a plain frame. A sender counts as unknown until its first valid frame.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use lictor_core::admission::{AddressLimit, Addresses};
use lictor_core::gossip::Received;
use lictor_core::io::Input;
use lictor_core::log_text::RATE_LIMITED;
use lictor_core::wire::{self, Frame, HEADER_BYTES, Malformed};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::protection::{Protection, Sender as Peer};
use crate::auto_encrypt::ENTRANCE;
use crate::event::Event;
use crate::gossip::Pool;
use crate::refusals::Refusals;
use crate::tls::{self, PeerIdentity};

/// Limit on the bytes of messages that the agent has not processed, over all connections. At the limit, connections are
/// not read, and their senders wait.
const UNREAD_BYTES: usize = 2 * wire::MAX_BODY_BYTES;

/// Limit on the bytes of frames that have not arrived whole, over all connections. At the limit, a sender waits, and is
/// closed if the rest of its frame is not there in time.
const UNFINISHED_BYTES: usize = 2 * wire::MAX_BODY_BYTES;

/// Size up to which an unfinished frame does not count.
const SMALL_BYTES: usize = 4 * READ_BYTES;

/// Unit of [`UNREAD_BYTES`], because a semaphore counts in 32 bits.
const SHARE_BYTES: usize = 1024;

/// Longest wait for the first frame of a connection, and for the rest of any frame.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Size of the read buffer.
const READ_BYTES: usize = 64 << 10;

/// The task that accepts connections, and the tasks that read from them.
pub(crate) struct Listening {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Listening {
    /// Starts to accept connections from a bound listener, up to these limits. Must be called within a tokio runtime.
    pub(crate) fn start(
        listener: std::net::TcpListener,
        events: Sender<Event>,
        limits: Limits,
        protection: Protection,
        pool: Pool,
    ) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let (stop, stopped) = oneshot::channel();
        let semaphore = |bytes| Arc::new(Semaphore::new(bytes / SHARE_BYTES));
        let (unread, unfinished) = (semaphore(UNREAD_BYTES), semaphore(UNFINISHED_BYTES));
        let receiver = Receiver { events, unread, unfinished, protection, pool };
        Ok(Self { stop, task: tokio::spawn(accept(listener, receiver, limits, stopped)) })
    }

    /// Closes the listener and all its connections, and waits until they are closed.
    pub(crate) async fn stop(self) {
        let _ = self.stop.send(());
        let _ = self.task.await;
    }
}

/// Most connections at the same time: in all, and from one address.
#[derive(Clone, Debug)]
pub(crate) struct Limits {
    pub(crate) all: usize,
    pub(crate) per_address: AddressLimit,
}

/// Accepts connections until the listener is stopped. Those beyond the limits are closed.
async fn accept(listener: TcpListener, receiver: Receiver, limits: Limits, mut stopped: oneshot::Receiver<()>) {
    let mut connections = JoinSet::new();
    let addresses = Addresses::new(limits.all, None);
    let mut refusals = Refusals::of(&listener);
    loop {
        let accepted = tokio::select! {
            biased;
            _ = &mut stopped => break,
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept() => accepted,
            never = refusals.report() => match never {},
        };
        match accepted {
            Ok((stream, from)) => {
                let from = SocketAddr::new(from.ip().to_canonical(), from.port());
                if connections.len() >= limits.all {
                    refusals.note(from, format_args!("the limit of {} open connections has been reached", limits.all));
                    continue;
                }
                let addresses = addresses.within(&limits.per_address);
                let Some(place) = addresses.enter(from.ip()) else {
                    refusals.note(
                        from,
                        format_args!("the limit of {} connections per IP address has been reached", addresses.limit()),
                    );
                    continue;
                };
                super::prepare(&stream);
                let connection = Connection { from, receiver: receiver.clone() };
                connections.spawn(async move {
                    connection.receive(stream).await;
                    drop(place);
                });
            }
            // Most likely there are no file descriptors left. An immediate retry would only waste CPU time.
            Err(error) => {
                tracing::warn!("cannot accept a connection from a peer: {error}");
                sleep(Duration::from_millis(100)).await;
            }
        }
    }
    connections.shutdown().await;
}

/// What all connections of a listener share.
#[derive(Clone)]
struct Receiver {
    events: Sender<Event>,
    unread: Arc<Semaphore>,
    unfinished: Arc<Semaphore>,
    protection: Protection,
    /// The gossip pool whose packets arrive here.
    pool: Pool,
}

struct Connection {
    from: SocketAddr,
    receiver: Receiver,
}

impl Connection {
    /// Receives messages until the peer closes the connection, is refused, sends an invalid frame, or times out.
    async fn receive(self, mut stream: TcpStream) {
        let mut first = [0];
        match timeout(TIMEOUT, stream.peek(&mut first)).await {
            Ok(Ok(1)) if first[0] == tls::HELLO => self.receive_encrypted(stream).await,
            Ok(Ok(1)) if first[0] == tls::KEYED => self.receive_keyed(stream).await,
            Ok(Ok(1)) if first[0] == ENTRANCE => self.receive_certificate_request(stream).await,
            Ok(Ok(1)) => self.read(&mut stream, Peer::new(PeerIdentity::Unknown)).await,
            Ok(Ok(_)) => {}
            Ok(Err(error)) => tracing::debug!("lost a connection from {}: {error}", self.from),
            Err(_) => tracing::debug!("closed a connection from {}: no data received for {TIMEOUT:?}", self.from),
        }
    }

    async fn receive_encrypted(self, stream: TcpStream) {
        let from = self.from;
        let Some((tls, acceptor)) = self.receiver.protection.tls.as_ref().and_then(|tls| Some((tls, tls.acceptor()?)))
        else {
            tracing::warn!(
                target: RATE_LIMITED,
                "refused a connection from {from}: the peer uses TLS, but this agent has no certificate"
            );
            return;
        };
        match tls::accept(acceptor, stream).await {
            Ok(mut stream) => {
                let sender = tls.identity(stream.get_ref().1.peer_certificates());
                tracing::debug!("{sender} connected from {from} over TLS");
                self.read(&mut stream, Peer::new(sender)).await;
            }
            Err(why) => tracing::warn!(target: RATE_LIMITED, "refused a connection from {from}: {why}"),
        }
    }

    async fn receive_certificate_request(self, stream: TcpStream) {
        let from = self.from;
        match self.receiver.protection.issuer.filter(|_| self.receiver.pool == Pool::Lan) {
            Some(issuer) => issuer.serve(stream, from).await,
            None => tracing::warn!(
                target: RATE_LIMITED,
                "refused a connection from {from}: the peer requests a certificate, but auto_encrypt.allow_tls is not set"
            ),
        }
    }

    async fn receive_keyed(self, stream: TcpStream) {
        match self.receiver.protection.keys.accept(stream).await {
            Ok((mut stream, key)) => {
                tracing::debug!("a peer connected from {} and authenticated with a gossip key", self.from);
                self.read(&mut stream, Peer { identity: PeerIdentity::Member, key: Some(key) }).await;
            }
            Err(why) => tracing::warn!(target: RATE_LIMITED, "refused a connection from {}: {why}", self.from),
        }
    }

    /// Reads frames to the end of the connection. The agent counts invalid ones.
    async fn read<S>(&self, stream: &mut S, sender: Peer)
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        if let Err(reason) = self.read_frames(stream, &sender).await {
            let from = Some(self.from);
            let _ = self.receiver.events.send(Event::Input(Input::InvalidFrame { from, reason }));
        }
    }

    async fn read_frames<S>(&self, stream: &mut S, sender: &Peer) -> Result<(), Malformed>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let mut buffer = BytesMut::with_capacity(READ_BYTES);
        let mut is_unknown = true;
        let mut deadline = Some(Instant::now() + TIMEOUT);
        let mut held = None;
        loop {
            while let Some((frame, length)) = next_frame(&mut buffer)? {
                is_unknown = false;
                let share = self.share(length).await;
                let input = match frame {
                    // On this port, datacenters exchange nothing but gossip.
                    Frame::Envelope(_) if self.receiver.pool == Pool::Wan => return Err(Malformed::Misdirected),
                    Frame::Envelope(envelope) => {
                        if let Some(why) = self.receiver.protection.refusal(sender, &envelope) {
                            tracing::warn!(target: RATE_LIMITED, "refused a message from {}: {why}", self.from);
                            tls::refuse(stream).await;
                            return Ok(());
                        }
                        Input::Message(envelope)
                    }
                    // TLS does not cover gossip.
                    Frame::Gossip(bytes) => self.receiver.pool.input(Received::Stream { from: self.from, bytes }),
                };
                if self.receiver.events.send(Event::Message(input, share)).is_err() {
                    return Ok(());
                }
            }
            if !is_unknown {
                deadline = (!buffer.is_empty()).then(|| Instant::now() + TIMEOUT);
            }
            if !self.hold(&mut held, buffer.len(), deadline).await {
                tracing::debug!(
                    "closed a connection from {}: the memory limit for partially received messages has been reached",
                    self.from
                );
                return Ok(());
            }
            buffer.reserve(READ_BYTES);
            let read = stream.read_buf(&mut buffer);
            let count = match deadline {
                Some(deadline) => match timeout_at(deadline, read).await {
                    Ok(count) => count,
                    Err(_) => {
                        tracing::debug!(
                            "closed a connection from {}: no complete, valid message received for {TIMEOUT:?}",
                            self.from
                        );
                        return Ok(());
                    }
                },
                None => read.await,
            };
            match count {
                Ok(0) => return Ok(()),
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!("lost a connection from {}: {error}", self.from);
                    return Ok(());
                }
            }
        }
    }

    /// Holds as much of the memory for unfinished frames as one takes. Returns false if there is none in time.
    async fn hold(&self, held: &mut Option<OwnedSemaphorePermit>, length: usize, deadline: Option<Instant>) -> bool {
        if length <= SMALL_BYTES {
            *held = None;
            return true;
        }
        let missing =
            length.div_ceil(SHARE_BYTES).saturating_sub(held.as_ref().map_or(0, OwnedSemaphorePermit::num_permits));
        let more = u32::try_from(missing).expect("the frame size limit keeps the number of permits within u32");
        let deadline = deadline.unwrap_or_else(|| Instant::now() + TIMEOUT);
        match timeout_at(deadline, self.receiver.unfinished.clone().acquire_many_owned(more)).await {
            Ok(Ok(permit)) => match held {
                Some(held) => held.merge(permit),
                none => *none = Some(permit),
            },
            _ => return false,
        }
        true
    }

    /// Waits for a share of the memory for unread messages.
    async fn share(&self, length: usize) -> OwnedSemaphorePermit {
        let shares = u32::try_from(length.div_ceil(SHARE_BYTES))
            .expect("the frame size limit keeps the number of permits within u32");
        self.receiver.unread.clone().acquire_many_owned(shares).await.expect("the semaphore is never closed")
    }
}

/// Takes the next complete frame out of the buffer. The header is checked as soon as it has arrived, so that an invalid
/// one neither reserves memory nor delays the close.
fn next_frame(buffer: &mut BytesMut) -> Result<Option<(Frame, usize)>, Malformed> {
    let Some(header) = buffer.first_chunk::<HEADER_BYTES>() else {
        return Ok(None);
    };
    let length = HEADER_BYTES + wire::body_length(header)?;
    if buffer.len() < length {
        return Ok(None);
    }
    let frame = wire::decode_body(header, &buffer[HEADER_BYTES..length])?;
    buffer.advance(length);
    Ok(Some((frame, length)))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use lictor_core::id::{CallId, PeerId};
    use lictor_core::protocol::Protocol;
    use lictor_core::rpc::{Body, Envelope};
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpSocket;

    use super::*;

    const CONNECTIONS: usize = 100;

    fn listen() -> (Listening, SocketAddr, Receiver<Event>) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (events, inbox) = channel();
        let limits = Limits { all: 2 * CONNECTIONS, per_address: AddressLimit::new(Some(CONNECTIONS)) };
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
            knows: Protocol::default(),
            reads: Protocol::default(),
        };
        wire::encode_frame(&envelope).to_vec()
    }

    fn messages(inbox: &Receiver<Event>) -> Vec<u64> {
        let number = |event| match event {
            Event::Message(Input::Message(Envelope { body: Body::CancelForward { id, .. }, .. }), _) => id.0,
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
    async fn frames_arrive_whole_from_any_pieces() {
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

    // The clock of these tests jumps ahead whenever nothing else can happen.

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
            // Refused as long as the closed connection is still counted.
            let mut late = TcpStream::connect(address).await.unwrap();
            let _ = late.write_all(&frame(1_000)).await;
            let _ = late.shutdown().await;
            closed(&mut late).await;
            seen.extend(messages(&inbox));
        }
        listening.stop().await;
    }
}
