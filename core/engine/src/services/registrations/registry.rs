//! The in-memory tables of registered services and checks. This module only stores and indexes them.

use std::collections::{BTreeMap, BTreeSet};

use super::check_settings::OwnLimits;
use super::definition::{ScriptAuthor, StatusSource};
use super::evidence::Evidence;
use super::repeats::Thresholds;
use super::size::{ServiceSize, Size};
use super::sync::folded;
use super::tag_edits::TagEdits;
use crate::api::agent::{CheckDefinition, ServiceDefinition};
use crate::api::catalog;
use crate::time::{Duration, Instant};

/// The origin of a registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A configuration file, which is read again at every start.
    File,
    /// The registration came from an API client, and is persisted in state files.
    Client,
}

/// A registered service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Service {
    /// The service's entry in the catalog.
    pub(super) entry: catalog::Service,
    /// The ACL token for writes to the catalog.
    pub(super) token: String,
    pub(super) origin: Origin,
    /// The definition without its checks, if it comes from a configuration file.
    pub(super) configured: Option<Box<ServiceDefinition>>,
    pub(super) size: ServiceSize,
    pub(super) updated: Option<Box<Updated>>,
}

/// What the agent remembers of a service's updates. A registration clears it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Updated {
    /// The unpublished changes to the tags, if the service has `enable_tag_override`.
    pub(super) tag_edits: Option<TagEdits>,
    /// Whether the catalog's tags must be read before the service is written.
    pub(super) needs_catalog_tags: bool,
    /// The token of the last update, for use if the servers refuse the service's token.
    pub(super) spare_token: Option<String>,
}

/// A registered check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Check {
    /// The check's entry in the catalog.
    pub(super) entry: catalog::Check,
    /// The ACL token for writes to the catalog.
    pub(super) token: String,
    pub(super) origin: Origin,
    /// The definition, if it comes from a configuration file.
    pub(super) configured: Option<Box<CheckDefinition>>,
    /// The check's memory, without its output and the fields that it repeats from its service.
    pub(super) size: Size,
    pub(super) source: StatusSource,
    /// The author of a script check, or `None` for other checks.
    pub(super) script_author: Option<ScriptAuthor>,
    /// Whether the status is a real result, from running the check or from a TTL update that has not expired. If
    /// `false`, the status comes from the check's definition.
    pub(super) has_result: bool,
    /// The time at which the check became critical or was last registered, whichever is later.
    pub(super) critical_since: Option<Instant>,
    /// How long the check may be critical before its service is deregistered.
    pub(super) deregister_after: Option<Duration>,
    /// The time of the TTL update that is stored in the check's state file. `None` if no update has been stored since
    /// the agent started.
    pub(super) persisted_at: Option<Instant>,
    /// Whether the check has a state file for its status.
    pub(super) is_persisted: bool,
    pub(super) limits: OwnLimits,
    /// The thresholds and counters for consecutive results.
    pub(super) repeats: Thresholds,
    /// The time at which the latest result was observed.
    pub(super) evidence: Evidence,
    /// Whether the check is still waiting for its first result under the current definition.
    pub(super) awaits_first_result: bool,
    /// Whether the check's status has been reported to operators. Reporting only status changes would miss a check that
    /// is critical from the start.
    pub(super) is_status_reported: bool,
}

impl Check {
    /// Creates a check that neither runs nor accepts updates.
    pub(super) fn with_fixed_status(entry: catalog::Check, token: &str, source: StatusSource) -> Self {
        Self {
            size: Size::from_row(&entry),
            entry,
            token: token.to_owned(),
            origin: Origin::Client,
            configured: None,
            source,
            has_result: false,
            critical_since: None,
            deregister_after: None,
            persisted_at: None,
            is_persisted: false,
            limits: OwnLimits::default(),
            repeats: Thresholds::default(),
            evidence: Evidence::default(),
            awaits_first_result: false,
            script_author: None,
            is_status_reported: true,
        }
    }
}

/// All registered services and checks.
///
/// Invariants: `of_service` contains exactly the IDs in `checks`, grouped by service ID. Node checks are listed under
/// the empty service ID. Every service in `of_service` is in `services`.
#[derive(Debug, Default)]
pub(super) struct Registry {
    services: BTreeMap<String, Service>,
    checks: BTreeMap<String, Check>,
    of_service: BTreeMap<String, BTreeSet<String>>,
    /// The IDs of the alias checks.
    aliases: BTreeSet<String>,
    service_ids: CaseInsensitiveIndex,
    check_ids: CaseInsensitiveIndex,
    counts: Counts,
    /// The memory of all services and checks.
    size: Size,
}

/// A case-insensitive index of IDs. Each entry holds the case-folded ID and the ID as it was registered.
#[derive(Debug, Default)]
struct CaseInsensitiveIndex(BTreeSet<(String, String)>);

impl CaseInsensitiveIndex {
    fn insert(&mut self, id: &str) {
        self.0.insert((folded(id), id.to_owned()));
    }

    fn remove(&mut self, id: &str) {
        self.0.remove(&(folded(id), id.to_owned()));
    }

    /// Returns the IDs that match `id` case-insensitively.
    fn of(&self, id: &str) -> impl Iterator<Item = &String> {
        let key = folded(id);
        self.0.range((key.clone(), String::new())..).take_while(move |(other, _)| *other == key).map(|(_, id)| id)
    }
}

/// The numbers of registered services and checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The number of services.
    pub services: usize,
    /// The number of checks of all kinds.
    pub checks: usize,
    /// The number of TTL checks.
    pub ttls: usize,
    /// The number of checks that the agent runs.
    pub monitors: usize,
    /// The number of alias checks.
    pub aliases: usize,
}

impl Counts {
    /// Returns the counter for checks with this source. Checks with a fixed status have none.
    fn of(&mut self, kind: &StatusSource) -> Option<&mut usize> {
        match kind {
            StatusSource::Ttl(_) => Some(&mut self.ttls),
            StatusSource::Run(_) => Some(&mut self.monitors),
            StatusSource::Alias(_) => Some(&mut self.aliases),
            StatusSource::Maintenance | StatusSource::Unreadable => None,
        }
    }
}

impl Registry {
    pub(super) fn counts(&self) -> Counts {
        Counts { services: self.services.len(), checks: self.checks.len(), ..self.counts }
    }

    pub(super) const fn size(&self) -> Size {
        self.size
    }

    /// Returns the memory that a check adds to the registry.
    pub(super) fn size_of(&self, check: &Check) -> Size {
        check.size + Size::from_text(&check.entry.output) + self.size_per_check(&check.entry.service_id)
    }

    /// Returns the memory of the fields that a check repeats from `service`.
    pub(super) fn size_per_check(&self, service: &str) -> Size {
        self.services.get(service).map_or_default(|service| service.size.per_check)
    }

    fn size_of_service(&self, service: &Service) -> Size {
        service.size.with_checks(self.of_service.get(&service.entry.id).map_or(0, BTreeSet::len))
    }

    pub(super) const fn services(&self) -> &BTreeMap<String, Service> {
        &self.services
    }

    pub(super) const fn checks(&self) -> &BTreeMap<String, Check> {
        &self.checks
    }

    /// Returns the alias checks with their IDs, ordered by ID.
    pub(super) fn aliases(&self) -> impl Iterator<Item = (&String, &Check)> {
        self.aliases.iter().map(|id| (id, &self.checks[id]))
    }

    pub(super) fn service(&self, id: &str) -> Option<&Service> {
        self.services.get(id)
    }

    /// Returns the services whose ID matches `id` case-insensitively.
    pub(super) fn services_like(&self, id: &str) -> impl Iterator<Item = &Service> {
        self.service_ids.of(id).filter_map(|id| self.services.get(id))
    }

    /// Returns the checks whose ID matches `id` case-insensitively.
    pub(super) fn checks_like(&self, id: &str) -> impl Iterator<Item = &Check> {
        self.check_ids.of(id).filter_map(|id| self.checks.get(id))
    }

    pub(super) fn service_mut(&mut self, id: &str) -> Option<&mut Service> {
        self.services.get_mut(id)
    }

    pub(super) fn check(&self, id: &str) -> Option<&Check> {
        self.checks.get(id)
    }

    /// Returns a mutable reference to a check. The caller must not change the check's service ID or output.
    pub(super) fn check_mut(&mut self, id: &str) -> Option<&mut Check> {
        self.checks.get_mut(id)
    }

    /// Replaces a check's output, and returns the check.
    pub(super) fn set_output(&mut self, id: &str, mut output: String) -> Option<&mut Check> {
        let check = self.checks.get_mut(id)?;
        // Only the length is counted.
        output.shrink_to_fit();
        self.size = self.size + Size::from_text(&output) - Size::from_text(&check.entry.output);
        check.entry.output = output;
        Some(check)
    }

    /// Returns the IDs of a service's checks, or of the node's checks if `service` is empty.
    pub(super) fn checks_of(&self, service: &str) -> impl Iterator<Item = &String> {
        self.of_service.get(service).into_iter().flatten()
    }

    pub(super) fn count_checks_of(&self, service: &str) -> usize {
        self.of_service.get(service).map_or(0, BTreeSet::len)
    }

    pub(super) fn put_service(&mut self, service: Service) {
        self.remove_service(&service.entry.id);
        self.size = self.size + self.size_of_service(&service);
        self.service_ids.insert(&service.entry.id);
        self.services.insert(service.entry.id.clone(), service);
    }

    pub(super) fn remove_service(&mut self, id: &str) -> Option<Service> {
        self.service_ids.remove(id);
        let service = self.services.remove(id)?;
        self.size = self.size - self.size_of_service(&service);
        Some(service)
    }

    pub(super) fn put_check(&mut self, check: Check) {
        let id = check.entry.id.clone();
        self.remove_check(&id);
        self.of_service.entry(check.entry.service_id.clone()).or_default().insert(id.clone());
        self.counts.of(&check.source).into_iter().for_each(|count| *count += 1);
        if matches!(check.source, StatusSource::Alias(_)) {
            self.aliases.insert(id.clone());
        }
        self.check_ids.insert(&id);
        self.size = self.size + self.size_of(&check);
        self.checks.insert(id, check);
    }

    pub(super) fn remove_check(&mut self, id: &str) -> Option<Check> {
        let check = self.checks.remove(id)?;
        self.aliases.remove(id);
        self.check_ids.remove(id);
        self.size = self.size - self.size_of(&check);
        self.counts.of(&check.source).into_iter().for_each(|count| *count -= 1);
        if let Some(ids) = self.of_service.get_mut(&check.entry.service_id) {
            ids.remove(id);
            if ids.is_empty() {
                self.of_service.remove(&check.entry.service_id);
            }
        }
        Some(check)
    }

    /// Panics if an invariant does not hold.
    pub(super) fn assert_invariants(&self) {
        let indexed: BTreeSet<_> =
            self.of_service.iter().flat_map(|(service, ids)| ids.iter().map(move |id| (service, id))).collect();
        let there: BTreeSet<_> = self.checks.iter().map(|(id, check)| (&check.entry.service_id, id)).collect();
        assert_eq!(indexed, there);
        assert_eq!((self.service_ids.0.len(), self.check_ids.0.len()), (self.services.len(), self.checks.len()));
        let services = self.services.values().map(|service| service.size.with_checks(0));
        assert_eq!(self.size, services.chain(self.checks.values().map(|check| self.size_of(check))).sum());
        let of_kind =
            |wanted: fn(&StatusSource) -> bool| self.checks.values().filter(|check| wanted(&check.source)).count();
        assert_eq!(self.counts.ttls, of_kind(|kind| matches!(kind, StatusSource::Ttl(_))));
        assert_eq!(self.counts.aliases, of_kind(|kind| matches!(kind, StatusSource::Alias(_))));
        assert_eq!(self.counts.aliases, self.aliases.len());
        assert_eq!(self.counts.monitors, of_kind(|kind| matches!(kind, StatusSource::Run(_))));
        for service in self.of_service.keys().filter(|service| !service.is_empty()) {
            assert!(self.services.contains_key(service), "service {service} has checks but is not registered");
        }
    }
}
