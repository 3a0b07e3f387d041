//! *Episodes* are groups of faults in which one fault starts a procedure of the cluster, and the others disturb it.
//! Independent draws would rarely meet, because transfers, membership changes and settlements are short.

use lictor_core::rng::Rng;

use super::ambushes::{Ambush, Handover, Strike};
use super::disks::{SlowDisk, SlowFileTasks, Wipe};
use super::machines::PowerCut;
use super::members::{Leave, Move, Return};
use super::messages::Intercept;
use super::network::{Cut, Partition};
use super::{Common, Frame, ScheduledFault, Target};
use crate::world::kernel::aims::{Moment, Trigger};
use crate::world::kernel::messages::{MessageType, Treatment};
use crate::world::kernel::plan::Plan;
use crate::world::kernel::rng::RngExt as _;

/// The duration of an outage that outlasts an agent's wait for a leader and for the outcome of a write.
const OUTAGE_MS: u64 = 10_000;

/// Draws an episode that starts at `at_ms`.
pub(super) fn draw(rng: &mut Rng, frame: Frame, common: Common, at_ms: u64) -> Vec<ScheduledFault> {
    let episode = Episode { frame, common, at_ms };
    match rng.below(if frame.pooled { 6 } else { 4 }) {
        0 => episode.transfer(rng),
        1 => episode.election(rng),
        2 => episode.divergence(rng),
        3 => episode.snapshot(rng),
        _ => episode.membership_change(rng),
    }
}

/// Ends a storm with a long period without a leader, which begins while the replies to forwarded writes get lost.
pub(super) fn append_outage(plan: &mut Plan) {
    let at_ms = plan.fault_ms;
    plan.faults.extend([
        ScheduledFault::new(at_ms + 1_000, dropped(MessageType::ForwardReply, 600)),
        ScheduledFault::new(at_ms + 1_000, dropped(MessageType::PreVote, OUTAGE_MS)),
        ScheduledFault::new(at_ms + 1_500, PowerCut { target: Target::Leader, down_ms: 500 }),
    ]);
    plan.fault_ms += 1_000 + OUTAGE_MS;
    for client in &mut plan.clients {
        client.timeout_ms = (OUTAGE_MS, OUTAGE_MS * 2);
        client.mix.put = client.mix.put.max(10);
    }
}

/// Returns a fault that drops all messages of one type.
const fn dropped(message: MessageType, ms: u64) -> Intercept {
    Intercept { message, action: Treatment::Drop, target: None, share_ppm: 1_000_000, delay_ms: 0, ms }
}

#[derive(Clone, Copy, Debug)]
struct Episode {
    frame: Frame,
    common: Common,
    at_ms: u64,
}

impl Episode {
    /// Draws a duration after which the other servers have usually elected a new leader.
    fn outlasting_election(self, rng: &mut Rng) -> u64 {
        rng.between(self.frame.election_ms * 2, self.frame.election_ms * 4)
    }

    /// Draws a fault for one of these types of message.
    fn intercept(self, rng: &mut Rng, messages: &[MessageType], ms: u64) -> ScheduledFault {
        let drawn = Intercept::draw(rng, self.frame, self.common);
        ScheduledFault::new(self.at_ms, Intercept { message: *rng.pick(messages), target: None, ms, ..drawn })
    }

    fn ambush(self, rng: &mut Rng, moment: Trigger, blows: &[Strike], hits_leader: bool) -> ScheduledFault {
        let ms = self.outlasting_election(rng);
        let blow = *rng.pick(blows);
        ScheduledFault::new(self.at_ms, Ambush { moment, blow, hits_leader, after_us: 0, times: 1, ms })
    }

    /// Disturbs a leadership transfer.
    fn transfer(self, rng: &mut Rng) -> Vec<ScheduledFault> {
        let messages = [MessageType::TimeoutNow, MessageType::TimeoutNow, MessageType::Vote, MessageType::Appended];
        let handover = Handover { target: Target::Follower, ms: self.frame.election_ms / 4 };
        vec![self.intercept(rng, &messages, self.frame.election_ms), ScheduledFault::new(self.at_ms, handover)]
    }

    /// Disturbs an election, or the first commit of the new leader.
    fn election(self, rng: &mut Rng) -> Vec<ScheduledFault> {
        use MessageType::{Append, Appended, PreVoteReply, Rejected, Vote, VoteReply};
        let ms = self.outlasting_election(rng);
        vec![
            self.intercept(rng, &[PreVoteReply, Vote, VoteReply, Append, Appended, Appended, Rejected], ms),
            ScheduledFault::new(self.at_ms, PowerCut { target: Target::Leader, down_ms: self.common.down_ms }),
        ]
    }

    /// Lets the leader's log diverge while its disk is slow, and then disturbs its successor.
    fn divergence(self, rng: &mut Rng) -> Vec<ScheduledFault> {
        let ms = self.outlasting_election(rng);
        let cut = if rng.one_in(2) { Cut::Mute(Target::Leader) } else { Cut::Alone(Target::Leader) };
        let mut faults = vec![ScheduledFault::new(self.at_ms, Partition { cut, ms })];
        faults.push(match rng.one_in(2) {
            true => ScheduledFault::new(self.at_ms, SlowDisk { target: Target::Leader, factor: 1_000, ms: ms * 2 }),
            false => ScheduledFault::new(self.at_ms + ms, PowerCut { target: Target::Leader, down_ms: ms }),
        });
        faults
    }

    /// Lets a server fall behind, and disturbs the snapshot that it gets afterwards.
    fn snapshot(self, rng: &mut Rng) -> Vec<ScheduledFault> {
        let target = Target::Host(rng.below(3) as usize);
        let ms = self.outlasting_election(rng);
        let later = Self { at_ms: self.at_ms + ms, ..self };
        let chunk = Trigger::mark("a follower receives a snapshot chunk");
        let disturbance = match rng.below(3) {
            0 => later.intercept(rng, &[MessageType::SnapshotChunk, MessageType::SnapshotChunkReply], ms),
            1 => later.ambush(rng, chunk, &[Strike::Crash, Strike::Isolation], true),
            _ => later.ambush(rng, Trigger::Action(Moment::InstalledSnapshot), &[Strike::PowerCut], false),
        };
        let mut faults = vec![ScheduledFault::new(self.at_ms, Partition { cut: Cut::Alone(target), ms }), disturbance];
        if rng.one_in(2) {
            faults.push(ScheduledFault::new(later.at_ms, SlowFileTasks { target, factor: 1_000, ms }));
        }
        faults
    }

    /// Makes the leader change the members, and stops the change before it is committed.
    fn membership_change(self, rng: &mut Rng) -> Vec<ScheduledFault> {
        let down_ms = rng.between(0, 50);
        if rng.one_in(3) {
            // The next leader learns of the new address before it can commit anything.
            let acknowledgements = dropped(MessageType::Appended, self.frame.election_ms * 5);
            let moved = Move { target: Target::Leader, down_ms };
            return vec![ScheduledFault::new(self.at_ms, moved), ScheduledFault::new(self.at_ms, acknowledgements)];
        }

        let target = Target::Host(rng.below(3) as usize);
        let cause = match rng.below(3) {
            0 => ScheduledFault::new(self.at_ms, Move { target, down_ms }),
            1 => ScheduledFault::new(self.at_ms, Wipe { target, down_ms, moves: false }),
            _ => ScheduledFault::new(self.at_ms, Leave { target, down_ms, then: Return::Same }),
        };
        let change = Trigger::mark("a leader changes the members");
        vec![self.ambush(rng, change, &[Strike::Mute, Strike::Isolation], false), cause]
    }
}
