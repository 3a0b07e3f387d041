//! Faults of the connections between agents that applications should not notice.
#![expect(unreachable_pub, reason = "`fault!` defines public types")]

use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::draw::draw_common;
use super::machines::Crash;
use super::routine::Bandwidth;
use super::{Common, Fault, Frame, ScheduledFault, Severity, Target, fault, of_kind};
use crate::world::event_log::name;
use crate::world::kernel::plan::Plan;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::targets::Reach;
use crate::world::kernel::{CheckOutcome, World, log_fault};

fault! {
    /// A firewall resets all connections of a host, whose agent keeps running. Both sides notice the reset.
    Reset("reset", "connection reset", Nothing, Scenario) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Time until messages pass again.
        ms: u64 = 20,
    }
}

impl Reset {
    fn draw(rng: &mut Rng, _: Frame, common: Common) -> Self {
        Self { target: common.target, ms: if rng.one_in(2) { rng.between(1, 50) } else { common.ms } }
    }
}

impl Fault for Reset {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let Some(host) = world.select(self, self.target, Reach::lasting(self.ms)) else { return Ok(()) };
        log_fault!(world, [host], self.ms, "the connections of {} are reset", world.title(host));
        let links = links(host, world.hosts.len());
        links.iter().for_each(|(from, to)| world.report_disconnection(*from, *to, None));
        block(world, host, links, self.ms);
        Ok(())
    }
}

fault! {
    /// A server is isolated from the other servers, but client agents still reach it.
    CutFromServers("cut_from_servers", "cut from the servers", Nothing, Scenario) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Duration of the partition.
        ms: u64 = 10_000,
    }
}

impl CutFromServers {
    fn draw(rng: &mut Rng, _: Frame, common: Common) -> Self {
        Self { target: common.target, ms: rng.between(8_000, 14_000) }
    }
}

impl Fault for CutFromServers {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let Some(host) = world.select(self, self.target, Reach::lasting(self.ms).of_server()) else { return Ok(()) };
        log_fault!(world, [host], self.ms, "{} is isolated from the other servers", world.title(host));
        let links = links(host, world.plan.servers());
        block(world, host, links, self.ms);
        Ok(())
    }
}

/// Returns the links in both directions between a host and the first `count` hosts.
fn links(host: usize, count: usize) -> Vec<(usize, usize)> {
    (0..count).filter(|other| *other != host).flat_map(|other| [(host, other), (other, host)]).collect()
}

fn block(world: &mut World, host: usize, links: Vec<(usize, usize)>, ms: u64) {
    world.net.block(&links);
    world.schedule(Duration::from_millis(ms), format!("{} is connected again", name(host)), move |world| {
        world.net.unblock(&links);
        Ok(())
    });
}

/// Sometimes adds resets to a schedule of overlapping faults. Sometimes replaces the schedule with single faults instead,
/// during which the cluster must stay available.
pub(crate) fn add(rng: &mut Rng, frame: Frame, plan: &mut Plan) {
    if Severity::of(&plan.faults) < Severity::Full {
        return;
    }
    if plan.servers() >= 3 && plan.hosts.len() > plan.servers() && rng.one_in(3) {
        plan.faults = draw_single_faults(rng, frame, plan.servers() as u64);
        plan.network.loss_ppm = 0;
        plan.network.damage_ppm = 0;
    } else if rng.one_in(3) {
        for _ in 0..rng.between(1, 4) {
            let common = draw_common(rng, frame);
            plan.faults.push(ScheduledFault::new(rng.below(frame.fault_ms), Reset::draw(rng, frame, common)));
        }
        plan.faults.sort_by_key(|fault| fault.at_ms);
    }
}

fn draw_single_faults(rng: &mut Rng, frame: Frame, servers: u64) -> Vec<ScheduledFault> {
    let gap_ms = frame.election_ms * 4 + 3_000;
    let (mut faults, mut at_ms) = (Vec::new(), gap_ms + 1_000);
    while at_ms < frame.fault_ms {
        let ms = rng.between(8_000, 12_000);
        let server = Target::Host(rng.below(servers) as usize);
        let client = Target::Host((servers + rng.below(frame.hosts as u64 - servers)) as usize);
        let bytes_per_s = *rng.pick(&[8_000, 32_000, 128_000]);
        faults.push(match rng.below(4) {
            0 => ScheduledFault::new(at_ms, Crash { target: Target::Leader, down_ms: ms }),
            1 => ScheduledFault::new(at_ms, Reset { target: Target::Leader, ms }),
            2 => ScheduledFault::new(at_ms, CutFromServers { target: server, ms }),
            _ => ScheduledFault::new(at_ms, Bandwidth { target: client, bytes_per_s, down_ms: 0, ms }),
        });
        at_ms += ms + gap_ms;
    }
    faults
}
