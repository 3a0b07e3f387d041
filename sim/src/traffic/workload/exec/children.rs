//! Simulates the commands of remote execution. Each command writes text that the checker can predict, at a random pace,
//! and then exits or hangs. Some commands ignore SIGTERM, and some handle it. No command outlives its agent.

use bytes::Bytes;
use lictor_core::exec::child::{Action, Ended, Event as ChildEvent, Signal};
use lictor_core::exec::layout::CommandSpec;
use lictor_core::id::{RunId, SessionId};
use lictor_core::io::Input;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use super::{Executors, Step};
use crate::check::CheckOutcome;
use crate::check::exec::deadline::Deadline;
use crate::check::exec::intent::{Intent, job_of};
use crate::check::exec::interference::may_be_denied;
use crate::check::exec::reachability::is_served;
use crate::check::exec::{Jobs, Run, text};
use crate::world::event_log::{self, name};
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{World, log_event};
use crate::world::tally::exempts;
use crate::{require, violation};

/// The interval between checks of a command's deadline.
const DEADLINE_INTERVAL: Duration = Duration::from_millis(100);

/// The time within which an agent notices that a job's session has ended. Its queries are at least a second apart.
const ORPHAN_TIME: Duration = Duration::from_secs(2);

/// A command's reaction to SIGTERM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reaction {
    Dies,
    Ignores,
    /// The command writes a last line, and exits with this code.
    Exits(i32),
}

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
    /// The exit code, or `None` if a signal ends the command.
    code: Option<i32>,
    /// Whether the command keeps running after its output.
    hangs: bool,
    reaction: Reaction,
    /// The time since which the job's session is known to be gone.
    orphaned_at: Option<Instant>,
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
    env: &'a [(String, String)],
}

/// Returns the session of a job, given the environment of its command.
fn session_of(env: &[(String, String)]) -> Option<SessionId> {
    env.iter().find(|(name, _)| name == "LICTOR_JOB_ID").and_then(|(_, id)| SessionId::parse(id))
}

impl Child {
    /// Generates a command. `limit` is the agent's limit on its output.
    fn draw(rng: &mut Rng, run: Run, start: Start<'_>, intent: &Intent, limit: u64) -> Self {
        let total = match (intent.is_verbose, rng.below(8)) {
            (true, 0..3) if limit <= 100_000 => (limit + rng.below(3)).saturating_sub(1),
            (true, 0 | 3) => rng.between(270_000, 500_000),
            (true, _) => rng.between(10_000, 120_000),
            (false, 0 | 1) => 0,
            (false, 2) => 4_096 * rng.between(1, 2) + rng.below(3) - 1,
            (false, 3) => rng.between(1, 12_000),
            (false, _) => rng.between(1, 300),
        };
        let hang_odds = match intent {
            Intent { max_unhealthy: Some(_), .. } => 20,
            Intent { timeout: Some(_), .. } | Intent { is_open_ended: true, .. } => 2,
            _ => 60,
        };
        // Most commands of a rollout succeed, so that the rollout continues beyond its first nodes.
        let fails = rng.one_in(if intent.max_unhealthy.is_some() { 10 } else { 4 });
        let longest = *rng.pick(&[2, 30, 30, 300, 1_200]);
        Self {
            run,
            session: session_of(start.env),
            total,
            written: 0,
            burst: total / rng.between(1, 6) + 1,
            pause: rng.duration(Duration::from_micros(100), Duration::from_millis(longest)),
            credit: start.credit,
            is_discarded: false,
            code: if fails { *rng.pick(&[Some(1), Some(2), Some(125), Some(255), None]) } else { Some(0) },
            hangs: rng.one_in(hang_odds),
            reaction: *rng.pick(&[
                Reaction::Dies,
                Reaction::Dies,
                Reaction::Ignores,
                Reaction::Exits(0),
                Reaction::Exits(143),
            ]),
            orphaned_at: None,
            is_scheduled: false,
            is_abandoned: false,
            is_signalled: false,
            is_ending: false,
        }
    }

    fn handle_signal(&mut self, signal: Signal) {
        self.is_signalled = true;
        match (signal, self.reaction) {
            (Signal::Kill, _) | (_, Reaction::Dies) => self.is_ending = true,
            (_, Reaction::Ignores) => {}
            (_, Reaction::Exits(code)) => {
                self.total = self.written + self.burst.min(40);
                self.code = Some(code);
                self.hangs = false;
            }
        }
    }

    /// Checks that the command does not outlive its job, and that it cannot block on its output once it is abandoned.
    fn check_orphan(&mut self, world: &World, host: usize) -> CheckOutcome {
        let is_alive = self.session.is_none_or(|session| world.record.model.sessions.is_alive(session));
        self.orphaned_at = (!is_alive).then(|| self.orphaned_at.unwrap_or(world.now()));
        let Some(orphaned_at) = self.orphaned_at else { return Ok(()) };

        // The agent has watched the session since its acknowledgement, also while the command was queued.
        let since = Jobs::lock(world).acknowledged_at(world, &self.run).unwrap_or_default();
        let is_excused = || !is_served(world, host, since) || may_be_denied(world, host);
        require!(
            self.is_signalled && self.is_discarded
                || world.now() < orphaned_at + ORPHAN_TIME
                || exempts("exec/ends-with-session", is_excused()),
            "exec/ends-with-session",
            [Host(host)],
            "{} has not abandoned the command of job {}, whose session ended {:?} ago",
            name(host),
            self.run.job,
            world.now().since(orphaned_at)
        );
        Ok(())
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
                    && session_of(env).is_some_and(|id| Jobs::lock(world).job_with(id).is_none()) =>
            {
                self.shared_hosts.insert(host);
            }
            Action::Start { id, order, credit, env } => {
                let start = Start { id: *id, order, credit: *credit as u64, env };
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
        let is_leaving = self.may_be_stopping(world, host);
        let local = world.hosts[host].clock.local(world.now());
        let may_kill = self.deadlines.get(&(host, id)).is_some_and(|deadline| deadline.may_kill(local));
        let mut has_expired = false;
        if let Some(deadline) = self.deadlines.get_mut(&(host, id))
            && deadline.handle_signal(local, signal)
        {
            has_expired = true;
            Jobs::lock(world).expired(deadline.run.clone(), is_leaving);
        }

        let Some(child) = self.children.get(&(host, id)) else { return Ok(()) };
        let has_reason = match signal {
            Signal::Terminate => !child.is_signalled && (has_expired || is_leaving || child.is_abandoned),
            Signal::Kill => may_kill,
        };
        require!(
            has_reason,
            "exec/command-left-alone",
            [Host(host)],
            "{} sends the signal {signal:?} to the command of job {} without a reason",
            name(host),
            child.run.job
        );

        self.with_child(world, host, id, |child| child.handle_signal(signal));
        Ok(())
    }

    /// Records that the agent on `host` must terminate the command of an `abandoned` job, or else all of its commands.
    pub(super) fn expect_termination(&mut self, world: &World, host: usize, abandoned: Option<SessionId>) {
        for (key, child) in &mut self.children {
            if key.0 == host
                && (abandoned.is_none() || child.session == abandoned)
                && let Some(deadline) = self.deadlines.get_mut(key)
            {
                child.is_abandoned |= abandoned.is_some();
                deadline.expect_termination(world.hosts[host].clock.local(world.now()));
            }
        }
    }

    /// Returns whether an agent runs fewer of the workload's commands than its limit allows.
    pub(super) fn has_free_slot(&self, host: usize) -> bool {
        self.running().filter(|(other, _)| *other == host).count() < self.plan.jobs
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
        let Start { id, order, env, .. } = start;
        require!(self.has_free_slot(host), "exec/command-limit", [Host(host)], "{} runs too many commands", name(host));
        require!(
            self.widest_settings(world, host).enabled,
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
        intent.check_start(&run, order, &world.hosts[host].config, self.widest_settings(world, host))?;
        intent.check_environment(&run, env)?;
        let has_id = session_of(env).is_some_and(|session| Jobs::lock(world).job_with(session) == Some(job));
        require!(has_id, "exec/command-intact", [Host(host)], "the environment {env:?} lacks the ID of job {job}");

        Jobs::lock(world).started(&run, world.hosts[host].config.exec.output_bytes, &world.record.model)?;
        self.counts.started += 1;
        self.control_counts.named += u64::from(intent.name.is_some());
        self.rollout_counts.remote += u64::from(intent.is_remote);

        self.maybe_leave(world, host, 150);
        let delay = self.rng.duration(Duration::ZERO, Duration::from_millis(300));
        match self.rng.below(30) {
            0 if self.controls.is_some() => self.timers.set(world, delay, Step::Restrict(host)),
            1 => self.timers.set(world, delay, Step::Repeat(host)),
            _ => {}
        }

        if self.rng.one_in(25) {
            let ended = Ended::Failed { reason: "no such file".to_owned() };
            Jobs::lock(world).ended(&run, &ended);
            world.feed(host, Input::Child { id, event: ChildEvent::Ended(ended) });
            return Ok(());
        }
        let child = Child::draw(&mut self.rng, run.clone(), start, &intent, self.plan.output_bytes);
        if let Some(allowed) = intent.max_unhealthy {
            self.outages.begin(world.now(), &run, host, allowed)?;
        }
        let local = world.hosts[host].clock.local(world.now());
        let expires = intent.timeout.map_or(Instant::NEVER, |timeout| local + timeout);
        self.deadlines.insert((host, id), Deadline::new(run, expires));
        self.timers.set(world, DEADLINE_INTERVAL, Step::Deadline(host, generation, id));
        self.children.insert((host, id), child);
        self.schedule_child(world, host, id);
        Ok(())
    }

    /// Checks a command's deadline, and schedules the next check while the command runs.
    pub(super) fn check_deadline(&mut self, world: &mut World, host: usize, id: RunId) -> CheckOutcome {
        let Some(child) = self.children.get_mut(&(host, id)) else { return Ok(()) };
        child.check_orphan(world, host)?;

        let Some(deadline) = self.deadlines.get_mut(&(host, id)) else { return Ok(()) };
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
        let ends = child.written == child.total && !child.hangs;
        if !writes && !ends && !child.is_ending {
            return;
        }
        child.is_scheduled = true;
        // A command that a full pipe has blocked continues at once.
        let pause = if writes && child.credit < child.burst { child.pause / 100 } else { child.pause };
        self.timers.set(world, pause, Step::Child(host, id));
    }

    /// Runs a command's next step, which writes output or exits.
    pub(super) fn handle_child_step(&mut self, world: &mut World, host: usize, id: RunId) -> CheckOutcome {
        let Some(child) = self.children.get_mut(&(host, id)) else { return Ok(()) };
        child.is_scheduled = false;
        if child.is_ending || child.written == child.total {
            let code = child.code.filter(|_| !child.is_ending);
            let Some(child) = self.children.remove(&(host, id)) else { return Ok(()) };
            Jobs::lock(world).ended(&child.run, &Ended::Exited { code });
            self.recover(world, &child.run);
            // After this exit, the agent waits for the service to become healthy.
            if code == Some(0) && !child.is_signalled && Jobs::lock(world).intent(child.run.job).max_unhealthy.is_some()
            {
                self.gates.insert(child.run.clone(), world.now());
                self.maybe_leave(world, host, 30);
            }
            self.counts.killed += u64::from(child.is_ending);
            world.feed(host, Input::Child { id, event: ChildEvent::Ended(Ended::Exited { code }) });
            return Ok(());
        }
        let wanted = child.burst.min(child.total - child.written);
        let bytes = if child.is_discarded { wanted } else { wanted.min(child.credit) };
        if bytes == 0 {
            return Ok(());
        }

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
