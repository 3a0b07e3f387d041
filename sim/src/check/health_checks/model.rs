//! A model of one health check. The model predicts the check's status from its results, and predicts when the check
//! must run or expire.

use lictor_core::api::catalog::Check;
use lictor_core::api::health::{CRITICAL, PASSING, WARNING};
use lictor_core::id::CheckRunId;
use lictor_core::io::CheckResult;
use lictor_core::time::{Duration, Instant};

use super::spec::{Source, Spec};
use crate::check::CheckOutcome;
use crate::require;
use crate::world::tally::exempts;

/// The prefix of the output text in a TTL update. The prefix is followed by the status, and then by text that differs
/// for each update.
pub(crate) const REPORT: &str = "reported ";

/// The number of bytes that the agent's own text may add to the limit on a check's output.
const ADDED_BYTES: u64 = 160;

/// The expected state of a check. All times are on its agent's clock.
#[derive(Debug)]
pub(super) struct Model {
    pub(super) spec: Spec,
    pub(super) status: String,
    output: String,
    pub(super) critical_since: Option<Instant>,
    /// The run in progress and its start time.
    pub(super) run: Option<(CheckRunId, Instant)>,
    /// The earliest and the latest allowed time for the next run. For a TTL check, these are the bounds of the expiry
    /// time.
    pub(super) due: (Instant, Instant),
    /// The check's results so far, oldest first. `true` means a failure.
    failures: Vec<bool>,
    /// Whether the status may still depend on the time before the agent's start.
    pub(super) is_resuming: bool,
    /// The time of the last step in which the check may have inherited a status.
    pub(super) resumed_at: Instant,
    /// Whether the check is periodic, and has had no result since the agent restored it.
    pub(super) awaits_first_run: bool,
}

impl Model {
    /// Returns the model of a check whose definition has just taken effect.
    pub(super) fn new(spec: Spec, check: &Check, now: Instant) -> Self {
        let due = match spec.source {
            Source::Ttl(ttl) => (now + ttl, now + ttl),
            Source::Run { interval, .. } => (now, now + interval),
            Source::Alias { .. } => (Instant::NEVER, Instant::NEVER),
        };
        let critical_since = (check.status == CRITICAL).then_some(now);
        let (status, output) = (check.status.clone(), check.output.clone());
        Self {
            spec,
            status,
            output,
            critical_since,
            run: None,
            due,
            failures: Vec::new(),
            is_resuming: false,
            resumed_at: Instant::ZERO,
            awaits_first_run: false,
        }
    }

    /// Returns the model of a check that an agent has restored at its start.
    pub(super) fn restored(spec: Spec, check: &Check, now: Instant) -> Self {
        let mut model = Self::new(spec, check, now);
        model.is_resuming = !matches!(model.spec.source, Source::Alias { .. });
        model.awaits_first_run = matches!(model.spec.source, Source::Run { .. });
        model
    }

    /// Adopts the agent's status while that status may come from the catalog or from a stored deadline.
    pub(super) fn follow_inheritance(&mut self, check: &Check, now: Instant) {
        if self.is_resuming {
            self.set_status(&check.status, now);
            self.resumed_at = now;
        }
    }

    pub(super) fn set_status(&mut self, status: &str, now: Instant) {
        status.clone_into(&mut self.status);
        self.critical_since = (status == CRITICAL).then(|| self.critical_since.unwrap_or(now));
    }

    /// Completes the current run with `result`. Also verifies the check's output, which the agent derives from that
    /// result.
    pub(super) fn finish_run(&mut self, result: &CheckResult, check: &Check, now: Instant) -> CheckOutcome {
        let Source::Run { interval, .. } = self.spec.source else { return Ok(()) };
        // A restored check gets a random phase after its first run.
        let earliest = if std::mem::take(&mut self.awaits_first_run) { now } else { now + interval };
        self.run = None;
        self.due = (earliest, now + interval);

        let (status, excerpt) = expected_status_and_output(result);
        let is_failure = status == CRITICAL;
        self.failures.push(is_failure);
        // If all results so far agree, the status takes effect immediately, regardless of the thresholds.
        let streak = self.failures.iter().rev().position(|failed| *failed != is_failure).map_or(u64::MAX, |n| n as u64);
        let options = self.spec.definition.options();
        if self.is_resuming {
            // The results from before the restart are unknown, so only a full streak determines the status.
            let needed = if is_failure { options.failures_before_critical } else { options.success_before_passing };
            if exempts("checks/status", streak.min(self.failures.len() as u64) < needed) {
                return Ok(());
            }
            self.is_resuming = false;
        }
        let status = match is_failure {
            false if streak >= options.success_before_passing => status,
            true if streak >= options.failures_before_critical => CRITICAL,
            true if (1..=streak).contains(&options.failures_before_warning) && self.status != CRITICAL => WARNING,
            _ => return Ok(()),
        };
        self.set_status(status, now);
        let limit = match options.output_max_size {
            0 => self.spec.output_bytes,
            own => own.min(self.spec.output_bytes),
        };
        require!(
            check.output.contains(&excerpt) && check.output.len() as u64 <= limit + ADDED_BYTES,
            "checks/output",
            [],
            "its output should contain {excerpt:?} and be limited to {limit} bytes, but the output is {:?}",
            check.output
        );
        Ok(())
    }

    /// Advances the model of a TTL check by one step. `is_renewed` is true if the agent is known to have handled an
    /// update.
    pub(super) fn follow_ttl(&mut self, check: &Check, is_renewed: bool, now: Instant) {
        let Source::Ttl(ttl) = self.spec.source else { return };
        if now >= self.due.1 {
            self.due = (Instant::NEVER, Instant::NEVER);
            self.is_resuming = false;
            self.set_status(CRITICAL, now);
        }
        let reported = check.output.strip_prefix(REPORT).and_then(|rest| rest.split(' ').next());
        if let Some(status) = reported.filter(|_| is_renewed || check.output != self.output) {
            // The first report after a start may be inherited from the catalog, with an earlier deadline.
            self.is_resuming &= !is_renewed && !self.output.starts_with(REPORT);
            self.due = (now + ttl, now + ttl);
            self.set_status(status, now);
        }
        self.output.clone_from(&check.output);
    }

    /// Returns how long the check may be critical before its service is deregistered. `minimum` is the agent's lower
    /// limit for this time.
    pub(super) fn deregister_after(&self, minimum: Duration) -> Option<Duration> {
        let after = self.spec.definition.deregister_critical_service_after;
        (!after.is_zero()).then(|| after.max(minimum))
    }
}

/// Returns the status that a result implies, and a substring that the output must contain.
fn expected_status_and_output(result: &CheckResult) -> (&'static str, String) {
    let end = |bytes: &[u8]| String::from_utf8_lossy(&bytes[bytes.len().saturating_sub(40)..]).into_owned();
    match result {
        CheckResult::Answered { status, body, .. } if status / 100 == 2 => (PASSING, end(body)),
        CheckResult::Answered { status: 429, body, .. } => (WARNING, end(body)),
        CheckResult::Answered { body, .. } => (CRITICAL, end(body)),
        CheckResult::Connected => (PASSING, "uccess".to_owned()),
        CheckResult::Exited { code: Some(0), output, .. } => (PASSING, end(output)),
        CheckResult::Exited { code: Some(1), output, .. } => (WARNING, end(output)),
        CheckResult::Exited { output, .. } => (CRITICAL, end(output)),
        CheckResult::TimedOut => (CRITICAL, "Timed out".to_owned()),
        CheckResult::Failed { reason } => (CRITICAL, reason.chars().take(20).collect()),
    }
}
