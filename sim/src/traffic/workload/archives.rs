//! Simulates an operator who saves and restores snapshot archives, and writes and reads data in between. A second
//! operator interferes with steps of abandoned and outdated restores.

use bytes::Bytes;
use lictor_core::api::catalog::{self, Filter, Node, Registration};
use lictor_core::api::kv::{PutMode, Request as Kv};
use lictor_core::api::snapshot::conditional_id;
use lictor_core::api::{ReadOptions, Request};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::client::{Clients, Step, Traffic, Turn};
use super::transfer::{Progress, Transfer, may_restore};
use super::{Kind, Workload, json, read};
use crate::violation;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, OpenCall, Phase, World};
use crate::world::stats::{Counts, counts};

/// The registry entry of this workload.
pub(super) const KIND: Kind = Kind {
    key: "archives",
    draw: |rng, _| json(&ArchivesPlan::draw(rng)),
    build: |_, settings| {
        let ArchivesPlan { pause_ms, piece_bytes } = read(settings)?;
        Ok(Clients::boxed(Archives::new(piece_bytes), 2, pause_ms))
    },
};

/// The maximum delay before an unanswered write takes effect.
const LATE_EFFECT: Duration = Duration::from_secs(20);

/// The name prefix of all keys and nodes that the operator writes.
const PREFIX: &str = "archived-";

/// The settings of the archives workload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ArchivesPlan {
    /// The minimum and maximum pause between two requests, in milliseconds.
    pub pause_ms: (u64, u64),
    /// The size of the chunks in which an archive is uploaded. A large archive gets larger chunks.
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
        /// Restores that were interrupted.
        interrupted: "interrupted",
        /// Restore steps that were retried because they failed or their outcome was unknown.
        repeated: "steps retried",
    }
}

/// The archives workload.
#[derive(Debug)]
pub struct Archives {
    chunk_bytes: usize,
    archives: Vec<Bytes>,
    transfer: Option<Transfer>,
    counts: Done,
}

impl Archives {
    pub(super) fn new(chunk_bytes: usize) -> Self {
        Self { chunk_bytes, archives: Vec::new(), transfer: None, counts: Done::default() }
    }

    /// Returns the number of completed restores.
    pub(super) const fn restored(&self) -> u64 {
        self.counts.restored
    }

    /// Returns the next step of the save or restore in progress. If there is none, starts one in one of `odds` cases.
    pub(super) fn transfer(&mut self, world: &World, rng: &mut Rng, odds: u64) -> Option<Step> {
        self.transfer.take_if(|transfer| transfer.is_restore() && world.phase() != Phase::Faults);
        if self.transfer.is_none() && rng.one_in(odds) {
            if !self.archives.is_empty() && may_restore(world) && !rng.one_in(4) {
                let generation = world.record.model.latest().index();
                let id = if rng.one_in(3) { rng.uuid() } else { conditional_id(generation, rng.u64()) };
                let recent = self.archives.len().saturating_sub(*rng.pick(&[1, 3, usize::MAX]));
                self.transfer =
                    Some(Transfer::restore(id, rng.pick::<Bytes>(&self.archives[recent..]), self.chunk_bytes));
            } else if rng.one_in(1 + self.archives.len() as u64 / 4) {
                self.transfer = Some(Transfer::save(rng, world));
            }
        }
        self.transfer.as_ref().map(Transfer::step)
    }

    /// Returns a step that belongs to no running restore.
    fn interfere(&self, world: &World, rng: &mut Rng) -> Option<Step> {
        // A stalled server forwards a restore that was requested before the last completed one.
        if let Some(outdated) = world
            .record
            .model
            .latest()
            .restored_at
            .0
            .checked_sub(1)
            .filter(|_| world.phase() == Phase::Faults && rng.one_in(20))
        {
            let id = conditional_id(Index(outdated), rng.u64());
            return Some(Transfer::restore(id, self.archives.first()?, self.chunk_bytes).step());
        }
        // Another operator starts a restore and abandons it, or continues a restore that was never started.
        let mut stray = self.transfer.clone().filter(|transfer| transfer.is_restore() && rng.one_in(3))?;
        stray.id = rng.uuid();
        stray.next = if rng.one_in(6) { 0 } else { stray.next.max(1) };
        Some(stray.step())
    }

    fn write_or_read(&mut self, rng: &mut Rng) -> Step {
        let read = ReadOptions::default();
        let kind = rng.below(15);
        *(if kind < 10 { &mut self.counts.written } else { &mut self.counts.looks }) += 1;
        match kind {
            0..8 => {
                let key = format!("{PREFIX}{}", rng.below(30)).into();
                Step::new(Kv::Put {
                    key,
                    value: format!("version {}", self.counts.written).into(),
                    flags: 0,
                    mode: PutMode::Set,
                })
            }
            8..10 => {
                let address = format!("192.0.2.{}", rng.between(1, 9));
                let node = Node { name: format!("{PREFIX}{}", rng.below(8)), address, ..Node::default() };
                Step::new(catalog::Request::Register(Box::new(Registration { node, ..Registration::default() })))
            }
            10..13 => Step::new(Kv::List { prefix: PREFIX.into(), read }),
            _ => Step::new(catalog::Request::Nodes { filter: Filter::default(), read }),
        }
    }
}

impl Traffic for Archives {
    fn next(&mut self, world: &mut World, Turn { rng, client, .. }: Turn<'_>) -> Option<Step> {
        if client > 0 {
            return self.interfere(world, rng);
        }
        self.transfer(world, rng, 4).or_else(|| Some(self.write_or_read(rng)))
    }

    fn answered(
        &mut self,
        world: &mut World,
        turn: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        let is_step = turn.client == 0 && matches!(call.call.request, Request::Snapshot(_));
        let Some(transfer) = self.transfer.take_if(|_| is_step) else { return Ok(None) };
        let is_restore = transfer.is_restore();
        match transfer.advance(world, answer)? {
            Progress::Next(transfer) => {
                let step = self.transfer.insert(transfer).step();
                return Ok((world.phase() == Phase::Faults && !turn.rng.one_in(4)).then_some(step));
            }
            Progress::Retry(transfer) => {
                self.counts.repeated += 1;
                self.transfer = Some(transfer);
            }
            Progress::Saved(image) => {
                self.counts.saved += 1;
                self.archives.push(image);
            }
            Progress::Restored => self.counts.restored += 1,
            Progress::Interrupted => self.counts.interrupted += u64::from(is_restore),
            Progress::Malformed(why) => {
                return Err(violation!("archive/restorable", [], "a saved archive cannot be restored: {why}"));
            }
        }
        Ok(None)
    }
}

impl Workload for Archives {
    fn name(&self) -> &'static str {
        "archives"
    }

    fn time_to_finish(&self, _: &World) -> Duration {
        LATE_EFFECT
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("archives", self.counts.named())]
    }
}
