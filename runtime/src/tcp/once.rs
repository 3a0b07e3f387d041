//! Sends gossip over TCP, for messages that are too large for a datagram or need reliable delivery. Each message uses a
//! new connection. As in Consul, TLS is not used, because gossip has its own encryption.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use lictor_core::gossip::{MAX_STREAM_LIFETIME, Received};
use lictor_core::wire;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::descriptors::gossip_streams;
use crate::error::describe;
use crate::gossip::Pool;
use crate::source::Source;
use crate::task_tracker::TaskTracker;

/// The timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for sending a message once the connection is established.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

const _: () = assert!(CONNECT_TIMEOUT.as_secs() + DELIVERY_TIMEOUT.as_secs() < MAX_STREAM_LIFETIME.as_secs());

/// Sends gossip messages over TCP.
#[derive(Debug)]
pub(crate) struct Streams {
    tasks: TaskTracker,
    pool: Pool,
    source: Source,
    /// The maximum number of concurrent connections. Except for joins, a member normally needs only a few.
    limit: usize,
    free: Arc<Semaphore>,
}

impl Streams {
    pub(crate) fn new(tasks: TaskTracker, pool: Pool, source: Source) -> Self {
        let limit = gossip_streams();
        Self { tasks, pool, source, limit, free: Arc::new(Semaphore::new(limit)) }
    }

    /// Sends a gossip message in the background. If delivery fails, the agent receives [`Received::Unreachable`].
    pub(crate) fn send(&self, to: SocketAddr, bytes: &[u8]) {
        let (tasks, pool) = (self.tasks.clone(), self.pool);
        let slot = match self.slot(bytes) {
            Ok(slot) => slot,
            Err(reason) => return tasks.send(pool.input(Received::Unreachable { to, reason })),
        };
        let source = self.source;
        let frame = wire::gossip_frame(bytes);
        self.tasks.spawn(async move {
            let delivered = deliver(source, to, &frame).await;
            // The agent may answer the report with another message.
            drop(slot);
            if let Err(reason) = delivered {
                tracing::debug!("cannot deliver a gossip message to {to}: {reason}");
                tasks.send(pool.input(Received::Unreachable { to, reason }));
            }
        });
    }

    /// Acquires a permit for a new connection. Fails if the message is too large or the connection limit has been
    /// reached.
    fn slot(&self, bytes: &[u8]) -> Result<OwnedSemaphorePermit, String> {
        if bytes.len() > wire::MAX_BODY_BYTES {
            return Err(format!("the message of {} bytes exceeds the maximum message size", bytes.len()));
        }
        self.free
            .clone()
            .try_acquire_owned()
            .map_err(|_| format!("the limit of {} concurrent gossip connections has been reached", self.limit))
    }
}

async fn deliver(source: Source, to: SocketAddr, frame: &[u8]) -> Result<(), String> {
    let connected = source.connect(to, CONNECT_TIMEOUT).await;
    let connected = connected.map_err(|_| "connect: timed out".to_owned())?;
    let stream = connected.map_err(|error| format!("connect: {}", describe(&error)))?;
    let delivered = timeout(DELIVERY_TIMEOUT, write_frame(stream, frame)).await;
    let delivered = delivered.map_err(|_| "connected, but timed out sending the message".to_owned())?;
    delivered.map_err(|error| format!("connected, but failed to send the message: {}", describe(&error)))
}

/// Writes a frame and waits for the peer to close the connection. The peer sends no reply, and closes the connection
/// once it has read the frame.
async fn write_frame(mut stream: TcpStream, frame: &[u8]) -> io::Result<()> {
    stream.write_all(frame).await?;
    stream.shutdown().await?;
    let closed = stream.read(&mut [0; 1]).await;
    closed.map(|_| ())
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use lictor_core::io::Input;

    use super::*;
    use crate::event::Event;
    use crate::task_tracker::TaskTrackerEnd;
    use crate::tcp::{Limits, Listening, Protection};

    const TIMEOUT: Duration = Duration::from_secs(30);

    fn streams() -> (Streams, Receiver<Event>, TaskTrackerEnd) {
        let (events, inbox) = channel();
        let (tasks, end) = TaskTracker::new(tokio::runtime::Handle::current(), events);
        (Streams::new(tasks, Pool::Lan, Source::default()), inbox, end)
    }

    fn unreachable(inbox: &Receiver<Event>) -> (SocketAddr, String) {
        match inbox.recv_timeout(TIMEOUT) {
            Ok(Event::Input(Input::Unreachable { to, reason })) => (to, reason),
            other => panic!("unexpected: {other:?}"),
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn gossip_of_any_length_arrives_at_a_listener() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let to = listener.local_addr().unwrap();
        let (events, theirs) = channel();
        let listening =
            Listening::start(listener, events, Limits::new(100, None), Protection::unkeyed(None), Pool::Lan).unwrap();
        let (streams, mine, end) = streams();
        for length in [0, 5, 3 << 20] {
            streams.send(to, &vec![9; length]);
            match theirs.recv_timeout(TIMEOUT) {
                Ok(Event::Message(Input::Stream { bytes, .. }, _)) => assert_eq!(bytes.len(), length),
                other => panic!("unexpected: {other:?}"),
            }
        }
        drop(streams);
        end.end().await;
        listening.stop().await;
        assert!(mine.try_recv().is_err(), "something is said to be unreachable");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn undelivered_gossip_is_reported() {
        let (streams, inbox, _end) = streams();
        // A socket that is bound but not listening refuses connections, and keeps other tests from taking the port.
        let refusing = tokio::net::TcpSocket::new_v4().unwrap();
        refusing.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let to = refusing.local_addr().unwrap();
        streams.send(to, b"hello");
        assert_eq!(unreachable(&inbox), (to, "connect: connection refused".to_owned()));
        // The peer accepts the connection and closes it without reading.
        let rude = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let to = rude.local_addr().unwrap();
        streams.send(to, &vec![0; 8 << 20]);
        drop(rude.accept().unwrap());
        assert_eq!(unreachable(&inbox).0, to);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn concurrent_deliveries_are_limited() {
        let (streams, inbox, end) = streams();
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let to = silent.local_addr().unwrap();
        for _ in 0..streams.limit {
            streams.send(to, b"hello");
        }
        assert!(inbox.try_recv().is_err());
        streams.send(to, b"one too many");
        assert_eq!(unreachable(&inbox).0, to);
        drop(streams);
        end.end().await;
        assert!(inbox.try_recv().is_err(), "a delivery cancelled at the end is reported");
    }
}
