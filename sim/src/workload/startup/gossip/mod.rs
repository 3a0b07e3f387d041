//! Trials that drive the gossip state machine directly, with random options and inputs.

mod broadcasts;
mod capacity;
mod claims;
mod conflicts;
mod coordinates;
mod exchanges;
mod key_races;
mod keys;
mod member_list;
mod probes;
pub(super) mod rig;
mod wire;

use super::Trial;
use super::compare::{holds, same};
use crate::check::CheckOutcome;
use crate::kernel::rng::RngExt;

/// The trials of the gossip state machine.
pub(super) const TRIALS: &[Trial] = &[
    ("encodings", 12, wire::codec),
    ("refused packets", 3, wire::refusals),
    ("sequences of claims", 14, claims::merging),
    ("probe schedules", 4, probes::schedule),
    ("answers to pings", 4, probes::answers),
    ("suspicions", 6, probes::suspicion),
    ("coordinates", 3, coordinates::updates),
    ("queues", 4, broadcasts::queue),
    ("broadcasts", 6, broadcasts::rounds),
    ("leaves", 4, broadcasts::leave),
    ("event buffers", 4, broadcasts::events),
    ("joins", 4, exchanges::join),
    ("periodic exchanges", 3, exchanges::intervals),
    ("floods of members", 3, exchanges::newcomers),
    ("default timings", 1, exchanges::profiles),
    ("votes", 16, conflicts::vote),
    ("duplicate IDs", 6, conflicts::duplicate_id),
    ("keyrings", 2, keys::keyring),
    ("key operations", 12, keys::operation),
    ("overlapping key operations", 3, key_races::overlaps),
    ("slow keyring writes", 1, key_races::slow_disk),
    ("interrupted key changes", 3, key_races::interruptions),
    ("encrypted datagrams", 2, capacity::datagrams),
    ("full tables", 1, capacity::tables),
    ("random directions", 1, coordinates::directions),
];
