//! Outbound connections: for each destination a bounded queue and a task that maintains one connection. Because servers
//! join, leave and move, idle connections are closed and their queues removed.

use std::collections::{HashMap, VecDeque};
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Buf, Bytes};
use lictor_core::gossip::{Encryption, Key};
use lictor_core::io::Input;
use lictor_core::raft::MessageKind;
use lictor_core::rpc::{Body, Envelope, ExecMessage, SentCall};
use lictor_core::wire;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use super::protection::Protection;
use super::roles::is_for_servers;
use super::window::WatchedStream;
use crate::event::Event;
use crate::tls::{ALERT, PeerTls, Proof, explain};

/// Most queued bytes for one peer, for messages and for snapshot pieces each. Beyond it, new messages are dropped: raft
/// sends again, and forwarded calls have their own deadline.
const QUEUE_BYTES: usize = wire::MAX_BODY_BYTES;

/// Most bytes that the system may hold unsent. A later message cannot overtake them.
const UNSENT_BYTES: u32 = 128 << 10;

/// Idle time after which an address is removed.
const IDLE: Duration = Duration::from_secs(120);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a TLS handshake, which takes several messages.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
const BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// Outbound connections to peers. Dropping it closes them.
pub(crate) struct Peers {
    runtime: tokio::runtime::Handle,
    lanes: HashMap<Destination, Lane>,
    /// Most lanes. A limit is needed because replies go to the address that a message names.
    limit: usize,
    protection: Protection,
    /// Queues with frames of which their tasks were not told yet.
    unflushed: Vec<Arc<Queue>>,
    /// The agent's queue, for reports of ended connections.
    events: Option<Sender<Event>>,
}

/// Destination of messages.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Destination {
    address: SocketAddr,
    /// What the peer must prove to be. Messages for servers and for any agent then take different connections.
    proof: Proof,
}

struct Lane {
    queue: Arc<Queue>,
    task: AbortHandle,
}

impl Peers {
    /// Returns an empty set. Its tasks run on `runtime`, for at most `limit` destinations at the same time.
    pub(crate) fn new(runtime: tokio::runtime::Handle, limit: usize, protection: Protection) -> Self {
        Self { runtime, lanes: HashMap::new(), limit, protection, unflushed: Vec::new(), events: None }
    }

    /// Has ended and failed connections reported to the agent.
    pub(crate) fn reporting_to(mut self, events: Sender<Event>) -> Self {
        self.events = Some(events);
        self
    }

    /// Authenticates connections by these keys from now on. Open connections are replaced when they are used next.
    pub(crate) fn authenticate(&self, encryption: Encryption) {
        self.protection.keys.replace(encryption);
    }

    /// Wakes the tasks that have something new to send. Woken for each message, they would make a system call for each.
    pub(crate) fn flush(&mut self) {
        self.unflushed.drain(..).for_each(|queue| queue.arrived.notify_one());
    }

    /// Sends a message by the next [`flush`](Self::flush), or drops it if the queue is full. Never blocks.
    pub(crate) fn send(&mut self, address: SocketAddr, envelope: Envelope) {
        self.send_with_proof(address, Proof::Server, envelope);
    }

    /// Sends a message to a server of another datacenter, as [`send`](Self::send) does.
    pub(crate) fn send_abroad(&mut self, address: SocketAddr, datacenter: &str, envelope: Envelope) {
        self.send_with_proof(address, Proof::ServerOf(datacenter.to_owned()), envelope);
    }

    /// Sends a message to a peer that must give this proof if the message is for servers alone.
    fn send_with_proof(&mut self, address: SocketAddr, of_servers: Proof, envelope: Envelope) {
        let must_be_server =
            self.protection.tls.as_ref().is_some_and(PeerTls::verifies_servers) && is_for_servers(&envelope.body);
        let to = Destination { address, proof: if must_be_server { of_servers } else { Proof::Agent } };
        if envelope.body.is_long() {
            return self.send_long(to, envelope);
        }
        let (bulk, call) = (is_bulk(&envelope.body), envelope.body.unrepeatable_call());
        let Some(mut frame) = encode(address, &envelope) else { return };
        if let Some(lane) = self.lanes.get(&to) {
            match lane.queue.push_with_call(frame, bulk, call) {
                Ok(is_first) => return self.unflushed.extend(is_first.then(|| lane.queue.clone())),
                Err(Closed(unsent)) => frame = unsent,
            }
        }
        if let Some(queue) = self.open_lane(to).map(|lane| lane.queue.clone()) {
            // A new task does not end before its idle time has passed.
            let _ = queue.push_with_call(frame, bulk, call);
            self.unflushed.push(queue);
        }
    }

    /// Has a long message encoded apart, one after the other for each destination. Later messages may overtake it.
    fn send_long(&mut self, to: Destination, envelope: Envelope) {
        let address = to.address;
        let open = self.lanes.get(&to).map(|lane| &lane.queue).filter(|queue| queue.announce()).cloned();
        let new = || self.open_lane(to).map(|lane| lane.queue.clone()).filter(|queue| queue.announce());
        let Some(queue) = open.or_else(new) else { return };
        self.runtime.spawn(async move {
            let turn = queue.long.lock().await;
            let encoding = tokio::task::spawn_blocking(move || encode(address, &envelope));
            if let Ok(Some(frame)) = encoding.await {
                // It was announced, so the queue is open.
                let _ = queue.push(frame, false);
                queue.arrived.notify_one();
            }
            queue.lock().announced -= 1;
            drop(turn);
        });
    }

    /// Starts a task for a destination, unless there are too many.
    fn open_lane(&mut self, to: Destination) -> Option<&Lane> {
        self.lanes.retain(|_, lane| !lane.queue.is_closed());
        if self.lanes.len() >= self.limit {
            let (address, limit) = (to.address, self.limit);
            tracing::debug!(
                "dropped a message to {address}: the limit of {limit} outbound peer connections has been reached"
            );
            return None;
        }
        let queue = Arc::new(Queue::default());
        let connecting = keep_connected(to.clone(), queue.clone(), self.protection.clone(), self.events.clone());
        let task = self.runtime.spawn(connecting).abort_handle();
        Some(self.lanes.entry(to).insert_entry(Lane { queue, task }).into_mut())
    }
}

impl Drop for Peers {
    fn drop(&mut self) {
        for lane in self.lanes.values() {
            lane.task.abort();
        }
    }
}

/// Encodes a message, unless it is larger than peers accept.
fn encode(address: SocketAddr, envelope: &Envelope) -> Option<Bytes> {
    let frame = wire::encode_frame(envelope);
    let fits = frame.len() <= wire::HEADER_BYTES + wire::MAX_BODY_BYTES;
    if !fits {
        tracing::warn!("dropped a message of {} bytes to {address}: it exceeds the maximum message size", frame.len());
    }
    fits.then_some(frame)
}

/// Returns whether a message may wait for all others. The pieces of snapshots and of command output are many and large.
/// A heartbeat that waited behind them on a slow link would come too late.
fn is_bulk(body: &Body) -> bool {
    match body {
        Body::Raft(message) => matches!(message.kind, MessageKind::Piece(_)),
        body => matches!(body, Body::Exec(ExecMessage::Piece { .. })),
    }
}

/// Frames that wait for a connection, or for its last write to complete.
#[derive(Default)]
struct Queue {
    waiting: Mutex<Waiting>,
    /// Held while a long message is encoded: the memory for one is enough.
    long: tokio::sync::Mutex<()>,
    arrived: Notify,
}

#[derive(Default)]
struct Waiting {
    frames: Frames,
    bulk: Frames,
    /// The calls among `frames` that must not be carried out twice.
    calls: Vec<SentCall>,
    /// Number of messages that are being encoded.
    announced: usize,
    /// Whether the task has ended, so that no more frames are accepted.
    closed: bool,
}

/// Frame that a closed queue did not accept.
#[derive(Debug)]
struct Closed(Bytes);

impl Queue {
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a frame, or drops it if the queue is full. Returns whether it is the only one, so that the task may be asleep.
    fn push(&self, frame: Bytes, bulk: bool) -> Result<bool, Closed> {
        self.push_with_call(frame, bulk, None)
    }

    /// Adds a frame as [`push`](Self::push) does, and remembers its call until the frame is taken.
    fn push_with_call(&self, frame: Bytes, bulk: bool, call: Option<SentCall>) -> Result<bool, Closed> {
        let mut waiting = self.lock();
        if waiting.closed {
            return Err(Closed(frame));
        }
        let was_empty = waiting.is_empty();
        let frames = if bulk { &mut waiting.bulk } else { &mut waiting.frames };
        if frames.bytes + frame.len() > QUEUE_BYTES && !frames.frames.is_empty() {
            return Ok(false);
        }
        frames.push(frame);
        waiting.calls.extend(call);
        Ok(was_empty)
    }

    /// Keeps the queue open for a frame that will follow. Returns false if it is closed.
    fn announce(&self) -> bool {
        let mut waiting = self.lock();
        waiting.announced += usize::from(!waiting.closed);
        !waiting.closed
    }

    /// Returns the next frames to send: all waiting frames, followed by at most one bulk frame. Thus neither kind
    /// delays the other for longer than one frame takes.
    fn take(&self) -> Frames {
        let mut waiting = self.lock();
        let mut frames = std::mem::take(&mut waiting.frames);
        waiting.calls.clear();
        if let Some(piece) = waiting.bulk.pop() {
            frames.push(piece);
        }
        frames
    }

    /// Drops all frames, and returns their calls.
    fn clear(&self) -> Vec<SentCall> {
        let mut waiting = self.lock();
        (waiting.frames, waiting.bulk) = Default::default();
        std::mem::take(&mut waiting.calls)
    }

    fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    /// Closes the queue if it is empty. Returns whether it is closed.
    fn close_if_empty(&self) -> bool {
        let mut waiting = self.lock();
        waiting.closed = waiting.is_empty() && waiting.announced == 0;
        waiting.closed
    }

    fn is_closed(&self) -> bool {
        self.lock().closed
    }

    /// Waits for a frame. Returns false if none arrives within the idle time.
    async fn wait(&self) -> bool {
        while self.is_empty() {
            if timeout(IDLE, self.arrived.notified()).await.is_err() {
                return !self.is_empty();
            }
        }
        true
    }
}

impl Waiting {
    fn is_empty(&self) -> bool {
        self.frames.frames.is_empty() && self.bulk.frames.is_empty()
    }
}

/// Frames as one buffer of many chunks, so that all waiting frames leave with one system call and without a copy.
#[derive(Default)]
struct Frames {
    frames: VecDeque<Bytes>,
    bytes: usize,
}

impl Frames {
    fn push(&mut self, frame: Bytes) {
        self.bytes += frame.len();
        self.frames.push_back(frame);
    }

    fn pop(&mut self) -> Option<Bytes> {
        let frame = self.frames.pop_front()?;
        self.bytes -= frame.len();
        Some(frame)
    }
}

impl Buf for Frames {
    fn remaining(&self) -> usize {
        self.bytes
    }

    fn chunk(&self) -> &[u8] {
        self.frames.front().map_or(&[], |frame| frame)
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut filled = 0;
        for (slice, frame) in slices.iter_mut().zip(&self.frames) {
            *slice = IoSlice::new(frame);
            filled += 1;
        }
        filled
    }

    fn advance(&mut self, mut count: usize) {
        self.bytes -= count;
        while count > 0 {
            let front = self.frames.front_mut().expect("cannot advance past the end of the queued bytes");
            if count < front.len() {
                front.advance(count);
                return;
            }
            count -= front.len();
            self.frames.pop_front();
        }
    }
}

/// Reason why a connection failed or ended.
#[derive(Debug)]
enum Failure {
    /// One side does not accept the other, which only an operator can change.
    Refused(String),
    Lost(io::Error),
    /// The peer has closed the connection.
    Closed,
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        explain(&error).map_or(Self::Lost(error), Self::Refused)
    }
}

/// Connects whenever there is something to send, with exponential backoff after failures. Ends after the idle time.
async fn keep_connected(to: Destination, queue: Arc<Queue>, protection: Protection, events: Option<Sender<Event>>) {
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
        if let Err(failure) = connect_and_send(&to, &queue, &protection).await {
            // The queued messages are stale, and their senders retry them if needed. A peer that closed may accept a new connection.
            let unsent = if matches!(failure, Failure::Closed) { Vec::new() } else { queue.clear() };
            match failure {
                Failure::Closed => tracing::debug!("peer {address} closed the connection"),
                // One line is enough for the operator, who must act.
                Failure::Refused(why) if last_refusal.as_ref() != Some(&why) => {
                    tracing::warn!("no connection to peer {address}: {why}");
                    last_refusal = Some(why);
                }
                Failure::Refused(why) => tracing::debug!("no connection to peer {address}: {why}"),
                Failure::Lost(error) => tracing::debug!("no connection to peer {address}: {error}"),
            }
            if let Some(events) = &events {
                // A stopped agent needs no report.
                let _ = events.send(Event::Input(Input::Disconnected { to: address, unsent }));
            }
        }
        // Only a connection that lasted shows that the peer is healthy. A peer that accepts and closes at once must not
        // be tried again without a pause.
        backoff = if begun.elapsed() > MAX_BACKOFF { BACKOFF } else { (backoff * 2).min(MAX_BACKOFF) };
        tokio::time::sleep(backoff).await;
    }
}

/// Opens a connection.
async fn connect(address: SocketAddr) -> io::Result<WatchedStream> {
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    let stream = connected.unwrap_or_else(|_| Err(late("the connection attempt timed out")))?;
    super::prepare(&stream);
    if let Err(error) = SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES) {
        tracing::debug!("cannot set TCP_NOTSENT_LOWAT on a peer connection: {error}");
    }
    Ok(WatchedStream::new(stream))
}

fn late(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, what)
}

/// Opens a connection and sends queued frames until it ends.
async fn connect_and_send(to: &Destination, queue: &Queue, protection: &Protection) -> Result<(), Failure> {
    let tls = protection.tls.as_ref();
    if let Some(issued) = tls.and_then(PeerTls::issued) {
        let available = timeout(HANDSHAKE_TIMEOUT, issued.available()).await;
        available.map_err(|_| late("auto_encrypt has not obtained a certificate yet"))?;
    }
    let stream = connect(to.address).await?;
    let Some((connector, name)) = tls.and_then(|tls| tls.connector(to.address.ip(), &to.proof)) else {
        let keys = protection.keys.outbound_keys();
        if !keys.is_empty() {
            return send_with_keys(to, queue, protection, stream, &keys).await;
        }
        tracing::debug!("connected to peer {}", to.address);
        let refusal =
            || "the peer requires authentication: set encrypt (the gossip key) or verify_outgoing (TLS)".to_owned();
        return send_frames(stream, queue, || true, refusal).await;
    };
    let secured = timeout(HANDSHAKE_TIMEOUT, connector.connect(name, stream)).await;
    let secured = secured.unwrap_or_else(|_| Err(late("the TLS handshake timed out")));
    let stream = secured.map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => {
            Failure::Refused("the peer does not accept TLS: check that it has a certificate".to_owned())
        }
        _ => error.into(),
    })?;
    tracing::debug!("connected to peer {} over TLS", to.address);
    let refusal = || {
        let name = tls.map_or("", PeerTls::server_name);
        format!(
            "the peer accepts this type of message only from servers, but this agent's certificate is not valid for \
             the server name {name}"
        )
    };
    send_frames(stream, queue, || true, refusal).await
}

/// Proves to a peer that we know a gossip key, and sends queued frames until the connection ends or another key becomes the
/// primary one. While keys are replaced, the peer may not know the first of our keys, and one of the others.
async fn send_with_keys(
    to: &Destination,
    queue: &Queue,
    protection: &Protection,
    stream: WatchedStream,
    keys: &[Key],
) -> Result<(), Failure> {
    let (mut first, mut refusal) = (Some(stream), None);
    for key in keys {
        let stream = match first.take() {
            Some(stream) => stream,
            None => connect(to.address).await?,
        };
        let secured = timeout(HANDSHAKE_TIMEOUT, protection.keys.connect(stream, key)).await;
        match secured.unwrap_or_else(|_| Err(late("the gossip key handshake timed out"))) {
            Ok(stream) => {
                tracing::debug!("connected to peer {} and authenticated with a gossip key", to.address);
                let is_current = || protection.keys.outbound_key().as_ref() == keys.first() && protection.keys.has(key);
                let refusal = || "the peer requires TLS: set verify_outgoing".to_owned();
                return send_frames(stream, queue, is_current, refusal).await;
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => refusal = Some(error.to_string()),
            Err(error) => return Err(error.into()),
        }
    }
    Err(Failure::Refused(refusal.unwrap_or_default()))
}

/// Sends queued frames until the connection breaks, the peer closes it, or it has been idle for too long. Peers send
/// nothing on a connection that they accepted but an alert if they refuse a message, so a read returns only at its end.
/// `refusal` words the alert. Once the connection is not current any more, nothing else is sent over it.
async fn send_frames(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    queue: &Queue,
    is_current: impl Fn() -> bool,
    refusal: impl Fn() -> String,
) -> Result<(), Failure> {
    let mut unexpected = [0; 1];
    loop {
        if !is_current() {
            return Ok(stream.shutdown().await?);
        }
        let mut frames = queue.take();
        if frames.has_remaining() {
            stream.write_all_buf(&mut frames).await?;
            // TLS may still hold the end of the last frame.
            stream.flush().await?;
            continue;
        }
        tokio::select! {
            // A frame that is written to a closed connection is lost, and its sender cannot tell.
            biased;
            end = stream.read(&mut unexpected) => return match end {
                Ok(1) if unexpected[0] == ALERT => Err(Failure::Refused(refusal())),
                Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error.into()),
                _ => Err(Failure::Closed),
            },
            something = queue.wait() => if !something {
                return Ok(stream.shutdown().await?);
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use lictor_core::id::{CallId, PeerId};
    use tokio::net::TcpListener;

    use super::*;
    use lictor_core::protocol::Protocol;

    const LANES: usize = 256;

    fn frames(parts: &[&'static str]) -> Frames {
        Frames {
            frames: parts.iter().map(|part| Bytes::from_static(part.as_bytes())).collect(),
            bytes: parts.iter().map(|part| part.len()).sum(),
        }
    }

    #[test]
    fn frames_are_one_buffer_for_any_write_size() {
        let all = b"abcdefghij";
        for step in 1..=all.len() {
            let mut frames = frames(&["abc", "d", "efghi", "j"]);
            let mut read = Vec::new();
            while frames.has_remaining() {
                let mut slices = [IoSlice::new(&[]); 2];
                let filled = frames.chunks_vectored(&mut slices);
                let offered: Vec<u8> = slices[..filled].iter().flat_map(|slice| slice.to_vec()).collect();
                let taken = offered.len().min(step);
                read.extend_from_slice(&offered[..taken]);
                frames.advance(taken);
            }
            assert_eq!(read, all);
            assert_eq!(frames.bytes, 0);
        }
    }

    fn taken(queue: &Queue) -> Vec<Bytes> {
        queue.take().frames.into()
    }

    #[test]
    fn full_queue_drops_the_newest_frame() {
        for bulk in [false, true] {
            let queue = Queue::default();
            queue.push(Bytes::from(vec![1; QUEUE_BYTES + 1]), bulk).unwrap();
            queue.push(Bytes::from_static(b"dropped"), bulk).unwrap();
            queue.push(Bytes::from_static(b"not its matter"), !bulk).unwrap();
            let lengths: Vec<_> = taken(&queue).iter().map(Bytes::len).collect();
            assert_eq!(lengths, if bulk { [14, QUEUE_BYTES + 1] } else { [QUEUE_BYTES + 1, 14] });
            queue.push(Bytes::from_static(b"kept"), bulk).unwrap();
            assert_eq!(queue.take().bytes, 4);
        }
    }

    #[test]
    fn bulk_frames_leave_one_by_one_behind_others() {
        let queue = Queue::default();
        for (text, bulk) in [("piece 0", true), ("heartbeat", false), ("piece 1", true), ("append", false)] {
            queue.push(Bytes::from_static(text.as_bytes()), bulk).unwrap();
        }
        assert_eq!(taken(&queue), ["heartbeat", "append", "piece 0"]);
        queue.push(Bytes::from_static(b"heartbeat"), false).unwrap();
        assert_eq!(taken(&queue), ["heartbeat", "piece 1"]);
        assert!(taken(&queue).is_empty() && queue.is_empty());
    }

    fn hello() -> Envelope {
        let (from, to) = (PeerId::numbered(1), PeerId::numbered(2));
        let body = Body::CancelForward { id: CallId(1), origin: 0 };
        Envelope {
            from,
            to,
            address: SocketAddr::from(([127, 0, 0, 1], 1)),
            cluster: 3,
            body,
            knows: Protocol::default(),
            reads: Protocol::default(),
        }
    }

    // The clock of these tests jumps ahead whenever nothing else can happen.

    #[tokio::test(start_paused = true)]
    async fn idle_address_is_removed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (there, moved) = (listener.local_addr().unwrap(), SocketAddr::from(([127, 0, 0, 1], 1)));
        let mut peers = Peers::new(tokio::runtime::Handle::current(), LANES, Protection::unkeyed(None));
        for _ in 0..2 {
            // One address refuses connections, and the other one becomes idle.
            peers.send(moved, hello());
            peers.send(there, hello());
            peers.flush();
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut bytes = Vec::new();
            stream.read_to_end(&mut bytes).await.unwrap();
            assert_eq!(bytes, wire::encode_frame(&hello()));
            tokio::time::sleep(IDLE + CONNECT_TIMEOUT + MAX_BACKOFF).await;
            assert!(peers.lanes.values().all(|lane| lane.queue.is_closed()), "a lane is still open");
        }
        // A new lane removes the closed ones.
        peers.send(SocketAddr::from(([127, 0, 0, 1], 2)), hello());
        peers.flush();
        assert_eq!(peers.lanes.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn addresses_are_limited() {
        let mut peers = Peers::new(tokio::runtime::Handle::current(), LANES, Protection::unkeyed(None));
        let address = |n: usize| SocketAddr::from(([127, 0, 0, 1], u16::try_from(n).unwrap() + 1));
        let destination = |n: usize| Destination { address: address(n), proof: Proof::Agent };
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
