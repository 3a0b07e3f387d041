//! Tests of change stream reads. A model client applies the events, and the tests compare its state with the store.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;

use super::stream::read;
use super::*;
use crate::api::catalog::{Deregistration, Node, Registration, Service};
use crate::api::changes::{Event, EventKind, Position, ResetReason, Selection};
use crate::api::history::Scope as Keys;
use crate::api::kv::{Entry, Key};
use crate::api::{Consistency, ReadOptions, Response, kv};
use crate::id::Index;
use crate::rules::acl::{Access, Enforced, Policy};
use crate::state::store::kv::{Command as Kv, Mode, Sweeping};
use crate::state::store::{Command, Store, history};
use crate::time::Instant;

/// A test fixture with a server and one client that applies the server's events.
struct Bench {
    store: Store,
    journal: Journal,
    selection: Selection,
    authority: Authority,
    cluster: Option<Uuid>,
    position: Option<Position>,
    held: BTreeMap<Key, Arc<Entry>>,
    /// The entries that the stream's client should see at each index. An entry is included if the stream selects its
    /// key and the client may read it.
    states: BTreeMap<Index, Vec<Arc<Entry>>>,
}

fn put(key: impl Into<Key>, size: usize) -> Command {
    Command::Kv(Kv::Put { key: key.into(), value: vec![7; size].into(), flags: 0, mode: Mode::Set })
}

fn delete(key: impl Into<Key>) -> Command {
    Command::Kv(Kv::Delete { key: key.into(), cas: None })
}

fn purge(prefix: impl Into<Key>, delete: bool) -> Command {
    history::Command::Purge { scope: Keys::Prefix(prefix.into()), delete, cas: None }.into()
}

fn register(node: &str, service: &str, port: i64) -> Command {
    let service = Service { id: service.into(), name: service.into(), node: node.into(), port, ..Service::default() };
    let node = Node { name: node.into(), address: "10.0.0.1".into(), ..Node::default() };
    Command::Register(Box::new(Registration { node, service: Some(service), checks: Vec::new() }))
}

/// Returns permissions to read everything except the keys and nodes with this prefix.
fn all_but(prefix: &str) -> Authority {
    let mut policy = Policy::default();
    policy.keys.insert(prefix, Access::Deny);
    policy.nodes.insert(prefix, Access::Deny);
    Authority::limited(Arc::new(policy), true).enforcing(Enforced { version_8: true, key_list: false })
}

impl Bench {
    /// Creates a fixture with a client that has not read anything yet. The client watches the key `b`, the prefix `a`
    /// and the service `web`, and may not read the prefix `ab`.
    fn new() -> Self {
        let store = Store::default();
        let selection = Selection::new(vec!["b".into()], vec!["a".into()], &["Web".to_owned()]).unwrap();
        let (journal, authority) = (Journal::new(&store), all_but("ab"));
        let (held, states) = Default::default();
        let mut bench = Self { store, journal, selection, authority, cluster: None, position: None, held, states };
        bench.store.sweep(Sweeping { large_change: 3, rows: 0 });
        bench.apply(put("other", 1));
        bench
    }

    fn apply(&mut self, command: Command) {
        self.journal.note_command(&command);
        for change in self.store.apply(self.store.index().next(), command).touched {
            self.journal.record(&self.store, &change);
        }
        let list = kv::Request::List { prefix: Key::new(), read: ReadOptions::default() };
        let Ok(Response::KvEntries(mut all)) = self.store.read(&list).unwrap().reply else { panic!("no entries") };
        all.value.retain(|entry| {
            (entry.key.starts_with(b"a") || entry.key == "b") && self.authority.may_read_key(&entry.key)
        });
        self.states.insert(self.store.index(), all.value);
    }

    /// Reads one batch of events and applies it to the client's state. Whenever an event completes an update, asserts
    /// that the client matches the store as of that event's index.
    fn read(&mut self) -> Vec<Event> {
        self.journal.keep_for(&self.store, &self.selection, Instant::ZERO);
        let batch = read(&self.source(), self.position.as_ref(), true).unwrap();
        for event in &batch.events {
            if matches!(event.kind, EventKind::State | EventKind::Reset(_)) {
                self.held.clear();
            }
            assert!(event.deleted.iter().all(|key| self.authority.may_read_key(key)));
            self.held.retain(|key, _| !event.deleted.contains(key));
            self.held.extend(event.entries.iter().map(|entry| (entry.key.clone(), Arc::clone(entry))));
            assert!(event.has_more || self.holds(event.index), "{:?} at {}", event.kind, event.index);
        }
        assert!(batch.position.partial.is_some() || self.holds(batch.position.index));
        self.position = Some(batch.position);
        batch.events
    }

    fn source(&self) -> Source<'_> {
        let Self { store, journal, selection, authority, .. } = self;
        let request = Request::new(selection.clone(), self.position.clone(), Consistency::Default);
        let scope = scope("dc1", self.cluster, store, &request, authority);
        Source { store, journal, selection, authority, scope, rules_changed: Index(0), batch_bytes: BATCH_BYTES }
    }

    fn holds(&self, index: Index) -> bool {
        self.held.values().eq(&self.states[&index])
    }

    fn read_kinds(&mut self) -> Vec<EventKind> {
        self.read().iter().map(|event| event.kind).collect()
    }

    fn lose_journal(&mut self) {
        self.journal = Journal::new(&self.store);
    }

    fn reap(&mut self) {
        self.apply(Command::ReapTombstones { up_to: self.store.index() });
    }
}

#[derive(Clone, Debug)]
enum Step {
    Put(Key, usize),
    Delete(Key),
    DeleteTree(Key),
    Purge(Key, bool),
    Sweep,
    Reap,
    LoseJournal,
    Read,
}

fn step() -> impl Strategy<Value = Step> {
    let key = |lengths| vec(prop::sample::select(&b"abc"[..]), lengths).prop_map(Key::from);
    prop_oneof![
        8 => (key(1..4), prop::sample::select(&[1_usize, 600 << 10][..])).prop_map(|(key, size)| Step::Put(key, size)),
        2 => key(1..3).prop_map(Step::Delete),
        1 => key(0..2).prop_map(Step::DeleteTree),
        1 => (key(0..2), any::<bool>()).prop_map(|(prefix, delete)| Step::Purge(prefix, delete)),
        1 => Just(Step::Sweep),
        1 => Just(Step::Reap),
        1 => Just(Step::LoseJournal),
        3 => Just(Step::Read),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(lictor_test_require::sweep(32, 128)))]

    #[test]
    fn client_holds_states_of_the_store_and_converges(steps in vec(step(), 1..80)) {
        let mut bench = Bench::new();
        for step in steps {
            match step {
                Step::Put(key, size) => bench.apply(put(key, size)),
                Step::Delete(key) => bench.apply(delete(key)),
                Step::DeleteTree(prefix) => bench.apply(Command::Kv(Kv::DeleteTree { prefix })),
                Step::Purge(prefix, delete) => bench.apply(purge(prefix, delete)),
                Step::Sweep => _ = bench.store.sweep(Sweeping { large_change: 3, rows: 2 }),
                Step::Reap => bench.reap(),
                Step::LoseJournal => bench.lose_journal(),
                Step::Read => drop(bench.read()),
            }
        }
        while !bench.read().is_empty() {}
        prop_assert!(bench.holds(bench.store.index()));
    }
}

#[test]
fn journal_separates_changes_and_the_store_merges_them() {
    let mut bench = Bench::new();
    assert_eq!(bench.read_kinds(), [EventKind::State]);
    for command in [put("a1", 1), put("ab", 1), put("c", 1), delete("a1")] {
        bench.apply(command);
    }
    assert_eq!(bench.read_kinds(), [EventKind::Change; 2]);
    bench.apply(put("a1", 1));
    bench.apply(put("b", 1));
    bench.lose_journal();
    assert_eq!(bench.read_kinds(), [EventKind::Merged]);
}

#[test]
fn reaped_tombstones_reset_only_a_client_that_needs_them() {
    let mut bench = Bench::new();
    bench.read();
    for expected in [EventKind::Change, EventKind::Reset(ResetReason::Expired)] {
        bench.apply(put("a", 1));
        bench.read();
        bench.apply(delete("a"));
        bench.reap();
        if expected != EventKind::Change {
            bench.lose_journal();
        }
        assert_eq!(bench.read_kinds(), [expected]);
    }
}

#[test]
fn changed_rules_selectors_or_cluster_reset_the_client() {
    let mut bench = Bench::new();
    bench.read();
    bench.authority = all_but("ac");
    assert_eq!(bench.read_kinds(), [EventKind::Reset(ResetReason::Permissions)]);
    bench.selection = Selection::new(vec!["b".into()], vec!["a".into()], &[]).unwrap();
    assert_eq!(bench.read_kinds(), [EventKind::Reset(ResetReason::Selectors)]);
    bench.position = Some(Position::of_index(Index(99)));
    assert_eq!(bench.read_kinds(), [EventKind::Reset(ResetReason::UnknownIndex)]);
}

#[test]
fn later_parts_update_earlier_ones() {
    let mut bench = Bench::new();
    for key in ["a1", "a2", "a3"] {
        bench.apply(put(key, 600 << 10));
    }
    assert!(bench.read()[0].has_more);
    bench.apply(delete("a1"));
    let part = bench.read().remove(0);
    assert_eq!((part.kind, part.has_more, part.deleted), (EventKind::Part, false, vec![Key::from("a1")]));
}

#[test]
fn services_send_only_the_instances_that_changed() {
    let mut bench = Bench::new();
    bench.apply(register("n1", "web", 80));
    assert!(bench.read()[0].services[0].is_complete);
    bench.apply(register("n1", "db", 5432));
    bench.apply(register("n2", "web", 81));
    bench.apply(Command::Deregister(Deregistration { node: "n1".into(), ..Deregistration::default() }));
    let changes: Vec<_> = bench.read().into_iter().flat_map(|event| event.services).collect();
    assert_eq!(changes.len(), 2);
    assert_eq!(changes[0].instances.iter().map(|instance| instance.service.port).collect::<Vec<_>>(), [81]);
    assert_eq!(changes[1].removed, [("n1".to_owned(), "web".to_owned())]);
}

#[test]
fn old_position_cannot_read_a_purged_value() {
    let mut bench = Bench::new();
    bench.read();
    for command in [put("a1", 5), put("a1", 1), purge("a", false)] {
        bench.apply(command);
    }
    let sizes: Vec<_> = bench.read().iter().flat_map(|event| &event.entries).map(|entry| entry.value.len()).collect();
    assert_eq!(sizes, [1]);
}

#[test]
fn merged_change_omits_a_service_whose_readable_instances_are_unchanged() {
    let mut bench = Bench::new();
    for command in [register("n1", "web", 80), put("a1", 1), put("a2", 1), put("a3", 1)] {
        bench.apply(command);
    }
    bench.read();
    bench.apply(Command::Kv(Kv::DeleteTree { prefix: "a".into() }));
    bench.apply(register("ab-hidden", "web", 81));
    let merged = bench.read().remove(0);
    assert_eq!((merged.kind, merged.deleted.len(), merged.services), (EventKind::Merged, 3, Vec::new()));
}

#[test]
fn changes_to_a_large_service_need_no_search() {
    let mut bench = Bench::new();
    (0..256).for_each(|number| bench.apply(register(&format!("n{number}"), "web", 80)));
    bench.read();
    (1..=20).for_each(|port| bench.apply(register("n0", "web", port)));
    let events = read(&bench.source(), bench.position.as_ref(), false).unwrap().events;
    assert_eq!(events.iter().map(|event| event.services[0].instances.len()).collect::<Vec<_>>(), [1; 20]);
}

#[test]
fn rebuilt_cluster_resets_the_client_once_it_has_an_id() {
    let mut bench = Bench::new();
    bench.read();
    let reset = [EventKind::Reset(ResetReason::UnknownIndex)];
    for (id, expected) in [(Some(2), &[][..]), (None, &[]), (Some(2), &[]), (None, &[]), (Some(3), &reset)] {
        bench.cluster = id.map(Uuid::from_u128);
        assert_eq!(bench.read_kinds(), expected, "{id:?}");
    }
}

#[test]
fn journal_counts_the_catalog_rows_that_it_keeps_alive() {
    let mut bench = Bench::new();
    bench.read();
    let start = bench.store.index();
    for port in 1..50 {
        let Command::Register(mut registration) = register("a", "web", port) else { unreachable!() };
        registration.service.as_mut().unwrap().tags = Some(vec!["x".repeat(400 << 10)]);
        bench.apply(Command::Register(registration));
        assert!(port > 30 || bench.journal.after(start, &bench.selection).is_some(), "{port}");
    }
    assert!(bench.journal.after(start, &bench.selection).is_none());
}

/// Returns a fixture whose client has read a write in the epoch 1, and the store as it was before that write.
fn bench_with_backup() -> (Bench, Store) {
    let mut bench = Bench { cluster: Some(Uuid::from_u128(7)), ..Bench::new() };
    bench.store.begin_epoch(1);
    bench.apply(put("a/kept", 1));
    let backup = bench.store.clone();
    bench.apply(put("a/lost", 1));
    bench.read();
    (bench, backup)
}

/// Applies the no-op entry of a new leader, and then some writes in that leader's epoch.
fn elect(bench: &mut Bench, epoch: u64) {
    bench.store.end_epoch();
    bench.store.note_applied(bench.store.index().next());
    bench.store.begin_epoch(epoch);
    (0..5).for_each(|_| bench.apply(put("other", 1)));
}

#[test]
fn position_in_a_lost_history_resets_the_client() {
    // An election in the lost history has the same index and term as the election after the rollback.
    for has_lost_election in [false, true] {
        let (mut bench, backup) = bench_with_backup();
        if has_lost_election {
            bench.store = backup.clone();
            bench.position = None;
            bench.lose_journal();
            elect(&mut bench, 2);
            bench.apply(put("a/lost", 1));
            bench.read();
        }
        bench.store = backup;
        bench.lose_journal();
        elect(&mut bench, 3);
        (0..5).for_each(|_| bench.apply(put("other", 1)));
        assert_eq!(bench.read_kinds(), [EventKind::Reset(ResetReason::UnknownIndex)]);
    }
}

#[test]
fn position_in_a_kept_history_survives_elections() {
    let (mut bench, _) = bench_with_backup();
    elect(&mut bench, 2);
    elect(&mut bench, 3);
    assert_eq!(bench.read_kinds(), []);
}

#[test]
fn position_from_before_the_first_epoch_is_accepted() {
    let mut bench = Bench { cluster: Some(Uuid::from_u128(7)), ..Bench::new() };
    bench.read();
    elect(&mut bench, 1);
    assert_eq!(bench.read_kinds(), []);
}
