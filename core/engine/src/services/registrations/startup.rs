//! Keeps the status of checks across a restart of the agent.
//!
//! `first_runs.rs` decides when the checks run. Until a check has a status of its own, the check is *held*, and
//! anti-entropy does not write it. The first comparison with the catalog decides how each held check continues:
//!
//! | the catalog | the check |
//! |---|---|
//! | has the check's row | inherits the row's status, and its thresholds apply from that status |
//! | has no such row | is new, so its first result takes effect immediately |
//! | may hide the row from the agent's token | stays held until it succeeds or becomes critical |
//! | has a critical `serfHealth` for the node | inherits nothing, because the row is older than the node's failure |
//!
//! A TTL check is held only if it has no state file, and was not registered as critical. An alias check is held while its
//! status depends on a held check, or on a node that has not been read yet.
//!
//! The agent advertises [`SYNCING_TAG`] until it has written its checks. The leader does not revive a failed node
//! while the tag is present, so the node's old results never return to discovery.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Registrations;
use super::definition::{StatusSource, is_state};
use super::first_runs::Priority;
use super::schedule::Due;
use super::sync::Item;
use crate::api::catalog::{Check, Service};
use crate::api::health::{CRITICAL, PASSING, SERF_CHECK_ID};
use crate::config::Acl;
use crate::disk::file::FileName;
use crate::disk::state_file::FOLDER;
use crate::time::{Duration, Instant};

/// The gossip tag of an agent whose checks in the catalog may still have the status from before the agent started.
pub(crate) const SYNCING_TAG: &str = "lictor_syncing";

/// How long an alias check waits for the health of another node, counted from the first comparison.
const ALIAS_TIMEOUT: Duration = Duration::from_secs(10);

/// The checks that have not caught up since the agent started.
#[derive(Debug, Default)]
pub(super) struct Startup {
    /// The checks without a status of their own, by ID.
    held: BTreeMap<String, Hold>,
    /// The IDs of the checks whose catalog rows may be older than the agent's start.
    unsynced: BTreeSet<String>,
    pub(super) started_at: Instant,
    /// Whether a comparison with the catalog has succeeded.
    has_compared: bool,
    /// Whether the servers may filter the agent's reads.
    pub(super) has_acl: bool,
    /// Whether the agent has started without any state file, so that the catalog's rows may be another machine's.
    is_first_start: bool,
}

/// The state of a held check.
#[derive(Debug, Default)]
struct Hold {
    row: Row,
    /// The latest result, which was not enough to determine the status.
    result: Option<RunResult>,
}

/// The agent's knowledge of a held check's row in the catalog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Row {
    #[default]
    Unread,
    /// The row is absent, or the agent's token cannot read it.
    Hidden,
    /// The row exists. Only alias checks stay held in this state.
    Visible,
}

/// The result of a check run.
#[derive(Debug)]
pub(super) struct RunResult {
    /// The status that this run alone implies.
    pub(super) status: &'static str,
    /// The check's new status, if the run has reached a threshold.
    pub(super) counted: Option<&'static str>,
    pub(super) output: String,
}

impl Startup {
    pub(super) fn new(acl: &Acl, files: &BTreeMap<FileName, Bytes>, now: Instant) -> Self {
        // The servers can enforce ACLs even if this agent's configuration has only a token.
        let has_acl = acl.is_on() || acl.agent_token.is_some() || acl.token.is_some();
        let is_first_start = !files.keys().any(|name| name.starts_with(FOLDER));
        Self { started_at: now, has_acl, is_first_start, ..Self::default() }
    }

    pub(super) fn is_held(&self, id: &str) -> bool {
        self.held.contains_key(id)
    }

    /// Returns whether a check has only a placeholder, instead of its own status or the catalog's.
    pub(super) fn is_unknown(&self, id: &str) -> bool {
        self.held.get(id).is_some_and(|hold| hold.row != Row::Visible)
    }

    pub(super) fn held_count(&self) -> usize {
        self.held.len()
    }

    pub(super) fn holds_any(&self) -> bool {
        !self.held.is_empty()
    }

    /// Stops advertising [`SYNCING_TAG`]. An agent that the servers refuse would otherwise stay failed forever.
    pub(super) fn give_up_syncing(&mut self) {
        self.unsynced.clear();
    }
}

impl Registrations {
    /// Queues the restored checks for a run, and holds those without a stored status. `stored` has the IDs of the TTL
    /// checks that were restored from a state file.
    pub(super) fn resume_checks(&mut self, now: Instant, stored: &BTreeSet<String>) {
        let ids: Vec<String> = self.registry.checks().keys().cloned().collect();
        for id in ids {
            let refusal = self.script_refusal(&id);
            if let Some(error) = &refusal {
                self.refuse_run(now, &id, error);
            }
            let Some(check) = self.registry.check_mut(&id) else { continue };
            if let (StatusSource::Run(plan), None) = (&check.source, &refusal) {
                self.first_runs.push(&id, plan.interval);
            }
            // Without anti-entropy, no comparison would end the hold.
            if self.is_sync_paused {
                continue;
            }

            let is_fixed = matches!(check.source, StatusSource::Maintenance | StatusSource::Unreadable);
            let has_status = stored.contains(&id) || is_fixed || refusal.is_some();
            if !has_status {
                check.repeats.forget_status();
                self.startup.held.insert(id.clone(), Hold::default());
            }
            if !has_status || check.entry.status != PASSING {
                self.startup.unsynced.insert(id);
            }
        }
    }

    /// Returns whether the catalog may still have the status that a check had before the agent started.
    #[must_use]
    pub fn is_syncing_after_start(&self) -> bool {
        self.advertises_syncing() || self.startup.holds_any()
    }

    /// Returns whether the agent advertises [`SYNCING_TAG`]. An agent that the servers have refused no longer does.
    pub(crate) fn advertises_syncing(&self) -> bool {
        !self.startup.unsynced.is_empty()
    }

    /// Forgets the checks that the catalog has accepted or refused since the agent started.
    pub(super) fn note_synced_checks(&mut self) {
        while self.startup.has_compared
            && let Some(id) = self.startup.unsynced.first()
            && !self.startup.is_held(id)
            && !self.sync.is_result_pending(id)
        {
            self.startup.unsynced.pop_first();
        }
    }

    /// Ends the hold of a check, if it has one.
    pub(super) fn release(&mut self, id: &str) {
        self.are_aliases_stale |= self.startup.held.remove(id).is_some();
    }

    /// Ends the hold of the alias checks that still wait for another node.
    pub(super) fn release_remote_aliases(&mut self) {
        let is_remote = |id: &&String| self.registry.check(id).is_some_and(|check| self.awaits_other_node(check));
        let ids: Vec<String> = self.startup.held.keys().filter(is_remote).cloned().collect();
        for id in ids {
            self.release(&id);
        }
    }

    /// Handles the result of a held check. The result waits if its effect depends on the status before the restart.
    pub(super) fn handle_held_result(&mut self, now: Instant, id: &str, result: RunResult) {
        let Some(hold) = self.startup.held.get_mut(id) else { return };
        if result.counted == Some(result.status) {
            self.adopt_status(now, id, result.status, result.output);
        } else if hold.row == Row::Hidden && result.status != CRITICAL {
            // The service may be new, and must not stay out of the catalog for several intervals.
            self.start_as_new(now, id, Some(result));
        } else {
            hold.result = Some(result);
        }
    }

    /// Decides how each held check continues. Only the first comparison with the catalog has an effect.
    pub(super) fn inherit_statuses(
        &mut self,
        now: Instant,
        services: &BTreeMap<&str, &Service>,
        checks: &BTreeMap<&str, &Check>,
    ) {
        if std::mem::replace(&mut self.startup.has_compared, true) {
            return;
        }
        for row in checks.values() {
            self.replace_if_unreadable(now, &row.id, &row.service_id);
        }

        let has_failed = checks.get(SERF_CHECK_ID).is_some_and(|serf| serf.status == CRITICAL);
        let ids: Vec<String> = self.startup.held.keys().cloned().collect();
        for id in ids {
            let Some(check) = self.registry.check(&id) else { continue };
            let service = check.entry.service_id.as_str();
            let row = checks.get(id.as_str()).filter(|row| row.service_id == service && is_state(&row.status));
            // A token that can read a node or service can also read its checks.
            let sees_owner =
                if service.is_empty() { self.catalog_node.is_some() } else { services.contains_key(service) };
            let may_be_hidden = !sees_owner && (self.startup.has_acl || !check.token.is_empty());
            // The next update of a TTL check may be hours away, so its service cannot wait for it.
            let can_wait = !matches!(check.source, StatusSource::Ttl(_));
            // A configuration file can give a periodic check a better initial status.
            let is_optimistic = matches!(check.source, StatusSource::Run(_)) && check.entry.status != CRITICAL;

            if row.is_some_and(|row| row.status == CRITICAL) {
                self.first_runs.set_priority(&id, Priority::Failing);
            }

            let result = self.startup.held.get_mut(&id).and_then(|hold| hold.result.take());
            let has_succeeded = result.as_ref().is_some_and(|result| result.status != CRITICAL);
            match row {
                _ if has_failed => {
                    if is_optimistic && result.is_none() {
                        self.set_state(now, &id, CRITICAL, String::new());
                    }
                    self.start_as_new(now, &id, result);
                }
                Some(row) => self.inherit(now, row, result),
                None if may_be_hidden && can_wait && !has_succeeded => {
                    self.startup.held.insert(id, Hold { row: Row::Hidden, result });
                }
                None => self.start_as_new(now, &id, result),
            }
        }

        self.update_aliases(now);
        if self.startup.holds_any() && self.registry.counts().aliases > 0 {
            self.schedule.set(Due::RemoteAliases, now + ALIAS_TIMEOUT);
        }
    }

    /// Continues a held check from its row in the catalog. `result` is the check's latest result since the start.
    fn inherit(&mut self, now: Instant, row: &Check, result: Option<RunResult>) {
        let id = row.id.as_str();
        let Some(check) = self.registry.check_mut(id) else { return };
        match check.source {
            StatusSource::Run(_) => {
                check.repeats.assume_status(&row.status);
                // A replaced machine's success must not keep an untested service in discovery for a whole interval.
                if row.status == PASSING && !self.startup.is_first_start {
                    self.first_runs.skip(id);
                }
                // Failures can turn a passing check into a warning, but must not improve a critical one.
                match result.filter(|_| row.status != CRITICAL) {
                    Some(RunResult { counted: Some(status), output, .. }) => self.adopt_status(now, id, status, output),
                    _ => self.adopt_status(now, id, &row.status, row.output.clone()),
                }
                // The output of the next result is written immediately, because the inherited one may be old.
                if let Some(check) = self.registry.check_mut(id) {
                    check.awaits_first_result = true;
                }
            }
            StatusSource::Ttl(_) => {
                // The state file keeps another restart from extending the TTL.
                check.has_result = row.status != CRITICAL;
                if check.has_result || check.is_persisted {
                    check.persisted_at = Some(self.startup.started_at);
                    check.is_persisted = true;
                    self.unsaved_states.insert(id.to_owned());
                }
                self.release(id);
                self.set_state(now, id, &row.status, row.output.clone());
            }
            StatusSource::Alias(_) | StatusSource::Maintenance | StatusSource::Unreadable => {
                check.has_result = true;
                self.startup.held.insert(id.to_owned(), Hold { row: Row::Visible, result: None });
                self.are_aliases_stale = true;
                if self.registry.check(id).is_some_and(|check| self.awaits_other_node(check)) {
                    self.set_state(now, id, &row.status, row.output.clone());
                }
            }
        }
    }

    /// Treats a held check as newly registered, so that its first result takes effect regardless of the thresholds.
    fn start_as_new(&mut self, now: Instant, id: &str, result: Option<RunResult>) {
        self.release(id);
        let Some(check) = self.registry.check_mut(id) else { return };
        check.repeats.reset();
        if let Some(result) = result
            && let Some(status) = check.repeats.count(result.status)
        {
            self.adopt_status(now, id, status, result.output);
        }
    }

    /// Ends the hold of a check with a status that also outlasts a new registration.
    fn adopt_status(&mut self, now: Instant, id: &str, status: &str, output: String) {
        let Some(check) = self.registry.check_mut(id) else { return };
        check.has_result = true;
        self.release(id);
        self.set_state(now, id, status, output);
    }

    /// Returns whether the catalog write of a check must wait.
    ///
    /// A service with a hidden check may be new, and would look healthy without that check. Only its critical checks
    /// are written, so that a slow check never delays the failure of another.
    pub(super) fn delays_check(&self, id: &str, service: &str) -> bool {
        let is_critical = || self.registry.check(id).is_some_and(|check| check.entry.status == CRITICAL);
        self.startup.is_held(id) || (self.has_hidden_check(service) && !is_critical())
    }

    /// Returns whether the catalog write of a service must wait. A service is written before its checks, so it does
    /// not wait if one of its checks is ready.
    pub(super) fn delays_service(&self, service: &str) -> bool {
        let is_ready = |id: &String| self.sync.is_dirty(&Item::Check(id.clone())) && !self.delays_check(id, service);
        self.has_hidden_check(service) && !self.registry.checks_of(service).any(is_ready)
    }

    /// Returns whether a service or its node has a check that may be missing from the catalog.
    fn has_hidden_check(&self, service: &str) -> bool {
        let is_hidden = |id: &String| self.startup.held.get(id).is_some_and(|hold| hold.row == Row::Hidden);
        let checks = || self.registry.checks_of(service).chain(self.registry.checks_of(""));
        self.startup.holds_any() && !service.is_empty() && checks().any(is_hidden)
    }
}
