//! The leader's decisions at the last step of a restore.

use crate::agent::Agent;
use crate::api::Error;
use crate::api::snapshot::{Step, accepts_foreign, generation_of};
use crate::protocol::Protocol;
use crate::state::store::{Command, Provenance, index_at};

impl Agent {
    /// Completes the last step of a conditional restore, so that no index of a lost cluster is repeated. Leaves any
    /// other command unchanged.
    ///
    /// # Errors
    /// Fails if another cluster's snapshot would replace data, and the operator has not confirmed that. Also fails if
    /// the restore would rebuild a cluster that cannot skip indexes yet.
    pub(super) fn complete_restore(&mut self, command: &mut Command) -> Result<(), Error> {
        let Command::Restore { id, step } = command else { return Ok(()) };
        let (Step::Finish { pieces } | Step::Rebuild { pieces, .. }) = *step else { return Ok(()) };
        // Only the leader chooses an index.
        *step = Step::Finish { pieces };
        if generation_of(*id).is_none() {
            return Ok(());
        }

        // The restore would also replace the writes that are not applied yet.
        let log = self.raft.log();
        let ahead = self.lookahead.store(self.raft.status().term, &self.store, |index| log.from(index));
        // Without a complete upload, the step is a retry, or fails when it is applied.
        let Some(snapshot) = ahead.staged_provenance(*id, pieces) else { return Ok(()) };
        if !accepts_foreign(*id) {
            Provenance::from_cluster(self.view.origin(), self.raft.members(), ahead).admit(&snapshot)?;
        }

        let is_from_other_log = ahead.staged(*id).is_some_and(|image| !ahead.continues(image));
        if !is_from_other_log {
            return Ok(());
        }
        if self.store.protocol() < Protocol::V15 {
            // A cluster with data has issued its own fencing tokens, and may need a restore in the middle of an upgrade.
            let must_wait = self.cx.config.protocol >= Protocol::V15 && !ahead.has_data();
            return if must_wait { Err(self.not_yet(Protocol::V15)) } else { Ok(()) };
        }
        if let Some(time_of_day) = self.cx.config.time_of_day(self.cx.now) {
            *step = Step::Rebuild { pieces, min_index: index_at(time_of_day) };
        }
        Ok(())
    }
}
