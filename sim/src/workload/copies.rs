//! Simulates operators who download a datacenter's snapshot in chunks. They download through any agent, including
//! client agents and agents in other datacenters. Each snapshot must match the committed log. It must also include
//! every change that clients had seen when the download began.

use lictor_core::api::snapshot::{Piece, Request};
use lictor_core::api::{Read, ReadOptions, Response};
use lictor_core::id::{CallId, Index};
use lictor_core::rng::Rng;
use lictor_core::snapshot::Decoder;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Kind, Workload, json, read};
use crate::check::{CheckOutcome, snapshot};
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::stats::{Counts, counts};
use crate::{require, violation};

/// The registry entry of this workload.
pub(super) const KIND: Kind = Kind {
    key: "copies",
    draw: |_, _| json(&CopiesPlan::default()),
    build: |_, settings| Ok(Box::new(Copies::new(read(settings)?))),
};

/// The timeout of a request for one chunk.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The settings of the snapshot download workload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CopiesPlan {
    /// The range of the pause between two downloads.
    pub pause_ms: (u64, u64),
}

impl Default for CopiesPlan {
    fn default() -> Self {
        Self { pause_ms: (500, 4_000) }
    }
}

counts! {
    /// Counts of snapshot downloads.
    Saved {
        /// Downloads that were started.
        begun: "started",
        /// Chunks that were requested again.
        repeated: "chunks requested again",
        /// Downloads that received their last chunk.
        complete: "completed",
    }
}

/// A snapshot download in progress.
#[derive(Debug)]
struct Copy {
    id: Uuid,
    host: usize,
    number: u32,
    decoder: Decoder,
    /// The lowest index that the snapshot may have.
    low: Option<Index>,
}

/// The snapshot download workload, which runs one download at a time.
#[derive(Debug)]
pub struct Copies {
    plan: CopiesPlan,
    rng: Rng,
    current: Option<(Copy, CallId)>,
    counts: Saved,
}

impl Copies {
    fn new(plan: CopiesPlan) -> Self {
        Self { plan, rng: Rng::seeded(0), current: None, counts: Saved::default() }
    }

    fn pause(&mut self, world: &mut World) {
        let pause = self.rng.between(self.plan.pause_ms.0, self.plan.pause_ms.1);
        world.set_timer(Duration::from_millis(pause), 0);
    }

    /// Requests the next chunk of a download, or abandons the download if the agent is down.
    fn request(&mut self, world: &mut World, copy: Copy) {
        let request = Request::Read { id: copy.id, number: copy.number, read: ReadOptions::default() };
        match world.ask(copy.host, Ask::new(request).within(TIMEOUT)) {
            Some(call) => self.current = Some((copy, call)),
            None => self.pause(world),
        }
    }

    /// Handles a received chunk. After the last chunk, checks the complete snapshot.
    fn take(&mut self, world: &mut World, mut copy: Copy, piece: &Piece) -> CheckOutcome {
        let name = format!("snapshot download {} (index {})", copy.id, piece.index);
        let low = copy.low.unwrap_or_default();
        require!(piece.index >= low, "copy/is-current", [], "{name} is stale: clients had already seen index {low}");
        copy.decoder
            .feed(&piece.bytes)
            .map_err(|why| violation!("copy/chunk-valid", [], "chunk {} of {name} is invalid: {why}", copy.number))?;
        if !piece.is_last {
            copy.number += 1;
            self.request(world, copy);
            return Ok(());
        }
        let saved = copy.decoder.finish().map_err(|why| violation!("copy/readable", [], "{name}: {why}"))?;
        require!(
            saved.meta.position.index == piece.index,
            "copy/index-matches",
            [],
            "{name} actually contains the state at index {}",
            saved.meta.position.index
        );
        snapshot::equals_model(&saved.store, &world.record.model)
            .map_err(|why| violation!("copy/matches-log", [], "{name}: {why}"))?;
        self.counts.complete += 1;
        self.pause(world);
        Ok(())
    }
}

impl Workload for Copies {
    fn name(&self) -> &'static str {
        "copies"
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng("copies", 0);
        self.pause(world);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        if world.has_clients() {
            self.counts.begun += 1;
            let host = self.rng.below(world.host_count() as u64) as usize;
            let copy = Copy { id: self.rng.uuid(), host, number: 0, decoder: Decoder::new(), low: None };
            self.request(world, copy);
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, _: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let Some((mut copy, _)) = self.current.take() else { return Ok(()) };
        copy.low.get_or_insert(call.low());
        match answer {
            Answer::Reply(Ok(Response::SnapshotPiece(Read { value, .. }))) => self.take(world, copy, &value)?,
            // A chunk can always be requested again, even through a different agent.
            Answer::TimedOut | Answer::Disconnected if self.rng.one_in(2) => {
                self.counts.repeated += 1;
                copy.host = self.rng.below(world.host_count() as u64) as usize;
                self.request(world, copy);
            }
            _ => self.pause(world),
        }
        Ok(())
    }

    fn stop(&mut self, world: &mut World) -> CheckOutcome {
        if let Some((_, call)) = self.current.take() {
            world.cancel(call);
        }
        Ok(())
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("copies", self.counts.named())]
    }
}
