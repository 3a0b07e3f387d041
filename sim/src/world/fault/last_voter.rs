//! A fault in which the servers leave faster than autopilot promotes their replacements.
#![expect(unreachable_pub, reason = "`fault!` defines public types")]

use lictor_core::api::agent::Request;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::members::Return;
use super::mistakes::{later, when_healthy};
use super::{Common, Fault, Frame, fault, of_kind};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::disturbances::Channel;
use crate::world::kernel::{CheckOutcome, World, log_fault};

/// The interval at which the operator looks at the raft configuration.
const INTERVAL: Duration = Duration::from_millis(200);

/// The downtime of the followers. Autopilot still counts a server as stable if it returns between two checks.
const DOWNTIME: Duration = Duration::from_millis(1_500);

/// The time in which the last voter begins or refuses its leave.
const DECIDES_WITHIN: Duration = Duration::from_secs(8);

fault! {
    /// All followers leave and return as non-voters, and the leader is asked to leave before they are promoted. Waits for
    /// a healthy cluster of at least three servers.
    LastVoter("last_voter", "leave of the last voter", Pool, Scenario) {
        /// Time until the last voter restarts.
        down_ms: u64 = 5_000,
        /// Whether the followers return with empty disks.
        wipes: bool = true,
        /// Whether the server ports of the non-voters are blocked during the leave.
        blocks: bool = false,
    }
}

impl LastVoter {
    fn draw(rng: &mut Rng, _: Frame, Common { down_ms, .. }: Common) -> Self {
        Self { down_ms, wipes: rng.one_in(2), blocks: rng.one_in(3) }
    }

    fn dismiss_followers(self, world: &mut World) -> CheckOutcome {
        let Some(leader) = world.leader() else {
            world.skip_fault(Self::KIND.key, "the cluster has no leader");
            return Ok(());
        };
        for host in followers(world, leader) {
            ask_to_leave(world, host, DOWNTIME, if self.wipes { Return::Wiped } else { Return::Same });
        }
        self.dismiss_leader(world, leader)
    }

    /// Asks the leader to leave, as soon as it is the only voter and all followers are back.
    fn dismiss_leader(self, world: &mut World, leader: usize) -> CheckOutcome {
        let is_last = world.record.raft.members().is_some_and(|members| {
            members.voters().eq([world.hosts[leader].config.id]) && members.servers.len() == world.plan.servers()
        });
        if !is_last || world.agent(leader).is_none() {
            later(world, INTERVAL, "the operator lists the voters", move |world| self.dismiss_leader(world, leader));
            return Ok(());
        }

        for host in followers(world, leader).filter(|_| self.blocks) {
            world.net.block_port(host, Channel::Rpc);
            world.schedule(DECIDES_WITHIN, format!("the server port is open again on {}", name(host)), move |world| {
                world.net.unblock_port(host, Channel::Rpc);
                Ok(())
            });
        }
        let generation = world.hosts[leader].generation;
        ask_to_leave(world, leader, Duration::from_millis(self.down_ms), Return::Same);

        later(world, DECIDES_WITHIN, "the operator looks at the last voter", move |world| {
            let stays = world.agent(leader).is_some_and(|agent| !agent.view().is_leaving());
            let has_heirs = !self.blocks && world.plan.faults.len() == 1;
            require!(
                !(stays && world.hosts[leader].generation == generation && has_heirs),
                "scaling/last-voter-leaves",
                [Host(leader)],
                "{} has not begun to leave, although healthy non-voters could replace it",
                name(leader)
            );
            Ok(())
        });
        Ok(())
    }
}

fn followers(world: &World, leader: usize) -> impl Iterator<Item = usize> + use<> {
    (0..world.plan.servers()).filter(move |host| *host != leader)
}

/// Asks a server to leave, whether or not the cluster can spare it.
fn ask_to_leave(world: &mut World, host: usize, down: Duration, then: Return) {
    log_fault!(world, [host], 0, "{} is asked to leave", world.title(host));
    world.hosts[host].leaving = Some((down, then));
    world.tell(host, Request::Leave);
}

impl Fault for LastVoter {
    of_kind!();

    fn begin(&self, world: &mut World) -> CheckOutcome {
        when_healthy(world, self.clone(), Self::dismiss_followers)
    }
}
