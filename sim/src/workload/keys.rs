//! The key-value clients, which are part of every plan. Each client runs one operation at a time, and remembers the
//! indexes that it last saw for use in `?cas=` and `?index=`.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::api::kv::{PutMode, Request};
use lictor_core::api::{Consistency, ReadOptions};
use lictor_core::id::{CallId, Index};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::Workload;
use crate::check::CheckOutcome;
use crate::kernel::history::{self, OpId, Outcome};
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::plan::{ClientPlan, KEYS, PREFIXES, Plan};

/// The workload that runs all key-value clients.
#[derive(Debug)]
pub struct KeyClients {
    plan: Vec<ClientPlan>,
    keys: usize,
    all: Vec<Client>,
}

impl KeyClients {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self { plan: plan.clients.clone(), keys: plan.keys, all: Vec::new() }
    }

    /// Schedules a client's next operation after a pause. The timer's ID is the client's number.
    fn think(&mut self, world: &mut World, client: usize) {
        let think = self.all[client].think();
        world.set_timer(think, client as u64);
    }
}

impl Workload for KeyClients {
    fn name(&self) -> &'static str {
        "keys"
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        let client = |(n, client)| Client::new(client, self.keys, world.rng("keys", n));
        self.all = self.plan.iter().enumerate().map(client).collect();
        (0..self.all.len()).for_each(|client| self.think(world, client));
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        let number = timer as usize;
        if !world.has_clients() {
            return Ok(());
        }
        let (hosts, op) = (world.host_count(), world.record.next_op());
        let client = &mut self.all[number];
        if world.agent(client.host).is_none() {
            // The connection is refused, so no operation is recorded.
            client.maybe_move(hosts, true);
            self.think(world, number);
            return Ok(());
        }
        let request = client.next_request(op);
        let timeout = client.timeout(history::blocks(&request));
        let ask = Ask::operation(request).by(number).within(timeout).leaves_silently_if(!client.hangs_up());
        client.current = world.ask(client.host, ask);
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, _: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let client = &mut self.all[call.client];
        let outcome = answer.outcome();
        if let lictor_core::api::Request::Kv(request) = &call.call.request {
            client.learn(request, &outcome);
        }
        client.current = None;
        let is_broken = matches!(outcome, Outcome::Unknown(_)) && world.agent(call.host).is_none();
        client.maybe_move(world.host_count(), is_broken);
        self.think(world, call.client);
        Ok(())
    }

    fn stop(&mut self, world: &mut World) -> CheckOutcome {
        self.all.iter().filter_map(|client| client.current).for_each(|call| world.cancel(call));
        Ok(())
    }
}

/// One key-value client.
#[derive(Debug)]
struct Client {
    plan: ClientPlan,
    rng: Rng,
    keys: usize,
    /// The host that the client is connected to.
    host: usize,
    /// The call in progress.
    current: Option<CallId>,
    /// The last modify index that the client saw for each key.
    modified: BTreeMap<Bytes, Index>,
    /// The last index that the client received for each key or prefix. The `bool` is `true` for a key and `false` for a
    /// prefix.
    watched: BTreeMap<(bool, Bytes), Index>,
}

impl Client {
    fn new(plan: &ClientPlan, keys: usize, rng: Rng) -> Self {
        Self {
            plan: plan.clone(),
            rng,
            keys,
            host: plan.host,
            current: None,
            modified: BTreeMap::new(),
            watched: BTreeMap::new(),
        }
    }

    /// Returns the pause before the next operation.
    fn think(&mut self) -> Duration {
        self.rng.micros(self.plan.think_us)
    }

    /// Returns a random timeout for the next operation. `blocks` is the wait time if the operation is a blocking query.
    fn timeout(&mut self, blocks: Option<Duration>) -> Duration {
        let (low, high) = self.plan.timeout_ms;
        let timeout = self.rng.duration(Duration::from_millis(low), Duration::from_millis(high + 1));
        match blocks {
            // Let some blocking queries time out early. The other timeouts allow for the server's jitter, which may
            // extend the wait by a sixteenth.
            Some(wait) if !self.rng.one_in(5) => timeout + wait * 9 / 8,
            _ => timeout,
        }
    }

    /// Randomly decides whether the client closes its connection on a timeout, rather than disappearing silently.
    fn hangs_up(&mut self) -> bool {
        !self.rng.one_in(5)
    }

    /// Switches to a random host after a broken connection, and occasionally at other times.
    fn maybe_move(&mut self, hosts: usize, broken: bool) {
        if broken || self.rng.percent(self.plan.switches_host_percent) {
            self.host = self.rng.below(hosts as u64) as usize;
        }
    }

    /// Generates the client's next request.
    fn next_request(&mut self, op: OpId) -> Request {
        let mix = &self.plan.mix;
        let weights = [mix.put, mix.cas, mix.delete, mix.delete_tree, mix.get, mix.list, mix.watch];
        let mut left = self.rng.below(weights.iter().map(|w| u64::from(*w)).sum());
        let mut kind = 0;
        while left >= u64::from(weights[kind]) {
            left -= u64::from(weights[kind]);
            kind += 1;
        }
        match kind {
            0 => self.put(op, PutMode::Set),
            1 => {
                let mut put = self.put(op, PutMode::Set);
                if let Request::Put { key, mode, .. } = &mut put {
                    *mode = PutMode::Cas(self.modified.get(key).copied().unwrap_or_default());
                }
                put
            }
            2 => {
                let key = self.key();
                let cas = self.modified.get(&key).copied().filter(|_| self.rng.one_in(2));
                Request::Delete { key, cas }
            }
            3 => Request::DeleteTree { prefix: self.prefix() },
            4 => Request::Get { key: self.key(), read: self.read() },
            5 => Request::List { prefix: self.prefix(), read: self.read() },
            _ => self.watch(),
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

    fn put(&mut self, op: OpId, mode: PutMode) -> Request {
        // Occasionally write a value that spans several disk sectors of the log.
        let size = if self.rng.one_in(8) { self.rng.below(3_000) as usize } else { 8 };
        Request::Put { key: self.key(), value: history::value_of(op, size), flags: op as u64, mode }
    }

    fn watch(&mut self) -> Request {
        let mut request = if self.rng.one_in(2) {
            Request::Get { key: self.key(), read: self.read() }
        } else {
            Request::List { prefix: self.prefix(), read: self.read() }
        };
        let (is_key, about, read) = match &mut request {
            Request::Get { key, read } => (true, key.clone(), read),
            Request::List { prefix, read } => (false, prefix.clone(), read),
            _ => unreachable!("a watch is always a get or a list request"),
        };
        let seen = self.watched.get(&(is_key, about));
        // The first query has no index, so it does not block.
        read.index = seen.copied().unwrap_or_default();
        let wait = *self.rng.pick(&[50, 300, 2_000, 10_000, 60_000]);
        read.wait = Some(Duration::from_millis(self.rng.between(wait / 2, wait)));
        request
    }

    fn key(&mut self) -> Bytes {
        Bytes::from_static(self.rng.pick(&KEYS[..self.keys]).as_bytes())
    }

    fn prefix(&mut self) -> Bytes {
        Bytes::from_static(self.rng.pick(&PREFIXES).as_bytes())
    }

    fn read(&mut self) -> ReadOptions {
        let roll = self.rng.below(100);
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
