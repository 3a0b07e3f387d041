//! Runs the commands that accompany each copy: `--ready`, `--acts-if`, `--view` and `--workload`.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use super::host::guard::Exit;
use super::host::process::MAX_CAPTURED_BYTES;
use super::input::Slot;
use super::judge::{Facts, Judge, Sample, Verdict, longest_sleep};
use super::processes::{Execution, Processes};
use super::program::Role;
use super::text::{copy_name, seconds};
use super::timeline::Topic;

/// The pause between two executions of a command.
const INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a view has changed or dropped an item.
const SHORT_INTERVAL: Duration = Duration::from_millis(350);

/// The time limit for `--acts-if` and `--view`.
const TIME_LIMIT: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(super) struct Probes {
    patience: Duration,
    /// The earliest next start of each command.
    due: BTreeMap<Slot, Duration>,
    /// The last failure of each copy's `--ready` command.
    ready_failures: BTreeMap<usize, String>,
    /// Whether `--workload` has ever succeeded, once it has exited.
    pub(super) has_workload_succeeded: Option<bool>,
}

/// Returns whether a command should run now.
fn is_wanted(facts: &Facts, (role, copy): Slot) -> bool {
    let process = &facts.copies[copy];
    let is_up = process.starts > 0 && (process.is_running || facts.is_job) && !process.is_paused;
    match role {
        Role::Ready => is_up && process.awaits_ready,
        // Clients keep sending requests to a server that is paused or restarting.
        Role::Workload => process.starts > 1 || process.starts == 1 && !process.awaits_ready,
        _ => is_up && !process.awaits_ready,
    }
}

impl Probes {
    pub(super) fn new(patience: Duration) -> Self {
        Self { patience, ..Self::default() }
    }

    /// Starts the commands that are due, and passes the results of finished ones to the judge.
    pub(super) fn step(&mut self, processes: &mut Processes<'_>, judge: &mut Judge) -> io::Result<()> {
        for copy in 0..judge.facts.copies.len() {
            for role in [Role::Ready, Role::ActsIf, Role::View, Role::Workload] {
                if processes.has_script(role) {
                    self.advance((role, copy), processes, judge)?;
                }
            }
        }
        Ok(())
    }

    fn advance(&mut self, slot: Slot, processes: &mut Processes<'_>, judge: &mut Judge) -> io::Result<()> {
        let ((role, copy), facts) = (slot, &judge.facts);
        let has_limit = matches!(role, Role::ActsIf | Role::View);
        let is_over = |it: &Execution| it.exit.is_some() || has_limit && facts.now > it.began + TIME_LIMIT;
        let (process, limit) = (&facts.copies[copy], longest_sleep(self.patience));
        if !is_wanted(facts, slot) {
            processes.stop(slot);
        } else if role == Role::Ready && process.awake > process.troubled_at.unwrap_or_default() + limit {
            let last = self.ready_failures.remove(&copy).or_else(|| Some(processes.stop(slot)?.failure()));
            let (name, limit, last) = (copy_name(copy), seconds(limit), last.unwrap_or_default());
            let why = format!("{name} was not ready within {limit} (see --patience): {last}");
            judge.conclude(Verdict::Untestable { copy: Some(copy), why });
        } else if processes.execution(slot).is_some_and(is_over)
            && let Some(execution) = processes.stop(slot)
        {
            let pause = self.handle_end(slot, &execution, judge);
            self.due.insert(slot, judge.facts.now + pause);
        } else if processes.execution(slot).is_none() && self.due.get(&slot).is_none_or(|due| facts.now >= *due) {
            processes.start(slot, facts.now)?;
        }
        Ok(())
    }

    /// Handles the result of a command, and returns the pause before its next execution.
    fn handle_end(&mut self, (role, copy): Slot, execution: &Execution, judge: &mut Judge) -> Duration {
        let untestable = |why| Verdict::Untestable { copy: None, why };
        match role {
            _ if execution.is_unrunnable() => judge.conclude(untestable(execution.failure())),
            Role::Ready if execution.is_success() => {
                judge.facts.copies[copy].awaits_ready = false;
                judge.record(Some(copy), Topic::Process, None, "is ready");
            }
            Role::Ready => drop(self.ready_failures.insert(copy, execution.failure())),
            Role::ActsIf if execution.is_success() => {
                judge.record(Some(copy), Topic::Probe, None, "acts, according to --acts-if");
                judge.handle_act(copy);
            }
            Role::View if execution.captured.len() > MAX_CAPTURED_BYTES => {
                judge.conclude(untestable("the --view command printed more than 1 MiB: filter its output".to_owned()));
            }
            Role::View => {
                // `grep` exits silently with status 1 if nothing matches.
                let is_view =
                    execution.is_success() || execution.exit == Some(Exit::Status(1)) && execution.tail.is_empty();
                let text = is_view.then(|| String::from_utf8_lossy(&execution.captured).into_owned());
                let sample = Sample { text: text.ok_or_else(|| execution.failure()), taken: Some(execution.began) };
                return if judge.handle_view(copy, sample) { SHORT_INTERVAL } else { INTERVAL };
            }
            Role::Workload => *self.has_workload_succeeded.get_or_insert(false) |= execution.is_success(),
            _ => {}
        }
        INTERVAL
    }
}
