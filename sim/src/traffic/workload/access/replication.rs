//! Checks how a secondary datacenter reports on token replication, both in its notices and in its replication status.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::acl::Replication;
use lictor_core::io::{Notice, ServerEvent};
use lictor_core::time::{Duration, Instant};

use crate::check::CheckOutcome;
use crate::require;
use crate::world::kernel::World;

/// The primary datacenter.
const PRIMARY: &str = "dc1";
/// The minimum time allowed between two log messages from a server about the same replication failure. Servers log each
/// cause once per minute, but this limit is shorter to allow for clock drift.
const REPORT_PERIOD: Duration = Duration::from_secs(40);

/// A period in which replication fails because the replication token is wrong.
#[derive(Debug)]
struct Outage {
    /// A substring of the expected error message.
    cause: &'static str,
    began: Instant,
    failures: Vec<Instant>,
    /// Whether the retry backoff may have been reset, either by a leader change or by a successful replication.
    is_disturbed: bool,
}

/// The notices about replication that the servers of one datacenter have reported.
#[derive(Debug, Default)]
pub(super) struct Reports {
    /// The hosts that have logged a replication failure and have not yet reported a recovery.
    failed: BTreeSet<usize>,
    /// The time at which each host last logged a replication failure. An entry is removed when replication resumes, or
    /// when the host may have restarted its replication task.
    unresolved: BTreeMap<usize, Instant>,
    outage: Option<Outage>,
}

impl Reports {
    /// Records that the replication token is about to change. `cause` is a substring of the expected error, or `None`
    /// if the new token is valid.
    pub(super) fn expect(&mut self, now: Instant, cause: Option<&'static str>) {
        self.unresolved.clear();
        self.outage = cause.map(|cause| Outage { cause, began: now, failures: Vec::new(), is_disturbed: false });
    }

    pub(super) fn handle_notice(&mut self, now: Instant, host: usize, notice: &Notice) -> CheckOutcome {
        match notice {
            Notice::Raft(_) => {}
            Notice::Servers(ServerEvent::ReplicationResumed { primary }) => require!(
                self.failed.remove(&host) && primary == PRIMARY,
                "access/replication-reported",
                [Host(host)],
                "replication from {primary:?} has resumed, but no failure was logged"
            ),
            Notice::Servers(ServerEvent::ReplicationFailed { primary, reason, is_repeated }) => {
                require!(
                    primary == PRIMARY,
                    "access/replication-reported",
                    [Host(host)],
                    "{notice:?} is not about {PRIMARY}"
                );
                if !is_repeated {
                    self.failed.insert(host);
                    self.unresolved.insert(host, now);
                }
                let outage = self.outage.as_mut().filter(|outage| reason.contains(outage.cause));
                return outage.map_or(Ok(()), |outage| outage.note_failure(now, host, *is_repeated));
            }
            _ => return Ok(()),
        }
        self.unresolved.remove(&host);
        self.outage.iter_mut().for_each(|outage| outage.is_disturbed = true);
        Ok(())
    }

    /// Returns whether ACL replication has reached the expected `status`. Replication must fail repeatedly while the
    /// replication token is wrong, and must succeed otherwise.
    pub(super) fn is_awaited(&self, status: &Replication) -> bool {
        let is_expected = if let Some(outage) = &self.outage {
            let has_cause = status.error.as_ref().is_some_and(|error| error.contains(outage.cause));
            has_cause && status.failed.is_some() && outage.failures.len() >= 3
        } else {
            let has_succeeded = status.succeeded.is_some_and(|ago| status.failed.is_none_or(|failed| ago < failed));
            has_succeeded && status.error.is_none() && status.index.0 > 0
        };
        is_expected && status.source.as_deref() == Some(PRIMARY)
    }

    /// Checks that the leader followed its last logged replication failure with a report that replication has resumed.
    /// Call this only after the leader has returned a healthy replication status at or after `since`.
    pub(super) fn check_resumed(&self, world: &World, since: Instant) -> CheckOutcome {
        let leader = world.leader().filter(|_| self.outage.is_none() && world.is_calm_since(since));
        let unresolved = leader.filter(|host| self.unresolved.get(host).is_some_and(|at| *at < since));
        require!(
            unresolved.is_none(),
            "access/replication-reported",
            [],
            "replication works again after a logged failure, but the leader has not reported that it has resumed"
        );
        Ok(())
    }
}

impl Outage {
    fn note_failure(&mut self, now: Instant, host: usize, is_repeated: bool) -> CheckOutcome {
        let (count, last) = (self.failures.len(), self.failures.last().copied());
        self.failures.push(now);
        if self.is_disturbed || now.since(self.began) > REPORT_PERIOD {
            return Ok(());
        }
        // Each failure adds a second to the delay, up to five seconds. A quarter is deducted for clock drift.
        let delay = Duration::from_millis(750) * count.min(5) as u32;
        require!(
            is_repeated == (count > 0) && last.is_none_or(|last| now.since(last) >= delay),
            "access/replication-backs-off",
            [Host(host)],
            "replication failed at {:?}, and the last failure has `is_repeated` = {is_repeated}",
            self.failures
        );
        Ok(())
    }
}
