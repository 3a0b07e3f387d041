//! The options that choose a job's targets and pace: canaries, failure budgets, filters, key prefixes, dry runs and other
//! datacenters. In plans with these options, agents also leave the cluster in the middle of jobs.

use lictor_core::api::agent::ServiceDefinition;
use lictor_core::config::Config;
use lictor_core::exec::coordinator::{Canary, CoordinatorEvent, Outcome, SkipReason};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::controls::Draft;
use super::{Executors, Step};
use crate::check::exec::coordinator::UNKNOWN_DATACENTER;
use crate::check::exec::intent::{ShellForm, TAGGED_SERVICE};
use crate::world::fault::Severity;
use crate::world::kernel::World;
use crate::world::kernel::remote::datacenter_name;
use crate::world::kernel::rng::RngExt as _;
use crate::world::stats::counts;

/// The name of the service whose ID is [`TAGGED_SERVICE`]. The simulated ACLs require the prefix `many-` for services in
/// configuration files.
const SERVICE_NAME: &str = "many-rollout";

/// Key prefixes as a user might write them.
const PREFIXES: [&str; 5] = ["_rexec", "_rexec", "_rexec//", "x/../_rexec/.", "_rexec/nested"];

/// The agents' settings for jobs that select nodes by service and tag.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Rollouts {
    /// For each host, the tag of its service, or `None` if the host does not run the service.
    pub(super) tags: Vec<Option<String>>,
}

counts! {
    /// Counts of jobs by outcome, and of the options that took effect.
    RolloutCounts {
        /// Jobs that succeeded.
        succeeded: "succeeded",
        /// Jobs whose command did not succeed on every node.
        unsuccessful: "unsuccessful",
        /// Jobs that could not be run.
        failed: "failed",
        /// Jobs that their users interrupted.
        interrupted: "interrupted",
        /// Rollouts that a node stopped.
        stopped: "stopped by a node",
        /// Targets that left before their turn.
        left: "targets left",
        /// Commands that agents started for a user in another datacenter.
        remote: "commands from other datacenters",
    }
}

impl RolloutCounts {
    pub(super) fn count_event(&mut self, event: &CoordinatorEvent) {
        self.stopped += u64::from(matches!(event, CoordinatorEvent::Stopped { .. }));
        if let CoordinatorEvent::Finished(summary) = event {
            self.left += summary.skipped.iter().filter(|skipped| skipped.reason == SkipReason::Left).count() as u64;
        }
    }

    pub(super) const fn count_outcome(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Success => self.succeeded += 1,
            Outcome::Unsuccessful => self.unsuccessful += 1,
            Outcome::Failed => self.failed += 1,
            Outcome::Interrupted => self.interrupted += 1,
        }
    }
}

impl Rollouts {
    pub(super) fn draw(rng: &mut Rng, agents: usize) -> Self {
        Self {
            tags: (0..agents)
                .map(|_| rng.pick(&[None, Some("blue"), Some("blue"), Some("green")]).map(str::to_owned))
                .collect(),
        }
    }

    pub(super) fn configure(&self, host: usize, config: &mut Config) {
        // The coordinator reads these settings from the agent's self-description. In production, the daemon fills them
        // in.
        config.settings.node_name.clone_from(&config.name);
        config.settings.datacenter.clone_from(&config.datacenter);
        if config.local.sync_interval.is_zero() {
            config.local.sync_interval = Duration::from_secs(5);
        }

        if let Some(Some(tag)) = self.tags.get(host) {
            config.local.definitions.services.push(ServiceDefinition {
                id: TAGGED_SERVICE.to_owned(),
                name: SERVICE_NAME.to_owned(),
                tags: Some(vec![tag.clone()]),
                ..ServiceDefinition::default()
            });
        }
    }
}

impl Draft {
    /// Randomly adds the options of this module that are valid together with the job's other options. A plain job
    /// gets no canaries and no further limits.
    pub(super) fn add_rollout_options(&mut self, rng: &mut Rng, world: &World, job: u64, is_plain: bool) {
        if self.intent.name.is_none() {
            self.intent.form = *rng.pick(&[ShellForm::Line, ShellForm::Program, ShellForm::Script]);
            self.command = self.intent.form.command(job);
            self.options.prefix = (*rng.pick(&PREFIXES)).to_owned();
        }
        if rng.one_in(8) {
            self.options.node = (*rng.pick(&[".", "^n[124]$", "^n1$", "^none$"])).to_owned();
        }
        self.options.canary = match rng.below(6) {
            _ if is_plain => None,
            0 => Some(Canary::Nodes(*rng.pick(&[1, 1, 2, 6]))),
            1 => Some(Canary::Percent(*rng.pick(&[1, 34, 50, 100]))),
            _ => None,
        };
        self.options.dry_run = rng.one_in(24);

        // A health gate has chosen its own service and limits. Its checkers need the local catalog.
        let is_gated = self.options.wait_healthy.is_some();
        if !is_gated && !is_plain {
            self.add_limits(rng);
        }
        if !is_gated {
            self.add_selection(rng);
        }

        // Narrow tokens are created only for the local datacenter.
        let may_be_remote = !is_gated && self.options.token.is_none();
        let datacenters = world.plan.datacenter.as_ref().map_or(1, |place| place.datacenters);
        self.options.datacenter = match rng.below(24) {
            0 if may_be_remote => Some(UNKNOWN_DATACENTER.to_owned()),
            1..16 if may_be_remote => Some(datacenter_name(rng.below(datacenters as u64) as usize)),
            1..8 => Some(datacenter_name(world.datacenter_number())),
            _ => None,
        };
    }

    fn add_limits(&mut self, rng: &mut Rng) {
        if rng.one_in(3) {
            self.options.max_parallel = Some(*rng.pick(&[1, 1, 2, 3]));
        }
        if self.options.max_parallel.is_some() || self.options.canary.is_some() {
            self.options.max_failures = *rng.pick(&[0, 0, 1, 2]);
        }
    }

    fn add_selection(&mut self, rng: &mut Rng) {
        let options = &mut self.options;
        let tag = (*rng.pick(&["", "blue"])).to_owned();
        match rng.below(12) {
            0 | 1 => {
                TAGGED_SERVICE.clone_into(&mut options.service);
                options.tag = tag;
            }
            2 => {
                options.service.clear();
                SERVICE_NAME.clone_into(&mut options.service_name);
                options.tag = tag;
            }
            3 => {
                r#"Node != "n2""#.clone_into(&mut options.filter);
                self.intent.excluded = Some("n2");
            }
            4 if rng.one_in(3) => options.node_meta = [("rack".to_owned(), "1".to_owned())].into(),
            _ => {}
        }
    }
}

impl Executors {
    /// Makes the agent on `host` leave the cluster soon, in one of `odds` cases.
    pub(super) fn maybe_leave(&mut self, world: &mut World, host: usize, odds: u64) {
        if self.rollouts.is_some() && Severity::of(&world.plan.faults) == Severity::Full && self.rng.one_in(odds) {
            self.timers.set(world, Duration::from_millis(self.rng.below(50)), Step::Leave(host));
        }
    }
}
