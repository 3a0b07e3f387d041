//! Checks the limits of key history that are reached only with a lot of data. A simulated cluster would replicate that
//! much data too slowly, so each check applies commands to a separate store.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::api::history::{Problem, Scope, Settings};
use lictor_core::api::{Error, Reply};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::store::{Command, Store, history, kv};

use crate::harness::{CheckOutcome, RngExt as _};

type Values = BTreeMap<Bytes, Bytes>;

/// Checks the limit on the number of history prefixes, and the order of deferred changes. For half of the seeds, also
/// runs a slower test of either checkpoints or the rollback size limits.
pub(super) fn check(rng: &mut Rng) -> CheckOutcome {
    check_prefix_limit()?;
    check_equality()?;
    match rng.below(8) {
        0 | 1 => check_checkpoints(rng),
        2 => check_rollback_limit(10_000, 0),
        // Each key has seven bytes.
        3 => check_rollback_limit(32, (1 << 20) - 7),
        _ => Ok(()),
    }?;
    check_similar_keys(rng)
}

pub(super) fn apply(store: &mut Store, command: impl Into<Command>) -> Reply {
    store.apply(store.index().next(), command.into()).response
}

pub(super) fn enable(store: &mut Store, prefix: &str) -> Reply {
    let mut settings = Settings::default();
    (settings.max_versions, settings.max_bytes) = (1_000, 1 << 30);
    apply(store, history::Command::Enable { prefix: Bytes::from(prefix.to_owned()), settings })
}

pub(super) fn put(store: &mut Store, key: Bytes, value: Bytes) {
    let _ = apply(store, kv::Command::Put { key, value, flags: 0, mode: kv::Mode::Set });
}

pub(super) fn roll_back(store: &mut Store, prefix: &'static str, to: Index) -> Result<(), Option<Problem>> {
    let command = history::Command::Rollback { scope: Scope::Prefix(prefix.into()), to, cas: None, judged_at: None };
    verdict(&apply(store, command))
}

/// Reduces a reply to its outcome: `Ok(())` for success, `Err(Some(problem))` for a key history error, and `Err(None)`
/// for any other error.
fn verdict(reply: &Reply) -> Result<(), Option<Problem>> {
    match reply {
        Ok(_) => Ok(()),
        Err(Error::History { problem, .. }) => Err(Some(*problem)),
        Err(_) => Err(None),
    }
}

/// Checks that history can be enabled for at most 64 prefixes. Once this limit is reached, the settings of those
/// prefixes must remain changeable.
fn check_prefix_limit() -> CheckOutcome {
    let mut store = Store::default();
    for number in (0..=64).chain([0]) {
        let found = verdict(&enable(&mut store, &format!("{number}/")));
        require!(
            found == if number < 64 { Ok(()) } else { Err(Some(Problem::Invalid)) },
            "history/prefix-limit",
            "enabling history for the prefix number {number} returned {found:?}"
        );
    }
    Ok(())
}

/// Checks a rollback after many large writes. There are no reads between the writes, and the amount of data makes the
/// store start several checkpoints.
fn check_checkpoints(rng: &mut Rng) -> CheckOutcome {
    const PREFIXES: [&str; 2] = ["a/", "b/"];
    let (mut store, mut values, mut states) = (Store::default(), Values::new(), Vec::new());
    for prefix in PREFIXES {
        let _ = enable(&mut store, prefix);
    }
    let pattern: Bytes = (0..=255).collect::<Vec<u8>>().repeat(1_025).into();
    for number in 0..80 {
        let key = Bytes::from(format!("{}{}", rng.pick(&PREFIXES), rng.below(3)));
        let value = pattern.slice(number..number + (256 << 10));
        put(&mut store, key.clone(), value.clone());
        values.insert(key, value);
        states.push((store.index(), values.clone()));
    }
    let (to, expected) = rng.pick(&states);
    let result = PREFIXES.into_iter().try_for_each(|prefix| roll_back(&mut store, prefix, *to));
    let found: Values = store.contents().entries.into_iter().map(|entry| (entry.key, entry.value)).collect();
    require!(
        result.is_ok() && found == *expected,
        "history/many-changes",
        "after many large writes, a rollback to index {to} returned {result:?} and restored other values"
    );
    Ok(())
}

/// Checks the size limit of a rollback. Restoring `count` keys with values of `size` bytes must succeed, and restoring
/// one additional key must fail.
fn check_rollback_limit(count: usize, size: usize) -> CheckOutcome {
    let (mut store, value) = (Store::default(), Bytes::from(vec![0; size]));
    (0..count).for_each(|number| put(&mut store, format!("a/{number:05}").into(), value.clone()));
    let _ = enable(&mut store, "a/");
    let at_limit = store.index();
    put(&mut store, "a/".into(), Bytes::new());
    let _ = apply(&mut store, kv::Command::DeleteTree { prefix: "a/".into() });
    for (to, expected) in [(at_limit.next(), (Err(Some(Problem::TooLarge)), 0)), (at_limit, (Ok(()), count))] {
        let found = (roll_back(&mut store, "a/", to), store.kv_len());
        require!(
            found == expected,
            "history/rollback-limit",
            "for {count} values of {size} bytes, the result of a rollback to index {to} and the number of keys are \
             {found:?} instead of {expected:?}"
        );
    }
    Ok(())
}

/// Checks rollbacks after interleaved writes to keys that differ only in their last byte. There are no reads between
/// the writes, so the store sorts them by key and records them as one batch.
fn check_similar_keys(rng: &mut Rng) -> CheckOutcome {
    let (mut store, mut values, mut states) = (Store::default(), Values::new(), Vec::new());
    let _ = enable(&mut store, "a/");
    let stems = [("x", rng.below(9)), ("y", rng.between(8, 40)), ("z", rng.between(41, 48))];
    let stems = stems.map(|(letter, length)| letter.repeat(length as usize));
    for number in 0..rng.between(50, 200) {
        let key = Bytes::from(format!("a/{}{}", rng.pick(&stems), rng.below(3)));
        let value = Bytes::from(number.to_string());
        put(&mut store, key.clone(), value.clone());
        values.insert(key, value);
        states.push((store.index(), values.clone()));
    }
    for _ in 0..8 {
        let ((to, expected), mut copy) = (rng.pick(&states), store.clone());
        let result = roll_back(&mut copy, "a/", *to);
        let found: Values = copy.contents().entries.into_iter().map(|entry| (entry.key, entry.value)).collect();
        require!(
            result.is_ok() && found == *expected,
            "history/many-changes",
            "a rollback to index {to} returned {result:?} and restored {found:?} instead of {expected:?}"
        );
    }
    Ok(())
}

/// Checks that two stores with the same entries are equal only if their earlier versions are equal too. The checkers of
/// snapshots rely on this comparison.
fn check_equality() -> CheckOutcome {
    let [store, twin, other] = ["old", "old", "odd"].map(|first| {
        let mut store = Store::default();
        let _ = enable(&mut store, "a/");
        for value in [first, "new"] {
            put(&mut store, "a/k".into(), value.into());
        }
        store
    });
    require!(store == twin && store != other, "history/compared", "the equality of stores misjudges key history");
    Ok(())
}
