//! Detects that a secondary datacenter's ACL replica has stopped following the primary datacenter.
//!
//! Local tokens take their policies and roles from the replica, so a frozen replica would hide a revocation. Each
//! server therefore polls the primary's ACL index, which needs no token, and compares it with its own replica. The
//! comparison does not depend on why replication has stopped. A failed probe proves nothing, so an outage of the
//! primary neither starts nor ends a refusal. Neither does a restart end one, because it is saved in a state file.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::agent::context::Context;
use crate::agent::file_tasks::WhenDurable;
use crate::agent::stored::Stored;
use crate::api::acl::{ANONYMOUS, Request};
use crate::api::{Call, ReadOptions, Reply, Response};
use crate::config::{Acl, Config};
use crate::disk::file::FileName;
use crate::id::Index;
use crate::time::{Duration, Instant};

/// The state file that says whether the replica was found stale.
const FILE: &str = "replica";

/// The minimum and maximum pause between two probes.
const PERIOD: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(1));

/// The minimum time that replication gets to copy a change.
const MIN_GRACE: Duration = Duration::from_secs(1);

/// The maximum time that replication gets after a restart, when the replica may have been frozen for long.
const FIRST_GRACE: Duration = Duration::from_secs(3);

/// A state of the primary that the replica has to reach.
#[derive(Clone, Copy, Debug)]
struct Target {
    /// The primary's ACL index.
    index: Index,
    /// The replica's index when the probe was sent. It exceeds `index` if the primary was rebuilt.
    replicated: Index,
    asked: Instant,
    answered: Instant,
    /// Whether the primary has answered again after the grace period.
    is_overdue: bool,
}

impl Target {
    fn is_reached(&self, replicated: Index) -> bool {
        replicated == self.index || replicated > self.index && replicated != self.replicated
    }
}

/// One server's knowledge of how far its replica is behind. In all methods, `replicated` is the primary's index that
/// the replica has reached.
#[derive(Debug, Default)]
pub(crate) struct ReplicaLag {
    /// The time of the next probe, or `None` before the first probe and while a probe is pending.
    due: Option<Instant>,
    /// The time and the replica's index when the pending probe was sent.
    pending: Option<(Instant, Index)>,
    /// The oldest target that the replica had not reached at the last answer.
    target: Option<Target>,
    /// The time up to which the replica is known to have all changes.
    confirmed: Option<Instant>,
    pub(in crate::agent) was_stale: Stored<bool>,
}

fn ttl(config: &Config) -> Duration {
    config.acl.ttl.unwrap_or(Acl::TTL)
}

impl ReplicaLag {
    pub(crate) const fn poll_timeout(&self) -> Option<Instant> {
        self.due
    }

    pub(in crate::agent) fn restore(&mut self, cx: &mut Context, files: &BTreeMap<FileName, Bytes>) {
        self.was_stale.durable = cx.read_state(files, FILE).unwrap_or_default();
    }

    /// Saves the result of the last probe if it has changed. A failed write is repeated after the next probe.
    pub(in crate::agent) fn save(&mut self, cx: &mut Context) {
        let is_overdue = self.target.is_some_and(|target| target.is_overdue);
        if is_overdue || self.confirmed.is_some() {
            self.was_stale.save(cx, FILE, &is_overdue, WhenDurable::ReplicaLag);
        }
    }

    /// Returns whether the replica is behind, but can still catch up in time.
    pub(crate) fn is_in_grace_period(&self) -> bool {
        self.target.is_some_and(|target| !target.is_overdue)
    }

    /// Cancels the next probe.
    pub(crate) const fn pause(&mut self) {
        self.due = None;
    }

    /// Returns the next probe if it is due.
    pub(crate) fn poll_probe(&mut self, now: Instant, replicated: Index) -> Option<Call> {
        if self.pending.is_some() || self.due.is_some_and(|due| now < due) {
            return None;
        }
        self.due = None;
        self.pending = Some((now, replicated));
        // The index of a resolved token covers all ACL records.
        Some(Call::new(Request::Resolve { id: ANONYMOUS.to_owned(), known: None, read: ReadOptions::default() }))
    }

    /// Handles the reply to the pending probe.
    pub(crate) fn handle_reply(&mut self, now: Instant, config: &Config, replicated: Index, reply: &Reply) {
        let Some((asked, before)) = self.pending.take() else { return };
        self.due = Some(now + (ttl(config) / 8).clamp(PERIOD.0, PERIOD.1));
        let Ok(Response::Tokens(read)) = reply else { return };
        let newest = Target { index: read.meta.index, replicated: before, asked, answered: now, is_overdue: false };
        if let Some(reached) = [newest].into_iter().chain(self.target).find(|target| target.is_reached(replicated)) {
            self.confirmed = Some(reached.asked);
            self.target = None;
        }
        if newest.is_reached(replicated) {
            return;
        }
        // A change may have to wait for the previous target, so two grace periods must fit into the TTL.
        let grace = (ttl(config) / 3).max(MIN_GRACE);
        let grace = if self.confirmed.is_some() { grace } else { grace.min(FIRST_GRACE) };
        let target = self.target.get_or_insert(newest);
        target.index = target.index.min(newest.index);
        target.is_overdue = now >= target.answered + grace;
    }

    /// Returns whether the replica's policies and roles must not be used.
    pub(crate) fn is_stale(&self, config: &Config, replicated: Index) -> bool {
        // Without a replication token, the replica is left over from an earlier configuration and may have any age.
        self.confirmed.is_none() && (config.acl.replication_token.is_none() || self.was_stale.durable)
            || self.target.is_some_and(|target| target.is_overdue && !target.is_reached(replicated))
    }

    /// Returns the part of the TTL that the replica's lag has used up. A quarter always remains, so that client agents
    /// can cache local tokens during an outage.
    pub(crate) fn age(&self, now: Instant, config: &Config) -> Duration {
        self.confirmed.map_or(Duration::MAX, |at| now.since(at)).min(ttl(config) / 4 * 3)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{Error, Read, ReadMeta};
    use crate::id::PeerId;

    /// Probes once a second for a minute. `indexes` returns the indexes of the replica and of the primary, if it is
    /// reachable. Returns the seconds in which the replica is stale.
    fn stale_seconds(indexes: impl Fn(u64) -> (u64, Option<u64>)) -> Vec<u64> {
        let mut config = Config::new(PeerId::default(), "a", "10.0.0.1:8300".parse().unwrap());
        config.acl.replication_token = Some("secret".to_owned());
        let mut lag = ReplicaLag::default();
        let is_stale = |second: &u64| {
            let now = Instant::ZERO + Duration::from_secs(*second);
            let (replica, primary) = indexes(*second);
            lag.poll_probe(now, Index(replica)).unwrap();
            let meta = primary.map(|index| ReadMeta { index: Index(index), ..ReadMeta::default() });
            let reply = meta.map(|meta| Response::Tokens(Read { meta, value: Vec::new() })).ok_or(Error::NoLeader);
            lag.handle_reply(now, &config, Index(replica), &reply);
            lag.is_stale(&config, Index(replica))
        };
        (0..60).filter(is_stale).collect()
    }

    #[test]
    fn busy_or_unreachable_primary_does_not_make_the_replica_stale() {
        assert!(stale_seconds(|second| (second, Some(second + 2))).is_empty());
        assert!(stale_seconds(|second| (5, (second == 0).then_some(6))).is_empty());
    }

    #[test]
    fn replica_of_a_changed_or_rebuilt_primary_is_stale_until_it_catches_up() {
        for index in [9, 2] {
            let stale = stale_seconds(|second| match second {
                0..10 => (5, Some(5)),
                10..30 => (5, Some(index)),
                30..40 => (5, None),
                _ => (index, None),
            });
            assert_eq!(stale, Vec::from_iter(20..40));
        }
    }
}
