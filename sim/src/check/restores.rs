//! Checks the outcome of conditional restores:
//!
//! - Another cluster's snapshot replaces no data without the operator's confirmation.
//! - A cluster accepts its own snapshots, and any snapshot that the operator has confirmed.
//! - After a snapshot of another log, the indexes continue at the time of day.

use bytes::Bytes;
use lictor_core::api::snapshot::{Origin, accepts_foreign};
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_core::store::image::Scanner;
use uuid::Uuid;

use super::CheckOutcome;
use crate::require;
use crate::world::kernel::World;
use crate::world::tally::exempts;

/// Returns the origin that an image records. In a simulation, only the simulated cluster records one.
fn origin_of(chunks: &[Bytes]) -> Option<Origin> {
    let mut scanner = Scanner::default();
    chunks.iter().try_for_each(|chunk| scanner.feed(chunk)).ok()?;
    scanner.finish().origin
}

/// Checks that the restore `id` may be refused as another cluster's.
pub(crate) fn check_refused(id: Uuid, chunks: &[Bytes]) -> CheckOutcome {
    require!(!accepts_foreign(id), "restore/confirmed-accepted", [], "a confirmed restore was refused as foreign");
    let saved_by = origin_of(chunks).and_then(|origin| origin.id);
    require!(saved_by.is_none(), "restore/own-accepted", [], "the cluster refused its own snapshot as foreign");
    Ok(())
}

/// Checks the state before and after the completed restore `id`.
pub(crate) fn check_restored(world: &World, id: Uuid, chunks: &[Bytes]) -> CheckOutcome {
    let model = &world.record.model;
    let is_conditional = id.get_version_num() == 8;
    let entry = model.restores().iter().find(|index| model.at(**index).last_restore() == Some(id));
    let Some(&entry) = entry.filter(|_| is_conditional && origin_of(chunks).is_none()) else { return Ok(()) };

    let before = model.at(Index(entry.0 - 1));
    require!(
        accepts_foreign(id) || !before.has_data(),
        "restore/foreign-needs-confirmation",
        [],
        "another cluster's snapshot replaced the data at entry {entry} without a confirmation"
    );
    if exempts("restore/index-follows-clock", before.protocol < Protocol::V15) {
        return Ok(());
    }
    check_follows_clock(world, model.at(entry).index())
}

/// Checks that the first index of a rebuilt cluster has the magnitude of the time of day in microseconds. The hosts'
/// clocks differ and step, so the exact time is unknown.
pub(crate) fn check_follows_clock(world: &World, first: Index) -> CheckOutcome {
    let earliest = world.hosts.iter().map(|host| host.time_of_day(world.now())).min().unwrap_or_default();
    require!(
        (earliest.as_micros() / 2..1 << 53).contains(&u128::from(first.0)),
        "restore/index-follows-clock",
        [],
        "a rebuilt cluster continues at index {first}, although the time of day is {earliest:?}"
    );
    Ok(())
}
