//! Tests the features that an agent provides for its own node: remote execution, user events, DNS and registrations.

mod dns;
mod events;
mod health_gate;
mod jobs;
mod output;
mod registrations;
mod runner;

use lictor_core::rng::Rng;

use super::Drill;
use crate::check::CheckOutcome;

/// The tests, each with its name and its number of rounds per seed.
const TESTS: [(&str, u32, Drill); 17] = [
    ("job admission", 8, jobs::admission),
    ("job capacity", 1, jobs::capacity),
    ("job queue", 3, jobs::queue),
    ("failed job writes", 16, jobs::failed_writes),
    ("session watch", 4, jobs::session_watch),
    ("job termination", 8, jobs::termination),
    ("heartbeats", 6, output::heartbeats),
    ("output rate", 1, output::store_rate),
    ("output truncation", 1, output::truncation),
    ("output routes", 8, output::routes),
    ("idle inbox", 3, output::idle_inbox),
    ("refused jobs", 1, health_gate::refusals),
    ("health gate", 3, health_gate::outcomes),
    ("event listings", 1, events::listings),
    ("DNS lookups", 1, dns::lookups),
    ("unknown IDs", 2, registrations::unknown_ids),
    ("limited token", 2, registrations::limited_token),
];

/// Runs all tests.
pub(super) fn check(rng: &mut Rng) -> CheckOutcome {
    for (name, rounds, test) in TESTS {
        (0..rounds).try_for_each(|_| test(rng)).map_err(|why| format!("{why} (in the test `{name}`)"))?;
    }
    Ok(())
}
