//! Reports the key changes that a cluster has committed. External test harnesses use these reports to check their own
//! clients.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::api::session::Session;
use lictor_core::id::{CallId, Index, SessionId};
use lictor_core::time::{Duration, Instant};

use super::Cluster;
use crate::world::kernel::World;
use crate::world::kernel::effect::Effect;

/// How long a write with an unknown outcome is still considered a possible cause of key changes.
const UNKNOWN_OUTCOME_TIME: Duration = Duration::from_secs(180);

/// A committed write of a key, even one that repeats the current value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyChange {
    /// The key.
    pub key: Bytes,
    /// The new value, or `None` if the key was deleted.
    pub value: Option<Bytes>,
    /// The session that holds the key's lock after the change.
    pub holder: Option<SessionId>,
    /// The calls that may have caused the change. The list is empty if the change was caused by the end of a session.
    pub calls: Vec<CallId>,
}

/// A reader of the committed log that collects key changes.
#[derive(Debug, Default)]
pub(super) struct Follower {
    /// The last entry that was processed.
    followed: Index,
    /// Writes that are in flight or have an unknown outcome, with their start times.
    writes: BTreeMap<CallId, (Instant, Vec<Effect>)>,
    holders: BTreeMap<Bytes, SessionId>,
    changes: Vec<KeyChange>,
}

impl Follower {
    pub(super) fn handle_call(&mut self, now: Instant, call: CallId, effects: Vec<Effect>) {
        while self.writes.first_key_value().is_some_and(|(_, (began, _))| now.since(*began) > UNKNOWN_OUTCOME_TIME) {
            self.writes.pop_first();
        }
        if !effects.is_empty() {
            self.writes.insert(call, (now, effects));
        }
    }

    /// Records that a call has ended. Later changes to the store can no longer be attributed to that call.
    pub(super) fn handle_outcome(&mut self, world: &World, call: CallId) {
        self.follow(world);
        self.writes.remove(&call);
    }

    fn follow(&mut self, world: &World) {
        let model = &world.record.model;
        let after = std::mem::replace(&mut self.followed, model.applied());
        if after == self.followed {
            return;
        }
        for (key, version) in &model.writes_after(after) {
            let row = version.row.as_ref();
            let (value, holder) = (row.map(|row| &row.value), row.and_then(|row| row.holder));
            let previous = match holder {
                Some(session) => self.holders.insert(key.clone(), session),
                None => self.holders.remove(key),
            };
            let end = previous.and_then(|session| model.sessions.record(session)?.ended);
            let is_session_end = end.is_some_and(|(index, _)| index == version.index);
            let explains =
                |effects: &[Effect]| !is_session_end && effects.iter().any(|effect| effect.explains(key, value));
            let calls =
                self.writes.iter().filter(|(_, (_, effects))| explains(effects)).map(|(call, _)| *call).collect();
            self.changes.push(KeyChange { key: key.clone(), value: value.cloned(), holder, calls });
        }
    }
}

impl Cluster {
    /// Creates an empty network for use with external clients. The caller is responsible for checking those clients.
    ///
    /// The cluster keeps no history of calls, and does not compare replies with a model. It still checks raft's safety
    /// and the expiry of sessions. All agents must belong to one datacenter. Host `n` may have a loopback address that
    /// ends in `.n`.
    #[must_use]
    pub fn for_external_clients(seed: u64) -> Self {
        let mut cluster = Self::new(seed);
        cluster.follower = Some(Follower::default());
        cluster
    }

    /// Removes and returns the key changes committed since the last call, oldest first.
    ///
    /// # Panics
    /// Panics if the cluster was not created by [`for_external_clients`](Self::for_external_clients).
    pub fn take_changes(&mut self) -> Vec<KeyChange> {
        let follower = self.follower.as_mut().expect("only a cluster for external clients records its changes");
        follower.follow(&self.world);
        std::mem::take(&mut follower.changes)
    }

    /// Returns the index of the last committed log entry.
    #[must_use]
    pub fn committed_index(&self) -> Index {
        self.world.record.model.applied()
    }

    /// Returns a session if it exists according to the committed log.
    #[must_use]
    pub fn committed_session(&self, id: SessionId) -> Option<&Session> {
        let record = self.world.record.model.sessions.record(id)?;
        record.ended.is_none().then_some(&record.session)
    }
}
