//! A client that speaks the remote execution protocol directly, as a third-party implementation would. It does not use
//! Lictor's coordinator.
//!
//! The client writes valid and invalid jobs, each addressed to a single agent ([`order`]). It then checks how that
//! agent runs the job ([`job`], [`result`], [`stream`]). It also tests the agents' inboxes ([`inbox`]).

mod inbox;
mod job;
mod order;
mod peer;
mod result;
mod stream;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use lictor_core::api::session::{self, NewSession, Ttl};
use lictor_core::api::{Request, Response};
use lictor_core::config::Config;
use lictor_core::exec::JobEvent;
use lictor_core::exec::child::Action;
use lictor_core::exec::layout::JobPath;
use lictor_core::id::{CallId, SessionId};
use lictor_core::io::{CheckResult, CheckRun, Notice};
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, Envelope, ExecMessage};
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use crate::check::{CheckOutcome, Checker};
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::require;
use crate::stats::counts;
use crate::workload::exec::{connects_to, session_of};
use inbox::Drill;
use job::Job;
use order::{HEALTHY_HOST, Order};

/// The interval at which the client acts.
pub(super) const TICK: Duration = Duration::from_millis(40);
/// The name of the sessions that this client creates. These sessions are never renewed.
const SESSION_NAME: &str = "Raw Exec";
/// The number of jobs in a run. `DRILLS` is the number of inbox tests. Both are totals across all datacenters.
const JOBS: usize = 14;
const DRILLS: usize = 2;
/// An upper bound on the lifetime of a job's session. The session lasts longer only if faults delay its expiry.
const LIFETIME: Duration = Duration::from_secs(45);

/// The agents' settings for the direct stream.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Settings {
    direct_after: u64,
    inbox_bytes: usize,
}

impl Settings {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        Self {
            direct_after: *rng.pick(&[0, 0, 0, 8 << 10, 64 << 10]),
            inbox_bytes: *rng.pick(&[0, 96 << 10, 256 << 10, 4 << 20]),
        }
    }

    pub(super) fn configure(self, host: usize, config: &mut Config) {
        (config.exec.direct_after, config.exec.inbox_bytes) = (self.direct_after, self.inbox_bytes);
        config.exec.direct_rate = stream::RATE;
        order::configure(host, config);
    }
}

counts! {
    /// Counts of the raw client's work.
    Tested {
        /// Jobs for which an agent wrote a result.
        results: "raw jobs with a result",
        /// Messages sent by real agents to the mock agent that collects job output.
        messages: "messages to a mock inbox",
        /// Acknowledgements of command output that the mock agents received from a collector's inbox.
        acks: "acknowledgements to mock senders",
    }
}

/// The state of the client.
#[derive(Debug)]
pub(super) struct Client {
    rng: Rng,
    jobs: BTreeMap<SessionId, Job>,
    /// The open calls, each with its job. A call that creates a session has no job yet.
    calls: BTreeMap<CallId, Option<SessionId>>,
    drill: Option<Drill>,
    drills: usize,
    pub(super) is_stopped: bool,
    pub(super) counts: Tested,
}

/// A shared handle to the client that submits jobs without a coordinator. The workload holds one clone, and a checker
/// uses another to observe the agents' steps.
#[derive(Clone, Debug)]
pub(super) struct Raw(Arc<Mutex<Client>>);

impl Raw {
    pub(super) fn new() -> Self {
        let (rng, jobs, calls, counts) = (Rng::seeded(0), BTreeMap::new(), BTreeMap::new(), Tested::default());
        Self(Arc::new(Mutex::new(Client { rng, jobs, calls, drill: None, drills: 0, is_stopped: false, counts })))
    }

    pub(super) fn client(&self) -> MutexGuard<'_, Client> {
        self.0.lock().expect("a panic should end the run")
    }
}

/// Returns the health check result on `host` for the service that rollouts wait for. The check passes only on
/// `HEALTHY_HOST`. Returns `None` for any other check.
pub(super) fn check_result(host: usize, run: &CheckRun) -> Option<CheckResult> {
    let result = if host == HEALTHY_HOST { CheckResult::Connected } else { CheckResult::TimedOut };
    connects_to(run, order::CHECK_ADDRESS).then_some(result)
}

impl Client {
    pub(super) fn begin(&mut self, world: &World) {
        self.rng = world.rng("rollouts", 2);
    }

    /// Starts and continues jobs and inbox tests. Returns whether the client has more to do.
    pub(super) fn tick(&mut self, world: &mut World) -> Result<bool, String> {
        let (rng, now) = (&mut self.rng, world.now());
        let (mut is_busy, datacenters) = (false, world.plan.datacenter.as_ref().map_or(1, |place| place.datacenters));
        for job in self.jobs.values_mut().filter(|job| !job.is_over && now < job.created_at + LIFETIME) {
            is_busy = true;
            job.tick(world, rng)?;
            if !job.is_destroyed && now > job.created_at + Duration::from_secs(2) && rng.one_in(150) {
                let call = world.ask(job.host, destroy(job.order.session));
                self.calls.extend(call.map(|call| (call, Some(job.order.session))));
            }
        }
        if let Some(drill) = &mut self.drill {
            drill.tick(world, rng)?;
        }
        if let Some(drill) = self.drill.take_if(|drill| drill.is_over) {
            drill.calls().for_each(|call| world.forget(call));
        }
        // The hosts with the gated service get more than their share.
        let hosts = if rng.one_in(3) { world.host_count().min(2) } else { world.host_count() };
        let host = rng.below(hosts as u64) as usize;
        let is_ready = !self.is_stopped && world.agent(host).is_some() && world.leader().is_some();
        if is_ready && self.jobs.len() < JOBS / datacenters && world.hosts[host].config.exec.enabled && rng.one_in(20) {
            let ttl = Ttl { text: "15s".to_owned(), nanos: 15_000_000_000 };
            let (name, behavior, checks) = (SESSION_NAME.to_owned(), "delete".to_owned(), Some(Vec::new()));
            let new = NewSession { name, behavior, checks, ttl, lock_delay: Duration::ZERO, ..NewSession::default() };
            self.calls.extend(world.ask(host, Ask::new(session::Request::Create(new))).map(|call| (call, None)));
        }
        // With access control, a call may wait for its token, so the order of the inputs is unknown.
        let may_test =
            self.drill.is_none() && self.drills < DRILLS / datacenters && !world.hosts[host].config.acl.is_on();
        if is_ready && may_test && rng.one_in(100) {
            (self.drill, self.drills) = (Some(Drill::new(world, rng, host)), self.drills + 1);
        }
        Ok(is_busy || !self.is_stopped || self.drill.is_some() || !self.calls.is_empty())
    }

    pub(super) fn handle_answer(
        &mut self,
        world: &mut World,
        id: CallId,
        call: &OpenCall,
        answer: &Answer,
    ) -> CheckOutcome {
        if let Some(drill) = &mut self.drill {
            drill.handle_answer(world, id, answer)?;
        }
        let (Some(session), Answer::Reply(Ok(response))) = (self.calls.remove(&id), answer) else { return Ok(()) };
        let job = match (session.and_then(|session| self.jobs.get_mut(&session)), response) {
            (Some(job), _) if matches!(call.call.request, Request::Session(_)) => {
                (job.is_destroyed, job.progress_at) = (true, world.now());
                return Ok(());
            }
            (Some(job), Response::Done(true)) => job,
            (Some(job), Response::Fired(_)) => {
                (job.is_fired, job.progress_at) = (true, world.now());
                job
            }
            (None, Response::SessionCreated(session)) => {
                let (order, requests) = Order::draw(&mut self.rng, *session, call.host, &world.hosts[call.host].config);
                self.jobs.entry(*session).or_insert(Job::new(world, call.host, order, requests))
            }
            _ => return Ok(()),
        };
        let next = job.requests.pop_front().and_then(|request| world.ask(job.host, Ask::new(request)));
        self.calls.extend(next.map(|call| (call, Some(job.order.session))));
        Ok(())
    }

    /// Checks an agent's action on a child process of a raw job, which is a job submitted without a coordinator.
    /// Returns `Ok(false)` if the process does not belong to such a job.
    pub(super) fn handle_child(&mut self, world: &World, host: usize, action: &Action) -> Result<bool, String> {
        let job = match action {
            Action::Start { env, .. } => session_of(env).and_then(|session| self.jobs.get_mut(&session)),
            Action::Read { id, .. } | Action::Discard { id } | Action::Signal { id, .. } => {
                self.jobs.values_mut().find(|job| job.runs(host, *id))
            }
        };
        job.map_or(Ok(false), |job| job.handle_child(world, host, action).map(|()| true))
    }

    /// Checks a notice. Returns whether it concerns a raw job.
    pub(super) fn handle_notice(&mut self, world: &World, host: usize, notice: &Notice) -> Result<bool, String> {
        let Notice::Exec(event) = notice else { return Ok(false) };
        let (path, is_warning) = describe(event);
        let shown = event.to_string();
        require!(
            event.is_warning() == is_warning && path.is_none_or(|it| shown.contains(&it.to_string())),
            "rollouts/notices",
            [Host(host)],
            "{event:?} is logged as {shown:?} (warning: {})",
            event.is_warning()
        );
        let Some(job) = path.and_then(|path| self.jobs.get_mut(&path.session())) else { return Ok(false) };
        self.counts.results += u64::from(matches!(event, JobEvent::Ended { .. }));
        job.handle_notice(world, host, event).map(|()| true)
    }

    pub(super) fn handle_stop(&mut self, host: usize) {
        self.active(host).for_each(Job::handle_stop);
        self.drill.iter_mut().for_each(|drill| drill.is_over |= drill.host == host);
    }

    fn active(&mut self, host: usize) -> impl Iterator<Item = &mut Job> {
        self.jobs.values_mut().filter(move |job| job.host == host && !job.is_over)
    }

    /// Returns a host on which a job is waiting at its health gate.
    pub(super) fn gated_host(&self) -> Option<usize> {
        self.jobs.values().find(|job| !job.is_over && job.awaits_health()).map(|job| job.host)
    }
}

fn destroy(session: SessionId) -> Ask {
    Ask::new(session::Request::Destroy { id: session.to_string() })
}

/// Returns the job of a notice, and whether the notice needs an operator's attention.
const fn describe(event: &JobEvent) -> (Option<&JobPath>, bool) {
    match event {
        JobEvent::Disabled => (None, false),
        JobEvent::InvalidEvent { .. } => (None, true),
        JobEvent::Known { place }
        | JobEvent::NoJob { place }
        | JobEvent::TooLate { place }
        | JobEvent::Started { place, .. }
        | JobEvent::Uncollected { place }
        | JobEvent::Ended { place, .. } => (Some(place), false),
        JobEvent::TooMany { place, .. }
        | JobEvent::Unread { place, .. }
        | JobEvent::Malformed { place, .. }
        | JobEvent::Failed { place, .. }
        | JobEvent::GaveUp { place, .. }
        | JobEvent::Truncated { place, .. }
        | JobEvent::Lost { place, .. } => (Some(place), true),
    }
}

impl Checker for Raw {
    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.client().active(host).for_each(|job| job.handle_step(world));
        Ok(())
    }

    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.client().active(host).try_for_each(|job| job.check_step(world))
    }

    fn handle_message(&mut self, world: &mut World, _: usize, envelope: &Envelope) -> CheckOutcome {
        let Body::Exec(message) = &envelope.body else { return Ok(()) };
        let client = &mut *self.client();
        if let Some(job) = client.jobs.get_mut(&SessionId(envelope.to.0)) {
            client.counts.messages += 1;
            return job.handle_message(world, message);
        }
        if let (ExecMessage::Ack(ack), Some(drill)) = (message, &mut client.drill) {
            client.counts.acks += u64::from(drill.handle_ack(envelope.to, ack));
        }
        Ok(())
    }
}
