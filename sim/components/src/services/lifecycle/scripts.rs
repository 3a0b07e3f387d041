//! The model of the script policy, including the scripts that an upgraded agent finds in its directory.

use lictor_core::api::agent::CheckDefinition;
use lictor_core::api::catalog::Check;
use lictor_core::config::ScriptChecks;
use lictor_core::rng::Rng;
use lictor_core::state_file;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::{Test, draw};
use crate::harness::RngExt as _;

/// The policies that a restart chooses from.
pub(super) const POLICIES: [ScriptChecks; 6] = [
    ScriptChecks::Disabled,
    ScriptChecks::Files,
    ScriptChecks::FilesAndStored,
    ScriptChecks::FilesAndStored,
    ScriptChecks::All,
    ScriptChecks::All,
];

/// The state file of a script check.
#[derive(Serialize, Deserialize)]
enum StoredCheck {
    Defined(CheckDefinition),
}

impl Test {
    /// Returns whether a registered check may run.
    pub(super) fn is_allowed(&self, check: &Check) -> bool {
        check.kind != "script" || self.config.local.script_checks >= self.needed(&check.notes)
    }

    /// Returns the strictest policy that runs the script with these notes.
    fn needed(&self, notes: &str) -> ScriptChecks {
        match self.given.get(notes) {
            Some(given) if !given.is_from_api => ScriptChecks::Files,
            _ if self.inherited.contains(notes) => ScriptChecks::FilesAndStored,
            _ => ScriptChecks::All,
        }
    }

    /// Returns whether the policy lets a client register a check. Remembers a repetition of an inherited script.
    pub(super) fn admits(&mut self, check: &CheckDefinition) -> bool {
        if check.script.is_empty() {
            return true;
        }
        let old = self.local.check(&check.id).filter(|old| self.inherited.contains(&old.notes));
        let is_repetition = old.is_some_and(|old| {
            let definition = &self.given[&old.notes].definition;
            old.service_id == check.service_id
                && definition.script == check.script
                && definition.interval == check.interval
        });
        if is_repetition {
            self.inherited.insert(check.notes.clone());
        }
        self.config.local.script_checks >= self.needed(&check.notes)
    }

    /// Returns whether the policy lets a client register the service `id` with these checks.
    pub(super) fn admits_service(&mut self, id: &str, checks: &[CheckDefinition]) -> bool {
        let mut admits_all = true;
        for check in draw::with_ids(id, checks) {
            admits_all &= self.admits(&check);
        }
        admits_all
    }

    /// Sometimes returns the definition of a registered script, either unchanged or with one difference.
    pub(super) fn repeated_script(&self, rng: &mut Rng) -> Option<CheckDefinition> {
        let scripts = Vec::from_iter(self.local.checks().filter(|check| check.kind == "script"));
        if scripts.is_empty() || rng.one_in(2) {
            return None;
        }
        let old = *rng.pick(&scripts);
        let mut check = CheckDefinition {
            id: old.id.clone(),
            service_id: old.service_id.clone(),
            notes: rng.u64().to_string(),
            ..self.given[&old.notes].definition.clone()
        };
        match rng.below(6) {
            0 => check.script.push('0'),
            1 => check.interval += Duration::from_secs(1),
            2 => check.service_id.clear(),
            _ => {}
        }
        Some(check)
    }

    /// Rewrites the stored scripts as release 0.7 stored those that it accepted without a setting.
    pub(super) fn store_scripts_as_release_0_7(&mut self) {
        for (_, bytes) in self.files.iter_mut().filter(|(name, _)| name.starts_with("agent/checks/")) {
            if let Ok(StoredCheck::Defined(mut check)) = state_file::open(bytes)
                && !check.script.is_empty()
            {
                exercised!("services/lifecycle: scripts of release 0.7");
                check.header.clear();
                self.inherited.insert(check.notes.clone());
                *bytes = state_file::seal(&StoredCheck::Defined(check)).into();
            }
        }
    }
}
