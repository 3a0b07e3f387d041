//! Settings of the `recipes` workload: its guest programs and their faults.

use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use crate::traffic::guest::GuestFault;
use crate::traffic::workload::Cluster;
use crate::world::kernel::rng::RngExt as _;

/// TTL of all sessions, which is the minimum that agents accept by default.
pub(super) const TTL: Duration = Duration::from_secs(10);

/// Maximum explicit lock delay. The progress deadline, `RECOVERY`, depends on this value.
const MAX_LOCK_DELAY_MS: u64 = 5_000;

/// The client library's default lock delay for [`TTL`].
const DEFAULT_LOCK_DELAY_MS: u64 = 20_000;

/// Maximum value of a guest's `period_ms`: one hour.
const MAX_PERIOD_MS: u64 = 3_600_000;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Settings {
    pub(super) clients: Vec<GuestPlan>,
    /// Number of slots of the semaphore.
    pub(super) slots: u64,
    /// The lock delay, or `None` for the client library's default, which guarantees one running holder.
    pub(super) lock_delay_ms: Option<u64>,
    faults: Vec<GuestFault>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct GuestPlan {
    pub(super) name: String,
    pub(super) role: Role,
    /// Host of the guest's agent.
    pub(super) host: usize,
    /// The time between two of the guest's actions, in milliseconds. If the guest's role is to hold a lock or a
    /// semaphore slot, this is the holding time instead.
    pub(super) period_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Role {
    /// Acquires the lock, and writes its fencing token in fenced transactions.
    Locker,
    /// Acquires a slot of the semaphore.
    Contender,
    /// Watches a key.
    Watcher,
    /// Writes the watched key.
    Publisher,
    /// Revokes the lock as an operator would, by destroying the holder's session or deleting the key.
    Evictor,
}

impl Default for Settings {
    fn default() -> Self {
        Self { clients: Vec::new(), slots: 1, lock_delay_ms: Some(1_000), faults: Vec::new() }
    }
}

impl Settings {
    pub(super) fn draw(rng: &mut Rng, cluster: Cluster) -> Self {
        let slots = rng.between(1, 2);
        let holding: &[u64] = &[1_000, 5_000, 30_000, 60_000];
        let mut roles = Vec::new();
        // Some runs have only lock holders or only semaphore holders. Faults that target holders then hit that kind of
        // holder more often.
        let mix = rng.below(4);
        if mix != 0 {
            roles.push((Role::Locker, "locker", rng.between(2, 3), holding));
            roles.push((Role::Evictor, "evictor", rng.below(2), &[7_000, 30_000]));
        }
        if mix != 1 {
            roles.push((Role::Contender, "contender", slots + rng.between(1, 2), holding));
        }
        roles.push((Role::Watcher, "watcher", rng.between(1, 2), &[1_000]));
        roles.push((Role::Publisher, "publisher", 1, &[2_000, 10_000, 40_000]));
        let mut clients = Vec::new();
        for (role, name, count, periods) in roles {
            for number in 1..=count {
                let (host, period_ms) = (rng.below(cluster.agents as u64) as usize, *rng.pick(periods));
                clients.push(GuestPlan { name: format!("{name}-{number}"), role, host, period_ms });
            }
        }
        let lock_delay_ms = *rng.pick(&[1, 1_000, MAX_LOCK_DELAY_MS]);
        let names: Vec<String> = clients.iter().map(|client| client.name.clone()).collect();
        let long_ms = TTL.as_millis() as u64 * 2 + lock_delay_ms + 3_000;
        // Only a lock has a lock delay.
        let uses_default = mix == 1 && lock_delay_ms == MAX_LOCK_DELAY_MS;
        let lock_delay_ms = (!uses_default).then_some(lock_delay_ms);
        Self { faults: GuestFault::draw(rng, &names, cluster.fault_ms, long_ms), clients, slots, lock_delay_ms }
    }

    /// Returns the longest lock delay that the deadlines must allow for.
    pub(super) fn longest_lock_delay(&self) -> Duration {
        Duration::from_millis(if self.lock_delay_ms.is_some() { MAX_LOCK_DELAY_MS } else { DEFAULT_LOCK_DELAY_MS })
    }

    /// Returns the time by which the lock delay exceeds what `RECOVERY` allows for.
    pub(super) fn extra_recovery(&self) -> Duration {
        self.longest_lock_delay().saturating_sub(Duration::from_millis(MAX_LOCK_DELAY_MS))
    }

    pub(super) fn check(&self, hosts: usize) -> Result<(), String> {
        if self.slots == 0 {
            return Err("`slots` must be at least 1".to_owned());
        }
        if let Some(delay) = self.lock_delay_ms.filter(|delay| *delay > MAX_LOCK_DELAY_MS) {
            return Err(format!("`lock_delay_ms` must be at most {MAX_LOCK_DELAY_MS}, but is {delay}"));
        }
        for GuestPlan { name, host, period_ms, .. } in &self.clients {
            if *host >= hosts {
                return Err(format!("{name} uses host {host}, but the plan has only {hosts} hosts (numbered from 0)"));
            }
            if !(1..=MAX_PERIOD_MS).contains(period_ms) {
                return Err(format!("`period_ms` of {name} must be between 1 and {MAX_PERIOD_MS}, but is {period_ms}"));
            }
        }
        Ok(())
    }
}
