//! Suspension of a running server whose durable state has been lost.
//!
//! The server's memory still has the term, the vote and the log, so the application can store them again. Until then,
//! the server must make no promise that a restart would forget: it does not lead, vote or acknowledge entries. It still
//! follows heartbeats, so that it knows the leader. Its log does not change.

use super::message::MessageKind;
use super::{Raft, Role, StepDown};
use lictor_base::id::WriteSeq;
use lictor_base::time::Instant;

impl Raft {
    /// Suspends this server. A leader steps down, and asks the most up-to-date voter to take over.
    ///
    /// A suspended server ignores [`handle_persisted`](Self::handle_persisted).
    pub fn suspend(&mut self, now: Instant) {
        self.advance_clock(now);
        self.is_suspended = true;
        self.outbox.clear();
        self.chunks.clear();

        // Votes and acknowledgements wait for the latest write, so one unconfirmed write holds all of them back.
        self.write_again();
        self.abdicate(StepDown::Suspended);
        self.role = Role::Follower;
    }

    /// Ends a suspension. The state of all writes that were confirmed earlier must be durable again.
    pub fn resume(&mut self, now: Instant) {
        self.advance_clock(now);
        self.is_suspended = false;

        // The confirmation of this write replaces the ones that were ignored.
        self.write_again();
        if self.is_sole_voter() {
            self.election_deadline = self.now;
        } else {
            self.arm_election();
        }
    }

    /// Returns whether this server must ignore a message because of a suspension.
    pub(super) const fn is_suspended_for(&self, message: &MessageKind) -> bool {
        self.is_suspended && !matches!(message, MessageKind::Heartbeat { .. })
    }

    /// Requests a write, unless this server has never written anything.
    fn write_again(&mut self) {
        if self.stable.last_seq() > WriteSeq(0) {
            self.stable.request_write();
        }
    }
}
