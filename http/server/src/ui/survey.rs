//! Collects a datacenter's failing checks and groups them by cause, for the overview and the service list.

use std::sync::Arc;

use futures_util::future::try_join_all;
use lictor_core::api::catalog::Check;
use lictor_core::api::health::{CRITICAL, UNKNOWN, WARNING};
use lictor_core::causes::{Findings, Report};
use lictor_core::status::PARTIAL;
use maud::{Html, html};

use super::reader::{Failure, Reader};

/// The maximum number of failing nodes whose services are looked up. Each node requires one call to the agent.
const FAILING_NODES: usize = 256;

/// The limit on how many failing services have their instances counted. Counting takes one call per service.
const COUNTED_SERVICES: usize = 256;

/// The causes of all failures that are visible to the token.
pub(super) struct Survey {
    pub(super) report: Report,
    /// Whether the survey made all of its lookups. Lookups are skipped if there are too many failing nodes or affected
    /// services.
    is_complete: bool,
}

impl Survey {
    /// Reads the failing checks and groups them by cause. Live updates watch the checks and some of the affected
    /// services for changes. `watched` is the maximum number of services to watch. A failing node affects only the
    /// services that `includes` accepts.
    pub(super) async fn take(reader: &Reader<'_>, watched: usize, includes: fn(&str) -> bool) -> Result<Self, Failure> {
        let mut findings = Findings::new(failing(reader).await?);
        // There are too many lookups to watch with blocking queries. Their results rarely change unless the checks
        // change too.
        let unwatched = &Reader::new(reader.visitor);
        let (nodes, mut reads) = (findings.failing_nodes(), Vec::new());
        for node in nodes.iter().take(FAILING_NODES) {
            reads.push(unwatched.node(node));
        }
        for found in try_join_all(reads).await.map_err(|failure| reader.note(failure))?.into_iter().flatten() {
            for service in found.services.iter().filter(|service| includes(&service.name)) {
                findings.add_instance(&found.node.name, &service.id, &service.name);
            }
        }
        let (services, mut counts) = (findings.affected_services(), Vec::new());
        for (position, service) in services.iter().enumerate().take(COUNTED_SERVICES) {
            let reader = if position < watched { reader } else { unwatched };
            counts.push(async move { Ok::<_, Failure>(reader.instances(service).await?.len()) });
        }
        let counts = try_join_all(counts).await.map_err(|failure| reader.note(failure))?;
        for (service, total) in services.iter().zip(counts) {
            findings.set_total(service, total);
        }
        let is_complete = nodes.len() <= FAILING_NODES && services.len() <= COUNTED_SERVICES;
        Ok(Self { report: findings.group(), is_complete })
    }

    /// Renders a warning if lookups were skipped.
    pub(super) fn caveat(&self) -> Html {
        html! {
            @if !self.is_complete {
                p.notice.warn { (PARTIAL) " A service's own page is always accurate." }
            }
        }
    }
}

/// Returns all checks that are not passing.
pub(super) async fn failing(reader: &Reader<'_>) -> Result<Vec<Arc<Check>>, Failure> {
    let (critical, warning, unknown) =
        tokio::try_join!(reader.checks_in(CRITICAL), reader.checks_in(WARNING), reader.checks_in(UNKNOWN))?;
    Ok(critical.into_iter().chain(warning).chain(unknown).collect())
}
