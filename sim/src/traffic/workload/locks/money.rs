//! Money transfers between accounts. A transfer is a transaction that succeeds only if no other client has changed its
//! two accounts, so the total stays constant. Some transfers deliberately fail halfway through.

use bytes::Bytes;
use lictor_core::api::kv::Entry;
use lictor_core::api::txn::{self, KvOp, Op, OpResult, Outcome, Verb};
use lictor_core::api::{ReadOptions, Request};
use lictor_core::id::Index;
use lictor_core::rng::Rng;

use super::{ACCOUNTS, read_options};
use crate::check::lock::Hold;
use crate::check::model::Model;
use crate::require;
use crate::world::kernel::World;
use crate::world::kernel::rng::RngExt as _;
use crate::world::tally::exempts;

/// Initial balance of each account.
const INITIAL_BALANCE: u64 = 100;

/// The flags that distinguish a balance from the values of other workloads.
const BALANCE_FLAGS: u64 = u64::from_be_bytes(*b"\0balance");

/// Returns whether a transaction reads or writes the accounts.
pub(super) fn concerns(request: &txn::Request) -> bool {
    matches!(request.ops.first(), Some(Op::Kv(op)) if op.key.starts_with(ACCOUNTS.as_bytes()))
}

pub(super) fn read_accounts(rng: &mut Rng) -> Request {
    txn::Request { ops: vec![op(Verb::GetTree, ACCOUNTS).into()], read: read_options(rng, Index(0)) }.into()
}

/// Checks the total of the accounts in `seen`, and returns a transfer between two of them. The transfer is conditional
/// on `hold`. If the accounts are missing or were overwritten, returns a transaction that opens them.
pub(super) fn transfer(
    world: &mut World,
    rng: &mut Rng,
    accounts: usize,
    seen: &Outcome,
    hold: Option<&Hold>,
) -> Result<Request, String> {
    let entries: Vec<&Entry> = seen.results.iter().filter_map(OpResult::entry).map(|entry| &**entry).collect();
    let total: Option<u64> = entries.iter().map(|entry| balance(entry)).sum();
    let is_intact = entries.len() == accounts && total == Some(INITIAL_BALANCE * accounts as u64);
    require!(
        is_intact || entries.is_empty() || exempts("txn/sum-preserved", were_overwritten(&world.record.model)),
        "txn/sum-preserved",
        [],
        "a read returned {} of {accounts} accounts with a total balance of {total:?}",
        entries.len()
    );
    let mut write = |verb, key: Bytes, balance: u64, index| {
        let value = [world.record.new_writers(1) as u64, balance].map(u64::to_le_bytes).concat().into();
        KvOp { value, index, flags: BALANCE_FLAGS, ..op(verb, key) }
    };
    let mut ops = Vec::new();
    if is_intact {
        let from = rng.below(accounts as u64) as usize;
        let to = entries[(from + rng.between(1, accounts as u64 - 1) as usize) % accounts];
        let sum = balance(entries[from]).unwrap_or_default() + balance(to).unwrap_or_default();
        let share = rng.below(sum + 1);
        for (entry, balance) in [(entries[from], share), (to, sum - share)] {
            if rng.one_in(3) {
                ops.push(KvOp { index: entry.modify_index, ..op(Verb::CheckIndex, entry.key.clone()) });
                ops.push(write(Verb::Set, entry.key.clone(), balance, Index(0)));
            } else {
                ops.push(write(Verb::Cas, entry.key.clone(), balance, entry.modify_index));
            }
        }
        ops.extend(rng.one_in(4).then(|| op(Verb::Get, to.key.clone())));
        ops.extend(
            hold.map(|hold| KvOp { session: hold.session.to_string(), ..op(Verb::CheckSession, hold.key.clone()) }),
        );
        // Reading a nonexistent account makes the transaction fail after its writes.
        ops.extend(rng.one_in(8).then(|| op(Verb::Get, format!("{ACCOUNTS}none"))));
    } else {
        ops.extend((!entries.is_empty()).then(|| op(Verb::DeleteTree, ACCOUNTS)));
        for key in (0..accounts).map(|account| Bytes::from(format!("{ACCOUNTS}{account}"))) {
            ops.extend([op(Verb::CheckNotExists, key.clone()), write(Verb::Set, key, INITIAL_BALANCE, Index(0))]);
        }
    }
    Ok(txn::Request { ops: ops.into_iter().map(Op::from).collect(), read: ReadOptions::default() }.into())
}

fn balance(entry: &Entry) -> Option<u64> {
    let bytes = entry.value.get(8..).filter(|_| entry.flags == BALANCE_FLAGS)?;
    bytes.try_into().ok().map(u64::from_le_bytes)
}

/// Returns whether a rollback or another workload has changed an account. A restore replaces all accounts at once, so
/// it preserves the total.
fn were_overwritten(model: &Model) -> bool {
    let keys = model.all_keys().filter(|key| key.starts_with(ACCOUNTS.as_bytes()));
    let mut versions = keys.flat_map(|key| model.versions(key)).filter(|it| !model.step(it.index).effect.is_restore);
    versions.any(|it| it.is_reverted || it.row.as_ref().is_none_or(|row| row.flags != BALANCE_FLAGS))
}

fn op(verb: Verb, key: impl Into<Bytes>) -> KvOp {
    KvOp { verb, key: key.into(), value: Bytes::new(), flags: 0, index: Index(0), session: String::new() }
}
