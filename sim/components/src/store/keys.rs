//! Runs commands that affect only keys and their locks. Large changes overlap far more often than in the general mix.

use bytes::Bytes;
use lictor_core::api::ReadOptions;
use lictor_core::api::kv::{PageRequest, Request};
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::store::StoreQuery;
use lictor_core::store::kv::{self, Mode, Sweeping};

use super::draw::{Draw, plain_node};
use super::{Tables, reads, same};
use crate::harness::{CheckOutcome, RngExt as _};

/// Applies writes, TTLs, prefix deletions and session ends to a store that is rarely swept.
pub(super) fn check_overlapping_changes(rng: &mut Rng) -> CheckOutcome {
    let mut tables = Tables::new(Protocol::NEWEST)?;
    let large_change = rng.between(1, 3) as usize;
    tables.apply(&plain_node())?;
    let mut saved = None;
    for _ in 0..super::STEPS {
        match (rng.below(60), &saved) {
            (0 | 1, _) => saved = Some((tables.reload()?, tables.model.clone())),
            (2, Some((image, model))) => tables.restore(rng, image, model)?,
            _ => {}
        }
        tables.sweeping = Sweeping { large_change, rows: usize::from(rng.one_in(6)) };
        tables.is_swept = !tables.store.sweep(tables.sweeping);
        let command = Draw { rng, model: &tables.model }.key_command();
        tables.apply(&command)?;
        let mut draw = Draw { rng, model: &tables.model };
        reads::check_with_ttl(&tables.store, &tables.model, &draw.key())?;
        check_listings(&tables, &draw.page())?;
    }
    Ok(())
}

/// Checks listings and prefix deletions with the byte `0xff`, which has no successor that could end a range.
pub(super) fn check_binary_keys(rng: &mut Rng) -> CheckOutcome {
    let bytes = |rng: &mut Rng, shortest, longest| -> Bytes {
        (0..rng.between(shortest, longest)).map(|_| *rng.pick(&[0_u8, 1, 0xfe, 0xff, 0xff])).collect()
    };
    let mut tables = Tables::new(Protocol::NEWEST)?;
    tables.is_swept = true;
    for _ in 0..30 {
        let command = if rng.one_in(8) {
            kv::Command::DeleteTree { prefix: bytes(rng, 1, 2) }
        } else {
            kv::Command::Put { key: bytes(rng, 1, 3), value: bytes(rng, 255, 257), flags: 0, mode: Mode::Set }
        };
        tables.apply(&command.into())?;
        check_listings(&tables, &PageRequest::keys(bytes(rng, 0, 2), bytes(rng, 0, 1), 20))?;
    }
    Ok(())
}

/// Checks a page, the estimate of its cost, and the complete listing of the page's prefix.
fn check_listings(tables: &Tables, page: &PageRequest) -> CheckOutcome {
    let list = Request::List { prefix: page.prefix.clone(), read: ReadOptions::default() };
    reads::check(&tables.store, &tables.model, &list.into(), tables.is_swept)?;
    if tables.is_swept {
        let read = Request::Page { page: Box::new(page.clone()), read: ReadOptions::default() };
        let count = tables.model.under(&page.prefix).count();
        let scans = [count, count + 1].map(|rows| tables.store.goes_through(StoreQuery::Kv(&read), rows));
        same("tables/scan-estimate", page, &scans, &[true, false])?;
    }
    reads::check_page(&tables.store, &tables.model, page, tables.is_swept)
}
