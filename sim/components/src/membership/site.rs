//! A test harness that runs a few real agents with a zero-latency network and disks. The test code simulates all other
//! agents.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use lictor_core::agent::Agent;
use lictor_core::api::{Call, Reply, Request};
use lictor_core::config::{Config, Wan};
use lictor_core::coordinate::Coordinate;
use lictor_core::gossip::message::Message;
use lictor_core::gossip::{Identity, Key, Name, Options, Profile, Received, Transmit, packet};
use lictor_core::id::{CallId, Incarnation, PeerId};
use lictor_core::io::{FileName, FileOp, Input, JobOutcome, Notice, Output, PoolEvent, ServerEvent};
use lictor_core::raft::{self, Configuration};
use lictor_core::recovery::Recovered;
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, Envelope, Forward, ForwardOutcome};
use lictor_core::time::{Duration, Instant};
use lictor_core::wire;

use crate::gossip::rig::{self, START};

/// The number of the agent under test, in trials that have only one.
pub(super) const US: usize = 5;

pub(super) const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

pub(super) fn ip(number: usize) -> IpAddr {
    rig::address(number).ip()
}

/// Returns an agent's gossip address in the LAN pool or in the WAN pool.
pub(super) fn address(number: usize, wan: bool) -> SocketAddr {
    SocketAddr::new(ip(number), 8301 + u16::from(wan))
}

pub(super) fn number_at(address: SocketAddr) -> usize {
    let IpAddr::V4(ip) = address.ip() else { return 0 };
    (ip.to_bits() & 0xffff) as usize
}

pub(super) fn peer(number: usize) -> PeerId {
    PeerId::numbered(number as u64)
}

/// Returns a raft configuration in which all `servers` vote.
pub(super) fn voters(servers: &[usize]) -> Configuration {
    Configuration::new(servers.iter().map(|server| (peer(*server), SocketAddr::new(ip(*server), 8300))))
}

/// Returns the configuration of a server without a cluster. The server does not probe or exchange state on its own.
pub(super) fn server(number: usize) -> Config {
    let mut config = Config::new(peer(number), format!("n{number}"), SocketAddr::new(ip(number), 8300));
    config.raft = raft::Options::with_multiplier(5);
    config.gossip.options = rig::quiet();
    config.gossip.send_coordinates = false;
    config
}

pub(super) fn client(number: usize) -> Config {
    Config { server: false, ..server(number) }
}

/// Returns the configuration of a server in the WAN pool.
pub(super) fn wan_server(number: usize, datacenter: &str) -> Config {
    let options = Options { pool: "wan".to_owned(), ..rig::quiet() };
    let wan = Wan { options, ..Wan::new(address(number, true)) };
    Config { wan: Some(wan), datacenter: datacenter.to_owned(), ..server(number) }
}

pub(super) fn wan_identity(number: usize, datacenter: &str) -> Identity {
    wan_server(number, datacenter).wan_identity().expect("the server should be in the WAN pool")
}

pub(super) fn alive(identity: Identity, incarnation: u64) -> Message {
    let profile = Profile { address: identity.address, tags: Arc::new(identity.tags) };
    Message::Alive { name: Name::from(identity.name.as_str()), incarnation: Incarnation(incarnation), profile }
}

pub(super) fn dead(name: &str, incarnation: u64) -> Message {
    Message::Dead { name: Name::from(name), incarnation: Incarnation(incarnation), from: Name::from("accuser") }
}

pub(super) fn left(name: &str, incarnation: u64) -> Message {
    Message::Left { name: Name::from(name), incarnation: Incarnation(incarnation) }
}

fn pack(wan: bool, messages: &[Message]) -> Bytes {
    rig::pack(&if wan { Options::wan() } else { Options::default() }, messages)
}

fn received(wan: bool, packet: Received) -> Input {
    match packet {
        packet if wan => Input::Wan(packet),
        Received::Datagram { from, bytes } => Input::Datagram { from, bytes },
        Received::Stream { from, bytes } => Input::Stream { from, bytes },
        Received::Unreachable { to, reason } => Input::Unreachable { to, reason },
    }
}

/// A test harness that holds the running agents and their files. It buffers the agents' outputs until the test consumes
/// them.
#[derive(Debug)]
pub(super) struct Site {
    pub(super) now: Instant,
    pub(super) agents: BTreeMap<usize, Agent>,
    /// The state files of the agent `US`. A restart keeps these files, but not the log.
    pub(super) files: BTreeMap<FileName, Vec<u8>>,
    /// Whether file tasks fail for lack of space.
    pub(super) is_full: bool,
    pub(super) notices: Vec<(Instant, Notice)>,
    /// The gossip packets that were not delivered to a running agent. Only the first message of each packet is kept.
    pub(super) packets: Vec<(SocketAddr, Message)>,
    /// The RPC messages that were addressed to agents that are not running, or that are in another datacenter. Each is
    /// paired with the number of its destination.
    pub(super) messages: Vec<(usize, Body)>,
    /// The address lookups that the agents have requested. Each entry is a discovery command to run or a host name to
    /// resolve.
    pub(super) lookups: Vec<String>,
    /// The keys with which the agent `US` last told its driver to authenticate connections.
    pub(super) connection_keys: Vec<Key>,
    replies: BTreeMap<CallId, Reply>,
    calls: u64,
    inbox: VecDeque<(usize, Input)>,
}

impl Site {
    /// Creates a site with one running agent.
    pub(super) fn new(config: &Config, rng: &mut Rng) -> Self {
        let mut site = Self {
            now: START,
            agents: BTreeMap::new(),
            files: BTreeMap::new(),
            is_full: false,
            notices: Vec::new(),
            packets: Vec::new(),
            messages: Vec::new(),
            lookups: Vec::new(),
            connection_keys: Vec::new(),
            replies: BTreeMap::new(),
            calls: 0,
            inbox: VecDeque::new(),
        };
        site.start(config, rng);
        site
    }

    /// Starts or restarts an agent.
    pub(super) fn start(&mut self, config: &Config, rng: &mut Rng) {
        let number = number_at(config.address);
        let files = self
            .files
            .iter()
            .filter(|(name, _)| number == US && (name.starts_with("agent/") || name.starts_with("serf/")));
        let files = files.map(|(name, bytes)| (name.clone(), Bytes::from(bytes.clone()))).collect();
        let recovered = Recovered { files, ..Recovered::default() };
        self.agents.insert(number, Agent::new(config.clone(), rng.u64(), recovered, self.now));
        self.feed(number, Input::Timeout);
    }

    pub(super) fn us(&self) -> &Agent {
        &self.agents[&US]
    }

    /// Passes an input to an agent, and processes all resulting outputs and follow-up inputs. The clock does not
    /// advance.
    pub(super) fn feed(&mut self, number: usize, input: Input) {
        self.inbox.push_back((number, input));
        while let Some((number, input)) = self.inbox.pop_front() {
            let Some(agent) = self.agents.get_mut(&number) else { continue };
            agent.handle_input(self.now, input);
            let outputs: Vec<Output> = std::iter::from_fn(|| agent.poll_output()).collect();
            for output in outputs {
                let result = self.perform(number, output);
                self.inbox.extend(result.map(|input| (number, input)));
            }
        }
    }

    /// Performs an output of the agent `from`, and returns the result for that agent.
    fn perform(&mut self, from: usize, output: Output) -> Option<Input> {
        match output {
            Output::Persist(write) => return Some(Input::Persisted(write.seq)),
            Output::Reserve { file, size } => return Some(Input::Reserved { file, size, granted: true }),
            Output::Background(task) => return task.run().map(Input::ReadDone),
            Output::Job(job) if self.is_full => {
                return Some(Input::JobDone { id: job.id, outcome: JobOutcome::NoRoom });
            }
            Output::Job(job) => {
                job.ops.into_iter().filter(|_| from == US).for_each(|op| self.apply(op));
                return Some(Input::JobDone { id: job.id, outcome: JobOutcome::Done });
            }
            Output::Datagram { to, bytes } => return self.send(from, false, Transmit::Datagram { to, bytes }),
            Output::Stream { to, bytes } => return self.send(from, false, Transmit::Stream { to, bytes }),
            Output::Wan(transmit) => return self.send(from, true, transmit),
            Output::Message { to, envelope } if self.agents.contains_key(&number_at(to)) => {
                self.inbox.push_back((number_at(to), Input::Message(envelope)));
            }
            Output::Message { to, envelope } | Output::MessageAbroad { to, envelope, .. } => {
                self.messages.push((number_at(to), envelope.body));
            }
            Output::Authenticate(encryption) if from == US => self.connection_keys = encryption.keyring.keys().to_vec(),
            Output::Discover { command: text } | Output::Resolve { name: text } => self.lookups.push(text),
            Output::Notice(notice) => self.notices.push((self.now, notice)),
            Output::Reply { id, reply } => drop(self.replies.insert(id, reply)),
            _ => {}
        }
        None
    }

    fn apply(&mut self, op: FileOp) {
        match op {
            FileOp::Write { file, offset, bytes } => {
                let (content, end) = (self.files.entry(file).or_default(), offset as usize + bytes.len());
                content.resize(content.len().max(end), 0);
                content[offset as usize..end].copy_from_slice(&bytes);
            }
            FileOp::Truncate { file, size } => self.files.entry(file).or_default().resize(size as usize, 0),
            FileOp::Remove { file } => drop(self.files.remove(&file)),
            FileOp::Rename { file, to } => {
                let content = self.files.remove(&file).unwrap_or_default();
                self.files.insert(to, content);
            }
        }
    }

    /// Delivers a gossip packet if its receiver is a running agent. For any other receiver, a ping gets a simulated
    /// ack, which this method returns. Other messages to such a receiver are only recorded. Encrypted packets to such a
    /// receiver are dropped.
    fn send(&mut self, from: usize, wan: bool, transmit: Transmit) -> Option<Input> {
        let from = address(from, wan);
        let (to, bytes, packet) = match transmit {
            Transmit::Datagram { to, bytes } => (to, bytes.clone(), Received::Datagram { from, bytes }),
            Transmit::Stream { to, bytes } => (to, bytes.clone(), Received::Stream { from, bytes }),
        };
        if self.agents.contains_key(&number_at(to)) {
            self.inbox.push_back((number_at(to), received(wan, packet)));
            return None;
        }
        if self.agents[&number_at(from)].gossip().encryption().is_some() {
            return None;
        }
        let pool = if wan { Options::wan() } else { Options::default() }.pool_tag();
        let message = packet::open(pool, &bytes).expect("a sent packet should be valid").swap_remove(0);
        let Message::Ping { seq, .. } = message else {
            self.packets.push((to, message));
            return None;
        };
        let coordinate = Coordinate { height: number_at(to) as f64 / 1_000.0, ..Coordinate::default() };
        let ack = Message::Ack { seq, coordinate: Some(Box::new(coordinate)) };
        Some(received(wan, Received::Datagram { from: to, bytes: pack(wan, &[ack]) }))
    }

    /// Runs the agents for the duration `time`. Timers that are due exactly at the end also fire.
    pub(super) fn wait(&mut self, time: Duration) {
        let end = self.now + time;
        for _ in 0..100_000 {
            let timeouts = self.agents.iter().filter_map(|(number, agent)| Some((agent.poll_timeout()?, *number)));
            let Some((due, number)) = timeouts.min().filter(|(due, _)| *due <= end) else {
                self.now = end;
                return;
            };
            self.now = self.now.max(due);
            self.feed(number, Input::Timeout);
        }
        panic!("an agent is in a busy loop");
    }

    /// Sends a datagram from the agent `from` to the agent `US`.
    pub(super) fn gossip(&mut self, from: usize, wan: bool, messages: &[Message]) {
        self.feed(US, received(wan, Received::Datagram { from: address(from, wan), bytes: pack(wan, messages) }));
    }

    /// Takes the recorded packets, and returns the receiver and the sequence number of each push/pull request.
    pub(super) fn take_joins(&mut self) -> BTreeMap<SocketAddr, u64> {
        let join = |(to, message)| if let Message::PushPull(state) = message { Some((to, state.seq)) } else { None };
        self.packets.drain(..).filter_map(join).collect()
    }

    /// Completes a join attempt by the agent under test (`US`). If `answers` is true, the peer replies with an empty
    /// member list. Otherwise the peer refuses the connection.
    pub(super) fn end_join(&mut self, wan: bool, (to, seq): (SocketAddr, u64), answers: bool) {
        let packet = if answers {
            let reply = Message::PushPull(rig::state(number_at(to), Some(seq), Vec::new()));
            Received::Stream { from: to, bytes: pack(wan, &[reply]) }
        } else {
            Received::Unreachable { to, reason: "refused".to_owned() }
        };
        self.feed(US, received(wan, packet));
    }

    /// Sends an RPC message from the server `from` to the agent `US`.
    pub(super) fn message(&mut self, from: usize, body: Body) {
        self.message_from("dc1", from, body);
    }

    /// Sends an RPC message from the server `from` in `datacenter` to the agent `US`.
    pub(super) fn message_from(&mut self, datacenter: &str, from: usize, body: Body) {
        let Config { id, address, protocol, .. } = server(from);
        let cluster = wire::cluster_tag(datacenter);
        let envelope = Envelope { from: id, to: peer(US), address, cluster, body, knows: protocol, reads: protocol };
        self.feed(US, Input::Message(envelope));
    }

    /// Takes the recorded RPC messages, and returns the forwarded calls with their receivers.
    pub(super) fn take_forwards(&mut self) -> Vec<(usize, Forward)> {
        let forward = |(to, body)| if let Body::Forward(forward) = body { Some((to, forward)) } else { None };
        self.messages.drain(..).filter_map(forward).collect()
    }

    /// Answers a call that the agent `US` has forwarded.
    pub(super) fn answer(&mut self, (server, forward): &(usize, Forward), outcome: ForwardOutcome) {
        let reply = Body::ForwardReply { id: forward.id, origin: forward.origin, outcome };
        self.message_from(forward.call.datacenter.as_deref().unwrap_or("dc1"), *server, reply);
        self.wait(Duration::ZERO);
    }

    /// Starts a call on the agent `US`.
    pub(super) fn begin(&mut self, call: Call) -> CallId {
        self.calls += 1;
        let id = CallId(self.calls);
        self.feed(US, Input::Call { id, call });
        self.wait(Duration::ZERO);
        id
    }

    pub(super) fn take_reply(&mut self, id: CallId) -> Option<Reply> {
        self.replies.remove(&id)
    }

    /// Sends a request to an agent. Returns the reply if the agent answers without delay.
    pub(super) fn call(&mut self, number: usize, request: impl Into<Request>) -> Option<Reply> {
        self.calls += 1;
        let id = CallId(self.calls);
        self.feed(number, Input::Call { id, call: Call::new(request) });
        self.wait(Duration::ZERO);
        self.replies.remove(&id)
    }

    /// Drains all notices and returns the events of the WAN pool if `wan` is set, or else of the LAN pool. Omits the
    /// events that report that a member joined, changed, failed or left.
    pub(super) fn take_pool_events(&mut self, wan: bool) -> Vec<PoolEvent> {
        let event = |(_, notice)| match (notice, wan) {
            (Notice::Pool(event), false) | (Notice::Wan(event), true) => Some(event),
            _ => None,
        };
        let is_about_member = |event: &PoolEvent| {
            use PoolEvent::{Failed, Joined, Left, Updated};
            matches!(event, Joined { .. } | Updated { .. } | Failed { .. } | Left { .. })
        };
        self.notices.drain(..).filter_map(event).filter(|event| !is_about_member(event)).collect()
    }

    /// Takes all notices, and returns those about servers.
    pub(super) fn take_server_events(&mut self) -> Vec<ServerEvent> {
        let event = |(_, notice)| if let Notice::Servers(event) = notice { Some(event) } else { None };
        self.notices.drain(..).filter_map(event).collect()
    }
}
