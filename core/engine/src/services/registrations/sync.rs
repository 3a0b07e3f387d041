//! Anti-entropy: makes the servers' catalog agree with the registrations of this agent.
//!
//! The registrations are authoritative. The agent writes each change to the catalog at once. From time to time, it
//! reads everything that the catalog says of its node, and repairs the differences: it registers what is missing or
//! different, and deregisters what it does not know. It leaves three things alone: the check that shows whether gossip
//! finds this agent alive, the service that every server is an instance of, and the tags of services that allow others
//! to override them.
//!
//! - The reads of a comparison begin once all writes have been answered, and writes begin once all reads have. So the
//!   result of the reads contains all writes.
//! - The node is written first and alone, with the agent's token. Later writes carry their own tokens and leave the node unchanged.
//! - Writes of one service and its checks follow each other: first the service, then the checks.
//! - After a failure, nothing is written before a comparison has succeeded, as the fate of the failed write is unknown.
//! - The number of open requests is limited.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::api::Error;
use crate::api::catalog::{Check, NodeServices};
use crate::rng::Rng;
use crate::rules::acl::without_case;
use crate::time::{Duration, Instant};

/// Pause after a failure (Consul's `syncRetryIntv`); a random time of up to the same length is added.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);
/// Longest pause after a leader has come back (Consul's `syncStaggerIntv`).
const MAX_STAGGER: Duration = Duration::from_secs(2);
/// Shortest time between a comparison and one that a refusal calls for.
const RECHECK_PAUSE: Duration = Duration::from_secs(1);
/// Timeout of requests. They fail by themselves long before.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Limit of open writes.
pub(super) const MAX_WRITES: usize = 8;
/// Limit of checks in one write, and …
pub(super) const MAX_WRITE_CHECKS: usize = 64;
/// … of their size in bytes, except for a single check: a registration has a size limit.
pub(super) const MAX_WRITE_BYTES: usize = 256 << 10;
/// Limit of deregistered items that are remembered until the catalog has removed them. It may be unreachable while
/// clients go on.
const MAX_DEREGISTERED: usize = 1 << 17;
/// Largest cluster in which intervals are not longer.
const SMALL_CLUSTER: usize = 128;

/// A registered item whose entry in the catalog may be out of date. Services are ordered before checks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    Service(String),
    Check(String),
}

impl Item {
    /// Returns whether both have the same ID for the catalog.
    fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Service(a), Self::Service(b)) | (Self::Check(a), Self::Check(b)) => is_same_id(a, b),
            _ => false,
        }
    }
}

/// Returns whether two IDs are the same for the catalog, which ignores case.
pub(crate) fn is_same_id(a: &str, b: &str) -> bool {
    a == b || without_case(a) == without_case(b)
}

/// Returns the spelling that all IDs share which are the same for the catalog.
pub(super) fn folded(id: &str) -> String {
    without_case(id).into_owned()
}

/// An item that was deregistered here and may still be in the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Deregistered {
    /// Token of the registration; empty for the default token.
    pub(super) token: String,
    /// Whether that token is used in place of the agent's: the agent's was refused, or the catalog never confirmed the registration.
    pub(super) uses_own_token: bool,
    /// ID of the service that a check belonged to.
    pub(super) service: String,
}

/// What is known of the node's row in the catalog. Every registration names the node, and changing the row needs `node` write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeRow {
    /// The row is missing or out of date. Nothing else is written before the node.
    Differs,
    /// The row is up to date, so a registration that repeats it needs no rule for the node.
    Same,
    /// The agent's token may not write the row. Registrations still carry the node, as their tokens may be allowed to write it.
    Refused,
    /// Such a registration was refused, too. Registrations ask the servers to keep the row as it is.
    Keep,
    /// The protocol in force has no such request. Registrations repeat the row that the last comparison has read.
    Repeat,
}

/// A write that the servers refused.
#[derive(Debug)]
struct Refusal {
    /// The refused object and the servers' reason.
    cause: Arc<str>,
    /// The deregistration, if it was one.
    deregistered: Option<Deregistered>,
}

/// An open write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Write {
    /// ID of the service that it writes, or whose checks; empty for the node.
    pub(super) service: String,
    /// The items that it writes, each with its revision.
    pub(super) items: Vec<(Item, u64)>,
    /// Whether it registers something.
    pub(super) registers: bool,
    /// What was known of the node's row when the write began.
    pub(super) node: NodeRow,
    pub(super) since: Instant,
}

/// The open reads of a comparison, and their results so far.
#[derive(Debug, Default)]
struct Comparison {
    services: Option<Option<NodeServices>>,
    checks: Option<Vec<Arc<Check>>>,
    numbers: [u64; 2],
    since: Instant,
}

/// Everything that the catalog says of this node.
#[derive(Debug)]
pub(super) struct CatalogState {
    pub(super) node: Option<NodeServices>,
    pub(super) checks: Vec<Arc<Check>>,
}

/// The next step of anti-entropy.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SyncAction {
    /// Wait.
    Wait,
    /// Read what the catalog says. These are the numbers of the requests for services and for checks.
    Read([u64; 2]),
    /// Write what differs.
    Write,
}

/// State of anti-entropy.
///
/// Invariant: every item in `deregistered` is in `dirty`.
#[derive(Debug)]
pub(super) struct Sync {
    /// Items that may differ in the catalog, with the revision of their last change.
    dirty: BTreeMap<Item, u64>,
    deregistered: BTreeMap<Item, Deregistered>,
    node: NodeRow,
    /// Items whose last write was refused, until they change or the catalog agrees.
    refusals: BTreeMap<Item, Refusal>,
    /// Refused items whose ID belongs to another owner in the catalog. The agent's token removes that row before the next attempt.
    displaced: BTreeSet<Item>,
    /// Why the servers refused the node.
    node_refusal: Option<Arc<str>>,
    /// Why the servers refused the reads of the last comparison.
    read_refusal: Option<Arc<str>>,
    last_comparison: Instant,
    writes: BTreeMap<u64, Write>,
    comparison: Option<Comparison>,
    /// Whether the last comparison succeeded and no write has failed since.
    is_consistent: bool,
    /// Whether a failure was reported that still lasts.
    unreachable_reported: bool,
    /// Whether the servers refused something: since the last comparison, and between the last two.
    refused: (bool, bool),
    next_comparison: Instant,
    revision: u64,
    number: u64,
    cluster: usize,
}

impl Sync {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            dirty: BTreeMap::new(),
            deregistered: BTreeMap::new(),
            node: NodeRow::Differs,
            refusals: BTreeMap::new(),
            displaced: BTreeSet::new(),
            node_refusal: None,
            read_refusal: None,
            last_comparison: now,
            writes: BTreeMap::new(),
            comparison: None,
            is_consistent: false,
            unreachable_reported: false,
            refused: (false, false),
            next_comparison: now,
            revision: 0,
            number: 0,
            cluster: 1,
        }
    }

    /// Sets the number of agents in the cluster.
    pub(super) fn note_cluster(&mut self, agents: usize) {
        self.cluster = agents;
    }

    /// Notes that a registered item may differ in the catalog.
    pub(super) fn touch(&mut self, item: Item) {
        self.refusals.remove(&item);
        self.retry(item);
    }

    /// Schedules another write of a registered item. An earlier refusal counts until that write succeeds.
    pub(super) fn retry(&mut self, item: Item) {
        self.deregistered.remove(&item);
        self.revision += 1;
        self.dirty.insert(item, self.revision);
    }

    /// Notes that an item is not registered any more.
    pub(super) fn mark_deregistered(&mut self, item: Item, deregistered: Deregistered) {
        if self.deregistered.len() >= MAX_DEREGISTERED && !self.deregistered.contains_key(&item) {
            // The next comparison will find it.
            self.dirty.remove(&item);
            return;
        }
        self.revision += 1;
        self.dirty.insert(item.clone(), self.revision);
        self.deregistered.insert(item, deregistered);
    }

    pub(super) fn is_dirty(&self, item: &Item) -> bool {
        self.dirty.contains_key(item)
    }

    /// Returns whether the catalog has not accepted the item as it is. Its row there may belong to somebody else.
    pub(super) fn is_unconfirmed(&self, item: &Item) -> bool {
        self.is_dirty(item) || self.refusals.contains_key(item)
    }

    pub(super) fn deregistered(&self, item: &Item) -> Option<&Deregistered> {
        self.deregistered.get(item)
    }

    pub(super) fn deregistered_items(&self) -> Vec<Item> {
        self.deregistered.keys().cloned().collect()
    }

    /// Notes that the catalog agrees on an item.
    pub(super) fn settle(&mut self, item: &Item) {
        self.dirty.remove(item);
        self.deregistered.remove(item);
        self.refusals.remove(item);
    }

    /// Returns the refused items, each with its deregistration if that is what was refused.
    pub(super) fn refused_items(&self) -> Vec<(Item, Option<Deregistered>)> {
        self.refusals.iter().map(|(item, refusal)| (item.clone(), refusal.deregistered.clone())).collect()
    }

    /// Sets the items whose rows in the catalog are removed before they are written again.
    pub(super) fn set_displaced(&mut self, items: BTreeSet<Item>) {
        self.displaced = items;
    }

    pub(super) fn is_displaced(&self, item: &Item) -> bool {
        self.displaced.contains(item)
    }

    /// Returns whether the item's row has to be removed first, and forgets that.
    pub(super) fn take_displaced(&mut self, item: &Item) -> bool {
        self.displaced.remove(item)
    }

    /// Returns the cause of one refusal that still keeps the catalog out of sync.
    pub(super) fn failure(&self) -> Option<Arc<str>> {
        let of_item = || self.refusals.values().next().map(|refusal| &refusal.cause);
        self.read_refusal.as_ref().or(self.node_refusal.as_ref()).or_else(of_item).cloned()
    }

    /// Returns the items that may differ, services first.
    pub(super) fn dirty(&self) -> impl Iterator<Item = (&Item, u64)> {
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

    /// Returns whether an open write concerns this service or its checks, or this check.
    pub(super) fn is_busy(&self, service: &str, check: Option<&Item>) -> bool {
        self.writes.values().any(|write| {
            (!service.is_empty() && is_same_id(&write.service, service))
                || check.is_some_and(|check| write.items.iter().any(|(item, _)| item.is_same(check)))
        })
    }

    pub(super) fn begin_write(&mut self, write: Write) -> u64 {
        self.number += 1;
        self.writes.insert(self.number, write);
        self.number
    }

    /// Returns the number of a request that is not about the registrations.
    pub(super) const fn next_number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    /// Returns the next step. A comparison counts as begun when this returns [`SyncAction::Read`].
    pub(super) fn next_action(&mut self, now: Instant) -> SyncAction {
        if self.comparison.is_some() {
            return SyncAction::Wait;
        }
        if now >= self.next_comparison {
            if !self.writes.is_empty() {
                return SyncAction::Wait;
            }
            let numbers = [self.number + 1, self.number + 2];
            self.number += 2;
            self.comparison = Some(Comparison { numbers, since: now, ..Comparison::default() });
            return SyncAction::Read(numbers);
        }
        let may_write = match self.node {
            NodeRow::Differs => self.writes.is_empty(),
            _ => !self.dirty.is_empty() && self.writes.len() < MAX_WRITES,
        };
        if self.is_consistent && may_write { SyncAction::Write } else { SyncAction::Wait }
    }

    pub(super) fn poll_timeout(&self) -> Instant {
        let since = match &self.comparison {
            Some(comparison) => Some(comparison.since),
            None => self.writes.values().map(|write| write.since).min(),
        };
        since.map_or(self.next_comparison, |since| since + TIMEOUT)
    }

    /// Gives up requests that have timed out. Returns the error if it should be reported.
    pub(super) fn expire_calls(&mut self, now: Instant, rng: &mut Rng) -> Option<Error> {
        let is_overdue = |since: Instant| since + TIMEOUT <= now;
        let comparison = self.comparison.as_ref().is_some_and(|comparison| is_overdue(comparison.since));
        let writes: Vec<_> = self.writes.iter().filter(|(_, write)| is_overdue(write.since)).map(|(n, _)| *n).collect();
        if !comparison && writes.is_empty() {
            return None;
        }
        writes.iter().for_each(|number| drop(self.writes.remove(number)));
        self.fail(now, Error::NoAnswer, rng)
    }

    /// Takes the result of one of a comparison's reads. Returns the results of both once they are there.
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
                (comparison.services, comparison.checks) = (services, checks);
                None
            }
        }
    }

    /// Returns whether this request is one of the open reads.
    pub(super) fn is_read(&self, number: u64) -> bool {
        self.comparison.as_ref().is_some_and(|comparison| comparison.numbers.contains(&number))
    }

    /// Ends a write that has been answered.
    pub(super) fn finish_write(&mut self, number: u64) -> Option<Write> {
        self.writes.remove(&number)
    }

    /// Notes that a write has succeeded. Items that have changed since stay dirty.
    pub(super) fn handle_written(&mut self, write: &Write) {
        if write.registers && matches!(write.node, NodeRow::Differs | NodeRow::Refused) {
            self.note_node(true);
        }
        for (item, revision) in &write.items {
            if self.dirty.get(item) == Some(revision) {
                self.settle(item);
            }
            let Item::Service(id) = item else { continue };
            if !write.registers {
                // The catalog removes a service together with its checks.
                let with_it: Vec<_> = self
                    .deregistered
                    .iter()
                    .filter(|(_, deregistered)| deregistered.service == *id)
                    .map(|(item, _)| item.clone())
                    .collect();
                with_it.iter().for_each(|item| self.settle(item));
            }
        }
    }

    /// Prepares another form of a refused write, if one is left. Returns whether its items are written again at once.
    /// `has_default_token` says whether a deregistration without a token of its own can fall back to the default one.
    pub(super) fn try_other_form(&mut self, write: &Write, error: &Error, has_default_token: bool) -> bool {
        if !write.registers {
            let Some(first) = write.items.first().and_then(|(item, _)| self.deregistered.get_mut(item)) else {
                return false;
            };
            let has_token = has_default_token || !first.token.is_empty();
            return is_denial(error) && has_token && !std::mem::replace(&mut first.uses_own_token, true);
        }
        let next = match write.node {
            NodeRow::Refused if is_denial(error) => NodeRow::Keep,
            NodeRow::Keep if matches!(error, Error::NotYet { .. }) => NodeRow::Repeat,
            _ => return false,
        };
        if self.node == write.node {
            self.node = next;
        }
        true
    }

    /// Notes that the servers refused a write for good. Its items count as out of sync, and are left alone until a comparison
    /// shows that they still differ. After the first refusal, that comparison comes soon.
    pub(super) fn handle_refused(&mut self, now: Instant, write: &Write, error: &Error, what: &str, rng: &mut Rng) {
        let cause: Arc<str> = format!("the servers refused {what}: {error}").into();
        let mut is_new = false;
        for (item, revision) in &write.items {
            if self.dirty.get(item) == Some(revision) {
                self.dirty.remove(item);
                let refusal = Refusal { cause: Arc::clone(&cause), deregistered: self.deregistered.remove(item) };
                let last = self.refusals.insert(item.clone(), refusal);
                is_new |= last.is_none_or(|last| last.deregistered.is_none() != write.registers);
            }
        }
        if write.node == NodeRow::Differs {
            (self.node, self.node_refusal) = (NodeRow::Refused, Some(cause));
        }
        // The catalog may have changed since the last comparison: an operator removed the node, or restored a snapshot.
        let may_be_stale = is_denial(error) || *error == Error::MissingServiceRegistration;
        if is_new && may_be_stale {
            self.next_comparison = self.next_comparison.min(now.max(self.last_comparison + RECHECK_PAUSE));
        }
        self.refused.0 = true;
        if !self.refused.1 {
            self.next_comparison = self
                .next_comparison
                .min(now + RETRY_INTERVAL + rng.duration(Duration::ZERO, self.scaled(RETRY_INTERVAL)));
        }
    }

    /// Notes that a request failed that may succeed later. Returns the error if it should be reported.
    pub(super) fn fail(&mut self, now: Instant, error: Error, rng: &mut Rng) -> Option<Error> {
        self.comparison = None;
        if !is_transient(&error) {
            self.read_refusal = Some(format!("the servers refused to read the catalog: {error}").into());
        }
        let retry_at = now + RETRY_INTERVAL + rng.duration(Duration::ZERO, self.scaled(RETRY_INTERVAL));
        if self.is_consistent || self.next_comparison <= now {
            self.next_comparison = retry_at;
        }
        self.is_consistent = false;
        let was_reported = std::mem::replace(&mut self.unreachable_reported, true);
        (!was_reported).then_some(error)
    }

    /// Notes that a comparison has succeeded. Returns whether the end of a failure should be reported.
    pub(super) fn finish_comparison(&mut self, now: Instant, interval: Duration, rng: &mut Rng) -> bool {
        let interval = self.scaled(interval);
        self.next_comparison = now + interval + rng.duration(Duration::ZERO, interval);
        self.is_consistent = true;
        (self.last_comparison, self.read_refusal) = (now, None);
        self.refused = (false, self.refused.0);
        std::mem::take(&mut self.unreachable_reported)
    }

    /// Retries soon after a failure, as there is a leader again, but not at the same time as all other agents.
    pub(super) fn handle_new_leader(&mut self, now: Instant, rng: &mut Rng) {
        if !self.is_consistent && self.comparison.is_none() {
            let soon = now + rng.duration(Duration::ZERO, self.scaled(MAX_STAGGER));
            self.next_comparison = self.next_comparison.min(soon);
        }
    }

    /// Compares soon, but not at the same time as all other agents. An open comparison may have read the former catalog.
    pub(super) fn handle_restore(&mut self, now: Instant, rng: &mut Rng) {
        let soon = now + rng.duration(Duration::ZERO, self.scaled(MAX_STAGGER));
        (self.comparison, self.next_comparison) = (None, self.next_comparison.min(soon));
    }

    /// Compares at once, as what was refused may be allowed.
    pub(super) fn handle_new_token(&mut self, now: Instant) {
        (self.comparison, self.next_comparison) = (None, now);
    }

    pub(super) const fn next_comparison(&self) -> Instant {
        self.next_comparison
    }

    /// Extends an interval in a large cluster, so that the load on the servers stays about the same.
    fn scaled(&self, interval: Duration) -> Duration {
        interval * interval_factor(self.cluster)
    }

    /// Returns whether the catalog is known to agree with all registrations.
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
    }
}

/// The result of one of a comparison's reads.
pub(super) enum ReadAnswer {
    Services(Option<NodeServices>),
    Checks(Vec<Arc<Check>>),
}

/// Returns whether a request that failed with this error may succeed when it is repeated.
pub(super) fn is_transient(error: &Error) -> bool {
    matches!(
        error,
        Error::NoLeader
            | Error::LeadershipLost
            | Error::LeaderUnreachable
            | Error::NoPathToDatacenter
            | Error::Busy { .. }
            | Error::DiskFull
            | Error::CannotCommit { .. }
            | Error::NoServers
            | Error::NoAnswer
            | Error::ShuttingDown
    )
}

/// Returns whether the servers refused a request because of its token.
fn is_denial(error: &Error) -> bool {
    matches!(error, Error::Lacks { .. } | Error::PermissionDenied | Error::UnknownToken | Error::RootToken)
}

/// Returns the factor for intervals in a cluster of this size. It grows by one with every doubling beyond
/// [`SMALL_CLUSTER`].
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
