//! Updates of a registered service's tags, metadata and weights.

use super::Registrations;
use super::capacity::OmittedChecks;
use super::change::Change;
use super::definition::validate_service;
use super::persisted::persist_service;
use super::registry::{Origin, Service};
use super::sync::Item;
use crate::api::agent::ServiceDefinition;
use crate::api::{Error, ServiceUpdate};
use crate::time::Instant;

impl Registrations {
    /// Registers the service `id` again with an update, in memory. Its checks are untouched, and so is its token unless
    /// `new_token` is given.
    ///
    /// A service from a configuration file stays one, so the next reload or restart undoes the update. As a stored
    /// registration, the service would outlive its removal from the file, without its checks.
    pub(crate) fn apply_update(
        &mut self,
        now: Instant,
        id: &str,
        update: &ServiceUpdate,
        new_token: Option<&str>,
    ) -> Result<Change, Error> {
        let old = self.registry.service(id).ok_or_else(|| Error::ServiceNotRegistered(id.to_owned()))?;
        let origin = old.origin;
        let mut definition = definition_of(old);
        if let Some(token) = new_token {
            token.clone_into(&mut definition.token);
        }
        update.apply_to(&mut definition)?;
        let valid = validate_service(&definition, &self.options, origin)?;
        self.check_capacity_for_service(&valid, OmittedChecks::Stay)?;

        let is_unpublished = self.sync.is_dirty(&Item::Service(id.to_owned()));
        let has_updated_tags = update.concerns_tags() || old.has_updated_tags && is_unpublished;
        if definition.enable_tag_override && !update.concerns_tags() && !is_unpublished {
            // The catalog may have newer tags, which the write must not undo.
            self.sync.compare_now(now);
        }

        let mut change = Change::default();
        if origin == Origin::Client {
            change.set_service(id, persist_service(&valid.service));
        }
        self.put_service(now, valid, origin);
        if let Some(service) = self.registry.service_mut(id) {
            service.has_updated_tags = has_updated_tags;
        }
        Ok(change)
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
