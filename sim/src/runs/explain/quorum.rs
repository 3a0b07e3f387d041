//! Finds the periods in which a datacenter had no leader with a quorum, and could therefore commit no write.
//!
//! A lease proves that the leader hears a quorum. A sole voter has no lease, so a leader that commits an entry without
//! a lease also counts, until its role changes or it gets a lease.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::time::Instant;

use crate::world::event_log::{Event, Kind, LogChange, Role};

/// A period with or without a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Period {
    pub(super) from: Instant,
    pub(super) to: Instant,
    pub(super) has_quorum: bool,
}

/// Returns the alternating periods of a datacenter, from its first quorum until `end`.
pub(super) fn periods(events: &[Event], datacenter: Option<usize>, end: Instant) -> Vec<Period> {
    let mut spans = spans_with_quorum(events, datacenter, end);
    spans.sort();

    let mut periods: Vec<Period> = Vec::new();
    for (from, to) in spans {
        match periods.last_mut() {
            Some(last) if from <= last.to => last.to = last.to.max(to),
            last => {
                let outage = last.map(|last| Period { from: last.to, to: from, has_quorum: false });
                periods.extend(outage);
                periods.push(Period { from, to, has_quorum: true });
            }
        }
    }

    let from = periods.last().map_or(Instant::ZERO, |last| last.to);
    if from < end {
        periods.push(Period { from, to: end, has_quorum: false });
    }
    periods
}

fn spans_with_quorum(events: &[Event], datacenter: Option<usize>, end: Instant) -> Vec<(Instant, Instant)> {
    let mut spans = Vec::new();
    let mut leaders = BTreeSet::new();
    let mut leased_until = Instant::ZERO;
    let mut unleased_since = BTreeMap::new();

    for event in events.iter().filter(|event| event.datacenter == datacenter) {
        let Some(&host) = event.hosts.first() else { continue };
        match event.kind {
            Kind::Log { change: LogChange::Committed, .. } if leaders.contains(&host) && event.at > leased_until => {
                unleased_since.entry(host).or_insert(event.at);
                continue;
            }
            Kind::Lease { until } => {
                leased_until = leased_until.max(until);
                spans.push((event.at, until));
            }
            Kind::Role { role: Role::Leader, .. } => {
                leaders.insert(host);
            }
            Kind::Role { .. } | Kind::Down => {
                leaders.remove(&host);
            }
            _ => continue,
        }
        spans.extend(unleased_since.remove(&host).map(|since| (since, event.at)));
    }
    spans.extend(unleased_since.into_values().map(|since| (since, end)));
    spans
}
