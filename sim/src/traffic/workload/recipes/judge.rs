//! Compares the committed log with the results that the client library returns to its callers.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::id::{Index, SessionId};
use lictor_core::time::{Duration, Instant};

use super::programs::{FENCED, LOCK, RECORD, Report, SEMAPHORE, WATCHED};
use super::settings::{Role, Settings, TTL};
use crate::require;
use crate::traffic::guest::Supervisor;
use crate::world::kernel::oracle::lock::is_replacement;
use crate::world::kernel::oracle::model::{Model, Row};
use crate::world::kernel::oracle::session::End;
use crate::world::kernel::{CheckOutcome, World};
use crate::world::stats::{Counts, counts};
use crate::world::tally::{checked, exempts};
use crate::world::violation::Violation;

/// The time limit for acquiring the lock or a semaphore slot when there are no faults. The limit covers the expiry of a
/// dead holder's session, the lock delay, and a waiter's retries.
pub(crate) const RECOVERY: Duration = Duration::from_secs(45);

/// The time limit for a blocking query to report a change when there are no faults.
const NOTICE: Duration = Duration::from_secs(20);

/// The time that a holder may need to stop, which is that between SIGTERM and SIGKILL in `lictor lock`.
const STOPS_WITHIN: Duration = Duration::from_secs(5);

/// The time allowed for a running guest to poll its tasks.
const SLACK: Duration = Duration::from_millis(100);

counts! {
    /// Counts of the client library's results.
    RecipeCounts {
        /// Successful acquisitions of the lock.
        locks: "locks acquired",
        /// Successful acquisitions of a semaphore slot.
        slots: "slots acquired",
        /// Cases in which a lock guard reported that it had lost its lock or semaphore slot.
        losses: "losses noticed",
        /// Changes that watches reported.
        changes: "changes watched",
        /// Errors that watches reported.
        watch_errors: "watch errors",
    }
}

/// A violation, with the affected guest program and the key whose history explains the violation.
#[derive(Debug)]
pub(super) struct Finding {
    pub(super) violation: Box<Violation>,
    pub(super) guest: Option<usize>,
    pub(super) key: &'static str,
}

/// The state of one guest's watch.
#[derive(Clone, Copy, Debug, Default)]
struct Watch {
    /// The modify index that the watch last reported, which is 0 if the key did not exist.
    seen: Option<Index>,
    /// The earliest log index at which the watch can have read its last result.
    position: Index,
    /// The earliest time at which the watch sends its next request.
    resumes_at: Instant,
}

#[derive(Debug)]
pub(super) struct Judge {
    settings: Settings,
    watches: BTreeMap<usize, Watch>,
    /// The time of the last progress on each key. Progress means that a guest either held the key or failed to create a
    /// session.
    last_progress: BTreeMap<&'static str, Instant>,
    /// The last log entry before each guest's latest call to `acquire`.
    contending_since: BTreeMap<usize, Index>,
    /// The session of each guest's latest lock, and the last time at which its guard did not report a loss.
    confident: BTreeMap<usize, (SessionId, Instant)>,
    counts: RecipeCounts,
}

impl Judge {
    pub(super) fn new(settings: Settings) -> Self {
        Self {
            settings,
            watches: BTreeMap::new(),
            last_progress: BTreeMap::new(),
            contending_since: BTreeMap::new(),
            confident: BTreeMap::new(),
            counts: RecipeCounts::default(),
        }
    }

    /// Returns the workload's counters, or `None` if the plan runs none of its guest programs.
    pub(super) fn counts(&self) -> Option<Counts> {
        (!self.settings.clients.is_empty()).then(|| self.counts.named())
    }

    /// Returns how long it can take for all sessions and lock delays to end.
    pub(super) fn time_to_unlock(&self) -> Duration {
        let longest = (TTL * 2 + self.settings.longest_lock_delay()) * 11 / 10 + Duration::from_secs(8);
        if self.settings.clients.is_empty() { Duration::ZERO } else { longest }
    }

    fn key(&self, guest: usize) -> &'static str {
        match self.settings.clients[guest].role {
            Role::Locker | Role::Evictor => LOCK,
            Role::Contender => RECORD,
            Role::Watcher | Role::Publisher => WATCHED,
        }
    }

    fn finding(&self, guest: usize, rule: &str, text: &str) -> Finding {
        let violation =
            Violation::new(format!("recipes/{rule}"), format!("{} {text}", self.settings.clients[guest].name));
        Finding { violation: Box::new(violation), guest: Some(guest), key: self.key(guest) }
    }

    pub(super) fn handle_report(
        &mut self,
        world: &World,
        guests: &Supervisor,
        guest: usize,
        report: Report,
    ) -> Result<(), Finding> {
        let now = world.now();
        match report {
            Report::Acquired { session, token } => {
                self.check_acquired(world, guest, session, token)?;
                return self.check_one_running_holder(world);
            }
            Report::Holding { session, is_lost } => {
                if !is_lost && self.key(guest) == LOCK && self.settings.lock_delay_ms.is_none() {
                    self.confident.insert(guest, (session, now));
                    self.check_one_running_holder(world)?;
                }
                let running_since = guests.running_since(guest).unwrap_or(now);
                return self.check_holding(world, guest, running_since, session, is_lost);
            }
            Report::Changed(entry) => return self.check_change(world, guest, entry.as_ref()),
            Report::Contending => drop(self.contending_since.insert(guest, world.record.model.applied())),
            Report::Busy => return self.check_busy(&world.record.model, guest),
            Report::NoSession => drop(self.last_progress.insert(self.key(guest), now)),
            Report::Lost { session } => {
                self.counts.losses += 1;
                if world.record.model.sessions.is_alive(session) {
                    self.eviction(world, guest, session)?;
                }
            }
            Report::WatchStarted => drop(self.watches.insert(guest, Watch { resumes_at: now, ..Watch::default() })),
            Report::WatchFailed(delay) => {
                self.counts.watch_errors += 1;
                self.watches.entry(guest).or_default().resumes_at = now + delay;
            }
        }
        Ok(())
    }

    /// Checks that the default timings give the holder of an ended session time to stop before the next acquisition.
    fn check_one_running_holder(&self, world: &World) -> Result<(), Finding> {
        for (guest, (session, confident)) in &self.confident {
            let Some(next) = acquisition_after_end(&world.record.model, *session) else { continue };
            let acquired = world.record.committed_at(next);
            checked("recipes/one-running-holder");
            if acquired < *confident + STOPS_WITHIN {
                let text = format!("still trusted its lock at {confident}, and the next holder got it at {acquired}");
                return Err(self.finding(*guest, "one-running-holder", &text));
            }
        }
        Ok(())
    }

    /// Checks that `acquire` times out only if the lock or all slots were taken during the call, or a lock delay may apply.
    fn check_busy(&self, model: &Model, guest: usize) -> Result<(), Finding> {
        let key = self.key(guest);
        let since = self.contending_since.get(&guest).copied().unwrap_or_default();
        let versions = model.versions(key.as_bytes());
        let was_busy = versions.iter().enumerate().rev().any(|(place, version)| {
            let Some(row) = &version.row else { return false };
            let is_taken = row.holder.is_some() || holders(row).len() as u64 >= self.settings.slots;
            let starts_delay = |end| model.at(end).delays.contains_key(key.as_bytes());
            is_taken && versions.get(place + 1).is_none_or(|next| next.index > since || starts_delay(next.index))
        });

        checked("recipes/free-lock-taken");
        if !was_busy {
            return Err(self.finding(guest, "free-lock-taken", &format!("timed out, although {key:?} was free")));
        }
        Ok(())
    }

    /// Checks a successful call to `acquire`. The committed log must confirm the acquisition. A semaphore must also
    /// have no more holders than its limit allows.
    fn check_acquired(
        &mut self,
        world: &World,
        guest: usize,
        session: SessionId,
        token: Option<Index>,
    ) -> Result<(), Finding> {
        let (model, key) = (&world.record.model, self.key(guest));
        self.last_progress.insert(key, world.now());
        checked("recipes/acquired");
        if last_held(model, key, session).is_none() {
            return Err(self.finding(
                guest,
                "acquired",
                &format!("received a lock guard, but its session never held {key:?}"),
            ));
        }
        if let Some(token) = token {
            self.counts.locks += 1;
            checked("recipes/fencing-token");
            let mut rows = model.versions(key.as_bytes()).iter().filter_map(|version| version.row.as_ref());
            if !rows.any(|row| row.modified == token && holds(key, row, session)) {
                let text = format!(
                    "received the fencing token {token}, but the log entry at that index does not show its session \
                     holding the lock"
                );
                return Err(self.finding(guest, "fencing-token", &text));
            }
            return Ok(());
        }
        self.counts.slots += 1;
        let listed = model.row(&key.into()).map_or_default(|(_, row)| holders(row));
        let (live, slots) = (listed.into_iter().filter(|id| model.sessions.is_alive(*id)).count(), self.settings.slots);
        checked("recipes/semaphore-limit");
        if live as u64 > slots {
            return Err(self.finding(
                guest,
                "semaphore-limit",
                &format!("is one of {live} holders of a semaphore with only {slots} slots"),
            ));
        }
        Ok(())
    }

    /// Checks a lock guard whose `lost` future has not completed. If the guard has in fact lost the lock, the check
    /// fails once the guard has had time to notice.
    fn check_holding(
        &mut self,
        world: &World,
        guest: usize,
        running_since: Instant,
        session: SessionId,
        is_lost: bool,
    ) -> Result<(), Finding> {
        let (model, key, now) = (&world.record.model, self.key(guest), world.now());
        let fail = |rule, text: String| Err(self.finding(guest, rule, &text));
        if let Some((index, why)) = model.sessions.record(session).and_then(|record| record.ended) {
            // A renewal cannot succeed after the session has ended, so the guard must notice the loss within one TTL.
            // If the session expired, the guard must have given up before the expiry.
            let ended = world.record.committed_at(index);
            let deadline = if why == End::Expired { ended } else { ended + TTL };
            checked("recipes/is-lost");
            if !is_lost && now > deadline {
                return fail(
                    "is-lost",
                    format!("believes that it holds {key:?}, although its session ended at {ended} ({why:?})"),
                );
            }
            checked("recipes/loss-noticed");
            if now > deadline.max(running_since) + SLACK {
                return fail(
                    "loss-noticed",
                    format!("was not notified that it lost its lock, although its session ended at {ended} ({why:?})"),
                );
            }
            return Ok(());
        }
        let Some(lost) = self.eviction(world, guest, session)? else {
            self.last_progress.insert(key, now);
            return Ok(());
        };
        checked("recipes/eviction-noticed");
        let deleted = world.record.committed_at(lost);
        if calm_since(world).is_some_and(|calm| now > calm.max(deleted) + NOTICE) {
            return fail("eviction-noticed", format!("was not notified that it was evicted from {key:?} at {deleted}"));
        }
        Ok(())
    }

    /// Checks whether a live session was evicted by a deletion, a rollback or a restore. Returns the log index of the
    /// eviction, or `None` if the session still holds the lock.
    ///
    /// Returns an error if the session lost its lock or semaphore slot in any other way.
    fn eviction(&self, world: &World, guest: usize, session: SessionId) -> Result<Option<Index>, Finding> {
        let (model, key) = (&world.record.model, self.key(guest));
        checked("recipes/exclusion");
        let last = last_held(model, key, session).unwrap_or_default();
        let own = Bytes::from(format!("{SEMAPHORE}/{session}"));
        // Contenders remove a holder from the record if they see that its own key is not locked.
        let was_unlisted =
            || model.versions(&own).iter().any(|it| it.row.as_ref().is_none_or(|row| row.holder.is_none()));
        let is_eviction = |lost| {
            model.row_at(&key.into(), lost).is_none()
                || is_replacement(model, lost)
                || model.at(lost).session(session).is_none()
                || was_unlisted()
        };
        match model.changed(|other| other == key.as_bytes(), last, model.applied()) {
            Some(lost) if !is_eviction(lost) => {
                let text = format!("has a lock guard and a live session, but lost {key:?} in log entry {lost}");
                Err(self.finding(guest, "exclusion", &text))
            }
            lost => Ok(lost),
        }
    }

    /// Checks that a watch reports only committed values, in order and without duplicates.
    fn check_change(&mut self, world: &World, guest: usize, entry: Option<&(Index, Bytes)>) -> Result<(), Finding> {
        self.counts.changes += 1;
        let index = entry.map_or(Index(0), |(index, _)| *index);
        let watch = self.watches.entry(guest).or_default();
        let is_repeated = watch.seen.replace(index) == Some(index);
        let is_shown = |row: Option<&Row>| row.map(|row| (row.modified, row.value.clone())).as_ref() == entry;
        let mut matches = watched_rows(&world.record.model).filter(|(_, row)| is_shown(*row)).peekable();
        checked("recipes/watch-value");
        if matches.peek().is_none() {
            return Err(self.finding(
                guest,
                "watch-value",
                &format!("received {entry:?}, which the log does not contain"),
            ));
        }
        // A restore brings back lower modify indexes, so the log decides the order.
        checked("recipes/watch-order");
        let Some((position, _)) = matches.find(|(at, _)| *at >= watch.position && !is_repeated) else {
            let text = format!("received index {index} from its watch twice, or after a later change");
            return Err(self.finding(guest, "watch-order", &text));
        };
        watch.position = position;
        Ok(())
    }

    /// Checks that, without faults, every watch reports the latest value in time.
    pub(super) fn check_watches(&self, world: &World) -> Result<(), Finding> {
        let Some(calm) = calm_since(world).filter(|_| world.has_clients()) else { return Ok(()) };
        for (guest, watch) in &self.watches {
            let (model, seen) = (&world.record.model, watch.seen.unwrap_or_default());
            checked("recipes/watch-latest");
            let unseen =
                watched_rows(model).rev().take_while(|(_, row)| row.map_or(Index(0), |row| row.modified) != seen);
            let Some((missed, _)) = unseen.last() else { continue };
            let at = world.record.committed_at(missed);
            if world.now() > at.max(calm).max(watch.resumes_at) + NOTICE {
                let text =
                    format!("was not notified of the change to {WATCHED:?} at index {missed}, committed at {at}");
                return Err(self.finding(*guest, "watch-latest", &text));
            }
        }
        Ok(())
    }

    /// Checks that the guest programs keep acquiring the lock and the semaphore once all faults have ended. Fails if
    /// either has been unused for longer than `RECOVERY`.
    pub(super) fn check_stop(&self, world: &World) -> Result<(), Finding> {
        let Some(calm) = calm_since(world) else { return Ok(()) };
        // A restore can return the lock to a session that nobody renews.
        let calm =
            world.record.model.restores().last().map_or(calm, |index| calm.max(world.record.committed_at(*index)));
        for (role, key) in [(Role::Locker, LOCK), (Role::Contender, RECORD)] {
            checked("recipes/progress");
            let since = self.last_progress.get(key).map_or(calm, |last| calm.max(*last));
            let deadline = since + RECOVERY + self.settings.extra_recovery();
            if self.settings.clients.iter().any(|client| client.role == role) && world.now() > deadline {
                let text =
                    format!("no guest program has held the lock {key:?} since {since}, although there were no faults");
                return Err(Finding {
                    violation: Box::new(Violation::new("recipes/progress", text)),
                    guest: None,
                    key,
                });
            }
        }
        Ok(())
    }
}

/// Returns the time by which the cluster must have recovered from the faults, or `None` while the faults last.
fn calm_since(world: &World) -> Option<Instant> {
    // Client agents must find the servers, and an operator adds servers one at a time.
    let discovery = if world.has_client_agents() { world.time_to_see_all() } else { Duration::ZERO };
    let additions = if world.is_operated { world.time_to_finish() } else { Duration::ZERO };
    let settled = world.record.liveness_since? + world.settling_time();
    Some(if world.is_calm_since(settled) { settled } else { settled + discovery + additions })
}

/// Returns the successive rows of the watched key with their log indexes, starting with its initial absence.
fn watched_rows(model: &Model) -> impl DoubleEndedIterator<Item = (Index, Option<&Row>)> {
    let versions = model.versions(WATCHED.as_bytes()).iter().map(|version| (version.index, version.row.as_ref()));
    std::iter::once((Index(0), None)).chain(versions)
}

/// Checks that the fencing tokens that the holders have written never decrease. After an eviction, a delayed request
/// or a restore can return the lock to a session that still has its old token.
pub(super) fn check_fenced_writes(model: &Model) -> CheckOutcome {
    let token = |row: Option<&Row>| std::str::from_utf8(&row?.value).ok()?.parse().ok().map(Index);
    for pair in model.versions(FENCED.as_bytes()).windows(2).filter(|pair| !pair[1].is_reverted) {
        let (Some(old), Some(new)) = (token(pair[0].row.as_ref()), token(pair[1].row.as_ref())) else { continue };
        let held = model.log_index(new)..pair[1].index;
        let mut changes = model.versions(LOCK.as_bytes()).iter().filter(|version| held.contains(&version.index));
        require!(
            old <= new || exempts("recipes/fence-grows", changes.any(|it| it.row.is_none() || it.is_reverted)),
            "recipes/fence-grows",
            [Subject::key(FENCED), Entry(pair[1].index)],
            "a guest program wrote the fencing token {new} over {old}"
        );
    }
    Ok(())
}

/// Returns the sessions that a semaphore's record lists as holders.
fn holders(record: &Row) -> Vec<SessionId> {
    let record: serde_json::Value = serde_json::from_slice(&record.value).unwrap_or_default();
    let ids = record["Holders"].as_object().into_iter().flat_map(|holders| holders.keys());
    ids.filter_map(|id| id.parse().ok().map(SessionId)).collect()
}

/// Returns whether `row` names the session as a holder. The row is a version of either the lock's key or the
/// semaphore's record.
fn holds(key: &str, row: &Row, session: SessionId) -> bool {
    if key == LOCK { row.holder == Some(session) } else { holders(row).contains(&session) }
}

/// Returns the log index of the lock's next acquisition, if `session` has lost the lock by ending. Returns `None` after a
/// release, an earlier deletion of the key, or a restore or rollback.
fn acquisition_after_end(model: &Model, session: SessionId) -> Option<Index> {
    let (ended, _) = model.sessions.record(session)?.ended?;
    let held = last_held(model, LOCK, session)?;
    let later = || model.versions(LOCK.as_bytes()).iter().filter(move |version| version.index > held);
    later().next().filter(|version| version.index == ended)?;

    let next = later().find(|version| version.row.as_ref().is_some_and(|row| row.holder.is_some()))?.index;
    let is_reverted = later().any(|version| version.index <= next && version.is_reverted);
    let is_restored = model.restores().iter().any(|index| (held..=next).contains(index));
    (!is_reverted && !is_restored).then_some(next)
}

/// Finds the last version of `key` that names the session as a holder, and returns that version's index.
fn last_held(model: &Model, key: &'static str, session: SessionId) -> Option<Index> {
    let mut versions = model.versions(key.as_bytes()).iter().rev();
    versions
        .find(|version| version.row.as_ref().is_some_and(|row| holds(key, row, session)))
        .map(|version| version.index)
}
