//! Simulates the users, each of whom drives the coordinator of one job. Some users read slowly, interrupt their jobs, or
//! disconnect without cleaning up.

use std::collections::{BTreeSet, VecDeque};

use lictor_api::response::is_transient;
use lictor_core::api::{Call, Request, Response, event};
use lictor_core::exec::coordinator::{self, Coordinator, CoordinatorEvent, Outcome, Output, RequestError, RequestId};
use lictor_core::id::CallId;
use lictor_core::time::{Duration, Instant};

use super::connection::Connection;
use super::controls::Draft;
use super::{Executors, Step};
use crate::check::CheckOutcome;
use crate::check::exec::Jobs;
use crate::check::exec::coordinator::CoordinatorCheck;
use crate::check::exec::intent::Intent;
use crate::check::exec::progress::Progress;
use crate::violation;
use crate::world::event_log::{self, name};
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, Phase, World, log_event};

/// The maximum number of concurrent jobs per datacenter.
const MAX_JOBS: usize = 10;

/// The time for which users keep starting jobs after the faults. Few jobs get far during a storm.
const CALM_TIME: Duration = Duration::from_secs(8);

/// The interval between checks of a job's progress.
const INSPECTION_INTERVAL: Duration = Duration::from_millis(500);

/// A user who is running a job.
#[derive(Debug)]
pub(super) struct User {
    host: usize,
    coordinator: Coordinator,
    check: CoordinatorCheck,
    progress: Progress,
    connection: Connection,
    /// The latest request that has announced the job in the user's datacenter.
    announcement: Option<Call>,
    /// The time of the next scheduled wake-up.
    armed: Instant,
    /// The number of requests that remain until the user interrupts the job.
    interrupt_after: Option<u64>,
    /// Whether the user sometimes stops reading for a while.
    is_slow: bool,
    /// The events that the user has not read yet. While this queue is not empty, a timer is set for the user to resume
    /// reading.
    undelivered: VecDeque<CoordinatorEvent>,
    /// Whether the coordinator has ended. The user may still be reading.
    has_ended: bool,
}

/// An input for a job's coordinator.
#[derive(Debug)]
pub(super) enum JobInput {
    /// A timer has expired, or the job has just been created.
    Wake,
    Answer(RequestId, Box<coordinator::Answer>),
    /// The user has read an event.
    Told,
    Interrupt,
}

impl JobInput {
    /// Returns the input for a request whose connection was refused or broken.
    fn refused(id: RequestId) -> Self {
        let error = RequestError { text: "connection refused".to_owned(), is_transient: true };
        Self::Answer(id, Box::new(Err(error)))
    }
}

impl User {
    /// Passes an input to the judge and to the coordinator.
    fn handle(&mut self, now: Instant, input: JobInput) -> CheckOutcome {
        if self.has_ended {
            return Ok(());
        }

        self.check.check_time(now)?;
        match input {
            JobInput::Wake => {
                self.armed = Instant::NEVER;
                if self.coordinator.poll_timeout() <= now {
                    self.coordinator.handle_timeout(now);
                }
            }
            JobInput::Answer(id, answer) => {
                self.check.handle_answer(now, id, &answer);
                self.coordinator.handle_answer(now, id, *answer);
            }
            JobInput::Told => {
                self.check.handle_told(now);
                self.coordinator.told(now);
            }
            JobInput::Interrupt => {
                self.check.handle_interrupt(now);
                self.coordinator.interrupt(now);
            }
        }
        Ok(())
    }
}

impl Executors {
    /// Starts a job if there is room for one, and schedules the next attempt.
    pub(super) fn begin_job(&mut self, world: &mut World) -> CheckOutcome {
        let has_faults = world.phase() == Phase::Faults;
        let is_recovering = matches!(world.phase(), Phase::Liveness { since } if world.now() < since + CALM_TIME);
        if self.is_stopped || !(has_faults || is_recovering) {
            return Ok(());
        }

        let pause = self.rng.micros((self.plan.pause_ms.0 * 1_000, self.plan.pause_ms.1 * 1_000));
        self.timers.set(world, pause, Step::Begin);
        let host = self.rng.below(world.host_count() as u64) as usize;
        if world.agent(host).is_none() || self.open.len() >= MAX_JOBS {
            return Ok(());
        }

        let job = Jobs::lock(world).create();
        let Draft { command, options, min_healthy_time, mut intent } = self.draw_job(world, job);
        let is_gated = options.wait_healthy.is_some();
        intent.is_open_ended = !is_gated && self.rng.one_in(5);
        intent.is_verbose = !is_gated && self.rng.one_in(7);
        let Intent { is_open_ended, is_verbose, .. } = intent;
        log_event!(
            world,
            event_log::Kind::Client,
            "a user starts job {job} on {}: {} {intent:?}",
            name(host),
            event_log::request::job(&options)
        );
        self.counts.begun += 1;
        self.control_counts.forbidden += u64::from(intent.is_forbidden);
        *Jobs::lock(world).intent(job) = intent;

        let coordinator = Coordinator::new(command.clone(), options.clone())
            .and_then(|coordinator| coordinator.with_min_healthy_time(min_healthy_time))
            .map_err(|why| violation!("exec/job-accepted", [], "job {job} was rejected: {why}"))?;
        let mut user = User {
            host,
            coordinator,
            check: CoordinatorCheck::new(world, job, host, command, options, min_healthy_time),
            progress: Progress::default(),
            connection: Connection::draw(&mut self.rng, world.now()),
            announcement: None,
            armed: Instant::NEVER,
            interrupt_after: None,
            is_slow: self.rng.one_in(if is_verbose { 2 } else { 6 }),
            undelivered: VecDeque::new(),
            has_ended: false,
        };
        user.check.is_unreliable = !user.connection.is_reliable();

        // Every user gives up eventually, so that hanging commands do not keep the other jobs from running.
        let soon = self.rng.duration(Duration::from_millis(10), Duration::from_secs(3));
        let mut patience = Duration::from_secs(if is_gated || self.rng.one_in(6) { 45 } else { 12 });
        match (is_open_ended, self.rng.below(12)) {
            (true, 0) if has_faults => self.timers.set(world, soon, Step::Disconnect(job)),
            (true, 1..10) => patience = soon,
            (false, 0) => user.interrupt_after = Some(self.rng.below(12)),
            _ => {}
        }
        self.timers.set(world, patience, Step::Input(job, JobInput::Interrupt));
        self.timers.set(world, INSPECTION_INTERVAL, Step::Inspect(job));
        self.open.insert(job, user);
        self.advance(world, job, JobInput::Wake)
    }

    pub(super) fn has_gated_job(&self) -> bool {
        self.open.values().any(|user| user.check.judge.options().wait_healthy.is_some())
    }

    /// Returns the checker of a running local job, if its user has a reliable connection and has read all events.
    pub(super) fn attentive_job(&self, job: u64) -> Option<&CoordinatorCheck> {
        let user = self.open.get(&job).filter(|user| user.connection.is_reliable() && user.undelivered.is_empty())?;
        Some(&user.check).filter(|check| !check.has_ended() && !check.is_remote())
    }

    /// Checks that a job advances on all of its targets, and schedules the next check.
    pub(super) fn inspect(&mut self, world: &mut World, job: u64) -> CheckOutcome {
        let is_attentive = self.attentive_job(job).is_some();
        let has_slot = |host| self.has_free_slot(host) && !self.shared_hosts.contains(&host);
        let slots: Vec<bool> = (0..world.host_count()).map(has_slot).collect();
        let Some(user) = self.open.get_mut(&job) else { return Ok(()) };
        self.timers.set(world, INSPECTION_INTERVAL, Step::Inspect(job));
        if !is_attentive {
            user.progress = Progress::default();
            return Ok(());
        }

        slots
            .into_iter()
            .enumerate()
            .try_for_each(|(host, has_slot)| user.progress.check(world, &user.check, host, has_slot))
    }

    /// Announces the open jobs again, if the agent on `host` has already acknowledged them.
    pub(super) fn repeat_events(&self, world: &mut World, host: usize) {
        for (job, user) in &self.open {
            if let (Some(call), Some(path)) = (&user.announcement, user.check.judge.path())
                && world.record.model.row(&path.ack(&world.hosts[host].config.name)).is_some()
            {
                Jobs::lock(world).repeat(*job);
                world.ask(host, Ask::new(call.request.clone()).within(crate::traffic::workload::client::TIMEOUT));
            }
        }
    }

    /// Passes an input to a job's coordinator, and carries out the coordinator's outputs.
    pub(super) fn advance(&mut self, world: &mut World, job: u64, input: JobInput) -> CheckOutcome {
        let was_restricted = self.open.get(&job).is_some_and(|user| self.was_restricted(user.host, user.check.began));
        let Some(user) = self.open.get_mut(&job) else { return Ok(()) };
        user.check.was_restricted = was_restricted;
        user.handle(world.now(), input)?;

        while let Some(output) = self.open.get_mut(&job).and_then(|user| user.coordinator.poll_output()) {
            match output {
                Output::Request { id, call } => self.send_request(world, job, id, *call)?,
                Output::Cancel(id) => self.cancel_request(world, job, id),
                Output::Event(event) => self.queue_event(world, job, event)?,
            }
        }

        let Some(user) = self.open.get_mut(&job) else { return Ok(()) };
        user.check.check_idle(world.now())?;
        let Some(outcome) = user.coordinator.outcome() else {
            let due = user.coordinator.poll_timeout().max(world.now());
            if due < user.armed {
                user.armed = due;
                self.timers.set_at(world, due, Step::Input(job, JobInput::Wake));
            }
            return Ok(());
        };

        if !std::mem::replace(&mut user.has_ended, true) {
            user.check.check_outcome(outcome)?;
            self.rollout_counts.count_outcome(outcome);
        }
        // An interrupted job ends without waiting for its user to read the remaining events.
        if outcome == Outcome::Interrupted || user.undelivered.is_empty() {
            self.open.remove(&job);
        }
        Ok(())
    }

    /// Drops a job's user, and leaves the job's session and keys behind.
    pub(super) fn disconnect(&mut self, world: &mut World, job: u64) {
        log_event!(world, event_log::Kind::Client, "the user of job {job} disconnects without cleaning up");
        self.counts.vanished += u64::from(self.open.remove(&job).is_some());
        self.asked.retain(|_, (owner, _)| *owner != job);
    }

    fn send_request(&mut self, world: &mut World, job: u64, id: RequestId, mut call: Call) -> CheckOutcome {
        let Some(user) = self.open.get_mut(&job) else { return Ok(()) };
        let host = user.host;
        user.check.check_request(world.now(), id, &call)?;
        let options = user.check.judge.options();
        let is_rollout = options.max_parallel.is_some() || options.wait_healthy.is_some();
        let is_reminder = user.check.judge.is_reminder(id);
        let starts_batch = is_rollout && !is_reminder && matches!(call.request, Request::Event(_));
        if is_reminder {
            Jobs::lock(world).repeat(job);
        } else if let Request::Event(event::Request::Fire(event)) = &call.request
            && let Some(batch) = user.check.judge.batch_of(event)
        {
            let batch = BTreeSet::from_iter(batch);
            self.gated.check_batch(world, job, &batch)?;
            Jobs::lock(world).intent(job).started.get_or_insert_default().extend(batch);
        }

        if user.interrupt_after == Some(0) {
            self.timers.set(world, Duration::ZERO, Step::Input(job, JobInput::Interrupt));
        }
        user.interrupt_after = user.interrupt_after.and_then(|count| count.checked_sub(1));
        if user.connection.loses(&mut self.rng, world.now()) {
            self.timers.set(world, Duration::from_millis(5), Step::Input(job, JobInput::refused(id)));
            return Ok(());
        }
        if !user.check.is_remote() {
            self.intercept(world, job, &mut call.request);
        }

        if starts_batch {
            // This host is often a target that still waits for its turn.
            self.maybe_leave(world, world.host_count() - 1, 6);
        }

        let token = call.token.clone();
        let ask = Ask::of(call);
        match world.ask(host, if token.is_some() { ask.with_token(token) } else { ask }) {
            Some(number) => drop(self.asked.insert(number, (job, id))),
            None => self.timers.set(world, Duration::from_millis(5), Step::Input(job, JobInput::refused(id))),
        }
        Ok(())
    }

    fn cancel_request(&mut self, world: &mut World, job: u64, id: RequestId) {
        if let Some(user) = self.open.get_mut(&job) {
            user.check.handle_cancel(id);
        }

        let Some((&call, _)) = self.asked.iter().find(|(_, asked)| **asked == (job, id)) else { return };
        self.asked.remove(&call);
        world.forget(call);
    }

    /// Passes the answer to a call to the coordinator that made the call, if any.
    pub(super) fn answer_job(
        &mut self,
        world: &mut World,
        id: CallId,
        open: &OpenCall,
        answer: Answer,
    ) -> CheckOutcome {
        let Some((job, request)) = self.asked.remove(&id) else { return Ok(()) };
        let Some(user) = self.open.get_mut(&job) else { return Ok(()) };
        let (Answer::Reply(reply), false) = (answer, user.connection.loses(&mut self.rng, world.now())) else {
            self.timers.set(world, Duration::from_millis(1), Step::Input(job, JobInput::refused(request)));
            return Ok(());
        };

        self.gated.handle_reply(job, &open.call.request, &reply);
        match &reply {
            Ok(Response::Fired(_)) if !user.check.is_remote() => user.announcement = Some(open.call.clone()),
            Ok(Response::Collected(pieces)) => {
                self.counts.collected += pieces.iter().map(|piece| piece.output.len() as u64).sum::<u64>();
            }
            Ok(Response::KvEntries(read)) => {
                self.counts.read += read.value.iter().map(|entry| entry.value.len() as u64).sum::<u64>();
            }
            _ => {}
        }

        let reply = reply.map_err(|error| RequestError { is_transient: is_transient(&error), text: error.to_string() });
        let input = JobInput::Answer(request, Box::new(reply));
        let Some(delay) = user.connection.delay(&mut self.rng) else { return self.advance(world, job, input) };
        self.timers.set(world, delay, Step::Input(job, input));
        Ok(())
    }

    /// Delivers an event to a job's user, or queues it until the user resumes reading.
    fn queue_event(&mut self, world: &mut World, job: u64, event: CoordinatorEvent) -> CheckOutcome {
        let Some(user) = self.open.get_mut(&job) else { return Ok(()) };
        log_event!(world, event_log::Kind::Client, "job {job}: {event:?}");
        user.check.check_event(world, &event)?;
        self.gated.handle_event(world.now(), job, &event);
        if let (CoordinatorEvent::Session(_), Some(path)) = (&event, user.check.judge.path()) {
            Jobs::lock(world).session_created(job, path.clone());
        }

        let is_behind = !user.undelivered.is_empty();
        let takes_break = !is_behind && user.is_slow && self.rng.one_in(15);
        if takes_break {
            let longest = Duration::from_secs(*self.rng.pick(&[1, 3, 3, 6, 30]));
            let pause = self.rng.duration(Duration::from_millis(10), longest);
            self.timers.set(world, pause, Step::Resume(job));
        }
        if is_behind || takes_break {
            user.undelivered.push_back(event);
            return Ok(());
        }

        user.handle(world.now(), JobInput::Told)?;
        self.deliver_event(world, job, &event)
    }

    /// Delivers the queued events when a user resumes reading.
    pub(super) fn resume_user(&mut self, world: &mut World, job: u64) -> CheckOutcome {
        let Some(user) = self.open.get_mut(&job) else { return Ok(()) };
        for event in std::mem::take(&mut user.undelivered) {
            self.deliver_event(world, job, &event)?;
            self.advance(world, job, JobInput::Told)?;
        }
        Ok(())
    }

    fn deliver_event(&mut self, world: &World, job: u64, event: &CoordinatorEvent) -> CheckOutcome {
        match event {
            CoordinatorEvent::Acknowledged(_) => self.counts.acknowledged += 1,
            CoordinatorEvent::Ended { .. } => self.counts.ended += 1,
            CoordinatorEvent::Finished(_) => self.counts.finished += 1,
            CoordinatorEvent::Failed(_) => self.counts.failed += 1,
            _ => {}
        }
        self.rollout_counts.count_event(event);

        self.check_controls(world, job, event)?;
        let outcome = Jobs::lock(world).handle_event(world, job, event);
        outcome.map_err(|why| violation!("exec/job-correct", [], "job {job}: {why}"))
    }
}
