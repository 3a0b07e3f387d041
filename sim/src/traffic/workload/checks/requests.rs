//! Generates requests that register, update and remove health checks, each with its expected effect.

use lictor_core::api::agent::{CheckDefinition, Definitions, Request, ServiceDefinition};
use lictor_core::api::catalog::{ServiceDetails, Weights};
use lictor_core::api::health::{CRITICAL, PASSING, WARNING};
use lictor_core::config::{Config, ScriptChecks};
use lictor_core::registrations::Registrations;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use crate::check::health_checks::REPORT;
use crate::check::health_checks::spec::{SERVICES, Source, Spec};
use crate::world::kernel::rng::RngExt as _;

/// The ID of the service that the configuration files may define.
const FILE_SERVICE: &str = "configured";
const FILE_CHECKS: [&str; 3] = ["configured/a", "configured/b", "configured/node"];

/// The node checks that clients register.
const NODE_CHECKS: [&str; 2] = ["node/disk", "node/load"];

/// A generated request, and its expected effect if the agent accepts it.
#[derive(Clone, Debug)]
pub(super) struct Drawn {
    pub(super) request: Request,
    /// The IDs of the affected checks. Each ID is paired with the number of the check's new definition, or with `None`
    /// if the check is removed.
    pub(super) changes: Vec<(String, Option<u64>)>,
    /// Whether the request must be rejected.
    pub(super) is_invalid: bool,
}

/// A generator of requests for one agent.
pub(super) struct Requests<'a> {
    pub(super) rng: &'a mut Rng,
    pub(super) config: &'a Config,
    pub(super) local: &'a Registrations,
    /// Whether a TTL update may be identical to the previous one.
    pub(super) may_repeat: bool,
}

fn valid(request: Request, changes: Vec<(String, Option<u64>)>) -> Drawn {
    Drawn { request, changes, is_invalid: false }
}

/// Removes this workload's definitions from an agent's configuration files.
pub(super) fn remove_own(files: &mut Definitions) {
    files.services.retain(|service| service.id != FILE_SERVICE);
    files.checks.retain(|check| check.id != FILE_CHECKS[2]);
}

fn change(check: &CheckDefinition) -> (String, Option<u64>) {
    (check.id.clone(), Spec::number_in(&check.notes))
}

/// Returns the IDs of a service's checks. The first two may be part of the service definition, and the third is
/// registered separately.
fn checks_of(service: &str) -> [String; 3] {
    ["a", "b", "c"].map(|suffix| format!("{service}/{suffix}"))
}

impl Requests<'_> {
    /// Generates a request. Marks it as invalid if it defines a script check that the agent's settings forbid.
    pub(super) fn draw(&mut self) -> Drawn {
        let drawn = self.request();
        let is_from_client = !matches!(drawn.request, Request::Redefine(_));
        let needed = if is_from_client { ScriptChecks::All } else { ScriptChecks::Files };
        if self.config.local.script_checks < needed
            && drawn.changes.iter().filter_map(|(_, number)| *number).any(|number| Spec::of(number).is_script())
        {
            return Drawn { changes: Vec::new(), is_invalid: true, ..drawn };
        }
        drawn
    }

    fn request(&mut self) -> Drawn {
        let service = *self.rng.pick(&SERVICES);
        let (owner, id) = match self.rng.one_in(3) {
            true => ("", (*self.rng.pick(&NODE_CHECKS)).to_owned()),
            false => (service, checks_of(service)[2].clone()),
        };
        match self.rng.below(20) {
            0..4 => self.register_service(service),
            4..7 => {
                let check = self.check(&id, owner);
                valid(Request::RegisterCheck(Box::new(check.clone())), vec![change(&check)])
            }
            7 => valid(
                Request::DeregisterService { id: service.to_owned() },
                checks_of(service).map(|id| (id, None)).into(),
            ),
            8 | 9 => valid(Request::DeregisterCheck { id: id.clone() }, vec![(id, None)]),
            10 => self.reload(),
            11 => {
                let (id, enable) = (service.to_owned(), self.rng.one_in(3));
                valid(Request::ServiceMaintenance { id, enable, reason: String::new() }, Vec::new())
            }
            12 | 13 => Drawn { request: self.invalid(service), changes: Vec::new(), is_invalid: true },
            _ => self.update(),
        }
    }

    /// Generates a check definition. The result often repeats the current definition, to imitate clients that register
    /// periodically.
    fn check(&mut self, id: &str, service: &str) -> CheckDefinition {
        let current = self.local.check(id).and_then(|check| Spec::number_in(&check.notes)).map(Spec::of);
        let own: u64 = self.config.name[1..].parse().unwrap_or_default();
        // Aliases that form a cycle through several nodes could oscillate forever.
        let is_acyclic = |spec: &Spec| !matches!(spec.source, Source::Alias { node: Some(node), .. } if node > own);
        let spec = current.filter(|spec| spec.is_idempotent() && self.rng.one_in(2)).unwrap_or_else(|| {
            let mut specs = std::iter::repeat_with(|| Spec::of(self.rng.below(1 << 40)));
            specs.find(is_acyclic).expect("the iterator has no end")
        });
        let (name, service_id) = (format!("check {id}"), service.to_owned());
        let token = self.config.acl.master_token.clone().unwrap_or_default();
        CheckDefinition { id: id.to_owned(), name, service_id, token, ..spec.definition }
    }

    fn service(&mut self, id: &str) -> ServiceDefinition {
        let count = self.rng.below(3) as usize;
        let weights = Weights { passing: *self.rng.pick(&[1, 7, 65_535]), warning: *self.rng.pick(&[0, 1, 65_535]) };
        let details = ServiceDetails { weights, ..ServiceDetails::default() };
        ServiceDefinition {
            id: id.to_owned(),
            name: (*self.rng.pick(&["checked", "checked", id])).to_owned(),
            address: (*self.rng.pick(&["", "10.9.0.1", "fd00::9"])).to_owned(),
            port: self.rng.below(3) as i64,
            meta: self.rng.one_in(2).then(|| ("k".repeat(128), "v".repeat(512))).into_iter().collect(),
            details: self.rng.one_in(2).then(|| Box::new(details)),
            checks: checks_of(id)[..count].iter().map(|check| self.check(check, id)).collect(),
            token: self.config.acl.master_token.clone().unwrap_or_default(),
            ..ServiceDefinition::default()
        }
    }

    fn register_service(&mut self, id: &str) -> Drawn {
        let service = Box::new(self.service(id));
        let mut changes: Vec<_> = service.checks.iter().map(change).collect();
        if self.rng.one_in(2) {
            return valid(Request::RegisterService(service), changes);
        }
        changes.extend(checks_of(id).into_iter().skip(service.checks.len()).map(|id| (id, None)));
        valid(Request::ReplaceService(service), changes)
    }

    fn reload(&mut self) -> Drawn {
        let services: Vec<_> = (!self.rng.one_in(4)).then(|| self.service(FILE_SERVICE)).into_iter().collect();
        let checks: Vec<_> = self.rng.one_in(2).then(|| self.check(FILE_CHECKS[2], "")).into_iter().collect();
        let defined =
            |id: &str| services.iter().flat_map(|service| &service.checks).chain(&checks).find(|check| check.id == id);
        let changes = FILE_CHECKS.map(|id| defined(id).map_or_else(|| (id.to_owned(), None), change)).into();
        let mut files = self.config.local.definitions.clone();
        remove_own(&mut files);
        files.services.extend(services);
        files.checks.extend(checks);
        valid(Request::Redefine(Box::new(files)), changes)
    }

    /// Generates an update to one of the TTL checks, or a read if there is no TTL check.
    fn update(&mut self) -> Drawn {
        let ttls = self.local.checks().filter(|check| check.kind == "ttl" && Spec::number_in(&check.notes).is_some());
        let ttls: Vec<_> = ttls.collect();
        if ttls.is_empty() {
            return valid(Request::Checks, Vec::new());
        }
        let check = *self.rng.pick(&ttls);
        let (status, output) = if self.may_repeat && check.output.starts_with(REPORT) && self.rng.one_in(2) {
            (check.output.split(' ').nth(1).unwrap_or_default(), check.output.clone())
        } else {
            let status = *self.rng.pick(&[PASSING, PASSING, WARNING, CRITICAL]);
            (status, format!("{REPORT}{status} {} {}", self.rng.u64(), "é".repeat(*self.rng.pick(&[0, 0, 50]))))
        };
        valid(Request::UpdateCheck { id: check.id.clone(), status: status.to_owned(), output }, Vec::new())
    }

    /// Generates an invalid request that differs from a valid one in a single field.
    fn invalid(&mut self, id: &str) -> Request {
        let mut service = self.service(id);
        let mut check = self.check(NODE_CHECKS[0], "");
        let incomplete = |change: fn(&mut CheckDefinition)| {
            let mut check = CheckDefinition { name: "incomplete".to_owned(), ..CheckDefinition::default() };
            change(&mut check);
            check
        };
        let mut meta = |key: String, value: usize| drop(service.meta.insert(key, "v".repeat(value)));
        let (case, weights) = (self.rng.below(20), *self.rng.pick(&[(0, 1), (1, -1), (65_536, 1), (1, 65_536)]));
        match case {
            0 => meta(String::new(), 1),
            1 => meta("a b".to_owned(), 1),
            2 => meta("k".repeat(129), 1),
            3 => meta("k".to_owned(), 513),
            4 => (0..65).for_each(|number| meta(format!("k{number}"), 1)),
            5 => service.name.clear(),
            6 => service.details.get_or_insert_default().weights = Weights { passing: weights.0, warning: weights.1 },
            7 => service.tags = Some(vec!["t".repeat(128 << 10)]),
            8 => service.checks.push(incomplete(|check| check.tcp = "host:1".to_owned())),
            9 => service.checks.push(CheckDefinition { status: "fine".to_owned(), ..check.clone() }),
            10 => check.name.clear(),
            11 => check.status = "fine".to_owned(),
            12 => check.service_id = "missing".to_owned(),
            13 => check = incomplete(|check| check.interval = Duration::from_secs(1)),
            14 => check = incomplete(|check| check.docker_container_id = "container".to_owned()),
            15 => {
                return Request::UpdateCheck {
                    id: "missing".to_owned(),
                    status: PASSING.to_owned(),
                    output: String::new(),
                };
            }
            16 => {
                return Request::UpdateCheck {
                    id: checks_of(id)[0].clone(),
                    status: String::new(),
                    output: String::new(),
                };
            }
            17 => return Request::DeregisterService { id: String::new() },
            18 => return Request::DeregisterCheck { id: String::new() },
            _ => {
                let checks = vec![CheckDefinition { service_id: "missing".to_owned(), ..check }];
                return Request::Redefine(Box::new(Definitions { services: Vec::new(), checks }));
            }
        }
        if case < 10 { Request::RegisterService(Box::new(service)) } else { Request::RegisterCheck(Box::new(check)) }
    }
}
