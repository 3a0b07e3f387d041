//! Generates requests about an agent's own services and TTL checks.

use lictor_core::api::ServiceUpdate;
use lictor_core::api::agent::{CheckDefinition, Request, ServiceDefinition};
use lictor_core::api::health::{CRITICAL, PASSING, WARNING};
use lictor_core::registrations::Registrations;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use crate::check::registry::{NODE_CHECKS, REPORT, SERVICE_NAMES, SHORT_TTL};
use crate::traffic::workload::existing::any;
use crate::traffic::workload::records::{self, rarely, text};
use crate::world::kernel::rng::RngExt as _;

/// The IDs of the services, each with its usual name.
const SERVICES: [(&str, &str); 4] = [
    ("s0", SERVICE_NAMES[0]),
    ("s1", SERVICE_NAMES[0]),
    ("s2", SERVICE_NAMES[1]),
    (SERVICE_NAMES[1], SERVICE_NAMES[1]),
];

/// The total weight of the changes, which come first, and that of all requests.
const CHANGES: u64 = 22;
const ALL_KINDS: u64 = 26;

/// The generator of one request.
pub(super) struct Draw<'a> {
    pub(super) rng: &'a mut Rng,
    pub(super) local: &'a Registrations,
    /// Whether a service may change its name. The token of its earlier checks must be valid for both names.
    pub(super) may_rename: bool,
}

impl Draw<'_> {
    pub(super) fn request(&mut self) -> Request {
        let service = *self.rng.pick(&SERVICES);
        self.request_about(service, ALL_KINDS)
    }

    /// Generates two changes, which mostly concern the same service.
    pub(super) fn two_changes(&mut self) -> [Request; 2] {
        let first = *self.rng.pick(&SERVICES);
        let second = if self.rng.one_in(4) { *self.rng.pick(&SERVICES) } else { first };
        [first, second].map(|service| self.request_about(service, CHANGES))
    }

    fn request_about(&mut self, (id, name): (&str, &str), kinds: u64) -> Request {
        if self.rng.one_in(8) {
            return Request::UpdateService(Box::new(self.update(id)));
        }
        self.plain_request(id, name, kinds)
    }

    fn update(&mut self, id: &str) -> ServiceUpdate {
        let mut update = ServiceUpdate { id: id.to_owned(), ..ServiceUpdate::default() };
        update.tags = records::tags(self.rng).filter(|_| self.rng.one_in(4));
        update.add_tags = records::tags(self.rng).unwrap_or_default();
        update.remove_tags = records::tags(self.rng).unwrap_or_default();
        update.remove_tags.retain(|tag| !update.add_tags.contains(tag));
        update.meta = self.rng.one_in(4).then(|| records::meta(self.rng, 2));
        update.set_meta = records::meta(self.rng, 3);
        update.remove_meta = records::meta(self.rng, 3).into_keys().collect();
        update.remove_meta.retain(|key| !update.set_meta.contains_key(key));
        update.passing_weight = *self.rng.pick(&[None, None, Some(1), Some(7)]);
        update.warning_weight = *self.rng.pick(&[None, None, Some(0), Some(1)]);
        update
    }

    fn plain_request(&mut self, id: &str, name: &str, kinds: u64) -> Request {
        let reason = rarely(self.rng, 2, &["work", "repairs"]);
        match self.rng.below(kinds) {
            0..5 => Request::RegisterService(self.service(id, name)),
            5..7 => Request::ReplaceService(self.service(id, name)),
            7..9 => Request::DeregisterService { id: id.to_owned() },
            9..12 => Request::RegisterCheck(Box::new(self.separate_check(id))),
            12 | 13 => Request::DeregisterCheck { id: self.check_id(id) },
            14..19 => Request::UpdateCheck {
                id: self.check_id(id),
                status: text(self.rng, &[PASSING, PASSING, WARNING, CRITICAL]),
                output: format!("{REPORT}{}", self.rng.below(1_000)),
            },
            19 | 20 => Request::ServiceMaintenance { id: id.to_owned(), enable: self.rng.one_in(2), reason },
            21 => Request::NodeMaintenance { enable: self.rng.one_in(3), reason },
            22 => Request::Services,
            23 => Request::Checks,
            24 => Request::Service { id: id.to_owned(), known: String::new(), wait: None },
            _ => Request::ServicesNamed(name.to_owned()),
        }
    }

    fn service(&mut self, id: &str, name: &str) -> Box<ServiceDefinition> {
        let name = if self.may_rename && self.rng.one_in(5) { *self.rng.pick(&SERVICE_NAMES) } else { name };
        let mut checks: Vec<_> = (0..*self.rng.pick(&[0, 1, 1, 2])).map(|_| self.check()).collect();
        if let Some(check) = checks.first_mut() {
            // The services and the node compete for these IDs.
            check.id = rarely(self.rng, 4, &NODE_CHECKS);
        }
        // Client libraries send empty checks, which the agent skips.
        if self.rng.one_in(8) {
            checks.insert(0, CheckDefinition::default());
        }
        Box::new(ServiceDefinition {
            id: if id == name && self.rng.one_in(2) { "" } else { id }.to_owned(),
            name: name.to_owned(),
            tags: records::tags(self.rng),
            address: rarely(self.rng, 3, &["10.101.0.1", "fd00::101"]),
            port: *self.rng.pick(&[0, 80, 443, 65_535]),
            enable_tag_override: self.rng.one_in(3),
            meta: records::meta(self.rng, 3),
            checks,
            token: String::new(),
            details: records::details(self.rng),
        })
    }

    fn check(&mut self) -> CheckDefinition {
        // The short TTL expires during the run, and the long one never does.
        let (length, seconds) = *self.rng.pick(&[(SHORT_TTL, 2), ("long", 86_400), ("long", 86_400)]);
        CheckDefinition {
            name: rarely(self.rng, 3, &["heartbeat"]),
            notes: format!("{length} {}", self.rng.below(3)),
            status: text(self.rng, &["", PASSING, PASSING, WARNING, CRITICAL]),
            ttl: Duration::from_secs(seconds),
            ..CheckDefinition::default()
        }
    }

    /// Generates a check of the node or of `service`. It may replace a check from the service's definition.
    fn separate_check(&mut self, service: &str) -> CheckDefinition {
        let (id, service_id) = match self.rng.below(4) {
            0 => (text(self.rng, &NODE_CHECKS), ""),
            1 => (format!("service:{service}"), service),
            _ => (text(self.rng, &NODE_CHECKS), service),
        };
        let (id, name) = if self.rng.one_in(3) { (String::new(), id) } else { (id, "separate".to_owned()) };
        CheckDefinition { id, name, service_id: service_id.to_owned(), ..self.check() }
    }

    /// Returns the ID of one of the workload's checks, which usually exists.
    fn check_id(&mut self, service: &str) -> String {
        let own = self.local.checks().filter(|check| {
            SERVICE_NAMES.contains(&check.service_name.as_str()) || NODE_CHECKS.contains(&check.id.as_str())
        });
        let found = any(self.rng, own).filter(|_| !self.rng.one_in(6));
        found.map_or_else(|| format!("service:{service}"), |check| check.id.clone())
    }
}
