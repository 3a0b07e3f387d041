//! Tests of the key-value table against a simple model. For any sequence of commands, reads match a naive scan of a
//! `BTreeMap`, indexes never decrease, and watchers wake exactly when their result changes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lictor_core::api::kv::{Entry, Request};
use lictor_core::api::{Error, Read, ReadOptions, Response};
use lictor_core::id::{Index, SessionId, Ticket};
use lictor_core::store::kv::{Command as Kv, Mode};
use lictor_core::store::{Applied, Command, QueryResult, Store, StoreChange};
use lictor_core::watch::{Interest, Watches};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

/// A small alphabet, so that keys collide. It includes `0xff`, because a prefix that consists only of `0xff` bytes has
/// no upper bound.
const LETTERS: &[u8] = b"ab/\xff";

/// A template for a command. Its indexes are filled in from the current state.
#[derive(Clone, Debug)]
enum Step {
    Put {
        key: Bytes,
        value: Bytes,
        flags: u64,
        cas: Option<Guess>,
    },
    Lock {
        key: Bytes,
        session: SessionId,
    },
    Unlock {
        key: Bytes,
        session: SessionId,
    },
    Delete {
        key: Bytes,
        cas: Option<Guess>,
    },
    DeleteTree {
        prefix: Bytes,
    },
    Reap {
        up_to: Guess,
    },
    /// A raft-internal entry without a command.
    Skip,
}

/// An index that a client passes.
#[derive(Clone, Debug)]
enum Guess {
    /// The correct index: the key's modify index, or 0 if the key is missing.
    Right,
    /// An earlier index. The value is the number of entries to go back from the last applied entry.
    Ago(u64),
    Exactly(u64),
}

impl Guess {
    fn resolve(&self, model: &Model, key: &[u8]) -> Index {
        match self {
            Self::Right => model.entries.get(key).map_or(Index(0), |entry| entry.modify_index),
            Self::Ago(n) => Index(model.applied.saturating_sub(*n)),
            Self::Exactly(n) => Index(*n),
        }
    }
}

impl Step {
    /// Converts this step to a store command, taking any indexes from `model`. Returns `None` for `Skip`, which
    /// represents a log entry without a command.
    fn resolve(self, model: &Model) -> Option<Command> {
        Some(match self {
            Self::Put { key, value, flags, cas } => {
                let mode = cas.map_or(Mode::Set, |guess| Mode::Cas(guess.resolve(model, &key)));
                Kv::Put { key, value, flags, mode }.into()
            }
            Self::Lock { key, session } => {
                Kv::Put { key, value: Bytes::new(), flags: 0, mode: Mode::Lock { session, judged_at: Index(0) } }.into()
            }
            Self::Unlock { key, session } => {
                Kv::Put { key, value: Bytes::new(), flags: 0, mode: Mode::Unlock(session) }.into()
            }
            Self::Delete { key, cas } => {
                let cas = cas.map(|guess| guess.resolve(model, &key));
                Kv::Delete { key, cas }.into()
            }
            Self::DeleteTree { prefix } => Kv::DeleteTree { prefix }.into(),
            Self::Reap { up_to } => Command::ReapTombstones { up_to: up_to.resolve(model, b"") },
            Self::Skip => return None,
        })
    }
}

fn key() -> impl Strategy<Value = Bytes> {
    vec(select(LETTERS), 0..4).prop_map(Bytes::from)
}

fn guess() -> impl Strategy<Value = Guess> {
    prop_oneof![
        4 => Just(Guess::Right),
        2 => (0..20u64).prop_map(Guess::Ago),
        1 => Just(Guess::Exactly(0)),
        1 => any::<u64>().prop_map(Guess::Exactly),
    ]
}

fn session() -> impl Strategy<Value = SessionId> {
    (0..3u128).prop_map(|n| SessionId(uuid::Uuid::from_u128(n)))
}

fn step() -> impl Strategy<Value = Step> {
    let value = vec(any::<u8>(), 0..3).prop_map(Bytes::from);
    let cas = || prop::option::of(guess());
    prop_oneof![
        12 => (key(), value, any::<u64>(), cas())
            .prop_map(|(key, value, flags, cas)| Step::Put { key, value, flags, cas }),
        1 => (key(), session()).prop_map(|(key, session)| Step::Lock { key, session }),
        1 => (key(), session()).prop_map(|(key, session)| Step::Unlock { key, session }),
        6 => (key(), cas()).prop_map(|(key, cas)| Step::Delete { key, cas }),
        2 => key().prop_map(|prefix| Step::DeleteTree { prefix }),
        2 => prop_oneof![(0..20u64).prop_map(Guess::Ago), any::<u64>().prop_map(Guess::Exactly)]
            .prop_map(|up_to| Step::Reap { up_to }),
        1 => Just(Step::Skip),
    ]
}

/// A simple model of the key-value table.
#[derive(Clone, Debug, Default)]
struct Model {
    applied: u64,
    entries: BTreeMap<Bytes, Entry>,
    tombstones: BTreeMap<Bytes, Index>,
    floor: Index,
    changed: Index,
}

impl Model {
    /// Applies a command. Returns the expected response and the keys that change.
    fn apply(&mut self, index: Index, command: &Command) -> (Result<bool, Error>, BTreeSet<Bytes>) {
        self.applied = index.0;
        let mut touched = BTreeSet::new();
        let outcome = match command {
            Command::Kv(Kv::Put { key, mode: Mode::Set, value, flags }) => {
                self.put(index, key, value, *flags);
                touched.insert(key.clone());
                Ok(true)
            }
            Command::Kv(Kv::Put { key, mode: Mode::Cas(expected), value, flags }) => {
                let holds = match self.entries.get(key) {
                    None => expected.0 == 0,
                    Some(entry) => entry.modify_index == *expected,
                };
                if holds {
                    self.put(index, key, value, *flags);
                    touched.insert(key.clone());
                }
                Ok(holds)
            }
            // This model has no sessions. `sessions.rs` tests them.
            Command::Kv(Kv::Put { mode: Mode::Lock { session, .. }, .. }) => {
                Err(Error::InvalidSession(session.to_string()))
            }
            Command::Kv(Kv::Put { mode: Mode::Unlock(_), .. }) => Ok(false),
            Command::Kv(Kv::Delete { key, cas }) => match self.entries.get(key) {
                Some(entry) if cas.is_some_and(|expected| expected != entry.modify_index) => Ok(false),
                Some(_) => {
                    touched.insert(key.clone());
                    Ok(true)
                }
                None => Ok(true),
            },
            Command::Kv(Kv::DeleteTree { prefix }) => {
                touched = self.entries.keys().filter(|key| key.starts_with(prefix)).cloned().collect();
                Ok(true)
            }
            Command::ReapTombstones { up_to } => {
                let reaped = self.tombstones.values().filter(|at| *at <= up_to).max();
                self.floor = self.floor.max(reaped.copied().unwrap_or_default());
                self.tombstones.retain(|_, at| *at > *up_to);
                Ok(true)
            }
            _ => panic!("no step makes {command}"),
        };
        if matches!(command, Command::Kv(Kv::Delete { .. } | Kv::DeleteTree { .. })) {
            for key in &touched {
                self.entries.remove(key);
                self.tombstones.insert(key.clone(), index);
            }
        }
        if !touched.is_empty() {
            self.changed = index;
        }
        (outcome, touched)
    }

    fn put(&mut self, index: Index, key: &Bytes, value: &Bytes, flags: u64) {
        self.tombstones.remove(key);
        let create_index = self.entries.get(key).map_or(index, |entry| entry.create_index);
        let entry = Entry {
            key: key.clone(),
            value: value.clone(),
            flags,
            create_index,
            modify_index: index,
            lock_index: 0,
            session: None,
        };
        self.entries.insert(key.clone(), entry);
    }

    fn entries_under(&self, prefix: &[u8]) -> Vec<Entry> {
        self.entries.values().filter(|entry| entry.key.starts_with(prefix)).cloned().collect()
    }

    /// Returns the expected answer to a query.
    fn query(&self, request: &Request) -> QueryResult {
        let (changed, response) = match request {
            Request::Get { key, .. } => match self.entries.get(key) {
                Some(entry) => (entry.modify_index, entries(vec![entry.clone()])),
                None => (self.tombstones.get(key).copied().unwrap_or_default().max(self.floor), entries(vec![])),
            },
            Request::List { prefix, .. } => (self.changed_under(prefix), entries(self.entries_under(prefix))),
            Request::Keys { prefix, separator, .. } => {
                let mut keys: Vec<Bytes> = Vec::new();
                for entry in self.entries_under(prefix) {
                    let key = fold(&entry.key, prefix.len(), separator);
                    if !keys.contains(&key) {
                        keys.push(key);
                    }
                }
                (self.changed_under(prefix), Response::KvKeys(Read::new(keys)))
            }
            _ => panic!("{request:?} is not a read"),
        };
        let index = if [entries(Vec::new()), Response::KvKeys(Read::new(Vec::new()))].contains(&response) {
            self.changed
        } else {
            changed
        };
        QueryResult { index: index.max(Index(1)), changed, reply: Ok(response) }
    }

    fn changed_under(&self, prefix: &[u8]) -> Index {
        let written = self.entries_under(prefix).iter().map(|entry| entry.modify_index).max();
        let deleted = self.tombstones.iter().filter(|(key, _)| key.starts_with(prefix)).map(|(_, at)| *at).max();
        self.floor.max(written.unwrap_or_default()).max(deleted.unwrap_or_default())
    }
}

fn entries(entries: Vec<Entry>) -> Response {
    Response::KvEntries(Read::new(entries.into_iter().map(Into::into).collect()))
}

fn fold(key: &Bytes, from: usize, separator: &[u8]) -> Bytes {
    let end = (from..=key.len()).find(|&at| !separator.is_empty() && key[at..].starts_with(separator));
    end.map_or(key.clone(), |at| key.slice(..at + separator.len()))
}

/// Returns every kind of read for each test key. The test keys are all keys of up to two letters, and the keys in
/// `steps`.
fn queries(steps: &[Step]) -> Vec<Request> {
    let mut names: BTreeSet<Bytes> = BTreeSet::from([Bytes::new()]);
    for first in LETTERS {
        names.insert(Bytes::copy_from_slice(&[*first]));
        names.extend(LETTERS.iter().map(|second| Bytes::copy_from_slice(&[*first, *second])));
    }
    names.extend(steps.iter().filter_map(|step| match step {
        Step::Put { key, .. } | Step::Delete { key, .. } => Some(key.clone()),
        _ => None,
    }));
    let read = ReadOptions::default;
    let separators: [&[u8]; 4] = [b"", b"/", b"/a", b"aa"];
    let mut queries = Vec::new();
    for name in names {
        queries.push(Request::Get { key: name.clone(), read: read() });
        queries.push(Request::List { prefix: name.clone(), read: read() });
        queries.extend(separators.map(|separator| {
            let (prefix, separator) = (name.clone(), Bytes::from_static(separator));
            Request::Keys { prefix, separator, read: read() }
        }));
    }
    queries
}

fn answer(store: &Store, query: &Request) -> QueryResult {
    store.read(query).expect("a read is answered")
}

fn touched_keys(applied: &Applied) -> Vec<Bytes> {
    let key = |touch: &StoreChange| match touch {
        StoreChange::Key(key) => key.clone(),
        StoreChange::Topic(_) | StoreChange::Tree(_) | StoreChange::Everything => panic!("only few keys are written"),
    };
    applied.touched.iter().map(key).collect()
}

/// A store, its model, and a watcher for each query.
struct Trial {
    store: Store,
    model: Model,
    queries: Vec<Request>,
    watches: Watches,
    /// The last result of each query, and the entries that the query covers.
    last: Vec<(QueryResult, Vec<Entry>)>,
}

impl Trial {
    fn new(queries: Vec<Request>) -> Self {
        let (mut store, mut model, mut watches) = (Store::default(), Model::default(), Watches::default());
        store.note_applied(Index(1));
        model.applied = 1;
        for (n, query) in queries.iter().enumerate() {
            watches.add(Ticket(n as u64), Interest::of(query).expect("a read waits for something"));
        }
        let last = queries.iter().map(|query| (answer(&store, query), Vec::new())).collect();
        Self { store, model, queries, watches, last }
    }

    fn apply(&mut self, step: Step) -> Result<(), TestCaseError> {
        let index = self.store.index().next();
        let Some(command) = step.resolve(&self.model) else {
            self.store.note_applied(index);
            self.model.applied = index.0;
            return self.check(index, &[], false);
        };
        let reaps = matches!(command, Command::ReapTombstones { .. });
        let (outcome, touched) = self.model.apply(index, &command);
        let applied = self.store.apply(index, command);
        prop_assert_eq!(&applied.response, &outcome.map(Response::Done));
        let keys = touched_keys(&applied);
        prop_assert_eq!(keys.iter().cloned().collect::<BTreeSet<_>>(), touched);
        prop_assert_eq!(keys.len(), keys.iter().collect::<BTreeSet<_>>().len(), "each key is touched once");
        self.check(index, &applied.touched, reaps)
    }

    /// Checks every query after the entry at `index` was applied:
    ///
    /// - The result must match the model.
    /// - The result's indexes must not decrease.
    /// - The query's watcher must wake if and only if the queried data changed.
    fn check(&mut self, index: Index, touched: &[StoreChange], reaps: bool) -> Result<(), TestCaseError> {
        prop_assert_eq!(self.store.index(), index);
        prop_assert_eq!(self.store.kv_len(), self.model.entries.len());
        prop_assert_eq!(self.store.kv_changed(), self.model.changed);
        prop_assert_eq!(self.store.tombstone_len(), self.model.tombstones.len());
        prop_assert_eq!(self.store.oldest_tombstone(), self.model.tombstones.values().min().copied());
        let mut woken = BTreeSet::new();
        for touch in touched {
            self.watches.touched(touch, &mut woken);
        }
        for (n, query) in self.queries.iter().enumerate() {
            let now = answer(&self.store, query);
            prop_assert_eq!(&now, &self.model.query(query), "{:?}", query);
            let about = match query {
                Request::Get { key, .. } => self.model.entries.get(key).cloned().into_iter().collect(),
                Request::List { prefix, .. } | Request::Keys { prefix, .. } => self.model.entries_under(prefix),
                _ => unreachable!("all queries are reads"),
            };
            let (before, about_before) = &self.last[n];
            prop_assert!(now.index >= before.index && now.changed >= before.changed, "backwards: {:?}", query);
            prop_assert!(now.index.0 >= 1 && now.index >= now.changed && now.changed <= index);
            let differs = about != *about_before;
            prop_assert_eq!(woken.contains(&Ticket(n as u64)), differs, "woken: {:?}", query);
            if differs {
                prop_assert_eq!(now.changed, index, "changed now: {:?}", query);
                prop_assert!(now.changed > before.index, "a watcher would miss the change: {:?}", query);
            } else if !reaps {
                prop_assert_eq!(now.changed, before.changed, "did not change: {:?}", query);
                prop_assert_eq!(&now.reply, &before.reply, "{:?}", query);
            }
            self.last[n] = (now, about);
        }
        Ok(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 384, ..ProptestConfig::default() })]

    #[test]
    fn reads_match_the_model_and_wake_on_changes_only(steps in vec(step(), 1..50)) {
        let mut trial = Trial::new(queries(&steps));
        for step in steps {
            trial.apply(step)?;
        }
    }

    #[test]
    fn clone_is_unaffected_by_later_writes(before in vec(step(), 0..40), after in vec(step(), 0..40)) {
        let queries = queries(&before);
        let (mut store, mut model) = (Store::default(), Model { applied: 1, ..Model::default() });
        store.note_applied(Index(1));
        replay(&mut store, &mut model, before)?;
        let clone = store.clone();
        let then: Vec<QueryResult> = queries.iter().map(|query| answer(&store, query)).collect();
        let (index, tombstones) = (store.index(), store.tombstone_len());
        replay(&mut store, &mut model, after)?;
        let now: Vec<QueryResult> = queries.iter().map(|query| answer(&clone, query)).collect();
        prop_assert_eq!(now, then);
        prop_assert_eq!((clone.index(), clone.tombstone_len()), (index, tombstones));
    }

    #[test]
    fn replicas_with_the_same_log_are_equal(steps in vec(step(), 1..80)) {
        let (mut one, mut other, mut model) = (Store::default(), Store::default(), Model::default());
        for step in steps {
            let index = one.index().next();
            let Some(command) = step.resolve(&model) else {
                one.note_applied(index);
                other.note_applied(index);
                continue;
            };
            let (outcome, _) = model.apply(index, &command);
            let (bytes, needed) = command.encode();
        let decoded = Command::decode(&bytes, needed).expect("a command survives the log");
            // Holding a clone forces `other` to copy on every write instead of updating in place.
            let view = other.clone();
            let applied = one.apply(index, command);
            prop_assert_eq!(&applied, &other.apply(index, decoded));
            prop_assert_eq!(applied.response, outcome.map(Response::Done));
            prop_assert!(one == other, "{:?} and {:?} differ", one, other);
            prop_assert!(view != other);
        }
    }
}

/// Applies steps, and checks only the responses.
fn replay(store: &mut Store, model: &mut Model, steps: Vec<Step>) -> Result<(), TestCaseError> {
    for step in steps {
        let index = store.index().next();
        match step.resolve(model) {
            None => store.note_applied(index),
            Some(command) => {
                let (outcome, _) = model.apply(index, &command);
                prop_assert_eq!(store.apply(index, command).response, outcome.map(Response::Done));
            }
        }
    }
    Ok(())
}

#[test]
fn writes_are_not_queries() {
    let store = Store::default();
    assert_eq!(store.read(&Request::Delete { key: Bytes::new(), cas: None }), None);
    assert_eq!(store.read(&Request::DeleteTree { prefix: Bytes::new() }), None);
}

/// Checks that a large table keeps its keys in order. The test uses enough keys that the trees have several levels, and
/// that their nodes split and merge.
#[test]
fn large_table_stays_ordered() {
    const KEYS: u64 = 20_000;
    // An odd multiplier visits all keys in a scattered order.
    let name = |n: u64| Bytes::from(format!("k/{:05}", (n * 7_919) % KEYS));
    let all = Request::List { prefix: Bytes::from_static(b"k/"), read: ReadOptions::default() };
    let mut store = Store::default();
    for n in 0..KEYS {
        let command = Kv::Put { key: name(n), value: Bytes::new(), flags: n, mode: Mode::Set };
        store.apply(Index(n + 2), command.into());
    }
    let full = store.clone();
    for n in 0..KEYS - 1 {
        store.apply(Index(KEYS + n + 2), Kv::Delete { key: name(n), cas: None }.into());
    }
    let Ok(Response::KvEntries(Read { value: found, .. })) = answer(&full, &all).reply else {
        panic!("a list answers with entries")
    };
    assert_eq!(found.len() as u64, KEYS);
    assert!(found.is_sorted_by(|a, b| a.key < b.key));
    let left = answer(&store, &all);
    let Ok(Response::KvEntries(Read { value: found, .. })) = &left.reply else { panic!("a list answers with entries") };
    assert_eq!(found.iter().map(|entry| entry.key.clone()).collect::<Vec<_>>(), [name(KEYS - 1)]);
    assert_eq!(left.changed, store.index());
    store.apply(Index(3 * KEYS), Command::ReapTombstones { up_to: store.index() });
    assert_eq!((store.kv_len(), store.tombstone_len(), store.oldest_tombstone()), (1, 0, None));
    assert_eq!(answer(&store, &all).changed, left.changed, "reaping moves no index back");
}
