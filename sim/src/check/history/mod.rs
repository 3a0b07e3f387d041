//! Key history equals a [`model`] that is fed by the committed log.
//!
//! The model takes only the current entries from the versions of the store in [`StoreHistory`]. It derives from them the versions,
//! the bounds, the state at each index, and the effect of each rollback and purge. [`replies`] compares the replies to clients.

mod model;
mod replies;

use std::collections::BTreeMap;
use std::sync::Arc;

use lictor_core::api::history::Scope;
use lictor_core::api::{ReadOptions, Response, kv};
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_core::store::{self, Command, Store, history};
use lictor_core::time::Instant;
use uuid::Uuid;

use super::CheckOutcome;
use super::store_history::StoreHistory;
use crate::kernel::World;
use crate::{require, violation};
use model::{Author, Difference, Model, Rows, content};

/// The prefix for which the workload enables history.
pub(crate) const PREFIX: &str = "hist/";

/// The secret of a token that may write all keys under [`PREFIX`] except [`HIDDEN_KEY`], and may not see accessors.
pub(crate) const NARROW_TOKEN: &str = "history-writer";

/// The key that [`NARROW_TOKEN`] may not read.
pub(crate) const HIDDEN_KEY: &str = "hist/b/hidden";

/// The first byte of the values that are written with [`NARROW_TOKEN`]. All other values are written with the management token.
pub(crate) const NARROW_MARK: u8 = b'n';

/// The model after a committed command.
#[derive(Debug, Default)]
struct State {
    /// The log index of the command.
    position: Index,
    /// The index that clients see.
    index: Index,
    model: Arc<Model>,
    /// The changes of the command, if it is a rollback that was applied.
    rolled_back: Option<Vec<Difference>>,
}

/// The model after each committed command.
#[derive(Debug)]
pub(crate) struct KeyHistory {
    states: Vec<State>,
    /// The log index at which the archive of each restore was saved.
    restores: BTreeMap<Uuid, Index>,
    /// The secret of every token that has existed, by accessor.
    secrets: BTreeMap<Uuid, String>,
}

impl Default for KeyHistory {
    fn default() -> Self {
        Self { states: vec![State::default()], restores: BTreeMap::new(), secrets: BTreeMap::new() }
    }
}

impl KeyHistory {
    /// Records that the restore with this ID uploads an archive that was saved at the log index `saved`.
    pub(crate) fn expect_restore(&mut self, id: Uuid, saved: Index) {
        self.restores.insert(id, saved);
    }

    /// Returns the number of the state at a log index.
    fn number_at(&self, position: Index) -> usize {
        self.states.partition_point(|state| state.position <= position) - 1
    }

    /// Applies the commands that were committed since the last call, and checks their effect on the keys.
    pub(crate) fn follow(&mut self, world: &World) -> CheckOutcome {
        let config = &world.hosts[0].config;
        let mut stores = StoreHistory::versions(world, &config.datacenter, Instant::ZERO, true);
        stores.reverse();
        for (number, (_, bytes)) in world.record.commands().iter().enumerate().skip(self.states.len() - 1) {
            let command = Command::decode(bytes, Protocol::NEWEST).expect("the record has decoded this command");
            let author = self.author_of(&command, &stores[number], config.acl.master_token.as_deref());
            let state = self.next_state(&command.unstamped(), author, &stores[number], &stores[number + 1])?;
            self.states.push(state);
        }
        Ok(())
    }

    /// Returns the author of a command. The accessor of a put follows from its value, and does not rely on the leader's stamp.
    fn author_of(&mut self, command: &Command, store: &Store, management_token: Option<&str>) -> Author {
        let (command, (time, accessor)) = match command {
            Command::Stamped(stamped) => (&stamped.command, (stamped.stamp.time, stamped.stamp.accessor)),
            command => (command, (None, None)),
        };
        for token in store.tokens() {
            self.secrets.entry(token.accessor()).or_insert_with(|| token.id.clone());
        }
        let secret = match command {
            Command::Kv(store::kv::Command::Put { value, .. }) if value.first() == Some(&NARROW_MARK) => {
                Some(NARROW_TOKEN)
            }
            Command::Kv(store::kv::Command::Put { .. }) => management_token,
            _ => None,
        };
        // A restore may have replaced the token by one with the same secret while the put was in the log.
        if accessor.and_then(|accessor| self.secrets.get(&accessor)).map(String::as_str) == secret {
            return (time, accessor);
        }
        let token = store.tokens().find(|token| Some(token.id.as_str()) == secret);
        (time, token.map(|token| token.accessor()).or(accessor))
    }

    fn next_state(&self, command: &Command, author: Author, before: &Store, after: &Store) -> Result<State, String> {
        let (position, index, rows) = (after.index(), after.visible_index(), rows_of(after));
        let mut model = Arc::clone(&self.states[self.states.len() - 1].model);
        let mut rolled_back = None;
        match command {
            Command::Restore { id, .. } if before.restored_at() != after.restored_at() => {
                let saved = self.restores[id];
                let archive = &self.states[self.number_at(saved)];
                // Entries without a command may lie between the archive's last command and its end.
                let saved = Index(archive.index.0 + saved.0 - archive.position.0);
                model = Arc::new(model.restore(&archive.model, saved, index));
                require!(
                    *model.rows() == rows,
                    "history/restored-keys",
                    [Entry(position)],
                    "the restore left the entries {rows:?}, but the archive has {:?}",
                    model.rows()
                );
            }
            Command::History(command) => {
                let applied = apply(Arc::make_mut(&mut model), index, author, command, rows);
                rolled_back = applied.map_err(|why| {
                    violation!("history/effect", [Entry(position)], "log entry {position} (`{command}`) {why}")
                })?;
            }
            _ if *model.rows() != rows => Arc::make_mut(&mut model).write(index, author, rows),
            _ => {}
        }
        Ok(State { position, index, model, rolled_back })
    }
}

/// Applies a command about history, after which the store has `rows`. Returns the changes of a rollback that was applied. Fails if
/// the command must leave other values.
fn apply(
    model: &mut Model,
    index: Index,
    author: Author,
    command: &history::Command,
    rows: Rows,
) -> Result<Option<Vec<Difference>>, String> {
    let (mut expected, mut rolled_back, mut purged) = (model.rows().clone(), None, None::<&Scope>);
    match command {
        history::Command::Enable { settings, .. } => model.enable(index, *settings),
        history::Command::Disable { .. } => model.retained = None,
        history::Command::Prune { time } => model.prune(*time),
        history::Command::Rollback { scope, to, cas, judged_at } => {
            let keys = model.select(scope, None).ok().filter(|_| *to <= index);
            let keys = keys.filter(|keys| judged_at.is_none_or(|judged| keys.is_unchanged_since(judged)));
            rolled_back = keys.and_then(|keys| keys.rollback(index, *to, *cas).ok().flatten());
            for (key, _, restored) in rolled_back.iter().flatten() {
                expected.remove(key);
                expected.extend(restored.clone().map(|entry| (key.clone(), entry)));
            }
        }
        history::Command::Purge { scope, delete, cas }
            if cas.zip(expected.get(scope.name())).is_none_or(|(cas, entry)| cas == entry.modify_index) =>
        {
            expected.retain(|key, _| !(*delete && scope.contains(key)));
            purged = Some(scope);
        }
        _ => {}
    }
    if !expected.keys().chain(rows.keys()).all(|key| content(expected.get(key)) == content(rows.get(key))) {
        return Err(format!("left the entries {rows:?}, expected the values of {expected:?}"));
    }
    model.write(index, author, rows);
    if let Some(scope) = purged {
        model.purge(index, author, scope);
    }
    Ok(rolled_back)
}

fn rows_of(store: &Store) -> Rows {
    let list = kv::Request::List { prefix: PREFIX.into(), read: ReadOptions::default() };
    match store.read(&list).map(|result| result.reply) {
        Some(Ok(Response::KvEntries(read))) => {
            read.value.iter().map(|entry| (entry.key.clone(), Arc::clone(entry))).collect()
        }
        _ => Rows::new(),
    }
}
