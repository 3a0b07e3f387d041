//! Records the holders of leases and locks as events with a duration. An event is added when a lease or lock is
//! acquired, and its end time is updated as the run continues.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::id::{Index, SessionId};
use lictor_core::time::Instant;

use super::World;
use crate::world::event_log::{HELD_BY, Kind, Level, name};

/// The event recorder's state for leases and locks.
#[derive(Debug, Default)]
pub(super) struct Holders {
    /// The position of each host's latest lease event in the event log.
    leases: BTreeMap<usize, usize>,
    /// The locked keys. Each key maps to the session that holds it, and to the lock's position in the recorder's list
    /// of events.
    locks: BTreeMap<Bytes, (SessionId, usize)>,
    /// The last log entry whose lock changes have been recorded.
    observed: Index,
    /// The client that created each session.
    pub(super) owners: BTreeMap<SessionId, String>,
}

impl World {
    /// Records the start, the renewal or the early end of a host's lease.
    pub(super) fn log_lease(&mut self, host: usize) {
        if !self.records(Level::All) {
            return;
        }
        let (now, clock) = (self.now, &self.hosts[host].clock);
        // A sole voter needs no lease: no other server can be elected.
        let lease = self.agent(host).map(|agent| (agent.raft().lease_until(), agent.raft_status().term));
        let lease = lease.filter(|(until, _)| clock.local(now) < *until && *until < Instant::NEVER);
        let lease = lease.map(|(until, term)| (clock.world(until), term));
        let Some(recorder) = &mut self.recorder else { return };
        if let Some(place) = recorder.holders.leases.get(&host)
            && let Kind::Lease { until } = &mut recorder.events[*place].kind
            && *until > now
        {
            *until = lease.map_or(now, |(until, _)| until);
        } else if let Some((until, term)) = lease {
            recorder.holders.leases.insert(host, recorder.events.len());
            self.log(Kind::Lease { until }, &format!("{} holds a lease in term {term}", name(host)));
        }
    }

    /// Records a change in the rate of a host's clock.
    pub(super) fn log_clock(&mut self, host: usize, drift_ppm: i32) {
        if self.records(Level::All) {
            self.log(Kind::Clock { drift_ppm }, &format!("the clock of {} drifts by {drift_ppm} ppm", name(host)));
            self.log_lease(host);
        }
    }

    /// Records the locks that were acquired or lost. Processes the entries that were committed since the last call.
    pub(super) fn log_locks(&mut self) {
        let (Some(recorder), model) = (&mut self.recorder, &self.record.model) else { return };
        let after = std::mem::replace(&mut recorder.holders.observed, model.applied());
        if after == model.applied() {
            return;
        }
        let versions = model.versions_after(after);
        let mut changes: Vec<_> =
            versions.map(|(key, new)| (new.index, key.clone(), new.row.as_ref().and_then(|row| row.holder))).collect();
        changes.sort_by_key(|(index, ..)| *index);
        for (index, key, holder) in changes {
            self.log_holder(index, key, holder);
        }
    }

    fn log_holder(&mut self, index: Index, key: Bytes, holder: Option<SessionId>) {
        let Some(recorder) = &mut self.recorder else { return };
        let Holders { locks, owners, .. } = &mut recorder.holders;
        if locks.get(&key).map(|(session, _)| *session) == holder {
            return;
        }
        if let Some((_, place)) = locks.remove(&key) {
            recorder.events[place].kind = Kind::Lock { until: self.now };
        }
        let Some(session) = holder else { return };
        let owner = owners.get(&session).map_or_default(|owner| format!("{owner} with "));
        let text = format!("{:?}{HELD_BY}{owner}session {session} from index {index}", String::from_utf8_lossy(&key));
        locks.insert(key, (session, recorder.events.len()));
        self.push(Kind::Lock { until: Instant::NEVER }, Vec::new(), text);
    }
}
