//! Asserts that the indexes of the call table agree with its open calls.

use std::collections::BTreeSet;

use super::{Caller, Calls, OpenCall, Stage};
use crate::id::Ticket;

impl Calls {
    /// Panics unless the table is consistent. Call this only between batches.
    pub(in crate::agent) fn assert_invariants(&self) {
        assert!(self.replies.is_empty(), "a reply was not sent with its batch");
        assert!(self.probes.is_empty(), "a probe was not answered with its batch");

        assert_eq!(self.by_caller.len(), self.open.len(), "callers and open calls differ in number");
        for (ticket, open) in &self.open {
            assert_eq!(self.by_caller.get(&open.caller), Some(ticket), "a caller does not lead to its call");
            assert!(*ticket <= self.last, "a ticket would be assigned twice");
        }

        self.assert_stages_are_listed();
        self.assert_waits_can_end();
        self.assert_nothing_outlives_its_call();
    }

    /// Asserts that the lookup table of each stage holds exactly the calls in that stage.
    fn assert_stages_are_listed(&self) {
        let mut listed = 0;
        for (&ticket, open) in &self.open {
            let is_listed = match &open.stage {
                Stage::Held => self.held.contains_key(&ticket),
                Stage::Authorizing(id) => self.authorizing.contains_key(&(id.clone(), ticket)),
                Stage::Proposed(at) => self.proposed.get(&(at.index, at.term)) == Some(&ticket),
                Stage::Confirming(round) => self.confirming.contains_key(&(*round, ticket)),
                Stage::CatchingUp(index) => self.catching_up.contains_key(&(*index, ticket)),
                Stage::Forwarded(attempt) => self.links.calls.contains_key(&(attempt.to, ticket)),
                Stage::Queued(turn) => self.queued.contains_key(&(*turn, ticket)),
                _ => continue,
            };
            assert!(is_listed, "a call is missing from the table of its stage {:?}", open.stage);
            listed += 1;
        }

        let entries = self.held.len()
            + self.authorizing.len()
            + self.proposed.len()
            + self.confirming.len()
            + self.catching_up.len()
            + self.links.calls.len()
            + self.queued.len();
        assert_eq!(entries, listed, "the table of a stage holds a call that has left the stage");

        for ticket in self.watches.calls() {
            let stage = self.get(ticket).map(|open| &open.stage);
            assert_eq!(stage, Some(&Stage::Blocked), "a call has a watch, but is not blocked");
        }
    }

    /// Asserts that each call has a deadline, unless a table or a state machine is responsible for waking it.
    fn assert_waits_can_end(&self) {
        let joined: BTreeSet<Ticket> = self.streams.values().flatten().copied().collect();

        let mut deadlines = 0;
        for (ticket, open) in &self.open {
            let has_deadline = self.deadlines.get(ticket).is_some();
            let needs_deadline = match open.stage {
                Stage::Forwarded(_)
                | Stage::Proposed(_)
                | Stage::Queued(_)
                | Stage::CatchingUp(_)
                | Stage::FailingOver(_)
                | Stage::Copying
                | Stage::Pending => false,
                Stage::Syncing => !open.awaits_catalog,
                Stage::Postponed => !joined.contains(ticket),
                _ => true,
            };
            assert!(has_deadline || !needs_deadline, "a call in the stage {:?} could wait forever", open.stage);
            deadlines += usize::from(has_deadline);
        }

        assert_eq!(self.deadlines.len(), deadlines, "a deadline has outlived its call");
    }

    /// Asserts that closing a call has released everything that the call held.
    fn assert_nothing_outlives_its_call(&self) {
        let calls = || self.open.values().map(Box::<OpenCall>::as_ref);
        self.memory.assert_holds(calls().filter_map(|open| open.charge));
        self.uploads.assert_invariants();

        let writes = calls().filter_map(|open| open.write.as_ref());
        self.write_ids.assert_holds(writes.filter(|write| write.is_own()).map(|write| write.id));

        self.permissions.assert_invariants(|ticket| self.open.contains_key(&ticket));
        self.internal.assert_invariants(|id| self.by_caller.contains_key(&Caller::Internal(id)));

        for caller in self.audited.keys() {
            assert!(self.by_caller.contains_key(caller), "an audit entry has outlived its call");
        }
        for (_, ticket) in &self.key_watches {
            assert!(self.open.contains_key(ticket), "a forwarded watch has outlived its call");
        }
        for (_, ticket) in self.streams.keys() {
            assert!(self.open.contains_key(ticket), "a shared read has outlived its call");
        }
    }
}
