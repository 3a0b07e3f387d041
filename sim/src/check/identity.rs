//! Checks how a cluster handles the [operator's mistakes](crate::fault::mistakes):
//!
//! - No read returns the state of a server that has not received the cluster's data yet.
//! - A replacement does not become a voter while its predecessor is one.
//! - The gossip pools of two clusters stay apart, unless the operator gave both the same datacenter ID.
//!
//! The kernel checks that logs never mix and that an emptied server does not vote.

use lictor_core::id::CallId;

use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::history::entries_of;
use crate::world::kernel::{Answer, OpenCall, World};

/// A checker that is idle until the operator makes a mistake.
#[derive(Debug)]
pub(crate) struct Identity;

impl Checker for Identity {
    /// Lowers the floor for reads, because a restarted server may not have applied all of its log yet.
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        if world.hosts[host].config.server {
            world.mistakes.server_addresses.insert(world.hosts[host].address());
        }
        let has_data = !world.hosts[host].plan.client && !world.mistakes.empty.contains(&host);
        if let Some(applied) = world.agent(host).filter(|_| has_data).map(|agent| agent.store().index())
            && let Some((_, floor)) = &mut world.mistakes.floor
        {
            *floor = applied.min(*floor);
        }
        Ok(())
    }

    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some(agent) = world.agent(host).filter(|_| world.mistakes.has_begun) else { return Ok(()) };
        let members = agent.raft().members();
        let votes = |server: &usize| members.is_voter(world.plan.peer(*server));
        for (server, former) in &world.mistakes.predecessors {
            require!(
                !votes(server) || !votes(former),
                "identity/predecessor-removed-first",
                [Host(host), Server(*server)],
                "{} was promoted while its dead predecessor is still a voter: {members}",
                name(*server)
            );
        }
        if let Some(neighbor) = world.border.neighbor() {
            check_pool(world, host, neighbor)?;
        }
        if world.mistakes.floor.is_some_and(|(_, floor)| agent.store().index() >= floor) {
            world.mistakes.empty.remove(&host);
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let (Some((since, floor)), Some(op), Answer::Reply(Ok(response))) = (world.mistakes.floor, call.op, answer)
        else {
            return Ok(());
        };
        let Some(entries) = entries_of(response).filter(|_| call.invoked >= since) else { return Ok(()) };
        let (op, model) = (&world.record.history[op], &world.record.model);
        require!(
            model.find(|key| op.concerns(key), entries, floor, model.applied()).is_some(),
            "identity/empty-server-answers-nothing",
            [Host(call.host)],
            "a read returned a state from before index {floor}, which only an emptied server has"
        );
        Ok(())
    }
}

/// Checks that the agent on `host` lists no agent of the second cluster as a member.
fn check_pool(world: &World, host: usize, neighbor: &World) -> CheckOutcome {
    let Some(agent) = world.agent(host) else { return Ok(()) };
    let foreign = neighbor.hosts.iter().map(|other| &other.config).filter(|other| other.datacenter_id.is_none());
    for other in foreign.filter(|other| agent.gossip().member(&other.name).is_some()) {
        require!(
            world.hosts.iter().any(|own| own.config.name == other.name),
            "identity/pools-stay-apart",
            [Host(host)],
            "{} accepted the member {}, which belongs to another cluster",
            name(host),
            other.name
        );
    }
    Ok(())
}
