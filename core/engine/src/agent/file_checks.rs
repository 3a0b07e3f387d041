//! Connects the checks of a server's files to raft. `storage/integrity.rs` judges the reports.

use super::Agent;
use super::storage::Memory;
use crate::disk::file::{FileCheck, FileReport, Integrity, JobOutcome};

impl Agent {
    /// Returns a request to examine the files that this server relies on, or `None` on a client agent. The driver answers
    /// with [`Input::Files`](crate::io::Input::Files).
    #[must_use]
    pub fn file_check(&self) -> Option<FileCheck> {
        self.cx.config.server.then(|| self.storage.file_check(&self.cx))
    }

    /// Returns whether a restart would find this server's state, as of the last check. A driver should let a rewrite finish
    /// before it stops the agent.
    #[must_use]
    pub const fn integrity(&self) -> Integrity {
        self.storage.integrity()
    }

    pub(super) fn handle_files(&mut self, report: FileReport) {
        // Failing these tasks only once per check limits the rate of their retries.
        for id in self.cx.take_refused_file_tasks() {
            self.handle_file_task(id, JobOutcome::Vanished);
        }

        let was_suspended = self.storage.is_suspended();
        let findings = self.storage.handle_files(&mut self.cx, report);
        match (was_suspended, self.storage.is_suspended()) {
            (false, true) => self.raft.suspend(self.cx.now),
            (true, false) => self.raft.resume(self.cx.now),
            _ => {}
        }

        if let Some(findings) = findings {
            let memory = Memory { meta: &self.raft.snapshot_meta(), store: &self.store, log: self.raft.log() };
            self.storage.begin_rewrite(&mut self.cx, &findings, memory);
        }
    }
}
