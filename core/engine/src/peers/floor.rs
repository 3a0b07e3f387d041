//! The members that support only protocols below [`Protocol::FLOOR`]. They stay alive in gossip, but `agent/floor.rs`
//! refuses all their other messages.

use std::collections::{BTreeMap, BTreeSet};

use crate::gossip::{Member, Tags};
use crate::id::PeerId;
use crate::peers::server_info::{ServerInfo, protocol_in};
use crate::protocol::{BUILD_TAG, Protocol};

/// The major and minor version of the first release that refuses old agents.
const FIRST_RELEASE: (u32, u32) = (0, 8);

/// Returns whether a member with these tags is below the floor.
pub(crate) fn is_too_old(tags: &Tags) -> bool {
    protocol_in(tags) < Protocol::FLOOR
}

/// Returns whether a member with these tags refuses the agents below the floor. The protocol does not show that,
/// because `max_protocol` makes a new release advertise the protocol of an older one.
pub(crate) fn refuses_old_agents(tags: &Tags) -> bool {
    !is_too_old(tags) && release_in(tags).is_none_or(|release| release >= FIRST_RELEASE)
}

/// Returns the major and minor version of a member's binary, or `None` if the member does not advertise them.
fn release_in(tags: &Tags) -> Option<(u32, u32)> {
    let mut numbers = tags.get(BUILD_TAG)?.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// The agents below the floor that one agent knows of.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OldAgents {
    /// The live members of both pools by name, each with its newest protocol.
    pub(crate) live: BTreeMap<String, Protocol>,
    /// The other datacenters that have such members.
    pub(crate) datacenters: BTreeSet<String>,
    /// The servers of this datacenter whose release still serves such agents. Empty if there are no such agents.
    pub(crate) served_by: Vec<PeerId>,
}

impl OldAgents {
    /// Finds the old agents among the `live` members of both pools, and the `unseen` members, which were alive before
    /// a restart and may still be.
    pub(crate) fn new(datacenter: &str, live: &[&Member], unseen: &[&Member]) -> Self {
        let mut found = Self::default();
        for member in live.iter().filter(|member| is_too_old(&member.tags)) {
            found.live.insert(member.name.to_string(), protocol_in(&member.tags));
            found.datacenters.extend(member.tags.get("dc").filter(|name| *name != datacenter).cloned());
        }

        if !found.live.is_empty() || unseen.iter().any(|member| is_too_old(&member.tags)) {
            // After a restart of all agents, an old server that stays down must not hold back the others.
            let unseen = unseen.iter().filter(|member| !is_too_old(&member.tags));
            let tolerant = live.iter().chain(unseen).filter(|member| !refuses_old_agents(&member.tags));
            found.served_by =
                tolerant.filter_map(|member| ServerInfo::of(member, datacenter)).map(|it| it.id).collect();
        }
        found
    }

    /// Returns whether old agents still work, and would stop working if the remaining servers were upgraded. `active`
    /// is the active protocol. Once it is above the floor, the servers of older releases have no part in the cluster.
    pub(crate) fn hold_back_upgrade(&self, active: Protocol) -> bool {
        !self.served_by.is_empty() && active <= Protocol::FLOOR
    }
}
