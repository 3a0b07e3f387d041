//! Checks an agent's replies to requests about its own services and checks, under each style of ACL enforcement.

use lictor_core::api::acl::{self, NewToken};
use lictor_core::api::agent::{CheckDefinition, LaterKinds, Request, ServiceDefinition};
use lictor_core::api::{Error, Reply, Response};
use lictor_core::config::{DefaultPolicy, ScriptChecks};
use lictor_core::rng::Rng;

use crate::harness::cluster::{Cluster, Shape, millis};
use crate::harness::requests::with_token;
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "registrations/replies";
const DONE: Reply = Ok(Response::Done(true));
/// The secret of a token that may write the service `web`, and nothing else.
const WEB: &str = "web-token";

fn start(rng: &mut Rng, version_8: bool, refuses_openly: bool) -> Result<Cluster, String> {
    let mut cluster = Cluster::start(rng, Shape::LONE, |config| {
        let acl = &mut config.acl;
        (acl.datacenter, acl.master_token) = (Some("dc1".to_owned()), Some("root".to_owned()));
        (acl.by_default, acl.enforced.version_8, acl.refuses_openly) = (DefaultPolicy::Deny, version_8, refuses_openly);
        config.local.script_checks = ScriptChecks::All;
    })?;
    let [id, kind, rules] = [WEB, "client", r#"service "web" { policy = "write" }"#].map(str::to_owned);
    cluster.must(0, acl::Request::Set(NewToken { id, kind, rules, ..NewToken::default() }))?;
    Ok(cluster)
}

fn service(id: &str, name: &str, checks: Vec<CheckDefinition>) -> Box<ServiceDefinition> {
    Box::new(ServiceDefinition { id: id.to_owned(), name: name.to_owned(), checks, ..Default::default() })
}

fn ttl_check(id: &str, status: &str) -> CheckDefinition {
    let [id, name, status] = [id, id, status].map(str::to_owned);
    CheckDefinition { id, name, status, ttl: millis(1_000) * 3_600, ..Default::default() }
}

/// Checks the replies for IDs that are registered, unknown or empty.
pub(super) fn unknown_ids(rng: &mut Rng) -> CheckOutcome {
    let (version_8, refuses_openly) = (rng.one_in(2), rng.one_in(2));
    let mut cluster = start(rng, version_8, refuses_openly)?;
    cluster.must(0, Request::RegisterService(service("a", "db", vec![ttl_check("a", "passing")])))?;
    let read = with_token(WEB, Request::ServicesNamed("db".to_owned()));
    same!(RULE, cluster.call(0, read)?.is_err(), version_8, "whether the read of another service is denied");
    for (id, exists) in [("a", true), ("a", false), ("", false)] {
        for (request, kind, missing) in [
            (Request::DeregisterCheck { id: id.to_owned() }, "check", Error::MissingCheckId),
            (Request::DeregisterService { id: id.to_owned() }, "service", Error::MissingServiceId),
        ] {
            let expected = match id {
                _ if refuses_openly && !exists => Err(Error::Invalid(format!("Unknown {kind} {id:?}"))),
                "" => Err(missing),
                _ => DONE,
            };
            same!(RULE, cluster.ask(0, request)?, expected, "the deregistration of the {kind} {id:?}");
        }
    }
    same!(RULE, cluster.must(0, Request::Checks)?, Response::LocalChecks(Vec::new()), "the remaining checks");
    for (status, error) in [("warning", Error::NoTtl("a".into())), ("fine", Error::BadCheckStatus("fine".into()))] {
        let update = Request::UpdateCheck { id: "a".to_owned(), status: status.to_owned(), output: String::new() };
        same!(RULE, cluster.ask(0, update)?.err(), Some(error), "the update of an unknown check");
    }
    Ok(())
}

/// Checks what a token with access to a single service can see and register.
pub(super) fn limited_token(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = start(rng, true, true)?;
    // An alias may refer to the service that is being registered. A TTL check ignores its alias.
    for (target, ttl, is_allowed) in [("i2", 0, false), ("i1", 0, true), ("i2", 60, true)] {
        let later = LaterKinds { alias_service: target.to_owned(), ..Default::default() };
        let check = CheckDefinition { later, ttl: millis(1_000) * ttl, ..ttl_check("own", "passing") };
        let reply = cluster.call(0, with_token(WEB, Request::RegisterService(service("i1", "web", vec![check]))))?;
        let is_denied = matches!(reply, Err(Error::Lacks { .. }));
        require!(is_denied != is_allowed, RULE, "an alias of {target} with a TTL of {ttl} s got {reply:?}");
    }
    cluster.must(0, Request::ReplaceService(service("i1", "web", Vec::new())))?;
    for status in ["passing", "warning"] {
        cluster.must(0, Request::RegisterCheck(Box::new(ttl_check(status, status))))?;
    }
    cluster.must(0, Request::NodeMaintenance { enable: true, reason: "private".to_owned() })?;
    let reply = cluster.call(0, with_token(WEB, Request::ServicesNamed("web".to_owned())))?;
    let Ok(Response::LocalHealth(found)) = &reply else {
        return Err(violation!(RULE, "the read of a service's health got {reply:?}"));
    };
    let checks = found.iter().flat_map(|(_, checks)| checks);
    let mut shown = Vec::from_iter(checks.map(|check| [&*check.status, &*check.kind, &*check.id, &*check.notes]));
    shown.sort_unstable();
    same!(RULE, shown, [["critical", "maintenance", "", ""], ["warning", "", "", ""]], "the redacted node checks");
    for (service, _) in found {
        let read = |known| with_token(WEB, Request::Service { id: "i1".to_owned(), known, wait: None });
        same!(RULE, cluster.call(0, read("outdated".to_owned()))?, reply, "a read with an outdated hash");
        let blocked = cluster.send(0, read(service.content_hash()));
        require!(cluster.take(blocked).is_none(), RULE, "a read with the current hash did not block");
    }
    check_scripts_without_agent_rules(rng)
}

/// Checks that default deny guards a new script although the rules for agents are not enforced.
fn check_scripts_without_agent_rules(rng: &mut Rng) -> CheckOutcome {
    let refuses_openly = rng.one_in(2);
    let mut cluster = start(rng, false, refuses_openly)?;
    cluster.must(0, Request::RegisterService(service("web2", "web", Vec::new())))?;
    let mut registered = None;
    for _ in 0..8 {
        let token = *rng.pick(&["", "", WEB, "root"]);
        let owner = *rng.pick(&["", "web2", "web2"]);
        let command = *rng.pick(&["true", "false", ""]);
        let mut check = ttl_check("script", "");
        owner.clone_into(&mut check.service_id);
        if !command.is_empty() {
            command.clone_into(&mut check.script);
            check.interval = std::mem::take(&mut check.ttl);
        }
        let request = match owner {
            "web2" if rng.one_in(2) => Request::RegisterService(service("web2", "web", vec![check])),
            _ => Request::RegisterCheck(Box::new(check)),
        };

        let adds_script = !command.is_empty() && registered != Some((owner, command));
        let is_taken = registered.is_some_and(|(other, _): (&str, _)| other != owner);
        let is_allowed = !is_taken && (!adds_script || token == "root" || token == WEB && !owner.is_empty());
        let is_done = cluster.call(0, with_token(token, request))? == DONE;
        same!(RULE, is_done, is_allowed, "whether {token:?} may register {command:?} for {owner:?}");
        if is_done {
            registered = Some((owner, command));
        }
    }
    Ok(())
}
