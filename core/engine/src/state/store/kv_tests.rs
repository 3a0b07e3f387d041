//! Directed tests of locks, conditions and listings. `tests/engine/store/kv.rs` checks the rest against a model.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use uuid::Uuid;

use super::*;
use crate::api::kv::Request;
use crate::api::session::Behavior;
use crate::api::{Read, Response};
use crate::state::store::{QueryResult, Store};
use crate::time::Duration;

const A: SessionId = SessionId(Uuid::from_u128(0xa));
const B: SessionId = SessionId(Uuid::from_u128(0xb));
const GONE: SessionId = SessionId(Uuid::from_u128(0xdead));

/// Returns a store with the sessions `A` and `B`. Its next index is 11.
fn store() -> Store {
    let mut store = Store::default();
    for id in [A, B] {
        store.sessions.insert(Index(1), Session { id, ..Session::plain() });
    }
    store.note_applied(Index(10));
    store
}

fn lock(session: SessionId) -> Mode {
    Mode::Lock { session, judged_at: Index(10) }
}

fn key(text: &str) -> Key {
    Key::copy_from_slice(text.as_bytes())
}

fn apply(store: &mut Store, command: Command) -> Result<bool, Error> {
    let before = store.clone();
    let applied = store.apply(store.index().next(), command.into());
    if !matches!(applied.response, Ok(Response::Done(true))) {
        assert!(applied.touched.is_empty(), "a write that did not take place touches nothing");
        assert!(store.kv == before.kv, "a write that did not take place changes nothing");
    }
    applied.response.map(|response| response == Response::Done(true))
}

fn put(store: &mut Store, text: &str, value: &'static str, flags: u64, mode: Mode) -> Result<bool, Error> {
    let value = Bytes::from_static(value.as_bytes());
    apply(store, Command::Put { key: key(text), value, flags, mode })
}

#[test]
fn from_protocol_15_a_put_changes_a_key_only_if_its_value_flags_or_lock_differ() {
    let mut store = store();
    put(&mut store, "k", "1", 0, Mode::Set).unwrap();
    put(&mut store, "k", "1", 0, Mode::Set).unwrap();
    assert_eq!(store.kv_changed(), Index(12));

    store.protocol = Protocol::V15;
    for (value, flags, mode, is_change) in [
        ("1", 0, Mode::Set, false),
        ("1", 0, Mode::Cas(Index(12)), false),
        ("1", 0, Mode::Cas(Index(12)), false),
        ("2", 0, Mode::Set, true),
        ("2", 7, Mode::Set, true),
        ("2", 7, lock(A), true),
        ("2", 7, lock(A), false),
        ("2", 7, Mode::Unlock(A), true),
        // As in Consul, a plain put resets the lock index.
        ("2", 7, Mode::Set, true),
        ("2", 7, Mode::Set, false),
    ] {
        let index = store.index().next();
        let applied = store.apply(index, Command::Put { key: key("k"), value: value.into(), flags, mode }.into());
        assert_eq!(applied.response, Ok(Response::Done(true)));
        assert_eq!(!applied.touched.is_empty(), is_change, "{index}");
        assert_eq!(store.kv.entry(b"k").unwrap().modify_index == index, is_change, "{index}");
        assert_eq!(store.kv_changed() == index, is_change, "{index}");
    }
    assert_eq!(put(&mut store, "k", "2", 7, Mode::Cas(Index(12))), Ok(false));
}

#[test]
fn large_tree_is_deleted_incrementally() {
    const KEYS: usize = 5_000;
    let (mut store, sweeping) = (store(), Sweeping { large_change: 100, rows: 1_000 });
    store.sweep(sweeping);
    for n in 0..KEYS {
        put(&mut store, &format!("tree/{n}"), "1", 0, Mode::Set).unwrap();
    }
    let index = store.index().next();
    let applied = store.apply(index, Command::DeleteTree { prefix: key("tree/") }.into());
    assert!(applied.touched.len() <= 2, "one change stands for all keys: {}", applied.touched.len());
    assert_eq!((store.kv_len(), store.kv.rows.len()), (0, KEYS), "the deleted keys are hidden but still stored");
    let list = Request::List { prefix: key("tree/"), read: Default::default() };
    assert!(store.takes_long((&list).into()), "a list still scans the deleted rows");
    let mut steps = 0;
    while store.sweep(sweeping) {
        steps += 1;
        let left = store.kv.rows.len() + store.kv.tombstones.len();
        assert!(left <= KEYS && store.kv.rows.len() + steps * sweeping.rows >= KEYS, "more than a step's rows");
    }
    assert!(store.kv.rows.len() == 0 && steps >= KEYS / sweeping.rows - 1, "{steps} steps");
}

#[test]
fn locks_that_end_together_are_released_in_steps() {
    const KEYS: usize = 5_000;
    let (mut store, sweeping) = (store(), Sweeping { large_change: 100, rows: 1_000 });
    store.sweep(sweeping);
    for n in 0..KEYS {
        put(&mut store, &format!("locks/{n}"), "1", 0, lock(A)).unwrap();
    }
    let created = get(&store, "locks/7").index;
    let end = store.index().next();
    let applied = store.apply(end, crate::state::store::Command::DestroySession { id: A, expired: true });
    assert!(applied.touched.contains(&StoreChange::Tree(key("locks/"))), "one change stands for all keys");
    let is_released = |store: &Store| {
        let Response::KvEntries(Read { value: entries, .. }) = store.kv.list(b"locks/").1 else {
            panic!("expected `Response::KvEntries`")
        };
        entries.len() == KEYS && entries.iter().all(|entry| (entry.session, entry.modify_index) == (None, end))
    };
    let unsettled = |store: &Store| store.kv.rows.after(None).filter(|row| row.session.is_some()).count();
    assert!(is_released(&store) && unsettled(&store) == KEYS, "the locks appear released before any row is rewritten");
    assert_eq!(put(&mut store, "locks/7", "2", 0, lock(B)), Ok(true));
    assert_eq!(row(&store, "locks/7"), Some(("2".into(), 0, created.0, end.0 + 1, 2, Some(B))));
    assert_eq!(put(&mut store, "locks/7", "2", 0, Mode::Unlock(B)), Ok(true));
    let mut steps = 0;
    while store.sweep(sweeping) {
        steps += 1;
        assert!(unsettled(&store) + steps * sweeping.rows >= KEYS - 1, "more than a step's rows");
    }
    assert!(unsettled(&store) == 0 && steps >= KEYS / sweeping.rows - 1, "{steps} steps");
}

/// Reads one key.
fn get(store: &Store, text: &str) -> QueryResult {
    store.read(&Request::Get { key: key(text), read: Default::default() }).expect("a get is a read")
}

/// Returns a key's value, flags, create index, modify index, lock index and holder.
fn row(store: &Store, text: &str) -> Option<(String, u64, u64, u64, u64, Option<SessionId>)> {
    let Ok(Response::KvEntries(Read { value: entries, .. })) = get(store, text).reply else {
        panic!("a get answers with entries")
    };
    entries.first().map(|e| {
        let value = String::from_utf8(e.value.to_vec()).expect("these tests put text");
        (value, e.flags, e.create_index.0, e.modify_index.0, e.lock_index, e.session)
    })
}

fn folded(store: &Store, prefix: &str, separator: &'static str) -> Vec<String> {
    let (prefix, separator) = (key(prefix), Bytes::from_static(separator.as_bytes()));
    let answer = store.read(&Request::Keys { prefix, separator, read: Default::default() });
    let Some(QueryResult { reply: Ok(Response::KvKeys(Read { value: keys, .. })), .. }) = answer else {
        panic!("keys are answered with keys")
    };
    keys.iter().map(|key| key.escape_ascii().to_string()).collect()
}

#[test]
fn lock_survives_overwrite_until_release() {
    let mut s = store();
    assert_eq!(put(&mut s, "l", "holder", 0, lock(A)), Ok(true));
    assert_eq!(row(&s, "l"), Some(("holder".into(), 0, 11, 11, 1, Some(A))));
    assert_eq!(put(&mut s, "l", "again", 4, lock(A)), Ok(true));
    assert_eq!(row(&s, "l"), Some(("again".into(), 4, 11, 12, 1, Some(A))));
    // A plain write and a check-and-set both keep the holder and reset the lock index.
    assert_eq!(put(&mut s, "l", "plain", 0, Mode::Set), Ok(true));
    assert_eq!(row(&s, "l"), Some(("plain".into(), 0, 11, 13, 0, Some(A))));
    assert_eq!(put(&mut s, "l", "no", 5, Mode::Cas(Index(0))), Ok(false));
    assert_eq!(put(&mut s, "l", "cas", 6, Mode::Cas(Index(13))), Ok(true));
    assert_eq!(row(&s, "l"), Some(("cas".into(), 6, 11, 15, 0, Some(A))));
    assert_eq!(put(&mut s, "l", "released", 0, Mode::Unlock(A)), Ok(true));
    assert_eq!(row(&s, "l"), Some(("released".into(), 0, 11, 16, 0, None)));
    assert_eq!(put(&mut s, "l", "twice", 0, Mode::Unlock(A)), Ok(false));
    assert_eq!(put(&mut s, "l", "next", 3, lock(A)), Ok(true));
    assert_eq!(row(&s, "l"), Some(("next".into(), 3, 11, 18, 1, Some(A))));
}

#[test]
fn lock_has_one_holder_and_counts_acquisitions() {
    let mut s = store();
    assert_eq!(put(&mut s, "l", "before", 0, Mode::Set), Ok(true));
    assert_eq!(put(&mut s, "l", "a", 0, lock(A)), Ok(true));
    assert_eq!(put(&mut s, "l", "b", 0, lock(B)), Ok(false));
    assert_eq!(put(&mut s, "l", "b", 0, Mode::Unlock(B)), Ok(false));
    assert_eq!(row(&s, "l"), Some(("a".into(), 0, 11, 12, 1, Some(A))));
    assert_eq!(put(&mut s, "l", "a done", 2, Mode::Unlock(A)), Ok(true));
    assert_eq!(row(&s, "l"), Some(("a done".into(), 2, 11, 15, 1, None)));
    assert_eq!(put(&mut s, "l", "b", 0, lock(B)), Ok(true));
    assert_eq!(row(&s, "l"), Some(("b".into(), 0, 11, 16, 2, Some(B))));
    // A session can hold several locks. A locked key can be deleted, and its lock index restarts when the key is
    // recreated.
    assert_eq!(put(&mut s, "other", "b", 0, lock(B)), Ok(true));
    assert_eq!(apply(&mut s, Command::Delete { key: key("l"), cas: None }), Ok(true));
    assert_eq!(put(&mut s, "l", "fresh", 0, lock(A)), Ok(true));
    assert_eq!(row(&s, "l"), Some(("fresh".into(), 0, 19, 19, 1, Some(A))));
}

#[test]
fn unknown_session_acquires_no_lock() {
    let mut s = store();
    assert!(s.session_exists(A) && !s.session_exists(GONE));
    let refused = Err(Error::InvalidSession(GONE.to_string()));
    assert_eq!(put(&mut s, "l", "x", 0, lock(GONE)), refused);
    assert_eq!(put(&mut s, "l", "x", 0, Mode::Unlock(GONE)), Ok(false));
    assert_eq!(row(&s, "l"), None);
    assert_eq!(put(&mut s, "l", "free", 0, Mode::Set), Ok(true));
    assert_eq!(put(&mut s, "l", "x", 0, lock(GONE)), refused);
    assert_eq!(put(&mut s, "l", "x", 0, Mode::Unlock(GONE)), Ok(false));
    assert_eq!(row(&s, "l"), Some(("free".into(), 0, 13, 13, 0, None)));
}

#[test]
fn separators_fold_as_in_consul() {
    let mut s = store();
    for name in ["web/bar", "web/foo", "web/subdir/a", "web/subdir/b", "web/subdir/deep/c", "web", "web/zed/q"] {
        assert_eq!(put(&mut s, name, "v", 0, Mode::Set), Ok(true));
    }
    assert_eq!(folded(&s, "web/", "/"), ["web/bar", "web/foo", "web/subdir/", "web/zed/"]);
    assert_eq!(folded(&s, "web", "/"), ["web", "web/"]);
    assert_eq!(folded(&s, "", "/"), ["web", "web/"]);
    assert_eq!(folded(&s, "web/subdir", "/"), ["web/subdir/"]);
    assert_eq!(folded(&s, "web/subdir/", "/"), ["web/subdir/a", "web/subdir/b", "web/subdir/deep/"]);
    assert_eq!(folded(&s, "web/", "d"), ["web/bar", "web/foo", "web/subd", "web/zed"]);
    assert_eq!(folded(&s, "web/", "ub"), ["web/bar", "web/foo", "web/sub", "web/zed/q"]);
    assert_eq!(folded(&s, "web/", "").len(), 6);
    assert!(folded(&s, "none", "/").is_empty());
}

#[test]
fn missing_key_reports_table_index() {
    let mut s = store();
    assert_eq!((get(&s, "a").index, get(&s, "a").changed), (Index(1), Index(0)));
    assert_eq!(put(&mut s, "b", "v", 0, Mode::Set), Ok(true));
    assert_eq!((get(&s, "a").index, get(&s, "a").changed), (Index(11), Index(0)));
    assert_eq!(put(&mut s, "a", "v", 0, Mode::Set), Ok(true));
    assert_eq!(apply(&mut s, Command::Delete { key: key("a"), cas: None }), Ok(true));
    assert_eq!(put(&mut s, "b", "v", 0, Mode::Set), Ok(true));
    assert_eq!((get(&s, "a").index, get(&s, "a").changed), (Index(14), Index(13)));
    assert_eq!((get(&s, "b").index, get(&s, "b").changed), (Index(14), Index(14)));
}

#[test]
fn clone_is_independent() {
    let mut s = store();
    assert_eq!(put(&mut s, "a", "old", 0, Mode::Set), Ok(true));
    let before = s.clone();
    assert!(before == s);
    assert_eq!(put(&mut s, "a", "new", 0, Mode::Set), Ok(true));
    assert_eq!(row(&before, "a"), Some(("old".into(), 0, 11, 11, 0, None)));
    assert_eq!(row(&s, "a"), Some(("new".into(), 0, 11, 12, 0, None)));
}

/// A change to the table, or a housekeeping step.
#[derive(Clone, Debug)]
enum Step {
    Put(Key),
    Lock(Key, SessionId),
    /// Ends these sessions together. Their IDs may be reused.
    End(Vec<SessionId>, Behavior, Duration),
    EndDelay(Key, u64),
    Delete(Key),
    DeleteTree(Key),
    Reap(u64),
    Sweep(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let key = || vec(select(&b"ab/"[..]), 0..4).prop_map(Key::from);
    let id = || select(&[A, B][..]);
    prop_oneof![
        6 => key().prop_map(Step::Put),
        4 => (key(), id()).prop_map(|(key, id)| Step::Lock(key, id)),
        2 => (subsequence(vec![A, B], 1..=2), select(&[Behavior::Release, Behavior::Delete][..]), 0..3u64)
            .prop_map(|(ids, behavior, delay)| Step::End(ids, behavior, Duration::from_secs(delay))),
        1 => (key(), 10..50u64).prop_map(|(key, since)| Step::EndDelay(key, since)),
        1 => key().prop_map(Step::Delete),
        3 => key().prop_map(Step::DeleteTree),
        1 => (0..50u64).prop_map(Step::Reap),
        1 => (0..4usize).prop_map(Step::Sweep),
    ]
}

/// Returns everything that a reader can observe in a table.
fn seen(table: &Table) -> impl PartialEq + std::fmt::Debug {
    let prefixes = ["", "a", "b", "/", "ab", "a/", "b/a", "aaa"].map(str::as_bytes);
    let answers = prefixes.map(|key| (table.get(key), table.list(key), table.keys(key, b"/")));
    let entries: Vec<_> = table.entries_after(None).map(|row| row.entry()).collect();
    let tombstones: Vec<_> = table.tombstones_after(None).map(|(key, index)| (key.to_vec(), index)).collect();
    let rest: Vec<_> = table.tombstones_after(Some(&key("a/"))).map(|(key, _)| key.to_vec()).collect();
    let delays: Vec<(Key, Delay)> = table.delays_after(None).map(|(key, delay)| (key.clone(), delay)).collect();
    assert!(delays.iter().all(|(key, delay)| table.delay_of(key) == Some(*delay) && table.has_delay(*delay)));
    (answers, entries, (tombstones, rest), delays, (table.len(), table.floor(), table.tombstone_range()))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(lictor_test_require::sweep(32, 256)))]

    #[test]
    fn deferred_writes_are_invisible_to_readers(large_change in 0..4usize, steps in vec((step(), any::<bool>()), 1..40)) {
        let sessions = store().sessions;
        let (mut now, mut later, mut index) = (Table::default(), Table::default(), Index(10));
        now.sweeping.large_change = usize::MAX;
        later.sweeping.large_change = large_change;
        let mut has_ended = false;
        for (step, is_next) in steps {
            // The operations of a transaction share one index, and sessions end after those operations.
            index = if is_next || has_ended { index.next() } else { index };
            has_ended = matches!(step, Step::End(..));
            for table in [&mut now, &mut later] {
                let mut write = |command| _ = table.write(index, command, &sessions, Protocol::NEWEST, &mut Vec::new());
                let put = |key, mode| Command::Put { key, value: Bytes::new(), flags: 0, mode };
                match step.clone() {
                    Step::Put(key) => write(put(key, Mode::Set)),
                    Step::Lock(key, id) => write(put(key, Mode::Lock { session: id, judged_at: index })),
                    Step::End(ids, behavior, lock_delay) => {
                        let session = |id| Arc::new(Session { id, behavior, lock_delay, ..Session::plain() });
                        table.end_sessions(index, ids.into_iter().map(session).collect());
                    }
                    Step::EndDelay(key, since) => table.end_delay(&key, Index(since)),
                    Step::Delete(key) => write(Command::Delete { key, cas: None }),
                    Step::DeleteTree(prefix) => write(Command::DeleteTree { prefix }),
                    Step::Reap(up_to) => table.reap_tombstones(Index(up_to.min(index.0))),
                    Step::Sweep(rows) => drop(table.sweep(Sweeping { rows, ..table.sweeping })),
                }
            }
            prop_assert_eq!(seen(&now), seen(&later));
            prop_assert!(now == later);
        }
        later.sweep(Sweeping { rows: usize::MAX, large_change: 0 });
        prop_assert!(later.backlog.is_empty() && later.tombstones.is_swept());
        prop_assert_eq!(seen(&now), seen(&later));
    }
}
