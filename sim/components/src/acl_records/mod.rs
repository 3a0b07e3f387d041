//! Applies ACL commands directly to two standalone stores, a primary and its replica, without any server. Nothing runs
//! concurrently, so every reply, index and replication page has exactly one correct value.

mod authority;
mod decisions;
mod legacy;
mod local_tokens;
mod primary;
mod replica;
mod transfers;

use std::fmt::Debug;

use bytes::Bytes;
use lictor_core::api::acl::Change;
use lictor_core::protocol::Protocol;
use lictor_core::store::image::{Decoder, Encoder};
use lictor_core::store::{Applied, Command, Contents, Store, acl};
use lictor_model::acl::{Tables, agrees};
use uuid::Uuid;

use crate::harness::{CheckOutcome, brief};

tests! {
    decisions: combined_policies * 8;
    legacy: tokens * 2;
    local_tokens: deletions;
    replica: random_commands, large_tables;
    transfers: import * 32, bootstrap * 8, local_tokens * 4, name_collision, digest;
}

/// Requires that a value equals the model's value. `input` describes what produced the value.
fn compare<T: PartialEq + Debug>(rule: &'static str, input: &dyn Debug, actual: &T, expected: &T) -> CheckOutcome {
    same!(rule, actual, expected, "{}", brief(input));
    Ok(())
}

fn apply(store: &mut Store, command: Command) -> Applied {
    store.apply(store.index().next(), command)
}

/// Applies a command to a store and to the model, and compares their replies and records.
fn apply_to_both(store: &mut Store, tables: &mut Tables, command: &acl::Command) -> Result<Applied, String> {
    let applied = apply(store, Command::Acl(command.clone()));
    let expected = tables.apply(store.visible_index(), command.clone());
    if !agrees(&applied.response, &expected) {
        compare("acl/reply-matches-model", command, &applied.response, &expected)?;
    }
    require!(tables.matches(&store.contents()), "acl/records-match-log", "wrong records after {}", brief(command));
    Ok(applied)
}

fn new_tables() -> Tables {
    Tables::of(&Contents::default(), Protocol::NEWEST)
}

/// Applies a change that must succeed. A new record gets the ID `id`.
fn change(store: &mut Store, id: Uuid, change: Change) -> CheckOutcome {
    let command = acl::Command::Change { change: Box::new(change), stamp: acl::Stamp { id, ..acl::Stamp::default() } };
    compare("acl/reply-matches-model", &command, &apply(store, Command::Acl(command.clone())).response.err(), &None)
}

fn new_store() -> Store {
    let mut store = Store::default();
    apply(&mut store, Command::Upgrade { to: Protocol::NEWEST });
    store
}

fn image(store: &Store) -> Bytes {
    Encoder::new(Bytes::new(), store.clone(), 1 << 20).collect::<Vec<_>>().concat().into()
}

/// Simulates a restart by encoding the store as a snapshot and decoding it again. Checks that the store is unchanged.
fn reload(store: &mut Store) -> CheckOutcome {
    let mut decoder = Decoder::new();
    let decoded = decoder.feed(&image(store)).and_then(|()| decoder.finish());
    let (_, decoded) = decoded.map_err(|why| violation!("acl/image", "cannot decode a store's image: {why}"))?;
    compare("acl/image", &"the decoded image", &decoded, store)?;
    *store = decoded;
    Ok(())
}
