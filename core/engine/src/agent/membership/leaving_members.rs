//! Detects members that started to leave the pool but then stayed. For example, a member can refute a forced leave.
//!
//! Routes omit members with the status `leaving`. Gossip reports no event when such a member becomes `alive` again.

use crate::gossip::{Gossip, Name, Status};

/// The members of a pool that were leaving when the routes were last computed.
#[derive(Debug, Default)]
pub(super) struct LeavingMembers(Vec<Name>);

impl LeavingMembers {
    /// Records the members that are currently leaving.
    pub(super) fn of(gossip: &Gossip) -> Self {
        let leaving = gossip.members().filter(|member| member.status() == Status::Leaving);
        Self(leaving.map(|member| member.name.clone()).collect())
    }

    /// Returns whether any of the recorded members is alive again.
    pub(super) fn any_stays(&self, gossip: &Gossip) -> bool {
        self.0.iter().any(|name| gossip.member(name.as_str()).is_some_and(|member| member.status() == Status::Alive))
    }
}
