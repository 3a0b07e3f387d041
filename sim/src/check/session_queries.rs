//! Checks that the blocking session queries of all workloads have no missed or spurious wake-ups.

use std::collections::BTreeMap;

use lictor_core::api::session::Request as Sessions;
use lictor_core::api::{Request, Response};
use lictor_core::id::{CallId, Index, SessionId};
use lictor_core::time::Duration;

use super::session::DRIFT_PERCENT;
use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;

/// Maximum time between a change and the response to a blocking query when there are no faults.
const BOUND: Duration = Duration::from_secs(23);

/// A checker for all session queries.
#[derive(Debug, Default)]
pub(crate) struct SessionQueries {
    /// The open blocking queries.
    blocked: BTreeMap<CallId, OpenCall>,
}

/// Returns the session that a query asks for. The result is `Some(Some(id))` for one session, `Some(None)` for all
/// sessions, and `None` if the call is not a session query.
fn subject(world: &World, call: &OpenCall) -> Option<Option<SessionId>> {
    let config = &world.hosts[call.host].config;
    match &call.call.request {
        // ACLs filter the results of a hostile client's query.
        _ if call.is_hostile => None,
        _ if call.call.datacenter.as_ref().is_some_and(|name| *name != config.datacenter) => None,
        Request::Session(Sessions::List { .. }) => Some(None),
        Request::Session(Sessions::Info { id, .. }) => Some(Some(SessionId(id.parse().ok()?))),
        _ => None,
    }
}

/// Returns the index and wait time of a blocking query, or `None` for any other call.
fn blocks(call: &OpenCall) -> Option<(Index, Duration)> {
    let read = call.call.request.read_options().filter(|read| read.index > Index(0))?;
    Some((read.index, read.wait?))
}

impl Checker for SessionQueries {
    fn handle_call(&mut self, world: &mut World, id: CallId, call: &OpenCall) -> CheckOutcome {
        if subject(world, call).is_some() && blocks(call).is_some() {
            self.blocked.insert(id, call.clone());
        }
        Ok(())
    }

    /// Checks that no blocking session query on `host` has missed a wake-up. Once the faults have ended, a query must
    /// wake soon after a change is committed. [`super::wakes`] applies a stricter bound to stale queries.
    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        if self.blocked.is_empty() || world.has_queued_reads(host) {
            return Ok(());
        }
        self.blocked.retain(|id, _| world.open_call(*id).is_some());

        let discovery = if world.has_client_agents() { world.time_to_see_all() } else { Duration::ZERO };
        let liveness = world.record.liveness_since.map(|since| since + world.settling_time() + discovery);
        let model = &world.record.model;
        for call in self.blocked.values().filter(|call| call.host == host) {
            let (Some(of), Some((index, _))) = (subject(world, call), blocks(call)) else { continue };
            let Some(change) = model.sessions.must_wake(of, model.log_index(index), model.applied()) else { continue };
            let since = |liveness| world.record.committed_at(change).max(call.invoked).max(liveness);
            let is_in_time = liveness.is_some_and(|at| world.now().since(since(at)) <= BOUND);
            let is_delayed = || liveness.is_none() || world.may_miss_primary_since(call.invoked);
            require!(
                is_in_time || exempts("session/no-missed-wake-up", is_delayed()),
                "session/no-missed-wake-up",
                [Host(host), Applied(change)],
                "missed wake-up: a blocking query for sessions with index {index} is still blocked on {}, although its \
                 result changed at index {change}",
                name(host)
            );
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let (Some(of), Answer::Reply(Ok(Response::Sessions(read)))) = (subject(world, call), answer) else {
            return Ok(());
        };
        let sessions = &world.record.model.sessions;
        let high = world.record.model.applied();
        let Some((index, wait)) = blocks(call) else { return Ok(()) };
        let took = world.now().since(call.invoked);
        if !call.is_drained && took < wait * (100 - DRIFT_PERCENT) / 100 {
            let (change, result) = (sessions.may_wake(of, world.record.model.log_index(index), high), read.meta.index);
            // The down policy of a secondary datacenter can hide all sessions, and end a blocking query.
            require!(
                change.is_some() && result > index
                    || exempts("session/no-spurious-wake-up", world.may_miss_primary_since(call.invoked)),
                "session/no-spurious-wake-up",
                [],
                "spurious wake-up: a blocking query for sessions with index {index} returned after {took:?} with index \
                 {result} (relevant change: {change:?})"
            );
            world.stats.wakes += 1;
        }
        Ok(())
    }
}
