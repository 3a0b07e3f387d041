//! Checks that a follower catches up if its bandwidth exceeds the write rate. Such a follower must not keep needing new
//! snapshots.

use std::collections::BTreeMap;

use lictor_core::api::{Request, kv};
use lictor_core::id::CallId;
use lictor_core::io::{Notice, SnapshotEvent};
use lictor_core::raft::Event;
use lictor_core::time::{Duration, Instant};

use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::fault::routine::Bandwidth;
use crate::world::kernel::{OpenCall, World};
use crate::world::tally;

/// The maximum number of snapshots that one leader may send to the same follower. The limit applies only if the
/// follower has enough bandwidth to catch up.
const MAX_SNAPSHOTS: u32 = 2;

/// The time limit for a follower to catch up with the leader. A follower counts as caught up if it is at most
/// `IN_TRANSIT` entries behind.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(35);

/// The lag that is allowed for a follower that has caught up. This many entries may still be in transit.
const IN_TRANSIT: u64 = 30;

/// A checker that requires a follower on a slow link to catch up, provided that the link is fast enough for the write
/// rate.
#[derive(Debug, Default)]
pub(crate) struct CatchUp {
    /// The size of all values written so far, in bytes.
    written: u64,
    /// The time of the last call to each host.
    last_call: BTreeMap<usize, Instant>,
    /// The catch-up progress of each host: the start time, and the number of snapshots sent to the host since then.
    /// Progress is reset when the host's agent starts or a leader is elected.
    progress: BTreeMap<usize, (Instant, u32)>,
}

impl CatchUp {
    /// Returns whether a host with limited bandwidth is expected to catch up with the leader. This requires enough
    /// bandwidth for the writes plus protocol overhead, and no other kind of fault.
    fn is_fast_enough(&self, world: &World, host: usize, rule: &str) -> bool {
        let Some(bandwidth) = world.net.bandwidth(host) else { return false };
        let write_rate = self.written / (world.now().since(Instant::ZERO).as_secs() + 1);
        // Clients of the host itself compete for its link.
        let is_shared = self.progress.get(&host).is_some_and(|(since, _)| self.last_call.get(&host) > Some(since));
        !tally::exempts(
            rule,
            is_shared || bandwidth < write_rate * 2 || world.sole_fault(Bandwidth::KIND.name).is_none(),
        )
    }
}

impl Checker for CatchUp {
    fn handle_call(&mut self, world: &mut World, _: CallId, call: &OpenCall) -> CheckOutcome {
        if world.net.bandwidth(call.host).is_some() {
            self.last_call.insert(call.host, call.invoked);
        }
        if let Request::Kv(kv::Request::Put { value, .. }) = &call.call.request {
            self.written += value.len() as u64;
        }
        Ok(())
    }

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
                let Some(host) = host.filter(|host| self.is_fast_enough(world, *host, "catch-up/one-snapshot")) else {
                    return Ok(());
                };
                let (_, sent) = self.progress.entry(host).or_default();
                *sent += 1;
                require!(
                    *sent <= MAX_SNAPSHOTS,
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
        let (Some((since, _)), true) =
            (self.progress.get(&host), self.is_fast_enough(world, host, "catch-up/bounded-lag"))
        else {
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
