//! Decides from the state of the processes and the network which agents are away.

/// A driver's view of the cluster at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Topology<'a, L> {
    /// The numbers of the servers that vote.
    pub voters: &'a [usize],
    /// A function that returns whether two agents run, are not paused, and can exchange packets in both directions. An
    /// agent that runs is linked to itself.
    pub is_linked: L,
}

impl<L: Fn(usize, usize) -> bool> Topology<'_, L> {
    /// Returns whether any voter is linked to a majority.
    pub fn has_quorum(&self) -> bool {
        self.voters.iter().any(|voter| self.could_lead(*voter))
    }

    /// Returns whether an agent is down, paused, or cut off from a quorum that exists without it.
    pub fn is_away(&self, agent: usize) -> bool {
        let reaches_quorum =
            || self.voters.iter().any(|voter| (self.is_linked)(agent, *voter) && self.could_lead(*voter));
        !(self.is_linked)(agent, agent) || !reaches_quorum() && self.has_quorum()
    }

    fn could_lead(&self, voter: usize) -> bool {
        self.voters.iter().filter(|other| (self.is_linked)(voter, **other)).count() * 2 > self.voters.len()
    }
}
