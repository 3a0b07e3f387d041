//! Example tests of the key-value table.

use bytes::Bytes;
use lictor_core::api::kv::Request;
use lictor_core::api::{Read, ReadOptions, Response};
use lictor_core::id::Index;
use lictor_core::store::kv::{Command as Kv, Mode};
use lictor_core::store::{Command, QueryResult, Store};

fn answer(store: &Store, query: &Request) -> QueryResult {
    store.read(query).expect("a read is answered")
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
