//! Generates reads of an agent's own services and checks.

use lictor_core::api::agent::{CheckDefinition, Request, ServiceDefinition};
use lictor_core::api::{self, Response};
use lictor_core::time::Duration;

use super::rights::Rights;
use super::{Expected, Probe};

/// Returns two setup requests, which register a service with its check, and a node check. Also returns the probes that
/// try to read these registrations.
pub(super) fn probes(rights: &Rights) -> ([api::Request; 2], Vec<Probe>) {
    let (notes, ttl) = ("notes".to_owned(), Duration::from_secs(3_600));
    let check = CheckDefinition { notes, ttl, ..CheckDefinition::default() };
    let checks = vec![check.clone()];
    let service =
        ServiceDefinition { id: "own".to_owned(), name: "web".to_owned(), checks, ..ServiceDefinition::default() };
    let of_node = CheckDefinition { name: "own-node".to_owned(), ..check };
    let setup = [Request::RegisterService(Box::new(service)).into(), Request::RegisterCheck(Box::new(of_node)).into()];

    // Consul 0.7 does not filter these responses.
    let (reads_service, reads_node) =
        (!rights.settings.version_8 || rights.reads("service", "web"), rights.reads("node", ""));
    let rows = |all: &[(bool, &str)]| Expected::Rows(all.iter().filter(|it| it.0).map(|it| it.1.to_owned()).collect());
    let mut probes = vec![
        (Request::Services.into(), rows(&[(reads_service, "own")])),
        (Request::Checks.into(), rows(&[(reads_node, "own-node notes"), (reads_service, "service:own notes")])),
    ];
    if reads_service {
        // A node check affects the service's health, so the status of a hidden one is shown without its ID or notes.
        let all = [(!reads_node, " "), (true, "own"), (reads_node, "own-node notes"), (true, "service:own notes")];
        probes.push((Request::ServicesNamed("web".to_owned()).into(), rows(&all)));
    }
    (setup, probes)
}

/// Summarizes a response from an agent-local endpoint, with one string for each of this test's services and checks.
pub(super) fn describe(response: &Response) -> Vec<String> {
    let (services, checks): (Vec<_>, Vec<_>) = match response {
        Response::LocalServices(services) => (services.iter().collect(), Vec::new()),
        Response::LocalChecks(checks) => (Vec::new(), checks.iter().collect()),
        Response::LocalHealth(all) => (all.iter().map(|it| &it.0).collect(), all.iter().flat_map(|it| &it.1).collect()),
        _ => Default::default(),
    };
    let checks = checks.into_iter().map(|check| format!("{} {}", check.id, check.notes));
    services
        .into_iter()
        .map(|service| service.id.clone())
        .chain(checks)
        .filter(|row| row.contains("own") || row == " ")
        .collect()
}
