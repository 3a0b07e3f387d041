//! Checks how an agent runs a raw job, which is a job submitted without a coordinator. The checks cover the agent's
//! notices, signals, output and result.
//!
//! Faults cannot affect the deadline checks, because each deadline is measured on the agent's clock and checked in the
//! step in which it expires.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use lictor_core::api::Request;
use lictor_core::exec::JobEvent;
use lictor_core::exec::child::{Action, Ended, Event, Signal};
use lictor_core::id::{PeerId, RunId};
use lictor_core::io::{Incoming, Input};
use lictor_core::rng::Rng;
use lictor_core::rpc::{ExecMessage, OutputAck};
use lictor_core::time::{Duration, Instant};

use super::order::{HEALTHY_HOST, OUTPUT_BYTES, Order, Verdict};
use super::peer::{self, local_time};
use super::stream::{STORE_BUFFER_BYTES, STREAM_BUFFER_BYTES, Sent, Stream};
use crate::check::CheckOutcome;
use crate::check::exec::interference::{is_cut_short, is_rewritten, is_undisturbed, is_valid_reason, may_be_denied};
use crate::kernel::World;
use crate::kernel::rng::RngExt as _;
use crate::require;
use crate::tally::exempts;

/// The time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(5);
/// The time that an agent may take for its next step in a fault-free period.
const PATIENCE: Duration = Duration::from_secs(6);

/// Returns the notice that an agent appends when it truncates a command's output at `OUTPUT_BYTES`.
pub(super) fn truncation_notice() -> String {
    format!("\n[lictor: the output is cut off here, after {OUTPUT_BYTES} bytes]\n")
}

/// An input that the agent has yet to handle.
#[derive(Debug)]
enum Fed {
    Child(Event),
    Ack(OutputAck),
}

/// The command of a job. Times use the agent's clock.
#[derive(Debug, Default)]
pub(super) struct Command {
    id: RunId,
    pub(super) started_at: Instant,
    /// The number of bytes that the agent has allowed the command to write.
    credit: usize,
    pub(super) is_discarded: bool,
    pub(super) terminated_at: Option<Instant>,
    is_killed: bool,
    pub(super) end: Option<(Instant, Ended)>,
}

/// A job that is submitted without a coordinator, and all observations about that job.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) order: Order,
    pub(super) host: usize,
    pub(super) node: String,
    /// The requests that have not been sent yet.
    pub(super) requests: VecDeque<Request>,
    pub(super) is_fired: bool,
    pub(super) created_at: Instant,
    /// The time at which the job last made progress. The destruction of the job's session counts as progress.
    pub(super) progress_at: Instant,
    pub(super) is_destroyed: bool,
    /// The agent process that decided whether to run the job, identified by its generation (its start count). `None`
    /// until the agent has decided.
    decided_by: Option<u64>,
    pub(super) is_over: bool,
    is_lost: bool,
    pub(super) command: Option<Command>,
    /// The command's output. Each time the command writes, the new length of `output` and the current time are added to
    /// `writes`.
    pub(super) output: Vec<u8>,
    pub(super) writes: Vec<(usize, Instant)>,
    pub(super) command_ended_at: Instant,
    /// The reason given in the agent's `Failed` notice, if any. `gave_up` holds the reason from the `GaveUp` notice.
    pub(super) failure: Option<String>,
    pub(super) gave_up: Option<String>,
    pub(super) is_truncated: bool,
    /// The length of each output chunk in the KV store, in order. The list stops at the first missing chunk.
    stored: Vec<usize>,
    /// The output chunks that the agent has streamed to the mock receiver, keyed by chunk number. The receiver has
    /// acknowledged all chunks with a number below `taken`.
    pub(super) streamed: BTreeMap<u32, Bytes>,
    pub(super) taken: u32,
    /// The sequence number of the next output chunk that the mock receiver expects.
    have: u32,
    silent_until: Instant,
    has_fallen_back: bool,
    fed: Option<Fed>,
    /// The model of the direct stream. It is present only while the agent's state can be predicted exactly.
    stream: Option<Stream>,
    sent: Vec<Sent>,
}

impl Job {
    pub(super) fn new(world: &World, host: usize, order: Order, requests: Vec<Request>) -> Self {
        Self {
            order,
            host,
            node: world.hosts[host].config.name.clone(),
            requests: requests.into(),
            is_fired: false,
            created_at: world.now(),
            progress_at: world.now(),
            is_destroyed: false,
            decided_by: None,
            is_over: false,
            is_lost: false,
            command: None,
            output: Vec::new(),
            writes: Vec::new(),
            command_ended_at: Instant::NEVER,
            failure: None,
            gave_up: None,
            is_truncated: false,
            stored: Vec::new(),
            streamed: BTreeMap::new(),
            taken: 0,
            have: 0,
            silent_until: Instant::ZERO,
            has_fallen_back: false,
            fed: None,
            stream: None,
            sent: Vec::new(),
        }
    }

    pub(super) const fn peer(&self) -> PeerId {
        PeerId(self.order.session.0)
    }

    pub(super) fn runs(&self, host: usize, id: RunId) -> bool {
        self.host == host && !self.is_over && self.command.as_ref().is_some_and(|command| command.id == id)
    }

    /// Returns whether the job is waiting at its health gate: the command has succeeded, and the gate has not timed
    /// out.
    pub(super) fn awaits_health(&self) -> bool {
        let end = self.command.as_ref().and_then(|command| command.end.as_ref());
        let has_succeeded = matches!(end, Some((_, Ended::Exited { code: Some(0) })));
        has_succeeded && self.order.health_timeout.is_some() && self.gave_up.is_none()
    }

    /// Records that the job's agent has stopped. If the agent had not acknowledged the job yet, the job may still run
    /// after a restart.
    pub(super) fn handle_stop(&mut self) {
        self.is_over |= self.decided_by.is_some();
    }

    /// Checks that the job is making progress. Then sends the agent its next input, unless the previous input is still
    /// pending.
    pub(super) fn tick(&mut self, world: &mut World, rng: &mut Rng) -> CheckOutcome {
        while let Some((_, chunk)) = self.stored_chunk(world, self.stored.len() as u32) {
            self.stored.push(chunk.len());
            self.progress_at = if self.is_destroyed { self.progress_at } else { world.now() };
        }
        // With access control, the event travels by gossip, which may miss an agent.
        let is_due =
            self.is_fired && !self.is_lost && (self.decided_by.is_some() || !world.hosts[self.host].config.acl.is_on());
        let is_quiet = self.command.is_some() && !self.is_destroyed && !self.is_finishing();
        let limit = if is_quiet { self.order.wait + PATIENCE } else { PATIENCE };
        // After a fallback, the chunks in the store follow a gap.
        require!(
            !is_due
                || self.has_fallen_back
                || world.now() < self.progress_at + limit
                || exempts("rollouts/job-progresses", !is_undisturbed(world, self.created_at)),
            "rollouts/job-progresses",
            [Host(self.host)],
            "{} has done nothing for {limit:?} about the job {:?}, although there are no faults",
            self.node,
            self.order
        );
        if self.fed.is_some() || world.agent(self.host).is_none() {
            return Ok(());
        }
        let Some(id) = self.command.as_ref().map(|command| command.id) else { return Ok(()) };
        if rng.one_in(2) {
            if let Some(ack) = self.draw_ack(world.now(), rng, id) {
                peer::send(world, self.peer(), self.host, ExecMessage::Ack(ack));
                self.fed = Some(Fed::Ack(ack));
            }
        } else if let Some(event) = self.draw_event(world.now(), rng) {
            world.feed(self.host, Input::Child { id, event: event.clone() });
            self.fed = Some(Fed::Child(event));
        }
        Ok(())
    }

    /// Returns whether the job is in its last step, in which the agent writes the remaining output and the exit code to
    /// the store.
    fn is_finishing(&self) -> bool {
        self.command_ended_at != Instant::NEVER && self.streamed.is_empty() && self.order.health_timeout.is_none()
    }

    fn draw_ack(&mut self, now: Instant, rng: &mut Rng, run: RunId) -> Option<OutputAck> {
        let end = self.streamed.keys().next_back()? + 1;
        if now < self.silent_until || self.has_fallen_back || self.is_lost || self.taken == end {
            return None;
        }
        if rng.one_in(8) {
            self.silent_until = now + Duration::from_millis(*rng.pick(&[350, 700, 1_100, 1_100, 2_100, 5_500]));
        }
        let room = *rng.pick(&[4 << 10, 20_000, 32 << 10, 64 << 10, 512 << 10, 512 << 10]);
        if rng.one_in(16) {
            return Some(OutputAck { inbox: rng.uuid(), run, open: rng.one_in(2), taken: end, have: end, room });
        }
        let open = !rng.one_in(40);
        if open {
            self.have = if rng.one_in(2) { end } else { rng.between(self.have.into(), end.into()) as u32 };
            self.taken =
                if rng.one_in(2) { self.have } else { rng.between(self.taken.into(), self.have.into()) as u32 };
        }
        Some(OutputAck { inbox: self.order.session.0, run, open, taken: self.taken, have: self.have, room })
    }

    fn draw_event(&mut self, now: Instant, rng: &mut Rng) -> Option<Event> {
        let command = self.command.as_ref().filter(|command| command.end.is_none())?;
        let left = if command.is_discarded { 0 } else { self.order.output_bytes - self.output.len() };
        let end = match &self.order.after_terminate {
            _ if command.is_killed => Some(Ended::Exited { code: None }),
            end if command.terminated_at.is_some() => end.clone(),
            // A command may stay silent for a while before it exits.
            _ => self.order.end.clone().filter(|_| left == 0 && rng.one_in(6)),
        };
        if let Some(end) = end {
            self.command_ended_at = now;
            return Some(Event::Ended(end));
        }
        let wanted = *rng.pick(&[7, 4_096, 5_000, 32 << 10, 100_000, 100_000]);
        let from = self.output.len();
        let length = left.min(command.credit - from).min(wanted);
        if length == 0 {
            return None;
        }
        self.output.resize(from + length, b'a' + (self.writes.len() % 26) as u8);
        self.writes.push((self.output.len(), now));
        Some(Event::Wrote(Bytes::copy_from_slice(&self.output[from..])))
    }

    /// Keeps the model in sync with the agent after a simulation step. Once the agent has processed the input that was
    /// last sent to it, applies the same input to the model.
    pub(super) fn handle_step(&mut self, world: &World) {
        let (now, peer) = (local_time(world, self.host), self.peer());
        let Some(command) = &mut self.command else { return };
        let is_own = |input: &Incoming| matches!(input, Incoming::Input(Input::Child { id, .. }) if *id == command.id);
        let is_queued = |_: &mut Fed| {
            world.hosts[self.host].inbox.iter().any(is_own) || peer::is_queued(world, self.host, |from| from == peer)
        };
        let Some(fed) = self.fed.take_if(|fed| !is_queued(fed)) else { return };
        // The order of an input and a timeout within one step is not specified.
        self.stream.take_if(|stream| stream.due() <= now);
        if let Fed::Child(Event::Ended(end)) = &fed {
            command.end = Some((now, end.clone()));
            self.is_over |= self.is_lost;
            self.progress_at = world.now();
            // The end of a health gate is not observable, and it decides when the rest of the output is sent.
            self.stream.take_if(|_| self.order.health_timeout.is_some());
        }
        let Some(stream) = &mut self.stream else { return };
        match fed {
            Fed::Child(Event::Wrote(bytes)) => {
                let excess = self.output.len().saturating_sub(OUTPUT_BYTES);
                stream.write(now, bytes.len() - excess + if excess > 0 { truncation_notice().len() } else { 0 });
            }
            Fed::Child(Event::Ended(_)) => stream.has_ended = true,
            Fed::Ack(ack) if ack.inbox == self.order.session.0 => stream.acknowledge(now, &ack),
            Fed::Ack(_) => {}
        }
    }

    /// Checks a message on the direct stream.
    pub(super) fn handle_message(&mut self, world: &World, message: &ExecMessage) -> CheckOutcome {
        let (source, sent) = match message {
            ExecMessage::Piece { source, number, bytes } => {
                let before = self.streamed.insert(*number, bytes.clone());
                let is_same = before.is_none_or(|before| before == *bytes);
                require!(is_same, "rollouts/stream", [Host(self.host)], "chunk {number} was resent with other output");
                (source, Some((*number, bytes.len())))
            }
            ExecMessage::AckRequest(source) => (source, None),
            ExecMessage::Ack(_) => return Ok(()),
        };
        (self.taken, self.have) = (self.taken.max(source.first), self.have.max(source.first));
        self.progress_at = if self.is_destroyed { self.progress_at } else { world.now() };
        self.sent.push(sent);
        let threshold = world.hosts[self.host].config.exec.direct_after as usize;
        let stored: usize = (0..source.first).filter_map(|at| self.stored_chunk(world, at)).map(|it| it.1.len()).sum();
        require!(
            (source.inbox, &source.node) == (self.order.session.0, &self.node)
                && self.streamed.keys().next() == Some(&source.first)
                && stored >= threshold
                && !self.has_fallen_back,
            "rollouts/stream",
            [Host(self.host)],
            "{source:?} sent {sent:?} on the direct stream after storing {stored} bytes (threshold: {threshold}, \
             stream closed: {})",
            self.has_fallen_back
        );
        Ok(())
    }

    /// Expects the job's original verdict again if the `ack` key that should have suppressed the job was removed.
    fn follow_acknowledgement(&mut self, world: &World) {
        if let Verdict::Known(otherwise) = &self.order.verdict
            && is_rewritten(&world.record.model, self.order.session)
        {
            self.order.verdict = (**otherwise).clone();
            self.is_fired = false;
        }
    }

    /// Checks an action for the job's command.
    pub(super) fn handle_child(&mut self, world: &World, host: usize, action: &Action) -> CheckOutcome {
        self.follow_acknowledgement(world);
        let (now, order) = (local_time(world, host), &self.order);
        if let Action::Start { id, order: started, credit, env } = action {
            let usual = [("LICTOR_NODE_NAME", self.node.clone()), ("LICTOR_JOB_ID", order.session.to_string())];
            let usual = usual.map(|(name, value)| (name.to_owned(), value));
            let is_right = matches!(&order.verdict, Verdict::Run(command, variables)
                if command == started && env.iter().eq(usual.iter().chain(variables)));
            require!(
                is_right && host == self.host && self.command.is_none() && *credit == STORE_BUFFER_BYTES,
                "rollouts/command-intact",
                [Host(host)],
                "the job {order:?} for {} led to {action:?} (earlier start: {:?})",
                self.node,
                self.command
            );
            self.command = Some(Command { id: *id, started_at: now, credit: *credit, ..Command::default() });
            let streams_all = order.has("Inbox") && world.hosts[host].config.exec.direct_after == 0;
            self.stream = streams_all.then(|| Stream::new(now, order.wait));
            return Ok(());
        }
        let Some(command) = &mut self.command else { return Ok(()) };
        let is_allowed = match action {
            Action::Read { bytes, .. } => {
                command.credit += bytes;
                *bytes > 0 && !command.is_discarded
            }
            Action::Discard { .. } => {
                command.is_discarded = true;
                self.is_lost || self.output.len() > OUTPUT_BYTES
            }
            Action::Signal { signal: Signal::Terminate, .. } => {
                let has_expired = order.timeout.is_some_and(|timeout| command.started_at + timeout <= now);
                let has_reason = has_expired || self.is_lost || world.hosts[host].is_stopping();
                command.terminated_at.replace(now).is_none() && has_reason
            }
            _ => {
                !std::mem::replace(&mut command.is_killed, true)
                    && command.terminated_at.is_some_and(|at| at + GRACE <= now)
            }
        };
        require!(
            is_allowed && command.end.as_ref().is_none_or(|(at, _)| *at == now),
            "rollouts/command-control",
            [Host(host)],
            "{} requested {action:?} at {now} without a reason, for {command:?} of the job {order:?}",
            self.node
        );
        Ok(())
    }

    /// Checks a notice about the job.
    pub(super) fn handle_notice(&mut self, world: &World, host: usize, event: &JobEvent) -> CheckOutcome {
        self.follow_acknowledgement(world);
        let (order, generation) = (&self.order, world.hosts[host].generation);
        let has_faults = !is_undisturbed(world, self.created_at);
        let has_ended = is_cut_short(&world.record.model, order.session);
        let is_accepted = matches!(order.verdict, Verdict::Run(..) | Verdict::Refuse);
        let end = self.command.as_ref().and_then(|command| command.end.as_ref());
        // An agent remembers a job until it restarts, so it ignores a second event.
        let is_first = self.decided_by != Some(generation);
        let is_true = match event {
            JobEvent::Known { .. } => true,
            JobEvent::Unread { .. } => is_first && (has_faults || may_be_denied(world, host)),
            JobEvent::NoJob { .. } => is_first && (has_ended || order.verdict == Verdict::Missing),
            JobEvent::Malformed { why, .. } => is_first && order.verdict == Verdict::Malformed(why.clone()),
            JobEvent::TooLate { .. } => is_first && has_ended,
            JobEvent::Started { order: command, .. } => {
                matches!(&order.verdict, Verdict::Run(own, _) if own == command)
            }
            JobEvent::Failed { reason, .. } => match (&order.verdict, end) {
                (Verdict::Refuse, _) => !reason.is_empty() && self.failure.is_none(),
                (_, Some((_, Ended::Failed { reason: own }))) => reason == own,
                _ => false,
            },
            JobEvent::GaveUp { .. } => self.gave_up.is_none() && self.may_give_up(world),
            JobEvent::Truncated { limit, .. } => {
                *limit == OUTPUT_BYTES as u64 && self.output.len() > OUTPUT_BYTES && !self.is_truncated
            }
            JobEvent::Uncollected { .. } => order.has("Inbox") && !self.has_fallen_back,
            JobEvent::Lost { place, why } => is_valid_reason(world, host, place.session(), why),
            JobEvent::Ended { .. } => is_accepted,
            _ => false,
        };
        require!(
            is_true && host == self.host,
            "rollouts/notices",
            [Host(host)],
            "the notice {event:?} does not apply to the job {order:?} for {}, whose command is {:?}",
            self.node,
            self.command
        );
        match event {
            // A second event also causes this notice, possibly while the agent is still reading the job for the first
            // event. The notice therefore does not show that the agent has decided on the job.
            JobEvent::Known { .. } => {
                self.is_over |= matches!(order.verdict, Verdict::Known(_));
                return Ok(());
            }
            JobEvent::Started { .. } => {}
            JobEvent::Failed { reason, .. } => self.failure = Some(reason.clone()),
            JobEvent::GaveUp { reason, .. } => self.gave_up = Some(reason.clone()),
            JobEvent::Truncated { .. } => self.is_truncated = true,
            JobEvent::Uncollected { .. } => self.has_fallen_back = true,
            JobEvent::Lost { .. } if self.command.is_some() && end.is_none() => {
                (self.is_lost, self.stream) = (true, None);
            }
            JobEvent::Ended { code, .. } => {
                self.check_result(world, *code)?;
                self.is_over = true;
            }
            _ => self.is_over = true,
        }
        // After a restart, a second event may start a job that the first did not.
        self.is_over &= !matches!(event, JobEvent::Started { .. });
        (self.decided_by, self.progress_at) = (Some(generation), world.now());
        Ok(())
    }

    /// Returns whether the command received SIGTERM after its timeout had expired.
    pub(super) fn has_timed_out(&self) -> bool {
        let Some(Command { started_at, terminated_at: Some(at), .. }) = self.command else { return false };
        self.order.timeout.is_some_and(|timeout| started_at + timeout <= at)
    }

    /// Returns whether the agent may report a timeout or an unhealthy service.
    fn may_give_up(&self, world: &World) -> bool {
        let Some(Command { end: Some((ended_at, end)), .. }) = &self.command else { return false };
        let host = &world.hosts[self.host];
        // With access control, the agent's token may be unable to read the service in the catalog.
        let must_pass = self.host == HEALTHY_HOST && is_undisturbed(world, self.created_at) && !host.config.acl.is_on();
        let gate = self.order.health_timeout.filter(|_| *end == Ended::Exited { code: Some(0) });
        let is_late = |limit| *ended_at + limit <= local_time(world, self.host) && !must_pass;
        self.has_timed_out() || gate.is_some_and(|limit| host.is_stopping() || is_late(limit))
    }

    /// Checks the agent after a step. The agent must have performed all due actions, and must have scheduled a wake-up
    /// for the next deadline.
    pub(super) fn check_step(&mut self, world: &World) -> CheckOutcome {
        let (now, sent) = (local_time(world, self.host), std::mem::take(&mut self.sent));
        let (Some(command), Some(agent)) = (&self.command, world.agent(self.host)) else { return Ok(()) };
        let mut due = match (&command.end, command.terminated_at) {
            (None, None) if self.is_lost => now,
            (None, None) => self.order.timeout.map_or(Instant::NEVER, |timeout| command.started_at + timeout),
            (None, Some(at)) if !command.is_killed => at + GRACE,
            (Some((at, Ended::Exited { code: Some(0) })), None)
                if self.host != HEALTHY_HOST && self.gave_up.is_none() =>
            {
                self.order.health_timeout.map_or(Instant::NEVER, |limit| *at + limit)
            }
            _ => Instant::NEVER,
        };
        self.stream.take_if(|stream| stream.is_late(now));
        let is_writing = command.end.is_none() && !command.is_discarded;
        if let Some(stream) = &mut self.stream {
            let expected = stream.send(now);
            let credit = STREAM_BUFFER_BYTES + stream.acknowledged_bytes;
            require!(
                sent == expected
                    && stream.has_failed == self.has_fallen_back
                    && (command.credit == credit || !is_writing || !stream.is_open() || stream.has_failed),
                "rollouts/stream",
                [Host(self.host)],
                "at {now}, {} sent the chunks {sent:?}, expected {expected:?} (fallback: {}, {command:?}, {stream:?})",
                self.node,
                self.has_fallen_back
            );
            if stream.has_failed {
                self.stream = None;
            } else if stream.is_open() {
                due = due.min(stream.due());
            }
        }
        require!(
            now < due && agent.poll_timeout().unwrap_or(Instant::NEVER) <= due,
            "rollouts/deadlines",
            [Host(self.host)],
            "at {now}, {} is not acting on the deadline {due} of {command:?} in the job {:?}",
            self.node,
            self.order
        );
        if !self.order.has("Inbox") {
            let stored = (self.stored.len() as u32..).map_while(|number| self.stored_chunk(world, number));
            let stored = stored.map(|(_, chunk)| chunk.len()).sum::<usize>() + self.stored.iter().sum::<usize>();
            require!(
                command.credit <= stored + STORE_BUFFER_BYTES,
                "rollouts/command-control",
                [Host(self.host)],
                "{command:?} may write too much, because only {stored} bytes are stored"
            );
        }
        Ok(())
    }
}
