//! Checks the validation of service definitions, check definitions and host names. The inputs lie just inside and just
//! outside each limit.

use lictor_core::api::agent::{CheckDefinition, Definitions, ServiceDefinition};
use lictor_core::api::catalog::Weights;
use lictor_core::config::Local;
use lictor_core::dns::{self, Answer, Data, Following, Kind, Question, Record};
use lictor_core::registrations::check_definitions;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use lictor_core::wire;

use crate::harness::{CheckOutcome, RngExt as _};

const DEFINITION_BYTES: usize = 128 << 10;
/// The number of follow-up questions that one DNS answer may cause.
const QUESTIONS: usize = 32;

/// Sets a random field of a valid service to a boundary value. If `excess` is 0, the value is just within the limit. If
/// `excess` is 1, it is just outside. In both cases, returns the error message for violating that limit.
fn strain_service(rng: &mut Rng, service: &mut ServiceDefinition, excess: usize) -> &'static str {
    let mut weigh = |passing, warning| service.details.get_or_insert_default().weights = Weights { passing, warning };
    let (case, step) = (rng.below(9), excess as i64);
    match case {
        0 => weigh(1 - step, 1),
        1 => weigh(1, -step),
        2 => weigh(65_535 + step, 1),
        3 => weigh(1, 65_535 + step),
        4 => service.meta.extend((0..64 + excess).map(|key| (key.to_string(), String::new()))),
        5 => drop(service.meta.insert("k".repeat(128 + excess), String::new())),
        6 => drop(service.meta.insert("k".to_owned(), "v".repeat(512 + excess))),
        7 => drop(service.meta.insert("k".repeat(1 - excess), String::new())),
        _ => drop(service.meta.insert(["a-Z_9", "a.b"][excess].to_owned(), String::new())),
    }
    match case {
        0 => "Invalid Weights: Passing must be greater than 0",
        1 => "Invalid Weights: Warning must be greater or equal than 0",
        2 | 3 => "Invalid Weights: DNS Weight must be between 0 and 65535",
        4 => "cannot contain more than 64 key/value pairs",
        5 => "Key is too long (limit: 128 characters)",
        6 => "Value is too long (limit: 512 characters)",
        7 => "Key cannot be blank",
        _ => "Key contains invalid characters",
    }
}

/// Fills in an empty check definition with boundary values. `excess` and the returned error have the same meaning as in
/// [`strain_service`].
fn strain_check(rng: &mut Rng, check: &mut CheckDefinition, excess: usize) -> &'static str {
    let (present, time) = ("x".repeat(1 - excess), Duration::from_secs(1));
    match rng.below(5) {
        0 => {
            (check.tcp, check.interval) = ("host:1".to_owned(), time * (1 - excess as u32));
            "the check has no interval"
        }
        1 => {
            (check.docker_container_id, check.script, check.interval) = ("container".to_owned(), present, time);
            "the Docker check has no command"
        }
        2 => {
            (check.http, check.interval) = (present, time * rng.below(2).max(1 - excess as u64) as u32);
            "Must provide TTL or Script/DockerContainerID/HTTP/TCP and Interval"
        }
        3 => {
            (check.ttl, check.status) = (time, ["warning", "fine"][excess].to_owned());
            if check.name.is_empty() { "Bad check status" } else { "Status for checks must" }
        }
        _ => {
            (check.ttl, check.notes) = (time, "n".repeat(DEFINITION_BYTES - 1_000));
            check.notes += &"n".repeat(DEFINITION_BYTES + excess - wire::size(check));
            "the definition exceeds the limit of 131072 bytes"
        }
    }
}

/// Validates a definition as the agent does with its configuration files.
pub(super) fn check_definition(rng: &mut Rng) -> CheckOutcome {
    let (excess, text) = (rng.below(2) as usize, str::to_owned);
    let mut service = ServiceDefinition { id: text("web-1"), name: text("web"), ..ServiceDefinition::default() };
    let mut check = CheckDefinition { id: text("disk"), service_id: text("web-1"), ..CheckDefinition::default() };
    let mut definitions = Definitions::default();
    let (subject, reason) = match rng.below(4) {
        0 | 1 => ("service 'web-1'", strain_service(rng, &mut service, excess)),
        2 => {
            check.name = text("Disk");
            let reason = strain_check(rng, &mut check, excess);
            service.checks.push(check);
            ("service 'web-1'", reason)
        }
        _ => {
            let reason = strain_check(rng, &mut check, excess);
            definitions.checks.push(check);
            ("check 'disk'", reason)
        }
    };
    definitions.services.push(service);
    let actual = check_definitions(&definitions, &Local::default()).map_err(|error| error.to_string());
    let is_explained =
        |error: &String| error.contains(&format!("Failed to register {subject}: ")) && error.contains(reason);
    require!(
        if excess == 0 { actual.is_ok() } else { actual.as_ref().is_err_and(is_explained) },
        "text/definition-limits",
        "the {subject} gives {actual:?}, expected {:?}",
        if excess == 0 { Ok(()) } else { Err(reason) }
    );
    Ok(())
}

/// Checks the validation of host names for DNS answers. Also checks that the resolver gives up on an endless chain of
/// CNAME records.
pub(super) fn check_host_names(rng: &mut Rng) -> CheckOutcome {
    let excess = rng.below(2) as usize;
    let name = match rng.below(4) {
        0 => format!("{}.org", "a".repeat(63 + excess)),
        1 => "abcd.".repeat(50) + &"a".repeat(3 + excess),
        _ => rng.pick(&[["*.a", "a*.a"], ["a-.b", "-a.b"], ["_a_.9", "a b"], ["a.b", "a..b"], ["a", "+a"]])[excess]
            .into(),
    };
    require!(dns::is_valid(&name) == (excess == 0), "text/host-names", "the name {name:?} is misjudged");

    let alias = |name: &str| Record { name: name.to_owned(), ttl: 0, data: Data::Cname(format!("a.{name}")) };
    let question = Question { name: "org".to_owned(), kind: *rng.pick(&[Kind::A, Kind::Srv]), time: 0, client: None };
    let mut following = Following::new(&question, Answer { answers: vec![alias("org")], ..Answer::default() });
    let mut asked = 0;
    for _ in 0..=QUESTIONS {
        for next in following.questions() {
            following.add(&next, vec![alias(&next.name)]);
            asked += 1;
        }
    }
    require!(asked == QUESTIONS, "text/host-names", "an endless chain of aliases causes {asked} questions");
    Ok(())
}
