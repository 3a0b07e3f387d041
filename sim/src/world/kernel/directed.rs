//! Kernel support for [directed tests](crate::cluster). In these tests, hosts can start with any configuration, and
//! several raft clusters can share one network. The test also handles the agent outputs that a workload would normally
//! handle.
//!
//! The kernel has one [`Record`] and one list of checkers. In a directed test, each [`Group`] has its own record and
//! checkers. Before the kernel runs anything on a host, it calls [`focus`](World::focus) to activate the record and
//! checkers of that host's group.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::ops::Range;

use lictor_core::api::Completion;
use lictor_core::config::Config;
use lictor_core::exec::child;
use lictor_core::gossip::Transmit;
use lictor_core::id::{CallId, PeerId};
use lictor_core::io::{CheckRun, Input, Notice, Output};
use lictor_core::rpc::Envelope;
use lictor_core::time::{Duration, Instant};

use super::host::{address, host_at, server_of};
use super::oracle::stale::Reads;
use super::packets::Packet;
use super::record::Record;
use super::{Answer, CheckOutcome, Checker, World};
use crate::require;
use crate::world::event_log::name;

/// Maximum duration of a stalled log write.
const LONGEST_STALL: Duration = Duration::from_millis(2_500);

/// The grace period after a slow disk write completes. Calls may still fail during this period because of that write.
const RECOVERY_TIME: Duration = Duration::from_secs(10);

/// Behavior of all disks in a [`Cluster`](crate::Cluster). By default, writes take no time and always succeed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Disks {
    /// Time until a log write is durable.
    pub log_latency: Range<Duration>,
    /// Time until a file task, such as writing a snapshot, is durable.
    pub task_latency: Range<Duration>,
    /// Percentage of log writes that take up to 2.5 seconds.
    pub stall_percent: u64,
    /// Percentage of file tasks that fail for lack of space.
    pub no_room_percent: u64,
    /// Whether all disks are full. Writes to preallocated parts of the log still succeed.
    pub full: bool,
}

/// Kind of a disk operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DiskWork {
    Sync,
    Reservation,
    FileTask,
}

/// The agents of one gossip pool, which share one raft log. While the kernel runs a host of this group, the group's
/// fields are swapped into the [`World`].
#[derive(Debug)]
struct Group {
    pool: String,
    record: Record,
    checkers: Vec<Option<Box<dyn Checker>>>,
    host_of: Vec<usize>,
}

/// The extra state that a `World` needs when a scripted (directed) test controls it. The lists that are exposed to the
/// test, such as `notices`, number the hosts from 1.
#[derive(Debug, Default)]
pub(crate) struct Directed {
    groups: Vec<Group>,
    /// The hosts on which an agent has run since the disk was last erased.
    used: BTreeSet<usize>,
    /// The host on which each peer was last started.
    peers: BTreeMap<PeerId, usize>,
    /// The peer IDs that have been in use on two hosts at the same time.
    copied: BTreeSet<PeerId>,
    /// Calls whose clients have disconnected. Their agents may still reply.
    pub(crate) abandoned: BTreeSet<CallId>,
    pub(crate) disks: Disks,
    pub(crate) full_disks: BTreeSet<usize>,
    /// Additional duration of each log write, by host.
    pub(crate) disk_delays: BTreeMap<usize, Duration>,
    /// The end time of the latest slow log write.
    last_slow_sync: Option<Instant>,
    /// Number of log writes and preallocations, by host.
    pub(crate) log_writes: BTreeMap<usize, usize>,
    pub(crate) names: BTreeMap<String, Vec<IpAddr>>,
    pub(crate) answers: BTreeMap<CallId, (Instant, Answer)>,
    pub(crate) attributions: BTreeMap<CallId, lictor_core::api::audit::Attribution>,
    pub(crate) notices: Vec<(u64, Notice)>,
    pub(crate) children: Vec<(u64, child::Action)>,
    pub(crate) check_runs: Vec<(u64, CheckRun)>,
    /// The recorded messages between agents, or `None` if the test is not recording.
    pub(crate) messages: Option<Vec<(Instant, Envelope)>>,
}

impl Directed {
    /// Returns whether disk faults could affect a call that started at `since`. This is the case if any disk is slow or
    /// full, or was slow recently.
    pub(super) fn has_disk_faults(&self, since: Instant) -> bool {
        self.disks != Disks::default()
            || !self.full_disks.is_empty()
            || !self.disk_delays.is_empty()
            || self.last_slow_sync.is_some_and(|end| since < end + RECOVERY_TIME)
    }
}

impl World {
    /// Switches to the group that `host` belongs to. Each group of hosts has its own record and checkers. Only directed
    /// (hand-scripted) tests have more than one group.
    #[inline]
    pub(crate) fn focus(&mut self, host: usize) {
        if self.hosts[host].group != self.group {
            self.focus_on_group(self.hosts[host].group);
        }
    }

    /// Activates the record and checkers of `group`.
    pub(crate) fn focus_on_group(&mut self, group: usize) {
        let directed = self.directed.as_mut().expect("groups exist only in directed tests");
        for number in [self.group, group] {
            let parked = &mut directed.groups[number];
            mem::swap(&mut self.record, &mut parked.record);
            mem::swap(&mut self.checkers, &mut parked.checkers);
            mem::swap(&mut self.host_of, &mut parked.host_of);
        }
        self.group = group;
    }

    /// Returns the number of groups.
    pub(crate) fn group_count(&self) -> usize {
        self.directed().groups.len()
    }

    pub(crate) fn directed(&self) -> &Directed {
        self.directed.as_ref().expect("this method is available only in directed tests")
    }

    pub(crate) fn directed_mut(&mut self) -> &mut Directed {
        self.directed.as_mut().expect("this method is available only in directed tests")
    }

    /// Returns whether an agent has run on the host since the host's disk was last erased.
    pub(crate) fn is_used(&self, host: usize) -> bool {
        self.directed().used.contains(&host)
    }

    /// Returns an agent's group. If the group does not exist yet, creates it with `checkers`.
    fn group_of(&mut self, config: &Config, checkers: Vec<Box<dyn Checker>>) -> usize {
        let pool = &config.gossip.options.pool;
        if let Some(known) = self.directed().groups.iter().position(|group| group.pool == *pool) {
            return known;
        }
        let mut record = Record::new(&self.plan);
        record.reads = Reads::new(self.hosts.len());
        record.model.has_repeated_values = true;
        let mut checkers = checkers.into_iter().map(Some).collect();
        if self.group_count() == 0 {
            mem::swap(&mut self.record, &mut record);
            mem::swap(&mut self.checkers, &mut checkers);
        }
        let group = Group { pool: pool.clone(), record, checkers, host_of: (0..self.hosts.len()).collect() };
        self.directed_mut().groups.push(group);
        self.group_count() - 1
    }

    /// Starts an agent on a stopped host, using the data on the host's disk. If the agent is the first in its group of
    /// hosts, `checkers` become that group's checkers. Otherwise they are ignored.
    pub(crate) fn start_with(&mut self, host: usize, config: Config, checkers: Vec<Box<dyn Checker>>) -> CheckOutcome {
        let group = self.group_of(&config, checkers);
        let runs_elsewhere = self.hosts.iter().any(|other| other.agent.is_some() && other.config.id == config.id);
        let is_same = self.is_used(host) && (self.hosts[host].group, self.hosts[host].config.id) == (group, config.id);
        let directed = self.directed_mut();
        directed.peers.insert(config.id, host);
        directed.copied.extend(runs_elsewhere.then_some(config.id));
        let (target, id) = (&mut self.hosts[host], config.id);
        (target.plan.client, target.group, target.config) = (!config.server, group, config);
        self.focus(host);
        if !is_same {
            self.enroll(host, id, runs_elsewhere)?;
        }
        self.start_host(host)
    }

    /// Registers a host's persisted state with the raft checker. If another running agent has the same ID, the checker
    /// tracks this host as a separate server. The host's log must still be consistent with all other logs.
    fn enroll(&mut self, host: usize, id: PeerId, runs_elsewhere: bool) -> CheckOutcome {
        let (mut server, group) = (server_of(id), self.group);
        let is_original =
            |other: usize| other != host && self.hosts[other].group == group && self.hosts[other].server == server;
        if runs_elsewhere && self.directed().used.iter().any(|other| is_original(*other)) {
            server = self.record.raft.join();
            self.host_of.push(host);
        }
        self.directed_mut().used.insert(host);
        (self.hosts[host].server, self.host_of[server]) = (server, host);
        self.record.raft.reset(server);
        let persisted = self.hosts[host].read_persisted();
        let persisted = persisted.map_err(|why| format!("{} refuses to start: {why}", name(host)))?;
        self.record.raft.stopped(server, &persisted)
    }

    /// Erases the disk of a host that is down.
    pub(crate) fn erase(&mut self, host: usize) -> CheckOutcome {
        self.focus(host);
        let target = &mut self.hosts[host];
        let (server, config) = (target.server, target.config.clone());
        target.wipe(server);
        target.config = config;
        if self.directed_mut().used.remove(&host) { self.record.raft.lose(server) } else { Ok(()) }
    }

    /// Stops an agent that has reported a fatal notice. Its disk first completes all pending writes.
    pub(super) fn stop_in_order(&mut self, host: usize) -> CheckOutcome {
        let disk = &mut self.hosts[host].disk;
        while disk.complete().is_ok() && disk.begin().is_some() {}
        while disk.complete_job().is_some() {}
        self.stop_host(host, false)
    }

    /// Intercepts an agent's output in a directed (scripted) test. Returns `None` if the output has been fully handled.
    /// Otherwise returns the output for the kernel's normal handling.
    pub(super) fn intercept(&mut self, host: usize, output: Output) -> Result<Option<Output>, String> {
        let (number, now) = (host as u64 + 1, self.now);
        let is_open = matches!(&output, Output::Reply { id, .. } if self.open_call(*id).is_some());
        let directed = self.directed_mut();
        match output {
            Output::Reply { id, completion: Completion { ref reply, .. } } => {
                require!(
                    is_open || directed.abandoned.remove(&id),
                    "calls/one-reply",
                    [Host(host)],
                    "{} replied to call {id}, which is not pending: {reply:?}",
                    name(host)
                );
                return Ok(Some(output));
            }
            Output::Persist(_) | Output::Reserve { .. } => {
                *directed.log_writes.entry(host).or_default() += 1;
                return Ok(Some(output));
            }
            Output::Packet { to, packet } | Output::RemotePacket { to, packet, .. } => {
                let envelope = packet.envelope();
                let expected = directed.peers.get(&envelope.to).copied().unwrap_or_else(|| server_of(envelope.to));
                require!(
                    host_at(to) == Some(expected) || directed.copied.contains(&envelope.to),
                    "messages/address",
                    [Host(host)],
                    "{} sent a message for {} to {to}, but that peer is at {}",
                    name(host),
                    envelope.to,
                    address(expected, 0)
                );
                if let Some(messages) = &mut directed.messages {
                    messages.push((now, envelope.clone()));
                }
                return Ok(Some(Output::Packet { to, packet }));
            }
            Output::Wan(Transmit::Datagram { to, bytes }) => {
                self.send_packet(host, to, Packet { is_stream: false, is_wan: true, bytes });
            }
            Output::Wan(Transmit::Stream { to, bytes }) => {
                self.send_packet(host, to, Packet { is_stream: true, is_wan: true, bytes });
            }
            Output::Resolve { name } => {
                let addresses = directed.names.get(&name).cloned().unwrap_or_default();
                self.feed(host, Input::Resolved { name, addresses });
            }
            Output::RunCheck(run) => directed.check_runs.push((number, run)),
            Output::Child(action) => directed.children.push((number, action)),
            // The kernel treats conflicts and fatal notices as violations, but a directed test causes them on purpose.
            Output::Notice(notice) => {
                self.hosts[host].has_left |= notice.is_fatal();
                self.disturb_by(&notice);
                self.each_checker(|checker, world| checker.handle_notice(world, host, &notice))?;
                self.directed_mut().notices.push((number, notice));
            }
            other => return Ok(Some(other)),
        }
        Ok(None)
    }

    /// Returns the duration of a disk operation, if a test has set it.
    pub(super) fn directed_disk_time(&mut self, host: usize, work: DiskWork) -> Option<Duration> {
        let (directed, rng) = (self.directed.as_deref_mut()?, &mut self.hosts[host].disk_rng);
        let Disks { log_latency: log, task_latency: task, stall_percent, .. } = &directed.disks;
        Some(match work {
            DiskWork::Sync => {
                let longest = if rng.below(100) < *stall_percent { LONGEST_STALL.max(log.end) } else { log.end };
                let time =
                    rng.duration(log.start, longest) + directed.disk_delays.get(&host).copied().unwrap_or_default();
                directed.last_slow_sync = directed.last_slow_sync.max((time > log.end).then_some(self.now + time));
                time
            }
            DiskWork::Reservation => rng.duration(log.start, log.end),
            DiskWork::FileTask => rng.duration(task.start, task.end),
        })
    }

    /// Returns whether a disk operation must fail for lack of space, according to the directed test's disk settings.
    pub(super) fn is_out_of_space(&mut self, host: usize, work: DiskWork) -> bool {
        let Some(Directed { disks, full_disks, .. }) = self.directed.as_deref() else { return false };
        disks.full
            || full_disks.contains(&host)
            || work == DiskWork::FileTask && self.hosts[host].disk_rng.below(100) < disks.no_room_percent
    }

    /// Advances the clock to `at`. No event may be scheduled before that time.
    pub(crate) fn advance_to(&mut self, at: Instant) {
        debug_assert!(self.next().is_none_or(|next| next >= at), "advancing the clock should not skip an event");
        self.now = self.now.max(at);
    }
}
