//! Applies random commands directly to a standalone store, and compares the store with a model after each command.
//! There is no concurrency, so every reply, index, tombstone and notification has exactly one correct value.

mod catalog;
mod contents;
mod draw;
mod execution;
mod keys;
mod model;
mod pending;
mod reads;
mod requests;
mod responses;
mod restores;

use std::collections::BTreeSet;
use std::fmt::Debug;

use bytes::Bytes;
use lictor_core::api::Response;
use lictor_core::api::snapshot::Step;
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::store::image::{Decoder, Encoder};
use lictor_core::store::kv::Sweeping;
use lictor_core::store::txn::Op;
use lictor_core::store::{Applied, Command, QueryResult, Store, StoreChange, StoreQuery};

use crate::check::CheckOutcome;
use crate::kernel::rng::RngExt as _;
use crate::{require, violation};
use draw::Draw;
use model::Model;

/// The number of random reads after each command.
const READS: usize = 4;

/// Requires that a value equals the model's value. `input` describes what produced the value.
fn same<T: PartialEq + Debug>(rule: &'static str, input: &dyn Debug, actual: &T, expected: &T) -> CheckOutcome {
    require!(actual == expected, rule, [], "{input:?}: found {actual:?}, expected {expected:?}");
    Ok(())
}

/// Applies a command at the store's next index, without a model.
fn apply(store: &mut Store, command: Command) -> Applied {
    store.apply(store.index().next(), command)
}

/// Applies `steps` random commands to a new store, and checks the store after each one.
pub(in crate::workload) fn run(mut rng: Rng, steps: u32) -> CheckOutcome {
    let mut tables = Tables::new(*rng.pick(&[Protocol::V8, Protocol::V9, Protocol::V10, Protocol::V10]))?;
    let mut saved = None;
    for step in 0..steps {
        let has_images = tables.model.protocol >= Protocol::V9;
        match (rng.below(100), &saved) {
            (0 | 1, _) if has_images => saved = Some((tables.reload()?, tables.model.clone())),
            (2, Some((image, model))) => {
                // A new cluster has lower indexes than the image.
                if rng.one_in(3) {
                    tables = Tables::new(tables.model.protocol)?;
                }
                tables.restore(&mut rng, image, model)?;
            }
            (3..15, _) => {
                tables.sweeping = Sweeping { large_change: *rng.pick(&[1, 2, 3, 20]), rows: *rng.pick(&[1, 1, 2, 50]) };
                tables.is_swept = !tables.store.sweep(tables.sweeping);
                let is_finished = tables.is_swept || tables.sweeping.rows < 50;
                require!(
                    is_finished || !tables.store.sweep(Sweeping { rows: 5_000, ..tables.sweeping }),
                    "tables/sweep",
                    [],
                    "the store should have applied all deferred row updates, but some are still pending"
                );
            }
            _ => {}
        }
        let command = Draw { rng: &mut rng, model: &tables.model }.command();
        let outcome = tables.apply(&command).and_then(|()| tables.check_reads(&mut rng));
        outcome.map_err(|why| format!("the standalone store test failed at step {step} ({command}): {why}"))?;
    }
    if steps == 0 {
        return Ok(());
    }
    for _ in 0..8 {
        pending::check(&mut rng)?;
        pending::check_sweeping(&mut rng)?;
        restores::check_steps(&mut rng)?;
        (0..3).try_for_each(|_| contents::check(&mut rng))?;
        (0..8).try_for_each(|_| requests::check_validation(&mut rng))?;
    }
    restores::check_index_limit(&mut rng)?;
    requests::check_limits(&mut rng)?;
    requests::check_deletion_by_id(&mut rng)?;
    keys::check_binary_keys(&mut rng)?;
    keys::check_overlapping_changes(&mut rng, steps)
}

/// A store and its model.
#[derive(Default)]
struct Tables {
    store: Store,
    model: Model,
    sweeping: Sweeping,
    /// Whether the store is known to have no deferred row updates. The store applies a large change to its rows in
    /// small steps, which is called sweeping.
    is_swept: bool,
}

impl Tables {
    fn new(to: Protocol) -> Result<Self, String> {
        let mut tables = Self::default();
        tables.apply(&Command::Upgrade { to })?;
        Ok(tables)
    }

    /// Encodes the store as a snapshot image and loads it again, as a restart does. Returns the image.
    fn reload(&mut self) -> Result<Bytes, String> {
        let image: Vec<u8> = Encoder::new(Bytes::new(), self.store.clone(), 300).collect::<Vec<_>>().concat();
        let mut decoder = Decoder::new();
        let decoded = decoder.feed(&image).and_then(|()| decoder.finish());
        let (_, store) =
            decoded.map_err(|why| violation!("tables/image", [], "cannot decode a store's image: {why}"))?;
        same("tables/image", &"the decoded image", &store, &self.store)?;
        (self.store, self.sweeping, self.is_swept) = (store, Sweeping::default(), true);
        Ok(image.into())
    }

    fn restore(&mut self, rng: &mut Rng, image: &Bytes, contents: &Model) -> CheckOutcome {
        let id = rng.uuid();
        self.apply(&Command::Restore { id, step: Step::Piece { number: 0, bytes: image.clone() } })?;
        let finish = Command::Restore { id, step: Step::Finish { pieces: 1 } };
        let reply = self.model.apply(&finish);
        self.model.restore(contents);
        let applied = self.store.apply(self.model.applied, finish);
        (self.sweeping, self.is_swept) = (Sweeping::default(), true);
        same(
            "tables/reply",
            &"a restore",
            &(applied.response, applied.touched),
            &(reply, vec![StoreChange::Everything]),
        )
    }

    fn apply(&mut self, command: &Command) -> CheckOutcome {
        let before = self.store.clone();
        let (expected, count) = (self.model.apply(command), before.kv_len());
        let mut applied = self.store.apply(self.model.applied, command.clone());
        if let Ok(Response::Txn(outcome)) = &mut applied.response {
            outcome.faults.iter_mut().for_each(|fault| fault.what.clear());
        }
        same("tables/reply", command, &applied.response, &expected)?;

        let (mut topics, mut keys, mut trees) = (Vec::new(), Vec::new(), Vec::new());
        for change in &applied.touched {
            match change {
                StoreChange::Topic(topic) => topics.push(topic),
                StoreChange::Key(key) => keys.push(key),
                StoreChange::Tree(prefix) => trees.push(prefix.clone()),
                StoreChange::Everything => trees.push(Bytes::new()),
            }
        }
        topics.sort();
        keys.sort();
        same("tables/notified-topics", command, &topics, &self.model.touched.iter().collect())?;
        let changed = self.model.touched_keys.iter();
        let single = changed.filter(|key| keys.contains(key) || !trees.iter().any(|tree| key.starts_with(tree)));
        same("tables/notified-keys", command, &keys, &single.collect())?;
        let may_be_large = !self.model.touched_keys.is_empty() && self.sweeping.large_change < 20;
        require!(trees.is_empty() || may_be_large, "tables/notified-keys", [], "a small change notified {trees:?}");
        if let Command::Kv(_) = command {
            let is_large = count - self.model.keys.len().min(count) >= self.sweeping.large_change.max(2);
            require!(!is_large || keys.is_empty(), "tables/notified-keys", [], "a large change notified {keys:?}");
        }
        self.is_swept &= trees.is_empty();

        // Servers compare their stores, so equality must notice every change.
        let mut unchanged = before;
        unchanged.note_applied(self.model.applied);
        // A failed put with a TTL still advances the expiry clock.
        if !applied.touched.is_empty() || expected.is_err() && !matches!(command, Command::Expiry(_)) {
            same("tables/equality", command, &(unchanged == self.store), &expected.is_err())?;
        }
        self.check_totals()
    }

    fn check_totals(&self) -> CheckOutcome {
        let (store, model) = (&self.store, &self.model);
        same(
            "tables/indexes",
            &"the applied, visible, restore, key, catalog and query indexes",
            &[
                store.index(),
                store.visible_index(),
                store.restored_at(),
                store.kv_changed(),
                store.catalog_changed(),
                store.prepared_changed(),
            ],
            &[
                model.applied,
                model.index(),
                model.restored_at,
                model.keys_changed,
                model.catalog.changed,
                model.queries_changed,
            ],
        )?;
        let all: Vec<Index> = model.tombstones.values().copied().chain(model.catalog.tombstones()).collect();
        same(
            "tables/totals",
            &"the numbers of keys and tombstones, the oldest and newest tombstone, and the protocol",
            &(
                store.kv_len(),
                store.tombstone_len(),
                store.oldest_tombstone(),
                store.newest_tombstone(),
                store.protocol(),
            ),
            &(model.keys.len(), all.len(), all.iter().copied().min(), all.iter().copied().max(), model.protocol),
        )?;
        same("tables/autopilot", &"the settings", store.autopilot(), &model.autopilot)?;
        let expiring: Vec<_> = model.keys.keys().filter_map(|key| Some((key, model.lifetime(key)?))).collect();
        same("tables/ttls", &"all keys", &store.expiring_keys().collect(), &expiring)?;
        let delays: Vec<_> = model.delays.iter().map(|(key, delay)| (key, *delay)).collect();
        same("tables/lock-delays", &"all keys", &store.lock_delays().collect(), &delays)?;
        let keys: BTreeSet<_> = model.keys.keys().chain(model.delays.keys()).collect();
        keys.into_iter().try_for_each(|key| {
            same("tables/lock-delays", key, &store.lock_delay(key), &model.delays.get(key).copied())
        })
    }

    fn check_reads(&self, rng: &mut Rng) -> CheckOutcome {
        let (store, model) = (&self.store, &self.model);
        let mut draw = Draw { rng, model };
        (0..READS).try_for_each(|_| reads::check(store, model, &draw.read(), self.is_swept))?;
        reads::check_page(store, model, &draw.page(), self.is_swept)?;
        if draw.rng.one_in(2) {
            return execution::check(store, &mut draw);
        }
        let (request, op) = draw.read_only_txn();
        let mut index = model.keys_changed.max(Index(1));
        if matches!(op, Op::Catalog(_)) {
            index = index.max(model.catalog.changed);
        }
        let outcome = model.clone().transact(std::slice::from_ref(&op));
        if !outcome.faults.is_empty() {
            let found = store.read(&request).map(|result| result.reply);
            let faults = if let Some(Ok(Response::Txn(outcome))) = found { outcome.faults.len() } else { 0 };
            return same("tables/read", &op, &faults, &1);
        }
        let expected = QueryResult { index, changed: Index(u64::MAX), reply: Ok(Response::Txn(outcome)) };
        same("tables/read", &op, &(store.read(&request), store.changed(&request)), &(Some(expected.clone()), None))?;
        responses::check(store, StoreQuery::Txn(&request), &expected)
    }
}
