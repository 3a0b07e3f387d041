//! The `Update` type, and the code that assembles an update from the events of a stream.

use std::collections::BTreeMap;

use lictor_types::objects::{ChangeEvent, Entry, RemovedInstance, ServiceChange, ServiceHealth};

/// A transition from one state of the store to a later state. An update never contains a partial transaction.
///
/// Each key and each instance appears at most once, so the order in which you apply them does not matter.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Update {
    /// Whether the update replaces the previous state or changes it.
    pub kind: UpdateKind,
    /// The index of the state after the update.
    pub index: u64,
    /// The position after the update, for [`Subscription::resume`](super::Subscription::resume).
    pub cursor: String,
    /// Whether this update may combine several writes, skipping the intermediate states.
    pub merged: bool,
    /// The keys that were created or changed, sorted by key.
    pub keys: Vec<Entry>,
    /// The keys that were deleted, sorted. The list may include keys that the stream has never reported.
    pub deleted_keys: Vec<String>,
    /// The services whose instances changed, sorted by name.
    pub services: Vec<ServiceChange>,
}

/// How an [`Update`] relates to the previous state.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum UpdateKind {
    /// The full state at the start of a new stream.
    State,
    /// The full state, which replaces everything that the stream has reported.
    Reset {
        /// The reason why the stream was reset, such as `expired`, `restored` or `permissions`.
        reason: String,
    },
    /// The changes since the previous update.
    Change,
}

/// Converts an update into a single event in the format of the HTTP API.
impl From<Update> for ChangeEvent {
    fn from(update: Update) -> Self {
        let mut event = Self::default();
        (event.kind, event.reason) = match update.kind {
            UpdateKind::State => (Self::STATE.to_owned(), String::new()),
            UpdateKind::Reset { reason } => (Self::RESET.to_owned(), reason),
            UpdateKind::Change => (Self::CHANGE.to_owned(), String::new()),
        };
        (event.index, event.cursor, event.merged) = (Some(update.index), Some(update.cursor), update.merged);
        (event.keys, event.deleted_keys, event.services) = (update.keys, update.deleted_keys, update.services);
        event
    }
}

/// The identity of a service instance: the name of its node, and its ID.
pub(super) type InstanceId = (String, String);

pub(super) fn instance_id(instance: &ServiceHealth) -> InstanceId {
    (instance.node.node.clone(), instance.service.id.clone())
}

/// An update whose last event has not arrived yet. In its maps, `None` marks a deletion.
#[derive(Debug)]
pub(super) struct PartialUpdate {
    kind: UpdateKind,
    merged: bool,
    keys: BTreeMap<String, Option<Entry>>,
    services: BTreeMap<String, PartialServiceChange>,
}

#[derive(Debug, Default)]
struct PartialServiceChange {
    complete: bool,
    instances: BTreeMap<InstanceId, Option<ServiceHealth>>,
}

impl PartialUpdate {
    pub(super) const fn new(kind: UpdateKind) -> Self {
        Self { kind, merged: false, keys: BTreeMap::new(), services: BTreeMap::new() }
    }

    /// Adds the contents of an event to the update. A later event overrides the contents of earlier events.
    pub(super) fn add(&mut self, event: ChangeEvent) {
        self.merged |= event.merged;
        self.keys.extend(event.deleted_keys.into_iter().map(|key| (key, None)));
        self.keys.extend(event.keys.into_iter().map(|entry| (entry.key.clone(), Some(entry))));
        for change in event.services {
            let service = self.services.entry(change.name).or_default();
            if change.complete {
                *service = PartialServiceChange { complete: true, instances: BTreeMap::new() };
            }
            service.instances.extend(change.removed.into_iter().map(|gone| ((gone.node, gone.id), None)));
            service.instances.extend(change.instances.into_iter().map(|new| (instance_id(&new), Some(new))));
        }
    }

    /// Returns the completed update. An update with the full state lists no deletions.
    pub(super) fn finish(self, index: u64, cursor: String) -> Update {
        let Self { kind, merged, keys: changed, services } = self;
        let is_change = kind == UpdateKind::Change;
        let (mut keys, mut deleted_keys) = (Vec::new(), Vec::new());
        for (key, entry) in changed {
            match entry {
                Some(entry) => keys.push(entry),
                None => deleted_keys.extend(is_change.then_some(key)),
            }
        }
        let services = services.into_iter().map(|(name, service)| service.finish(name, !is_change));
        let services = services.filter(|service| is_change || !service.instances.is_empty()).collect();
        Update { kind, index, cursor, merged, keys, deleted_keys, services }
    }
}

impl PartialServiceChange {
    fn finish(self, name: String, is_full_state: bool) -> ServiceChange {
        let mut change = ServiceChange::default();
        (change.name, change.complete) = (name, self.complete || is_full_state);
        for (id, instance) in self.instances {
            match instance {
                Some(instance) => change.instances.push(instance),
                None if change.complete => {}
                None => {
                    let mut removed = RemovedInstance::default();
                    (removed.node, removed.id) = id;
                    change.removed.push(removed);
                }
            }
        }
        change
    }
}
