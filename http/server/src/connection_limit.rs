//! Limits HTTP connections, in total and per client address.
//!
//! At a limit, a new connection takes the slot of an unused one, which the [`ConnectionTable`] chooses. If none can yield
//! at once, the new connection enters a small *reserve*, where the server reads the start of its request. The readiness
//! probe is answered from the reserve. An [urgent](URGENT) request moves to a table of its own, so that blocking queries
//! cost nobody a lock or a passing check. Any other request waits briefly for a slot, and then gets status 429.

use std::fmt;
use std::io::Cursor;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use lictor_core::admission::{ConnectionTable, FIRST_REQUEST_GRACE, Full, Outlook, Phase, Slot, Urgency};
use lictor_core::api::storage::Settings;
use lictor_core::log_text::RATE_LIMITED;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_util::either::Either;
use tracing::warn;

use crate::client::{Client, now};
use crate::connection_memory::TableLimits;
use crate::listener::Accepted;
use crate::options::Options;

/// How long a request waits for a slot before it is rejected. This is long enough for a short-lived connection to close.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The interval at which a waiting request tries to get a slot.
const RETRY: Duration = Duration::from_millis(10);

/// The time that an evicted connection has to read the input that has already arrived. Any timer suffices, because tokio
/// polls the sockets before it fires a timer.
const SETTLE: Duration = Duration::from_millis(1);

/// The number of connections in the reserve.
const RESERVE: usize = 16;

/// The number of requests in the reserve that may wait for a slot. The rest of the reserve stays available for probes.
const MAX_WAITING: usize = RESERVE / 2;

/// How long a connection in the reserve may take to send its request, and again to read the response.
pub(crate) const RESERVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The start of the readiness probe's request line. A space or a query follows.
const PROBE: &[u8] = b"GET /v1/agent/ready";

/// The paths of the requests that keep sessions and checks alive, or that remove them.
const URGENT: [&str; 11] = [
    "/v1/session/renew/",
    "/v1/session/destroy/",
    "/v1/agent/check/pass/",
    "/v1/agent/check/warn/",
    "/v1/agent/check/fail/",
    "/v1/agent/check/update/",
    "/v1/agent/check/deregister/",
    "/v1/agent/service/deregister/",
    "/v1/agent/service/maintenance/",
    "/v1/agent/maintenance",
    "/v1/catalog/deregister",
];

/// The number of bytes of a request line that suffice to recognize the probe and the urgent requests.
const START_BYTES: usize = 40;

/// How long an urgent request may keep its connection. This includes the wait for a new leader.
pub(crate) const URGENT_TIMEOUT: Duration = Duration::from_secs(15);

/// The connection slots of all listeners. Clones share the slots.
#[derive(Clone)]
pub(crate) struct ConnectionSlots {
    limit: usize,
    table: ConnectionTable,
    pub(crate) limits: Arc<TableLimits>,
    reserve: ConnectionTable,
    urgent: ConnectionTable,
    waiting: Arc<Semaphore>,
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
        self.0.table.open()
    }

    /// Returns the connection limit with which the server started.
    #[must_use]
    pub const fn limit(&self) -> usize {
        self.0.limit
    }

    /// Changes the total limit and the per-address limit for new connections. The total cannot exceed the
    /// [`limit`](Self::limit) with which the server started.
    pub fn set_limits(&self, total: usize, per_client: Option<usize>) {
        self.0.limits.update(|inputs| {
            inputs.total = total.min(self.0.limit);
            inputs.per_address = per_client;
        });
    }

    /// Lowers the limits for new connections to what fits into the agent's memory.
    pub fn set_memory(&self, memory: &Settings) {
        self.0.limits.update(|inputs| inputs.memory = *memory);
    }

    /// Returns the total limit for new connections, which may be below the [`limit`](Self::limit) at the start.
    #[must_use]
    pub fn current_limit(&self) -> usize {
        self.0.limits.total()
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

/// The place of a connection that has just been accepted.
pub(crate) enum Place {
    Slot(Slot),
    /// A slot in the reserve, and the reason why the connection has no regular slot.
    Reserve(Slot, Full),
}

/// The way in which a connection leaves the reserve. The stream still yields the whole request.
pub(crate) enum Admitted {
    /// The connection has got a regular slot.
    Regular(Accepted, Slot),
    /// The connection keeps its slot in the reserve, for one readiness probe.
    Probe(Accepted),
    /// The connection has got a slot for one urgent request.
    Urgent(Accepted, Slot),
}

impl ConnectionSlots {
    pub(crate) fn new(options: &Options) -> Self {
        let limit = options.max_connections;
        let table = ConnectionTable::new(limit, options.max_connections_per_client);
        Self {
            limit,
            limits: Arc::new(TableLimits::new(table.clone(), limit, options.max_connections_per_client)),
            table,
            // These connections use the descriptors that belong to no share.
            urgent: ConnectionTable::new((limit / 32).clamp(4, 128), None),
            reserve: ConnectionTable::new(RESERVE, Some(RESERVE)),
            waiting: Arc::new(Semaphore::new(MAX_WAITING)),
            rejected_count: Arc::default(),
        }
    }

    /// Finds a place for a new connection. `address` is `None` for Unix sockets. Waits only for evicted connections to
    /// close, so that no client delays the others.
    pub(crate) async fn enter(&self, address: Option<IpAddr>) -> Result<Place, Full> {
        let full = match take_slot(&self.table, address, Urgency::CanWait).await {
            Ok(slot) => return Ok(Place::Slot(slot)),
            Err(full) => full,
        };

        // A flood of new connections must not displace each other from the reserve while the table could take them.
        if self.reserve.open() >= MAX_WAITING
            && let Ok(slot) = take_slot(&self.table, address, Urgency::Now).await
        {
            return Ok(Place::Slot(slot));
        }
        // The reserve ignores addresses, so that a probe can displace any silent connection.
        let reserved = take_slot(&self.reserve, None, Urgency::Now).await;
        reserved.map(|slot| Place::Reserve(slot, full)).map_err(|_| full)
    }

    /// Handles a connection that has the slot `reserved` in the reserve. Returns `None` after a rejection.
    pub(crate) async fn admit(
        &self,
        mut stream: Accepted,
        client: &Client,
        reserved: &Slot,
        mut full: Full,
    ) -> Option<Admitted> {
        let start = tokio::select! {
            biased;
            start = timeout(RESERVE_TIMEOUT, read_start(&mut stream)) => start.ok().flatten(),
            () = evicted(reserved) => None,
        };
        let Some(start) = start else {
            self.note_rejection(client, full);
            let _ = stream.write_all(response(full).as_bytes()).now_or_never();
            return None;
        };
        reserved.activity().set_busy();
        if start.strip_prefix(PROBE).is_some_and(|rest| matches!(rest.first(), Some(b' ' | b'?'))) {
            return Some(Admitted::Probe(replay(start, stream)));
        }

        if is_urgent(&start)
            && let Ok(slot) = self.urgent.enter(client.ip, now(), Urgency::CanWait)
        {
            slot.activity().set(Phase::Receiving, now());
            return Some(Admitted::Urgent(replay(start, stream), slot));
        }

        // Polling `evicted` returns the slot to the reserve if it was evicted just before the request arrived.
        let outcome = tokio::select! {
            biased;
            outcome = self.wait_for_slot(client.ip) => outcome,
            () = evicted(reserved) => Err(full),
        };
        match outcome {
            Ok(slot) => {
                slot.activity().set(Phase::Receiving, now());
                return Some(Admitted::Regular(replay(start, stream), slot));
            }
            Err(latest) => full = latest,
        }

        self.note_rejection(client, full);
        // A rejected client is the first to lose its place in the reserve.
        reserved.activity().set(Phase::Silent, Duration::ZERO);
        tokio::select! {
            biased;
            _ = timeout(RESERVE_TIMEOUT, send_rejection(stream, full)) => {}
            () = evicted(reserved) => {}
        }
        None
    }

    /// Tries to get a regular slot for up to `TIMEOUT`.
    async fn wait_for_slot(&self, address: Option<IpAddr>) -> Result<Slot, Full> {
        let permit = self.waiting.try_acquire();
        let began = now();
        loop {
            let waited = now().saturating_sub(began);
            let can_wait = permit.is_ok() && waited < FIRST_REQUEST_GRACE + RETRY;
            let urgency = if can_wait { Urgency::CanWait } else { Urgency::Now };
            let full = match take_slot(&self.table, address, urgency).await {
                Ok(slot) => return Ok(slot),
                Err(full) => full,
            };

            // An address that uses all of its connections must slow down, so it gets its answer at once.
            let is_hopeless = full.is_per_address && full.outlook == Outlook::Busy;
            if is_hopeless || permit.is_err() || waited >= TIMEOUT {
                return Err(full);
            }
            sleep(RETRY).await;
        }
    }

    /// Rejects a connection that has not even got a slot in the reserve. A plain TCP client gets the response through a
    /// best-effort, non-blocking write.
    pub(crate) fn refuse(&self, stream: &Accepted, client: &Client, full: Full) {
        self.note_rejection(client, full);
        if let Either::Left(stream) = stream
            && !client.is_encrypted
        {
            // Closing with unread data would reset the connection. The response fits into the send buffer of a new socket.
            let _ = rustix::io::read(stream.get_ref(), &mut [0; 4096]);
            let _ = rustix::io::write(stream.get_ref(), response(full).as_bytes());
        }
    }

    fn note_rejection(&self, client: &Client, full: Full) {
        self.rejected_count.fetch_add(1, Ordering::Relaxed);
        warn!(target: RATE_LIMITED, "http: refused a connection from {client} with status 429: {full}");
    }
}

/// Completes when the connection in `slot` must close to make room. The caller must poll the connection first.
pub(crate) fn evicted(slot: &Slot) -> impl Future<Output = ()> {
    slot.evicted(|| sleep(SETTLE))
}

/// Takes a slot in `table`, and waits for earlier evictions if necessary.
async fn take_slot(table: &ConnectionTable, address: Option<IpAddr>, urgency: Urgency) -> Result<Slot, Full> {
    loop {
        match table.enter(address, now(), urgency) {
            Err(full) if full.outlook == Outlook::Closing => sleep(SETTLE).await,
            entered => return entered,
        }
    }
}

/// Returns whether the start of a request names an [`URGENT`] path. Old clients use GET for some of them.
fn is_urgent(start: &[u8]) -> bool {
    let target = start.strip_prefix(b"PUT ").or_else(|| start.strip_prefix(b"GET "));
    target.is_some_and(|target| URGENT.iter().any(|path| target.starts_with(path.as_bytes())))
}

/// Reads enough of a request to recognize its path. Returns `None` if the connection ends first.
async fn read_start(stream: &mut Accepted) -> Option<Vec<u8>> {
    let mut start = Vec::with_capacity(4096);
    while start.len() < START_BYTES && !start.contains(&b'\n') {
        stream.read_buf(&mut start).await.ok().filter(|length| *length > 0)?;
    }
    Some(start)
}

/// Returns a stream that yields `start` before the rest of `stream`.
fn replay(start: Vec<u8>, stream: Accepted) -> Accepted {
    let (input, output) = tokio::io::split(stream);
    Either::Right(Box::new(tokio::io::join(Cursor::new(start).chain(input), output)))
}

/// Sends the 429 response, then discards the client's input until the client closes the connection.
async fn send_rejection(mut stream: Accepted, full: Full) -> std::io::Result<()> {
    stream.write_all(response(full).as_bytes()).await?;
    stream.shutdown().await?;
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.map(drop)
}

/// Returns the 429 response as raw HTTP text. It is formatted here because a rejected connection never reaches hyper.
fn response(full: Full) -> String {
    let text = if full.is_per_address {
        // This is Consul's text.
        "Your IP is issuing too many concurrent connections, please rate limit your calls\n"
    } else {
        "Too many connections are open: try again later\n"
    };
    format!(
        "HTTP/1.1 429 Too Many Requests\r\nContent-Type: text/plain; charset=utf-8\r\nRetry-After: 1\r\n\
         Connection: close\r\nContent-Length: {}\r\n\r\n{text}",
        text.len()
    )
}
