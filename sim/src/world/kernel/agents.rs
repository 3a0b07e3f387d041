//! Drives the simulated agents: delivers their inputs, runs their steps, and performs their outputs.

use std::net::SocketAddr;

use bytes::Bytes;
use lictor_core::agent::Agent;
use lictor_core::api::{Completion, Request};
use lictor_core::id::CallId;
use lictor_core::io::{self, Input, Notice, Output, PoolEvent, ServerEvent, SnapshotEvent};
use lictor_core::protocol::Protocol;
use lictor_core::raft::{self, MessageKind};
use lictor_core::rpc::{Body, SentCall};
use lictor_core::time::Instant;
use lictor_core::wire::{self, Content, HEADER_BYTES, Malformed};

use super::aims::{Moment, Trigger};
use super::disturbances::Channel;
use super::fault::IMPOSTOR;
use super::host::{DISCOVERY_PROGRAM, Host, host_at, host_named};
use super::messages::MessageType;
use super::remote::datacenter_at;
use super::trace::Mark;
use super::workload::CheckRunEvent;
use super::{Answer, CheckOutcome, Event, Packet, World};
use crate::world::event_log;
use crate::world::event_log::name;
use crate::{require, violation};

/// The threshold at which a fault phase counts as long, in milliseconds. In a long fault phase, agents can be cut off
/// for minutes.
const LONG_MS: u64 = 300_000;

/// The limit for detecting a busy loop. An agent may take at most this many steps at one instant without receiving
/// input.
const MAX_IDLE_STEPS: u32 = 100_000;

impl World {
    /// Adds an input to an agent's inbox. The agent processes the input after a short delay, or when its paused host
    /// resumes.
    #[doc(hidden)]
    pub fn feed(&mut self, host: usize, input: Input) {
        self.hosts[host].inbox.push(input);
        self.schedule_run(host);
    }

    /// Returns whether an agent may have woken a blocking query but not evaluated it yet. While this is true, the
    /// checkers do not report missed wake-ups.
    ///
    /// Such a query waits in the agent's read queue. Normally only expensive reads are queued, but a plan can lower the
    /// threshold with `offload_rows`.
    pub(crate) fn has_queued_reads(&self, host: usize) -> bool {
        let has_task = || self.hosts[host].inbox.iter().any(|input| matches!(input, Input::ReadDone(_)));
        has_task() || self.agent(host).is_some_and(Agent::has_queued_reads)
    }

    pub(super) fn schedule_run(&mut self, host: usize) {
        let target = &mut self.hosts[host];
        if target.is_scheduled || target.agent.is_none() {
            return;
        }
        target.is_scheduled = true;
        let delay = target.step_delay();
        let (at, generation) = (target.runs_at(self.now + delay), target.generation);
        self.at(at, Event::Run { host, generation });
    }

    pub(super) fn on_run(&mut self, host: usize, generation: u64) -> CheckOutcome {
        if self.hosts[host].generation != generation || self.hosts[host].agent.is_none() {
            return Ok(());
        }
        let at = self.hosts[host].runs_at(self.now);
        if at > self.now {
            self.at(at, Event::Run { host, generation });
            return Ok(());
        }
        self.hosts[host].is_scheduled = false;
        self.run_agent(host)
    }

    pub(super) fn on_wake(&mut self, host: usize, generation: u64) -> CheckOutcome {
        let target = &mut self.hosts[host];
        if target.generation != generation || target.agent.is_none() {
            return Ok(());
        }
        if target.armed == self.now {
            target.armed = Instant::NEVER;
        }
        let at = target.runs_at(self.now);
        if at > self.now {
            self.arm(host, at);
            return Ok(());
        }
        let local = target.clock.local(self.now);
        let due = target.agent.as_ref().and_then(lictor_core::agent::Agent::poll_timeout);
        match due {
            Some(due) if due <= local => self.run_agent(host),
            _ => {
                self.arm_timer(host);
                Ok(())
            }
        }
    }

    /// Schedules the agent's next timeout.
    pub(super) fn arm_timer(&mut self, host: usize) {
        let target = &self.hosts[host];
        let due = target.agent.as_ref().and_then(lictor_core::agent::Agent::poll_timeout);
        let Some(due) = due else { return };
        let at = target.clock.world(due).max(self.now);
        self.arm(host, at);
    }

    fn arm(&mut self, host: usize, at: Instant) {
        let target = &mut self.hosts[host];
        if at < target.armed {
            target.armed = at;
            let generation = target.generation;
            self.at(at, Event::Wake { host, generation });
        }
    }

    /// Runs one step of an agent: feeds it the inputs from its inbox, and then performs its outputs. Sometimes only
    /// part of the inbox is fed.
    fn run_agent(&mut self, host: usize) -> CheckOutcome {
        self.focus(host);
        self.note(Mark::Step, host as u64);
        self.hosts[host].work.steps += 1;
        let target = &mut self.hosts[host];
        let mut inputs = std::mem::take(&mut target.inbox);
        // The production driver feeds all settings first, and in one batch.
        let settings = inputs.iter().take_while(|input| input.is_setting()).count();
        if inputs.len() > 1 && target.rng.one_in(4) {
            let first = 1 + target.rng.below(inputs.len() as u64 - 1) as usize;
            target.inbox = inputs.split_off(first.max(settings));
        }
        let rest = !target.inbox.is_empty();
        for input in &inputs {
            match input {
                Input::Call { id, call, .. } => self.call_enters(host, *id, &call.request)?,
                Input::CheckDone { id, finding } => {
                    let event = CheckRunEvent::Finished(*id, finding);
                    self.each_checker(|checker, world| checker.handle_check_run(world, host, event))?;
                }
                Input::Drain => self.hosts[host].drain.get_or_insert_default().is_delivered = true,
                _ => {}
            }
        }
        let target = &mut self.hosts[host];
        let local = target.clock.local(self.now);
        if inputs.is_empty() {
            let (at, count) = target.idle_steps;
            target.idle_steps = (self.now, if at == self.now { count + 1 } else { 1 });
            require!(
                count < MAX_IDLE_STEPS,
                "agent/no-busy-loop",
                [Host(host)],
                "{} is in a busy loop: it keeps requesting an immediate timeout",
                name(host)
            );
            inputs.push(Input::Timeout);
        }
        if let Some(time) = self.poll_time_of_day(host, local) {
            inputs.insert(settings, Input::TimeOfDay(time));
        }
        self.each_checker(|checker, world| checker.handle_inputs(world, host, &inputs))?;
        let mut output = self.watch_marks(host, |target| {
            let agent = target.agent.as_mut().expect("a host that processes an event should have a running agent");
            target.peak_checks = 0;
            for input in inputs.drain(..) {
                target.peak_checks = target.peak_checks.max(agent.local().counts().checks);
                // Any input also makes the agent handle its due timeouts.
                agent.handle(local, input);
            }
            // The first output closes the batch.
            agent.poll()
        });
        if !rest {
            // Reuse the allocation for the next step.
            self.hosts[host].inbox = inputs;
        }
        // The checkers run before any output takes effect.
        self.check_wall_clock(host, local)?;
        self.observe(host)?;
        while let Some(next) = output {
            self.carry_out(host, next)?;
            output = self.watch_marks(host, |target| target.agent.as_mut().and_then(Agent::poll));
            // Performing the outputs of one batch may have started another batch.
            if output.is_some() {
                self.observe(host)?;
            }
        }
        if self.hosts[host].has_left {
            return if self.directed.is_some() { self.stop_in_order(host) } else { self.stop_after_leaving(host) };
        }
        self.each_checker(|checker, world| checker.handle_outputs(world, host))?;
        self.check_log_mark(host)?;
        self.arm_timer(host);
        if rest {
            self.schedule_run(host);
        }
        Ok(())
    }

    /// Records that an agent receives a call.
    fn call_enters(&mut self, host: usize, id: CallId, request: &Request) -> CheckOutcome {
        let call = self.calls.feed(id).cloned();
        // Checkers prefer the client's own request to its HTTP translation.
        let request = call.as_ref().map_or(request, |open| &open.call.request);
        self.each_checker(|checker, world| checker.handle_request(world, host, request))?;

        let Some(call) = call else { return Ok(()) };
        if let Some(op) = call.op {
            self.record.history[op].fed = Some(self.now);
        }
        self.each_checker(|checker, world| checker.handle_call(world, id, &call))
    }

    /// Records an agent's state after a step, and runs the checkers on it.
    fn observe(&mut self, host: usize) -> CheckOutcome {
        self.log_step(host);
        self.follow_leadership(host);
        let Host { agent: Some(agent), server, .. } = &self.hosts[host] else { return Ok(()) };
        self.record.observe(self.now, *server, agent, false)?;
        self.log_members(host);
        self.log_locks();
        self.each_checker(|checker, world| checker.handle_step(world, host))
    }

    fn carry_out(&mut self, host: usize, output: Output) -> CheckOutcome {
        // A fault that is aimed at the reply can end the call, so record the attribution first.
        if let Output::Reply { id, completion: Completion { attribution: Some(attribution), .. } } = output {
            self.calls.attribute(id, attribution);
        }
        let output = match self.directed {
            None => output,
            Some(_) => match self.intercept(host, output)? {
                Some(output) => output,
                None => return Ok(()),
            },
        };
        if !self.aims.is_empty()
            && let Some(moment) = Moment::of(&output)
        {
            self.strike_at(host, Trigger::Action(moment));
        }
        match output {
            Output::Reply { id, completion } => {
                if let Some(answer) = self.answer_remote_call(id, Answer::Reply(completion.reply)) {
                    self.end_call(id, answer);
                }
            }
            Output::Packet { to, packet } if datacenter_at(to).is_none() => self.send(host, to, &packet)?,
            Output::Packet { to, packet } | Output::RemotePacket { to, packet, .. } => {
                self.send_remote_message(host, to, &packet);
            }
            Output::Wan(transmit) => self.send_wan(host, transmit),
            Output::Persist(write) => self.write(host, write),
            Output::Job(job) => self.file_task(host, job)?,
            Output::Reserve { file, size } => self.reserve(host, file, size),
            Output::Publish(view) => self.hosts[host].view = Some(view),
            Output::Discard(store) => drop(store),
            // The agent handles other inputs before its next step delivers the outcome.
            Output::Background(task) => {
                if let Some(outcome) = task.run() {
                    self.feed(host, Input::ReadDone(outcome));
                }
            }
            Output::Datagram { to, bytes } => {
                self.each_checker(|checker, world| checker.handle_gossip(world, host, to, &bytes, false))?;
                self.send_packet(host, to, Packet { is_stream: false, is_wan: false, bytes });
            }
            Output::Stream { to, bytes } => {
                self.each_checker(|checker, world| checker.handle_gossip(world, host, to, &bytes, true))?;
                self.send_packet(host, to, Packet { is_stream: true, is_wan: false, bytes });
            }
            Output::ReadFile { file, .. } => {
                let bytes = self.hosts[host].disk.contents(&file).unwrap_or_default();
                self.feed(host, Input::FileRead { file, bytes });
            }
            Output::Fetch(fetch) => self.each_workload(|workload, world| workload.handle_fetch(world, host, &fetch))?,
            Output::Handshake(handshake) => {
                self.each_workload(|workload, world| workload.handle_handshake(world, host, handshake))?;
            }
            Output::Resolve { name } => {
                let named = host_named(&name).and_then(|host| self.hosts.get(host));
                let here = named.map(|host| host.address().ip());
                let addresses = here.or_else(|| self.resolve_remote(&name)).into_iter().collect();
                self.feed(host, Input::Resolved { name, addresses });
            }
            Output::Discover { command } => {
                let printed = command.strip_prefix(DISCOVERY_PROGRAM).map(|names| Bytes::from(names.to_owned()));
                let output = printed.ok_or_else(|| "cannot run on a simulated host".to_owned());
                self.feed(host, Input::Discovered { command, output });
            }
            // Connections between simulated hosts are not authenticated. The `Stranger` fault covers forged messages.
            Output::Authenticate(_) => {}
            Output::VerifyServers(datacenters) => self.hosts[host].verified = datacenters,
            Output::RunCheck(run) => self.handle_check_run(host, CheckRunEvent::Started(&run))?,
            Output::CancelCheck(run) => self.handle_check_run(host, CheckRunEvent::Cancelled(run))?,
            Output::Child(action) => {
                self.each_workload(|workload, world| workload.handle_child(world, host, &action))?;
            }
            Output::Notice(notice) => self.handle_notice(host, &notice)?,
            Output::HistoryDiscarded { .. } | Output::Identity(_) => {}
        }
        Ok(())
    }

    fn handle_check_run(&mut self, host: usize, event: CheckRunEvent<'_>) -> CheckOutcome {
        self.each_checker(|checker, world| checker.handle_check_run(world, host, event))?;
        self.each_workload(|workload, world| workload.handle_check_run(world, host, event))
    }

    fn send(&mut self, from: usize, to: SocketAddr, packet: &io::Packet) -> CheckOutcome {
        let envelope = packet.envelope();
        let server = self.hosts[from].server;
        assert_eq!(envelope.from, self.hosts[from].config.id, "an agent should send messages under its own ID");
        let there = self.host_with(to, |host| Some(host.address()));
        self.outgoing_frame = self.watch_marks(from, |_| wire::encode_packet(packet));
        self.note_held_query(envelope);
        let checked = self.record.raft.sent(server, envelope);
        checked
            .and_then(|()| self.each_checker(|checker, world| checker.handle_message(world, server, envelope)))
            .inspect_err(|_| {
                self.log_message(from, there.ok_or(to), packet, [Some(self.now), None]);
                self.blame_message();
            })?;
        let frame = std::mem::take(&mut self.outgoing_frame);
        let Some(to) = there else {
            // No host has this address any more.
            self.log_message(from, Err(to), packet, [None; 2]);
            self.send_to_former_owner(to, &frame);
            if self.border.is_foreign(to) {
                return self.send_across(to, &envelope.body, frame);
            }
            self.note(Mark::LostMessage, from as u64);
            self.stats.messages += 1;
            self.stats.messages_lost += 1;
            return Ok(());
        };
        if let Body::Raft(raft::Message { kind: MessageKind::Piece(piece), .. }) = &envelope.body
            && self.hosts[to].config.id == envelope.to
        {
            let (needed, has_known) = (self.record.model.needed_at(piece.snapshot.index), self.hosts[to].has_known);
            require!(
                needed <= has_known,
                "agent/snapshot-protocol",
                [Host(from), Host(to), Snapshot],
                "{} sent {} a snapshot that requires protocol version {needed}, but the receiver has never supported a \
                 version above {has_known}",
                name(from),
                name(to)
            );
        }
        self.note(Mark::Message, (from * 8 + to) as u64);
        self.trace.word(u64::from(checksum(&frame)) << 32 | frame.len() as u64);
        self.stats.messages += 1;
        self.hosts[from].work.messages += 1;
        self.hosts[from].traffic.count(&frame);
        // If the destination agent is down, the connection is usually refused. In the remaining cases, an old
        // connection still accepts the bytes. A machine without power refuses nothing.
        let may_refuse = self.hosts[to].agent.is_none() && !self.is_silent(to);
        if let Some(call) = envelope.body.unrepeatable_call().filter(|_| may_refuse)
            && !self.fault_rng.one_in(4)
        {
            self.log_message(from, Ok(to), packet, [None; 2]);
            self.stats.messages_lost += 1;
            self.note_loss(from, to, Channel::Rpc);
            self.report_disconnection(from, to, Some(call));
            return Ok(());
        }
        let fate = self.net.send_frame(self.now, from, to, frame.len());
        let fate = self.net.filter(MessageType::from_body(&envelope.body), from, to, fate);
        self.note_fate(from, to, Channel::Rpc, &fate);
        if let Body::Raft(message) = &envelope.body {
            self.stats.count_message(&message.kind);
        }
        self.log_message(from, Ok(to), packet, fate.arrivals);
        match fate.arrivals {
            [None, _] => self.stats.messages_lost += 1,
            [_, Some(_)] => self.stats.messages_doubled += 1,
            _ => {}
        }
        let frame = if fate.damaged { self.net.damage(&frame) } else { frame };
        self.stats.messages_damaged += u64::from(fate.damaged);
        for at in fate.arrivals.into_iter().flatten() {
            self.at(at, Event::Deliver { from, to, frame: frame.clone() });
        }
        Ok(())
    }

    /// Notifies an agent that its connection to `peer` is closed. The notification arrives after one round trip. If a
    /// call could not be sent as a result, `unsent` identifies that call.
    pub(crate) fn report_disconnection(&mut self, host: usize, peer: usize, unsent: Option<SentCall>) {
        if self.hosts[host].agent.is_some() && self.net.is_open(peer, host) {
            let generation = self.hosts[host].generation;
            let to = self.hosts[peer].address();
            // A refusal crosses the zones in both directions, and the end of a connection only in one.
            let crossings = if unsent.is_some() { 2 } else { 1 };
            let after = self.net.round_trip() + self.plan.zones.delay(peer, host) * crossings;
            self.after(after, Event::Disconnected { host, generation, to, unsent });
        }
    }

    pub(super) fn on_disconnected(&mut self, host: usize, generation: u64, to: SocketAddr, unsent: Option<SentCall>) {
        if self.hosts[host].generation == generation && self.hosts[host].agent.is_some() {
            self.note(Mark::Unreachable, host as u64);
            self.feed(host, Input::Disconnected { to, unsent: unsent.into_iter().collect() });
        }
    }

    pub(super) fn on_frame(&mut self, from: usize, to: usize, frame: &Bytes) {
        if self.hosts[to].agent.is_none() || !self.net.is_open(from, to) {
            self.stats.messages_lost += 1;
            self.note_loss(from, to, Channel::Rpc);
            return self.log_loss(from, to);
        }
        self.note(Mark::Delivery, (from * 8 + to) as u64);
        self.trace.word(u64::from(checksum(frame)));
        self.hosts[to].traffic.count(frame);
        let input = match decode(frame, self.hosts[to].config.protocol) {
            Ok(Content::Packet(packet)) => Input::Packet(packet.received_from(self.hosts[from].address().ip())),
            Ok(Content::Gossip(bytes)) => Input::Stream { from: self.hosts[from].address(), bytes },
            Err(reason) => {
                // In a directed test, the network never corrupts frames.
                let is_explained = self.directed.is_none() || matches!(reason, Malformed::Version(_));
                assert!(is_explained, "{} sent a frame that cannot be decoded: {reason:?}", name(from));
                Input::InvalidFrame { from: Some(self.hosts[from].address()), reason }
            }
        };
        self.feed(to, input);
    }

    fn handle_notice(&mut self, host: usize, notice: &Notice) -> CheckOutcome {
        self.log_notice(host, notice);
        self.disturb_by(notice);
        self.each_workload(|workload, world| workload.handle_notice(world, host, notice))?;
        self.each_checker(|checker, world| checker.handle_notice(world, host, notice))?;
        match notice {
            Notice::Raft(raft::Event::Campaigning { .. }) => self.stats.campaigns += 1,
            Notice::Raft(raft::Event::SteppedDown { .. }) => self.stats.step_downs += 1,
            Notice::Snapshot(SnapshotEvent::Taken { .. }) => self.stats.snapshots.cut += 1,
            Notice::Snapshot(SnapshotEvent::Sending { .. }) => self.stats.snapshots.begun += 1,
            Notice::Snapshot(SnapshotEvent::Installed { .. }) => self.stats.snapshots.installed += 1,
            Notice::Snapshot(SnapshotEvent::NoRoom) => self.stats.snapshots.no_room += 1,
            // Corrupted messages are dropped earlier and all servers run the same version, so a rejection is a bug.
            Notice::Snapshot(SnapshotEvent::Refused { from, reason }) => {
                return Err(violation!(
                    "agent/snapshot-accepted",
                    [Host(host), Snapshot],
                    "{} rejected the snapshot from {from}: {reason}",
                    name(host)
                ));
            }
            // Only an impostor or a mistake should cause a conflict, because an agent that moves keeps its name and a
            // new agent gets a new name. The exception is an agent that was cut off for minutes. Such an agent may
            // gossip another agent's old address.
            Notice::Pool(
                conflict @ (PoolEvent::Conflict { known: at, claimed, .. } | PoolEvent::IdConflict { at, claimed, .. }),
            ) if ![at, claimed].contains(&&SocketAddr::from(IMPOSTOR))
                && !self.mistakes.has_begun
                && (host_at(*at) != host_at(*claimed) || self.plan.fault_ms < LONG_MS) =>
            {
                return Err(violation!("agent/no-conflict", [Host(host)], "{}: {conflict}", event_log::name(host)));
            }
            Notice::Left if self.hosts[host].leaving.is_some() => self.hosts[host].has_left = true,
            ending if ending.is_fatal() => {
                return Err(violation!(
                    "agent/keeps-running",
                    [Host(host)],
                    "{} exited unexpectedly: {ending:?}",
                    event_log::name(host)
                ));
            }
            // All servers run the same version, and none of them admits unparsable rules to the log.
            Notice::UselessToken { name: token, reason, .. } => {
                return Err(violation!(
                    "agent/rules-readable",
                    [Host(host)],
                    "{} cannot parse the rules of the token {token:?}: {reason}",
                    event_log::name(host)
                ));
            }
            // The checksum of a frame does not cover the version in its header.
            Notice::Servers(ServerEvent::TooOld { name: other, .. })
                if self.stats.messages_damaged == 0
                    && !self.had_old_build
                    && self.hosts.iter().all(|host| host.config.protocol == Protocol::NEWEST) =>
            {
                return Err(violation!(
                    "agent/same-build-accepted",
                    [Host(host)],
                    "{} reported that the protocol version of {other} is too old, although all agents run the same \
                     build",
                    event_log::name(host)
                ));
            }
            Notice::Files(io::FilesEvent::Complete { .. }) => {
                self.hosts[host].drop_deleted_files();
                self.hosts[host].log_marks.resume(self.now);
            }
            Notice::DiskFull => self.stats.disks_full += 1,
            Notice::Dropped { .. } => self.stats.messages_dropped += 1,
            Notice::Raft(raft::Event::BecameLeader { .. } | raft::Event::LeaderChanged { .. })
            | Notice::DiskHasRoom { .. }
            | Notice::Files(_)
            | Notice::UserEvent { .. }
            | Notice::Denied { .. }
            | Notice::NoManagementToken { .. }
            | Notice::KeyFetchFailed { .. }
            | Notice::Pool(_)
            | Notice::Wan(_)
            | Notice::Left
            | Notice::Local(_)
            | Notice::Exec(_)
            | Notice::Servers(_)
            | Notice::PeersRecovered => {}
        }
        Ok(())
    }
}

/// Returns the body checksum that is stored in a frame's header.
fn checksum(frame: &[u8]) -> u32 {
    u32::from_le_bytes([frame[12], frame[13], frame[14], frame[15]])
}

/// Decodes a frame, and returns its message if it contains one.
pub(super) fn decode_message(frame: &Bytes) -> Option<io::Packet> {
    match decode(frame, Protocol::NEWEST) {
        Ok(Content::Packet(packet)) => Some(packet),
        _ => None,
    }
}

/// Decodes a frame as an agent would when reading from a stream. `knows` is the newest protocol version that the agent
/// supports.
fn decode(frame: &Bytes, knows: Protocol) -> Result<Content, Malformed> {
    let (header, body) = frame.split_first_chunk::<HEADER_BYTES>().ok_or(Malformed::Magic)?;
    let version = u16::from_le_bytes([header[4], header[5]]);
    if version > knows.0 {
        return Err(Malformed::Version(version));
    }
    if wire::body_length(header)? != body.len() {
        return Err(Malformed::Body);
    }
    wire::decode_content(header, body)
}
