//! Generates random fault schedules for the scenarios.

use lictor_core::rng::Rng;

use super::disks::{FullDisk, LostEnds};
use super::machines::{Crash, Pause};
use super::members::{Leave, Renumber, Return};
use super::network::Partition;
use super::newcomers::TakenName;
use super::replacement::Replacement;
use super::strangers::Stranger;
use super::{Common, DrawnBy, Needs, ScheduledFault, Severity, Target, kinds};
use crate::world::kernel::rng::RngExt as _;

/// Parameters for generating a fault schedule.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Frame {
    pub(crate) hosts: usize,
    pub(crate) fault_ms: u64,
    pub(crate) election_ms: u64,
    /// Whether an operator manages the cluster's membership.
    pub(crate) operated: bool,
    /// Whether the agents manage the cluster's membership themselves.
    pub(crate) pooled: bool,
    /// The maximum duration of a long pause or partition, in milliseconds. If this is `None`, all durations are derived
    /// from the election timeout.
    pub(crate) long_ms: Option<u64>,
}

/// Generates a fault schedule. Each seed favors a few fault types, so that some runs have only crashes and others only
/// partitions. Faults may overlap.
pub(crate) fn draw(rng: &mut Rng, frame: Frame) -> Vec<ScheduledFault> {
    let Frame { fault_ms, election_ms, operated, pooled, .. } = frame;
    // Some runs have no faults or only mild ones, so that the checkers can apply stricter rules.
    match rng.below(20) {
        0 | 1 => return Vec::new(),
        2 => return draw_mild(rng, frame),
        3 if pooled => return draw_departures(rng, frame),
        _ => {}
    }
    let available: Vec<Needs> = [(operated, Needs::Operator), (pooled, Needs::Pool)]
        .iter()
        .filter(|(has, _)| *has)
        .map(|(_, need)| *need)
        .collect();
    let kinds: Vec<_> = kinds().filter(|kind| kind.drawn_by == DrawnBy::Schedule).collect();
    let mut weights = vec![0; kinds.len()];
    // Enable only some fault types, because bugs that need several faults of one type would otherwise rarely appear.
    let share = *rng.pick(&[2, 4, 8, 1]);
    for (weight, kind) in weights.iter_mut().zip(&kinds) {
        *weight = if rng.one_in(share) { *rng.pick(&[1, 1, 4]) } else { 0 };
        // Favor the faults that are specific to this scenario.
        *weight += u64::from(kind.needs != Needs::Nothing && rng.one_in(2));
        *weight *= u64::from(kind.needs.are_met(&available));
    }
    weights[0] += 1;
    let gap = rng.between(election_ms * 2, election_ms * 20).min(fault_ms / 3);
    let mut faults = Vec::new();
    let mut at_ms = rng.between(0, gap);
    while at_ms < fault_ms {
        let common = draw_common(rng, frame);
        let kind = kinds[draw_weighted(rng, &weights)];
        faults.push(ScheduledFault::from_shared(at_ms, (kind.draw)(rng, frame, common)));
        // Sometimes faults coincide.
        at_ms += if rng.one_in(3) { rng.between(0, 50) } else { rng.between(0, gap * 2) };
    }
    faults
}

/// Randomly adds `Stranger` faults, which send forged gossip and invalid messages. An encrypted cluster tolerates these
/// faults. Empty and mild schedules are left unchanged, because the checkers apply stricter time limits to them.
pub(crate) fn add_unknown_peers(rng: &mut Rng, frame: Frame, faults: &mut Vec<ScheduledFault>) {
    if Severity::of(faults) < Severity::Full || !rng.one_in(3) {
        return;
    }
    for _ in 0..rng.between(1, 6) {
        let common = draw_common(rng, frame);
        faults.push(ScheduledFault::new(rng.below(frame.fault_ms), Stranger::draw(rng, frame, common)));
    }
    faults.sort_by_key(|fault| fault.at_ms);
}

/// Randomly adds a fault that requires manual recovery. Either all hosts get new addresses, or all servers lose the
/// tail of their logs.
pub(crate) fn add_recovery(rng: &mut Rng, frame: Frame, faults: &mut Vec<ScheduledFault>) {
    if Severity::of(faults) < Severity::Full {
        return;
    }
    let is_renumbered = rng.one_in(3);
    if is_renumbered || rng.one_in(3) {
        let (common, at_ms) = (draw_common(rng, frame), rng.below(frame.fault_ms));
        faults.push(if is_renumbered {
            ScheduledFault::new(at_ms, Renumber::draw(rng, frame, common))
        } else {
            ScheduledFault::new(at_ms, LostEnds::draw(rng, frame, common))
        });
        faults.sort_by_key(|fault| fault.at_ms);
    }
}

/// Sometimes adds a fault that replaces all servers, provided that the schedule allows long faults. When that fault is
/// added, most other faults are removed, because the operator replaces servers only in a healthy cluster.
pub(crate) fn add_replacement(rng: &mut Rng, frame: Frame, faults: &mut Vec<ScheduledFault>) {
    if frame.long_ms.is_some() && Severity::of(faults) == Severity::Full && rng.one_in(2) {
        faults.retain(|_| rng.one_in(8));
        let common = draw_common(rng, frame);
        faults.push(ScheduledFault::new(rng.below(frame.fault_ms / 5), Replacement::draw(rng, frame, common)));
        faults.sort_by_key(|fault| fault.at_ms);
    }
}

/// Randomly adds early leader crashes to a schedule. The crashes are timed to occur while the servers of a datacenter
/// are agreeing on the datacenter's ID.
pub(crate) fn add_early_crashes(rng: &mut Rng, faults: &mut Vec<ScheduledFault>) {
    if Severity::of(faults) == Severity::Full && rng.one_in(2) {
        for _ in 0..rng.between(1, 4) {
            let crash = Crash { target: Target::Leader, down_ms: rng.between(0, 3_000) };
            faults.push(ScheduledFault::new(rng.between(200, 6_000), crash));
        }
        faults.sort_by_key(|fault| fault.at_ms);
    }
}

/// Randomly adds a fault in which a new cluster claims the name of an existing datacenter.
pub(crate) fn add_taken_name(rng: &mut Rng, fault_ms: u64, faults: &mut Vec<ScheduledFault>) {
    if Severity::of(faults) == Severity::Full && rng.one_in(2) {
        let taken = TakenName { datacenter: rng.below(2) as usize };
        faults.push(ScheduledFault::new(rng.below(fault_ms / 2), taken));
        faults.sort_by_key(|fault| fault.at_ms);
    }
}

fn draw_mild(rng: &mut Rng, frame: Frame) -> Vec<ScheduledFault> {
    let mut faults = Vec::new();
    let mut at_ms = rng.between(Severity::MILD_GAP_MS / 2, Severity::MILD_GAP_MS);
    while at_ms < frame.fault_ms {
        faults.push(match rng.below(3) {
            0 => ScheduledFault::new(at_ms, Pause::draw_mild(rng, frame)),
            1 => ScheduledFault::new(at_ms, FullDisk::draw_mild(rng)),
            _ => ScheduledFault::new(at_ms, Partition::draw_mild(rng)),
        });
        at_ms += rng.between(Severity::MILD_GAP_MS, Severity::MILD_GAP_MS * 2);
    }
    faults
}

/// Generates a schedule in which agents crash or leave one at a time. The gaps are long enough for gossip to spread
/// each change.
fn draw_departures(rng: &mut Rng, frame: Frame) -> Vec<ScheduledFault> {
    let mut faults = Vec::new();
    let mut at_ms = rng.between(Severity::MILD_GAP_MS / 2, Severity::MILD_GAP_MS);
    while at_ms < frame.fault_ms {
        let target = Target::Host(rng.below(frame.hosts as u64) as usize);
        let down_ms = rng.between(0, Severity::MILD_GAP_MS);
        faults.push(match rng.below(2) {
            0 => ScheduledFault::new(at_ms, Crash { target, down_ms }),
            _ => ScheduledFault::new(at_ms, Leave { target, down_ms, then: *rng.pick(&[Return::Same, Return::Never]) }),
        });
        at_ms += rng.between(Severity::MILD_GAP_MS, Severity::MILD_GAP_MS * 2);
    }
    faults
}

pub(super) fn draw_common(rng: &mut Rng, frame: Frame) -> Common {
    let Frame { hosts, election_ms, long_ms, .. } = frame;
    let target = draw_target(rng, hosts);
    // Most edge cases are near the election timeout.
    let ms = match rng.below(4) {
        0 => rng.between(1, election_ms),
        1 | 2 => rng.between(election_ms / 2, election_ms * 4),
        _ => rng.between(election_ms, election_ms * 20),
    };
    let ms = match long_ms {
        Some(long_ms) if rng.one_in(5) => rng.between(long_ms / 4, long_ms),
        _ => ms,
    };
    let down_ms = if rng.one_in(3) { rng.between(0, 50) } else { ms };
    Common { target, ms, down_ms }
}

pub(super) fn draw_weighted(rng: &mut Rng, weights: &[u64]) -> usize {
    let mut left = rng.below(weights.iter().sum());
    let mut kind = 0;
    while left >= weights[kind] {
        left -= weights[kind];
        kind += 1;
    }
    kind
}

pub(super) fn draw_target(rng: &mut Rng, hosts: usize) -> Target {
    match rng.below(5) {
        0 | 1 => Target::Leader,
        2 => Target::Follower,
        _ => Target::Host(rng.below(hosts as u64) as usize),
    }
}
