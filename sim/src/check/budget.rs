//! Checks that agents stay within a work budget while there are no faults.
//!
//! A cluster that writes, syncs, sends or computes endlessly is broken, even if it still answers every client.

use lictor_core::time::{Duration, Instant};

use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::World;
use crate::world::kernel::host::Work;
use crate::world::kernel::plan::Plan;
use crate::world::tally::exempts;

/// A measurement at one point in time. It holds the total work of each host and the total client load so far.
#[derive(Debug)]
struct Totals {
    at: Instant,
    hosts: Vec<Work>,
    /// Number of committed entries.
    changes: u64,
    calls: u64,
}

/// The minimum length of a measurement window. Two measurements are compared only if they are at least this far apart.
const WINDOW: Duration = Duration::from_secs(2);

/// A checker that compares each host's work with the client load. It considers only fault-free periods.
#[derive(Debug)]
pub(crate) struct Budget {
    last: Option<Totals>,
    /// The maximum number of messages that one host may send per second, excluding messages caused by calls and
    /// changes.
    messages: u64,
}

impl Budget {
    pub(super) fn new(plan: &Plan) -> Self {
        let hosts = plan.hosts.len() as u64;
        // With the smallest multiplier, a leader sends each follower 50 heartbeats per second, and each gets a
        // response.
        let heartbeats = 100 / u64::from(plan.raft_multiplier.max(1)) * plan.servers() as u64;
        Self { last: None, messages: heartbeats * 2 + hosts * 20 + 200 }
    }

    /// Checks that the work done between two measurements is within the budget.
    fn check(&self, since: &Totals, now: &Totals) -> CheckOutcome {
        let seconds = now.at.since(since.at).as_secs() + 1;
        let (changes, calls) = (now.changes - since.changes, now.calls - since.calls);
        let hosts = now.hosts.len() as u64;
        let limit = |each_second: u64, each_change: u64, each_call: u64| {
            each_second * seconds + each_change * changes + each_call * calls + 200
        };
        for (host, (now, before)) in now.hosts.iter().zip(&since.hosts).enumerate() {
            let counts = [
                ("messages", now.messages - before.messages, limit(self.messages, 40 * hosts, 10 * hosts)),
                ("steps", now.steps - before.steps, limit(self.messages * 3, 100 * hosts, 20 * hosts)),
                ("syncs", now.syncs - before.syncs, limit(5, 6, 0)),
                ("file tasks", now.file_tasks - before.file_tasks, limit(5, 20, 0)),
            ];
            for (what, count, most) in counts {
                require!(
                    count <= most,
                    "budget/calm-cluster",
                    [Host(host)],
                    "{} did too much work in a fault-free period: {count} {what} in {seconds} s, but the limit for a \
                     period with {changes} changes and {calls} calls is {most}",
                    name(host)
                );
            }
        }
        Ok(())
    }
}

impl Checker for Budget {
    fn check_calm(&mut self, world: &mut World) -> CheckOutcome {
        // Skip the settling time, during which hosts that were down or partitioned catch up.
        if exempts("budget/calm-cluster", !world.has_settled()) {
            return Ok(());
        }
        let account = Totals {
            at: world.now(),
            hosts: world.hosts.iter().map(|host| host.work).collect(),
            changes: world.record.raft.commit().0,
            calls: world.call_count(),
        };
        match &self.last {
            Some(last) if account.at.since(last.at) < WINDOW => return Ok(()),
            Some(last) => self.check(last, &account)?,
            None => {}
        }
        self.last = Some(account);
        Ok(())
    }
}
