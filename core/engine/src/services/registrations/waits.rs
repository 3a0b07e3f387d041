//! The calls that wait until their changes are in the catalog.
//!
//! Waiting is a convenience for clients that read what they have just registered, so a call succeeds however its wait
//! ends. Once a wait has expired or its write has failed, waiting is *suspended* until a write succeeds in time. An
//! outage of the servers therefore delays a client once, and not on every call.

use std::collections::BTreeMap;

use super::item::Item;
use crate::id::Ticket;
use crate::time::{Deadlines, Duration, Instant};

/// The longest time that a call waits for the catalog.
const MAX_WAIT: Duration = Duration::from_millis(500);

/// The waiting calls.
///
/// Invariant: `remaining` counts each call's entries in `changes`, and `deadlines` has the same calls. No call waits
/// while waiting is suspended.
#[derive(Debug, Default)]
pub(super) struct Waits {
    /// The awaited revisions of each item. No list is empty.
    changes: BTreeMap<Item, Vec<(u64, Ticket)>>,
    remaining: BTreeMap<Ticket, usize>,
    deadlines: Deadlines<Ticket>,
    /// The calls whose wait has ended in this batch.
    ended: Vec<Ticket>,
    is_suspended: bool,
}

impl Waits {
    /// Makes a call wait for these revisions of items. Returns whether the call waits.
    pub(super) fn begin(&mut self, now: Instant, ticket: Ticket, changes: Vec<(Item, u64)>) -> bool {
        if self.is_suspended || changes.is_empty() {
            return false;
        }

        self.remaining.insert(ticket, changes.len());
        self.deadlines.set(ticket, now + MAX_WAIT);
        for (item, revision) in changes {
            self.changes.entry(item).or_default().push((revision, ticket));
        }
        true
    }

    /// Records that the catalog has all changes of an item up to `revision`.
    pub(super) fn confirm(&mut self, item: &Item, revision: u64) {
        let Some(awaited) = self.changes.get_mut(item) else { return };
        for (_, ticket) in awaited.extract_if(.., |(wanted, _)| *wanted <= revision) {
            let remaining = self.remaining.get_mut(&ticket).expect("an awaited change belongs to a waiting call");
            *remaining -= 1;
            if *remaining == 0 {
                self.remaining.remove(&ticket);
                self.deadlines.clear(&ticket);
                self.ended.push(ticket);
            }
        }

        if awaited.is_empty() {
            self.changes.remove(item);
        }
    }

    /// Records a successful write, which took `elapsed`.
    pub(super) fn handle_written(&mut self, items: &[(Item, u64)], elapsed: Duration) {
        if elapsed < MAX_WAIT {
            self.is_suspended = false;
        }
        for (item, revision) in items {
            self.confirm(item, *revision);
        }
    }

    /// Records that the servers have refused an item. The periodic retries of a refused item have no waiting call, and
    /// must not suspend the waits of other clients.
    pub(super) fn handle_refused(&mut self, item: &Item, revision: u64) {
        if self.changes.get(item).is_some_and(|awaited| awaited.iter().any(|(wanted, _)| *wanted <= revision)) {
            self.give_up();
        }
    }

    /// Ends all waits, and suspends waiting if there were any.
    pub(super) fn give_up(&mut self) {
        self.is_suspended |= !self.remaining.is_empty();
        self.end_all();
    }

    pub(super) fn end_all(&mut self) {
        self.changes.clear();
        while let Some((ticket, _)) = self.remaining.pop_first() {
            self.deadlines.clear(&ticket);
            self.ended.push(ticket);
        }
    }

    /// Returns the calls whose wait has ended.
    pub(super) fn take_ended(&mut self, now: Instant) -> Vec<Ticket> {
        if self.poll_timeout().is_some_and(|deadline| deadline <= now) {
            lictor_base::reached!("a call stops waiting for its catalog write");
            self.give_up();
        }
        std::mem::take(&mut self.ended)
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.deadlines.next()
    }

    /// Panics if an invariant does not hold.
    pub(super) fn assert_invariants(&self) {
        let mut counts: BTreeMap<Ticket, usize> = BTreeMap::new();
        for (item, awaited) in &self.changes {
            assert!(!awaited.is_empty(), "{item:?} has an empty list of awaited revisions");
            for (_, ticket) in awaited {
                *counts.entry(*ticket).or_default() += 1;
            }
        }
        assert_eq!(self.remaining, counts, "a call's count differs from the changes that it awaits");

        for ticket in self.remaining.keys() {
            assert!(self.deadlines.get(ticket).is_some(), "the waiting call {ticket:?} has no deadline");
        }
        assert_eq!(self.deadlines.len(), self.remaining.len(), "a call has a deadline but does not wait");
        assert!(!self.is_suspended || self.remaining.is_empty(), "a call waits while waiting is suspended");
    }
}
