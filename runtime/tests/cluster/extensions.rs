//! Tests the data that accompanies a reply.

use lictor_core::api::txn::{self, KvOp, Verb};
use lictor_core::api::{Call, ReadOptions, Response, Submission, history, kv};
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_runtime::Handle;
use lictor_test_require::require_full_size;

use crate::harness::{Cluster, eventually};

/// One more than the number of keys that history records for one write.
const KEYS: usize = 100_001;

const KEYS_PER_TRANSACTION: usize = 5_000;

/// Fills a prefix with [`KEYS`] keys, enables its history, and returns the call that deletes the keys.
async fn prepare_deletion(handle: &Handle, prefix: &'static str) -> Call {
    let set = |number| KvOp {
        verb: Verb::Set,
        key: format!("{prefix}{number}").into(),
        value: "v".into(),
        flags: 0,
        index: Index(0),
        session: String::new(),
    };
    for first in (0..KEYS).step_by(KEYS_PER_TRANSACTION) {
        let ops = (first..KEYS.min(first + KEYS_PER_TRANSACTION)).map(|number| set(number).into()).collect();
        let call = Call::new(txn::Request { ops, read: ReadOptions::default() });
        eventually("the keys are written", || async { handle.call(call.clone()).await.reply.ok() }).await;
    }

    let enable = Call::new(history::Request::Enable { prefix: prefix.into(), settings: history::Settings::default() });
    eventually("history is enabled", || async { handle.call(enable.clone()).await.reply.ok() }).await;
    Call::new(kv::Request::DeleteTree { prefix: prefix.into() })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_that_discards_history_at_protocol_14_has_the_ordinary_reply() {
    if !require_full_size("exceeds the limit of 100,000 recorded keys per write") {
        return;
    }
    let cluster = Cluster::start_tuned(1, |config| {
        config.limits.txn_ops = KEYS_PER_TRANSACTION;
        config.protocol = Protocol::V14;
    })
    .await;
    let handle = cluster.handle(cluster.leader().await);

    let deletion = prepare_deletion(&handle, "first/").await;
    assert_eq!(handle.call(deletion.clone()).await.reply, Ok(Response::Done(true)));

    let large = prepare_deletion(&handle, "second/").await;
    let completion = handle.call(Submission { call: large, is_audited: true }).await;
    assert_eq!(completion.reply, Ok(Response::Done(true)));
    assert!(completion.has_discarded_history && completion.attribution.is_some(), "{completion:?}");

    assert_eq!(handle.call(deletion).await, Ok(Response::Done(true)).into());
}
