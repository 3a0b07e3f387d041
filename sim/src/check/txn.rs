//! Transactions: one takes place as a whole or not at all, at one index, and its results are of one index.
//!
//! Clients move money between accounts, and the sum must stay the same. This shows from the clients' view alone whether
//! transactions are atomic.

use bytes::{BufMut, Bytes, BytesMut};
use lictor_core::api::kv::Entry;
use lictor_core::api::txn::{OpResult, Outcome};
use lictor_core::id::Index;

use super::CheckOutcome;
use super::model::{Model, Row};
use crate::kernel::history::writer_of;
use crate::require;

/// Returns an account's value: the writer, which makes values unique, and the balance.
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

/// Checks that a read of all accounts shows the whole sum, at whatever index.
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

/// Checks the response to a transaction with these writes. Returns the index at which it took place, if it did.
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
        // For a key that a later operation writes, the result shows the previous row.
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

/// Checks at the end that a failed transaction has written nothing.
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
