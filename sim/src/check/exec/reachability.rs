//! Decides whether one host could use the store throughout a period. Only that host, its route to the leader and the
//! leader's quorum count, so that a fault elsewhere excuses no job.

use std::collections::BTreeMap;

use lictor_core::id::Index;
use lictor_core::io::{Input, Notice};
use lictor_core::time::{Duration, Instant};

use crate::check::{CheckOutcome, Checker};
use crate::world::kernel::World;
use crate::world::kernel::disturbances::{Cause, Channel};

/// The time within which a server that keeps up commits an entry.
const COMMIT_TIME: Duration = Duration::from_millis(150);

/// The latest time at which each host lagged, changed its leader or lost a connection, by datacenter and host.
#[derive(Debug, Default)]
struct Delays(BTreeMap<(usize, usize), Instant>);

/// An observer of the delays that the kernel's record of disturbances lacks. It holds the index that each server must
/// commit next, and the time since which that index is due.
#[derive(Debug, Default)]
pub(crate) struct DelayObserver(BTreeMap<usize, (Index, Instant)>);

fn record_delay(world: &World, host: usize) {
    world.record.shared.lock::<Delays>().0.insert((world.datacenter_number(), host), world.now());
}

impl Checker for DelayObserver {
    fn handle_inputs(&mut self, world: &mut World, host: usize, inputs: &[Input]) -> CheckOutcome {
        for input in inputs {
            if let Input::Disconnected { to, .. } = input
                && world.agents().any(|(other, _)| world.hosts[other].address() == *to)
            {
                record_delay(world, host);
            }
        }
        Ok(())
    }

    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some(agent) = world.agent(host).filter(|_| world.hosts[host].config.server) else { return Ok(()) };
        let raft = agent.raft();
        let next = (raft.log().last().index.max(world.record.raft.commit()), world.now());
        let due = self.0.entry(host).or_insert(next);
        if raft.log().commit() >= due.0.min(next.0) {
            *due = next;
        }
        if world.now().since(due.1) > COMMIT_TIME || raft.leader().is_none() || raft.is_transferring() {
            record_delay(world, host);
        }
        Ok(())
    }

    fn handle_notice(&mut self, world: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        // A client agent chooses its server from the members.
        if matches!(notice, Notice::Raft(_)) || matches!(notice, Notice::Pool(_)) && !world.hosts[host].config.server {
            record_delay(world, host);
        }
        Ok(())
    }
}

/// Returns whether two hosts have been running, and all messages between them have arrived promptly.
pub(crate) fn are_connected(world: &World, one: usize, other: usize, since: Instant) -> bool {
    [one, other].iter().all(|host| !world.is_host_disturbed(*host, Cause::PROCESS, since))
        && (one == other || !world.is_link_disturbed(one, other, Channel::Rpc, since))
}

/// Returns whether the servers should have answered all requests of `host` promptly since the given time.
pub(crate) fn is_served(world: &World, host: usize, since: Instant) -> bool {
    let Some((leader, agent)) = world.leader().and_then(|leader| Some((leader, world.agent(leader)?))) else {
        return false;
    };
    let since = since - (world.election_time() * 2 + Duration::from_secs(1));
    let delays = world.record.shared.lock::<Delays>();
    let keeps_up = |host: usize| {
        delays.0.get(&(world.datacenter_number(), host)).is_none_or(|at| *at < since)
            && !world.is_host_disturbed(host, Cause::ALL, since)
            && are_connected(world, host, leader, since)
            && world.belongs_to_cluster(host, leader)
    };

    let servers = || (0..world.host_count()).filter(|server| world.hosts[*server].config.server);
    let voters = || agent.raft().members().voters();
    let working = servers().filter(|it| voters().any(|id| id == world.hosts[*it].config.id) && keeps_up(*it)).count();
    // A client agent may use any server.
    let has_route = world.hosts[host].config.server
        || servers().all(|server| keeps_up(server) && are_connected(world, host, server, since));
    let is_store_usable = world.overloaded_until.is_none_or(|until| until < since)
        && world.record.restored_at() < Some(since)
        && !world.may_miss_primary_since(since);

    keeps_up(host) && keeps_up(leader) && working * 2 > voters().count() && has_route && is_store_usable
}
