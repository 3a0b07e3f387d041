//! Events, for those who watch a server: operators, tests, checkers.

use lictor_base::id::{PeerId, Term};

/// A change in a server's part in the consensus. It asks the owner for nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// This server won an election.
    BecameLeader {
        /// The term that it leads.
        term: Term,
    },
    /// This server led, and does so no more.
    SteppedDown {
        /// The term in which it led.
        term: Term,
        /// The reason.
        reason: StepDown,
    },
    /// The known leader has changed.
    LeaderChanged {
        /// The leader; `None` while there is none.
        leader: Option<PeerId>,
        /// The current term.
        term: Term,
    },
    /// This server asks for votes.
    Campaigning {
        /// The term that it would lead.
        term: Term,
    },
}

/// The reason why a leader stepped down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepDown {
    /// A message with a higher term arrived.
    HigherTerm,
    /// No quorum answered for an election timeout (check-quorum).
    LostQuorum,
    /// The leader was removed from the cluster, or lost its vote.
    Removed,
    /// The followers cannot store the leader's log ([`Raft::step_aside`](crate::Raft::step_aside)).
    LogRefused,
}
