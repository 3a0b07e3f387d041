//! Checks the notices and the status with which a secondary datacenter reports the state of token replication.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::acl::Replication;
use lictor_core::io::{Notice, ServerEvent};
use lictor_core::time::{Duration, Instant};

use crate::check::CheckOutcome;
use crate::kernel::World;
use crate::require;

/// The primary datacenter.
const PRIMARY: &str = "dc1";
/// A time that is shorter than a minute on every clock. A cause is logged once per minute.
const REPORT_PERIOD: Duration = Duration::from_secs(40);

/// The failures that a wrong replication token has caused.
#[derive(Debug)]
struct Outage {
    /// A part of the expected reason.
    cause: &'static str,
    began: Instant,
    failures: Vec<Instant>,
    /// Whether the leader may have changed or replication has succeeded. Both reset the backoff.
    is_disturbed: bool,
}

/// The notices about replication that the servers of one datacenter have reported.
#[derive(Debug, Default)]
pub(super) struct Reports {
    /// The hosts that have logged a failure since they last reported that replication has resumed.
    failed: BTreeSet<usize>,
    /// The time of each host's last logged failure, while the host's replication task is known to be the same.
    unresolved: BTreeMap<usize, Instant>,
    outage: Option<Outage>,
}

impl Reports {
    /// Records that the replication token is about to change. `cause` is the expected failure, if the token is wrong.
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

    /// Returns whether a status is the one to wait for: a repeated failure during an outage, and otherwise success.
    /// `knows_cause` is false before protocol 10, in which a forwarded status loses the cause of a failure.
    pub(super) fn is_awaited(&self, status: &Replication, knows_cause: bool) -> bool {
        let is_expected = if let Some(outage) = &self.outage {
            let has_cause = status.error.as_ref().map_or(!knows_cause, |error| error.contains(outage.cause));
            has_cause && status.failed.is_some() && outage.failures.len() >= 3
        } else {
            let has_succeeded = status.succeeded.is_some_and(|ago| status.failed.is_none_or(|failed| ago < failed));
            has_succeeded && status.error.is_none() && status.index.0 > 0
        };
        is_expected && status.source.as_deref() == Some(PRIMARY)
    }

    /// Checks that the leader has reported the end of its last logged failure. At `since` or later, the leader's
    /// status showed success.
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
