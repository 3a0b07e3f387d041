//! Replaces a check whose file is unreadable with a critical one, because its service would otherwise look healthy.
//!
//! The file's name is a hash of the check's ID. The agent tries the IDs that it generates itself, and later those in the
//! catalog. The replacement stays until a client registers or deregisters the check.

use super::definition::StatusSource;
use super::persisted::{CHECKS, file_name};
use super::register::InitialStatus;
use super::registry::Check;
use super::{NODE_MAINTENANCE, Registrations, maintenance};
use crate::api::catalog;
use crate::api::health::CRITICAL;
use crate::disk::state_file::FOLDER;
use crate::time::Instant;

impl Registrations {
    /// Replaces the unreadable checks that have a generated ID.
    pub(super) fn replace_generated_checks(&mut self, now: Instant) {
        if self.unreadable_checks.is_empty() {
            return;
        }

        self.replace_if_unreadable(now, NODE_MAINTENANCE, "");
        for service in self.registry.services().keys().cloned().collect::<Vec<_>>() {
            self.replace_if_unreadable(now, &maintenance::id_of(&service), &service);
            self.replace_if_unreadable(now, &format!("service:{service}"), &service);
            for id in (1..=self.options.checks).map(|number| format!("service:{service}:{number}")) {
                self.replace_if_unreadable(now, &id, &service);
                if self.registry.check(&id).is_none() {
                    break;
                }
            }
        }
    }

    /// Registers a critical check for `service`, if the file of the check `id` is unreadable.
    pub(super) fn replace_if_unreadable(&mut self, now: Instant, id: &str, service: &str) {
        let Some(file) = self.take_unreadable(id) else { return };
        let owner = self.registry.service(service);
        if self.registry.check(id).is_some() || owner.is_none() && !service.is_empty() {
            return;
        }

        let entry = catalog::Check {
            id: id.to_owned(),
            name: id.to_owned(),
            status: CRITICAL.to_owned(),
            output: format!("the check's definition in {file} cannot be read: register the check again"),
            service_id: service.to_owned(),
            ..catalog::Check::default()
        };
        let token = owner.map_or("", |owner| &owner.token);
        let check = Check::with_fixed_status(entry, token, StatusSource::Unreadable);
        self.begin_check(now, check, InitialStatus::KeepResult);
    }

    /// Forgets the unreadable file of a check. Returns the file's name, if there was such a file.
    pub(super) fn take_unreadable(&mut self, id: &str) -> Option<String> {
        if self.unreadable_checks.is_empty() {
            return None;
        }
        self.unreadable_checks.take(&format!("{FOLDER}{}", file_name(CHECKS, id)))
    }
}
