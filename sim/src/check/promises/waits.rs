//! Checks the rule `promise/wait-not-extended`. An agent that forwards a blocking query again asks only for the rest of the
//! wait time. Other rules bound a query's duration only in a cluster without faults, where few queries are sent twice.

use std::collections::BTreeMap;

use lictor_core::id::{CallId, Index};
use lictor_core::rpc::Forward;
use lictor_core::time::{Duration, Instant};

use crate::check::CheckOutcome;
use crate::require;
use crate::world::event_log::name;
use crate::world::event_log::text::span;
use crate::world::kernel::World;

/// The allowance for the rounding of a wait time.
const ROUNDING: Duration = Duration::from_millis(1);

/// The end of each blocking query that a running agent has forwarded, on that agent's clock.
#[derive(Debug, Default)]
pub(super) struct Waits(BTreeMap<(CallId, Index), Instant>);

impl Waits {
    pub(super) fn send(&mut self, world: &World, host: usize, forward: &Forward) -> CheckOutcome {
        let Some(read) = forward.call.request.read_options().filter(|read| read.index > Index(0)) else {
            return Ok(());
        };
        let Some(wait) = read.wait else { return Ok(()) };

        let now = world.hosts[host].clock.local(world.now());
        let left = self.0.entry((forward.id, read.index)).or_insert(now + wait).since(now);
        require!(
            wait <= left + ROUNDING,
            "promise/wait-not-extended",
            [Host(host)],
            "{} forwarded a blocking query again with a wait of {}, although only {} of its wait remained",
            name(host),
            span(wait),
            span(left)
        );
        Ok(())
    }
}
