//! A fault that singles out one type of message.
#![expect(unreachable_pub, reason = "`fault!` defines public types")]

use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::draw::draw_target;
use super::{Common, Fault, Frame, ScheduledFault, Severity, Target, fault, of_kind};
use crate::world::event_log::text::percent;
use crate::world::kernel::messages::{Filter, MessageType, Treatment};
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::targets::Reach;
use crate::world::kernel::{CheckOutcome, World, log_fault};

/// A host, or `None` for all hosts.
type Scope = Option<Target>;

/// The types that seeds draw. The types on which most recoveries depend appear more often.
const DRAWN: [MessageType; 30] = {
    use MessageType::*;
    [
        PreVote,
        PreVoteReply,
        Vote,
        VoteReply,
        VoteReply,
        Append,
        Append,
        Append,
        Appended,
        Appended,
        Appended,
        Rejected,
        Heartbeat,
        HeartbeatReply,
        HeartbeatReply,
        SnapshotChunk,
        SnapshotChunk,
        SnapshotChunkReply,
        TimeoutNow,
        Forward,
        Forward,
        ForwardReply,
        ForwardReply,
        CancelForward,
        LeaderQuery,
        LeaderReply,
        Address,
        NoSpace,
        Exec,
        Gossip,
    ]
};

fault! {
    /// The network drops, holds or repeats one type of message. Other messages overtake a held one.
    Intercept("intercept", "intercepted messages", Nothing, Scenario) {
        /// Type of message.
        message: MessageType = MessageType::Appended,
        /// What happens to the messages.
        action: Treatment = Treatment::Drop,
        /// Host that sends or receives the messages.
        target: Scope = None,
        /// Share of the messages that are affected.
        share_ppm: u32 = 1_000_000,
        /// Delay of a held or repeated message.
        delay_ms: u64 = 500,
        /// Duration of the fault.
        ms: u64 = 1_000,
    }
}

impl Intercept {
    pub(super) fn draw(rng: &mut Rng, frame: Frame, Common { target, ms, .. }: Common) -> Self {
        let longest = *rng.pick(&[frame.election_ms / 4, frame.election_ms * 2, frame.election_ms * 5]);
        Self {
            message: *rng.pick(&DRAWN),
            action: *rng.pick(&[Treatment::Drop, Treatment::Hold, Treatment::Hold, Treatment::Repeat]),
            target: rng.one_in(2).then_some(target),
            share_ppm: *rng.pick(&[300_000, 700_000, 1_000_000, 1_000_000]),
            delay_ms: rng.between(1, longest),
            // Many types occur only around an election, so the fault must outlast other faults.
            ms: ms * 2,
        }
    }
}

impl Fault for Intercept {
    of_kind!();

    fn hosts(&self) -> Vec<usize> {
        self.target.and_then(Target::host).into_iter().collect()
    }

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let host = match self.target.map(|target| world.select(self, target, Reach::lasting(self.ms))) {
            Some(None) => return Ok(()),
            host => host.flatten(),
        };
        let delay = Duration::from_millis(if self.action == Treatment::Drop { 0 } else { self.delay_ms });
        let messages = format!("{} messages", serde_json::json!(self.message)).replace('"', "`");
        let fate = match self.action {
            Treatment::Drop => "are dropped".to_owned(),
            Treatment::Hold => format!("arrive {} ms late", self.delay_ms),
            Treatment::Repeat => format!("arrive again after {} ms", self.delay_ms),
        };
        let scope = host.map_or_default(|host| format!(" from and to {}", world.title(host)));
        log_fault!(world, Vec::from_iter(host), self.ms, "{} of the {messages}{scope} {fate}", percent(self.share_ppm));

        let filter = Filter { message: self.message, host, treatment: self.action, share_ppm: self.share_ppm, delay };
        world.net.add_filter(filter.clone());
        world.schedule(Duration::from_millis(self.ms), format!("{messages} pass again"), move |world| {
            world.net.remove_filter(&filter, world.now());
            Ok(())
        });
        Ok(())
    }
}

/// Sometimes drops the calls from and to one host until they have timed out, while gossip and raft keep working. No
/// election or join announces the end of such an outage. It replaces the last faults, so that a calm period follows.
pub(crate) fn add_call_outage(rng: &mut Rng, frame: Frame, faults: &mut Vec<ScheduledFault>) {
    if Severity::of(faults) < Severity::Full || !rng.one_in(3) {
        return;
    }

    let calm_ms = rng.between(1, 6_000);
    let target = Some(draw_target(rng, frame.hosts));
    let ms = rng.between(8_000, 12_000);
    let Some(at_ms) = frame.fault_ms.checked_sub(ms + calm_ms).filter(|at_ms| *at_ms >= 2_000) else { return };
    faults.retain(|fault| fault.at_ms < at_ms);

    let count = if rng.one_in(3) { 1 } else { 2 };
    for message in [MessageType::Forward, MessageType::LeaderQuery].into_iter().take(count) {
        let fault = Intercept { message, action: Treatment::Drop, target, share_ppm: 1_000_000, delay_ms: 500, ms };
        faults.push(ScheduledFault::new(at_ms, fault));
    }
}
