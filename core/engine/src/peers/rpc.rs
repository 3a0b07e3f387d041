//! The messages between agents, such as Raft messages and forwarded client calls. The transport may lose any of them.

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
    /// The sender's address. It can differ from the address in the Raft configuration if a server has restarted at a
    /// new address.
    pub address: SocketAddr,
    /// The tag of the sender's datacenter ([`cluster_tag`](crate::wire::cluster_tag)). Messages from another datacenter
    /// are accepted only if their type is allowed to cross datacenters.
    pub cluster: u32,
    /// The message.
    pub body: Body,
    /// The newest protocol version that the sender supports.
    #[serde(skip)]
    pub knows: Protocol,
    /// The newest protocol version that the receiver supports, as far as the sender knows. This field is not
    /// transmitted.
    #[serde(skip)]
    pub reads: Protocol,
}

/// A message between agents.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Body {
    /// A Raft message.
    Raft(raft::Message),
    /// A client's call, forwarded to the leader or to any server.
    Forward(Forward),
    /// The reply to a [`Forward`].
    ForwardReply {
        /// The ID of the call, copied from [`Forward::id`].
        id: CallId,
        /// The run ID of the forwarding agent, copied from [`Forward::origin`]. A run is one lifetime of the agent's
        /// process.
        origin: u64,
        /// The result of the call.
        outcome: ForwardOutcome,
    },
    /// Announces the sender's address. A raft member sends this message when it has no contact with a leader, in case
    /// its address has changed. The leader reads the address from the message's envelope.
    Announce,
    /// Tells the leader that a member has a new address. A server sends this report when a member contacts it from an
    /// address other than the one in the Raft configuration. Without the report, the leader and the member might never
    /// find each other if both have moved.
    Moved {
        /// The member.
        id: PeerId,
        /// The address that the member's message came from.
        address: SocketAddr,
    },
    /// Cancels a forwarded call because its client has disconnected.
    CancelForward {
        /// The ID of the call, copied from [`Forward::id`].
        id: CallId,
        /// The run ID of the forwarding agent, copied from [`Forward::origin`]. A run is one lifetime of the agent's
        /// process.
        origin: u64,
    },
    /// Asks a server who the current leader is. Client agents send this request.
    LeaderQuery,
    /// The reply to [`Body::LeaderQuery`]. It is `None` if the server knows no leader.
    LeaderReply(Option<LeaderInfo>),
    /// A message between servers that are about to bootstrap a cluster.
    Bootstrap(BootstrapMessage),
    /// Remote execution output, which bypasses the log.
    Exec(ExecMessage),
    /// Tells the leader that this follower's disk has no space for more entries. The follower repeats the message as
    /// long as its disk is full.
    NoSpace,
}

/// Identifies a message that forwards a non-idempotent call (see
/// [`Input::Disconnected`](crate::io::Input::Disconnected)).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SentCall {
    pub(crate) id: CallId,
    pub(crate) term: Term,
    pub(crate) run: u64,
}

impl Body {
    /// If this message forwards a non-idempotent call, returns the call's identity. Returns `None` for all other
    /// messages.
    #[must_use]
    pub fn unrepeatable_call(&self) -> Option<SentCall> {
        let Self::Forward(Forward { id, term, run, call, .. }) = self else { return None };
        (!call.request.is_idempotent()).then_some(SentCall { id: *id, term: *term, run: *run })
    }

    /// Returns whether this message may be sent to another datacenter. The allowed messages are:
    ///
    /// - Forwarded calls that name a datacenter, and their replies and cancellations.
    /// - Leader queries and their replies, because they also test whether a server is reachable.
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

    /// Returns whether this message is meaningful only between servers that replicate the same log.
    pub(crate) const fn concerns_log(&self) -> bool {
        matches!(self, Self::Raft(_) | Self::Announce | Self::Moved { .. } | Self::NoSpace)
    }

    /// Returns whether this message is the reply to a call. A reply is allowed to omit fields that the receiver does
    /// not support.
    #[must_use]
    pub const fn is_reply(&self) -> bool {
        matches!(self, Self::ForwardReply { .. })
    }
}

/// A message about the output of a remote command. One agent runs the command, and the other agent collects the output.
/// See `stream.rs` and `collector.rs` in [`crate::exec`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExecMessage {
    /// A chunk of a command's output.
    Piece {
        /// The command and its collector.
        source: OutputSource,
        /// The chunk's sequence number. The numbering covers all of the command's chunks, including those that go
        /// through the raft log.
        number: u32,
        /// The output, up to [`MAX_PIECE_BYTES`]. An empty chunk is a heartbeat, which shows that the command is still
        /// running.
        bytes: Bytes,
    },
    /// A request for an acknowledgement.
    AckRequest(OutputSource),
    /// An acknowledgement, sent in reply to a chunk or to an `AckRequest`. The collector also sends one whenever its
    /// client has processed more output.
    Ack(OutputAck),
}

/// The maximum number of output bytes in one [`ExecMessage::Piece`].
pub const MAX_PIECE_BYTES: usize = 32 << 10;

/// The identity of an output stream. It names the running command, and the collector on another agent that receives the
/// output.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OutputSource {
    /// The ID of the collector.
    pub inbox: Uuid,
    /// The name of the node that the command runs on.
    pub node: String,
    /// The ID that the executing agent assigned to the command.
    pub run: RunId,
    /// The sequence number of the first output chunk that is sent directly to the collector. Earlier chunks went
    /// through the raft log and are in the store.
    pub first: u32,
}

/// An acknowledgement of a command's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputAck {
    /// The ID of the collector, copied from [`OutputSource::inbox`].
    pub inbox: Uuid,
    /// The ID of the command, copied from [`OutputSource::run`].
    pub run: RunId,
    /// Whether the collecting agent still accepts this output. If not, the remaining fields are meaningless.
    pub open: bool,
    /// The number of the first chunk that the client has not processed.
    pub taken: u32,
    /// The number of the first chunk that has not arrived.
    pub have: u32,
    /// The number of bytes that the collector can still buffer.
    pub room: u32,
}

/// A server's information about the current leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderInfo {
    /// The leader's ID.
    pub id: PeerId,
    /// The leader's address.
    pub address: SocketAddr,
    /// The leader's term.
    pub term: Term,
}

/// A message of the bootstrap protocol, with which servers agree on a new cluster. See `bootstrap.rs` in
/// [`crate::agent`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BootstrapMessage {
    /// A proposal of the initial members.
    Proposed {
        /// A random number that identifies the proposal.
        number: u64,
        /// The initial members.
        configuration: Configuration,
    },
    /// Accepts a proposal. The sender promises to join no other cluster unless the proposal is withdrawn.
    Promised {
        /// The proposal's number.
        number: u64,
    },
    /// A rejection of the proposal. The sender cannot promise to join this cluster.
    Declined {
        /// The proposal's number.
        number: u64,
        /// Whether the sender belongs or has belonged to a cluster. If so, no second cluster may be bootstrapped.
        settled: bool,
    },
    /// A permanent withdrawal of the proposal.
    Withdrawn {
        /// The proposal's number.
        number: u64,
    },
}

/// A client's call that one agent forwards to another.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Forward {
    /// The ID that the sender assigned to the call.
    pub id: CallId,
    /// A random number that identifies the sender's current run, from startup to shutdown. It distinguishes this call
    /// from calls made before a restart.
    pub origin: u64,
    /// The term in which the sender believes the receiver to be the leader. The value 0 means that any server may
    /// answer the call or forward it to the leader.
    ///
    /// The leader uses the term to recognize a delayed duplicate of this message. This works even across a restart,
    /// because a restarted server never leads the same term again.
    pub term: Term,
    /// The receiver's run ID, or 0 if the sender does not know it. A run ID identifies one lifetime of an agent's
    /// process. It is the ID that the agent puts in [`Forward::origin`] when it forwards its own calls.
    ///
    /// This field prevents duplicate execution of non-idempotent calls that any server may handle. A restart makes the
    /// receiver forget which calls it has seen. The receiver therefore executes such a call only if this field matches
    /// its current run ID.
    pub run: u64,
    /// The call itself.
    pub call: Call,
}

/// The result of a forwarded call.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ForwardOutcome {
    /// The reply.
    Reply(Reply),
    /// The receiver is not the leader and did not execute the call. The sender should try another server.
    NotLeader {
        /// The term from the request ([`Forward::term`]). The agent that forwarded the call uses it to tell which
        /// attempt this reply belongs to.
        term: Term,
        /// The current leader, if the receiver knows it.
        leader: Option<LeaderInfo>,
    },
    /// The receiver did not execute the call, because the message was addressed to a different run of the receiver. A
    /// run is one lifetime of an agent's process.
    OtherRun {
        /// The run to which the call was addressed, copied from [`Forward::run`]. Unless this ID is 0, the receiver may
        /// already have executed the call during that other run.
        named: u64,
        /// The ID of the receiver's current run.
        run: u64,
    },
}
