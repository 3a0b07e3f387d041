//! Tests that inconsistent reads and writes are detected.

use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::kv::{Entry, PutMode, Request};
use lictor_core::api::{Read, ReadMeta, ReadOptions};
use lictor_core::store::kv;
use lictor_core::time::Instant;

use super::*;
use crate::world::kernel::history::value_of;

const KEYS: [Bytes; 2] = [Bytes::from_static(b"a"), Bytes::from_static(b"b")];

/// Returns a model in which `a` is written at indexes 1 and 3, and `b` is written at index 2 and deleted at index 4.
fn model() -> Model {
    let mut model = Model::default();
    let put = |key: usize, op| kv::Command::Put {
        key: KEYS[key].clone(),
        value: value_of(op, 8),
        flags: 0,
        mode: kv::Mode::Set,
    };
    model.push(put(0, 0)).unwrap();
    model.push(put(1, 1)).unwrap();
    model.push(put(0, 2)).unwrap();
    model.push(kv::Command::Delete { key: KEYS[1].clone(), cas: None }).unwrap();
    model
}

fn entry(key: usize, writer: usize, created: u64, modified: u64) -> Arc<Entry> {
    Arc::new(Entry {
        key: KEYS[key].clone(),
        value: value_of(writer, 8),
        flags: 0,
        create_index: Index(created),
        modify_index: Index(modified),
        lock_index: 0,
        session: None,
    })
}

fn list(consistency: Consistency, floor: u64) -> Op {
    let read = ReadOptions { consistency, index: Index(0), wait: None };
    let request = Request::List { prefix: Bytes::new(), read };
    op(request, floor)
}

fn op(request: Request, floor: u64) -> Op {
    let invoked = Instant::from_millis(1);
    Op { client: 0, host: 0, generation: 1, request, invoked, fed: None, floor: Index(floor), end: None }
}

fn found(index: u64, entries: Vec<Arc<Entry>>) -> Response {
    let meta = ReadMeta { index: Index(index), ..ReadMeta::default() };
    Response::KvEntries(Read { meta, value: entries })
}

#[test]
fn read_of_mixed_indexes_is_detected() {
    let (model, mut reads) = (model(), Reads::new(1));
    let op = list(Consistency::Default, 0);
    reads.answered(&op, &found(3, vec![entry(0, 2, 1, 3), entry(1, 1, 2, 2)]), &model).unwrap();
    let mixed = found(2, vec![entry(0, 0, 1, 1), entry(1, 1, 2, 2)]);
    reads.answered(&op, &mixed, &model).unwrap();
    let torn = found(3, vec![entry(0, 0, 1, 1)]);
    reads.answered(&op, &torn, &model).unwrap();
    let never = found(4, vec![entry(0, 0, 1, 1), entry(1, 1, 2, 3)]);
    assert!(reads.answered(&op, &never, &model).unwrap_err().contains("never existed"));
}

#[test]
fn outdated_default_read_is_detected() {
    let (model, mut reads) = (model(), Reads::new(1));
    let old = found(1, vec![entry(0, 0, 1, 1)]);
    reads.answered(&list(Consistency::Default, 1), &old, &model).unwrap();
    let why = reads.answered(&list(Consistency::Default, 2), &old, &model).unwrap_err();
    assert!(why.contains("returned the state at index 1"), "{why}");
    reads.answered(&list(Consistency::Stale, 4), &old, &model).unwrap();
}

#[test]
fn non_monotonic_stale_reads_are_detected() {
    let (model, mut reads) = (model(), Reads::new(1));
    let (old, new) = (found(1, vec![entry(0, 0, 1, 1)]), found(4, vec![entry(0, 2, 1, 3)]));
    let mut op = list(Consistency::Stale, 0);
    reads.answered(&op, &new, &model).unwrap();
    assert!(reads.answered(&op, &old, &model).unwrap_err().contains("went back in time"));
    op.generation = 2;
    reads.answered(&op, &old, &model).unwrap();
}

#[test]
fn put_response_is_checked_against_the_log() {
    let (model, mut reads) = (model(), Reads::new(1));
    let put =
        |writer| op(Request::Put { key: KEYS[0].clone(), value: value_of(writer, 8), flags: 0, mode: PutMode::Set }, 0);
    reads.answered(&put(2), &Response::Done(true), &model).unwrap();
    assert_eq!(reads.highest(), Index(3));
    assert!(reads.answered(&put(9), &Response::Done(true), &model).unwrap_err().contains("not in the committed log"));
    assert!(reads.answered(&put(2), &Response::Done(false), &model).unwrap_err().contains("took effect at index 3"));
}

#[test]
fn repeated_write_is_detected() {
    let mut model = model();
    let again = kv::Command::Put { key: KEYS[0].clone(), value: value_of(2, 8), flags: 0, mode: kv::Mode::Set };
    assert!(model.push(again).unwrap_err().contains("applied twice"));
}
