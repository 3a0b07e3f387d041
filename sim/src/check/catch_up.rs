//! A follower whose link is faster than the writers catches up, and does not loop on snapshots.

use std::collections::BTreeMap;

use lictor_core::io::{Notice, SnapshotEvent};
use lictor_core::raft::Event;
use lictor_core::time::{Duration, Instant};

use super::{CheckOutcome, Checker};
use crate::event_log::name;
use crate::fault::routine::Bandwidth;
use crate::kernel::World;
use crate::require;

/// Most snapshots that one leader sends such a follower.
const MOST_SNAPSHOTS: u32 = 2;

/// Time in which the follower has all but the latest entries.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(35);

/// Number of entries that may be on their way to a follower that has caught up.
const IN_TRANSIT: u64 = 30;

/// Watches followers behind a slow link.
#[derive(Debug)]
pub(crate) struct CatchUp {
    /// Bytes per second that the load writes.
    write_rate: u64,
    /// For each host, the last start of its agent or of a term, and the snapshots that it was sent since.
    progress: BTreeMap<usize, (Instant, u32)>,
}

impl CatchUp {
    pub(crate) const fn new(write_rate: u64) -> Self {
        Self { write_rate, progress: BTreeMap::new() }
    }

    /// Returns whether a host's link is the only trouble, and has room for the load and the messages around it.
    fn is_fast_enough(&self, world: &World, host: usize) -> bool {
        // The clients of access control write at a rate that the plan does not give.
        world.net.bandwidth(host).is_some_and(|rate| rate >= self.write_rate * 2)
            && world.sole_fault(Bandwidth::KIND.name).is_some()
            && !world.plan.has(crate::plan::ACCESS_KEY)
    }
}

impl Checker for CatchUp {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.progress.insert(host, (world.now(), 0));
        Ok(())
    }

    fn handle_notice(&mut self, world: &mut World, _: usize, notice: &Notice) -> CheckOutcome {
        match notice {
            Notice::Raft(Event::BecameLeader { .. }) => {
                self.progress.values_mut().for_each(|it| *it = (world.now(), 0));
            }
            Notice::Snapshot(SnapshotEvent::Sending { to, .. }) => {
                let host = world.hosts.iter().position(|host| host.config.id == *to);
                let Some(host) = host.filter(|host| self.is_fast_enough(world, *host)) else { return Ok(()) };
                let (_, sent) = self.progress.entry(host).or_default();
                *sent += 1;
                require!(
                    *sent <= MOST_SNAPSHOTS,
                    "catch-up/one-snapshot",
                    [Host(host), Snapshot],
                    "{} needed {sent} snapshots to catch up, although its bandwidth exceeds the cluster's write rate",
                    name(host)
                );
            }
            _ => {}
        }
        Ok(())
    }

    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let (Some(follower), Some(leader)) = (world.agent(host), world.leader().and_then(|host| world.agent(host)))
        else {
            return Ok(());
        };
        let (Some((since, _)), true) = (self.progress.get(&host), self.is_fast_enough(world, host)) else {
            return Ok(());
        };
        let lag = leader.store().index().0.saturating_sub(follower.store().index().0);
        require!(
            lag <= IN_TRANSIT || world.hosts[host].plan.client || world.now().since(*since) < CAUGHT_UP_WITHIN,
            "catch-up/bounded-lag",
            [Host(host), Snapshot],
            "{} is still {lag} entries behind after {CAUGHT_UP_WITHIN:?}, although its bandwidth exceeds the cluster's \
             write rate",
            name(host)
        );
        Ok(())
    }
}
