//! Checks that servers send each reply about once, even if the link to a client agent is slow.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lictor_core::id::CallId;
use lictor_core::rpc::{Body, Envelope};
use lictor_core::time::Instant;

use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::fault::routine::Bandwidth;
use crate::world::kernel::World;

/// The bytes that may be sent in addition to 1.2 times the replies. An agent may try another server when the link
/// first slows down.
const ALLOWANCE: usize = 16 << 10;

/// The checker of the bytes sent per byte answered.
#[derive(Debug, Default)]
pub(crate) struct SlowLinks {
    /// The start of the fault that is being measured.
    began: Option<Instant>,
    calls: BTreeMap<CallId, Replies>,
    sent: usize,
    answered: usize,
}

/// The replies to one call.
#[derive(Debug, Default)]
struct Replies {
    /// The distinct frames since the call was last sent.
    frames: BTreeSet<Bytes>,
    /// The size of the largest reply.
    size: usize,
}

impl Checker for SlowLinks {
    fn handle_message(&mut self, world: &mut World, _: usize, envelope: &Envelope) -> CheckOutcome {
        let began = world.sole_fault(Bandwidth::KIND.name);
        if began != self.began {
            *self = Self { began, ..Self::default() };
        }
        let (agent, id) = match &envelope.body {
            _ if began.is_none() => return Ok(()),
            Body::Forward(forward) => (envelope.from, forward.id),
            Body::ForwardReply { id, .. } => (envelope.to, *id),
            _ => return Ok(()),
        };
        let host = world.hosts.iter().position(|host| host.config.id == agent && host.plan.client);
        let Some(host) = host.filter(|host| world.net.bandwidth(*host).is_some()) else { return Ok(()) };
        let replies = self.calls.entry(id).or_default();
        if !envelope.body.is_reply() {
            replies.frames.clear();
            return Ok(());
        }
        self.sent += world.outgoing_frame.len();
        replies.frames.insert(world.outgoing_frame.clone());
        let size = replies.size.max(replies.frames.iter().map(Bytes::len).sum());
        self.answered += size - std::mem::replace(&mut replies.size, size);
        require!(
            self.sent <= self.answered * 6 / 5 + ALLOWANCE,
            "budget/replies-sent-once",
            [Host(host)],
            "the servers sent {} bytes over the slow link to {}, for replies of {} bytes",
            self.sent,
            name(host),
            self.answered
        );
        Ok(())
    }
}
