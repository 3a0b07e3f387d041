//! The types of message that a fault can single out, and the filters that do so.

use lictor_core::described::described_enum;
use lictor_core::raft::MessageKind;
use lictor_core::rpc::Body;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

described_enum! {
    /// A type of message between the agents of a datacenter.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub(crate) enum MessageType {
        /// The question whether a server would vote for a candidate.
        PreVote,
        /// The answer to a pre-vote.
        PreVoteReply,
        /// A request for a vote.
        Vote,
        /// A granted or denied vote.
        VoteReply,
        /// Log entries from the leader.
        Append,
        /// The acknowledgement of log entries or of a snapshot.
        Appended,
        /// The rejection of entries that do not follow the receiver's log.
        Rejected,
        /// The leader's heartbeat.
        Heartbeat,
        /// The answer to a heartbeat.
        HeartbeatReply,
        /// A part of the leader's snapshot.
        SnapshotChunk,
        /// The acknowledgement of snapshot chunks.
        SnapshotChunkReply,
        /// The leader's request to take over.
        TimeoutNow,
        /// A forwarded call.
        Forward,
        /// The reply to a forwarded call, or a chunk of it.
        ForwardReply,
        /// The cancellation of a forwarded call.
        CancelForward,
        /// A query for the leader, a probe, or a request for the chunks of a reply.
        LeaderQuery,
        /// The answer to a query or a probe.
        LeaderReply,
        /// A message between the founders of a cluster.
        Bootstrap,
        /// A report of a server's address.
        Address,
        /// A follower's report of its full disk.
        NoSpace,
        /// The output of a remote command.
        Exec,
        /// A packet or stream of the LAN pool.
        Gossip,
    }
}

impl MessageType {
    pub(crate) const fn from_body(body: &Body) -> Self {
        match body {
            Body::Raft(message) => match message.kind {
                MessageKind::PreVote { .. } => Self::PreVote,
                MessageKind::PreVoteReply { .. } => Self::PreVoteReply,
                MessageKind::Vote { .. } => Self::Vote,
                MessageKind::VoteReply { .. } => Self::VoteReply,
                MessageKind::Append { .. } => Self::Append,
                MessageKind::Appended { .. } => Self::Appended,
                MessageKind::Rejected { .. } => Self::Rejected,
                MessageKind::Heartbeat { .. } => Self::Heartbeat,
                MessageKind::HeartbeatReply { .. } => Self::HeartbeatReply,
                MessageKind::Piece(_) => Self::SnapshotChunk,
                MessageKind::PieceReply { .. } => Self::SnapshotChunkReply,
                MessageKind::TimeoutNow => Self::TimeoutNow,
            },
            Body::Forward(_) => Self::Forward,
            Body::ForwardReply { .. } => Self::ForwardReply,
            Body::CancelForward { .. } => Self::CancelForward,
            Body::LeaderQuery => Self::LeaderQuery,
            Body::LeaderReply(_) => Self::LeaderReply,
            Body::Bootstrap(_) => Self::Bootstrap,
            Body::Announce | Body::Moved { .. } => Self::Address,
            Body::NoSpace => Self::NoSpace,
            Body::Exec(_) => Self::Exec,
        }
    }
}

described_enum! {
    /// What a filter does to a message.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub(crate) enum Treatment {
        /// The message is lost.
        Drop,
        /// The message arrives late.
        Hold,
        /// The message arrives on time, and again later.
        Repeat,
    }
}

/// A network fault that affects one type of message.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Filter {
    pub(crate) message: MessageType,
    /// The host that must be the sender or the receiver, or `None` for all hosts.
    pub(crate) host: Option<usize>,
    pub(crate) treatment: Treatment,
    /// The number of affected messages per million.
    pub(crate) share_ppm: u32,
    /// The delay of a held or repeated message.
    pub(crate) delay: Duration,
}

impl Filter {
    pub(crate) fn matches(&self, message: MessageType, from: usize, to: usize) -> bool {
        self.message == message && self.host.is_none_or(|host| host == from || host == to)
    }
}
