//! Connects the [quota](crate::agent::quota) to raft, gossip and the store.

use crate::agent::Agent;
use crate::agent::quota::{self, Task, VoterMemory};
use crate::api::Error;
use crate::api::storage::{Quota, Settings};
use crate::id::PeerId;
use crate::peers::server_info::memory_limit_of;
use crate::raft::Entry;
use crate::state::store::{Command, Tier, grace_ending_entry};

impl Agent {
    /// Returns the quota that applies while this server leads. Returns `None` on a client agent, if the quota is
    /// disabled, or if no memory limit is known.
    #[must_use]
    pub fn quota(&self) -> Option<Quota> {
        self.quota.quota(&self.store)
    }

    /// Applies the driver's settings, and advertises the memory limit.
    pub(in crate::agent) fn configure_quota(&mut self, settings: Settings) {
        if self.cx.config.server {
            self.quota.configure(settings);
            self.membership.memory_limit = settings.memory_limit;
            self.membership.update_tags(&self.cx);
        }
    }

    /// Reads the voters' memory limits, unless they were read recently.
    fn refresh_quota(&mut self) {
        if !self.quota.is_outdated(self.cx.now) {
            return;
        }
        let limit_of = |id: PeerId| {
            if id == self.cx.config.id {
                return self.quota.settings.memory_limit;
            }
            memory_limit_of(self.membership.gossip.member(self.membership.view().names.get(&id)?)?)
        };
        let limits = || self.raft.members().voters().map(limit_of);
        let memory = VoterMemory { smallest: limits().flatten().min(), is_complete: limits().all(|it| it.is_some()) };
        self.quota.refresh(self.cx.now, memory);
    }

    /// Checks that a client's command fits into the quota, and returns an upper bound for its growth. `encoded_bytes` is
    /// the size of the command's log entry.
    pub(super) fn check_quota(&mut self, command: &Command, encoded_bytes: usize) -> Result<u64, Error> {
        self.refresh_quota();
        let bound = command.growth_bound(encoded_bytes);
        let Some(quota) = self.quota().filter(|quota| quota.is_enforced) else { return Ok(bound) };

        // The bounds cover neither the entries of earlier terms nor the image of a restore.
        let has_bounds = self.raft.confirmed_round().is_some() && self.store.restoring().is_none();
        if has_bounds && self.quota.has_room(&self.store, quota, bound) {
            return Ok(bound);
        }

        let is_restore = matches!(command.as_unstamped(), Command::Restore { .. });
        if !is_restore && self.store.tier_of(command) == Tier::Exempt {
            return Ok(bound);
        }

        // Record the deferred history once, because each clone of the store would otherwise repeat that work.
        let _ = self.store.sizes();
        let log = self.raft.log();
        let ahead = self.lookahead.store(self.raft.status().term, &self.store, |index| log.from(index));
        Ok(quota::admit(ahead, quota, self.quota.restore_limit(quota), command)?.unwrap_or(bound))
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
        if !self.leadership.is_ready() {
            return;
        }
        match self.quota.poll_task(self.cx.now, &self.store) {
            Some(Task::Reap(up_to)) => {
                self.propose_command(&Command::ReapTombstones { up_to });
            }
            Some(Task::EndGrace) => {
                let entry = grace_ending_entry();
                if self.claim_space(Entry::size_of(&entry)).is_ok() {
                    self.propose_entry(entry);
                }
            }
            None => {}
        }
    }
}
