//! The driver for tests of whole agents. All agents share one exact clock, and messages and disk writes take no time.
//! Faults occur only when a test injects them, so the test can predict the time of each reply to the nanosecond.
//!
//! Agents run the newest protocol, unless a test lowers `Config::protocol`.
//!
//! The test itself can play the hosts that have no agent: see `peers.rs`.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut, Index, IndexMut};

use lictor_core::agent::{Agent, Operation};
use lictor_core::api::rate_limit::RateLimits;
use lictor_core::api::{Call, Reply, Request, Response, agent};
use lictor_core::config::{Config, Gossip, Wan};
use lictor_core::gossip::message::Message;
use lictor_core::gossip::{Key, Received, Transmit};
use lictor_core::id::{self, CallId, Term, WriteSeq};
use lictor_core::io::{Fetch, Input, JobOutcome, Notice, Output, Packet};
use lictor_core::raft::{Configuration, Entry, HardState, Payload};
use lictor_core::recovery::Recovered;
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, Envelope, Forward};
use lictor_core::store::Command;
use lictor_core::time::{Duration, Instant};

use super::packets::Header;
use super::peers::{US, received};
use super::{CheckOutcome, address, host_at, peer};

/// The shortest time that an agent can measure.
pub(crate) const TICK: Duration = Duration::from_nanos(1);

/// The maximum time for which the cluster waits for a reply or a condition.
const PATIENCE: Duration = Duration::from_secs(120);

/// The maximum number of steps without the clock advancing. Reaching this limit indicates a busy loop.
const MAX_STEPS: u32 = 200_000;

pub(crate) const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Passes one batch of inputs to an agent, and returns all of its outputs. Panics if the agent then violates an invariant.
pub(crate) fn run_batch(
    agent: &mut Agent,
    now: Instant,
    inputs: impl IntoIterator<Item = impl Into<Input>>,
) -> Vec<Output> {
    for input in inputs {
        agent.handle(now, input.into());
    }
    let outputs = std::iter::from_fn(|| agent.poll()).collect();
    agent.assert_invariants();
    outputs
}

/// The topology of a test cluster. Hosts are numbered in this order: the servers of `dc1`, the client agents of `dc1`,
/// and the single server of `dc2` if `has_remote` is set.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    pub(crate) servers: usize,
    pub(crate) clients: usize,
    pub(crate) has_remote: bool,
}

impl Shape {
    pub(crate) const LONE: Self = Self::of(1, 0);

    pub(crate) const fn of(servers: usize, clients: usize) -> Self {
        Self { servers, clients, has_remote: false }
    }

    pub(crate) const fn with_remote(self) -> Self {
        Self { has_remote: true, ..self }
    }

    fn config(self, host: usize) -> Config {
        let mut config = super::config(host);
        let is_remote = host == self.servers + self.clients;
        let servers = if is_remote { host..host + 1 } else { 0..self.servers };
        config.server = servers.contains(&host);
        config.bootstrap = Some(Configuration::new(servers.map(|server| (peer(server), address(server)))));
        if self.has_remote && config.server {
            config.wan = Some(Wan::new(SocketAddr::new(config.address.ip(), 8302)));
        }
        if let Some(wan) = config.wan.as_mut().filter(|_| is_remote) {
            wan.retry.join = vec![format!("{}:8302", address(0).ip())];
            "dc2".clone_into(&mut config.datacenter);
            config.gossip = Gossip::new(config.gossip.address, "dc2");
        } else {
            config.gossip.retry_join = (0..host).map(|other| format!("{}:8301", address(other).ip())).collect();
        }
        config.gossip.send_coordinates = false;
        config.local.sync_interval = Duration::ZERO;
        config
    }
}

/// A message about forwarded calls.
#[derive(Clone, Debug)]
pub(crate) struct Sent {
    pub(crate) at: Instant,
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) envelope: Envelope,
    pub(crate) header: Header,
    packet: Packet,
}

/// The running agents, by host.
#[derive(Debug, Default)]
pub(crate) struct Agents(BTreeMap<usize, Agent>);

impl Deref for Agents {
    type Target = BTreeMap<usize, Agent>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Agents {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl Index<usize> for Agents {
    type Output = Agent;

    fn index(&self, host: usize) -> &Agent {
        &self.0[&host]
    }
}

impl IndexMut<usize> for Agents {
    fn index_mut(&mut self, host: usize) -> &mut Agent {
        self.0.get_mut(&host).expect("the host should have an agent")
    }
}

/// Agents, their injected faults, and the outputs that the test has not consumed yet.
#[derive(Debug, Default)]
pub(crate) struct Cluster {
    pub(crate) now: Instant,
    pub(crate) agents: Agents,
    /// Selects the messages that the network drops.
    pub(crate) drops: Option<fn(&Body) -> bool>,
    /// Selects the messages about forwarded calls that go to `intercepted` instead of their receivers.
    pub(crate) intercepts: Option<fn(&Sent) -> bool>,
    /// The messages that arrive only if the test [delivers](Self::deliver) them.
    pub(crate) intercepted: Vec<Sent>,
    /// A host that is cut off from the other hosts, except for gossip.
    pub(crate) silent: Option<usize>,
    /// A host that can neither send nor receive across datacenters.
    pub(crate) cut_off: Option<usize>,
    /// Whether the test answers for the servers of other datacenters, even for those that have an agent.
    pub(crate) mocks_remote_servers: bool,
    /// Whether mock peers leave pings unanswered.
    pub(crate) ignores_pings: bool,
    /// Whether file tasks fail for lack of space.
    pub(crate) is_full: bool,
    /// The state files of the host [`US`]. A restart keeps these files, but not the log.
    pub(crate) files: BTreeMap<String, Vec<u8>>,
    /// The whole data directories of some hosts, including their logs.
    pub(crate) disks: BTreeMap<usize, BTreeMap<String, Vec<u8>>>,
    /// The commands that an earlier release has committed. If there are any, each server starts with a log of them.
    pub(crate) old_log: Vec<Command>,
    /// The keys with which the host [`US`] authenticates connections.
    pub(crate) connection_keys: Vec<Key>,
    /// The first message of each gossip packet to a host without an agent.
    pub(crate) packets: Vec<(SocketAddr, Message)>,
    /// The RPC messages to mock peers.
    pub(crate) messages: Vec<(usize, Body)>,
    /// The discovery commands to run and the host names to resolve.
    pub(crate) lookups: Vec<String>,
    pub(crate) fetches: Vec<Fetch>,
    /// Whether log writes and background reads stay unfinished until [`release`](Self::release).
    pub(crate) is_holding: bool,
    /// A single host whose log writes and background reads are held in the same way.
    pub(crate) slow_disk: Option<usize>,
    /// The host of each store that an agent has discarded.
    pub(crate) discards: Vec<usize>,
    /// The forwarded calls, their replies and their cancellations, including dropped messages.
    pub(crate) sent: Vec<Sent>,
    /// The leader queries and their answers, including dropped messages. Probes and pulls are among them.
    pub(crate) queries: Vec<Sent>,
    /// The number of background tasks that evaluated a read.
    pub(crate) background_reads: usize,
    /// The number of other background tasks.
    pub(crate) other_tasks: usize,
    /// The latest log write of any agent.
    pub(crate) last_write: WriteSeq,
    /// The notices of all agents, each with its time and host.
    pub(crate) notices: Vec<(Instant, usize, Notice)>,
    /// The last raft packet of each server. Its header identifies the server's log.
    raft_packets: BTreeMap<usize, Packet>,
    inputs: VecDeque<(usize, Input)>,
    held: Vec<(usize, Input)>,
    pub(crate) replies: BTreeMap<CallId, (Instant, Reply)>,
    /// The empty results that accompany the errors of prepared queries.
    pub(crate) uncertain_results: BTreeMap<CallId, Box<Response>>,
    last_call: CallId,
}

impl Cluster {
    /// Starts an agent for each configuration, without advancing the clock.
    pub(crate) fn new(rng: &mut Rng, now: Instant, configs: impl IntoIterator<Item = Config>) -> Self {
        let mut cluster = Self { now, ..Self::default() };
        configs.into_iter().for_each(|config| cluster.create(config, rng));
        cluster.settle();
        cluster
    }

    /// Starts or restarts an agent.
    pub(crate) fn start_agent(&mut self, config: &Config, rng: &mut Rng) {
        self.create(config.clone(), rng);
        self.settle();
    }

    /// Starts or restarts an agent, without running its first batch.
    pub(crate) fn create(&mut self, config: Config, rng: &mut Rng) {
        let host = host_at(config.address);
        let kept = self
            .files
            .iter()
            .filter(|(name, _)| host == US && (name.starts_with("agent/") || name.starts_with("serf/")));
        let files = kept.map(|(name, bytes)| (name.clone(), bytes.clone().into())).collect();
        let mut recovered = Recovered { files, ..Recovered::default() };
        if let Some(members) = config.bootstrap.clone().filter(|_| config.server && !self.old_log.is_empty()) {
            let commands = self.old_log.iter().map(|command| Payload::Command(command.encode().0));
            let payloads = std::iter::once(Payload::Configuration(members)).chain(commands);
            for (index, payload) in (1..).map(id::Index).zip(payloads) {
                recovered.log.entries.push(Entry { index, term: Term(1), payload });
                recovered.log.hard_state = HardState { term: Term(1), commit: index, ..HardState::default() };
            }
        }
        self.create_from(config, recovered, rng);
    }

    /// Starts or restarts an agent with the given data, without running its first batch.
    pub(crate) fn create_from(&mut self, config: Config, recovered: Recovered, rng: &mut Rng) {
        let host = host_at(config.address);
        self.agents.insert(host, Agent::start(config, rng.u64(), recovered, self.now));
        self.raft_packets.remove(&host);
        self.enqueue(host, Input::Timeout);
    }

    /// Starts the agents, and waits until they have formed a cluster.
    pub(crate) fn start(rng: &mut Rng, shape: Shape, configure: impl Fn(&mut Config)) -> Result<Self, String> {
        Self::start_from_log(rng, shape, Vec::new(), configure)
    }

    /// Starts the agents after an upgrade of all servers, whose log has the commands `old_log`.
    pub(crate) fn start_from_log(
        rng: &mut Rng,
        shape: Shape,
        old_log: Vec<Command>,
        configure: impl Fn(&mut Config),
    ) -> Result<Self, String> {
        let local = shape.servers + shape.clients;
        let mut cluster = Self { now: Instant::from_millis(1 + rng.below(100_000)), old_log, ..Self::default() };
        for host in 0..local + usize::from(shape.has_remote) {
            let mut config = shape.config(host);
            configure(&mut config);
            cluster.create(config, rng);
        }
        cluster.settle();

        let protocol_of = |host: usize| cluster.agents[host].view().config().protocol;
        let local_protocol = (0..shape.servers).map(protocol_of).min();
        let is_ready = |host: usize, agent: &Agent| {
            let (config, store) = (agent.view().config(), agent.store());
            let mut names = (0..local).map(|other| format!("n{}", other + 1));
            let knows = |name: String| {
                agent.gossip().member(&name).is_some() && (!config.server || store.node(&name).is_some())
            };
            let has_route =
                config.wan.is_none() || !agent.servers_of(if host < local { "dc2" } else { "dc1" }).is_empty();
            let protocol = if host < local { local_protocol } else { Some(config.protocol) };
            let is_upgraded = !config.server || Some(store.protocol()) == protocol;
            (host == local || names.all(knows)) && has_route && is_upgraded
        };
        cluster.wait_until("a cluster forms", |cluster| {
            cluster.agents.iter().all(|(host, agent)| is_ready(*host, agent))
        })?;
        cluster.run(millis(1_500));
        cluster.sent.clear();
        cluster.queries.clear();
        Ok(cluster)
    }

    /// Returns the leader of `dc1`.
    pub(crate) fn leader(&self) -> usize {
        *self.agents.iter().find(|(_, agent)| agent.raft().is_leader()).expect("the cluster should have a leader").0
    }

    pub(crate) fn any_host(&self, rng: &mut Rng) -> usize {
        rng.below(self.agents.len() as u64) as usize
    }

    /// Advances the clock by `time` and runs all timers that become due, including those due at the final instant.
    pub(crate) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.advance(end) {}
    }

    /// Advances time while all agents are suspended.
    pub(crate) fn skip(&mut self, time: Duration) {
        self.now = self.now + time;
        self.settle();
    }

    /// Advances time until the condition holds.
    pub(crate) fn wait_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> CheckOutcome {
        let end = self.now + PATIENCE;
        self.settle();
        while !holds(self) {
            require!(self.advance(end), "cluster/progress", "timed out waiting until {what}");
        }
        Ok(())
    }

    /// Advances to the next timer, but not beyond `end`. Returns `false` once `end` is reached.
    fn advance(&mut self, end: Instant) -> bool {
        let due = self.agents.values().filter_map(Agent::poll_timeout).min();
        self.now = due.map_or(end, |due| due.clamp(self.now, end));
        self.settle();
        self.now < end
    }

    /// Sends a call to the agent's thread.
    pub(crate) fn send(&mut self, host: usize, call: Call) -> CallId {
        self.send_batch(host, [call])
    }

    /// Sends calls in one batch, and returns the ID of the last call.
    pub(crate) fn send_batch(&mut self, host: usize, calls: impl IntoIterator<Item = Call>) -> CallId {
        let numbered = calls.into_iter().zip(self.last_call.0 + 1..);
        let inputs: Vec<Input> =
            numbered.map(|(call, id)| Input::Call { id: CallId(id), call, is_audited: false }).collect();
        self.last_call.0 += inputs.len() as u64;
        self.feed_batch(host, inputs);
        self.last_call
    }

    /// Removes and returns a call's reply, or `None` if the call is still open.
    pub(crate) fn take_reply(&mut self, id: CallId) -> Option<Reply> {
        self.take(id).map(|(_, reply)| reply)
    }

    /// Removes and returns the reply to the call that `what` describes. Fails if the call is still open.
    pub(crate) fn reply(&mut self, id: CallId, what: impl Display) -> Result<Reply, String> {
        self.take_reply(id).ok_or_else(|| violation!("cluster/prompt-reply", "{what} has not been answered"))
    }

    /// Sends a request without a token. Returns the reply if the agent answers without delay.
    pub(crate) fn try_call(&mut self, host: usize, request: impl Into<Request>) -> Option<Reply> {
        self.call(host, Call::new(request)).ok()
    }

    /// Removes and returns a call's reply, together with the reply's arrival time. Returns `None` if the call is still
    /// open.
    pub(crate) fn take(&mut self, id: CallId) -> Option<(Instant, Reply)> {
        self.replies.remove(&id)
    }

    /// Waits for the reply to a call. Returns the elapsed time and the reply.
    pub(crate) fn wait(&mut self, id: CallId) -> Result<(Duration, Reply), String> {
        let start = self.now;
        self.wait_until("a call has its reply", |cluster| cluster.replies.contains_key(&id))?;
        let (at, reply) = self.take(id).expect("the reply should have arrived");
        Ok((at.since(start), reply))
    }

    /// Sends a call and returns its reply. The reply must arrive without the clock advancing.
    pub(crate) fn call(&mut self, host: usize, call: Call) -> Result<Reply, String> {
        let id = self.send(host, call);
        self.reply(id, format_args!("call {id} to host {host}"))
    }

    /// Sends a request with the management token, and returns the reply. The reply must arrive without the clock
    /// advancing.
    pub(crate) fn ask(&mut self, host: usize, request: impl Into<Request>) -> Result<Reply, String> {
        let token = self.agents[host].view().config().acl.master_token.clone();
        self.call(host, Call { token, ..Call::new(request) })
    }

    /// Sends a request that must succeed immediately.
    pub(crate) fn must(&mut self, host: usize, request: impl Into<Request>) -> Result<Response, String> {
        self.ask(host, request)?.map_err(|error| violation!("cluster/accepted", "host {host} failed with: {error}"))
    }

    /// Reloads an agent's rate limits.
    pub(crate) fn set_rates(&mut self, host: usize, rates: RateLimits) -> CheckOutcome {
        let mut settings = agent::Reloadable::of(self.agents[host].view().config());
        settings.rate_limits = rates;
        let reply = self.call(host, Call::new(agent::Request::Reconfigure(Box::new(settings))))?;
        same!("cluster/reload", reply, Ok(Response::Done(true)), "the reply to a reload");
        Ok(())
    }

    /// Drains the operations that an agent has recorded for its metrics, and returns them in sorted order.
    pub(crate) fn operations(&mut self, host: usize) -> Vec<Operation> {
        let mut operations: Vec<_> = self.agents[host].drain_operations().map(|(operation, _)| operation).collect();
        operations.sort();
        operations
    }

    /// Returns the recorded messages that forward a call.
    pub(crate) fn forwards(&self) -> impl Iterator<Item = (&Sent, &Forward)> {
        self.sent.iter().filter_map(|sent| match &sent.envelope.body {
            Body::Forward(forward) => Some((sent, forward)),
            _ => None,
        })
    }

    /// Stops holding back log writes and background reads, and completes those that are pending.
    pub(crate) fn release(&mut self) {
        self.is_holding = false;
        self.slow_disk = None;
        self.inputs.extend(self.held.drain(..));
        self.settle();
    }

    pub(crate) fn feed(&mut self, host: usize, input: impl Into<Input>) {
        self.feed_batch(host, [input]);
    }

    /// Passes several inputs to an agent in one batch.
    pub(crate) fn feed_batch(&mut self, host: usize, inputs: impl IntoIterator<Item = impl Into<Input>>) {
        self.step(host, inputs);
        self.settle();
    }

    /// Passes a recorded message to its receiver, regardless of any faults.
    pub(crate) fn deliver(&mut self, sent: &Sent) {
        self.feed(sent.to, sent.packet.clone());
    }

    /// Passes a message to `host` as [`packet_for`](Self::packet_for) wraps it.
    pub(crate) fn tell(&mut self, host: usize, envelope: Envelope) {
        self.feed(host, self.packet_for(host, envelope));
    }

    /// Returns the packet in which a server that shares the log of `host` would send a message.
    pub(crate) fn packet_for(&self, host: usize, envelope: Envelope) -> Packet {
        let concerns_log = matches!(envelope.body, Body::Raft(_) | Body::Announce | Body::Moved { .. } | Body::NoSpace);
        match concerns_log.then(|| self.identity(host)).filter(|identity| identity.log.is_some()) {
            Some(identity) => identity.wrap(&envelope),
            None => envelope.into(),
        }
    }

    /// Returns the IDs with which a server has sent its last raft message.
    pub(crate) fn identity(&self, host: usize) -> Header {
        self.raft_packets.get(&host).map_or_default(Header::from_packet).into_identity()
    }

    /// Runs the agents until none has an input or a due timer.
    fn settle(&mut self) {
        for _ in 0..MAX_STEPS {
            let is_due = |agent: &Agent| agent.poll_timeout().is_some_and(|due| due <= self.now);
            let next = self.inputs.pop_front();
            let next = next.or_else(|| {
                self.agents.iter().find(|(_, agent)| is_due(agent)).map(|(host, _)| (*host, Input::Timeout))
            });
            let Some((host, input)) = next else { return };
            self.step(host, [input]);
        }
        panic!("the agents are in a busy loop");
    }

    /// Runs one batch of an agent, and performs its outputs.
    fn step(&mut self, host: usize, inputs: impl IntoIterator<Item = impl Into<Input>>) {
        for output in run_batch(&mut self.agents[host], self.now, inputs) {
            self.perform(host, output);
        }
    }

    fn perform(&mut self, host: usize, output: Output) {
        match output {
            Output::Reply { id, completion } => {
                self.replies.insert(id, (self.now, completion.reply));
                self.uncertain_results.extend(completion.uncertain_result.map(|result| (id, result)));
            }
            Output::Packet { to, packet } => self.send_message(host, host_at(to), packet),
            Output::RemotePacket { to, packet, .. } => self.send_remote_message(host, to, packet),
            Output::Datagram { to, bytes } => self.send_gossip(host, false, Transmit::Datagram { to, bytes }),
            Output::Stream { to, bytes } => self.send_gossip(host, false, Transmit::Stream { to, bytes }),
            Output::Wan(transmit) => self.send_gossip(host, true, transmit),
            Output::Authenticate(encryption) if host == US => {
                self.connection_keys = encryption.keyring.keys().to_vec();
            }
            Output::Discover { command: text } | Output::Resolve { name: text } => self.lookups.push(text),
            Output::Fetch(fetch) => self.fetches.push(fetch),
            Output::Notice(notice) => self.notices.push((self.now, host, notice)),
            Output::Discard(_) => self.discards.push(host),
            Output::Persist(write) => {
                self.last_write = write.seq;
                self.disks.entry(host).and_modify(|disk| super::apply(disk, &write.ops));
                self.finish(host, Input::Persisted(write.seq));
            }
            Output::Job(job) => {
                self.disks.entry(host).and_modify(|disk| super::apply(disk, &job.ops));
                if host == US && !self.is_full {
                    super::apply(&mut self.files, &job.ops);
                }
                let outcome = if self.is_full { JobOutcome::NoRoom } else { JobOutcome::Done };
                self.enqueue(host, Input::JobDone { id: job.id, outcome });
            }
            Output::Reserve { file, size } => {
                if let Some(disk) = self.disks.get_mut(&host) {
                    let content = disk.entry(file.clone()).or_default();
                    content.resize(content.len().max(size as usize), 0);
                }
                self.enqueue(host, Input::Reserved { file, size, granted: true });
            }
            Output::Background(task) => match task.run() {
                Some(outcome) => {
                    self.background_reads += 1;
                    self.finish(host, Input::ReadDone(outcome));
                }
                None => self.other_tasks += 1,
            },
            _ => {}
        }
    }

    fn enqueue(&mut self, host: usize, input: impl Into<Input>) {
        self.inputs.push_back((host, input.into()));
    }

    fn finish(&mut self, host: usize, input: Input) {
        if self.is_holding || self.slow_disk == Some(host) {
            self.held.push((host, input));
        } else {
            self.enqueue(host, input);
        }
    }

    fn has_wan_link(&self, from: usize, to: SocketAddr) -> bool {
        self.cut_off.is_none_or(|host| host != from && host != host_at(to))
    }

    fn send_remote_message(&mut self, from: usize, to: SocketAddr, packet: Packet) {
        if self.mocks_remote_servers {
            self.messages.push((host_at(to), packet.envelope().body.clone()));
        } else if self.has_wan_link(from, to) {
            self.send_message(from, host_at(to), packet);
        }
    }

    fn send_message(&mut self, from: usize, to: usize, packet: Packet) {
        let body = &packet.envelope().body;
        if let Body::Raft(_) = body {
            self.raft_packets.insert(from, packet.clone());
        }
        if let Some(sent) = self.record(from, to, &packet)
            && self.intercepts.is_some_and(|intercepts| intercepts(&sent))
        {
            return self.intercepted.push(sent);
        }

        let is_cut = self.silent.is_some_and(|host| host == from || host == to);
        if !self.agents.contains_key(&to) {
            self.messages.push((to, body.clone()));
        } else if !is_cut && !self.drops.is_some_and(|drops| drops(body)) {
            self.enqueue(to, packet);
        }
    }

    /// Records and returns a message if it is about forwarded calls.
    fn record(&mut self, from: usize, to: usize, packet: &Packet) -> Option<Sent> {
        let list = match packet.envelope().body {
            Body::Forward(_) | Body::ForwardReply { .. } | Body::CancelForward { .. } => &mut self.sent,
            Body::LeaderQuery | Body::LeaderReply(_) => &mut self.queries,
            _ => return None,
        };
        let envelope = packet.envelope().clone();
        let header = Header::from_packet(packet);
        list.push(Sent { at: self.now, from, to, envelope, header, packet: packet.clone() });
        list.last().cloned()
    }

    fn send_gossip(&mut self, host: usize, wan: bool, transmit: Transmit) {
        let from = super::peers::address(host, wan);
        let (to, bytes, packet) = match transmit {
            Transmit::Datagram { to, bytes } => (to, bytes.clone(), Received::Datagram { from, bytes }),
            Transmit::Stream { to, bytes } => (to, bytes.clone(), Received::Stream { from, bytes }),
        };
        if !self.agents.contains_key(&host_at(to)) {
            let ack = self.receive_as_peer(to, wan, &bytes);
            self.inputs.extend(ack.map(|ack| (host, ack)));
        } else if !wan || self.has_wan_link(host, to) {
            self.enqueue(host_at(to), received(wan, packet));
        }
    }
}
