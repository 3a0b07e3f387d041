//! Checks the servers' stores and logs:
//!
//! - Each store matches the reference model, also after a restart, a snapshot or a restore.
//! - At the end of a run, all servers have the same log and store.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::agent::Agent;
use lictor_core::api::kv::Request;
use lictor_core::api::{Call, Consistency, ReadOptions};
use lictor_core::id::Index;
use lictor_core::time::{Duration, Instant};

use super::{CheckOutcome, Checker, snapshot};
use crate::world::event_log::name;
use crate::world::kernel::World;
use crate::world::kernel::history::{Outcome, describe_outcome, entries_of};
use crate::world::tally::exempts;
use crate::{require, violation};

/// The smallest number of entries between two routine comparisons of a store with the model.
const SAMPLED_EVERY: u64 = 50;

/// How often the stores are compared while no new log entries arrive. A store can still change during that time,
/// because it finishes applying large changes in the background.
const COMPARED_EVERY: Duration = Duration::from_secs(2);

/// A checker that compares stores with the model.
#[derive(Debug, Default)]
pub(crate) struct Stores {
    /// The total number of installed snapshots, as of the previous step.
    installs: u64,
    /// The index of the last restore that each host had applied at its previous step.
    restored_at: BTreeMap<usize, Index>,
    /// The index at which the next store is compared with the model.
    next_sample: Index,
    /// The index and time of the last comparison that found all stores equal.
    equal_at: Option<(Index, Instant)>,
}

impl Checker for Stores {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        check_store(world, host)
    }

    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let installs = world.record.raft.installs;
        let has_installed = std::mem::replace(&mut self.installs, installs) != installs;
        if let Some(store) = world.agent(host).map(Agent::store) {
            let restored_at = store.restored_at();
            let has_restored =
                restored_at > Index(0) && self.restored_at.insert(host, restored_at) != Some(restored_at);
            if has_installed || has_restored || store.index() >= self.next_sample {
                // A comparison reads every row, so larger stores are sampled less often.
                let rows = store.kv_len() + 4 * store.nodes().count();
                self.next_sample = Index(world.record.model.applied().0 + SAMPLED_EVERY + rows as u64);
                check_store(world, host)?;
            }
        }
        Ok(())
    }

    /// Checks that all servers have the same log and the same store, and that the store equals the model.
    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        world.record.raft.all_agree()?;
        let commit = world.record.raft.commit();
        if self.equal_at.is_some_and(|(index, at)| index == commit && world.now() < at + COMPARED_EVERY) {
            return Ok(());
        }
        let read = ReadOptions { consistency: Consistency::Stale, index: Index(0), wait: None };
        let mut wanted = world.servers().filter(|(host, _)| world.is_wanted(*host)).peekable();
        let first = wanted.peek().and_then(|(_, first)| first.agent.as_ref()).map(Agent::store);
        if let Some((host, _)) = wanted.peek() {
            check_store(world, *host)?;
        }
        for (host, target) in wanted {
            require!(
                target.agent.as_ref().map(Agent::store) == first,
                "store/converges",
                [Host(host), Snapshot],
                "the store of {} differs from the stores of the other servers",
                name(host)
            );
            let token = target.config.acl.master_token.clone();
            let list = Request::List { prefix: Bytes::new(), read: read.clone() };
            let call = Call { token, ..Call::new(list.clone()) };
            let local = target.clock.local(world.now());
            // A view in a secondary datacenter cannot resolve tokens.
            let reply = target.view.as_ref().and_then(|view| match world.plan.is_secondary() {
                true => view.store().read(&list).map(|result| result.reply),
                false => view.answer(local, &call),
            });
            let Some(Ok(response)) = reply else {
                return Err(violation!(
                    "store/stale-read-is-local",
                    [Host(host)],
                    "{} did not answer a stale read immediately from its local state",
                    name(host)
                ));
            };
            let model = &world.record.model;
            let (entries, applied) = (entries_of(&response).map_or(&[][..], Vec::as_slice), model.applied());
            require!(
                exempts("store/keys-match-log", model.latest().is_incomplete)
                    || model.find(|_| true, entries, applied, applied).is_some(),
                "store/keys-match-log",
                [Host(host), Snapshot],
                "the store of {} does not match the committed log: {}",
                name(host),
                describe_outcome(&Outcome::Answer(response.clone()))
            );
        }
        self.equal_at = Some((commit, world.now()));
        Ok(())
    }

    /// Returns the time limit for the stores to converge. It includes time for the catalog, sessions and membership to
    /// settle, because the log keeps growing until they do.
    fn time_to_converge(&self, world: &World) -> Duration {
        let pieces = if world.plan.snapshots.is_some() { world.election_time() * 60 } else { Duration::ZERO };
        world.settling_time() + pieces + world.time_to_register() + world.time_to_finish()
    }
}

/// Checks that an agent's store matches the committed log.
pub(crate) fn check_store(world: &World, host: usize) -> CheckOutcome {
    let Some(agent) = world.agent(host) else { return Ok(()) };
    let server = world.hosts[host].server;
    snapshot::equals_model(agent.store(), &world.record.model).map_err(|why| {
        violation!(
            "store/matches-log",
            [Server(server), Snapshot],
            "the state of {} at index {} is wrong: {why}",
            name(server),
            agent.store().index()
        )
    })
}
