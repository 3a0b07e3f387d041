//! Draws a plan from a seed.

use std::time::Duration;

use lictor_sim::fault::Target;
use lictor_sim::fault::network::Cut;
use lictor_sim::plan::Zones;

use super::file::{DEFAULT_RECOVERY, MAX_CLIENTS};
use super::{Driver, Fault, Kind, Plan, Scenario, Workload};
use crate::random::Random;
use crate::user_config::Overrides;

/// A fault that a dense plan repeats.
struct Repeated {
    kind: Kind,
    longest_ms: usize,
}

impl Repeated {
    fn draw_fault(&self, at: Duration, random: &mut Random) -> Fault {
        let length =
            if matches!(self.kind, Kind::Reload(_)) { Duration::ZERO } else { random.millis(10..=self.longest_ms) };
        Fault { at, length, kind: self.kind.clone() }
    }
}

impl Plan {
    /// Draws a plan. Without `client_agents`, the seed decides their number too.
    pub(crate) fn draw(seed: u64, scenario: Scenario, client_agents: Option<usize>) -> Self {
        let random = &mut Random::new(seed, "plan");
        let is_drawn =
            |workload: &Workload| scenario.name != "mixed" || *workload == Workload::Keys || random.one_in(2);
        let mut plan = Self {
            workloads: scenario.workloads().iter().copied().filter(is_drawn).collect(),
            seed,
            servers: random.pick(&[1, 3, 3, 3, 3, 5]),
            client_agents: client_agents.unwrap_or(random.pick(&[0, 1, 1, 2])),
            zones: Zones::default(),
            raft_multiplier: Some(random.pick(&[2, 5, 5])),
            clients: random.within(2..=4),
            keys: random.within(1..=4),
            duration: Duration::from_secs(random.within(20..=60) as u64),
            recovery: DEFAULT_RECOVERY,
            max_outage: None,
            driver: draw_driver(random),
            settings: Overrides::default(),
            faults: Vec::new(),
        };
        plan.driver.acl |= scenario.has_acl;
        let faults = &mut Random::new(seed, "faults");
        if random.one_in(2) {
            plan.make_dense(faults);
        } else {
            plan.draw_faults(faults);
        }
        plan
    }

    /// Turns the plan into a short one that repeats one or two faults under many clients. Such a plan hits the brief
    /// moments in which an agent starts, stops or recovers. The second fault always begins inside the first.
    fn make_dense(&mut self, random: &mut Random) {
        self.duration = Duration::from_secs(random.within(4..=12) as u64);
        self.clients = random.within(4..=MAX_CLIENTS);
        // One round of these workloads takes longer than the whole plan.
        self.workloads.retain(|it| ![Workload::SlowReaders, Workload::Leaks, Workload::Hoarders].contains(it));

        let mut outer = self.draw_repeated(random);
        let deletions = &mut Random::new(self.seed, "deletions");
        if deletions.one_in(6) {
            outer.kind = deletions.pick(&[Kind::DeleteDirectory(Target::Leader), Kind::DeleteFiles(Target::Leader)]);
        }
        let inner = (!random.one_in(3)).then(|| self.draw_repeated(random));
        let longest_gap = random.pick(&[100, 500, 2_000]);
        let mut at = random.millis(0..=500);
        while at < self.duration {
            let first = outer.draw_fault(at, random);
            let offset = random.millis(0..=first.length.as_millis() as usize);
            let second = inner.as_ref().map(|inner| inner.draw_fault(at + offset, random));
            at += first.length + random.millis(20..=longest_gap);
            self.faults.push(first);
            self.faults.extend(second.filter(|second| second.at < self.duration));
        }
    }

    fn draw_repeated(&self, random: &mut Random) -> Repeated {
        let kind = if random.one_in(3) { self.draw_routine(random).0 } else { self.draw_disturbance(random) };
        Repeated { kind, longest_ms: random.pick(&[100, 600, 2_500]) }
    }

    /// Half of the long plans get only routine operations, under which every request must succeed.
    fn draw_faults(&mut self, random: &mut Random) {
        let is_routine = random.one_in(2);
        let longest_gap = random.pick(&[4_000, 10_000, 20_000]);
        let mut at = random.millis(0..=3_000);
        while at < self.duration {
            let (kind, length) = if is_routine || random.one_in(4) {
                self.draw_routine(random)
            } else {
                let longest = random.pick(&[500, 3_000, 12_000]);
                (self.draw_disturbance(random), random.millis(50..=longest))
            };
            self.faults.push(Fault { at, length, kind });
            at += random.millis(if is_routine { 2_000 } else { 50 }..=longest_gap);
        }
        if !is_routine {
            self.draw_deletions(&mut Random::new(self.seed, "deletions"));
        }
    }

    /// Adds up to two deletions. Some hit all servers at once, like a cleanup job that runs on every machine.
    fn draw_deletions(&mut self, random: &mut Random) {
        for _ in 0..random.below(3) {
            let kind = if random.one_in(3) { Kind::DeleteDirectory } else { Kind::DeleteFiles };
            let at = random.millis(0..=self.duration.as_millis() as usize - 1);
            let length = random.millis(1_500..=8_000);
            let targets = match random.below(3) {
                0 => vec![Target::Leader],
                1 => vec![Target::Host(random.below(self.servers))],
                _ => (0..self.servers).map(Target::Host).collect(),
            };
            self.faults.extend(targets.into_iter().map(|target| Fault { at, length, kind: kind(target) }));
        }
        self.faults.sort_by_key(|fault| fault.at);
    }

    fn draw_target(&self, random: &mut Random) -> Target {
        let host = Target::Host(random.below(self.agents()));
        if random.one_in(3) { Target::Leader } else { host }
    }

    fn draw_routine(&self, random: &mut Random) -> (Kind, Duration) {
        let target = self.draw_target(random);
        match random.below(6) {
            0..3 => (Kind::GracefulRestart(target), random.millis(10..=500)),
            3..5 => (Kind::Reload(target), Duration::ZERO),
            _ => (Kind::ShortIo(target), random.millis(1_000..=10_000)),
        }
    }

    fn draw_disturbance(&self, random: &mut Random) -> Kind {
        let target = self.draw_target(random);
        let side = (0..random.within(1..=(self.agents() - 1).max(1))).collect();
        match random.below(if self.agents() > 1 { 12 } else { 7 }) {
            0 => Kind::Crash(target),
            1 => Kind::PowerCut(target),
            2 | 3 => Kind::PowerLoss,
            4 => Kind::Pause(target),
            5 => Kind::FullDisk(target),
            6 => Kind::Stop(target),
            7 => Kind::Weather(random.pick(&[10_000, 50_000, 200_000])),
            8 | 9 => Kind::Partition(Cut::Alone(target)),
            10 => Kind::Partition(random.pick(&[Cut::Mute(target), Cut::Deaf(target)])),
            _ => Kind::Partition(if random.one_in(2) { Cut::Halves(side) } else { Cut::OneWay(side) }),
        }
    }
}

fn draw_driver(random: &mut Random) -> Driver {
    Driver {
        acl: random.one_in(2),
        gossip_key: random.one_in(2),
        tls: random.one_in(3),
        https: random.one_in(3),
        files: random.one_in(3),
        open_files: random.pick(&[384, 384, 512, 4_096]),
        memory_mib: random.pick(&[128, 128, 256, 4_096]),
        latency_us: random.pick(&[200, 1_000, 5_000]),
        window_kib: random.pick(&[16, 64, 256]),
        sync_us: random.pick(&[500, 2_000, 10_000]),
        stall_ppm: random.pick(&[0, 20_000, 100_000]),
        give_up_ppm: random.pick(&[0, 10_000, 50_000]),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn seeds_draw_every_fault_and_workload() {
        let plans: Vec<Plan> = (0..100).map(|seed| Plan::draw(seed, Scenario::MIXED, None)).collect();
        let faults: BTreeSet<&str> = plans.iter().flat_map(|plan| &plan.faults).map(|fault| fault.kind.key()).collect();
        let workloads: BTreeSet<&Workload> = plans.iter().flat_map(|plan| &plan.workloads).collect();
        assert_eq!((faults.len(), workloads.len()), (14, Workload::ALL.len()), "{faults:?} {workloads:?}");
    }

    #[test]
    fn some_plans_are_short_and_repeat_overlapping_faults() {
        let plans = (0..100).map(|seed| Plan::draw(seed, Scenario::MIXED, None));
        let short: Vec<Plan> = plans.filter(|plan| plan.duration <= Duration::from_secs(12)).collect();
        assert!((30..=70).contains(&short.len()), "{} of 100 plans are short", short.len());
        for plan in &short {
            let kinds: BTreeSet<&str> = plan.faults.iter().map(|fault| fault.kind.key()).collect();
            assert!((1..=2).contains(&kinds.len()), "{}", plan.to_text());
        }
        let overlaps = |plan: &&Plan| {
            plan.faults.array_windows().filter(|[first, second]| second.at < first.at + first.length).count() >= 3
        };
        assert!(short.iter().filter(overlaps).count() >= short.len() / 3);
    }
}
