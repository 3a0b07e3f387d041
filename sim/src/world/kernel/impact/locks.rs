//! Counts the locks whose session has ended without being destroyed.
//!
//! Such a lock is *abandoned* if a workload has caused the end on purpose: it has stopped renewing the session, or has failed
//! or removed the session's check. Otherwise the lock is *lost*.

use lictor_core::api::{Request, Response, session};
use lictor_core::exec::layout::DEFAULT_PREFIX;
use lictor_core::id::SessionId;
use lictor_core::store::Command;
use lictor_figures::{Event, KEY_PREFIX};

use crate::world::kernel::oracle::model::Version;
use crate::world::kernel::{Answer, World};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Lost,
    Abandoned,
}

impl World {
    /// Records that a workload may let a session expire. The next renewal that succeeds or fails takes this back.
    pub(crate) fn abandon_session(&mut self, id: SessionId) {
        self.meter.abandoned.insert(id);
    }

    /// Learns from an answer whether a client wants to keep a session.
    pub(super) fn follow_session(&mut self, request: &Request, answer: &Answer, has_failed: bool) {
        let is_renewed = matches!(answer, Answer::Reply(Ok(Response::Renewed(_))));
        let (id, is_wanted) = match request {
            Request::Session(session::Request::Renew { id }) if is_renewed || has_failed => (id, true),
            Request::Session(session::Request::Destroy { id }) if !has_failed => (id, false),
            _ => return,
        };
        let Some(id) = SessionId::parse(id) else { return };
        if self.record.model.latest().session(id).is_none() {
            return;
        }
        if is_wanted {
            self.meter.abandoned.remove(&id);
        } else {
            self.abandon_session(id);
        }
    }

    /// Reports the lost locks to the meter, and counts the abandoned ones. The keys of remote execution are not locks, and
    /// the application of `steady` reports its own.
    pub(super) fn count_ended_locks(&mut self) {
        let model = &self.record.model;
        let is_lock =
            |key: &[u8]| ![DEFAULT_PREFIX, KEY_PREFIX].iter().any(|prefix| key.starts_with(prefix.as_bytes()));
        let changes = model.all_keys().filter(|key| is_lock(key)).flat_map(|key| model.versions(key).windows(2));
        let endings: Vec<Ending> = changes.filter_map(|pair| self.ending(&pair[0], &pair[1])).collect();
        for ending in endings {
            match ending {
                Ending::Lost => self.tell_meter(Event::OtherLockLost),
                Ending::Abandoned => self.stats.impact.abandoned_locks += 1,
            }
        }
    }

    /// Returns how a lock has ended between two versions of its key, or `None` if it has not, or by request.
    fn ending(&self, before: &Version, after: &Version) -> Option<Ending> {
        let model = &self.record.model;
        let holder = before.row.as_ref()?.holder?;
        let step = model.step(after.index);
        if step.state.session(holder).is_some() {
            return None;
        }

        let is_on_purpose = match &step.command {
            Some(Command::DestroySession { expired: false, .. }) => return None,
            // The holder of a lock from a snapshot may never have existed in this cluster.
            Some(Command::DestroySession { expired: true, .. }) => {
                self.meter.abandoned.contains(&holder) || model.restores().contains(&before.index)
            }
            // Only clients send these.
            Some(Command::Txn(_) | Command::Restore { .. }) => true,
            // Only clients write a node that has no agent.
            _ => model.step(before.index).state.session(holder).is_some_and(|it| !self.is_agent_node(&it.node)),
        };
        Some(if is_on_purpose { Ending::Abandoned } else { Ending::Lost })
    }

    /// Returns whether a node has the name of a current or former agent.
    fn is_agent_node(&self, node: &str) -> bool {
        let number = node.strip_prefix(['n', 'N']).and_then(|number| number.parse::<usize>().ok());
        number.is_some_and(|number| (1..=self.host_of.len()).contains(&number))
    }
}
