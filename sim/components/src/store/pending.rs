//! Checks a large change that has not been written to the rows yet: the index of a page, and the work in each step of
//! the sweep. An index that is too high would end a blocking query although its page has not changed.

use bytes::Bytes;
use lictor_core::api::kv::PageRequest;
use lictor_core::id::{Index, SessionId};
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::store::kv::{self, Mode, Sweeping};
use lictor_core::store::{Command, Store, StoreChange};

use super::draw::{plain_node, plain_session};
use super::{Tables, apply, reads, same};
use crate::harness::{CheckOutcome, RngExt as _};

const KEYS: [&str; 6] = ["a/1", "a/2", "a/3", "b/1", "b/2", "c/1"];
const PREFIXES: [&str; 7] = ["", "a/", "a/2", "b/", "b/1", "c/", "d/"];

/// Ends a session or deletes a prefix in a new store, and then reads pages. Their indexes must be exact, because only
/// one change is pending and no key is written after it.
pub(super) fn check(rng: &mut Rng) -> CheckOutcome {
    let mut tables = Tables::new(Protocol::NEWEST)?;
    tables.sweeping = Sweeping { large_change: 1, rows: 1 };
    tables.is_swept = !tables.store.sweep(tables.sweeping);
    tables.apply(&plain_node())?;
    let id = SessionId(rng.uuid());
    tables.apply(&Command::CreateSession(Box::new(plain_session(rng, id))))?;
    for key in KEYS {
        let mode = if rng.one_in(2) { Mode::Lock { session: id, judged_at: Index(0) } } else { Mode::Set };
        tables.apply(&Command::from(kv::Command::Put { key: key.into(), value: Bytes::new(), flags: 0, mode }))?;
    }
    let change = if rng.one_in(3) {
        // The empty prefix is excluded, because its deletion may raise the index of `d/`, which has no keys.
        Command::from(kv::Command::DeleteTree { prefix: Bytes::from(*rng.pick(&PREFIXES[1..])) })
    } else {
        Command::DestroySession { id, expired: false }
    };
    tables.apply(&change)?;
    PREFIXES.into_iter().try_for_each(|prefix| {
        let page = PageRequest::entries(prefix.into(), *rng.pick(&[1, 20]));
        reads::check_page(&tables.store, &tables.model, &page, true)
            .map_err(|why| format!("a read was wrong while a large change ({change}) was being applied: {why}"))
    })
}

/// Checks the size from which a change is deferred, the prefix that it notifies, and the number of steps that its sweep
/// takes. Reaped tombstones and deferred rows share each step's budget.
pub(super) fn check_sweeping(rng: &mut Rng) -> CheckOutcome {
    let [count, reaped, rows] = [rng.between(2, 9), rng.below(6), rng.between(1, 4)].map(|number| number as usize);
    let sweeping = Sweeping { large_change: count - 1 + rng.below(3) as usize, rows };
    let (mut store, id) = (Store::default(), SessionId(rng.uuid()));
    store.sweep(sweeping);
    apply(&mut store, Command::Upgrade { to: Protocol::NEWEST });
    apply(&mut store, plain_node());
    apply(&mut store, Command::CreateSession(Box::new(plain_session(rng, id))));
    let mode = Mode::Lock { session: id, judged_at: Index(0) };
    let keys: Vec<Bytes> = (0..count + reaped).map(|number| format!("tree/{number:x}").into()).collect();
    for key in &keys {
        apply(&mut store, kv::Command::Put { key: key.clone(), value: Bytes::new(), flags: 0, mode }.into());
    }
    for key in &keys[count..] {
        apply(&mut store, kv::Command::Delete { key: key.clone(), cas: None }.into());
    }
    let up_to = store.index();
    apply(&mut store, Command::ReapTombstones { up_to });

    let change = if rng.one_in(2) {
        Command::from(kv::Command::DeleteTree { prefix: "tree/".into() })
    } else {
        Command::DestroySession { id, expired: true }
    };
    let mut notified = apply(&mut store, change.clone()).touched;
    notified.retain(|change| !matches!(change, StoreChange::Topic(_)));
    let (expected, work) = if count >= sweeping.large_change {
        (vec![StoreChange::Tree("tree/".into())], reaped + count)
    } else {
        (keys[..count].iter().cloned().map(StoreChange::Key).collect(), reaped)
    };
    let steps = (1..20).find(|_| !store.sweep(sweeping));
    same(
        "tables/sweep",
        &(change, count, reaped, sweeping),
        &(notified, steps),
        &(expected, Some(work.div_ceil(rows).max(1))),
    )
}
