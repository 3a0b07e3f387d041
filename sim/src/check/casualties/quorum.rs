//! Determines from the record of disturbances whether a quorum works: a majority of the voters, including the leader, run
//! undisturbed and have undisturbed links to the leader. Gossip plays no part in this.

use lictor_core::id::Term;
use lictor_core::time::Instant;

use crate::world::kernel::World;
use crate::world::kernel::disturbances::{Cause, Channel};

/// A leader whose quorum works.
#[derive(Debug)]
pub(super) struct Quorum {
    pub(super) leader: usize,
    term: Term,
    /// The time since which this leader has had a working quorum.
    pub(super) since: Instant,
    /// The hosts of the working voters, including the leader.
    pub(super) voters: Vec<usize>,
}

impl Quorum {
    /// Returns the quorum that has worked since the `previous` sample, which found `earlier`.
    pub(super) fn find(world: &World, previous: Instant, earlier: Option<&Self>) -> Option<Self> {
        let leader = world.leader()?;
        let agent = world.agent(leader).filter(|agent| agent.raft().is_leader())?;
        let members = agent.raft().members();
        let works = |host: &usize| {
            let target = &world.hosts[*host];
            members.is_voter(target.config.id)
                && !world.is_gone(target.server, members)
                && !world.is_host_disturbed(*host, Cause::ALL, previous)
                && is_linked(world, *host, leader, Channel::Rpc, previous)
        };
        let voters: Vec<usize> = (0..world.plan.servers()).filter(works).collect();

        let term = agent.raft_status().term;
        let since = earlier.filter(|earlier| earlier.term == term).map_or(world.now(), |earlier| earlier.since);
        let has_majority = voters.contains(&leader) && voters.len() * 2 > members.voter_count();
        has_majority.then_some(Self { leader, term, since, voters })
    }
}

/// Returns whether a link is open, and has neither lost nor delayed a message since the given time.
pub(super) fn is_linked(world: &World, one: usize, other: usize, channel: Channel, since: Instant) -> bool {
    let passes = |from, to| world.net.delivers(world.now(), from, to) && !world.net.is_port_blocked(to, channel);
    one == other || passes(one, other) && passes(other, one) && !world.is_link_disturbed(one, other, channel, since)
}
