//! Compares the index of blocked calls with a plain list. In an agent, a needless wake-up or a leaked entry has no
//! effect on the replies.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::id::Ticket;
use lictor_core::rng::Rng;
use lictor_core::store::StoreChange;
use lictor_core::watch::{Interest, Watches};

use crate::harness::requests::bytes;
use crate::harness::{CheckOutcome, RngExt as _};

const NAMES: [&str; 7] = ["", "a", "b", "a/", "ab", "a/b", "a/c"];

fn is_affected(interest: &Interest, change: &StoreChange) -> bool {
    match (interest, change) {
        (Interest::Key(watched), StoreChange::Key(key)) => watched == key,
        (Interest::Prefix(prefix), StoreChange::Key(key)) | (Interest::Key(key), StoreChange::Tree(prefix)) => {
            key.starts_with(prefix)
        }
        (Interest::Prefix(prefix), StoreChange::Tree(tree)) => prefix.starts_with(tree) || tree.starts_with(prefix),
        _ => matches!(change, StoreChange::Everything),
    }
}

/// Checks that each change wakes exactly the affected calls, and that removing all calls leaves an empty index.
pub(super) fn wake_ups(rng: &mut Rng) -> CheckOutcome {
    let (mut watches, mut model) = (Watches::default(), BTreeMap::new());
    for _ in 0..100 {
        same!("watches/count", (watches.len(), watches.is_empty()), (model.len(), model.is_empty()), "the calls");
        let (call, name) = (Ticket(rng.below(8)), bytes(rng.pick::<&str>(&NAMES)));
        if rng.one_in(3) {
            watches.remove(call);
            model.remove(&call);
        } else {
            let interest = rng.pick(&[Interest::Key(name.clone()), Interest::Prefix(name), Interest::Local]).clone();
            watches.add(call, interest.clone());
            model.insert(call, interest);
        }
        let name = bytes(rng.pick::<&str>(&NAMES));
        for change in [StoreChange::Key(name.clone()), StoreChange::Tree(name), StoreChange::Everything] {
            let mut woken = BTreeSet::new();
            watches.touched(&change, &mut woken);
            let expected: BTreeSet<_> =
                model.keys().copied().filter(|call| is_affected(&model[call], &change)).collect();
            same!("watches/woken", woken, expected, "the calls that {change:?} wakes among {model:?}");
        }
    }
    model.into_keys().for_each(|call| watches.remove(call));
    same!("watches/no-leak", watches, Watches::default(), "the index after all calls were removed");
    Ok(())
}
