//! Network faults: partitions, message loss, delay and duplication.

use lictor_core::described::described_enum;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::draw::draw_target;
use super::spelling::ISOLATE;
use super::{Common, Fault, Frame, Target, fault, of_kind};
use crate::world::event_log::name;
use crate::world::event_log::text::{list, percent};
use crate::world::kernel::CheckOutcome;
use crate::world::kernel::net::{LossyNetwork, Narrow};
use crate::world::kernel::overlaps::Burden;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::targets::Reach;
use crate::world::kernel::{World, log_fault};

/// Maximum duration of a mild partition, in milliseconds. A mild partition leaves an indirect path between any two
/// hosts.
pub(crate) const LONGEST_MILD_MS: u64 = 10_000;

described_enum! {
    /// The shape of a network partition.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Cut {
        /// The listed hosts are separated from all other hosts, in both directions.
        Halves(Vec<usize>) = vec![0, 1],
        /// Messages from the listed hosts to the other hosts are blocked.
        /// The opposite direction stays open.
        OneWay(Vec<usize>) = vec![0, 1],
        /// The target is isolated from all other hosts.
        Alone(Target) = Target::Leader,
        /// All messages from the target are blocked.
        Mute(Target) = Target::Leader,
        /// All messages to the target are blocked.
        Deaf(Target) = Target::Leader,
        /// The network is split into two halves, and only this host can reach both.
        Bridge(usize) = 0,
        /// The hosts form a ring, and each host can reach only its two neighbours.
        Ring,
        /// The leader is isolated from the client agents (no effect with only one server).
        Clients,
    }
}

impl Cut {
    fn draw(rng: &mut Rng, hosts: usize) -> Self {
        let mut side: Vec<usize> = (0..hosts).filter(|_| rng.one_in(2)).collect();
        if side.is_empty() || side.len() == hosts {
            side = vec![rng.below(hosts as u64) as usize];
        }
        match rng.below(10) {
            0 | 1 => Self::Halves(side),
            2 => Self::OneWay(side),
            3 => Self::Alone(draw_target(rng, hosts)),
            4 => Self::Alone(Target::Leader),
            5 => Self::Mute(draw_target(rng, hosts)),
            6 => Self::Deaf(draw_target(rng, hosts)),
            7 => Self::Bridge(rng.below(hosts as u64) as usize),
            8 => Self::Clients,
            _ => Self::Ring,
        }
    }

    /// Returns the target that the partition cuts off, if it has one.
    pub(super) const fn target(&self) -> Option<Target> {
        match self {
            Self::Alone(target) | Self::Mute(target) | Self::Deaf(target) => Some(*target),
            _ => None,
        }
    }

    /// Returns the numbers of the hosts that the partition refers to explicitly.
    fn hosts(&self) -> Vec<usize> {
        match self {
            Self::Halves(side) | Self::OneWay(side) => side.clone(),
            Self::Alone(target) | Self::Mute(target) | Self::Deaf(target) => target.host().into_iter().collect(),
            Self::Bridge(host) => vec![*host],
            Self::Ring | Self::Clients => Vec::new(),
        }
    }

    /// Logs the start of a partition, and returns the links to block. `ms` is the partition's duration in milliseconds.
    /// `remark` is appended to the log line. Returns `None` if `fault` is skipped.
    fn begin(&self, world: &mut World, fault: &dyn Fault, ms: u64, remark: &str) -> Option<Vec<(usize, usize)>> {
        let hosts = world.host_count();
        let hit = match self {
            Self::Alone(target) | Self::Mute(target) | Self::Deaf(target) => {
                Some(world.select_all(fault, *target, Reach::lasting(ms))).filter(|hosts| !hosts.is_empty())?
            }
            Self::Clients => vec![world.select(fault, Target::Leader, Reach::lasting(ms))?],
            Self::Halves(side) | Self::OneWay(side) => side.clone(),
            Self::Bridge(_) | Self::Ring => Vec::new(),
        };
        log_fault!(world, hit, ms, "{}{remark}", self.describe(world, &hit));
        let is_hit = |host: usize| hit.contains(&host);
        let blocked: Box<dyn Fn(usize, usize) -> bool> = match self {
            Self::Halves(_) | Self::Alone(_) => Box::new(|from, to| is_hit(from) != is_hit(to)),
            Self::OneWay(_) | Self::Mute(_) => Box::new(|from, to| is_hit(from) && !is_hit(to)),
            Self::Deaf(_) => Box::new(|from, to| !is_hit(from) && is_hit(to)),
            Self::Bridge(bridge) => {
                let low = |host| is_low(host, *bridge, hosts);
                Box::new(move |from, to| from != *bridge && to != *bridge && low(from) != low(to))
            }
            Self::Ring => Box::new(move |from, to| {
                let apart = (from + hosts - to) % hosts;
                apart != 1 && apart != hosts - 1
            }),
            Self::Clients => {
                let leader = hit[0];
                let is_client: Vec<bool> = world.hosts.iter().map(|host| !host.config.server).collect();
                let has_others = is_client.iter().filter(|is_client| !**is_client).count() > 1;
                Box::new(move |from, to| {
                    has_others && (from == leader && is_client[to] || to == leader && is_client[from])
                })
            }
        };
        let pairs = (0..hosts).flat_map(|from| (0..hosts).map(move |to| (from, to)));
        Some(pairs.filter(|(from, to)| from != to && blocked(*from, *to)).collect())
    }

    /// Describes the partition. `hit` lists the affected hosts.
    fn describe(&self, world: &World, hit: &[usize]) -> String {
        let hosts = world.host_count();
        let who = match (self, hit) {
            (Self::Alone(Target::Zone(_)) | Self::Mute(Target::Zone(_)) | Self::Deaf(Target::Zone(_)), [first, ..]) => {
                format!("zone {} ({})", world.plan.zones.of(*first).map_or_default(|zone| zone.to_string()), list(hit))
            }
            (_, [host]) => world.title(*host),
            _ => list(hit),
        };
        let those = |is_in: &dyn Fn(usize) -> bool| list(&(0..hosts).filter(|host| is_in(*host)).collect::<Vec<_>>());
        match self {
            Self::Halves(side) if side.len() != 1 => {
                format!("the network is partitioned into {who} | {}", those(&|host| !hit.contains(&host)))
            }
            Self::OneWay(_) | Self::Mute(_) => format!("messages from {who} to the other hosts are blocked"),
            Self::Halves(_) | Self::Alone(_) => format!("{who} is isolated from all others"),
            Self::Deaf(_) => format!("messages to {who} are blocked"),
            Self::Bridge(bridge) => {
                let side = |low| those(&|host| host != *bridge && is_low(host, *bridge, hosts) == low);
                format!(
                    "the network is partitioned into {} | {}, and only {} can reach both sides",
                    side(true),
                    side(false),
                    name(*bridge)
                )
            }
            Self::Ring => "each host can reach only its two neighbours".to_owned(),
            Self::Clients => format!("{who} is isolated from all client agents"),
        }
    }
}

/// Returns whether a host is in the first half of a split network. `bridge` is the host that connects the two halves.
const fn is_low(host: usize, bridge: usize, hosts: usize) -> bool {
    (host + hosts - bridge) % hosts <= hosts / 2
}

fault! {
    /// The network is partitioned, and messages across the partition are lost.
    Partition("partition", "partition", Nothing, Schedule) {
        /// Shape of the partition.
        cut: Cut = Cut::Alone(Target::Leader),
        /// Duration of the fault.
        ms: u64 = 1_000,
    }
}

impl Partition {
    fn draw(rng: &mut Rng, frame: Frame, Common { ms, .. }: Common) -> Self {
        Self { cut: Cut::draw(rng, frame.hosts), ms }
    }

    /// Generates a partition that affects only client agents. The partition outlasts the agents' timeout for finding a
    /// leader.
    pub(super) fn draw_mild(rng: &mut Rng) -> Self {
        Self { cut: Cut::Clients, ms: rng.between(LONGEST_MILD_MS * 4 / 5, LONGEST_MILD_MS) }
    }
}

impl Fault for Partition {
    of_kind!();

    fn is_mild(&self) -> bool {
        self.cut == Cut::Clients && self.ms <= LONGEST_MILD_MS
    }

    fn hosts(&self) -> Vec<usize> {
        self.cut.hosts()
    }

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let Some(links) = self.cut.begin(world, self, self.ms, "") else { return Ok(()) };
        world.net.block(&links);
        let end = if self.plan_key() == ISOLATE { "the isolation ends" } else { "the partition heals" };
        world.schedule(Duration::from_millis(self.ms), end, move |world| {
            world.net.unblock(&links);
            Ok(())
        });
        Ok(())
    }
}

fault! {
    /// The network is partitioned, but messages are buffered instead of lost, as on a TCP connection. The buffered
    /// messages arrive late, when the partition heals.
    Backlog("backlog", "backlog", Nothing, Schedule) {
        /// Shape of the partition.
        cut: Cut = Cut::Alone(Target::Leader),
        /// Duration of the fault.
        ms: u64 = 1_000,
    }
}

impl Backlog {
    fn draw(rng: &mut Rng, frame: Frame, _: Common) -> Self {
        Self { cut: Cut::draw(rng, frame.hosts), ms: rng.between(frame.election_ms / 2, frame.election_ms * 4) }
    }
}

impl Fault for Backlog {
    of_kind!();

    fn hosts(&self) -> Vec<usize> {
        self.cut.hosts()
    }

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let Some(links) = self.cut.begin(world, self, self.ms, " (messages are delayed, not lost)") else {
            return Ok(());
        };
        world.net.hold(&links, world.now() + Duration::from_millis(self.ms));
        Ok(())
    }
}

fault! {
    /// The network drops, duplicates and delays messages.
    Lossy("weather", "lossy network", Nothing, Schedule) {
        /// Share of the messages that are dropped. The default also applies if a plan sets only other fields.
        loss_ppm: u32 = 100_000,
        /// Share of the messages that are duplicated.
        duplicate_ppm: u32 = 0,
        /// Share of the messages that are delayed.
        held_ppm: u32 = 0,
        /// Maximum delay.
        held_ms: u64 = 100,
        /// Duration of the fault.
        ms: u64 = 1_000,
    }
}

impl Lossy {
    fn draw(rng: &mut Rng, frame: Frame, Common { ms, .. }: Common) -> Self {
        Self {
            loss_ppm: *rng.pick(&[0, 10_000, 100_000, 400_000]),
            duplicate_ppm: *rng.pick(&[0, 10_000, 200_000]),
            held_ppm: *rng.pick(&[0, 10_000, 200_000]),
            held_ms: rng.between(1, frame.election_ms * 3),
            ms,
        }
    }
}

impl Fault for Lossy {
    of_kind!();

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let Self { loss_ppm, duplicate_ppm, held_ppm, held_ms, ms } = *self;
        log_fault!(
            world,
            [],
            ms,
            "the network drops {} of messages, duplicates {}, and delays {} by up to {held_ms} ms",
            percent(loss_ppm),
            percent(duplicate_ppm),
            percent(held_ppm)
        );
        let lossy = LossyNetwork { loss_ppm, duplicate_ppm, held_ppm, held_ms };
        world.net.worsen(lossy.clone());
        world.schedule(Duration::from_millis(ms), "the network is reliable again", move |world| {
            world.net.improve(&lossy);
            Ok(())
        });
        Ok(())
    }
}

fault! {
    /// All messages from one host are delayed.
    SlowLink("slow_link", "slow link", Nothing, Schedule) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Additional latency.
        extra_ms: u64 = 100,
        /// Duration of the fault.
        ms: u64 = 1_000,
    }
}

impl SlowLink {
    fn draw(rng: &mut Rng, frame: Frame, Common { target, ms, .. }: Common) -> Self {
        Self { target, extra_ms: rng.between(1, frame.election_ms), ms }
    }
}

impl Fault for SlowLink {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        for host in world.select_all(self, self.target, Reach::lasting(self.ms)) {
            log_fault!(
                world,
                [host],
                self.ms,
                "messages from {} are delayed by {} ms",
                world.title(host),
                self.extra_ms
            );
            let end = format!("messages from {} are no longer delayed", name(host));
            world.impose(vec![host], Burden::Latency(Duration::from_millis(self.extra_ms)), self.ms, end);
        }
        Ok(())
    }
}

fault! {
    /// Large messages from one host are dropped or delayed.
    NarrowLink("narrow_link", "narrow link", Nothing, Schedule) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Size in bytes above which a message counts as large.
        above: usize = 1_000,
        /// Share of the large messages that are dropped.
        loss_ppm: u32 = 100_000,
        /// Additional latency per byte of a large message.
        byte_us: u64 = 0,
        /// Duration of the fault.
        ms: u64 = 1_000,
    }
}

impl NarrowLink {
    fn draw(rng: &mut Rng, _: Frame, Common { target, ms, .. }: Common) -> Self {
        Self {
            target,
            above: *rng.pick(&[100, 300, 1_000, 4_000]),
            loss_ppm: *rng.pick(&[0, 200_000, 800_000, 1_000_000]),
            byte_us: *rng.pick(&[0, 10, 200]),
            ms,
        }
    }
}

impl Fault for NarrowLink {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let Some(from) = world.select(self, self.target, Reach::lasting(self.ms)) else { return Ok(()) };
        log_fault!(
            world,
            [from],
            self.ms,
            "{} drops {} of its large outgoing messages (over {} bytes) and delays each remaining large message by {} \
             µs per byte",
            world.title(from),
            percent(self.loss_ppm),
            self.above,
            self.byte_us
        );
        let byte = Duration::from_micros(self.byte_us);
        let narrow = Narrow { from, above: self.above, loss_ppm: self.loss_ppm, byte };
        world.net.narrow(narrow.clone());
        world.schedule(
            Duration::from_millis(self.ms),
            format!("large messages from {} are delivered normally again", name(from)),
            move |world| {
                world.net.widen(&narrow);
                Ok(())
            },
        );
        Ok(())
    }
}

fault! {
    /// Every message is delivered a second time after a delay. The copies arrive in the same order as the originals.
    Duplication("echo", "duplication", Nothing, Schedule) {
        /// Delay of the second copy.
        after_ms: u64 = 100,
        /// Duration of the fault.
        ms: u64 = 1_000,
    }
}

impl Duplication {
    fn draw(rng: &mut Rng, frame: Frame, Common { ms, .. }: Common) -> Self {
        let longest = *rng.pick(&[50, frame.election_ms, frame.election_ms * 5]);
        Self { after_ms: rng.between(1, longest), ms: ms * 3 }
    }
}

impl Fault for Duplication {
    of_kind!();

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let after = Duration::from_millis(self.after_ms);
        log_fault!(world, [], self.ms, "every message is delivered a second time {} ms later", self.after_ms);
        world.net.start_duplication(after);
        world.schedule(Duration::from_millis(self.ms), "messages are no longer duplicated", move |world| {
            world.net.end_duplication(after);
            Ok(())
        });
        Ok(())
    }
}
