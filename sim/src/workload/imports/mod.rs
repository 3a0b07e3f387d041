//! A workload in which an operator imports the state of other clusters, saves and restores that state, and deletes some
//! of the imported rows.
//!
//! An import loads [`Contents`] into a store and encodes the store as a snapshot image, as `lictor snapshot restore`
//! does for a Consul archive. The workload also generates inconsistent contents and damaged images, which must be
//! rejected without any effect.

mod contents;
mod damage;
mod model;

use std::collections::BTreeSet;

use bytes::Bytes;
use lictor_core::api::acl::AgentToken;
use lictor_core::api::catalog::{Deregistration, Filter};
use lictor_core::api::snapshot::{Piece, Request as Snapshot, Step};
use lictor_core::api::{Error, Read, ReadOptions, Reply, Request, Response, acl, agent, catalog, kv, session};
use lictor_core::id::{CallId, Index, Term};
use lictor_core::protocol::Protocol;
use lictor_core::raft::{Configuration, Position, SnapshotMeta};
use lictor_core::rng::Rng;
use lictor_core::snapshot;
use lictor_core::store::Contents;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Kind, Workload, json, read};
use crate::check::{CheckOutcome, Checker};
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::stats::{Counts, counts};
use crate::{require, violation};
use model::{ImportedRows, Model, State};

pub(super) const KIND: Kind = Kind {
    key: "imports",
    draw: |rng, _| json(&Settings { pause_ms: *rng.pick(&[80, 300, 800]) }),
    build: |_, settings| {
        let (settings, rng) = (read(settings)?, Rng::seeded(0));
        Ok(Box::new(Imports { settings, rng, task: None, saved: Vec::new(), confirmed: 0, counts: Done::default() }))
    },
};

const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Settings {
    /// The longest pause between two calls.
    pause_ms: u64,
}

counts! {
    /// Counts of the tasks that the operator has completed.
    Done {
        /// Archives that were restored.
        restored: "restored",
        /// Archives that were saved.
        saved: "saved",
        /// Inconsistent contents that were rejected.
        inconsistent: "inconsistent",
        /// Damaged images that were rejected.
        damaged: "damaged",
        /// Restores that were aborted or interrupted.
        interrupted: "interrupted",
        /// Reads of imported services.
        reads: "reads",
    }
}

#[derive(Debug)]
struct Restore {
    id: Uuid,
    chunks: Vec<Bytes>,
    /// The number of chunks that were accepted.
    next: u32,
    /// A substring of the expected error if the image is damaged, or `None` if it is intact.
    error: Option<&'static str>,
}

#[derive(Debug)]
enum Task {
    Restore(Restore),
    Save {
        id: Uuid,
        number: u32,
        bytes: Vec<u8>,
    },
    /// A read of a service's instances.
    Read {
        service: &'static str,
    },
    /// A write, which the model applies once it appears in the log.
    Write(Request),
    /// A request that must fail while access control is disabled. Restoring tokens must not enable access control.
    NeedsAcl(Request),
}

impl Task {
    fn request(&self) -> Request {
        let read = ReadOptions::default();
        match self {
            Self::Restore(Restore { id, chunks, next, .. }) => {
                let chunk = chunks.get(*next as usize).cloned();
                let step = chunk.map_or(Step::Finish { pieces: *next }, |bytes| Step::Piece { number: *next, bytes });
                Snapshot::Restore { id: *id, step }.into()
            }
            Self::Save { id, number, .. } => Snapshot::Read { id: *id, number: *number, read }.into(),
            Self::Read { service } => {
                let name = (*service).to_owned();
                catalog::Request::Service { name, tag: None, filter: Filter::default(), read }.into()
            }
            Self::Write(request) | Self::NeedsAcl(request) => request.clone(),
        }
    }
}

#[derive(Debug)]
struct Imports {
    settings: Settings,
    rng: Rng,
    /// The task in progress. It has at most one open call.
    task: Option<Task>,
    /// The encoded snapshots that have been saved, each paired with the model state that it represents.
    saved: Vec<(Bytes, State)>,
    /// The position in `Model::states` of the state after the last confirmed restore. Reads must not return an earlier
    /// state.
    confirmed: usize,
    counts: Done,
}

/// Encodes `contents` as the chunks of an image, in the same way as the import of a Consul archive.
fn import(contents: Contents, chunk_bytes: usize) -> Result<Vec<Bytes>, String> {
    let store = contents.into_store().map_err(|why| why.to_string())?;
    let position = Position { index: store.index(), term: Term(1) };
    let meta = SnapshotMeta { position, configuration: Configuration::default(), configuration_index: Index(0) };
    Ok(snapshot::image(&meta, store, chunk_bytes).pieces().collect())
}

impl Imports {
    fn pause(&mut self, world: &mut World) {
        world.set_timer(Duration::from_millis(self.rng.between(1, self.settings.pause_ms)), 0);
    }

    fn draw(&mut self, model: &mut Model) -> Result<Option<Task>, String> {
        let rows = &model.latest().contents;
        let row = self.rng.below(3) as usize;
        Ok(match self.rng.below(20) {
            0..8 => self.draw_import(model)?,
            8..10 if !self.saved.is_empty() => {
                let (image, state) = self.rng.pick(&self.saved).clone();
                Some(self.begin_restore(model, &image, Ok(state)))
            }
            8..11 => Some(Task::Save { id: self.rng.uuid(), number: 0, bytes: Vec::new() }),
            11..13 => Some(Task::Read { service: self.rng.pick::<&str>(&contents::SERVICES) }),
            13..15 => (rows.sessions.get(row))
                .map(|session| Task::Write(session::Request::Destroy { id: session.id.to_string() }.into())),
            15..17 => rows.nodes.get(row).map(|node| {
                let target = Deregistration { node: node.name.clone(), ..Deregistration::default() };
                Task::Write(catalog::Request::Deregister(target).into())
            }),
            17 => (rows.entries.get(row))
                .map(|entry| Task::Write(kv::Request::Delete { key: entry.key.clone(), cas: None }.into())),
            18 => Some(Task::NeedsAcl(acl::Request::List { read: ReadOptions::default() }.into())),
            _ => {
                let request = agent::Request::SetToken { which: AgentToken::Default, secret: "first".to_owned() };
                Some(Task::NeedsAcl(request.into()))
            }
        })
    }

    fn draw_import(&mut self, model: &mut Model) -> Result<Option<Task>, String> {
        let contents = contents::draw(&mut self.rng);
        let mut shuffled = contents.clone();
        contents::shuffle(&mut self.rng, &mut shuffled);
        let mut flawed = shuffled.clone();
        if let Some(flaw) = contents::make_inconsistent(&mut self.rng, &mut flawed) {
            let is_rejected = import(flawed, 1).is_err();
            require!(
                is_rejected,
                "import/inconsistent-rejected",
                [],
                "an inconsistent state was imported without an error: {flaw}"
            );
            self.counts.inconsistent += 1;
        }
        let is_damaged = self.rng.percent(60);
        let chunks =
            import(shuffled, if is_damaged { 1 } else { *self.rng.pick(&[1, 200, 100_000]) }).map_err(|why| {
                violation!(
                    "import/consistent-accepted",
                    [],
                    "the import of a consistent state failed with \"{why}\"; the state is {contents:?}"
                )
            })?;
        if is_damaged {
            let damaged = damage::draw(&mut self.rng, &chunks);
            return Ok(damaged.map(|damaged| self.begin_restore(model, &damaged.bytes, Err(damaged.error))));
        }
        Ok(Some(self.begin_restore(model, &chunks.concat(), Ok(State { contents, ..State::default() }))))
    }

    /// Starts restoring an image. `expected` is either the state in the image, or the error with which the restore must
    /// fail.
    fn begin_restore(&mut self, model: &mut Model, image: &[u8], expected: Result<State, &'static str>) -> Task {
        let (id, error) = (self.rng.uuid(), expected.as_ref().err().copied());
        model.archives.extend(expected.ok().map(|state| (id, state)));
        let size = image.len().div_ceil(*self.rng.pick(&[1, 1, 2, 5]));
        Task::Restore(Restore { id, chunks: image.chunks(size).map(Bytes::copy_from_slice).collect(), next: 0, error })
    }

    /// Checks the reply to a restore step, and returns the next task.
    fn advance_restore(&mut self, model: &Model, restore: Restore, reply: Reply) -> Result<Option<Task>, String> {
        let Restore { id, next, error, .. } = restore;
        let is_last = next as usize == restore.chunks.len();
        match reply {
            Err(Error::MalformedImage(why)) => {
                let is_expected = error.is_some_and(|part| why.contains(part));
                require!(
                    is_expected,
                    "import/error-names-damage",
                    [],
                    "a restore failed with the wrong error \"{why}\", expected an error that contains {error:?}"
                );
                self.counts.damaged += 1;
                return Ok(None);
            }
            // This may be a retry of a step that has already rejected the image.
            Err(Error::RestoreInterrupted) if error.is_some() => return Ok(None),
            Ok(_) | Err(Error::RestoreInterrupted) => require!(
                model.steps.contains(&(id, next, reply.is_ok())),
                "import/step-matches-log",
                [],
                "step {next} of the restore {id} returned {reply:?}, but the log implies otherwise"
            ),
            Err(_) => return Ok(Some(Task::Restore(restore))),
        }
        if reply.is_err() {
            self.counts.interrupted += 1;
            return Ok(None);
        }
        if is_last {
            require!(
                error.is_none(),
                "import/damage-detected",
                [],
                "a damaged snapshot was restored, but the restore should have failed with {error:?}"
            );
            self.confirmed = model.completed.get(&id).copied().unwrap_or(self.confirmed);
            self.counts.restored += 1;
            return Ok(None);
        }
        Ok(Some(Task::Restore(Restore { next: next + 1, ..restore })))
    }

    /// Checks the reply to a task's request, and returns the next task.
    fn advance(&mut self, model: &Model, task: Task, reply: Reply) -> Result<Option<Task>, String> {
        match (task, reply) {
            (Task::Restore(restore), reply) => return self.advance_restore(model, restore, reply),
            (Task::Save { id, number, mut bytes }, Ok(Response::SnapshotPiece(read))) => {
                let Piece { index, bytes: chunk, is_last, .. } = read.value;
                bytes.extend_from_slice(&chunk);
                if !is_last {
                    return Ok(Some(Task::Save { id, number: number + 1, bytes }));
                }
                let mut state = model.at(index).clone();
                state.contents.index = Index(index.0 + state.shift);
                self.saved.push((bytes.into(), state));
                self.counts.saved += 1;
            }
            (Task::Read { service }, Ok(Response::Instances(Read { meta, value }))) => {
                let found: Vec<_> = value.iter().map(|instance| &*instance.service).collect();
                let shows = |(_, state): &(Index, State)| {
                    let expected = state.contents.services.iter().filter(|row| row.name == service);
                    meta.index >= state.restored_at && expected.eq(found.iter().copied())
                };
                require!(
                    model.states[self.confirmed..].iter().any(shows),
                    "import/read-matches",
                    [],
                    "a read of the service {service} returned {found:?} at index {}, which matches no recent state",
                    meta.index
                );
                self.counts.reads += 1;
            }
            (Task::NeedsAcl(request), Ok(response)) => {
                return Err(violation!("import/acl-stays-off", [], "{request:?} returned {response:?} without ACLs"));
            }
            _ => {}
        }
        Ok(None)
    }
}

impl Workload for Imports {
    fn name(&self) -> &'static str {
        "imports"
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(ImportedRows::default())]
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng("imports", 0);
        world.record.keep_commands();
        self.pause(world);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        if !world.has_clients() {
            return Ok(());
        }
        // Wait for the newest protocol version, because an image must not be newer than the active version.
        if self.task.is_none() && world.agents().any(|(_, agent)| agent.store().protocol() >= Protocol::V10) {
            self.task = self.draw(&mut world.record.shared.lock::<Model>())?;
        }
        let host = self.rng.below(world.host_count() as u64) as usize;
        if let Some(Task::Restore(Restore { id, next: 1.., .. })) = self.task
            && self.rng.one_in(10)
        {
            // This abort races with the next step. An abort with a different restore ID must have no effect.
            let id = if self.rng.one_in(2) { id } else { self.rng.uuid() };
            world.ask(host, Ask::new(Snapshot::Restore { id, step: Step::Abort }).by(1).within(TIMEOUT));
        }
        let ask = self.task.as_ref().map(|task| Ask::new(task.request()).within(TIMEOUT));
        if ask.and_then(|ask| world.ask(host, ask)).is_none() {
            self.pause(world);
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, _: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        if call.client != 0 {
            return Ok(());
        }
        // After a timeout the task is kept, because all of its requests are safe to retry.
        if let Answer::Reply(reply) = answer
            && let Some(task) = self.task.take()
        {
            self.task = self.advance(&world.record.shared.lock::<Model>(), task, reply)?;
        }
        self.pause(world);
        Ok(())
    }

    /// Checks that the leader has started the timers of restored sessions and lock delays.
    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        let model = world.record.shared.lock::<Model>();
        let State { contents, delays, .. } = model.latest();
        let alive: BTreeSet<_> = contents.sessions.iter().filter(|row| row.ttl.nanos > 0).map(|row| row.id).collect();
        require!(alive.is_empty(), "import/sessions-expire", [], "the restored sessions {alive:?} have not expired");
        require!(delays.is_empty(), "import/lock-delays-end", [], "the lock delays {delays:?} have not ended");
        Ok(())
    }

    fn time_to_finish(&self, _: &World) -> Duration {
        contents::SESSION_TTL * 10
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.settling_time() + self.time_to_finish(world)
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("imports", self.counts.named())]
    }
}
