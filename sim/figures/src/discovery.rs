//! Measures how long discovery returns the instance of an agent that is away.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::figures::Period;

#[derive(Debug, Default)]
pub(crate) struct Discovery {
    /// The last list of instances that each agent's client has read.
    lists: BTreeMap<usize, Vec<usize>>,
    /// The agents that are away while their instance is listed, each with the start of its absence.
    dead: BTreeMap<usize, Duration>,
    longest: Option<Period>,
}

impl Discovery {
    /// Records a change of `agent`, after which the agents in `away` are away.
    pub(crate) fn record_presence(&mut self, now: Duration, agent: usize, away: &BTreeSet<usize>) {
        if let Some(since) = self.dead.remove(&agent) {
            self.longest = self.longest.max(Some(Period::new(since, now, false)));
        }
        if away.contains(&agent) && self.is_listed(agent, away) == Some(true) {
            self.dead.insert(agent, now);
        }
        self.complete_removals(now, away);
    }

    pub(crate) fn record_list(&mut self, now: Duration, agent: usize, instances: Vec<usize>, away: &BTreeSet<usize>) {
        self.lists.insert(agent, instances);
        self.complete_removals(now, away);
    }

    pub(crate) fn forget_list(&mut self, agent: usize) {
        self.lists.remove(&agent);
    }

    fn complete_removals(&mut self, now: Duration, away: &BTreeSet<usize>) {
        for (agent, since) in self.dead.clone() {
            if self.is_listed(agent, away) == Some(false) {
                self.dead.remove(&agent);
                self.longest = self.longest.max(Some(Period::new(since, now, true)));
            }
        }
    }

    /// Returns whether the client of any present agent lists an instance, or `None` if no such client has a list.
    fn is_listed(&self, instance: usize, away: &BTreeSet<usize>) -> Option<bool> {
        let lists = self.lists.iter().filter(|(agent, _)| !away.contains(agent));
        lists.map(|(_, list)| list.contains(&instance)).max()
    }

    /// Returns the longest time until a removal, including the removals that are still awaited.
    pub(crate) fn longest_removal(&self, now: Duration) -> Option<Period> {
        self.dead.values().map(|since| Period::new(*since, now, false)).chain(self.longest).max()
    }
}
