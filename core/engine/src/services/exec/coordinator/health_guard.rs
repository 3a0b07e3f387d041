//! Protects a service during a health-gated rollout, based on the catalog's view of all its instances.
//!
//! - Unhealthy nodes go first, and need only a free slot, so that a rollout can repair an outage.
//! - A healthy node starts only if at most `max_parallel + max_failures` nodes are unavailable afterwards. A started
//!   node is unavailable until it has succeeded, because the catalog shows an outage only after the next check.
//! - A target that left before its turn is not unavailable. After any node of the service has left, a healthy node starts
//!   only if another one remains.
//! - A node keeps its slot until it has been healthy for the minimum time.
//! - A node that reported success fails if it turns unhealthy before the rollout ends.
//!
//! All decisions are made when a read of the catalog returns (`health_watch.rs`). That read was sent after the latest
//! exit code arrived, so it cannot show the outage that the finished command caused.

use std::collections::{BTreeMap, BTreeSet};

use super::options::Options;
use super::results::SkipReason;
use super::rollout::Rollout;
use super::{NodeStatus, Summary};
use crate::api::health::{CRITICAL, Instance, PASSING};
use crate::time::{Duration, Instant};

/// The longest time that an idle rollout waits for other nodes to recover. It outlasts one failed run of a check with
/// the common interval of ten seconds.
const RECOVERY_WAIT: Duration = Duration::from_secs(15);

/// The time that agents need to bring the catalog up to date after an outage of the servers.
const CATCH_UP: Duration = Duration::from_secs(5);

/// The health of the service on one node. Nodes start in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    /// Every instance has a critical check.
    Critical,
    /// A check is not passing, but an instance may still get traffic.
    Degraded,
    /// The catalog lists no instance, or hides the node from the token.
    Unknown,
    Passing,
}

/// The instances of the service, by node.
struct Catalog<'a>(BTreeMap<&'a str, Vec<&'a Instance>>);

impl<'a> Catalog<'a> {
    fn new(instances: &'a [Instance]) -> Self {
        let mut nodes = BTreeMap::<_, Vec<_>>::new();
        for instance in instances {
            nodes.entry(instance.node.name.as_str()).or_default().push(instance);
        }
        Self(nodes)
    }

    fn health(&self, node: &str) -> Health {
        let Some(instances) = self.0.get(node) else { return Health::Unknown };
        if instances.iter().all(|instance| instance.checks.iter().any(|check| check.status == CRITICAL)) {
            Health::Critical
        } else if self.problem(node, true).is_some() {
            Health::Degraded
        } else {
            Health::Passing
        }
    }

    /// Returns the reason why a node is not healthy.
    fn problem(&self, node: &str, with_node_checks: bool) -> Option<String> {
        let Some(instances) = self.0.get(node) else { return Some("the catalog no longer lists it".to_owned()) };
        let mut checks = instances.iter().flat_map(|instance| &instance.checks);
        let check =
            checks.find(|check| check.status != PASSING && (with_node_checks || !check.service_id.is_empty()))?;
        Some(format!("the check {:?} is {}", check.id, check.status))
    }
}

/// The progress of a target.
#[derive(Debug, PartialEq, Eq)]
enum Stage {
    Waiting,
    /// The node is running the command, or has failed.
    Started,
    /// The node has reported success, and keeps its slot until this time.
    Proving(Instant),
    Succeeded,
    /// The node reported success, and then turned unhealthy for this reason.
    Relapsed(String),
}

/// The health rules of one rollout.
#[derive(Debug)]
pub(super) struct HealthGuard {
    targets: BTreeMap<String, Stage>,
    /// The nodes on which all checks have passed since the command ended. Node checks can fail only these nodes, because
    /// an agent reports success without waiting for its node checks.
    recovered: BTreeSet<String>,
    /// The targets, and all nodes that have had the service during the rollout.
    known: BTreeSet<String>,
    max_unavailable: usize,
    min_healthy_time: Duration,
    recovery_wait: Duration,
    /// The time at which the rollout stops. It is set while no node runs and the bound lets none start.
    blocked_until: Option<Instant>,
    /// The unavailable nodes, if the bound has stopped the rollout.
    blockers: Vec<String>,
    /// The node at which the rollout stopped, because it had the last healthy instance.
    spared: Option<String>,
}

impl HealthGuard {
    /// Creates the guard of a job, or returns `None` if the job has no health gate.
    pub(super) fn new(targets: &[String], options: &Options, min_healthy_time: Duration) -> Option<Self> {
        Some(Self {
            recovery_wait: options.wait_healthy?.min(RECOVERY_WAIT),
            targets: targets.iter().map(|node| (node.clone(), Stage::Waiting)).collect(),
            recovered: BTreeSet::new(),
            known: targets.iter().cloned().collect(),
            max_unavailable: options.parallelism().saturating_add(options.max_failures),
            min_healthy_time,
            blocked_until: None,
            blockers: Vec::new(),
            spared: None,
        })
    }

    /// Starts the minimum healthy time of a node that has reported success.
    pub(super) fn handle_success(&mut self, now: Instant, node: &str, rollout: &mut Rollout) {
        if let Some(stage @ Stage::Started) = self.targets.get_mut(node) {
            *stage = Stage::Proving(now + self.min_healthy_time);
            rollout.hold(node);
        }
    }

    /// Extends the minimum healthy times until the catalog shows the checks that failed during an outage.
    pub(super) fn handle_outage_end(&mut self, now: Instant) {
        // Without a minimum time, the agent's own report is the proof.
        for stage in self.targets.values_mut().filter(|_| !self.min_healthy_time.is_zero()) {
            if let Stage::Proving(until) = stage {
                *until = (*until).max(now + CATCH_UP);
            }
        }
    }

    /// Judges the nodes that have reported success. `instances` is no older than `as_of`. Returns the node whose
    /// failure stops the rollout, if any.
    pub(super) fn review(&mut self, as_of: Instant, instances: &[Instance], rollout: &mut Rollout) -> Option<String> {
        let catalog = Catalog::new(instances);
        self.known.extend(catalog.0.keys().map(|node| (*node).to_owned()));

        let mut stopped_by = None;
        for (node, stage) in &mut self.targets {
            if !matches!(stage, Stage::Proving(_) | Stage::Succeeded) {
                continue;
            }
            if catalog.health(node) == Health::Passing {
                self.recovered.insert(node.clone());
            }
            if let Some(problem) = catalog.problem(node, self.recovered.contains(node)) {
                *stage = Stage::Relapsed(problem);
                if rollout.fail(node) {
                    stopped_by = Some(node.clone());
                }
            } else if matches!(stage, Stage::Proving(until) if *until <= as_of) {
                *stage = Stage::Succeeded;
                rollout.handle_end(node, true);
            }
        }
        stopped_by
    }

    /// Returns the batches of nodes that may start now. Stops the rollout if it has been blocked for too long.
    pub(super) fn admit(&mut self, now: Instant, instances: &[Instance], rollout: &mut Rollout) -> Vec<Vec<String>> {
        let catalog = Catalog::new(instances);
        let mut unavailable = self.unavailable(&catalog);
        for node in rollout.left().iter().filter(|node| catalog.health(node) == Health::Unknown) {
            unavailable.remove(node);
        }

        // The catalog may still list a node that has left as healthy.
        let departed = rollout.departed() & &self.known;
        let mut spared = None;
        rollout.prioritize(|node| catalog.health(node));
        let batches = rollout.next_batches(now, |node| {
            let others = unavailable.len() - usize::from(unavailable.contains(node));
            let may_start = match catalog.health(node) {
                Health::Critical | Health::Degraded => true,
                // A token that has lost its permissions gets an empty list.
                Health::Unknown | Health::Passing => others < self.max_unavailable && !instances.is_empty(),
            };
            let is_spare = |other: &&str| *other != node && !unavailable.contains(*other) && !departed.contains(*other);
            let needs_spare = !departed.is_empty() && catalog.health(node) == Health::Passing;
            if may_start && needs_spare && !catalog.0.keys().any(is_spare) {
                spared = Some(node.to_owned());
                return false;
            }

            if may_start {
                unavailable.insert(node.to_owned());
                self.targets.insert(node.to_owned(), Stage::Started);
            }
            may_start
        });
        self.blocked_until = rollout.is_blocked().then(|| self.blocked_until.unwrap_or(now + self.recovery_wait));
        if self.blocked_until.take_if(|until| *until <= now).is_some() {
            self.blockers = unavailable.into_iter().collect();
            self.spared = spared;
            rollout.stop();
        }
        batches
    }

    /// Returns the nodes that count against the bound, including those that are not targets.
    fn unavailable(&self, catalog: &Catalog<'_>) -> BTreeSet<String> {
        let is_disrupted = |node: &str| {
            self.targets.get(node).is_some_and(|stage| !matches!(stage, Stage::Waiting | Stage::Succeeded))
        };
        let nodes = self.targets.keys().map(String::as_str).chain(catalog.0.keys().copied());
        nodes.filter(|node| is_disrupted(node) || catalog.health(node) != Health::Passing).map(str::to_owned).collect()
    }

    /// Returns when a decision is due even if the catalog does not change.
    pub(super) fn next_decision(&self) -> Instant {
        let proofs = self.targets.values().filter_map(|stage| match stage {
            Stage::Proving(until) => Some(*until),
            _ => None,
        });
        proofs.chain(self.blocked_until).min().unwrap_or(Instant::NEVER)
    }

    /// Adds the guard's findings to a summary of the agents' reports.
    pub(super) fn amend(&self, summary: &mut Summary) {
        for result in &mut summary.results {
            if let Some(Stage::Relapsed(problem)) = self.targets.get(&result.node) {
                result.status = NodeStatus::Unhealthy;
                result.reason = format!("the service did not stay healthy: {problem}");
                summary.failed += 1;
            }
        }
        for skipped in &mut summary.skipped {
            if self.spared.as_ref() == Some(&skipped.node) {
                skipped.reason = SkipReason::LastHealthy;
            } else if skipped.reason == SkipReason::RolloutStopped && !self.blockers.is_empty() {
                skipped.blame(&self.blockers);
            }
        }
    }
}
