//! A lightweight stand-in for a client agent. In each round, it forwards one blocking query and one write to the
//! leader. From round [`SUBSCRIBES_IN`] on, the query is the subscription for a copy of a service.
//!
//! The stand-in resends its calls instead of probing the server. It does not gossip, so it
//! never learns that a server has failed.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lictor_core::api::changes::{self, Selection};
use lictor_core::api::{Call, Consistency, ReadOptions, Request, Response, kv};
use lictor_core::id::{CallId, Index, PeerId};
use lictor_core::protocol::Protocol;
use lictor_core::rpc::{Body, Envelope, Forward, ForwardOutcome, LeaderInfo};
use lictor_core::wire;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, timeout_at};

use crate::link::{self, Event, Network};

/// The key that all simulated client agents watch. Its value is one byte: the number of the current benchmark round.
pub(crate) const WATCHED: &str = "round";

/// The first round in which the stand-ins watch the service named [`WATCHED`] instead. Its highest port is the round.
pub(crate) const SUBSCRIBES_IN: u8 = 3;

const WAIT: Duration = Duration::from_secs(300);

/// The address of the first stand-in.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 1);

/// Raft's default heartbeat interval, which is also the interval between two leader queries.
const HEARTBEAT: Duration = Duration::from_millis(100);
const RESEND_AFTER: Duration = Duration::from_millis(500);
const LONGEST_RESEND: Duration = Duration::from_secs(4);
const FORWARD_WAIT: Duration = Duration::from_secs(7);

/// A call that was sent to the leader.
#[derive(Clone, Copy)]
struct Attempt {
    id: CallId,
    sent: Instant,
    /// The current resend timeout. `due` is the time at which it expires.
    resend: Duration,
    due: Instant,
}

/// The state of a round's write.
#[derive(Clone, Copy)]
enum Write {
    /// The write is held back until the leader confirms its term. The value is the time at which the confirmation was
    /// requested, or `None` if it has not been requested.
    Held(Option<Instant>),
    Sent(Attempt),
    Done,
}

struct StandIn {
    number: u32,
    address: SocketAddr,
    network: Arc<Network>,
    /// The queue of frames for each server.
    links: Vec<UnboundedSender<Vec<u8>>>,
    last_id: CallId,
    leader: Option<LeaderInfo>,
    is_suspect: bool,
    /// Three times that track contact with the leader:
    ///
    /// - `heard` is when the leader's last message arrived.
    /// - `confirmed` is when the leader last confirmed its term.
    /// - `asked` is when this client last asked who the leader is.
    heard: Option<Instant>,
    confirmed: Option<Instant>,
    asked: Option<Instant>,
    watch: Option<Attempt>,
    /// The index and the value of the watched key.
    seen: (Index, u8),
    subscription: Option<changes::Request>,
    write: Write,
}

/// Starts a stand-in (a mock client agent), and returns the sender for its inbox. After each benchmark round, the
/// stand-in sends the round's duration to `served`.
pub(crate) fn start(
    number: u32,
    network: &Arc<Network>,
    served: &UnboundedSender<(u8, Duration)>,
) -> UnboundedSender<Event> {
    let (events, inbox) = unbounded_channel();
    let ip = IpAddr::V4(Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + number));
    let stand_in = StandIn {
        number,
        address: link::listen(ip, network.clone(), events.clone()),
        network: network.clone(),
        links: (0..network.servers.len()).map(|at| link::open(ip, at, network.clone(), events.clone())).collect(),
        last_id: CallId(0),
        leader: None,
        is_suspect: false,
        heard: None,
        confirmed: None,
        asked: None,
        watch: None,
        seen: (Index(0), 0),
        subscription: None,
        write: Write::Done,
    };
    tokio::spawn(stand_in.run(inbox, served.clone()));
    events
}

fn is_within(time: Option<Instant>, span: Duration) -> bool {
    time.is_some_and(|time| time.elapsed() < span)
}

impl StandIn {
    async fn run(mut self, mut inbox: UnboundedReceiver<Event>, served: UnboundedSender<(u8, Duration)>) {
        let mut open_round = None;
        let mut event = inbox.recv().await;
        loop {
            while let Some(next) = event.take().or_else(|| inbox.try_recv().ok()) {
                match next {
                    Event::Round { round, begins } => {
                        tokio::time::sleep_until(begins).await;
                        (open_round, self.write) = (Some((round, begins)), Write::Held(None));
                        if round == SUBSCRIBES_IN {
                            let selection =
                                Selection::new(Vec::new(), Vec::new(), &[WATCHED.to_owned()]).expect("a name");
                            self.subscription =
                                Some(changes::Request::new(selection, None, Consistency::Default).for_copy());
                            self.watch = None;
                        }
                    }
                    Event::Message(envelope) => self.handle_message(*envelope),
                }
            }
            let is_written = matches!(self.write, Write::Done);
            if let Some((round, begun)) = open_round.take_if(|(round, _)| is_written && self.seen.1 == *round) {
                let _ = served.send((round, begun.elapsed()));
            }
            let due = self.advance();
            event = timeout_at(due, inbox.recv()).await.ok().flatten();
        }
    }

    fn handle_message(&mut self, Envelope { from, body, .. }: Envelope) {
        if self.leader.is_some_and(|leader| leader.id == from) {
            (self.heard, self.is_suspect) = (Some(Instant::now()), false);
        }
        match body {
            Body::LeaderReply(Some(reported)) => {
                self.learn_leader(reported);
                if reported.id == from && self.leader == Some(reported) {
                    (self.heard, self.confirmed) = (Some(Instant::now()), Some(Instant::now()));
                }
            }
            Body::ForwardReply { id, outcome, .. } => {
                let is_watch = self.watch.take_if(|watch| watch.id == id).is_some();
                let is_write = matches!(self.write, Write::Sent(write) if write.id == id);
                match outcome {
                    _ if !is_watch && !is_write => {}
                    ForwardOutcome::Reply(Ok(Response::KvEntries(read))) => {
                        self.seen = (read.meta.index, read.value.first().map_or(0, |entry| entry.value[0]));
                    }
                    ForwardOutcome::Reply(Ok(Response::Changes(read))) => {
                        let instances =
                            read.value.events.iter().flat_map(|it| &it.services).flat_map(|it| &it.instances);
                        self.seen.1 = instances.map(|instance| instance.service.port as u8).fold(self.seen.1, u8::max);
                        self.subscription.iter_mut().for_each(|request| request.continue_after(&read.value, WAIT));
                    }
                    ForwardOutcome::Reply(Ok(Response::Done(true))) => self.write = Write::Done,
                    ForwardOutcome::NotLeader { leader, .. } => {
                        if is_write {
                            self.write = Write::Held(None);
                        }
                        self.leader = None;
                        leader.into_iter().for_each(|leader| self.learn_leader(leader));
                    }
                    _ if is_write => self.fail_write(),
                    _ => self.count_failure(),
                }
            }
            _ => {}
        }
    }

    fn learn_leader(&mut self, reported: LeaderInfo) {
        if self.leader.is_some_and(|known| known.term >= reported.term) {
            return;
        }
        (self.leader, self.is_suspect, self.watch) = (Some(reported), false, None);
        (self.heard, self.confirmed, self.asked) = (None, None, None);
        match self.write {
            Write::Held(_) => self.write = Write::Held(None),
            Write::Sent(_) => self.fail_write(),
            Write::Done => {}
        }
    }

    fn count_failure(&self) {
        self.network.failed_calls.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts the write as failed and retries it. A real client would get an error here and retry too.
    fn fail_write(&mut self) {
        self.count_failure();
        self.write = Write::Held(None);
    }

    /// Sends all messages that are due, and returns the time of the next wake-up.
    fn advance(&mut self) -> Instant {
        let now = Instant::now();
        if let Some(leader) = self.leader.filter(|_| !self.is_suspect) {
            let due = self.advance_watch(now, leader).min(self.advance_write(now, leader));
            if !self.is_suspect {
                return due;
            }
        }
        if !is_within(self.asked, HEARTBEAT) {
            self.asked = Some(now);
            self.network.servers.iter().for_each(|server| self.send(server.id, Body::LeaderQuery));
        }
        now + HEARTBEAT
    }

    fn advance_watch(&mut self, now: Instant, leader: LeaderInfo) -> Instant {
        let attempt = match self.watch {
            None => self.new_attempt(now),
            Some(attempt) if now < attempt.due => return attempt.due,
            Some(attempt) => match self.back_off(now, attempt) {
                Some(attempt) => attempt,
                None => return now,
            },
        };
        self.watch = Some(attempt);
        let read = ReadOptions { index: self.seen.0, wait: Some(WAIT), ..ReadOptions::default() };
        match &self.subscription {
            Some(request) => self.forward(leader, attempt.id, request.clone()),
            None => self.forward(leader, attempt.id, kv::Request::Get { key: WATCHED.into(), read }),
        }
        attempt.due
    }

    fn advance_write(&mut self, now: Instant, leader: LeaderInfo) -> Instant {
        match self.write {
            Write::Done => now + LONGEST_RESEND,
            Write::Held(_) if is_within(self.confirmed, HEARTBEAT) => {
                let attempt = self.new_attempt(now);
                self.write = Write::Sent(attempt);
                let key = format!("client/{}", self.number).into();
                let value = format!("{:0128}", attempt.id.0).into();
                self.forward(leader, attempt.id, kv::Request::Put { key, value, flags: 0, mode: kv::PutMode::Set });
                attempt.due
            }
            Write::Held(Some(since)) if now >= since + RESEND_AFTER => {
                (self.write, self.is_suspect) = (Write::Held(None), true);
                now
            }
            Write::Held(since) => {
                if since.is_none() || !is_within(self.asked, HEARTBEAT) {
                    self.asked = Some(now);
                    self.send(leader.id, Body::LeaderQuery);
                }
                self.write = Write::Held(since.or(Some(now)));
                now + HEARTBEAT
            }
            Write::Sent(attempt) if now >= attempt.sent + FORWARD_WAIT => {
                self.fail_write();
                now
            }
            Write::Sent(attempt) if now < attempt.due => attempt.due,
            Write::Sent(attempt) => {
                let attempt = self.back_off(now, attempt).unwrap_or(attempt);
                self.write = Write::Sent(attempt);
                attempt.due
            }
        }
    }

    fn new_attempt(&mut self, now: Instant) -> Attempt {
        self.last_id = self.last_id.next();
        Attempt { id: self.last_id, sent: now, resend: RESEND_AFTER, due: now + RESEND_AFTER }
    }

    /// Doubles the resend timeout of a call, up to `LONGEST_RESEND`, and returns the updated attempt. If the leader
    /// sent nothing during the previous timeout, marks the leader as suspect and returns `None` instead.
    fn back_off(&mut self, now: Instant, attempt: Attempt) -> Option<Attempt> {
        if !is_within(self.heard, attempt.resend) {
            self.is_suspect = true;
            return None;
        }
        let resend = (attempt.resend * 2).min(LONGEST_RESEND);
        Some(Attempt { resend, due: now + resend, ..attempt })
    }

    fn forward(&self, leader: LeaderInfo, id: CallId, request: impl Into<Request>) {
        let forward = Forward { id, origin: 1, term: leader.term, run: 0, call: Call::new(request) };
        self.send(leader.id, Body::Forward(forward));
    }

    fn send(&self, to: PeerId, body: Body) {
        let at = self.network.servers.iter().position(|server| server.id == to).expect("a known server");
        let (from, cluster) = (PeerId::numbered(u64::from(self.number) + 1), wire::cluster_tag("dc1"));
        let (knows, reads) = (Protocol::NEWEST, Protocol::NEWEST);
        let envelope = Envelope { from, to, address: self.address, cluster, body, knows, reads };
        let _ = self.links[at].send(wire::encode_packet(&envelope.into()).into());
    }
}
