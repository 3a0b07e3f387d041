//! Tests of logins on agents that run outside the simulated cluster.
//!
//! In the cluster, faults and clock drift make the exact result of a login uncertain. These agents have one clock,
//! instant disks and an instant network, so every result and every deadline can be compared with a model. The seed
//! determines the inputs.
//!
//! | file | subject |
//! |---|---|
//! | `rig.rs` | the driver of the agents |
//! | `formats.rs` | key formats, algorithms and the syntax of a JWT |
//! | `claims.rs` | validity periods, issuers, audiences and claim mappings |
//! | `records.rs` | the validation and storage of auth methods and binding rules |
//! | `bindings.rs` | the permissions and the lifetime of a login's token |
//! | `fetches.rs` | the cache of fetched keys |
//! | `rates.rs` | the limits on logins |
//! | `secondary.rs` | local tokens in secondary datacenters |

mod bindings;
mod claims;
mod fetches;
mod formats;
mod rates;
mod records;
mod rig;
mod secondary;

use lictor_core::rng::Rng;

use crate::check::CheckOutcome;

/// Runs all tests once.
pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    let tests = [formats::run, claims::run, records::run, bindings::run, fetches::run, rates::run, secondary::run];
    tests.into_iter().try_for_each(|test| test(&mut Rng::seeded(rng.u64())))
}
