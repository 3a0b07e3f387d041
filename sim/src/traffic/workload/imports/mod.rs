//! A workload in which an operator imports the state of other clusters, saves and restores that state, and deletes some
//! of the imported rows.
//!
//! An import loads [`Contents`] into a store and encodes the store as a snapshot image, as `lictor snapshot restore`
//! does for a Consul archive. The workload also generates inconsistent contents and damaged images, which must be
//! rejected without any effect.

pub(super) mod contents;
mod damage;

use bytes::Bytes;
use lictor_core::api::acl::AgentToken;
use lictor_core::api::catalog::{Deregistration, Filter};
use lictor_core::api::snapshot::{Request as Snapshot, Step::Abort, conditional_id, foreign_id};
use lictor_core::api::{ReadOptions, Request, Response, acl, agent, catalog, kv, session};
use lictor_core::id::{Index, Term};
use lictor_core::protocol::Protocol;
use lictor_core::raft::{Configuration, Position, SnapshotMeta};
use lictor_core::rng::Rng;
use lictor_core::snapshot;
use lictor_core::store::Contents;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::client::{Clients, Step, Traffic, Turn};
use super::transfer::{Progress, Transfer};
use super::{Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::stats::{Counts, counts};
use crate::{require, violation};
use contents::PREFIX;

pub(super) const KIND: Kind = Kind {
    key: "imports",
    draw: |rng, _| json(&Settings { pause_ms: *rng.pick(&[80, 300, 800]) }),
    build: |_, settings| {
        let Settings { pause_ms } = read(settings)?;
        Ok(Clients::boxed(Imports::default(), 2, (1, pause_ms.max(1))))
    },
};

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

#[derive(Debug, Default)]
struct Imports {
    transfer: Option<Transfer>,
    /// A part of the expected error, if the image that is being uploaded is damaged.
    damage: Option<&'static str>,
    saved: Vec<Bytes>,
    /// A violation that was found while an image was generated.
    failure: Option<String>,
    counts: Done,
}

/// Encodes `contents` as the chunks of an image, in the same way as the import of a Consul archive.
fn import(contents: Contents, chunk_bytes: usize) -> Result<Vec<Bytes>, String> {
    let store = contents.into_store().map_err(|why| why.to_string())?;
    let position = Position { index: store.index(), term: Term(1) };
    let meta = SnapshotMeta { position, configuration: Configuration::default(), configuration_index: Index(0) };
    Ok(snapshot::image(&meta, store, chunk_bytes).pieces().collect())
}

/// Checks that an imported image has the given rows.
fn check_rows(contents: &Contents, image: &[u8]) -> CheckOutcome {
    let mut decoder = lictor_core::store::Candidate::default();
    let store = decoder.feed(image).map_err(|why| why.to_string()).and_then(|()| decoder.finish());
    let found = store.map(|store| store.contents());
    let reset_index = lictor_model::acl::Tables::of(contents, Protocol::NEWEST).reset_index();
    let expected = Ok(Contents { reset_index, ..contents.clone() });
    require!(found == expected, "import/store-matches", [], "an image has the rows {found:?}, expected {expected:?}");
    Ok(())
}

impl Imports {
    /// Returns a single request, or starts a transfer.
    fn draw(&mut self, world: &World, rng: &mut Rng) -> Option<Step> {
        let state = world.record.model.latest();
        let row = rng.below(3) as usize;
        let read = ReadOptions::default();
        match rng.below(20) {
            0..8 => self.failure = self.failure.take().or(self.begin_import(rng, state.index()).err()),
            8..10 if !self.saved.is_empty() => {
                let image = rng.pick(&self.saved).clone();
                self.begin_restore(rng, state.index(), &image, None);
            }
            8..11 => self.transfer = Some(Transfer::save(rng, world)),
            11..13 => {
                let name = (*rng.pick(&contents::SERVICES)).to_owned();
                return Some(Step::new(catalog::Request::Service { name, tag: None, filter: Filter::default(), read }));
            }
            13..15 => {
                return Some(Step::new(session::Request::Destroy { id: state.sessions().nth(row)?.id.to_string() }));
            }
            15..17 => {
                let node = state.nodes().filter(|node| node.name.starts_with(PREFIX)).nth(row)?.name.clone();
                return Some(Step::new(catalog::Request::Deregister(Deregistration { node, ..Default::default() })));
            }
            17 => {
                let key = state.under(PREFIX.as_bytes()).nth(row)?.key.clone();
                return Some(Step::new(kv::Request::Delete { key, cas: None }));
            }
            // Restoring tokens must not enable access control.
            _ if world.plan.has_access_control() => {}
            18 => return Some(Step::new(acl::Request::List { read }).direct()),
            _ => {
                let request = agent::Request::SetToken { which: AgentToken::Default, secret: "first".to_owned() };
                return Some(Step::new(request).direct());
            }
        }
        self.transfer.as_ref().map(Transfer::step)
    }

    fn begin_import(&mut self, rng: &mut Rng, generation: Index) -> CheckOutcome {
        let contents = contents::draw(rng);
        let mut shuffled = contents.clone();
        contents::shuffle(rng, &mut shuffled);
        let mut flawed = shuffled.clone();
        if let Some(flaw) = contents::make_inconsistent(rng, &mut flawed) {
            require!(
                import(flawed, 1).is_err(),
                "import/inconsistent-rejected",
                [],
                "an inconsistent state was imported without an error: {flaw}"
            );
            self.counts.inconsistent += 1;
        }
        let is_damaged = rng.percent(60);
        let chunks = import(shuffled, if is_damaged { 1 } else { *rng.pick(&[1, 200, 100_000]) })
            .map_err(|why| violation!("import/consistent-accepted", [], "the import of {contents:?} failed: {why}"))?;
        if !is_damaged {
            check_rows(&contents, &chunks.concat())?;
            self.begin_restore(rng, generation, &chunks.concat(), None);
        } else if let Some(damaged) = damage::draw(rng, &chunks) {
            self.begin_restore(rng, generation, &damaged.bytes, Some(damaged.error));
        }
        Ok(())
    }

    fn begin_restore(&mut self, rng: &mut Rng, generation: Index, image: &[u8], damage: Option<&'static str>) {
        let chunk_bytes = image.len().div_ceil(*rng.pick(&[1, 1, 2, 5]));
        let random = rng.uuid();
        let id = match random.as_fields().0 % 4 {
            0 => random,
            // The operator does not confirm the snapshot's origin.
            1 => conditional_id(generation, random.as_u64_pair().0),
            _ => foreign_id(generation, random.as_fields().0, false),
        };
        self.transfer = Some(Transfer::restore(id, &Bytes::copy_from_slice(image), chunk_bytes));
        self.damage = damage;
    }

    fn advance(&mut self, progress: Progress) -> CheckOutcome {
        let damage = self.damage;
        match progress {
            Progress::Next(transfer) | Progress::Retry(transfer) => self.transfer = Some(transfer),
            Progress::Saved(image) => {
                self.saved.push(image);
                self.counts.saved += 1;
            }
            Progress::Restored => {
                require!(
                    damage.is_none(),
                    "import/damage-detected",
                    [],
                    "a restore should have failed with {damage:?}"
                );
                self.counts.restored += 1;
            }
            Progress::Interrupted => self.counts.interrupted += 1,
            Progress::Malformed(why) => {
                require!(
                    damage.is_some_and(|part| why.contains(part)),
                    "import/error-names-damage",
                    [],
                    "a restore failed with the wrong error \"{why}\", expected an error that contains {damage:?}"
                );
                self.counts.damaged += 1;
            }
        }
        Ok(())
    }
}

impl Traffic for Imports {
    fn next(&mut self, world: &mut World, Turn { rng, client, .. }: Turn<'_>) -> Option<Step> {
        match &self.transfer {
            Some(transfer) if client == 0 => Some(transfer.step()),
            // An image must not be newer than the active protocol.
            None if client == 0 && world.record.model.latest().protocol >= Protocol::FLOOR => self.draw(world, rng),
            // This abort races with the next step. An abort with a different restore ID must have no effect.
            Some(transfer) if transfer.is_restore() && rng.one_in(10) => {
                let id = if rng.one_in(2) { transfer.id } else { rng.uuid() };
                Some(Step::new(Snapshot::Restore { id, step: Abort }).direct())
            }
            _ => None,
        }
    }

    fn answered(
        &mut self,
        world: &mut World,
        turn: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        self.check_end(world)?;
        match (&call.call.request, &answer) {
            (request @ (Request::Acl(_) | Request::Agent(_)), Answer::Reply(reply)) => {
                require!(reply.is_err(), "import/acl-stays-off", [], "{request:?} returned {reply:?} without ACLs");
            }
            (_, Answer::Reply(Ok(Response::Instances(_)))) => self.counts.reads += 1,
            _ => {}
        }
        if let Some(transfer) = self.transfer.take_if(|_| turn.client == 0) {
            self.advance(transfer.advance(world, answer)?)?;
        }
        Ok(None)
    }
}

impl Workload for Imports {
    fn name(&self) -> &'static str {
        "imports"
    }

    /// Checks that the leader has started the timers of restored sessions and lock delays.
    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        let state = world.record.model.latest();
        let alive = state.sessions().find(|session| session.ttl.nanos > 0 && session.node.starts_with(PREFIX));
        require!(alive.is_none(), "import/sessions-expire", [], "a restored session has not expired: {alive:?}");
        let delayed = state.delays.keys().find(|key| key.starts_with(PREFIX.as_bytes()));
        require!(delayed.is_none(), "import/lock-delays-end", [], "the lock delay of {delayed:?} has not ended");
        Ok(())
    }

    fn check_end(&mut self, _: &mut World) -> CheckOutcome {
        self.failure.take().map_or(Ok(()), Err)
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
