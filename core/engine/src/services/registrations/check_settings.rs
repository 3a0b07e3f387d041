//! Combines a check's own timeout and output limit with the settings for all checks.
//!
//! The settings are applied when a check runs or reports, so a reload also affects the checks that clients have registered.

use super::Registrations;
use super::definition::{RunPlan, StatusSource};
use super::sync::Item;
use crate::api::agent::CheckDefinition;
use crate::services::check_run::{CheckKind, CheckSettings, MAX_OUTPUT_BYTES};
use crate::time::Duration;

/// The parts of a check's definition that the settings complete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct OwnLimits {
    /// Whether [`CheckSettings::default_timeout`] applies.
    takes_default_timeout: bool,
    /// The check's `OutputMaxSize`, if it has one.
    output_bytes: Option<usize>,
}

impl OwnLimits {
    pub(super) fn new(definition: &CheckDefinition, source: &StatusSource) -> Self {
        Self {
            takes_default_timeout: matches!(source, StatusSource::Run(plan) if takes_default_timeout(definition, plan)),
            output_bytes: usize::try_from(definition.options().output_max_size).ok().filter(|bytes| *bytes > 0),
        }
    }

    pub(super) fn timeout(self, plan: &RunPlan, settings: CheckSettings) -> Duration {
        settings.default_timeout.filter(|_| self.takes_default_timeout).unwrap_or(plan.timeout)
    }

    /// Returns the number of output bytes to keep. A definition can only lower the agent's limit.
    pub(super) fn output_bytes(self, settings: CheckSettings) -> usize {
        self.output_bytes.unwrap_or(MAX_OUTPUT_BYTES).min(settings.output_bytes).min(MAX_OUTPUT_BYTES)
    }
}

/// Returns whether [`CheckSettings::default_timeout`] applies to a check. A silent UDP check passes at its timeout, so a
/// longer timeout would only make it run less often.
pub(super) fn takes_default_timeout(definition: &CheckDefinition, plan: &RunPlan) -> bool {
    let is_request = matches!(
        plan.kind.plain(),
        CheckKind::Http { .. } | CheckKind::Tcp { .. } | CheckKind::Grpc { .. } | CheckKind::H2Ping { .. }
    );
    is_request && definition.timeout.is_zero()
}

impl Registrations {
    /// Replaces the settings for all checks. If they discard output, also removes the output that the checks have now.
    pub(crate) fn set_check_settings(&mut self, settings: CheckSettings) {
        self.check_settings = settings;
        self.are_aliases_stale = true;
        if !settings.discards_output {
            return;
        }

        let with_output = self.checks().filter(|check| !check.output.is_empty());
        for id in with_output.map(|check| check.id.clone()).collect::<Vec<_>>() {
            self.registry.set_output(&id, String::new());
            self.sync.touch(Item::Check(id));
        }
    }
}
