//! The state machine of one server's scheduled snapshots.

use super::{Names, Report, TAG};
use crate::api::agent::Member;
use crate::api::snapshot::{self, Image};
use crate::api::{ReadOptions, Response};
use crate::identity::LOG_ID_TAG;
use crate::state::view::View;
use crate::time::{Duration, Instant};

/// How long a server waits after startup before it schedules backups. The wait lets it first receive the other servers'
/// backup reports.
const SETTLE: Duration = Duration::from_secs(5);

/// How often to reread the servers' backup reports while no snapshot is due.
const REFRESH: Duration = Duration::from_secs(10);

/// The initial retry delay after a failure. The delay doubles up to `LONGEST_RETRY`, and never exceeds the snapshot
/// interval.
const FIRST_RETRY: Duration = Duration::from_secs(10);
const LONGEST_RETRY: Duration = Duration::from_mins(10);

/// The timeout for saving a snapshot. An attempt that takes longer is reported as a failure.
const STALL: Duration = Duration::from_mins(15);

/// The bounds of the timeout for listing or deleting files. Between them, the timeout is the snapshot interval.
const OPERATION_TIMEOUT: (Duration, Duration) = (Duration::from_secs(5), Duration::from_mins(1));

/// The cause that is reported while a file operation hangs.
const STALLED: &str = "stalled: backup.directory is slow or does not respond";

/// The current values of a server's monotonic clock and wall clock.
#[derive(Clone, Copy, Debug)]
pub struct Clocks {
    now: Instant,
    time_of_day: Duration,
}

impl Clocks {
    /// Combines the agent's monotonic time with the wall-clock time, given as a duration since the start of 1970.
    #[must_use]
    pub const fn new(now: Instant, time_of_day: Duration) -> Self {
        Self { now, time_of_day }
    }
}

/// A snapshot to save. The driver writes, syncs and verifies the file `temporary`, and only then renames it to `name`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Save {
    /// The final name of the file.
    pub name: String,
    /// The temporary file name, which is used until the snapshot has been verified.
    pub temporary: String,
    /// The snapshot's contents.
    pub image: Image,
}

/// The state machine that decides when one server saves and deletes snapshots.
///
/// The driver lists the directory once at startup. It then performs these steps about once a second:
///
/// - It supplies the gossip members if [`needs_members`](Self::needs_members) returns `true`.
/// - It saves the snapshot that [`poll_save`](Self::poll_save) returns.
/// - It passes the result of [`poll_report`](Self::poll_report) to the agent.
#[derive(Debug)]
pub struct Schedule {
    names: Names,
    /// The files that were in the directory at startup. The server may learn only later which of them are its own.
    listing: Vec<String>,
    retain: usize,
    own: Report,
    /// The report that was last passed to the agent.
    published: Option<Report>,
    /// The time of the newest snapshot that any server has reported.
    reported: Option<Duration>,
    next_refresh: Instant,
    /// The earliest time of the next attempt.
    not_before: Instant,
    /// The retry delay to use after the next failure.
    backoff: Duration,
    /// The wall-clock time of the last failure.
    failed_at: Duration,
    /// The start time of the attempt in progress.
    saving: Option<Clocks>,
    /// The time at which the file operation in progress counts as stalled.
    stalls_at: Option<Instant>,
}

impl Schedule {
    /// Creates the schedule for a server that has just started. The schedule keeps `retain` snapshots, but always at
    /// least one.
    #[must_use]
    pub fn new(datacenter: &str, interval: Duration, retain: usize, now: Instant) -> Self {
        Self {
            names: Names::new(datacenter),
            listing: Vec::new(),
            retain,
            own: Report { interval, ..Report::default() },
            published: None,
            reported: None,
            next_refresh: now,
            not_before: now + SETTLE.min(interval),
            backoff: FIRST_RETRY,
            failed_at: Duration::ZERO,
            saving: None,
            stalls_at: None,
        }
    }

    /// Returns the naming scheme of the files. It matches no file until [`poll_save`](Self::poll_save) has learned the
    /// cluster's identity from a view.
    #[must_use]
    pub const fn names(&self) -> &Names {
        &self.names
    }

    /// Handles the list of files that are in the directory at startup.
    pub fn handle_listing(&mut self, clocks: Clocks, files: &[String]) {
        self.listing = files.to_vec();
        self.find_last_good(clocks);
    }

    fn find_last_good(&mut self, clocks: Clocks) {
        let times = self.listing.iter().filter_map(|name| self.names.time_of(name)).chain(self.own.last_good);
        self.own.last_good = times.filter(|time| self.is_plausible(clocks, *time)).max();
    }

    fn is_plausible(&self, clocks: Clocks, time: Duration) -> bool {
        Report { last_good: Some(time), failure: None, ..self.own }.last_good_at(clocks.time_of_day).is_some()
    }

    /// Returns the wall-clock time of the newest snapshot on any server.
    #[must_use]
    pub fn last_good(&self, clocks: Clocks) -> Option<Duration> {
        [self.own.last_good, self.reported].into_iter().flatten().filter(|time| self.is_plausible(clocks, *time)).max()
    }

    fn is_due(&self, clocks: Clocks, view: &View) -> bool {
        self.saving.is_none()
            && clocks.now >= self.not_before
            && self.last_good(clocks).is_none_or(|last| clocks.time_of_day >= last + self.own.interval)
            && view.is_leading(clocks.now)
    }

    /// Returns whether the file names must change. A server without a raft configuration has no cluster yet.
    fn has_new_identity(&self, view: &View) -> bool {
        !view.servers().servers.is_empty() && !self.names.are_for(view.identity())
    }

    /// Returns whether the driver must call [`handle_members`](Self::handle_members) before [`poll_save`](Self::poll_save).
    #[must_use]
    pub fn needs_members(&self, clocks: Clocks, view: &View) -> bool {
        clocks.now >= self.next_refresh || self.has_new_identity(view) || self.is_due(clocks, view)
    }

    /// Updates the time of the cluster's newest snapshot. Each server in the LAN pool reports its own newest snapshot
    /// in a gossip tag.
    pub fn handle_members(&mut self, clocks: Clocks, members: &[Member]) {
        // After a rebuild, the pool may still list the servers of the previous cluster.
        let own = members.iter().filter(|member| self.names.owns(member.tags.get(LOG_ID_TAG).map(String::as_str)));
        let reports = own.filter_map(|member| Report::parse(member.tags.get(TAG)?));
        // A restarting server briefly has no report, so keep the time that was reported earlier.
        let times = reports.filter_map(|report| report.last_good).chain(self.reported);
        self.reported = times.filter(|time| self.is_plausible(clocks, *time)).max();
        self.next_refresh = clocks.now + REFRESH;
        if self.reported.is_some_and(|time| time > self.failed_at) {
            self.own.failure = None;
        }
    }

    /// Returns the snapshot to save, if one is due and this server is the leader. Report the outcome to
    /// [`handle_saved`](Self::handle_saved).
    pub fn poll_save(&mut self, clocks: Clocks, view: &View) -> Option<Save> {
        if self.saving.is_none() && self.has_new_identity(view) {
            // The identity decides which files and reports count, so read both again before saving.
            self.names.adopt(view.identity());
            self.find_last_good(clocks);
            self.next_refresh = clocks.now;
            return None;
        }
        if !self.is_due(clocks, view) {
            return None;
        }
        let request = snapshot::Request::Save { read: ReadOptions::default() }.into();
        let Response::Snapshot(read) = view.look(clocks.now, &request)? else { return None };
        let (name, temporary) = self.names.at(clocks.time_of_day);
        self.saving = Some(clocks);
        Some(Save { name, temporary, image: read.value })
    }

    /// Handles the outcome of an attempt to save a snapshot, and returns the files to delete. `result` holds the
    /// directory listing on success, or the cause of the failure. The new snapshot is never deleted, and nothing is
    /// deleted after a failure.
    pub fn handle_saved(&mut self, clocks: Clocks, result: Result<Vec<String>, String>) -> Vec<String> {
        let Some(started) = self.saving.take() else { return Vec::new() };
        let mut files = match result {
            Ok(files) => files,
            Err(cause) => {
                self.handle_failure(clocks, cause);
                self.not_before = clocks.now + self.backoff.min(self.own.interval);
                self.backoff = (self.backoff * 2).min(LONGEST_RETRY);
                return Vec::new();
            }
        };
        let (newest, _) = self.names.at(started.time_of_day);
        (self.own.last_good, self.own.failure, self.backoff) = (self.names.time_of(&newest), None, FIRST_RETRY);
        // Ignore files with future timestamps. They would count as the newest files and displace every new snapshot
        // until the clock catches up.
        let is_counted = |name: &str| self.names.time_of(name).is_some_and(|time| self.is_plausible(clocks, time));
        files.retain(|name| *name != newest && is_counted(name));
        files.sort_unstable();
        files.truncate(files.len().saturating_sub(self.retain.saturating_sub(1)));
        files
    }

    /// Records a failure without scheduling a retry, for example when a file cannot be deleted.
    pub fn handle_failure(&mut self, clocks: Clocks, cause: String) {
        (self.own.failure, self.failed_at) = (Some(cause), clocks.time_of_day);
    }

    /// Notes that the driver has begun to list, save or delete files. An operation that takes too long counts as a
    /// failure until [`end_operation`](Self::end_operation) is called.
    pub fn begin_operation(&mut self, clocks: Clocks) {
        let longest = if self.saving.is_some() { STALL } else { OPERATION_TIMEOUT.1 };
        self.stalls_at = Some(clocks.now + self.own.interval.clamp(OPERATION_TIMEOUT.0, longest));
    }

    /// Notes that the file operation has returned.
    pub fn end_operation(&mut self) {
        self.stalls_at = None;
        self.own.failure.take_if(|cause| cause == STALLED);
    }

    /// Returns this server's report if it has changed. Pass it to the agent as
    /// [`Input::Backups`](crate::io::Input::Backups).
    pub fn poll_report(&mut self, clocks: Clocks) -> Option<Report> {
        if self.saving.is_some_and(|started| clocks.now.since(started.now) >= STALL) {
            self.handle_failure(clocks, "the snapshot is still being written after 15 minutes".to_owned());
        } else if self.stalls_at.is_some_and(|at| at <= clocks.now) {
            self.handle_failure(clocks, STALLED.to_owned());
        }
        let is_new = self.published.as_ref() != Some(&self.own);
        is_new.then(|| self.published.insert(self.own.clone()).clone())
    }

    /// Returns why this server last failed to save a snapshot. Returns `None` if it has not failed, or if any server
    /// has saved a newer snapshot since the failure.
    #[must_use]
    pub fn failure(&self) -> Option<&str> {
        self.own.failure.as_deref()
    }
}
