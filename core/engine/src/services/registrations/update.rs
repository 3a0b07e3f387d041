//! Updates of a registered service's tags, metadata and weights.

use super::Registrations;
use super::capacity::OmittedChecks;
use super::change::Change;
use super::definition::{ValidService, validate_service};
use super::persisted::{
    PersistedUpdate, StateFileChange, UPDATES, delete, fingerprint, persist_service, persist_update,
};
use super::registry::{Origin, Service, Updated};
use super::sync::{Item, Write, is_denial};
use super::tag_edits::TagEdits;
use crate::api::agent::ServiceDefinition;
use crate::api::{Error, ServiceUpdate};
use crate::time::Instant;

/// The token of an update's caller, and its use.
#[derive(Clone, Copy)]
pub(crate) enum CallerToken<'a> {
    /// The token replaces that of the service.
    Replaces(&'a str),
    /// The token is used only if the servers refuse that of the service, which may have been deleted.
    Spare(&'a str),
}

impl Registrations {
    /// Registers the service `id` again with an update, in memory. Its checks are untouched.
    ///
    /// A service from a configuration file stays one, and its update lasts as long as its definition is unchanged. As a
    /// stored registration, the service would outlive its removal from the file, without its checks.
    pub(crate) fn apply_update(
        &mut self,
        now: Instant,
        update: &ServiceUpdate,
        token: CallerToken<'_>,
    ) -> Result<Change, Error> {
        let id = update.id.as_str();
        let old = self.registry.service(id).ok_or_else(|| Error::ServiceNotRegistered(id.to_owned()))?;
        let origin = old.origin;
        let configured = old.configured.clone();
        let mut definition = definition_of(old);
        let mut spare_token = None;
        match token {
            CallerToken::Replaces(token) => token.clone_into(&mut definition.token),
            CallerToken::Spare(token) if token.is_empty() || token == old.token => {}
            CallerToken::Spare(token) => spare_token = Some(token.to_owned()),
        }
        update.apply_to(&mut definition)?;
        let valid = validate_service(&definition, &self.options, origin)?;
        self.check_capacity_for_service(&valid, OmittedChecks::Stay)?;

        let mut change = Change::default();
        if origin == Origin::Client {
            change.set_service(id, persist_service(&valid.service));
        }
        if let Some(configured) = &configured {
            change.set_update(id, persist_update(configured, &valid.service));
        }
        let tag_edits = self.unpublished_tag_edits(old).map(|edits| edits.followed_by(update));
        let needs_catalog_tags = matches!(tag_edits, Some(TagEdits::Single { .. }));
        self.put_updated(now, valid, origin, Updated { tag_edits, needs_catalog_tags, spare_token });
        if let Some(service) = self.registry.service_mut(id) {
            service.configured = configured;
        }
        Ok(change)
    }

    /// Applies a stored update to a service from the configuration files. If the service's definition has changed or is
    /// gone, returns the change that deletes the update.
    pub(super) fn restore_update(&mut self, now: Instant, update: PersistedUpdate) -> Option<StateFileChange> {
        let PersistedUpdate { base, service } = update;
        let id = service.id.clone();
        let configured = self.registry.service(&id).and_then(|old| old.configured.clone());
        if configured.as_deref().map(fingerprint) != Some(base) {
            return Some(delete(UPDATES, &id));
        }

        let valid = ValidService { service, checks: Vec::new() };
        self.put_updated(now, valid, Origin::File, Updated::default());
        self.registry.service_mut(&id)?.configured = configured;
        None
    }

    /// Returns the changes to a service's tags that the catalog lacks, or `None` without `enable_tag_override`.
    fn unpublished_tag_edits(&self, service: &Service) -> Option<TagEdits> {
        if !service.entry.enable_tag_override {
            return None;
        }
        if !self.sync.is_dirty(&Item::Service(service.entry.id.clone())) {
            return Some(TagEdits::NONE);
        }
        // Without edits, the unpublished change is a registration, whose tags must not be lost.
        Some(service.updated.as_ref().and_then(|updated| updated.tag_edits.clone()).unwrap_or(TagEdits::All))
    }

    fn put_updated(&mut self, now: Instant, valid: ValidService, origin: Origin, updated: Updated) {
        let id = valid.service.id.clone();
        self.put_service(now, valid, origin);
        if let Some(service) = self.registry.service_mut(&id) {
            service.updated = Some(Box::new(updated));
        }
    }

    /// Gives the service of a denied write its spare token. Returns whether the write should be repeated.
    pub(super) fn try_spare_token(&mut self, write: &Write, error: &Error) -> bool {
        let Some((Item::Service(id), _)) = write.items.first() else { return false };
        if write.registers
            && is_denial(error)
            && let Some(service) = self.registry.service_mut(id)
            && let Some(token) = service.updated.as_mut().and_then(|updated| updated.spare_token.take())
        {
            service.token = token;
            return true;
        }
        false
    }
}

/// Returns the definition of a registered service, without its checks.
fn definition_of(Service { entry, token, .. }: &Service) -> ServiceDefinition {
    ServiceDefinition {
        id: entry.id.clone(),
        name: entry.name.clone(),
        tags: entry.tags.clone(),
        address: entry.address.clone(),
        port: entry.port,
        enable_tag_override: entry.enable_tag_override,
        meta: entry.meta.clone(),
        checks: Vec::new(),
        token: token.clone(),
        details: entry.details.clone(),
    }
}
