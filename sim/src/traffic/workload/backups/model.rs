//! Checks a [`Schedule`] against a reference model after every step. The model implements the behaviour described in
//! `docs/guide/recovery.md` and `docs/reference/snapshots.md`.

use std::collections::BTreeSet;

use lictor_core::api::agent::Member;
use lictor_core::backup::{Clocks, Report, Save, Schedule};
use lictor_core::identity::{LOG_ID_TAG, LogId};
use lictor_core::time::{Duration, Instant};
use lictor_core::view::View;

use crate::check::CheckOutcome;
use crate::require;

/// The gossip tag in which a server reports the status of its scheduled snapshots.
pub(super) const TAG: &str = "lictor_backup";

/// How long a backup attempt may run before it counts as failed.
const STALL: Duration = Duration::from_mins(15);

/// A reading of a server's monotonic clock and wall clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Now {
    pub(super) local: Instant,
    pub(super) wall: Duration,
}

impl Now {
    const fn clocks(self) -> Clocks {
        Clocks::new(self.local, self.wall)
    }
}

/// The contents of a report: the interval, the time of the last good snapshot, and the cause of a failure.
pub(super) type Status = (Duration, Option<Duration>, Option<String>);

fn status_of(report: Report) -> Status {
    (report.interval, report.last_good, report.failure)
}

fn parse_tag(tag: &str) -> Option<Status> {
    let millis = |text: &str| text.parse().ok().map(Duration::from_millis);
    let (interval, rest) = tag.split_once(',')?;
    let (last_good, cause) = rest.split_once(',')?;
    Some((millis(interval)?, millis(last_good), (!cause.is_empty()).then(|| cause.to_owned())))
}

/// Returns the name of a snapshot that was saved at `time`.
pub(super) fn file_name(datacenter: &str, log_id: Option<LogId>, time: Duration) -> String {
    let id = log_id.map_or_default(|id| format!("-{id}"));
    format!("lictor-{datacenter}-{:013}{id}.snap", time.as_millis())
}

/// Returns the names of files that resemble snapshots, but that the schedule must ignore.
pub(super) fn foreign_files(datacenter: &str) -> BTreeSet<String> {
    let endings = [
        "east-1400000000000.snap",
        "1400000000000-0123456789abcdef.snap",
        "1400000000000-0123456789abcdef.snap.tmp",
        "1.snap",
        "+400000000000.snap",
        "01400000000000.snap",
        "1400000000000.snap.bak",
        "1400000000000",
        "1.snap.tmp",
    ];
    let similar = endings.map(|ending| format!("lictor-{datacenter}-{ending}"));
    similar.into_iter().chain(["backup.snap".to_owned(), "lictor-other-1400000000000.snap".to_owned()]).collect()
}

/// One server's schedule and its model.
#[derive(Debug)]
pub(super) struct Checked {
    schedule: Schedule,
    datacenter: String,
    /// The log ID, as last seen by the schedule.
    log_id: Option<LogId>,
    is_upgraded: bool,
    /// The contents of the directory at startup.
    listing: BTreeSet<String>,
    interval: Duration,
    retain: usize,
    /// The time of this server's newest snapshot.
    own: Option<Duration>,
    /// The time of the newest successful snapshot that any server has reported.
    reported: Option<Duration>,
    /// The backup failure that this server currently reports, as `(cause, wall-clock time)`.
    failure: Option<(String, Duration)>,
    /// The number of consecutive failed attempts.
    failures: u32,
    /// The earliest time for the next snapshot attempt. Attempts are delayed after startup and after a failure.
    not_before: Instant,
    next_refresh: Instant,
    /// The start of the attempt in progress.
    saving: Option<Now>,
    pub(super) published: Option<Status>,
}

impl Checked {
    /// Creates a snapshot schedule together with its model. `files` lists the initial contents of the backup directory.
    pub(super) fn start(
        datacenter: &str,
        interval: Duration,
        retain: usize,
        now: Now,
        files: &BTreeSet<String>,
    ) -> Self {
        let mut schedule = Schedule::new(datacenter, interval, retain, now.local);
        schedule.handle_listing(now.clocks(), &files.iter().cloned().collect::<Vec<_>>());
        Self {
            schedule,
            datacenter: datacenter.to_owned(),
            log_id: None,
            is_upgraded: false,
            listing: files.clone(),
            interval,
            retain,
            own: None,
            reported: None,
            failure: None,
            failures: 0,
            not_before: now.local + interval.min(Duration::from_secs(5)),
            next_refresh: now.local,
            saving: None,
            published: None,
        }
    }

    fn time_of(&self, name: &str) -> Option<Duration> {
        let mut times = name.split(['-', '.']).filter_map(|part| part.parse().ok()).map(Duration::from_millis);
        times.find(|time| self.own_ids().any(|id| file_name(&self.datacenter, id, *time) == name))
    }

    /// Returns the log IDs that the cluster's own files and reports can have.
    fn own_ids(&self) -> impl Iterator<Item = Option<LogId>> {
        self.log_id.map(Some).into_iter().chain(self.is_upgraded.then_some(None))
    }

    fn knows_identity(&self, view: &View) -> bool {
        view.servers().servers.is_empty()
            || self.log_id == view.identity().log_id && self.is_upgraded == view.identity().is_upgraded
    }

    /// Returns the latest of `times`, ignoring any that lie more than one backup interval in the future.
    fn newest(&self, now: Now, times: impl IntoIterator<Item = Duration>) -> Option<Duration> {
        times.into_iter().filter(|time| time.saturating_sub(now.wall) <= self.interval).max()
    }

    fn last_good(&self, now: Now) -> Option<Duration> {
        self.newest(now, self.own.into_iter().chain(self.reported))
    }

    fn is_due(&self, now: Now, view: &View) -> bool {
        let is_recent = self.last_good(now).is_some_and(|last| now.wall < last + self.interval);
        !is_recent && self.saving.is_none() && self.not_before <= now.local && view.is_leading(now.local)
    }

    pub(super) const fn is_saving(&self) -> bool {
        self.saving.is_some()
    }

    /// Returns the wall-clock time of the reported failure.
    pub(super) fn failed_at(&self) -> Option<Duration> {
        self.failure.as_ref().map(|(_, at)| *at)
    }

    /// Returns the remaining time until each future deadline of the schedule.
    pub(super) fn deadlines(&self, now: Now) -> Vec<Duration> {
        let stall = self.saving.map(|started| started.local + STALL);
        let local = [self.not_before, self.next_refresh].into_iter().chain(stall).filter(|at| *at > now.local);
        let due = self.last_good(now).map(|last| (last + self.interval).saturating_sub(now.wall));
        local.map(|at| at.since(now.local)).chain(due).filter(|wait| !wait.is_zero()).collect()
    }

    pub(super) fn needs_members(&self, now: Now, view: &View) -> Result<bool, String> {
        let expected = self.next_refresh <= now.local || !self.knows_identity(view) || self.is_due(now, view);
        require!(
            self.schedule.needs_members(now.clocks(), view) == expected,
            "backups/reads-reports",
            [],
            "at {now:?}, `needs_members` should return {expected}: {self:?}"
        );
        Ok(expected)
    }

    pub(super) fn handle_members(&mut self, now: Now, members: &[Member]) -> CheckOutcome {
        self.schedule.handle_members(now.clocks(), members);
        let mut times = Vec::from_iter(self.reported);
        let is_own = |member: &&Member| {
            self.own_ids().any(|id| id.map(|id| id.to_string()).as_ref() == member.tags.get(LOG_ID_TAG))
        };
        for tag in members.iter().filter(is_own).filter_map(|member| member.tags.get(TAG)) {
            let (found, expected) = (Report::parse(tag).map(status_of), parse_tag(tag));
            require!(found == expected, "backups/report-parsed", [], "the tag {tag:?} was parsed as {found:?}");
            times.extend(expected.and_then(|(_, last_good, _)| last_good));
        }
        let reported = self.newest(now, times);
        self.failure.take_if(|(_, at)| reported > Some(*at));
        (self.reported, self.next_refresh) = (reported, now.local + Duration::from_secs(10));
        Ok(())
    }

    /// Starts saving a scheduled snapshot if one is due. Before saving, this method deletes the temporary files in
    /// `directory`, as the real driver does.
    pub(super) fn poll_save(
        &mut self,
        now: Now,
        view: &View,
        directory: &mut BTreeSet<String>,
    ) -> Result<Option<Save>, String> {
        let learns_identity = self.saving.is_none() && !self.knows_identity(view);
        if learns_identity {
            self.log_id = view.identity().log_id;
            self.is_upgraded = view.identity().is_upgraded;
            self.own = self.newest(now, self.listing.iter().filter_map(|name| self.time_of(name)).chain(self.own));
            self.next_refresh = now.local;
        }
        let is_due = !learns_identity && self.is_due(now, view);
        let save = self.schedule.poll_save(now.clocks(), view);
        require!(
            save.is_some() == is_due,
            "backups/on-schedule",
            [],
            "at {now:?}, the schedule {}: {self:?}",
            if is_due { "skipped a snapshot that was due" } else { "started a snapshot that was not due" }
        );
        let Some(save) = save else { return Ok(None) };
        let name = file_name(&self.datacenter, self.log_id, now.wall);
        require!(
            save.temporary == format!("{name}.tmp") && save.name == name && save.image.index == view.index(),
            "backups/file",
            [],
            "the snapshot should be named {name} and end at index {}, but it is {save:?}",
            view.index()
        );
        for name in directory.clone() {
            let is_temporary = name.strip_suffix(".tmp").is_some_and(|name| self.time_of(name).is_some());
            let names = self.schedule.names();
            require!(
                (names.is_temporary(&name), names.time_of(&name)) == (is_temporary, self.time_of(&name)),
                "backups/own-files",
                [],
                "the schedule misclassifies the file {name}"
            );
            if is_temporary {
                directory.remove(&name);
            }
        }
        directory.insert(save.temporary.clone());
        self.saving = Some(now);
        Ok(Some(save))
    }

    /// Ends the current attempt to save a snapshot. `cause` is the reason for a failure, or `None` on success. Returns
    /// the number of old snapshots that were deleted.
    pub(super) fn finish(
        &mut self,
        now: Now,
        cause: Option<String>,
        directory: &mut BTreeSet<String>,
    ) -> Result<u64, String> {
        let started = self.saving.take().expect("an attempt should be in progress");
        let name = file_name(&self.datacenter, self.log_id, started.wall);
        directory.remove(&format!("{name}.tmp"));
        let mut expected = BTreeSet::new();
        let result = if let Some(cause) = cause {
            let delay = Duration::from_secs((10_u64 << self.failures.min(6)).min(600));
            self.not_before = now.local + delay.min(self.interval);
            self.failures += 1;
            self.failure = Some((cause.clone(), now.wall));
            Err(cause)
        } else {
            (self.own, self.failure, self.failures) = (self.time_of(&name), None, 0);
            let older =
                directory.iter().rev().filter(|it| **it != name && self.newest(now, self.time_of(it)).is_some());
            expected.extend(older.skip(self.retain.max(1) - 1).cloned());
            directory.insert(name);
            // A real directory listing is not sorted.
            Ok(directory.iter().rev().cloned().collect())
        };
        let deleted = BTreeSet::from_iter(self.schedule.handle_saved(now.clocks(), result));
        require!(
            deleted == expected,
            "backups/retention",
            [],
            "with `retain` = {}, the schedule deletes {deleted:?} instead of {expected:?}",
            self.retain
        );
        directory.retain(|name| !deleted.contains(name));
        Ok(deleted.len() as u64)
    }

    /// Reports a failure that needs no retry, such as a failed deletion.
    pub(super) fn handle_failure(&mut self, now: Now, cause: &str) {
        self.schedule.handle_failure(now.clocks(), cause.to_owned());
        self.failure = Some((cause.to_owned(), now.wall));
    }

    /// Returns the report if it has changed. Also checks the values that the metrics show.
    pub(super) fn poll_report(&mut self, now: Now) -> Result<Option<Report>, String> {
        if self.saving.is_some_and(|started| started.local + STALL <= now.local) {
            self.failure = Some(("the snapshot is still being written after 15 minutes".to_owned(), now.wall));
        }
        let status = (self.interval, self.own, self.failure.clone().map(|(cause, _)| cause));
        let expected = Some(status.clone()).filter(|status| self.published.as_ref() != Some(status));
        let report = self.schedule.poll_report(now.clocks());
        require!(
            report.clone().map(status_of) == expected,
            "backups/report",
            [],
            "at {now:?}, the schedule published {report:?} instead of {expected:?}"
        );
        let found = (self.schedule.last_good(now.clocks()), self.schedule.failure());
        let expected = (self.last_good(now), status.2.as_deref());
        require!(
            found == expected,
            "backups/metrics",
            [],
            "at {now:?}, the last snapshot and the failure are {found:?} instead of {expected:?}"
        );
        self.published = Some(status);
        Ok(report)
    }
}
