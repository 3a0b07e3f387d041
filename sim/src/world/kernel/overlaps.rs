//! Ends the faults that overlap on one host.
//!
//! Normally, the end of a fault restores the host. With [exact faults](super::plan::EXACT_FAULTS), a short fault never ends a
//! longer one: the host stays down until the last downtime is over, and the most severe remaining [`Burden`] applies.

use std::collections::BTreeMap;
use std::mem::discriminant;

use lictor_core::time::{Duration, Instant};

use super::{CheckOutcome, Phase, World, log_event};
use crate::world::event_log::text::list;
use crate::world::event_log::{Kind, name};

/// A setting of a host that a fault changes for some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Burden {
    /// The extra latency of the host's messages.
    Latency(Duration),
    /// The inbound bandwidth, in bytes per second.
    Bandwidth(u64),
    /// The slowdown factor of syncs.
    SlowSyncs(u32),
    /// The slowdown factor of file tasks.
    SlowJobs(u32),
    FullDisk {
        spare: u64,
        copies_on_write: bool,
    },
}

impl Burden {
    /// Orders the burdens of one kind.
    fn severity(self) -> u128 {
        match self {
            Self::Latency(extra) => extra.as_nanos(),
            Self::Bandwidth(rate) => (u64::MAX - rate).into(),
            Self::SlowSyncs(factor) | Self::SlowJobs(factor) => factor.into(),
            Self::FullDisk { spare, copies_on_write } => u128::from(u64::MAX - spare) * 2 + u128::from(copies_on_write),
        }
    }
}

/// The faults that are in effect. Empty unless the plan has exact faults, and after the fault phase.
#[derive(Debug, Default)]
pub(super) struct Overlaps {
    /// The earliest time at which each host may start again.
    down_until: BTreeMap<usize, Instant>,
    /// The end of each host's stall, which also applies to its next process.
    stalled_until: BTreeMap<usize, Instant>,
    burdens: Vec<(usize, Burden)>,
}

impl World {
    fn tracks_overlaps(&self) -> bool {
        self.has_exact_faults && self.phase == Phase::Faults
    }

    /// Schedules the start of a host. In a hand-written plan, a longer fault can postpone the start.
    pub fn start_after(&mut self, wait: Duration, host: usize) {
        self.keep_down(host, wait);
        self.schedule_silently(wait, move |world| {
            if !world.has_exact_faults || world.agent(host).is_none() && !world.is_kept_down(host, Duration::ZERO) {
                log_event!(world, Kind::Action, "{} restarts", name(host));
            }
            world.start_when_due(host)
        });
    }

    /// Starts a host now, or once no fault keeps it down.
    pub(crate) fn start_when_due(&mut self, host: usize) -> CheckOutcome {
        if self.agent(host).is_some() {
            return Ok(());
        }
        if let Some(until) = self.overlaps.down_until.get(&host).filter(|until| **until > self.now) {
            self.start_after(until.since(self.now), host);
            return Ok(());
        }

        // The host may have a new disk.
        let full = Burden::FullDisk { spare: 0, copies_on_write: false };
        if let Some(full) = self.heaviest(host, full).filter(|_| !self.hosts[host].disk.is_limited()) {
            self.apply(host, full);
        }
        self.start_host(host)?;
        if let Some(until) = self.overlaps.stalled_until.get(&host).filter(|until| **until > self.now) {
            self.hosts[host].stalled_until = *until;
        }
        Ok(())
    }

    /// Keeps a host from starting for `time`, in case it stops or has stopped.
    pub(super) fn keep_down(&mut self, host: usize, time: Duration) {
        if self.tracks_overlaps() {
            let until = self.overlaps.down_until.entry(host).or_default();
            *until = (self.now + time).max(*until);
        }
    }

    /// Makes the host's current stall survive a restart.
    pub(super) fn keep_stalled(&mut self, host: usize) {
        if self.tracks_overlaps() {
            self.overlaps.stalled_until.insert(host, self.hosts[host].stalled_until);
        }
    }

    /// Returns whether a fault keeps a stopped host down now, and for at least `time`.
    pub(crate) fn is_kept_down(&self, host: usize, time: Duration) -> bool {
        self.overlaps.down_until.get(&host).is_some_and(|until| *until > self.now && *until >= self.now + time)
    }

    /// Puts a burden on some hosts for `ms`. `end` describes its end in the event log.
    pub(crate) fn impose(&mut self, hosts: Vec<usize>, burden: Burden, ms: u64, end: String) {
        for &host in &hosts {
            let is_heaviest = self.heaviest(host, burden).is_none_or(|other| other.severity() < burden.severity());
            if is_heaviest {
                self.apply(host, burden);
            }
            if self.tracks_overlaps() {
                self.overlaps.burdens.push((host, burden));
            }
        }
        self.schedule_silently(Duration::from_millis(ms), move |world| {
            let burdened: Vec<usize> = hosts.into_iter().filter(|host| world.relieve(*host, burden)).collect();
            if burdened.is_empty() {
                log_event!(world, Kind::Action, "{end}");
            } else {
                log_event!(world, Kind::Action, "a fault ends, but a longer one continues on {}", list(&burdened));
            }
            Ok(())
        });
    }

    /// Ends one burden of a host. Returns whether another of its kind remains.
    fn relieve(&mut self, host: usize, burden: Burden) -> bool {
        if let Some(position) = self.overlaps.burdens.iter().position(|it| *it == (host, burden)) {
            self.overlaps.burdens.remove(position);
        }
        let remaining = self.heaviest(host, burden);
        match remaining {
            Some(other) if other.severity() < burden.severity() => self.apply(host, other),
            Some(_) => {}
            None => self.lift(host, burden),
        }
        remaining.is_some()
    }

    /// Returns the host's most severe burden of the same kind as `kind`.
    fn heaviest(&self, host: usize, kind: Burden) -> Option<Burden> {
        let own = self.overlaps.burdens.iter().filter(|(of, _)| *of == host).map(|(_, burden)| *burden);
        own.filter(|burden| discriminant(burden) == discriminant(&kind)).max_by_key(|burden| burden.severity())
    }

    fn apply(&mut self, host: usize, burden: Burden) {
        let target = &mut self.hosts[host];
        match burden {
            Burden::Latency(extra) => self.net.slow_down(host, extra),
            Burden::Bandwidth(rate) => self.net.throttle(host, Some(rate)),
            Burden::SlowSyncs(factor) => target.disk_factor = factor,
            Burden::SlowJobs(factor) => target.job_factor = factor,
            Burden::FullDisk { spare, copies_on_write } => {
                target.disk.limit(Some(spare));
                target.disk.copies_on_write = copies_on_write;
            }
        }
    }

    fn lift(&mut self, host: usize, kind: Burden) {
        match kind {
            Burden::Latency(_) => self.apply(host, Burden::Latency(Duration::ZERO)),
            Burden::Bandwidth(_) => self.net.throttle(host, None),
            Burden::SlowSyncs(_) => self.apply(host, Burden::SlowSyncs(1)),
            Burden::SlowJobs(_) => self.apply(host, Burden::SlowJobs(1)),
            Burden::FullDisk { .. } => self.hosts[host].disk.limit(None),
        }
    }
}
