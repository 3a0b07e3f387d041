//! Connection limits, in total and per client address. Connections over a limit are rejected with status 429 and counted in the log.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use lictor_core::admission::{self, AddressLimit, Addresses, LINE_EVERY, Repeated};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::either::Either;
use tracing::warn;

use crate::client::Client;
use crate::listener::{Accepted, BoxedStream, Handshake};
use crate::options::Options;

/// How long new connections wait for a slot before they are rejected. Short-lived connections free a slot within this time.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum number of rejected connections on which the server waits for the request, so that the client sees the response. Further
/// plain TCP clients get the response immediately and may miss it. Other connections are just closed.
const REFUSED_AT_ONCE: usize = 16;

/// The time that a rejected client has to send its request and read the response.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The connection slots of all listeners. Clones share the slots.
#[derive(Clone)]
pub(crate) struct Room {
    limit: usize,
    places: Arc<Semaphore>,
    /// The number of slots that are kept free because a reload has lowered the limit.
    withheld: Arc<AtomicUsize>,
    addresses: Addresses,
    per_address: AddressLimit,
    /// Whether a wait for a slot has timed out. While this is set, new connections do not wait.
    is_full: Arc<AtomicBool>,
    refused: Arc<Semaphore>,
    /// The number of rejected connections.
    turned_away: Arc<AtomicU64>,
}

/// A handle to the live connection counts of a server.
#[derive(Clone)]
pub struct Connections(pub(crate) Room);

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

    /// Changes the limits for new connections: in total, and from one address. The total cannot exceed the
    /// [`limit`](Self::limit) with which the server started.
    pub fn set_limits(&self, total: usize, per_client: Option<usize>) {
        self.0.withheld.store(self.0.limit.saturating_sub(total), Ordering::Relaxed);
        self.0.per_address.set(per_client);
    }

    /// Returns the number of connections rejected since the server started.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.0.turned_away.load(Ordering::Relaxed)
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
}

/// The reason why a connection is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Full {
    /// The total limit, which has this value, is reached.
    All(usize),
    /// The limit for the client's address, which has this value, is reached.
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
    /// Returns the raw HTTP response. A rejected connection is never passed to hyper.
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

impl Room {
    pub(crate) fn new(options: &Options) -> Self {
        let limit = options.max_connections;
        Self {
            limit,
            places: Arc::new(Semaphore::new(limit)),
            withheld: Arc::default(),
            addresses: Addresses::new(limit, None),
            per_address: AddressLimit::new(options.max_connections_per_client),
            is_full: Arc::default(),
            refused: Arc::new(Semaphore::new(REFUSED_AT_ONCE)),
            turned_away: Arc::default(),
        }
    }

    /// Waits for a free slot, which [`enter`](Self::enter) then takes. After one wait has timed out, this returns immediately until a slot
    /// is taken again, so that further clients are rejected instead of left waiting.
    pub(crate) async fn wait(&self) {
        if self.places.available_permits() > 0 || self.is_full.load(Ordering::Relaxed) {
            return;
        }
        let is_full = timeout(TIMEOUT, self.places.acquire()).await.is_err();
        self.is_full.store(is_full, Ordering::Relaxed);
    }

    /// Takes a slot for a connection. `address` is `None` for Unix sockets.
    pub(crate) fn enter(&self, address: Option<IpAddr>) -> Result<Place, Full> {
        let place = Arc::clone(&self.places).try_acquire_owned().map_err(|_| Full::All(self.limit))?;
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
        Ok(Place { _place: place, _of_address: of_address })
    }

    /// Returns a task that sends the 429 response and closes the connection. If too many such tasks are running, closes the connection and
    /// returns `None`; on plain TCP it first attempts a non-blocking write of the response.
    pub(crate) fn refuse(
        &self,
        stream: Accepted,
        handshake: Option<Handshake>,
        why: Full,
    ) -> Option<impl Future<Output = ()> + Send + use<>> {
        self.turned_away.fetch_add(1, Ordering::Relaxed);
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
            // The connection is closed in any case.
            let _ = timeout(REFUSAL_TIMEOUT, tell(stream, handshake, &response)).await;
            drop(permit);
        })
    }
}

/// Responds to a client's first request, then discards its input until the client closes the connection.
async fn tell(stream: Accepted, handshake: Option<Handshake>, response: &str) -> std::io::Result<()> {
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

/// The rate-limited log of one listener's rejected connections.
#[derive(Default)]
pub(crate) struct Refusals(Repeated<Instant>);

impl Refusals {
    /// Logs a rejected connection, or only counts it if another one was logged recently.
    pub(crate) fn note(&mut self, client: &Client, why: Full) {
        if self.0.note(Instant::now()) {
            warn!("http: refused a connection from {client} with status 429: {why}");
        }
    }

    /// Periodically logs the number of rejections that were only counted. Never returns, and is cancel safe.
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
