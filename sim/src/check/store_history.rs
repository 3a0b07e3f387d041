//! Every version of each datacenter's store, rebuilt from the committed log.
//!
//! The checkers' models take only the raw rows from these versions, and compute the expected response themselves. A
//! response is correct if it matches at least one version that a server could have had during the call.

use std::collections::BTreeMap;
use std::sync::Arc;

use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_core::store::{Command, Store};
use lictor_core::time::Instant;

use super::{CheckOutcome, Checker};
use crate::kernel::World;

/// The store histories, by datacenter name.
#[derive(Default)]
struct Histories(BTreeMap<String, History>);

#[derive(Default)]
struct History {
    /// The empty store, followed by the store after each committed command.
    versions: Vec<Arc<Store>>,
    /// The state of the model after each committed command.
    states: Vec<Arc<lictor_model::State>>,
    /// The progress of the slowest running server. Each pair holds a time and the oldest index from which any server
    /// could serve reads at that time. A pair is appended whenever that index changes.
    slowest: Vec<(Instant, Index)>,
    /// The acknowledgement time and log index of each acknowledged write. A linearizable read must see every write that
    /// was acknowledged before the read started.
    acknowledged: Vec<(Instant, Index)>,
}

/// A checker that records every version of its datacenter's store. A workload that uses this checker must call
/// `Record::keep_commands` at its start.
#[derive(Debug)]
pub(crate) struct StoreHistory;

impl StoreHistory {
    fn follow(world: &World) {
        with_history(world, &world.hosts[0].config.datacenter, |history| {
            for (index, bytes) in &world.record.commands()[history.versions.len() - 1..] {
                let mut store = Store::clone(&history.versions[history.versions.len() - 1]);
                let command = Command::decode(bytes, Protocol::NEWEST).expect("the record has decoded this command");
                let _ = store.apply(*index, command);
                history.versions.push(Arc::new(store));
                history.states.push(Arc::clone(world.record.model.at(*index)));
            }
            let published = world.servers().filter_map(|(_, host)| {
                let applied = host.agent.as_ref()?.store().index();
                Some(host.view.as_ref().map_or(applied, |view| view.index().min(applied)))
            });
            if let Some(slowest) = published.min()
                && history.slowest.last().is_none_or(|(_, last)| *last != slowest)
            {
                history.slowest.push((world.now(), slowest));
            }
        });
    }

    /// Records that a write was acknowledged. `committed` is the commit index at the time when the write was sent.
    pub(crate) fn acknowledge(world: &World, committed: Index) {
        with_history(world, &world.hosts[0].config.datacenter, |history| {
            let highest = history.acknowledged.last().map_or(committed, |(_, last)| committed.max(*last));
            history.acknowledged.push((world.now(), highest));
        });
    }

    /// Returns all states that a call may have observed, newest first. `since` is the time at which the call started.
    pub(crate) fn states(
        world: &World,
        datacenter: &str,
        since: Instant,
        is_stale: bool,
    ) -> Vec<Arc<lictor_model::State>> {
        let count = Self::versions(world, datacenter, since, is_stale).len();
        with_history(world, datacenter, |history| history.states.iter().rev().take(count).cloned().collect())
    }

    /// Returns all store versions that a call may have observed, newest first. `since` is the time at which the call
    /// started.
    pub(crate) fn versions(world: &World, datacenter: &str, since: Instant, is_stale: bool) -> Vec<Arc<Store>> {
        Self::follow(world);
        with_history(world, datacenter, |history| {
            let earlier = |entries: &[(Instant, Index)]| entries.partition_point(|(at, _)| *at < since).checked_sub(1);
            let slowest = earlier(&history.slowest)
                .and_then(|first| history.slowest[first..].iter().map(|(_, index)| *index).min());
            let acknowledged =
                earlier(&history.acknowledged).filter(|_| !is_stale).map(|last| history.acknowledged[last].1);
            let low = slowest.max(acknowledged).unwrap_or_default();
            let first = history.versions.partition_point(|store| store.index() <= low) - 1;
            history.versions[first..].iter().rev().cloned().collect()
        })
    }
}

fn with_history<T>(world: &World, datacenter: &str, access: impl FnOnce(&mut History) -> T) -> T {
    let mut histories = world.record.shared.lock::<Histories>();
    let empty = || History { versions: vec![Arc::default()], states: vec![Arc::default()], ..History::default() };
    access(histories.0.entry(datacenter.to_owned()).or_insert_with(empty))
}

impl Checker for StoreHistory {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.handle_outputs(world, host)
    }

    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        if world.hosts[host].config.server {
            Self::follow(world);
        }
        Ok(())
    }
}
