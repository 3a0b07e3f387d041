//! Measures the impact of a run's faults on its clients. `lictor-figures` computes the figures from the events that this
//! module reports, and the module counts the failed requests itself.
//!
//! The simulator sees inside the agents, so it reports a quorum only while a leader can commit. It can thus measure an
//! outage although its few clients all wait in blocking queries.
//!
//! The measurement covers the time from the cluster's start-up until the clients stop. It does not affect the run.

mod locks;
mod requests;

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::id::{CallId, Index, SessionId};
use lictor_core::time::{Duration, Instant};
use lictor_figures::{Event, Outcome, Topology};

use super::plan::{OUTAGE_RULE, Plan, STEADY};
use super::remote::datacenter_name;
use super::{Answer, CheckOutcome, OpenCall, World, log_event};
use crate::world::event_log::text::span;
use crate::world::event_log::{Kind, name};
use crate::world::stats::Outage;
use crate::world::tally;
use crate::world::violation::Violation;

/// The longest interval between two looks at the cluster, provided that events occur.
const RESOLUTION: Duration = Duration::from_millis(5);

/// The workload that floods the cluster. It is a fault, so its requests are not measured.
const FLOOD: &str = "runaway";

/// A client that hangs up after this time is assumed to have timed out.
const GIVES_UP_AFTER: Duration = Duration::from_secs(2);

/// The state of the measurement in one datacenter.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    /// The longest outage that the plan allows.
    pub(crate) bound: Option<Duration>,
    figures: lictor_figures::Meter,
    is_stopped: bool,
    next_look: Instant,
    /// The key clients, and others that have sent a request, by workload and number. The value is true for a writer.
    clients: BTreeMap<(usize, usize), bool>,
    /// The hosts whose presence matters, because they have received a write or run the application of `steady`.
    hosts: BTreeSet<usize>,
    open: BTreeMap<CallId, Pending>,
    /// The sessions whose clients do not try to keep them.
    abandoned: BTreeSet<SessionId>,
}

/// A measured request that has no answer yet.
#[derive(Clone, Copy, Debug)]
struct Pending {
    host: usize,
    /// Whether a writing client expects a prompt answer from this datacenter alone.
    waits: bool,
    /// The commit index at the start, if the request is a write to this datacenter.
    writes_after: Option<Index>,
}

impl Meter {
    pub(super) fn new(plan: &Plan) -> Self {
        // The key clients are the first workload in every plan.
        let clients = plan.clients.iter().enumerate().map(|(number, client)| ((0, number), client.mix.writes()));
        let hosts = if plan.has(STEADY) { 0..plan.hosts.len() } else { 0..0 };
        Self { bound: plan.max_outage, clients: clients.collect(), hosts: hosts.collect(), ..Self::default() }
    }
}

/// Returns the ID of a call's write. These IDs descend, because those of the workload `steady` ascend from 0.
const fn write_id(call: CallId) -> u64 {
    u64::MAX - call.0
}

impl World {
    /// Returns the running workload, if its requests are measured.
    fn measured_workload(&self) -> Option<usize> {
        self.running.filter(|workload| self.has_clients() && self.directed.is_none() && self.names[*workload] != FLOOD)
    }

    /// Records a client's event, after the state of the cluster that may explain it.
    pub(crate) fn measure_event(&mut self, event: Event) {
        self.look_at_cluster();
        self.tell_meter(event);
    }

    fn tell_meter(&mut self, event: Event) {
        if !self.meter.is_stopped {
            self.meter.figures.observe(self.now.since(Instant::ZERO), event);
        }
    }

    /// Records that the running workload has sent a request. `is_remote` says that it goes through another datacenter.
    pub(super) fn measure_call(&mut self, id: CallId, open: &OpenCall, is_remote: bool) {
        let Some(workload) = self.measured_workload().filter(|_| !open.is_hostile) else { return };
        let is_for_here = open.call.datacenter.as_ref().is_none_or(|name| *name == self.hosts[0].config.datacenter);
        // The application of `steady` reports its own writes.
        let is_write = is_for_here && requests::is_write(&open.call.request) && self.names[workload] != STEADY;

        let is_writer = self.meter.clients.entry((workload, open.client)).or_default();
        *is_writer |= is_write;
        let is_idle = requests::may_block(&open.call.request) && !self.has_exact_faults;
        let waits = *is_writer && is_for_here && !is_remote && !is_idle;
        let writes_after = is_write.then(|| self.record.raft.commit());
        self.meter.open.insert(id, Pending { host: open.host, waits, writes_after });
        if is_write && waits {
            self.meter.hosts.insert(open.host);
            self.measure_event(Event::WriteSent { agent: open.host, id: write_id(id) });
        }
    }

    /// Records that a client of the running workload cannot connect, because its agent is down.
    pub(crate) fn measure_refused_connection(&mut self, client: usize, host: usize) {
        self.stats.connections_refused += 1;
        let Some(workload) = self.measured_workload() else { return };
        // An unknown client may have nothing to send.
        let Some(&is_writer) = self.meter.clients.get(&(workload, client)) else { return };
        if is_writer {
            self.measure_event(Event::WriterWaits);
        }
        self.count_request(Some(requests::AGENT_IS_DOWN), |world| {
            format!("{} client {client} cannot connect to {}", world.names[workload], name(host))
        });
    }

    /// Records that a client hangs up.
    pub(super) fn measure_hangup(&mut self, id: CallId) {
        let has_timed_out = |open: &OpenCall| {
            !requests::may_block(&open.call.request) && self.now.since(open.invoked) >= GIVES_UP_AFTER
        };
        if !self.open_call(id).is_some_and(has_timed_out)
            && let Some(Pending { host, writes_after: Some(_), .. }) = self.meter.open.remove(&id)
        {
            self.measure_event(Event::WriteEnded { agent: host, id: write_id(id), outcome: Outcome::Inconclusive });
        }
    }

    /// Records the end of a request.
    pub(super) fn measure_answer(&mut self, id: CallId, open: &OpenCall, answer: &Answer) {
        let Some(pending) = self.meter.open.remove(&id) else {
            return self.follow_session(&open.call.request, answer, false);
        };
        let cause = requests::cause_of_failure(self, open, answer);
        let has_failed = cause.is_some();
        self.count_request(cause, |world| world.describe_call(open));
        self.follow_session(&open.call.request, answer, has_failed);
        let Some(commit) = pending.writes_after else { return };

        // A check-and-set that returns false has gone through the log too. An answer without a commit proves nothing.
        let outcome = if matches!(answer, Answer::Reply(Ok(_))) && self.record.raft.commit() > commit {
            Outcome::Committed
        } else if has_failed {
            Outcome::Failed
        } else {
            Outcome::Inconclusive
        };
        self.measure_event(Event::WriteEnded { agent: pending.host, id: write_id(id), outcome });
    }

    /// Counts a request that has ended. If it has failed, logs the cause and the result of `describe`.
    fn count_request(&mut self, cause: Option<&'static str>, describe: impl FnOnce(&Self) -> String) {
        if self.meter.is_stopped || !self.meter.figures.has_started() {
            return;
        }
        let impact = &mut self.stats.impact;
        impact.requests += 1;
        if let Some(cause) = cause {
            impact.failed_requests += 1;
            *impact.failure_causes.entry(cause).or_default() += 1;
            log_event!(self, Kind::FailedRequest, "{cause}: {}", describe(self));
        }
    }

    /// Continues the measurement after an event. Fails once an outage that exceeds the plan's bound is over, so that the
    /// violation states its whole length.
    pub(super) fn measure_step(&mut self) -> CheckOutcome {
        if self.meter.is_stopped || self.directed.is_some() {
            return Ok(());
        }
        if !self.has_clients() {
            self.stop_measuring();
        } else if self.now >= self.meter.next_look {
            self.look_at_cluster();
            self.publish_outage();
        }

        let Some(bound) = self.meter.bound else { return Ok(()) };
        let Some(outage) = self.meter.figures.excessive_outage(bound, self.meter.is_stopped) else { return Ok(()) };
        self.publish_figures();
        let start = Instant::ZERO + outage.start;
        let ending = if outage.is_complete { "the outage ends" } else { "the clients stop during the outage" };
        let violation = Violation::new(OUTAGE_RULE, outage.describe_excess(bound))
            .with_line(start, "the outage begins")
            .with_line(start + bound, format!("the outage exceeds {}", span(bound)))
            .with_line(start + outage.length, ending);
        self.finder.get_or_insert("Outages");
        Err(violation.into())
    }

    /// Ends the measurement. Sessions that expire because their clients have stopped do not count as lost locks.
    pub(super) fn stop_measuring(&mut self) {
        if self.meter.is_stopped {
            return;
        }
        self.meter.figures.advance(self.now.since(Instant::ZERO));
        self.count_ended_locks();
        self.publish_figures();
        self.meter.is_stopped = true;
        self.meter.open.clear();
        if self.meter.bound.is_some() {
            tally::checked(OUTAGE_RULE);
        }
    }

    /// Copies all figures to the run's statistics.
    fn publish_figures(&mut self) {
        self.publish_outage();
        let impact = &mut self.stats.impact;
        impact.figures = self.meter.figures.figures();
        impact.lost_locks = impact.figures.lost_locks;
    }

    /// Copies the outage to the run's statistics, so that a run that fails at any time reports it.
    fn publish_outage(&mut self) {
        let outage = self.meter.figures.write_outage();
        let impact = &mut self.stats.impact;
        if impact.figures.write_outage != outage {
            impact.figures.write_outage = outage;
            impact.longest_outage = outage.map(|outage| Outage {
                length: outage.length,
                start: Instant::ZERO + outage.start,
                datacenter: self.plan.datacenter.as_ref().map(|place| datacenter_name(place.number)),
            });
        }
    }

    /// Tells the meter which agents are away, whether a leader can commit, and whether a writer waits.
    fn look_at_cluster(&mut self) {
        self.meter.next_look = self.now + RESOLUTION;
        if !self.meter.figures.has_started() && self.is_start_up_over() {
            self.tell_meter(Event::Started);
        }

        let leader = self.working_leader();
        for (agent, is_away) in self.changes_of_presence(leader) {
            self.tell_meter(Event::Presence { agent, is_away });
        }
        let is_refusing = self.meter.figures.is_failing() && leader.is_some_and(|leader| self.lacks_room(leader));
        self.tell_meter(Event::Quorum { exists: leader.is_some() && !is_refusing });
        if is_refusing || leader.is_none() && self.meter.open.values().any(|pending| pending.waits) {
            self.tell_meter(Event::WriterWaits);
        }
    }

    /// Returns the hosts that have gone away or have returned, each with whether it is away.
    fn changes_of_presence(&self, leader: Option<usize>) -> Vec<(usize, bool)> {
        let voters: Vec<usize> =
            if leader.is_none() { self.servers().map(|(host, _)| host).collect() } else { Vec::new() };
        let topology = Topology { voters: &voters, is_linked: |one: usize, other: usize| self.is_linked(one, other) };
        let is_away = |host| leader.map_or_else(|| topology.is_away(host), |leader| !self.reaches(host, leader));
        let states = self.meter.hosts.iter().map(|host| (*host, is_away(*host)));
        states.filter(|(host, is_away)| *is_away != self.meter.figures.is_away(*host)).collect()
    }

    /// Returns whether full disks or the limits of an overload may keep a leader from accepting writes.
    fn lacks_room(&self, leader: usize) -> bool {
        let is_full = |host: usize| self.hosts[host].disk.is_limited() || self.hosts[host].disk.is_blocked;
        let full = self.servers().filter(|(host, _)| is_full(*host)).count();
        is_full(leader) || full * 2 >= self.plan.servers() || self.overload.is_some()
    }

    /// Returns whether the start-up no longer explains why no write has succeeded yet.
    fn is_start_up_over(&self) -> bool {
        let is_overdue = self.now.since(Instant::ZERO) > Duration::from_secs(2) + self.election_time() * 3;
        let has_majority = |host: usize| {
            self.servers().filter(|(other, _)| self.is_linked(host, *other)).count() * 2 > self.plan.servers()
        };
        let is_electing = || self.record.raft.elections == 0 && self.servers().any(|(host, _)| has_majority(host));
        is_overdue || !self.stats.faults.is_empty() && !is_electing()
    }

    /// Returns the leader, if it has committed an entry of its term and reaches a majority of the voters.
    fn working_leader(&self) -> Option<usize> {
        let leader = self.leader()?;
        let raft = self.agent(leader)?.raft();
        let has_committed = raft.is_leader() && raft.applied().term == raft.log().last().term;
        let voters = self.servers().filter(|(_, host)| raft.members().is_voter(host.config.id));
        let reached = voters.filter(|(host, _)| self.is_linked(leader, *host)).count();
        (has_committed && reached * 2 > raft.members().voter_count()).then_some(leader)
    }

    /// Returns whether a host has a path to the leader. A client agent may use any server.
    fn reaches(&self, host: usize, leader: usize) -> bool {
        let forwards = |server: usize| self.is_linked(host, server) && self.is_linked(server, leader);
        self.is_linked(host, leader)
            || self.hosts[host].plan.client && self.servers().any(|(server, _)| forwards(server))
    }

    /// Returns whether two hosts run, and no partition separates them.
    fn is_linked(&self, one: usize, other: usize) -> bool {
        let runs = |host: usize| self.hosts[host].agent.is_some() && self.hosts[host].runs_at(self.now) == self.now;
        let is_open = self.net.delivers(self.now, one, other)
            && self.net.delivers(self.now, other, one)
            && !self.net.is_server_port_blocked(one, other);
        runs(one) && runs(other) && (one == other || is_open)
    }
}
