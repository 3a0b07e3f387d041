//! Tests of key expiry: deadlines, replacement of TTLs, and restores.

use bytes::Bytes;
use uuid::Uuid;

use super::*;
use crate::api::snapshot::Step;
use crate::protocol::Protocol;
use crate::state::store::image::{Decoder, Encoder};
use crate::state::store::{self, StoreChange, txn};

fn apply(store: &mut Store, command: impl Into<store::Command>) -> Applied {
    store.apply(store.index().next(), command.into())
}

fn upgraded() -> Store {
    let mut store = Store::default();
    apply(&mut store, store::Command::Upgrade { to: Protocol::V10 });
    store
}

fn stamp(store: &Store, seconds: u64) -> Stamp {
    Stamp { clock: Duration::from_secs(seconds), restored_at: store.restored_at() }
}

fn put(key: &'static str, mode: kv::Mode) -> kv::Command {
    kv::Command::Put { key: key.into(), value: Bytes::new(), flags: 0, mode }
}

fn put_with_ttl(store: &mut Store, put: kv::Command, now: u64, ttl: u64) {
    let lifetime = Lifetime { ttl: Duration::from_secs(ttl), expires_after: Some(Duration::from_secs(7)) };
    let command = Command::Put { put, lifetime, stamp: Some(stamp(store, now)) };
    apply(store, store::Command::Expiry(Box::new(command)));
}

fn advance(store: &mut Store, stamp: Stamp, limit: u32) -> Vec<StoreChange> {
    apply(store, store::Command::Expiry(Box::new(Command::Advance { stamp, limit }))).touched
}

fn advance_to(store: &mut Store, seconds: u64) -> Vec<StoreChange> {
    let stamp = stamp(store, seconds);
    advance(store, stamp, 2)
}

fn deleted(keys: &[&'static str]) -> Vec<StoreChange> {
    keys.iter().map(|key| StoreChange::Key((*key).into())).collect()
}

#[test]
fn keys_expire_at_their_deadline_in_limited_batches() {
    let mut store = upgraded();
    for (key, ttl) in [("a", 12), ("b", 10), ("c", 11)] {
        put_with_ttl(&mut store, put(key, kv::Mode::Set), 100, ttl);
    }
    assert_eq!(advance_to(&mut store, 109), []);
    assert_eq!(advance_to(&mut store, 112), deleted(&["b", "c"]));
    assert_eq!(advance_to(&mut store, 112), deleted(&["a"]));
    assert_eq!((store.kv_len(), store.next_key_deadline()), (0, None));
}

#[test]
fn only_a_successful_write_replaces_the_ttl() {
    let mut store = upgraded();
    for key in ["plain", "txn", "renewed", "refused", "tree/a"] {
        put_with_ttl(&mut store, put(key, kv::Mode::Set), 0, 10);
    }
    apply(&mut store, put("plain", kv::Mode::Set));
    apply(&mut store, store::Command::Txn(vec![txn::Op::Write(put("txn", kv::Mode::Set))]));
    put_with_ttl(&mut store, put("renewed", kv::Mode::Set), 5, 10);
    put_with_ttl(&mut store, put("refused", kv::Mode::Cas(Index(0))), 5, 100);
    let rolled_back = vec![txn::Op::Write(put("refused", kv::Mode::Set)), txn::Op::Get("missing".into())];
    apply(&mut store, store::Command::Txn(rolled_back));
    apply(&mut store, kv::Command::DeleteTree { prefix: "tree/".into() });
    apply(&mut store, put("tree/a", kv::Mode::Set));
    assert_eq!(advance_to(&mut store, 14), deleted(&["refused"]));
    assert_eq!(advance_to(&mut store, 1000), deleted(&["renewed"]));
    assert_eq!(store.kv_len(), 3);
}

#[test]
fn a_restored_key_keeps_its_remaining_time() {
    let mut saved = upgraded();
    put_with_ttl(&mut saved, put("a", kv::Mode::Set), 100, 10);
    put_with_ttl(&mut saved, put("b", kv::Mode::Set), 104, 60);
    let pieces: Vec<Bytes> = Encoder::new(Bytes::new(), saved.clone(), 0).collect();
    let mut decoder = Decoder::new();
    pieces.iter().try_for_each(|piece| decoder.feed(piece)).unwrap();
    assert!(decoder.finish().unwrap().1 == saved);

    let mut store = upgraded();
    let before = stamp(&store, 5000);
    let finish = Step::Finish { pieces: u32::try_from(pieces.len()).unwrap() };
    for step in (0..).zip(pieces).map(|(number, bytes)| Step::Piece { number, bytes }).chain([finish]) {
        apply(&mut store, store::Command::Restore { id: Uuid::from_u128(1), step }).response.unwrap();
    }
    assert_eq!(advance(&mut store, before, 2), [], "a reading from before the restore is ignored");
    assert_eq!(advance_to(&mut store, 110), deleted(&["a"]));
}
