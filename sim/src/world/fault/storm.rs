//! Generates *storms*: schedules in which faults overlap, and begin every few election timeouts. Divergent logs and lost
//! unsynced writes need such schedules.

use lictor_core::rng::Rng;

use super::ambushes::{Ambush, Handover, Relapse, Strike};
use super::connections::Reset;
use super::disks::{FailedSync, FullDisk, SlowDisk, SlowFileTasks};
use super::draw::{draw_target, draw_weighted};
use super::machines::{Crash, Pause, PowerCut, PowerLoss, Stall};
use super::members::Renumber;
use super::messages::Intercept;
use super::mistakes::{Emptied, Exchange, RollingReplacement};
use super::network::{Backlog, Partition};
use super::{Common, DrawnBy, Frame, Kind, Needs, ScheduledFault, Target, episodes, kinds};
use crate::world::kernel::aims::{Moment, Trigger};
use crate::world::kernel::messages::MessageType;
use crate::world::kernel::plan::Plan;
use crate::world::kernel::rng::RngExt as _;

/// The faults that storms favor, with their weights. Each other fault of the main schedule has the weight 1.
const FAVORED: [(&Kind, u64); 15] = [
    (&Partition::KIND, 14),
    (&Intercept::KIND, 14),
    (&Ambush::KIND, 6),
    (&PowerCut::KIND, 6),
    (&Relapse::KIND, 6),
    (&Backlog::KIND, 5),
    (&Handover::KIND, 5),
    (&SlowDisk::KIND, 4),
    (&Crash::KIND, 3),
    (&Pause::KIND, 3),
    (&SlowFileTasks::KIND, 3),
    (&PowerLoss::KIND, 2),
    (&FullDisk::KIND, 2),
    (&Stall::KIND, 2),
    (&Reset::KIND, 2),
];

/// The time by which most clusters have a leader, their tokens and some data.
pub(super) const FORMED_MS: u64 = 1_500;

/// The time by which most clusters are healthy enough for an operator's mistake.
const HEALTHY_MS: u64 = 3_000;

/// Generates a storm that starts at `from_ms`, or by default at or soon after the start of the run.
pub(crate) fn draw(rng: &mut Rng, frame: Frame, from_ms: Option<u64>) -> Vec<ScheduledFault> {
    let from_ms = from_ms.unwrap_or(if rng.one_in(4) { 0 } else { FORMED_MS });
    let mut faults = Vec::new();
    if from_ms == 0 {
        add_founding_faults(rng, frame, &mut faults);
    }

    // Some branches run only once, so these ambushes wait from the start.
    for _ in 0..rng.between(1, 5) {
        let common = draw_common(rng, frame);
        faults.push(ScheduledFault::new(from_ms, Ambush::draw(rng, frame, common)));
    }
    if rng.one_in(2) {
        faults.push(ScheduledFault::new(from_ms, Ambush::draw_promotion(rng, frame)));
    }

    let (kinds, weights) = draw_kinds(rng, frame);
    let longest_gap = frame.election_ms * rng.between(2, 4);
    let mut at_ms = from_ms + rng.below(longest_gap);
    while at_ms < frame.fault_ms {
        let kind = kinds[draw_weighted(rng, &weights)];
        let common = draw_common(rng, frame);
        if rng.one_in(5) {
            faults.extend(episodes::draw(rng, frame, common, at_ms));
            // Further faults would often prevent the procedure that the episode disturbs.
            at_ms += frame.election_ms;
        } else {
            faults.push(ScheduledFault::from_shared(at_ms, (kind.draw)(rng, frame, common)));
        }
        at_ms += if rng.one_in(3) { rng.between(0, 50) } else { rng.between(frame.election_ms / 2, longest_gap) };
    }
    faults.retain(|fault| fault.at_ms < frame.fault_ms);
    faults.sort_by_key(|fault| fault.at_ms);
    faults
}

/// Replaces a plan's storm with an operator's mistake, and with a storm that hits the cluster while it recovers. The
/// operator waits for a healthy cluster, so the mistake must come first.
pub(crate) fn begin_with_mistake(rng: &mut Rng, frame: Frame, plan: &mut Plan) {
    let kind = *rng.pick(&[&Emptied::KIND, &Emptied::KIND, &Emptied::KIND, &Exchange::KIND, &RollingReplacement::KIND]);
    let common = draw_common(rng, frame);
    plan.faults = vec![ScheduledFault::from_shared(HEALTHY_MS, (kind.draw)(rng, frame, common))];
    plan.faults.extend(draw(rng, frame, Some(HEALTHY_MS + 100)));
    super::feasible::adjust(frame, plan);
}

/// Sometimes adds an outage to a storm: a long period without a leader, or new addresses for all hosts.
pub(crate) fn add_outage(rng: &mut Rng, frame: Frame, plan: &mut Plan) {
    if rng.one_in(4) {
        episodes::append_outage(plan);
    } else if frame.pooled && rng.one_in(4) {
        let common = draw_common(rng, frame);
        let at_ms = rng.between(FORMED_MS, frame.fault_ms);
        plan.faults.push(ScheduledFault::new(at_ms, Renumber::draw(rng, frame, common)));
        // A second restart comes before the forced members are in the log.
        let restart = Ambush { moment: Trigger::Start, blow: Strike::PowerCut, ..Ambush::draw(rng, frame, common) };
        plan.faults.extend(rng.one_in(2).then(|| ScheduledFault::new(at_ms, restart)));
        plan.faults.sort_by_key(|fault| fault.at_ms);
    }
}

/// Draws the faults of one storm with their weights. Omitting a third of the faults lets the others meet more often.
fn draw_kinds(rng: &mut Rng, frame: Frame) -> (Vec<&'static Kind>, Vec<u64>) {
    let available: &[Needs] = if frame.pooled { &[Needs::Pool] } else { &[] };
    let is_other = |kind: &&Kind| {
        kind.drawn_by == DrawnBy::Schedule
            && kind.needs.are_met(available)
            && FAVORED.iter().all(|(favored, _)| favored.key != kind.key)
    };
    let others = kinds().filter(is_other).map(|kind| (kind, 1));
    let mut kinds: Vec<_> = FAVORED.into_iter().chain(others).filter(|_| !rng.one_in(3)).collect();
    kinds.push((&FailedSync::KIND, 1));
    kinds.into_iter().unzip()
}

/// Adds faults that interrupt the bootstrap protocol.
fn add_founding_faults(rng: &mut Rng, frame: Frame, faults: &mut Vec<ScheduledFault>) {
    let common = draw_common(rng, frame);
    let intercept = Intercept { message: MessageType::Bootstrap, ..Intercept::draw(rng, frame, common) };
    faults.push(ScheduledFault::new(0, intercept));

    let steps = Trigger::branches().iter().filter(|branch| branch.ends_with(" a cluster"));
    for moment in steps.map(|branch| Trigger::Mark(branch)).chain([Trigger::Action(Moment::Leads)]) {
        if rng.one_in(2) {
            let common = draw_common(rng, frame);
            let blow = *rng.pick(&[Strike::Crash, Strike::PowerCut, Strike::Isolation]);
            faults.push(ScheduledFault::new(0, Ambush { moment, blow, ..Ambush::draw(rng, frame, common) }));
        }
    }
}

/// Draws a target, which is usually a server, and a duration of at most five election timeouts.
fn draw_common(rng: &mut Rng, frame: Frame) -> Common {
    let target = match rng.below(3) {
        0 => Target::Leader,
        _ => draw_target(rng, frame.hosts),
    };
    let ms = match rng.below(3) {
        0 => rng.between(1, frame.election_ms),
        _ => rng.between(frame.election_ms, frame.election_ms * 5),
    };
    let down_ms = if rng.one_in(3) { rng.between(0, 50) } else { ms };
    Common { target, ms, down_ms }
}
