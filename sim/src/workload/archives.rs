//! Simulates an operator who saves and restores snapshot archives, and writes data in between. The operator remembers
//! the content of each archive and runs one task at a time. The result of every read is therefore predictable, except
//! for writes whose outcome is unknown.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lictor_core::api::catalog::{Filter, Node, Registration};
use lictor_core::api::kv::{PutMode, Request as Kv};
use lictor_core::api::snapshot::{Piece, Request as Snapshot, Step, conditional_id};
use lictor_core::api::{Error, Read, ReadOptions, Request, Response, catalog};
use lictor_core::id::{CallId, Index};
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::store::Store;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::event_log::name;
use crate::kernel::history::Outcome;
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::stats::{Counts, counts};
use crate::{require, violation};

/// The registry entry of this workload.
pub(super) const KIND: Kind = Kind {
    key: "archives",
    draw: |rng, _| json(&ArchivesPlan::draw(rng)),
    build: |_, settings| Ok(Box::new(Archives::new(read(settings)?))),
};

/// The timeout of each request.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum delay before an unanswered write takes effect.
const LATE_EFFECT: Duration = Duration::from_secs(20);

/// The name prefix of all keys and nodes that the operator writes.
const PREFIX: &str = "archived-";

/// The settings of the archives workload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ArchivesPlan {
    /// The minimum and maximum pause between two requests, in milliseconds.
    pub pause_ms: (u64, u64),
    /// The size of the chunks in which an archive is uploaded.
    pub piece_bytes: usize,
}

impl ArchivesPlan {
    fn draw(rng: &mut Rng) -> Self {
        let pause = *rng.pick(&[10, 100, 500]);
        Self { pause_ms: (pause / 5, pause), piece_bytes: *rng.pick(&[50, 300, 2_000, 100_000]) }
    }
}

counts! {
    /// Counts of the operator's tasks.
    Done {
        /// Keys and nodes written.
        written: "writes",
        /// Reads of all keys or all nodes.
        looks: "full reads",
        /// Archives saved.
        saved: "archives saved",
        /// Archives restored.
        restored: "restored",
        /// Restores that were interrupted and restarted.
        interrupted: "interrupted",
        /// Restore steps that were retried because they failed or their outcome was unknown.
        repeated: "steps retried",
    }
}

/// The keys, values and nodes that the operator has written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct State {
    keys: BTreeMap<String, Bytes>,
    nodes: BTreeSet<String>,
}

impl State {
    /// Returns the state without the keys and nodes in `uncertain`, whose writes have an unknown outcome.
    fn without(&self, uncertain: &BTreeSet<String>) -> Self {
        let mut known = self.clone();
        known.keys.retain(|name, _| !uncertain.contains(name));
        known.nodes.retain(|name| !uncertain.contains(name));
        known
    }
}

/// A saved archive, and the state that it contains.
#[derive(Debug)]
struct Archive {
    bytes: Bytes,
    state: State,
}

/// A task of the operator.
#[derive(Debug)]
enum Task {
    Put { name: String, value: Bytes },
    Register { name: String },
    ListKeys,
    ListNodes,
    Save { id: Uuid, number: u32, bytes: Vec<u8> },
    Restore { archive: usize, id: Uuid, next: usize },
}

/// The archives workload.
#[derive(Debug)]
pub struct Archives {
    plan: ArchivesPlan,
    rng: Rng,
    /// The expected state of the store. It does not apply to the keys and nodes listed in `uncertain`.
    state: State,
    /// The names of the keys and nodes whose writes have an unknown outcome.
    uncertain: BTreeSet<String>,
    archives: Vec<Archive>,
    /// The task in progress. If no call is open, the task's next request is sent after a pause.
    task: Option<Task>,
    call: Option<CallId>,
    /// The calls that must be rejected. Each belongs to a restore that either never started or has been superseded.
    must_fail: BTreeSet<CallId>,
    /// The latest store index that the operator has seen.
    generation: Index,
    /// Store indexes that the operator had last seen before starting a restore. `attempted` belongs to the current
    /// restore. `superseded` belongs to the last completed restore, and is used to build deliberately outdated restore
    /// requests.
    superseded: Option<Index>,
    attempted: Index,
    /// The archive from a restore whose outcome is unknown. The operator gave up on the restore, but the cluster may
    /// have completed it anyway.
    left_open: Option<usize>,
    /// The highest indexes that the operator has seen for keys and for nodes.
    seen: [Index; 2],
    counts: Done,
}

impl Archives {
    fn new(plan: ArchivesPlan) -> Self {
        Self {
            plan,
            rng: Rng::seeded(0),
            state: State::default(),
            uncertain: BTreeSet::new(),
            archives: Vec::new(),
            task: None,
            call: None,
            must_fail: BTreeSet::new(),
            generation: Index(0),
            superseded: None,
            attempted: Index(0),
            left_open: None,
            seen: [Index(0); 2],
            counts: Done::default(),
        }
    }

    fn pause(&mut self, world: &mut World) {
        let pause = self.rng.between(self.plan.pause_ms.0, self.plan.pause_ms.1);
        world.set_timer(Duration::from_millis(pause), 0);
    }

    fn draw(&mut self) -> Task {
        let name = format!("{PREFIX}{}", self.counts.written);
        match self.rng.below(20) {
            0..8 => {
                self.counts.written += 1;
                Task::Put { value: format!("value of {name}").into(), name }
            }
            8..10 => {
                self.counts.written += 1;
                Task::Register { name }
            }
            10..13 => Task::ListKeys,
            13..15 => Task::ListNodes,
            15..18 if !self.archives.is_empty() => {
                let archive = self.rng.below(self.archives.len() as u64) as usize;
                self.begin_restore(archive)
            }
            _ => Task::Save { id: self.rng.uuid(), number: 0, bytes: Vec::new() },
        }
    }

    fn begin_restore(&mut self, archive: usize) -> Task {
        self.attempted = self.generation;
        Task::Restore { archive, id: conditional_id(self.generation, self.rng.u64()), next: 0 }
    }

    /// Returns the next request of a task.
    fn request(&self, task: &Task) -> Request {
        let read = ReadOptions::default();
        match task {
            Task::Put { name, value } => {
                let (key, value) = (Bytes::from(name.clone()), value.clone());
                Kv::Put { key, value, flags: 0, mode: PutMode::Set }.into()
            }
            Task::Register { name } => {
                let node = Node { name: name.clone(), address: "192.0.2.1".to_owned(), ..Node::default() };
                catalog::Request::Register(Box::new(Registration { node, ..Registration::default() })).into()
            }
            Task::ListKeys => Kv::List { prefix: Bytes::from_static(PREFIX.as_bytes()), read }.into(),
            Task::ListNodes => catalog::Request::Nodes { filter: Filter::default(), read }.into(),
            Task::Save { id, number, .. } => Snapshot::Read { id: *id, number: *number, read }.into(),
            Task::Restore { archive, id, next } => {
                let image = &self.archives[*archive].bytes;
                let pieces = image.len().div_ceil(self.plan.piece_bytes);
                let step = if *next < pieces {
                    let start = next * self.plan.piece_bytes;
                    let bytes = image.slice(start..image.len().min(start + self.plan.piece_bytes));
                    Step::Piece { number: *next as u32, bytes }
                } else {
                    Step::Finish { pieces: pieces as u32 }
                };
                Snapshot::Restore { id: *id, step }.into()
            }
        }
    }

    /// Returns whether the next step of a restore is the last one.
    fn is_last(&self, archive: usize, next: usize) -> bool {
        next >= self.archives[archive].bytes.len().div_ceil(self.plan.piece_bytes)
    }

    /// Handles the outcome of a task's request. Returns the remainder of the task, or `None` if the task is finished.
    fn advance(&mut self, task: Task, outcome: Outcome) -> Result<Option<Task>, String> {
        Ok(match (task, outcome) {
            (Task::Put { name, value }, Outcome::Answer(Response::Done(true))) => {
                self.state.keys.insert(name, value);
                None
            }
            (Task::Register { name }, Outcome::Answer(_)) => {
                self.state.nodes.insert(name);
                None
            }
            (Task::Put { name, .. } | Task::Register { name }, Outcome::Unknown(_)) => {
                self.uncertain.insert(name);
                None
            }
            (Task::ListKeys, Outcome::Answer(Response::KvEntries(Read { meta, value }))) => {
                let found = value.iter().map(|entry| (text(&entry.key), entry.value.clone()));
                let found = State { keys: found.collect(), nodes: self.state.nodes.clone() };
                self.check_read(0, meta.index, &found)?;
                None
            }
            (Task::ListNodes, Outcome::Answer(Response::Nodes(Read { meta, value }))) => {
                let found = value.iter().map(|node| node.name.clone()).filter(|name| name.starts_with(PREFIX));
                let found = State { keys: self.state.keys.clone(), nodes: found.collect() };
                self.check_read(1, meta.index, &found)?;
                None
            }
            (Task::Save { id, number, mut bytes }, Outcome::Answer(Response::SnapshotPiece(read))) => {
                let Piece { bytes: more, is_last, .. } = read.value;
                bytes.extend_from_slice(&more);
                if !is_last {
                    return Ok(Some(Task::Save { id, number: number + 1, bytes }));
                }
                self.counts.saved += 1;
                self.archives.push(Archive { bytes: bytes.into(), state: self.state.clone() });
                None
            }
            (Task::Restore { archive, next, .. }, Outcome::Answer(_)) if self.is_last(archive, next) => {
                self.counts.restored += 1;
                self.superseded = Some(self.attempted);
                self.state = self.archives[archive].state.clone();
                None
            }
            (Task::Restore { archive, id, next }, Outcome::Answer(_)) => {
                Some(Task::Restore { archive, id, next: next + 1 })
            }
            (Task::Restore { archive, .. }, Outcome::Refused(Error::RestoreInterrupted | Error::Invalid(_))) => {
                self.counts.interrupted += 1;
                Some(self.begin_restore(archive))
            }
            (Task::Restore { .. }, Outcome::Refused(error @ Error::MalformedImage(_))) => {
                return Err(violation!(
                    "archive/restorable",
                    [],
                    "a freshly saved archive cannot be restored: {error}"
                ));
            }
            // Restore steps are idempotent, so retry regardless of the outcome.
            (task @ Task::Restore { .. }, _) => {
                self.counts.repeated += 1;
                Some(task)
            }
            _ => None,
        })
    }

    /// Checks that a read returned the expected state. Also checks that the indexes of successive reads never decrease,
    /// even after a restore.
    fn check_read(&mut self, kind: usize, index: Index, found: &State) -> CheckOutcome {
        self.counts.looks += 1;
        require!(
            found.without(&self.uncertain) == self.state.without(&self.uncertain),
            "archive/state-matches",
            [],
            "the operator read {found:?}, expected {:?} (ignoring {:?}, whose writes have an unknown outcome)",
            self.state,
            self.uncertain
        );
        require!(
            index >= self.seen[kind],
            "archive/monotonic-index",
            [],
            "an index decreased from {} to {index}",
            self.seen[kind]
        );
        self.seen[kind] = index;
        Ok(())
    }
}

fn text(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}

/// Returns the operator's keys and nodes in `store`.
fn state_of(store: &Store) -> State {
    let read = ReadOptions::default();
    let list = Kv::List { prefix: Bytes::from_static(PREFIX.as_bytes()), read };
    let keys = match store.read(&list).map(|answer| answer.reply) {
        Some(Ok(Response::KvEntries(Read { value: entries, .. }))) => {
            entries.iter().map(|entry| (text(&entry.key), entry.value.clone())).collect()
        }
        _ => BTreeMap::new(),
    };
    let nodes = store.nodes().map(|node| node.name.clone()).filter(|name| name.starts_with(PREFIX));
    State { keys, nodes: nodes.collect() }
}

impl Workload for Archives {
    fn name(&self) -> &'static str {
        "archives"
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng("archives", 0);
        self.pause(world);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        if !world.has_clients() {
            return Ok(());
        }
        let store = world.leader().and_then(|leader| world.agent(leader)).map(|agent| agent.store());
        self.generation = self.generation.max(store.map_or(Index(0), Store::visible_index));
        let has_conditions = store.is_some_and(|store| store.protocol() >= Protocol::V10);
        let task = self.task.take().unwrap_or_else(|| self.draw());
        let host = self.rng.below(world.host_count() as u64) as usize;
        if let Some(generation) = self.superseded.filter(|_| has_conditions && self.rng.one_in(10)) {
            // Simulate a stalled server that forwards an outdated restore. The operator abandoned that restore before
            // the last completed one.
            let late = Task::Restore { archive: 0, id: conditional_id(generation, self.rng.u64()), next: 0 };
            self.must_fail.extend(world.ask(host, Ask::new(self.request(&late)).within(TIMEOUT)));
        }
        if let Task::Restore { archive, .. } = &task
            && self.rng.one_in(30)
        {
            // Simulate another operator who starts a restore and abandons it.
            let stray = Task::Restore { archive: *archive, id: self.rng.uuid(), next: 0 };
            world.ask(host, Ask::new(self.request(&stray)).within(TIMEOUT));
        }
        if let Task::Restore { archive, next: next @ 1.., .. } = task
            && self.rng.one_in(30)
        {
            // Simulate another operator who continues a restore that was never started.
            let stray = Task::Restore { archive, id: self.rng.uuid(), next };
            self.must_fail.extend(world.ask(host, Ask::new(self.request(&stray)).within(TIMEOUT)));
        }
        self.call = world.ask(host, Ask::new(self.request(&task)).within(TIMEOUT));
        if self.call.is_none() {
            self.pause(world);
        }
        self.task = Some(task);
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, _: OpenCall, answer: Answer) -> CheckOutcome {
        if self.must_fail.remove(&id) {
            require!(
                !matches!(answer, Answer::Reply(Ok(_))),
                "archive/step-in-order",
                [],
                "a request to continue a snapshot restore was accepted, although that restore was never started or was \
                 superseded by another"
            );
        }
        if self.call.take_if(|call| *call == id).is_none() {
            return Ok(());
        }
        let Some(task) = self.task.take() else { return Ok(()) };
        self.task = self.advance(task, answer.outcome())?;
        self.pause(world);
        Ok(())
    }

    fn stop(&mut self, world: &mut World) -> CheckOutcome {
        match self.task.take() {
            Some(Task::Put { name, .. } | Task::Register { name }) => drop(self.uncertain.insert(name)),
            Some(Task::Restore { archive, next, .. }) if self.is_last(archive, next) => self.left_open = Some(archive),
            _ => {}
        }
        if let Some(call) = self.call.take() {
            world.forget(call);
        }
        Ok(())
    }

    fn time_to_finish(&self, _: &World) -> Duration {
        LATE_EFFECT
    }

    /// Checks that each server has the state that the operator expects.
    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        let left_open = self.left_open.map(|archive| &self.archives[archive].state);
        for (host, agent) in world.agents().filter(|(host, _)| world.hosts[*host].config.server) {
            let found = state_of(agent.store()).without(&self.uncertain);
            let mut possible = [Some(&self.state), left_open].into_iter().flatten();
            require!(
                possible.any(|state| state.without(&self.uncertain) == found),
                "archive/converges",
                [Host(host)],
                "{} has the state {found:?}, expected {:?}",
                name(host),
                self.state
            );
        }
        Ok(())
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.settling_time() + LATE_EFFECT
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("archives", self.counts.named())]
    }
}
