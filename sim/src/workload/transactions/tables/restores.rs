//! Applies the steps of competing restores in random order, including retried, delayed and damaged steps.

use bytes::Bytes;
use lictor_core::api::Error;
use lictor_core::api::acl::Token;
use lictor_core::api::snapshot::{Step, conditional_id};
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::store::image::Encoder;
use lictor_core::store::{Candidate, Command, Contents, Store, StoreChange, acl};
use uuid::Uuid;

use super::{Tables, apply, same};
use crate::check::CheckOutcome;
use crate::kernel::rng::RngExt as _;

const PROTOCOLS: [Protocol; 4] = [Protocol::V8, Protocol::V9, Protocol::V10, Protocol::V10];

/// The number of chunks in the image: the head, the rows and the end marker.
const CHUNKS: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Accepted,
    Restored,
    Interrupted,
    Malformed,
    Overtaken,
}

/// The expected progress of a store's restores.
#[derive(Debug, Default)]
struct Progress {
    /// The restore in progress, as [`Store::restoring`] returns it.
    upload: Option<(Uuid, u32, Index)>,
    completed: Option<Uuid>,
}

impl Progress {
    /// Returns the number of chunks that the store holds for the restore `id`.
    fn received(&self, id: Uuid) -> u32 {
        self.upload.filter(|upload| upload.0 == id).map_or(0, |upload| upload.1)
    }

    /// Applies a step at `index`. `is_valid` is true if the step's chunk is the right one for its number.
    fn apply(&mut self, index: Index, id: Uuid, step: &Step, is_valid: bool) -> Outcome {
        let received = self.received(id);
        let (upload, outcome) = match *step {
            Step::Piece { number, .. } if is_valid && (number == 0 || (number..=number + 1).contains(&received)) => {
                (Some((id, number + 1, index)), Outcome::Accepted)
            }
            Step::Piece { number, .. } if number == 0 || number == received => (None, Outcome::Malformed),
            Step::Finish { pieces: CHUNKS } if received == CHUNKS => {
                self.completed = Some(id);
                (None, Outcome::Restored)
            }
            Step::Finish { pieces } if received > 0 && pieces == received => (None, Outcome::Malformed),
            Step::Finish { .. } if self.completed == Some(id) => (self.upload, Outcome::Accepted),
            Step::Abort => (self.upload.filter(|_| received == 0), Outcome::Accepted),
            _ => (self.upload, Outcome::Interrupted),
        };
        self.upload = upload;
        outcome
    }
}

/// Returns an image that contains the anonymous token, and an unfinished restore that must not be carried over.
fn image(to: Protocol) -> Vec<Bytes> {
    let mut store = Store::default();
    apply(&mut store, Command::Upgrade { to });
    apply(&mut store, Command::Acl(acl::Command::Provide(Token { id: "anonymous".to_owned(), ..Token::default() })));
    apply(&mut store, Command::Restore { id: Uuid::max(), step: Step::Piece { number: 0, bytes: "LICT".into() } });
    Encoder::new(Bytes::new(), store, 4096).collect()
}

/// Checks the reply to each step, and the restore that is in progress afterwards.
pub(super) fn check_steps(rng: &mut Rng) -> CheckOutcome {
    let protocol = *rng.pick(&PROTOCOLS);
    let written_with = if rng.one_in(3) { *rng.pick(&PROTOCOLS) } else { Protocol::V8 };
    let (mut tables, chunks, mut progress) = (Tables::new(protocol)?, image(written_with), Progress::default());
    let mut restores = [(rng.uuid(), None), (rng.uuid(), None)];
    for _ in 0..40 {
        let (index, restored_at) = (tables.store.index().next(), tables.store.restored_at());
        if rng.one_in(10) {
            let generation = Index((restored_at.0 + rng.below(3)).saturating_sub(1));
            restores = [(conditional_id(generation, rng.below(1 << 60)), Some(generation)), restores[0]];
        }
        let (id, generation) = restores[usize::from(rng.one_in(6))];
        let number = if rng.one_in(4) { rng.below(4) as u32 } else { progress.received(id) };
        let chunk = chunks.get(number as usize).filter(|_| !rng.one_in(8));
        let step = match (rng.below(16), number) {
            (0, _) => Step::Abort,
            (1, _) | (3.., CHUNKS) => Step::Finish { pieces: number },
            _ => Step::Piece { number, bytes: chunk.cloned().unwrap_or_else(|| "damaged".into()) },
        };
        let expected = if protocol >= Protocol::V9 && progress.completed == Some(id) {
            Outcome::Accepted
        } else if protocol >= Protocol::V10 && generation.is_some_and(|generation| generation < restored_at) {
            Outcome::Overtaken
        } else {
            progress.apply(index, id, &step, chunk.is_some() && written_with <= protocol)
        };

        let applied = apply(&mut tables.store, Command::Restore { id, step: step.clone() });
        let actual = match (&applied.response, &applied.touched[..]) {
            (Ok(_), []) => Some(Outcome::Accepted),
            (Ok(_), [StoreChange::Everything]) => Some(Outcome::Restored),
            (Err(Error::RestoreInterrupted), []) => Some(Outcome::Interrupted),
            (Err(Error::MalformedImage(why)), []) if why.contains("snapshot") => Some(Outcome::Malformed),
            (Err(Error::Invalid(why)), []) if why.contains("another restore") => Some(Outcome::Overtaken),
            _ => None,
        };
        same(
            "tables/restore-step",
            &(protocol, id, step, applied),
            &(actual, tables.store.restoring(), tables.store.restored_at() > restored_at),
            &(Some(expected), progress.upload, expected == Outcome::Restored),
        )?;
        if rng.one_in(10) {
            tables.reload()?;
        }
    }
    check_upgrade(&mut tables.store, *rng.pick(&PROTOCOLS))
}

/// Checks the bootstrap index after an upgrade. Before protocol 9, a restore does not record whether access control
/// was bootstrapped. A direct upgrade to protocol 10 must assume that it was.
fn check_upgrade(store: &mut Store, to: Protocol) -> CheckOutcome {
    let versions = (store.protocol(), to);
    let expected = if versions == (Protocol::V8, Protocol::V10) { store.restored_at() } else { store.reset_index() };
    apply(store, Command::Upgrade { to });
    same("tables/upgrade", &versions, &store.reset_index(), &expected)
}

/// Checks that an image can be restored only if its index is below 2^62.
pub(super) fn check_index_limit(rng: &mut Rng) -> CheckOutcome {
    let index = Index((1 << 62) - rng.below(2));
    let store = Contents { index, ..Contents::default() }.into_store().map_err(|why| why.to_string())?;
    let mut candidate = Candidate::default();
    let is_fed = Encoder::new(Bytes::new(), store, 300).all(|chunk| candidate.feed(&chunk).is_ok());
    same("tables/restore-index", &index, &(is_fed, candidate.finish().is_ok()), &(true, index.0 < 1 << 62))
}
