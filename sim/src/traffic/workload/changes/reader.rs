//! One change stream reader. It connects a `Mirror` from the client library to the stream logic of `lictor-api`.

use std::fmt;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_channel::{mpsc, oneshot};
use lictor_api::{ChangeStream, Translation};
use lictor_client::changes::{Mirror, Update, UpdateKind};
use lictor_client::transport::{Body, BoxFuture, TransportError};
use lictor_client::{Client, Consistency};
use lictor_core::id::CallId;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use super::transport::{Dial, Head, Shared, Transport};
use super::{Followed, ReaderPlan};
use crate::check::CheckOutcome;
use crate::check::changes::Judge;
use crate::traffic::rest::translate;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, World};
use crate::{require, violation};

/// A pending call to [`Mirror::next`]. The future owns the mirror.
struct Next(BoxFuture<'static, (Mirror, lictor_client::Result<Update>)>);

impl Next {
    fn new(mut mirror: Mirror) -> Self {
        Self(Box::pin(async move {
            let update = mirror.next().await;
            (mirror, update)
        }))
    }
}

impl fmt::Debug for Next {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Next").finish_non_exhaustive()
    }
}

/// The agent's end of a connection. Dropping it closes the connection.
#[derive(Debug)]
struct Connection {
    host: usize,
    stream: ChangeStream,
    /// The response body, and the channel for sending the response head. Both are held until the first reply arrives.
    head: Option<(oneshot::Sender<Head>, Body)>,
    chunks: mpsc::UnboundedSender<Result<Bytes, TransportError>>,
    call: Option<CallId>,
    /// The earliest time of the next call.
    call_at: Instant,
}

impl Connection {
    fn is_closed_by_client(&self) -> bool {
        self.head.as_ref().map_or_else(|| self.chunks.is_closed(), |(head, _)| head.is_canceled())
    }
}

/// A change stream reader. Its number identifies its timers and calls.
#[derive(Debug)]
pub(super) struct Reader {
    number: usize,
    plan: ReaderPlan,
    rng: Rng,
    turn: Shared,
    next: Next,
    /// The wake-up time of the client library, if the library is sleeping. A timer is set for this time.
    wake_at: Option<Duration>,
    connection: Option<Connection>,
    pub(super) judge: Judge,
    pub(super) counts: Followed,
}

impl Reader {
    /// Creates a reader that tries all agents in turn, starting at the host `first`.
    pub(super) fn new(world: &World, number: usize, first: usize, plan: ReaderPlan, token: Option<String>) -> Self {
        let (rng, turn, hosts) = (world.rng("change reader", number), Shared::default(), world.host_count());
        let secret = token.as_ref().or(world.hosts[0].config.acl.master_token.as_ref()).cloned().unwrap_or_default();
        let client = |offset: usize| {
            let transport = Transport { host: (first + offset) % hosts, turn: turn.clone() };
            Client::with_transport(transport).with_token(secret.clone())
        };
        let all = (1..hosts).fold(client(0).changes(), |all, offset| all.or_agent(client(offset)));
        let all = plan.selectors.keys.iter().fold(all, |all, key| all.key(key));
        let all = plan.selectors.prefixes.iter().fold(all, |all, prefix| all.prefix(prefix));
        let all = plan.selectors.services.iter().fold(all, |all, service| all.service(service));
        let consistency = if plan.is_stale { Consistency::Stale } else { Consistency::Default };
        let next = Next::new(all.consistency(consistency).heartbeat(Duration::from_millis(plan.heartbeat_ms)).mirror());
        let judge = Judge::new(number, plan.selectors.clone(), token);
        Self { number, plan, rng, turn, next, wake_at: None, connection: None, judge, counts: Followed::default() }
    }

    /// Runs the client library and the connection until neither can make progress.
    pub(super) fn advance(&mut self, world: &mut World) -> CheckOutcome {
        loop {
            self.poll_library(world)?;
            if self.connection.as_ref().is_some_and(Connection::is_closed_by_client) {
                self.close(world);
            }
            let dial = self.turn.lock().dial.take();
            if let Some(dial) = dial {
                self.close(world);
                self.connection = Some(open(world, dial)?);
            }
            let is_due = |connection: &&mut Connection| connection.call.is_none() && connection.call_at <= world.now();
            let Some(connection) = self.connection.as_mut().filter(is_due) else { return Ok(()) };
            let call = connection.stream.call();
            connection.call = world.ask(connection.host, Ask::of(call.clone()).with_token(call.token).by(self.number));
            if connection.call.is_some() {
                return Ok(());
            }
            self.close(world);
        }
    }

    fn poll_library(&mut self, world: &mut World) -> CheckOutcome {
        self.turn.lock().now = world.now().since(Instant::ZERO);
        loop {
            self.turn.lock().wake_at = None;
            let Poll::Ready((mirror, result)) = self.next.0.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            else {
                break;
            };
            match result {
                Ok(update) => {
                    world.log_line(&format!(
                        "reader {} applies {:?} at index {}",
                        self.number, update.kind, update.index
                    ));
                    self.judge.check_update(world, &update, &mirror)?;
                    self.count(world, &update);
                }
                Err(error) => {
                    // A restore can remove the reader's token.
                    require!(
                        error.is_transient() || error.status() == Some(http::StatusCode::FORBIDDEN),
                        "changes/well-formed",
                        [],
                        "the stream of reader {} failed: {error}",
                        self.number
                    );
                    self.judge.note_delay(world.now() + mirror.retry_delay());
                    self.counts.failures += 1;
                }
            }
            self.next = Next::new(mirror);
        }
        let wake_at = self.turn.lock().wake_at;
        // An earlier timer is enough. When that timer fires, the library is polled again and requests the later
        // wake-up.
        let is_covered = |at: Duration| self.wake_at.is_some_and(|set| set <= at && Instant::ZERO + set > world.now());
        if let Some(at) = wake_at.filter(|at| !is_covered(*at)) {
            self.wake_at = Some(at);
            world.set_timer_at(Instant::ZERO + at, self.number as u64);
        }
        Ok(())
    }

    fn count(&mut self, world: &World, update: &Update) {
        let (counts, is_change) = (&mut self.counts, update.kind == UpdateKind::Change);
        let is_at_client = self.connection.as_ref().is_some_and(|it| !world.hosts[it.host].config.server);
        counts.changes += u64::from(is_change);
        counts.at_clients += u64::from(is_change && is_at_client);
        counts.merged += u64::from(is_change && update.merged);
        counts.deletions += u64::from(!update.deleted_keys.is_empty());
        counts.services += u64::from(is_change && !update.services.is_empty());
        counts.transactions += u64::from(is_change && !update.merged && update.keys.len() > 1);
        counts.resets += u64::from(matches!(update.kind, UpdateKind::Reset { .. }));
    }

    fn close(&mut self, world: &mut World) {
        if let Some(call) = self.connection.take().and_then(|connection| connection.call) {
            world.forget(call);
        }
    }

    /// Passes the change events in an agent's reply to the client library. While the run's clients are active, this
    /// occasionally breaks or stalls the connection as a fault.
    pub(super) fn handle_answer(&mut self, world: &mut World, id: CallId, answer: Answer) {
        let Some(mut connection) = self.connection.take_if(|connection| connection.call == Some(id)) else { return };
        let Answer::Reply(reply) = answer else { return };
        let mut bytes = match (connection.stream.handle_reply(reply), connection.head.take()) {
            (Ok(bytes), None) => bytes,
            (Ok(bytes), Some((head, body))) => {
                let response = http::Response::builder().header("content-type", connection.stream.content_type());
                let _ = head.send(Ok(response.body(body).expect("the content type is a valid header")));
                bytes
            }
            (Err(response), head) => {
                if let Some((head, _)) = head {
                    let _ = head.send(Ok((*response).map(Body::from)));
                }
                return;
            }
        };
        let first = bytes.split_to(self.rng.below(bytes.len() as u64 + 1) as usize);
        // Ignore errors, because the library reports a closed connection itself.
        let _ = connection.chunks.unbounded_send(Ok(first));
        if world.has_clients() && self.rng.percent(self.plan.breaks_percent) {
            return;
        }
        let _ = connection.chunks.unbounded_send(Ok(bytes));
        if connection.stream.is_finished() {
            return;
        }
        let mut pause = connection.stream.pause();
        if world.has_clients() && self.rng.percent(self.plan.stalls_percent) {
            pause += Duration::from_millis(self.rng.between(100, 3_000));
            self.judge.note_delay(world.now() + pause);
        }
        (connection.call, connection.call_at) = (None, world.now() + pause);
        if !pause.is_zero() {
            world.set_timer(pause, self.number as u64);
        }
        self.connection = Some(connection);
    }
}

fn open(world: &World, Dial { host, request, head }: Dial) -> Result<Connection, String> {
    let target = request.uri().to_string();
    let stream = match translate(&world.hosts[host].config, request) {
        Translation::Ask(question) => ChangeStream::new(&question),
        _ => None,
    };
    let stream = stream.ok_or_else(|| {
        violation!("http/valid-request-accepted", [], "the valid request `{target}` did not open a change stream")
    })?;
    let (chunks, body) = mpsc::unbounded();
    let head = Some((head, Body::from_stream(body)));
    Ok(Connection { host, stream, head, chunks, call: None, call_at: world.now() })
}
