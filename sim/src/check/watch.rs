//! Blocked queries: they miss no change, and do not wake without one.
//!
//! - If a query is answered before its wait ends, the response shows a change after the index that it gave.
//! - A stale query is answered in the same step in which its server applies such a change.
//! - Any other query is answered in bounded time in the liveness phase.
//! - When its wait ends, a query is answered as well.

use lictor_core::api::{Consistency, Response};
use lictor_core::id::Index;
use lictor_core::time::{Duration, Instant};

use super::CheckOutcome;
use super::model::Model;
use crate::event_log::name;
use crate::kernel::history::{Op, index_of, read_options};
use crate::{require, violation};

/// Greatest difference between a clock and the world's, in percent: two for each clock, and one for rounding.
const DRIFT_PERCENT: u32 = 5;

/// Checks the response to a blocked query. Returns whether a change woke it.
pub(crate) fn answered(op: &Op, at: Instant, response: &Response, model: &Model) -> Result<bool, String> {
    let (Some(wait), Some(read)) = (op.blocks(), read_options(&op.request)) else { return Ok(false) };
    let took = at.since(op.invoked);
    let early = took < wait * (100 - DRIFT_PERCENT) / 100;
    let index = index_of(response).unwrap_or_default();
    let change = model.changed(|key| op.concerns(key), read.index, model.applied());
    // An index so old that the store has forgotten deletions since is answered at once.
    let is_old = read.index < model.forgotten_at(model.applied());
    require!(
        !early || change.is_some() || is_old,
        "watch/no-spurious-wake-up",
        [],
        "spurious wake-up: a blocking query with index {} and a wait time of {wait:?} returned after {took:?}, \
         although nothing had changed",
        read.index
    );
    require!(
        !early || index > read.index,
        "watch/index-advances",
        [],
        "a blocking query returned early, after {took:?}, with index {index}, which is not greater than the requested \
         index {}",
        read.index
    );
    Ok(early)
}

/// Checks a query that is still open after a step of its server.
pub(crate) fn still_open(op: &Op, applied: Index, model: &Model) -> CheckOutcome {
    let Some(read) = read_options(&op.request) else { return Ok(()) };
    if read.consistency != Consistency::Stale {
        return Ok(());
    }
    let change = model.changed(|key| op.concerns(key), read.index, applied);
    match change {
        Some(change) => Err(violation!(
            "watch/no-missed-wake-up",
            [Host(op.host), Applied(change)],
            "missed wake-up: a stale blocking query with index {} is blocked on {}, although that host has applied the \
             change at index {change}",
            read.index,
            name(op.host)
        )),
        None => Ok(()),
    }
}

/// Checks an operation that is still open in the liveness phase, which began at `since`. `committed` returns when an
/// index was committed.
pub(crate) fn still_open_without_faults(
    op: &Op,
    now: Instant,
    since: Instant,
    bound: Duration,
    model: &Model,
    committed: impl Fn(Index) -> Instant,
) -> CheckOutcome {
    let Some(read) = read_options(&op.request) else { return Ok(()) };
    let since = since.max(op.invoked);
    if op.blocks().is_some()
        && let Some(change) = model.changed(|key| op.concerns(key), read.index, model.applied())
    {
        require!(
            now.since(since.max(committed(change))) <= bound,
            "watch/wakes-without-faults",
            [Host(op.host)],
            "missed wake-up: a blocking query with index {} is blocked on {} in a fault-free period, although its \
             result changed at index {change}",
            read.index,
            name(op.host)
        );
    }
    let limit = op.blocks().unwrap_or_default() * 9 / 8 + bound;
    require!(
        now.since(since) <= limit,
        "watch/read-answered",
        [Host(op.host)],
        "{} has not answered a read for {:?}, although no fault was active for most of that time",
        name(op.host),
        now.since(op.invoked)
    );
    Ok(())
}

#[cfg(test)]
mod tests;
