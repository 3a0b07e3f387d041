//! The quota for stored data: its value, and the leader's decision whether a write fits.
//!
//! Only the leader decides, before it proposes. Far below the quota, it compares cheap upper bounds. Near the quota, it
//! applies the command to the [lookahead store](super::calls::write::Lookahead), which includes all uncommitted entries.
//! The leader's own commands are never refused. They include ACL replication, because a revocation must arrive.

mod restore;
mod voters;

use std::collections::VecDeque;

use uuid::Uuid;
pub(super) use voters::{Voter, VoterMemory};

use crate::api::Error;
use crate::api::snapshot::Step;
use crate::api::storage::{Quota, Settings, WARNING_PERCENT, default_quota};
use crate::error::CommitFailure;
use crate::id::Index;
use crate::protocol::Protocol;
use crate::services::registrations::{NODE_MAINTENANCE, SERVICE_MAINTENANCE};
use crate::state::store::{Command, QuotaGrace, Store, Tier};
use crate::time::{Duration, Instant};

/// The interval at which the voters' memory limits are read, and at which the leader's tasks run.
const PERIOD: Duration = Duration::from_millis(100);

/// The time that the leader waits for all voters to report their memory limits before it decides on a suspension.
const REPORT_WAIT: Duration = Duration::from_secs(10);

/// The delay before one of the leader's tasks is proposed again.
const RETRY: Duration = Duration::from_secs(1);

/// The maximum growth of a write that may use the reserve above the quota.
const SMALL_WRITE_BYTES: u64 = 64 << 10;

/// The divisor of the quota that gives the size at which the tombstones of a nearly full store are reaped early.
const TOMBSTONE_DIVISOR: u64 = 20;

/// A log entry that the leader proposes for the quota.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Task {
    /// Reaps the tombstones up to this index before their time.
    Reap(Index),
    /// Decides whether the default quota stays suspended after an upgrade.
    DecideGrace { is_kept: bool },
}

/// A server's state of the quota.
#[derive(Debug, Default)]
pub(super) struct QuotaKeeper {
    pub(super) settings: Settings,
    /// The voters' hard limits.
    memory: VoterMemory,
    /// The lower of each voter's hard and soft limits.
    lowest_memory: VoterMemory,
    next_refresh: Option<Instant>,
    next_task: Option<Instant>,
    /// The time since which this leader has waited for the missing memory limits.
    waiting_since: Option<Instant>,
    /// The largest size of the data that this server has seen since it applied an upgrade, while the suspension of the
    /// default quota is undecided.
    size_since_upgrade: Option<u64>,
    /// An upper bound for the growth of each proposed entry, by ascending index.
    pending: VecDeque<(Index, u64)>,
    /// The sum of the bounds in `pending`.
    pending_bytes: u128,
}

impl QuotaKeeper {
    pub(super) const fn configure(&mut self, settings: Settings) {
        self.settings = settings;
        self.next_refresh = None;
    }

    /// Returns whether the voters' memory limits must be read again.
    pub(super) fn is_outdated(&self, now: Instant) -> bool {
        self.next_refresh.is_none_or(|due| due <= now)
    }

    pub(super) fn refresh(&mut self, now: Instant, memory: VoterMemory, lowest_memory: VoterMemory) {
        self.lowest_memory = lowest_memory;
        self.memory = memory;
        self.next_refresh = Some(now + PERIOD);
    }

    /// Returns the quota that applies while this server leads, or `None` if there is none.
    pub(super) fn quota(&self, store: &Store) -> Option<Quota> {
        if let Some(bytes) = self.settings.quota {
            return (bytes > 0).then_some(Quota { bytes, is_enforced: true });
        }
        Some(Quota { bytes: default_quota(self.memory_for(store)?), is_enforced: store.enforces_default_quota() })
    }

    /// Returns the memory from which the default quota of `store` follows.
    fn memory_for(&self, store: &Store) -> Option<u64> {
        if store.follows_soft_limits() { self.lowest_memory.of_quorum } else { self.memory.of_quorum }
    }

    /// Returns the lower quota that soft memory limits would give, if they only cause warnings for `store`.
    pub(super) fn advisory_quota(&self, store: &Store) -> Option<Quota> {
        let lowest = self.lowest_memory.of_quorum.filter(|lowest| Some(*lowest) != self.memory_for(store))?;
        self.settings.quota.is_none().then(|| Quota { bytes: default_quota(lowest), is_enforced: false })
    }

    /// Returns whether a server with this memory limit is near its own default quota, while the quota in force lets the
    /// data grow further.
    pub(super) fn is_too_small(&self, store: &Store, memory_limit: u64) -> bool {
        let own = Quota { bytes: default_quota(memory_limit), is_enforced: false };
        self.lowest_memory.exceeds(memory_limit)
            && self.quota(store).is_some_and(|quota| quota.bytes > own.bytes)
            && own.percent(store.size_bounds().charged()) >= WARNING_PERCENT
            && own.percent(store.sizes().charged()) >= WARNING_PERCENT
    }

    /// Checks a step of a restore against the quota and the memory. `ahead` has applied all earlier steps.
    pub(super) fn admit_restore(&self, ahead: &Store, id: Uuid, step: &Step) -> Result<(), Error> {
        // The restored data keeps the higher of both default quotas.
        let for_quota = self.memory_for(ahead).max(ahead.staged(id).and_then(|snapshot| self.memory_for(snapshot)));
        let checked = restore::admit(ahead, self.settings.quota, for_quota, self.memory.of_quorum, id, step);
        checked.map_err(|cause| Error::CannotCommit { cause, is_in_log: false })
    }

    /// Records the size of the data at an upgrade. A deletion before the leader's decision must not change that decision.
    pub(super) fn note_upgrade(&mut self, store: &Store) {
        if store.quota_grace == QuotaGrace::Undecided {
            self.size_since_upgrade = self.size_since_upgrade.max(Some(store.sizes().charged()));
        }
    }

    /// Forgets a suspension of the default quota once it is decided, because a restore can begin another one.
    pub(super) fn forget_decided_grace(&mut self, store: &Store) {
        if store.quota_grace != QuotaGrace::Undecided {
            self.size_since_upgrade = None;
            self.waiting_since = None;
        }
    }

    /// Records that the entry at `index` grows the store by at most `bytes`.
    pub(super) fn note_proposed(&mut self, store: &Store, index: Index, bytes: u64) {
        self.forget_applied(store);
        // Another leader has replaced these entries.
        while let Some((_, replaced)) = self.pending.pop_back_if(|(at, _)| *at >= index) {
            self.pending_bytes -= u128::from(replaced);
        }
        self.pending.push_back((index, bytes));
        self.pending_bytes += u128::from(bytes);
    }

    fn forget_applied(&mut self, store: &Store) {
        while let Some((_, applied)) = self.pending.pop_front_if(|(at, _)| *at <= store.index()) {
            self.pending_bytes -= u128::from(applied);
        }
    }

    /// Returns whether the upper bounds prove that this leader's entries and `bound` more bytes fit into the quota.
    pub(super) fn has_room(&mut self, store: &Store, quota: Quota, bound: u64) -> bool {
        self.forget_applied(store);
        u128::from(store.size_bounds().charged()) + self.pending_bytes + u128::from(bound) <= u128::from(quota.bytes)
    }

    /// Returns the entry that a leader with an up-to-date `store` should propose now. A lost entry is returned again.
    pub(super) fn poll_task(&mut self, now: Instant, store: &Store) -> Option<Task> {
        if self.next_task.is_some_and(|due| now < due) {
            return None;
        }
        let task = self.due_task(now, store);
        self.next_task = Some(now + if task.is_some() { RETRY } else { PERIOD });
        task
    }

    fn due_task(&mut self, now: Instant, store: &Store) -> Option<Task> {
        if let Some(is_kept) = self.decide_grace(now, store) {
            return Some(Task::DecideGrace { is_kept });
        }
        let quota = self.quota(store)?;
        let sizes = store.size_bounds();

        // A tombstone is larger than a small key, so a deletion alone may free no memory.
        let is_nearly_full = quota.percent(sizes.total()) >= WARNING_PERCENT;
        let has_many_tombstones = sizes.tombstones > quota.bytes / TOMBSTONE_DIVISOR;
        store.newest_tombstone().filter(|_| is_nearly_full && has_many_tombstones).map(Task::Reap)
    }

    /// Returns whether an undecided suspension of the default quota must stay, or `None` if no decision is due.
    fn decide_grace(&mut self, now: Instant, store: &Store) -> Option<bool> {
        if store.quota_grace != QuotaGrace::Undecided || store.protocol() < Protocol::FLOOR {
            return None;
        }
        let size = self.size_since_upgrade.unwrap_or_default().max(store.sizes().charged());
        self.size_since_upgrade = Some(size);

        // The voters that were upgraded last may have small limits, and their gossip may be late.
        let has_waited = now.since(*self.waiting_since.get_or_insert(now)) >= REPORT_WAIT;
        let memory_limit = self.memory_for(store).filter(|_| self.memory.is_complete || has_waited)?;
        Some(size >= default_quota(memory_limit))
    }
}

/// Decides whether a command that is not [exempt](Tier::Exempt) may follow the entries that `ahead` has applied. Returns
/// the command's growth.
pub(super) fn admit(ahead: &Store, quota: Quota, command: &Command) -> Result<u64, Error> {
    let growth = ahead.growth_of(command);
    let results = ahead.growth_of_check_results(command);
    if growth <= results.statuses {
        return Ok(growth);
    }

    let other_growth = growth.saturating_sub(results.statuses + results.outputs);
    let tier = match ahead.tier_of(command) {
        _ if other_growth > SMALL_WRITE_BYTES => Tier::Bulk,
        _ if other_growth == 0 || begins_maintenance(ahead, command) => Tier::Urgent,
        tier => tier,
    };

    // One transaction can record a large result, which must not take the reserve from other clients.
    let sizes = ahead.sizes();
    let stored = sizes.charged();
    let fits = match tier {
        Tier::Bulk => stored + growth <= quota.bytes,
        Tier::Reserve => stored - sizes.results + growth <= quota.hard_limit(),
        Tier::Urgent | Tier::Exempt => stored - sizes.results + growth <= quota.ceiling(),
    };
    let cause = CommitFailure::OverQuota { quota: quota.bytes, stored };
    if fits { Ok(growth) } else { Err(Error::CannotCommit { cause, is_in_log: false }) }
}

/// Returns whether a command puts an existing node or service into maintenance.
fn begins_maintenance(store: &Store, command: &Command) -> bool {
    let (Command::Register(what) | Command::RegisterKeepingNode(what)) = command.as_unstamped() else { return false };
    let adds_service = what.service.as_ref().is_some_and(|it| store.service(&what.node.name, &it.id).is_none());
    let has_maintenance = what.checks.iter().any(|check| {
        let is_maintenance = check.id == NODE_MAINTENANCE || check.id.starts_with(SERVICE_MAINTENANCE);
        is_maintenance && store.check(&what.node.name, &check.id).is_none()
    });
    has_maintenance && !adds_service
}
