//! Rollback: one atomic write that reverts keys to their state at an earlier index.

use super::key_log::Event;
use crate::api::history::{Answer, Difference, MAX_ROLLBACK_BYTES, MAX_ROLLBACK_KEYS, Problem, Scope, size_of_item};
use crate::api::{Error, ReadMeta, Response};
use crate::id::Index;
use crate::rules::acl::Authority;
use crate::state::store::kv::{Command, Mode};
use crate::state::store::{Applied, Store};

impl Store {
    /// Returns the changes that a rollback to the index `to` would make, in key order.
    ///
    /// Returns `None` if the check-and-set condition `cas` does not hold. Also returns `None` if a key in `scope` has
    /// changed since `judged_at`, the index at which the rollback was authorized.
    ///
    /// # Errors
    /// Fails if the retained history does not cover `to`, or if the rollback exceeds a limit.
    pub(crate) fn plan_rollback(
        &self,
        scope: &Scope,
        to: Index,
        cas: Option<Index>,
        judged_at: Option<Index>,
    ) -> Result<Option<Vec<Difference>>, Error> {
        let selection = self.history_of(scope, &Authority::everything())?;
        selection.check_covered(to)?;
        let last_change = selection.last_event();
        // No caller can have seen the state at an index that does not exist yet.
        let unchanged = last_change.max(self.restored_at)..=self.visible_index();
        let is_unchanged_since = |index: Index| unchanged.contains(&index);
        let holds = |cas: Index| match scope {
            Scope::Prefix(prefix) if cas == Index(0) => self.kv.entries_under(prefix).next().is_none(),
            Scope::Prefix(_) => is_unchanged_since(cas),
            Scope::Key(key) => {
                // A restored entry keeps its modify index, which is lower than the index of the restore.
                let modified = self.kv.entry(key).map_or(Index(0), |entry| entry.modify_index);
                cas == modified || cas > modified && is_unchanged_since(cas)
            }
        };
        if !cas.is_none_or(holds) || !judged_at.is_none_or(is_unchanged_since) {
            return Ok(None);
        }
        let (mut steps, mut bytes) = (Vec::new(), 0);
        for step in selection.differences(self.visible_index(), to, None) {
            bytes += size_of_item(&step.key, [&step.after]);
            if steps.len() == MAX_ROLLBACK_KEYS || bytes > MAX_ROLLBACK_BYTES {
                return Err(Problem::TooLarge.error(format!(
                    "the rollback of the {scope} exceeds the limit of {MAX_ROLLBACK_KEYS} keys or {MAX_ROLLBACK_BYTES} \
                     bytes, and nothing was changed: roll back longer prefixes one by one"
                )));
            }
            steps.push(step);
        }
        Ok(Some(steps))
    }

    /// Builds the response to a rollback. The response lists the keys in `plan`, and carries the current visible index.
    pub(crate) fn rollback_response(&self, plan: Option<&[Difference]>) -> Response {
        let keys = |exists: bool| {
            let steps = plan.unwrap_or_default().iter().filter(|step| step.after.is_some() == exists);
            steps.map(|step| step.key.clone()).collect()
        };
        let answer = Answer::Rollback { is_applied: plan.is_some(), written: keys(true), deleted: keys(false) };
        answer.into_response(ReadMeta { index: self.visible_index(), ..ReadMeta::default() })
    }

    /// Applies a rollback. Its writes are recorded like any others, so a rollback can itself be rolled back.
    pub(super) fn roll_back(
        &mut self,
        event: Event,
        scope: &Scope,
        to: Index,
        cas: Option<Index>,
        judged_at: Option<Index>,
    ) -> Applied {
        let plan = match self.plan_rollback(scope, to, cas, judged_at) {
            Ok(plan) => plan,
            Err(error) => return Applied { response: Err(error), touched: Vec::new() },
        };
        let response = Ok(self.rollback_response(plan.as_deref()));
        self.recording_deletion(event, |store| {
            let mut touched = Vec::new();
            for Difference { key, after, .. } in plan.unwrap_or_default() {
                let command = match after {
                    Some(entry) => {
                        Command::Put { key, value: entry.value.clone(), flags: entry.flags, mode: Mode::Set }
                    }
                    None => Command::Delete { key, cas: None },
                };
                let written = store.kv.write(event.index, command, &store.sessions, store.protocol, &mut touched);
                written.expect("a write without a condition cannot be refused");
            }
            Applied { response, touched }
        })
    }
}
