//! Follows the founding of a cluster from a snapshot. The snapshot covers the first entry before any quorum has that
//! entry, so a founder's crash may void the entry.

use std::sync::Arc;

use lictor_core::id::{Index, Term, WriteSeq};
use lictor_core::raft::{Configuration, Entry, Payload, Raft};

use super::Watcher;
use super::mirror::Mark;
use crate::require;
use crate::world::event_log::name;

impl Watcher {
    /// Records the first entry if this server has just started a log from a snapshot, and returns whether it has.
    pub(crate) fn follow_founding(&mut self, number: usize, raft: &Raft) -> Result<bool, String> {
        let first = Index(1);
        if raft.log().base().index != first || raft.persisted_seq() > WriteSeq(0) || self.servers[number].base == first
        {
            return Ok(false);
        }
        require!(
            self.servers.iter().all(|server| server.log.is_empty()),
            "bootstrap/one-founder",
            [Server(number), Snapshot],
            "{} founded a cluster, although another server has a log",
            name(number)
        );
        let payload = Payload::Configuration(Configuration::clone(raft.members()));
        let entry = Entry { index: first, term: Term(1), payload };
        self.committed = vec![Mark::of(&entry)];
        self.committed_configurations = vec![(first, Arc::clone(raft.members()))];
        self.servers[number].push(&entry, Mark::of(&entry));
        self.servers[number].base = first;
        Ok(true)
    }

    /// Returns whether a quorum has committed an entry.
    pub(super) fn is_founded(&self) -> bool {
        !self.committed_by_term.is_empty()
    }
}
