//! Records which host or link was disturbed from when to when, so that a checker can excuse exactly the affected
//! agents.
//!
//! A link counts as disturbed only if a message on it was really lost, damaged or late. A fault that hits no message
//! excuses nothing. The record covers one datacenter.

use std::collections::BTreeMap;

use lictor_core::file::Integrity;
use lictor_core::time::{Duration, Instant};

use super::World;
use super::host::Host;
use super::net::Fate;

/// The longest time between two samples of the hosts, provided that events occur. Faults are sampled at once.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

/// A way in which a host can be disturbed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    /// The agent is not running.
    Down,
    /// The agent is leaving or shutting down.
    Stopping,
    /// The host is paused, or the agent's thread is stalled.
    Suspended,
    /// The disk is slow, or the server waits for its lost files.
    SlowDisk,
    /// The disk is full or may fill up, or the server has lost its directory and writes nothing.
    FullDisk,
}

impl Cause {
    pub(crate) const ALL: &[Self] = &[Self::Down, Self::Stopping, Self::Suspended, Self::SlowDisk, Self::FullDisk];

    /// The causes that keep an agent from answering messages.
    pub(crate) const PROCESS: &[Self] = &[Self::Down, Self::Stopping, Self::Suspended];

    fn affects(self, host: &Host, now: Instant) -> bool {
        match self {
            Self::Down => host.agent.is_none(),
            Self::Stopping => host.is_stopping(),
            Self::Suspended => host.runs_at(now) > now,
            Self::SlowDisk => host.disk_factor > 1 || host.job_factor > 1 || host.integrity() != Integrity::Intact,
            Self::FullDisk => host.disk.is_limited() || host.disk.is_blocked || host.integrity() == Integrity::Disowned,
        }
    }
}

/// The traffic on a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Channel {
    /// Raft and calls between agents.
    Rpc,
    Gossip,
}

/// The disjoint periods of one disturbance, oldest first.
#[derive(Debug, Default)]
struct Periods(Vec<(Instant, Instant)>);

impl Periods {
    /// Adds a period that starts no earlier than the last one.
    fn add(&mut self, from: Instant, until: Instant) {
        match self.0.last_mut() {
            Some((_, end)) if from <= *end => *end = until.max(*end),
            _ => self.0.push((from, until)),
        }
    }

    fn end(&self) -> Option<Instant> {
        self.0.last().map(|(_, end)| *end)
    }

    /// Returns the disturbed time between `since` and `now`.
    fn total(&self, since: Instant, now: Instant) -> Duration {
        let recent = self.0.iter().rev().take_while(|(_, until)| *until >= since);
        recent.map(|(from, until)| now.min(*until).since(since.max(*from))).sum()
    }
}

/// The disturbances of one host. The arrays are indexed by [`Cause`].
#[derive(Debug, Default)]
struct HostLog {
    generation: u64,
    is_active: [bool; Cause::ALL.len()],
    periods: [Periods; Cause::ALL.len()],
}

/// The disturbances of all hosts and links.
#[derive(Debug, Default)]
pub(super) struct DisturbanceLog {
    sampled: Instant,
    hosts: Vec<HostLog>,
    /// The links, by their lower and their higher host number.
    links: BTreeMap<(usize, usize, Channel), Periods>,
}

impl World {
    /// Records the state of the hosts after an event. A period extends to the samples before and after it.
    pub(super) fn sample_disturbances(&mut self, is_fault: bool) {
        let log = &mut self.disturbance_log;
        if !is_fault && self.now < log.sampled + SAMPLE_INTERVAL {
            return;
        }
        log.hosts.resize_with(self.hosts.len(), HostLog::default);
        for (host, known) in self.hosts.iter().zip(&mut log.hosts) {
            let has_restarted = std::mem::replace(&mut known.generation, host.generation) != host.generation;
            for cause in Cause::ALL {
                let is_active = cause.affects(host, self.now);
                let was_active = std::mem::replace(&mut known.is_active[*cause as usize], is_active);
                if is_active || was_active || has_restarted && *cause == Cause::Down {
                    known.periods[*cause as usize].add(log.sampled, self.now);
                }
            }
        }
        log.sampled = self.now;
    }

    /// Records a message that is sent now, if it is lost or damaged, or if a copy of it arrives late.
    pub(super) fn note_fate(&mut self, from: usize, to: usize, channel: Channel, fate: &Fate) {
        let arrival = fate.arrivals.into_iter().flatten().max();
        if fate.damaged || arrival.is_none_or(|at| at > self.now + self.normal_latency()) {
            let periods = self.disturbance_log.links.entry((from.min(to), from.max(to), channel)).or_default();
            periods.add(self.now, arrival.unwrap_or(self.now));
        }
    }

    /// Records a message that cannot be delivered, because its link is blocked or its receiver is down.
    pub(super) fn note_loss(&mut self, from: usize, to: usize, channel: Channel) {
        self.note_fate(from, to, channel, &Fate::default());
    }

    /// Returns the longest time that a message takes on an undisturbed link.
    pub(crate) fn normal_latency(&self) -> Duration {
        self.plan.longest_latency()
    }

    /// Returns the last time at which one of `causes` affected a host. The start of an agent ends a downtime.
    pub(crate) fn host_disturbed_until(&self, host: usize, causes: &[Cause]) -> Option<Instant> {
        let target = &self.hosts[host];
        let Some(known) = self.disturbance_log.hosts.get(host) else { return Some(self.now) };
        let end = |cause: &Cause| {
            let is_current = cause.affects(target, self.now)
                || known.is_active[*cause as usize]
                || *cause == Cause::Down && known.generation != target.generation;
            if is_current { Some(self.now) } else { known.periods[*cause as usize].end() }
        };
        causes.iter().filter_map(end).max()
    }

    /// Returns whether one of `causes` has affected a host at `since` or later.
    pub(crate) fn is_host_disturbed(&self, host: usize, causes: &[Cause], since: Instant) -> bool {
        self.host_disturbed_until(host, causes).is_some_and(|until| until >= since)
    }

    /// Returns for how long `causes` have affected a host since `since`. Overlapping causes add up.
    pub(crate) fn host_disturbed_for(&self, host: usize, causes: &[Cause], since: Instant) -> Duration {
        if !self.is_host_disturbed(host, causes, since) {
            return Duration::ZERO;
        }
        let log = &self.disturbance_log;
        let periods = causes.iter().filter_map(|cause| Some(&log.hosts.get(host)?.periods[*cause as usize]));
        periods.map(|periods| periods.total(since, self.now)).sum::<Duration>() + self.now.since(log.sampled)
    }

    /// Returns whether a message between two hosts was lost, damaged or late at `since` or later, in either direction.
    pub(crate) fn is_link_disturbed(&self, one: usize, other: usize, channel: Channel, since: Instant) -> bool {
        let periods = self.disturbance_log.links.get(&(one.min(other), one.max(other), channel));
        periods.and_then(Periods::end).is_some_and(|until| until >= since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_periods_count_once() {
        let at = Instant::from_millis;
        let mut periods = Periods::default();
        for (from, until) in [(10, 30), (20, 25), (50, 90)] {
            periods.add(at(from), at(until));
        }
        assert_eq!(periods.end(), Some(at(90)));
        assert_eq!(periods.total(at(15), at(60)), Duration::from_millis(25));
        assert_eq!(periods.total(at(91), at(99)), Duration::ZERO);
    }
}
