//! Tests an inbox, the buffer in which an agent collects command output directly from other agents. Mock agents send
//! chunks to the inbox, while a client fetches them. Each step waits until the agent has handled the previous step, so
//! a model can predict every acknowledgement and reply.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::api::exec::{Piece, Progress, Request};
use lictor_core::api::{Error, Reply, Response};
use lictor_core::error::Busy;
use lictor_core::id::{CallId, PeerId, RunId, SessionId};
use lictor_core::rng::Rng;
use lictor_core::rpc::{ExecMessage, OutputAck, OutputSource};
use lictor_core::time::{Duration, Instant};
use uuid::Uuid;

use super::peer::{self, local_time};
use super::stream::{MAX_CHUNKS, STREAMED_CHUNK_BYTES};
use crate::check::CheckOutcome;
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, World};
use crate::require;

/// The minimum size of a sending node's flow control window, in bytes.
const MIN_WINDOW: usize = 4 << 10;
const MAX_WINDOW: usize = 512 << 10;
const MAX_RESPONSE_BYTES: usize = 512 << 10;
const MAX_INBOXES: usize = 64;
/// The time after which an unused inbox closes.
const IDLE: Duration = Duration::from_secs(75);
/// The two mock agents.
const SENDERS: [PeerId; 2] = [PeerId(Uuid::from_u128(0xfeed_0001)), PeerId(Uuid::from_u128(0xfeed_0002))];

static OUTPUT: [u8; STREAMED_CHUNK_BYTES + 1] = [b'x'; STREAMED_CHUNK_BYTES + 1];

/// The chunks of one node in the inbox.
#[derive(Debug)]
struct Node {
    sender: (PeerId, RunId),
    taken: u32,
    /// The lengths of the buffered chunks.
    chunks: BTreeMap<u32, usize>,
}

impl Node {
    fn have(&self) -> u32 {
        self.taken + self.chunks.keys().zip(self.taken..).take_while(|(number, next)| *number == next).count() as u32
    }

    fn bytes(&self) -> usize {
        self.chunks.values().sum()
    }
}

/// The reply that a call must get.
#[derive(Debug)]
enum Expected {
    Opened,
    /// The call must open the inbox. It may fail only if the agent already has the maximum number of inboxes.
    OpenedOrBusy,
    Exactly(Reply),
    /// The call blocks. The field holds the client's progress for each node, as reported in the call.
    Blocked(BTreeMap<String, Progress>),
}

/// One test of an inbox.
#[derive(Debug)]
pub(super) struct Drill {
    pub(super) host: usize,
    session: SessionId,
    capacity: usize,
    /// The number of nodes that send chunks to the inbox.
    senders: u64,
    steps: u64,
    /// The ID of the inbox, once it has been opened.
    id: Option<Uuid>,
    is_open: bool,
    nodes: BTreeMap<String, Node>,
    /// The node that supplied the last chunk of the last response.
    last: String,
    calls: BTreeMap<CallId, Expected>,
    /// The acknowledgements that the agent has sent in this step. They must match `expected_acks`.
    acks: Vec<(PeerId, OutputAck)>,
    expected_acks: Vec<(PeerId, OutputAck)>,
    /// The start of the test on the agent's clock.
    began: Instant,
    /// The sessions of the additional inboxes, which are opened to test the limit on the number of inboxes.
    extra: Vec<SessionId>,
    pub(super) is_over: bool,
}

impl Drill {
    pub(super) fn new(world: &mut World, rng: &mut Rng, host: usize) -> Self {
        let mut drill = Self {
            host,
            session: SessionId(rng.uuid()),
            capacity: world.hosts[host].config.exec.inbox_bytes.max(2 * STREAMED_CHUNK_BYTES),
            senders: *rng.pick(&[1, 2, 3, 20]),
            steps: rng.between(20, 80),
            id: None,
            is_open: false,
            nodes: BTreeMap::new(),
            last: String::new(),
            calls: BTreeMap::new(),
            acks: Vec::new(),
            expected_acks: Vec::new(),
            began: local_time(world, host),
            extra: Vec::new(),
            is_over: false,
        };
        drill.ask(world, open(drill.session), Expected::Opened);
        drill
    }

    fn ask(&mut self, world: &mut World, request: Request, expected: Expected) {
        self.ask_as(world, None, request, expected);
    }

    fn ask_as(&mut self, world: &mut World, token: Option<&str>, request: Request, expected: Expected) {
        match world.ask(self.host, Ask::new(request).with_token(token.map(str::to_owned))) {
            Some(call) => drop(self.calls.insert(call, expected)),
            None => self.is_over = true,
        }
    }

    /// Returns the calls that are still open.
    pub(super) fn calls(&self) -> impl Iterator<Item = CallId> {
        self.calls.keys().copied()
    }

    /// Returns whether an acknowledgement comes from this test's inbox, and records it if so.
    pub(super) fn handle_ack(&mut self, to: PeerId, ack: &OutputAck) -> bool {
        let is_own = self.id == Some(ack.inbox);
        self.acks.extend(is_own.then_some((to, *ack)));
        is_own
    }

    /// Checks the answer to a call, if the call belongs to this test.
    pub(super) fn handle_answer(&mut self, world: &World, call: CallId, answer: &Answer) -> CheckOutcome {
        let Some(expected) = self.calls.remove(&call).filter(|_| !self.is_over) else { return Ok(()) };
        let is_undisturbed = self.is_undisturbed(world);
        let reply = match answer {
            Answer::Reply(Err(Error::Busy { what: Busy::Inboxes, limit })) => {
                let open = world.agent(self.host).map(|agent| agent.collector().holds().count());
                let is_limit = *limit == MAX_INBOXES as u64 && open.is_none_or(|open| open > MAX_INBOXES - 8);
                require!(is_limit, "rollouts/inbox", [Host(self.host)], "{open:?} inboxes exceed the limit {limit}");
                self.is_over = !matches!(expected, Expected::OpenedOrBusy);
                return Ok(());
            }
            Answer::Reply(reply @ (Ok(_) | Err(Error::PermissionDenied | Error::NotCollected))) if is_undisturbed => {
                reply
            }
            _ => {
                self.is_over = true;
                return Ok(());
            }
        };
        let config = &world.hosts[self.host].config;
        let is_right = match (&expected, reply) {
            (Expected::Opened, Ok(Response::Inbox(inbox))) => {
                self.is_open = true;
                *self.id.get_or_insert(inbox.id) == inbox.id
                    && (inbox.peer, inbox.address) == (config.id, config.address)
            }
            (Expected::OpenedOrBusy, Ok(Response::Inbox(_))) => {
                world.agent(self.host).is_none_or(|agent| agent.collector().holds().count() <= MAX_INBOXES)
            }
            (Expected::Exactly(expected), reply) => expected == reply,
            _ => false,
        };
        require!(
            is_right,
            "rollouts/inbox",
            [Host(self.host)],
            "an inbox replied {}",
            format!("{reply:?}, expected {expected:?}").replace("xxxxxxxx", "")
        );
        Ok(())
    }

    /// Returns whether the test can continue: the agent is still serving, and the inbox cannot have reached its idle
    /// timeout.
    fn is_undisturbed(&self, world: &World) -> bool {
        !world.hosts[self.host].is_stopping() && local_time(world, self.host) < self.began + IDLE / 2
    }

    /// Verifies the outcome of the previous test step, and starts the next step. Does nothing until the agent has
    /// processed the previous step.
    pub(super) fn tick(&mut self, world: &mut World, rng: &mut Rng) -> CheckOutcome {
        self.is_over |= !self.is_undisturbed(world);
        let is_queued = |call| world.open_call(call).is_some_and(|call| !call.is_fed);
        if self.is_over || self.calls().any(is_queued) || peer::is_queued(world, self.host, |it| SENDERS.contains(&it))
        {
            return Ok(());
        }
        let (acks, expected) = (std::mem::take(&mut self.acks), std::mem::take(&mut self.expected_acks));
        let unanswered = self.calls.values().any(|call| !matches!(call, Expected::Blocked(_)));
        require!(
            acks == expected && !unanswered,
            "rollouts/inbox",
            [Host(self.host)],
            "an inbox sent {acks:?}, expected {expected:?} (a reply is missing: {unanswered}, contents: {:?})",
            self.nodes
        );
        let buffered = self.bytes();
        let is_counted = world.agent(self.host).is_none_or(|agent| agent.collector().holds().any(|it| it == buffered));
        require!(is_counted || !self.is_open, "rollouts/inbox", [Host(self.host)], "no inbox holds {buffered} bytes");
        self.steps = self.steps.saturating_sub(1);
        let (prefix, session) = ("_rexec".to_owned(), self.session);
        match (self.steps, rng.below(16)) {
            (0, _) => self.is_over = true,
            (3, _) => self.close(world),
            (5, 0..4) => {
                self.extra = (0..MAX_INBOXES).map(|_| SessionId(rng.uuid())).collect();
                self.extra
                    .clone()
                    .into_iter()
                    .for_each(|session| self.ask(world, open(session), Expected::OpenedOrBusy));
            }
            (_, 0) if self.is_open => self.ask(world, open(session), Expected::Opened),
            (_, 1) if self.is_open => {
                let collect =
                    Request::Collect { prefix: prefix.clone(), session, progress: BTreeMap::new(), wait: None };
                let request = rng.pick(&[open(session), collect, Request::Close { prefix, session }]).clone();
                self.ask_as(world, Some("other"), request, Expected::Exactly(Err(Error::PermissionDenied)));
            }
            (_, 2..7) => self.collect(world, rng),
            _ => self.send_chunks(world, rng),
        }
        Ok(())
    }

    fn bytes(&self) -> usize {
        self.nodes.values().map(Node::bytes).sum()
    }

    fn window(&self) -> usize {
        (self.capacity / self.nodes.len()).clamp(MIN_WINDOW, MAX_WINDOW)
    }

    fn expect_ack(&mut self, name: &str) {
        let (node, inbox, room) = (&self.nodes[name], self.id.unwrap_or_default(), self.window() as u32);
        let ack = OutputAck { inbox, run: node.sender.1, open: true, taken: node.taken, have: node.have(), room };
        self.expected_acks.push((node.sender.0, ack));
    }

    fn expect_refusal(&mut self, (sender, run): (PeerId, RunId)) {
        let ack = OutputAck { inbox: self.id.unwrap_or_default(), run, open: false, taken: 0, have: 0, room: 0 };
        self.expected_acks.push((sender, ack));
    }

    /// Sets `reply` as the expected reply of the blocked call. Does nothing if no call is blocked.
    fn unblock(&mut self, reply: Reply) {
        if let Some(blocked) = self.calls.values_mut().find(|call| matches!(call, Expected::Blocked(_))) {
            *blocked = Expected::Exactly(reply);
        }
    }

    fn close(&mut self, world: &mut World) {
        self.is_open = false;
        self.unblock(Err(Error::NotCollected));
        std::mem::take(&mut self.nodes).into_values().for_each(|node| self.expect_refusal(node.sender));
        for session in std::mem::take(&mut self.extra).into_iter().chain([self.session; 2]) {
            let request = Request::Close { prefix: "_rexec/".to_owned(), session };
            self.ask(world, request, Expected::Exactly(Ok(Response::Done(true))));
        }
    }

    fn collect(&mut self, world: &mut World, rng: &mut Rng) {
        self.unblock(Ok(Response::Collected(Vec::new())));
        let mut progress = BTreeMap::new();
        for name in self.nodes.keys().filter(|_| !rng.one_in(6)).cloned().collect::<Vec<_>>() {
            let Some(node) = self.nodes.get_mut(&name) else { continue };
            let points = [0, node.taken, node.taken + 1, node.have(), node.have(), node.have(), node.have() + 1];
            let (taken, have) = (*rng.pick(&points), *rng.pick(&points));
            progress.insert(name.clone(), Progress { taken, have });
            if taken.min(node.have()) > node.taken {
                node.taken = taken.min(node.have());
                node.chunks = node.chunks.split_off(&node.taken);
                self.expect_ack(&name);
            }
        }
        let expected = match self.response(&progress) {
            _ if !self.is_open => Expected::Exactly(Err(Error::NotCollected)),
            pieces if pieces.is_empty() => Expected::Blocked(progress.clone()),
            pieces => Expected::Exactly(Ok(Response::Collected(pieces))),
        };
        let (prefix, session, wait) = ("_rexec".to_owned(), self.session, Some(IDLE));
        self.ask(world, Request::Collect { prefix, session, progress, wait }, expected);
    }

    /// Returns the chunks that the client has not received yet, up to the size limit of a response. Takes chunks from
    /// the nodes in round-robin order, starting after the node that was served last.
    fn response(&mut self, progress: &BTreeMap<String, Progress>) -> Vec<Piece> {
        let mut all = Vec::new();
        for (name, node) in &self.nodes {
            let (from, have) = (progress.get(name).map_or(0, |progress| progress.have), node.have());
            let chunks = node.chunks.range(from..).take_while(|(number, _)| **number < have).enumerate();
            all.extend(
                chunks.map(|(turn, (number, length))| (turn, *name <= self.last, name.clone(), *number, *length)),
            );
        }
        all.sort();
        let (mut pieces, mut bytes) = (Vec::new(), 0);
        for (_, _, node, number, length) in all {
            if bytes < MAX_RESPONSE_BYTES {
                bytes += length.max(1);
                self.last.clone_from(&node);
                pieces.push(Piece { node, number, output: Bytes::from_static(&OUTPUT[..length]) });
            }
        }
        pieces
    }

    fn send_chunks(&mut self, world: &mut World, rng: &mut Rng) {
        let is_bulk = rng.one_in(6);
        for _ in 0..if is_bulk { 24 } else { rng.between(1, 5) } {
            let name = format!("m{}", rng.below(self.senders));
            let sender = (SENDERS[usize::from(rng.one_in(30))], RunId(if rng.one_in(30) { 2 } else { 1 }));
            let sender = self.nodes.get(&name).filter(|_| !rng.one_in(10)).map_or(sender, |node| node.sender);
            let (inbox, first) = (self.id.unwrap_or_default(), rng.below(3) as u32);
            let source = OutputSource { inbox, node: name.clone(), run: sender.1, first };
            if self.is_open && self.nodes.len() < self.capacity / MIN_WINDOW {
                self.nodes.entry(name.clone()).or_insert(Node { sender, taken: first, chunks: BTreeMap::new() });
            }
            let (taken, have) = self.nodes.get(&name).map_or((0, 0), |node| (node.taken, node.have()));
            let limit = taken + MAX_CHUNKS as u32;
            let odd = [have + 1, have + 1, have + 2, have.saturating_sub(1), taken.saturating_sub(1), limit - 1, limit];
            let number = if is_bulk || rng.one_in(2) { have } else { *rng.pick(&odd) };
            let full = STREAMED_CHUNK_BYTES;
            let length =
                if is_bulk { full } else { *rng.pick(&[0, 1, 4_096, full / 2, full / 2, full, full, full + 1]) };
            let has_chunk = !rng.one_in(12);
            if self.nodes.get(&name).is_some_and(|node| node.sender == sender) {
                if has_chunk {
                    self.store(&name, number, length);
                }
                self.expect_ack(&name);
            } else {
                self.expect_refusal(sender);
            }
            let bytes = Bytes::from_static(&OUTPUT[..length]);
            let message =
                if has_chunk { ExecMessage::Piece { source, number, bytes } } else { ExecMessage::AckRequest(source) };
            peer::send(world, sender.0, self.host, message);
        }
    }

    /// Buffers a chunk of output from the node `name`. Drops duplicates and chunks that do not fit. If a call is
    /// waiting for output that is now available, answers that call.
    fn store(&mut self, name: &str, number: u32, length: usize) {
        let node = &self.nodes[name];
        let is_new =
            (node.taken..node.taken + MAX_CHUNKS as u32).contains(&number) && !node.chunks.contains_key(&number);
        // The node cannot continue without the first chunk that the client has not processed.
        let fits_window = node.bytes() + length <= self.window().max(STREAMED_CHUNK_BYTES) || number == node.taken;
        if !is_new || !fits_window || length > STREAMED_CHUNK_BYTES {
            return;
        }
        // The next chunk of a node displaces chunks that arrived out of order.
        let is_next = number == node.have();
        while is_next
            && self.bytes() + length > self.capacity
            && let Some(node) = self.nodes.values_mut().find(|it| it.chunks.range(it.have()..).next().is_some())
        {
            node.chunks.pop_last();
        }
        if self.bytes() + length <= self.capacity {
            self.nodes.entry(name.to_owned()).and_modify(|node| node.chunks.extend([(number, length)]));
        }
        let blocked =
            self.calls.values().find_map(|it| if let Expected::Blocked(it) = it { Some(it.clone()) } else { None });
        if let Some(pieces) = blocked.map(|progress| self.response(&progress)).filter(|pieces| !pieces.is_empty()) {
            self.unblock(Ok(Response::Collected(pieces)));
        }
    }
}

fn open(session: SessionId) -> Request {
    Request::Open { prefix: "_rexec".to_owned(), session }
}
