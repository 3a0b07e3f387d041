//! Simulates operators who download a datacenter's snapshot in chunks. They download through any agent, including
//! client agents and agents in other datacenters. Each snapshot must match the committed log. It must also include
//! every change that clients had seen when the download began. Some operators cancel their download, after which no
//! server may still hold it.

use lictor_api::SnapshotDownload;
use lictor_core::api::snapshot::Piece;
use lictor_core::api::{Read, ReadOptions, Response};
use lictor_core::id::Index;
use lictor_core::snapshot::Decoder;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::client::{Clients, Step, Traffic, Turn};
use super::{Kind, Workload, json, read};
use crate::check::snapshot;
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::{Counts, counts};
use crate::{require, violation};

/// The registry entry of this workload.
pub(super) const KIND: Kind = Kind {
    key: "copies",
    draw: |_, _| json(&CopiesPlan::default()),
    build: |_, settings| {
        Ok(Clients::boxed(
            Copies { current: None, counts: Saved::default() },
            1,
            read::<CopiesPlan>(settings)?.pause_ms,
        ))
    },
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
        /// Downloads whose cancellation was confirmed.
        cancelled: "cancelled",
    }
}

/// A snapshot download in progress.
#[derive(Debug)]
struct Copy {
    id: Uuid,
    download: SnapshotDownload,
    decoder: Decoder,
    /// The lowest index that the snapshot may have.
    low: Option<Index>,
    /// Whether a server has confirmed the download's cancellation.
    is_cancelled: bool,
}

impl Copy {
    fn new(id: Uuid) -> Self {
        Self { id, download: SnapshotDownload::new(id), decoder: Decoder::new(), low: None, is_cancelled: false }
    }

    /// Returns whether the operator gives up after the first chunk. The random ID decides.
    const fn is_impatient(&self) -> bool {
        self.id.as_u128().is_multiple_of(4)
    }
}

/// The snapshot download workload, which runs one download at a time.
#[derive(Debug)]
pub struct Copies {
    current: Option<Copy>,
    counts: Saved,
}

impl Copies {
    /// Requests the next chunk of a download.
    fn request(&mut self, copy: Copy) -> Step {
        let request = copy.download.request(ReadOptions::default());
        self.current = Some(copy);
        Ask::new(request).within(TIMEOUT).into()
    }

    fn cancel(&mut self, copy: Copy) -> Step {
        let request = copy.download.cancel(ReadOptions::default());
        self.current = Some(copy);
        Ask::new(request).within(TIMEOUT).into()
    }

    /// Handles a received chunk. After the last chunk, checks the complete snapshot.
    fn take(&mut self, world: &World, mut copy: Copy, piece: &Piece) -> Result<Option<Step>, String> {
        if copy.download.accept(piece).is_err() {
            return Ok(None);
        }
        let name = format!("snapshot download {} (index {})", copy.id, piece.index);
        require!(
            !copy.is_cancelled,
            "copy/cancel-frees-slot",
            [],
            "a server still holds {name} after its cancellation"
        );
        let low = copy.low.unwrap_or_default();
        require!(piece.index >= low, "copy/is-current", [], "{name} is stale: clients had already seen index {low}");
        copy.decoder
            .feed(&piece.bytes)
            .map_err(|why| violation!("copy/chunk-valid", [], "a chunk of {name} is invalid: {why}"))?;
        if !piece.is_last {
            return Ok(Some(if copy.is_impatient() { self.cancel(copy) } else { self.request(copy) }));
        }
        let saved = copy.decoder.finish().map_err(|why| violation!("copy/readable", [], "{name}: {why}"))?;
        require!(
            saved.meta.position.index == piece.index,
            "copy/index-matches",
            [],
            "{name} actually contains the state at index {}",
            saved.meta.position.index
        );
        snapshot::saved_equals_model(&saved.store, world)
            .map_err(|why| violation!("copy/matches-log", [], "{name}: {why}"))?;
        self.counts.complete += 1;
        Ok(None)
    }
}

impl Traffic for Copies {
    fn next(&mut self, _: &mut World, turn: Turn<'_>) -> Option<Step> {
        self.counts.begun += 1;
        let id = turn.rng.uuid();
        Some(self.request(Copy::new(id)))
    }

    fn answered(
        &mut self,
        world: &mut World,
        turn: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        let Some(mut copy) = self.current.take() else { return Ok(None) };
        copy.low.get_or_insert(call.low());
        match answer {
            Answer::Reply(Ok(Response::SnapshotPiece(Read { value, .. }))) => self.take(world, copy, &value),
            // The request for the next chunk shows whether the download is gone.
            Answer::Reply(Ok(Response::Done(_))) => {
                self.counts.cancelled += 1;
                copy.is_cancelled = true;
                Ok(Some(self.request(copy)))
            }
            // A chunk can always be requested again, even through a different agent.
            Answer::TimedOut | Answer::Disconnected if turn.rng.one_in(2) => {
                self.counts.repeated += 1;
                Ok(Some(self.request(copy).at(turn.rng.below(world.host_count() as u64) as usize)))
            }
            _ => Ok(None),
        }
    }
}

impl Workload for Copies {
    fn name(&self) -> &'static str {
        "copies"
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("copies", self.counts.named())]
    }
}
