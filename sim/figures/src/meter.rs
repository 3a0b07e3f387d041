//! Computes the figures from the events of one datacenter.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::discovery::Discovery;
use crate::event::{Event, Observation, Outcome};
use crate::figures::{Figures, Latency, Period};
use crate::locks::Locks;
use crate::outage::{Outages, Situation};

/// The state of a measurement. At first, every agent is present and the servers have a quorum.
#[derive(Debug, Default)]
pub struct Meter {
    now: Duration,
    /// The end of the cluster's start-up.
    started_at: Option<Duration>,
    lacks_quorum: bool,
    away: BTreeSet<usize>,
    /// The pending writes, by agent and ID.
    writes: BTreeMap<(usize, u64), Write>,
    latencies_all_present: Vec<Duration>,
    latencies_some_away: Vec<Duration>,
    /// The latencies after the agents' return. The leader may have moved, so they do not show the state before the fault.
    latencies_afterwards: Vec<Duration>,
    /// Whether an agent has gone away since the start-up.
    has_had_absence: bool,
    outages: Outages,
    locks: Locks,
    discovery: Discovery,
}

#[derive(Clone, Copy, Debug)]
struct Write {
    sent: Duration,
    /// Whether the write's own agent has been away, so that the wait is not the cluster's fault.
    is_excused: bool,
    /// Whether any agent has been away.
    is_disturbed: bool,
}

impl Meter {
    /// Returns the figures of observations in any order, for a run that ended at `end`.
    #[must_use]
    pub fn measure(mut observations: Vec<Observation>, end: Duration) -> Figures {
        observations.sort_by_key(|observation| observation.at);
        let mut meter = Self::default();
        for Observation { at, event } in observations.into_iter().filter(|observation| observation.at <= end) {
            meter.observe(at, event);
        }
        meter.advance(end);
        meter.figures()
    }

    /// Lets the time pass without an event. An earlier time than the last one has no effect.
    pub fn advance(&mut self, now: Duration) {
        self.now = self.now.max(now);
        self.outages.advance(self.now);
    }

    /// Records an event.
    pub fn observe(&mut self, now: Duration, event: Event) {
        self.advance(now);
        let now = self.now;
        let has_demand = matches!(event, Event::WriterWaits | Event::WriteSent { .. });
        match event {
            Event::Started => self.start(),
            Event::Presence { agent, is_away } => self.record_presence(agent, is_away),
            Event::Quorum { exists } => self.lacks_quorum = !exists,
            Event::ApplicationKilled { agent } => {
                self.record_presence(agent, true);
                self.writes.retain(|(own, _), _| *own != agent);
                self.locks.lose_all(now, agent);
                self.discovery.forget_list(agent);
            }
            Event::WriterWaits => {}
            Event::WriteSent { agent, id } => {
                let write = Write { sent: now, is_excused: self.is_away(agent), is_disturbed: !self.away.is_empty() };
                self.writes.insert((agent, id), write);
            }
            Event::WriteEnded { agent, id, outcome } => self.end_write(agent, id, outcome),
            Event::LockAcquired { agent, key } => self.locks.acquire(now, agent, key),
            Event::LockLost { agent, key } => self.locks.lose(now, agent, &key),
            Event::OtherLockLost => self.locks.lost += 1,
            Event::Discovered { agent, instances } => self.discovery.record_list(now, agent, instances, &self.away),
        }

        if self.has_started() {
            let has_pending_write = self.writes.values().any(|write| !write.is_excused);
            self.outages.follow(now, Situation { has_pending_write, has_quorum: !self.lacks_quorum, has_demand });
        }
    }

    fn start(&mut self) {
        self.started_at.get_or_insert(self.now);
    }

    fn record_presence(&mut self, agent: usize, is_away: bool) {
        let has_changed = if is_away { self.away.insert(agent) } else { self.away.remove(&agent) };
        if !has_changed {
            return;
        }
        self.has_had_absence |= is_away && self.has_started();
        for ((own, _), write) in &mut self.writes {
            write.is_excused |= *own == agent;
            write.is_disturbed = true;
        }
        self.locks.record_presence(self.now, agent, is_away);
        self.discovery.record_presence(self.now, agent, &self.away);
    }

    fn end_write(&mut self, agent: usize, id: u64, outcome: Outcome) {
        // A driver may report only the end of a write whose wait says nothing about this datacenter.
        let write = self.writes.remove(&(agent, id)).filter(|write| !write.is_excused);
        match outcome {
            Outcome::Committed => {
                if let Some(write) = write.filter(|write| self.started_at.is_some_and(|start| start <= write.sent)) {
                    let latencies = if write.is_disturbed {
                        &mut self.latencies_some_away
                    } else if self.has_had_absence {
                        &mut self.latencies_afterwards
                    } else {
                        &mut self.latencies_all_present
                    };
                    latencies.push(self.now.saturating_sub(write.sent));
                }
                self.start();
                self.outages.record_success();
            }
            Outcome::Failed if write.is_some() && !self.lacks_quorum => self.outages.record_failure(self.now),
            Outcome::Failed | Outcome::Inconclusive => {}
        }
    }

    /// Returns whether the last event about an agent has said that it is away.
    #[must_use]
    pub fn is_away(&self, agent: usize) -> bool {
        self.away.contains(&agent)
    }

    /// Returns whether the last event about the quorum has said that it exists.
    #[must_use]
    pub const fn has_quorum(&self) -> bool {
        !self.lacks_quorum
    }

    /// Returns whether the cluster's start-up is over.
    #[must_use]
    pub const fn has_started(&self) -> bool {
        self.started_at.is_some()
    }

    /// Returns whether a write has failed despite a quorum, and none has succeeded since.
    #[must_use]
    pub const fn is_failing(&self) -> bool {
        self.outages.is_failing()
    }

    /// Returns the write outage so far. This is cheaper than [`figures`](Self::figures).
    #[must_use]
    pub fn write_outage(&self) -> Option<Period> {
        self.outages.longest(self.now)
    }

    /// Returns the write outage if it is longer than `bound`, and is over or `is_run_over`. The caller thus learns the
    /// outage's whole length.
    #[must_use]
    pub fn excessive_outage(&self, bound: Duration, is_run_over: bool) -> Option<Period> {
        self.write_outage().filter(|outage| outage.length > bound && (outage.is_complete || is_run_over))
    }

    /// Returns the figures so far.
    #[must_use]
    pub fn figures(&self) -> Figures {
        Figures {
            write_outage: self.write_outage(),
            write_latency: Latency::new(
                [&self.latencies_all_present[..], &self.latencies_some_away, &self.latencies_afterwards].concat(),
            ),
            write_latency_all_present: Latency::new(self.latencies_all_present.clone()),
            write_latency_some_away: Latency::new(self.latencies_some_away.clone()),
            lock_takeover: self.locks.longest_takeover(self.now),
            lost_locks: self.locks.lost,
            lost_locks_of_survivors: self.locks.lost_by_survivors,
            discovery_removal: self.discovery.longest_removal(self.now),
        }
    }
}
