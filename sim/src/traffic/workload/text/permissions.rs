//! Test cases in which a token with random permissions reads and changes an agent's services and checks.
//!
//! The model predicts whether each request succeeds, and the exact reason if it does not. In particular, a reply must
//! not reveal whether an unreadable service or check exists.

use lictor_core::config::Config;
use lictor_core::rng::Rng;
use serde_json::json;

use super::secrets;
use super::step::{Step, same};
use crate::world::kernel::rng::RngExt as _;

const RULE: &str = "text/agent-permissions";
const PROBES: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Access {
    Deny,
    Read,
    Write,
}

impl Access {
    const fn word(self) -> &'static str {
        match self {
            Self::Deny => "deny",
            Self::Read => "read",
            Self::Write => "write",
        }
    }
}

/// The expected outcome of a request. An error holds a substring of the expected message.
type Expected = Result<(), String>;

#[derive(Clone, Debug)]
struct Service {
    id: String,
    name: String,
    exists: bool,
    access: Access,
    /// Whether the ID starts with the name of a service that the token may read.
    looks_readable: bool,
}

impl Service {
    fn require_named(&self, needed: Access) -> Expected {
        let rule = format!("lacks service {:?} {{ policy = {:?} }}", self.name, needed.word());
        if self.access >= needed { Ok(()) } else { Err(rule) }
    }

    /// Returns the expected outcome of a request that refers to this service by ID and requires the access level
    /// `needed`. `absent` is the error to expect for an unknown ID.
    fn require_by_id(&self, needed: Access, absent: String) -> Expected {
        match self.exists && self.access >= Access::Read {
            true => self.require_named(needed),
            false if self.looks_readable => Err(absent),
            false => Err(format!("lacks the service:{} permission for the requested service", needed.word())),
        }
    }

    /// Returns the expected authorization result for a request that overwrites this service or its check by reusing the
    /// ID.
    fn require_to_replace(&self) -> Expected {
        match self.access {
            _ if !self.exists => Ok(()),
            Access::Deny => Err(UNREADABLE_OWNER.to_owned()),
            _ => self.require_named(Access::Write),
        }
    }
}

const UNREADABLE_OWNER: &str = "lacks the service:write permission for the service that owns an ID in the request";
const UNREADABLE_CHECK: &str = "lacks write access to the service or node that owns the check with this ID";

/// A request with its expected outcome.
struct Probe {
    step: Step,
    expected: Expected,
    /// Whether a successful request changes the agent's registrations.
    changes: bool,
}

/// The registrations of one case, and the permissions of its token.
struct Case {
    /// Two registered services, followed by two that do not exist. The IDs of `services[0]` and `services[2]` both
    /// start with the name of `services[0]`.
    services: [Service; 4],
    /// The ID of a critical node check.
    node_check: String,
    /// An ID that is not in use.
    fresh: String,
    node_name: String,
    node: Access,
    agent: Access,
}

impl Case {
    fn require_node(&self, needed: Access) -> Expected {
        match self.node {
            _ if self.node >= needed => Ok(()),
            Access::Deny if self.agent == Access::Deny => {
                Err(format!("lacks the node:{} permission for this agent's node", needed.word()))
            }
            _ => Err(format!("lacks node {:?} {{ policy = {:?} }}", self.node_name, needed.word())),
        }
    }

    fn probe(&self, rng: &mut Rng) -> Option<Probe> {
        let service = &self.services[*rng.pick(&[0, 0, 0, 1, 1, 2, 3])];
        let (id, put) = (&service.id, |path: String| Step::new("PUT", &format!("agent/{path}")));
        let (step, expected, changes) = match rng.below(12) {
            0 => {
                let expected = service.require_by_id(Access::Read, format!("unknown service ID: {id}"));
                (Step::new("GET", &format!("agent/service/{id}")), expected, false)
            }
            1 => {
                let expected = service.require_by_id(Access::Write, format!("No service registered with ID {id:?}"));
                (put(format!("service/maintenance/{id}")).param("enable", "false"), expected, false)
            }
            2 => {
                let expected = service.require_by_id(Access::Write, format!("Unknown service {id:?}"));
                (put(format!("service/deregister/{id}")), expected, true)
            }
            3 => (put("maintenance".to_owned()).param("enable", "false"), self.require_node(Access::Write), false),
            4..7 => return Some(self.use_check(rng, service)),
            7 => {
                let (own, other) = (&self.services[0], &self.services[1]);
                let (id, taken) = match rng.below(4) {
                    0 => ("Consul".to_owned(), Err(UNREADABLE_OWNER.to_owned())),
                    1 => (own.id.clone(), Ok(())),
                    _ => (in_any_case(rng, &other.id, other), other.require_to_replace()),
                };
                let step = put("service/register".to_owned()).body(json!({"ID": id, "Name": own.name}));
                (step, own.require_named(Access::Write).and(taken), true)
            }
            _ => return self.register_check(rng, service),
        };
        Some(Probe { step, expected, changes })
    }

    /// Returns a request that updates or deregisters a check.
    fn use_check(&self, rng: &mut Rng, service: &Service) -> Probe {
        let reads_node = self.node >= Access::Read;
        let (id, visible, looks_readable) = match rng.below(6) {
            0 => (self.node_check.clone(), reads_node.then(|| self.require_node(Access::Write)), false),
            1 => (service.id.clone(), None, reads_node || service.looks_readable),
            2 => (format!("_service_maintenance:{}", service.id), None, service.looks_readable),
            _ => {
                let is_visible = service.exists && service.access >= Access::Read;
                let visible = is_visible.then(|| service.require_named(Access::Write));
                (format!("service:{}", service.id), visible, service.looks_readable)
            }
        };
        let changes = rng.one_in(3);
        let (step, absent) = match changes {
            true => (Step::new("PUT", &format!("agent/check/deregister/{id}")), format!("Unknown check {id:?}")),
            false => {
                let verb = if id == self.node_check { "fail" } else { "pass" };
                (Step::new("PUT", &format!("agent/check/{verb}/{id}")), format!("{id:?} does not have associated TTL"))
            }
        };
        let expected =
            visible.unwrap_or_else(|| Err(if looks_readable { absent } else { UNREADABLE_CHECK.to_owned() }));
        Probe { step, expected, changes }
    }

    /// Generates a request that registers a health check. Returns `None` if the check would be accepted and would then
    /// interfere with other test cases.
    fn register_check(&self, rng: &mut Rng, service: &Service) -> Option<Probe> {
        let (own, other) = (&self.services[0], &self.services[1]);
        let mut check = json!({"Name": self.fresh, "TTL": "24h"});
        let mut is_harmless = true;
        let extra = match rng.below(9) {
            0 => {
                check["Name"] = json!(rng.pick(&["serfHealth", "SERFHEALTH", "_node_maintenance"]));
                is_harmless = false;
                self.require_node(Access::Write)
            }
            1 => {
                check["Name"] = json!(format!("_Service_Maintenance:{}", other.id));
                is_harmless = false;
                other.require_to_replace().and(self.require_node(Access::Write))
            }
            2 => {
                check["ID"] = json!(in_any_case(rng, &format!("service:{}", other.id), other));
                other.require_to_replace().and(Err("already belongs to another service".to_owned()))
            }
            3 => {
                check = json!({"Name": self.fresh, "Args": ["true"], "Interval": "24h"});
                Err("Scripts are disabled on this agent from remote calls".to_owned())
            }
            6 => {
                check = json!({"Name": self.fresh, "AliasNode": self.node_name.to_uppercase()});
                self.require_node(Access::Read)
            }
            4 | 5 => {
                check = json!({"Name": self.fresh, "AliasService": service.id});
                let is_readable = if service.exists { service.access >= Access::Read } else { service.looks_readable };
                let error = "lacks the service:read permission for the aliased service".to_owned();
                if rng.one_in(4) {
                    // The servers guard the services of other nodes.
                    check["AliasNode"] = json!("elsewhere");
                    Ok(())
                } else if is_readable {
                    Ok(())
                } else {
                    Err(error)
                }
            }
            _ => {
                check["ServiceID"] = json!(service.id);
                service.require_by_id(Access::Write, format!("ServiceID {:?} does not exist", service.id))
            }
        };
        let mut path = "agent/check/register";
        let owner = match rng.below(3) {
            _ if !check["ServiceID"].is_null() => Ok(()),
            0 => self.require_node(Access::Write),
            1 => {
                check["ServiceID"] = json!(own.id);
                own.require_by_id(Access::Write, String::new())
            }
            _ => {
                check["CheckID"] = check.get("ID").unwrap_or(&check["Name"]).clone();
                check.as_object_mut()?.remove("ID");
                (path, check) = ("agent/service/register", json!({"ID": own.id, "Name": own.name, "Check": check}));
                own.require_named(Access::Write)
            }
        };
        let expected = owner.and(extra);
        let step = Step::new("PUT", path).body(check);
        (is_harmless || expected.is_err()).then_some(Probe { step, expected, changes: true })
    }

    /// Returns a step that reads the health of the first service. The failing node check must make the service
    /// unhealthy, even if that check is hidden from the token.
    fn read_health(&self, rng: &mut Rng, next: Vec<Step>) -> Step {
        let [own, other, ..] = &self.services;
        let (path, expected) = match rng.one_in(2) {
            true => (format!("name/{}", own.name), own.require_named(Access::Read)),
            false => (format!("id/{}", own.id), own.require_by_id(Access::Read, String::new())),
        };
        let step = Step::new("GET", &format!("agent/health/service/{path}"));
        if expected.is_err() {
            return expect(step, expected, next);
        }
        let ids = [format!("service:{}", own.id), format!("service:{}", other.id), self.node_check.clone()];
        let (ids, shown) = (ids.map(|id| format!("{id:?}")), [true, false, self.node >= Access::Read]);
        let tags = format!("\"ServiceTags\":[{:?}]", own.name);
        step.judged(RULE, move |seen, _| {
            let actual = (seen.status, ids.each_ref().map(|id| seen.body.contains(id)));
            let has_tags = seen.body.replace([' ', '\n'], "").contains(&tags);
            same(&ids.join(" "), &(actual, has_tags), &((503, shown), true)).map(|_| next)
        })
    }
}

/// Returns `id` unchanged if the token may write to the service `owner`. Otherwise the request will be denied, and `id`
/// is converted to uppercase half of the time.
fn in_any_case(rng: &mut Rng, id: &str, owner: &Service) -> String {
    if owner.access < Access::Write && rng.one_in(2) { id.to_uppercase() } else { id.to_owned() }
}

/// Attaches a check to `step`: its response must match `expected`. If the check passes, the steps in `next` run.
fn expect(step: Step, expected: Expected, next: Vec<Step>) -> Step {
    step.judged(RULE, move |seen, _| match expected {
        Ok(()) if seen.is_ok() => Ok(next),
        Err(reason) if seen.status >= 400 && seen.body.contains(&reason) => Ok(next),
        expected => Err(format!("expected {expected:?}")),
    })
}

/// Reads or deregisters the service `consul`, which only servers have.
fn use_builtin_service(rng: &mut Rng, is_server: bool) -> Step {
    let (method, path, expected) = match (rng.one_in(2), is_server) {
        (true, true) => ("GET", "consul", Ok(())),
        (true, false) => ("GET", "consul", Err("unknown service ID: consul")),
        (false, true) => ("PUT", "deregister/Consul", Err("Deregistering the consul service is not allowed")),
        (false, false) => ("PUT", "deregister/Consul", Err("Unknown service")),
    };
    expect(Step::new(method, &format!("agent/service/{path}")), expected.map_err(str::to_owned), Vec::new())
}

/// Registers two services and a node check, and then sends random requests for them. Stops after the first request that
/// changes a registration.
pub(super) fn on_agent(rng: &mut Rng, number: u64, config: &Config) -> Vec<Step> {
    let mut access = || *rng.pick(&[Access::Deny, Access::Read, Access::Write, Access::Write]);
    let (own, other, node, agent) = (access(), access(), access(), access());
    let service = |id: String, name: &str, exists: bool, access: Access| {
        let looks_readable = id.starts_with("own") && own >= Access::Read;
        Service { id, name: format!("{name}{number}"), exists, access, looks_readable }
    };
    let services = [
        service(format!("own{number}-1"), "own", true, own),
        service(format!("i{number}-1"), "other", true, other),
        service(format!("own{number}-2"), "own", false, own),
        service(format!("i{number}-2"), "other", false, other),
    ];
    let case = Case {
        services,
        node_check: format!("disk{number}"),
        fresh: format!("new{number}"),
        node_name: config.name.clone(),
        node,
        agent,
    };
    let token = secrets::token(number);

    let mut probes = Vec::new();
    for probe in (0..PROBES).filter_map(|_| case.probe(rng)) {
        let is_last = probe.changes && probe.expected.is_ok();
        probes.push(probe);
        if is_last {
            break;
        }
    }
    let chain = |next, probe: Probe| vec![expect(probe.step.token(&token), probe.expected, next)];
    let probes = probes.into_iter().rev().fold(Vec::new(), chain);
    let mut steps = vec![case.read_health(rng, probes).token(&token)];

    let rules = [("service", "own", own), ("service", "other", other)]
        .map(|(kind, name, access)| format!("{kind} \"{name}{number}\" {{ policy = {:?} }}\n", access.word()));
    let general = [("node", node), ("agent", agent)]
        .map(|(kind, access)| format!("{kind}_prefix \"\" {{ policy = {:?} }}\n", access.word()));
    let rules = rules.concat() + &general.concat();
    let node_check = json!({"Name": case.node_check, "TTL": "24h"});
    steps = vec![Step::new("PUT", "agent/check/register").body(node_check).then(steps)];
    for Service { id, name, .. } in &case.services[..2] {
        let service = json!({"ID": id, "Name": name, "Tags": [name], "Check": {"TTL": "24h", "Status": "passing"}});
        steps = vec![Step::new("PUT", "agent/service/register").body(service).then(steps)];
    }
    // The token is never deleted, because the agent needs it for registrations that the cleanup misses.
    steps = vec![Step::new("PUT", "acl/create").body(json!({"ID": token, "Rules": rules})).then(steps)];
    steps.extend(rng.one_in(4).then(|| use_builtin_service(rng, config.server)));
    let checks = [case.fresh, case.node_check, format!("service:{}", case.services[1].id)];
    steps.extend(checks.map(|id| Step::new("PUT", &format!("agent/check/deregister/{id}"))));
    steps.extend(case.services[..2].iter().map(|it| Step::new("PUT", &format!("agent/service/deregister/{}", it.id))));
    steps
}
