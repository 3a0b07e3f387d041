//! Measures the impact of a run's faults on its clients: outages, failed requests and lost locks.
//!
//! An *outage* is a time without a successful write, for which the datacenter is to blame. The gaps between the clients'
//! writes alone would mislead, because a few simulated clients soon all wait in blocking queries, or at one isolated
//! agent. An outage therefore lasts while one of these holds:
//!
//! - No agent that has received writes reaches a leader with a quorum. This counts from a writing client's next request.
//!   With exact faults, it also counts while such a client waits in a blocking query.
//! - A write waits at an agent that does reach such a leader, or the writes at such agents keep failing.
//! - The last write has failed, and the servers still lack room.
//!
//! The measurement covers the time from the cluster's start-up until the clients stop. It does not affect the run.

mod locks;
mod requests;

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::id::{CallId, Index, SessionId};
use lictor_core::time::{Duration, Instant};

use super::plan::{MAX_OUTAGE, OUTAGE_RULE, Plan};
use super::remote::datacenter_name;
use super::{Answer, CheckOutcome, OpenCall, World, log_event};
use crate::world::event_log::text::{seconds, span};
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
    stage: Stage,
    next_look: Instant,
    /// The key clients, and others that have sent a request, by workload and number. The value is true for a writer.
    clients: BTreeMap<(usize, usize), bool>,
    /// The hosts that have received a write.
    hosts: BTreeSet<usize>,
    open: BTreeMap<CallId, Pending>,
    /// The start of the current outage.
    blocked_since: Option<Instant>,
    /// The start of an outage that continues if the next write fails too.
    failing_since: Option<Instant>,
    /// The sessions whose clients do not try to keep them.
    abandoned: BTreeSet<SessionId>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    StartUp,
    Measuring,
    Stopped,
}

/// A measured request that has no answer yet.
#[derive(Clone, Copy, Debug)]
struct Pending {
    /// The host, if a writing client expects a prompt answer from this datacenter alone.
    waits_at: Option<usize>,
    /// The commit index at the start, if the request is a write to this datacenter.
    writes_after: Option<Index>,
}

impl Meter {
    pub(super) fn new(plan: &Plan) -> Self {
        // The key clients are the first workload in every plan.
        let clients = plan.clients.iter().enumerate().map(|(number, client)| ((0, number), client.mix.writes()));
        Self { bound: plan.max_outage, clients: clients.collect(), ..Self::default() }
    }
}

impl World {
    /// Returns the running workload, if its requests are measured.
    fn measured_workload(&self) -> Option<usize> {
        self.running.filter(|workload| self.has_clients() && self.directed.is_none() && self.names[*workload] != FLOOD)
    }

    /// Records that the running workload has sent a request. `is_remote` says that it goes through another datacenter.
    pub(super) fn measure_call(&mut self, id: CallId, open: &OpenCall, is_remote: bool) {
        let Some(workload) = self.measured_workload().filter(|_| !open.is_hostile) else { return };
        let is_for_here = open.call.datacenter.as_ref().is_none_or(|name| *name == self.hosts[0].config.datacenter);
        let is_write = is_for_here && requests::is_write(&open.call.request);

        let is_writer = self.meter.clients.entry((workload, open.client)).or_default();
        *is_writer |= is_write;
        let is_idle = requests::may_block(&open.call.request) && !self.has_exact_faults;
        let waits = *is_writer && is_for_here && !is_remote && !is_idle;
        if is_write {
            self.meter.hosts.insert(open.host);
        }
        let pending =
            Pending { waits_at: waits.then_some(open.host), writes_after: is_write.then(|| self.record.raft.commit()) };
        self.meter.open.insert(id, pending);
        if is_write {
            self.follow_outage(false);
        }
    }

    /// Records that a client of the running workload cannot connect, because its agent is down.
    pub(crate) fn measure_refused_connection(&mut self, client: usize, host: usize) {
        self.stats.connections_refused += 1;
        let Some(workload) = self.measured_workload() else { return };
        // An unknown client may have nothing to send.
        let Some(&is_writer) = self.meter.clients.get(&(workload, client)) else { return };
        self.follow_outage(is_writer);
        self.count_request(Some(requests::AGENT_IS_DOWN), |world| {
            format!("{} client {client} cannot connect to {}", world.names[workload], name(host))
        });
    }

    /// Records that a client hangs up.
    pub(super) fn measure_hangup(&mut self, id: CallId) {
        let has_timed_out = |open: &OpenCall| {
            !requests::may_block(&open.call.request) && self.now.since(open.invoked) >= GIVES_UP_AFTER
        };
        if !self.open_call(id).is_some_and(has_timed_out) {
            self.meter.open.remove(&id);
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
        if matches!(answer, Answer::Reply(Ok(_))) && self.record.raft.commit() > commit {
            self.record_outage();
            self.meter.stage = Stage::Measuring;
            self.meter.blocked_since = None;
            self.meter.failing_since = None;
        } else if has_failed
            && pending.waits_at.zip(self.working_leader()).is_some_and(|(host, leader)| self.reaches(host, leader))
        {
            self.meter.failing_since = self.meter.failing_since.or(self.meter.blocked_since);
            self.meter.blocked_since = self.meter.failing_since;
        }
        self.follow_outage(false);
    }

    /// Counts a request that has ended. If it has failed, logs the cause and the result of `describe`.
    fn count_request(&mut self, cause: Option<&'static str>, describe: impl FnOnce(&Self) -> String) {
        if self.meter.stage != Stage::Measuring {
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
        if self.meter.stage == Stage::Stopped || self.directed.is_some() {
            return Ok(());
        }
        if !self.has_clients() {
            self.stop_measuring();
        } else if self.now >= self.meter.next_look {
            self.follow_outage(false);
        }

        let Some((bound, outage)) = self.meter.bound.zip(self.stats.impact.longest_outage.as_ref()) else {
            return Ok(());
        };
        let is_stopped = self.meter.stage == Stage::Stopped;
        let is_over = self.meter.blocked_since != Some(outage.start) && self.meter.failing_since != Some(outage.start);
        if outage.length <= bound || !(is_over || is_stopped) {
            return Ok(());
        }
        let end = outage.start + outage.length;
        let text = format!(
            "no write succeeded for {}, from {} s to {} s, but `{MAX_OUTAGE}` is {}",
            span(outage.length),
            seconds(outage.start),
            seconds(end),
            span(bound)
        );
        let violation = Violation::new(OUTAGE_RULE, text)
            .with_line(outage.start, "the outage begins")
            .with_line(outage.start + bound, format!("the outage exceeds {}", span(bound)))
            .with_line(end, if is_over { "the outage ends" } else { "the clients stop during the outage" });
        self.finder.get_or_insert("Outages");
        Err(violation.into())
    }

    /// Ends the measurement. Sessions that expire because their clients have stopped do not count as lost locks.
    pub(super) fn stop_measuring(&mut self) {
        if std::mem::replace(&mut self.meter.stage, Stage::Stopped) == Stage::Stopped {
            return;
        }
        self.record_outage();
        self.meter.open.clear();
        self.count_ended_locks();
        if self.meter.bound.is_some() {
            tally::checked(OUTAGE_RULE);
        }
    }

    /// Starts, extends or ends the current outage. `is_refused` says that a writing client has just failed to connect.
    fn follow_outage(&mut self, is_refused: bool) {
        self.meter.next_look = self.now + RESOLUTION;
        if self.meter.stage == Stage::StartUp && self.is_start_up_over() {
            self.meter.stage = Stage::Measuring;
        }
        let waiting = || self.meter.open.values().filter(|pending| pending.waits_at.is_some());
        let has_demand = is_refused || self.meter.blocked_since.is_some() || waiting().next().is_some();
        if self.meter.stage != Stage::Measuring || !has_demand {
            return;
        }

        let is_blocked = self.working_leader().is_none_or(|leader| {
            let mut writes = waiting().filter_map(|pending| pending.writes_after.and(pending.waits_at));
            let is_connected = |host: usize| self.reaches(host, leader);
            let hosts = &self.meter.hosts;
            let would_fail = self.meter.failing_since.is_some() && self.lacks_room(leader);
            would_fail || writes.any(is_connected) || !(hosts.is_empty() || hosts.iter().copied().any(is_connected))
        });
        self.record_outage();
        self.meter.blocked_since = is_blocked.then(|| self.meter.blocked_since.unwrap_or(self.now));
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

    /// Keeps the current outage if it is the longest so far.
    fn record_outage(&mut self) {
        let Some(start) = self.meter.blocked_since else { return };
        let length = self.now.since(start);
        if self.stats.impact.longest_outage.as_ref().is_none_or(|longest| longest.length < length) {
            let datacenter = self.plan.datacenter.as_ref().map(|place| datacenter_name(place.number));
            self.stats.impact.longest_outage = Some(Outage { length, start, datacenter });
        }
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
