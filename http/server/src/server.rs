//! Accepts HTTP connections and passes them to warp, adding a connection limit, a header timeout and graceful shutdown.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use futures_util::TryFutureExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use lictor_core::admission::{self, Full, Slot};
use lictor_core::api::{Completion, Submission};
use lictor_core::log_text::RATE_LIMITED;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::either::Either;
use tracing::{debug, warn};
use warp::http::Request;

use crate::backend::Backend;
use crate::client::{Client, ClientStream, now};
use crate::connection_limit::{
    Admitted, ConnectionSlots, Connections, Place, RESERVE_TIMEOUT, URGENT_TIMEOUT, evicted,
};
use crate::connection_memory::release_read_buffer;
use crate::handler::{Handler, Shared};
use crate::header_timer::HeaderTimer;
use crate::hooks::Hooks;
use crate::listener::{Accepted, Handshake, Listener};
use crate::long_heads::HEAD_BYTES;
use crate::memory::Pool;
use crate::options::Options;

/// The delay after a failed accept. The most likely cause is that the process ran out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The maximum number of headers in a request. A higher limit would slow down every request, because the parser
/// initializes a table of this length each time.
const MAX_HEADERS: usize = 1024;

/// How long a draining server keeps an idle connection. A busy client sends its next request within this time, and the
/// response tells it to reconnect. Closing at once could break that request, and clients do not repeat writes.
const IDLE_GRACE: Duration = Duration::from_millis(100);

/// How long a draining server waits for the first request of a connection that it has accepted. Clients repeat no
/// request that fails on a new connection.
const FIRST_REQUEST_GRACE: Duration = Duration::from_secs(1);

/// The time for a handshake, by which the connection limit extends the grace of a new connection.
const HANDSHAKE_GRACE: Duration = Duration::from_millis(750);

/// The state of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Serving,
    /// The server finishes its connections, and another process will accept the new ones.
    Draining,
    Stopping,
}

/// A running HTTP server. Dropping it closes all connections immediately. Use [`shutdown`](Self::shutdown) to stop
/// gracefully.
#[derive(Debug)]
pub struct Server {
    stop: watch::Sender<Phase>,
    shared: Arc<Shared>,
    connections: Connections,
    listeners: JoinSet<JoinSet<()>>,
    /// The connections of the listeners that have stopped accepting.
    remaining: Vec<JoinSet<()>>,
}

impl Server {
    /// Starts serving HTTP on all `listeners`. Must be called within a tokio runtime.
    ///
    /// The server uses `call` to make calls to the agent, and drops the returned future if the client disconnects.
    /// `hooks` handles the requests that are meant for the host process.
    pub fn start<F, Fut>(listeners: Vec<impl Into<Listener>>, options: &Options, hooks: Hooks, call: F) -> Self
    where
        F: Fn(Submission) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Completion> + Send + 'static,
    {
        let listeners = listeners.into_iter().map(Into::into).collect();
        Self::serve(listeners, options, hooks, Backend::new(move |submission| Box::pin(call(submission))))
    }

    fn serve(listeners: Vec<Listener>, options: &Options, hooks: Hooks, call: Backend) -> Self {
        let shared = Arc::<Shared>::default();
        let head_bytes = hooks.memory_limit.map_or(HEAD_BYTES, |limit| (limit / 4).min(HEAD_BYTES as u64) as usize);
        let handler = Arc::new(Handler::new(call, options, hooks, Arc::clone(&shared)));
        let mut builder = http1::Builder::new();
        builder
            .header_read_timeout(options.header_timeout)
            .max_headers(MAX_HEADERS)
            // Capitalize header names as Consul does, because users search for them with case-sensitive tools.
            .title_case_headers(true);
        let builder = Arc::new(builder);
        let heads = Pool::new(head_bytes);
        let slots = ConnectionSlots::new(options);
        let stop = watch::Sender::new(Phase::Serving);
        let mut running = JoinSet::new();
        for listener in listeners {
            let (handler, builder) = (Arc::clone(&handler), Arc::clone(&builder));
            let heads = heads.clone();
            let connection = move |stream: Accepted, client: Arc<Client>, stop| {
                let stream = ClientStream::new(stream, Arc::clone(&client), heads.clone());
                let handler = Arc::clone(&handler);
                let own_client = Arc::clone(&client);
                let service = service_fn(move |mut request: Request<Incoming>| {
                    release_read_buffer(&mut request);
                    let served = client.served();
                    handler.call(request, &client).map_ok(|response| response.map(|body| served.until_the_end_of(body)))
                });
                let serving = http1::Builder::clone(&builder)
                    .timer(HeaderTimer::new())
                    .serve_connection(TokioIo::new(stream), service);
                async move {
                    let mut serving = pin!(serving);
                    let ended = tokio::select! {
                        biased;
                        ended = serving.as_mut() => Ok(ended),
                        phase = stop_requested_in_task(stop) => Err(phase),
                    };
                    let ended = match ended {
                        Ok(ended) => ended,
                        Err(Phase::Draining) => {
                            // Boxing keeps the timers out of every connection's future.
                            Box::pin(drain_connection(serving, &own_client, http1::Connection::graceful_shutdown)).await
                        }
                        Err(_) => {
                            serving.as_mut().graceful_shutdown();
                            serving.await
                        }
                    };
                    if let Err(error) = ended {
                        debug!(target: RATE_LIMITED, "http: connection ended: {error}");
                    }
                }
            };
            running.spawn(accept(listener, options.body_stall, slots.clone(), stop.subscribe(), connection));
        }
        Self { stop, shared, connections: Connections(slots), listeners: running, remaining: Vec::new() }
    }

    /// Returns the number of requests that have been rejected with status 403. The cause is either a missing permission
    /// or a forbidden origin.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.shared.refused.load(Ordering::Relaxed)
    }

    /// Returns a handle to the server's connection counts.
    #[must_use]
    pub fn connections(&self) -> Connections {
        self.connections.clone()
    }

    /// Stops accepting connections, and waits up to `limit` until the open ones have ended, before a restart. Each
    /// connection ends with its next response or after a short idle time. A request that crosses the closing of an idle
    /// connection gets no response. Streams are cut off.
    ///
    /// New connections wait for a process that holds [duplicates](Listener::duplicate) of the sockets, so the files of
    /// Unix sockets stay. The caller must end the blocking queries, and then call [`shutdown`](Self::shutdown).
    pub async fn drain(&mut self, limit: Duration) {
        self.shared.is_draining.store(true, Ordering::Relaxed);
        self.stop.send_replace(Phase::Draining);
        let _ = timeout(limit, self.connections_ended()).await;
    }

    /// Stops accepting connections and waits up to `grace` for the requests in progress. Then closes the remaining
    /// connections, which mostly hold blocking queries.
    pub async fn shutdown(mut self, grace: Duration) {
        self.stop.send_replace(Phase::Stopping);
        // Dropping the server closes the remaining connections.
        let _ = timeout(grace, self.connections_ended()).await;
    }

    /// Waits until all listeners have stopped and all connections have ended. This method is cancel safe.
    async fn connections_ended(&mut self) {
        while let Some(Ok(connections)) = self.listeners.join_next().await {
            self.remaining.push(connections);
        }
        for connections in &mut self.remaining {
            while connections.join_next().await.is_some() {}
        }
    }
}

/// Serves a connection until its last response. `close_if_idle` must let a request in progress finish.
async fn drain_connection<C>(
    mut serving: Pin<&mut C>,
    client: &Client,
    close_if_idle: fn(Pin<&mut C>),
) -> hyper::Result<()>
where
    C: Future<Output = hyper::Result<()>>,
{
    client.begin_draining();
    let mut grace = if client.has_requested() { IDLE_GRACE } else { FIRST_REQUEST_GRACE };
    loop {
        // A response that began before the drain lacks `Connection: close`, so the idle time must follow its end.
        let was_busy = client.activity.phase() == admission::Phase::Busy;
        if let Ok(ended) = timeout(grace, serving.as_mut()).await {
            return ended;
        }
        if client.is_streaming() {
            return Ok(());
        }
        if !was_busy {
            close_if_idle(serving.as_mut());
        }
        // The request in progress may still turn into a stream.
        grace = IDLE_GRACE;
    }
}

/// Accepts connections until the server stops. Returns the tasks of the connections that are still open.
async fn accept<C, Fut>(
    listener: Listener,
    stall: Duration,
    slots: ConnectionSlots,
    stop: watch::Receiver<Phase>,
    connection: C,
) -> JoinSet<()>
where
    C: Fn(Accepted, Arc<Client>, watch::Receiver<Phase>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = ()> + Send + 'static,
{
    let mut open = JoinSet::new();
    let mut stopped = pin!(stop_requested(stop.clone()));
    let service = Arc::new(Service { slots, handshake: listener.handshake.clone(), stop, connection });
    loop {
        let accepted = tokio::select! {
            biased;
            phase = &mut stopped => Err(phase),
            accepted = listener.accept(stall) => Ok(accepted),
        };
        let accepted = match accepted {
            Ok(accepted) => accepted,
            Err(Phase::Draining) => {
                listener.close_keeping_file();
                return open;
            }
            Err(_) => return open,
        };
        while open.try_join_next().is_some() {}

        let (stream, mut client) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!("http: cannot accept connections: {error}");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        client.is_encrypted = service.handshake.is_some();
        let service = Arc::clone(&service);
        // In-process connections use no file descriptors, so they do not count towards the limit.
        if listener.is_within_process() {
            open.spawn(async move { service.serve_unlimited(stream, client).await });
            continue;
        }
        match service.slots.enter(client.ip).await {
            Ok(Place::Slot(slot)) => drop(open.spawn(async move { service.serve(stream, client, slot).await })),
            Ok(Place::Reserve(slot, full)) => {
                open.spawn(async move { service.serve_from_reserve(stream, client, slot, full).await });
            }
            Err(full) => service.slots.refuse(&stream, &client, full),
        }
    }
}

/// The state that the connections of one listener share.
struct Service<C> {
    slots: ConnectionSlots,
    handshake: Option<Handshake>,
    stop: watch::Receiver<Phase>,
    /// The function that serves HTTP on a connection after the handshake.
    connection: C,
}

impl<C, Fut> Service<C>
where
    C: Fn(Accepted, Arc<Client>, watch::Receiver<Phase>) -> Fut + Send + Sync,
    Fut: Future<Output = ()> + Send,
{
    /// Serves a connection that needs no slot.
    async fn serve_unlimited(&self, stream: Accepted, client: Client) {
        let stream = match &self.handshake {
            None => Some(stream),
            Some(handshake) => secure(handshake, stream, &client, self.stop.clone()).await,
        };
        if let Some(stream) = stream {
            (self.connection)(stream, Arc::new(client), self.stop.clone()).await;
        }
    }

    /// Serves a connection that has a regular slot.
    async fn serve(&self, stream: Accepted, client: Client, slot: Slot) {
        if let Some(stream) = self.secure_in(&slot, stream, &client).await {
            self.serve_until_evicted(stream, client, &slot).await;
        }
    }

    /// Serves a connection that has only a slot in the reserve.
    async fn serve_from_reserve(&self, stream: Accepted, client: Client, reserved: Slot, full: Full) {
        let Some(stream) = self.secure_in(&reserved, stream, &client).await else { return };
        match self.slots.admit(stream, &client, &reserved, full).await {
            Some(Admitted::Regular(stream, slot)) => {
                drop(reserved);
                self.serve_until_evicted(stream, client, &slot).await;
            }
            Some(Admitted::Probe(stream)) => {
                // The connection ends with its first response.
                client.begin_draining();
                let _ = timeout(RESERVE_TIMEOUT, self.serve_until_evicted(stream, client, &reserved)).await;
            }
            Some(Admitted::Urgent(stream, slot)) => {
                drop(reserved);
                client.begin_draining();
                let _ = timeout(URGENT_TIMEOUT, self.serve_until_evicted(stream, client, &slot)).await;
            }
            None => {}
        }
    }

    async fn serve_until_evicted(&self, stream: Accepted, mut client: Client, slot: &Slot) {
        let _charge = client.is_encrypted.then(|| self.slots.limits.charge_encryption());
        client.activity = slot.activity().clone();
        let client = Arc::new(client);
        tokio::select! {
            biased;
            () = (self.connection)(stream, Arc::clone(&client), self.stop.clone()) => {}
            () = evicted(slot) => log_eviction(&client),
        }
    }

    /// Performs the listener's handshake, if it has one. Returns `None` if the connection has ended or been evicted.
    async fn secure_in(&self, slot: &Slot, stream: Accepted, client: &Client) -> Option<Accepted> {
        let Some(handshake) = &self.handshake else { return Some(stream) };
        slot.activity().set(admission::Phase::Silent, now() + HANDSHAKE_GRACE);
        let secured = tokio::select! {
            biased;
            secured = secure(handshake, stream, client, self.stop.clone()) => secured,
            () = evicted(slot) => {
                log_eviction(client);
                None
            }
        };
        slot.activity().set(admission::Phase::Silent, now());
        secured
    }
}

fn log_eviction(client: &Client) {
    warn!(
        target: RATE_LIMITED,
        "http: closed an unused connection from {client} at the connection limit: check that client for a leak"
    );
}

/// Performs a listener's handshake. Returns `None` if the client is refused or the server stops.
async fn secure(
    handshake: &Handshake,
    stream: Accepted,
    from: &Client,
    stop: watch::Receiver<Phase>,
) -> Option<Accepted> {
    let stream = match stream {
        Either::Left(stream) => Box::new(stream),
        Either::Right(stream) => stream,
    };
    let given_up = async {
        if stop_requested(stop).await == Phase::Draining {
            Box::pin(tokio::time::sleep(FIRST_REQUEST_GRACE)).await;
        }
    };
    tokio::select! {
        biased;
        secured = handshake(stream) => match secured {
            Ok(stream) => stream.map(Either::Right),
            Err(why) => {
                warn!(target: RATE_LIMITED, "http: refused a connection from {from}: {why}");
                None
            }
        },
        () = given_up => None,
    }
}

/// Waits until the server is drained, shut down or dropped, and returns its new phase.
async fn stop_requested(mut stop: watch::Receiver<Phase>) -> Phase {
    stop.wait_for(|phase| *phase != Phase::Serving).await.map_or(Phase::Stopping, |phase| *phase)
}

/// Waits like [`stop_requested`], but is cheap to poll. A connection polls this future whenever its task wakes up.
///
/// Only the first poll registers the waker, so the future must not move to another task.
async fn stop_requested_in_task(stop: watch::Receiver<Phase>) -> Phase {
    let mut stopped = pin!(stop_requested(stop.clone()));
    let mut is_registered = false;
    poll_fn(|cx| {
        if is_registered && matches!(stop.has_changed(), Ok(false)) {
            return Poll::Pending;
        }
        // If the task has used up its cooperative budget, the poll returns without registering the waker.
        is_registered = tokio::task::coop::has_budget_remaining();
        stopped.as_mut().poll(cx)
    })
    .await
}
