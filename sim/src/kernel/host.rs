//! A host: an agent, its clock, its disk, and its pending inputs.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use lictor_core::agent::{Agent, View};
use lictor_core::api::agent::{CheckDefinition, Definitions, ServiceDefinition};
use lictor_core::config::{self, Config};
use lictor_core::gossip::Key;
use lictor_core::id::{CallId, PeerId, WriteSeq};
use lictor_core::io::{FileName, FileOp, Input, Write};
use lictor_core::protocol::Protocol;
use lictor_core::raft::Configuration;
use lictor_core::recovery::{self, Files, LogMark, Recovered};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use lictor_core::wal;

use super::abroad;
use super::clock::Clock;
use super::disk::Disk;
use super::fault::Return;
use super::log_marks::LogMarks;
use super::oracle::raft::mirror::Persisted;
use super::plan::{HostPlan, Plan, SnapshotPlan};
use super::rng::{RngExt as _, Stream, stream};

/// Prefix of the IDs of services that are defined in files.
pub(crate) const FROM_FILE: &str = "file-";

/// A host.
#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) plan: HostPlan,
    /// Number of its datacenter.
    datacenter: usize,
    /// Group of hosts whose raft log it shares. Only a directed test has more than one.
    pub(crate) group: usize,
    /// Number of its server. It changes when the disk is wiped.
    pub(crate) server: usize,
    /// Newest version of the protocol that any build of this server has known.
    pub(crate) has_known: Protocol,
    pub(crate) config: Config,
    pub(crate) clock: Clock,
    pub(crate) disk: Disk,
    pub(crate) rng: Rng,
    pub(crate) disk_rng: Rng,
    /// The agent, or `None` while the host is down.
    pub(crate) agent: Option<Agent>,
    /// View that the agent published last.
    pub(crate) view: Option<std::sync::Arc<View>>,
    /// Whether the agent led after its last step.
    pub(super) leads: bool,
    /// Number of starts. Events for an earlier run are dropped.
    pub(crate) generation: u64,
    /// Inputs for the next step of the agent.
    pub(crate) inbox: Vec<Input>,
    /// Calls that arrived while the host was paused.
    pub(crate) waiting: Vec<CallId>,
    /// Whether a step of the agent is scheduled.
    pub(crate) is_scheduled: bool,
    /// Earliest scheduled wake-up.
    pub(crate) armed: Instant,
    /// Time of the last step without an input, and how many there were at that time.
    pub(super) idle_steps: (Instant, u32),
    /// End of the pause, in which nothing runs.
    pub(crate) paused_until: Instant,
    /// End of the stall, in which the agent's thread does not run.
    pub(crate) stalled_until: Instant,
    /// Slowdown factor of the disk for the log.
    pub(crate) disk_factor: u32,
    /// Slowdown factor of the disk for file tasks.
    pub(crate) job_factor: u32,
    /// Whether the disk is damaged, so that the agent refuses to start.
    pub(crate) refuses: bool,
    /// Whether the disk has damage that does no harm.
    pub(super) is_scarred: bool,
    /// Names of the snapshot files that the server received from a leader instead of taking them itself.
    pub(super) received_snapshots: BTreeSet<FileName>,
    /// What the agent warned of when it last read its disk.
    pub(super) warnings: Vec<String>,
    /// Downtime, and how the agent returns, if it was asked to leave.
    pub(crate) leaving: Option<(Duration, Return)>,
    /// Whether the agent has left the pool and must be stopped.
    pub(crate) has_left: bool,
    /// Whether the host never returns.
    pub(crate) left_for_good: bool,
    /// Number of faults by which it is not wanted as a server.
    pub(crate) decommissioned: u32,
    /// Time on the machine's wall when the world began, in seconds since 1970.
    pub(crate) wall_s: u64,
    /// What it has done so far.
    pub(crate) work: Work,
    /// Number of changes of its address.
    moves: u8,
    /// Writes of the log, in order, for judging damage.
    writes: Vec<LoggedWrite>,
    /// State recovered from the disk when the process stopped, unless the disk has changed since.
    recovered: Option<Recovered>,
    /// What it does about the mark of its log.
    pub(super) log_marks: LogMarks,
    /// Whether the log must be set aside before the next start, because its end is lost.
    pub(crate) is_setting_log_aside: bool,
}

/// What one host has done so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Work {
    /// Steps of its agents.
    pub(crate) steps: u64,
    /// Messages and gossip packets that it sent.
    pub(crate) messages: u64,
    /// Groups of writes of its log that were synced.
    pub(crate) syncs: u64,
    /// File tasks, without the pieces of snapshots.
    pub(crate) file_tasks: u64,
}

/// Write of the log.
#[derive(Clone, Debug)]
struct LoggedWrite {
    seq: WriteSeq,
    /// Last write that the server knew to be durable then.
    confirmed: WriteSeq,
    file: FileName,
    offset: u64,
    bytes: Bytes,
}

impl LoggedWrite {
    fn covers(&self, file: &str, at: u64) -> bool {
        self.file == file && self.offset <= at && at < self.offset + self.bytes.len() as u64
    }
}

/// Returns the ID of a server. Servers are numbered from 0 in the order of their creation. At first, hosts and servers
/// have the same numbers.
pub(crate) fn peer(server: usize) -> PeerId {
    peer_in(0, server)
}

/// Returns the ID of a server of one of several datacenters, each of which numbers its own.
fn peer_in(datacenter: usize, server: usize) -> PeerId {
    PeerId::numbered(((datacenter as u64) << 32) | (server as u64 + 1))
}

/// Returns the number of the server with this ID in its datacenter.
pub(crate) fn server_of(peer: PeerId) -> usize {
    usize::try_from(peer.0.as_u128() & 0xffff_ffff).expect("the server number should fit in a usize") - 1
}

/// Returns the address of a host after this many moves.
pub(crate) fn address(host: usize, moves: u8) -> SocketAddr {
    let [high, low] = u16::try_from(host + 1).expect("the host number should fit in a u16").to_be_bytes();
    SocketAddr::from(([10, moves, high, low], 8300))
}

/// Returns the host to which an address belongs, wherever that host is now. The host need not exist.
pub(crate) fn host_at(address: SocketAddr) -> Option<usize> {
    match address.ip() {
        IpAddr::V4(ip) => {
            let [_, _, high, low] = ip.octets();
            usize::from(u16::from_be_bytes([high, low])).checked_sub(1)
        }
        IpAddr::V6(_) => None,
    }
}

impl Plan {
    /// Returns the ID of a server.
    pub(crate) fn peer(&self, server: usize) -> PeerId {
        peer_in(self.datacenter.as_ref().map_or(0, |datacenter| datacenter.number), server)
    }
}

impl Host {
    pub(crate) fn new(plan: &Plan, number: usize, configure: &dyn Fn(usize, &mut Config)) -> Self {
        let host = plan.hosts[number].clone();
        let initial_members = (0..plan.servers()).filter(|n| !plan.hosts[*n].joins);
        let members = Configuration::new(initial_members.map(|n| (plan.peer(n), address(n, 0))));
        let expects = plan.pool.as_ref().is_some_and(|pool| pool.expects);
        let bootstraps = !host.client && !host.joins && !expects;
        let mut config = config(plan, number, bootstraps.then_some(members));
        abroad::settle(&mut config, plan, number);
        configure(number, &mut config);
        Self {
            config,
            clock: Clock::new(Instant::from_millis(host.clock_ms), host.drift_ppm),
            plan: host,
            disk: Disk::default(),
            rng: stream(plan.seed, Stream::Host(number)),
            disk_rng: stream(plan.seed, Stream::Disk(number)),
            agent: None,
            view: None,
            leads: false,
            generation: 0,
            inbox: Vec::new(),
            waiting: Vec::new(),
            is_scheduled: false,
            armed: Instant::NEVER,
            idle_steps: (Instant::ZERO, 0),
            paused_until: Instant::ZERO,
            stalled_until: Instant::ZERO,
            disk_factor: 1,
            job_factor: 1,
            refuses: false,
            is_scarred: false,
            received_snapshots: BTreeSet::new(),
            warnings: Vec::new(),
            leaving: None,
            has_left: false,
            left_for_good: false,
            decommissioned: 0,
            wall_s: 1_500_000_000,
            work: Work::default(),
            moves: 0,
            datacenter: plan.datacenter.as_ref().map_or(0, |datacenter| datacenter.number),
            group: 0,
            server: number,
            has_known: Protocol::default(),
            writes: Vec::new(),
            recovered: None,
            log_marks: LogMarks::default(),
            is_setting_log_aside: false,
        }
    }

    /// Records a write of the log.
    pub(crate) fn record_write(&mut self, write: &Write) {
        let confirmed = self.agent.as_ref().map_or(WriteSeq(0), |agent| agent.raft().persisted_seq());
        for op in &write.ops {
            if let FileOp::Write { file, offset, bytes } = op {
                let logged = LoggedWrite {
                    seq: write.seq,
                    confirmed,
                    file: file.clone(),
                    offset: *offset,
                    bytes: bytes.clone(),
                };
                self.writes.push(logged);
            }
        }
    }

    /// Returns whether a byte belongs to a write of the log.
    pub(crate) fn has_written(&self, file: &str, at: u64) -> bool {
        self.writes.iter().any(|write| write.covers(file, at))
    }

    /// Returns whether the server can know that the write of a byte was durable: by the mark of its log, or by a later
    /// write that is still on the damaged disk.
    pub(crate) fn is_known_durable(&self, damaged: &mut Disk, file: &str, at: u64, mark: Option<LogMark>) -> bool {
        let Some(hit) = self.writes.iter().rev().find(|write| write.covers(file, at)) else { return false };
        let is_there = |write: &LoggedWrite, disk: &mut Disk| {
            let start = write.offset as usize;
            let content = disk.contents(&write.file).unwrap_or_default();
            content.get(start..start + write.bytes.len()) == Some(&write.bytes[..])
        };
        mark.is_some_and(|mark| mark.extent.seq >= hit.seq)
            || self
                .writes
                .iter()
                .filter(|write| write.seq > hit.seq && write.confirmed >= hit.seq)
                .any(|write| is_there(write, damaged))
    }

    /// Returns whether the host is paused.
    pub(crate) fn is_paused(&self, now: Instant) -> bool {
        self.paused_until > now
    }

    /// Returns when the agent's thread can run: now, or later.
    pub(crate) fn runs_at(&self, now: Instant) -> Instant {
        now.max(self.paused_until).max(self.stalled_until)
    }

    /// Reads what a stopped process left on its disk. The result is kept for the next start.
    pub(crate) fn read_persisted(&mut self) -> Result<Persisted, Refusal> {
        let recovered = self.read_log()?;
        let persisted = persisted(&recovered);
        self.recovered = Some(recovered);
        Ok(persisted)
    }

    /// Discards the recovered state, because the disk has changed.
    pub(crate) fn discard_persisted(&mut self) {
        self.recovered = None;
    }

    /// Reads the disk as a new process does.
    fn read_log(&mut self) -> Result<Recovered, Refusal> {
        match recovery::recover_server(&mut self.disk, self.config.id) {
            Err(why) if why.can_rejoin() && self.is_setting_log_aside => {
                let Ok(recovered) = recovery::set_log_aside(&mut self.disk);
                Ok(recovered)
            }
            result => result,
        }
    }

    /// Starts a process on the disk. Sometimes the power fails while it repairs its log. The repairs are durable before
    /// the agent starts.
    ///
    /// Like the production driver, this syncs the directories before the first repair. Recovery relies on the files that
    /// it lists, and a killed process may have renamed one of them without a sync.
    pub(crate) fn start(&mut self, now: Instant) -> Result<(), Refusal> {
        let mut recovered = match self.recovered.take() {
            Some(recovered) => recovered,
            None => self.read_log()?,
        };
        if self.disk_rng.one_in(8) {
            let done = self.disk_rng.below(recovered.repairs.len() as u64 + 1) as usize;
            if done > 0 {
                self.disk.sync_directories();
            }
            self.disk.repair(&recovered.repairs[..done]);
            self.disk.lose_power(&mut self.disk_rng);
            recovered = self.read_log()?;
        }
        // An earlier build refuses what it does not know, and its operator starts the new one.
        self.config.protocol = self.config.protocol.max(recovered.protocol());
        self.has_known = self.has_known.max(self.config.protocol);
        self.disk.sync_directories();
        self.disk.repair(&recovered.repairs);
        self.disk.sync_repairs(&recovered.repairs);
        self.is_setting_log_aside = false;
        self.warnings.clone_from(&recovered.warnings);
        self.config.local.time_of_day = Some(Duration::from_secs(self.wall_s) + now.since(Instant::ZERO));
        self.log_marks.start(recovered.log.end.extent().seq);
        let agent = Agent::new(self.config.clone(), self.rng.u64(), recovered, self.clock.local(now));
        self.view = Some(agent.view().clone());
        self.agent = Some(agent);
        self.generation += 1;
        Ok(())
    }

    /// Stops the process, and drops all its pending inputs.
    pub(crate) fn stop(&mut self) {
        self.agent = None;
        self.view = None;
        self.inbox.clear();
        self.waiting.clear();
        self.is_scheduled = false;
        self.armed = Instant::NEVER;
        (self.leaving, self.has_left) = (None, false);
        self.paused_until = Instant::ZERO;
        self.stalled_until = Instant::ZERO;
    }

    /// Replaces the disk with an empty one. The host becomes another server, which has to join.
    pub(crate) fn wipe(&mut self, server: usize) {
        self.disk.wipe();
        self.writes.clear();
        self.recovered = None;
        self.is_setting_log_aside = false;
        self.refuses = false;
        self.is_scarred = false;
        (self.server, self.has_known) = (server, Protocol::default());
        self.config.id = peer_in(self.datacenter, server);
        self.config.name = format!("n{}", server + 1);
        self.config.bootstrap = None;
    }

    /// Sets aside what is left of a log that has lost its end, as the production driver does. The host becomes another
    /// server, which has to join.
    pub(crate) fn begin_anew(&mut self, server: usize) {
        self.is_setting_log_aside = true;
        self.recovered = None;
        self.writes.clear();
        (self.server, self.has_known) = (server, Protocol::default());
        self.config.id = peer_in(self.datacenter, server);
        self.config.bootstrap = None;
    }

    /// Puts a file on the disk of a host that is down, as its operator does.
    pub(crate) fn place_file(&mut self, file: &FileOp) {
        self.disk.repair(std::slice::from_ref(file));
        self.disk.sync_repairs(std::slice::from_ref(file));
        self.recovered = None;
    }

    /// Gives the host another address.
    pub(crate) fn change_address(&mut self, host: usize) {
        self.moves += 1;
        self.config.address = address(host, self.moves);
        self.config.gossip.address.set_ip(self.config.address.ip());
        let Some(wan) = &mut self.config.wan else { return };
        if let Some(datacenter) = abroad::datacenter_at(wan.address) {
            wan.address.set_ip(abroad::outer_ip(datacenter, host, self.moves));
        }
    }

    /// Returns the address for gossip in the WAN pool or the LAN pool, if the agent is in that pool.
    pub(crate) fn address_in_pool(&self, is_wan: bool) -> Option<SocketAddr> {
        if is_wan { self.config.wan.as_ref().map(|wan| wan.address) } else { Some(self.gossip_address()) }
    }

    /// Returns the address for gossip.
    pub(crate) fn gossip_address(&self) -> SocketAddr {
        self.config.gossip.address
    }

    /// Returns the address for peers.
    pub(crate) fn address(&self) -> SocketAddr {
        self.config.address
    }

    /// Returns the delay until the agent processes an input.
    pub(crate) fn step_delay(&mut self) -> Duration {
        self.rng.micros(self.plan.step_us)
    }
}

/// Returns the part of the recovered state that checkers use.
pub(crate) fn persisted(recovered: &Recovered) -> Persisted {
    let log = &recovered.log;
    Persisted {
        term: log.hard_state.term,
        vote: log.hard_state.vote.map(server_of),
        base: log.base,
        entries: log.entries.clone(),
    }
}

/// Reason why a server refuses to start.
pub(crate) type Refusal = recovery::Failure<Infallible>;

/// Recovers the state on a disk as a new process does.
pub(crate) fn recover(disk: &mut Disk) -> Result<Recovered, Refusal> {
    recovery::recover(disk)
}

impl Files for Disk {
    type Error = Infallible;

    fn names(&mut self) -> Result<Vec<FileName>, Infallible> {
        Ok(self.list())
    }

    fn read(&mut self, name: &str, take: &mut dyn FnMut(&[u8])) -> Result<(), Infallible> {
        take(&self.contents(name).unwrap_or_default());
        Ok(())
    }

    fn size(&mut self, name: &str) -> Result<u64, Infallible> {
        Ok(self.contents(name).unwrap_or_default().len() as u64)
    }
}

/// Returns small sizes, so that segments fill up and disks run full within a short run.
fn log_options(plan: &Plan) -> wal::Options {
    let segment_bytes = plan.snapshots.as_ref().map_or(64 << 10, |snapshots| snapshots.segment_bytes);
    wal::Options {
        segment_bytes,
        first_quantum: 4 << 10,
        min_quantum: 2 << 10,
        max_quantum: segment_bytes.min(16 << 10),
        emergency_bytes: 2 << 10,
        ..wal::Options::default()
    }
}

fn config(plan: &Plan, number: usize, bootstrap: Option<Configuration>) -> Config {
    Config {
        bootstrap,
        raft: raft_options(plan),
        rare_choices: plan.rare_choices,
        snapshots: plan.snapshots.as_ref().map_or_else(config::Snapshots::default, SnapshotPlan::config),
        limits: limits(plan),
        server: !plan.hosts[number].client,
        gossip: gossip(plan, number),
        wal: log_options(plan),
        local: config::Local {
            sync_interval: Duration::from_millis(plan.pool.as_ref().map_or(0, |pool| pool.sync_ms)),
            definitions: definitions(plan.pool.as_ref().map_or(0, |pool| pool.services)),
            ..config::Local::default()
        },
        ..Config::new(plan.peer(number), format!("n{}", number + 1), address(number, 0))
    }
}

/// Returns this many services with fifty different names, as defined in a file.
fn definitions(count: usize) -> Definitions {
    let ttl = Duration::from_secs(3_600);
    let service = |number: usize| ServiceDefinition {
        id: format!("{FROM_FILE}{number}"),
        name: format!("many-{}", number % 50),
        port: number as i64,
        checks: vec![CheckDefinition { ttl, ..CheckDefinition::default() }],
        ..ServiceDefinition::default()
    };
    Definitions { services: (0..count).map(service).collect(), checks: Vec::new() }
}

/// Returns an agent's gossip configuration, with shorter intervals. The agent joins through all servers, which may
/// include itself.
fn gossip(plan: &Plan, number: usize) -> config::Gossip {
    let mut gossip = config::Gossip::new(pool_address(number), "dc1");
    let Some(pool) = &plan.pool else { return gossip };
    gossip.retry_join = (0..plan.servers()).map(host_name).collect();
    gossip.retry_interval = Duration::from_millis(pool.retry_ms);
    gossip.options.push_pull_interval = Duration::from_millis(pool.push_pull_ms);
    gossip.options.reconnect_interval = Duration::from_millis(pool.reconnect_ms);
    if pool.encrypted {
        let seed = plan.datacenter.as_ref().map_or(plan.seed, |datacenter| datacenter.key);
        let key = [seed.to_le_bytes(); 2].concat();
        gossip.encryption.key = Some(Key::new(&key).expect("16 bytes should be a valid key length"));
    }
    if pool.expects && !plan.hosts[number].client {
        gossip.bootstrap_expect = plan.servers() as u32;
    }
    gossip
}

/// Returns the name of a host, wherever it is.
fn host_name(host: usize) -> String {
    format!("host-{host}")
}

/// Returns the host with this name.
pub(crate) fn host_named(name: &str) -> Option<usize> {
    name.strip_prefix("host-")?.parse().ok()
}

/// Returns the gossip address of a host that has not moved.
fn pool_address(host: usize) -> SocketAddr {
    SocketAddr::new(address(host, 0).ip(), 8301)
}

/// Returns an agent's limits, the drawn ones included.
fn limits(plan: &Plan) -> config::Limits {
    let mut limits = config::Limits::default();
    if let Some(drawn) = &plan.limits {
        limits.tombstone_ttl = Duration::from_millis(drawn.tombstone_ttl_ms);
        if let Some(large_change) = drawn.large_change {
            // One row at a time, so that what is left to be written meets every kind of request.
            (limits.large_change, limits.sweep_rows) = (large_change, 1);
        }
    }
    limits
}

/// Returns raft's options, with the drawn limits.
fn raft_options(plan: &Plan) -> lictor_core::raft::Options {
    let mut options = lictor_core::raft::Options::with_multiplier(plan.raft_multiplier);
    options.rare_choices = plan.rare_choices;
    if let Some(drawn) = &plan.limits {
        options.append_bytes = drawn.append_bytes;
        options.inflight_messages = drawn.inflight_messages;
        options.inflight_bytes = drawn.inflight_bytes;
    }
    options
}
