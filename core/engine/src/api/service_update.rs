//! A change to the tags, metadata or weights of a service that is registered with the agent.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::agent::ServiceDefinition;
use super::catalog::ServiceDetails;
use crate::error::Error;

/// A partial registration of an existing service. A field with its default value changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceUpdate {
    /// The service's ID.
    pub id: String,
    /// The tags that replace all current tags, before any are removed or added.
    pub tags: Option<Vec<String>>,
    /// The tags to append, unless the service has them already.
    pub add_tags: Vec<String>,
    /// The tags to remove. The service need not have them.
    pub remove_tags: Vec<String>,
    /// The metadata that replaces all current metadata, before any keys are removed or set.
    pub meta: Option<BTreeMap<String, String>>,
    /// The metadata to add or overwrite.
    pub set_meta: BTreeMap<String, String>,
    /// The metadata keys to remove. The service need not have them.
    pub remove_meta: Vec<String>,
    /// The weight while all checks pass.
    pub passing_weight: Option<i64>,
    /// The weight while a check has the status `warning`.
    pub warning_weight: Option<i64>,
}

impl ServiceUpdate {
    /// Returns whether the update says anything about tags.
    pub(crate) const fn concerns_tags(&self) -> bool {
        self.tags.is_some() || !self.add_tags.is_empty() || !self.remove_tags.is_empty()
    }

    /// Changes a definition, without validating the result. Fails if the update contradicts itself.
    pub(crate) fn apply_to(&self, service: &mut ServiceDefinition) -> Result<(), Error> {
        let contradiction =
            |what, name| Err(Error::BadDefinition(format!("cannot both {what} {name:?}: omit one of them")));
        let removed: BTreeSet<&String> = self.remove_tags.iter().collect();
        if let Some(tag) = self.add_tags.iter().find(|tag| removed.contains(tag)) {
            return contradiction("add and remove the tag", tag);
        }
        if let Some(key) = self.remove_meta.iter().find(|key| self.set_meta.contains_key(*key)) {
            return contradiction("set and remove the metadata key", key);
        }

        if self.concerns_tags() {
            let current = self.tags.as_ref().or(service.tags.as_ref()).into_iter().flatten();
            let kept: Vec<&String> = current.filter(|tag| !removed.contains(tag)).collect();
            let mut present: BTreeSet<&String> = kept.iter().copied().collect();
            let added = self.add_tags.iter().filter(|tag| present.insert(*tag));
            let tags: Vec<String> = kept.into_iter().chain(added).cloned().collect();
            // Removing a tag from a service without tags must not count as a change.
            service.tags = (service.tags.is_some() || !tags.is_empty()).then_some(tags);
        }

        if let Some(meta) = &self.meta {
            service.meta.clone_from(meta);
        }
        for key in &self.remove_meta {
            service.meta.remove(key);
        }
        service.meta.extend(self.set_meta.clone());

        let ServiceDetails { mut weights, tagged_addresses } = *service.details.take().unwrap_or_default();
        weights.passing = self.passing_weight.unwrap_or(weights.passing);
        weights.warning = self.warning_weight.unwrap_or(weights.warning);
        service.details = ServiceDetails::of(weights, tagged_addresses);
        Ok(())
    }
}
