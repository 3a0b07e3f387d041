//! Checks key history against a [`model`] that follows the committed log.
//!
//! The model reads only the current entries of each store version in [`StoreHistory`]. From those entries it derives
//! the key versions, the retention limits, the state at each index, and the effect of each rollback and purge. The
//! [`replies`] module compares the clients' replies with the model.

mod model;
mod replies;

use std::collections::BTreeMap;
use std::sync::Arc;

use lictor_core::api::history::Scope;
use lictor_core::api::{ReadOptions, Response, kv};
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_core::store::{self, Command, Store, history};
use lictor_core::time::{Duration, Instant};
use uuid::Uuid;

use super::CheckOutcome;
use super::store_history::StoreHistory;
use crate::kernel::World;
use crate::{require, violation};
use model::{Author, Difference, Model, Rows, content};

/// The prefix for which the workload enables history.
pub(crate) const PREFIX: &str = "hist/";

/// The secret of a restricted token. The token may write all keys under [`PREFIX`] except [`HIDDEN_KEY`]. It is not
/// allowed to see token accessor IDs.
pub(crate) const NARROW_TOKEN: &str = "history-writer";

/// The key that [`NARROW_TOKEN`] is not allowed to read.
pub(crate) const HIDDEN_KEY: &str = "hist/b/hidden";

/// The first byte of every value written with [`NARROW_TOKEN`]. All other values are written with the management token.
pub(crate) const NARROW_MARK: u8 = b'n';

/// The model after a committed command.
#[derive(Debug, Default)]
struct State {
    /// The log index of the command.
    position: Index,
    /// The command's index as reported to clients.
    index: Index,
    model: Arc<Model>,
    /// The changes that the command made, if it was a successful rollback.
    rolled_back: Option<Vec<Difference>>,
}

/// The checker for key history, which keeps the model's state after each committed command.
#[derive(Debug)]
pub(crate) struct KeyHistory {
    states: Vec<State>,
    /// A map from each restore's ID to the log index at which the restored snapshot was taken.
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
    /// Records an upcoming restore. `id` identifies the restore, and `saved` is the log index at which its archive was
    /// saved.
    pub(crate) fn expect_restore(&mut self, id: Uuid, saved: Index) {
        self.restores.insert(id, saved);
    }

    fn newest(&self) -> &Model {
        &self.states[self.states.len() - 1].model
    }

    /// Returns whether [`PREFIX`] has history in the newest state that the checker knows.
    pub(crate) fn is_enabled(&self) -> bool {
        self.newest().retained.is_some()
    }

    /// Checks that a fault-free cluster has discarded the versions that exceed the age limit.
    pub(crate) fn check_pruned(&mut self, world: &World) -> CheckOutcome {
        self.follow(world)?;
        let (now, delay) = (world.now(), Duration::from_secs(4));
        let (Some(leader), Some(expiry)) = (world.leader(), self.newest().next_expiry()) else { return Ok(()) };
        let time = world.agent(leader).and_then(|agent| agent.time_of_day(world.hosts[leader].clock.local(now)));
        // A restore can bring back old versions, and a stepped wall clock can stamp a change with an old time.
        let position = self.states[self.states.len() - 1].position;
        let is_settled = world.record.committed_at(position) + delay <= now && world.is_calm_since(now - delay);
        require!(
            !is_settled || time.is_none_or(|time| time < expiry + delay),
            "history/pruned",
            [Host(leader)],
            "a version exceeded its age limit at the wall-clock time {expiry:?}, but is still retained at {time:?}"
        );
        Ok(())
    }

    /// Maps a log index to the position of the corresponding state in `states`.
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

    /// Returns a command's timestamp, and the accessor ID of the token that sent the command. For a put, the checker
    /// infers the token from the written value instead of trusting the accessor ID in the log.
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
        // While the put was waiting in the log, a restore may have replaced the token with another that has the same
        // secret.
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
                // The archive can end with log entries that contain no command, so add their number to the index of its
                // last command.
                let saved = Index(archive.index.0 + saved.0 - archive.position.0);
                model = Arc::new(model.restore(&archive.model, saved, index));
                require!(
                    *model.rows() == rows,
                    "history/restored-keys",
                    [Entry(position)],
                    "after the restore, the store has the entries {rows:?}, but the snapshot archive has {:?}",
                    model.rows()
                );
            }
            Command::History(command) => {
                let applied = apply(Arc::make_mut(&mut model), index, author, command, rows);
                rolled_back = applied.map_err(|why| {
                    violation!("history/effect", [Entry(position)], "log entry {position} (`{command}`) {why}")
                })?;
            }
            _ if *model.rows() != rows => {
                // A restore can enable history for writes that are already in the log.
                require!(
                    author.0.is_some() || model.retained.is_none() || after.restored_at() > Index(0),
                    "history/stamped",
                    [Entry(position)],
                    "log entry {position} (`{command}`) changed a key with history, but has no timestamp"
                );
                Arc::make_mut(&mut model).write(index, author, rows);
            }
            _ => {}
        }
        Ok(State { position, index, model, rolled_back })
    }
}

/// Applies a history command to the model. `rows` holds the store's entries after the command. Returns the changes if
/// the command was a successful rollback. Fails if `rows` does not have the expected values.
fn apply(
    model: &mut Model,
    index: Index,
    author: Author,
    command: &history::Command,
    rows: Rows,
) -> Result<Option<Vec<Difference>>, String> {
    let (mut expected, mut rolled_back, mut purged) = (model.rows().clone(), None, None::<&Scope>);
    match command {
        history::Command::Enable { prefix, settings } => model.enable(index, prefix, *settings),
        history::Command::Disable { prefix } => {
            model.disable(prefix);
        }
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
        history::Command::Purge { scope, delete, cas } if model.allows_purge(scope, *cas) => {
            expected.retain(|key, _| !(*delete && scope.contains(key)));
            purged = Some(scope);
        }
        _ => {}
    }
    if !expected.keys().chain(rows.keys()).all(|key| content(expected.get(key)) == content(rows.get(key))) {
        return Err(format!("resulted in the wrong key-value entries: found {rows:?}, expected {expected:?}"));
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
