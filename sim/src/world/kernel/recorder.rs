//! Writes the [event log](crate::event_log) of a run, and marks the events that are evidence for a violation.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use lictor_core::agent::Agent;
use lictor_core::api::Consistency;
use lictor_core::id::{CallId, Index};
use lictor_core::io::{Notice, PoolEvent, SnapshotEvent};
use lictor_core::raft::{self, MessageKind, Status, StepDown};
use lictor_core::rpc::{Body, Forward, ForwardOutcome};
use lictor_core::time::{Duration, Instant};

use super::calls::describe_answer;
use super::history::{Op, OpId, Outcome, entries_of, read_options, writer_of};
use super::holders::Holders;
use super::plan::KEYS;
use super::remote::datacenter_at;
use super::{Answer, World};
use crate::world::event_log::{Event, HostState, Kind, Level, LogChange, Part, Recording, Role, name, request, text};

/// The special duration that marks a fault as permanent, in milliseconds.
pub(crate) const PERMANENT: u64 = u64::MAX;

/// The events recorded so far. The recorder also keeps the previous state, so that it can detect changes.
#[derive(Debug)]
pub(super) struct Recorder {
    level: Level,
    pub(super) events: Vec<Event>,
    pub(super) holders: Holders,
    /// The names that workloads have given their clients, keyed by workload index and client index.
    pub(super) clients: BTreeMap<(usize, usize), String>,
    /// The raft status of each running server after its last step.
    statuses: BTreeMap<usize, Status>,
    /// The index of the last committed configuration.
    members: Index,
    /// For each member of the gossip pool, whether the member has failed or left. The latest report from any agent
    /// determines the value.
    is_gone: BTreeMap<String, bool>,
    /// The call ID of each operation in the history.
    calls: Vec<CallId>,
    /// For each log index, the first call that returned this index to a client.
    first_to_show: BTreeMap<Index, CallId>,
}

impl Recorder {
    pub(super) fn new(level: Level) -> Self {
        Self {
            level,
            events: Vec::new(),
            holders: Holders::default(),
            clients: BTreeMap::new(),
            statuses: BTreeMap::new(),
            members: Index(0),
            is_gone: BTreeMap::new(),
            calls: Vec::new(),
            first_to_show: BTreeMap::new(),
        }
    }
}

/// Adds an event to the event log. The event is attributed to the hosts that its text names. If the log level excludes
/// the event's kind, the macro does nothing and does not format the text.
macro_rules! log_event {
    ($world:expr, $kind:expr, $($text:tt)+) => {{
        let kind = $kind;
        if $world.records(kind.level()) {
            let text = format!($($text)+);
            $world.log(kind, &text);
        }
    }};
}
pub(crate) use log_event;

/// Adds a fault to the event log. Takes the affected hosts and the duration in milliseconds. An empty list of hosts
/// means all hosts.
macro_rules! log_fault {
    ($world:expr, $hosts:expr, $ms:expr, $($text:tt)+) => {
        if $world.records($crate::event_log::Level::Cluster) {
            let text = format!($($text)+);
            $world.log_fault(&$hosts, $ms, &text);
        }
    };
}
pub(crate) use log_fault;

impl World {
    /// Adds a line to the event log as a client event. Does nothing if no event log is being recorded.
    pub fn log_line(&mut self, line: &str) {
        log_event!(self, Kind::Client, "{line}");
    }

    /// Marks a call as evidence for a violation, so that the failure report shows the call. Checkers and workloads call
    /// this method before they return their error.
    pub fn cite(&mut self, call: CallId) {
        self.mark_call(call, Part::Evidence);
    }

    /// Names a client of the running workload. The event log shows the client's calls and locks under this name.
    pub fn name_client(&mut self, client: usize, name: &str) {
        if let (Some(recorder), Some(workload)) = (&mut self.recorder, self.running) {
            recorder.clients.insert((workload, client), name.to_owned());
        }
    }

    /// Returns whether events of this level are recorded.
    pub(crate) fn records(&self, level: Level) -> bool {
        self.recorder.as_ref().is_some_and(|recorder| recorder.level >= level)
    }

    /// Makes text easier to read by truncating values and naming servers after their hosts.
    pub(crate) fn readable(&self, text: &str) -> String {
        let text = text::name_peers(&text::cut_values(text), self.datacenter());
        text::rename_servers(&text, &self.host_of)
    }

    /// Returns the name of a host, followed by "(the leader)" if the host is the leader.
    pub(crate) fn title(&self, host: usize) -> String {
        format!("{}{}", name(host), if self.leader() == Some(host) { " (the leader)" } else { "" })
    }

    pub(crate) fn log(&mut self, kind: Kind, text: &str) {
        let text = self.readable(text);
        self.push(kind, text::hosts_in(&text), text);
    }

    pub(crate) fn log_fault(&mut self, hosts: &[usize], ms: u64, text: &str) {
        let (text, lasts) = (self.readable(text), Duration::from_millis(ms));
        let (until, text) = match ms {
            0 => (self.now, text),
            PERMANENT => (Instant::NEVER, text),
            _ => {
                let heal = Instant::from_millis(self.plan.fault_ms).max(self.now);
                let until = (self.now + lasts).min(heal);
                (until, format!("{text}, for {}", text::span(until.since(self.now))))
            }
        };
        self.push(Kind::Fault { until }, hosts.to_vec(), text);
    }

    pub(super) fn push(&mut self, kind: Kind, hosts: Vec<usize>, text: String) {
        let (at, datacenter) = (self.now, self.datacenter());
        if let Some(recorder) = &mut self.recorder {
            recorder.events.push(Event { at, datacenter, hosts, kind, part: Part::None, text });
        }
    }

    fn datacenter(&self) -> Option<usize> {
        self.plan.datacenter.as_ref().map(|datacenter| datacenter.number)
    }

    /// Returns a host's raft status, or `None` if the host is not a running server.
    fn status(&self, host: usize) -> Option<Status> {
        self.agent(host).filter(|_| !self.hosts[host].plan.client).map(Agent::raft_status)
    }

    /// Records the start of an agent and the state that it recovered from disk.
    pub(super) fn log_start(&mut self, host: usize) {
        let status = self.status(host);
        let Some(recorder) = &mut self.recorder else { return };
        let server = self.hosts[host].server;
        let server = if server == host { String::new() } else { format!(" as {}", name(server)) };
        let Some(status) = status else { return log_event!(self, Kind::Up, "{} starts{server}", name(host)) };
        let vote = status.vote.map_or_else(|| "no vote cast".to_owned(), |vote| format!("voted for {vote}"));
        let Status { term, last, .. } = status;
        // Clear the role, so that `log_step` also logs the initial role.
        recorder.statuses.insert(host, Status { role: "", ..status });
        log_event!(self, Kind::Up, "{} starts{server} in term {term} ({vote}, last log entry {last})", name(host));
        self.log_step(host);
    }

    /// Records how a step changed a server's role, vote and log. The agent's notices cannot be used for this, because
    /// the checkers run before the notices are handled.
    pub(super) fn log_step(&mut self, host: usize) {
        if self.recorder.is_none() {
            return;
        }
        let (Some(now), Some(recorder)) = (self.status(host), &mut self.recorder) else { return };
        let Some(before) = recorder.statuses.insert(host, now) else { return };
        let (me, term) = (name(host), now.term);
        if (before.role, before.term, before.leader) != (now.role, term, now.leader) {
            let (role, text) = match (now.role, now.leader) {
                ("leader", _) => (Role::Leader, format!("becomes leader in term {term} (last log entry {})", now.last)),
                ("candidate", _) => {
                    (Role::Candidate, format!("requests votes in term {term} (last log entry {})", now.last))
                }
                (_, Some(leader)) => (Role::Follower, format!("follows {leader} in term {term}")),
                (_, None) => (Role::Follower, format!("has no leader in term {term}")),
            };
            log_event!(self, Kind::Role { role, term }, "{me} {text}");
        }
        let is_new = (before.term, before.vote) != (term, now.vote);
        if let Some(vote) = now.vote.filter(|vote| is_new && *vote != self.hosts[host].config.id) {
            log_event!(
                self,
                Kind::Vote { term },
                "{me} votes for {vote} in term {term} (voter's last log entry {})",
                now.last
            );
        }
        self.log_entries(host, &before, &now);
        self.log_lease(host);
    }

    fn log_entries(&mut self, host: usize, before: &Status, now: &Status) {
        let log = self.agent(host).expect("a host with a raft status should have a running agent").raft().log();
        let is_kept = before.last.index <= log.base().index
            || log.get(before.last.index).is_some_and(|entry| entry.term == before.last.term);
        let mut log = |change, after: Index, last: Index, text: &dyn Fn(String) -> String| {
            let first = after.next();
            if first <= last {
                let entries =
                    || if first == last { format!("entry {last}") } else { format!("entries {first} to {last}") };
                log_event!(self, Kind::Log { change, first, last }, "{} {}", name(host), text(entries()));
            }
        };
        if is_kept {
            let text = |entries| format!("appends {entries} (last log entry {})", now.last);
            log(LogChange::Appended, before.last.index, now.last.index, &text);
        } else {
            // Any entry that was not committed may be gone.
            let text = |_| format!("truncates its log: the last entry was {} and is now {}", before.last, now.last);
            log(LogChange::Truncated, before.commit.min(Index(before.last.index.0 - 1)), before.last.index, &text);
        }
        log(LogChange::Durable, before.durable, now.durable, &|entries| format!("marks {entries} as durable"));
        log(LogChange::Committed, before.commit, now.commit, &|entries| format!("commits {entries}"));
    }

    /// Records the committed raft configuration if the host's last step changed it.
    pub(super) fn log_members(&mut self, host: usize) {
        let Some(recorder) = &mut self.recorder else { return };
        let index = self.record.raft.members_index();
        if std::mem::replace(&mut recorder.members, index) != index
            && let Some(members) = self.record.raft.members()
        {
            log_event!(self, Kind::Members, "{} commits the configuration in entry {index}: {members}", name(host));
        }
    }

    /// Records a notice, which is a message from an agent to its operator.
    pub(super) fn log_notice(&mut self, host: usize, notice: &Notice) {
        let Some(recorder) = &mut self.recorder else { return };
        let me = name(host);
        // Every agent reports the same join or departure, so log all but the first report as details.
        let mut kind_of = |member: &String, is_gone: bool| {
            let was_gone = recorder.is_gone.insert(member.clone(), is_gone).unwrap_or(false);
            if was_gone == is_gone { Kind::Detail } else { Kind::Members }
        };
        match notice {
            Notice::Raft(raft::Event::SteppedDown { term, reason }) => {
                let reason = match reason {
                    StepDown::HigherTerm => "it saw a higher term",
                    StepDown::LostQuorum => "it lost contact with a quorum",
                    StepDown::Removed => "it is no longer a voter",
                    StepDown::Suspended => "it has lost its files",
                    StepDown::LogRefused => "the followers have no disk space for new entries",
                };
                log_event!(self, Kind::StepDown, "{me} steps down as leader of term {term}: {reason}");
            }
            Notice::Pool(event @ (PoolEvent::Failed { name, .. } | PoolEvent::Left { name, .. })) => {
                log_event!(self, kind_of(name, true), "{me} logs: {event}");
            }
            Notice::Pool(event @ PoolEvent::Joined { name, .. }) => {
                log_event!(self, kind_of(name, false), "{me} logs: {event}");
            }
            Notice::Pool(event) => log_event!(self, Kind::Detail, "{me} logs: {event}"),
            Notice::Servers(event) => log_event!(self, Kind::Detail, "{me} logs: {event}"),
            Notice::Snapshot(SnapshotEvent::Taken { position, .. }) => {
                log_event!(self, Kind::Snapshot, "{me} has taken a snapshot up to {position}");
            }
            Notice::Snapshot(SnapshotEvent::Sending { to, position }) => {
                log_event!(self, Kind::Snapshot, "{me} sends {to} a snapshot up to {position}");
            }
            Notice::Snapshot(SnapshotEvent::Installed { from, position, .. }) => {
                log_event!(
                    self,
                    Kind::Snapshot,
                    "{me} has installed a snapshot from {from} that covers entries up to {position}"
                );
            }
            other => log_event!(self, Kind::Detail, "{me} {other:?}"),
        }
    }

    /// Records a message. `to` is `Ok(host)` if the receiver is a host in this datacenter, and `Err(address)`
    /// otherwise.
    pub(super) fn log_message(
        &mut self,
        from: usize,
        to: Result<usize, SocketAddr>,
        packet: &lictor_core::io::Packet,
        arrivals: [Option<Instant>; 2],
    ) {
        if !self.records(Level::Messages) {
            return;
        }
        let body = &packet.envelope().body;
        let (text, is_election) = match body {
            Body::ForwardReply { id, .. } if packet.has_low_priority() => {
                (format!("ForwardReply id={id} chunk"), false)
            }
            Body::Raft(message) => (
                message.to_string(),
                matches!(
                    message.kind,
                    MessageKind::Vote { .. } | MessageKind::VoteReply { .. } | MessageKind::TimeoutNow
                ),
            ),
            Body::Forward(Forward { id, call, .. }) => (format!("Forward id={id} {}", request::call(call)), false),
            Body::ForwardReply { id, outcome: ForwardOutcome::Reply(reply), .. } => {
                (format!("ForwardReply id={id} {}", describe_answer(&Answer::Reply(reply.clone()))), false)
            }
            Body::ForwardReply { id, outcome: ForwardOutcome::NotLeader { term, .. }, .. } => {
                (format!("ForwardReply id={id} not the leader in term {term}"), false)
            }
            Body::LeaderReply(Some(leader)) => {
                (format!("LeaderReply leader={} term={}", leader.id, leader.term), false)
            }
            Body::LeaderReply(None) => ("LeaderReply no leader".to_owned(), false),
            other => (format!("{other:?}"), false),
        };
        let receiver = match to {
            Ok(host) => name(host).to_string(),
            Err(address) if datacenter_at(address).is_some() => address.to_string(),
            Err(address) => format!("{address} (unused address)"),
        };
        self.log(Kind::Message { to: to.ok(), is_election, arrivals }, &format!("{} -> {receiver} {text}", name(from)));
    }

    /// Marks a message as lost on arrival, because the receiver is down or partitioned.
    pub(super) fn log_loss(&mut self, from: usize, host: usize) {
        let now = Some(self.now);
        let Some(recorder) = self.recorder.as_mut().filter(|recorder| recorder.level >= Level::Messages) else {
            return;
        };
        let arrival = recorder.events.iter_mut().rev().find_map(|event| match &mut event.kind {
            Kind::Message { to, arrivals, .. } if *to == Some(host) && event.hosts.first() == Some(&from) => {
                arrivals.iter_mut().find(|arrival| **arrival == now)
            }
            _ => None,
        });
        if let Some(arrival) = arrival {
            *arrival = None;
        }
    }

    /// Associates `call` with the next operation in the history of client operations.
    pub(super) fn log_operation(&mut self, call: CallId) {
        if let Some(recorder) = &mut self.recorder {
            recorder.calls.push(call);
        }
    }

    /// Tracks which call first revealed each log index to a client. Attributes the highest index seen so far to `call`,
    /// unless an earlier call has already returned that index.
    pub(super) fn log_shown(&mut self, call: CallId) {
        if let Some(recorder) = &mut self.recorder {
            recorder.first_to_show.entry(self.record.reads.highest()).or_insert(call);
        }
    }

    /// Marks the last event as the violation, if that event is a message.
    pub(super) fn blame_message(&mut self) {
        let last = self.recorder.as_mut().and_then(|recorder| recorder.events.last_mut());
        if let Some(event) = last.filter(|event| matches!(event.kind, Kind::Message { .. })) {
            event.part = Part::Violation;
        }
    }

    /// Marks a call's latest event in the event log: its response, or its request if there is no response yet. `part`
    /// says whether that event is the violation itself or supporting evidence.
    pub(super) fn mark_call(&mut self, call: CallId, part: Part) {
        let Some(recorder) = &mut self.recorder else { return };
        let is_of_call = |kind| matches!(kind, Kind::Call { id } | Kind::Answer { id, .. } if id == call);
        if let Some(event) = recorder.events.iter_mut().rev().find(|event| is_of_call(event.kind)) {
            event.part = event.part.max(part);
        }
    }

    /// Marks the call for operation `op` in the event log. `part` says whether the call is the violation itself or
    /// supporting evidence.
    pub(crate) fn mark_operation(&mut self, op: OpId, part: Part) {
        if let Some(call) = self.recorder.as_ref().and_then(|recorder| recorder.calls.get(op)) {
            self.mark_call(*call, part);
        }
    }

    /// Marks an operation as the one that violated a rule, for the failure report. If the operation is a read, also
    /// marks these operations as evidence:
    ///
    /// - The write whose value the read returned.
    /// - The last write that the read should have seen.
    /// - The earlier call that had already returned a newer index.
    pub(crate) fn blame_operation(&mut self, id: OpId, outcome: Option<&Outcome>) {
        self.mark_operation(id, Part::Violation);
        let (Some(recorder), history) = (&self.recorder, &self.record.history) else { return };
        let op = &history[id];
        let Some(read) = read_options(&op.request) else { return };
        let entries = match outcome {
            Some(Outcome::Answer(response)) => entries_of(response),
            _ => None,
        };
        let newest = entries.and_then(|entries| entries.iter().max_by_key(|entry| entry.modify_index));
        // A blocking read must reflect the writes that completed while it was blocked.
        let due = if op.blocks().is_some() { self.now } else { op.invoked };
        let last = |is_wanted: &dyn Fn(&Op) -> bool| {
            let answered = history.iter().enumerate().filter_map(|(id, other)| match &other.end {
                Some((at, Outcome::Answer(_))) if *at <= due && is_wanted(other) => Some((*at, id)),
                _ => None,
            });
            answered.max().map(|(_, id)| id)
        };
        let is_stale = |op: &Op| read_options(&op.request).is_some_and(|read| read.consistency == Consistency::Stale);
        let overlaps =
            |other: &Op| KEYS.iter().any(|key| op.concerns(key.as_bytes()) && other.concerns(key.as_bytes()));
        let mut evidence = vec![newest.and_then(|entry| writer_of(&entry.value))];
        evidence.push(last(&|other| other.has_written() && overlaps(other)));
        if op.end.is_none() && outcome.is_none() {
            // The write that should have woken the read may not be acknowledged yet.
            let rows = KEYS.iter().filter(|key| op.concerns(key.as_bytes()));
            let rows = rows.filter_map(|key| self.record.model.row(&Bytes::from_static(key.as_bytes())));
            evidence.push(rows.max_by_key(|(index, _)| *index).and_then(|(_, row)| writer_of(&row.value)));
        }
        let revealing_call = if read.consistency == Consistency::Stale {
            evidence.push(last(&|other| is_stale(other) && other.host == op.host).filter(|_| outcome.is_some()));
            None
        } else {
            recorder.first_to_show.get(&op.floor).copied().filter(|_| op.floor > Index(0) && outcome.is_some())
        };
        evidence.into_iter().flatten().for_each(|op| self.mark_operation(op, Part::Evidence));
        revealing_call.into_iter().for_each(|call| self.cite(call));
    }

    /// Stops recording and returns the recording.
    pub(crate) fn take_recording(&mut self) -> Recording {
        let Some(recorder) = self.recorder.take() else { return Recording::default() };
        let state = |host: usize| {
            let local = self.hosts[host].clock.local(self.now);
            let lease = self.agent(host).map(|agent| agent.raft().lease_until());
            HostState {
                datacenter: self.datacenter(),
                host,
                is_server: !self.hosts[host].plan.client,
                is_up: self.agent(host).is_some(),
                raft: self.status(host),
                lease: lease.filter(|until| local < *until && *until < Instant::NEVER).map(|until| until.since(local)),
            }
        };
        Recording { events: recorder.events, hosts: (0..self.hosts.len()).map(state).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::kernel::plan::Plan;

    #[test]
    fn stale_read_cites_the_missed_write_as_evidence() {
        let file =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/plans/slow-clock.json")).unwrap();
        // A longer lease and impatient writers leave time for a write that the old leader misses.
        let mut plan: Plan = serde_json::from_str(&file.replace("-700000", "-800000")).unwrap();
        plan.clients.iter_mut().for_each(|client| client.timeout_ms = (50, 100));
        let run = |seed| {
            plan.seed = seed;
            let (workloads, checkers) = (crate::traffic::workload::of(&plan).unwrap(), crate::check::standard(&plan));
            let mut world = World::new(&plan, Some(Level::Cluster), workloads, checkers);
            // Remove the lease checker, which would end the run before any client sees a stale read.
            world.checkers.iter_mut().for_each(|checker| drop(checker.take_if(|checker| checker.name() == "Leases")));
            world.begin().unwrap();
            let why = std::iter::from_fn(|| world.next().map(|_| world.step())).find_map(Result::err)?;
            Some((world, why))
        };
        // Seed 0 has no stale read, so the short sweep leaves it out.
        let (mut world, why) = (lictor_tests::sweep(1, 0)..20).find_map(run).expect("some seed has a stale read");
        let number_after = |text: &str, words: &str| {
            text.split_once(words)?.1.split(|c: char| !c.is_ascii_digit()).next()?.parse::<u64>().ok()
        };
        let seen = number_after(&why, "clients had already seen index ").expect(&why);
        let marked: Vec<Event> =
            world.take_recording().events.into_iter().filter(|event| event.part != Part::None).collect();
        let (read, evidence) = marked.split_last().unwrap();
        assert!(read.part == Part::Violation && read.text.contains("without asking another host"), "{marked:#?}");
        let missed = number_after(&read.text, " index=").unwrap() + 1..=seen;
        let mut writes = evidence.iter().filter_map(|event| number_after(&event.text, "true at index "));
        assert!(writes.any(|index| missed.contains(&index)), "{marked:#?}");
        assert!(evidence.len() <= 3, "{marked:#?}");
    }
}
