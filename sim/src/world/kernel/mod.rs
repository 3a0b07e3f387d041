//! The simulator's kernel: virtual time with a single event heap, hosts with their clocks and disks, the network
//! between them, and client calls.
//!
//! The kernel does not generate client requests, and checks only a few properties itself. [Workloads](crate::workload)
//! generate the requests, and [checkers](crate::check) verify the other properties.
//!
//! The world is plain data and advances only through [`World::step`].

mod agents;
pub(crate) mod aims;
mod calls;
mod calm;
pub(crate) mod checker;
pub(crate) mod clock;
mod damage;
mod deleted_files;
pub(crate) mod directed;
pub(crate) mod disk;
mod disks;
pub(crate) mod disturbances;
pub(crate) mod effect;
pub(crate) mod fault;
mod final_scripts;
mod fleet;
pub(crate) mod former_owners;
pub(crate) mod held_queries;
pub(crate) mod history;
mod holders;
pub(crate) mod host;
mod impact;
mod log_marks;
mod lost_ends;
pub(crate) mod messages;
mod mistakes;
mod neighbor;
pub(crate) mod net;
pub(crate) mod oracle;
pub(crate) mod overlaps;
pub(crate) mod overload;
mod packets;
mod phases;
pub mod plan;
mod power;
mod rare_choices;
pub(crate) mod record;
mod recorder;
pub(crate) mod remote;
pub(crate) mod rng;
mod shared;
mod shutdown;
pub(crate) mod targets;
pub(crate) mod trace;
mod wall_clock;
pub(crate) mod workload;
pub(crate) mod zones;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::fmt;
use std::net::SocketAddr;

use bytes::Bytes;
use lictor_core::agent::Agent;
use lictor_core::config::Config;
use lictor_core::id::CallId;
use lictor_core::io::FileName;
use lictor_core::protocol::Protocol;
use lictor_core::rare::Choice;
use lictor_core::rng::Rng;
use lictor_core::rpc::SentCall;
use lictor_core::time::{Duration, Instant};

use crate::world::event_log::{Kind, Level};
use crate::world::stats::Stats;
use aims::Aim;
use calls::Calls;
pub use calls::{Answer, Ask, OpenCall};
pub(crate) use checker::{CheckOutcome, Checker, ensure};
use host::Host;
use net::Net;
use packets::Packet;
use plan::Plan;
use record::Record;
use recorder::Recorder;
pub(crate) use recorder::{PERMANENT, log_event, log_fault};
use remote::{Parcel, RemoteLink};
use rng::{Stream, stream};
use trace::{Mark, Trace};
use workload::Workload;

/// Scheduled event.
#[derive(Debug)]
enum Event {
    /// An agent processes its inbox.
    Run { host: usize, generation: u64 },
    /// An agent's timeout expires.
    Wake { host: usize, generation: u64 },
    /// A frame arrives.
    Deliver { from: usize, to: usize, frame: Bytes },
    /// A message arrives from another datacenter.
    Parcel(usize, Box<Parcel>),
    /// A gossip packet arrives.
    Packet { from: usize, to: usize, packet: Packet },
    /// An agent learns that a stream could not be delivered.
    Unreachable { host: usize, generation: u64, to: SocketAddr, is_wan: bool },
    /// An agent learns that its connection to a peer has ended.
    Disconnected { host: usize, generation: u64, to: SocketAddr, unsent: Option<SentCall> },
    /// A disk has synced a group of writes.
    Synced { host: usize, generation: u64 },
    /// A disk has granted or refused a space reservation.
    Reserved { host: usize, generation: u64, file: FileName, size: u64, granted: bool },
    /// A disk has completed a file task, or failed it for lack of space.
    FileTaskDone { host: usize, generation: u64 },
    /// A check of a server's files begins or ends.
    FileCheck { host: usize, generation: u64 },
    /// A workload's timer expires.
    Timer { workload: usize, timer: u64 },
    /// A client's timeout expires.
    CallTimeout(CallId),
    /// One of the plan's faults begins.
    Fault(usize),
    /// Runs an action that a fault scheduled earlier. Usually the action ends that fault.
    Action(Action),
    /// All faults end.
    Heal,
    /// The clients of all workloads but one stop.
    StopOthers { workload: usize },
    /// Clients stop, and each server must accept a write.
    Probe { host: usize },
    /// The convergence check runs.
    ConvergenceCheck,
}

/// A change to the world that a fault has scheduled.
struct Action {
    /// The line for the event log, or `None` if `change` logs what it does.
    name: Option<String>,
    change: Box<dyn FnOnce(&mut World) -> CheckOutcome + Send>,
    /// The number of the planned fault that has caused the action.
    fault: Option<usize>,
}

impl fmt::Debug for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name.as_deref().unwrap_or("the end of a fault"))
    }
}

/// A heap entry: the event's time, a sequence number that breaks ties, and the event's index in `events`. Events are
/// stored outside the heap because they are large and a heap moves its elements.
type Scheduled = Reverse<(Instant, u64, usize)>;

/// Phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The fault phase, in which faults are injected.
    Faults,
    /// The liveness phase, in which there are no faults and the cluster must make progress.
    Liveness {
        /// The time at which the last fault ended.
        since: Instant,
    },
    /// Clients have stopped, and each server must accept a write.
    Probing {
        /// The time at which this phase started.
        since: Instant,
        /// The number of servers through which a test write has not succeeded yet.
        left: usize,
    },
    /// All servers must converge.
    Converging {
        /// Time of the last write.
        since: Instant,
    },
    /// The run is complete.
    Over,
}

/// The simulated world: all hosts, the network between them, and the scheduled events.
#[derive(Debug)]
pub struct World {
    pub(crate) plan: Plan,
    now: Instant,
    scheduled: u64,
    heap: BinaryHeap<Scheduled>,
    events: Vec<Option<Event>>,
    /// Free indexes in `events`.
    free: Vec<usize>,
    pub(crate) hosts: Vec<Host>,
    /// The host of each current or former server.
    pub(crate) host_of: Vec<usize>,
    pub(crate) net: Net,
    /// The encoding of the message that the checkers are inspecting.
    pub(crate) outgoing_frame: Bytes,
    pub(crate) fault_rng: Rng,
    /// Whether the plan sets [`plan::EXACT_FAULTS`].
    pub(crate) has_exact_faults: bool,
    /// The number of the planned fault whose code is running, also in an action that it has scheduled.
    pub(crate) acting_fault: Option<usize>,
    selections: Vec<targets::Selection>,
    overlaps: overlaps::Overlaps,
    phase: Phase,
    stage: final_scripts::Stage,
    /// The only workload whose clients still run, if the others have stopped before the end of the liveness phase.
    sole_workload: Option<usize>,
    calls: Calls,
    /// The connection to other datacenters, if there are any.
    remote: Option<RemoteLink>,
    /// The workloads. A workload's slot is `None` while the workload runs, so that it can borrow the `World` mutably.
    workloads: Vec<Option<Box<dyn Workload>>>,
    /// Names of the workloads.
    names: Vec<&'static str>,
    /// Index of the workload that is currently running.
    running: Option<usize>,
    /// The checkers. Each is taken out of its slot while it runs.
    checkers: Vec<Option<Box<dyn Checker>>>,
    /// The time at which each checker last passed its convergence check. Times are measured from the run's final write.
    content_after: Vec<Duration>,
    /// The time at which each workload's convergence check first ran, measured in the same way.
    reached_after: BTreeMap<usize, Duration>,
    /// Faults that are waiting for their trigger.
    pub(crate) aims: Vec<Aim>,
    /// How often agents have taken each marked branch while a fault waited for any branch.
    branch_visits: BTreeMap<&'static str, u32>,
    /// The rare choices that faults have enabled, with their odds.
    choices: Vec<(Choice, u16)>,
    /// The runaway client and the limits, while that fault lasts.
    pub(crate) overload: Option<overload::Overload>,
    /// The time until which a server may have had the limits of an overload.
    pub(crate) overloaded_until: Option<Instant>,
    /// Whether an operator manages the membership instead of the agents.
    pub(crate) is_operated: bool,
    /// Whether the cluster started with agents of an earlier release.
    had_old_build: bool,
    /// The live voters with a pending removal request from the operator. Each value is the latest time at which the
    /// removal can take effect.
    pub(crate) removing: BTreeMap<usize, Instant>,
    pub(crate) mistakes: mistakes::Mistakes,
    pub(crate) fleet: fleet::Fleet,
    pub(crate) former_owners: Vec<former_owners::FormerOwner>,
    pub(crate) border: neighbor::Border,
    pub(crate) record: Record,
    /// The name of the checker or workload that ended the run by finding a violation.
    finder: Option<&'static str>,
    pub(crate) trace: Trace,
    pub(crate) stats: Stats,
    pub(crate) meter: impact::Meter,
    /// Event log, if it was requested.
    recorder: Option<Recorder>,
    /// The start of the current period without a running leader, or `None` if there is a leader.
    leaderless_since: Option<Instant>,
    disturbances: calm::Disturbances,
    disturbance_log: disturbances::DisturbanceLog,
    /// State of a directed test, if one controls this world.
    pub(crate) directed: Option<Box<directed::Directed>>,
    /// The number of the active host group. A group is a set of hosts that share a raft log. The fields `record`,
    /// `checkers` and `host_of` belong to the active group. Only directed tests have groups other than 0.
    group: usize,
}

impl World {
    /// Creates the world for a plan, in its state before the first event.
    pub(crate) fn new(
        plan: &Plan,
        level: Option<Level>,
        workloads: Vec<Box<dyn Workload>>,
        checkers: Vec<Box<dyn Checker>>,
    ) -> Self {
        let seed = plan.seed;
        let configure = |host: usize, config: &mut Config| workloads.iter().for_each(|w| w.configure(host, config));
        let hosts = plan.hosts.len();
        Self {
            now: Instant::ZERO,
            scheduled: 0,
            heap: BinaryHeap::new(),
            events: Vec::new(),
            free: Vec::new(),
            hosts: (0..hosts).map(|n| Host::new(plan, n, &configure)).collect(),
            host_of: (0..hosts).collect(),
            net: Net::new(&plan.network, hosts, stream(seed, Stream::Network)).with_zones(&plan.zones),
            outgoing_frame: Bytes::new(),
            fault_rng: stream(seed, Stream::Faults),
            has_exact_faults: plan.exact_faults,
            acting_fault: None,
            selections: Vec::new(),
            overlaps: overlaps::Overlaps::default(),
            phase: Phase::Faults,
            stage: final_scripts::Stage::Recovering,
            sole_workload: None,
            calls: Calls::default(),
            remote: RemoteLink::new(plan),
            names: workloads.iter().map(|workload| workload.name()).collect(),
            workloads: workloads.into_iter().map(Some).collect(),
            running: None,
            content_after: vec![Duration::ZERO; checkers.len()],
            checkers: checkers.into_iter().map(Some).collect(),
            reached_after: BTreeMap::new(),
            aims: Vec::new(),
            branch_visits: BTreeMap::new(),
            choices: Vec::new(),
            overload: None,
            overloaded_until: None,
            is_operated: false,
            had_old_build: false,
            removing: BTreeMap::new(),
            mistakes: mistakes::Mistakes::default(),
            fleet: fleet::Fleet::default(),
            former_owners: Vec::new(),
            border: neighbor::Border::default(),
            record: Record::new(plan),
            finder: None,
            trace: Trace::default(),
            stats: Stats::default(),
            meter: impact::Meter::new(plan),
            recorder: level.map(Recorder::new),
            leaderless_since: Some(Instant::ZERO),
            disturbances: calm::Disturbances::default(),
            disturbance_log: disturbances::DisturbanceLog::default(),
            directed: None,
            group: 0,
            plan: plan.clone(),
        }
    }

    /// Starts all hosts and workloads.
    pub(crate) fn begin(&mut self) -> CheckOutcome {
        self.had_old_build = self.hosts.iter().any(|host| host.config.protocol < Protocol::NEWEST);
        self.enter_stage(final_scripts::Stage::Recovering);
        self.each_workload(|workload, world| workload.prepare(world))?;
        for host in 0..self.hosts.len() {
            self.start_host(host)?;
        }
        for fault in 0..self.plan.faults.len() {
            self.at(Instant::from_millis(self.plan.faults[fault].at_ms), Event::Fault(fault));
        }
        self.at(Instant::from_millis(self.plan.fault_ms), Event::Heal);
        self.each_workload(|workload, world| workload.begin(world))?;
        self.deliver_answers()
    }

    /// Returns the current time.
    #[must_use]
    pub fn now(&self) -> Instant {
        self.now
    }

    /// Returns the phase of the run.
    #[must_use]
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns whether the simulated clients are still sending requests. They do so only during the fault phase and the
    /// liveness phase. In `mixed`, guests spend the end of that phase alone.
    #[must_use]
    pub fn has_clients(&self) -> bool {
        let is_stopped = self.sole_workload.is_some() && self.sole_workload != self.running;
        matches!(self.phase, Phase::Faults | Phase::Liveness { .. }) && !is_stopped
    }

    /// Returns the number of hosts. Servers come first.
    #[must_use]
    pub fn host_count(&self) -> usize {
        self.hosts.len()
    }

    /// Returns the agent on a host, or `None` while it is down.
    #[must_use]
    pub fn agent(&self, host: usize) -> Option<&Agent> {
        self.hosts[host].agent.as_ref()
    }

    /// Returns all running agents with their hosts.
    pub fn agents(&self) -> impl Iterator<Item = (usize, &Agent)> {
        let hosts = self.hosts.iter().enumerate().filter(|(_, host)| host.group == self.group);
        hosts.filter_map(|(number, host)| Some((number, host.agent.as_ref()?)))
    }

    /// Returns the host of the leader with the highest term, if there is a leader.
    #[must_use]
    pub fn leader(&self) -> Option<usize> {
        self.record.raft.leader().map(|server| self.host_of[server])
    }

    /// Returns this datacenter's zero-based number.
    pub(crate) fn datacenter_number(&self) -> usize {
        self.plan.datacenter.as_ref().map_or(0, |place| place.number)
    }

    /// Returns whether this is the primary datacenter, which stores the ACL tokens.
    pub(crate) fn is_primary(&self) -> bool {
        self.datacenter_number() == 0
    }

    /// Returns a random number generator for the named workload. Each `number` selects an independent stream.
    #[must_use]
    pub fn rng(&self, name: &'static str, number: usize) -> Rng {
        stream(self.plan.seed, Stream::Workload(name, number))
    }

    /// Returns the time of the next event, or `None` if the run has ended.
    pub(crate) fn next(&self) -> Option<Instant> {
        if self.phase == Phase::Over {
            return None;
        }
        self.heap.peek().map(|Reverse((at, _, _))| *at)
    }

    /// Processes the next event.
    pub(crate) fn step(&mut self) -> CheckOutcome {
        let Some(Reverse((at, _, place))) = self.heap.pop() else { return Ok(()) };
        self.free.push(place);
        let event = self.events[place].take().expect("a scheduled slot should contain an event");
        debug_assert!(at >= self.now, "simulated time should never go backwards");
        self.now = at;
        let is_fault = matches!(event, Event::Fault(_) | Event::Action(_) | Event::Heal);
        self.carry_out_event(event)?;
        self.sample_disturbances(is_fault);
        self.run_neighbor()?;
        self.run_former_owners();
        self.deliver_answers()?;
        self.measure_step()
    }

    fn carry_out_event(&mut self, event: Event) -> CheckOutcome {
        match event {
            Event::Run { host, generation } => return self.on_run(host, generation),
            Event::Wake { host, generation } => return self.on_wake(host, generation),
            Event::Deliver { from, to, frame } => self.on_frame(from, to, &frame),
            Event::Packet { from, to, packet } => self.on_packet(from, to, packet),
            Event::Parcel(from, parcel) => self.on_parcel(from, *parcel),
            Event::Unreachable { host, generation, to, is_wan } => self.on_unreachable(host, generation, to, is_wan),
            Event::Disconnected { host, generation, to, unsent } => self.on_disconnected(host, generation, to, unsent),
            Event::Synced { host, generation } => return self.on_synced(host, generation),
            Event::Reserved { host, generation, file, size, granted } => {
                self.on_reserved(host, generation, file, size, granted);
            }
            Event::FileTaskDone { host, generation } => self.on_file_task_done(host, generation),
            Event::FileCheck { host, generation } => self.on_file_check(host, generation),
            Event::Timer { workload, timer } => {
                return self.with_workload(workload, |workload, world| workload.handle_timer(world, timer));
            }
            Event::CallTimeout(id) => self.on_call_timeout(id),
            Event::Fault(number) => return self.on_fault(number),
            Event::Action(Action { name, change, fault }) => {
                self.note(Mark::Action, 0);
                self.disturbances.pending -= 1;
                self.disturb();
                if let Some(name) = name {
                    log_event!(self, Kind::Action, "{name}");
                }
                return self.act_as(fault, change);
            }
            Event::Heal => return self.on_heal(),
            Event::StopOthers { workload } => return self.on_stop_others(workload),
            Event::Probe { host } => return self.on_probe(host),
            Event::ConvergenceCheck => return self.on_convergence_check(),
        }
        Ok(())
    }

    /// Schedules a change to the world, such as the end of a fault. `name` appears in the event log.
    pub fn schedule(
        &mut self,
        after: Duration,
        name: impl Into<String>,
        change: impl FnOnce(&mut Self) -> CheckOutcome + Send + 'static,
    ) {
        self.schedule_action(
            after,
            Action { name: Some(name.into()), change: Box::new(change), fault: self.acting_fault },
        );
    }

    /// Schedules a change whose line in the event log depends on the state at its time.
    fn schedule_silently(&mut self, after: Duration, change: impl FnOnce(&mut Self) -> CheckOutcome + Send + 'static) {
        self.schedule_action(after, Action { name: None, change: Box::new(change), fault: self.acting_fault });
    }

    fn schedule_action(&mut self, after: Duration, action: Action) {
        self.disturbances.pending += 1;
        self.after(after, Event::Action(action));
    }

    /// Sets a timer for the current workload. When it expires, `timer` is passed to [`Workload::handle_timer`].
    pub fn set_timer(&mut self, after: Duration, timer: u64) {
        self.set_timer_at(self.now + after, timer);
    }

    /// Sets a timer for the current workload that expires at time `at`.
    pub fn set_timer_at(&mut self, at: Instant, timer: u64) {
        let workload = self.running.expect("only workloads can set timers");
        self.at(at, Event::Timer { workload, timer });
    }

    /// Calls `run` on a workload. The workload is temporarily moved out of the `World`, so that `run` can borrow both
    /// mutably.
    fn with_workload(
        &mut self,
        number: usize,
        run: impl FnOnce(&mut dyn Workload, &mut Self) -> CheckOutcome,
    ) -> CheckOutcome {
        let mut workload = self.workloads[number].take().expect("a workload should not be called re-entrantly");
        let before = self.running.replace(number);
        let outcome = run(&mut *workload, self);
        self.note_finder(&outcome, || workload.name());
        self.running = before;
        self.workloads[number] = Some(workload);
        outcome
    }

    fn each_workload(&mut self, run: impl Fn(&mut dyn Workload, &mut Self) -> CheckOutcome) -> CheckOutcome {
        (0..self.workloads.len()).try_for_each(|number| self.with_workload(number, &run))
    }

    /// Calls `run` on each checker. The checker is temporarily removed from `self`, so that `run` can borrow both
    /// mutably.
    fn each_checker(&mut self, run: impl Fn(&mut dyn Checker, &mut Self) -> CheckOutcome) -> CheckOutcome {
        for number in 0..self.checkers.len() {
            let Some(mut checker) = self.checkers[number].take() else { continue };
            let outcome = run(&mut *checker, self);
            self.note_finder(&outcome, || checker.name());
            self.checkers[number] = Some(checker);
            outcome?;
        }
        Ok(())
    }

    /// Records the name of the first checker or workload that reports a violation.
    fn note_finder(&mut self, outcome: &CheckOutcome, name: impl FnOnce() -> &'static str) {
        if outcome.is_err() {
            self.finder.get_or_insert_with(name);
        }
    }

    /// Returns the name of the component that found the violation: a checker, a workload, or `Record`, which checks
    /// raft's safety.
    #[doc(hidden)]
    pub fn finder(&self) -> &'static str {
        self.finder.unwrap_or(Self::UNKNOWN_FINDER)
    }

    /// The name to report if no checker or workload found the violation. In that case, the kernel's `Record` found it.
    pub(crate) const UNKNOWN_FINDER: &'static str = "Record";

    /// Returns the hosts that are servers, with their numbers.
    pub(crate) fn servers(&self) -> impl Iterator<Item = (usize, &Host)> {
        self.hosts.iter().enumerate().filter(|(_, host)| !host.plan.client)
    }

    /// Runs the end-of-run checks of all workloads and checkers.
    pub(crate) fn check_end(&mut self) -> CheckOutcome {
        self.each_workload(|workload, world| workload.check_end(world))?;
        self.each_checker(|checker, world| checker.check_end(world))
    }

    /// Collects the counters of the `Record` and all workloads at the end of the run.
    pub(crate) fn finish_stats(&mut self) {
        self.stop_measuring();
        self.end_leaderless_time();
        let stats = &mut self.stats;
        self.record.count(stats);
        for workload in self.workloads.iter().flatten() {
            for (name, counts) in workload.counts() {
                stats.workloads.insert(name, counts);
            }
        }
        if self.mistakes.has_begun {
            stats.workloads.insert("mistakes", self.mistakes.made.named());
        }
        stats.rules = crate::world::tally::take();
        stats.events = self.trace.events();
        stats.simulated = self.now.since(Instant::ZERO);
    }

    /// Tracks the time without a leader. Called after a host takes a step or stops.
    fn follow_leadership(&mut self, host: usize) {
        let leads = self.agent(host).is_some_and(|agent| agent.raft().is_leader());
        if std::mem::replace(&mut self.hosts[host].leads, leads) == leads {
            return;
        }
        if leads {
            self.end_leaderless_time();
        } else if !self.hosts.iter().any(|host| host.leads) {
            self.leaderless_since = Some(self.now);
        }
    }

    fn end_leaderless_time(&mut self) {
        let lasted = self.leaderless_since.take().map(|since| self.now.since(since));
        self.stats.longest_without_leader = self.stats.longest_without_leader.max(lasted.unwrap_or_default());
    }

    fn at(&mut self, at: Instant, event: Event) {
        self.scheduled += 1;
        let place = self.free.pop().unwrap_or_else(|| {
            self.events.push(None);
            self.events.len() - 1
        });
        self.events[place] = Some(event);
        self.heap.push(Reverse((at, self.scheduled, place)));
    }

    fn after(&mut self, wait: Duration, event: Event) {
        self.at(self.now + wait, event);
    }

    /// Adds an event to the trace.
    pub(crate) fn note(&mut self, mark: Mark, subject: u64) {
        self.trace.event(self.now.as_nanos(), mark, subject);
    }
}
