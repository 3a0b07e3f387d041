//! The events that a server reports, for use by logs, tests and simulation checkers.

use lictor_base::id::{PeerId, Term};

/// A change in a server's role or known leader. Events are informational and require no action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// This server won an election.
    BecameLeader {
        /// The term that this server now leads.
        term: Term,
    },
    /// This server is no longer the leader.
    SteppedDown {
        /// The term in which this server was the leader.
        term: Term,
        /// Why this server stepped down.
        reason: StepDown,
    },
    /// The known leader has changed.
    LeaderChanged {
        /// The new leader, or `None` if no leader is known.
        leader: Option<PeerId>,
        /// The current term.
        term: Term,
    },
    /// This server became a candidate and is requesting votes.
    Campaigning {
        /// The term of the election.
        term: Term,
    },
}

/// The reason why a leader stepped down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepDown {
    /// A message with a higher term arrived.
    HigherTerm,
    /// A quorum did not reply within an election timeout (check-quorum).
    LostQuorum,
    /// The leader was removed from the cluster or is no longer a voter.
    Removed,
    /// The followers have no disk space for the leader's log entries. See
    /// [`Raft::step_aside`](crate::Raft::step_aside).
    LogRefused,
    /// The leader's stored state was lost. See [`Raft::suspend`](crate::Raft::suspend).
    Suspended,
}
