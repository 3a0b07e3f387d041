//! Registration and deregistration of services and checks.

use super::capacity::OmittedChecks;
use super::change::Change;
use super::check_settings::OwnLimits;
use super::definition::{
    self, ScriptAuthor, StatusSource, ValidService, status_source, validate_check, validate_service,
};
use super::evidence::Evidence;
use super::ownership::require_distinct_checks;
use super::persisted::{CHECKS, SERVICES, StateFileChange, delete, persist_registered, persist_service};
use super::registry::{Check, Origin, Service};
use super::repeats::Thresholds;
use super::schedule::Due;
use super::size::{ServiceSize, Size};
use super::sync::{Deregistered, Item};
use super::{RegistrationEvent, Registrations, RegistrationsOutput};
use crate::api::agent::{CheckDefinition, ServiceDefinition};
use crate::api::health::{CRITICAL, SERF_CHECK_ID, SERVER_SERVICE};
use crate::api::{Error, catalog};
use crate::case::same_name;
use crate::time::{Duration, Instant};

/// The policy for choosing a check's initial status when the check is registered again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InitialStatus {
    /// Keeps the check's old status if it is a real result, from a status update or from running the check. Otherwise
    /// uses the status in the new definition.
    KeepResult,
    /// Always keeps the old status.
    KeepAny,
}

impl Registrations {
    /// Registers a service and its checks, replacing any service with the same ID. Returns the state files to write.
    ///
    /// The service's existing checks stay registered, even if the new definition omits them. Checks that are defined
    /// again keep their status.
    ///
    /// # Errors
    ///
    /// Returns [`Error::BadDefinition`] if the definition is invalid or has the ID of another owner's check, or
    /// [`Error::Busy`] if there are too many services or checks.
    pub fn register_service(
        &mut self,
        now: Instant,
        definition: &ServiceDefinition,
    ) -> Result<Vec<StateFileChange>, Error> {
        let change = self.apply_service(now, definition)?;
        Ok(self.ordered_files(&change))
    }

    /// Performs [`Self::register_service`] in memory.
    pub(crate) fn apply_service(&mut self, now: Instant, definition: &ServiceDefinition) -> Result<Change, Error> {
        let mut valid = validate_service(definition, &self.options, Origin::Client)?;
        require_distinct_checks(&valid.checks)?;
        self.require_same_owners(&valid.checks)?;
        self.admit_scripts(&mut valid.checks)?;
        self.check_capacity_for_service(&valid, OmittedChecks::Stay)?;
        Ok(self.accept_service(now, valid))
    }

    fn accept_service(&mut self, now: Instant, valid: ValidService) -> Change {
        let mut change = Change::default();
        change.set_service(&valid.service.id, persist_service(&valid.service));
        change.discard_update(self.registry.service(&valid.service.id));
        for check in &valid.checks {
            change.set_check(&check.id, &check.service_id, self.registry.check(&check.id), persist_registered(check));
        }
        self.put_service(now, valid, Origin::Client);
        change
    }

    /// Returns the checks that a client's service definition would register, with their IDs filled in. Returns an empty
    /// list if the definition is invalid.
    pub(crate) fn checks_defined_by(&self, definition: &ServiceDefinition) -> Vec<CheckDefinition> {
        validate_service(definition, &self.options, Origin::Client).map_or_default(|valid| valid.checks)
    }

    /// Registers a service and deregisters any of its checks that the definition omits. Maintenance mode is preserved.
    ///
    /// # Errors
    /// Fails in the same cases as [`register_service`](Self::register_service).
    pub fn replace_service(
        &mut self,
        now: Instant,
        definition: &ServiceDefinition,
    ) -> Result<Vec<StateFileChange>, Error> {
        let change = self.apply_replacement(now, definition)?;
        Ok(self.ordered_files(&change))
    }

    /// Performs [`Self::replace_service`] in memory.
    pub(crate) fn apply_replacement(&mut self, now: Instant, definition: &ServiceDefinition) -> Result<Change, Error> {
        let mut valid = validate_service(definition, &self.options, Origin::Client)?;
        require_distinct_checks(&valid.checks)?;
        self.require_same_owners(&valid.checks)?;
        self.admit_scripts(&mut valid.checks)?;
        self.check_capacity_for_service(&valid, OmittedChecks::Go)?;

        let mut change = self.accept_service(now, valid.clone());
        let ValidService { service, checks } = valid;
        let all = self.registry.checks_of(&service.id).filter_map(|id| self.registry.check(id));
        let others = all
            .filter(|old| old.source != StatusSource::Maintenance && checks.iter().all(|new| new.id != old.entry.id));
        for id in others.map(|old| old.entry.id.clone()).collect::<Vec<_>>() {
            self.remove_check(&id, &mut change);
        }
        Ok(change)
    }

    /// Deregisters a service and its checks, both locally and in the catalog. An unknown service is not an error,
    /// because the catalog may still have it. Returns the state files to delete.
    ///
    /// # Errors
    /// Fails if the ID is empty.
    pub fn deregister_service(&mut self, id: &str) -> Result<Vec<StateFileChange>, Error> {
        let change = self.apply_service_removal(id)?;
        Ok(self.ordered_files(&change))
    }

    /// Performs [`Self::deregister_service`] in memory.
    pub(crate) fn apply_service_removal(&mut self, id: &str) -> Result<Change, Error> {
        if id.is_empty() {
            return Err(Error::MissingServiceId);
        }

        let mut change = Change::default();
        self.remove_service(id, &mut change);
        Ok(change)
    }

    /// Registers a check, replacing its owner's check with the same ID. Returns the state files to write.
    ///
    /// # Errors
    /// Returns [`Error::BadDefinition`] if the definition is invalid or has the ID of another owner's check,
    /// [`Error::NoSuchService`] if its service is not registered, or [`Error::Busy`] if there are too many checks.
    pub fn register_check(
        &mut self,
        now: Instant,
        definition: &CheckDefinition,
    ) -> Result<Vec<StateFileChange>, Error> {
        let change = self.apply_check(now, definition)?;
        Ok(self.ordered_files(&change))
    }

    /// Performs [`Self::register_check`] in memory.
    pub(crate) fn apply_check(&mut self, now: Instant, definition: &CheckDefinition) -> Result<Change, Error> {
        let mut check = validate_check(definition, &self.options, Origin::Client)?;
        self.admit_scripts(std::slice::from_mut(&mut check))?;
        if !check.service_id.is_empty() && self.registry.service(&check.service_id).is_none() {
            return Err(Error::NoSuchService(check.service_id));
        }
        self.require_same_owners(std::slice::from_ref(&check))?;
        self.check_capacity_for_check(&check)?;

        let mut change = Change::default();
        change.set_check(&check.id, &check.service_id, self.registry.check(&check.id), persist_registered(&check));
        self.put_check(now, check, Origin::Client, InitialStatus::KeepResult);
        Ok(change)
    }

    /// Deregisters a check, both locally and in the catalog. An unknown check is not an error, because the catalog may
    /// still have it. Returns the state files to delete.
    ///
    /// # Errors
    /// Fails if the ID is empty.
    pub fn deregister_check(&mut self, id: &str) -> Result<Vec<StateFileChange>, Error> {
        let change = self.apply_check_removal(id)?;
        Ok(self.ordered_files(&change))
    }

    /// Performs [`Self::deregister_check`] in memory.
    pub(crate) fn apply_check_removal(&mut self, id: &str) -> Result<Change, Error> {
        if id.is_empty() {
            return Err(Error::MissingCheckId);
        }

        let mut change = Change::default();
        self.remove_check(id, &mut change);
        Ok(change)
    }

    pub(super) fn put_service(&mut self, now: Instant, valid: ValidService, origin: Origin) {
        self.are_aliases_stale = true;
        let token = valid.service.token.clone();
        let configured = (origin == Origin::File).then(|| Box::new(valid.service.clone()));
        let size = ServiceSize::new(&valid.service);
        let entry = definition::catalog_entry(&self.node.name, valid.service);
        let (id, name) = (entry.id.clone(), entry.name.clone());
        self.changed_services.insert(id.clone());
        self.registry.put_service(Service { entry, token, origin, configured, size, updated: None });
        self.sync.touch(Item::Service(id.clone()));
        for check in valid.checks {
            self.put_check(now, check, origin, InitialStatus::KeepAny);
        }
        // Each check stores the name of its service, which may have changed.
        let others: Vec<_> = self.registry.checks_of(&id).cloned().collect();
        for check in others {
            let Some(found) = self.registry.check_mut(&check) else { continue };
            if found.entry.service_name != name {
                found.entry.service_name.clone_from(&name);
                self.sync.touch(Item::Check(check));
            }
        }
    }

    /// Registers a check. The definition must be valid, and its service must exist.
    pub(super) fn put_check(
        &mut self,
        now: Instant,
        definition: CheckDefinition,
        origin: Origin,
        initial: InitialStatus,
    ) {
        let Some(source) = status_source(&definition, &self.options) else { return };
        if definition::named_kinds(&definition) > 1 {
            self.notify(RegistrationEvent::SeveralKinds { check: definition.id.clone() });
        }
        let deregister_after = definition::deregister_after(&definition, &self.options);
        let limits = OwnLimits::new(&definition, &source);
        let script_author = ScriptAuthor::of(&definition, &self.options, origin);
        let repeats = Thresholds::of(&definition.options());
        let configured = (origin == Origin::File).then(|| Box::new(definition.clone()));
        let size = Size::from_definition(&definition);
        let CheckDefinition { id, name, notes, service_id, status, token, .. } = definition;
        let status = if status.is_empty() { CRITICAL.to_owned() } else { status };
        let entry = catalog::Check { id, name, notes, service_id, status, ..catalog::Check::default() };
        self.begin_check(
            now,
            Check {
                entry,
                token,
                origin,
                configured,
                size,
                source,
                script_author,
                has_result: false,
                critical_since: None,
                deregister_after,
                persisted_at: None,
                is_persisted: false,
                limits,
                repeats,
                evidence: Evidence::default(),
                awaits_first_result: true,
                is_status_reported: false,
            },
            initial,
        );
    }

    /// Registers and schedules a check, replacing any check with the same ID.
    pub(super) fn begin_check(&mut self, now: Instant, mut check: Check, initial: InitialStatus) {
        check.entry.node.clone_from(&self.node.name);
        check.source.name().clone_into(&mut check.entry.kind);
        let service = self.registry.service(&check.entry.service_id);
        check.entry.service_name = service.map_or_else(String::new, |service| service.entry.name.clone());
        let id = check.entry.id.clone();
        let old = self.registry.remove_check(&id);
        check.is_status_reported |= old.as_ref().is_some_and(|old| old.is_status_reported);
        if let Some(old) = &old
            && (old.has_result || initial == InitialStatus::KeepAny)
        {
            check.entry.status.clone_from(&old.entry.status);
            check.entry.output.clone_from(&old.entry.output);
            check.has_result = old.has_result;
            check.persisted_at = old.persisted_at;
        }
        check.is_persisted = old.as_ref().is_some_and(|old| old.is_persisted);
        if check.entry.status == CRITICAL {
            check.critical_since = Some(now);
        }
        let is_same_source = old.as_ref().is_some_and(|old| old.source == check.source);
        if let Some(old) = old.as_ref().filter(|_| is_same_source) {
            check.repeats.resume_from(&old.repeats);
            check.evidence = old.evidence;
        }
        check.awaits_first_result = !is_same_source || old.as_ref().is_none_or(|old| old.awaits_first_result);
        if old.is_some() && (!is_same_source || !matches!(check.source, StatusSource::Run(_))) {
            self.cancel_check(&id);
        }
        if !is_same_source || matches!(check.source, StatusSource::Ttl(_)) {
            self.release(&id);
        }
        if matches!(check.source, StatusSource::Ttl(_)) {
            // A registration restarts the TTL, and a restart of the agent must find the new deadline.
            // While a removal is queued, the disk may still have an earlier check with this ID, which needs a status too.
            if check.is_persisted || check.entry.status != CRITICAL || self.writer.delays_check(&id) {
                check.persisted_at = Some(now);
                check.is_persisted = true;
                self.unsaved_states.insert(id.clone());
            }
        }
        match &check.source {
            // Keep the existing schedule. Otherwise a client that keeps re-registering a service would prevent its
            // checks from ever running.
            StatusSource::Run(_) if is_same_source => {}
            StatusSource::Run(plan) => {
                let first = now + self.rng.duration(Duration::ZERO, plan.interval);
                self.schedule.set(Due::Run(id.clone()), first);
            }
            StatusSource::Ttl(ttl) => self.schedule.set(Due::Expiry(id.clone()), now + *ttl),
            StatusSource::Alias(_) | StatusSource::Maintenance | StatusSource::Unreadable => {}
        }
        if check.deregister_after.is_some() && !self.schedule.is_set(&Due::Reap) {
            self.schedule.set(Due::Reap, now + self.options.reap_interval);
        }
        let item = Item::Check(id.clone());
        let former = old
            .as_ref()
            .map(|old| &old.entry.service_id)
            .or_else(|| self.sync.deregistered(&item).map(|it| &it.service));
        if former.is_some_and(|former| !same_name(former, &check.entry.service_id)) {
            self.sync.moved.insert(item);
        }
        self.registry.put_check(check);
        self.are_aliases_stale = true;
        self.schedule.clear(&Due::Output(id.clone()));
        self.sync.touch(Item::Check(id));
    }

    /// Cancels a check's scheduled events and any run in progress.
    pub(super) fn cancel_check(&mut self, check: &str) {
        self.first_runs.finish(check);
        if let Some(run) = self.schedule.cancel(check) {
            self.outputs.push_back(RegistrationsOutput::CancelCheck(run).into());
        }
    }

    pub(super) fn remove_service(&mut self, id: &str, change: &mut Change) {
        change.items.insert(Item::Service(id.to_owned()));
        let service = self.registry.remove_service(id);
        self.changed_services.insert(id.to_owned());
        change.discard_update(service.as_ref());
        self.are_aliases_stale = true;
        if service.is_none() && same_name(id, SERVER_SERVICE) {
            return;
        }
        let checks: Vec<_> = self.registry.checks_of(id).cloned().collect();
        for check in checks {
            self.remove_check(&check, change);
        }
        if service.as_ref().is_some_and(|service| service.origin == Origin::Client) {
            change.set_service(id, delete(SERVICES, id));
        }
        let item = Item::Service(id.to_owned());
        let deregistered = service.map(|service| self.deregistration(&item, &service.token, service.origin));
        self.sync.mark_deregistered(item, deregistered.unwrap_or_default());
    }

    pub(super) fn remove_check(&mut self, id: &str, change: &mut Change) {
        change.items.insert(Item::Check(id.to_owned()));
        let check = self.registry.remove_check(id);
        self.release(id);
        if check.is_none() && same_name(id, SERF_CHECK_ID) {
            return;
        }
        self.cancel_check(id);
        self.are_aliases_stale = true;
        self.unsaved_states.remove(id);
        let (item, mut deregistered) = (Item::Check(id.to_owned()), Deregistered::default());
        if self.take_unreadable(id).is_some() {
            change.set_check(id, "", None, delete(CHECKS, id));
        }
        if let Some(check) = check {
            self.state_files.forget(id);
            change.delete_check(&check);
            deregistered = self.deregistration(&item, &check.token, check.origin);
            deregistered.service = check.entry.service_id;
        }
        if same_name(id, SERF_CHECK_ID) {
            // The servers own the `serfHealth` row and repair it. Deleting the row would end the node's sessions.
            self.sync.settle(&item);
        } else {
            self.sync.mark_deregistered(item, deregistered);
        }
    }

    /// Creates the `Deregistered` record for a service or check. The record determines which token is used to remove
    /// the item from the catalog.
    ///
    /// A registration is *confirmed* once the agent has written it to the catalog, or has found it there during
    /// anti-entropy. An unconfirmed item must be removed with its own token, not the agent's token. Otherwise a client
    /// could delete another service's row by registering that row's ID and then deregistering it.
    fn deregistration(&self, item: &Item, token: &str, origin: Origin) -> Deregistered {
        let token = self.tokens.of(token, origin).to_owned();
        Deregistered { token, uses_own_token: self.sync.may_be_foreign(item), service: String::new() }
    }
}
