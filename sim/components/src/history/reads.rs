//! Checks the page limits of key history, and which thread evaluates its reads and builds its checkpoints.

use lictor_core::api::history::{Answer, Page, Request, Scope, Settings};
use lictor_core::api::txn::Verb;
use lictor_core::api::{Call, Error, Response, kv};
use lictor_core::id::Index;
use lictor_core::io::Input;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use crate::harness::cluster::{Cluster, Shape};
use crate::harness::requests::{bytes, op, put, stale, transaction};
use crate::harness::{CheckOutcome, RngExt as _};

/// The size limit of a page, and the size of the changes that start a checkpoint.
const LIMIT_BYTES: usize = 8 << 20;
const MAX_KEY_BYTES: usize = 20;

fn start(rng: &mut Rng, offload_rows: usize) -> Result<Cluster, String> {
    let mut cluster = Cluster::start(rng, Shape::LONE, |config| {
        let limits = &mut config.limits;
        (limits.value_bytes, limits.key_bytes, limits.txn_ops) = (9 << 20, MAX_KEY_BYTES, 20_000);
        limits.offload_rows = Some(offload_rows);
    })?;
    cluster.feed(0, Input::TimeOfDay(Duration::from_secs(1_500_000_000)));
    Ok(cluster)
}

/// Enables history for `k/`, and returns the index at which the history starts.
fn enable(cluster: &mut Cluster) -> Result<Index, String> {
    cluster.must(0, Request::Enable { prefix: bytes("k/"), settings: Settings::default() })?;
    Ok(cluster.agents[0].store().visible_index())
}

/// Checks that a read of a prefix runs in the background if the prefix has many keys, or had many keys in the past. A
/// view must answer a read if and only if the view need not replay recent changes.
pub(super) fn threads(rng: &mut Rng) -> CheckOutcome {
    let Settings { max_versions, max_age, max_bytes, .. } = Settings::default();
    let expected = (20, Duration::from_hours(720), 64 << 20);
    same!("history/defaults", (max_versions, max_age, max_bytes), expected, "the default limits");

    let (keys, is_large) = (rng.between(3, 9) as usize, rng.one_in(2));
    let mut cluster = start(rng, if is_large { keys - 1 } else { keys + 1 })?;
    cluster.must(0, transaction((0..keys).map(|number| op(Verb::Set, &format!("k/{number}"), 1))))?;
    let index = enable(&mut cluster)?;
    let at = |scope| Call::new(Request::At { scope, index, page: Page::default(), read: stale() });
    let (prefix, key) = (at(Scope::Prefix(bytes("k/"))), at(Scope::Key(bytes("k/"))));
    for (write, is_recorded) in
        [(put("other", 1), false), (kv::Request::DeleteTree { prefix: bytes("k/") }.into(), true)]
    {
        cluster.must(0, write)?;
        let is_deferred = cluster.agents[0].view().answer(cluster.now, &key).is_none();
        same!("history/view", is_deferred, is_recorded, "whether a view leaves a read to the agent");
        for (call, is_prefix) in [(&prefix, true), (&key, false)] {
            cluster.background_reads = 0;
            cluster.must(0, call.request.clone())?;
            let found = (cluster.agents[0].view().takes_long(&call.request), cluster.background_reads);
            let expected = (is_prefix, usize::from(is_prefix && is_large));
            same!("history/background", found, expected, "`takes_long` and the number of tasks for {call:?}");
        }
    }
    for length in [MAX_KEY_BYTES, MAX_KEY_BYTES + 1] {
        let name = bytes(&format!("k/{}", "x".repeat(length - 2)));
        for call in [at(Scope::Key(name.clone())), Call::new(Request::Disable { prefix: name })] {
            let expected = (length > MAX_KEY_BYTES).then_some(Error::KeyTooLarge { limit: MAX_KEY_BYTES });
            same!("history/key-size", cluster.call(0, call)?.err(), expected, "the error for a name of {length} bytes");
        }
    }
    Ok(())
}

/// For some seeds, checks one of the limits that are reached only with a lot of data.
pub(super) fn large_data(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = start(rng, usize::MAX)?;
    let from = enable(&mut cluster)?;
    match rng.below(16) {
        0..3 => {
            // An item that exceeds the limit gets a page of its own.
            let (first, excess) = *rng.pick(&[(LIMIT_BYTES / 3, 0), (LIMIT_BYTES / 3, 1), (LIMIT_BYTES, 6)]);
            cluster.must(0, put("k/a", first))?;
            cluster.must(0, put("k/b", LIMIT_BYTES + excess - first - 6))?;
            check_pages(&mut cluster, from, 0, if excess == 0 { (2, false) } else { (1, true) })
        }
        3..6 => {
            // A change counts with its key, the replaced value and 256 bytes of overhead.
            cluster.must(0, put("k/a", LIMIT_BYTES - 3 * 259))?;
            cluster.must(0, put("k/a", 0))?;
            check_checkpoint(&mut cluster)
        }
        6 => {
            cluster.must(0, transaction((1..16_384).map(|number| op(Verb::Set, &format!("k/{number}"), 0))))?;
            check_checkpoint(&mut cluster)?;
            check_pages(&mut cluster, from, *rng.pick(&[0, 10_001]), (10_000, true))
        }
        _ => Ok(()),
    }
}

/// Checks that the next change starts a checkpoint, and that the change after it does not.
fn check_checkpoint(cluster: &mut Cluster) -> CheckOutcome {
    for (key, tasks) in [("k/y", 1), ("k/z", 0)] {
        cluster.other_tasks = 0;
        cluster.must(0, put(key, 0))?;
        same!("history/checkpoints", cluster.other_tasks, tasks, "the background tasks after a write of {key}");
    }
    Ok(())
}

/// Checks the first page of each kind of read. `expected` holds the number of items, and whether more items follow.
fn check_pages(cluster: &mut Cluster, from: Index, limit: usize, expected: (usize, bool)) -> CheckOutcome {
    let (scope, page) = (|| Scope::Prefix(bytes("k/")), || Page::new(None, limit));
    for request in [
        Request::Versions { scope: scope(), page: page(), read: stale() },
        Request::At { scope: scope(), index: cluster.agents[0].store().visible_index(), page: page(), read: stale() },
        Request::Diff { scope: scope(), from, to: None, page: page(), read: stale() },
    ] {
        let response = cluster.must(0, request.clone())?;
        same!("history/page-limits", response.is_long() || expected.0 == 1, true, "whether a full page is large");
        let Response::History(read) = response else { return Err(format!("{request:?} returned no history")) };
        let found = match read.value {
            Answer::Versions { versions, next, .. } => (versions.len(), next.is_some()),
            Answer::Entries { entries, next } => (entries.len(), next.is_some()),
            Answer::Diff { differences, next, .. } => (differences.len(), next.is_some()),
            _ => (0, false),
        };
        same!("history/page-limits", found, expected, "the first page of {request:?}");
    }
    Ok(())
}
