//! Directed tests: a test starts agents, calls them, injects faults and advances virtual time, step by step.
//!
//! A [`Cluster`] runs on the same kernel as the seeded scenarios, so a test is deterministic and the simulator's safety
//! checkers run after every step. A violation causes a panic with the violation's description.
//!
//! ```
//! use lictor_sim::Cluster;
//!
//! let mut cluster = Cluster::servers(3);
//! cluster.put("a", "1")?;
//!
//! let old_leader = cluster.run_until_leader();
//! cluster.power_off(old_leader);
//! assert_ne!(cluster.run_until_leader(), old_leader);
//! assert_eq!(cluster.get("a")?.as_deref(), Some("1"));
//!
//! cluster.power_on(old_leader);
//! # Ok::<(), lictor_core::api::Error>(())
//! ```
//!
//! Hosts are numbered from 1 to [`MAX_HOSTS`]. Host `n` has the IP address `10.0.0.n`. Functions such as [`server`] and
//! [`client`] return a host's configuration, which a test may change before it [starts](Cluster::start) the agent.
//! Agents of all datacenters share one network. By default, packets take 1 to 3 ms and disk operations complete
//! instantly.
//!
//! The checkers keep a separate record for each gossip pool, and therefore for each datacenter. They check raft's safety and
//! durability, leases, the stores against a model, the linearizability of KV calls, session expiry, lock delays and blocking
//! queries. Checks that need the whole history run when the cluster is dropped.
//!
//! The checkers also require that:
//!
//! - gossip's invariants hold;
//! - every message decodes and is addressed to its intended recipient, and a vote is on disk before it is sent;
//! - every reply belongs to an open call;
//! - a read of keys or sessions returns a committed state, and only a stale read returns an older state than a client
//!   has already seen;
//! - a blocking query returns early only after a change, and a stale one returns as soon as its server applies it;
//! - no call fails for lack of availability while the leader is stable, all agents run and no fault is active;
//! - a store equals the model after a start, after loading a snapshot, and at the end;
//! - no put is applied twice or after its rejection.
//!
//! `docs/internals/failures.md` lists the limits of these checks.
//!
//! Clocks do not drift, and time passes only in methods that advance it or wait for a reply. Like a real agent, a
//! simulated agent exits after certain [notices](Cluster::notices), such as the notice that it has left the cluster.
//!
//! # Several datacenters
//!
//! ```
//! use lictor_sim::cluster::{Cluster, client, expecting_server, in_datacenter};
//!
//! let mut cluster = Cluster::new(7);
//! cluster.start(in_datacenter("dc1", expecting_server(1, 1)));
//! cluster.start(in_datacenter("dc1", client(2)));
//! cluster.start(in_datacenter("dc2", expecting_server(11, 1)));
//! cluster.join(2, 1);
//! ```
//!
//! # Saving, restoring and reloading
//!
//! Send these requests of `lictor_core::api` with [`Cluster::ask`] or [`Cluster::ask_as`]. `restores.rs` and
//! `reloads.rs` in `sim/tests/cluster/servers` have examples.
//!
//! - `snapshot::Request::Save` returns `Response::Snapshot(image)`, and `image.value.pieces()` yields the chunks.
//! - `snapshot::Request::Restore { id, step }` takes one `Step::Piece` per chunk, numbered from 0, and then
//!   `Step::Finish`. All steps share one ID from `snapshot::conditional_id`, which keeps a delayed request from
//!   overwriting a newer restore.
//! - `agent::Request::Reconfigure(Box::new(Reloadable::of(&config)))` reloads an edited clone of
//!   `cluster.agent(host).view().config()`.

mod calls;
mod changes;
mod checks;
mod config;
mod faults;

use std::net::IpAddr;

use lictor_core::agent::Agent;
use lictor_core::config::{AllowedNetworks, Config};
use lictor_core::exec::child;
use lictor_core::io::{CheckRun, Input, Notice};
use lictor_core::rng::Rng;
use lictor_core::rpc::Envelope;
use lictor_core::time::{Duration, Instant};

pub use crate::world::kernel::directed::Disks;
use crate::world::kernel::host::host_at;
use crate::world::kernel::plan::{HostPlan, NetworkPlan, Plan};
use crate::world::kernel::{CheckOutcome, World};
use crate::world::violation::Violation;
pub use changes::KeyChange;
pub use config::{
    address, client, expecting_server, gossip_address, in_datacenter, initial_servers, peer_id, server, wan_address,
};

/// The highest valid number for a host or a [`peer_id`].
pub const MAX_HOSTS: u64 = 64;

/// Time that [`Cluster::servers`] gives a new cluster to bootstrap and settle.
const BOOTSTRAP_TIME: Duration = Duration::from_secs(5);

/// Maximum time that [`Cluster::run_until_leader`] waits.
const ELECTION_LIMIT: Duration = Duration::from_secs(60);

/// Interval at which [`Cluster::wait_for`] polls its condition.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Simulated agents that a test controls. See the [module documentation](self).
///
/// # Panics
/// If a checker finds a violation, any method that lets agents run will panic. Dropping the cluster also panics in that
/// case. Methods that take a host number panic if the number is not between 1 and [`MAX_HOSTS`].
#[derive(Debug)]
pub struct Cluster {
    world: World,
    rng: Rng,
    network: faults::NetworkFaults,
    /// Whether unrecorded calls, such as transactions, may have written keys. If so, the operation history is
    /// incomplete and is not checked.
    has_other_writers: bool,
    /// The record of committed changes, if the cluster is [for external clients](Self::for_external_clients).
    follower: Option<changes::Follower>,
}

impl Cluster {
    /// Creates a network without agents. The seed determines all random choices.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let mut world = World::new(&plan(seed), None, Vec::new(), Vec::new());
        world.directed = Some(Box::default());
        let (rng, network) = (world.rng("cluster", 0), faults::NetworkFaults::default());
        Self { world, rng, network, has_other_writers: false, follower: None }
    }

    /// Starts servers on hosts 1 to `count`, and runs until they have formed a cluster.
    #[must_use]
    pub fn servers(count: u32) -> Self {
        Self::servers_with(1, count, |_| {})
    }

    /// Starts a cluster like [`servers`](Self::servers), but uses `seed` and applies `configure` to each server's
    /// configuration.
    ///
    /// # Panics
    /// Panics if the servers have no leader after five seconds.
    #[must_use]
    pub fn servers_with(seed: u64, count: u32, configure: impl Fn(&mut Config)) -> Self {
        let mut cluster = Self::new(seed);
        for host in 1..=count.into() {
            let mut config = expecting_server(host, count);
            configure(&mut config);
            cluster.start(config);
        }
        (2..=count.into()).for_each(|host| cluster.join(host, 1));
        cluster.run(BOOTSTRAP_TIME);
        assert!(cluster.leader().is_some(), "the {count} servers did not elect a leader within {BOOTSTRAP_TIME:?}");
        cluster
    }

    /// Starts an agent on the host that has the address `config.address`. The agent uses the data on that host's disk.
    /// If an agent is already running there, the host loses power first.
    ///
    /// # Panics
    /// Panics if the address is not the [`address`] of a host, or if the ID is not a [`peer_id`] up to [`MAX_HOSTS`].
    pub fn start(&mut self, config: Config) {
        let host = host_at(config.address).map_or(0, |index| index as u64 + 1);
        let is_loopback = self.follower.is_some() && config.address.ip().is_loopback();
        assert!(
            is_loopback || config.address == address(host),
            "the address of {} does not belong to a simulated host",
            config.name
        );
        let is_numbered = (1..=MAX_HOSTS).any(|number| peer_id(number) == config.id);
        assert!(
            is_numbered,
            "{} has the unsupported ID {}: use an ID from peer_id(1) to peer_id({MAX_HOSTS})",
            config.name, config.id
        );
        self.start_on(host, config);
    }

    /// Sets the TLS settings of a host, also for its later starts, and reloads its agent.
    pub fn set_name_settings(&mut self, host: u64, settings: lictor_core::io::NameSettings) {
        self.world.hosts[index(host)].name_settings = Some(settings.clone());
        self.input(host, Input::ServerName(settings));
    }

    /// Restarts a host's agent, which from then on gossips only with members in the given networks.
    pub fn restart_within(&mut self, host: u64, networks: AllowedNetworks) {
        self.world.hosts[index(host)].config.networks = networks;
        self.restart(host);
    }

    /// Restarts a host's agent, which from then on has the setting `advertise_reconnect_timeout`.
    pub fn restart_with_reconnect_timeout(&mut self, host: u64, timeout: Duration) {
        self.world.hosts[index(host)].reconnect_timeout = Some(timeout);
        self.restart(host);
    }

    /// Powers off a host, gives it a new IP address, and restarts its agent. Returns the new gossip address.
    pub fn move_host(&mut self, host: u64) -> std::net::SocketAddr {
        self.power_off(host);
        let target = &mut self.world.hosts[index(host)];
        target.change_address(index(host));
        let config = target.config.clone();
        let address = config.gossip.address;
        self.start_on(host, config);
        address
    }

    fn start_on(&mut self, host: u64, config: Config) {
        self.power_off(host);
        let checkers =
            if self.follower.is_some() { checks::session_checkers() } else { checks::checkers(&self.world.plan) };
        let outcome = self.world.start_with(index(host), config, checkers);
        self.settle(outcome);
    }

    /// Starts an agent on `host` with a copy of another host's disk, as if a virtual machine had been cloned. `of` is
    /// the host to copy. The new agent has the original's node ID, but its node name is `name`.
    pub fn start_copy(&mut self, of: u64, host: u64, name: &str) {
        self.wipe(host);
        let original = &self.world.hosts[index(of)];
        let (disk, mut config) = (original.disk.durable(), original.config.clone());
        (config.name, config.address, config.gossip.address) = (name.to_owned(), address(host), gossip_address(host));
        if let Some(wan) = &mut config.wan {
            wan.address = wan_address(host);
        }
        self.world.hosts[index(host)].disk = disk;
        self.start(config);
    }

    /// Returns the virtual time.
    #[must_use]
    pub fn now(&self) -> Instant {
        self.world.now()
    }

    /// Returns the time on a host's own monotonic clock.
    #[must_use]
    pub fn clock_of(&self, host: u64) -> Instant {
        self.world.hosts[index(host)].clock.local(self.world.now())
    }

    /// Returns the time of the next event, such as the arrival of a packet. Nothing happens before then.
    #[must_use]
    pub fn next_event(&self) -> Option<Instant> {
        self.world.next()
    }

    /// Returns a seeded random number generator for the test's own choices.
    pub fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }

    /// Advances virtual time.
    pub fn run(&mut self, time: Duration) {
        self.run_until(time, |_| false);
    }

    /// Advances virtual time until `condition` holds or `limit` has elapsed. Returns whether the condition holds.
    pub fn run_until(&mut self, limit: Duration, condition: impl Fn(&Self) -> bool) -> bool {
        let deadline = self.now() + limit;
        while !condition(self) {
            let Some(next) = self.world.next().filter(|next| *next <= deadline) else {
                self.world.advance_to(deadline);
                return condition(self);
            };
            self.world.advance_to(next);
            self.settle(Ok(()));
        }
        true
    }

    /// Advances virtual time until a running server is the leader, and returns its host.
    ///
    /// # Panics
    /// Panics if there is no leader after 60 seconds.
    #[track_caller]
    pub fn run_until_leader(&mut self) -> u64 {
        self.run_until(ELECTION_LIMIT, |cluster| cluster.leader().is_some());
        self.leader().expect("no leader was elected within 60 seconds")
    }

    /// Polls `condition` every 100 ms of virtual time until it holds. Unlike in [`run_until`](Self::run_until), the
    /// condition may call agents.
    ///
    /// # Panics
    /// Panics if the condition does not hold within `limit`. The message contains `what` and all notices.
    #[track_caller]
    pub fn wait_for(&mut self, what: &str, limit: Duration, condition: impl Fn(&mut Self) -> bool) {
        let start = self.now();
        while !condition(self) {
            assert!(
                self.now().since(start) < limit,
                "timed out after {limit:?} waiting for: {what}\n{:#?}",
                self.notices()
            );
            self.run(POLL_INTERVAL);
        }
    }

    /// Returns whether an agent is running on a host.
    #[must_use]
    pub fn is_running(&self, host: u64) -> bool {
        self.world.agent(index(host)).is_some()
    }

    /// Returns the agent on a host.
    ///
    /// # Panics
    /// Panics if the agent is not running.
    #[must_use]
    #[track_caller]
    pub fn agent(&self, host: u64) -> &Agent {
        let Some(agent) = self.world.agent(index(host)) else { panic!("no agent is running on host {host}") };
        agent
    }

    /// Returns all running agents with their hosts.
    pub fn agents(&self) -> impl Iterator<Item = (u64, &Agent)> {
        (1..).zip(&self.world.hosts).filter_map(|(number, host)| Some((number, host.agent.as_ref()?)))
    }

    /// Returns the host of the leader. If several running servers are leaders, picks the one with the highest term,
    /// across all datacenters.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        let leaders = self.agents().filter(|(_, agent)| agent.raft().is_leader());
        leaders.max_by_key(|(_, agent)| agent.raft_status().term).map(|(host, _)| host)
    }

    /// Returns the first host with a running server that is not the [leader](Self::leader).
    ///
    /// # Panics
    /// Panics if there is no such server.
    #[must_use]
    #[track_caller]
    pub fn follower(&self) -> u64 {
        let leader = self.leader();
        let mut servers = self.agents().filter(|(_, agent)| agent.view().config().server).map(|(host, _)| host);
        servers.find(|host| Some(*host) != leader).expect("no follower is running")
    }

    /// Returns whether a host's data directory has a file, such as `agent/members`.
    #[must_use]
    pub fn has_file(&self, host: u64, file: &str) -> bool {
        self.world.hosts[index(host)].disk.list().iter().any(|name| name == file)
    }

    /// Returns the number of raft log writes and preallocations on a host.
    #[must_use]
    pub fn log_writes(&self, host: u64) -> usize {
        self.world.directed().log_writes.get(&index(host)).copied().unwrap_or_default()
    }

    /// Returns the notices that agents have reported to their operators, oldest first. Each notice is paired with its
    /// host.
    #[must_use]
    pub fn notices(&self) -> &[(u64, Notice)] {
        &self.world.directed().notices
    }

    /// Discards all notices so far.
    pub fn clear_notices(&mut self) {
        self.world.directed_mut().notices.clear();
    }

    /// Returns the pending child process actions, which agents request for remote execution. The test simulates the
    /// processes by sending their events through [`input`](Self::input).
    #[must_use]
    pub fn child_actions(&self) -> &[(u64, child::Action)] {
        &self.world.directed().children
    }

    /// Removes and returns the [pending child process actions](Self::child_actions).
    pub fn take_child_actions(&mut self) -> Vec<(u64, child::Action)> {
        std::mem::take(&mut self.world.directed_mut().children)
    }

    /// Removes and returns the health checks that agents want to run. The test reports results through [`input`](Self::input).
    pub fn take_check_runs(&mut self) -> Vec<(u64, CheckRun)> {
        std::mem::take(&mut self.world.directed_mut().check_runs)
    }

    /// Starts recording the RPC and raft messages that agents send.
    pub fn record_messages(&mut self) {
        self.world.directed_mut().messages = Some(Vec::new());
    }

    /// Stops [recording](Self::record_messages), and returns the messages with the times at which they were sent.
    pub fn take_messages(&mut self) -> Vec<(Instant, Envelope)> {
        self.world.directed_mut().messages.take().unwrap_or_default()
    }

    /// Sets the addresses to which a host name resolves. Other names do not resolve.
    pub fn set_host_name(&mut self, name: &str, addresses: Vec<IpAddr>) {
        self.world.directed_mut().names.insert(name.to_owned(), addresses);
    }

    /// Feeds a raw input to an agent, such as a forged message. An agent that is not running ignores it.
    pub fn input(&mut self, host: u64, input: Input) {
        if self.is_running(host) {
            self.has_other_writers |= matches!(input, Input::Packet(_) | Input::Call { .. });
            self.world.disturb();
            self.world.feed(index(host), input);
            self.settle(Ok(()));
        }
    }

    /// Makes all running agents update their [conditions](Agent::conditions). The production driver does so once a second.
    pub fn inspect(&mut self) {
        let hosts: Vec<u64> = self.agents().map(|(host, _)| host).collect();
        for host in hosts {
            self.world.feed(index(host), lictor_core::io::Input::Inspection(Box::default()));
        }
        self.settle(Ok(()));
    }

    /// Panics if `outcome` is a violation, and otherwise processes all due events without advancing time.
    fn settle(&mut self, outcome: CheckOutcome) {
        let mut outcome = outcome.and_then(|()| self.world.deliver_answers());
        while outcome.is_ok() && self.world.next().is_some_and(|next| next <= self.world.now()) {
            outcome = self.world.step();
        }
        self.require(outcome);
    }

    /// Panics if an outcome is a violation.
    fn require(&self, outcome: CheckOutcome) {
        if let Err(error) = outcome {
            let Violation { rule, text, .. } = Violation::decode(&error, self.world.finder());
            panic!(
                "violation of {rule} at {}, seed {}: {}",
                self.now(),
                self.world.plan.seed,
                self.world.readable(&text)
            );
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !std::thread::panicking() && self.follower.is_none() {
            let outcome = self.check_history();
            self.require(outcome);
        }
    }
}

/// Returns the kernel's index of a host.
fn index(host: u64) -> usize {
    assert!((1..=MAX_HOSTS).contains(&host), "there is no host {host}: hosts are numbered from 1 to {MAX_HOSTS}");
    host as usize - 1
}

/// Returns a plan with idle hosts and perfect clocks, and without workloads or faults.
fn plan(seed: u64) -> Plan {
    let host = HostPlan {
        client: true,
        clock_ms: 0,
        drift_ppm: 0,
        step_us: (0, 0),
        sync_us: (0, 0),
        joins: false,
        retires: false,
    };
    let network = NetworkPlan {
        latency_us: (1_000, 1_000),
        jitter_us: 2_000,
        in_order: false,
        loss_ppm: 0,
        duplicate_ppm: 0,
        damage_ppm: 0,
    };
    Plan {
        raft_multiplier: crate::world::kernel::plan::DEFAULT_RAFT_MULTIPLIER,
        hosts: vec![host; MAX_HOSTS as usize],
        network,
        clients: Vec::new(),
        faults: Vec::new(),
        pool: None,
        rare_choices: false,
        workloads: std::collections::BTreeMap::new(),
        ..Plan::draw(seed, "bench")
    }
}
