//! The list of all service instances, which a filter on `/v1/catalog/services` reads. The list has no topic of its own,
//! because snapshots store the topics.

use std::sync::Arc;

use super::{Catalog, CatalogTopic};
use crate::api::catalog::{Instance, Meta};
use crate::id::Index;

impl Catalog {
    /// Returns the instances on all nodes that have the given metadata.
    pub(in crate::state::store) fn all_instances(&self, node_meta: &Meta) -> Vec<Instance> {
        let mut instances = Vec::new();
        for row in self.nodes.values() {
            if node_meta.iter().all(|(key, value)| row.node.meta.get(key) == Some(value)) {
                let services = row.services.values().map(Arc::clone);
                instances.extend(services.map(|service| Instance { node: Arc::clone(&row.node), service }));
            }
        }
        instances
    }

    /// Returns the last index at which an instance or its node changed.
    pub(in crate::state::store) fn instances_changed(&self) -> Index {
        let of_services = self.instances.keys().map(|name| self.changed_at(&CatalogTopic::Service(name.clone())));
        // The topic of the names covers the services that no longer exist.
        of_services.fold(self.changed_at(&CatalogTopic::ServiceNames), Index::max)
    }

    /// Returns whether [`all_instances`](Self::all_instances) visits at least `count` nodes or instances.
    pub(in crate::state::store) fn scans_instances(&self, count: usize) -> bool {
        self.nodes.len() >= count || self.nodes.values().map(|row| row.services.len()).sum::<usize>() >= count
    }
}
