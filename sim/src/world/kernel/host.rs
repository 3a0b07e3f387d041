//! A simulated host, which consists of an agent, its clock, its disk and its pending inputs.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;

use bytes::Bytes;
use lictor_core::agent::{Agent, View};
use lictor_core::api::agent::{CheckDefinition, Definitions, ServiceDefinition};
use lictor_core::config::{self, AllowedNetworks, Config};
use lictor_core::gossip::Key;
use lictor_core::id::{CallId, PeerId, WriteSeq};
use lictor_core::io::{FileName, FileOp, Input, NameSettings, Write};
use lictor_core::protocol::Protocol;
use lictor_core::raft::Configuration;
use lictor_core::recovery::{self, Files, LogMark, Recovered};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use lictor_core::wal;

use super::clock::Clock;
use super::deleted_files::DeletedFiles;
use super::disk::{Disk, SECTOR, SEGMENT_HEADER_BYTES};
use super::fault::Return;
use super::log_marks::LogMarks;
use super::oracle::raft::mirror::Persisted;
use super::plan::{HostPlan, Plan, SnapshotPlan};
use super::remote;
use super::rng::{RngExt as _, Stream, stream};
use super::shutdown::Drain;
use super::wall_clock::Reading;

/// ID prefix of the services that are defined in configuration files.
pub(crate) const FROM_FILE: &str = "file-";

/// The only program that a simulated host can run to discover addresses. It prints its arguments.
pub(crate) const DISCOVERY_PROGRAM: &str = "list-hosts";

/// A simulated machine that runs one agent.
#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) plan: HostPlan,
    /// Number of the host's datacenter.
    datacenter: usize,
    /// The group of hosts that share this host's raft log. Only a directed test has more than one group.
    pub(crate) group: usize,
    /// The number from which the server's raft ID is derived. The host gets a new number when its disk is wiped.
    pub(crate) server: usize,
    /// The highest protocol version that this server has ever supported, across all builds that it has run.
    pub(crate) has_known: Protocol,
    pub(crate) config: Config,
    /// The setting `advertise_reconnect_timeout`.
    pub(crate) reconnect_timeout: Option<Duration>,
    pub(crate) check_settings: lictor_core::check_run::CheckSettings,
    /// The TLS settings that concern the servers' name, or `None` on a host without certificates.
    pub(crate) name_settings: Option<NameSettings>,
    /// The datacenters whose servers the driver would require to prove their name.
    pub(crate) verified: BTreeSet<String>,
    /// Whether the agent has started with the remains of a lost log.
    pub(crate) must_rejoin: bool,
    pub(crate) clock: Clock,
    pub(crate) disk: Disk,
    pub(crate) deleted: DeletedFiles,
    pub(crate) rng: Rng,
    pub(crate) disk_rng: Rng,
    /// The agent, or `None` while the host is down.
    pub(crate) agent: Option<Agent>,
    /// Whether the machine has power. A power cut lasts until the next start.
    pub(crate) is_powered: bool,
    /// The view that the agent last published.
    pub(crate) view: Option<std::sync::Arc<View>>,
    /// Whether the agent was the leader after its last step.
    pub(super) leads: bool,
    /// The process generation, which counts how often the agent has started. Events for an earlier generation are
    /// dropped.
    pub(crate) generation: u64,
    /// Inputs for the next step of the agent.
    pub(crate) inbox: Vec<Input>,
    /// Calls that arrived while the host was paused.
    pub(crate) waiting: Vec<CallId>,
    /// Whether a step of the agent is scheduled.
    pub(crate) is_scheduled: bool,
    /// Earliest scheduled wake-up.
    pub(crate) armed: Instant,
    /// The time of the agent's last idle step, and the number of idle steps at that instant. A step is *idle* if the
    /// agent has no input.
    pub(super) idle_steps: (Instant, u32),
    /// The highest number of health checks that the agent had before any input of its last step.
    pub(crate) peak_checks: usize,
    /// End of the current pause, during which nothing runs on the host.
    pub(crate) paused_until: Instant,
    /// End of the current stall, during which the agent's thread does not run.
    pub(crate) stalled_until: Instant,
    /// The time of the first start after the disk was last wiped. It is `NEVER` until that start.
    pub(crate) started_empty: Option<Instant>,
    /// The number of the last planned fault that has made the next sync fail.
    pub(crate) sync_fault: Option<usize>,
    /// Disk slowdown factor for log writes.
    pub(crate) disk_factor: u32,
    /// Disk slowdown factor for file tasks.
    pub(crate) job_factor: u32,
    /// The number of file tasks that have found the disk full.
    pub(crate) refused_tasks: u64,
    /// The time at which a part of a snapshot last found the disk full.
    pub(crate) snapshot_refused_at: Option<Instant>,
    /// Whether the disk is damaged, so that the agent refuses to start.
    pub(crate) refuses: bool,
    /// Whether the disk was damaged in a way that left the server's state intact.
    pub(super) has_harmless_damage: bool,
    /// The names of the snapshot files that the server received from a leader. Snapshots that the server took itself
    /// are not included.
    pub(super) received_snapshots: BTreeSet<FileName>,
    /// The last log index that the agent considered durable when it stopped.
    pub(super) last_durable: u64,
    /// The warnings from the agent's last recovery from disk.
    pub(super) warnings: Vec<String>,
    /// The plan for an agent that was asked to leave: how long it stays down, and whether and how it rejoins. `None` if
    /// the agent is not leaving.
    pub(crate) leaving: Option<(Duration, Return)>,
    /// Whether the agent has been told to prepare for a shutdown without leaving.
    pub(crate) is_stepping_down: bool,
    /// Whether the agent has left the pool and must be stopped.
    pub(crate) has_left: bool,
    /// Whether the host has left permanently.
    pub(crate) left_for_good: bool,
    /// Number of active faults that decommission this host as a server.
    pub(crate) decommissioned: u32,
    /// The host's wall-clock time at the start of the run, in seconds since 1970.
    pub(crate) wall_s: u64,
    pub(crate) reading: Reading,
    /// The memory that the agent may use in bytes, if the driver knows it.
    pub(crate) memory_limit: Option<u64>,
    /// The memory in bytes above which the host would throttle the agent.
    pub(crate) soft_memory_limit: Option<u64>,
    /// The progress of a graceful restart.
    pub(crate) drain: Option<Drain>,
    /// Counters of the work that the host has done.
    pub(crate) work: Work,
    /// The host's network traffic within its datacenter.
    pub(crate) traffic: Traffic,
    /// Number of times that the host's address has changed.
    moves: u8,
    /// All log writes, in order. The simulator uses them to predict the effect of disk damage.
    writes: Vec<LoggedWrite>,
    /// The state that was recovered from the disk after the process stopped, or `None` if the disk has changed since
    /// then.
    recovered: Option<Recovered>,
    /// The agent's updates to its log mark file.
    pub(super) log_marks: LogMarks,
    /// Whether the raft log has lost its tail, and must therefore be moved out of the way before the agent's next
    /// start.
    pub(crate) is_setting_log_aside: bool,
}

/// Counters of the work that one host has done.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Work {
    /// Agent steps.
    pub(crate) steps: u64,
    /// Messages and gossip packets sent.
    pub(crate) messages: u64,
    /// Groups of log writes synced.
    pub(crate) syncs: u64,
    /// File tasks, excluding snapshot chunks.
    pub(crate) file_tasks: u64,
    /// The file tasks that save a keyring.
    pub(crate) keyring_writes: u64,
}

/// The frames and gossip packets that a host has sent or received.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    /// The number of frames and packets.
    pub messages: u64,
    /// The total size of the frames and packets, excluding transport headers.
    pub bytes: u64,
}

impl Traffic {
    /// Counts one frame or packet.
    pub(super) fn count(&mut self, message: &[u8]) {
        self.messages += 1;
        self.bytes += message.len() as u64;
    }
}

/// A record of one log write.
#[derive(Clone, Debug)]
struct LoggedWrite {
    seq: WriteSeq,
    /// The number of the agent's step that emitted the write.
    step: u64,
    /// The last write that the server knew to be durable when it submitted this write.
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

/// Returns a server's ID. Servers are numbered from 0 in order of creation. Initially, each server has the same number
/// as its host.
pub fn peer(server: usize) -> PeerId {
    peer_in(0, server)
}

/// Returns the ID of a server in the given datacenter. Each datacenter numbers its servers independently.
fn peer_in(datacenter: usize, server: usize) -> PeerId {
    PeerId::numbered(((datacenter as u64) << 32) | (server as u64 + 1))
}

/// Returns the number of the server that has this ID. The number is relative to the server's datacenter.
pub fn server_of(peer: PeerId) -> usize {
    usize::try_from(peer.0.as_u128() & 0xffff_ffff).expect("the server number should fit in a usize") - 1
}

/// Returns a host's address after `moves` address changes.
pub fn address(host: usize, moves: u8) -> SocketAddr {
    let [high, low] = u16::try_from(host + 1).expect("the host number should fit in a u16").to_be_bytes();
    SocketAddr::from(([10, moves, high, low], 8300))
}

/// Extracts the host number from an address. This works for a host's current and former addresses. Does not check that
/// the host exists.
pub fn host_at(address: SocketAddr) -> Option<usize> {
    match address.ip() {
        // A cluster for external clients may use any /24 network of loopback addresses.
        IpAddr::V4(ip) if ip.is_loopback() => usize::from(ip.octets()[3]).checked_sub(1),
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
    /// Returns whether a file task may be unfinished, or its completion may still be in the agent's inbox.
    pub(crate) fn awaits_disk(&self) -> bool {
        self.disk.has_jobs() || !self.inbox.is_empty()
    }

    /// Returns whether the agent is shutting down gracefully, which ends its jobs.
    pub(crate) fn is_stopping(&self) -> bool {
        self.leaving.is_some() || self.is_stepping_down
    }

    pub(crate) fn new(plan: &Plan, number: usize, configure: &dyn Fn(usize, &mut Config)) -> Self {
        let host = plan.hosts[number].clone();
        let initial_members = (0..plan.servers()).filter(|n| !plan.hosts[*n].joins);
        let members = Configuration::new(initial_members.map(|n| (plan.peer(n), address(n, 0))));
        let expects = plan.pool.as_ref().is_some_and(|pool| pool.expects);
        let bootstraps = !host.client && !host.joins && !expects;
        let mut config = config(plan, number, bootstraps.then_some(members));
        remote::settle(&mut config, plan, number);
        configure(number, &mut config);
        if lists_networks(plan, &config) {
            config.networks = all_networks();
        }
        Self {
            config,
            reconnect_timeout: None,
            check_settings: Default::default(),
            name_settings: None,
            verified: BTreeSet::new(),
            must_rejoin: false,
            clock: Clock::new(Instant::from_millis(host.clock_ms), host.drift_ppm),
            plan: host,
            disk: Disk::default(),
            deleted: DeletedFiles::default(),
            rng: stream(plan.seed, Stream::Host(number)),
            disk_rng: stream(plan.seed, Stream::Disk(number)),
            agent: None,
            is_powered: true,
            view: None,
            leads: false,
            generation: 0,
            inbox: Vec::new(),
            waiting: Vec::new(),
            is_scheduled: false,
            armed: Instant::NEVER,
            idle_steps: (Instant::ZERO, 0),
            peak_checks: 0,
            paused_until: Instant::ZERO,
            stalled_until: Instant::ZERO,
            started_empty: None,
            sync_fault: None,
            disk_factor: 1,
            job_factor: 1,
            refused_tasks: 0,
            snapshot_refused_at: None,
            refuses: false,
            has_harmless_damage: false,
            received_snapshots: BTreeSet::new(),
            last_durable: 0,
            warnings: Vec::new(),
            leaving: None,
            is_stepping_down: false,
            has_left: false,
            left_for_good: false,
            decommissioned: 0,
            wall_s: 1_500_000_000,
            reading: Reading::default(),
            memory_limit: None,
            soft_memory_limit: None,
            drain: None,
            work: Work::default(),
            traffic: Traffic::default(),
            moves: 0,
            datacenter: plan.datacenter.as_ref().map_or(0, |datacenter| datacenter.number),
            group: 0,
            server: number,
            has_known: Protocol::BASE,
            writes: Vec::new(),
            recovered: None,
            log_marks: LogMarks::default(),
            is_setting_log_aside: false,
        }
    }

    /// Records a log write.
    pub(crate) fn record_write(&mut self, write: &Write) {
        let confirmed = self.agent.as_ref().map_or(WriteSeq(0), |agent| agent.raft().persisted_seq());
        for op in &write.ops {
            if let FileOp::Write { file, offset, bytes } = op {
                let logged = LoggedWrite {
                    seq: write.seq,
                    step: self.work.steps,
                    confirmed,
                    file: file.clone(),
                    offset: *offset,
                    bytes: bytes.clone(),
                };
                self.writes.push(logged);
            }
        }
    }

    /// Returns whether the byte at offset `at` of `file` belongs to a log write.
    pub(crate) fn has_written(&self, file: &str, at: u64) -> bool {
        self.writes.iter().any(|write| write.covers(file, at))
    }

    /// Returns whether the step that emitted the log write `seq` also emitted the next one.
    pub(crate) fn shares_step_with_next(&self, seq: WriteSeq) -> bool {
        let end = self.writes.iter().rposition(|write| write.seq == seq);
        end.is_some_and(|end| self.writes.get(end + 1).is_some_and(|next| next.step == self.writes[end].step))
    }

    /// Returns the file and the byte range of each log write after `seq`, without the headers of segments.
    pub(crate) fn bytes_written_after(&self, seq: WriteSeq) -> impl Iterator<Item = (&str, Range<usize>)> {
        self.writes.iter().rev().take_while(move |write| write.seq > seq).map(|write| {
            let end = write.offset as usize + write.bytes.len();
            (write.file.as_str(), write.offset.max(SEGMENT_HEADER_BYTES) as usize..end)
        })
    }

    /// Picks a random byte of the log write `seq`, and returns its file and offset. Returns `None` if the write has a
    /// sector of zeros, because recovery cannot tell damage to such a write from a power loss.
    pub(crate) fn pick_byte_of_write(&self, seq: WriteSeq, rng: &mut Rng) -> Option<(&str, u64)> {
        let mut parts =
            self.writes.iter().rev().skip_while(|write| write.seq != seq).take_while(|write| write.seq == seq);
        let (write, length) =
            parts.find_map(|write| Some((write, write.bytes.iter().rposition(|byte| *byte != 0)? + 1)))?;
        let has_zero_sector =
            write.bytes[..length].split(|byte| *byte != 0).any(|zeros| zeros.len() >= SECTOR as usize);
        (!has_zero_sector).then(|| (write.file.as_str(), write.offset + rng.below(length as u64)))
    }

    /// Returns whether the server has evidence that the byte at offset `at` of `file` was once durable. Either of these
    /// counts as evidence:
    ///
    /// - The log mark `mark` covers the write that contains the byte.
    /// - A later write records that write as durable, and is itself still intact on the `damaged` disk.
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
                // An activation rewrites the segment's header by itself, and only frames record durable writes.
                .filter(|write| write.offset + write.bytes.len() as u64 > SEGMENT_HEADER_BYTES)
                .any(|write| is_there(write, damaged))
    }

    /// Returns whether the host is paused.
    pub(crate) fn is_paused(&self, now: Instant) -> bool {
        self.paused_until > now
    }

    /// Returns the time at which the agent's thread can next run. The result is never before `now`.
    pub(crate) fn runs_at(&self, now: Instant) -> Instant {
        now.max(self.paused_until).max(self.stalled_until)
    }

    /// Reads the state that a stopped process left on its disk. The result is cached for the next start.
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

    /// Recovers the server's state from disk, as a starting process does.
    fn read_log(&mut self) -> Result<Recovered, Refusal> {
        self.read_log_within(recovery::LOG_BYTES)
    }

    /// Recovers the server's state, and keeps about `log_bytes` of committed entries.
    fn read_log_within(&mut self, log_bytes: usize) -> Result<Recovered, Refusal> {
        match recovery::recover(&mut self.disk, Some(self.config.id), log_bytes) {
            Err(why) if why.can_rejoin() && self.is_setting_log_aside => {
                let Ok(recovered) = recovery::set_log_aside(&mut self.disk);
                Ok(recovered)
            }
            result => result,
        }
    }

    /// Starts an agent process from the data on disk. Sometimes simulates a power loss while the process repairs its
    /// log. The repairs are durable before the agent starts.
    ///
    /// Like the production driver, this function syncs the directories before the first repair. Recovery relies on the
    /// directory listing, and a killed process may have renamed a file without syncing the directory.
    ///
    /// The power loss can undo unsynced log writes of the previous process. If it does, returns the remaining state.
    pub(crate) fn start(&mut self, now: Instant) -> Result<Option<Persisted>, Refusal> {
        let mut recovered = match self.recovered.take() {
            Some(recovered) => recovered,
            None => self.read_log()?,
        };
        let mut survived = None;
        if self.disk_rng.one_in(8) {
            let done = self.disk_rng.below(recovered.repairs.len() as u64 + 1) as usize;
            if done > 0 {
                self.disk.sync_directories();
            }
            self.disk.repair(&recovered.repairs[..done]);
            self.disk.lose_power(&mut self.disk_rng);
            let before = std::mem::replace(&mut recovered, self.read_log()?);
            survived = (before.log.entries != recovered.log.entries).then(|| persisted(&recovered));
        }
        if self.config.rare_choices && self.generation.is_multiple_of(2) {
            // Simulated logs are too short to reach the real limit.
            recovered = self.read_log_within(1 << 10)?;
        }
        // An older build rejects data that it does not support, so an operator would start the newer build instead.
        self.config.protocol = self.config.protocol.max(recovered.protocol());
        self.has_known = self.has_known.max(self.config.protocol);
        self.disk.sync_directories();
        self.disk.repair(&recovered.repairs);
        self.disk.sync_repairs(&recovered.repairs);
        self.is_setting_log_aside = false;
        self.warnings.clone_from(&recovered.warnings);
        self.must_rejoin = recovered.must_rejoin;
        self.config.local.time_of_day = Some(self.read_wall_clock(now));
        self.log_marks.start(recovered.log.end.extent().seq);
        let agent = Agent::start(self.config.clone(), self.rng.u64(), recovered, self.clock.local(now));
        self.view = Some(agent.view().clone());
        self.agent = Some(agent);
        self.generation += 1;
        Ok(survived)
    }

    /// Stops the process, and drops all its pending inputs.
    pub(crate) fn stop(&mut self) {
        if let Some(agent) = self.agent.take() {
            self.last_durable = agent.raft_status().durable.0;
        }
        self.view = None;
        self.deleted = DeletedFiles::default();
        self.inbox.clear();
        self.waiting.clear();
        self.drain = None;
        self.is_scheduled = false;
        self.armed = Instant::NEVER;
        (self.leaving, self.has_left, self.is_stepping_down) = (None, false, false);
        self.paused_until = Instant::ZERO;
        self.stalled_until = Instant::ZERO;
    }

    /// Replaces the disk with an empty one. The host becomes a new server, which must join the cluster.
    pub(crate) fn wipe(&mut self, server: usize) {
        self.disk.wipe();
        self.started_empty = Some(Instant::NEVER);
        self.writes.clear();
        self.recovered = None;
        self.is_setting_log_aside = false;
        self.refuses = false;
        self.has_harmless_damage = false;
        (self.server, self.has_known) = (server, Protocol::BASE);
        self.config.id = peer_in(self.datacenter, server);
        self.config.name = format!("n{}", server + 1);
        self.config.bootstrap = None;
    }

    /// Gives the host a new server identity, because the tail of its log was lost. At the next start, the host moves
    /// its old log out of the way, as in production. It must then join the cluster as a new server.
    pub(crate) fn rejoin_as_new_server(&mut self, server: usize) {
        self.is_setting_log_aside = true;
        self.recovered = None;
        self.writes.clear();
        (self.server, self.has_known) = (server, Protocol::BASE);
        self.config.id = peer_in(self.datacenter, server);
        self.config.bootstrap = None;
    }

    /// Writes a file to a stopped host's disk, as an operator would.
    pub(crate) fn place_file(&mut self, file: &FileOp) {
        self.disk.repair(std::slice::from_ref(file));
        self.disk.sync_repairs(std::slice::from_ref(file));
        self.recovered = None;
    }

    /// Sets the IP address of the host's RPC and LAN gossip ports.
    pub(crate) fn set_ip(&mut self, ip: IpAddr) {
        self.config.address.set_ip(ip);
        self.config.gossip.address.set_ip(ip);
    }

    /// Gives the host a new address.
    pub(crate) fn change_address(&mut self, host: usize) {
        self.moves += 1;
        self.set_ip(address(host, self.moves).ip());
        let Some(wan) = &mut self.config.wan else { return };
        if let Some(datacenter) = remote::datacenter_at(wan.address) {
            wan.address.set_ip(remote::outer_ip(datacenter, host, self.moves));
        }
    }

    /// Returns the agent's gossip address in the WAN pool if `is_wan` is set, and in the LAN pool otherwise. Returns
    /// `None` if the agent is not in that pool.
    pub(crate) fn address_in_pool(&self, is_wan: bool) -> Option<SocketAddr> {
        if is_wan { self.config.wan.as_ref().map(|wan| wan.address) } else { Some(self.gossip_address()) }
    }

    /// Returns the host's LAN gossip address.
    pub(crate) fn gossip_address(&self) -> SocketAddr {
        self.config.gossip.address
    }

    /// Returns the host's address for RPC and raft.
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

/// Runs the agent's startup recovery on `disk`, and returns the recovered state.
pub(crate) fn recover(disk: &mut Disk) -> Result<Recovered, Refusal> {
    recovery::recover(disk, None, usize::MAX)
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

/// Returns log options with small sizes, so that segments and disks fill up within a short run.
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

/// Returns whether the simulated operator lists the cluster's networks. Under access control, only a server that stays
/// alone can do without the list.
fn lists_networks(plan: &Plan, config: &Config) -> bool {
    let stays_alone = plan.servers() == 1
        && plan.datacenter.is_none()
        && plan.faults.iter().all(|scheduled| !scheduled.fault.may_change_members());
    if config.acl.is_on() { !stays_alone } else { plan.seed % 2 == 1 }
}

/// Returns the lists of networks that contain every simulated host.
pub(crate) fn all_networks() -> AllowedNetworks {
    let mut networks = AllowedNetworks::default();
    networks.lan = ["10.0.0.0/8", "127.0.0.0/8"].map(|text| text.parse().expect("the network should be valid")).into();
    networks.wan = networks.lan.iter().copied().chain("172.16.0.0/12".parse()).collect();
    networks
}

/// Returns `count` service definitions, as if they came from a configuration file. The services have at most 50
/// distinct names.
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

/// Returns an agent's gossip configuration, with shortened intervals. The join list contains all servers, which may
/// include the agent itself.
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

/// Returns a host's DNS name, which stays valid if its address changes.
fn host_name(host: usize) -> String {
    format!("host-{host}")
}

/// Returns the host with this name.
pub(crate) fn host_named(name: &str) -> Option<usize> {
    name.strip_prefix("host-")?.parse().ok()
}

/// Returns a host's initial gossip address.
fn pool_address(host: usize) -> SocketAddr {
    SocketAddr::new(address(host, 0).ip(), 8301)
}

/// Returns an agent's limits, including the plan's overrides.
fn limits(plan: &Plan) -> config::Limits {
    let offload_rows = plan.limits.as_ref().and_then(|drawn| drawn.offload_rows).or(Some(lictor_core::api::LONG));
    let mut limits = config::Limits { offload_rows, ..config::Limits::default() };
    if let Some(drawn) = &plan.limits {
        limits.tombstone_ttl = Duration::from_millis(drawn.tombstone_ttl_ms);
        if let Some(large_change) = drawn.large_change {
            // Sweep one row at a time, so that every kind of request encounters a partially applied change.
            (limits.large_change, limits.sweep_rows) = (large_change, 1);
        }
    }
    limits
}

/// Returns the raft options, including the plan's limits.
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
