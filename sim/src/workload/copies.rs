//! Operators who save the state of a datacenter by any agent, piece by piece: by client agents, which have no state, and by those of
//! other datacenters. Each copy must be what the log says, and as recent as all that was known when it was begun.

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

/// Kind of this workload.
pub(super) const KIND: Kind = Kind {
    key: "copies",
    draw: |_, _| json(&CopiesPlan::default()),
    build: |_, settings| Ok(Box::new(Copies::new(read(settings)?))),
};

/// Timeout of an operator who waits for a piece.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Operators who save the state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CopiesPlan {
    /// Range of the pause between two copies.
    pub pause_ms: (u64, u64),
}

impl Default for CopiesPlan {
    fn default() -> Self {
        Self { pause_ms: (500, 4_000) }
    }
}

counts! {
    /// Copies of the state.
    Saved {
        /// Copies that were begun.
        begun: "started",
        /// Pieces that were requested again.
        repeated: "chunks requested again",
        /// Copies whose last piece has arrived.
        complete: "completed",
    }
}

/// Copy that is being read.
#[derive(Debug)]
struct Copy {
    id: Uuid,
    host: usize,
    number: u32,
    decoder: Decoder,
    /// Index of the first state that it may show.
    low: Option<Index>,
}

/// All operators who save the state: one at a time.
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

    /// Requests the copy's next piece, or gives the copy up if the agent is down.
    fn request(&mut self, world: &mut World, copy: Copy) {
        let request = Request::Read { id: copy.id, number: copy.number, read: ReadOptions::default() };
        match world.ask(copy.host, Ask::new(request).within(TIMEOUT)) {
            Some(call) => self.current = Some((copy, call)),
            None => self.pause(world),
        }
    }

    /// Takes a piece. The last one completes the copy, which is then judged.
    fn take(&mut self, world: &mut World, mut copy: Copy, piece: &Piece) -> CheckOutcome {
        let name = format!("snapshot download {} (index {})", copy.id, piece.index);
        let low = copy.low.unwrap_or_default();
        require!(
            piece.index >= low,
            "copy/is-current",
            [],
            "{name} is older than index {low}, which clients had already seen"
        );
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
            // Whatever became of the piece, it can be had again, by another agent, too.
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
