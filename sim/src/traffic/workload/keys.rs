//! The key-value clients, which are part of every plan. Each client runs one operation at a time, and remembers the
//! indexes that it last saw for use in `?cas=` and `?index=`.
//!
//! With the workload `crowd`, some values are large, and *companions* overlap a client's operation with watches at the
//! same agent. The agent may answer equal watches from one copy, and must keep the others apart.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::api::kv::{PutMode, Request};
use lictor_core::api::{Consistency, ReadOptions};
use lictor_core::id::{CallId, Index};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::client::{Clients, Habits, Step, Traffic, Turn};
use super::{Workload, crowd};
use crate::world::kernel::history::{self, OpId, Outcome};
use crate::world::kernel::plan::{ClientPlan, KEYS, PREFIXES, Plan};
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, CheckOutcome, OpenCall, World};

/// The size from which a reply travels in chunks, and a client agent serves plain reads from its copy of a key.
const LARGE_BYTES: u64 = 16 << 10;

/// The maximum number of open companions.
const MAX_COMPANIONS: usize = 8;

/// The longest wait of the last writer's watch.
const SHORT_WAIT: Duration = Duration::from_millis(300);

/// The workload that runs all key-value clients.
#[derive(Debug)]
pub struct KeyClients {
    all: Vec<Client>,
    companions: Vec<CallId>,
}

impl KeyClients {
    pub(crate) fn boxed(plan: &Plan) -> Box<dyn Workload> {
        let client = |client: &ClientPlan| Client {
            plan: client.clone(),
            keys: plan.keys,
            is_in_crowd: crowd::includes_key_clients(plan),
            is_waiting: false,
            modified: BTreeMap::new(),
            watched: BTreeMap::new(),
        };
        let habits = plan.clients.iter().map(|client| Habits {
            pause_us: client.think_us,
            host: client.host,
            switches_percent: client.switches_host_percent,
        });
        Clients::with_habits(Self { all: plan.clients.iter().map(client).collect(), companions: Vec::new() }, habits)
    }

    /// Returns whether `client` writes, and all other clients that write are waiting.
    fn is_last_writer(&self, client: usize) -> bool {
        let writes = |client: &Client| client.plan.mix.writes();
        let mut others = self.all.iter().enumerate().filter(|(number, _)| *number != client);
        writes(&self.all[client]) && others.all(|(_, other)| other.is_waiting || !writes(other))
    }

    /// Sends a few watches, most of which are equal.
    fn send_companions(&mut self, world: &mut World, turn: &mut Turn<'_>) {
        self.companions.retain(|id| world.open_call(*id).is_some());
        let client = &self.all[turn.client];
        let usual = client.watch(turn.rng);
        for _ in 0..(turn.rng.between(1, 4) as usize).min(MAX_COMPANIONS - self.companions.len()) {
            let watch = if turn.rng.one_in(4) { client.watch(turn.rng) } else { usual.clone() };
            let ask = client.operation(turn.rng, watch).by(self.all.len() + turn.client);
            self.companions.extend(world.ask(turn.host, ask));
        }
    }
}

impl Workload for KeyClients {
    fn name(&self) -> &'static str {
        "keys"
    }

    fn handle_answer(&mut self, _: &mut World, _: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let client = call.client % self.all.len();
        if let lictor_core::api::Request::Kv(request) = &call.call.request {
            self.all[client].learn(request, &answer.outcome());
        }
        Ok(())
    }

    fn stop(&mut self, world: &mut World) -> CheckOutcome {
        self.companions.retain(|id| world.open_call(*id).is_some());
        self.companions.drain(..).for_each(|id| world.cancel(id));
        Ok(())
    }
}

impl Traffic for KeyClients {
    fn next(&mut self, world: &mut World, mut turn: Turn<'_>) -> Option<Step> {
        if self.all[turn.client].is_in_crowd && turn.rng.one_in(4) {
            self.send_companions(world, &mut turn);
        }
        let mut request = self.all[turn.client].next_request(turn.rng, world.record.next_op());
        // If all writers waited, none would wake the others or notice an outage.
        if world.has_exact_faults
            && self.is_last_writer(turn.client)
            && let Request::Get { read, .. } | Request::List { read, .. } = &mut request
        {
            read.wait = read.wait.map(|wait| wait.min(SHORT_WAIT));
        }

        let client = &mut self.all[turn.client];
        client.is_waiting = history::blocks(&request).is_some_and(|wait| wait > SHORT_WAIT);
        Some(client.operation(turn.rng, request).into())
    }

    fn answered(
        &mut self,
        _: &mut World,
        turn: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        if let lictor_core::api::Request::Kv(request) = &call.call.request {
            self.all[turn.client].learn(request, &answer.outcome());
        }
        Ok(None)
    }
}

/// One key-value client.
#[derive(Debug)]
struct Client {
    plan: ClientPlan,
    keys: usize,
    is_in_crowd: bool,
    /// Whether the client's last operation is a watch with more than a [`SHORT_WAIT`].
    is_waiting: bool,
    /// The last modify index that the client saw for each key.
    modified: BTreeMap<Bytes, Index>,
    /// The last index that the client received for each key or prefix. The `bool` is `true` for a key and `false` for a
    /// prefix.
    watched: BTreeMap<(bool, Bytes), Index>,
}

impl Client {
    fn operation(&self, rng: &mut Rng, request: Request) -> Ask {
        let timeout = self.timeout(rng, history::blocks(&request));
        Ask::operation(request).within(timeout).leaves_silently_if(rng.one_in(5))
    }

    /// Returns a random timeout for the next operation. `blocks` is the wait time if the operation is a blocking query.
    fn timeout(&self, rng: &mut Rng, blocks: Option<Duration>) -> Duration {
        let (low, high) = self.plan.timeout_ms;
        let timeout = rng.duration(Duration::from_millis(low), Duration::from_millis(high + 1));
        match blocks {
            // Let some blocking queries time out early. The other timeouts allow for the server's jitter, which may
            // extend the wait by a sixteenth.
            Some(wait) if !rng.one_in(5) => timeout + wait * 9 / 8,
            _ => timeout,
        }
    }

    /// Generates the client's next request.
    fn next_request(&self, rng: &mut Rng, op: OpId) -> Request {
        let mix = &self.plan.mix;
        let weights = [mix.put, mix.cas, mix.delete, mix.delete_tree, mix.get, mix.list, mix.watch];
        let mut left = rng.below(weights.iter().map(|w| u64::from(*w)).sum());
        let mut kind = 0;
        while left >= u64::from(weights[kind]) {
            left -= u64::from(weights[kind]);
            kind += 1;
        }
        match kind {
            0 => self.put(rng, op, PutMode::Set),
            1 => {
                let mut put = self.put(rng, op, PutMode::Set);
                if let Request::Put { key, mode, .. } = &mut put {
                    *mode = PutMode::Cas(self.modified.get(key).copied().unwrap_or_default());
                }
                put
            }
            2 => {
                let key = self.key(rng);
                let cas = self.modified.get(&key).copied().filter(|_| rng.one_in(2));
                Request::Delete { key, cas }
            }
            3 => Request::DeleteTree { prefix: self.prefix(rng) },
            4 => Request::Get { key: self.key(rng), read: self.read(rng) },
            5 => Request::List { prefix: self.prefix(rng), read: self.read(rng) },
            _ => self.watch(rng),
        }
    }

    /// Updates the client's known indexes from a response.
    fn learn(&mut self, request: &Request, outcome: &Outcome) {
        let Outcome::Answer(response) = outcome else { return };
        let Some(entries) = history::entries_of(response) else { return };
        for entry in entries {
            self.modified.insert(entry.key.clone(), entry.modify_index);
        }
        let index = history::index_of(response).unwrap_or_default();
        match request {
            Request::Get { key, .. } => {
                if entries.is_empty() {
                    self.modified.remove(key);
                }
                self.watched.insert((true, key.clone()), index);
            }
            Request::List { prefix, .. } => {
                self.watched.insert((false, prefix.clone()), index);
            }
            _ => {}
        }
    }

    fn put(&self, rng: &mut Rng, op: OpId, mode: PutMode) -> Request {
        // Occasionally write a value that spans several disk sectors of the log.
        let mut size = if rng.one_in(8) { rng.below(3_000) } else { 8 };
        if self.is_in_crowd && rng.one_in(6) {
            size = rng.between(LARGE_BYTES - 300, LARGE_BYTES + 300);
        }
        Request::Put { key: self.key(rng), value: history::value_of(op, size as usize), flags: op as u64, mode }
    }

    fn watch(&self, rng: &mut Rng) -> Request {
        let mut request = if rng.one_in(2) {
            Request::Get { key: self.key(rng), read: self.read(rng) }
        } else {
            Request::List { prefix: self.prefix(rng), read: self.read(rng) }
        };
        let (is_key, about, read) = match &mut request {
            Request::Get { key, read } => (true, key.clone(), read),
            Request::List { prefix, read } => (false, prefix.clone(), read),
            _ => unreachable!("a watch is always a get or a list request"),
        };
        let seen = self.watched.get(&(is_key, about));
        // The first query has no index, so it does not block.
        read.index = seen.copied().unwrap_or_default();
        let wait = *rng.pick(&[50, 300, 2_000, 10_000, 60_000]);
        read.wait = Some(Duration::from_millis(rng.between(wait / 2, wait)));
        request
    }

    fn key(&self, rng: &mut Rng) -> Bytes {
        Bytes::from_static(rng.pick(&KEYS[..self.keys]).as_bytes())
    }

    fn prefix(&self, rng: &mut Rng) -> Bytes {
        Bytes::from_static(rng.pick(&PREFIXES).as_bytes())
    }

    fn read(&self, rng: &mut Rng) -> ReadOptions {
        let roll = rng.below(100);
        let (stale, consistent) = (self.plan.mix.stale_percent, self.plan.mix.consistent_percent);
        let consistency = if roll < stale {
            Consistency::Stale
        } else if roll < stale + consistent {
            Consistency::Consistent
        } else {
            Consistency::Default
        };
        ReadOptions { consistency, index: Index(0), wait: None }
    }
}
