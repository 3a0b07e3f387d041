//! Checks the size of the buffers in which agents collect the output of jobs.

use crate::check::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::World;

/// The size to which an agent raises a smaller `inbox_bytes`.
const MIN_INBOX_BYTES: usize = 64 << 10;

/// A checker that verifies that each agent's buffered job output stays within the size limit.
#[derive(Debug)]
pub(crate) struct Collected;

impl Checker for Collected {
    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some(agent) = world.agent(host) else { return Ok(()) };
        let held = agent.collector().holds().max().unwrap_or(0);
        require!(
            held <= world.hosts[host].config.exec.inbox_bytes.max(MIN_INBOX_BYTES),
            "exec/bounded-buffer",
            [Host(host)],
            "{} is buffering {held} bytes of a job's output, which exceeds the buffer limit",
            name(host)
        );
        Ok(())
    }
}
