//! Checks each key for linearizability, using only the clients' histories.
//!
//! A history is linearizable if its operations can be put in one order that explains every response. Each operation
//! must take effect between its invocation and its response. The check covers all writes, and all reads in the default
//! and consistent modes.
//!
//! The search processes invocations and responses in time order. It maintains the set of reachable *configurations*,
//! each of which is a possible state of the key together with the operations linearized so far. This is the algorithm
//! of Wing and Gong, with Lowe's optimization: an operation is linearized no later than when it returns. Four rules
//! keep the set small:
//!
//! - Values are unique, and a read returns the value's create and modify index. Writes take effect in the order of
//!   their modify indexes, and a key must have been absent before it was created.
//! - Operations that change nothing (reads and failed `?cas` writes) are linearized as early as possible, because
//!   delaying them never helps.
//! - All puts with an unknown outcome whose value was never read are interchangeable.
//! - All deletes with an unknown outcome are interchangeable.
//!
//! Keys are independent, so each key is checked separately. A response that covers several keys counts for each of
//! them. An [`OutsideWrite`], such as a restore, changes a key once to a state that the next read reveals.

mod outside;
mod witness;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use lictor_core::api::kv::{PutMode, Request};
use lictor_core::api::{Consistency, Response};
use lictor_core::id::Index;
use lictor_core::time::Instant;

use crate::world::kernel::history::{Op, OpId, Outcome, entries_of, read_options, writer_of};
use crate::world::tally;
pub(crate) use outside::OutsideWrite;

/// The maximum number of states that the linearizability search tracks at once. The search gives up beyond this limit.
const MAX_CONFIGURATIONS: usize = 50_000;

/// The ID in the steps of outside writes.
const OUTSIDE: OpId = OpId::MAX;

/// The create and modify index of each version that was read. A version has the ID of its put. A version from an
/// outside write has an ID beyond the history.
type Observed = BTreeMap<OpId, (Index, Index)>;

/// Result of a search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// The history is linearizable.
    Linearizable,
    /// The history is not linearizable, for the given reason.
    Violated(Witness),
    /// There were too many concurrent operations to decide.
    Undecided,
}

/// Reason why a history is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Witness {
    /// Description of the contradiction.
    pub(crate) what: String,
    /// The operations that contradict each other, ordered by end time.
    pub(crate) operations: Vec<OpId>,
}

/// The effect of an operation on one key: a put, a delete, a read with its result, or an outside write.
#[derive(Clone, Copy, Debug)]
enum Act {
    Put { expected: Option<Index> },
    Delete { expected: Option<Index> },
    Read(Option<OpId>),
    Replace,
}

#[derive(Clone, Copy, Debug)]
struct Step {
    op: OpId,
    act: Act,
    /// For a write, whether it took effect, or `None` if the outcome is unknown.
    done: Option<bool>,
    start: Instant,
    /// The time of the response, or [`Instant::NEVER`] if the outcome is unknown.
    end: Instant,
    /// Whether the search ignores this write's value and outcome. Such a *vague* write may take effect at any time
    /// between `start` and `end`, or not at all. Its value is treated as never read.
    is_vague: bool,
}

/// The state of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Absent,
    /// The key holds the value written by this operation.
    Written(OpId),
    /// The key has a value, but no read in the history returned that value.
    Unread,
    /// An outside write has replaced the key, and no operation has revealed the result yet.
    Replaced,
}

/// A state that the search can reach: the key's value and indexes, and the operations that have been linearized so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Configuration {
    state: State,
    /// The key's create index, if a read returned it.
    created: Option<Index>,
    /// The key's highest known modify index so far. An index is known only if some read returned it.
    modified: Index,
    /// A bit mask with one bit per slot. A bit is set if the open operation in that slot has been linearized.
    linearized: u128,
    /// The number of deletes with an unknown outcome that the search has assumed to have taken effect.
    deletes_used: u32,
    /// The same number for outside writes.
    replacements_used: u32,
}

/// Checks a history for linearizability.
pub(crate) fn check(history: &[Op], outside: &[OutsideWrite]) -> Finding {
    check_within(history, outside, MAX_CONFIGURATIONS)
}

/// Checks a history for linearizability, one key at a time. If the search for a key exceeds `limit` states, that key is
/// left undecided.
pub(crate) fn check_within(history: &[Op], outside: &[OutsideWrite], limit: usize) -> Finding {
    let mut keys: BTreeSet<Bytes> = BTreeSet::new();
    for op in history {
        match &op.request {
            Request::Put { key, .. } | Request::Delete { key, .. } | Request::Get { key, .. } => {
                keys.insert(key.clone());
            }
            _ => {}
        }
    }
    // Lock keys also change when sessions end, which the history does not record.
    for op in history {
        if let Request::Put { key, mode: PutMode::Acquire(_) | PutMode::Release(_), .. } = &op.request {
            keys.remove(key);
        }
    }
    let mut undecided = false;
    for key in &keys {
        match check_key(history, key, &outside::periods(outside, key), limit) {
            Finding::Linearizable => tally::checked("kv/linearizable"),
            Finding::Undecided => undecided = tally::exempts("kv/linearizable", true),
            violated @ Finding::Violated(_) => return violated,
        }
    }
    if undecided { Finding::Undecided } else { Finding::Linearizable }
}

fn check_key(history: &[Op], key: &Bytes, outside: &[(Instant, Instant)], limit: usize) -> Finding {
    let observed = match if outside.is_empty() { indexes(history, key) } else { Ok(versions(history, key)) } {
        Ok(observed) => observed,
        Err(violation) => return Finding::Violated(violation),
    };
    let mut steps: Vec<Step> = history.iter().enumerate().filter_map(|(id, op)| step(id, op, key, &observed)).collect();
    steps.extend(outside.iter().map(|&(start, end)| {
        let done = (end != Instant::NEVER).then_some(true);
        Step { op: OUTSIDE, act: Act::Replace, done, start, end, is_vague: false }
    }));
    let mut search = Search { limit, ..Search::new(&observed, &steps) };
    match search.run() {
        Ok(()) => Finding::Linearizable,
        Err(Stuck::TooMany) => Finding::Undecided,
        Err(Stuck::At(op)) => Finding::Violated(witness::explain(history, key, &observed, &steps, op)),
    }
}

/// Collects the create and modify index of each value from all reads, including stale reads.
fn indexes(history: &[Op], key: &Bytes) -> Result<Observed, Witness> {
    let mut observed = Observed::new();
    for (id, op) in history.iter().enumerate() {
        let Some((_, Outcome::Answer(response))) = &op.end else { continue };
        for entry in entries_of(response).into_iter().flatten().filter(|entry| entry.key == *key) {
            let key = String::from_utf8_lossy(key);
            let wrong = |what| Err(Witness { what, operations: vec![id] });
            let writer = writer_of(&entry.value).filter(|writer| *writer < history.len());
            let Some(writer) = writer else {
                return wrong(format!(
                    "operation #{id} read key {key:?} and got a value that no operation wrote: {:?}",
                    entry.value
                ));
            };
            let request = &history[writer].request;
            if !matches!(request, Request::Put { value, key: own, .. } if *value == entry.value && *own == entry.key) {
                return wrong(format!(
                    "operation #{id} read key {key:?} and got a value labeled as written by operation #{writer}, but \
                     that operation did not write this value to this key"
                ));
            }
            let indexes = (entry.create_index, entry.modify_index);
            if *observed.entry(writer).or_insert(indexes) != indexes {
                let other = observed[&writer];
                return wrong(format!(
                    "the value that operation #{writer} wrote to key {key:?} was first read with the create and modify \
                     indexes {other:?}, but operation #{id} read it with {indexes:?}"
                ));
            }
        }
    }
    Ok(observed)
}

/// Like [`indexes`], for a key with outside writes. These bring other values, and a rollback repeats a value at a later
/// index.
fn versions(history: &[Op], key: &Bytes) -> Observed {
    let results = history.iter().filter_map(|op| match &op.end {
        Some((_, Outcome::Answer(response))) => entries_of(response),
        _ => None,
    });
    let by_index: BTreeMap<_, _> =
        results.flatten().filter(|entry| entry.key == *key).map(|entry| (entry.modify_index, entry)).collect();
    let mut observed = Observed::new();
    for (modified, entry) in by_index {
        let put = writer_of(&entry.value).filter(|put| *put < history.len() && !observed.contains_key(put));
        observed.insert(put.unwrap_or(history.len() + observed.len()), (entry.create_index, modified));
    }
    observed
}

/// Returns the version that has this modify index.
fn version_at(observed: &Observed, index: Index) -> Option<OpId> {
    observed.iter().find(|(_, (_, modified))| *modified == index).map(|(id, _)| *id)
}

/// Converts an operation into a search step for `key`, or returns `None` if the operation is irrelevant to that key.
fn step(id: OpId, op: &Op, key: &Bytes, observed: &Observed) -> Option<Step> {
    if !op.concerns(key) {
        return None;
    }
    let answered = match &op.end {
        Some((at, Outcome::Answer(response))) => Some((*at, response)),
        Some((_, Outcome::Refused(_))) => return None,
        Some((_, Outcome::Unknown(_))) | None => None,
    };
    let done = answered.map(|(_, response)| *response == Response::Done(true));
    let act = match &op.request {
        Request::Put { mode: PutMode::Cas(expected), .. } => Act::Put { expected: Some(*expected) },
        Request::Put { .. } => Act::Put { expected: None },
        Request::Delete { cas, .. } => Act::Delete { expected: *cas },
        Request::DeleteTree { .. } => Act::Delete { expected: None },
        // `check::expiry` checks these requests.
        Request::PutWithTtl(_) | Request::GetWithTtl { .. } | Request::Page { .. } => return None,
        Request::Get { .. } | Request::List { .. } | Request::Keys { .. } => {
            if read_options(&op.request)?.consistency == Consistency::Stale {
                return None;
            }
            let entries = entries_of(answered?.1)?;
            Act::Read(entries.iter().find(|entry| entry.key == *key).and_then(|entry| {
                let is_its_put =
                    |put: &OpId| observed.get(put).is_some_and(|(_, modified)| *modified == entry.modify_index);
                writer_of(&entry.value).filter(is_its_put).or_else(|| version_at(observed, entry.modify_index))
            }))
        }
    };
    let end = answered.map_or(Instant::NEVER, |(at, _)| at);
    Some(Step { op: id, act, done, start: op.invoked, end, is_vague: false })
}

/// Reason why a search ended early.
enum Stuck {
    /// This operation cannot be linearized at any point.
    At(OpId),
    TooMany,
}

struct Search<'a> {
    observed: &'a Observed,
    steps: &'a [Step],
    /// The operations in progress. Each occupied slot holds an index into `steps`.
    slots: Vec<Option<usize>>,
    configurations: Vec<Configuration>,
    /// Whether any unobserved put has started. A put is *unobserved* if its outcome is unknown and no read ever returns
    /// its value.
    unknown_puts: bool,
    /// The number of started deletes whose outcome is unknown.
    unknown_deletes: u32,
    /// The same number for outside writes.
    unknown_replacements: u32,
    /// Whether the key has outside writes.
    is_shared: bool,
    /// The maximum number of candidate states. The linearizability search gives up if it needs more.
    limit: usize,
}

impl<'a> Search<'a> {
    fn new(observed: &'a Observed, steps: &'a [Step]) -> Self {
        let start = Configuration {
            state: State::Absent,
            created: None,
            modified: Index(0),
            linearized: 0,
            deletes_used: 0,
            replacements_used: 0,
        };
        Self {
            observed,
            steps,
            slots: Vec::new(),
            configurations: vec![start],
            unknown_puts: false,
            unknown_deletes: 0,
            unknown_replacements: 0,
            is_shared: steps.iter().any(|step| step.op == OUTSIDE),
            limit: MAX_CONFIGURATIONS,
        }
    }

    fn run(&mut self) -> Result<(), Stuck> {
        // Invocations sort before responses with the same timestamp, because such operations must be treated as
        // concurrent.
        let mut moments: Vec<(Instant, bool, usize)> = Vec::new();
        for (n, step) in self.steps.iter().enumerate() {
            moments.push((step.start, false, n));
            if step.end != Instant::NEVER {
                moments.push((step.end, true, n));
            }
        }
        moments.sort_unstable();
        for (_, is_end, step) in moments {
            if is_end { self.end(step)? } else { self.begin(step)? }
        }
        Ok(())
    }

    fn begin(&mut self, step: usize) -> Result<(), Stuck> {
        let Step { op, act, done, .. } = self.steps[step];
        match (act, done) {
            (Act::Put { .. }, None) if !self.observed.contains_key(&op) => {
                self.unknown_puts = true;
                return Ok(());
            }
            (Act::Replace, None) => {
                self.unknown_replacements += 1;
                return Ok(());
            }
            (Act::Delete { .. }, None) => {
                self.unknown_deletes += 1;
                return Ok(());
            }
            _ => {}
        }
        let free = self.slots.iter().position(Option::is_none);
        let slot = free.unwrap_or(self.slots.len());
        if slot >= 128 {
            return Err(Stuck::TooMany);
        }
        if free.is_none() {
            self.slots.push(None);
        }
        self.slots[slot] = Some(step);
        let mut configurations = std::mem::take(&mut self.configurations);
        for configuration in &mut configurations {
            self.linearize_reads(configuration);
        }
        self.configurations = configurations;
        self.deduplicate()
    }

    fn end(&mut self, step: usize) -> Result<(), Stuck> {
        let slot = self
            .slots
            .iter()
            .position(|open| *open == Some(step))
            .expect("an operation's start event should precede its end event");
        let bit = 1_u128 << slot;
        let mut seen: BTreeSet<Configuration> = self.configurations.iter().copied().collect();
        // A breadth-first search tends to reach each state with the fewest unknown writes first.
        let mut open = VecDeque::from(std::mem::take(&mut self.configurations));
        let mut over = Vec::new();
        if self.steps[step].is_vague {
            over.extend(open.iter().filter(|configuration| configuration.linearized & bit == 0));
        }
        while let Some(configuration) = open.pop_front() {
            if configuration.linearized & bit != 0 {
                over.push(Configuration { linearized: configuration.linearized & !bit, ..configuration });
                continue;
            }
            self.next_configurations(configuration, |next| {
                // A state that differs only in having used fewer unknown writes allows everything that `next` allows.
                let cheapest = Configuration { deletes_used: 0, replacements_used: 0, ..next };
                if seen.range(cheapest..=next).all(|other| other.replacements_used > next.replacements_used) {
                    seen.insert(next);
                    open.push_back(next);
                }
            });
            if seen.len() > self.limit {
                return Err(Stuck::TooMany);
            }
        }
        self.slots[slot] = None;
        self.configurations = over;
        self.deduplicate()?;
        if self.configurations.is_empty() { Err(Stuck::At(self.steps[step].op)) } else { Ok(()) }
    }

    /// Removes duplicate search states from `configurations`. Among states that differ only in their use of
    /// unknown writes, keeps those that used the fewest.
    fn deduplicate(&mut self) -> Result<(), Stuck> {
        self.configurations.sort_unstable();
        self.configurations.dedup_by(|later, first| {
            let Configuration { deletes_used, replacements_used, .. } = *first;
            later.replacements_used >= replacements_used
                && Configuration { deletes_used, replacements_used, ..*later } == *first
        });
        if self.configurations.len() > self.limit { Err(Stuck::TooMany) } else { Ok(()) }
    }

    /// Linearizes one more write in every possible way, and calls `found` with each resulting configuration.
    fn next_configurations(&self, from: Configuration, mut found: impl FnMut(Configuration)) {
        let mut add = |mut next: Configuration| {
            self.linearize_reads(&mut next);
            found(next);
        };
        if from.state == State::Replaced {
            self.revelations(from).for_each(&mut add);
        } else if from.replacements_used < self.unknown_replacements {
            add(Configuration {
                state: State::Replaced,
                created: None,
                replacements_used: from.replacements_used + 1,
                ..from
            });
        }
        for (slot, step) in self.slots.iter().enumerate() {
            let Some(step) = step else { continue };
            if from.linearized & (1 << slot) != 0 {
                continue;
            }
            if let Some(next) = self.after(from, &self.steps[*step]) {
                add(Configuration { linearized: from.linearized | 1 << slot, ..next });
            }
            // The version that clients read may be a rollback's copy of this put.
            if let Step { act: Act::Put { .. }, op, .. } = self.steps[*step]
                && self.is_shared
                && self.observed.contains_key(&op)
                && let Some(next) = self.after(from, &Step { op: OUTSIDE, ..self.steps[*step] })
            {
                add(Configuration { linearized: from.linearized | 1 << slot, ..next });
            }
        }
        if self.unknown_puts && from.state != State::Unread {
            // The put keeps the key's create index. If the put creates the key, the index is unknown because no read
            // returns it.
            let created = if from.state == State::Absent { None } else { from.created };
            add(Configuration { state: State::Unread, created, ..from });
        }
        if from.deletes_used < self.unknown_deletes && from.state != State::Absent {
            add(Configuration { state: State::Absent, created: None, deletes_used: from.deletes_used + 1, ..from });
        }
    }

    /// Returns the results of an outside write that could matter to an open operation.
    fn revelations(&self, from: Configuration) -> impl Iterator<Item = Configuration> {
        let versions = self.slots.iter().flatten().filter_map(|step| match self.steps[*step].act {
            Act::Read(version) => version,
            Act::Put { expected } | Act::Delete { expected } => version_at(self.observed, expected?),
            Act::Replace => None,
        });
        versions.map(State::Written).chain([State::Absent]).map(move |state| Configuration { state, ..from })
    }

    /// Applies a write to the search state `from`, and returns the new state. Returns `None` if the write could not
    /// have had its recorded outcome when starting in `from`.
    fn after(&self, from: Configuration, step: &Step) -> Option<Configuration> {
        match step.act {
            Act::Read(_) => None,
            Act::Replace => Some(Configuration { state: State::Replaced, created: None, ..from }),
            _ if step.done == Some(false) => None,
            Act::Put { .. } if step.is_vague => Some(Configuration { state: State::Unread, ..from }),
            Act::Delete { .. } if step.is_vague => Some(Configuration { state: State::Absent, created: None, ..from }),
            Act::Put { expected } => {
                if expected.is_some_and(|expected| !self.is_modified_at(from.state, expected)) {
                    return None;
                }
                let next = Configuration { state: State::Written(step.op), ..from };
                match self.observed.get(&step.op) {
                    Some((created, modified)) => {
                        let is_new = created == modified;
                        let was_absent = from.state == State::Absent;
                        let fits = is_new == was_absent && from.created.is_none_or(|known| known == *created);
                        let fits = fits && *modified > from.modified;
                        fits.then_some(Configuration { created: Some(*created), modified: *modified, ..next })
                    }
                    None => Some(next),
                }
            }
            Act::Delete { expected } => {
                let takes_place = match expected {
                    None => true,
                    Some(expected) => from.state == State::Absent || self.is_modified_at(from.state, expected),
                };
                takes_place.then_some(Configuration { state: State::Absent, created: None, ..from })
            }
        }
    }

    /// Linearizes the pending operations that do not change the key: reads and failed writes. An operation is
    /// linearized if its result is consistent with the current state.
    fn linearize_reads(&self, configuration: &mut Configuration) {
        for (slot, step) in self.slots.iter().enumerate() {
            let Some(step) = step.map(|step| &self.steps[step]) else { continue };
            let fits = match (step.act, step.done) {
                (Act::Read(None), _) => configuration.state == State::Absent,
                (Act::Read(Some(writer)), _) => configuration.state == State::Written(writer),
                (Act::Put { expected }, Some(false)) => {
                    expected.is_some_and(|expected| !self.is_modified_at(configuration.state, expected))
                }
                (Act::Delete { expected }, Some(false)) => {
                    configuration.state != State::Absent
                        && expected.is_some_and(|expected| !self.is_modified_at(configuration.state, expected))
                }
                _ => false,
            };
            if fits {
                configuration.linearized |= 1 << slot;
            }
        }
    }

    /// Returns whether the key's modify index in `state` equals `index`. An absent key has index 0. Returns false if
    /// the value was never read, because clients learn indexes only by reading.
    fn is_modified_at(&self, state: State, index: Index) -> bool {
        match state {
            State::Absent => index == Index(0),
            State::Written(writer) => self.observed.get(&writer).is_some_and(|(_, modified)| *modified == index),
            State::Unread | State::Replaced => false,
        }
    }
}

#[cfg(test)]
mod tests;
