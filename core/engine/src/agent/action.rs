//! The actions that the agent's state machines return. A state machine changes only its own state. For any other
//! effect, it returns an action, which `machines.rs` performs.

use super::calls::tokens::Question;
use crate::api::{Call, Error, Reply};
use crate::gossip::{Member, Name, TimedEvent};
use crate::id::{PeerId, Ticket};
use crate::identity::LogId;
use crate::raft::Configuration;
use crate::services::exec::PendingRequest;
use crate::services::registrations::Report;
use crate::time::Instant;

/// An effect that one of the agent's state machines asks the agent to perform. An action affects the pending calls,
/// raft, or another state machine.
#[derive(Debug)]
pub(super) enum Action {
    /// Answers a request that the state machine deferred earlier with [`Served::Later`].
    Reply(Ticket, Reply),
    /// Makes an internal call to the cluster.
    Call(InternalCall, Call),
    /// Sends check results with the agent's token, as the anti-entropy request with this number.
    ReportChecks { number: u64, report: Report },
    /// Cancels an internal call. The call may still take effect.
    Cancel(InternalCall),
    /// Reports a member that has joined, left, failed or changed.
    MemberChanged(Member),
    /// Reports a member that gossip has removed from the member list.
    MemberReaped(Member),
    /// Reports that these remote servers (in other datacenters) are gone.
    RemoteServersLost(Vec<PeerId>),
    /// Reports that this client agent has moved to a rebuilt or recovered log, whose catalog may be older.
    LogReplaced,
    /// Delivers a user event. The event's Lamport time has already been written to disk.
    Deliver(TimedEvent),
    /// Bootstraps raft with these members, all of which have promised to take part.
    Bootstrap(Configuration, LogId),
    /// Transfers leadership to the most up-to-date voter, unless a transfer is already in progress.
    TransferLeadership,
    /// Transfers leadership to this voter, unless a transfer is already in progress.
    TransferLeadershipTo(PeerId),
    /// Reports that this agent has begun to leave, and can no longer stay.
    LeaveBegun,
    /// Removes an ephemeral agent, whose failure this leader has confirmed, from all member lists.
    Prune(Name),
    /// Reports that this agent is back in the pool, and that its node may have been removed.
    Readmitted,
    /// Acknowledges to the leader that all snapshot chunks before `next` are durable.
    AcknowledgeChunks { leader: PeerId, transfer: u64, next: u32, missing: Option<u32> },
}

/// The result of passing a request to a state machine.
#[derive(Debug, PartialEq)]
pub(super) enum Served {
    /// The reply is available immediately.
    Now(Reply),
    /// The reply will be sent later, using the request's ticket. The value is the request's deadline, if it has one.
    Later(Option<Instant>),
}

/// The purpose of an internal call, which the agent itself makes to the cluster. The purpose determines which component
/// receives the reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum InternalCall {
    /// An update of the agent's network coordinate.
    Coordinate,
    /// The anti-entropy request with this number.
    Registrations(u64),
    /// A request made by a remote execution job.
    Exec(PendingRequest),
    /// A request that asks a server to resolve a token.
    Token(Question),
    /// A request that asks the leader about the token of the call with this ticket.
    NewToken(Ticket),
    /// The leader's token replication request. It asks the primary datacenter for all tokens or for recent changes.
    TokenList,
    /// A request for the primary datacenter's ACL index, which shows whether this server's replica is behind.
    AclIndex,
    /// An operation on the gossip encryption keys of another datacenter.
    Keys { operation: u64, datacenter: String },
    /// A prepared query that is sent to another datacenter for failover. The ticket identifies the client's call.
    Failover(Ticket),
    /// A refresh of the read cache entry with this ID.
    Cache(u64),
    /// A read of the changes to the copy with this ID.
    Copy(u64),
    /// The deletion of an enrolled machine for the `force-leave -prune` with this ticket. `gossip_error` is set if no
    /// member had the name.
    DeleteMachine { ticket: Ticket, gossip_error: Option<Error> },
}
