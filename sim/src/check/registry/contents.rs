//! The services and TTL checks of one agent, and the effect of each request on them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use lictor_core::api::ServiceUpdate;
use lictor_core::api::agent::{CheckDefinition, Request, ServiceDefinition};
use lictor_core::api::catalog::{Check, Service, ServiceAddress, ServiceDetails};
use lictor_core::api::health::CRITICAL;

use super::{NODE_CHECKS, REPORT, SERVICE_NAMES, SHORT_TTL};

const NODE_MAINTENANCE: &str = "_node_maintenance";
const MAINTENANCE: &str = "maintenance";

/// The services and checks that the model covers, by ID.
#[derive(Clone, Debug, Default)]
pub(super) struct Contents {
    pub(super) services: BTreeMap<String, Service>,
    pub(super) checks: BTreeMap<String, Check>,
    /// The IDs of the checks that have had no update since the agent started.
    pub(super) restored: BTreeSet<String>,
}

/// The result of a request that succeeds.
#[derive(Debug)]
pub(super) struct Effect {
    pub(super) contents: Contents,
    /// The IDs of the services that the request defines or removes.
    pub(super) services: Vec<String>,
    /// The IDs of the checks that the request defines or removes.
    pub(super) checks: Vec<String>,
}

impl Contents {
    /// Selects the covered services and checks, and clears the fields that no request determines.
    pub(super) fn new<'a>(
        services: impl IntoIterator<Item = &'a Service>,
        checks: impl IntoIterator<Item = &'a Check>,
    ) -> Self {
        let mut contents = Self::default();
        for service in services.into_iter().filter(|service| SERVICE_NAMES.contains(&service.name.as_str())) {
            contents.insert_service(service.clone());
        }
        for check in checks {
            let is_of_node = check.id == NODE_MAINTENANCE || NODE_CHECKS.contains(&check.id.as_str());
            if is_of_node || SERVICE_NAMES.contains(&check.service_name.as_str()) {
                let mut check = Check { node: String::new(), service_tags: Vec::new(), ..check.clone() };
                // This is the default reason.
                if check.notes.starts_with("Maintenance mode is enabled") {
                    check.notes.clear();
                }
                contents.checks.insert(check.id.clone(), check);
            }
        }
        contents
    }

    fn insert_service(&mut self, mut service: Service) {
        service.node.clear();
        // The agent may adopt the catalog's tags at any time.
        service.tags.take_if(|_| service.enable_tag_override);
        self.services.insert(service.id.clone(), service);
    }

    /// Returns whether a check's status may change without a request. A short TTL can expire during a run, and a
    /// restored check can inherit its status from the catalog.
    pub(super) fn may_change(&self, id: &str) -> bool {
        self.restored.contains(id) || self.checks.get(id).is_some_and(|check| check.notes.starts_with(SHORT_TTL))
    }

    /// Returns the effect of a request, or `None` if the request needs a service or check that does not exist, or
    /// would take a check from another service or from the node.
    pub(super) fn after(&self, request: &Request) -> Option<Effect> {
        let mut effect = Effect { contents: self.clone(), services: Vec::new(), checks: Vec::new() };
        match request {
            Request::RegisterService(definition) => drop(effect.define_service(definition)?),
            Request::UpdateService(update) => effect.update_service(self.services.get(&update.id)?.clone(), update),
            Request::ReplaceService(definition) => {
                let id = effect.define_service(definition)?;
                let defined = effect.checks.clone();
                effect.remove_checks(|it| it.service_id == id && it.kind != MAINTENANCE && !defined.contains(&it.id));
            }
            Request::DeregisterService { id } => {
                effect.contents.services.remove(id);
                effect.services.push(id.clone());
                effect.remove_checks(|check| check.service_id == *id);
            }
            Request::RegisterCheck(definition) => {
                let id = or(&definition.id, &definition.name);
                // Only a reported status outlives a separate registration.
                let reported = self.checks.get(&id).filter(|check| check.output.starts_with(REPORT));
                effect.define_check(CheckDefinition { id, ..CheckDefinition::clone(definition) }, reported)?;
            }
            Request::DeregisterCheck { id } => effect.remove_check(id),
            Request::UpdateCheck { id, status, output } => {
                let check = effect.contents.checks.get_mut(id).filter(|check| check.kind != MAINTENANCE)?;
                check.status.clone_from(status);
                check.output.clone_from(output);
            }
            Request::ServiceMaintenance { id, enable, reason } => {
                let check = Check {
                    id: format!("_service_maintenance:{id}"),
                    name: "Service Maintenance Mode".to_owned(),
                    service_id: id.clone(),
                    service_name: self.services.get(id)?.name.clone(),
                    ..Check::default()
                };
                effect.set_maintenance(check, *enable, reason);
            }
            Request::NodeMaintenance { enable, reason } => {
                let name = "Node Maintenance Mode".to_owned();
                effect.set_maintenance(
                    Check { id: NODE_MAINTENANCE.to_owned(), name, ..Check::default() },
                    *enable,
                    reason,
                );
            }
            Request::Service { .. } | Request::ServicesNamed(_) if self.shown_by(request).services.is_empty() => {
                return None;
            }
            _ => {}
        }
        Some(effect)
    }

    /// Returns the part that a read returns. A service comes with its own checks and those of the node.
    pub(super) fn shown_by(&self, request: &Request) -> Self {
        let mut shown = self.clone();
        match request {
            Request::Services => shown.checks.clear(),
            Request::Checks => {
                shown.services.clear();
                return shown;
            }
            Request::Service { id, .. } => shown.services.retain(|_, service| service.id == *id),
            Request::ServicesNamed(name) => shown.services.retain(|_, service| service.name == *name),
            _ => {}
        }
        shown.checks.retain(|_, check| check.service_id.is_empty() || shown.services.contains_key(&check.service_id));
        shown
    }
}

impl Effect {
    /// Registers a service with the checks in its definition, and returns the service's ID. Returns `None` if a check is
    /// refused.
    fn define_service(&mut self, definition: &ServiceDefinition) -> Option<String> {
        let ServiceDefinition { id, name, tags, address, port, enable_tag_override, meta, checks, mut details, .. } =
            definition.clone();
        let id = or(&id, &name);
        if let Ok(ip) = address.parse::<IpAddr>() {
            let tagged = &mut details.get_or_insert_default().tagged_addresses;
            for tag in if ip.is_ipv4() { ["lan_ipv4", "wan_ipv4"] } else { ["lan_ipv6", "wan_ipv6"] } {
                tagged.entry(tag.to_owned()).or_insert_with(|| ServiceAddress { address: address.clone(), port });
            }
        }
        self.services.push(id.clone());
        self.contents.insert_service(Service {
            id: id.clone(),
            name: name.clone(),
            tags,
            address,
            port,
            enable_tag_override,
            meta,
            details,
            ..Service::default()
        });
        for check in self.contents.checks.values_mut().filter(|check| check.service_id == id) {
            check.service_name.clone_from(&name);
        }

        let checks: Vec<_> = checks.into_iter().filter(|check| !check.ttl.is_zero()).collect();
        for (check, number) in checks.iter().zip(1..) {
            let suffix = if checks.len() > 1 { format!(":{number}") } else { String::new() };
            let check = CheckDefinition {
                id: or(&check.id, &format!("service:{id}{suffix}")),
                name: or(&check.name, &format!("Service '{name}' check")),
                service_id: id.clone(),
                ..check.clone()
            };
            let previous = self.contents.checks.get(&check.id).cloned();
            self.define_check(check, previous.as_ref())?;
        }
        Some(id)
    }

    fn update_service(&mut self, mut service: Service, update: &ServiceUpdate) {
        let mut tags = update.tags.clone().or_else(|| service.tags.clone()).unwrap_or_default();
        tags.retain(|tag| !update.remove_tags.contains(tag));
        for tag in &update.add_tags {
            if !tags.contains(tag) {
                tags.push(tag.clone());
            }
        }
        if service.tags.is_some() || !tags.is_empty() {
            service.tags = Some(tags);
        }

        service.meta = update.meta.clone().unwrap_or(service.meta);
        service.meta.retain(|key, _| !update.remove_meta.contains(key));
        service.meta.extend(update.set_meta.clone());

        let details = service.details.get_or_insert_default();
        details.weights.passing = update.passing_weight.unwrap_or(details.weights.passing);
        details.weights.warning = update.warning_weight.unwrap_or(details.weights.warning);
        service.details.take_if(|details| **details == ServiceDetails::default());

        self.services.push(service.id.clone());
        self.contents.insert_service(service);
    }

    /// Registers a check, with the status of `previous` if given. Returns `None` if the check's service is missing, or if
    /// the ID belongs to another owner.
    fn define_check(&mut self, definition: CheckDefinition, previous: Option<&Check>) -> Option<()> {
        let CheckDefinition { id, name, notes, service_id, status, .. } = definition;
        let is_built_in = id.eq_ignore_ascii_case("serfHealth") && !service_id.is_empty();
        if is_built_in || self.contents.checks.get(&id).is_some_and(|old| old.service_id != service_id) {
            return None;
        }
        let service_name =
            if service_id.is_empty() { String::new() } else { self.contents.services.get(&service_id)?.name.clone() };
        let check = Check {
            id: id.clone(),
            name,
            notes,
            service_id,
            service_name,
            kind: "ttl".to_owned(),
            status: previous.map_or_else(|| or(&status, CRITICAL), |check| check.status.clone()),
            output: previous.map_or_default(|check| check.output.clone()),
            ..Check::default()
        };
        self.checks.push(id.clone());
        self.contents.checks.insert(id, check);
        Some(())
    }

    /// Adds or removes a maintenance check. An existing check keeps its reason.
    fn set_maintenance(&mut self, check: Check, enable: bool, reason: &str) {
        if !enable {
            return self.remove_check(&check.id);
        }
        let check =
            Check { status: CRITICAL.to_owned(), kind: MAINTENANCE.to_owned(), notes: reason.to_owned(), ..check };
        self.checks.push(check.id.clone());
        self.contents.checks.entry(check.id.clone()).or_insert(check);
    }

    fn remove_check(&mut self, id: &str) {
        self.contents.checks.remove(id);
        self.checks.push(id.to_owned());
    }

    fn remove_checks(&mut self, is_removed: impl Fn(&Check) -> bool) {
        let removed = self.contents.checks.extract_if(.., |_, check| is_removed(check));
        self.checks.extend(removed.map(|(id, _)| id));
    }
}

fn or(text: &str, default: &str) -> String {
    if text.is_empty() { default } else { text }.to_owned()
}
