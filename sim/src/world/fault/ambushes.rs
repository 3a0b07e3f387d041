//! Faults that wait for any branch of the engine, strike repeatedly, or choose the next leader.
#![expect(unreachable_pub, reason = "`fault!` defines public types")]

use std::sync::Arc;

use lictor_core::api::operator::Request;
use lictor_core::described::described_enum;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use super::aimed::{Blow, MOMENTS};
use super::disks::{FullDisk, SlowDisk, SlowFileTasks};
use super::machines::{Crash, Pause, PowerCut, PowerLoss, Stall};
use super::mistakes::select_server;
use super::network::{Backlog, Cut, Partition};
use super::{Common, Fault, Frame, Target, fault, of_kind};
use crate::world::event_log::{Kind, name};
use crate::world::kernel::aims::{Aim, Moment, Trigger};
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::targets::Reach;
use crate::world::kernel::{Ask, CheckOutcome, Phase, World, log_event, log_fault};

described_enum! {
    /// The fault to inject when a trigger fires.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub(crate) enum Strike {
        /// The agent process crashes.
        Crash,
        /// The host loses power.
        PowerCut,
        /// All hosts lose power.
        PowerLoss,
        /// The host is paused.
        Pause,
        /// The agent's state machine stalls.
        Stall,
        /// The host is isolated from all other hosts.
        Isolation,
        /// All messages from the host are blocked.
        Mute,
        /// All messages to the host are blocked.
        Deaf,
        /// The host's messages arrive when the fault ends.
        Backlog,
        /// The host's syncs take 1,000 times as long.
        SlowDisk,
        /// The host's file tasks take 1,000 times as long.
        SlowJobs,
        /// The host's disk is full.
        FullDisk,
        /// The operator makes the host the leader.
        Handover,
    }
}

impl From<Blow> for Strike {
    fn from(blow: Blow) -> Self {
        match blow {
            Blow::Crash => Self::Crash,
            Blow::PowerCut => Self::PowerCut,
            Blow::Pause => Self::Pause,
            Blow::Isolation => Self::Isolation,
        }
    }
}

impl Strike {
    fn draw(rng: &mut Rng) -> Self {
        use Strike::*;
        match rng.below(2) {
            0 => *rng.pick(&[Crash, PowerCut, PowerCut, Isolation]),
            _ => *rng.pick(&[PowerLoss, Pause, Stall, Mute, Deaf, Backlog, SlowDisk, SlowJobs, FullDisk, Handover]),
        }
    }

    fn fault(self, target: Target, ms: u64) -> Arc<dyn Fault> {
        match self {
            Self::Crash => Arc::new(Crash { target, down_ms: ms }),
            Self::PowerCut => Arc::new(PowerCut { target, down_ms: ms }),
            Self::PowerLoss => Arc::new(PowerLoss { down_ms: ms }),
            Self::Pause => Arc::new(Pause { target, ms }),
            Self::Stall => Arc::new(Stall { target, ms }),
            Self::Isolation => Arc::new(Partition { cut: Cut::Alone(target), ms }),
            Self::Mute => Arc::new(Partition { cut: Cut::Mute(target), ms }),
            Self::Deaf => Arc::new(Partition { cut: Cut::Deaf(target), ms }),
            Self::Backlog => Arc::new(Backlog { cut: Cut::Alone(target), ms }),
            Self::SlowDisk => Arc::new(SlowDisk { target, factor: 1_000, ms }),
            Self::SlowJobs => Arc::new(SlowFileTasks { target, factor: 1_000, ms }),
            Self::FullDisk => Arc::new(FullDisk { target, spare: 0, ms }),
            Self::Handover => Arc::new(Handover { target, ms }),
        }
    }
}

/// Draws one of the frequent actions or, more often, any branch. A run would seldom take a branch drawn in advance.
fn draw_trigger(rng: &mut Rng) -> Trigger {
    match rng.below(8) {
        0 => Trigger::Start,
        1 | 2 => Trigger::Action(*rng.pick(&MOMENTS)),
        _ => Trigger::AnyBranch,
    }
}

fn draw_delay(rng: &mut Rng) -> u64 {
    *rng.pick(&[0, 0, 10, 300, 5_000, 30_000])
}

fault! {
    /// Like `aimed`, but the `moment` can also be a restart or any marked branch of the engine, and the fault can strike
    /// several times.
    Ambush("ambush", "ambush", Nothing, Scenario) {
        /// Event that triggers the fault.
        moment: Trigger = Trigger::Action(Moment::Leads),
        /// Fault to inject.
        blow: Strike = Strike::Crash,
        /// Whether the fault hits the leader instead of the agent that caused the event.
        hits_leader: bool = false,
        /// Delay from the event until the fault is injected.
        after_us: u64 = 0,
        /// Number of events that trigger the fault.
        times: u32 = 1,
        /// Duration of the injected fault.
        ms: u64 = 1_000,
    }
}

impl Ambush {
    pub(super) fn draw(rng: &mut Rng, _: Frame, Common { down_ms, .. }: Common) -> Self {
        Self {
            moment: draw_trigger(rng),
            blow: Strike::draw(rng),
            hits_leader: rng.one_in(4),
            after_us: draw_delay(rng),
            times: *rng.pick(&[1, 1, 2, 3]),
            ms: down_ms,
        }
    }

    /// Draws an ambush that makes a server the leader just after it has restarted or installed a snapshot.
    pub(super) fn draw_promotion(rng: &mut Rng, frame: Frame) -> Self {
        Self {
            moment: *rng.pick(&[Trigger::Start, Trigger::Action(Moment::InstalledSnapshot)]),
            blow: Strike::Handover,
            hits_leader: false,
            after_us: 0,
            times: *rng.pick(&[1, 3]),
            ms: frame.election_ms * 2,
        }
    }

    /// Waits for the next event, on any host or only on `host`. `unfired` names the fault until its first blow.
    pub(super) fn arm(self, world: &mut World, host: Option<usize>, unfired: Option<&'static str>) {
        if self.times == 0 || world.phase() != Phase::Faults {
            return;
        }
        let trigger = self.moment;
        let after = Duration::from_micros(self.after_us);
        let strike = Box::new(move |world: &mut World, actor| self.strike(world, actor, host.is_some()));
        world.aims.push(Aim { trigger, host, after, strike, unfired, fault: unfired.and(world.acting_fault) });
    }

    /// Injects the blow, and waits for the next event. An ambush that follows its victim waits from the end of the blow.
    fn strike(self, world: &mut World, actor: usize, follows_victim: bool) -> CheckOutcome {
        let target = if self.hits_leader { Target::Leader } else { Target::Host(actor) };
        let blow = self.blow.fault(target, self.ms);
        let rest = Self { times: self.times - 1, ..self };
        if !follows_victim {
            rest.arm(world, None, None);
        } else if rest.times > 0 {
            // Actions of the same instant run in order, so this one precedes the victim's restart.
            world.schedule(
                Duration::from_millis(rest.ms),
                format!("{} begins to recover", name(actor)),
                move |world| {
                    rest.arm(world, Some(actor), None);
                    Ok(())
                },
            );
        }
        blow.begin(world)
    }
}

impl Fault for Ambush {
    of_kind!();

    fn begin(&self, world: &mut World) -> CheckOutcome {
        self.clone().arm(world, None, Some(Self::KIND.key));
        Ok(())
    }
}

fault! {
    /// A fault hits a host, and hits it again during each recovery.
    Relapse("relapse", "relapse", Nothing, Scenario) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Fault to inject.
        blow: Strike = Strike::PowerCut,
        /// Event of the recovery that triggers the next fault.
        moment: Trigger = Trigger::Action(Moment::Writes),
        /// Delay from the event until the fault is injected.
        after_us: u64 = 0,
        /// Number of faults after the first.
        times: u32 = 1,
        /// Duration of each injected fault.
        ms: u64 = 1_000,
    }
}

impl Relapse {
    pub(super) fn draw(rng: &mut Rng, _: Frame, Common { target, down_ms, .. }: Common) -> Self {
        let blow = *rng.pick(&[Strike::Crash, Strike::PowerCut, Strike::PowerCut, Strike::Isolation]);
        let moment = match rng.below(6) {
            0 if blow != Strike::Isolation => Trigger::Start,
            1 => Trigger::Action(Moment::WritesFile),
            2 => Trigger::Action(Moment::InstalledSnapshot),
            3 => draw_trigger(rng),
            _ => Trigger::Action(Moment::Writes),
        };
        Self { target, blow, moment, after_us: draw_delay(rng), times: *rng.pick(&[1, 1, 2, 3]), ms: down_ms }
    }
}

impl Fault for Relapse {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let Self { target, blow, moment, after_us, times, ms } = *self;
        let Some(host) = world.select(self, target, Reach::PROCESS) else { return Ok(()) };
        let ambush = Ambush { moment, blow, hits_leader: false, after_us, times: times.saturating_add(1), ms };
        ambush.strike(world, host, true)
    }
}

fault! {
    /// The operator transfers the leadership to a server, and repeats the request until that server leads.
    Handover("handover", "handover", Nothing, Scenario) {
        /// The next leader.
        target: Target = Target::Follower,
        /// Time until the operator gives up.
        ms: u64 = 1_000,
    }
}

impl Handover {
    pub(super) fn draw(_: &mut Rng, _: Frame, Common { target, ms, .. }: Common) -> Self {
        Self { target: if target == Target::Leader { Target::Follower } else { target }, ms }
    }
}

impl Fault for Handover {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let Some(host) = select_server(world, self, self.target, Reach::lasting(self.ms)) else { return Ok(()) };
        if world.leader() == Some(host) {
            world.skip_fault(Self::KIND.key, "its target already leads");
            return Ok(());
        }
        log_fault!(world, [host], 0, "the operator makes {} the leader", world.title(host));
        request_transfer(world, host, world.now() + Duration::from_millis(self.ms));
        Ok(())
    }
}

fn request_transfer(world: &mut World, host: usize, until: Instant) {
    if world.leader() == Some(host) {
        return;
    }
    if world.now() >= until || world.phase() != Phase::Faults {
        log_event!(world, Kind::Action, "the operator gives up, because {} has not become the leader", name(host));
        world.skip_exact_fault(Handover::KIND.key, "its target did not become the leader in time");
        return;
    }
    if let Some(leader) = world.leader() {
        let request = Request::TransferLeader { to: Some(world.hosts[host].config.id) };
        world.ask(leader, Ask::new(request).within(world.election_time() * 2));
    }
    world.schedule(world.election_time() / 4, "the operator checks which server leads", move |world| {
        request_transfer(world, host, until);
        Ok(())
    });
}
