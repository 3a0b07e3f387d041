//! Checks change streams while a server's journal of recent changes overflows.

use lictor_core::api::changes::{Batch, EventKind, Request, Selection};
use lictor_core::api::{Call, Consistency, Response};
use lictor_core::id::CallId;
use lictor_core::rng::Rng;

use crate::harness::CheckOutcome;
use crate::harness::cluster::{Cluster, Shape, millis};
use crate::harness::mismatch;
use crate::harness::requests::{bytes, put};

/// Checks that a blocked stream receives an unmerged change after more than 16 MiB of writes to another key. A client
/// that was disconnected during those writes must receive a merged change.
pub(super) fn overflow(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::LONE, |_| {})?;
    cluster.must(0, put("watched", 1))?;
    let selection = Selection::new(vec![bytes("watched")], Vec::new(), &[]).expect("one key is a valid selection");
    let mut request = Request::new(selection, None, Consistency::Default);
    let first = cluster.send(0, Call::new(request.clone()));
    request.continue_after(&wait_for_batch(&mut cluster, first)?, millis(30_000));
    let blocked = cluster.send(0, Call::new(request.clone()));

    let size = 200_000 + rng.below(300_000) as usize;
    for number in 0..(18 << 20) / size {
        cluster.must(0, put("other", size + number))?;
        cluster.run(millis(10));
    }
    cluster.must(0, put("watched", 2))?;
    let resumed = cluster.send(0, Call::new(request));
    for (name, id, kind) in [("blocked", blocked, EventKind::Change), ("resumed", resumed, EventKind::Merged)] {
        let batch = wait_for_batch(&mut cluster, id)?;
        let events: Vec<_> = batch.events.iter().map(|event| (event.kind, event.rows())).collect();
        same!("changes/full-journal", events, [(kind, 1_usize)], "the event kinds and row counts of a {name} stream");
    }
    Ok(())
}

fn wait_for_batch(cluster: &mut Cluster, id: CallId) -> Result<Batch, String> {
    match cluster.wait(id)?.1 {
        Ok(Response::Changes(read)) => Ok(*read.value),
        other => Err(mismatch("changes/full-journal", "the reply to a stream's read", &other, &"a batch")),
    }
}
