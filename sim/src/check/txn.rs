//! Checks that transactions are atomic. A transaction takes effect at a single index or not at all, and all its results
//! come from that index.
//!
//! Clients transfer money between accounts, and the total must stay constant. This tests atomicity using only the
//! clients' observations.

use bytes::{BufMut, Bytes, BytesMut};
use lictor_core::api::kv::Entry;
use lictor_core::api::txn::{OpResult, Outcome};
use lictor_core::id::Index;

use super::CheckOutcome;
use super::model::{Model, Row};
use crate::kernel::history::writer_of;
use crate::require;

/// Encodes an account's balance as a stored value. The value includes the writer's ID, so that it is unique.
pub(crate) fn balance_of(writer: usize, balance: u64) -> Bytes {
    let mut value = BytesMut::with_capacity(16);
    value.put_u64_le(writer as u64);
    value.put_u64_le(balance);
    value.freeze()
}

/// Returns the balance of an account.
pub(crate) fn balance(entry: &Entry) -> u64 {
    let bytes = entry.value.get(8..16).and_then(|bytes| bytes.try_into().ok());
    bytes.map_or(0, u64::from_le_bytes)
}

/// Checks that a read returned every account, and that the balances add up to `sum`. This must hold at every log index.
/// An empty result is also accepted.
pub(crate) fn nothing_is_lost(entries: &[&Entry], accounts: usize, sum: u64) -> CheckOutcome {
    if entries.is_empty() {
        return Ok(());
    }
    let found: u64 = entries.iter().map(|entry| balance(entry)).sum();
    require!(
        entries.len() == accounts && found == sum,
        "txn/sum-preserved",
        [],
        "a read returned {} of {accounts} accounts with a total balance of {found}, expected {sum}",
        entries.len()
    );
    Ok(())
}

/// Checks the response to a transaction with the given writes. Returns the index at which the transaction took effect,
/// or `None` if it had no effect.
pub(crate) fn answered(model: &Model, writes: &[(Bytes, Bytes)], outcome: &Outcome) -> Result<Option<Index>, String> {
    let mut places = writes.iter().map(|(key, value)| model.index_of(key, value));
    let first = places.next().flatten();
    require!(
        places.all(|place| place == first),
        "txn/atomic",
        [],
        "a transaction was not applied atomically: {writes:?}"
    );
    let Some(index) = first else {
        require!(
            !outcome.faults.is_empty(),
            "txn/acknowledged-is-committed",
            [],
            "a transaction was acknowledged but is not in the committed log"
        );
        return Ok(None);
    };
    require!(
        outcome.faults.is_empty(),
        "txn/failed-has-no-effect",
        [Entry(index)],
        "a transaction reported failure but took effect at index {index}: {:?}",
        outcome.faults
    );
    for result in &outcome.results {
        let OpResult::Kv { entry, with_value } = result else { continue };
        // If a later operation in the transaction writes the same key, this result shows the row from before the write.
        let rows = [index, Index(index.0 - 1)].map(|at| model.row_at(&entry.key, at));
        let is_right = |(since, row): &(Index, &Row)| {
            row.matches_entry(entry, *since) && (!with_value || row.value == entry.value)
        };
        require!(
            rows.iter().flatten().any(is_right),
            "txn/results-match-log",
            [Entry(index)],
            "a transaction at index {index} returned {entry:?}, but the log implies {rows:?}"
        );
    }
    Ok(Some(index))
}

/// Checks, at the end of a run, that none of a failed transaction's writes took effect.
pub(crate) fn left_nothing(model: &Model, writes: &[(Bytes, Bytes)]) -> CheckOutcome {
    for (key, value) in writes {
        let writer = writer_of(value).unwrap_or_default();
        require!(
            !model.has_written(writer),
            "txn/failed-has-no-effect",
            [Subject::key(key)],
            "a transaction reported failure, but its write to {key:?} took effect"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests;
