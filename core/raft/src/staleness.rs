//! How outdated a server's state may be.
//!
//! A server's *staleness* is the age of the newest message from a leader whose commit index the server has applied.
//! Contact alone proves nothing: a follower whose disk is full keeps receiving heartbeats. Neither does the arrival of a
//! message right after the process was suspended, because the message may have waited all that time.

use std::collections::VecDeque;
use std::ops::Range;

use super::{Options, Raft};
use lictor_base::id::Index;
use lictor_base::time::{Duration, Instant};

/// The maximum number of reports that a lagging server remembers. Forgetting a report only overstates the staleness.
const MAX_PENDING: usize = 64;

/// The commit indexes that leaders have reported to this server.
#[derive(Clone, Debug, Default)]
pub(super) struct Reports {
    /// The arrival time of the newest report that is known to be applied, or `None` if there is none since the start.
    applied: Option<Instant>,
    /// The later reports with their arrival times. Both the indexes and the times ascend.
    pending: VecDeque<(Index, Instant)>,
    /// The time until which a stale server ignores the commit index of heartbeats without an annotation.
    distrusted_until: Instant,
    /// The start of the last suspension, and the time until which messages may date from then.
    suspension: Range<Instant>,
}

impl Reports {
    /// Records that all entries up to `commit` were committed at `at`. `applied` is the server's applied index.
    pub(super) fn note(&mut self, at: Instant, commit: Index, applied: Index) {
        while let Some((_, at)) = self.pending.pop_front_if(|(index, _)| *index <= applied) {
            self.applied = Some(at);
        }
        let has_newer_report = self.pending.back().is_some_and(|(_, newest)| *newest > at) || self.applied > Some(at);
        if has_newer_report {
            return;
        }

        self.pending.pop_back_if(|(index, _)| *index >= commit);
        if self.pending.len() >= MAX_PENDING {
            // Drop every other report, so that the rest still span the whole lag.
            self.pending = self.pending.iter().copied().step_by(2).collect();
        }
        self.pending.push_back((commit, at));
    }

    fn newest_applied(&self, applied: Index) -> Option<Instant> {
        let known = self.pending.iter().take_while(|(index, _)| *index <= applied).last();
        known.map(|(_, at)| *at).or(self.applied)
    }
}

impl Raft {
    /// The staleness of a server that has not been current since its start. Its state may have any age.
    pub const UNKNOWN_STALENESS: Duration = Duration::from_secs(24 * 3600);

    /// Returns the time of the last message from the leader. On the leader itself, returns the current time.
    #[must_use]
    pub const fn last_contact(&self) -> Instant {
        if self.is_leader() { self.now } else { self.last_contact }
    }

    /// Returns the time since the last message from the leader. On the leader itself, returns zero.
    #[must_use]
    pub const fn contact_age(&self, now: Instant) -> Duration {
        if self.is_leader() { Duration::ZERO } else { now.since(self.last_contact) }
    }

    /// Returns the last time at which this server is known to have applied all committed entries, or `None` if there is
    /// no such time since its start. On the leader itself, returns the current time.
    #[must_use]
    pub fn current_at(&self) -> Option<Instant> {
        if self.is_leader() { Some(self.now) } else { self.reports.newest_applied(self.log.applied()) }
    }

    /// Returns the time since [`current_at`](Self::current_at). On the leader itself, returns zero.
    #[must_use]
    pub fn staleness(&self, now: Instant) -> Duration {
        if self.is_leader() {
            return Duration::ZERO;
        }
        self.current_at().map_or(Self::UNKNOWN_STALENESS, |at| now.since(at))
    }

    /// Returns whether a heartbeat without an annotation may understate the leader's commit index.
    ///
    /// A visibly capped heartbeat does not show how far the leader has advanced since its last report. Neither do the
    /// first heartbeats after a long lag: the leader needs time to send what it has committed meanwhile.
    pub(super) fn suspect_capped(&mut self, commit: Index) -> bool {
        let is_stale = self.staleness(self.now) > self.config.election_timeout;
        if is_stale && commit < self.leader_commit {
            self.reports.distrusted_until = self.now + self.config.election_timeout;
        }
        commit < self.leader_commit.max(Index(1)) || is_stale && self.now < self.reports.distrusted_until
    }

    /// Sets the time of an input. A running server gets an input at least once per election timer.
    pub(super) fn advance_clock(&mut self, now: Instant) {
        let Options { election_timeout, election_spread, heartbeat_interval, .. } = self.config;
        if now.since(self.now) > election_timeout + election_spread + heartbeat_interval {
            self.reports.suspension = self.now..now + heartbeat_interval;
        }
        self.now = now;
    }

    /// Records a message from the leader. A heartbeat's own `commit` is capped, so the highest reported index counts.
    pub(super) fn note_leader_commit(&mut self, commit: Index) {
        let suspension = &self.reports.suspension;
        let at = if suspension.contains(&self.now) { suspension.start } else { self.now };
        self.reports.note(at, commit.max(self.leader_commit), self.log.applied());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_millis(seconds * 1000)
    }

    #[test]
    fn only_applied_reports_count() {
        let mut reports = Reports::default();
        for (seconds, commit) in [(1, 5), (2, 5), (3, 8), (4, 9)] {
            reports.note(at(seconds), Index(commit), Index(4));
        }

        let newest = [4, 5, 7, 8, 9].map(|applied| reports.newest_applied(Index(applied)));
        assert_eq!(newest, [None, Some(at(2)), Some(at(2)), Some(at(3)), Some(at(4))]);
    }

    #[test]
    fn lagging_server_keeps_few_reports_and_never_understates() {
        let mut reports = Reports::default();
        for n in 1..=1000 {
            reports.note(at(n), Index(n), Index(0));
        }

        assert!(reports.pending.len() <= MAX_PENDING);
        assert!((1..1000).all(|n| reports.newest_applied(Index(n)).is_some_and(|known| known <= at(n))));
        assert_eq!(reports.newest_applied(Index(1000)), Some(at(1000)));
    }
}
