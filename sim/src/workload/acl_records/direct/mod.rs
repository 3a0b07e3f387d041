//! Applies ACL commands directly to two standalone stores, a primary and its replica, without any server. Nothing runs
//! concurrently, so every reply, index and replication page has exactly one correct value.

mod authority;
mod decisions;
mod local_tokens;
mod primary;
mod replica;
mod transfers;

use std::fmt::Debug;

use bytes::Bytes;
use lictor_core::api::acl::Change;
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::store::image::{Decoder, Encoder};
use lictor_core::store::{Applied, Command, Store, acl};
use uuid::Uuid;

use crate::check::CheckOutcome;
use crate::{require, violation};
use primary::Primary;
use replica::Replica;

/// Requires that a value equals the model's value. `input` describes what produced the value.
fn same<T: PartialEq + Debug>(rule: &'static str, input: &dyn Debug, actual: &T, expected: &T) -> CheckOutcome {
    let shown = |value: &dyn Debug| format!("{:.2000}", format!("{value:?}"));
    require!(actual == expected, rule, [], "{}: found {}, expected {}", shown(input), shown(actual), shown(expected));
    Ok(())
}

fn apply(store: &mut Store, command: Command) -> Applied {
    store.apply(store.index().next(), command)
}

/// Applies a change that must succeed. A new record gets the ID `id`.
fn change(store: &mut Store, id: Uuid, change: Change) -> CheckOutcome {
    let command = acl::Command::Change { change: Box::new(change), stamp: acl::Stamp { id, ..acl::Stamp::default() } };
    same("acl/reply-matches-model", &command, &apply(store, Command::Acl(command.clone())).response.err(), &None)
}

fn new_store() -> Store {
    let mut store = Store::default();
    apply(&mut store, Command::Upgrade { to: Protocol::V10 });
    store
}

fn image(store: &Store) -> Bytes {
    Encoder::new(Bytes::new(), store.clone(), 1 << 20).collect::<Vec<_>>().concat().into()
}

/// Simulates a restart by encoding the store as a snapshot and decoding it again. Checks that the store is unchanged.
fn reload(store: &mut Store) -> CheckOutcome {
    let mut decoder = Decoder::new();
    let decoded = decoder.feed(&image(store)).and_then(|()| decoder.finish());
    let (_, decoded) = decoded.map_err(|why| violation!("acl/image", [], "cannot decode a store's image: {why}"))?;
    same("acl/image", &"the decoded image", &decoded, store)?;
    *store = decoded;
    Ok(())
}

/// Applies `steps` random commands to a new primary, and replicates them.
pub(super) fn run(mut rng: Rng, steps: u32) -> CheckOutcome {
    if steps == 0 {
        return Ok(());
    }
    let (mut primary, mut replica) = (Primary::new()?, Replica::new());
    if rng.one_in(3) {
        replica::check_large_tables(&mut rng)?;
    }
    for step in 0..steps {
        // Large records are expensive, so only the last commands write them.
        let has_large_records = step + 60 > steps;
        let mut run_step = || {
            match rng.below(150) {
                0 if !has_large_records => {
                    primary = Primary::new()?;
                    replica.may_differ = true;
                }
                1 => reload(&mut primary.store)?,
                2..8 => replica.disturb(&mut rng)?,
                8..50 => replica.fetch_page(&primary)?,
                _ => {}
            }
            primary.step(&mut rng, has_large_records)
        };
        run_step().map_err(|why| format!("the standalone ACL store test failed at step {step}: {why}"))?;
    }
    replica.catch_up(&primary)?;
    Replica::new().catch_up(&primary)?;
    local_tokens::run(&mut rng)?;
    (0..8).try_for_each(|_| decisions::run(&mut rng))?;
    transfers::run(&mut rng)
}
