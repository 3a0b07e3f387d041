//! Orders the file operations of one change, so that an interruption never makes a service look healthier than both its
//! old and its new state.
//!
//! | step | a restart after a part of the step finds |
//! |---|---|
//! | 1. delete the files of removed services | checks without a service, which are discarded |
//! | 2. store the statuses of TTL checks | the old definitions, so a new definition never meets an old status |
//! | 3. write the checks, those with the worst status last | the worst of the old checks, or all new checks |
//! | 4. write the services, and write or delete their updates | all new checks |
//! | 5. delete the files of removed checks | all new checks, and some old ones |
//! | 6. delete the statuses of removed checks | statuses without a check, which are discarded |

use std::collections::{BTreeMap, BTreeSet};

use super::Registrations;
use super::persisted::{CHECKS, STATES, StateFileChange, UPDATES, delete};
use super::registry::{Check, Origin, Service};
use super::state_files::Severity;
use super::sync::Item;

/// The effect of one or more requests on the files of services and checks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Change {
    /// The services and checks whose earlier changes must be stored first. The empty service ID stands for the node.
    pub(super) items: BTreeSet<Item>,
    services: BTreeMap<String, StateFileChange>,
    updates: BTreeMap<String, StateFileChange>,
    checks: BTreeMap<String, CheckFile>,
    /// The IDs of the removed checks that may have a stored status.
    removed_states: BTreeSet<String>,
}

#[derive(Clone, Debug)]
struct CheckFile {
    file: StateFileChange,
    /// The old status and whether it was a real result, or `None` for a new check.
    old_status: Option<(Severity, bool)>,
}

impl Change {
    /// Records a write or deletion of a service's file.
    pub(super) fn set_service(&mut self, id: &str, file: StateFileChange) {
        self.items.insert(Item::Service(id.to_owned()));
        self.services.insert(id.to_owned(), file);
    }

    /// Records a write or deletion of the file with the updates of a service from a configuration file.
    pub(super) fn set_update(&mut self, id: &str, file: StateFileChange) {
        self.items.insert(Item::Service(id.to_owned()));
        self.updates.insert(id.to_owned(), file);
    }

    /// Records the deletion of the stored updates of a service that is being replaced or removed.
    pub(super) fn discard_update(&mut self, old: Option<&Service>) {
        if let Some(old) = old.filter(|old| old.origin == Origin::File && old.updated.is_some()) {
            self.set_update(&old.entry.id, delete(UPDATES, &old.entry.id));
        }
    }

    /// Records a write or deletion of the file of a check of `service`. `old` is the check that has had the ID so far.
    pub(super) fn set_check(&mut self, id: &str, service: &str, old: Option<&Check>, file: StateFileChange) {
        self.items.extend([Item::Check(id.to_owned()), Item::Service(service.to_owned())]);
        // A check that moves also changes the health of its former service.
        self.items.extend(old.map(|old| Item::Service(old.entry.service_id.clone())));

        let old_status = old.map(|old| (Severity::new(&old.entry.status), old.has_result));
        self.checks.insert(id.to_owned(), CheckFile { file, old_status });
    }

    /// Records the deletion of a check's definition, if a client has registered the check.
    pub(super) fn delete_definition(&mut self, check: &Check) {
        if check.origin == Origin::Client {
            self.set_check(&check.entry.id, &check.entry.service_id, Some(check), delete(CHECKS, &check.entry.id));
        }
    }

    /// Records the deletion of all files of a check.
    pub(super) fn delete_check(&mut self, check: &Check) {
        self.delete_definition(check);
        if check.is_persisted {
            self.removed_states.insert(check.entry.id.clone());
        }
    }

    pub(super) fn has_files(&self) -> bool {
        !self.services.is_empty()
            || !self.updates.is_empty()
            || !self.checks.is_empty()
            || !self.removed_states.is_empty()
    }

    /// Returns whether both changes can be stored as one. Checks that have moved between services may have no safe order
    /// other than that of the requests.
    pub(super) fn can_merge(&self, later: &Self) -> bool {
        self.items.union(&later.items).filter(|item| matches!(item, Item::Service(_))).count() <= 1
    }

    pub(super) fn merge(&mut self, later: Self) {
        self.items.extend(later.items);
        self.services.extend(later.services);
        self.updates.extend(later.updates);
        self.removed_states.extend(later.removed_states);
        for (id, mut check) in later.checks {
            // The disk may still have the check from before both changes.
            if let Some(earlier) = self.checks.get(&id) {
                check.old_status = earlier.old_status;
            }
            self.checks.insert(id, check);
        }
    }
}

impl Registrations {
    /// Returns the file operations of a change, which must begin now and become durable in this order.
    ///
    /// The statuses come from memory, because a check may have been updated while the change was queued.
    pub(super) fn ordered_files(&mut self, change: &Change) -> Vec<StateFileChange> {
        let (services, removed_services): (Vec<_>, Vec<_>) =
            change.services.values().cloned().partition(|file| file.content.is_some());
        let (mut checks, removed_checks): (Vec<_>, Vec<_>) =
            change.checks.iter().partition(|(_, check)| check.file.content.is_some());
        checks.sort_by_key(|(_, check)| check.old_status);

        let mut files = removed_services;
        files.extend(checks.iter().filter_map(|(id, _)| self.state_for_registration(id)));
        files.extend(checks.iter().map(|(_, check)| check.file.clone()));
        files.extend(services);
        files.extend(change.updates.values().cloned());
        files.extend(removed_checks.iter().map(|(_, check)| check.file.clone()));

        for id in &change.removed_states {
            // A later check with the same ID may have taken over the file.
            if !self.registry.check(id).is_some_and(|check| check.is_persisted) {
                self.state_files.forget(id);
                files.push(delete(STATES, id));
            }
        }
        files
    }
}
