//! The messages between the agents of a cluster: Raft's messages, and the calls that one agent forwards to another for
//! its clients. They go over a stream that may lose them.

use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::api::{Call, Reply};
use crate::id::{CallId, PeerId, RunId, Term};
use crate::protocol::Protocol;
use crate::raft::{self, Configuration};

/// A message with its sender and receiver.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Envelope {
    /// The sender's ID.
    pub from: PeerId,
    /// The receiver's ID. Any other agent drops the message.
    pub to: PeerId,
    /// The sender's address. A server may come back with another address than the cluster's configuration says.
    pub address: SocketAddr,
    /// The tag of the sender's datacenter ([`cluster_tag`](crate::wire::cluster_tag)). Of a message from another one only
    /// that is heard which servers of different datacenters say to each other.
    pub cluster: u32,
    /// The message.
    pub body: Body,
    /// The newest version of the protocol that the sender knows.
    #[serde(skip)]
    pub knows: Protocol,
    /// The newest version that the receiver reads, as far as the sender has heard. It is not sent.
    #[serde(skip)]
    pub reads: Protocol,
}

/// A message between agents.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Body {
    /// A message of Raft.
    Raft(raft::Message),
    /// A client's call, for the leader to answer, or for any server.
    Forward(Forward),
    /// The reply to a [`Forward`].
    ForwardReply {
        /// The sender's call, as in [`Forward::id`].
        id: CallId,
        /// As in [`Forward::origin`].
        origin: u64,
        /// The result of the call.
        outcome: ForwardOutcome,
    },
    /// An announcement of a member that hears of no leader. The leader learns the member's address from the envelope,
    /// should it have changed.
    Announce,
    /// A report to the leader that a member was heard from an address that is not in the Raft configuration. When both
    /// have moved, neither may find the other.
    Moved {
        /// The member.
        id: PeerId,
        /// The address that it was heard from.
        address: SocketAddr,
    },
    /// The client of a forwarded call has disconnected.
    CancelForward {
        /// The sender's call, as in [`Forward::id`].
        id: CallId,
        /// As in [`Forward::origin`].
        origin: u64,
    },
    /// A question for the leader, from an agent that takes no part in Raft to a server.
    LeaderQuery,
    /// The answer to [`Body::LeaderQuery`]; `None` if the server knows no leader.
    LeaderReply(Option<LeaderInfo>),
    /// A message between servers that are about to bootstrap a cluster.
    Bootstrap(BootstrapMessage),
    /// Output of remote execution that bypasses the log.
    Exec(ExecMessage),
    /// A follower's report to its leader that its disk has no space for further entries. It is repeated while that lasts.
    NoSpace,
}

/// A message with a call that must not be carried out twice: see [`Input::Disconnected`](crate::io::Input::Disconnected).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SentCall {
    pub(crate) id: CallId,
    pub(crate) term: Term,
    pub(crate) run: u64,
}

impl Body {
    /// Returns what identifies this message if it forwards a call that must not be carried out twice.
    #[must_use]
    pub fn unrepeatable_call(&self) -> Option<SentCall> {
        let Self::Forward(Forward { id, term, run, call, .. }) = self else { return None };
        (!call.request.is_idempotent()).then_some(SentCall { id: *id, term: *term, run: *run })
    }

    /// Returns whether servers of different datacenters say this to each other: calls that name the datacenter, their replies, and
    /// whether a server is there. All else stays in a datacenter.
    #[must_use]
    pub fn crosses_datacenters(&self) -> bool {
        match self {
            Self::Forward(forward) => forward.call.datacenter.is_some(),
            Self::ForwardReply { .. } | Self::CancelForward { .. } | Self::LeaderQuery | Self::LeaderReply(_) => true,
            Self::Raft(_)
            | Self::Announce
            | Self::Moved { .. }
            | Self::Bootstrap(_)
            | Self::Exec(_)
            | Self::NoSpace => false,
        }
    }

    /// Returns whether this answers a call. Its receiver can do without what it does not know.
    #[must_use]
    pub const fn is_reply(&self) -> bool {
        matches!(self, Self::ForwardReply { .. })
    }

    /// Returns whether this is so much that the agent's thread should not encode it.
    #[must_use]
    pub fn is_long(&self) -> bool {
        matches!(self, Self::ForwardReply { outcome: ForwardOutcome::Reply(Ok(response)), .. } if response.is_long())
    }
}

/// A message between the agent that runs a command and the agent that collects its output: see `stream.rs` and
/// `collector.rs` of [`crate::exec`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExecMessage {
    /// A piece of a command's output.
    Piece {
        /// The command and its collector.
        source: OutputSource,
        /// The piece's number among all pieces of the command, including those that go through the log.
        number: u32,
        /// The output, up to [`MAX_PIECE_BYTES`]; empty if the piece only shows that the command still runs.
        bytes: Bytes,
    },
    /// A request for an acknowledgement.
    AckRequest(OutputSource),
    /// The answer to both, also sent whenever the collector's client has made progress.
    Ack(OutputAck),
}

/// The maximum output in one [`ExecMessage::Piece`].
pub const MAX_PIECE_BYTES: usize = 32 << 10;

/// A command whose output is collected on another agent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OutputSource {
    /// The ID of the collector.
    pub inbox: Uuid,
    /// The name of the node that the command runs on.
    pub node: String,
    /// That agent's own ID for the command.
    pub run: RunId,
    /// The number of the first piece that bypasses the log: earlier ones are in the store.
    pub first: u32,
}

/// An acknowledgement of a command's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputAck {
    /// As in [`OutputSource::inbox`].
    pub inbox: Uuid,
    /// As in [`OutputSource::run`].
    pub run: RunId,
    /// Whether the output is collected here (any more). If not, the other fields have no meaning.
    pub open: bool,
    /// The number of the first piece that the client has not processed.
    pub taken: u32,
    /// The number of the first piece that has not arrived.
    pub have: u32,
    /// The number of bytes of unprocessed pieces for which the collector still has room.
    pub room: u32,
}

/// The leader, as a server knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderInfo {
    /// The leader's ID.
    pub id: PeerId,
    /// The leader's address.
    pub address: SocketAddr,
    /// The leader's term.
    pub term: Term,
}

/// A message of the bootstrap protocol, by which servers without a cluster agree on one: see [`crate::agent`]'s
/// `bootstrap.rs`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BootstrapMessage {
    /// A proposal of the initial members.
    Proposed {
        /// A random number, drawn by the proposer for each proposal.
        number: u64,
        /// The initial members.
        configuration: Configuration,
    },
    /// A promise: the sender will join no other cluster unless this proposal is withdrawn.
    Promised {
        /// The proposal's number.
        number: u64,
    },
    /// A rejection: the sender cannot promise to join this cluster.
    Declined {
        /// The proposal's number.
        number: u64,
        /// Whether the sender belongs to a cluster or once did: then no other may be bootstrapped beside it.
        settled: bool,
    },
    /// A withdrawal: the proposal is not valid any more, and never will be again.
    Withdrawn {
        /// The proposal's number.
        number: u64,
    },
}

/// A client's call that one agent forwards to another.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Forward {
    /// The sender's own ID for the call.
    pub id: CallId,
    /// A random number that the sender drew when it started. It tells calls of its current run from those of a previous
    /// one.
    pub origin: u64,
    /// The term in which the sender takes the receiver for the leader. A server leads a term in one run only, so that
    /// it can tell a late copy of this message from a new call. 0 if any server may answer, or pass the call on to the leader.
    pub term: Term,
    /// The run of the receiver that the sender knows of, as in its own [`Forward::origin`]; 0 for none. What may happen once only is done
    /// in this run alone if any server may do it: a later run would not recognise a late copy of this message.
    pub run: u64,
    /// The call itself.
    pub call: Call,
}

/// The result of a forwarded call.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ForwardOutcome {
    /// The reply.
    Reply(Reply),
    /// Nothing was done, as the receiver does not lead (any more): ask another server.
    NotLeader {
        /// As in [`Forward::term`]: the answer to one attempt does not hold for the next.
        term: Term,
        /// The current leader, if the receiver knows it.
        leader: Option<LeaderInfo>,
    },
    /// This run did nothing, as the message does not name it.
    OtherRun {
        /// As in [`Forward::run`]. Unless it is 0, that run may have done it.
        named: u64,
        /// The receiver's run.
        run: u64,
    },
}
