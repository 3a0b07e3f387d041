//! Models healthy checks that share one processor, and verifies that their agent does not make them time out.
//!
//! The processor is almost always idle, but it cannot finish all checks within one timeout.

use lictor_core::api::agent::{CheckDefinition, ServiceDefinition};
use lictor_core::check_run::CheckKind;
use lictor_core::id::CheckRunId;
use lictor_core::io::{CheckResult, CheckRun, Input};
use lictor_core::time::{Duration, Instant};

use crate::check::CheckOutcome;
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::World;

/// The number of checks on the processor.
const CHECKS: usize = 20;

const ADDRESS: &str = "dense.app:80";
const TIMEOUT: Duration = Duration::from_millis(900);

/// The processor time of one run, which is also the length of a time slice.
const COST: Duration = Duration::from_millis(50);

/// A host's processor, which divides each time slice equally among the runs in progress.
#[derive(Debug)]
pub(crate) struct Processor {
    pub(crate) host: usize,
    /// The runs in progress. A timer is set while there are any.
    runs: Vec<Run>,
}

#[derive(Debug)]
struct Run {
    id: CheckRunId,
    /// The generation of the agent that started the run.
    generation: u64,
    started: Instant,
    remaining: Duration,
}

/// Returns the service whose checks use the processor. The interval is so long that no pause makes many checks due.
pub(crate) fn service() -> ServiceDefinition {
    let interval = Duration::from_secs(3_600);
    let check = CheckDefinition { tcp: ADDRESS.to_owned(), interval, timeout: TIMEOUT, ..CheckDefinition::default() };
    ServiceDefinition { name: "dense".to_owned(), checks: vec![check; CHECKS], ..ServiceDefinition::default() }
}

impl Processor {
    pub(crate) const fn new(host: usize) -> Self {
        Self { host, runs: Vec::new() }
    }

    pub(crate) fn owns(&self, host: usize, run: &CheckRun) -> bool {
        host == self.host && matches!(&run.question, CheckKind::Tcp { address } if address == ADDRESS)
    }

    /// Starts a run. The workload must call [`Self::end_slice`] when `timer` expires.
    pub(crate) fn start(&mut self, world: &mut World, id: CheckRunId, timer: u64) {
        if self.runs.is_empty() {
            world.set_timer(COST, timer);
        }
        self.runs.push(Run {
            id,
            generation: world.hosts[self.host].generation,
            started: world.now(),
            remaining: COST,
        });
    }

    /// Reports the runs that have finished. Fails if a run has exceeded its timeout.
    pub(crate) fn end_slice(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        let host = self.host;
        self.runs.retain(|run| world.agent(host).is_some() && run.generation == world.hosts[host].generation);

        let count = self.runs.len() as u32;
        for run in &mut self.runs {
            require!(
                world.now().since(run.started) <= TIMEOUT,
                "checks/share-processor",
                [Host(host)],
                "{} runs {count} checks at once on one processor, so a healthy check times out",
                name(host)
            );
            run.remaining = run.remaining.saturating_sub(COST / count);
        }

        for run in self.runs.extract_if(.., |run| run.remaining.is_zero()) {
            world.feed(host, Input::CheckDone { id: run.id, finding: CheckResult::Connected });
        }
        if !self.runs.is_empty() {
            world.set_timer(COST, timer);
        }
        Ok(())
    }
}
