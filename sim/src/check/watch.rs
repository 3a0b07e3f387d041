//! Checks blocking key-value queries for missed and spurious wake-ups.
//!
//! - A query may return early only if its result changed after the requested index.
//! - A stale query must be answered in the step in which its server applies such a change.
//! - Other queries must be answered within a bounded time after the change. This is checked only in the fault-free
//!   liveness phase.
//! - Every query must be answered when its wait time ends.

use lictor_core::api::{Consistency, Response};
use lictor_core::id::Index;
use lictor_core::time::{Duration, Instant};

use super::CheckOutcome;
use super::model::Model;
use crate::world::event_log::name;
use crate::world::kernel::history::{Op, index_of, read_options};
use crate::world::tally;
use crate::{require, violation};

/// The maximum difference between agent clocks and simulated time, in percent. This allows 2 % for each of two clocks,
/// plus 1 % for rounding.
const DRIFT_PERCENT: u32 = 5;

/// The token of the key clients in a cluster with ACLs.
const CLIENT_TOKEN: &str = "root";

/// Checks the response to a blocking query. Returns whether a change woke the query.
pub(crate) fn answered(op: &Op, at: Instant, response: &Response, model: &Model) -> Result<bool, String> {
    let (Some(wait), Some(read)) = (op.blocks(), read_options(&op.request)) else { return Ok(false) };
    let took = at.since(op.invoked);
    let early = took < wait * (100 - DRIFT_PERCENT) / 100;
    let index = index_of(response).unwrap_or_default();
    let change = model.changed(|key| op.concerns(key), model.log_index(read.index), model.applied());
    // A query returns immediately if the store has reaped tombstones that are newer than the query's index.
    // A restore has the same effect.
    let is_old = model.log_index(read.index) < model.forgotten_at(model.applied());
    // A listing also returns if its token has changed. Replication rewrites the token after a restore in the primary.
    let token = model.at(model.applied()).acl.token(CLIENT_TOKEN);
    let has_new_token = token.is_some_and(|token| token.modify_index > token.create_index.max(read.index));
    require!(
        !early || change.is_some() || is_old || tally::exempts("watch/no-spurious-wake-up", has_new_token),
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

/// Checks that a blocking query in stale consistency mode has not missed a change. This runs after each step of the
/// query's server, for as long as the query stays blocked.
pub(crate) fn still_open(op: &Op, applied: Index, model: &Model) -> CheckOutcome {
    let Some(read) = read_options(&op.request) else { return Ok(()) };
    if read.consistency != Consistency::Stale {
        return Ok(());
    }
    let change = model.changed(|key| op.concerns(key), model.log_index(read.index), applied);
    tally::checked("watch/no-missed-wake-up");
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

/// Checks that a pending read does not stay blocked for too long once all faults have ended. `since` is the time at
/// which the faults ended. `committed` returns the time at which a log index was committed.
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
        && let Some(change) = model.changed(|key| op.concerns(key), model.log_index(read.index), model.applied())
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
