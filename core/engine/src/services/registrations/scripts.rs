//! Decides which script checks an agent accepts and runs. Docker checks count as scripts.
//!
//! A script from the API needs `enable_script_checks`, and stops when that setting is removed. Releases up to 0.7 also
//! accepted scripts without a setting. Those scripts keep running, and a client may register them again unchanged. A
//! marker in the stored definition tells the two kinds apart.

use super::Registrations;
use super::definition::{ScriptAuthor, mark_needs_setting, runs_program, status_source, validate_check};
use super::registry::{Check, Origin};
use crate::api::Error;
use crate::api::agent::{CheckDefinition, Request};

impl Registrations {
    /// Marks the scripts among a client's validated checks that depend on `enable_script_checks`.
    ///
    /// # Errors
    /// Fails if the settings forbid one of the scripts.
    pub(super) fn admit_scripts(&self, checks: &mut [CheckDefinition]) -> Result<(), Error> {
        for check in checks.iter_mut().filter(|check| runs_program(check, &self.options)) {
            let author = self.same_script(check).and_then(|old| old.script_author);
            if author.is_none_or(ScriptAuthor::needs_setting) {
                mark_needs_setting(check);
            }
            ScriptAuthor::of(check, &self.options, Origin::Client)
                .map_or(Ok(()), |author| author.check(&self.options))?;
        }
        Ok(())
    }

    /// Returns whether a valid request would register a script that no client has registered in the same form.
    pub(crate) fn adds_script(&self, request: &Request) -> bool {
        let is_new = |check: &CheckDefinition| runs_program(check, &self.options) && self.same_script(check).is_none();
        match request {
            _ if !request.names_script() => false,
            Request::RegisterCheck(check) => {
                validate_check(check, &self.options, Origin::Client).is_ok_and(|check| is_new(&check))
            }
            Request::RegisterService(service) | Request::ReplaceService(service) => {
                self.checks_defined_by(service).iter().any(is_new)
            }
            _ => false,
        }
    }

    /// Returns the check from a client that has the ID, service, command, interval and timeout of `check`.
    fn same_script(&self, check: &CheckDefinition) -> Option<&Check> {
        // A script from a file does not count, because a client's copy would outlive its removal from the file.
        let old = self.registry.check(&check.id).filter(|old| old.origin == Origin::Client)?;
        let runs_the_same = status_source(check, &self.options).is_some_and(|source| source == old.source);
        (runs_the_same && old.entry.service_id == check.service_id).then_some(old)
    }

    /// Returns the reason why a registered check may not run, if the settings forbid its script.
    pub(super) fn script_refusal(&self, id: &str) -> Option<Error> {
        self.registry.check(id)?.script_author?.check(&self.options).err()
    }
}
