//! Stores the changes to services and checks, until the files match the agent's memory.
//!
//! A change takes effect in memory first. Its write begins once all earlier changes to the same services and checks are
//! durable, so the order in `change.rs` always starts from a complete state. Unrelated changes do not wait for each other.
//!
//! A change that finds the disk full fails its calls, but stays queued and is retried. Later changes to the same service
//! merge into the queued one. A deregistration thus leaves only deletions, which need no space.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::Registrations;
use super::change::Change;
use super::persisted::StateFileChange;
use super::schedule::Due;
use super::sync::Item;
use crate::disk::file::JobOutcome;
use crate::id::Ticket;
use crate::time::{Duration, Instant};

/// The time between two attempts to write to a full disk.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The number of queued changes to single services and checks at which a full disk stops further registrations.
const MAX_BACKLOG: usize = 16_384;

/// The changes that are not durable yet, numbered in the order of their requests.
///
/// Invariant: a change is in at most one of `ready`, `writing` and `failed`. A change in none of them waits for an
/// earlier one. A change in `writing` or `failed` waits for no other.
#[derive(Debug, Default)]
pub(super) struct Writer {
    queued: BTreeMap<u64, Queued>,
    /// The items of all queued changes, each with the number of its change.
    by_item: BTreeSet<(Item, u64)>,
    /// The changes that may be able to begin.
    ready: BTreeSet<u64>,
    writing: BTreeSet<u64>,
    /// The changes that have found the disk full, in the order of their next attempts.
    failed: VecDeque<u64>,
    /// The failed change that was last retried to find out whether the disk has space.
    probe: Option<u64>,
    last_number: u64,
    /// The changes to files that the agent found obsolete at its start. They precede all others, and are not retried.
    pub(super) obsolete: Vec<StateFileChange>,
}

#[derive(Debug, Default)]
struct Queued {
    change: Change,
    /// The calls that wait for the change.
    tickets: Vec<Ticket>,
}

impl Writer {
    /// Returns whether a check has a change whose write has yet to begin.
    pub(super) fn delays_check(&self, id: &str) -> bool {
        self.previous(&Item::Check(id.to_owned()), u64::MAX).is_some_and(|number| !self.writing.contains(&number))
    }

    pub(super) fn is_writing(&self) -> bool {
        !self.writing.is_empty()
    }

    /// Returns the last change to `item` before the change `number`.
    fn previous(&self, item: &Item, number: u64) -> Option<u64> {
        self.by_item.range((item.clone(), 0)..(item.clone(), number)).next_back().map(|(_, found)| *found)
    }

    /// Returns the first change to `item` after the change `number`.
    fn next(&self, item: &Item, number: u64) -> Option<u64> {
        self.by_item.range((item.clone(), number + 1)..(item.clone(), u64::MAX)).next().map(|(_, found)| *found)
    }

    /// Returns the change `number`, and all changes that repeated applications of `step` reach from it.
    fn chain(&self, number: u64, step: fn(&Self, &Item, u64) -> Option<u64>) -> BTreeSet<u64> {
        let mut found = BTreeSet::new();
        let mut open = vec![number];
        while let Some(number) = open.pop() {
            if found.insert(number) {
                open.extend(self.queued[&number].change.items.iter().filter_map(|item| step(self, item, number)));
            }
        }
        found
    }

    /// Removes and returns a ready change that waits for no other.
    fn pop_ready(&mut self) -> Option<u64> {
        loop {
            let number = self.ready.pop_first()?;
            if self.queued[&number].change.items.iter().all(|item| self.previous(item, number).is_none()) {
                return Some(number);
            }
        }
    }

    /// Forgets a durable change, and returns its calls.
    pub(super) fn complete(&mut self, number: u64) -> Vec<Ticket> {
        self.writing.remove(&number);
        let Some(Queued { change, tickets }) = self.queued.remove(&number) else { return Vec::new() };
        for item in change.items {
            self.ready.extend(self.next(&item, number));
            self.by_item.remove(&(item, number));
        }

        if self.probe == Some(number) {
            self.ready.extend(self.failed.drain(..));
        }
        tickets
    }

    /// Keeps a change for a retry. Returns its calls, and those of the changes that wait for it.
    fn fail(&mut self, number: u64) -> Vec<Ticket> {
        let mut tickets = Vec::new();
        if !self.writing.remove(&number) {
            return tickets;
        }

        self.failed.push_back(number);
        for number in self.chain(number, Self::next) {
            tickets.append(&mut self.queued.get_mut(&number).expect("a chain has only queued changes").tickets);
        }
        tickets
    }

    /// Panics if an invariant does not hold.
    pub(super) fn assert_invariants(&self) {
        let mut scheduled = BTreeSet::new();
        for number in self.ready.iter().chain(&self.writing).chain(&self.failed) {
            assert!(self.queued.contains_key(number), "change {number} is scheduled but not queued");
            assert!(scheduled.insert(*number), "change {number} is scheduled twice");
        }

        // The index is sorted by item and then by number, so an entry directly follows the one that it waits for.
        let mut blocked = BTreeSet::new();
        let mut last_item = None;
        for (item, number) in &self.by_item {
            let has_item = self.queued.get(number).is_some_and(|queued| queued.change.items.contains(item));
            assert!(has_item, "the index lists {item:?} for change {number}, which lacks it");
            if last_item == Some(item) {
                blocked.insert(*number);
            }
            last_item = Some(item);
        }
        let items: usize = self.queued.values().map(|queued| queued.change.items.len()).sum();
        assert_eq!(self.by_item.len(), items, "the index lacks an item of a queued change");

        for number in self.queued.keys() {
            assert!(*number <= self.last_number, "the number of change {number} would be used again");
            assert!(scheduled.contains(number) || blocked.contains(number), "change {number} would never begin");
        }
        for number in self.writing.iter().chain(&self.failed) {
            assert!(!blocked.contains(number), "change {number} has overtaken an earlier change to the same item");
        }
    }
}

impl Registrations {
    /// Returns whether so many changes wait for disk space that further registrations must be refused.
    pub(crate) fn is_backlog_full(&self) -> bool {
        !self.writer.failed.is_empty() && self.writer.by_item.len() >= MAX_BACKLOG
    }

    /// Queues a change. Returns `false` if the files already match. Otherwise, [`Self::finish_write`] returns the ticket.
    pub(crate) fn store(&mut self, change: Change, ticket: Option<Ticket>) -> bool {
        let writer = &mut self.writer;
        // A repeated removal changes nothing in memory, but must wait for the files of the first one.
        let latest = change.items.iter().filter_map(|item| writer.previous(item, u64::MAX)).max();
        if latest.is_none() && !change.has_files() {
            return false;
        }

        let is_open = |number: &u64| !writer.writing.contains(number);
        let mergeable = latest.filter(is_open).filter(|number| writer.queued[number].change.can_merge(&change));
        let number = mergeable.unwrap_or(writer.last_number + 1);
        writer.last_number = writer.last_number.max(number);
        writer.by_item.extend(change.items.iter().map(|item| (item.clone(), number)));
        let queued = writer.queued.entry(number).or_default();
        queued.change.merge(change);
        queued.tickets.extend(ticket);

        // The disk may have space again, so the call gets an attempt of its own.
        let needed = writer.chain(number, Writer::previous);
        writer.failed.retain(|number| !needed.contains(number));
        writer.ready.extend(needed.difference(&writer.writing));
        true
    }

    /// Begins the next write. Returns its number and its file operations, of which there may be none.
    pub(crate) fn poll_write(&mut self) -> Option<(u64, Vec<StateFileChange>)> {
        if !self.writer.obsolete.is_empty() {
            self.writer.last_number += 1;
            return Some((self.writer.last_number, std::mem::take(&mut self.writer.obsolete)));
        }

        let number = self.writer.pop_ready()?;
        self.writer.writing.insert(number);
        let change = self.writer.queued[&number].change.clone();
        let files = self.ordered_files(&change);
        if files.len() > 1 {
            lictor_base::reached!("an agent begins to store a registration that spans several files");
        }
        Some((number, files))
    }

    /// Ends a write. Returns the calls that must be answered with `outcome`.
    pub(crate) fn finish_write(&mut self, now: Instant, number: u64, outcome: JobOutcome) -> Vec<Ticket> {
        if outcome == JobOutcome::Done {
            return self.writer.complete(number);
        }

        if !self.schedule.is_set(&Due::RetryWrite) {
            self.schedule.set(Due::RetryWrite, now + RETRY_INTERVAL);
        }
        self.writer.fail(number)
    }

    /// Retries all changes and check states that have found the disk full.
    pub(crate) fn retry_all_writes(&mut self) {
        self.writer.ready.extend(self.writer.failed.drain(..));
        self.retry_all_states();
    }

    /// Retries one failed change. The others follow if that write succeeds.
    pub(super) fn retry_write(&mut self) {
        self.writer.probe = self.writer.failed.pop_front();
        self.writer.ready.extend(self.writer.probe);
    }
}
