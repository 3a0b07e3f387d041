//! A crowd of readers of one large key, on agents with very little memory.
//!
//! In each wave, equal watchers block on a client agent. The key then changes, while transactions read it many times
//! over, which makes large replies from little data. A bystander sends a small read through the same agent.
//! Transactions also arrive at all client agents around the first faults, so that some receivers fail during a transfer.
//! Meanwhile, drivers report backlogs of replies. The [key clients](super::keys) can join in, with random keys and timing.
//! [`ReplyBudget`] watches the transfers, and the standard checkers judge the results, services and sessions.

use lictor_core::api::kv::{self, PutMode};
use lictor_core::api::txn::{self, KvOp, Verb};
use lictor_core::api::{Consistency, Error, ReadOptions, Request, Response};
use lictor_core::error::Busy;
use lictor_core::id::{CallId, Index};
use lictor_core::io::Input;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use super::{Kind, Workload, archives, json, machines, read};
use crate::check::reply_budget::ReplyBudget;
use crate::check::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::fault::ScheduledFault;
use crate::world::fault::routine::Bandwidth;
use crate::world::kernel::plan::Plan;
use crate::world::kernel::rng::{RngExt as _, Stream, stream};
use crate::world::kernel::{Answer, Ask, OpenCall, Phase, World};
use crate::world::stats::Counts;

const KEY: &str = "crowd";

/// The key that the crowd reads, and the size of its value.
const LARGE_KEY: &str = "crowd/large";
const VALUE_BYTES: usize = 17_000;

/// The number of reads in a transaction. Its reply is just too large to arrive without a pull.
const READS: usize = 18;

/// The time that the watchers get to block before the write.
const GATHERING: Duration = Duration::from_millis(200);

/// The roles of the clients.
const SCOUT: usize = 0;
const WATCHER: usize = 1;
const WRITER: usize = 2;
const READER: usize = 3;
const BYSTANDER: usize = 4;

/// The timers that start a wave, that start transactions on all client agents, and that end all backlogs. Any other timer
/// is the host of a wave whose watchers have gathered.
const WAVE: u64 = u64::MAX;
const RUSH: u64 = WAVE - 1;
const DRAINED: u64 = WAVE - 2;

/// The number of faults that transactions surround.
const SURROUNDED_FAULTS: usize = 3;

pub(super) const KIND: Kind = Kind {
    key: KEY,
    draw: |rng, _| json(&Settings::draw(rng)),
    build: |plan, settings| {
        if plan.has(machines::KIND.key) {
            return Err("cannot be combined with `machines`, which also sets memory limits".to_owned());
        }
        Ok(Box::new(Crowd { settings: read(settings)?, rng: Rng::seeded(0), served: 0, written: None }))
    },
};

#[derive(Debug, Serialize, Deserialize)]
#[serde(default)]
struct Settings {
    server_mib: u32,
    client_mib: u32,
    waves: u32,
    /// The number of watchers in a wave, and also of transactions.
    readers: u32,
    /// Whether the key clients write large values, and overlap their watches.
    key_clients: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self { server_mib: 4, client_mib: 4, waves: 3, readers: 5, key_clients: false }
    }
}

impl Settings {
    fn draw(rng: &mut Rng) -> Self {
        // With large servers, the replies wait at the receiver instead.
        Self { server_mib: *rng.pick(&[4, 4, 1_024]), key_clients: true, ..Self::default() }
    }
}

/// Adds this workload to half of the generated plans that have a client agent, and room for it.
pub(crate) fn add(plan: &mut Plan) {
    let rng = &mut stream(plan.seed, Stream::Workload(KEY, 1));
    // So little memory refuses restores, and a crowd would fill a slow link for longer than the run lasts.
    let has_slow_link = plan.faults.iter().any(|fault| fault.fault.name() == Bandwidth::KIND.name);
    if plan.servers() < plan.hosts.len() && !plan.has(archives::KIND.key) && !has_slow_link && rng.one_in(2) {
        plan.workloads.insert(KEY.to_owned(), json(&Settings::draw(rng)));
    }
}

/// Returns whether the plan's key clients form a crowd too.
pub(super) fn includes_key_clients(plan: &Plan) -> bool {
    plan.workloads.get(KEY).is_some_and(|settings| read::<Settings>(settings.clone()).is_ok_and(|it| it.key_clients))
}

#[derive(Debug)]
struct Crowd {
    settings: Settings,
    rng: Rng,
    served: u64,
    /// The start of the last write that has succeeded.
    written: Option<Instant>,
}

fn get(key: &'static str, read: ReadOptions) -> Request {
    kv::Request::Get { key: key.into(), read }.into()
}

fn ask(world: &mut World, host: usize, role: usize, request: impl Into<Request>) {
    // A watcher's timeout is shorter than its wait, so a missed change shows.
    let timeout = Duration::from_secs(if role == BYSTANDER { 2 } else { 6 });
    world.ask(host, Ask::new(request).by(role).within(timeout));
}

impl Crowd {
    fn watch(&mut self, world: &mut World, host: usize, index: Index) {
        let consistency = *self.rng.pick(&[Consistency::default(), Consistency::Stale]);
        for _ in 0..self.settings.readers {
            ask(world, host, WATCHER, get(LARGE_KEY, ReadOptions { consistency, index, ..ReadOptions::default() }));
        }
        world.set_timer(GATHERING, host as u64);
    }

    fn write(&mut self, world: &mut World, host: usize) {
        let value = self.rng.u64().to_le_bytes().repeat(VALUE_BYTES / 8).into();
        ask(world, host, WRITER, kv::Request::Put { key: LARGE_KEY.into(), value, flags: 0, mode: PutMode::Set });
        if world.agent(host).is_some() && self.rng.one_in(2) {
            world.feed(host, Input::Backlog(true));
            world.set_timer(self.rng.duration(Duration::ZERO, Duration::from_millis(50)), DRAINED);
        }
    }

    fn rush(&self, world: &mut World, host: usize, readers: u32) {
        let op = KvOp {
            verb: Verb::Get,
            key: LARGE_KEY.into(),
            value: bytes::Bytes::new(),
            flags: 0,
            index: Index(0),
            session: String::new(),
        };
        let transaction = txn::Request { ops: vec![op.into(); READS], read: ReadOptions::default() };
        for _ in 0..readers {
            ask(world, host, READER, transaction.clone());
        }
        ask(world, host, BYSTANDER, get("crowd/small", ReadOptions::default()));
    }
}

impl Workload for Crowd {
    fn name(&self) -> &'static str {
        KEY
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(ReplyBudget::default())]
    }

    fn prepare(&mut self, world: &mut World) -> CheckOutcome {
        for host in &mut world.hosts {
            let mib = if host.plan.client { self.settings.client_mib } else { self.settings.server_mib };
            host.memory_limit = Some(u64::from(mib) << 20);
        }
        Ok(())
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng(KEY, 0);
        for _ in 0..self.settings.waves {
            let at = self.rng.duration(Duration::ZERO, Duration::from_millis(world.plan.fault_ms));
            world.set_timer(at, WAVE);
        }

        // One agent's failure can delay only another's replies.
        let has_neighbours = world.host_count() > world.plan.servers() + 1;
        let hits_client = |it: &&ScheduledFault| it.fault.hosts().iter().any(|host| *host >= world.plan.servers());
        let faults = world.plan.faults.iter().filter(|_| has_neighbours).filter(hits_client).take(SURROUNDED_FAULTS);
        for at in faults.map(|fault| Duration::from_millis(fault.at_ms)).collect::<Vec<_>>() {
            world.set_timer(at.saturating_sub(self.rng.duration(Duration::ZERO, Duration::from_millis(5))), RUSH);
            world.set_timer(at + self.rng.duration(Duration::ZERO, Duration::from_millis(500)), RUSH);
        }
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        let is_running = world.phase() == Phase::Faults;
        let clients = world.plan.servers()..world.host_count();
        match timer {
            WAVE if is_running => {
                // The client agents are the last hosts.
                let last = clients.end - 1;
                let host = self.rng.between(clients.start.min(last) as u64, last as u64) as usize;
                ask(world, host, SCOUT, get(LARGE_KEY, ReadOptions::default()));
            }
            RUSH if is_running => clients.for_each(|host| self.rush(world, host, 2)),
            DRAINED => {
                let running: Vec<usize> = world.agents().map(|(host, _)| host).collect();
                for host in running {
                    world.feed(host, Input::Backlog(false));
                }
            }
            WAVE | RUSH => {}
            host if world.has_clients() => self.write(world, host as usize),
            _ => {}
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, _: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let is_running = world.phase() == Phase::Faults;
        match (call.client, &answer) {
            (SCOUT, Answer::Reply(Ok(Response::KvEntries(read)))) if is_running => {
                self.watch(world, call.host, read.meta.index);
            }
            (WRITER, Answer::Reply(Ok(_))) if is_running => {
                self.written = Some(call.invoked);
                self.rush(world, call.host, self.settings.readers);
            }
            (WATCHER | READER, Answer::Reply(Ok(_))) => self.served += 1,
            _ => {}
        }

        let is_member = world.leader().is_some_and(|leader| world.belongs_to_cluster(call.host, leader));
        let is_due = call.client != WATCHER || self.written == Some(call.invoked + GATHERING);
        if is_running && is_due && is_member && call.remote.is_none() && world.is_calm_since(call.invoked) {
            let is_refused = matches!(answer, Answer::Reply(Err(Error::Busy { what: Busy::OpenCalls, .. })));
            require!(
                !is_refused && !matches!(answer, Answer::TimedOut),
                "crowd/everyone-served",
                [Host(call.host)],
                "{} did not serve {} in a fault-free period: {answer:?}",
                name(call.host),
                if call.client == BYSTANDER { "a small read beside a crowd" } else { "a member of a crowd" }
            );
        }
        Ok(())
    }

    /// Cancels the watchers whose write has failed.
    fn stop(&mut self, world: &mut World) -> CheckOutcome {
        let is_ours = |call: &OpenCall| matches!(&call.call.request, Request::Kv(kv::Request::Get { key, .. }) if key == LARGE_KEY);
        let open: Vec<CallId> = world.open_calls().filter(|(_, call)| is_ours(call)).map(|(id, _)| id).collect();
        for id in open {
            world.cancel(id);
        }
        Ok(())
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![(KEY, vec![("readers served", self.served)])]
    }
}
