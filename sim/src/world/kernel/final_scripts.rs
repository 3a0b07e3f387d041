//! Prepares the *final scripts*: the procedures, such as a key rotation, with which some workloads end a run.
//!
//! A script must succeed, so it must not inherit the handicaps of the fault phase. Recovery is judged first, with the
//! versions still mixed. The operator then completes the upgrade, and waits patiently for each of the scripts' calls.

use std::collections::BTreeMap;

use lictor_core::protocol::Protocol;
use lictor_core::time::Duration;

use super::host::Host;
use super::{CheckOutcome, World, log_event};
use crate::world::event_log::{Kind, name};

/// The shortest timeout of a script's call. It outlasts an agent's own wait for a leader or for an absent member.
const PATIENCE: Duration = Duration::from_secs(20);

/// The progress of one datacenter towards its final scripts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// The convergence checks have not passed yet.
    Recovering,
    /// The convergence checks have passed, but some agents may still run the previous build.
    Recovered,
    /// The convergence checks have passed with the new build on all agents.
    Upgraded,
    /// All datacenters are upgraded, so the scripts run.
    Scripts,
}

/// The stage of each datacenter, by number.
type Stages = BTreeMap<usize, Stage>;

impl World {
    /// Returns whether the final scripts may run. Until then, the convergence check of a script must pass.
    pub(crate) fn runs_final_scripts(&self) -> bool {
        self.stage == Stage::Scripts
    }

    /// Returns the timeout of a call whose sender has chosen `timeout`.
    pub(super) fn effective_timeout(&self, timeout: Duration) -> Duration {
        if self.runs_final_scripts() { timeout.max(PATIENCE) } else { timeout }
    }

    pub(super) fn enter_stage(&mut self, stage: Stage) {
        self.stage = self.stage.max(stage);
        self.record.shared.lock::<Stages>().insert(self.datacenter_number(), self.stage);
    }

    /// Takes the next step towards the final scripts. All convergence checks must have just passed.
    pub(super) fn prepare_final_scripts(&mut self) -> CheckOutcome {
        // Each step may disturb the cluster, so the workloads get their time to converge again.
        self.reached_after.clear();
        self.enter_stage(Stage::Recovered);

        // The primary datacenter goes first, and servers go before client agents, so that no agent caches old answers.
        let is_next = self.have_reached(Stage::Recovered, usize::MAX)
            && self.have_reached(Stage::Upgraded, self.datacenter_number());
        if !is_next {
            return Ok(());
        }
        if self.plan.has("upgrade") {
            let is_outdated = |host: &Host| host.agent.is_some() && host.config.protocol < Protocol::NEWEST;
            if let Some(host) = self.hosts.iter().position(is_outdated) {
                return self.upgrade_host(host);
            }
        }

        self.enter_stage(Stage::Upgraded);
        if self.have_reached(Stage::Upgraded, usize::MAX) {
            self.enter_stage(Stage::Scripts);
        }
        Ok(())
    }

    /// Returns whether all datacenters with a number below `end` have reached a stage.
    fn have_reached(&self, stage: Stage, end: usize) -> bool {
        self.record.shared.lock::<Stages>().range(..end).all(|(_, reached)| *reached >= stage)
    }

    fn upgrade_host(&mut self, host: usize) -> CheckOutcome {
        log_event!(self, Kind::Action, "the cluster has recovered, and {} gets the new build", name(host));
        self.stop_host(host, false)?;
        self.hosts[host].config.protocol = Protocol::NEWEST;
        self.start_host(host)
    }
}
