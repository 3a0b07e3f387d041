//! Writes the state files of TTL checks, and decides which writes are synced.
//!
//! After a power loss, a file has any version since its last sync, or is torn. A torn file restores as critical. A
//! write therefore needs a sync only if its status is worse than one that the file may still hold:
//!
//! | the new status | the write | the client's update |
//! |---|---|---|
//! | is the same | is not synced | is answered immediately |
//! | is better | is synced, except in a burst of improvements | is answered immediately |
//! | is worse | is synced, which erases all earlier versions | is answered after the sync |
//!
//! Between two syncs, the status in a file can only improve. The version that an agent reads at its start is therefore
//! the best one that a later power loss can bring back.
//!
//! Only one small batch of states is in flight at a time, so a registration overtakes all other states.
//!
//! A state that finds the disk full is written again. One such state is tried each second, and the others follow once
//! that write succeeds.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use super::definition::StatusSource;
use super::persisted::{EXPIRED, PersistedState, STATES, StateFileChange, delete, erase_state, persist_state};
use super::schedule::Due;
use super::writer::RETRY_INTERVAL;
use super::{Registrations, RegistrationsOutput};
use crate::api::health::{CRITICAL, PASSING, WARNING};
use crate::config;
use crate::disk::file::JobOutcome;
use crate::id::Ticket;
use crate::time::{Duration, Instant};

/// The maximum number of files in a batch that is not synced. A synced batch has one file.
const UNSYNCED_BATCH: usize = 16;

/// The minimum time between two syncs of better statuses. A lost improvement only keeps a check failing until its next
/// update, so many services that start together are not worth two syncs each.
const IMPROVEMENT_INTERVAL: Duration = Duration::from_secs(1);

/// A check's status, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    Passing,
    Warning,
    Critical,
}

impl Severity {
    pub(super) fn new(status: &str) -> Self {
        match status {
            PASSING => Self::Passing,
            WARNING => Self::Warning,
            _ => Self::Critical,
        }
    }
}

/// The agent's knowledge of its state files, and the writes that are pending.
#[derive(Debug, Default)]
pub(super) struct StateFiles {
    /// The files that were read or written, by check ID. Any other check may come back as passing.
    known: BTreeMap<String, KnownFile>,
    /// The keys of `waiting`, oldest first.
    sync_queue: VecDeque<String>,
    /// For each check that needs a synced write, the calls that wait for the write.
    waiting: BTreeMap<String, Vec<Ticket>>,
    /// The batch in flight.
    batch: Option<Batch>,
    /// Whether the latest batch was synced. The two kinds of batch take turns.
    has_just_synced: bool,
    /// The time from which the next better status is synced.
    next_improvement: Instant,
    /// The ID after which the next unsynced batch continues, so that busy checks cannot starve the others.
    cursor: String,
    /// The checks whose last write has found the disk full.
    failed: BTreeSet<String>,
    /// The failed check that was last retried to find out whether the disk has space.
    probe: Option<String>,
}

#[derive(Debug)]
struct KnownFile {
    /// The best status that the file may hold after a power loss.
    best: Severity,
    /// The size of the latest version in bytes.
    size: usize,
}

#[derive(Debug)]
enum Batch {
    Unsynced {
        ids: Vec<String>,
        /// The names of the files that keep their size.
        same_size: BTreeSet<String>,
    },
    Synced {
        id: String,
        severity: Severity,
        tickets: Vec<Ticket>,
    },
    /// The replacement of a file with an empty one, after a synced write has found the disk full.
    Erasure {
        tickets: Vec<Ticket>,
    },
}

impl StateFiles {
    /// Records a file that was read at the agent's start.
    pub(super) fn note_read(&mut self, state: &PersistedState, size: usize) {
        self.known.insert(state.id.clone(), KnownFile { best: Severity::new(&state.status), size });
    }

    /// Forgets a check's file, because it was changed outside a batch or its write has failed.
    pub(super) fn forget(&mut self, id: &str) {
        self.known.remove(id);
    }

    /// Returns the best status that a check may have after a power loss.
    fn best(&self, id: &str) -> Severity {
        self.known.get(id).map_or(Severity::Passing, |file| file.best)
    }

    /// Decides whether a state is synced because its status is better than the stored one.
    fn claim_improvement(&mut self, now: Instant, state: &PersistedState) -> bool {
        let stored = self.known.get(&state.id).map_or(Severity::Critical, |file| file.best);
        let is_synced = Severity::new(&state.status) < stored && now >= self.next_improvement;
        if is_synced {
            self.next_improvement = now + IMPROVEMENT_INTERVAL;
        }
        is_synced
    }

    /// Records that a write begins. Returns whether the file keeps its size.
    fn note_write(&mut self, state: &PersistedState, change: &StateFileChange) -> bool {
        let best = self.best(&state.id).min(Severity::new(&state.status));
        let size = change.content.as_ref().map_or(0, Vec::len);
        self.known.insert(state.id.clone(), KnownFile { best, size }).is_some_and(|old| old.size == size)
    }

    /// Queues a synced write for a check, unless one is queued. Returns the calls that wait for the write.
    fn queue_sync(&mut self, id: &str) -> &mut Vec<Ticket> {
        if !self.waiting.contains_key(id) {
            self.sync_queue.push_back(id.to_owned());
        }
        self.waiting.entry(id.to_owned()).or_default()
    }
}

impl Registrations {
    /// Makes a call wait if a power loss could bring back a better status than the check has now. Returns whether the
    /// call waits. [`handle_states_written`](Self::handle_states_written) returns the ticket later.
    pub(crate) fn await_state(&mut self, id: &str, ticket: Ticket) -> bool {
        let must_wait = self.needs_sync(id);
        if must_wait {
            self.state_files.queue_sync(id).push(ticket);
        }
        must_wait
    }

    /// Returns whether the stored deadlines refer to the wall clock in the agent's `settings`.
    pub(crate) fn has_wall_clock(&self, settings: &config::Local) -> bool {
        self.options.time_of_day == settings.time_of_day && self.options.time_of_day_at == settings.time_of_day_at
    }

    /// Follows a step of the agent's wall clock. Running TTLs are monotonic and stay as they are. Their stored deadlines
    /// are written again, because the next start compares them with the new clock.
    pub(crate) fn follow_wall_clock(&mut self, settings: &config::Local) {
        if self.has_wall_clock(settings) {
            return;
        }
        self.options.time_of_day = settings.time_of_day;
        self.options.time_of_day_at = settings.time_of_day_at;

        for (id, check) in self.registry.checks() {
            if check.is_persisted && matches!(check.source, StatusSource::Ttl(_)) {
                self.unsaved_states.insert(id.clone());
            }
        }
    }

    /// Returns whether a file is being written, or a state has yet to be written.
    pub(crate) fn has_unsaved_states(&self) -> bool {
        self.state_files.batch.is_some() || self.has_queued_states() || self.writer.is_writing()
    }

    /// Returns `None` if the batch in flight must be synced. Otherwise returns the names of its files that keep their
    /// size.
    pub(crate) const fn unsynced_batch(&self) -> Option<&BTreeSet<String>> {
        match &self.state_files.batch {
            Some(Batch::Unsynced { same_size, .. }) => Some(same_size),
            _ => None,
        }
    }

    /// Records that the latest batch of health check states is on disk, so that the next batch can be written.
    pub fn handle_states_persisted(&mut self) {
        self.end_batch(JobOutcome::Done);
    }

    /// Ends the batch in flight. Returns the calls that must be answered with `outcome`.
    pub(crate) fn handle_states_written(&mut self, now: Instant, outcome: JobOutcome) -> Vec<Ticket> {
        let files = &mut self.state_files;
        let ids = match &files.batch {
            Some(Batch::Unsynced { ids, .. }) => ids.as_slice(),
            Some(Batch::Synced { id, .. }) => std::slice::from_ref(id),
            Some(Batch::Erasure { .. }) | None => &[],
        };

        if outcome == JobOutcome::Done {
            for id in ids {
                files.failed.remove(id);
            }
            if files.probe.take_if(|probe| ids.contains(probe)).is_some() {
                self.retry_all_states();
            }
        } else {
            files.failed.extend(ids.iter().cloned());
            if !self.schedule.is_set(&Due::RetryState) {
                self.schedule.set(Due::RetryState, now + RETRY_INTERVAL);
            }
        }
        self.end_batch(outcome)
    }

    /// Retries one failed state, in rotation, because a smaller one may fit where a larger one does not.
    pub(super) fn retry_state(&mut self, now: Instant) {
        let files = &mut self.state_files;
        let has_ttl = |id: &String| self.registry.check(id).is_some_and(|it| matches!(it.source, StatusSource::Ttl(_)));
        files.failed.retain(has_ttl);

        let next = files.failed.iter().find(|id| Some(*id) > files.probe.as_ref());
        files.probe = next.or_else(|| files.failed.first()).cloned();
        if let Some(id) = &files.probe {
            self.unsaved_states.insert(id.clone());
            self.schedule.set(Due::RetryState, now + RETRY_INTERVAL);
        }
    }

    pub(super) fn retry_all_states(&mut self) {
        self.unsaved_states.append(&mut self.state_files.failed);
    }

    fn end_batch(&mut self, outcome: JobOutcome) -> Vec<Ticket> {
        let files = &mut self.state_files;
        match (files.batch.take(), outcome) {
            (None, _) | (Some(Batch::Unsynced { .. }), JobOutcome::Done) => Vec::new(),
            (Some(Batch::Unsynced { ids, .. }), JobOutcome::NoRoom | JobOutcome::Vanished) => {
                for id in ids {
                    files.forget(&id);
                }
                Vec::new()
            }
            (Some(Batch::Synced { id, severity, tickets }), JobOutcome::Done) => {
                if let Some(file) = files.known.get_mut(&id) {
                    file.best = severity;
                }
                tickets
            }
            (Some(Batch::Synced { id, tickets, .. }), JobOutcome::NoRoom | JobOutcome::Vanished) => {
                files.forget(&id);
                // A service must be able to report a full disk. An empty file needs no blocks, and restores as critical.
                if !tickets.is_empty() {
                    files.batch = Some(Batch::Erasure { tickets });
                    self.outputs.push_back(RegistrationsOutput::PersistStates(vec![erase_state(&id)]).into());
                }
                Vec::new()
            }
            (Some(Batch::Erasure { tickets }), _) => tickets,
        }
    }

    /// Returns the change that keeps a newly registered TTL check from coming back with a better status. The change
    /// must be durable before the registration is acknowledged.
    pub(super) fn state_for_registration(&mut self, id: &str) -> Option<StateFileChange> {
        let check = self.registry.check(id).filter(|check| matches!(check.source, StatusSource::Ttl(_)))?;
        if !check.is_persisted {
            // A full disk may have prevented the removal of an earlier check's file.
            return Some(delete(STATES, id));
        }
        if !self.needs_sync(id) {
            return None;
        }

        // The outcome of this write is not reported, so a batch repeats it.
        self.state_files.forget(id);
        self.unsaved_states.insert(id.to_owned());
        self.current_state(id).as_ref().map(persist_state)
    }

    /// Starts the next batch, unless one is in flight.
    pub(super) fn persist_states(&mut self, now: Instant) {
        if self.state_files.batch.is_some() || !self.has_queued_states() {
            return;
        }

        let changes = if self.state_files.has_just_synced { None } else { self.begin_synced_batch() };
        let changes = changes.or_else(|| self.begin_unsynced_batch(now)).or_else(|| self.begin_synced_batch());
        self.state_files.has_just_synced = matches!(self.state_files.batch, Some(Batch::Synced { .. }));
        if let Some(changes) = changes {
            self.outputs.push_back(RegistrationsOutput::PersistStates(changes).into());
        }
    }

    fn has_queued_states(&self) -> bool {
        !self.unsaved_states.is_empty() || !self.state_files.sync_queue.is_empty()
    }

    /// Returns whether a power loss could bring back a better status than the check has now.
    fn needs_sync(&self, id: &str) -> bool {
        self.registry.check(id).is_some_and(|check| Severity::new(&check.entry.status) > self.state_files.best(id))
    }

    /// Starts the oldest synced write, and returns its change.
    fn begin_synced_batch(&mut self) -> Option<Vec<StateFileChange>> {
        let id = self.state_files.sync_queue.pop_front()?;
        let tickets = self.state_files.waiting.remove(&id).unwrap_or_default();
        self.unsaved_states.remove(&id);

        let mut severity = Severity::Passing;
        let change = if let Some(state) = self.current_state(&id) {
            let change = persist_state(&state);
            severity = Severity::new(&state.status);
            self.state_files.note_write(&state, &change);
            change
        } else {
            // The check is gone or has no TTL any more. The calls still wait until its old status is erased.
            self.state_files.forget(&id);
            // A definition that is still on the disk would inherit a status if it had no file.
            if self.writer.delays_check(&id) { erase_state(&id) } else { delete(STATES, &id) }
        };
        if let Some(check) = self.registry.check_mut(&id) {
            check.is_persisted = change.content.is_some();
        }

        self.state_files.batch = Some(Batch::Synced { id, severity, tickets });
        Some(vec![change])
    }

    /// Starts a batch of the unsaved states that need no sync, and returns its changes. Queues the others for a sync.
    fn begin_unsynced_batch(&mut self, now: Instant) -> Option<Vec<StateFileChange>> {
        let mut changes = Vec::new();
        let mut ids = Vec::new();
        let mut same_size = BTreeSet::new();
        while changes.len() < UNSYNCED_BATCH
            && let Some(id) = self.pop_unsaved()
        {
            let Some(state) = self.current_state(&id) else { continue };
            if self.needs_sync(&id) || self.state_files.claim_improvement(now, &state) {
                self.state_files.queue_sync(&id);
                continue;
            }

            let change = persist_state(&state);
            if self.state_files.note_write(&state, &change) {
                same_size.insert(change.name.clone());
            }
            changes.push(change);
            ids.push(id);
        }
        if changes.is_empty() {
            return None;
        }

        self.state_files.batch = Some(Batch::Unsynced { ids, same_size });
        Some(changes)
    }

    /// Removes and returns the next unsaved check, in rotation.
    fn pop_unsaved(&mut self) -> Option<String> {
        let after = (Bound::Excluded(self.state_files.cursor.as_str()), Bound::Unbounded);
        let id = self.unsaved_states.range::<str, _>(after).next().or_else(|| self.unsaved_states.first())?.clone();
        self.unsaved_states.remove(&id);
        self.state_files.cursor.clone_from(&id);
        Some(id)
    }

    /// Returns the content for a check's state file, or `None` if there is no TTL check with this ID.
    fn current_state(&self, id: &str) -> Option<PersistedState> {
        let check = self.registry.check(id)?;
        let StatusSource::Ttl(ttl) = check.source else { return None };
        let until = if check.has_result || check.entry.status != CRITICAL {
            // A check that has had no update since the start keeps the deadline with which it was restored.
            let restored = || self.schedule.get(&Due::Expiry(id.to_owned())).unwrap_or_default();
            self.options.wall_time(check.persisted_at.map_or_else(restored, |at| at + ttl))
        } else {
            Some(EXPIRED)
        };

        let status = check.entry.status.clone();
        let output = check.entry.output.clone();
        Some(PersistedState { id: id.to_owned(), status, output, until })
    }
}
