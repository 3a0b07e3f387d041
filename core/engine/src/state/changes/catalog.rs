//! Follows the catalog, and computes once per log entry which instances, checks and nodes have changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdSet;

use crate::api::changes::ServiceChange;
use crate::api::health::Instance;
use crate::id::Index;
use crate::state::store::Store;
use crate::state::store::catalog::{CatalogTopic, CheckDiff, Diff, Name, is_same_node};
use crate::state::store::changes::CatalogVersion;

/// The change that one log entry made to one service.
#[derive(Debug)]
pub(super) struct ServiceStep {
    /// The index of the service's change before this one. Readers follow it to skip the changes of other data.
    pub(super) previous: Index,
    pub(super) change: ServiceChange,
}

/// The change that one log entry made to the checks in one state.
#[derive(Debug)]
pub(super) struct CheckStep {
    /// The index of the state's change before this one.
    pub(super) previous: Index,
    pub(super) changes: Vec<CheckDiff>,
}

/// The catalog around its last change. Cloning takes constant time.
#[derive(Clone, Debug)]
pub(super) struct CatalogTracker {
    began: Index,
    index: Index,
    before: Arc<CatalogVersion>,
    after: Arc<CatalogVersion>,
    diff: Arc<Diff>,
    /// The existing nodes that have changed since `began`, by modify index.
    nodes: OrdSet<(Index, Name)>,
}

impl CatalogTracker {
    pub(super) fn new(store: &Store) -> Self {
        let (index, after) = (store.visible_index(), store.catalog_version());
        Self { began: index, index, before: Arc::clone(&after), after, diff: Arc::default(), nodes: OrdSet::new() }
    }

    /// Moves on to the store's last entry, unless that has happened already.
    pub(super) fn follow(&mut self, store: &Store) {
        if std::mem::replace(&mut self.index, store.visible_index()) == self.index {
            return;
        }
        self.before = std::mem::replace(&mut self.after, store.catalog_version());
        self.diff = Arc::new(self.before.diff(&self.after));
        for (name, [old, new]) in &self.diff.nodes {
            if let Some(old) = old {
                self.nodes.remove(&(*old, name.clone()));
            }
            self.nodes.extend(new.map(|index| (index, name.clone())));
        }
    }

    /// Returns the last entry's change to a service.
    pub(super) fn step(&self, name: &Name) -> ServiceStep {
        let unaffected = Default::default();
        let [before, after] = self.diff.services.get(name).unwrap_or(&unaffected);
        let mut gone: BTreeMap<_, _> = before.iter().map(|instance| (identity(instance), instance)).collect();
        let changed = after.iter().filter(|new| gone.remove(&identity(new)).is_none_or(|old| !is_unchanged(old, new)));
        let instances = changed.cloned().collect();
        let removed = gone.into_keys().map(|(node, id)| (node.to_owned(), id.to_owned())).collect();
        let change = ServiceChange { name: name.as_str().to_owned(), is_complete: false, instances, removed };
        ServiceStep { previous: self.before.changed_at(&CatalogTopic::Health(name.clone())), change }
    }

    /// Returns the last entry's change to the topic of a state.
    pub(super) fn check_step(&self, topic: &CatalogTopic) -> CheckStep {
        let changes = self.diff.checks.get(topic).cloned().unwrap_or_default();
        CheckStep { previous: self.before.changed_at(topic), changes }
    }

    /// Returns the nodes whose modify index is above `since`, or `None` if they are unknown.
    pub(super) fn nodes_after(&self, since: Index) -> Option<impl Iterator<Item = &(Index, Name)>> {
        (since >= self.began).then(|| self.nodes.range((since.next(), Name::of(""))..))
    }
}

fn identity(instance: &Instance) -> (&str, &str) {
    (&instance.node.name, &instance.service.id)
}

fn is_unchanged(old: &Instance, new: &Instance) -> bool {
    old.service == new.service && old.checks == new.checks && is_same_node(&old.node, &new.node)
}
