//! A single election trial, in which the leader of five servers has crashed and the other four elect a new leader.
//!
//! Each survivor is a `lictor_core::raft::Raft`, the same state machine that agents run. The old leader is scripted: it
//! sends a heartbeat to all servers and then crashes. The trial uses the simulator's network. Each disk processes its
//! writes sequentially. A seed determines all random choices.

use std::collections::BTreeMap;

use lictor_core::id::{Index, PeerId, Round, Term, WriteSeq};
use lictor_core::raft::{
    Configuration, Entry, Event as RaftEvent, HardState, InitialState, Message, MessageKind, Options, Payload, Raft,
};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use lictor_sim::plan::NetworkPlan;
use lictor_sim::shared::{Net, RngExt as _, Stream, address, peer, server_of, stream};

use super::{Election, TrialConfig};

/// Size of the cluster, including the crashed leader.
const SERVERS: usize = 5;
/// The server that crashes. The others are 1 to 4.
const OLD_LEADER: usize = 0;
const OLD_TERM: Term = Term(2);
/// The number of entries in the shortest server log. The other servers' logs are longer by multiples of `LONGER_BY`.
const SHORTEST_LOG: u64 = 4;
const LONGER_BY: u64 = 3;
/// Time at which the old leader sends its last heartbeat.
const LAST_HEARTBEAT: Instant = Instant::from_millis(1);

/// Result of an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Outcome {
    /// Time from the crash until a new leader was elected, or `None` if the trial timed out.
    pub(crate) downtime: Option<Duration>,
    /// Number of terms that were started.
    pub(crate) terms: u64,
    /// The number of times that the winner's election timeout expired. A value above 1 means that an earlier attempt
    /// got too few votes or pre-votes.
    pub(crate) attempts: u64,
    /// Time that the winner needed to get a majority, measured from the start of its term.
    pub(crate) ballot: Option<Duration>,
}

/// Event of the simulation.
#[derive(Debug)]
enum Event {
    /// A message arrives.
    Deliver { from: usize, to: usize, message: Message },
    /// A disk has completed this write.
    Synced { server: usize, seq: WriteSeq },
    /// A server's timeout expires.
    Wake { server: usize },
}

/// A surviving server.
struct Server {
    raft: Raft,
    /// Random source for the scheduling delays of the server's thread.
    rng: Rng,
    disk_rng: Rng,
    /// Time at which the disk finishes its last pending write.
    disk_free: Instant,
    last_seq: WriteSeq,
    /// Earliest scheduled wake-up.
    armed: Instant,
    attempts: u64,
    /// Time at which the server last started a term.
    term_began: Instant,
}

struct Trial<'a> {
    election: &'a Election,
    environment: &'a TrialConfig,
    now: Instant,
    /// Pending events, ordered by time. Events with the same time keep their scheduling order.
    events: BTreeMap<(Instant, u64), Event>,
    scheduled: u64,
    net: Net,
    servers: BTreeMap<usize, Server>,
    first_victory: Option<usize>,
}

/// Runs one election trial.
pub(super) fn hold(election: &Election, environment: &TrialConfig, seed: u64) -> Outcome {
    let mut rng = stream(seed, Stream::Plan);
    let crash = LAST_HEARTBEAT + rng.duration(Duration::ZERO, election.heartbeat_interval());
    let mut trial = Trial::new(election, environment, seed, &mut rng);
    trial.run(crash + environment.timeout);
    trial.outcome(crash)
}

impl<'a> Trial<'a> {
    fn new(election: &'a Election, environment: &'a TrialConfig, seed: u64, rng: &mut Rng) -> Self {
        let plan = NetworkPlan {
            latency_us: environment.latency_us,
            jitter_us: environment.jitter_us,
            in_order: true,
            loss_ppm: 0,
            duplicate_ppm: 0,
            damage_ppm: 0,
        };
        let mut trial = Self {
            election,
            environment,
            now: Instant::ZERO,
            events: BTreeMap::new(),
            scheduled: 0,
            net: Net::new(&plan, SERVERS, stream(seed, Stream::Network)),
            servers: BTreeMap::new(),
            first_victory: None,
        };
        // The logs are assigned at random, so that no position in the cluster is special.
        let longer_by = if environment.equal_logs { 0 } else { LONGER_BY };
        let mut lengths: Vec<u64> = (0..SERVERS as u64 - 1).map(|n| SHORTEST_LOG + n * longer_by).collect();
        for server in (0..SERVERS).filter(|server| *server != OLD_LEADER) {
            let length = lengths.swap_remove(rng.below(lengths.len() as u64) as usize);
            let mut delays = stream(seed, Stream::Host(server));
            let rng = Rng::seeded(delays.u64());
            let raft = Raft::new(peer(server), election.options(), rng, follower_of_old_leader(length), trial.now);
            let disk_rng = stream(seed, Stream::Disk(server));
            trial.servers.insert(server, Server::new(raft, delays, disk_rng));
            trial.settle(server);
        }
        trial.now = LAST_HEARTBEAT;
        for server in 1..SERVERS {
            // The heartbeat commits only entries that all servers have, so it truncates no log.
            let kind = MessageKind::Heartbeat { commit: Index(SHORTEST_LOG), round: Round(1) };
            trial.send(OLD_LEADER, server, &Message { term: OLD_TERM, kind });
        }
        trial
    }

    /// Runs until a leader is elected or the time `until` is reached.
    fn run(&mut self, until: Instant) {
        while self.first_victory.is_none()
            && let Some(((at, _), event)) = self.events.pop_first()
            && at <= until
        {
            self.now = at;
            match event {
                Event::Deliver { from, to, message } => {
                    self.server(to).raft.handle_message(at, peer(from), message);
                    self.settle(to);
                }
                Event::Synced { server, seq } => {
                    self.server(server).raft.handle_persisted(at, seq);
                    self.settle(server);
                }
                Event::Wake { server } => {
                    let woken = self.server(server);
                    woken.armed = Instant::NEVER;
                    woken.raft.handle_timeout(at);
                    self.settle(server);
                }
            }
        }
    }

    fn outcome(&self, crash: Instant) -> Outcome {
        let last_term = self.servers.values().map(|server| server.raft.status().term).max().unwrap_or(OLD_TERM);
        let terms = last_term.0 - OLD_TERM.0;
        match self.first_victory.and_then(|winner| self.servers.get(&winner)) {
            Some(winner) => Outcome {
                downtime: Some(self.now.since(crash)),
                terms: winner.raft.status().term.0 - OLD_TERM.0,
                attempts: winner.attempts,
                ballot: Some(self.now.since(winner.term_began)),
            },
            None => Outcome { downtime: None, terms, attempts: 0, ballot: None },
        }
    }

    fn server(&mut self, server: usize) -> &mut Server {
        self.servers.get_mut(&server).expect("events should be scheduled only for surviving servers")
    }

    fn schedule(&mut self, at: Instant, event: Event) {
        self.scheduled += 1;
        self.events.insert((at, self.scheduled), event);
    }

    fn send(&mut self, from: usize, to: usize, message: &Message) {
        // The old leader has crashed.
        if to != OLD_LEADER {
            // Message size matters only on bandwidth-limited links, and this trial has none.
            for at in self.net.send(self.now, from, to, 0).arrivals.into_iter().flatten() {
                self.schedule(at, Event::Deliver { from, to, message: message.clone() });
            }
        }
    }

    /// Processes a server's outputs.
    fn settle(&mut self, server: usize) {
        loop {
            self.write_and_note(server);
            let raft = &mut self.server(server).raft;
            let messages: Vec<(PeerId, Message)> = std::iter::from_fn(|| raft.poll_message()).collect();
            let mut grants = Vec::new();
            for (to, message) in messages {
                let is_question = matches!(message.kind, MessageKind::PreVote { .. });
                if is_question && server_of(to) == OLD_LEADER {
                    self.server(server).attempts += 1;
                }
                if is_question && !self.election.pre_vote {
                    grants.push((to, message.term));
                } else {
                    self.send(server, server_of(to), &message);
                }
            }
            if grants.is_empty() {
                break;
            }
            // To simulate raft without pre-votes, grant all pre-votes locally, so that a server becomes a candidate as
            // soon as it times out.
            let now = self.now;
            for (from, term) in grants {
                let grant = Message { term, kind: MessageKind::PreVoteReply { granted: true } };
                self.server(server).raft.handle_message(now, from, grant);
            }
        }
        let (now, late_us) = (self.now, self.environment.late_us);
        let this = self.server(server);
        let wanted = this.raft.poll_timeout().unwrap_or(Instant::NEVER);
        if wanted < this.armed {
            this.armed = wanted;
            let at = wanted.max(now) + this.rng.micros((0, late_us));
            self.schedule(at, Event::Wake { server });
        }
    }

    /// Ends the server's current batch of inputs. Submits raft's pending write to the disk, and records any election
    /// events.
    fn write_and_note(&mut self, server: usize) {
        let (now, disk_us) = (self.now, self.environment.disk_us);
        let this = self.server(server);
        let ready = this.raft.poll_ready(this.last_seq.next());
        let mut synced = None;
        if ready.write.is_some() {
            this.last_seq = this.last_seq.next();
            this.disk_free = this.disk_free.max(now) + this.disk_rng.micros(disk_us);
            synced = Some((this.disk_free, this.last_seq));
        }
        let mut won = false;
        for event in ready.events {
            match event {
                RaftEvent::Campaigning { .. } => this.term_began = now,
                RaftEvent::BecameLeader { .. } => won = true,
                RaftEvent::SteppedDown { .. } | RaftEvent::LeaderChanged { .. } => {}
            }
        }
        if won {
            self.first_victory = self.first_victory.or(Some(server));
        }
        if let Some((at, seq)) = synced {
            self.schedule(at, Event::Synced { server, seq });
        }
    }
}

impl Server {
    fn new(raft: Raft, rng: Rng, disk_rng: Rng) -> Self {
        Self {
            raft,
            rng,
            disk_rng,
            disk_free: Instant::ZERO,
            last_seq: WriteSeq(0),
            armed: Instant::NEVER,
            attempts: 0,
            term_began: Instant::ZERO,
        }
    }
}

/// Returns the persisted state of a server that followed the old leader. The server has voted for that leader, and has
/// the first `length` entries of the leader's log.
fn follower_of_old_leader(length: u64) -> InitialState {
    let members = Configuration::new((0..SERVERS).map(|server| (peer(server), address(server, 0))));
    let founding = Entry { index: Index(1), term: Term(1), payload: Payload::Configuration(members) };
    let entries = (2..=length).map(|index| Entry { index: Index(index), term: OLD_TERM, payload: Payload::Noop });
    InitialState {
        hard_state: HardState { term: OLD_TERM, vote: Some(peer(OLD_LEADER)), commit: Index(1) },
        snapshot: None,
        entries: std::iter::once(founding).chain(entries).collect(),
        last_seq: WriteSeq(0),
        bootstrap: None,
        forced: None,
    }
}

impl Election {
    /// Returns the heartbeat interval, which is half the minimum election timeout, as in the paper.
    pub(super) fn heartbeat_interval(&self) -> Duration {
        self.timeout / 2
    }

    fn options(&self) -> Options {
        Options {
            election_timeout: self.timeout,
            election_spread: self.spread,
            heartbeat_interval: self.heartbeat_interval(),
            ..Options::default()
        }
    }
}
