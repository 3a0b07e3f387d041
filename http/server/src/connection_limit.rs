//! Room for connections: who gets a place, and what becomes of those who get none. They are told so with status 429, and counted in
//! the log.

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

/// How long new connections wait for a place before they are refused. Clients that come and go need no longer.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Most refused clients whose request is awaited, so that they see the reason. Others get it at once, and may miss it.
const REFUSED_AT_ONCE: usize = 16;

/// Time for a refused client to say what it wants, and to read the reason.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Room for the connections of all listeners. Clones share it.
#[derive(Clone)]
pub(crate) struct Room {
    limit: usize,
    places: Arc<Semaphore>,
    /// The number of places that are kept free, because a reload has lowered the limit.
    withheld: Arc<AtomicUsize>,
    addresses: Addresses,
    per_address: AddressLimit,
    /// Whether all places have been taken for so long that nobody waits for one any more.
    is_full: Arc<AtomicBool>,
    refused: Arc<Semaphore>,
    /// Number of clients that got no place.
    turned_away: Arc<AtomicU64>,
}

/// Counts of a server's connections, which follow them.
#[derive(Clone)]
pub struct Connections(pub(crate) Room);

impl Connections {
    /// Returns how many are open.
    #[must_use]
    pub fn open(&self) -> usize {
        self.0.limit - self.0.places.available_permits()
    }

    /// Returns how many may be open.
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

    /// Returns how many were refused since the start.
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

/// Place of an open connection. Dropping it makes room for another one.
pub(crate) struct Place {
    _place: OwnedSemaphorePermit,
    _of_address: Option<admission::Place>,
}

/// Reason why a client gets no place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Full {
    /// So many connections are open.
    All(usize),
    /// So many are open from the client's address.
    Address(usize),
}

impl fmt::Display for Full {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All(limit) => write!(f, "{limit} connections are open, which is the limit"),
            Self::Address(limit) => {
                write!(f, "{limit} connections are open from there, the limit for one address")
            }
        }
    }
}

impl Full {
    /// Returns the response in full, as there is no request that it answers.
    fn response(self) -> String {
        let text = match self {
            // In Consul's words.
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

    /// Waits for a place for the next connection, which [`enter`](Self::enter) takes. Once all have been taken for a while, it
    /// returns at once, so that the next client is refused instead of left waiting.
    pub(crate) async fn wait(&self) {
        if self.places.available_permits() > 0 || self.is_full.load(Ordering::Relaxed) {
            return;
        }
        let is_full = timeout(TIMEOUT, self.places.acquire()).await.is_err();
        self.is_full.store(is_full, Ordering::Relaxed);
    }

    /// Takes a place for a connection. Unix sockets have no address.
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

    /// Returns a task that tells a client why it gets no place, and closes the connection; `None` if too many are being told, in
    /// which case that has been done as far as it takes no time.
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
                // What is left unread would reset the connection. A new socket has room for the response.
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

/// Answers the first request of a client, and reads what else it sends until it closes the connection.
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

/// Lines of the log about the refused connections of one listener.
#[derive(Default)]
pub(crate) struct Refusals(Repeated<Instant>);

impl Refusals {
    /// Logs that a client was refused, or counts it if there was such a line a short time ago.
    pub(crate) fn note(&mut self, client: &Client, why: Full) {
        if self.0.note(Instant::now()) {
            warn!("http: refused a connection from {client} with status 429: {why}");
        }
    }

    /// Logs how many were counted, each time when that is due. Never returns; it may be dropped at any time.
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
