//! Accepts HTTP connections and passes them to warp, adding a connection limit, a header timeout and graceful shutdown.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures_util::TryFutureExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use lictor_core::api::{Call, Reply};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::either::Either;
use tracing::{debug, warn};
use warp::http::Request;

use crate::backend::{self, Backend};
use crate::client::{Client, ClientStream};
use crate::connection_limit::{ConnectionSlots, Connections, Refusals};
use crate::handler::Handler;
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

/// A running HTTP server. Dropping it closes all connections immediately. Use [`shutdown`](Self::shutdown) to stop
/// gracefully.
#[derive(Debug)]
pub struct Server {
    stop: watch::Sender<bool>,
    refused: Arc<AtomicU64>,
    connections: Connections,
    listeners: JoinSet<JoinSet<()>>,
}

impl Server {
    /// Starts serving HTTP on all `listeners`. Must be called within a tokio runtime.
    ///
    /// The server uses `call` to make calls to the agent, and drops the returned future if the client disconnects.
    /// `hooks` handles the requests that are meant for the host process.
    pub fn start<F, Fut>(listeners: Vec<impl Into<Listener>>, options: &Options, hooks: Hooks, call: F) -> Self
    where
        F: Fn(Call) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Reply> + Send + 'static,
    {
        let listeners = listeners.into_iter().map(Into::into).collect();
        Self::serve(listeners, options, hooks, backend::backend(call))
    }

    fn serve(listeners: Vec<Listener>, options: &Options, hooks: Hooks, call: Backend) -> Self {
        let refused = Arc::<AtomicU64>::default();
        let handler = Arc::new(Handler::new(call, options, hooks, Arc::clone(&refused)));
        let mut builder = http1::Builder::new();
        builder
            .header_read_timeout(options.header_timeout)
            .max_headers(MAX_HEADERS)
            // Capitalize header names as Consul does, because users search for them with case-sensitive tools.
            .title_case_headers(true);
        let builder = Arc::new(builder);
        let stall = options.body_stall;
        let heads = Pool::new(HEAD_BYTES);
        let room = ConnectionSlots::new(options);
        let stop = watch::Sender::new(false);
        let mut running = JoinSet::new();
        for listener in listeners {
            let (handler, builder) = (Arc::clone(&handler), Arc::clone(&builder));
            let heads = heads.clone();
            let connection = move |stream: Accepted, client: Arc<Client>, stop| {
                let stream = ClientStream::new(stream, Arc::clone(&client), stall, heads.clone());
                let handler = Arc::clone(&handler);
                let service = service_fn(move |request: Request<Incoming>| {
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
                        ended = serving.as_mut() => Some(ended),
                        () = stop_requested_in_task(stop) => None,
                    };
                    let ended = match ended {
                        Some(ended) => ended,
                        None => {
                            serving.as_mut().graceful_shutdown();
                            serving.await
                        }
                    };
                    if let Err(error) = ended {
                        debug!(target: lictor_core::log_text::RATE_LIMITED, "http: connection ended: {error}");
                    }
                }
            };
            running.spawn(accept(listener, room.clone(), stop.subscribe(), connection));
        }
        Self { stop, refused, connections: Connections(room), listeners: running }
    }

    /// Returns the number of requests that have been rejected with status 403. The cause is either a missing permission
    /// or a forbidden origin.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Returns a handle to the server's connection counts.
    #[must_use]
    pub fn connections(&self) -> Connections {
        self.connections.clone()
    }

    /// Stops accepting connections and waits up to `grace` for the requests in progress. Then closes the remaining
    /// connections, which mostly hold blocking queries.
    pub async fn shutdown(mut self, grace: Duration) {
        self.stop.send_replace(true);
        let finish = async {
            while let Some(Ok(mut connections)) = self.listeners.join_next().await {
                while connections.join_next().await.is_some() {}
            }
        };
        // A timeout drops the future, which closes the remaining connections.
        let _ = tokio::time::timeout(grace, finish).await;
    }
}

/// Accepts connections until the server stops. Returns the tasks of the connections that are still open.
async fn accept<C, Fut>(
    listener: Listener,
    room: ConnectionSlots,
    stop: watch::Receiver<bool>,
    connection: C,
) -> JoinSet<()>
where
    C: Fn(Accepted, Arc<Client>, watch::Receiver<bool>) -> Fut + Clone + Send + 'static,
    Fut: Future<Output = ()> + Send + 'static,
{
    let mut open = JoinSet::new();
    let mut refusals = Refusals::default();
    let mut stopped = pin!(stop_requested(stop.clone()));
    loop {
        let next = async {
            let accepted = listener.accept().await;
            if accepted.is_ok() && !listener.is_within_process() {
                room.wait().await;
            }
            accepted
        };
        let accepted = tokio::select! {
            biased;
            () = &mut stopped => return open,
            accepted = next => accepted,
            never = refusals.report() => match never {},
        };
        while open.try_join_next().is_some() {}
        match accepted {
            Ok((stream, mut client)) => {
                let handshake = listener.handshake.clone();
                client.is_encrypted = handshake.is_some();
                // In-process connections use no file descriptors, so they do not count towards the limit.
                let place = match listener.is_within_process() {
                    true => None,
                    false => match room.enter(client.ip) {
                        Ok(place) => Some(place),
                        Err(why) => {
                            refusals.note(&client, why);
                            if let Some(refusing) = room.refuse(stream, handshake, why) {
                                open.spawn(refusing);
                            }
                            continue;
                        }
                    },
                };
                let (stop, connection) = (stop.clone(), connection.clone());
                open.spawn(async move {
                    let stream = match handshake {
                        None => Some(stream),
                        Some(handshake) => secure(&handshake, stream, &client, stop.clone()).await,
                    };
                    if let Some(stream) = stream {
                        let serving = connection(stream, Arc::new(client), stop);
                        serving.await;
                    }
                    drop(place);
                });
            }
            Err(error) => {
                warn!("http: cannot accept connections: {error}");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Performs a listener's handshake. Returns `None` if the client is refused or the server stops.
async fn secure(
    handshake: &Handshake,
    stream: Accepted,
    from: &Client,
    stop: watch::Receiver<bool>,
) -> Option<Accepted> {
    let stream = match stream {
        Either::Left(stream) => Box::new(stream),
        Either::Right(stream) => stream,
    };
    tokio::select! {
        biased;
        secured = handshake(stream) => match secured {
            Ok(stream) => stream.map(Either::Right),
            Err(why) => {
                warn!(target: lictor_core::log_text::RATE_LIMITED, "http: refused a connection from {from}: {why}");
                None
            }
        },
        () = stop_requested(stop) => None,
    }
}

/// Waits until the server is shut down or dropped.
async fn stop_requested(mut stop: watch::Receiver<bool>) {
    let _ = stop.wait_for(|stop| *stop).await;
}

/// Waits like [`stop_requested`], but is cheap to poll. A connection polls this future whenever its task wakes up.
///
/// Only the first poll registers the waker, so the future must not move to another task.
async fn stop_requested_in_task(stop: watch::Receiver<bool>) {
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
    .await;
}
