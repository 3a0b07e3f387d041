//! The state of anti-entropy, which keeps the servers' catalog in sync with this agent's registrations.
//!
//! The local registrations are authoritative, and the agent writes each change to the catalog immediately. The agent
//! also runs a periodic *comparison*, which reads all catalog entries for its node and repairs any differences. A
//! comparison registers entries that are missing or different, and deregisters unknown ones. It leaves three things
//! unchanged: the gossip health check, the built-in service that lists the servers, and the tags of services that
//! enable tag override.
//!
//! - A comparison starts only when all writes have been answered, and no write starts until its reads have been
//!   answered. The reads therefore reflect all earlier writes.
//! - The node is written first, on its own, with the agent's token. Later writes use their own tokens and leave the
//!   node unchanged.
//! - Writes for one service are sequential: first the service, then its checks.
//! - After a failure, nothing is written until a comparison succeeds, because the outcome of the failed write is
//!   unknown. `backoff.rs` brings that comparison forward when the cause of the failure ends.
//! - The number of pending requests is limited.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::backoff::{Backoff, Cause};
pub(super) use super::item::{Item, folded};
use super::waits::Waits;
use crate::api::Error;
use crate::api::catalog::{Check, NodeServices};
use crate::case::same_name;
use crate::id::Term;
use crate::id::Ticket;
use crate::rng::Rng;
use crate::time::{Duration, Instant};

/// The retry delay after a failure (Consul's `syncRetryIntv`). Random jitter of up to the same length is added.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);
/// The maximum random delay before the agent syncs with the catalog once the cluster has a leader again (Consul's
/// `syncStaggerIntv`).
const MAX_STAGGER: Duration = Duration::from_secs(2);
/// The minimum interval between full comparisons with the catalog. It applies when the outcome of a write, or a return to
/// the gossip pool, makes the agent compare ahead of schedule.
const RECHECK_PAUSE: Duration = Duration::from_secs(1);
/// The minimum delay between a failure and the retry that a check result or a client's change triggers.
const RESULT_PAUSE: Duration = Duration::from_secs(2);
/// A fallback timeout for requests, which normally fail much earlier.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of pending writes.
pub(super) const MAX_WRITES: usize = 8;
/// The maximum number of checks in one write.
pub(super) const MAX_WRITE_CHECKS: usize = 64;
/// The maximum total size of the checks that are batched into one catalog write. It keeps the write below the size
/// limit for registrations. A single check may be larger than this.
pub(super) const MAX_WRITE_BYTES: usize = 256 << 10;
/// The maximum number of deregistered items that await removal from the catalog. The limit is needed because clients
/// can keep deregistering items while the servers are unreachable.
const MAX_DEREGISTERED: usize = 1 << 17;
/// The cluster size above which agents sync with the catalog less often.
const SMALL_CLUSTER: usize = 128;

/// An item that was deregistered locally and may still be in the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Deregistered {
    /// The token that the item was registered with, or an empty string for the default token.
    pub(super) token: String,
    /// Whether the deregistration uses the service's or check's own token instead of the agent's token. This is set if
    /// the servers have denied the agent's token. It is also set if the catalog never confirmed the registration.
    pub(super) uses_own_token: bool,
    /// For a check, the ID of the service that it belonged to.
    pub(super) service: String,
}

/// The known state of the node's row in the catalog. Every registration includes the node, and changing the row
/// requires `node:write`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeRow {
    /// The node's row in the catalog is missing or out of date. The agent must write the node before any service or
    /// check.
    Differs,
    /// The node's row in the catalog is up to date. A registration can repeat the unchanged node data without write
    /// permission for the node.
    Same,
    /// The agent's token may not write the node's catalog row. Service and check registrations still include the node,
    /// because they have their own tokens, which may be allowed to write it.
    Refused,
    /// Writing the node's catalog row was denied twice: with the agent's token, and with the token of a service or
    /// check. Later registrations therefore ask the servers to skip the node update.
    Keep,
}

/// A write that the servers rejected.
#[derive(Debug)]
struct Refusal {
    /// A message with the rejected item and the servers' reason.
    cause: Arc<str>,
    /// The deregistration record, if the rejected write was a deregistration.
    deregistered: Option<Deregistered>,
    /// Whether reports carry the check's results. A matching row is then no evidence that the check's token works.
    uses_reports: bool,
}

/// A pending write to the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Write {
    /// The ID of the service that this write concerns, or an empty string if the write concerns the node.
    pub(super) service: String,
    /// The items being written, each with its revision.
    pub(super) items: Vec<(Item, u64)>,
    /// Whether the write is a registration rather than a deregistration.
    pub(super) registers: bool,
    /// Whether the write only reports check results (see `reports.rs`).
    pub(super) is_report: bool,
    /// Whether this is the read that precedes the write of an update (see `tag_reads.rs`).
    pub(super) is_tag_read: bool,
    /// The state of this node's catalog entry, as the agent knew it when the write started.
    pub(super) node: NodeRow,
    pub(super) since: Instant,
}

/// An anti-entropy comparison in progress. It tracks the two catalog reads, for services and for checks, and holds
/// their results as they arrive.
#[derive(Debug, Default)]
struct Comparison {
    services: Option<Option<NodeServices>>,
    checks: Option<Vec<Arc<Check>>>,
    numbers: [u64; 2],
    since: Instant,
}

/// The catalog's entries for this node.
#[derive(Debug)]
pub(super) struct CatalogState {
    pub(super) node: Option<NodeServices>,
    pub(super) checks: Vec<Arc<Check>>,
}

/// The next step of anti-entropy.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SyncAction {
    /// Send no request.
    Wait,
    /// Read the node's services and checks from the catalog, using these two request numbers.
    Read([u64; 2]),
    /// Write the next difference to the catalog.
    Write,
}

/// The state of anti-entropy.
///
/// Invariant: every item in `deregistered` is in `dirty`.
#[derive(Debug)]
pub(super) struct Sync {
    /// The items that may be out of date in the catalog, each with the revision of its last change.
    dirty: BTreeMap<Item, u64>,
    deregistered: BTreeMap<Item, Deregistered>,
    /// The checks that have moved to another service, and whose rows may still belong to the former one.
    pub(super) moved: BTreeSet<Item>,
    node: NodeRow,
    /// The services and checks whose last catalog write was rejected. An item leaves this map when the item changes, or
    /// when the catalog turns out to match it. A check that uses reports stays until its own write succeeds.
    refusals: BTreeMap<Item, Refusal>,
    /// The registered items that this agent has written to the catalog at least once.
    written: BTreeSet<Item>,
    /// Whether the results of a refused check are reported with the agent's token.
    pub(super) may_report: bool,
    /// The IDs of the registered checks for which a report is due.
    unreported: BTreeSet<String>,
    pub(super) waits: Waits,
    /// The items that the servers rejected because the catalog already uses their ID for a different service. Before
    /// retrying such an item, the agent removes the conflicting catalog row, using its own token.
    displaced: BTreeSet<Item>,
    /// The reason why the servers rejected the node's registration.
    node_refusal: Option<Arc<str>>,
    /// The error message if the servers rejected the last attempt to read this node's catalog entries.
    read_refusal: Option<Arc<str>>,
    pub(super) last_comparison: Instant,
    writes: BTreeMap<u64, Write>,
    comparison: Option<Comparison>,
    /// Whether the agent's last comparison with the catalog succeeded. A failed catalog write also clears this flag.
    is_consistent: bool,
    pub(super) backoff: Backoff,
    /// The earliest time at which a change may trigger a retry. `None` unless the last failure was transient.
    earliest_retry: Option<Instant>,
    /// Whether a new leader became known while requests were pending. Their failure says nothing about that leader.
    predates_leader: bool,
    /// The number of comparisons that this process has finished, up to 255. A repeat of the first one does not count.
    pub(super) comparisons: u8,
    /// Whether the latest comparison began because of `repeat_at`.
    is_repeating: bool,
    /// The term of the last known leader.
    leader_term: Option<Term>,
    /// Whether the current failure has already been reported.
    unreachable_reported: bool,
    /// Whether the servers rejected a write in the current sync period (first flag) and in the previous one (second
    /// flag). Each full comparison with the catalog starts a new period.
    refused: (bool, bool),
    /// Whether each check gets a write of its own until the next comparison, because the quota has refused several checks
    /// together.
    pub(super) splits_checks: bool,
    next_comparison: Instant,
    /// The time at which another comparison must begin, even if an earlier one has just succeeded.
    repeat_at: Option<Instant>,
    pub(super) revision: u64,
    number: u64,
    pub(super) cluster: usize,
}

impl Sync {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            dirty: BTreeMap::new(),
            deregistered: BTreeMap::new(),
            moved: BTreeSet::new(),
            node: NodeRow::Differs,
            refusals: BTreeMap::new(),
            written: BTreeSet::new(),
            may_report: false,
            unreported: BTreeSet::new(),
            waits: Waits::default(),
            displaced: BTreeSet::new(),
            node_refusal: None,
            read_refusal: None,
            last_comparison: now,
            writes: BTreeMap::new(),
            comparison: None,
            is_consistent: false,
            backoff: Backoff::default(),
            earliest_retry: None,
            predates_leader: false,
            comparisons: 0,
            is_repeating: false,
            leader_term: None,
            unreachable_reported: false,
            refused: (false, false),
            splits_checks: false,
            next_comparison: now,
            repeat_at: None,
            revision: 0,
            number: 0,
            cluster: 1,
        }
    }

    /// Sets the number of agents in the cluster.
    pub(super) fn note_cluster(&mut self, agents: usize) {
        self.cluster = agents;
    }

    /// Marks a changed item for syncing to the catalog. If the servers rejected this item earlier, clears the record of
    /// that rejection, unless the item uses reports.
    pub(super) fn touch(&mut self, item: Item) {
        if !self.uses_reports(&item) {
            self.refusals.remove(&item);
        }
        self.retry(item);
    }

    /// Schedules a service or check to be written to the catalog again. If an earlier write was rejected, the item
    /// stays marked as rejected until the new write succeeds.
    pub(super) fn retry(&mut self, item: Item) {
        self.deregistered.remove(&item);
        self.revision += 1;
        self.dirty.insert(item, self.revision);
    }

    /// Marks an item for removal from the catalog.
    pub(super) fn mark_deregistered(&mut self, item: Item, deregistered: Deregistered) {
        self.written.remove(&item);
        self.cancel_report(&item);

        if self.deregistered.len() >= MAX_DEREGISTERED && !self.deregistered.contains_key(&item) {
            // The next comparison will find the item in the catalog and remove it.
            self.dirty.remove(&item);
            self.moved.remove(&item);
            return;
        }
        self.revision += 1;
        self.dirty.insert(item.clone(), self.revision);
        self.deregistered.insert(item, deregistered);
    }

    /// Makes a call wait until the catalog has the current state of `items`. Returns whether the call waits.
    pub(super) fn await_items(&mut self, now: Instant, ticket: Ticket, items: Vec<Item>) -> bool {
        let changes = items.into_iter().filter_map(|item| self.revision_of(&item).map(|revision| (item, revision)));
        let changes: Vec<_> = changes.collect();
        if !changes.is_empty() && !self.backoff.lacks_contact() {
            self.retry_after_pause(now);
        }
        let is_waiting = self.waits.begin(now, ticket, changes);

        // The servers may be back, so skip the backoff. Another failure suspends waiting, which limits these attempts.
        if is_waiting && !self.is_consistent {
            self.next_comparison = self.next_comparison.min(now);
        }
        is_waiting
    }

    /// Returns whether an item's token is refused, so that reports carry its results.
    pub(super) fn uses_reports(&self, item: &Item) -> bool {
        self.refusals.get(item).is_some_and(|refusal| refusal.uses_reports)
    }

    pub(super) const fn unreported(&self) -> &BTreeSet<String> {
        &self.unreported
    }

    /// Returns the write that reports the current results of `checks`, which are then no longer due.
    pub(super) fn take_report(&mut self, now: Instant, service: String, checks: &[Check]) -> Write {
        let mut items = Vec::new();
        for check in checks {
            self.unreported.remove(&check.id);
            items.push((Item::Check(check.id.clone()), self.revision));
        }
        Write { service, items, registers: true, is_report: true, is_tag_read: false, node: self.node, since: now }
    }

    fn cancel_report(&mut self, item: &Item) {
        if let Item::Check(id) = item {
            self.unreported.remove(id);
        }
    }

    /// Returns whether a check's latest result may still reach the catalog, through a write or a report.
    pub(super) fn is_result_pending(&self, id: &str) -> bool {
        let item = Item::Check(id.to_owned());
        // After a failure, the last report may be lost.
        let is_reporting = self.uses_reports(&item) && (!self.is_consistent || self.is_busy("", Some(&item)));
        self.is_dirty(&item) || self.unreported.contains(id) || is_reporting
    }

    /// Returns whether a change may be waiting for the end of a failure. After a failure, any report may be lost.
    pub(super) fn has_backlog(&self) -> bool {
        !self.dirty.is_empty() || self.node == NodeRow::Differs || self.refusals.values().any(|it| it.uses_reports)
    }

    pub(super) fn is_dirty(&self, item: &Item) -> bool {
        self.dirty.contains_key(item)
    }

    /// Returns whether the item's latest change is still unsynced or was rejected. If so, the catalog row with this ID
    /// may belong to a different service.
    pub(super) fn is_unconfirmed(&self, item: &Item) -> bool {
        self.is_dirty(item) || self.refusals.contains_key(item)
    }

    /// Returns whether only an item's own token may remove its row, which may belong to a different service.
    pub(super) fn may_be_foreign(&self, item: &Item) -> bool {
        // The row of an item whose token has stopped working is still its own, and only the agent's token can remove it.
        let has_lost_token = self.refusals.contains_key(item) && self.written.contains(item);
        self.is_unconfirmed(item) && !has_lost_token
    }

    pub(super) fn deregistered(&self, item: &Item) -> Option<&Deregistered> {
        self.deregistered.get(item)
    }

    /// Replaces the token of a pending removal for which the agent's token must not be used.
    pub(super) fn replace_removal_token(&mut self, item: &Item, token: &str) {
        if let Some(removal) = self.deregistered.get_mut(item).filter(|removal| removal.uses_own_token) {
            token.clone_into(&mut removal.token);
        }
    }

    pub(super) fn deregistered_items(&self) -> Vec<Item> {
        self.deregistered.keys().cloned().collect()
    }

    /// Marks an item as in sync with the catalog.
    pub(super) fn settle(&mut self, item: &Item) {
        self.dirty.remove(item);
        self.deregistered.remove(item);
        self.moved.remove(item);
        self.refusals.remove(item);
        self.cancel_report(item);
        self.waits.confirm(item, self.revision);
    }

    /// Returns the rejected items. If the rejected write was a deregistration, the item comes with its deregistration
    /// record.
    pub(super) fn refused_items(&self) -> Vec<(Item, Option<Deregistered>)> {
        self.refusals.iter().map(|(item, refusal)| (item.clone(), refusal.deregistered.clone())).collect()
    }

    /// Records the local services and checks whose IDs belong to a different service in the catalog. The conflicting
    /// catalog rows must be removed before these items are synced again.
    pub(super) fn set_displaced(&mut self, items: BTreeSet<Item>) {
        self.displaced = items;
    }

    pub(super) fn is_displaced(&self, item: &Item) -> bool {
        self.displaced.contains(item)
    }

    /// Clears the item's *displaced* flag, and returns whether it was set. The flag means that a conflicting catalog
    /// row must be removed before the item is written.
    pub(super) fn take_displaced(&mut self, item: &Item) -> bool {
        self.displaced.remove(item)
    }

    /// Returns the error message if the catalog is out of sync because the servers rejected a request, and `None`
    /// otherwise.
    pub(super) fn failure(&self) -> Option<Arc<str>> {
        let of_item = || self.refusals.values().next().map(|refusal| &refusal.cause);
        self.read_refusal.as_ref().or(self.node_refusal.as_ref()).or_else(of_item).cloned()
    }

    /// Returns the dirty items and their revisions, services first.
    pub(super) fn dirty(&self) -> impl ExactSizeIterator<Item = (&Item, u64)> {
        self.dirty.iter().map(|(item, revision)| (item, *revision))
    }

    pub(super) fn revision_of(&self, item: &Item) -> Option<u64> {
        self.dirty.get(item).copied()
    }

    pub(super) fn note_node(&mut self, known: bool) {
        self.node = if known { NodeRow::Same } else { NodeRow::Differs };
        self.node_refusal.take_if(|_| known);
    }

    pub(super) const fn node(&self) -> NodeRow {
        self.node
    }

    /// Returns whether a pending write involves this service, one of its checks, or the given check.
    pub(super) fn is_busy(&self, service: &str, check: Option<&Item>) -> bool {
        self.writes.values().any(|write| {
            (!service.is_empty() && same_name(&write.service, service))
                || check.is_some_and(|check| write.items.iter().any(|(item, _)| item.is_same(check)))
        })
    }

    pub(super) fn begin_write(&mut self, write: Write) -> u64 {
        self.number += 1;
        self.writes.insert(self.number, write);
        self.number
    }

    /// Allocates a number for a request that is not part of anti-entropy.
    pub(super) const fn next_number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    /// Returns the next action for anti-entropy. If the action is [`SyncAction::Read`], this method also records that a
    /// comparison with the catalog has started.
    pub(super) fn next_action(&mut self, now: Instant) -> SyncAction {
        if self.comparison.is_some() {
            return SyncAction::Wait;
        }
        if self.writes.is_empty() {
            self.predates_leader = false;
            if self.is_consistent
                && self.dirty.is_empty()
                && self.unreported.is_empty()
                && self.node != NodeRow::Differs
            {
                self.backoff.reset();
            }
        }
        if now >= self.next_comparison {
            if !self.writes.is_empty() {
                return SyncAction::Wait;
            }
            let numbers = [self.number + 1, self.number + 2];
            self.number += 2;
            self.backoff.begin_comparison();
            self.is_repeating = self.repeat_at.take_if(|at| *at <= now).is_some();
            self.comparison = Some(Comparison { numbers, since: now, ..Comparison::default() });
            return SyncAction::Read(numbers);
        }
        let may_write = match self.node {
            NodeRow::Differs => self.writes.is_empty(),
            _ => !(self.dirty.is_empty() && self.unreported.is_empty()) && self.writes.len() < MAX_WRITES,
        };
        if self.is_consistent && may_write { SyncAction::Write } else { SyncAction::Wait }
    }

    pub(super) fn poll_timeout(&self) -> Instant {
        let since = match &self.comparison {
            Some(comparison) => Some(comparison.since),
            None => self.writes.values().map(|write| write.since).min(),
        };
        let due = since.map_or(self.next_comparison, |since| since + TIMEOUT);
        self.waits.poll_timeout().map_or(due, |deadline| deadline.min(due))
    }

    /// Treats the requests that have timed out as failed. Returns an error if the caller should report the failure.
    pub(super) fn expire_calls(&mut self, now: Instant, rng: &mut Rng) -> Option<Error> {
        if self.comparison.is_none() && self.writes.is_empty() {
            return None;
        }
        let is_overdue = |since: Instant| since + TIMEOUT <= now;
        let comparison = self.comparison.as_ref().is_some_and(|comparison| is_overdue(comparison.since));
        let writes: Vec<_> = self.writes.iter().filter(|(_, write)| is_overdue(write.since)).map(|(n, _)| *n).collect();
        if !comparison && writes.is_empty() {
            return None;
        }
        writes.iter().for_each(|number| drop(self.writes.remove(number)));
        self.fail(now, Error::NoAnswer, rng)
    }

    /// Records the result of a read. A comparison makes two reads, and this method returns the catalog state once both
    /// results have arrived.
    pub(super) fn read(&mut self, number: u64, answer: ReadAnswer) -> Option<CatalogState> {
        let Some(comparison) = &mut self.comparison else { return None };
        match answer {
            ReadAnswer::Services(services) if number == comparison.numbers[0] => comparison.services = Some(services),
            ReadAnswer::Checks(checks) if number == comparison.numbers[1] => comparison.checks = Some(checks),
            _ => return None,
        }
        match (comparison.services.take(), comparison.checks.take()) {
            (Some(node), Some(checks)) => {
                self.comparison = None;
                Some(CatalogState { node, checks })
            }
            (services, checks) => {
                comparison.services = services;
                comparison.checks = checks;
                None
            }
        }
    }

    /// Returns the number under which the read `number` continues with its next page, and restarts the timeout.
    pub(super) fn continue_read(&mut self, now: Instant, number: u64) -> u64 {
        let next = self.next_number();
        if let Some(comparison) = &mut self.comparison {
            comparison.numbers = comparison.numbers.map(|read| if read == number { next } else { read });
            comparison.since = now;
        }
        next
    }

    /// Returns whether request `number` is a catalog read for the anti-entropy comparison in progress.
    pub(super) fn is_read(&self, number: u64) -> bool {
        self.comparison.as_ref().is_some_and(|comparison| comparison.numbers.contains(&number))
    }

    /// Returns the answer that the read `number` gets if its token may not see the node.
    pub(super) fn hidden_answer(&self, number: u64) -> ReadAnswer {
        let reads_services = self.comparison.as_ref().is_some_and(|comparison| comparison.numbers[0] == number);
        if reads_services { ReadAnswer::Services(None) } else { ReadAnswer::Checks(Vec::new()) }
    }

    /// Removes and returns a write that has been answered.
    pub(super) fn finish_write(&mut self, number: u64) -> Option<Write> {
        self.writes.remove(&number)
    }

    /// Records a successful write. Items that changed after the write started stay dirty.
    pub(super) fn handle_written(&mut self, now: Instant, write: &Write) {
        self.waits.handle_written(&write.items, now.since(write.since));

        if write.registers && matches!(write.node, NodeRow::Differs | NodeRow::Refused) {
            self.note_node(true);
        }
        for (item, revision) in &write.items {
            if write.registers && !self.deregistered.contains_key(item) {
                self.written.insert(item.clone());
            }
            if self.dirty.get(item) == Some(revision) {
                self.settle(item);
            }
            let Item::Service(id) = item else { continue };
            if !write.registers {
                // The catalog removes a service together with its checks.
                let its_checks: Vec<_> = self
                    .deregistered
                    .iter()
                    .filter(|(_, deregistered)| deregistered.service == *id)
                    .map(|(item, _)| item.clone())
                    .collect();
                if its_checks.iter().any(|item| self.moved.contains(item)) {
                    self.compare_after_pause(now);
                }
                its_checks.iter().for_each(|item| self.settle(item));
            }
        }
    }

    /// Prepares to retry a rejected catalog write in a different way, for example with another token. Returns `true` if
    /// the caller should retry immediately, or `false` if no alternative is left.
    ///
    /// `has_default_token` says whether a default token exists. That token can be used to deregister an item that has
    /// no token of its own.
    pub(super) fn try_fallback(&mut self, write: &Write, error: &Error, has_default_token: bool) -> bool {
        if !write.registers {
            let Some(first) = write.items.first().and_then(|(item, _)| self.deregistered.get_mut(item)) else {
                return false;
            };
            let has_token = has_default_token || !first.token.is_empty();
            return is_denial(error) && has_token && !std::mem::replace(&mut first.uses_own_token, true);
        }
        if write.node != NodeRow::Refused || !(is_denial(error) || error.is_over_quota()) {
            return false;
        }
        if self.node == NodeRow::Refused {
            self.node = NodeRow::Keep;
        }
        true
    }

    /// Records that the servers rejected a catalog write, after all fallbacks have been tried. The affected services
    /// and checks count as out of sync. They are written again only if a later comparison with the catalog still finds
    /// a difference. The first rejection brings that comparison forward.
    pub(super) fn handle_refused(&mut self, now: Instant, write: &Write, error: &Error, what: &str, rng: &mut Rng) {
        let cause: Arc<str> = format!("the servers refused {what}: {error}").into();
        // A secondary datacenter may be unable to resolve the item's token, and still know the agent's.
        let is_token_refused = is_denial(error) || matches!(error, Error::DatacenterUnreachable(_));
        let needs_report = self.may_report && write.registers && is_token_refused;

        let mut is_new = false;
        for (item, revision) in &write.items {
            let uses_reports = match item {
                Item::Check(id) if needs_report && !self.deregistered.contains_key(item) => {
                    self.unreported.insert(id.clone());
                    true
                }
                _ => {
                    self.waits.handle_refused(item, *revision);
                    false
                }
            };
            if self.dirty.get(item) == Some(revision) {
                self.dirty.remove(item);
                let deregistered = self.deregistered.remove(item);
                let refusal = Refusal { cause: Arc::clone(&cause), deregistered, uses_reports };
                let last = self.refusals.insert(item.clone(), refusal);
                is_new |= last.is_none_or(|last| last.deregistered.is_none() != write.registers);
            }
        }

        if write.node == NodeRow::Differs {
            self.node = NodeRow::Refused;
            self.node_refusal = Some(cause);
        }

        // The catalog may have changed since the last comparison, for example if an operator removed the node or
        // restored a snapshot.
        let may_be_stale = is_denial(error) || *error == Error::MissingServiceRegistration;
        if is_new && may_be_stale {
            self.compare_after_pause(now);
        }
        if is_new && error.is_over_quota() {
            self.backoff.note_full_quota();
        }
        self.refused.0 = true;
        if !self.refused.1 {
            self.next_comparison = self
                .next_comparison
                .min(now + RETRY_INTERVAL + rng.duration(Duration::ZERO, self.scaled(RETRY_INTERVAL)));
        }
    }

    /// Records a failed request and schedules a retry. Returns the error if it should be reported.
    pub(super) fn fail(&mut self, now: Instant, error: Error, rng: &mut Rng) -> Option<Error> {
        self.comparison = None;
        self.waits.give_up();
        self.backoff.fail(now, &error, interval_factor(self.cluster), rng);
        self.earliest_retry = is_transient(&error).then(|| now + self.scaled(RESULT_PAUSE));
        if !is_transient(&error) {
            self.read_refusal =
                Some(format!("the servers refused this agent's request to read the catalog: {error}").into());
        }
        let retry_at = now + RETRY_INTERVAL + rng.duration(Duration::ZERO, self.scaled(RETRY_INTERVAL));
        if self.is_consistent || self.next_comparison <= now {
            self.next_comparison = retry_at;
        }
        self.is_consistent = false;
        if self.predates_leader {
            self.compare_soon(now, rng);
        }
        let was_reported = std::mem::replace(&mut self.unreachable_reported, true);
        (!was_reported).then_some(error)
    }

    /// Records a successful comparison and schedules the next one. Returns whether the caller should report that
    /// syncing has recovered from a failure.
    pub(super) fn finish_comparison(&mut self, now: Instant, interval: Duration, rng: &mut Rng) -> bool {
        let interval = self.scaled(interval);
        let periodic = now + interval + rng.duration(Duration::ZERO, interval);
        self.next_comparison = self.repeat_at.map_or(periodic, |at| at.min(periodic));
        self.is_consistent = true;
        self.earliest_retry = None;
        self.last_comparison = now;
        if !self.is_repeating || self.comparisons == 0 {
            self.comparisons = self.comparisons.saturating_add(1);
        }
        self.read_refusal = None;
        self.refused = (false, self.refused.0);
        self.splits_checks = false;
        std::mem::take(&mut self.unreachable_reported)
    }

    /// Schedules an earlier retry of a failed sync, because a leader is available again. A random delay keeps the
    /// agents from all retrying together. A pending request gets the same early retry if it fails later.
    pub(super) fn handle_new_leader(&mut self, now: Instant, rng: &mut Rng) {
        self.predates_leader = self.comparison.is_some() || !self.writes.is_empty();
        if !self.is_consistent && self.comparison.is_none() {
            self.compare_soon(now, rng);
        }
    }

    /// Repeats the first comparison if the leader changes after it. The new leader may commit a write of the agent's
    /// previous process, which that comparison could not see, and which this process does not know.
    pub(super) fn note_leader_term(&mut self, now: Instant, term: Term, rng: &mut Rng) {
        if self.leader_term.replace(term).is_some_and(|known| known < term) && self.comparisons == 1 {
            self.compare_soon(now, rng);
        }
    }

    /// Schedules an earlier retry of a failed sync if the catalog lacks a check's result. An overload ends without any
    /// sign, and discovery would then keep an outdated status for the rest of the backoff.
    pub(super) fn handle_result(&mut self, now: Instant, id: &str) {
        if self.earliest_retry.is_some() && self.is_result_pending(id) {
            self.retry_after_pause(now);
        }
    }

    /// Shortens the backoff after a transient failure to [`RESULT_PAUSE`].
    fn retry_after_pause(&mut self, now: Instant) {
        if let Some(earliest) = self.earliest_retry {
            self.next_comparison = self.next_comparison.min(earliest.max(now));
        }
    }

    /// Schedules a comparison after a short random delay. A comparison that is already in progress is discarded, because
    /// it may have read an outdated catalog.
    pub(super) fn compare_soon(&mut self, now: Instant, rng: &mut Rng) {
        let soon = now + rng.duration(Duration::ZERO, self.scaled(MAX_STAGGER));
        self.comparison = None;
        self.next_comparison = self.next_comparison.min(soon);
    }

    fn compare_after_pause(&mut self, now: Instant) {
        self.compare_now(now.max(self.last_comparison + RECHECK_PAUSE));
    }

    /// Schedules a comparison for when the leader has heard of this agent's return. Until then, it may still remove the node.
    pub(super) fn handle_readmission(&mut self, now: Instant, rng: &mut Rng) {
        let at = now + rng.duration(RECHECK_PAUSE, self.scaled(MAX_STAGGER));
        self.repeat_at = Some(at);
        self.compare_now(at);
    }

    /// Schedules an immediate comparison of the local registrations with the catalog. The new token may allow writes
    /// that were denied before.
    pub(super) fn handle_new_token(&mut self, now: Instant) {
        self.comparison = None;
        self.next_comparison = now;
    }

    /// Makes the next write wait for a comparison.
    pub(super) fn compare_now(&mut self, now: Instant) {
        self.next_comparison = self.next_comparison.min(now);
    }

    pub(super) const fn next_comparison(&self) -> Instant {
        self.next_comparison
    }

    /// Scales up an interval in a large cluster to limit the load on the servers.
    fn scaled(&self, interval: Duration) -> Duration {
        interval * interval_factor(self.cluster)
    }

    /// Returns whether the catalog is known to match all registrations.
    pub(super) fn is_settled(&self) -> bool {
        self.is_consistent
            && self.node == NodeRow::Same
            && self.refusals.is_empty()
            && self.dirty.is_empty()
            && self.writes.is_empty()
            && self.comparison.is_none()
    }

    /// Panics if an invariant does not hold.
    pub(super) fn assert_invariants(&self) {
        assert!(self.deregistered.keys().all(|item| self.dirty.contains_key(item)));
        assert!(self.comparison.is_none() || self.writes.is_empty());
        assert!(self.writes.len() <= MAX_WRITES);
        let services: Vec<_> = self.writes.values().map(|write| &write.service).filter(|id| !id.is_empty()).collect();
        assert_eq!(
            services.iter().collect::<BTreeSet<_>>().len(),
            services.len(),
            "two writes for the same service are in flight"
        );
        self.waits.assert_invariants();
    }
}

/// The services or checks that anti-entropy has read from the catalog, for comparison with the local registrations.
pub(super) enum ReadAnswer {
    Services(Option<NodeServices>),
    Checks(Vec<Arc<Check>>),
}

/// Returns whether a request that failed with this error may succeed on retry.
pub(crate) fn is_transient(error: &Error) -> bool {
    Cause::from_error(error).is_some()
}

/// Returns whether the servers rejected a request because of its token.
pub(super) fn is_denial(error: &Error) -> bool {
    matches!(error, Error::Lacks { .. } | Error::PermissionDenied | Error::UnknownToken | Error::RootToken)
}

/// Returns the multiplier for sync intervals in a cluster of this size. The multiplier grows by one each time the size
/// doubles beyond [`SMALL_CLUSTER`].
fn interval_factor(agents: usize) -> u32 {
    if agents <= SMALL_CLUSTER {
        return 1;
    }
    let log2_rounded_up = usize::BITS - (agents - 1).leading_zeros();
    log2_rounded_up - SMALL_CLUSTER.ilog2() + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_grow_with_the_logarithm_of_the_cluster() {
        for (agents, times) in
            [(0, 1), (1, 1), (128, 1), (129, 2), (256, 2), (257, 3), (512, 3), (1_000, 4), (8_192, 7)]
        {
            assert_eq!(interval_factor(agents), times, "{agents} agents");
        }
    }
}
