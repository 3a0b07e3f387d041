//! Times engine operations and raft message exchanges, for the agent's metrics.

use std::collections::BTreeMap;
use std::time::Instant as WallInstant;

use lictor_core::agent::Operation;
use lictor_core::id::PeerId;
use lictor_core::raft::MessageKind;
use lictor_core::rpc::{Body, Envelope};
use lictor_core::time::{Duration, Instant};

use crate::timer::{Timer, Times};

/// The timeout for a reply. After this time, the message is assumed to be lost and its measurement is discarded.
const LOST_AFTER: Duration = Duration::from_secs(10);

/// Counters and timings for an agent's work since it started.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Activity {
    operations: BTreeMap<Operation, Times>,
    /// The time that calls spent waiting for their ACL tokens to be resolved. This covers both local lookups and remote
    /// fetches.
    pub token_resolutions: Times,
    /// Replication statistics for each follower. Empty unless this agent is the leader.
    pub replication: BTreeMap<PeerId, Replication>,
    /// The time from receiving an append to replying, measured on a follower.
    pub appends: Times,
    /// The time from receiving a heartbeat to replying, measured on a follower.
    pub heartbeats: Times,
    /// The time that a follower spends applying log entries. There is one sample for each batch that applied entries.
    pub applying: Times,
    /// The time that a log write takes to become durable, measured on a follower.
    pub storing: Times,
    /// The number of times that this server became a follower, including at startup.
    pub became_follower: u64,
    /// The number of calls that this server has received from other agents.
    pub rpc_requests: u64,
    /// The number of reads that this server has received from other agents and from its own clients.
    pub rpc_queries: u64,
}

/// Statistics about replication to one follower.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Replication {
    /// The number of log entries sent to the follower.
    pub entries: u64,
    /// The round-trip times of append messages.
    pub appends: Times,
    /// The round-trip times of heartbeats.
    pub heartbeats: Times,
}

impl Activity {
    /// Returns the recorded durations of `operation`.
    #[must_use]
    pub fn of(&self, operation: Operation) -> Times {
        self.operations.get(&operation).cloned().unwrap_or_else(|| Timer::default().read())
    }
}

/// Measures the time from a message to the next reply. Only one measurement runs at a time.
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

/// Statistics for the messages between a leader and a follower, as seen from one side.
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
    /// Records operations that finished at `now`, each with its start time if known.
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

    /// Records an outgoing message. The closure `now` is called only for raft messages.
    pub(crate) fn observe_sent(&mut self, now: impl FnOnce() -> Instant, envelope: &Envelope) {
        let Body::Raft(message) = &envelope.body else { return };
        match message.kind {
            MessageKind::Append { .. } | MessageKind::Heartbeat { .. } => {
                self.followers.entry(envelope.to).or_default().observe(now(), &message.kind);
            }
            _ => self.leader.observe(now(), &message.kind),
        }
    }

    /// Records an incoming message.
    pub(crate) fn observe_received(&mut self, now: Instant, envelope: &Envelope) {
        let Body::Raft(message) = &envelope.body else { return };
        let link =
            if message.kind.is_reply() { self.followers.get_mut(&envelope.from) } else { Some(&mut self.leader) };
        link.into_iter().for_each(|link| link.observe(now, &message.kind));
    }

    /// Discards the statistics of servers that are no longer this server's followers.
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
            rpc_requests: 0,
            rpc_queries: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exchange_is_timed_from_the_first_message_unless_it_was_lost() {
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
