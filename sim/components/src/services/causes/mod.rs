//! Groups the failing checks of random catalogs by cause, as `lictor status` and the web UI do.

mod model;
mod summaries;

use std::collections::BTreeMap;
use std::sync::Arc;

use lictor_core::api::catalog::Check;
use lictor_core::api::health::{CRITICAL, PASSING, SERF_CHECK_ID, WARNING};
use lictor_core::causes::{Cause, Findings};
use lictor_core::rng::Rng;

use crate::harness::{CheckOutcome, RngExt as _};
use model::{Catalog, Instance, Line};
pub(super) use summaries::check as summaries;

/// Generates a catalog as the operator might see it. Some instances and instance counts are missing, and some counts
/// are out of date.
fn draw_catalog(rng: &mut Rng) -> Catalog {
    let (mut catalog, rarity) = (Catalog::default(), rng.between(2, 6));
    let mut add_checks = |rng: &mut Rng, owner: &Check, ids: [&str; 4]| {
        for id in ids {
            if rng.one_in(rarity) {
                let status = (*rng.pick(&[CRITICAL, CRITICAL, CRITICAL, WARNING, PASSING, "unknown"])).to_owned();
                let service_id = if rng.one_in(4) { owner.service_id.to_uppercase() } else { owner.service_id.clone() };
                let output = (*rng.pick(&["full", "full", "refused", "slow"])).to_owned();
                let notes = output.clone();
                let check = Check { id: id.to_owned(), status, service_id, output, notes, ..owner.clone() };
                catalog.checks.push(Arc::new(check));
            }
        }
    };
    for node in 0..rng.between(1, 3) {
        let node = Check { node: format!("n{node}"), ..Check::default() };
        add_checks(rng, &node, ["disk", "_node_maintenance", SERF_CHECK_ID, "load"]);
        for (name, id) in [("web", "web-1"), ("web", "web-2"), ("db", "db"), ("api", "api")] {
            if rng.one_in(2) {
                continue;
            }
            let owner = Check { service_id: id.to_owned(), service_name: name.to_owned(), ..node.clone() };
            add_checks(rng, &owner, ["port", &format!("_service_maintenance:{id}"), "page", "queue"]);
            *catalog.totals.entry(name.to_owned()).or_default() += usize::from(!rng.one_in(10));
            catalog.instances.extend((!rng.one_in(10)).then(|| Instance::new(name, &node.node, id)));
        }
    }
    catalog.totals.retain(|_, _| !rng.one_in(8));
    catalog
}

fn line_of(cause: &Cause) -> Line {
    Line {
        severity: cause.severity.name(),
        fault: cause.fault,
        is_node: cause.is_node(),
        summary: cause.summary.clone(),
        checks: cause.checks.clone(),
        services: cause.services.clone(),
    }
}

pub(super) fn grouping(rng: &mut Rng) -> CheckOutcome {
    let catalog = draw_catalog(rng);
    let mut findings = Findings::new(catalog.checks.iter().cloned());
    let nodes = findings.failing_nodes();
    for Instance { service, node, id } in &catalog.instances {
        findings.add_instance(node, id, service);
    }
    let lookups = (nodes, findings.affected_services());
    let expected = (catalog.failing_nodes(), catalog.affected_services());
    require!(lookups == expected, "causes/lookups", "the lookups are {lookups:?}, expected {expected:?}");

    catalog.totals.iter().for_each(|(service, total)| findings.set_total(service, *total));
    let report = findings.group();
    let services = report.services.iter().map(|(name, it)| (name.clone(), (it.severity.name(), it.availability)));
    let (actual, expected) = (services.collect::<BTreeMap<_, _>>(), catalog.ratings());
    require!(actual == expected, "causes/severity", "the services are rated {actual:?}, expected {expected:?}");

    let (actual, expected) = (report.causes.iter().map(line_of).collect::<Vec<_>>(), catalog.causes());
    require!(actual == expected, "causes/grouping", "the causes are {actual:?}, expected {expected:?}");
    for cause in &report.causes {
        let nodes = cause.checks.iter().map(|check| check.node.as_str()).collect();
        require!(
            cause.nodes() == nodes && *cause.check() == *cause.checks[0],
            "causes/grouping",
            "{cause:?} names the nodes {:?} and the main check {:?}",
            cause.nodes(),
            cause.check()
        );
    }
    Ok(())
}
