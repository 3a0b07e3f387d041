//! Applies each command to a second store as a follower does: decoded from the log, in place, and while queries block.
//! The commands and reads include unusual values.

use bytes::Bytes;
use lictor_core::api::catalog::{self, Filter};
use lictor_core::api::{ReadOptions, Request, health, kv};
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::store::image::{Decoder, Encoder};
use lictor_core::store::kv::Command::{Delete, Put};
use lictor_core::store::{Command, Store};

use super::draw::Draw;
use super::watchers::Watchers;
use super::{STEPS, Tables, apply, reads, same};
use crate::harness::{CheckOutcome, RngExt as _};

/// The number of random queries that block during each command.
const QUERIES: usize = 12;

pub(super) fn check(rng: &mut Rng) -> CheckOutcome {
    let mut tables = Tables::new(Protocol::NEWEST)?;
    tables.is_swept = true;
    let mut follower = Store::default();
    apply(&mut follower, Command::Upgrade { to: Protocol::NEWEST });

    for _ in 0..STEPS {
        if rng.one_in(20) {
            // Raft's own entries have no command.
            tables.model.applied = tables.model.applied.next();
            tables.store.note_applied(tables.model.applied);
            follower.note_applied(tables.model.applied);
        }
        let mut draw = Draw { rng, model: &tables.model };
        let command = draw_command(&mut draw);
        let queries = draw_queries(&mut draw);
        step(&mut tables, &mut follower, &command, &queries).map_err(|why| format!("after {command}: {why}"))?;
        if rng.one_in(10) {
            check_image(&follower, rng.below(600) as usize)?;
        }
    }
    Ok(())
}

fn step(tables: &mut Tables, follower: &mut Store, command: &Command, queries: &[Request]) -> CheckOutcome {
    // The model notices if this write to a clone leaks into the original.
    let expected = apply(&mut tables.store.clone(), command.clone());
    tables.apply(command)?;

    let (bytes, needed) = command.encode();
    let decoded = Command::decode(&bytes, needed).map_err(|why| violation!("tables/follower", "{why:?}"))?;
    let watchers = Watchers::new(follower, queries);
    let applied = apply(follower, decoded);
    same("tables/follower", command, &applied, &expected)?;
    same("tables/follower", command, &*follower, &tables.store)?;

    watchers.check(follower, &applied.touched, matches!(command, Command::ReapTombstones { .. }))?;
    queries.iter().try_for_each(|query| reads::check(follower, &tables.model, query, true))
}

/// Checks that an image with chunks of the given size holds the whole store.
fn check_image(store: &Store, chunk_bytes: usize) -> CheckOutcome {
    let mut decoder = Decoder::new();
    let fed = Encoder::new(Bytes::new(), store.clone(), chunk_bytes).try_for_each(|chunk| decoder.feed(&chunk));
    let decoded = fed.and_then(|()| decoder.finish());
    let (_, decoded) = decoded.map_err(|why| violation!("tables/image", "cannot decode a store's image: {why}"))?;
    same("tables/image", &chunk_bytes, &decoded, store)
}

fn draw_command(draw: &mut Draw<'_>) -> Command {
    let mut command = draw.command();
    if let Command::CreateSession(session) = &mut command
        && draw.rng.one_in(2)
    {
        // Each of several checks must be able to end the session.
        let healthy = draw.model.checks_of(&session.node).filter(|check| check.status != health::CRITICAL);
        session.checks = healthy.map(|check| check.id.clone()).collect();
    }
    if !draw.rng.one_in(4) {
        return command;
    }
    match &mut command {
        Command::Register(registration) => {
            registration.checks.iter_mut().for_each(|check| "Odd".clone_into(&mut check.status));
            registration.service.iter_mut().for_each(|service| service.tags = Some(vec![String::new()]));
        }
        Command::UpdateCoordinates(updates) => updates[0].coordinate.vector[0] = f64::NAN,
        Command::ReapTombstones { up_to } => *up_to = Index(1 << 40),
        Command::Kv(Put { key, .. } | Delete { key, .. }) => *key = (*draw.rng.pick(&["", "a/b/b/1"])).into(),
        _ => {}
    }
    command
}

fn draw_queries(draw: &mut Draw<'_>) -> Vec<Request> {
    let read = ReadOptions::default;
    let filter = Filter::default;
    let mut queries: Vec<Request> = vec![
        health::Request::State { state: draw.text(&["Odd", "odd"]), filter: filter(), read: read() }.into(),
        catalog::Request::Service { name: "web".into(), tag: Some(String::new()), filter: filter(), read: read() }
            .into(),
        kv::Request::Get { key: Bytes::new(), read: read() }.into(),
        kv::Request::Keys { prefix: draw.text(&["", "a/"]).into(), separator: "/b".into(), read: read() }.into(),
    ];
    let can_block =
        |query: &Request| !matches!(query, Request::Prepared(_) | Request::Catalog(catalog::Request::At { .. }));
    queries.extend(std::iter::repeat_with(|| draw.read()).filter(can_block).take(QUERIES));
    queries
}
