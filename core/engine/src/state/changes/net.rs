//! Reads the net changes that bring a client agent's copy up to date, together with their [`Summary`].
//!
//! A read uses the journal or scans the subject, whichever is shorter. An idle copy therefore never costs more than the
//! query that it replaces, however many other changes there are.

use std::collections::BTreeMap;

use super::source::{Source, add_key};
use super::{checks, page, stream};
use crate::api::changes::{Batch, Event, EventKind, Position, ServiceChange, Summary};
use crate::api::health::Instance;
use crate::api::kv::Key;
use crate::id::Index;
use crate::state::store::LONG_QUERY;
use crate::state::store::catalog::{CatalogTopic, Name};

/// Returns the index of a complete copy that can continue with changes.
fn base(source: &Source<'_>, position: Option<&Position>) -> Option<Index> {
    position.filter(|at| at.partial.is_none() && stream::discontinuity(source, at).is_none()).map(|at| at.index)
}

/// Returns the summary of a subject that has never changed. An empty result reports the index `empty`.
fn summary(source: &Source<'_>, empty: Index) -> Summary {
    Summary {
        rules: source.rules_changed,
        restored_at: source.store.restored_at(),
        empty: Some(empty.max(source.store.restored_at())),
        sees_all: source.authority.may_manage(),
        accessor: source.authority.holder().map(|holder| holder.accessor),
        ..Summary::default()
    }
}

fn batch(source: &Source<'_>, event: Event) -> Batch {
    let position = source.position(event.index);
    let is_needed = event.kind == EventKind::State || event.rows() > 0;
    Batch::new(Vec::from_iter(is_needed.then_some(event)), position)
}

/// Reads the change to a single key. This needs neither the journal nor a scan.
pub(super) fn read_key(source: &Source<'_>, key: &Key, position: Option<&Position>) -> Batch {
    let store = source.store;
    let since = base(source, position);
    let mut event = Event::new(since.map_or(EventKind::State, |_| EventKind::Merged), store.visible_index());
    // New rules do not raise the index of a single key, because clients use that index for check-and-set.
    let mut summary = Summary { rules: Index(0), ..summary(source, store.kv_changed()) };

    // A hidden key looks like one that has never existed.
    if source.authority.may_read_key(key) {
        summary.changed = store.key_changed(key).max(store.restored_at());
        if since.is_none_or(|since| since < summary.changed) {
            add_key(&mut event, store.key_change(key));
        }
    }

    Batch { summary: Some(Box::new(summary)), ..batch(source, event) }
}

/// Reads the changes to the keys with a prefix. Returns `None` if that needs a long scan, and `may_search` is false.
pub(super) fn read_prefix(
    source: &Source<'_>,
    prefix: &[u8],
    position: Option<&Position>,
    may_search: bool,
) -> Option<Batch> {
    let (store, since) = (source.store, base(source, position));
    let (mut batch, changed) = match since.and_then(|since| journaled_entries(source, prefix, since)) {
        Some((event, changed)) => (batch(source, event), Some(changed)),
        None if !may_search && store.has_rows(prefix, LONG_QUERY) => return None,
        None => {
            (since.map(|since| stream::search(source, since)).or_else(|| stream::read(source, position, true))?, None)
        }
    };
    if batch.position.partial.is_none() {
        let changed = changed.unwrap_or_else(|| store.prefix_changed(prefix)).max(store.restored_at());
        batch.summary = Some(Box::new(Summary { changed, ..summary(source, store.kv_changed()) }));
    }
    Some(batch)
}

/// Returns the changed keys with the index of the last change, if the journal is the quickest way to find them and if they
/// fit into one batch.
fn journaled_entries(source: &Source<'_>, prefix: &[u8], since: Index) -> Option<(Event, Index)> {
    let store = source.store;
    let mut event = Event::new(EventKind::Merged, store.visible_index());
    let mut changed = store.tombstone_floor();
    if store.kv_changed() <= since {
        return Some((event, changed));
    }
    let records = source.journal.after(since, source.selection)?.len();
    if records > LONG_QUERY && !store.has_rows(prefix, records) {
        return None;
    }
    let mut size = 0;
    for key in page::journaled_keys(source, since)? {
        if size >= source.batch_bytes {
            return None;
        }
        changed = changed.max(store.key_changed(key));
        if source.authority.may_read_key(key) {
            size += add_key(&mut event, store.key_change(key));
        }
    }
    Some((event, changed))
}

/// Reads the changes to the checks in a state. Returns `None` if that takes long, and `may_search` is false.
pub(super) fn read_checks(
    source: &Source<'_>,
    state: &str,
    position: Option<&Position>,
    may_search: bool,
) -> Option<Batch> {
    let store = source.store;
    let topic = CatalogTopic::from_state(state);
    let since = base(source, position);

    // The list of all checks has a precise index even when it is empty.
    let empty = if topic == CatalogTopic::AnyState { Index(0) } else { store.catalog_changed() };
    let mut summary = summary(source, empty);
    summary.changed = store.checks_changed(&topic).max(store.restored_at());

    let changes = match since.and_then(|since| checks::journaled(source, &topic, since, may_search)) {
        Some(changes) => changes,
        None if !may_search && store.has_checks(&topic, LONG_QUERY) => return None,
        None => {
            let (changes, count) = checks::scanned(source, state, since.unwrap_or_default());
            summary.rows = Some(count);
            changes
        }
    };

    let event = Event::new(since.map_or(EventKind::State, |_| EventKind::Merged), store.visible_index());
    let checks = (changes.rows() > 0).then(|| Box::new(changes));
    Some(Batch { summary: Some(Box::new(summary)), checks, ..batch(source, event) })
}

/// Reads the changes to a service. Returns `None` if that needs a long scan, and `may_search` is false.
pub(super) fn read_service(
    source: &Source<'_>,
    name: &str,
    position: Option<&Position>,
    may_search: bool,
) -> Option<Batch> {
    let (store, since, service) = (source.store, base(source, position), Name::of(name));
    let mut event = Event::new(since.map_or(EventKind::State, |_| EventKind::Merged), store.visible_index());
    let mut summary = summary(source, store.catalog_changed());
    if source.authority.may_read_service(name) {
        summary.changed = store.service_changed(name).max(store.restored_at());
        summary.registered = store.service_registered(&service).max(store.restored_at());
        if !source.authority.may_read_all_nodes() {
            summary.empty = None;
        } else if store.has_instances(&service, 1) {
            summary.empty = Some(Index(0));
        }
        let journaled = since.and_then(|since| journaled_instances(source, name, since));
        let nodes = since.and_then(|since| journaled_nodes(source, &service, since));
        let all = match journaled.is_some() && nodes.is_some() {
            true => Vec::new(),
            false if !may_search && store.has_instances(&service, LONG_QUERY) => return None,
            false => source.instances(name),
        };
        let since = since.unwrap_or_default();
        let change = match journaled {
            Some(change) => {
                summary.nodes = nodes.unwrap_or_else(|| scanned_nodes(&all, since));
                change
            }
            None => {
                summary.rows = Some(all.iter().map(|instance| 1 + instance.checks.len()).sum());
                let instances = all.into_iter().filter(|instance| last_written(instance) > since).collect();
                ServiceChange { name: name.to_owned(), is_complete: false, instances, removed: Vec::new() }
            }
        };
        event.services.extend(Some(change).filter(|it| !it.instances.is_empty() || !it.removed.is_empty()));
    }
    Some(Batch { summary: Some(Box::new(summary)), ..batch(source, event) })
}

/// Returns the last version of each readable instance that changed after `since`, if the journal has all of them.
fn journaled_instances(source: &Source<'_>, name: &str, since: Index) -> Option<ServiceChange> {
    let mut latest = BTreeMap::new();
    for (_, step) in source.journal.steps_of(source.store, name, since)? {
        latest.extend(step.change.removed.iter().map(|(node, id)| ((node, id), None)));
        latest.extend(step.change.instances.iter().map(|it| ((&it.node.name, &it.service.id), Some(it))));
    }
    latest.retain(|(node, _), _| source.authority.may_read_node(node));
    let removed = latest.iter().filter(|(_, instance)| instance.is_none());
    let removed = removed.map(|(&(node, id), _)| (node.clone(), id.clone())).collect();
    let instances = latest.into_values().flatten().cloned().collect();
    Some(ServiceChange { name: name.to_owned(), is_complete: false, instances, removed })
}

/// Returns [`Summary::nodes`], if the journal is the quickest way to find them.
fn journaled_nodes(source: &Source<'_>, service: &Name, since: Index) -> Option<Vec<(String, Index)>> {
    let mut found = Vec::new();
    if source.store.catalog_changed() <= since {
        return Some(found);
    }
    for (visited, (index, node)) in source.journal.catalog.as_ref()?.nodes_after(since)?.enumerate() {
        if !source.store.has_instances(service, visited) {
            return None;
        }
        if source.store.hosts(node, service) && source.authority.may_read_node(node.as_str()) {
            found.push((node.as_str().to_owned(), *index));
        }
    }
    Some(found)
}

fn scanned_nodes(instances: &[Instance], since: Index) -> Vec<(String, Index)> {
    let changed = instances.iter().map(|instance| &instance.node).filter(|node| node.modify_index > since);
    let mut found: Vec<_> = changed.map(|node| (node.name.clone(), node.modify_index)).collect();
    found.dedup();
    found
}

fn last_written(instance: &Instance) -> Index {
    let checks = instance.checks.iter().map(|check| check.modify_index);
    checks.fold(instance.node.modify_index.max(instance.service.modify_index), Ord::max)
}
