//! Starts a job's command, enforces its timeout and handles its exit. Also implements the health gate, an optional wait
//! for a service to become healthy after the command succeeds.

use super::{Job, JobContext, JobStage, ProcessState};
use crate::duration;
use crate::services::exec::launch::Launch;
use crate::services::exec::layout::{KILLED, NOT_RUN, TIMED_OUT, UNHEALTHY};
use crate::services::exec::output_sender::CREDIT;
use crate::services::exec::report::{NodeStatus, Report};
use crate::services::exec::{JobEvent, ServiceHealth, child};
use crate::time::{Duration, Instant};

/// The start time, run time and timeout of a command.
#[derive(Debug, Default)]
pub(super) struct Timing {
    started_at: Option<Instant>,
    /// The run time, once the command has ended.
    took: Option<Duration>,
    /// The effective timeout. It is the job's timeout or the named command's timeout, whichever is shorter.
    timeout: Option<Duration>,
    has_timed_out: bool,
}

impl Job {
    /// Starts the queued command. A named command is resolved only at this point, so a configuration reload also
    /// affects queued jobs.
    pub(in crate::services::exec) fn start_command(&mut self, context: &mut JobContext<'_>) {
        let Some(order) = self.waiting.take() else { return };
        if !context.options.enabled {
            return self.refuse("remote exec is disabled on the agent (disable_remote_exec)", context);
        }
        match Launch::of(order, &context.options.commands, context.node, &self.path) {
            Ok(Launch { order, env, timeout }) => {
                self.process = ProcessState::Running;
                self.timing.started_at = Some(context.now);
                self.timing.timeout = timeout.into_iter().chain(self.extensions.timeout).min();
                context.notify(JobEvent::Started { place: self.path.clone(), order: order.clone() });
                context.child(child::Action::Start { id: self.id, order, credit: CREDIT, env });
            }
            Err(reason) => self.refuse(&reason, context),
        }
    }

    /// Fails the job without starting its command.
    fn refuse(&mut self, reason: &str, context: &mut JobContext<'_>) {
        self.waiting = None;
        if let Some(output_sender) = self.output_sender.as_mut().filter(|_| !self.extensions.details) {
            // `consul exec` shows only output and exit codes, so send the reason as output.
            output_sender.push(context.now, format!("{reason}\n").as_bytes());
        }
        self.fail_to_start(reason, context);
        self.continue_output(context);
    }

    fn fail_to_start(&mut self, reason: &str, context: &mut JobContext<'_>) {
        context.notify(JobEvent::Failed { place: self.path.clone(), reason: reason.to_owned() });
        self.conclude(NOT_RUN, NodeStatus::CouldNotStart, reason);
    }

    /// Returns the current deadline, which is either the command's timeout or the end of the wait for a healthy
    /// service.
    pub(super) fn process_deadline(&self) -> Option<Instant> {
        match self.process {
            ProcessState::Running if !self.is_terminating => Some(self.timing.started_at? + self.timing.timeout?),
            ProcessState::AwaitingHealth(since) => Some(since + self.extensions.health.as_ref()?.limit),
            _ => None,
        }
    }

    /// Handles an expired deadline. Terminates the command if it is still running. Otherwise fails the job, because its
    /// service did not become healthy in time.
    pub(super) fn time_out(&mut self, context: &mut JobContext<'_>) {
        if self.process == ProcessState::Running {
            self.timing.has_timed_out = true;
            self.terminate(context);
        } else if let Some(gate) = &self.extensions.health {
            let (limit, unhealthy_reason) = (duration::format(gate.limit), &self.unhealthy_reason);
            let reason =
                format!("the service {:?} was not healthy {limit} after the command: {unhealthy_reason}", gate.service);
            self.give_up(UNHEALTHY, NodeStatus::Unhealthy, reason, context);
        }
    }

    /// Handles the end of the command.
    pub(super) fn handle_end(&mut self, ended: child::Ended, context: &mut JobContext<'_>) {
        self.timing.took = self.timing.started_at.map(|at| context.now.since(at));
        match ended {
            child::Ended::Failed { reason } => self.fail_to_start(&reason, context),
            child::Ended::Exited { .. } if self.timing.has_timed_out => {
                let timeout = duration::format(self.timing.timeout.unwrap_or_default());
                let reason = format!("the command was terminated because it exceeded its timeout of {timeout}");
                self.give_up(TIMED_OUT, NodeStatus::TimedOut, reason, context);
            }
            child::Ended::Exited { code: Some(0) }
                if self.extensions.health.is_some() && matches!(self.stage, JobStage::Running) =>
            {
                lictor_base::reached!("a target waits for its service to become healthy");
                self.process = ProcessState::AwaitingHealth(context.now);
                if self.is_terminating {
                    self.stop_awaiting_health(context);
                }
            }
            child::Ended::Exited { code: Some(code) } => self.conclude(code, NodeStatus::of_code(code), ""),
            child::Ended::Exited { code: None } => {
                let reason = if self.is_terminating { "the agent is stopping" } else { "a signal killed the command" };
                self.conclude(KILLED, NodeStatus::Failed, reason);
            }
        }
    }

    /// Fails the job because the agent is stopping before the job's service has become healthy.
    pub(super) fn stop_awaiting_health(&mut self, context: &mut JobContext<'_>) {
        let reason = "the agent stopped before the service was healthy".to_owned();
        self.give_up(UNHEALTHY, NodeStatus::Unhealthy, reason, context);
        self.continue_output(context);
    }

    /// Returns the name of the service that must become healthy, and a cutoff time. Health check results from before
    /// the cutoff do not count. Returns `None` if the job is not waiting for a service.
    pub(in crate::services::exec) fn awaited_service(&self) -> Option<(&str, Instant)> {
        let since = match self.process {
            ProcessState::CheckingService => Instant::ZERO,
            ProcessState::AwaitingHealth(since) => since,
            _ => return None,
        };
        Some((&self.extensions.health.as_ref()?.service, since))
    }

    /// Handles the current health of the [awaited service](Self::awaited_service).
    pub(in crate::services::exec) fn handle_health(&mut self, health: ServiceHealth, context: &mut JobContext<'_>) {
        match (self.process, health) {
            // The gate could never pass, so do not run a command that might disrupt the service.
            (ProcessState::CheckingService, ServiceHealth::Unobservable(why)) => {
                self.refuse(&format!("cannot wait for a healthy service: {why}"), context);
            }
            (ProcessState::CheckingService, _) => self.process = ProcessState::NotStarted,
            (_, ServiceHealth::Healthy) => {
                self.conclude(0, NodeStatus::Succeeded, "");
                self.continue_output(context);
            }
            // A service may deregister while it restarts.
            (_, ServiceHealth::Unobservable(why) | ServiceHealth::Pending(why)) => self.unhealthy_reason = why,
        }
    }

    fn give_up(&mut self, code: i32, status: NodeStatus, reason: String, context: &mut JobContext<'_>) {
        self.conclude(code, status, &reason);
        context.notify(JobEvent::GaveUp { place: self.path.clone(), reason });
    }

    /// Records the job's result. The result is written to the store after the remaining output.
    fn conclude(&mut self, code: i32, status: NodeStatus, reason: &str) {
        self.process = ProcessState::Ended(code);
        // A Consul-compatible job keeps Consul's format for the `exit` key, unless the exit code needs an explanation.
        let is_plain = self.extensions.timeout.is_none() && self.extensions.health.is_none();
        let code_suffices = is_plain && status == NodeStatus::of_code(code) && reason.is_empty();
        self.report =
            (self.extensions.details && !code_suffices).then(|| Report::new(status, reason, self.timing.took));
    }
}
