//! Limits HTTP connections, in total and per client address. Connections over a limit are rejected with status 429 and
//! logged.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use lictor_core::admission::{self, AddressLimit, Addresses, LINE_EVERY, Repeated};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::either::Either;
use tracing::warn;

use crate::client::Client;
use crate::listener::{Accepted, BoxedStream, Handshake};
use crate::options::Options;

/// How long a new connection waits at the connection limit before it is rejected. This is long enough for a short-lived
/// connection to close and make space.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum number of concurrent graceful rejections. In a graceful rejection, the server reads the request before
/// responding, which ensures that the client sees the response. Beyond this limit, a plain TCP client gets the response
/// immediately and may miss it. Any other kind of connection is simply closed.
const MAX_PENDING_REJECTIONS: usize = 16;

/// The timeout for a rejected client. The client must send its request and read the response within this time.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The connection slots of all listeners. Clones share the slots.
#[derive(Clone)]
pub(crate) struct ConnectionSlots {
    limit: usize,
    places: Arc<Semaphore>,
    /// The number of slots that must stay unused because a configuration reload has lowered the limit.
    withheld: Arc<AtomicUsize>,
    /// The signal that a connection has closed.
    closed: Arc<Notify>,
    addresses: Addresses,
    per_address: AddressLimit,
    /// Whether a connection has timed out while waiting for a free slot. While this flag is set, new connections do not
    /// wait for a slot.
    is_full: Arc<AtomicBool>,
    refused: Arc<Semaphore>,
    /// The number of rejected connections.
    rejected_count: Arc<AtomicU64>,
}

/// A handle to the live connection counts of a server.
#[derive(Clone)]
pub struct Connections(pub(crate) ConnectionSlots);

impl Connections {
    /// Returns the number of open connections.
    #[must_use]
    pub fn open(&self) -> usize {
        self.0.limit - self.0.places.available_permits()
    }

    /// Returns the connection limit with which the server started.
    #[must_use]
    pub const fn limit(&self) -> usize {
        self.0.limit
    }

    /// Changes the total limit and the per-address limit for new connections. The total cannot exceed the
    /// [`limit`](Self::limit) with which the server started.
    pub fn set_limits(&self, total: usize, per_client: Option<usize>) {
        self.0.withheld.store(self.0.limit.saturating_sub(total), Ordering::Relaxed);
        self.0.is_full.store(false, Ordering::Relaxed);
        // The default for one address is a share of the current total.
        self.0.per_address.set(Some(Addresses::new(self.0.current_limit(), per_client).limit()));
    }

    /// Returns the number of connections rejected since the server started.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.0.rejected_count.load(Ordering::Relaxed)
    }
}

impl fmt::Debug for Connections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Connections({} of {})", self.open(), self.limit())
    }
}

/// The slot of an open connection. Dropping it frees the slot.
pub(crate) struct Place {
    _place: OwnedSemaphorePermit,
    _of_address: Option<admission::Place>,
    /// Declared last, so that the slot is free when the listeners wake.
    _closed: NotifyOnDrop,
}

struct NotifyOnDrop(Arc<Notify>);

impl Drop for NotifyOnDrop {
    fn drop(&mut self) {
        self.0.notify_waiters();
    }
}

/// The reason why a connection is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Full {
    /// The total limit has been reached. The value is that limit.
    All(usize),
    /// The per-address limit has been reached. The value is that limit.
    Address(usize),
}

impl fmt::Display for Full {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All(limit) => write!(f, "the limit of {limit} open connections has been reached"),
            Self::Address(limit) => {
                write!(f, "the client's IP address has reached the limit of {limit} open connections")
            }
        }
    }
}

impl Full {
    /// Returns the 429 response as raw HTTP text. It is formatted here because a rejected connection never reaches
    /// hyper.
    fn response(self) -> String {
        let text = match self {
            // This is Consul's text.
            Self::Address(_) => "Your IP is issuing too many concurrent connections, please rate limit your calls\n",
            Self::All(_) => "Too many connections are open: try again later\n",
        };
        format!(
            "HTTP/1.1 429 Too Many Requests\r\nContent-Type: text/plain; charset=utf-8\r\nRetry-After: 1\r\n\
             Connection: close\r\nContent-Length: {}\r\n\r\n{text}",
            text.len()
        )
    }
}

impl ConnectionSlots {
    pub(crate) fn new(options: &Options) -> Self {
        let limit = options.max_connections;
        Self {
            limit,
            places: Arc::new(Semaphore::new(limit)),
            withheld: Arc::default(),
            closed: Arc::default(),
            addresses: Addresses::new(limit, None),
            per_address: AddressLimit::new(options.max_connections_per_client),
            is_full: Arc::default(),
            refused: Arc::new(Semaphore::new(MAX_PENDING_REJECTIONS)),
            rejected_count: Arc::default(),
        }
    }

    fn current_limit(&self) -> usize {
        self.limit - self.withheld.load(Ordering::Relaxed)
    }

    fn has_free_slot(&self) -> bool {
        self.places.available_permits() > self.withheld.load(Ordering::Relaxed)
    }

    /// Waits up to `TIMEOUT` for a free slot, which [`enter`](Self::enter) can then take.
    ///
    /// A timeout marks the server as full until some connection obtains a slot. While the server is full, this method
    /// returns immediately, so that new clients are rejected without delay.
    pub(crate) async fn wait(&self) {
        if self.has_free_slot() || self.is_full.load(Ordering::Relaxed) {
            return;
        }
        let freed = async {
            loop {
                let closed = self.closed.notified();
                if self.has_free_slot() {
                    break;
                }
                closed.await;
            }
        };
        let is_full = timeout(TIMEOUT, freed).await.is_err();
        self.is_full.store(is_full, Ordering::Relaxed);
    }

    /// Takes a slot for a connection. `address` is `None` for Unix sockets.
    pub(crate) fn enter(&self, address: Option<IpAddr>) -> Result<Place, Full> {
        let place = Arc::clone(&self.places).try_acquire_owned().map_err(|_| Full::All(self.current_limit()))?;
        let withheld = self.withheld.load(Ordering::Relaxed);
        if self.places.available_permits() < withheld {
            return Err(Full::All(self.limit - withheld));
        }
        self.is_full.store(false, Ordering::Relaxed);
        let addresses = self.addresses.within(&self.per_address);
        let of_address = match address {
            Some(address) => Some(addresses.enter(address).ok_or(Full::Address(addresses.limit()))?),
            None => None,
        };
        Ok(Place { _place: place, _of_address: of_address, _closed: NotifyOnDrop(Arc::clone(&self.closed)) })
    }

    /// Returns a future that sends the 429 response and closes the connection. If too many rejections are in progress,
    /// closes the connection immediately and returns `None`. In that case, a plain TCP client gets the response through
    /// a best-effort, non-blocking write.
    pub(crate) fn refuse(
        &self,
        stream: Accepted,
        handshake: Option<Handshake>,
        why: Full,
    ) -> Option<impl Future<Output = ()> + Send + use<>> {
        self.rejected_count.fetch_add(1, Ordering::Relaxed);
        let response = why.response();
        let Ok(permit) = Arc::clone(&self.refused).try_acquire_owned() else {
            if let (Either::Left(stream), None) = (&stream, &handshake) {
                // Closing with unread data would reset the connection. The response fits into the send buffer of a new socket.
                let _ = rustix::io::read(stream, &mut [0; 4096]);
                let _ = rustix::io::write(stream, response.as_bytes());
            }
            return None;
        };
        Some(async move {
            // The connection is closed whether or not the response could be sent.
            let _ = timeout(REFUSAL_TIMEOUT, send_rejection(stream, handshake, &response)).await;
            drop(permit);
        })
    }
}

/// Responds to a client's first request, then discards its input until the client closes the connection.
async fn send_rejection(stream: Accepted, handshake: Option<Handshake>, response: &str) -> std::io::Result<()> {
    let mut stream: BoxedStream = match stream {
        Either::Left(stream) => Box::new(stream),
        Either::Right(stream) => stream,
    };
    if let Some(handshake) = handshake {
        let Ok(Some(secured)) = handshake(stream).await else { return Ok(()) };
        stream = secured;
    }
    let mut request = [0; 4096];
    if stream.read(&mut request).await? > 0 {
        stream.write_all(response.as_bytes()).await?;
        stream.shutdown().await?;
        while stream.read(&mut request).await? > 0 {}
    }
    Ok(())
}

/// A rate-limited log of the connections that one listener has rejected.
#[derive(Default)]
pub(crate) struct Refusals(Repeated<Instant>);

impl Refusals {
    /// Logs a rejected connection. If another rejection was logged recently, only counts this one.
    pub(crate) fn note(&mut self, client: &Client, why: Full) {
        if self.0.note(Instant::now()) {
            warn!("http: refused a connection from {client} with status 429: {why}");
        }
    }

    /// Periodically logs the number of rejections that were not logged individually. Never returns, and is cancel safe.
    pub(crate) async fn report(&mut self) -> ! {
        loop {
            match self.0.due() {
                Some(due) => sleep_until(due).await,
                None => std::future::pending().await,
            }
            if let Some(count) = self.0.rest(Instant::now()) {
                warn!("http: refused {count} more connections with status 429 within {LINE_EVERY:?}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn lowered_limit_behaves_like_the_initial_limit() {
        let slots = ConnectionSlots::new(&Options { max_connections: 8, ..Options::default() });
        Connections(slots.clone()).set_limits(4, None);
        let client = Some(IpAddr::from([192, 0, 2, 1]));
        let _open = [(); 3].map(|()| slots.enter(client).unwrap());
        assert_eq!(slots.enter(client).err(), Some(Full::Address(3)));

        let last = slots.enter(None).unwrap();
        let mut waiting = Box::pin(slots.wait());
        assert_eq!(waiting.as_mut().now_or_never(), None);
        drop(last);
        assert_eq!(waiting.now_or_never(), Some(()));
        assert!(slots.enter(None).is_ok());
    }
}
