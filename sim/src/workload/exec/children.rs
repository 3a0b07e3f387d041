//! Simulates the commands of remote execution. Each command writes text that the checker can predict, at a random pace,
//! and then exits or hangs. Some commands ignore SIGTERM. No command outlives its agent.

use bytes::Bytes;
use lictor_core::exec::child::{Action, Ended, Event as ChildEvent, Signal};
use lictor_core::exec::layout::CommandSpec;
use lictor_core::id::{RunId, SessionId};
use lictor_core::io::Input;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::{Executors, Step};
use crate::check::CheckOutcome;
use crate::check::exec::deadline::Deadline;
use crate::check::exec::intent::job_of;
use crate::check::exec::{Jobs, Run, text};
use crate::event_log::{self, name};
use crate::kernel::rng::RngExt as _;
use crate::kernel::{World, log_event};
use crate::{require, violation};

/// The interval between checks of a command's deadline.
const DEADLINE_INTERVAL: Duration = Duration::from_millis(250);

/// A running command.
#[derive(Debug)]
pub(super) struct Child {
    run: Run,
    /// The session of the job.
    session: Option<SessionId>,
    /// The total number of bytes that the command will write.
    total: u64,
    written: u64,
    /// The maximum number of bytes that the command writes in one step.
    burst: u64,
    pause: Duration,
    /// The number of bytes that the agent currently allows the command to write.
    credit: u64,
    /// Whether the command's output is discarded.
    is_discarded: bool,
    /// The exit code, or `None` if the command runs until it is killed.
    code: Option<i32>,
    /// Whether the command ignores SIGTERM.
    ignores_terminate: bool,
    /// Whether the command's next step is scheduled.
    is_scheduled: bool,
    /// Whether the agent has reported that it abandons the job.
    is_abandoned: bool,
    /// Whether the command has received any signal.
    is_signalled: bool,
    /// Whether a signal is terminating the command.
    is_ending: bool,
}

/// An agent's request to start a command.
#[derive(Clone, Copy, Debug)]
struct Start<'a> {
    id: RunId,
    order: &'a CommandSpec,
    credit: u64,
    session: Option<SessionId>,
}

/// Returns the session of a job, given the environment of its command.
fn session_of(env: &[(String, String)]) -> Option<SessionId> {
    env.iter().find(|(name, _)| name == "LICTOR_JOB_ID").and_then(|(_, id)| SessionId::parse(id))
}

impl Child {
    fn draw(rng: &mut Rng, run: Run, session: Option<SessionId>, credit: u64) -> Self {
        let total = match rng.below(16) {
            0 | 1 => 0,
            2 | 3 => rng.between(20_000, 200_000),
            4 => rng.between(200_000, 1_600_000),
            _ => rng.between(1, 9_000),
        };
        // Commands with large outputs write faster.
        let (burst, longest) = if total > 200_000 { (90_000, 20) } else { (20_000, 800) };
        Self {
            run,
            session,
            total,
            written: 0,
            burst: rng.between(burst / 20, burst),
            pause: rng.duration(Duration::from_micros(100), Duration::from_millis(longest)),
            credit,
            is_discarded: false,
            code: (!rng.one_in(8)).then(|| *rng.pick(&[0, 0, 0, 1, 2, 127])),
            ignores_terminate: rng.one_in(4),
            is_scheduled: false,
            is_abandoned: false,
            is_signalled: false,
            is_ending: false,
        }
    }

    /// Makes the simulated command succeed with little output, so that a rollout continues beyond its first nodes.
    fn make_routine(&mut self) {
        self.total = self.total.min(self.burst);
        self.code = Some(0);
    }
}

impl Executors {
    /// Performs an agent's request to start, read from or signal a command.
    pub(super) fn perform_action(&mut self, world: &mut World, host: usize, action: &Action) -> CheckOutcome {
        log_event!(world, event_log::Kind::Detail, "{} requests a child process action: {action:?}", name(host));
        match action {
            // Another workload has submitted this job.
            Action::Start { order, env, .. }
                if job_of(order).is_none()
                    && session_of(env).is_some_and(|id| Jobs::lock(world).job_with(id).is_none()) => {}
            Action::Start { id, order, credit, env } => {
                let start = Start { id: *id, order, credit: *credit as u64, session: session_of(env) };
                return self.start_child(world, host, start);
            }
            Action::Read { id, bytes } => self.with_child(world, host, *id, |child| child.credit += *bytes as u64),
            Action::Discard { id } => return self.discard_output(world, host, *id),
            Action::Signal { id, signal } => return self.signal_child(world, host, *id, *signal),
        }
        Ok(())
    }

    fn discard_output(&mut self, world: &mut World, host: usize, id: RunId) -> CheckOutcome {
        let Some(child) = self.children.get(&(host, id)) else { return Ok(()) };
        require!(
            child.is_abandoned || child.written > world.hosts[host].config.exec.output_bytes,
            "exec/command-left-alone",
            [Host(host)],
            "{} discards the output of job {} without a reason",
            name(host),
            child.run.job
        );

        self.with_child(world, host, id, |child| child.is_discarded = true);
        Ok(())
    }

    fn signal_child(&mut self, world: &mut World, host: usize, id: RunId, signal: Signal) -> CheckOutcome {
        let is_leaving = world.hosts[host].is_stopping();
        let mut has_expired = false;
        if let Some(deadline) = self.deadlines.get_mut(&(host, id))
            && deadline.handle_signal(world.hosts[host].clock.local(world.now()), signal)
        {
            has_expired = true;
            Jobs::lock(world).expired(deadline.run.clone(), is_leaving);
        }

        let Some(child) = self.children.get(&(host, id)) else { return Ok(()) };
        let has_reason = match signal {
            Signal::Terminate => !child.is_signalled && (has_expired || is_leaving || child.is_abandoned),
            Signal::Kill => child.is_signalled,
        };
        require!(
            has_reason,
            "exec/command-left-alone",
            [Host(host)],
            "{} sends the signal {signal:?} to the command of job {} without a reason",
            name(host),
            child.run.job
        );

        self.with_child(world, host, id, |child| {
            child.is_signalled = true;
            child.is_ending |= signal == Signal::Kill || !child.ignores_terminate;
        });
        Ok(())
    }

    /// Records that the agent on `host` has abandoned the job with this session.
    pub(super) fn abandon_child(&mut self, host: usize, session: SessionId) {
        for ((other, _), child) in &mut self.children {
            child.is_abandoned |= *other == host && child.session == Some(session);
        }
    }

    /// Checks that an agent has terminated its commands before it left the cluster.
    pub(super) fn check_left(&self, host: usize) -> CheckOutcome {
        require!(
            self.children.iter().all(|((other, _), child)| *other != host || child.is_signalled),
            "exec/leave-terminates-commands",
            [Host(host)],
            "{} has left the cluster without terminating its running commands",
            name(host)
        );
        Ok(())
    }

    fn start_child(&mut self, world: &mut World, host: usize, start: Start<'_>) -> CheckOutcome {
        let Start { id, order, credit, session } = start;
        require!(
            world.hosts[host].config.exec.enabled,
            "exec/stays-disabled",
            [Host(host)],
            "{} ran a command, although remote execution is disabled on that agent",
            name(host)
        );
        let job = job_of(order).ok_or_else(|| {
            violation!(
                "exec/belongs-to-job",
                [Host(host)],
                "{} ran {order:?}, which does not belong to any job",
                name(host)
            )
        })?;
        let (node, generation) = (world.hosts[host].config.name.clone(), world.hosts[host].generation);
        let run = Run { job, node };
        let intent = Jobs::lock(world).intent(job).clone();
        intent.check_start(&run, order, &world.hosts[host].config)?;
        Jobs::lock(world).started(&run, world.hosts[host].config.exec.output_bytes, &world.record.model)?;
        self.counts.started += 1;
        self.control_counts.named += u64::from(intent.name.is_some());
        self.rollout_counts.remote += u64::from(intent.is_remote);
        self.maybe_leave(world, host, 40);
        if self.rng.one_in(12) {
            let ended = Ended::Failed { reason: "no such file".to_owned() };
            Jobs::lock(world).ended(&run, None);
            world.feed(host, Input::Child { id, event: ChildEvent::Ended(ended) });
            return Ok(());
        }
        let mut child = Child::draw(&mut self.rng, run.clone(), session, credit);
        if let Some(allowed) = intent.max_unhealthy {
            self.outages.begin(world.now(), &run, host, allowed)?;
        }
        if (intent.is_rollout || intent.max_unhealthy.is_some()) && !self.rng.one_in(6) {
            child.make_routine();
        }
        if let Some(timeout) = intent.timeout {
            let expires = world.hosts[host].clock.local(world.now()) + timeout;
            self.deadlines.insert((host, id), Deadline::new(run, expires));
            self.timers.set(world, timeout, Step::Deadline(host, generation, id));
        }
        self.children.insert((host, id), child);
        self.schedule_child(world, host, id);
        Ok(())
    }

    /// Checks a command's deadline, and schedules the next check while the command runs.
    pub(super) fn check_deadline(&mut self, world: &mut World, host: usize, id: RunId) -> CheckOutcome {
        let deadline = self.deadlines.get_mut(&(host, id)).filter(|_| self.children.contains_key(&(host, id)));
        let Some(deadline) = deadline else { return Ok(()) };
        let target = &world.hosts[host];
        deadline.check(host, target.clock.local(world.now()), target.work.steps)?;
        let step = Step::Deadline(host, target.generation, id);
        self.timers.set(world, DEADLINE_INTERVAL, step);
        Ok(())
    }

    /// Ends the commands of an agent that has stopped.
    pub(super) fn end_children(&mut self, world: &World, host: usize) {
        self.deadlines.retain(|(other, _), _| *other != host);
        for (_, child) in self.children.extract_if(.., |(other, _), _| *other == host).collect::<Vec<_>>() {
            self.recover(world, &child.run);
        }
    }

    fn with_child(&mut self, world: &mut World, host: usize, id: RunId, change: impl FnOnce(&mut Child)) {
        let Some(child) = self.children.get_mut(&(host, id)) else { return };
        change(child);
        self.schedule_child(world, host, id);
    }

    fn schedule_child(&mut self, world: &mut World, host: usize, id: RunId) {
        let Some(child) = self.children.get_mut(&(host, id)).filter(|child| !child.is_scheduled) else { return };
        let writes = child.written < child.total && (child.credit > 0 || child.is_discarded);
        let ends = child.written == child.total && child.code.is_some();
        if !writes && !ends && !child.is_ending {
            return;
        }
        child.is_scheduled = true;
        let pause = child.pause;
        self.timers.set(world, pause, Step::Child(host, id));
    }

    /// Runs a command's next step, which writes output or exits.
    pub(super) fn handle_child_step(&mut self, world: &mut World, host: usize, id: RunId) -> CheckOutcome {
        let Some(child) = self.children.get_mut(&(host, id)) else { return Ok(()) };
        child.is_scheduled = false;
        if child.is_ending || child.written == child.total {
            let code = child.code.filter(|_| !child.is_ending);
            let Some(child) = self.children.remove(&(host, id)) else { return Ok(()) };
            Jobs::lock(world).ended(&child.run, code.map(|code| (code, child.total)));
            self.recover(world, &child.run);
            // After this exit, the agent waits for the service to become healthy.
            if code == Some(0) && Jobs::lock(world).intent(child.run.job).max_unhealthy.is_some() {
                self.maybe_leave(world, host, 20);
            }
            self.counts.killed += u64::from(child.is_ending);
            world.feed(host, Input::Child { id, event: ChildEvent::Ended(Ended::Exited { code }) });
            return Ok(());
        }
        let wanted = child.burst.min(child.total - child.written);
        let bytes = if child.is_discarded { wanted } else { wanted.min(child.credit) };
        let written = text(&child.run, child.written, bytes);
        child.written += bytes;
        if !child.is_discarded {
            child.credit -= bytes;
            self.counts.bytes += bytes;
            Jobs::lock(world).check_progress(&child.run, child.written, &world.record.model)?;
            world.feed(host, Input::Child { id, event: ChildEvent::Wrote(Bytes::from(written)) });
        }
        self.schedule_child(world, host, id);
        Ok(())
    }

    /// Returns all running commands with their hosts.
    pub(super) fn running(&self) -> impl Iterator<Item = (usize, &Run)> {
        self.children.iter().map(|((host, _), child)| (*host, &child.run))
    }
}
