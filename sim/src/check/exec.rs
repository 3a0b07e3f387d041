//! Checks the guarantees of remote execution, from the commands on the agents to the user:
//!
//! - The user receives a command's output completely and in order, and then its true exit code.
//! - A job runs at most once on each agent, and only after the agent has acknowledged it.
//! - A command can write only a bounded amount of output that is neither stored nor received by the user.
//!
//! [`coordinator`] checks each job's requests, events and outcome. [`intent`] checks which commands may start,
//! [`deadline`] checks timeouts, and [`outages`] and [`gated`] check health-gated rollouts. [`interference`] covers
//! restores, rollbacks and other clients. [`progress`] checks that jobs advance on the hosts that [`reachability`] does
//! not excuse.

pub(crate) mod buffers;
pub(crate) mod coordinator;
pub(crate) mod deadline;
pub(crate) mod gated;
pub(crate) mod intent;
pub(crate) mod interference;
pub(crate) mod outages;
pub(crate) mod progress;
pub(crate) mod reachability;
mod requests;
mod timeline;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::MutexGuard;

use lictor_core::exec::child::Ended;
use lictor_core::exec::coordinator::{CoordinatorEvent, NodeResult, NodeStatus};
use lictor_core::exec::layout::{JobPath, KILLED, NOT_RUN, TIMED_OUT, UNHEALTHY};
use lictor_core::exec::{JobEvent, Loss};
use lictor_core::id::SessionId;
use lictor_core::time::Instant;

use super::CheckOutcome;
use super::model::Model;
use crate::world::event_log::name;
use crate::world::kernel::World;
use crate::world::tally::exempts;
use crate::{require, violation};
use intent::Intent;
use interference::{has_retried, is_cut_short, is_rewritten, is_rewritten_in, is_valid_reason, may_be_denied};

/// The maximum number of output bytes in flight when output is streamed directly. These are bytes that the command has
/// written but its reader has not yet received.
const MAX_BYTES_AHEAD: u64 = 256 << 10;

/// The maximum number of output keys that the checker looks up when a job sends its output through the KV store.
const MAX_OUTPUT_KEYS: u32 = 2_000;

/// The number of jobs that an agent queues.
const MAX_QUEUED_JOBS: u64 = 256;

/// Prefix of the notice that marks truncated output.
const TRUNCATION_NOTICE: &[u8] = b"\n[lictor: ";

/// The execution of a job on one agent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Run {
    pub(crate) job: u64,
    pub(crate) node: String,
}

/// Returns `bytes` bytes of the command's simulated output, starting at offset `from`.
pub(crate) fn text(run: &Run, from: u64, bytes: u64) -> Vec<u8> {
    let salt = run.node.bytes().map(u64::from).sum::<u64>() + run.job * 7;
    let byte = |at: u64| b'a' + ((at / 26 * 11 + at + salt) % 26) as u8;
    (from..from + bytes).map(byte).collect()
}

/// The state of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunState {
    /// The command is still running, or was lost when its agent stopped.
    Unknown,
    /// The command exited with this code.
    Exited(i32),
    Killed,
    /// The driver could not start the command.
    FailedToStart,
    /// The agent's configuration does not allow the command.
    Rejected,
}

/// The checker's record of the jobs of all datacenters.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    created: u64,
    /// The jobs that were announced to a node more than once.
    repeated: BTreeSet<u64>,
    /// The commands that an agent has handled twice, because their acknowledgements were lost.
    reruns: BTreeSet<Run>,
    paths: BTreeMap<u64, JobPath>,
    intents: BTreeMap<u64, Intent>,
    /// The commands that timed out and received SIGTERM. The value is true if the agent was also stopping its commands.
    expired: BTreeMap<Run, bool>,
    runs: BTreeMap<Run, RunState>,
    /// The maximum number of output bytes that the agent forwards, for each command that has started.
    limits: BTreeMap<Run, u64>,
    /// The number of bytes that each command has passed to its agent.
    written: BTreeMap<Run, u64>,
    /// The output that the user has received.
    received: BTreeMap<Run, Vec<u8>>,
}

impl Jobs {
    /// Returns the record that all datacenters share.
    pub(crate) fn lock(world: &World) -> MutexGuard<'_, Self> {
        world.record.shared.lock()
    }

    /// Records that a job's event is fired again.
    pub(crate) fn repeat(&mut self, job: u64) {
        self.repeated.insert(job);
    }

    /// Records that an agent has refused to start a command.
    pub(crate) fn rejected(&mut self, run: Run) {
        if self.runs.insert(run.clone(), RunState::Rejected).is_some() {
            self.reruns.insert(run);
        }
    }

    /// Returns the time at which a node's acknowledgement was first committed.
    pub(crate) fn acknowledged_at(&self, world: &World, run: &Run) -> Option<Instant> {
        let first = world.record.model.versions(&self.paths.get(&run.job)?.ack(&run.node)).first()?;
        Some(world.record.committed_at(first.index))
    }

    pub(crate) fn has_expired(&self, run: &Run) -> bool {
        self.expired.contains_key(run)
    }

    pub(crate) fn has_failed_to_start(&self, run: &Run) -> bool {
        self.runs.get(run) == Some(&RunState::FailedToStart)
    }

    /// Allocates and returns a new job number.
    pub(crate) fn create(&mut self) -> u64 {
        self.created += 1;
        self.created
    }

    /// Returns the options that the user requested for a job.
    pub(crate) fn intent(&mut self, job: u64) -> &mut Intent {
        self.intents.entry(job).or_default()
    }

    /// Records the location of a job's keys, even if the user never reads the session ID.
    pub(crate) fn session_created(&mut self, job: u64, path: JobPath) {
        self.paths.insert(job, path);
    }

    /// Returns the job that has this session.
    pub(crate) fn job_with(&self, session: SessionId) -> Option<u64> {
        self.paths.iter().find(|(_, path)| path.session() == session).map(|(job, _)| *job)
    }

    /// Checks the reasons for which the agent on `host` rejects or abandons a job.
    pub(crate) fn check_notice(&self, world: &World, host: usize, event: &JobEvent) -> CheckOutcome {
        require!(
            self.may_decline(world, host, event),
            "exec/declines-with-reason",
            [Host(host)],
            "{} declined a job for a reason that does not apply: {event}",
            name(host)
        );

        match event {
            JobEvent::Lost { place, why } => require!(
                is_valid_reason(world, host, place.session(), why)
                    && (!matches!(why, Loss::ServersUnreachable(_)) || has_retried(world, host, place)),
                "exec/gives-up-with-reason",
                [Host(host)],
                "{} abandoned the job {place:?} for a reason that does not apply: {why:?}",
                name(host)
            ),
            JobEvent::Malformed { place, why } => {
                let intent = self.job_with(place.session()).and_then(|job| self.intents.get(&job));
                // The forger tampers with named commands.
                require!(
                    intent.is_none_or(|intent| intent.name.is_some() && world.plan.has_access_control()),
                    "exec/command-intact",
                    [Host(host)],
                    "{} rejected the valid job {place:?} as malformed: {why}",
                    name(host)
                );
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns false if the notice says that the agent skips a job that it should have acknowledged.
    fn may_decline(&self, world: &World, host: usize, event: &JobEvent) -> bool {
        let job = |path: &JobPath| self.paths.iter().find(|(_, own)| *own == path).map(|(job, _)| *job);
        match event {
            JobEvent::NoJob { place } | JobEvent::TooLate { place } => {
                job(place).is_none() || is_cut_short(&world.record.model, place.session()) || may_be_denied(world, host)
            }
            // A restarted agent can receive an event again, and a forwarded request can fire its event twice.
            JobEvent::Known { place } => job(place).is_none_or(|job| {
                let is_forwarded = world.hosts[host].config.acl.is_on() || self.intents[&job].is_remote;
                let is_acknowledged = world.record.model.was_ever(&place.ack(&world.hosts[host].config.name));
                self.repeated.contains(&job) || is_forwarded || is_acknowledged
            }),
            JobEvent::TooMany { place, .. } => {
                job(place).is_none() || self.created > MAX_QUEUED_JOBS || world.hosts[host].config.exec.jobs == 0
            }
            _ => true,
        }
    }

    /// Records that a command got SIGTERM after its timeout had expired.
    pub(crate) fn expired(&mut self, run: Run, is_leaving: bool) {
        self.expired.insert(run, is_leaving);
    }

    /// Records that a command has started. Checks that the agent acknowledged the job first, and that the command has
    /// not started before. The agent forwards at most `limit` bytes of the command's output.
    pub(crate) fn started(&mut self, run: &Run, limit: u64, model: &Model) -> CheckOutcome {
        let Some(place) = self.paths.get(&run.job) else {
            return Err(violation!("exec/session-known", [], "{run:?} started, but the job's session is unknown"));
        };
        require!(
            model.was_ever(&place.ack(&run.node)),
            "exec/acknowledged-before-start",
            [],
            "{run:?} started before the agent acknowledged the job"
        );
        self.limits.insert(run.clone(), limit);
        self.expired.remove(run);
        self.written.remove(run);
        let before = self.runs.insert(run.clone(), RunState::Unknown);
        self.reruns.extend(before.map(|_| run.clone()));
        // After a restart, an agent recognizes a job only by its acknowledgement.
        if !exempts("exec/started-once", before.is_some() && is_rewritten(model, place.session())) {
            require!(before.is_none(), "exec/started-once", [], "{run:?} started twice");
        }
        Ok(())
    }

    /// Records that a command has ended.
    pub(crate) fn ended(&mut self, run: &Run, ended: &Ended) {
        let fate = match ended {
            Ended::Exited { code } => code.map_or(RunState::Killed, RunState::Exited),
            Ended::Failed { .. } => RunState::FailedToStart,
        };
        self.runs.insert(run.clone(), fate);
    }

    /// Checks an event that the user has read. Output may be missing only if the keys that held it were rewritten.
    pub(crate) fn handle_event(&mut self, world: &World, job: u64, event: &CoordinatorEvent) -> CheckOutcome {
        let datacenter = self.intent(job).datacenter.clone();
        let path = self.paths.get(&job).cloned();
        let is_rewritten = || path.as_ref().is_some_and(|path| is_rewritten_in(world, &datacenter, path));
        let is_rerun = |node: &String| self.reruns.contains(&Run { job, node: node.clone() });

        match event {
            // The result may belong to either run. Both exit codes are checked when the agent writes them.
            CoordinatorEvent::Reported(NodeResult { node, .. }) if exempts("exec/status-reported", is_rerun(node)) => {
                Ok(())
            }
            CoordinatorEvent::Ended { node, .. } if exempts("exec/output-complete", is_rerun(node)) => Ok(()),
            CoordinatorEvent::Reported(result) => {
                let expected = self.status_of(&Run { job, node: result.node.clone() }, result.code);
                require!(
                    result.status == expected,
                    "exec/status-reported",
                    [],
                    "got {result:?}, expected the status {expected:?}"
                );
                Ok(())
            }
            CoordinatorEvent::Wrote { node, output } => {
                self.wrote(&Run { job, node: node.clone() }, output, is_rewritten)
            }
            CoordinatorEvent::Ended { node, code } => {
                self.exited(&Run { job, node: node.clone() }, *code, is_rewritten)
            }
            _ => Ok(()),
        }
    }

    /// Returns the status that belongs to a reported exit code.
    fn status_of(&self, run: &Run, code: Option<i32>) -> NodeStatus {
        match (self.runs.get(run), code) {
            (Some(RunState::Rejected | RunState::FailedToStart), _) => NodeStatus::CouldNotStart,
            (_, Some(0)) => NodeStatus::Succeeded,
            (_, Some(TIMED_OUT)) => NodeStatus::TimedOut,
            (Some(RunState::Exited(0)), _) => NodeStatus::Unhealthy,
            _ => NodeStatus::Failed,
        }
    }

    fn written_bytes(&self, run: &Run) -> u64 {
        self.written.get(run).copied().unwrap_or(0)
    }

    fn limit_of(&self, run: &Run) -> u64 {
        self.limits.get(run).copied().unwrap_or(u64::MAX)
    }

    fn received_bytes(&self, run: &Run) -> u64 {
        self.received.get(run).map_or(0, |output| output.len() as u64)
    }

    /// Checks backpressure on a command's output. At most `MAX_BYTES_AHEAD` of the `written` bytes may be in flight.
    /// The rest must have reached the KV store or the user.
    pub(crate) fn check_progress(&mut self, run: &Run, written: u64, model: &Model) -> CheckOutcome {
        self.written.insert(run.clone(), written);
        let received = self.received_bytes(run);
        if written <= received + MAX_BYTES_AHEAD {
            return Ok(());
        }
        let Some(place) = self.paths.get(&run.job) else { return Ok(()) };
        let keys = (0..MAX_OUTPUT_KEYS).map(|number| place.output(&run.node, number));
        let stored: u64 = keys.filter_map(|key| model.longest_ever(&key)).sum();
        require!(
            written <= received + stored + MAX_BYTES_AHEAD,
            "exec/output-accounted",
            [],
            "{run:?} wrote {written} bytes of output, but the job's submitter received only {received} bytes and the \
             key-value store holds only {stored}"
        );
        Ok(())
    }

    fn wrote(&mut self, run: &Run, output: &[u8], is_rewritten: impl Fn() -> bool) -> CheckOutcome {
        if self.runs.get(run) == Some(&RunState::Rejected) {
            // The output is the agent's reason for rejecting the job.
            return Ok(());
        }

        let limit = self.limit_of(run);
        let received = self.received.entry(run.clone()).or_default();
        let known = (received.len() as u64).min(limit);
        received.extend_from_slice(output);
        let length = received.len() as u64;

        let expected = text(run, known, length.min(limit) - known);
        let (own, rest) = received[known as usize..].split_at(expected.len());
        // Only the truncation notice may follow the limit. Like any other output, the notice may be split into chunks.
        let is_limited = rest.iter().zip(TRUNCATION_NOTICE).all(|(found, expected)| found == expected);
        if exempts("exec/output-intact", (own != expected || !is_limited) && is_rewritten()) {
            return Ok(());
        }
        require!(
            own == expected,
            "exec/output-intact",
            [],
            "the output received from {} differs from its command's output within the first {length} bytes",
            run.node
        );

        require!(is_limited, "exec/output-limit", [], "{} forwarded more output than the limit allows", run.node);
        Ok(())
    }

    /// Checks an exit code that the user has read, and that all output has preceded it.
    fn exited(&mut self, run: &Run, code: i32, is_rewritten: impl Fn() -> bool) -> CheckOutcome {
        self.check_code(run, code)?;
        if self.runs.get(run) == Some(&RunState::Rejected) {
            return Ok(());
        }

        let written = self.written_bytes(run);
        let limit = self.limit_of(run);
        let length = self.received_bytes(run);
        let is_complete = if written > limit { length > limit } else { length == written };
        require!(
            is_complete || exempts("exec/output-complete", is_rewritten()),
            "exec/output-complete",
            [],
            "the command on {} wrote {written} bytes with a limit of {limit}, but {length} were received",
            run.node
        );
        Ok(())
    }

    /// Checks that an exit code matches the fate of the command.
    pub(crate) fn check_code(&mut self, run: &Run, code: i32) -> CheckOutcome {
        let has_expired = self.expired.contains_key(run);
        let is_gated = self.intent(run.job).max_unhealthy.is_some();
        require!(
            (code == TIMED_OUT) == has_expired
                || exempts("exec/timeout-reported", self.expired.get(run) == Some(&true)),
            "exec/timeout-reported",
            [],
            "{} reported exit code {code}, but the command's timeout {} expired",
            run.node,
            if has_expired { "had" } else { "had not" }
        );

        match self.runs.get(run).copied() {
            Some(RunState::Rejected | RunState::FailedToStart) => {
                require!(
                    code == NOT_RUN,
                    "exec/rejection-reported",
                    [],
                    "{} did not run the command, but reported exit code {code}",
                    run.node
                );
            }
            Some(RunState::Exited(own)) => {
                require!(
                    code == own || has_expired || (is_gated && own == 0 && code == UNHEALTHY),
                    "exec/exit-code",
                    [],
                    "{} reported exit code {code}, but the command exited with {own}",
                    run.node
                );
            }
            Some(RunState::Killed) => {
                require!(
                    code == KILLED || has_expired,
                    "exec/killed-exit-code",
                    [],
                    "the command on {} was killed, but exit code {code} was reported",
                    run.node
                );
            }
            Some(RunState::Unknown) | None => {
                return Err(violation!(
                    "exec/exit-is-real",
                    [],
                    "{} reported an exit code, but the command has not exited",
                    run.node
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a checker, and a run of job 1 on node `n1` whose output limit is ten bytes.
    fn started() -> (Jobs, Run) {
        let run = Run { job: 1, node: "n1".to_owned() };
        (Jobs { limits: [(run.clone(), 10)].into(), ..Jobs::default() }, run)
    }

    fn wrote(jobs: &mut Jobs, run: &Run, output: &[u8]) -> CheckOutcome {
        jobs.wrote(run, output, || false)
    }

    #[test]
    fn truncation_notice_may_be_split() {
        let sentence = b"\n[lictor: the output is cut off here, after 10 bytes]\n";
        for cut in 0..sentence.len() {
            let (mut jobs, run) = started();
            let whole = [&text(&run, 0, 10), &sentence[..]].concat();
            let (first, second) = whole.split_at(10 + cut);
            wrote(&mut jobs, &run, first).unwrap();
            wrote(&mut jobs, &run, second).unwrap();
        }
        for more in [1, 2, 5, 20] {
            let (mut jobs, run) = started();
            assert!(wrote(&mut jobs, &run, &text(&run, 0, 10 + more)).is_err(), "{more} bytes too many");
        }
        let (mut jobs, run) = started();
        assert!(wrote(&mut jobs, &run, &[&text(&run, 0, 9), &sentence[..]].concat()).is_err(), "cut off too early");
    }
}
