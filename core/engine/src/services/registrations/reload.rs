//! Applies new service and check definitions when the configuration files are reloaded.

use std::collections::BTreeSet;

use super::Registrations;
use super::definition::{ValidService, validate_check, validate_service};
use super::persisted::{CHECKS, SERVICES, StateFileChange, delete};
use super::register::InitialStatus;
use super::registry::Origin;
use crate::api::Error;
use crate::api::agent::{CheckDefinition, Definitions, Execution};
use crate::config;
use crate::error::Busy;
use crate::time::Instant;

impl Registrations {
    /// Replaces the definitions from the configuration files, and deregisters the services and checks that were removed
    /// from the files. A definition in the files replaces a client's registration with the same ID. Checks that still
    /// exist keep their status. Returns the state files to delete.
    ///
    /// # Errors
    /// Returns the error of the first invalid definition, and leaves the registrations unchanged.
    pub fn reload(&mut self, now: Instant, definitions: &Definitions) -> Result<Vec<StateFileChange>, Error> {
        let (services, checks) = self.validate(definitions, &self.options)?;
        let mut changes = Vec::new();
        let named: BTreeSet<_> = services.iter().map(|valid| &valid.service.id).collect();
        for id in self.undefined(self.registry.services().values().map(|it| (&it.entry.id, it.origin)), &named) {
            changes.extend(self.remove_service(&id));
        }
        let named: BTreeSet<_> =
            services.iter().flat_map(|valid| &valid.checks).chain(&checks).map(|check| &check.id).collect();
        for id in self.undefined(self.registry.checks().values().map(|it| (&it.entry.id, it.origin)), &named) {
            changes.extend(self.remove_check(&id));
        }
        for valid in services {
            if self.registry.service(&valid.service.id).is_some_and(|service| service.origin == Origin::Client) {
                changes.push(delete(SERVICES, &valid.service.id));
            }
            changes.extend(valid.checks.iter().filter_map(|check| self.replace_client_check(check)));
            self.put_service(now, valid, Origin::File);
        }
        for check in checks {
            changes.extend(self.replace_client_check(&check));
            self.put_check(now, check, Origin::File, InitialStatus::KeepAny);
        }
        Ok(changes)
    }

    /// Applies new settings for script checks, and stops the scripts that they forbid. Fails without a change if `next`
    /// would be invalid under these settings.
    pub(crate) fn reconfigure(
        &mut self,
        now: Instant,
        execution: Option<Execution>,
        next: Option<&Definitions>,
    ) -> Result<(), Error> {
        let mut options = self.options.clone();
        if let Some(execution) = execution {
            options.script_checks = execution.script_checks;
            options.api_scripts = execution.api_scripts;
        }
        if let Some(definitions) = next {
            self.validate(definitions, &options)?;
        }
        if options == self.options {
            return Ok(());
        }
        self.options = options;
        let forbidden = self.registry.checks().keys().filter(|id| self.script_refusal(id).is_some());
        for id in forbidden.cloned().collect::<Vec<_>>() {
            self.cancel_check(&id);
            self.schedule.ready(id, now);
        }
        Ok(())
    }

    /// Validates all definitions, both individually and in combination with the registrations from clients.
    fn validate(
        &self,
        definitions: &Definitions,
        options: &config::Local,
    ) -> Result<(Vec<ValidService>, Vec<CheckDefinition>), Error> {
        let services: Vec<_> = definitions
            .services
            .iter()
            .map(|it| validate_service(it, options, Origin::File))
            .collect::<Result<_, _>>()?;
        let checks: Vec<_> =
            definitions.checks.iter().map(|it| validate_check(it, options, Origin::File)).collect::<Result<_, _>>()?;
        let mut ids: BTreeSet<_> = services.iter().map(|valid| &valid.service.id).collect();
        let clients = self.registry.services().values().filter(|service| service.origin == Origin::Client);
        ids.extend(clients.map(|service| &service.entry.id));
        if let Some(orphan) =
            checks.iter().find(|check| !check.service_id.is_empty() && !ids.contains(&check.service_id))
        {
            return Err(Error::NoSuchService(orphan.service_id.clone()));
        }
        if ids.len() > self.options.services {
            return Err(Error::Busy { what: Busy::Services, limit: self.options.services as u64 });
        }
        let defined = services.iter().map(|valid| valid.checks.len()).sum::<usize>() + checks.len();
        let clients = self.registry.checks().values().filter(|check| check.origin == Origin::Client).count();
        if defined + clients > self.options.checks {
            return Err(Error::Busy { what: Busy::Checks, limit: self.options.checks as u64 });
        }
        Ok((services, checks))
    }

    /// Returns the IDs in `all` that came from a configuration file but are no longer defined there. `named` holds the
    /// IDs that the files define now.
    fn undefined<'a>(&self, all: impl Iterator<Item = (&'a String, Origin)>, named: &BTreeSet<&String>) -> Vec<String> {
        all.filter(|(id, origin)| *origin == Origin::File && !named.contains(id)).map(|(id, _)| id.clone()).collect()
    }

    /// Handles a `check` from the configuration that replaces a client-registered check with the same ID. Returns an
    /// operation that deletes the old check's state file, which the caller must apply. Returns `None` if no client has
    /// registered that ID.
    fn replace_client_check(&self, check: &CheckDefinition) -> Option<StateFileChange> {
        let old = self.registry.check(&check.id)?;
        (old.origin == Origin::Client).then(|| delete(CHECKS, &check.id))
    }
}
