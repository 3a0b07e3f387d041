//! Detects members that started to leave the pool but then stayed. For example, a member can refute a forced leave.
//!
//! The agent stops routing calls to a member whose status is `leaving`. The agent must check for itself whether that
//! member is `alive` again, because gossip reports no event for this change.

use crate::gossip::{Gossip, Name, Status};

/// The pool members that had the status `leaving` when the agent last computed its routes to the servers.
#[derive(Debug, Default)]
pub(super) struct LeavingMembers(Vec<Name>);

impl LeavingMembers {
    /// Records the members that are currently leaving.
    pub(super) fn of(gossip: &Gossip) -> Self {
        let leaving = gossip.members().filter(|member| member.status() == Status::Leaving);
        Self(leaving.map(|member| member.name.clone()).collect())
    }

    /// Returns whether any member that was leaving has the gossip status `Alive` again.
    pub(super) fn any_stays(&self, gossip: &Gossip) -> bool {
        self.0.iter().any(|name| gossip.member(name.as_str()).is_some_and(|member| member.status() == Status::Alive))
    }
}
