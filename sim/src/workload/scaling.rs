//! Configures the agents as an autoscaling group does: only some servers have `bootstrap_expect`, and the agents advertise
//! a reconnect timeout. [`check::scaling`](crate::check::scaling) has the rules.

use lictor_core::protocol::Protocol;
use lictor_core::recovery::bootstrap;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::{Kind, Workload, json, keyring, read, upgrade, wan_keys};
use crate::kernel::rng::{RngExt as _, Stream, stream};
use crate::kernel::{CheckOutcome, World};
use crate::plan::Plan;

const KEY: &str = "scaling";

/// The time after which the operator acts on a bootstrap that asks for `bootstrap_expect` on all servers.
const CORRECTED_MS: u64 = 2_000;

pub(super) const KIND: Kind = Kind {
    key: KEY,
    draw: |rng, _| json(&Scaling::draw(rng)),
    build: |_, settings| Ok(Box::new(read::<Scaling>(settings)?)),
};

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Scaling {
    /// Whether each server lacks `bootstrap_expect`. If all do, the last server keeps its value.
    passive: Vec<bool>,
    /// The `advertise_reconnect_timeout` of all agents, or 0 for none. Servers must ignore it.
    reconnect_timeout_ms: u64,
}

impl Scaling {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            passive: (0..5).map(|_| !rng.one_in(3)).collect(),
            reconnect_timeout_ms: *rng.pick(&[1_000, 5_000, 10_000]),
        }
    }
}

/// Adds this workload to every other generated plan, and to each plan that `needs_timeout`.
pub(crate) fn add(plan: &mut Plan, needs_timeout: bool) {
    let rng = &mut stream(plan.seed, Stream::Workload(KEY, 1));
    let mut settings = Scaling::draw(rng);
    // A key rotation does not wait for a removed agent, which then cannot return.
    let rotates_keys = plan.has(keyring::KIND.key) || plan.has(wan_keys::KIND.key);
    if !needs_timeout && (rotates_keys || rng.one_in(2)) {
        settings.reconnect_timeout_ms = 0;
    }
    if needs_timeout || rng.one_in(2) {
        plan.workloads.insert(KEY.to_owned(), json(&settings));
    }
}

/// Gives the `passive` servers a value, if an earlier release or their snapshot may keep the cluster from forming.
fn correct(world: &mut World, passive: Vec<usize>) -> CheckOutcome {
    let servers = world.plan.servers();
    let has_snapshot = |host: &usize| world.hosts[*host].disk.contents(bootstrap::FILE).is_some();
    let holders: Vec<usize> = (0..servers).filter(has_snapshot).collect();
    let lacks_proposer = !holders.is_empty() && holders.iter().all(|host| passive.contains(host));
    if world.record.raft.members().is_some() || !lacks_proposer && !world.plan.has(upgrade::KIND.key) {
        return Ok(());
    }

    for host in passive {
        world.hosts[host].config.gossip.bootstrap_expect = servers as u32;
        if world.agent(host).is_some() {
            world.stop_host(host, false)?;
            world.start_host(host)?;
        }
    }
    Ok(())
}

impl Workload for Scaling {
    fn name(&self) -> &'static str {
        KEY
    }

    fn prepare(&mut self, world: &mut World) -> CheckOutcome {
        let timeout = (self.reconnect_timeout_ms > 0).then(|| Duration::from_millis(self.reconnect_timeout_ms));
        world.hosts.iter_mut().for_each(|host| host.reconnect_timeout = timeout);
        if !world.plan.pool.as_ref().is_some_and(|pool| pool.expects) {
            return Ok(());
        }

        let (mut passive, with_value): (Vec<usize>, Vec<usize>) =
            (0..world.plan.servers()).partition(|host| self.passive.get(*host) == Some(&true));
        if with_value.is_empty() {
            passive.pop();
        }
        for host in &passive {
            world.hosts[*host].config.gossip.bootstrap_expect = 0;
        }

        // The lowest ID with a value keeps the previous release, so another server must propose in its place.
        if world.plan.has(upgrade::KIND.key) && with_value.len() > 1 {
            for host in passive.iter().chain(with_value.last()) {
                world.hosts[*host].config.protocol = Protocol::NEWEST;
            }
        }
        let after = Duration::from_millis(CORRECTED_MS.min(world.plan.fault_ms));
        world.schedule(after, "the operator checks the bootstrap", move |world| correct(world, passive));
        Ok(())
    }
}
