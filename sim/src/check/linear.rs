//! Linearizability of each key, from the clients' histories alone: is there an order of all writes and all default and
//! consistent reads, each at some point between its invocation and its response, in which every response is right?
//!
//! The search processes the invocations and responses in the order of time, with the set of all reachable
//! configurations (Wing and Gong, with Lowe's optimization: an operation is linearized at the latest when it returns).
//! Four rules keep the set small:
//!
//! - Values are unique, and a read returns its value's create and modify index. Writes take place in the order of their
//!   modify indexes, and a created key was absent before.
//! - Operations that change nothing (reads, and a refused `?cas`) are linearized as soon as they fit. Waiting never
//!   helps them.
//! - A write of unknown outcome whose value nobody ever read is equivalent to any other of its kind.
//! - The same holds for deletes of unknown outcome.
//!
//! Keys are independent of each other, so each is checked alone. A response about several keys counts for each of them.
//! `model.rs` and `lock.rs` check the keys of locks.

mod witness;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lictor_core::api::kv::{PutMode, Request};
use lictor_core::api::{Consistency, Response};
use lictor_core::id::Index;
use lictor_core::time::Instant;

use crate::kernel::history::{Op, OpId, Outcome, entries_of, read_options, writer_of};
use crate::kernel::oracle::lock::LOCKS;

/// Limit on the number of configurations. Beyond it, the search gives up.
const MAX_CONFIGURATIONS: usize = 50_000;

/// Result of a search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// There is such an order.
    Linearizable,
    /// There is none, with an explanation.
    Violated(Witness),
    /// Too many concurrent operations to decide.
    Undecided,
}

/// Reason why a history is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Witness {
    /// Description.
    pub(crate) what: String,
    /// Operations that contradict each other, by the times of their ends.
    pub(crate) operations: Vec<OpId>,
}

/// Effect of an operation on one key, or its observation.
#[derive(Clone, Copy, Debug)]
enum Act {
    Put { expected: Option<Index> },
    Delete { expected: Option<Index> },
    Read(Option<OpId>),
}

#[derive(Clone, Copy, Debug)]
struct Step {
    op: OpId,
    act: Act,
    /// For a write, whether it took place.
    done: Option<bool>,
    start: Instant,
    /// [`Instant::NEVER`] if the end is unknown.
    end: Instant,
    /// Whether it is a write of which only its time is assumed: it takes place then or not at all, with a value that nobody reads.
    is_vague: bool,
}

/// Value of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Absent,
    /// The value that this operation wrote.
    Written(OpId),
    /// A value that nobody ever reads.
    Unread,
}

/// A reachable configuration of the search.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Configuration {
    state: State,
    /// The key's create index, if a read returned it.
    created: Option<Index>,
    /// The highest modify index so far that a read returned.
    modified: Index,
    /// Open operations that have taken place, by slot.
    linearized: u128,
    /// Number of deletes of unknown outcome that have taken place.
    deletes_used: u32,
}

/// Checks a history.
pub(crate) fn check(history: &[Op]) -> Finding {
    check_within(history, MAX_CONFIGURATIONS)
}

/// Checks a history, and gives up on a key that needs more than `limit` configurations.
pub(crate) fn check_within(history: &[Op], limit: usize) -> Finding {
    let mut keys: BTreeSet<Bytes> = BTreeSet::new();
    for op in history {
        match &op.request {
            Request::Put { key, .. } | Request::Delete { key, .. } | Request::Get { key, .. } => {
                keys.insert(key.clone());
            }
            _ => {}
        }
    }
    // Locks also change when sessions end, which no history shows.
    keys.retain(|key| !LOCKS.iter().any(|lock| lock.as_bytes() == &key[..]));
    let mut undecided = false;
    for key in &keys {
        match check_key(history, key, limit) {
            Finding::Linearizable => {}
            Finding::Undecided => undecided = true,
            violated @ Finding::Violated(_) => return violated,
        }
    }
    if undecided { Finding::Undecided } else { Finding::Linearizable }
}

fn check_key(history: &[Op], key: &Bytes, limit: usize) -> Finding {
    let observed = match indexes(history, key) {
        Ok(observed) => observed,
        Err(violation) => return Finding::Violated(violation),
    };
    let steps: Vec<Step> = history.iter().enumerate().filter_map(|(id, op)| step(id, op, key)).collect();
    let mut search = Search { limit, ..Search::new(&observed, &steps) };
    match search.run() {
        Ok(()) => Finding::Linearizable,
        Err(Stuck::TooMany) => Finding::Undecided,
        Err(Stuck::At(op)) => Finding::Violated(witness::explain(history, key, &observed, &steps, op)),
    }
}

/// Returns each value's create and modify index, from reads of any kind.
fn indexes(history: &[Op], key: &Bytes) -> Result<BTreeMap<OpId, (Index, Index)>, Witness> {
    let mut observed: BTreeMap<OpId, (Index, Index)> = BTreeMap::new();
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

/// Returns what an operation means for a key, or `None` if nothing.
fn step(id: OpId, op: &Op, key: &Bytes) -> Option<Step> {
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
        // `check::expiry` judges these.
        Request::PutWithTtl(_) | Request::GetWithTtl { .. } | Request::Page { .. } => return None,
        Request::Get { .. } | Request::List { .. } | Request::Keys { .. } => {
            if read_options(&op.request)?.consistency == Consistency::Stale {
                return None;
            }
            let entries = entries_of(answered?.1)?;
            Act::Read(entries.iter().find(|entry| entry.key == *key).and_then(|entry| writer_of(&entry.value)))
        }
    };
    let end = answered.map_or(Instant::NEVER, |(at, _)| at);
    Some(Step { op: id, act, done, start: op.invoked, end, is_vague: false })
}

/// Reason why a search ended early.
enum Stuck {
    /// This operation fits nowhere.
    At(OpId),
    TooMany,
}

struct Search<'a> {
    observed: &'a BTreeMap<OpId, (Index, Index)>,
    steps: &'a [Step],
    /// Index of the open step in each slot.
    slots: Vec<Option<usize>>,
    configurations: Vec<Configuration>,
    /// Whether a put of unknown outcome has begun whose value is never read.
    unknown_puts: bool,
    /// Number of deletes of unknown outcome that have begun.
    unknown_deletes: u32,
    /// Number of configurations beyond which the search gives up.
    limit: usize,
}

impl<'a> Search<'a> {
    fn new(observed: &'a BTreeMap<OpId, (Index, Index)>, steps: &'a [Step]) -> Self {
        let start =
            Configuration { state: State::Absent, created: None, modified: Index(0), linearized: 0, deletes_used: 0 };
        Self {
            observed,
            steps,
            slots: Vec::new(),
            configurations: vec![start],
            unknown_puts: false,
            unknown_deletes: 0,
            limit: MAX_CONFIGURATIONS,
        }
    }

    fn run(&mut self) -> Result<(), Stuck> {
        // At the same time, invocations come first: it is then unknown whether one operation ended before the other one
        // began.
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
        let mut open: Vec<Configuration> = std::mem::take(&mut self.configurations);
        let mut over = Vec::new();
        if self.steps[step].is_vague {
            over.extend(open.iter().filter(|configuration| configuration.linearized & bit == 0));
        }
        while let Some(configuration) = open.pop() {
            if configuration.linearized & bit != 0 {
                over.push(Configuration { linearized: configuration.linearized & !bit, ..configuration });
                continue;
            }
            self.next_configurations(configuration, |next| {
                if seen.insert(next) {
                    open.push(next);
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

    /// Removes duplicates. Of configurations that differ only in the number of unknown deletes they used, the one with
    /// the fewest is enough.
    fn deduplicate(&mut self) -> Result<(), Stuck> {
        self.configurations.sort_unstable();
        self.configurations
            .dedup_by(|later, first| Configuration { deletes_used: first.deletes_used, ..*later } == *first);
        if self.configurations.len() > self.limit { Err(Stuck::TooMany) } else { Ok(()) }
    }

    /// Finds all configurations that one more write leads to.
    fn next_configurations(&self, from: Configuration, mut found: impl FnMut(Configuration)) {
        let mut add = |mut next: Configuration| {
            self.linearize_reads(&mut next);
            found(next);
        };
        for (slot, step) in self.slots.iter().enumerate() {
            let Some(step) = step else { continue };
            if from.linearized & (1 << slot) != 0 {
                continue;
            }
            if let Some(next) = self.after(from, &self.steps[*step]) {
                add(Configuration { linearized: from.linearized | 1 << slot, ..next });
            }
        }
        if self.unknown_puts && from.state != State::Unread {
            // The put keeps the create index, or creates one that no read returns.
            let created = if from.state == State::Absent { None } else { from.created };
            add(Configuration { state: State::Unread, created, ..from });
        }
        if from.deletes_used < self.unknown_deletes && from.state != State::Absent {
            add(Configuration { state: State::Absent, created: None, deletes_used: from.deletes_used + 1, ..from });
        }
    }

    /// Returns the configuration after a write, if the write could take place with this outcome.
    fn after(&self, from: Configuration, step: &Step) -> Option<Configuration> {
        match step.act {
            Act::Read(_) => None,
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

    /// Linearizes reads and refused writes wherever they fit.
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

    /// Returns whether the key was last written at this index; 0 means that it is absent. A client takes indexes from
    /// its reads, so a value that nobody read has another one.
    fn is_modified_at(&self, state: State, index: Index) -> bool {
        match state {
            State::Absent => index == Index(0),
            State::Written(writer) => self.observed.get(&writer).is_some_and(|(_, modified)| *modified == index),
            State::Unread => false,
        }
    }
}

#[cfg(test)]
mod tests;
