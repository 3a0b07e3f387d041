//! Checks gossip after the cluster has recovered. Every agent must list exactly the running agents as alive, each at
//! its correct address and with its current tags. No agent may have pending broadcasts.
//!
//! `protocol` judges every step of gossip, also during faults.

mod broadcasts;
mod claims;
mod deliveries;
mod probes;
pub(super) mod protocol;
mod replaced;
mod replies;
mod step;
mod suspicions;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use lictor_core::gossip::{Gossip, ID_TAG, Status};
use lictor_core::io::{Notice, PoolEvent};
use lictor_core::time::Duration;

use super::{CheckOutcome, Checker};
use crate::world::event_log;
use crate::world::kernel::World;
use crate::{require, violation};

/// A checker that verifies, at the end of a run, that all agents see each other.
#[derive(Debug)]
pub(crate) struct Pool;

impl Checker for Pool {
    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        if world.plan.pool.is_none() {
            return Ok(());
        }
        let here = world.hosts.iter().filter(|host| !host.left_for_good);
        let expected = here.map(|host| (host.config.name.clone(), host.gossip_address())).collect();
        agree(world.agents().map(|(_, agent)| agent.gossip()), &expected)?;
        check_tags(world)
    }

    /// Checks that no agent accepts two live members with the same node ID.
    fn handle_notice(&mut self, world: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        let Notice::Pool(PoolEvent::Joined { name, .. }) = notice else { return Ok(()) };
        let Some(pool) = world.hosts[host].agent.as_ref().map(|agent| agent.gossip()) else { return Ok(()) };
        let Some(joined) = pool.member(name) else { return Ok(()) };
        let Some(id) = joined.tags.get(ID_TAG) else { return Ok(()) };
        // A member at the same address is the same agent under a new name.
        let mut others = pool.members().filter(|member| member.address != joined.address && member.status().is_live());
        let twin = others.find(|member| member.tags.get(ID_TAG) == Some(id));
        require!(
            twin.is_none(),
            "gossip/unique-id",
            [Host(host)],
            "{} accepted the member {name}, which has the same node ID as {}",
            event_log::name(host),
            twin.map_or("", |twin| twin.name.as_str())
        );
        Ok(())
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.time_to_see_all()
    }
}

/// Checks that all agents know the tags that each agent advertises.
fn check_tags(world: &World) -> CheckOutcome {
    let views = || world.agents().map(|(_, agent)| agent.gossip());
    let advertised: BTreeMap<_, _> =
        views().filter_map(|view| Some((view.name(), &view.member(view.name().as_str())?.tags))).collect();
    for view in views() {
        let outdated = view.members().find(|it| advertised.get(&it.name).is_some_and(|tags| **tags != it.tags));
        require!(outdated.is_none(), "gossip/member-tags", [], "{} has outdated tags in {outdated:?}", view.name());
    }
    Ok(())
}

/// Checks that every agent's member list matches the actual members. `world` maps the names of those members to their
/// addresses.
fn agree<'a>(views: impl Iterator<Item = &'a Gossip>, world: &BTreeMap<String, SocketAddr>) -> CheckOutcome {
    for view in views {
        view.assert_invariants();
        let me = view.name();
        for (name, address) in world {
            let Some(member) = view.member(name) else {
                return Err(violation!(
                    "gossip/member-known",
                    [Subject::name(name)],
                    "{name} is missing from the member list of {me}"
                ));
            };
            let status = member.status();
            require!(
                status == Status::Alive,
                "gossip/member-alive",
                [Subject::name(name)],
                "{me} reports the status of {name} as {status}, but that member is running"
            );
            require!(
                member.address == *address,
                "gossip/member-address",
                [Subject::name(name)],
                "{me} lists {name} at {}, but that member's address is {address}",
                member.address
            );
            require!(
                view.suspicion(name).is_none(),
                "gossip/suspicion-ends",
                [Subject::name(name)],
                "{me} still suspects the running member {name} (the suspicion expires at {})",
                view.suspicion(name).map_or_default(lictor_core::gossip::Suspicion::deadline)
            );
        }
        // The last user event is fired only once all agents see each other.
        let (members, intents) = (view.broadcasts().members.len(), view.broadcasts().intents.len());
        require!(
            members + intents == 0,
            "gossip/broadcasts-end",
            [],
            "{me} is still broadcasting {members} member updates and {intents} join or leave intents, long after the \
             last change"
        );
        for member in view.members() {
            let is_there = world.contains_key(member.name.as_str());
            require!(
                is_there || !member.status().is_live(),
                "gossip/gone-detected",
                [Subject::name(&member.name)],
                "{me} lists {} as alive, but that member is no longer running",
                member.name
            );
            let intent = member.intent().filter(|intent| intent.incarnation >= member.incarnation);
            require!(
                member.status() != Status::Failed || intent.is_none_or(|intent| !intent.kind.is_leave()),
                "gossip/leave-recorded",
                [Subject::name(&member.name)],
                "{me} lists {} as failed instead of left, although it received that member's leave announcement",
                member.name
            );
        }
    }
    Ok(())
}
