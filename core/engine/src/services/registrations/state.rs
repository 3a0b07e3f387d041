//! Updates a check's status when a client sends an update, a run finishes or a TTL expires. Also deregisters services
//! that stay critical.

use super::change::Change;
use super::definition::{StatusSource, is_state};
use super::registry::Check;
use super::schedule::Due;
use super::startup::RunResult;
use super::sync::Item;
use super::{RegistrationEvent, Registrations, RegistrationsOutput, check_status};
use crate::api::Error;
use crate::api::health::CRITICAL;
use crate::id::CheckRunId;
use crate::services::check_run::{CheckResult, CheckRun};
use crate::time::{Duration, Instant};

impl Registrations {
    /// Handles a client's update of a TTL check.
    ///
    /// # Errors
    /// Fails if the status is invalid or there is no TTL check with this ID.
    pub fn update_check(&mut self, now: Instant, id: &str, status: &str, output: String) -> Result<(), Error> {
        if !is_state(status) {
            return Err(Error::BadCheckStatus(status.to_owned()));
        }
        let Some((check, ttl)) = self.registry.check_mut(id).and_then(|check| match check.source {
            StatusSource::Ttl(ttl) => Some((check, ttl)),
            _ => None,
        }) else {
            return Err(Error::NoTtl(id.to_owned()));
        };
        let output = check_status::truncate(output, check.limits.output_bytes(self.check_settings));
        check.has_result = true;
        check.evidence.record(status, Some(now));

        // Even an update that only moves the deadline is stored, or a restart would shorten the TTL.
        check.persisted_at = Some(now);
        check.is_persisted = true;
        self.unsaved_states.insert(id.to_owned());

        self.schedule.set(Due::Expiry(id.to_owned()), now + ttl);
        self.release(id);
        self.set_state(now, id, status, output);
        Ok(())
    }

    /// Handles the result of a check run.
    pub fn handle_check_result(&mut self, now: Instant, run: CheckRunId, result: CheckResult) {
        let Some(id) = self.schedule.finish(run) else { return };
        let Some(check) = self.registry.check_mut(&id) else { return };
        let StatusSource::Run(plan) = &check.source else { return };
        let timeout = check.limits.timeout(plan, self.check_settings);
        let elapsed = check.evidence.run_started.map_or(Duration::MAX, |started| now.since(started));
        let was_killed = matches!(result, CheckResult::Exited { code: None, .. }) && elapsed >= timeout;
        let has_timed_out = was_killed || result == CheckResult::TimedOut;
        // Only a pause of the agent makes a run outlast its timeout, and that says nothing about the target.
        self.schedule.note_duration(&id, elapsed.min(timeout), has_timed_out);

        let output_bytes = check.limits.output_bytes(self.check_settings);
        let (status, mut output) = check_status::of(&plan.kind, timeout, output_bytes, result);
        if was_killed {
            output = check_status::timed_out(timeout, &output);
        }
        check.evidence.record(status, check.evidence.run_started);
        let counts = check.repeats.count(status);

        // The first runs after a start are close together, and must not stay so.
        let is_first = self.first_runs.finish(&id);
        let pause = if is_first { self.rng.duration(Duration::ZERO, plan.interval) } else { plan.interval };
        self.schedule.set(Due::Run(id.clone()), now + pause);

        if self.startup.is_held(&id) {
            return self.handle_held_result(now, &id, RunResult { status, counted: counts, output });
        }
        let Some(counted) = counts else { return };
        // Failures can turn a passing check into a warning, but must not improve a critical one.
        let status = if status == CRITICAL && check.entry.status == CRITICAL { CRITICAL } else { counted };
        check.has_result = true;
        self.set_state(now, &id, status, output);
    }

    /// Keeps the status of checks whose results do not arrive any more. The driver of a stopping agent terminates its
    /// scripts, which must not end the sessions that depend on them.
    pub(crate) const fn excuse_missing_results(&mut self) {
        self.schedule.is_stopping = true;
    }

    /// Cancels a run and treats it as timed out. Called if the driver does not report the run's result in time.
    pub(super) fn time_out_run(&mut self, now: Instant, run: CheckRunId) {
        if self.schedule.is_stopping {
            return;
        }
        self.outputs.push_back(RegistrationsOutput::CancelCheck(run).into());
        self.handle_check_result(now, run, CheckResult::TimedOut);
    }

    /// Marks a check as critical because its TTL has expired.
    pub(super) fn expire(&mut self, now: Instant, id: &str) {
        let Some(check) = self.registry.check_mut(id) else { return };
        let last = if check.has_result { check.entry.output.clone() } else { String::new() };
        check.has_result = false;
        if check.is_persisted {
            self.unsaved_states.insert(id.to_owned());
        }
        self.release(id);
        self.set_state(now, id, CRITICAL, check_status::ttl_expired(&last));
    }

    /// Starts as many due checks as there are free slots.
    pub(super) fn start_check_runs(&mut self, now: Instant) {
        while let Some((id, check)) = self.schedule.start_next(now, self.options.probes) {
            let Some(Check { source: StatusSource::Run(plan), limits, .. }) = self.registry.check(&check) else {
                self.schedule.finish(id);
                continue;
            };
            if let Some(error) = self.script_refusal(&check) {
                self.schedule.finish(id);
                self.schedule.set(Due::Run(check.clone()), now + plan.interval);
                self.refuse_run(now, &check, &error);
                continue;
            }
            let kind = plan.kind.clone();
            let timeout = limits.timeout(plan, self.check_settings);
            if let Some(check) = self.registry.check_mut(&check) {
                check.evidence.run_started = Some(now);
            }
            self.schedule.expect_result(id, now, timeout);
            self.outputs.push_back(RegistrationsOutput::RunCheck(CheckRun { id, question: kind, timeout }).into());
        }
    }

    /// Makes a forbidden script check critical. Removing the check would make its service look healthy.
    pub(super) fn refuse_run(&mut self, now: Instant, id: &str, error: &Error) {
        if let Some(check) = self.registry.check_mut(id) {
            check.evidence.record(CRITICAL, Some(now));
        }
        self.release(id);
        self.set_state(now, id, CRITICAL, error.to_string());
    }

    /// Sets the status and output of a check. The first result and every status change are synced to the catalog
    /// immediately. If only the output changed, the sync is deferred. Without that delay, a check whose output keeps
    /// changing would cause a write on every run.
    pub(super) fn set_state(&mut self, now: Instant, id: &str, status: &str, output: String) {
        self.update_entry(now, id, status, output);
        self.sync.handle_result(now, id);
    }

    fn update_entry(&mut self, now: Instant, id: &str, status: &str, output: String) {
        let output = if self.check_settings.discards_output { String::new() } else { output };
        let Some(output) = self.check(id).map(|old| self.fit_text(&old.output, output)) else { return };
        let interval = self.options.output_interval;
        let changed = |output| RegistrationEvent::Changed { check: id.to_owned(), status: status.to_owned(), output };
        let Some(check) = self.registry.check_mut(id) else { return };
        check.critical_since = if status == CRITICAL { check.critical_since.or(Some(now)) } else { None };
        let (same_status, same_output) = (check.entry.status == status, check.entry.output == output);
        if !std::mem::replace(&mut check.is_status_reported, true) && same_status && status == CRITICAL {
            self.notify(changed(output.clone()));
        }
        let Some(check) = self.registry.check_mut(id) else { return };
        let is_first = std::mem::take(&mut check.awaits_first_result);
        if same_status && same_output {
            return;
        }
        let Some(check) = self.registry.set_output(id, output) else { return };
        self.are_aliases_stale = true;
        if same_status && !is_first && !interval.is_zero() {
            let due = Due::Output(id.to_owned());
            if !self.schedule.is_set(&due) {
                let wait = interval / 2 + self.rng.duration(Duration::ZERO, interval);
                self.schedule.set(due, now + wait);
            }
            return;
        }
        self.schedule.clear(&Due::Output(id.to_owned()));
        self.sync.touch(Item::Check(id.to_owned()));
        if !same_status {
            status.clone_into(&mut check.entry.status);
            let output = check.entry.output.clone();
            self.notify(changed(output));
        }
    }

    /// Deregisters a service if one of its checks has been critical for too long.
    pub(super) fn reap(&mut self, now: Instant) {
        let mut overdue = Vec::new();
        let mut any = false;
        for check in self.registry.checks().values() {
            let Some(after) = check.deregister_after else { continue };
            any = true;
            let service = &check.entry.service_id;
            if !service.is_empty() && check.critical_since.is_some_and(|since| now.since(since) > after) {
                overdue.push((service.clone(), check.entry.id.clone()));
            }
        }
        if any {
            self.schedule.set(Due::Reap, now + self.options.reap_interval);
        }
        for (service, check) in overdue {
            if self.registry.service(&service).is_none() {
                continue;
            }
            let mut change = Change::default();
            self.remove_service(&service, &mut change);
            self.store(change, None);
            self.notify(RegistrationEvent::Reaped { service, check });
        }
    }
}
