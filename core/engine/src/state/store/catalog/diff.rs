//! Compares two versions of the catalog. Shared subtrees are skipped, so the cost depends on the change and not on the
//! size of the catalog or of a service.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use super::tables::Row;
use super::{Catalog, CatalogTopic, Name};
use crate::api::catalog::{Check, Node};
use crate::api::health::Instance;
use crate::id::Index;

/// The parts in which two versions of the catalog may differ. Each pair holds the old and then the new version.
#[derive(Debug, Default)]
pub(crate) struct Diff {
    /// The affected instances by service name, ordered by node and ID.
    pub(crate) services: BTreeMap<Name, [Vec<Instance>; 2]>,
    /// The affected nodes with their modify indexes.
    pub(crate) nodes: Vec<(Name, [Option<Index>; 2])>,
    /// The changed checks, by the topics of their old and new states, and by that of any state.
    pub(crate) checks: BTreeMap<CatalogTopic, Vec<CheckDiff>>,
}

/// Two different versions of a check, each with the tags of its service.
#[derive(Clone, Debug)]
pub(crate) struct CheckDiff {
    /// The node and the ID.
    pub(crate) path: (Name, Name),
    pub(crate) old: Option<Arc<Check>>,
    pub(crate) new: Option<Arc<Check>>,
}

impl Diff {
    fn add_check(&mut self, change: &CheckDiff) {
        let states =
            change.old.iter().chain(&change.new).map(|check| CatalogTopic::State(check.status.as_str().into()));
        for topic in states.chain([CatalogTopic::AnyState]).collect::<BTreeSet<_>>() {
            self.checks.entry(topic).or_default().push(change.clone());
        }
    }
}

impl Catalog {
    /// Compares this version with a later one.
    pub(in crate::state::store) fn diff(&self, next: &Self) -> Diff {
        let mut diff = Diff::default();
        for (node, rows) in differences(&self.nodes, &next.nodes) {
            diff.nodes.push((node.clone(), rows.map(|row| Some(row?.node.modify_index))));
            for id in affected_services(rows) {
                for (side, row) in rows.into_iter().enumerate() {
                    if let Some(instance) = row.and_then(|row| Some(row.instance(&id, row.services.get(&id)?))) {
                        diff.services.entry(Name::of(&instance.service.name)).or_default()[side].push(instance);
                    }
                }
            }

            for id in affected_checks(rows) {
                let old = self.listed_check(rows[0], &id);
                let new = next.listed_check(rows[1], &id);
                if old != new {
                    diff.add_check(&CheckDiff { path: (node.clone(), id), old, new });
                }
            }
        }
        diff
    }

    /// Returns a check of a row as queries list it.
    fn listed_check(&self, row: Option<&Arc<Row>>, id: &Name) -> Option<Arc<Check>> {
        let mut check = Arc::clone(row?.checks.get(id)?);
        self.add_service_tags(&mut check);
        Some(check)
    }

    /// Returns whether a node has an instance of a service.
    pub(in crate::state::store) fn hosts(&self, node: &Name, service: &Name) -> bool {
        let first = self.instances.get(service).and_then(|paths| paths.get_next(&(node.clone(), Name::of(""))));
        first.is_some_and(|(host, _)| host == node)
    }
}

/// Returns whether two versions of a node are equal apart from the modify index, which any registration on the node
/// raises.
pub(crate) fn is_same_node(old: &Arc<Node>, new: &Arc<Node>) -> bool {
    old == new || **new == Node { modify_index: new.modify_index, ..Node::clone(old) }
}

/// Returns the IDs of the services whose instances may differ between two versions of a node's row.
fn affected_services(rows: [Option<&Arc<Row>>; 2]) -> BTreeSet<Name> {
    if let [Some(old), Some(new)] = rows
        && is_same_node(&old.node, &new.node)
    {
        let checks = differences(&old.checks, &new.checks).flat_map(|(_, versions)| versions).flatten();
        let mut ids: BTreeSet<Name> = checks.map(|check| Name::of(&check.service_id)).collect();
        // A node check has an empty service ID, and belongs to all instances.
        if !ids.first().is_some_and(Name::is_empty) {
            ids.extend(differences(&old.services, &new.services).map(|(id, _)| id.clone()));
            return ids;
        }
    }
    rows.into_iter().flatten().flat_map(|row| row.services.keys().cloned()).collect()
}

/// Returns the IDs of the checks that may differ between two versions of a node's row, or whose service does.
fn affected_checks(rows: [Option<&Arc<Row>>; 2]) -> BTreeSet<Name> {
    let [Some(old), Some(new)] = rows else {
        return rows.into_iter().flatten().flat_map(|row| row.checks.keys().cloned()).collect();
    };

    let written = differences(&old.checks, &new.checks).map(|(id, _)| id);
    let of_written_services = differences(&old.services, &new.services).flat_map(|(id, _)| new.check_ids_of(id));
    written.chain(of_written_services).cloned().collect()
}

fn differences<'a, V: PartialEq>(
    old: &'a OrdMap<Name, V>,
    new: &'a OrdMap<Name, V>,
) -> impl Iterator<Item = (&'a Name, [Option<&'a V>; 2])> {
    old.diff(new).map(|item| match item {
        DiffItem::Add(name, new) => (name, [None, Some(new)]),
        DiffItem::Update { old, new } => (new.0, [Some(old.1), Some(new.1)]),
        DiffItem::Remove(name, old) => (name, [Some(old), None]),
    })
}
