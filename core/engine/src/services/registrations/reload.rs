//! Applies new service and check definitions when the configuration files are reloaded.

use std::collections::BTreeSet;

use super::Registrations;
use super::change::Change;
use super::definition::{ValidService, validate_check, validate_service};
use super::ownership::require_unique_ids;
use super::persisted::{SERVICES, StateFileChange, delete};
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
    /// exist keep their status, and an unchanged definition has no effect. Returns the state files to delete.
    ///
    /// # Errors
    /// Fails without a change if a definition is invalid, if an ID is repeated, or if a check has the ID of a client's
    /// check with another owner.
    pub fn reload(&mut self, now: Instant, definitions: &Definitions) -> Result<Vec<StateFileChange>, Error> {
        let change = self.apply_reload(now, definitions)?;
        Ok(self.ordered_files(&change))
    }

    /// Performs [`Self::reload`] in memory.
    pub(crate) fn apply_reload(&mut self, now: Instant, definitions: &Definitions) -> Result<Change, Error> {
        let (services, checks) = self.validate(definitions, &self.options)?;
        let mut change = Change::default();
        let named: BTreeSet<_> = services.iter().map(|valid| &valid.service.id).collect();
        for id in self.undefined(self.registry.services().values().map(|it| (&it.entry.id, it.origin)), &named) {
            self.remove_service(&id, &mut change);
        }
        let named: BTreeSet<_> =
            services.iter().flat_map(|valid| &valid.checks).chain(&checks).map(|check| &check.id).collect();
        for id in self.undefined(self.registry.checks().values().map(|it| (&it.entry.id, it.origin)), &named) {
            self.remove_check(&id, &mut change);
        }

        for ValidService { service, checks } in services {
            let old = self.registry.service(&service.id);
            if old.is_some_and(|old| old.origin == Origin::Client) {
                change.set_service(&service.id, delete(SERVICES, &service.id));
            }
            // Registering the service again would undo its updates, and the tags that `enable_tag_override` protects.
            if old.and_then(|old| old.configured.as_deref()) != Some(&service) {
                change.discard_update(old);
                self.put_service(now, ValidService { service, checks: Vec::new() }, Origin::File);
            }
            for check in checks {
                self.reload_check(now, check, &mut change);
            }
        }
        for check in checks {
            self.reload_check(now, check, &mut change);
        }
        Ok(change)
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
        require_unique_ids(&services, &checks)?;
        let mut ids: BTreeSet<_> = services.iter().map(|valid| &valid.service.id).collect();
        let clients = self.registry.services().values().filter(|service| service.origin == Origin::Client);
        ids.extend(clients.map(|service| &service.entry.id));
        if let Some(orphan) =
            checks.iter().find(|check| !check.service_id.is_empty() && !ids.contains(&check.service_id))
        {
            return Err(Error::NoSuchService(orphan.service_id.clone()));
        }
        for check in services.iter().flat_map(|valid| &valid.checks).chain(&checks) {
            self.require_no_client_check(check, &ids)?;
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

    /// Registers a check from the configuration files, unless it is unchanged.
    fn reload_check(&mut self, now: Instant, check: CheckDefinition, change: &mut Change) {
        match self.registry.check(&check.id) {
            // Registering the check again would extend the TTL of a dead service.
            Some(old) if old.configured.as_deref() == Some(&check) => return,
            Some(old) => change.delete_definition(old),
            None => {}
        }
        self.put_check(now, check, Origin::File, InitialStatus::KeepAny);
    }
}
