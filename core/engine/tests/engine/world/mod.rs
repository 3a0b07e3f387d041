//! A simulated world: hosts with an agent and a disk each, a network between them, and a clock that jumps from one event to the
//! next. Everything random follows from one seed.
//!
//! As it stands, a world is a friendly place: packets take a few milliseconds, writes are durable at once. A test that wants
//! trouble sets the rates of [`Network`] and [`Disks`], cuts links, and crashes hosts.

mod calls;
mod cluster;
mod config;
mod disk;
mod files;
mod host;
mod network;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

pub(crate) use calls::{DONE, get, put, value};
pub(crate) use config::{address, client, expecting_server, gossip_address, initial_servers, peer_id, server};
pub(crate) use disk::Disks;
pub(crate) use files::{Files, SECTOR_BYTES};
use host::Host;
use lictor_core::agent::Agent;
use lictor_core::config::Config;
use lictor_core::exec::child;
use lictor_core::id::{CallId, PeerId};
use lictor_core::io::{CheckRun, Input, Notice, Output};
use lictor_core::raft::Entry;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
pub(crate) use network::Network;

pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// Agents on simulated hosts. Hosts are known by a number, which is also the last part of their address.
pub(crate) struct World {
    pub(crate) now: Instant,
    pub(crate) rng: Rng,
    pub(crate) network: Network,
    pub(crate) disks: Disks,
    /// Per cent of the batches after which an agent is busy for up to 40 ms. It takes what has come by then in one batch.
    pub(crate) busy_rate: u64,
    /// What agents told their owners, with the hosts' numbers, the oldest first.
    pub(crate) notices: Vec<(u64, Notice)>,
    /// What is to be done about commands that are run for others. The test plays the commands.
    pub(crate) children: Vec<(u64, child::Action)>,
    /// Checks to be run. The test answers them.
    pub(crate) check_runs: Vec<(u64, CheckRun)>,
    /// What the name service knows.
    pub(crate) names: BTreeMap<String, Vec<IpAddr>>,
    hosts: BTreeMap<u64, Host>,
    /// Where each peer was started last.
    peers: BTreeMap<PeerId, SocketAddr>,
    /// Those that were started in two places at once.
    copied: BTreeSet<PeerId>,
    /// Events are numbered, so that those of one moment keep their order.
    events: u64,
    calls: calls::Calls,
    /// The log of each datacenter as far as any agent has committed it, by the name of its pool.
    committed: BTreeMap<String, Vec<Entry>>,
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            now: Instant::ZERO,
            rng: Rng::seeded(seed),
            network: Network::default(),
            disks: Disks::default(),
            busy_rate: 0,
            notices: Vec::new(),
            children: Vec::new(),
            check_runs: Vec::new(),
            names: BTreeMap::new(),
            hosts: BTreeMap::new(),
            peers: BTreeMap::new(),
            copied: BTreeSet::new(),
            events: 0,
            calls: calls::Calls::default(),
            committed: BTreeMap::new(),
        }
    }

    /// Starts an agent on the host of its address, with what the disk there holds. One that runs there crashes first.
    pub(crate) fn start(&mut self, config: Config) {
        let n = network::host_of(config.address);
        self.crash(n);
        if self.hosts.values().any(|host| host.agent.is_some() && host.config.id == config.id) {
            self.copied.insert(config.id);
        }
        self.peers.insert(config.id, config.address);
        let (now, seed) = (self.now, self.rng.u64());
        let host = self.hosts.entry(n).or_insert_with(|| Host::new(config.clone()));
        host.config = config;
        host.start(seed, now);
        self.feed(n, vec![Input::Timeout]);
    }

    /// Copies what the disk of a host holds to a new host, and starts an agent there under a name of its own.
    pub(crate) fn start_copy(&mut self, of: u64, n: u64) {
        self.start_copy_as(of, n, &format!("n{n}"));
    }

    /// The same under any name.
    pub(crate) fn start_copy_as(&mut self, of: u64, n: u64, name: &str) {
        let Host { config, disk, .. } = &self.hosts[&of];
        let (files, gossip) = (disk.files.clone(), config.gossip.clone());
        let gossip = lictor_core::config::Gossip { address: gossip_address(n), ..gossip };
        let config = Config { name: name.to_owned(), address: address(n), gossip, ..config.clone() };
        self.hosts.entry(n).or_insert_with(|| Host::new(config.clone())).disk.files = files;
        self.start(config);
    }

    /// Starts the agent of a host again, with its last configuration.
    pub(crate) fn restart(&mut self, n: u64) {
        let config = self.hosts[&n].config.clone();
        self.start(config);
    }

    /// Cuts the power of a host: of what its disk has not synced yet, any part may be lost.
    pub(crate) fn crash(&mut self, n: u64) {
        if let Some(host) = self.hosts.get_mut(&n) {
            host.crash(&mut self.rng);
            self.calls.forget(n);
        }
    }

    /// Crashes a host and erases its disk.
    pub(crate) fn wipe(&mut self, n: u64) {
        self.crash(n);
        self.hosts.get_mut(&n).unwrap().disk.files = Files::default();
    }

    pub(crate) fn is_running(&self, n: u64) -> bool {
        self.hosts.get(&n).is_some_and(|host| host.agent.is_some())
    }

    /// The agent of a host, which must be running.
    pub(crate) fn agent(&self, n: u64) -> &Agent {
        self.hosts[&n].agent.as_ref().unwrap_or_else(|| panic!("n{n} is not running"))
    }

    /// All running agents, with the hosts' numbers.
    pub(crate) fn agents(&self) -> impl Iterator<Item = (u64, &Agent)> {
        self.hosts.iter().filter_map(|(n, host)| Some((*n, host.agent.as_ref()?)))
    }

    pub(crate) fn files(&self, n: u64) -> &Files {
        &self.hosts[&n].disk.files
    }

    /// Fills the disk of one host, or makes room on it.
    pub(crate) fn fill_disk(&mut self, n: u64, is_full: bool) {
        self.hosts.get_mut(&n).unwrap().disk.is_full = is_full;
    }

    /// Lets each write of a host's log take longer by this time.
    pub(crate) fn delay_disk(&mut self, n: u64, delay: Duration) {
        self.hosts.get_mut(&n).unwrap().disk.delay = delay;
    }

    /// How often the agents of a host have written to the log or preallocated it.
    pub(crate) fn log_writes(&self, n: u64) -> usize {
        self.hosts[&n].disk.log_writes
    }

    /// The log of `dc1` as far as any agent has committed it, from the first entry on.
    pub(crate) fn committed(&self) -> &[Entry] {
        self.committed.get("lan:dc1").map_or(&[], Vec::as_slice)
    }

    /// Ends all random faults of network and disks, and restores all links.
    pub(crate) fn end_faults(&mut self) {
        self.network.end_faults();
        self.disks.end_faults();
    }

    /// Cuts all links between a host and the others.
    pub(crate) fn isolate(&mut self, n: u64) {
        let others: Vec<u64> = self.hosts.keys().copied().filter(|other| *other != n).collect();
        self.network.partition(&[n], &others);
    }

    /// Lets this much time pass, with all that happens in it.
    pub(crate) fn run(&mut self, time: Duration) {
        self.run_until(time, |_| false);
    }

    /// Runs until a condition holds, for at most that long. Returns whether it came to hold.
    pub(crate) fn run_until(&mut self, limit: Duration, condition: impl Fn(&Self) -> bool) -> bool {
        let deadline = self.now + limit;
        loop {
            if condition(self) {
                return true;
            }
            let next = self.hosts.iter().filter_map(|(n, host)| Some((host.next_event()?, *n))).min();
            let Some((at, n)) = next.filter(|(at, _)| *at <= deadline) else { break };
            self.now = self.now.max(at);
            self.step(n);
        }
        self.now = deadline;
        condition(self)
    }

    /// Runs until a condition holds that takes calls to find out.
    ///
    /// # Panics
    /// If it does not hold within `limit`.
    pub(crate) fn wait_for(&mut self, what: &str, limit: Duration, condition: impl Fn(&mut Self) -> bool) {
        let begun = self.now;
        while !condition(self) {
            assert!(self.now.since(begun) < limit, "not within {limit:?}: {what}\n{:#?}", self.notices);
            self.run(SECOND / 10);
        }
    }

    /// Gives a host's agent all that has come by now in one batch.
    fn step(&mut self, n: u64) {
        let mut inputs = Vec::new();
        while let Some(event) = self.hosts.get_mut(&n).and_then(|host| host.pop_event(self.now)) {
            inputs.extend(match event {
                host::Event::Packet(packet) => self.receive(n, packet),
                host::Event::Input(input) => Some(*input),
            });
        }
        let host = self.hosts.get_mut(&n).unwrap();
        inputs.extend(host.disk.complete(self.now, &self.disks, &mut self.rng));
        if inputs.is_empty() {
            inputs.push(Input::Timeout);
        }
        self.feed(n, inputs);
        if self.busy_rate > 0 && self.rng.below(100) < self.busy_rate {
            let pause = self.rng.duration(Duration::ZERO, Duration::from_millis(40));
            self.hosts.get_mut(&n).unwrap().busy_until = self.now + pause;
        }
        let timeout = self.hosts[&n].timeout;
        assert!(timeout.is_none_or(|at| at > self.now), "n{n} wants to be woken again at once");
    }

    /// Feeds an agent and carries out what it wants done.
    pub(crate) fn input(&mut self, n: u64, input: Input) {
        self.feed(n, vec![input]);
    }

    fn feed(&mut self, n: u64, mut inputs: Vec<Input>) {
        while !inputs.is_empty() {
            let host = self.hosts.get_mut(&n).unwrap();
            let Some(agent) = &mut host.agent else { return };
            inputs.drain(..).for_each(|input| agent.handle_input(self.now, input));
            agent.gossip().assert_invariants();
            let mut stops = false;
            while let Some(output) = self.hosts.get_mut(&n).and_then(Host::poll_output) {
                stops |= matches!(&output, Output::Notice(notice) if notice.is_fatal());
                inputs.extend(self.carry_out(n, output));
            }
            let host = self.hosts.get_mut(&n).unwrap();
            if stops {
                host.stop();
                self.calls.forget(n);
                return;
            }
            let pool = host.config.gossip.options.pool.clone();
            host.check_committed(self.committed.entry(pool).or_default());
            inputs.extend(host.disk.complete(self.now, &self.disks, &mut self.rng));
        }
        self.hosts.get_mut(&n).unwrap().note_timeout();
    }

    /// Does what an agent wants done. Returns the answer, if there is one at once.
    fn carry_out(&mut self, n: u64, output: Output) -> Option<Input> {
        let (now, disks) = (self.now, &self.disks);
        let host = self.hosts.get_mut(&n).unwrap();
        match output {
            Output::Reply { id, reply } => self.calls.end(id, now, reply),
            Output::Message { to, envelope } | Output::MessageAbroad { to, envelope, .. } => {
                self.send_message(n, to, &envelope);
            }
            Output::Wan(transmit) => self.send_wan(n, transmit),
            Output::Datagram { to, bytes } => self.send_datagram(n, to, bytes),
            Output::Stream { to, bytes } => self.send_stream(n, to, bytes),
            Output::Persist(write) => host.disk.write_log(now, write, disks, &mut self.rng),
            Output::Reserve { file, size } => host.disk.preallocate(now, file, size, disks, &mut self.rng),
            Output::Job(task) => host.disk.begin_task(now, task, disks, &mut self.rng),
            Output::Resolve { name } => {
                let addresses = self.names.get(&name).cloned().unwrap_or_default();
                return Some(Input::Resolved { name, addresses });
            }
            Output::ReadFile { file, .. } => return Some(Input::FileRead { file, bytes: bytes::Bytes::new() }),
            Output::RunCheck(run) => self.check_runs.push((n, run)),
            Output::Child(action) => self.children.push((n, action)),
            Output::Notice(notice) => self.notices.push((n, notice)),
            Output::Authenticate(_) | Output::CancelCheck(_) | Output::Discard(_) | Output::Publish(_) => {}
        }
        None
    }

    /// Has an event happen on a host, `after` so much time.
    fn schedule(&mut self, n: u64, after: Duration, event: host::Event) {
        self.events += 1;
        let key = (self.now + after, self.events);
        if let Some(host) = self.hosts.get_mut(&n) {
            host.inbox.insert(key, event);
        }
    }

    fn next_call_id(&mut self) -> CallId {
        self.events += 1;
        CallId(self.events)
    }
}
