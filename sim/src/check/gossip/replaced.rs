//! Finds the servers that the leader may mark as left without a request, because others have taken their places.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::gossip::Name;
use lictor_core::id::{Index, PeerId};

use crate::world::kernel::World;

/// The history of the committed voters.
#[derive(Debug, Default)]
pub(super) struct ReplacedServers {
    /// Every name under which an ID has run.
    names: BTreeSet<(PeerId, Name)>,
    index: Index,
    voters: BTreeSet<PeerId>,
    /// The removed voters, each with the number of voters before its removal.
    removed: BTreeMap<PeerId, usize>,
    replaced: BTreeSet<PeerId>,
}

impl ReplacedServers {
    pub(super) fn note_start(&mut self, world: &World, host: usize) {
        let config = &world.hosts[host].config;
        self.names.insert((config.id, config.name.as_str().into()));
    }

    /// Follows the committed configuration. Call this in every step.
    pub(super) fn observe(&mut self, world: &World) {
        let raft = &world.record.raft;
        let Some(members) = raft.members().filter(|_| raft.members_index() != self.index) else { return };
        self.index = raft.members_index();
        let before = std::mem::replace(&mut self.voters, members.voters().collect());
        self.removed.extend(before.iter().filter(|id| !members.is_member(**id)).map(|id| (*id, before.len())));
        self.replaced.extend(self.removed.extract_if(.., |_, size| *size <= self.voters.len()).map(|(id, _)| id));
    }

    pub(super) fn contains(&self, name: &Name) -> bool {
        self.replaced.iter().any(|id| self.names.contains(&(*id, name.clone())))
    }
}
