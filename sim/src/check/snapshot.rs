//! Checks that a store matches the committed log, for example after loading a snapshot. The store must have the
//! rows, indexes and tombstones of the reference model.

use lictor_core::api::catalog::Filter;
use lictor_core::api::{ReadOptions, Request, catalog, health, kv, session};
use lictor_core::id::Index;
use lictor_core::store::{Candidate, Store, StoreQuery};
use lictor_model::State;
use lictor_model::acl::Tables;

use super::CheckOutcome;
use super::model::Model;
use crate::require;
use crate::world::kernel::World;
use crate::world::kernel::plan::{KEYS, PREFIXES};

/// Compares a store with the model's state at the store's index.
pub(crate) fn equals_model(store: &Store, model: &Model) -> CheckOutcome {
    compare(store, model, Tables::clone)
}

/// Compares a snapshot that a client has saved with the model. A secondary datacenter must omit the replicated ACL
/// records, so that its administrators cannot obtain global tokens.
pub(crate) fn saved_equals_model(store: &Store, world: &World) -> CheckOutcome {
    compare(store, &world.record.model, if world.plan.is_secondary() { Tables::without_replica } else { Tables::clone })
}

/// Compares the counters from which the quota is computed with a recount of the rows.
fn check_sizes(store: &Store) -> CheckOutcome {
    // A clone leaves the store's deferred history alone.
    let store = store.clone();
    let bound = store.stored_bytes();
    let counted = store.sizes();
    let recounted = store.recount_sizes();
    require!(
        counted == recounted && bound >= recounted.total(),
        "store/size-matches-rows",
        [],
        "the store counts {counted:?} and at most {bound} bytes, but its rows have {recounted:?}"
    );
    Ok(())
}

fn compare(store: &Store, model: &Model, acl_records: fn(&Tables) -> Tables) -> CheckOutcome {
    let at = store.index();
    require!(
        at <= model.applied(),
        "store/only-committed",
        [],
        "the store has applied entries beyond the commit index {}",
        model.applied()
    );
    check_sizes(store)?;
    let state = model.at(at);
    if crate::world::tally::exempts("store/tables-match-log", state.is_incomplete) {
        return Ok(());
    }
    let (table, difference) = state.compare(store).err().unwrap_or_default();
    require!(table != "keys", "store/keys-match-log", [], "the entries do not match the committed log: {difference}");
    require!(
        table.is_empty(),
        "store/tables-match-log",
        [],
        "the {table} do not match the committed log: {difference}"
    );
    for request in probes(state) {
        let actual = StoreQuery::of(&request).and_then(|query| store.changed(query));
        let expected = state.read(&request).map(|result| result.changed);
        require!(
            actual == expected,
            "store/change-index-matches-log",
            [],
            "the store says that {request:?} last changed at {actual:?}, but the log implies {expected:?}"
        );
    }
    let expected = acl_records(&state.acl);
    require!(
        expected.matches(&store.contents()),
        "store/tokens-match-log",
        [],
        "the store has the ACL records {:?}, but the log implies {expected:?}",
        Tables::of(&store.contents(), store.protocol())
    );
    Ok(())
}

/// Checks that a saved image has the model's tables, at an index of at least `floor`.
pub(crate) fn check_image(image: &[u8], floor: Index, model: &Model) -> CheckOutcome {
    let mut decoder = Candidate::default();
    let store = decoder.feed(image).map_err(|why| why.to_string()).and_then(|()| decoder.finish());
    let store =
        store.map_err(|why| crate::violation!("archive/restorable", [], "a saved archive cannot be decoded: {why}"))?;
    let at = store.index();
    require!(floor <= at, "archive/is-current", [], "an archive has index {at}, but clients had already seen {floor}");
    let (table, difference) = model.at(at).compare(&store).err().unwrap_or_default();
    require!(
        table.is_empty(),
        "archive/state-matches",
        [],
        "the {table} in the archive of index {at} are wrong: {difference}"
    );
    Ok(())
}

/// Returns reads whose indexes depend on tombstones and on other data that the rows do not show.
fn probes(state: &State) -> Vec<Request> {
    let read = ReadOptions::default;
    let mut probes: Vec<Request> = vec![
        catalog::Request::Nodes { filter: Filter::default(), read: read() }.into(),
        health::Request::State { state: "critical".to_owned(), filter: Filter::default(), read: read() }.into(),
        session::Request::List { read: read() }.into(),
    ];
    probes.extend(PREFIXES.iter().map(|prefix| kv::Request::List { prefix: (*prefix).into(), read: read() }.into()));
    probes.extend(KEYS.iter().map(|key| kv::Request::Get { key: (*key).into(), read: read() }.into()));
    for node in state.nodes().take(4) {
        probes.push(catalog::Request::Node { name: node.name.clone(), read: read() }.into());
        probes.push(session::Request::Node { node: node.name.clone(), read: read() }.into());
    }
    probes
}
