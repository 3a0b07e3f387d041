//! Runs a random mix of commands, sweeps, restarts and restores.

use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::store::kv::Sweeping;

use super::draw::Draw;
use super::{STEPS, Tables};
use crate::harness::{CheckOutcome, RngExt as _};

/// Applies random commands to a new store, and checks the store after each one.
pub(super) fn commands(rng: &mut Rng) -> CheckOutcome {
    let mut tables =
        Tables::new(*rng.pick(&[Protocol::V7, Protocol::V8, Protocol::V9, Protocol::V10, Protocol::NEWEST]))?;
    let mut saved = None;
    for step in 0..STEPS {
        let has_images = tables.model.protocol >= Protocol::V9;
        match (rng.below(100), &saved) {
            (0 | 1, _) if has_images => saved = Some((tables.reload()?, tables.model.clone())),
            (2, Some((image, model))) => {
                // A new cluster has lower indexes than the image.
                if rng.one_in(3) {
                    tables = Tables::new(tables.model.protocol)?;
                }
                tables.restore(rng, image, model)?;
            }
            (3..15, _) => {
                tables.sweeping = Sweeping { large_change: *rng.pick(&[1, 2, 3, 20]), rows: *rng.pick(&[1, 1, 2, 50]) };
                tables.is_swept = !tables.store.sweep(tables.sweeping);
                let is_finished = tables.is_swept || tables.sweeping.rows < 50;
                require!(
                    is_finished || !tables.store.sweep(Sweeping { rows: 5_000, ..tables.sweeping }),
                    "tables/sweep",
                    "the store should have applied all deferred row updates, but some are still pending"
                );
            }
            _ => {}
        }
        let command = Draw { rng, model: &tables.model }.command();
        let outcome = tables.apply(&command).and_then(|()| tables.check_reads(rng));
        outcome.map_err(|why| format!("the standalone store test failed at step {step} ({command}): {why}"))?;
    }
    Ok(())
}
