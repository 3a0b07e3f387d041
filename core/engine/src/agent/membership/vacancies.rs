//! Marks a failed server as left once another server has taken its place. Until then, the server may only be switched off,
//! so it holds up a rotation of the gossip key.
//!
//! The removal of a voter opens a *vacancy*. The vacancies are filled together, when there are as many voters as before the
//! first of them. Every server keeps this record in memory, because any of them may lead next.

use std::collections::BTreeSet;

use super::{Due, Membership};
use crate::agent::context::Context;
use crate::agent::raft_view::RaftView;
use crate::gossip::{Gossip, Member, Status};
use crate::id::PeerId;
use crate::peers::server_info::is_server;
use crate::raft::Configuration;
use crate::time::{Duration, Instant};

/// The interval at which removed servers are looked up in the pool.
const INTERVAL: Duration = Duration::from_secs(1);

/// The removed voters that the pool may still list.
#[derive(Debug, Default)]
pub(super) struct Vacancies {
    /// The voters of the last applied configuration.
    voters: BTreeSet<PeerId>,
    open: BTreeSet<PeerId>,
    /// The number of voters that fills the open vacancies.
    full_size: usize,
    replaced: BTreeSet<PeerId>,
}

impl Vacancies {
    fn observe(&mut self, members: &Configuration) {
        let before = std::mem::replace(&mut self.voters, members.voters().collect());
        for removed in before.iter().filter(|id| !members.is_member(**id)) {
            self.full_size = if self.open.is_empty() { before.len() } else { self.full_size.max(before.len()) };
            self.open.insert(*removed);
        }

        self.retain(|id| !members.is_member(id));
        if self.voters.len() >= self.full_size {
            self.replaced.append(&mut self.open);
        }
    }

    fn retain(&mut self, stays: impl Fn(PeerId) -> bool) {
        self.open.retain(|id| stays(*id));
        self.replaced.retain(|id| stays(*id));
    }

    fn is_empty(&self) -> bool {
        self.open.is_empty() && self.replaced.is_empty()
    }
}

impl Membership {
    /// Handles a raft configuration that this server has applied.
    pub(in crate::agent) fn handle_configuration(&mut self, now: Instant, members: &Configuration) {
        self.vacancies.observe(members);
        if !self.vacancies.is_empty() {
            self.timers.set(Due::Vacancies, now);
        }
    }

    /// Forgets the removed servers that have left. The leader first forces the replaced ones to leave, if they have failed.
    pub(super) fn check_vacancies(&mut self, cx: &Context, raft: &RaftView<'_>) {
        // A server that has just returned is in the latest configuration, but not yet in the applied one.
        let replaced = self.vacancies.replaced.iter().filter(|id| raft.is_caught_up && !raft.members.is_member(**id));
        let members = replaced.filter_map(|id| server_with_id(&self.gossip, *id));
        let failed: Vec<_> = members.filter(|it| it.status() == Status::Failed).map(|it| it.name.clone()).collect();
        for name in failed {
            lictor_base::reached!("a leader marks a replaced server as left");
            self.force_leave(cx, name.as_str(), false);
            // Gossip's timers have already run in this batch, and the broadcast may be due at once.
            self.gossip.handle_timeout(cx.now);
        }

        self.vacancies.retain(|id| server_with_id(&self.gossip, id).is_some());
        if !self.vacancies.is_empty() {
            self.timers.set(Due::Vacancies, cx.now + INTERVAL);
        }
    }
}

/// Returns the server with this ID, unless it has left. A renamed server has two records, of which the live one counts.
fn server_with_id(gossip: &Gossip, id: PeerId) -> Option<&Member> {
    let id = id.0.to_string();
    let records = gossip.listed_members().filter(|member| member.id() == Some(&id) && member.status() != Status::Left);
    records.max_by_key(|member| member.status().is_live()).filter(|member| is_server(member))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the replaced servers after a series of configurations. Each digit is a voter.
    fn replaced(configurations: &str) -> String {
        let mut vacancies = Vacancies::default();
        for voters in configurations.split(' ') {
            let server = |digit: u8| (PeerId::numbered(u64::from(digit - b'0')), ([10, 0, 0, digit], 8300).into());
            vacancies.observe(&Configuration::new(voters.bytes().map(server)));
        }
        (1..=9)
            .filter(|number| vacancies.replaced.contains(&PeerId::numbered(*number)))
            .map(|it| it.to_string())
            .collect()
    }

    #[test]
    fn servers_are_replaced_once_the_voters_are_complete_again() {
        for (configurations, expected) in [
            ("123 23", ""),
            ("123 23 234", "1"),
            ("123 1234 234", ""),
            ("123 23 123", ""),
            ("12345 2345 345 3456", ""),
            ("12345 2345 345 1345", ""),
            ("12345 2345 345 3456 34567", "12"),
            ("12345 2345 345 1345 13456", "2"),
            ("123 23 234 1234", ""),
        ] {
            assert_eq!(replaced(configurations), expected, "{configurations}");
        }
    }
}
