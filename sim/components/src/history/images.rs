//! Checks how key history is saved in snapshots and restored. A history may span only a limited number of restores, and
//! inconsistent snapshot rows must be rejected. The row layouts are described in [`lictor_core::store::image`].

use bytes::Bytes;
use lictor_core::api::history::{Problem, Settings};
use lictor_core::api::snapshot::Step;
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::store::image::{Decoder, Encoder, HEADER_BYTES};
use lictor_core::store::{Command, Store, history};

use super::bulk::{apply, enable, put, roll_back};
use crate::harness::CheckOutcome;

/// The kinds of history rows.
const PREFIX: u8 = 33;
const BASE: u8 = 34;
const CHANGE: u8 = 35;

/// The maximum number of snapshot restores that a prefix's key history survives.
const MAX_RESTORES: usize = 64;

pub(super) fn check(rng: &mut Rng) -> CheckOutcome {
    check_rows(rng)?;
    if rng.one_in(3) { check_restore_limit(rng) } else { Ok(()) }
}

fn new_store() -> Store {
    let mut store = Store::default();
    let _ = apply(&mut store, Command::Upgrade { to: Protocol::NEWEST });
    store
}

/// Takes a snapshot of `store`, and restores that snapshot into the same store.
fn restore(rng: &mut Rng, store: &mut Store) -> CheckOutcome {
    let pieces: Vec<Bytes> = Encoder::new(Bytes::new(), store.clone(), 1 << 20).collect();
    let id = rng.uuid();
    for step in [Step::Piece { number: 0, bytes: pieces.concat().into() }, Step::Finish { pieces: 1 }] {
        let reply = apply(store, Command::Restore { id, step });
        require!(reply.is_ok(), "history/image-accepted", "a store rejects its own image: {reply:?}");
    }
    Ok(())
}

/// Checks that key history survives at most `MAX_RESTORES` snapshot restores. A rollback must fail if more restores
/// than that have happened since its target index.
fn check_restore_limit(rng: &mut Rng) -> CheckOutcome {
    let mut store = new_store();
    let _ = enable(&mut store, "a/");
    put(&mut store, "a/k".into(), "old".into());
    let before = store.visible_index();
    restore(rng, &mut store)?;
    let first = store.visible_index();
    for restores in 2..=MAX_RESTORES + 2 {
        put(&mut store, "a/k".into(), restores.to_string().into());
        restore(rng, &mut store)?;
        for (to, last_covered) in [(before, MAX_RESTORES), (first, MAX_RESTORES + 1)] {
            let found = roll_back(&mut store.clone(), "a/", to);
            require!(
                found == if restores <= last_covered { Ok(()) } else { Err(Some(Problem::NotCovered)) },
                "history/restore-limit",
                "after {restores} restores, a rollback to index {to} returned {found:?}"
            );
        }
    }
    Ok(())
}

/// Recomputes the checksums of an image's chunks, and returns whether the decoder accepts the image.
fn is_accepted(mut chunks: Vec<Vec<u8>>) -> bool {
    let (mut decoder, mut checksums, last) = (Decoder::new(), 0_u32, chunks.len() - 1);
    for (number, chunk) in chunks.iter_mut().enumerate() {
        if number == last {
            let at = chunk.len() - 4;
            chunk[at..].copy_from_slice(&checksums.to_le_bytes());
        }
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&chunk[..20]), &chunk[HEADER_BYTES..]).to_le_bytes();
        chunk[20..HEADER_BYTES].copy_from_slice(&checksum);
        checksums = crc32c::crc32c_append(checksums, &checksum);
    }
    decoder.feed(&chunks.concat()).is_ok() && decoder.finish().is_ok()
}

/// Checks that the snapshot decoder validates key history rows. Each case sets one byte of a row to a value just inside
/// or just outside the valid range.
fn check_rows(rng: &mut Rng) -> CheckOutcome {
    let (mut store, mut settings) = (new_store(), Settings::default());
    settings.max_versions = 3;
    for prefix in ["a/", "b/x"] {
        let _ = apply(&mut store, history::Command::Enable { prefix: prefix.into(), settings });
    }
    // The change at index 4 becomes the base of the key. The changes at the indexes 5 and 6 are retained.
    for value in ["4", "5", "6"] {
        put(&mut store, "a/k".into(), value.into());
    }
    restore(rng, &mut store)?;
    let newest = store.visible_index().0 as u8;
    // With the smallest chunk size, each row has a chunk of its own.
    let chunks: Vec<Vec<u8>> = Encoder::new(Bytes::new(), store, 1).map(|chunk| chunk.to_vec()).collect();
    // Each case names a field, the kind and the number of its row, its offset, its new value and the expected verdict.
    let cases = [
        ("the start", PREFIX, 1, 32, newest, true),
        ("the start", PREFIX, 1, 32, newest + 1, false),
        // A very large purge moves the start past the changes of the other keys.
        ("the start", PREFIX, 0, 31, 6, true),
        ("the start of a gap", PREFIX, 0, 43, newest + 1, false),
        ("the end of a gap", PREFIX, 0, 51, newest + 1, false),
        ("the version limit", PREFIX, 1, 8, 2, true),
        ("the version limit", PREFIX, 1, 8, 1, false),
        ("the prefix", PREFIX, 1, 5, b'c', true),
        ("the prefix", PREFIX, 1, 5, b'a', false),
        ("the prefix", PREFIX, 1, 5, b'0', false),
        ("the key", BASE, 0, 5, b'c', false),
        // A base without changes must not be newer than the start of its prefix.
        ("the key", BASE, 0, 7, b'j', false),
        ("the index", BASE, 0, 8, 3, true),
        ("the index", BASE, 0, 8, 0, false),
        ("the index", BASE, 0, 8, 5, false),
        // The row's key no longer matches the key of the entry that the change replaced.
        ("the key", CHANGE, 1, 7, b'l', false),
        ("the index", CHANGE, 1, 8, newest, true),
        ("the index", CHANGE, 1, 8, newest + 1, false),
        ("the index", CHANGE, 1, 8, 5, false),
    ];
    for (field, kind, number, offset, value, is_valid) in cases {
        let mut edited = chunks.clone();
        let row = edited.iter_mut().filter(|chunk| chunk[HEADER_BYTES] == kind).nth(number);
        let row = row.ok_or_else(|| format!("cannot find row {number} of type {kind} in the test snapshot"))?;
        row[HEADER_BYTES + offset] = value;
        require!(
            is_accepted(edited) == is_valid,
            "history/image-validated",
            "an image was {} after {field} in row {number} of kind {kind} was set to {value}",
            if is_valid { "rejected" } else { "accepted" }
        );
    }
    Ok(())
}
