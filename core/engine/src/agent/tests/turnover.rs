//! Tests of the estimate by which drivers bound the old views that wait to be dropped.

use std::sync::Arc;

use super::Driver;
use crate::api::{Response, kv};

const LARGE_BYTES: usize = 256 << 10;

fn put(bytes: usize) -> kv::Request {
    kv::Request::Put { key: "a".into(), value: vec![1; bytes].into(), flags: 0, mode: kv::PutMode::Set }
}

/// Performs a write, and returns the memory that the previous view keeps in use.
fn replaced_by(lone: &mut Driver, write: kv::Request) -> usize {
    let old = Arc::clone(lone.agent.view());
    let id = lone.call(write);
    assert_eq!(lone.reply(id), Some(Ok(Response::Done(true))));
    old.bytes_replaced_by(lone.agent.view()) as usize
}

#[test]
fn old_view_is_charged_for_replaced_and_deleted_values() {
    let mut lone = Driver::lone();
    for write in [put(LARGE_BYTES), put(1), kv::Request::Delete { key: "a".into(), cas: None }] {
        replaced_by(&mut lone, put(LARGE_BYTES));
        let bytes = replaced_by(&mut lone, write);
        assert!((LARGE_BYTES..2 * LARGE_BYTES).contains(&bytes), "{bytes}");
    }

    replaced_by(&mut lone, put(1));
    assert!(replaced_by(&mut lone, put(1)) < 4096);
}
