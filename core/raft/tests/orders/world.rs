//! The model of the whole cluster: three servers and their network. Server states, packets and logs are interned, so a
//! cluster state is only a few integers, and each server transition is computed only once.
#![expect(clippy::disallowed_types, reason = "the order of these maps is never asked for")]

use std::collections::HashMap;
use std::fmt::Write as _;
use std::hash::Hash;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use lictor_base::codec;
use lictor_raft::Position;

use super::server::{Input, LAST_TERM, MOMENT_MS, Packet, SERVERS, Server, ServerSummary, id};

/// The maximum log length. Clients stop proposing commands once the log has this many entries.
const MAX_ENTRIES: usize = 5;

/// The number of terms, including terms 0 and 1, which have no leader.
const TERMS: usize = LAST_TERM.0 as usize + 1;

/// A state of the whole cluster. Equal states have the same possible futures.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct World {
    servers: [u32; SERVERS],
    /// The interned ID of a set that holds every packet sent so far. Each packet may arrive at any time, repeatedly or
    /// never. This models loss, delay, reordering and duplication.
    network: u32,
    /// The ID of the longest log that has been committed.
    committed: u32,
    /// The leader of each term.
    leaders: [Option<u8>; TERMS],
    /// The number of crashes that may still occur.
    crashes: u8,
}

/// A transition from one cluster state to another.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Step {
    /// The server that receives the input, or `None` for all servers.
    pub(crate) server: Option<usize>,
    pub(crate) input: Input,
}

/// Assigns a number to each distinct value.
struct Interner<K, V> {
    numbers: HashMap<K, u32>,
    values: Vec<V>,
}

impl<K: Hash + Eq, V> Interner<K, V> {
    fn new() -> Self {
        Self { numbers: HashMap::new(), values: Vec::new() }
    }

    fn number(&mut self, key: K, value: impl FnOnce() -> V) -> u32 {
        *self.numbers.entry(key).or_insert_with(|| {
            self.values.push(value());
            u32::try_from(self.values.len() - 1).unwrap()
        })
    }

    fn get(&self, number: u32) -> &V {
        &self.values[number as usize]
    }
}

/// The result of applying an input to a server. `Ok` holds the server's next state and the packets that it sends. `Err`
/// describes the violated invariant.
type Outcome = Result<(u32, Rc<[u32]>), String>;

/// The model checker's shared storage. It interns the parts of each cluster state, such as servers, packets and logs.
/// It also caches the outcome of each input to a server.
pub(crate) struct Atlas {
    servers: Interner<Vec<u8>, (Server, ServerSummary)>,
    packets: Interner<Vec<u8>, Packet>,
    networks: Interner<Vec<u32>, Vec<u32>>,
    logs: Interner<Vec<(u64, u64)>, Vec<Position>>,
    outcomes: HashMap<(u32, Input), Outcome>,
}

impl Atlas {
    pub(crate) fn new() -> Self {
        Self {
            servers: Interner::new(),
            packets: Interner::new(),
            networks: Interner::new(),
            logs: Interner::new(),
            outcomes: HashMap::new(),
        }
    }

    /// Returns a freshly bootstrapped cluster. `forgets_vote` injects a bug: the first server forgets its vote when it
    /// crashes.
    pub(crate) fn bootstrapped(&mut self, forgets_vote: bool, crashes: u8) -> World {
        let servers = std::array::from_fn(|number| self.add_server(Server::new(number, forgets_vote && number == 0)));
        let (network, committed) = (self.networks.number(Vec::new(), Vec::new), self.add_log(&[]));
        World { servers, network, committed, leaders: [None; TERMS], crashes }
    }

    fn add_server(&mut self, server: Server) -> u32 {
        let key = server.encode();
        self.servers.number(key, || {
            let facts = server.facts();
            (server, facts)
        })
    }

    fn add_packets(&mut self, network: u32, sent: &[u32]) -> u32 {
        let packets = self.networks.get(network);
        if sent.iter().all(|packet| packets.binary_search(packet).is_ok()) {
            return network;
        }
        let mut packets = [packets, sent].concat();
        packets.sort_unstable();
        packets.dedup();
        self.networks.number(packets.clone(), || packets)
    }

    /// Drops all packets in flight.
    pub(crate) fn lose_packets(&mut self, world: &mut World) {
        world.network = self.networks.number(Vec::new(), Vec::new);
    }

    fn add_log(&mut self, log: &[Position]) -> u32 {
        self.logs.number(log.iter().map(|at| (at.index.0, at.term.0)).collect(), || log.to_vec())
    }

    /// Returns a summary of a server's state.
    pub(crate) fn facts(&self, world: &World, number: usize) -> &ServerSummary {
        &self.servers.get(world.servers[number]).1
    }

    /// Returns the sender and the receiver of a packet.
    pub(crate) fn route(&self, packet: u32) -> [usize; 2] {
        let packet = self.packets.get(packet);
        [packet.from, packet.to]
    }

    /// Returns all steps that are possible in `world`.
    pub(crate) fn steps(&self, world: &World) -> Vec<Step> {
        let mut steps = Vec::new();
        let mut add = |server, input| steps.push(Step { server, input });
        for number in 0..SERVERS {
            let facts = self.facts(world, number);
            if facts.is_due {
                add(Some(number), Input::Timeout);
            }
            if facts.writes > 0 {
                add(Some(number), Input::Persisted);
            }
            if facts.is_leader && facts.log.len() < MAX_ENTRIES {
                add(Some(number), Input::Propose);
            }
            if world.crashes > 0 {
                add(Some(number), Input::Crash);
            }
        }
        for packet in self.networks.get(world.network) {
            let to = Some(self.packets.get(*packet).to);
            add(to, Input::Packet(*packet));
        }
        if let Some(moments) = (0..SERVERS).filter_map(|number| self.facts(world, number).next_in).min() {
            add(None, Input::Moments(moments));
        }
        steps
    }

    /// Takes a step and returns the resulting state. Returns an error if the step violates one of these invariants:
    ///
    /// - A term has at most one leader.
    /// - A server with a durable vote casts no other vote in that term.
    /// - A vote or acknowledgement is sent only after it is durable.
    /// - Committed entries never change and are on a majority of the disks. A server that lacks them neither leads nor
    ///   can be elected.
    /// - While a leader holds a lease according to its own clock, no server leads a later term.
    /// - No server panics.
    pub(crate) fn take(&mut self, world: &World, step: Step) -> Result<World, String> {
        let mut next = *world;
        if let Some(number) = step.server {
            let (server, sent) = self.outcome(world.servers[number], step.input)?;
            next.servers[number] = server;
            next.crashes -= u8::from(step.input == Input::Crash);
            next.network = self.add_packets(world.network, &sent);
            if next == *world {
                // Most duplicate packets have no effect, so skip the checks.
                return Ok(next);
            }
        } else {
            for server in &mut next.servers {
                *server = self.outcome(*server, step.input)?.0;
            }
        }
        self.check(&mut next)?;
        Ok(next)
    }

    fn outcome(&mut self, server: u32, input: Input) -> Outcome {
        if let Some(outcome) = self.outcomes.get(&(server, input)) {
            return outcome.clone();
        }
        let mut next = self.servers.get(server).0.clone();
        let packet = if let Input::Packet(packet) = input { Some(self.packets.get(packet)) } else { None };
        let sent = catch_unwind(AssertUnwindSafe(|| next.handle(input, packet)));
        let outcome = match sent {
            Err(panic) => Err(panic
                .downcast::<String>()
                .map_or_else(|_| "the server panics, as shown above".to_owned(), |text| *text)),
            Ok(sent) => sent.map(|sent| {
                let key = |packet: &Packet| codec::encode(&(packet.from, packet.to, &packet.messages));
                let sent = sent.into_iter().map(|packet| self.packets.number(key(&packet), || packet)).collect();
                (self.add_server(next), sent)
            }),
        };
        self.outcomes.insert((server, input), outcome.clone());
        outcome
    }

    /// Checks the cluster-wide invariants, and records the leaders and the committed log in `world`.
    fn check(&mut self, world: &mut World) -> Result<(), String> {
        let mut longest = None;
        for number in 0..SERVERS {
            let facts = self.facts(world, number);
            if facts.is_leader {
                let leader = world.leaders[facts.term.0 as usize].get_or_insert(number as u8);
                if usize::from(*leader) != number {
                    let (first, term) = (id(usize::from(*leader)), facts.term);
                    return Err(format!("{first} and {} lead in term {term}", id(number)));
                }
            }
            let committed = self.logs.get(world.committed);
            if let Some((ours, theirs)) = facts.committed.iter().zip(committed).find(|(ours, theirs)| ours != theirs) {
                return Err(format!("{} takes {ours} for committed, and {theirs} is", id(number)));
            }
            if facts.committed.len() > longest.as_ref().map_or(committed.len(), Vec::len) {
                longest = Some(facts.committed.clone());
            }
        }
        if let Some(longest) = longest {
            world.committed = self.add_log(&longest);
        }
        let committed = self.logs.get(world.committed);
        let facts: [&ServerSummary; SERVERS] = std::array::from_fn(|number| self.facts(world, number));
        let last = committed.last().copied().unwrap_or_default();
        let holders = facts.iter().filter(|facts| facts.durable.starts_with(committed)).count();
        if holders <= SERVERS / 2 {
            return Err(format!("{last} is committed, and on {holders} of the disks"));
        }
        for (number, candidate) in facts.iter().enumerate().filter(|(_, facts)| !facts.durable.starts_with(committed)) {
            let votes = facts.iter().filter(|voter| candidate.last_durable().is_up_to_date_with(voter.last_durable()));
            if votes.count() > SERVERS / 2 {
                return Err(format!("{last} is committed, and {} can be elected without it", id(number)));
            }
        }
        // The committed log ends with an entry from the committing leader's term. Every leader of a later term must
        // have that log.
        let later = |facts: &ServerSummary| facts.is_leader && facts.term > last.term;
        if let Some(number) = facts.iter().position(|facts| later(facts) && !facts.log.starts_with(committed)) {
            return Err(format!("{last} is committed, and {} leads without it", id(number)));
        }
        for (number, holder) in facts.iter().enumerate().filter(|(_, facts)| facts.has_lease) {
            if let Some(rival) = facts.iter().position(|other| other.is_leader && other.term > holder.term) {
                return Err(format!("{} has a lease, and {} leads", id(number), id(rival)));
            }
        }
        Ok(())
    }

    /// Returns a one-line description of a step.
    pub(crate) fn describe(&self, step: Step) -> String {
        let server = step.server.map_or_else(|| "time".to_owned(), |number| id(number).to_string());
        match step.input {
            Input::Moments(moments) => format!("{server} passes: {} ms", u64::from(moments) * MOMENT_MS),
            Input::Timeout => format!("{server} has waited long enough"),
            Input::Persisted => format!("{server} completes a write"),
            Input::Crash => format!("{server} crashes and restarts"),
            Input::Propose => format!("{server} proposes a command"),
            Input::Packet(packet) => {
                let packet = self.packets.get(packet);
                let mut line = format!("{server} receives from {}:", id(packet.from));
                for (n, message) in packet.messages.iter().enumerate() {
                    let _ = write!(line, "{} {message}", if n == 0 { "" } else { "," });
                }
                line
            }
        }
    }
}
