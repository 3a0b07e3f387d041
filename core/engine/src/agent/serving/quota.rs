//! Connects the [quota](crate::agent::quota) to raft, gossip and the store.

use crate::agent::Agent;
use crate::agent::quota::{self, Task, Voter, VoterMemory};
use crate::api::Error;
use crate::api::storage::{Quota, Settings};
use crate::gossip::Member;
use crate::peers::server_info::{lowest_memory_limit_of, memory_limit_of};
use crate::raft::Entry;
use crate::state::store::{Command, Tier, grace_entry};

impl Agent {
    /// Returns the quota that applies while this server leads. Returns `None` on a client agent, if the quota is
    /// disabled, or if no memory limit is known.
    #[must_use]
    pub fn quota(&self) -> Option<Quota> {
        self.quota.quota(&self.store).filter(|_| self.cx.config.server)
    }

    /// Applies the driver's settings, and advertises the memory limit.
    pub(in crate::agent) fn configure_quota(&mut self, settings: Settings) {
        self.quota.configure(settings);
        self.services.registrations.capacity.limit = settings.local_bytes();
        if self.cx.config.server {
            self.membership.soft_memory_limit = settings.soft_memory_limit;
            self.membership.memory_limit = settings.memory_limit;
            self.membership.update_tags(&self.cx);
        }
    }

    /// Reads the voters' memory limits, unless they were read recently.
    fn refresh_quota(&mut self) {
        if !self.quota.is_outdated(self.cx.now) {
            return;
        }
        let hard = self.voter_memory(self.quota.settings.memory_limit, memory_limit_of);
        let lowest = self.voter_memory(self.quota.settings.memory(), lowest_memory_limit_of);
        self.quota.refresh(self.cx.now, hard, lowest);
    }

    /// Combines this server's limit `own` with the limits that the other voters have last reported.
    fn voter_memory(&self, own: Option<u64>, limit_of: fn(&Member) -> Option<u64>) -> VoterMemory {
        let voter = |id| {
            if id == self.cx.config.id {
                return Voter { memory_limit: own, is_alive: true };
            }
            let member = self.membership.server_member(id);
            let is_alive = member.is_some_and(|member| member.status().is_live());
            Voter { memory_limit: member.and_then(limit_of), is_alive }
        };
        VoterMemory::new(&self.raft.members().voters().map(voter).collect::<Vec<_>>())
    }

    /// Returns the names of the servers that are too small for the stored data. A leader judges all servers, because a
    /// small server may be unable to run. A follower judges only itself.
    pub(in crate::agent) fn small_servers(&self) -> Vec<String> {
        let is_too_small = |limit: Option<u64>| limit.is_some_and(|limit| self.quota.is_too_small(&self.store, limit));
        let others = self.raft.members().others(self.cx.config.id).filter(|_| self.raft.is_leader());
        let others = others.filter_map(|id| self.membership.server_member(id));
        let small = others.filter(|member| is_too_small(lowest_memory_limit_of(member)));
        let own = is_too_small(self.quota.settings.memory()).then(|| self.cx.config.name.to_string());
        small.map(|member| member.name.to_string()).chain(own).collect()
    }

    /// Checks that a client's command fits into the quota, and returns an upper bound for its growth. `encoded_bytes` is
    /// the size of the command's log entry.
    pub(super) fn check_quota(&mut self, command: &Command, encoded_bytes: usize) -> Result<u64, Error> {
        self.refresh_quota();
        let bound = command.growth_bound(encoded_bytes);
        if let Command::Restore { id, step } = command.as_unstamped() {
            let log = self.raft.log();
            let ahead = self.lookahead.store(self.raft.status().term, &self.store, |index| log.from(index));
            return self.quota.admit_restore(ahead, *id, step).map(|()| bound);
        }
        let Some(quota) = self.quota().filter(|quota| quota.is_enforced) else { return Ok(bound) };

        // The bounds cover neither the entries of earlier terms nor the image of a restore.
        let has_bounds = self.raft.confirmed_round().is_some() && self.store.restoring().is_none();
        if has_bounds && self.quota.has_room(&self.store, quota, bound) {
            return Ok(bound);
        }

        if self.store.tier_of(command) == Tier::Exempt {
            return Ok(bound);
        }

        // Record the deferred history once, because each clone of the store would otherwise repeat that work.
        let _ = self.store.sizes();
        let log = self.raft.log();
        let ahead = self.lookahead.store(self.raft.status().term, &self.store, |index| log.from(index));
        quota::admit(ahead, quota, command)
    }

    /// Returns a refused command with shorter outputs of its checks, or `None` if none of them would grow.
    pub(super) fn with_shorter_outputs(&mut self, command: &Command) -> Option<Command> {
        let log = self.raft.log();
        let ahead = self.lookahead.store(self.raft.status().term, &self.store, |index| log.from(index));
        ahead.with_shorter_outputs(command)
    }

    /// Proposes the leader's entries for the quota. The leader's other timers wake it often enough.
    pub(in crate::agent) fn poll_quota(&mut self) {
        self.refresh_quota();
        self.quota.forget_decided_grace(&self.store);
        if !self.leadership.is_ready() {
            return;
        }
        match self.quota.poll_task(self.cx.now, &self.store) {
            Some(Task::Reap(up_to)) => {
                self.propose_command(&Command::ReapTombstones { up_to });
            }
            Some(Task::DecideGrace { is_kept }) => {
                let entry = grace_entry(is_kept);
                if self.claim_space(Entry::size_of(&entry)).is_ok() {
                    self.propose_entry(entry);
                }
            }
            None => {}
        }
    }
}
