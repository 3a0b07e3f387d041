//! Applies random commands directly to a standalone store, and compares the store with a model after each command.
//! There is no concurrency, so every reply, index, tombstone and notification has exactly one correct value.

mod contents;
mod draw;
mod execution;
mod follower;
mod keys;
mod pending;
mod random;
mod reads;
mod requests;
mod responses;
mod restores;
pub(crate) mod watchers;

use std::collections::BTreeSet;
use std::fmt::Debug;

use bytes::Bytes;
use lictor_core::api::snapshot::Step;
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::store::image::{Decoder, Encoder};
use lictor_core::store::kv::Sweeping;
use lictor_core::store::{Applied, Command, Store, StoreChange, StoreQuery};
use lictor_model::{State, agrees};

use crate::harness::CheckOutcome;
use draw::Draw;

tests! {
contents: check * 24;
follower: check * 4;
keys: check_binary_keys, check_overlapping_changes;
pending: check * 8, check_sweeping * 8;
random: commands * 4;
requests: check_validation * 64, check_limits, check_deletion_by_id * 4;
restores: check_steps * 8, check_index_limit * 4;
}

/// The number of commands in a random sequence.
const STEPS: u32 = 250;
/// The number of random reads after each command.
const READS: usize = 4;

/// Requires that a value equals the model's value. `input` describes what produced the value.
fn same<T: PartialEq + Debug>(rule: &'static str, input: &dyn Debug, actual: &T, expected: &T) -> CheckOutcome {
    require!(actual == expected, rule, "{input:?}: found {actual:?}, expected {expected:?}");
    Ok(())
}

/// Applies a command at the store's next index, without a model.
fn apply(store: &mut Store, command: Command) -> Applied {
    store.apply(store.index().next(), command)
}

/// A store and its model.
#[derive(Default)]
struct Tables {
    store: Store,
    model: State,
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
        let (_, store) = decoded.map_err(|why| violation!("tables/image", "cannot decode a store's image: {why}"))?;
        same("tables/image", &"the decoded image", &store, &self.store)?;
        let mut swept = self.store.clone();
        swept.sweep(Sweeping::default());
        same("tables/size", &"the decoded image", &store.sizes(), &swept.sizes())?;
        (self.store, self.sweeping, self.is_swept) = (store, Sweeping::default(), true);
        Ok(image.into())
    }

    fn restore(&mut self, rng: &mut Rng, image: &Bytes, contents: &State) -> CheckOutcome {
        let id = rng.uuid();
        self.apply(&Command::Restore { id, step: Step::Piece { number: 0, bytes: image.clone() } })?;
        self.apply_with(&Command::Restore { id, step: Step::Finish { pieces: 1 } }, &|_| contents.clone())
    }

    fn apply(&mut self, command: &Command) -> CheckOutcome {
        self.apply_with(command, &State::of)
    }

    fn apply_with(&mut self, command: &Command, load: &dyn Fn(&Store) -> State) -> CheckOutcome {
        let before = self.store.clone();
        let count = before.kv_len();
        let effect = self.model.apply_with(command, load);
        let expected = effect.reply.expect("every command has a reply");
        let applied = self.store.apply(self.model.applied, command.clone());
        let found = &applied.response;
        require!(agrees(found, &expected), "tables/reply", "{command:?}: found {found:?}, expected {expected:?}");
        if effect.is_restore {
            self.sweeping = Sweeping::default();
            self.is_swept = true;
            same("tables/notified-keys", command, &applied.touched, &vec![StoreChange::Everything])?;
            return self.check_totals();
        }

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
        same("tables/notified-topics", command, &topics, &effect.topics.iter().collect())?;
        let changed = effect.keys.iter();
        let single = changed.filter(|key| keys.contains(key) || !trees.iter().any(|tree| key.starts_with(tree)));
        same("tables/notified-keys", command, &keys, &single.collect())?;
        let may_be_large = !effect.keys.is_empty() && self.sweeping.large_change < 20;
        require!(trees.is_empty() || may_be_large, "tables/notified-keys", "a small change notified {trees:?}");
        if let Command::Kv(_) = command {
            let is_large = count - self.model.keys.len().min(count) >= self.sweeping.large_change.max(2);
            require!(!is_large || keys.is_empty(), "tables/notified-keys", "a large change notified {keys:?}");
        }
        self.is_swept &= trees.is_empty();

        // Servers compare their stores, so equality must notice every change.
        let mut unchanged = before;
        unchanged.note_applied(self.model.applied);
        // A failed put with a TTL still advances the expiry clock, and a damaged chunk ends its restore.
        if !applied.touched.is_empty()
            || expected.is_err() && !matches!(command, Command::Expiry(_) | Command::Restore { .. })
        {
            same("tables/equality", command, &(unchanged == self.store), &expected.is_err())?;
        }
        self.check_totals()
    }

    fn check_totals(&self) -> CheckOutcome {
        let (store, model) = (&self.store, &self.model);
        same("tables/rows", &"all tables", &model.compare(store), &Ok(()))?;
        // A clone leaves the store's deferred history alone.
        let clone = store.clone();
        let bound = clone.stored_bytes();
        same("tables/size", &"the counters and a recount", &clone.sizes(), &clone.recount_sizes())?;
        require!(bound >= clone.sizes().total(), "tables/size", "{bound} bytes are less than {:?}", clone.sizes());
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
        let request = draw.read_only_txn();
        let (found, expected) =
            store.read(&request).zip(model.read(&request.clone().into())).expect("the request only reads");
        require!(
            agrees(&found.reply, &expected.reply),
            "tables/read",
            "{request:?}: found {found:?}, expected {expected:?}"
        );
        same(
            "tables/read",
            &request,
            &(found.index, found.changed, store.changed(&request)),
            &(expected.index, expected.changed, None),
        )?;
        responses::check(store, StoreQuery::Txn(&request), &found)
    }
}
