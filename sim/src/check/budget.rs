//! Budgets: what an agent may do in a calm cluster. A cluster that writes, syncs, sends or computes without end may still
//! answer every client, and is broken all the same.

use lictor_core::time::{Duration, Instant};

use super::{CheckOutcome, Checker};
use crate::event_log::name;
use crate::kernel::host::Work;
use crate::kernel::{Phase, World};
use crate::plan::Plan;
use crate::require;

/// What all hosts had done at a time, and what clients had asked for.
#[derive(Debug)]
struct Account {
    at: Instant,
    hosts: Vec<Work>,
    /// Committed entries.
    changes: u64,
    calls: u64,
}

/// Least time between two accounts that are compared.
const WINDOW: Duration = Duration::from_secs(2);

/// Compares what hosts do without faults with what there is to do.
#[derive(Debug)]
pub(crate) struct Budget {
    last: Option<Account>,
    /// Most messages of a host in each second, apart from what calls and changes cause.
    messages: u64,
}

impl Budget {
    pub(super) fn new(plan: &Plan) -> Self {
        let hosts = plan.hosts.len() as u64;
        // A leader sends every follower 50 heartbeats a second at the smallest multiplier, and each is answered.
        let heartbeats = 100 / u64::from(plan.raft_multiplier.max(1)) * plan.servers() as u64;
        Self { last: None, messages: heartbeats * 2 + hosts * 20 + 200 }
    }

    /// Compares what was done between two accounts with the budget.
    fn check(&self, since: &Account, now: &Account) -> CheckOutcome {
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
        // At first, hosts that were away catch up.
        let is_settled = match world.phase() {
            Phase::Liveness { since } => world.now() >= since + world.settling_time(),
            Phase::Probing { .. } | Phase::Converging { .. } => true,
            Phase::Faults | Phase::Over => false,
        };
        if !is_settled {
            return Ok(());
        }
        let account = Account {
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
