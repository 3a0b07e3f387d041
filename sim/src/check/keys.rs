//! Checks the key-value operations of all workloads.
//!
//! Reads are compared with the committed log, and blocking queries are checked for missed and spurious wake-ups. At the
//! end of a run, the clients' histories are checked for linearizability.

use std::collections::BTreeMap;

use lictor_core::api::Response;
use lictor_core::id::{CallId, Index};
use lictor_core::time::{Duration, Instant};

use super::linear::{self, Finding, OutsideWrite, Witness};
use super::{CheckOutcome, Checker, watch};
use crate::violation;
use crate::world::event_log::Part;
use crate::world::kernel::history::{OpId, Outcome, describe};
use crate::world::kernel::plan::Plan;
use crate::world::kernel::{Answer, OpenCall, Phase, World};
use crate::world::tally;
use crate::world::violation::{Subject, Violation};

/// Maximum duration of an operation when there are no faults and no election is needed.
const LIVENESS_BOUND: Duration = Duration::from_secs(3);

/// The maximum backoff between an agent's retries when the leader does not respond. The backoff grows exponentially up
/// to this limit.
const LONG_TIMEOUT: Duration = Duration::from_secs(4);

/// A checker for all key-value operations in the history.
#[derive(Debug)]
pub(crate) struct Keys {
    /// The call and operation IDs of the blocking queries that are open on each host.
    blocked: Vec<Vec<(CallId, OpId)>>,
    /// The other calls that may have changed keys.
    outside: BTreeMap<CallId, OutsideWrite>,
}

impl Keys {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self { blocked: vec![Vec::new(); plan.hosts.len()], outside: BTreeMap::new() }
    }

    /// Checks that no operation stays open for too long once the faults have ended.
    fn check_waiting_clients(world: &mut World, since: Instant) -> CheckOutcome {
        let committed = |index: Index| world.record.committed_at(index);
        // A call from the time of the faults may be in a backoff.
        let bound = |invoked| if invoked < since { LIVENESS_BOUND + LONG_TIMEOUT } else { LIVENESS_BOUND };
        // Client agents and new servers may still be looking for the cluster, and the WAN may still have faults.
        let is_exempt = |call: &OpenCall| {
            let is_joining =
                (world.is_operated || world.has_client_agents()) && !world.is_connected_since(call.host, call.invoked);
            tally::exempts("watch/read-answered", call.remote.is_some() || is_joining)
        };
        let calls = world.open_calls().filter(|_| world.now() > since);
        let mut waiting = calls.filter_map(|(_, call)| Some((call.op?, call)));
        let checked = waiting.try_for_each(|(id, call)| {
            let (op, model) = (&world.record.history[id], &world.record.model);
            watch::still_open_without_faults(op, world.now(), since, bound(op.invoked), model, committed)
                .or_else(|why| if is_exempt(call) { Ok(()) } else { Err((id, why)) })
        });
        drop(waiting);
        checked.map_err(|(id, why)| {
            world.blame_operation(id, None);
            why
        })
    }

    /// Checks the response to an operation against the committed log.
    fn check_response(world: &mut World, id: OpId, call: &OpenCall, response: &Response) -> CheckOutcome {
        let is_cut_off = world.may_miss_primary_since(world.record.history[id].invoked);
        let (now, record) = (world.now(), &mut world.record);
        let op = &record.history[id];
        record.reads.answered(op, response, &record.model)?;
        // In a secondary datacenter, the down policy changes a token's rules, which wakes its queries.
        if op.blocks().is_some() && !call.is_drained && !tally::exempts("watch/no-spurious-wake-up", is_cut_off) {
            world.stats.wakes += u64::from(watch::answered(op, now, response, &record.model)?);
        }
        Ok(())
    }
}

fn outside_write(call: &OpenCall) -> Option<OutsideWrite> {
    call.op.is_none().then(|| OutsideWrite::of(&call.call.request, call.invoked))?
}

impl Checker for Keys {
    fn handle_call(&mut self, world: &mut World, id: CallId, call: &OpenCall) -> CheckOutcome {
        self.outside.extend(outside_write(call).map(|write| (id, write)));
        let is_blocking = call.call.request.read_options().is_some_and(|read| read.index > Index(0));
        // An agent without the cluster's state forwards or holds the query, so its own store does not wake it.
        let has_state = world.agent(call.host).is_some_and(|agent| agent.raft().has_state());
        // A server of a secondary datacenter may have to resolve the token before it answers.
        // `Wakes` checks its queries with an allowance for that.
        if let Some(op) = call.op.filter(|_| is_blocking && has_state)
            && !world.plan.is_secondary()
        {
            self.blocked[call.host].push((id, op));
        }
        Ok(())
    }

    /// Checks for missed wake-ups. A query must not stay blocked once its server has applied a change that should wake
    /// the query.
    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        if self.blocked[host].is_empty() || world.has_queued_reads(host) {
            return Ok(());
        }
        self.blocked[host].retain(|(id, _)| world.open_call(*id).is_some());
        let applied = world.agent(host).map_or_else(Default::default, |agent| agent.store().index());
        for (_, op) in &self.blocked[host] {
            watch::still_open(&world.record.history[*op], applied, &world.record.model)
                .inspect_err(|_| world.blame_operation(*op, None))?;
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        if let Some(write) = outside_write(call) {
            self.outside.remove(&id);
            self.outside.extend(write.ended(world.now(), &answer.clone().outcome()).map(|write| (id, write)));
        }
        let Some(id) = call.op else { return Ok(()) };
        let now = world.now();
        let outcome = answer.clone().outcome();
        if let Outcome::Answer(response) = &outcome {
            Self::check_response(world, id, call, response)
                .inspect_err(|_| world.blame_operation(id, Some(&outcome)))?;
        }
        let op = &mut world.record.history[id];
        world.stats.count(op, now, &outcome);
        op.end = Some((now, outcome));
        Ok(())
    }

    fn check_calm(&mut self, world: &mut World) -> CheckOutcome {
        match world.phase() {
            Phase::Liveness { since } => Self::check_waiting_clients(world, since + world.settling_time()),
            _ => Ok(()),
        }
    }

    fn check_end(&mut self, world: &mut World) -> CheckOutcome {
        let record = &world.record;
        for (id, op) in record.history.iter().enumerate() {
            if let Some((_, Outcome::Refused(error))) = &op.end
                && op.is_write()
                && record.model.has_written(id)
            {
                let why = violation!(
                    "kv/refused-has-no-effect",
                    [Host(op.host), Write(id as u64)],
                    "#{id} {} took effect, although it was rejected with an error that guarantees no effect ({error})",
                    describe(&op.request)
                );
                world.blame_operation(id, None);
                return Err(why);
            }
        }
        let outside: Vec<_> = self.outside.values().cloned().collect();
        match linear::check(&record.history, &outside) {
            Finding::Linearizable => {}
            Finding::Undecided => world.stats.undecided += 1,
            Finding::Violated(Witness { what, operations }) => {
                let parts = std::iter::once(Part::Violation).chain(std::iter::repeat(Part::Evidence));
                operations.iter().rev().zip(parts).for_each(|(op, part)| world.mark_operation(*op, part));
                let writes = operations.iter().map(|op| Subject::Write(*op as u64));
                return Err(Violation::new("kv/linearizable", what).about(writes).into());
            }
        }
        Ok(())
    }
}
