//! Timers for the operations of the core and for the messages of raft.

use std::collections::BTreeMap;
use std::time::Instant as WallInstant;

use lictor_core::agent::Operation;
use lictor_core::id::PeerId;
use lictor_core::raft::MessageKind;
use lictor_core::rpc::{Body, Envelope};
use lictor_core::time::{Duration, Instant};

use crate::timer::{Timer, Times};

/// The time after which a message without a reply is no longer timed. It was probably lost.
const LOST_AFTER: Duration = Duration::from_secs(10);

/// Counts and times of an agent's work since its start.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Activity {
    operations: BTreeMap<Operation, Times>,
    /// Times for which calls waited for their tokens, whether those were known or fetched.
    pub token_resolutions: Times,
    /// Replication from this leader, by follower. Empty on other agents.
    pub replication: BTreeMap<PeerId, Replication>,
    /// Times from an append that this follower received until its reply.
    pub appends: Times,
    /// Times from a heartbeat that this follower received until its reply.
    pub heartbeats: Times,
    /// Times of the batches in which this follower applied entries.
    pub applying: Times,
    /// Times until the log writes of this follower were durable.
    pub storing: Times,
    /// The number of times that this server became a follower, its start included.
    pub became_follower: u64,
}

/// Replication to one follower.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Replication {
    /// The number of entries that were sent.
    pub entries: u64,
    /// Round-trip times of appends.
    pub appends: Times,
    /// Round-trip times of heartbeats.
    pub heartbeats: Times,
}

impl Activity {
    /// Returns the times of an operation.
    #[must_use]
    pub fn of(&self, operation: Operation) -> Times {
        self.operations.get(&operation).cloned().unwrap_or_else(|| Timer::default().read())
    }
}

/// Times one exchange at a time, from a message to the next reply.
#[derive(Debug, Default)]
struct Exchange {
    start: Option<Instant>,
    timer: Timer,
}

impl Exchange {
    fn begin(&mut self, now: Instant) {
        self.start = self.start.filter(|start| now.since(*start) < LOST_AFTER).or(Some(now));
    }

    fn end(&mut self, now: Instant) {
        if let Some(start) = self.start.take() {
            self.timer.record(now.since(start), WallInstant::now());
        }
    }
}

/// The exchanges between a leader and a follower, as one of them sees them.
#[derive(Debug, Default)]
struct Link {
    entries: u64,
    appends: Exchange,
    heartbeats: Exchange,
}

impl Link {
    fn observe(&mut self, now: Instant, message: &MessageKind) {
        match message {
            MessageKind::Append { entries, .. } if !entries.is_empty() => {
                self.entries += entries.len() as u64;
                self.appends.begin(now);
            }
            MessageKind::Appended { .. } | MessageKind::Rejected { .. } => self.appends.end(now),
            MessageKind::Heartbeat { .. } => self.heartbeats.begin(now),
            MessageKind::HeartbeatReply { .. } => self.heartbeats.end(now),
            _ => {}
        }
    }
}

/// Collects an [`Activity`] on the agent's thread.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    operations: BTreeMap<Operation, Timer>,
    token_resolutions: Timer,
    followers: BTreeMap<PeerId, Link>,
    leader: Link,
    pub(super) applying: Timer,
    pub(super) storing: Timer,
    pub(super) became_follower: u64,
}

impl Recorder {
    /// Records operations that have ended by `now`.
    pub(crate) fn observe_operations(
        &mut self,
        now: Instant,
        ended: impl Iterator<Item = (Operation, Option<Instant>)>,
    ) {
        let wall = WallInstant::now();
        for (operation, start) in ended {
            let duration = start.map_or(Duration::ZERO, |start| now.since(start));
            self.operations.entry(operation).or_default().record(duration, wall);
            if matches!(operation, Operation::TokenKnown | Operation::TokenFetched) {
                self.token_resolutions.record(duration, wall);
            }
        }
    }

    /// Records a message that this agent sends. `now` is called only for messages of raft.
    pub(crate) fn observe_sent(&mut self, now: impl FnOnce() -> Instant, envelope: &Envelope) {
        let Body::Raft(message) = &envelope.body else { return };
        match message.kind {
            MessageKind::Append { .. } | MessageKind::Heartbeat { .. } => {
                self.followers.entry(envelope.to).or_default().observe(now(), &message.kind);
            }
            _ => self.leader.observe(now(), &message.kind),
        }
    }

    /// Records a message that this agent receives.
    pub(crate) fn observe_received(&mut self, now: Instant, envelope: &Envelope) {
        let Body::Raft(message) = &envelope.body else { return };
        let link =
            if message.kind.is_reply() { self.followers.get_mut(&envelope.from) } else { Some(&mut self.leader) };
        link.into_iter().for_each(|link| link.observe(now, &message.kind));
    }

    /// Forgets the servers that are not followers of this one any more.
    pub(super) fn retain_followers(&mut self, is_follower: impl Fn(&PeerId) -> bool) {
        self.followers.retain(|id, _| is_follower(id));
    }

    pub(super) fn read(&self) -> Activity {
        let replication = |link: &Link| Replication {
            entries: link.entries,
            appends: link.appends.timer.read(),
            heartbeats: link.heartbeats.timer.read(),
        };
        Activity {
            operations: self.operations.iter().map(|(operation, timer)| (*operation, timer.read())).collect(),
            token_resolutions: self.token_resolutions.read(),
            replication: self.followers.iter().map(|(id, link)| (*id, replication(link))).collect(),
            appends: self.leader.appends.timer.read(),
            heartbeats: self.leader.heartbeats.timer.read(),
            applying: self.applying.read(),
            storing: self.storing.read(),
            became_follower: self.became_follower,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exchange_is_timed_from_its_first_message_unless_that_was_lost() {
        let (mut exchange, at) = (Exchange::default(), |seconds| Instant::ZERO + Duration::from_secs(seconds));
        exchange.end(at(0));
        exchange.begin(at(1));
        exchange.begin(at(2));
        exchange.end(at(4));
        exchange.begin(at(5));
        exchange.begin(at(60));
        exchange.end(at(61));
        assert_eq!(exchange.timer.read().recent, [3.0, 1.0]);
    }
}
