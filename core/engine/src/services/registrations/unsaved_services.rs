//! Tracks the services whose state files may be missing from the disk.
//!
//! A registration takes effect before its file is written, and stays in effect if the disk is full. A restart discards
//! the checks of a service that has no file. A check's write therefore repeats the service's file until one write of
//! that file has succeeded.

use std::collections::BTreeMap;

use super::Registrations;
use super::persisted::{SERVICES, StateFileChange, file_name};
use crate::disk::file::JobOutcome;
use crate::id::Ticket;

/// The service files whose latest write is pending or has failed, by file name.
#[derive(Debug, Default)]
pub(super) struct UnsavedServices(BTreeMap<String, UnsavedFile>);

#[derive(Debug)]
struct UnsavedFile {
    change: StateFileChange,
    /// The call that started the latest write.
    ticket: Ticket,
}

impl UnsavedServices {
    /// Forgets the file of a service that was replaced or removed.
    pub(super) fn forget(&mut self, id: &str) {
        if !self.0.is_empty() {
            self.0.remove(&file_name(SERVICES, id));
        }
    }
}

impl Registrations {
    /// Records that a call writes `changes`, and returns the changes to write. They begin with the file of
    /// `required_service` if that file may be missing.
    pub(crate) fn begin_write(
        &mut self,
        ticket: Ticket,
        required_service: Option<&str>,
        mut changes: Vec<StateFileChange>,
    ) -> Vec<StateFileChange> {
        let files = &mut self.unsaved_services.0;
        if let Some(file) = required_service.and_then(|id| files.get(&file_name(SERVICES, id))) {
            changes.insert(0, file.change.clone());
        }

        for change in &changes {
            if change.name.starts_with(SERVICES) && change.content.is_some() {
                files.insert(change.name.clone(), UnsavedFile { change: change.clone(), ticket });
            }
        }
        changes
    }

    /// Records the outcome of a call's write.
    pub(crate) fn finish_write(&mut self, ticket: Ticket, outcome: JobOutcome) {
        if outcome == JobOutcome::Done {
            self.unsaved_services.0.retain(|_, file| file.ticket != ticket);
        }
    }
}
