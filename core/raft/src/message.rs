//! The messages that raft servers exchange. Each variant documents its role in the protocol.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::log::{Entry, Position};
use lictor_base::id::{Index, Round, Term};

/// A message from one server to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The sender's term, with two exceptions. A pre-vote request carries the term that the candidate would start. A
    /// reply that grants the pre-vote carries that term too.
    pub term: Term,
    /// The message's type and contents.
    pub kind: MessageKind,
}

/// The content of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MessageKind {
    /// Asks whether the receiver would vote for the sender. This keeps a server that cannot win from raising the other
    /// servers' terms (thesis 9.6). The reply is not binding, and neither side persists anything.
    PreVote {
        /// The position of the sender's last log entry.
        last: Position,
    },
    /// Answers a pre-vote.
    PreVoteReply {
        /// Whether the sender would vote for the candidate.
        granted: bool,
    },
    /// Requests a vote. It is sent only after the candidate's term, vote and log are durable (thesis 3.4).
    Vote {
        /// The position of the candidate's last log entry. Voters reject a candidate whose log is less up to date than
        /// theirs (thesis 3.6.1).
        last: Position,
        /// Whether the leader asked the sender to take over. If so, the leader has given up its lease, and voters may
        /// vote even if they have recently heard from the leader (thesis 3.10, 4.2.3).
        transfer: bool,
    },
    /// Answers a vote request. A reply that grants the vote is sent only after the vote is durable.
    VoteReply {
        /// Whether the sender voted for the candidate.
        granted: bool,
    },
    /// Replicates the leader's entries that follow `prev` (thesis 3.5).
    Append {
        /// The position of the preceding entry, which the follower must already have.
        prev: Position,
        /// The entries to append. Their indexes follow `prev` without a gap.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: Index,
    },
    /// Acknowledges that the follower's log is durable and matches the leader's log up to `matched`.
    Appended {
        /// The index of the last acknowledged entry.
        matched: Index,
    },
    /// Rejects an append, because the follower's log does not contain `prev`.
    Rejected {
        /// The index from the `prev` field of the rejected append message.
        prev: Index,
        /// A hint about where the two logs may match. It saves the leader from backing up one entry at a time (end of
        /// thesis 3.5). The hint is the follower's last entry with `index <= prev.index` and `term <= prev.term`.
        hint: Position,
    },
    /// Signals that the leader is alive, which keeps followers from starting an election. A heartbeat also asks the
    /// followers to confirm that the sender is still the leader.
    Heartbeat {
        /// The highest index that the follower may commit. This is the minimum of the leader's commit index and the
        /// follower's match index.
        commit: Index,
        /// The number of the read-index round, which the reply echoes.
        round: Round,
    },
    /// Carries a snapshot chunk. The leader sends a snapshot when it has compacted the entries that a follower needs
    /// (thesis 5.3).
    Piece(Piece),
    /// Acknowledges that all snapshot chunks before `next` are on the follower's disk. After it has installed the
    /// complete snapshot, the follower sends [`MessageKind::Appended`].
    PieceReply {
        /// The number of the transfer, as in [`Piece::transfer`].
        transfer: u64,
        /// The number of the first chunk that is not on the follower's disk.
        next: u32,
        /// The number of a missing chunk. The follower reports a chunk as missing if a later chunk has already arrived.
        missing: Option<u32>,
    },
    /// Asks a follower to take over the leadership. The follower starts an election immediately, without a pre-vote
    /// (thesis 3.10).
    TimeoutNow,
    /// Answers a heartbeat, confirming that the follower knows of no newer leader.
    ///
    /// The reply is also a promise not to elect another leader for one election timeout. The follower does not have to
    /// persist this promise, because a restarted voter grants no votes for one election timeout anyway. The reply
    /// therefore does not wait for the disk.
    ///
    /// The exception is a server that has never persisted anything. After a crash it would look like a new server, so
    /// it must write to disk before it replies.
    HeartbeatReply {
        /// The round number from the heartbeat.
        round: Round,
        /// Whether the sender is unfit to lead (see [`Raft::set_unfit_to_lead`](crate::Raft::set_unfit_to_lead)).
        hampered: bool,
    },
}

impl MessageKind {
    /// Returns whether this message is a reply to another message.
    #[must_use]
    pub const fn is_reply(&self) -> bool {
        match self {
            Self::PreVoteReply { .. }
            | Self::VoteReply { .. }
            | Self::Appended { .. }
            | Self::Rejected { .. }
            | Self::PieceReply { .. }
            | Self::HeartbeatReply { .. } => true,
            Self::PreVote { .. }
            | Self::Vote { .. }
            | Self::Append { .. }
            | Self::Heartbeat { .. }
            | Self::Piece(_)
            | Self::TimeoutNow => false,
        }
    }
}

/// A chunk of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    /// The number of the transfer within the leader's term. Delayed chunks from an earlier transfer are ignored.
    pub transfer: u64,
    /// The position of the last entry that the snapshot covers.
    pub snapshot: Position,
    /// The zero-based number of the chunk.
    pub number: u32,
    /// Whether this is the last chunk.
    pub last: bool,
    /// The chunk's data, which is opaque to raft.
    pub bytes: Bytes,
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let term = self.term;
        match &self.kind {
            MessageKind::PreVote { last } => write!(f, "PreVote term={term} last={last}"),
            MessageKind::PreVoteReply { granted } => write!(f, "PreVoteReply term={term} granted={granted}"),
            MessageKind::Vote { last, transfer } => {
                write!(f, "Vote term={term} last={last}{}", if *transfer { " transfer" } else { "" })
            }
            MessageKind::VoteReply { granted } => write!(f, "VoteReply term={term} granted={granted}"),
            MessageKind::Append { prev, entries, commit } => {
                write!(f, "Append term={term} prev={prev} commit={commit} entries=[")?;
                for (n, entry) in entries.iter().enumerate() {
                    let gap = if n == 0 { "" } else { " " };
                    write!(f, "{gap}{}", entry.position())?;
                }
                f.write_str("]")
            }
            MessageKind::Appended { matched } => write!(f, "Appended term={term} matched={matched}"),
            MessageKind::Rejected { prev, hint } => write!(f, "Rejected term={term} prev={prev} hint={hint}"),
            MessageKind::Heartbeat { commit, round } => {
                write!(f, "Heartbeat term={term} commit={commit} round={round}")
            }
            MessageKind::Piece(Piece { transfer, snapshot, number, last, bytes }) => {
                let size = bytes.len();
                let end = if *last { " last" } else { "" };
                write!(f, "Piece term={term} transfer={transfer} snapshot={snapshot} number={number} bytes={size}{end}")
            }
            MessageKind::PieceReply { transfer, next, missing } => {
                write!(f, "PieceReply term={term} transfer={transfer} next={next}")?;
                missing.map_or(Ok(()), |missing| write!(f, " missing={missing}"))
            }
            MessageKind::TimeoutNow => write!(f, "TimeoutNow term={term}"),
            MessageKind::HeartbeatReply { round, hampered } => {
                write!(f, "HeartbeatReply term={term} round={round}{}", if *hampered { " hampered" } else { "" })
            }
        }
    }
}
