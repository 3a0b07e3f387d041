//! Tracks the services whose state files may be missing from the disk or outdated.
//!
//! A registration takes effect before its file is written, and stays in effect if the disk is full. A restart discards
//! the checks of a service that has no file. A check's write therefore repeats the service's file until one write of
//! that file has succeeded.
//!
//! A failed write also skips the deletions behind it, so the checks that a replacement omitted would return after a
//! restart. The next change of the service's file repeats those deletions. They cannot go first, because the old
//! service could then return without any check.

use std::collections::BTreeMap;

use super::Registrations;
use super::persisted::{CHECKS, SERVICES, StateFileChange, file_name};
use crate::disk::file::JobOutcome;
use crate::id::Ticket;

/// The changes to services' files that are pending or have failed.
#[derive(Debug, Default)]
pub(super) struct UnsavedServices {
    /// The latest write of each service file, by file name.
    files: BTreeMap<String, UnsavedFile>,
    /// The deletions of omitted checks, by file name. There are at most as many as the agent can have checks.
    deletions: BTreeMap<String, Deletion>,
}

#[derive(Debug)]
struct Deletion {
    /// The file name of the check's service.
    service: String,
    /// The call that started the latest attempt.
    ticket: Ticket,
}

#[derive(Debug)]
struct UnsavedFile {
    change: StateFileChange,
    /// The call that started the latest write.
    ticket: Ticket,
}

impl UnsavedServices {
    /// Forgets the file of a service that was replaced or removed.
    pub(super) fn forget(&mut self, id: &str) {
        if !self.files.is_empty() {
            self.files.remove(&file_name(SERVICES, id));
        }
    }

    /// Returns whether the file of an unregistered check may still be on the disk.
    pub(super) fn has_leftover(&self, check: &str) -> bool {
        !self.deletions.is_empty() && self.deletions.contains_key(&file_name(CHECKS, check))
    }

    /// Appends the unfinished deletions of the service whose file `changes` contains, and records the new deletions.
    fn repeat_deletions(&mut self, ticket: Ticket, changes: &mut Vec<StateFileChange>, limit: usize) {
        for change in changes.iter() {
            self.deletions.remove(&change.name);
        }
        let Some(service) = changes.iter().find(|change| change.name.starts_with(SERVICES)) else { return };
        let service = service.name.clone();

        let mut repeated = Vec::new();
        for (name, deletion) in self.deletions.iter_mut().filter(|(_, deletion)| deletion.service == service) {
            deletion.ticket = ticket;
            repeated.push(StateFileChange { name: name.clone(), content: None });
        }

        // At the limit, the earlier deletions stay. The later ones concern checks that a full disk has not stored.
        let new = changes.iter().filter(|change| change.content.is_none() && change.name.starts_with(CHECKS));
        for change in new.take(limit.saturating_sub(self.deletions.len())) {
            self.deletions.insert(change.name.clone(), Deletion { service: service.clone(), ticket });
        }
        changes.extend(repeated);
    }
}

impl Registrations {
    /// Records that a call writes `changes`, and returns the changes to write. They begin with the file of
    /// `required_service` if that file may be missing, and end with the service's unfinished deletions.
    pub(crate) fn begin_write(
        &mut self,
        ticket: Ticket,
        required_service: Option<&str>,
        mut changes: Vec<StateFileChange>,
    ) -> Vec<StateFileChange> {
        let files = &mut self.unsaved_services.files;
        if let Some(file) = required_service.and_then(|id| files.get(&file_name(SERVICES, id))) {
            changes.insert(0, file.change.clone());
        }

        for change in &changes {
            if change.name.starts_with(SERVICES) && change.content.is_some() {
                files.insert(change.name.clone(), UnsavedFile { change: change.clone(), ticket });
            }
        }

        self.unsaved_services.repeat_deletions(ticket, &mut changes, self.options.checks);
        changes
    }

    /// Records the outcome of a call's write.
    pub(crate) fn finish_write(&mut self, ticket: Ticket, outcome: JobOutcome) {
        if outcome == JobOutcome::Done {
            self.unsaved_services.files.retain(|_, file| file.ticket != ticket);
            self.unsaved_services.deletions.retain(|_, deletion| deletion.ticket != ticket);
        }
    }
}
