//! Money transfers between accounts. Each transfer is a transaction on two or more accounts. The transaction succeeds
//! only if no other client has changed these accounts. Some transfers deliberately fail halfway through.

use bytes::Bytes;
use lictor_core::api::kv::Entry;
use lictor_core::api::txn::{KvOp, Op, OpResult, Outcome, Request, Verb};
use lictor_core::api::{Consistency, ReadOptions};
use lictor_core::id::{Index, SessionId};

use super::calls::{Kind, Writes};
use super::{ACCOUNTS, LockClients, Stage};
use crate::check::{CheckOutcome, txn};
use crate::kernel::rng::RngExt as _;
use crate::kernel::{OpenCall, World};
use crate::violation;

/// Initial balance of each account.
const INITIAL_BALANCE: u64 = 100;

/// Maximum number of values that one call writes.
const MAX_WRITES: usize = 32;

impl LockClients {
    /// Reads all accounts.
    pub(super) fn read_accounts(&mut self, world: &mut World, n: usize) -> CheckOutcome {
        let client = &mut self.all[n];
        let consistency = *client.rng.pick(&[
            Consistency::Default,
            Consistency::Default,
            Consistency::Consistent,
            Consistency::Stale,
        ]);
        let read = ReadOptions { consistency, index: Index(0), wait: None };
        let ops = vec![op(Verb::GetTree, Bytes::from_static(ACCOUNTS.as_bytes())).into()];
        self.ask(world, n, Request { ops, read }, Kind::Count)
    }

    /// Transfers money between two of the accounts in `seen`, or creates the accounts if there are none.
    pub(super) fn move_money(&mut self, world: &mut World, n: usize, seen: &Outcome) -> CheckOutcome {
        let accounts = self.plan.accounts;
        let first = world.record.new_writers(MAX_WRITES);
        let entries: Vec<&Entry> = seen.results.iter().filter_map(OpResult::entry).map(|entry| &**entry).collect();
        let client = &mut self.all[n];
        let held = match (&client.stage, &client.session) {
            (Stage::Holding { key, .. }, Some(mine)) => Some((key.clone(), mine.id)),
            _ => None,
        };
        let rng = &mut client.rng;
        let mut ops = Vec::new();
        let mut writes = Vec::new();
        let mut write = |ops: &mut Vec<Op>, verb, key: Bytes, balance, index| {
            let value = txn::balance_of(first + writes.len(), balance);
            writes.push((key.clone(), value.clone()));
            ops.push(KvOp { value, index, ..op(verb, key) }.into());
        };
        if entries.is_empty() {
            for account in 0..accounts {
                let key = Bytes::from(format!("{ACCOUNTS}{account}"));
                ops.push(op(Verb::CheckNotExists, key.clone()).into());
                write(&mut ops, Verb::Set, key, INITIAL_BALANCE, Index(0));
            }
        } else {
            let from = rng.below(entries.len() as u64) as usize;
            let to = (from + rng.between(1, entries.len() as u64 - 1) as usize) % entries.len();
            let (from, to) = (entries[from], entries[to]);
            let sum = rng.below(txn::balance(from) + 1);
            for (entry, balance) in [(from, txn::balance(from) - sum), (to, txn::balance(to) + sum)] {
                if rng.one_in(3) {
                    ops.push(KvOp { index: entry.modify_index, ..op(Verb::CheckIndex, entry.key.clone()) }.into());
                    write(&mut ops, Verb::Set, entry.key.clone(), balance, Index(0));
                } else {
                    write(&mut ops, Verb::Cas, entry.key.clone(), balance, entry.modify_index);
                }
            }
            if rng.one_in(4) {
                ops.push(op(Verb::Get, to.key.clone()).into());
            }
            if let Some((key, session)) = held {
                // The transfer succeeds only while the client holds its lock.
                ops.push(KvOp { session: session.to_string(), ..op(Verb::CheckSession, key) }.into());
            }
            if rng.one_in(8) {
                // Reading a nonexistent account makes the transaction fail after its writes.
                ops.push(op(Verb::Get, Bytes::from(format!("{ACCOUNTS}none"))).into());
            }
        }
        self.ask(world, n, Request { ops, read: ReadOptions::default() }, Kind::Move { writes })
    }

    /// Returns a transaction that acquires or releases a lock. Also returns the writes that the transaction makes.
    pub(super) fn in_a_transaction(
        &self,
        world: &mut World,
        verb: Verb,
        key: Bytes,
        session: SessionId,
    ) -> (Request, Writes) {
        let value = txn::balance_of(world.record.new_writers(1), 0);
        let session = session.to_string();
        let ops = vec![KvOp { value: value.clone(), session, ..op(verb, key.clone()) }.into()];
        (Request { ops, read: ReadOptions::default() }, vec![(key, value)])
    }

    /// Checks a read of all accounts.
    pub(super) fn check_accounts_read(&mut self, world: &mut World, call: &OpenCall, seen: &Outcome) -> CheckOutcome {
        self.counts.counted += 1;
        let entries: Vec<&Entry> = seen.results.iter().filter_map(OpResult::entry).map(|entry| &**entry).collect();
        txn::nothing_is_lost(&entries, self.plan.accounts, INITIAL_BALANCE * self.plan.accounts as u64)?;
        let shared: Vec<_> = seen.results.iter().filter_map(OpResult::entry).cloned().collect();
        let is_account = |key: &[u8]| key.starts_with(ACCOUNTS.as_bytes());
        let (low, applied) = (call.low(), world.record.model.applied());
        match world.record.model.find(is_account, &shared, low, applied) {
            Some(index) => {
                if call.call.request.read_options().is_some_and(|read| read.consistency != Consistency::Stale) {
                    world.record.reads.learn(index);
                }
                Ok(())
            }
            None => Err(violation!(
                "txn/read-is-current",
                [],
                "the account balances that were read do not match the state at index {low} or any later index"
            )),
        }
    }

    /// Checks the response to a transfer.
    pub(super) fn check_transfer(
        &mut self,
        world: &mut World,
        writes: &[(Bytes, Bytes)],
        outcome: &Outcome,
    ) -> CheckOutcome {
        match txn::answered(&world.record.model, writes, outcome)? {
            Some(index) => {
                self.counts.moved += 1;
                world.record.reads.learn(index);
            }
            None => {
                self.counts.failed += 1;
                self.failed.push(writes.to_vec());
            }
        }
        Ok(())
    }

    /// Checks at the end of the run that no failed transfer has taken effect.
    pub(super) fn check_failed_transfers(&self, world: &World) -> CheckOutcome {
        self.failed.iter().try_for_each(|writes| txn::left_nothing(&world.record.model, writes))
    }
}

fn op(verb: Verb, key: Bytes) -> KvOp {
    KvOp { verb, key, value: Bytes::new(), flags: 0, index: Index(0), session: String::new() }
}
