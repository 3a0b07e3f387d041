//! A local copy of the data that a change stream follows.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use lictor_base::case::without_case;
use lictor_types::objects::{Entry, ServiceHealth};

use super::stream::ChangeStream;
use super::update::{InstanceId, Update, UpdateKind, instance_id};
use crate::error::Result;

/// A copy of the selected keys and services. See [`Subscription::mirror`](super::Subscription::mirror).
///
/// The copy changes only in [`next`](Self::next). After the first update, the copy always equals a past state of the
/// store, but contains only the data that the token may read. While no agent is reachable, the copy keeps its last
/// state.
#[derive(Debug)]
#[must_use = "a mirror is empty until `next` is awaited"]
pub struct Mirror {
    stream: ChangeStream,
    keys: BTreeMap<String, Entry>,
    /// The service instances, keyed by lowercase service name.
    services: BTreeMap<String, BTreeMap<InstanceId, ServiceHealth>>,
}

impl Mirror {
    pub(super) const fn new(stream: ChangeStream) -> Self {
        Self { stream, keys: BTreeMap::new(), services: BTreeMap::new() }
    }

    /// Waits for the next update, applies it and returns it. See [`ChangeStream::next`] for errors and cancel safety.
    pub async fn next(&mut self) -> Result<Update> {
        let update = self.stream.next().await?;
        self.apply(&update);
        Ok(update)
    }

    /// Returns the store index that this copy corresponds to, or `None` before the first update.
    #[must_use]
    pub const fn index(&self) -> Option<u64> {
        self.stream.index()
    }

    /// Returns the delay before the next retry.
    #[must_use]
    pub fn retry_delay(&self) -> Duration {
        self.stream.retry_delay()
    }

    /// Returns the entry of a key.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&Entry> {
        self.keys.get(key)
    }

    /// Returns the entries whose key starts with `prefix`, sorted by key.
    pub fn keys<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Entry> {
        let entries = self.keys.range::<str, _>((Bound::Included(prefix), Bound::Unbounded)).map(|(_, entry)| entry);
        entries.take_while(move |entry| entry.key.starts_with(prefix))
    }

    /// Returns the lowercase names of the services that have instances, sorted.
    pub fn services(&self) -> impl Iterator<Item = &str> {
        self.services.keys().map(String::as_str)
    }

    /// Returns the instances of a service, sorted by node and ID. `service` is case-insensitive.
    pub fn instances<'a>(&'a self, service: &str) -> impl Iterator<Item = &'a ServiceHealth> + use<'a> {
        self.services.get(&*without_case(service)).into_iter().flat_map(BTreeMap::values)
    }

    fn apply(&mut self, update: &Update) {
        if update.kind != UpdateKind::Change {
            self.keys.clear();
            self.services.clear();
        }
        for key in &update.deleted_keys {
            self.keys.remove(key);
        }
        self.keys.extend(update.keys.iter().map(|entry| (entry.key.clone(), entry.clone())));
        for change in &update.services {
            let mut instances = self.services.remove(&change.name).filter(|_| !change.complete).unwrap_or_default();
            for removed in &change.removed {
                instances.remove(&(removed.node.clone(), removed.id.clone()));
            }
            instances.extend(change.instances.iter().map(|instance| (instance_id(instance), instance.clone())));
            if !instances.is_empty() {
                self.services.insert(change.name.clone(), instances);
            }
        }
    }
}
