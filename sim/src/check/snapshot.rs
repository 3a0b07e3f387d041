//! Checks that a store matches the committed log, for example after loading a snapshot. The store must have the
//! entries, indexes and tombstones that the log implies.

use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::kv::{Entry, Request};
use lictor_core::api::{Consistency, Read, ReadOptions, Response};
use lictor_core::id::Index;
use lictor_core::store::Store;

use super::CheckOutcome;
use super::model::Model;
use crate::plan::{KEYS, PREFIXES};
use crate::{require, violation};

/// Compares a store with the model's state at the store's index.
pub(crate) fn equals_model(store: &Store, model: &Model) -> CheckOutcome {
    if model.is_replaced() {
        return Ok(());
    }
    let at = store.index();
    require!(
        at <= model.applied(),
        "store/only-committed",
        [],
        "the store has applied entries beyond the commit index {}",
        model.applied()
    );
    let read = || ReadOptions { consistency: Consistency::Stale, index: Index(0), wait: None };
    let prefixes = PREFIXES.iter().map(|prefix| (false, *prefix));
    for (is_key, about) in prefixes.chain(KEYS.iter().map(|key| (true, *key))) {
        let name = Bytes::from_static(about.as_bytes());
        let request = match is_key {
            true => Request::Get { key: name, read: read() },
            false => Request::List { prefix: name, read: read() },
        };
        let Some(answer) = store.read(&request) else {
            return Err(violation!("store/answers", [], "the store returned no result for {request:?}"));
        };
        let Ok(Response::KvEntries(Read { value: entries, .. })) = &answer.reply else {
            return Err(violation!(
                "store/response-type",
                [],
                "the store did not return key-value entries for {request:?}"
            ));
        };
        let concerns = |key: &[u8]| if is_key { key == about.as_bytes() } else { key.starts_with(about.as_bytes()) };
        require!(
            model.find(concerns, entries, at, at).is_some(),
            "store/keys-match-log",
            [],
            "the entries under {about:?} do not match the committed log: {}",
            describe_entries(entries)
        );
        // A key can also be absent because the store has already reaped its tombstone.
        let is_there = is_key && !entries.is_empty();
        let forgotten = if is_there { Index(0) } else { model.forgotten_at(at) };
        let changed = model.last_change(concerns, at).max(forgotten);
        require!(
            answer.changed == changed,
            "store/change-index-matches-log",
            [],
            "the store says that {about:?} last changed at index {}, but the log implies index {changed}",
            answer.changed
        );
    }
    check_sessions(store, model)?;
    require!(
        model.ignores_tokens || store.tokens().map(|token| &**token).eq(model.tokens.all(at)),
        "store/tokens-match-log",
        [],
        "the store has the tokens {:?}, but the log implies {:?}",
        store.tokens().collect::<Vec<_>>(),
        model.tokens.all(at).collect::<Vec<_>>()
    );
    require!(
        *store.autopilot() == model.autopilot(at),
        "store/autopilot-matches-log",
        [],
        "the store has the autopilot settings {:?}, but the log implies {:?}",
        store.autopilot(),
        model.autopilot(at)
    );
    Ok(())
}

/// Formats entries for an error message. Values are truncated to their first bytes, which identify the writer.
fn describe_entries(entries: &[Arc<Entry>]) -> String {
    let one = |entry: &Arc<Entry>| {
        let Entry { key, value, create_index, modify_index, session, .. } = &**entry;
        let (key, begin) = (key.escape_ascii(), value[..value.len().min(8)].escape_ascii());
        let holder = session.map(|holder| format!(", held by {holder}")).unwrap_or_default();
        format!("{key} created={create_index} modified={modify_index} value={begin}{holder}")
    };
    entries.iter().map(one).collect::<Vec<_>>().join("; ")
}

/// Checks that the store's sessions and lock delays match the model.
fn check_sessions(store: &Store, model: &Model) -> CheckOutcome {
    let at = store.index();
    require!(
        store.sessions().map(|session| &**session).eq(model.sessions.alive_at(at)),
        "store/sessions-match-log",
        [],
        "the store has the sessions {:?}, but the log implies {:?}",
        store.sessions().collect::<Vec<_>>(),
        model.sessions.alive_at(at).collect::<Vec<_>>()
    );
    let delays = store.lock_delays().map(|(key, delay)| (key, delay.since, delay.length));
    require!(
        delays.eq(model.delays_at(at).map(|(key, delay)| (key, delay.since, delay.length))),
        "store/lock-delays-match-log",
        [],
        "the store has the lock delays {:?}, but the log implies {:?}",
        store.lock_delays().collect::<Vec<_>>(),
        model.delays_at(at).collect::<Vec<_>>()
    );
    Ok(())
}
