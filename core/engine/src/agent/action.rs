//! What machines return to the agent. They change nothing but themselves; `machines.rs` does the rest.

use super::calls::tokens::Question;
use crate::api::{Call, Reply};
use crate::gossip::{Member, TimedEvent};
use crate::id::{PeerId, Ticket};
use crate::raft::Configuration;
use crate::services::exec::PendingRequest;
use crate::time::Instant;

/// An effect on the open calls, on raft or on another machine.
#[derive(Debug)]
pub(super) enum Action {
    /// Answers a request that was [`Served::Later`].
    Reply(Ticket, Reply),
    /// Makes a call on the cluster.
    Call(InternalCall, Call),
    /// Gives up such a call. It may take effect all the same.
    Cancel(InternalCall),
    /// Reports a member that has joined, left, failed or changed.
    MemberChanged(Member),
    /// Reports a member that gossip has forgotten.
    MemberReaped(Member),
    /// Reports servers of other datacenters that are gone.
    RemoteServersLost(Vec<PeerId>),
    /// Delivers a user event whose Lamport time is durable.
    Deliver(TimedEvent),
    /// Bootstraps raft with these members, who have all promised to take part.
    Bootstrap(Configuration),
    /// Transfers leadership to the best prepared voter, unless a transfer is under way.
    TransferLeadership,
    /// Tells the leader that the pieces of its snapshot before `next` are durable.
    AcknowledgePieces { leader: PeerId, transfer: u64, next: u32, missing: Option<u32> },
}

/// The result of giving a request to a machine.
#[derive(Debug, PartialEq)]
pub(super) enum Served {
    /// The reply.
    Now(Reply),
    /// The reply follows under the request's ticket, or the request times out at this deadline.
    Later(Option<Instant>),
}

/// The purpose of a call that the agent makes on its cluster. It decides who gets the reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum InternalCall {
    /// The agent's network coordinate, for the servers.
    Coordinate,
    /// Anti-entropy's call with this number.
    Registrations(u64),
    /// A call for a job of remote execution.
    Exec(PendingRequest),
    /// The resolution of a token by a server.
    Token(Question),
    /// The leader's request for the primary datacenter's tokens, or for their changes.
    TokenList,
    /// An operation on the keys that encrypt gossip, in another datacenter.
    Keys { operation: u64, datacenter: String },
    /// The failover of this call's prepared query to another datacenter.
    Failover(Ticket),
    /// The refresh of the entry with this ID in the cache of reads.
    Cache(u64),
}
