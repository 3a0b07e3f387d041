//! Checks after each step that an agent's open calls would fail with the right errors if the agent shut down now.

use lictor_core::api::{Error, Request, kv};

use crate::check::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::World;

/// A checker that verifies two things about an agent's open calls:
///
/// - The agent reports the correct number of calls.
/// - Each call would get the correct error if the agent shut down now.
#[derive(Debug)]
pub(crate) struct Draining;

impl Checker for Draining {
    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some(agent) = world.agent(host) else {
            return Ok(());
        };
        let mut count = 0;
        for (id, open) in
            world.open_calls().filter(|(_, open)| open.host == host && open.is_fed && open.remote.is_none())
        {
            count += 1;
            let error = agent.shutdown_error(id);
            let is_right = match &open.call.request {
                // The values of recorded operations are unique.
                Request::Kv(kv::Request::Put { key, value, .. })
                    if open.op.is_some() && error == Error::ShuttingDown =>
                {
                    world.record.model.index_of(key, value).is_none()
                }
                _ if error == Error::ShuttingDown => true,
                request => error.is_outcome_unknown() && request.read_options().is_none() && agent.has_unfinished(),
            };
            require!(
                is_right || open.op.is_none(),
                "shutdown/error",
                [Host(host), Call(id)],
                "if {} shut down now, it would wrongly answer call {id} with \"{error}\"",
                name(host)
            );
        }
        let (blocked, busy) = agent.open_calls();
        require!(
            blocked + busy >= count,
            "metrics/open-calls",
            [Host(host)],
            "{} reports {blocked} blocked and {busy} other calls, but {count} clients are waiting for it",
            name(host)
        );
        Ok(())
    }
}
