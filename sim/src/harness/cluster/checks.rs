//! Connects the calls of a directed test to the simulator's checkers.
//!
//! Random workloads write unique values and know their tokens' permissions. A directed test may do anything, so this
//! module decides for each call which checks apply.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::kv::{self, PutMode};
use lictor_core::api::{Call, Consistency, Request, Response, snapshot};
use lictor_core::exec::layout::DEFAULT_PREFIX;
use lictor_core::id::Index;
use lictor_core::store::{self, Command};

use super::Cluster;
use crate::check::keys::Keys;
use crate::check::linear::{self, Finding};
use crate::check::{
    handovers, history, invariants, leases, needless_failures, power_cuts, replies, session_log, session_queries,
    stores, wakes,
};
use crate::world::kernel::history::{Op, OpId, Outcome, read_options, value_of};
use crate::world::kernel::plan::Plan;
use crate::world::kernel::{Ask, CheckOutcome, Checker, World};
use crate::{require, violation};

/// Maximum number of configurations in the linearizability search for one key. The limit is low because directed tests
/// run in debug builds, and the `Keys` checker has already compared every reply with the committed log.
const SEARCH_LIMIT: usize = 500;

/// Returns the checkers for one datacenter. Checkers that need a random workload or a liveness phase are left out.
pub(super) fn checkers(plan: &Plan) -> Vec<Box<dyn Checker>> {
    vec![
        Box::new(stores::Stores::default()),
        Box::new(power_cuts::PowerCuts::new(plan)),
        Box::new(session_log::SessionLog::default()),
        Box::new(leases::Leases::default()),
        Box::new(Keys::new(plan)),
        Box::new(session_queries::SessionQueries::default()),
        Box::new(wakes::Wakes::default()),
        Box::new(invariants::Invariants::at_every_step()),
        Box::new(needless_failures::NeedlessFailures),
        Box::new(replies::Replies::default()),
        Box::new(history::KeyHistory),
        Box::new(handovers::Handovers::default()),
    ]
}

/// Returns the checkers to use when the cluster serves external clients.
pub(super) fn session_checkers() -> Vec<Box<dyn Checker>> {
    vec![Box::new(session_log::SessionLog::default())]
}

impl Cluster {
    /// Wraps a call for the simulation kernel, and decides how the call is checked. There are three kinds of calls:
    ///
    /// - key-value operations, which are recorded in the history;
    /// - other calls with a response that the model can predict;
    /// - calls with a response that the model cannot predict.
    pub(super) fn classify(&mut self, host: usize, call: Call) -> Ask {
        if self.follower.is_some() {
            return Ask::directed(call, false, false);
        }
        let config = &self.world.hosts[host].config;
        let is_remote = call.datacenter.as_ref().is_some_and(|datacenter| *datacenter != config.datacenter);
        // Access control hides keys and sessions, and wakes blocking queries when a token changes.
        let is_filtered = self.agents().any(|(_, agent)| agent.view().config().acl.is_on());
        let is_predictable = call.request.read_options().is_none_or(|read| {
            let blocks = read.index > Index(0);
            !is_filtered
                && (!blocks || read.wait.is_some_and(|wait| wait <= config.limits.max_wait))
                // A client agent may send each stale read to a different server.
                && (config.server || read.consistency != Consistency::Stale)
        });
        let is_restore = matches!(call.request, Request::Snapshot(snapshot::Request::Restore { .. }));
        let is_kv = matches!(&call.request, Request::Kv(request) if !matches!(request,
            kv::Request::Keys { .. } | kv::Request::Page { .. } | kv::Request::GetWithTtl { .. } | kv::Request::PutWithTtl(_)));
        let is_remote_write = is_remote && is_kv && call.request.read_options().is_none();
        self.has_other_writers |= is_restore
            || is_remote_write
            || matches!(call.request, Request::Txn(_) | Request::History(_) | Request::Kv(kv::Request::PutWithTtl(_)));
        self.world.focus_on_group(self.world.hosts[host].group);
        let is_modelled = is_predictable && !is_remote && !self.world.record.model.latest().is_incomplete;
        Ask::directed(call, is_kv && is_modelled, !is_modelled)
    }

    /// Checks the stores of all running agents, and the history of KV calls in each datacenter.
    pub(super) fn check_history(&mut self) -> CheckOutcome {
        for group in 0..self.world.group_count() {
            let world = &mut self.world;
            world.focus_on_group(group);
            world.agents().try_for_each(|(host, _)| stores::check_store(world, host))?;
            if !self.has_other_writers {
                check_put_counts(world)?;
                let history = with_unique_values(&world.record.history);
                if let Finding::Violated(witness) = linear::check_within(&history, &[], SEARCH_LIMIT) {
                    return Err(violation!("kv/linearizable", [], "{}", witness.what));
                }
            }
        }
        Ok(())
    }
}

/// Returns whether `key` belongs to remote execution. Agents write such keys themselves.
fn is_written_by_agents(key: &[u8]) -> bool {
    key.starts_with(DEFAULT_PREFIX.as_bytes())
}

/// Checks that no put was applied twice. A value must not appear in the log more often than clients sent it. Rejected
/// puts do not count as sent.
fn check_put_counts(world: &World) -> CheckOutcome {
    let mut left: BTreeMap<(&Bytes, &Bytes), usize> = BTreeMap::new();
    for op in &world.record.history {
        if let kv::Request::Put { key, value, .. } = &op.request {
            *left.entry((key, value)).or_default() += usize::from(!matches!(op.end, Some((_, Outcome::Refused(_)))));
        }
    }
    for step in world.record.model.steps(Index(0), world.record.model.applied()) {
        let Some(Command::Kv(store::kv::Command::Put { key, value, .. })) = &step.command else { continue };
        let index = step.state.applied;
        let Some((_, count)) = left.iter_mut().find(|(put, _)| **put == (key, value)) else { continue };
        require!(
            *count > 0 || is_written_by_agents(key),
            "kv/written-once",
            [Subject::key(key)],
            "log entry {index} applies a put of {key:?} that was already applied or was rejected"
        );
        *count = count.saturating_sub(1);
    }
    Ok(())
}

/// Returns the part of a history that the linearizability search can check. Each value is replaced by the ID of the
/// operation that wrote it.
///
/// The search identifies writes by their values and does not model locks. A key is therefore included only if all of
/// its puts are unconditional and have distinct values. The `Keys` checker still compares the reads of all keys with
/// the committed log.
fn with_unique_values(history: &[Op]) -> Vec<Op> {
    let (mut seen, mut excluded) = (BTreeSet::new(), BTreeSet::new());
    for op in history {
        match &op.request {
            kv::Request::Put { key, value, mode: PutMode::Set, .. } if seen.insert((key, value)) => {}
            kv::Request::Put { key, .. } | kv::Request::Delete { key, cas: Some(_) } => drop(excluded.insert(key)),
            _ => {}
        }
    }
    let is_kept = |op: &&Op| match &op.request {
        kv::Request::Put { key, .. } | kv::Request::Get { key, .. } | kv::Request::Delete { key, .. } => {
            !excluded.contains(key) && !is_written_by_agents(key)
        }
        _ => true,
    };
    let mut kept: Vec<Op> = history.iter().filter(is_kept).cloned().collect();
    let mut writers: BTreeMap<(Bytes, Bytes), OpId> = BTreeMap::new();
    for (id, op) in kept.iter_mut().enumerate() {
        if let kv::Request::Put { key, value, .. } = &mut op.request {
            writers.insert((key.clone(), std::mem::replace(value, value_of(id, 0))), id);
        }
    }
    for op in kept.iter_mut().filter(|op| read_options(&op.request).is_some()) {
        let Some((_, Outcome::Answer(Response::KvEntries(read)))) = &mut op.end else { continue };
        for entry in &mut read.value {
            if let Some(writer) = writers.get(&(entry.key.clone(), entry.value.clone())) {
                Arc::make_mut(entry).value = value_of(*writer, 0);
            }
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use lictor_core::api::Error;
    use lictor_core::time::Duration;

    use super::*;
    use crate::world::violation::Violation;

    /// Writes a key twice and reads it after each write. Then corrupts the history with `falsify` and returns the
    /// violated rule.
    fn rule_broken_by(falsify: impl FnOnce(&mut [Op])) -> String {
        let mut cluster = Cluster::servers(3);
        for value in ["1", "2"] {
            cluster.put("a", value).unwrap();
            cluster.run(Duration::from_millis(1));
            cluster.get("a").unwrap();
            cluster.run(Duration::from_millis(1));
        }
        assert_eq!(cluster.check_history(), Ok(()));
        let history = cluster.world.record.history.clone();
        falsify(&mut cluster.world.record.history);
        let error = cluster.check_history().unwrap_err();
        cluster.world.record.history = history;
        Violation::decode(&error, "").rule
    }

    #[test]
    fn read_of_an_overwritten_value_is_not_linearizable() {
        let repeat_first_read = |history: &mut [Op]| {
            let (_, first) = history[1].end.clone().unwrap();
            history[3].end.as_mut().unwrap().1 = first;
        };
        assert_eq!(rule_broken_by(repeat_first_read), "kv/linearizable");
    }

    #[test]
    fn rejected_put_must_not_be_in_the_log() {
        let refuse = |history: &mut [Op]| history[2].end.as_mut().unwrap().1 = Outcome::Refused(Error::NoLeader);
        assert_eq!(rule_broken_by(refuse), "kv/written-once");
    }
}
