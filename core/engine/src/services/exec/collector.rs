//! The receiving end of the direct stream. The collector gathers command output from many nodes for a coordinator, so
//! that the output bypasses the raft log.
//!
//! The coordinator asks its agent to open an *inbox* for the job, and includes the inbox in the job's description.
//! Agents that run the job send output chunks to the inbox (`stream.rs`). The inbox buffers the chunks until the
//! coordinator fetches them. The coordinator acknowledges a chunk in its next request. The collector keeps the chunk
//! until then, because the response may have been lost. The command may write more only after the acknowledgement, so
//! output never piles up behind a slow reader.
//!
//! Memory use is bounded. An inbox holds up to [`config::Exec::inbox_bytes`](crate::config::Exec::inbox_bytes), and
//! each node gets a share of that space as its flow-control window. There are at most [`MAX_INBOXES`] inboxes, and an
//! inbox closes after [`IDLE_TIMEOUT`] without a request. If a node is not admitted or its inbox has closed, the
//! collector notifies the node, which then falls back to the store.
//!
//! The output in an inbox belongs to the author of the job. Only the token that opened the inbox may read it.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

use bytes::Bytes;
use uuid::Uuid;

use super::layout::JobPath;
use crate::api::Error;
use crate::api::exec::{Piece, Progress};
use crate::error::Busy;
use crate::id::{PeerId, RunId, Ticket};
use crate::peers::rpc::{MAX_PIECE_BYTES, OutputAck, OutputSource};
use crate::time::{Duration, Instant};

/// The maximum number of open inboxes.
pub const MAX_INBOXES: usize = 64;

/// The minimum size of a node's flow-control window, in bytes. `MAX_WINDOW` is the maximum.
const MIN_WINDOW: usize = 4 << 10;
const MAX_WINDOW: usize = 512 << 10;

/// The maximum number of buffered chunks per node, regardless of their size.
pub(super) const MAX_CHUNKS: u32 = 64;

/// The size limit of a response in bytes. The last chunk of a response may take it over this limit.
const MAX_ANSWER_BYTES: usize = 512 << 10;

/// How long an inbox stays open without receiving a request. A live coordinator sends at least two requests in this
/// time, so its inbox does not time out.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(75);

/// An action that the collector asks the agent to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CollectorOutput {
    /// Sends an acknowledgement to an agent that runs a command.
    Send {
        /// The receiving agent.
        peer: PeerId,
        /// The address of the receiving agent.
        address: SocketAddr,
        /// The acknowledgement.
        ack: OutputAck,
    },
    /// Answers a pending request from the coordinator.
    Answer {
        /// The request.
        ticket: Ticket,
        /// The new chunks. Empty if a later request has superseded this one.
        pieces: Vec<Piece>,
    },
    /// Rejects a pending request for a job's output, because the inbox that collects the output has closed.
    Refuse(Ticket),
}

/// The state machine that manages an agent's inboxes of job output.
///
/// Invariants: `by_id` refers to exactly the inboxes in `inboxes`; no inbox holds more than `inbox_bytes`.
#[derive(Debug)]
pub struct Collector {
    inbox_bytes: usize,
    inboxes: BTreeMap<JobPath, JobInbox>,
    by_id: BTreeMap<Uuid, JobPath>,
    outputs: VecDeque<CollectorOutput>,
}

/// The collected output of one job.
#[derive(Debug)]
struct JobInbox {
    id: Uuid,
    /// The token that opened the inbox.
    owner: Option<String>,
    /// The maximum number of bytes buffered across all nodes.
    limit: usize,
    nodes: BTreeMap<String, Node>,
    /// The number of bytes buffered across all nodes.
    bytes: usize,
    pending: Option<PendingCollect>,
    /// The idle deadline. The inbox closes at this time unless another request arrives.
    idle_at: Instant,
    /// The node that supplied the last chunk of the previous response. The next response starts with the following
    /// node.
    last: String,
}

/// A pending request from the coordinator. The request is waiting for new output.
#[derive(Debug)]
struct PendingCollect {
    ticket: Ticket,
    progress: BTreeMap<String, Progress>,
}

/// The collected output of one node.
///
/// Invariants: `acknowledged <= received`. All chunks in `acknowledged..received` are buffered, and chunk `received` is
/// not. `bytes` is the total size of the buffered chunks.
#[derive(Debug)]
struct Node {
    peer: PeerId,
    address: SocketAddr,
    run: RunId,
    acknowledged: u32,
    received: u32,
    pieces: BTreeMap<u32, Bytes>,
    bytes: usize,
}

impl Collector {
    /// Creates a collector with no inboxes. The capacity of each inbox is `inbox_bytes` or two maximum-size chunks,
    /// whichever is larger.
    #[must_use]
    pub fn new(inbox_bytes: usize) -> Self {
        let inbox_bytes = inbox_bytes.max(2 * MAX_PIECE_BYTES);
        Self { inbox_bytes, inboxes: BTreeMap::new(), by_id: BTreeMap::new(), outputs: VecDeque::new() }
    }

    /// Opens an inbox for a job and gives it this ID, unless the job already has an inbox. Returns the ID of the job's
    /// inbox.
    ///
    /// # Errors
    /// Returns [`Error::Busy`] if there are too many inboxes, or [`Error::PermissionDenied`] if another token opened
    /// the job's inbox.
    pub fn open(&mut self, now: Instant, path: JobPath, owner: Option<&str>, id: Uuid) -> Result<Uuid, Error> {
        if let Some(inbox) = self.inboxes.get_mut(&path) {
            inbox.check_owner(owner)?;
            inbox.idle_at = now + IDLE_TIMEOUT;
            return Ok(inbox.id);
        }
        if self.inboxes.len() >= MAX_INBOXES {
            return Err(Error::Busy { what: Busy::Inboxes, limit: MAX_INBOXES as u64 });
        }
        self.by_id.insert(id, path.clone());
        let idle_at = now + IDLE_TIMEOUT;
        let (limit, nodes, last) = (self.inbox_bytes, BTreeMap::new(), String::new());
        let owner = owner.map(str::to_owned);
        let inbox = JobInbox { id, owner, limit, nodes, bytes: 0, pending: None, idle_at, last };
        self.inboxes.insert(path, inbox);
        Ok(id)
    }

    /// Returns the job's new output chunks, and frees the acknowledged ones. For each node, `progress` tells which
    /// chunks the coordinator has received and which it has acknowledged.
    ///
    /// Returns `None` if there are no new chunks. The request then blocks until the deadline `until` at the latest, and
    /// is answered through [`CollectorOutput::Answer`]. A new request replaces any request that is still blocked.
    ///
    /// # Errors
    /// Returns [`Error::NotCollected`] if the job has no inbox, or [`Error::PermissionDenied`] if another token opened
    /// the inbox.
    pub fn collect(
        &mut self,
        path: &JobPath,
        owner: Option<&str>,
        ticket: Ticket,
        progress: BTreeMap<String, Progress>,
        until: Instant,
    ) -> Result<Option<Vec<Piece>>, Error> {
        let inbox = self.inboxes.get_mut(path).ok_or(Error::NotCollected)?;
        inbox.check_owner(owner)?;
        inbox.idle_at = until + IDLE_TIMEOUT;
        if let Some(PendingCollect { ticket, .. }) = inbox.pending.take() {
            self.outputs.push_back(CollectorOutput::Answer { ticket, pieces: Vec::new() });
        }
        for (name, progress) in &progress {
            if let Some(output) = inbox.release(name, progress.taken) {
                self.outputs.push_back(output);
            }
        }
        let pieces = inbox.next_chunks(&progress);
        if pieces.is_empty() {
            inbox.pending = Some(PendingCollect { ticket, progress });
            return Ok(None);
        }
        Ok(Some(pieces))
    }

    /// Drops a pending request that has timed out.
    pub fn give_up(&mut self, path: &JobPath, ticket: Ticket) {
        if let Some(inbox) = self.inboxes.get_mut(path) {
            inbox.pending.take_if(|pending| pending.ticket == ticket);
        }
    }

    /// Closes a job's inbox at the coordinator's request. Does nothing if the job has no inbox.
    ///
    /// # Errors
    /// Returns [`Error::PermissionDenied`] if another token opened the inbox.
    pub fn end(&mut self, path: &JobPath, owner: Option<&str>) -> Result<(), Error> {
        self.inboxes.get(path).map_or(Ok(()), |inbox| inbox.check_owner(owner))?;
        self.close(path);
        Ok(())
    }

    /// Closes a job's inbox and notifies the agents that send to it.
    fn close(&mut self, path: &JobPath) {
        let Some(inbox) = self.inboxes.remove(path) else { return };
        self.by_id.remove(&inbox.id);
        if let Some(PendingCollect { ticket, .. }) = inbox.pending {
            self.outputs.push_back(CollectorOutput::Refuse(ticket));
        }
        for node in inbox.nodes.into_values() {
            let Node { peer, address, run, .. } = node;
            self.outputs.push_back(CollectorOutput::Send { peer, address, ack: not_collected(inbox.id, run) });
        }
    }

    /// Handles a chunk of output from an agent.
    pub fn handle_piece(
        &mut self,
        (peer, address): (PeerId, SocketAddr),
        source: &OutputSource,
        number: u32,
        bytes: &Bytes,
    ) {
        let Some((inbox, name)) = self.admit_source(peer, address, source) else { return };
        if bytes.len() <= MAX_PIECE_BYTES {
            inbox.store(name, number, bytes);
        }
        let answer = inbox.acknowledge(name);
        let answered = inbox.answer_pending(name);
        self.outputs.extend(answer.into_iter().chain(answered));
    }

    /// Handles an agent's request for an acknowledgement.
    pub fn handle_acknowledgement_request(&mut self, (peer, address): (PeerId, SocketAddr), source: &OutputSource) {
        let Some((inbox, name)) = self.admit_source(peer, address, source) else { return };
        let answer = inbox.acknowledge(name);
        self.outputs.extend(answer);
    }

    /// Looks up the inbox for `source` and admits the node as a sender. Returns the inbox and the node name. If the
    /// inbox is missing or rejects the node, notifies the sending agent and returns `None`.
    fn admit_source<'a>(
        &'a mut self,
        peer: PeerId,
        address: SocketAddr,
        source: &'a OutputSource,
    ) -> Option<(&'a mut JobInbox, &'a str)> {
        let inbox = self.by_id.get(&source.inbox).and_then(|path| self.inboxes.get_mut(path));
        let inbox = inbox.and_then(|inbox| inbox.admit(peer, address, source).then_some(inbox));
        if inbox.is_none() {
            self.outputs.push_back(CollectorOutput::Send {
                peer,
                address,
                ack: not_collected(source.inbox, source.run),
            });
        }
        inbox.map(|inbox| (inbox, source.node.as_str()))
    }

    /// Closes idle inboxes.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.inboxes.is_empty() {
            return;
        }
        let idle: Vec<JobPath> =
            self.inboxes.iter().filter(|(_, inbox)| inbox.idle_at <= now).map(|(path, _)| path.clone()).collect();
        for path in idle {
            self.close(&path);
        }
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout) next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.inboxes.values().map(|inbox| inbox.idle_at).min()
    }

    /// Returns the next action for the agent to carry out.
    pub fn poll_output(&mut self) -> Option<CollectorOutput> {
        self.outputs.pop_front()
    }

    /// Returns the number of bytes buffered in each inbox, for checkers and statistics.
    pub fn holds(&self) -> impl Iterator<Item = usize> {
        let pieces = |node: &Node| node.pieces.values().map(Bytes::len).sum::<usize>();
        self.inboxes.values().map(move |inbox| inbox.nodes.values().map(pieces).sum())
    }
}

impl JobInbox {
    /// Returns an error unless this token opened the inbox.
    fn check_owner(&self, owner: Option<&str>) -> Result<(), Error> {
        if self.owner.as_deref() == owner { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    /// Returns whether the node may send output to this inbox. A new node is admitted only if the inbox can still give
    /// every node `MIN_WINDOW` bytes. From then on, only the same agent and command may send under that node's name.
    fn admit(&mut self, peer: PeerId, address: SocketAddr, source: &OutputSource) -> bool {
        if let Some(node) = self.nodes.get_mut(&source.node) {
            let is_same_source = (node.peer, node.run) == (peer, source.run);
            if is_same_source {
                node.address = address;
            }
            return is_same_source;
        }
        if self.nodes.len() >= self.limit / MIN_WINDOW {
            return false;
        }
        lictor_base::reached!("an inbox admits the output of a target");
        let (run, first) = (source.run, source.first);
        let node = Node { peer, address, run, acknowledged: first, received: first, pieces: BTreeMap::new(), bytes: 0 };
        self.nodes.insert(source.node.clone(), node);
        true
    }

    /// Buffers a chunk if it is new and fits.
    fn store(&mut self, name: &str, number: u32, bytes: &Bytes) {
        let window = self.window();
        let Some(node) = self.nodes.get(name) else { return };
        let (next, beyond) = (number == node.received, node.bytes + bytes.len() > window.max(MAX_PIECE_BYTES));
        let wanted = number >= node.acknowledged
            && number - node.acknowledged < MAX_CHUNKS
            && !node.pieces.contains_key(&number);
        // The node's other chunks may all be waiting for this chunk, so accept it even if it exceeds the window.
        let needed = next && node.received == node.acknowledged;
        if !wanted || (beyond && !needed) {
            return;
        }
        if next {
            self.make_space(bytes.len());
        }
        let Some(node) = self.nodes.get_mut(name).filter(|_| self.bytes + bytes.len() <= self.limit) else { return };
        self.bytes += bytes.len();
        node.bytes += bytes.len();
        node.pieces.insert(number, bytes.clone());
        while node.pieces.contains_key(&node.received) {
            node.received += 1;
        }
    }

    /// Tries to free `bytes` of space by dropping chunks that arrived out of order. Their senders will retransmit them.
    fn make_space(&mut self, bytes: usize) {
        for node in self.nodes.values_mut() {
            while self.bytes + bytes > self.limit
                && let Some(last) = node.pieces.last_entry().filter(|last| *last.key() > node.received)
            {
                let length = last.remove().len();
                node.bytes -= length;
                self.bytes -= length;
            }
        }
    }

    /// Frees a node's chunks with numbers below `taken`, because the coordinator has acknowledged them. If any chunk
    /// was freed, returns an acknowledgement to send to the node.
    fn release(&mut self, name: &str, taken: u32) -> Option<CollectorOutput> {
        let node = self.nodes.get_mut(name)?;
        let taken = taken.min(node.received);
        if taken <= node.acknowledged {
            return None;
        }
        let rest = node.pieces.split_off(&taken);
        let released: usize = std::mem::replace(&mut node.pieces, rest).values().map(Bytes::len).sum();
        node.acknowledged = taken;
        node.bytes -= released;
        self.bytes -= released;
        self.acknowledge(name)
    }

    /// Returns the chunks for the next response, taken from the nodes in round-robin order. `progress` shows which
    /// chunks the coordinator already has.
    fn next_chunks(&mut self, progress: &BTreeMap<String, Progress>) -> Vec<Piece> {
        let next_of = |name: &String, node: &Node| {
            let known = progress.get(name).map_or(0, |progress| progress.have);
            (name.clone(), known.max(node.acknowledged), node.received)
        };
        let mut rows: Vec<(String, u32, u32)> = self.nodes.iter().map(|(name, node)| next_of(name, node)).collect();
        rows.retain(|(_, next, have)| next < have);
        let after = rows.partition_point(|(name, ..)| *name <= self.last);
        rows.rotate_left(after);
        let (mut pieces, mut bytes) = (Vec::new(), 0);
        while !rows.is_empty() {
            for (name, next, _) in &mut rows {
                if bytes >= MAX_ANSWER_BYTES {
                    return pieces;
                }
                let Some(output) = self.nodes.get(name).and_then(|node| node.pieces.get(next)) else { continue };
                bytes += output.len().max(1);
                pieces.push(Piece { node: name.clone(), number: *next, output: output.clone() });
                self.last.clone_from(name);
                *next += 1;
            }
            rows.retain(|(_, next, have)| next < have);
        }
        pieces
    }

    /// Answers the pending request if this node has a new chunk for the coordinator.
    fn answer_pending(&mut self, name: &str) -> Option<CollectorOutput> {
        let (pending, node) = (self.pending.as_ref()?, self.nodes.get(name)?);
        let known = pending.progress.get(name).map_or(0, |progress| progress.have);
        if known.max(node.acknowledged) >= node.received {
            return None;
        }
        let PendingCollect { ticket, progress } = self.pending.take()?;
        let pieces = self.next_chunks(&progress);
        Some(CollectorOutput::Answer { ticket, pieces })
    }

    /// Returns the flow control window of each node, in bytes. The inbox's capacity is divided equally among the nodes,
    /// within fixed bounds.
    fn window(&self) -> usize {
        (self.limit / self.nodes.len().max(1)).clamp(MIN_WINDOW, MAX_WINDOW)
    }

    /// Returns the acknowledgement for a node.
    fn acknowledge(&self, name: &str) -> Option<CollectorOutput> {
        let room = u32::try_from(self.window()).unwrap_or(u32::MAX);
        let Node { peer, address, run, acknowledged: taken, received: have, .. } = *self.nodes.get(name)?;
        let ack = OutputAck { inbox: self.id, run, open: true, taken, have, room };
        Some(CollectorOutput::Send { peer, address, ack })
    }
}

/// Returns a negative acknowledgement, which tells the sender that this agent is not collecting its output.
const fn not_collected(inbox: Uuid, run: RunId) -> OutputAck {
    OutputAck { inbox, run, open: false, taken: 0, have: 0, room: 0 }
}

#[cfg(test)]
#[path = "collector_tests.rs"]
mod tests;
