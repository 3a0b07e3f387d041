//! Lets equal change streams on one agent share a forwarded read.
//!
//! A stream joins the open read of another stream that is at the same or an earlier position, and takes the events after
//! its own position from the reply. A stream that is further behind sends its own read, so it delays no other.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use super::{Caller, Calls, OpenCall, Stage};
use crate::api::changes::{self, EventKind, Position};
use crate::api::{Reply, Request, Response};
use crate::id::{Index, Ticket};
use crate::time::Instant;

/// The calls that have joined each forwarded read, by the hash of its stream and its ticket.
pub(super) type SharedReads = BTreeMap<(u64, Ticket), Vec<Ticket>>;

/// The read of an open stream that has a complete state.
#[derive(Clone, Copy)]
struct StreamRead<'a> {
    open: &'a OpenCall,
    request: &'a changes::Request,
    position: &'a Position,
}

impl<'a> StreamRead<'a> {
    fn of(open: &'a OpenCall) -> Option<Self> {
        let (Request::Changes(request), Caller::Client(_)) = (&open.call.request, open.caller) else { return None };
        let position = request.position.as_ref().filter(|at| at.partial.is_none() && at.scope.is_some())?;
        request.continues_stream().then_some(Self { open, request, position })
    }

    fn hash(self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.request.selection.digest, &self.open.call.token, self.request.read.wait).hash(&mut hasher);
        hasher.finish()
    }

    /// Returns whether the reply to `other` will have all events for this read, in time for its heartbeat.
    fn can_join(self, other: Self) -> bool {
        let stream = |Self { open, request, position }| {
            (&open.call.token, &open.call.datacenter, position.scope, request.read.consistency, &request.selection)
        };
        let jitter = self.request.read.wait.unwrap_or_default() / 16;
        other.position.index <= self.position.index
            && other.open.block_until <= self.open.block_until.map(|until| until + jitter)
            && stream(self) == stream(other)
    }
}

/// Converts the reply to a read from the position `from` for a stream at the index `own`. Returns `None` if that stream
/// must read again.
fn part_after(mut reply: Reply, from: &Position, own: Index) -> Option<Reply> {
    if let Ok(Response::Changes(read)) = &mut reply
        && own != from.index
    {
        let batch = &mut read.value;
        // The server has checked only `from`. In a new epoch, a later index may belong to a lost history.
        if batch.position.scope != from.scope {
            return None;
        }
        // Net changes omit anything that was undone, so they fit only the position that they start from.
        let is_divisible = batch.events.iter().all(|event| event.kind == EventKind::Change);
        if !is_divisible || batch.position.index < own || batch.events.last().is_some_and(|last| last.index <= own) {
            return None;
        }
        batch.events.retain(|event| event.index > own);
    }
    Some(reply)
}

impl Calls {
    /// Lets a stream's read wait for an equal one. Returns `false` if the read must be forwarded. Other streams can then
    /// join it.
    pub(in crate::agent) fn share_stream(&mut self, ticket: Ticket) -> bool {
        let Some(own) = self.get(ticket).and_then(StreamRead::of).filter(|_| !self.is_audited(ticket)) else {
            return false;
        };
        let hash = own.hash();
        if self.streams.contains_key(&(hash, ticket)) {
            return false;
        }
        let mut reads = self.streams.range((hash, Ticket(0))..=(hash, Ticket(u64::MAX))).map(|((_, read), _)| *read);
        let found =
            reads.find(|read| self.get(*read).and_then(StreamRead::of).is_some_and(|other| own.can_join(other)));
        let joined = self.streams.entry((hash, found.unwrap_or(ticket))).or_default();
        if found.is_some() {
            lictor_base::reached!("a change stream shares the read of another");
            joined.push(ticket);
            self.enter(ticket, Stage::Postponed, None);
        }
        found.is_some()
    }

    /// Releases the streams that have joined a read which has ended. Returns their replies, and restarts those that get
    /// none.
    pub(super) fn release_streams(
        &mut self,
        ticket: Ticket,
        ended: &OpenCall,
        reply: Option<&Reply>,
    ) -> Vec<(Ticket, Reply)> {
        let Some(read) = StreamRead::of(ended) else { return Vec::new() };
        let mut replies = Vec::new();
        for joined in self.streams.remove(&(read.hash(), ticket)).unwrap_or_default() {
            let own = self.get(joined).and_then(StreamRead::of).map(|own| own.position.index);
            match reply.zip(own).and_then(|(reply, own)| part_after(reply.clone(), read.position, own)) {
                Some(reply) => replies.push((joined, reply)),
                None => self.enter(joined, Stage::Postponed, Some(Instant::ZERO)),
            }
        }
        replies
    }
}
