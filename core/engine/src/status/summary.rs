//! The counts and sentences that summarize a datacenter.

use std::collections::BTreeMap;

use crate::api::health::SERVER_SERVICE;
use crate::api::operator::Writes;
use crate::case::without_case;
use crate::services::causes::{Fault, Report, Severity};

/// The notice for a token whose rules can hide nodes or services.
pub const FILTERED: &str = "These counts are filtered: the ACL token cannot read all nodes and services. The health of \
                            any others is unknown. So are the warnings of hidden nodes.";

/// The notice for a report whose lookups are incomplete.
pub const PARTIAL: &str = "Not all failing nodes and services could be looked up, so some services may be in a worse \
                           state than shown.";

/// The maximum number of names in a list.
const NAMED: usize = 3;

/// The numbers of services and nodes by state. The built-in `consul` service is not counted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counts {
    /// The number of service names.
    pub services: usize,
    /// The nonzero numbers of unhealthy services, most severe first.
    pub service_states: Vec<(Severity, usize)>,
    /// The nonzero numbers of unhealthy nodes, most severe first.
    pub node_states: Vec<(Severity, usize)>,
}

impl Counts {
    /// Counts the services in `names`, and the failures in `report`.
    pub fn new<'n>(names: impl IntoIterator<Item = &'n String>, report: &Report) -> Self {
        // The catalog lists each spelling of a name, although all spellings share their instances.
        let mut spellings: BTreeMap<_, usize> = BTreeMap::new();
        for name in names.into_iter().filter(|name| Self::includes(name)) {
            *spellings.entry(without_case(name)).or_default() += 1;
        }
        let services = report.services.iter().filter(|(name, _)| Self::includes(name)).flat_map(|(name, service)| {
            std::iter::repeat_n(service.severity, spellings.get(name.as_str()).copied().unwrap_or(1))
        });
        let nodes = report.causes.iter().filter(|cause| cause.is_node()).map(|cause| match cause.fault {
            Fault::Dead | Fault::Critical => Severity::Down,
            Fault::Warning => Severity::Degraded,
            Fault::Maintenance => Severity::Maintenance,
        });
        Self {
            services: spellings.values().sum(),
            service_states: tally(services.collect()),
            node_states: tally(nodes.collect()),
        }
    }

    /// Returns whether a service belongs in a summary. The servers' health is reported separately.
    #[must_use]
    pub fn includes(service: &str) -> bool {
        service != SERVER_SERVICE
    }

    /// Returns the words that follow a number, as in "2 in maintenance".
    #[must_use]
    pub const fn words(severity: Severity) -> &'static str {
        if matches!(severity, Severity::Maintenance) { "in maintenance" } else { severity.name() }
    }
}

fn tally(mut states: Vec<Severity>) -> Vec<(Severity, usize)> {
    states.sort_unstable();
    states.chunk_by(PartialEq::eq).map(|same| (same[0], same.len())).collect()
}

/// Says whether writes work, and how many server failures the cluster can tolerate. The caller reports the cause of
/// failing writes instead, if there is one.
#[must_use]
pub fn describe_writes(servers: usize, unhealthy: usize, writes: Writes, tolerance: usize) -> String {
    let more = if unhealthy > 0 { " more" } else { "" };
    match tolerance {
        _ if writes != Writes::Working => "Writes may stall: too few voters are healthy for a quorum.".to_owned(),
        0 if servers == 1 => "Writes work, but will stop if this server fails.".to_owned(),
        0 => format!("Writes work, but will stop if one{more} server fails."),
        1 => format!("Writes work, and the cluster can tolerate 1{more} server failure."),
        _ => format!("Writes work, and the cluster can tolerate {tolerance}{more} server failures."),
    }
}

/// Formats a list such as "a, b, c and 3 more".
#[must_use]
pub fn first_names(names: &[impl AsRef<str>]) -> String {
    list_names(names, NAMED)
}

/// Formats a list of up to `limit` names, and counts the others.
pub(super) fn list_names(names: &[impl AsRef<str>], limit: usize) -> String {
    let named = names.iter().take(limit).map(AsRef::as_ref).collect::<Vec<&str>>().join(", ");
    if names.len() > limit { format!("{named} and {} more", names.len() - limit) } else { named }
}
