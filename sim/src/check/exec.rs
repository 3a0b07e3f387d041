//! Checks the guarantees of remote execution:
//!
//! - The user receives a command's output completely and in order.
//! - A job runs at most once on each agent, and only after the agent has acknowledged it.
//! - The user learns the outcome for every agent that acknowledged the job.
//! - A job is not reported as successful if a targeted agent did not run it.
//! - A command can write only a bounded amount of output that is neither stored nor received by the user.
//!
//! [`intent`] checks which commands may start, [`deadline`] checks timeouts, and [`outages`] and [`gated`] check
//! health-gated rollouts. [`interference`] covers restores, rollbacks and other clients.

pub(crate) mod buffers;
pub(crate) mod deadline;
pub(crate) mod gated;
pub(crate) mod intent;
pub(crate) mod interference;
pub(crate) mod outages;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lictor_core::exec::coordinator::{CoordinatorEvent, NodeStatus, Summary};
use lictor_core::exec::layout::{CommandSpec, DEFAULT_PREFIX, JobPath, KILLED, NOT_RUN, TIMED_OUT, UNHEALTHY};
use lictor_core::id::SessionId;

use super::CheckOutcome;
use super::model::Model;
use crate::tally::exempts;
use crate::{require, violation};
use intent::Intent;

/// The maximum number of output bytes in flight when output is streamed directly. These are bytes that the command has
/// written but its reader has not yet received.
const MAX_BYTES_AHEAD: u64 = 256 << 10;

/// The maximum number of output keys that the checker looks up when a job sends its output through the KV store.
const MAX_OUTPUT_KEYS: u32 = 2_000;

/// Prefix of the notice that marks truncated output.
const TRUNCATION_NOTICE: &[u8] = b"\n[lictor: ";

/// The execution of a job on one agent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Run {
    pub(crate) job: u64,
    pub(crate) node: String,
}

/// Returns the command that job number `job` runs.
pub(crate) fn command_of(job: u64) -> CommandSpec {
    CommandSpec::Command(format!("job {job}"))
}

/// Returns the number of the job that a command belongs to, if any.
pub(crate) fn job_of(order: &CommandSpec) -> Option<u64> {
    match order {
        CommandSpec::Command(line) => line.strip_prefix("job ")?.parse().ok(),
        CommandSpec::Program(args) => intent::job_in(args),
        CommandSpec::Script(_) | CommandSpec::Named { .. } => None,
    }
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
    /// The command exited by itself. The fields are the exit code and the number of output bytes.
    Exited(i32, u64),
    /// The command was killed or never started.
    Ended,
    /// The agent's configuration does not allow the command.
    Rejected,
}

/// The output and exit code that the user received from one agent.
#[derive(Debug, Default)]
struct Received {
    output: Vec<u8>,
    code: Option<i32>,
}

/// The checker's record of all jobs.
#[derive(Debug)]
pub(crate) struct Jobs {
    /// Maximum number of output bytes that an agent forwards per command.
    pub(crate) limit: u64,
    created: u64,
    paths: BTreeMap<u64, JobPath>,
    intents: BTreeMap<u64, Intent>,
    /// The commands that timed out and received SIGTERM. The value is true if the agent was also leaving the cluster.
    expired: BTreeMap<Run, bool>,
    runs: BTreeMap<Run, RunState>,
    /// The data that the user has received, keyed by job and agent. An entry starts when the agent acknowledges the
    /// job.
    received: BTreeMap<Run, Received>,
    /// For each job, the agents that the coordinator reported as targets.
    expected: BTreeMap<u64, Vec<String>>,
}

impl Jobs {
    /// Creates a checker for agents that forward at most `limit` bytes of output per command.
    pub(crate) fn new(limit: u64) -> Self {
        Self {
            limit,
            created: 0,
            paths: BTreeMap::new(),
            intents: BTreeMap::new(),
            expired: BTreeMap::new(),
            runs: BTreeMap::new(),
            received: BTreeMap::new(),
            expected: BTreeMap::new(),
        }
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

    /// Records a job's session, even if the user never receives the session ID.
    pub(crate) fn session_created(&mut self, job: u64, session: SessionId) {
        let prefix = self.intent(job).name.map_or(DEFAULT_PREFIX.to_owned(), |name| format!("_rexec/named/{name}"));
        self.paths.insert(job, JobPath::new(&prefix, session));
    }

    /// Returns whether `session` is the session of one of these jobs.
    pub(crate) fn has_session(&self, session: SessionId) -> bool {
        self.paths.values().any(|path| path.session() == session)
    }

    /// Returns whether a restore, a rollback or another client has changed the keys of a job.
    pub(crate) fn is_rewritten(&self, job: u64, model: &Model) -> bool {
        self.paths.get(&job).is_some_and(|path| interference::is_rewritten(model, path.session()))
    }

    /// Records that an agent has acknowledged a job but must not run it, because the agent's configuration forbids the
    /// job.
    pub(crate) fn rejected(&mut self, run: Run) {
        self.runs.insert(run, RunState::Rejected);
    }

    /// Records that a command got SIGTERM after its timeout had expired.
    pub(crate) fn expired(&mut self, run: Run, is_leaving: bool) {
        self.expired.insert(run, is_leaving);
    }

    /// Records that a command has started. Checks that the agent acknowledged the job first, and that the command has
    /// not started before.
    pub(crate) fn started(&mut self, run: &Run, model: &Model) -> CheckOutcome {
        let Some(place) = self.paths.get(&run.job) else {
            return Err(violation!("exec/session-known", [], "{run:?} started, but the job's session is unknown"));
        };
        require!(
            model.was_ever(&place.ack(&run.node)),
            "exec/acknowledged-before-start",
            [],
            "{run:?} started before the agent acknowledged the job"
        );
        let before = self.runs.insert(run.clone(), RunState::Unknown);
        // After a restart, an agent recognizes a job only by its acknowledgement.
        if !exempts("exec/started-once", before.is_some() && self.is_rewritten(run.job, model)) {
            require!(before.is_none(), "exec/started-once", [], "{run:?} started twice");
        }
        Ok(())
    }

    /// Records that a command has ended. `by_itself` holds the exit code and output size if the command exited on its
    /// own.
    pub(crate) fn ended(&mut self, run: &Run, by_itself: Option<(i32, u64)>) {
        let fate = by_itself.map_or(RunState::Ended, |(code, bytes)| RunState::Exited(code, bytes));
        self.runs.insert(run.clone(), fate);
    }

    /// Checks an event that the coordinator reports to the user. Output may be missing only if the keys that held it
    /// were rewritten.
    pub(crate) fn handle_event(&mut self, job: u64, event: CoordinatorEvent, model: &Model) -> CheckOutcome {
        match event {
            CoordinatorEvent::Acknowledged(node) => {
                let before = self.received.insert(Run { job, node: node.clone() }, Received::default());
                require!(before.is_none(), "exec/acknowledged-once", [], "{node} acknowledged the job twice");
            }
            CoordinatorEvent::Wrote { node, output } => self.wrote(&Run { job, node }, &output, model)?,
            CoordinatorEvent::Ended { node, code } => self.exited(&Run { job, node }, code, model)?,
            CoordinatorEvent::Expected { nodes, .. } => drop(self.expected.insert(job, nodes)),
            CoordinatorEvent::Finished(summary) => self.finished(job, &summary)?,
            _ => {}
        }
        Ok(())
    }

    fn received(&mut self, run: &Run) -> Result<&mut Received, String> {
        let received = self.received.get_mut(run);
        received.ok_or_else(|| {
            violation!(
                "exec/acknowledged-before-output",
                [],
                "{} reported output or an exit code before it acknowledged the job",
                run.node
            )
        })
    }

    /// Checks backpressure on a command's output. At most `MAX_BYTES_AHEAD` of the `written` bytes may be in flight.
    /// The rest must have reached the KV store or the user.
    pub(crate) fn check_progress(&self, run: &Run, written: u64, model: &Model) -> CheckOutcome {
        let received = self.received.get(run).map_or(0, |received| received.output.len() as u64);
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

    fn wrote(&mut self, run: &Run, output: &Bytes, model: &Model) -> CheckOutcome {
        let (limit, is_rejected) = (self.limit, self.runs.get(run) == Some(&RunState::Rejected));
        let received = self.received(run)?;
        require!(
            received.code.is_none(),
            "exec/no-output-after-exit",
            [],
            "{} sent output after its exit code",
            run.node
        );
        if is_rejected {
            // The output is the agent's reason for rejecting the job.
            return Ok(());
        }
        let known = (received.output.len() as u64).min(limit);
        received.output.extend_from_slice(output);
        let length = received.output.len() as u64;
        let expected = text(run, known, length.min(limit) - known);
        let (own, rest) = self.received[run].output[known as usize..].split_at(expected.len());
        // Only the truncation notice may follow the limit. Like any other output, the notice may be split into chunks.
        let is_limited = rest.iter().zip(TRUNCATION_NOTICE).all(|(found, expected)| found == expected);
        if exempts("exec/output-intact", (own != expected || !is_limited) && self.is_rewritten(run.job, model)) {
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

    fn exited(&mut self, run: &Run, code: i32, model: &Model) -> CheckOutcome {
        let (limit, fate) = (self.limit, self.runs.get(run).copied());
        let (has_expired, is_gated) = (self.expired.contains_key(run), self.intent(run.job).max_unhealthy.is_some());
        require!(
            (code == TIMED_OUT) == has_expired || self.expired.get(run) == Some(&true),
            "exec/timeout-reported",
            [],
            "{} reported exit code {code}, but the command's timeout {} expired",
            run.node,
            if has_expired { "had" } else { "had not" }
        );
        let received = self.received(run)?;
        require!(
            received.code.replace(code).is_none(),
            "exec/exits-once",
            [],
            "{} reported an exit code twice",
            run.node
        );
        let length = received.output.len() as u64;
        match fate {
            Some(RunState::Rejected) => {
                require!(
                    code == NOT_RUN,
                    "exec/rejection-reported",
                    [],
                    "{} should have rejected the job, but reported exit code {code}",
                    run.node
                );
            }
            Some(RunState::Exited(own, bytes)) => {
                require!(
                    code == own || has_expired || (is_gated && own == 0 && code == UNHEALTHY),
                    "exec/exit-code",
                    [],
                    "{} reported exit code {code}, but the command exited with {own}",
                    run.node
                );
                require!(
                    length >= bytes.min(limit) || exempts("exec/output-complete", self.is_rewritten(run.job, model)),
                    "exec/output-complete",
                    [],
                    "the command on {} wrote {bytes} bytes, but only {length} were received",
                    run.node
                );
            }
            Some(RunState::Ended) => {
                require!(
                    code == KILLED || code == NOT_RUN || has_expired,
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

    /// Checks that the job's summary accounts for every agent that acknowledged the job. Each such agent must be
    /// counted as completed or listed as unfinished.
    fn finished(&self, job: u64, summary: &Summary) -> CheckOutcome {
        let of_job = || self.received.iter().filter(move |(run, _)| run.job == job);
        let acknowledged: BTreeSet<&str> = of_job().map(|(run, _)| run.node.as_str()).collect();
        let ended: BTreeSet<&str> =
            of_job().filter(|(_, received)| received.code.is_some()).map(|(run, _)| run.node.as_str()).collect();
        let unfinished: BTreeSet<&str> = summary.unfinished.iter().map(String::as_str).collect();
        require!(
            acknowledged == &ended | &unfinished && (&ended & &unfinished).is_empty(),
            "exec/summary-unfinished",
            [],
            "the job summary is inconsistent: the nodes {acknowledged:?} acknowledged the job and {ended:?} finished \
             it, but the summary lists {unfinished:?} as unfinished"
        );
        require!(
            (summary.completed, summary.acknowledged) == (ended.len(), acknowledged.len()),
            "exec/summary-counts",
            [],
            "the job summary wrongly counts {} nodes as completed and {} as acknowledged; the nodes that acknowledged \
             the job are {acknowledged:?}",
            summary.completed,
            summary.acknowledged
        );
        let silent = summary.silent.iter().find(|node| acknowledged.contains(node.as_str()));
        require!(
            silent.is_none(),
            "exec/summary-silent",
            [],
            "{silent:?} acknowledged the job, but the summary lists that node as not responding"
        );
        self.check_results(job, summary)
    }

    /// Checks that the summary lists each target once. A target must be marked as succeeded if and only if it reported
    /// exit code 0, unless its service turned unhealthy during a health-gated rollout.
    fn check_results(&self, job: u64, summary: &Summary) -> CheckOutcome {
        let results = summary.results.iter().map(|result| &result.node);
        let listed: Vec<&String> = results.chain(summary.skipped.iter().map(|skipped| &skipped.node)).collect();
        for node in self.expected.get(&job).into_iter().flatten() {
            let count = listed.iter().filter(|listed| **listed == node).count();
            require!(count == 1, "exec/summary-complete", [], "the summary lists the target {node} {count} times");
        }
        let is_gated = self.intents.get(&job).is_some_and(|intent| intent.max_unhealthy.is_some());
        for result in &summary.results {
            let is_unhealthy = is_gated && result.status == NodeStatus::Unhealthy;
            let code = self.received.get(&Run { job, node: result.node.clone() }).and_then(|received| received.code);
            require!(
                result.code == code && (result.status == NodeStatus::Succeeded) == (code == Some(0) && !is_unhealthy),
                "exec/summary-results",
                [],
                "the summary has the result {result:?}, but the node reported the exit code {code:?}"
            );
        }
        Ok(())
    }

    /// Checks a job that was reported as successful. Each target for which `must_answer` returns `true` must have
    /// reported exit code 0.
    pub(crate) fn succeeded(&self, job: u64, must_answer: impl Fn(&str) -> bool) -> CheckOutcome {
        let has_answer = self.received.keys().any(|run| run.job == job);
        require!(
            has_answer || self.expected.get(&job).is_none_or(Vec::is_empty),
            "exec/success-is-real",
            [],
            "the job was reported as successful, although none of its targets answered"
        );
        for node in self.expected.get(&job).into_iter().flatten().filter(|node| must_answer(node)) {
            let code = self.received.get(&Run { job, node: node.clone() }).and_then(|received| received.code);
            require!(
                code == Some(0),
                "exec/success-is-real",
                [],
                "the job was reported as successful, but the exit code from {node} is {code:?}"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a checker, and a run of job 1 on node `n1`. The node has already acknowledged the job. The checker's
    /// output limit is ten bytes.
    fn acknowledged() -> (Jobs, Run) {
        let (mut jobs, run) = (Jobs::new(10), Run { job: 1, node: "n1".to_owned() });
        jobs.handle_event(run.job, CoordinatorEvent::Acknowledged(run.node.clone()), &Model::default()).unwrap();
        (jobs, run)
    }

    fn wrote(jobs: &mut Jobs, run: &Run, output: &[u8]) -> CheckOutcome {
        jobs.handle_event(
            run.job,
            CoordinatorEvent::Wrote { node: run.node.clone(), output: Bytes::copy_from_slice(output) },
            &Model::default(),
        )
    }

    #[test]
    fn truncation_notice_may_be_split() {
        let sentence = b"\n[lictor: the output is cut off here, after 10 bytes]\n";
        for cut in 0..sentence.len() {
            let (mut jobs, run) = acknowledged();
            let whole = [&text(&run, 0, 10), &sentence[..]].concat();
            let (first, second) = whole.split_at(10 + cut);
            wrote(&mut jobs, &run, first).unwrap();
            wrote(&mut jobs, &run, second).unwrap();
        }
        for more in [1, 2, 5, 20] {
            let (mut jobs, run) = acknowledged();
            assert!(wrote(&mut jobs, &run, &text(&run, 0, 10 + more)).is_err(), "{more} bytes too many");
        }
        let (mut jobs, run) = acknowledged();
        assert!(wrote(&mut jobs, &run, &[&text(&run, 0, 9), &sentence[..]].concat()).is_err(), "cut off too early");
    }
}
