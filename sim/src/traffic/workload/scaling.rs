//! Configures the agents as an autoscaling group does: only some servers have `bootstrap_expect`, and the agents advertise
//! a reconnect timeout. [`check::scaling`](crate::check::scaling) has the rules.

use lictor_core::recovery::bootstrap;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::{Kind, Workload, json, keyring, read, wan_keys};
use crate::world::kernel::plan::Plan;
use crate::world::kernel::rng::{RngExt as _, Stream, stream};
use crate::world::kernel::{CheckOutcome, World};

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

    /// Returns the servers without `bootstrap_expect`.
    fn passive_servers(&self, servers: usize) -> Vec<usize> {
        let mut passive: Vec<usize> = (0..servers).filter(|host| self.passive.get(*host) == Some(&true)).collect();
        // Only a server with a value can propose a cluster.
        if passive.len() == servers {
            passive.pop();
        }
        passive
    }
}

/// Adds this workload to every other generated plan, and to each plan that `needs_timeout`.
pub(crate) fn add(plan: &mut Plan, needs_timeout: bool) {
    let rng = &mut stream(plan.seed, Stream::Workload(KEY, 1));
    let mut settings = Scaling::draw(rng);
    if needs_timeout {
        plan.workloads.insert(KEY.to_owned(), json(&settings));
        return;
    }

    // A key rotation does not wait for a removed agent, which then cannot return.
    let rotates_keys = plan.has(keyring::KIND.key) || plan.has(wan_keys::KIND.key);
    if rotates_keys || rng.one_in(2) {
        settings.reconnect_timeout_ms = 0;
    }
    if rng.one_in(2) {
        plan.workloads.insert(KEY.to_owned(), json(&settings));
    }
}

/// Returns whether only `passive` servers have a snapshot to start from. The proposer needs a value and the snapshot.
fn snapshot_lacks_proposer(world: &mut World, passive: &[usize]) -> bool {
    let servers = 0..world.plan.servers();
    let has_snapshot = |host: &usize| world.hosts[*host].disk.contents(bootstrap::FILE).is_some();
    let holders: Vec<usize> = servers.filter(has_snapshot).collect();
    !holders.is_empty() && holders.iter().all(|host| passive.contains(host))
}

/// Gives the `passive` servers a value and restarts them, if the cluster has not formed and may be unable to.
fn correct_bootstrap(world: &mut World, passive: &[usize]) -> CheckOutcome {
    let has_formed = world.record.raft.members().is_some();
    if has_formed || !snapshot_lacks_proposer(world, passive) {
        return Ok(());
    }

    let servers = world.plan.servers() as u32;
    for &host in passive {
        world.hosts[host].config.gossip.bootstrap_expect = servers;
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
        let uses_bootstrap_expect = world.plan.pool.as_ref().is_some_and(|pool| pool.expects);
        if !uses_bootstrap_expect {
            return Ok(());
        }

        let passive = self.passive_servers(world.plan.servers());
        for host in &passive {
            world.hosts[*host].config.gossip.bootstrap_expect = 0;
        }

        let after = Duration::from_millis(CORRECTED_MS.min(world.plan.fault_ms));
        world.schedule(after, "the operator checks the bootstrap", move |world| correct_bootstrap(world, &passive));
        Ok(())
    }
}
