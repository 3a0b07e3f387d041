//! Applies the steps of competing restores in random order, including retried, delayed and damaged steps.

use bytes::Bytes;
use lictor_core::api::acl::Token;
use lictor_core::api::snapshot::{Step, conditional_id};
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::store::image::Encoder;
use lictor_core::store::{Candidate, Command, Contents, Store, acl};
use uuid::Uuid;

use super::{Tables, apply, same};
use crate::harness::{CheckOutcome, RngExt as _};

const PROTOCOLS: [Protocol; 5] = [Protocol::V8, Protocol::V9, Protocol::V10, Protocol::NEWEST, Protocol::NEWEST];

/// The number of chunks in the image: the head, the rows and the end marker.
const CHUNKS: u32 = 3;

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
    let mut tables = Tables::new(protocol)?;
    let chunks = image(written_with);
    let mut restores = [rng.uuid(), rng.uuid()];
    for _ in 0..40 {
        let restored_at = tables.store.restored_at();
        if rng.one_in(10) {
            let generation = Index((restored_at.0 + rng.below(3)).saturating_sub(1));
            restores = [conditional_id(generation, rng.below(1 << 60)), restores[0]];
        }
        let id = restores[usize::from(rng.one_in(6))];
        let received = tables.model.restoring().filter(|(own, _)| *own == id).map_or(0, |(_, chunks)| chunks);
        let number = if rng.one_in(4) { rng.below(4) as u32 } else { received };
        let chunk = chunks.get(number as usize).filter(|_| !rng.one_in(8));
        let step = match (rng.below(16), number) {
            (0, _) => Step::Abort,
            (1, _) | (3.., CHUNKS) => Step::Finish { pieces: number },
            _ => Step::Piece { number, bytes: chunk.cloned().unwrap_or_else(|| "damaged".into()) },
        };
        let command = Command::Restore { id, step };
        tables.apply(&command)?;
        let upload = tables.store.restoring().map(|(id, chunks, _)| (id, chunks));
        same("tables/restore-step", &command, &upload, &tables.model.restoring())?;
        // The model uses the engine's decoder, so it cannot tell whether an image is too new.
        require!(upload.is_none() || written_with <= protocol, "tables/restore-step", "a newer image was accepted");
        if rng.one_in(10) {
            tables.reload()?;
        }
    }
    check_upgrade(&mut tables.store, *rng.pick(&PROTOCOLS))
}

/// Checks the bootstrap index after an upgrade. Before protocol 9, a restore does not record whether access control
/// was bootstrapped. A direct upgrade to protocol 10 or later must assume that it was.
fn check_upgrade(store: &mut Store, to: Protocol) -> CheckOutcome {
    let versions = (store.protocol(), to);
    let is_direct = store.protocol() == Protocol::V8 && to >= Protocol::V10;
    let expected = if is_direct { store.restored_at() } else { store.reset_index() };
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
