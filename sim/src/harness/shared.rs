//! The internals that `lictor-madsim` and `lictor-sim-tools` use. They are not a stable interface.

use bytes::Bytes;
use lictor_core::api::kv::Request;
use lictor_core::id::Index;
use lictor_core::time::Instant;

use crate::check::linear::{self, Finding, OutsideWrite};
pub use crate::plans::plan_file::faults::{is_optional, read_fault, read_target};
pub use crate::plans::plan_file::node::Node;
pub use crate::plans::plan_file::overlay::read_settings;
pub use crate::plans::plan_file::read_document;
use crate::world::kernel::history::{Op, Outcome, value_of};
pub use crate::world::kernel::host::{Traffic, address, host_at, peer, server_of};
pub use crate::world::kernel::net::{Fate, Net};
use crate::world::kernel::plan::Plan;
pub use crate::world::kernel::rng::{RngExt, Stream, stream};
use crate::world::kernel::workload::Workload;
use crate::world::kernel::{CheckOutcome, World};

/// The operations that clients have sent for a set of keys, and their outcomes.
#[derive(Debug, Default)]
pub struct KeyHistory {
    operations: Vec<Op>,
    /// The start and the end of each restore.
    restores: Vec<(Instant, Instant)>,
}

impl KeyHistory {
    /// Returns a value of `size` bytes, which only the next operation may write.
    #[must_use]
    pub fn next_value(&self, size: usize) -> Bytes {
        value_of(self.operations.len(), size)
    }

    /// Records that `client` has sent a request to the agent on `host`. Returns the operation's number.
    pub fn begin(&mut self, now: Instant, client: usize, host: usize, request: Request) -> usize {
        let operation =
            Op { client, host, generation: 0, request, invoked: now, fed: None, floor: Index(0), end: None };
        self.operations.push(operation);
        self.operations.len() - 1
    }

    /// Records the outcome of an operation.
    pub fn end(&mut self, now: Instant, operation: usize, outcome: Outcome) {
        self.operations[operation].end = Some((now, outcome));
    }

    /// Records the start of a restore, and returns its number. The restore may take effect at any later time.
    pub fn begin_restore(&mut self, now: Instant) -> usize {
        self.restores.push((now, Instant::NEVER));
        self.restores.len() - 1
    }

    /// Records that a restore has taken effect.
    pub fn end_restore(&mut self, now: Instant, restore: usize) {
        self.restores[restore].1 = now;
    }

    /// Checks the history for linearizability. Returns `false` if too many operations were concurrent to decide.
    ///
    /// # Errors
    /// Fails with the contradiction if the history is not linearizable.
    pub fn check(&self) -> Result<bool, String> {
        let restores: Vec<_> = self.restores.iter().map(|(start, end)| OutsideWrite::restore(*start, *end)).collect();
        match linear::check(&self.operations, &restores) {
            Finding::Linearizable => Ok(true),
            Finding::Undecided => Ok(false),
            Finding::Violated(witness) => Err(witness.what),
        }
    }
}

/// The methods for experiments, which drive a world themselves.
#[doc(hidden)]
impl World {
    /// Creates a world in which all hosts are down, and only the kernel's own rules are checked.
    pub fn without_checkers(plan: &Plan, workload: Box<dyn Workload>) -> Self {
        Self::new(plan, None, vec![workload], Vec::new())
    }

    /// Processes all events before `end`, and advances the clock to `end`.
    pub fn step_until(&mut self, end: Instant) -> CheckOutcome {
        while self.next().is_some_and(|next| next < end) {
            self.step()?;
        }
        self.advance_to(end);
        Ok(())
    }

    pub fn net_mut(&mut self) -> &mut Net {
        &mut self.net
    }

    pub fn node_name(&self, host: usize) -> &str {
        &self.hosts[host].config.name
    }

    pub fn server_count(&self) -> usize {
        self.plan.servers()
    }

    pub fn server_traffic(&self) -> Vec<Traffic> {
        self.servers().map(|(_, host)| host.traffic).collect()
    }

    pub fn commit_index(&self) -> Index {
        self.record.raft.commit()
    }

    pub fn election_count(&self) -> u64 {
        self.record.raft.elections
    }
}
