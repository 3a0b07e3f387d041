//! Checks the rule `promise/follower-commit`: a follower commits an entry only if a leader's message has both reported
//! the commit and vouched for the follower's log up to that entry.

use lictor_core::id::Index;
use lictor_core::raft::{Message, MessageKind, Raft};

use crate::check::CheckOutcome;
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::World;

/// The evidence for the commit index of one running agent.
#[derive(Debug, Default)]
pub(super) struct Commits {
    /// The highest commit index that the disk or a message justifies.
    justified: Index,
    /// Whether the agent was the leader after its last step.
    has_led: bool,
}

impl Commits {
    /// Starts with the commit index that the agent has recovered.
    pub(super) fn new(world: &World, host: usize) -> Self {
        let justified = world.agent(host).map_or_default(|agent| agent.raft().log().commit());
        Self { justified, has_led: false }
    }

    pub(super) fn receive(&mut self, message: &Message) {
        let justified = match &message.kind {
            MessageKind::Append { prev, entries, commit } => {
                entries.last().map_or(prev.index, |entry| entry.index).min(*commit)
            }
            MessageKind::Heartbeat { commit, .. } => *commit,
            _ => return,
        };
        self.justified = self.justified.max(justified);
    }

    pub(super) fn check(&mut self, host: usize, raft: &Raft) -> CheckOutcome {
        let commit = raft.log().commit();
        let has_led = std::mem::replace(&mut self.has_led, raft.is_leader());
        if has_led || raft.is_leader() {
            self.justified = self.justified.max(commit);
        }
        // The rule `raft/snapshot-is-committed` covers the entries of a snapshot.
        require!(
            commit <= self.justified.max(raft.log().base().index),
            "promise/follower-commit",
            [Host(host), Entry(commit)],
            "{} committed entry {commit}, but its leaders have vouched for its log only up to entry {}",
            name(host),
            self.justified
        );
        Ok(())
    }
}
