//! Checks the inboxes in which an agent collects command output. The test acts as the sending agents and as the reader,
//! and a model predicts every acknowledgement and reply.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::api::exec::{Piece, Progress, Request};
use lictor_core::api::{Call, Error, Response};
use lictor_core::error::Busy;
use lictor_core::exec::collector::{Collector, CollectorOutput};
use lictor_core::id::{RunId, Ticket};
use lictor_core::rng::Rng;
use lictor_core::rpc::{OutputAck, OutputSource};
use lictor_core::time::Instant;

use super::output::INBOX;
use super::runner::path_of;
use crate::harness::cluster::{Cluster, Shape};
use crate::harness::{CheckOutcome, RngExt as _, address, peer};

const RULE: &str = "exec/inbox";
const CHUNK_BYTES: usize = 32 << 10;
/// The maximum number of buffered chunks per node.
const MAX_CHUNKS: u32 = 64;
/// The minimum size of a sending node's flow control window, in bytes.
const MIN_WINDOW: usize = 4 << 10;
const MAX_WINDOW: usize = 512 << 10;
const MAX_RESPONSE_BYTES: usize = 512 << 10;
const MAX_INBOXES: u64 = 64;

static OUTPUT: [u8; CHUNK_BYTES + 1] = [b'x'; CHUNK_BYTES + 1];

/// A command that sends output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Sender {
    host: usize,
    run: RunId,
}

/// The chunks of one node in the inbox.
#[derive(Debug)]
struct Node {
    sender: Sender,
    taken: u32,
    /// The lengths of the buffered chunks.
    chunks: BTreeMap<u32, usize>,
}

impl Node {
    /// Returns the number of the first missing chunk.
    fn have(&self) -> u32 {
        self.taken + self.chunks.keys().zip(self.taken..).take_while(|(number, next)| *number == next).count() as u32
    }

    fn bytes(&self) -> usize {
        self.chunks.values().sum()
    }
}

/// A collector with one inbox, and the model of that inbox.
struct Inbox {
    collector: Collector,
    capacity: usize,
    is_open: bool,
    nodes: BTreeMap<String, Node>,
    /// The node that supplied the last chunk of the last response.
    last: String,
    /// The request that waits for output, with the progress that it has reported.
    blocked: Option<(Ticket, BTreeMap<String, Progress>)>,
    expected: Vec<CollectorOutput>,
}

/// Checks an inbox under duplicate, reordered, oversized and foreign chunks, and after it has closed.
pub(super) fn traffic(rng: &mut Rng) -> CheckOutcome {
    let configured = *rng.pick(&[0, 96 << 10, 256 << 10, 4 << 20]);
    let mut inbox = Inbox {
        collector: Collector::new(configured),
        capacity: configured.max(2 * CHUNK_BYTES),
        is_open: true,
        nodes: BTreeMap::new(),
        last: String::new(),
        blocked: None,
        expected: Vec::new(),
    };
    same!(RULE, inbox.collector.open(Instant::ZERO, path_of(1), None, INBOX).ok(), Some(INBOX), "the inbox");

    let nodes = *rng.pick(&[1, 2, 3, 20]);
    for remaining in (0..rng.between(20, 80)).rev() {
        match rng.below(16) {
            _ if remaining == 3 => inbox.close()?,
            0..5 => inbox.collect(rng, Ticket(remaining))?,
            5 | 6 => (0..24).for_each(|_| inbox.send(rng, nodes, true)),
            _ => (0..rng.between(1, 5)).for_each(|_| inbox.send(rng, nodes, false)),
        }

        let outputs: Vec<_> = std::iter::from_fn(|| inbox.collector.poll_output()).collect();
        same!(RULE, outputs, std::mem::take(&mut inbox.expected), "the outputs for {:?}", inbox.nodes);
        same!(RULE, inbox.collector.holds().sum::<usize>(), inbox.bytes(), "the buffered bytes");
    }
    Ok(())
}

impl Inbox {
    fn bytes(&self) -> usize {
        self.nodes.values().map(Node::bytes).sum()
    }

    fn window(&self) -> usize {
        (self.capacity / self.nodes.len()).clamp(MIN_WINDOW, MAX_WINDOW)
    }

    fn expect_message(&mut self, sender: Sender, ack: OutputAck) {
        self.expected.push(CollectorOutput::Send { peer: peer(sender.host), address: address(sender.host), ack });
    }

    fn expect_ack(&mut self, name: &str) {
        let node = &self.nodes[name];
        let room = self.window() as u32;
        let ack =
            OutputAck { inbox: INBOX, run: node.sender.run, open: true, taken: node.taken, have: node.have(), room };
        self.expect_message(node.sender, ack);
    }

    fn expect_refusal(&mut self, sender: Sender) {
        self.expect_message(
            sender,
            OutputAck { inbox: INBOX, run: sender.run, open: false, taken: 0, have: 0, room: 0 },
        );
    }

    fn close(&mut self) -> CheckOutcome {
        self.is_open = false;
        self.expected.extend(self.blocked.take().map(|(ticket, _)| CollectorOutput::Refuse(ticket)));
        for node in std::mem::take(&mut self.nodes).into_values() {
            self.expect_refusal(node.sender);
        }

        for _ in 0..2 {
            require!(self.collector.end(&path_of(1), None).is_ok(), RULE, "the inbox cannot be closed");
        }
        Ok(())
    }

    /// Asks for output, and reports a progress that may be outdated or impossible.
    fn collect(&mut self, rng: &mut Rng, ticket: Ticket) -> CheckOutcome {
        if let Some((ticket, _)) = self.blocked.take() {
            self.expected.push(CollectorOutput::Answer { ticket, pieces: Vec::new() });
        }

        let mut progress = BTreeMap::new();
        let names: Vec<String> = self.nodes.keys().filter(|_| !rng.one_in(6)).cloned().collect();
        for name in names {
            let Some(node) = self.nodes.get_mut(&name) else { continue };
            let points = [0, node.taken, node.taken + 1, node.have(), node.have(), node.have(), node.have() + 1];
            let reported = Progress { taken: *rng.pick(&points), have: *rng.pick(&points) };
            let taken = reported.taken.min(node.have());
            if taken > node.taken {
                node.taken = taken;
                node.chunks = node.chunks.split_off(&taken);
                self.expect_ack(&name);
            }
            progress.insert(name, reported);
        }

        let reply = self.collector.collect(&path_of(1), None, ticket, progress.clone(), Instant::ZERO);
        let expected = match self.response(&progress) {
            _ if !self.is_open => Err(Error::NotCollected),
            pieces if pieces.is_empty() => {
                self.blocked = Some((ticket, progress));
                Ok(None)
            }
            pieces => Ok(Some(pieces)),
        };
        same!(RULE, reply, expected, "the reply for {:?}", self.nodes);
        Ok(())
    }

    /// Returns the chunks that the reader has not received yet, up to the size limit of a response. The nodes take
    /// turns, starting after the node that was served last.
    fn response(&mut self, progress: &BTreeMap<String, Progress>) -> Vec<Piece> {
        let mut all = Vec::new();
        for (name, node) in &self.nodes {
            let from = progress.get(name).map_or(0, |progress| progress.have);
            let have = node.have();
            for (turn, (number, length)) in node.chunks.range(from..).take_while(|(it, _)| **it < have).enumerate() {
                let piece =
                    Piece { node: name.clone(), number: *number, output: Bytes::from_static(&OUTPUT[..*length]) };
                all.push(((turn, *name <= self.last), piece));
            }
        }
        all.sort_by_key(|(rank, _)| *rank);

        let mut pieces = Vec::new();
        let mut bytes = 0;
        for (_, piece) in all {
            if bytes < MAX_RESPONSE_BYTES {
                bytes += piece.output.len().max(1);
                self.last.clone_from(&piece.node);
                pieces.push(piece);
            }
        }
        pieces
    }

    /// Sends a chunk, or a request for an acknowledgement, for one of `nodes` nodes. A bulk chunk is full and in order.
    fn send(&mut self, rng: &mut Rng, nodes: u64, is_bulk: bool) {
        let name = format!("m{}", rng.below(nodes));
        let stranger = Sender { host: usize::from(rng.one_in(4)), run: RunId(if rng.one_in(4) { 2 } else { 1 }) };
        let sender = self.nodes.get(&name).filter(|_| !rng.one_in(10)).map_or(stranger, |node| node.sender);
        let first = rng.below(3) as u32;
        if self.is_open && self.nodes.len() < self.capacity / MIN_WINDOW {
            self.nodes.entry(name.clone()).or_insert(Node { sender, taken: first, chunks: BTreeMap::new() });
        }

        let (taken, have) = self.nodes.get(&name).map_or((0, 0), |node| (node.taken, node.have()));
        let limit = taken + MAX_CHUNKS;
        let odd = [have + 1, have + 1, have + 2, have.saturating_sub(1), taken.saturating_sub(1), limit - 1, limit];
        let number = if is_bulk || rng.one_in(2) { have } else { *rng.pick(&odd) };
        let lengths = [0, 1, 4_096, CHUNK_BYTES / 2, CHUNK_BYTES / 2, CHUNK_BYTES, CHUNK_BYTES, CHUNK_BYTES + 1];
        let length = if is_bulk { CHUNK_BYTES } else { *rng.pick(&lengths) };

        let has_chunk = !rng.one_in(12);
        let from = (peer(sender.host), address(sender.host));
        let source = OutputSource { inbox: INBOX, node: name.clone(), run: sender.run, first };
        match has_chunk {
            true => self.collector.handle_piece(from, &source, number, &Bytes::from_static(&OUTPUT[..length])),
            false => self.collector.handle_acknowledgement_request(from, &source),
        }

        if self.nodes.get(&name).is_none_or(|node| node.sender != sender) {
            return self.expect_refusal(sender);
        }
        if has_chunk {
            self.store(&name, number, length);
        }
        self.expect_ack(&name);
        self.wake_reader();
    }

    /// Buffers a chunk, unless it is a duplicate or does not fit.
    fn store(&mut self, name: &str, number: u32, length: usize) {
        let node = &self.nodes[name];
        let is_new = (node.taken..node.taken + MAX_CHUNKS).contains(&number) && !node.chunks.contains_key(&number);
        // The node cannot continue without the first chunk that the reader has not processed.
        let fits_window = node.bytes() + length <= self.window().max(CHUNK_BYTES) || number == node.taken;
        if !is_new || !fits_window || length > CHUNK_BYTES {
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
    }

    /// Expects the answer to the blocked request, if there is output for it.
    fn wake_reader(&mut self) {
        let Some((ticket, progress)) = self.blocked.take() else { return };
        match self.response(&progress) {
            pieces if pieces.is_empty() => self.blocked = Some((ticket, progress)),
            pieces => self.expected.push(CollectorOutput::Answer { ticket, pieces }),
        }
    }
}

fn open(job: u64) -> Request {
    Request::Open { prefix: "_rexec".to_owned(), session: path_of(job).session() }
}

fn close(job: u64) -> Request {
    // The agent normalizes the prefix.
    Request::Close { prefix: "_rexec/".to_owned(), session: path_of(job).session() }
}

/// Checks that an agent's inbox has the agent's address, and serves only the token that opened it.
pub(super) fn ownership(rng: &mut Rng) -> CheckOutcome {
    let cluster = &mut Cluster::start(rng, Shape::LONE, |_| {})?;
    let opened = cluster.must(0, open(1))?;
    let is_local = matches!(&opened, Response::Inbox(inbox) if inbox.peer == peer(0) && inbox.address == address(0));
    require!(is_local, RULE, "the agent opened {opened:?}");

    let session = path_of(1).session();
    let collect = Request::Collect { prefix: "_rexec".to_owned(), session, progress: BTreeMap::new(), wait: None };
    for request in [open(1), close(1), collect.clone()] {
        let call = Call { token: Some("other".to_owned()), ..Call::new(request) };
        same!(RULE, cluster.call(0, call)?.err(), Some(Error::PermissionDenied), "the reply to another token");
    }

    same!(RULE, cluster.must(0, open(1))?, opened, "the inbox after a second request");
    cluster.must(0, close(1))?;
    same!(RULE, cluster.ask(0, collect)?.err(), Some(Error::NotCollected), "the reply from a closed inbox");
    Ok(())
}

/// Checks that an agent has at most 64 inboxes.
pub(super) fn limit(rng: &mut Rng) -> CheckOutcome {
    let cluster = &mut Cluster::start(rng, Shape::LONE, |_| {})?;
    for job in 0..MAX_INBOXES {
        cluster.must(0, open(job))?;
    }

    let busy = Error::Busy { what: Busy::Inboxes, limit: MAX_INBOXES };
    same!(RULE, cluster.ask(0, open(MAX_INBOXES))?.err(), Some(busy), "the reply beyond the limit");
    cluster.must(0, close(rng.below(MAX_INBOXES)))?;
    cluster.must(0, open(MAX_INBOXES)).map(drop)
}
