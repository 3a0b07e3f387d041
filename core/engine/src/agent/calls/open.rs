//! An open call, its caller and its stages.

use std::net::SocketAddr;

use super::Charge;
use super::failover::Failover;
use super::limits::rate::RateCharge;
use super::load::Source;
use super::resend::Attempt;
use super::tracked::Tracked;
use super::transfers::Download;
use crate::api::event::Event;
use crate::api::refined::Refinement;
use crate::api::{Call, Request, exec};
use crate::id::{CallId, Index, InternalCallId, PeerId, Round, Term};
use crate::peers::link::Author;
use crate::protocol::Protocol;
use crate::raft::Position;
use crate::rules::acl::Authority;
use crate::state::view::read::Seen;
use crate::time::Instant;

/// The originator of a call. The reply is sent to this caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Caller {
    /// A client of this agent.
    Client(CallId),
    /// This agent itself.
    Internal(InternalCallId),
    /// Another agent that forwarded the call. The reply goes to the call's source address, because the agent may be
    /// outside the raft configuration or in another datacenter. `knows` is the newest protocol version that the
    /// forwarding agent can read.
    Peer { peer: PeerId, address: SocketAddr, origin: u64, id: CallId, remote: bool, knows: Protocol },
}

impl Caller {
    /// Returns the ID that the forwarding agent has given to the call.
    pub(crate) const fn forwarded_id(self) -> Option<CallId> {
        if let Self::Peer { id, .. } = self { Some(id) } else { None }
    }

    /// Returns whether the caller is another agent in this datacenter.
    ///
    /// Such an agent must find the leader itself. If it mistakes this server for the leader, this server rejects the
    /// call instead of forwarding it.
    pub(crate) const fn is_neighbour(self) -> bool {
        matches!(self, Self::Peer { remote: false, .. })
    }

    /// Returns whether the caller is another agent. Such a caller has already chosen the wait time of a blocking query.
    pub(crate) const fn is_agent(self) -> bool {
        matches!(self, Self::Peer { .. })
    }

    /// Returns whether the caller is a server in another datacenter. This server finds the leader on behalf of such a
    /// caller, and never forwards the caller's requests to a third datacenter.
    pub(crate) const fn is_remote(self) -> bool {
        matches!(self, Self::Peer { remote: true, .. })
    }
}

/// The event that an open call is waiting for.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Stage {
    /// Waiting for a leader to be known.
    Held,
    /// Waiting for the reply of another agent.
    Forwarded(Attempt),
    /// Waiting for the entry at this log position to be applied.
    Proposed(Position),
    /// Waiting for a quorum to confirm that this server is still the leader.
    Confirming(Round),
    /// Waiting for the query's result to change.
    Blocked,
    /// The call is waiting in the queue of expensive reads. The value is its sequence number in that queue. The agent
    /// evaluates one queued read per batch of inputs.
    Queued(u64),
    /// Waiting for the store to apply this index.
    CatchingUp(Index),
    /// Waiting for leadership to be transferred to another server.
    Transferring,
    /// Waiting for the other servers to learn who the new leader is.
    SteppingDown,
    /// Waiting for gossip to deliver the call's user event back to this agent.
    Firing(Box<Event>),
    /// Waiting for the call's prepared query to be executed in other datacenters.
    FailingOver(Box<Failover>),
    /// Waiting for one of this agent's state machines to answer.
    Pending,
    /// Waiting for anti-entropy to write a change that has succeeded on this agent.
    Syncing,
    /// Waiting for a server to resolve the token with this ID.
    Authorizing(String),
    /// Waiting for the driver to read the ACL bootstrap reset file.
    ReadingReset,
    /// Waiting for the keys of an auth method to be fetched.
    FetchingKeys,
    /// Waiting to be restarted as a read from the leader, because the first answer was too stale.
    TooStale,
    /// Waiting to learn whether a server is more current than the one that has answered.
    ComparingServers,
    /// Waiting for the next step of a write whose last attempt has ended without a result.
    Unsettled,
    /// Waiting for the servers to confirm or change this client agent's copy of the data.
    Copying,
    /// Waiting for a turn under a rate limit, or for the read of an equal change stream.
    Postponed,
}

/// The data that accompanies a new call. [`OpenCall`] describes the fields.
#[derive(Debug, Default)]
pub(crate) struct Arrival {
    pub(crate) asked_in: Option<Term>,
    pub(crate) write: Option<Tracked>,
    pub(crate) is_report: bool,
    pub(crate) author: Option<Author>,
}

/// The values that a call starts with. [`OpenCall`] describes the fields.
#[derive(Debug)]
pub(crate) struct NewCall {
    pub(crate) caller: Caller,
    pub(crate) call: Call,
    pub(crate) refinement: Option<Box<Refinement>>,
    pub(crate) opened: Instant,
    pub(crate) leader_deadline: Instant,
    pub(crate) asked_in: Option<Term>,
    pub(crate) write: Option<Tracked>,
    pub(crate) is_report: bool,
    pub(crate) author: Option<Author>,
    pub(crate) rate_charge: Option<RateCharge>,
}

/// An open call.
#[derive(Clone, Debug)]
pub(crate) struct OpenCall {
    pub(crate) caller: Caller,
    pub(crate) call: Call,
    /// The filter and the maximum staleness, if the request specified them.
    pub(crate) refinement: Option<Box<Refinement>>,
    pub(crate) stage: Stage,
    /// The time at which the call arrived.
    pub(crate) opened: Instant,
    /// The time at which the call stops waiting for a leader.
    pub(crate) leader_deadline: Instant,
    /// The deadline of a blocking query. It includes jitter, and changes only when the agent drains.
    pub(crate) block_until: Option<Instant>,
    /// A hash of the filtered result, taken when the query blocked. It is `None` if neither the token nor a filter
    /// hides any data.
    pub(crate) seen: Option<Seen>,
    /// Whether a blocked call must be re-evaluated regardless of the store's indexes. Set when its permissions change,
    /// or when an event or a cached response arrives.
    pub(crate) is_outdated: bool,
    /// The caller's permissions, if the call concerns this agent's local state.
    pub(crate) authority: Option<Authority>,
    /// For a call that was forwarded to the leader, the term in which the sender expects the call to be handled. `None`
    /// if the call was not forwarded, or if any server may handle it.
    pub(crate) asked_in: Option<Term>,
    /// The visible index at which the leader has created the call's token. It is `None` unless this agent has asked
    /// whether the token is new, and 0 if no index is known.
    pub(crate) token_created: Option<Index>,
    /// The index in the ACL reset file, once the file has been read for this call.
    pub(crate) reset_index: Option<Index>,
    /// The memory that is charged for a large read until the call is closed.
    pub(crate) charge: Option<Charge>,
    /// The charge to a rate limit, which the reply corrects if it went to the wrong class of calls.
    pub(crate) rate_charge: Option<RateCharge>,
    pub(crate) write: Option<Tracked>,
    /// Whether the call is an agent's report of check results (see `serving/check_reports.rs`).
    pub(crate) is_report: bool,
    /// The origin of a write that anti-entropy has sent, or that a follower has relayed.
    pub(crate) author: Option<Box<Author>>,
    /// Whether a successful reply is withheld, because the call's change is on its way to the catalog.
    pub(crate) awaits_catalog: bool,
    /// The time after which this agent no longer settles a write. The first attempt with an ID sets it.
    pub(crate) settle_until: Option<Instant>,
    /// The chunks of the reply to the current attempt.
    pub(crate) download: Option<Box<Download>>,
    /// Whether the reply of an outdated server has been dropped.
    pub(crate) has_met_outdated: bool,
    /// Whether the call is forwarded because no copy can answer it.
    pub(crate) skips_copy: bool,
    /// The digest under which the call is listed as a forwarded watch of a key.
    pub(crate) watch_digest: Option<u64>,
    /// The row that the call counts towards in a server's table of load.
    pub(crate) source: Option<Source>,
    /// The permissions with which a secondary datacenter has proposed a transaction.
    pub(crate) proposed_with: Option<Box<Authority>>,
}

impl OpenCall {
    /// Returns whether the call's filter [needs instances](Refinement::needs_instances).
    pub(crate) fn needs_instances(&self) -> bool {
        self.refinement.as_deref().is_some_and(Refinement::needs_instances)
    }

    /// Returns whether the call is a write that may have taken effect or may still do so.
    pub(crate) fn may_have_written(&self) -> bool {
        let has_left = matches!(self.stage, Stage::Forwarded(Attempt { is_inquiry: false, .. }) | Stage::Proposed(_));
        (has_left || self.stage == Stage::Unsettled || self.is_settling()) && self.call.request.read_options().is_none()
    }

    /// Returns whether the call waits for the next part of a client's stream. Such a call has no current result: the
    /// client would repeat it at once.
    pub(crate) fn waits_in_stream(&self) -> bool {
        let request = &self.call.request;
        let is_waiting = match request {
            Request::Changes(_) => request.is_blocking(),
            _ => matches!(request, Request::Exec(exec::Request::Collect { .. })),
        };
        is_waiting && matches!(self.caller, Caller::Client(_))
    }

    /// Returns whether the call only asks for the outcome of an earlier attempt to write.
    pub(crate) fn is_settling(&self) -> bool {
        self.write.as_ref().is_some_and(|write| write.is_settling)
    }
}
