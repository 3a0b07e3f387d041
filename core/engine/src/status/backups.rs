//! The state of a datacenter's scheduled snapshots, combined from the servers' reports.

use super::condition::Level;
use crate::backup::Report;
use crate::duration;
use crate::time::Duration;

/// The time for which an overdue snapshot is only a warning, because an election or gossip can cause a short delay.
const GRACE: Duration = Duration::from_mins(1);

/// The state of a datacenter's scheduled snapshots.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Backups {
    /// The age of the newest snapshot, and the server that has it.
    pub newest: Option<(Duration, String)>,
    /// The longest interval that a server has configured.
    pub interval: Duration,
    /// The live servers on which snapshots are failing, as `(name, cause)` pairs.
    pub failures: Vec<(String, String)>,
    /// Whether a live server has a schedule. A former server's report stays in the pool for days.
    is_scheduled: bool,
    /// Whether a wrong clock has dated a snapshot or measures its age.
    pub(super) has_wrong_clock: bool,
}

impl Backups {
    pub(super) fn add(&mut self, server: &str, is_alive: bool, report: Report, time_of_day: Duration) {
        let own = report.last_good_at(time_of_day).map(|time| (time_of_day.saturating_sub(time), server.to_owned()));
        self.newest = self.newest.take().into_iter().chain(own).min();
        self.interval = self.interval.max(report.interval);
        self.is_scheduled |= is_alive;
        self.failures.extend(report.failure.filter(|_| is_alive).map(|cause| (server.to_owned(), cause)));
    }

    /// Returns the age above which the newest snapshot counts as overdue.
    #[must_use]
    pub const fn max_age(interval: Duration) -> Duration {
        interval.saturating_mul(2)
    }

    /// Returns the urgency of an overdue snapshot, or `None` if none is known to be overdue.
    #[must_use]
    pub fn overdue(&self) -> Option<Level> {
        let delay = self.newest.as_ref()?.0.saturating_sub(Self::max_age(self.interval));
        let is_overdue = !delay.is_zero() && !self.has_wrong_clock;
        is_overdue.then_some(Level::failing_if(self.is_scheduled && delay > GRACE))
    }

    /// Describes the newest snapshot in one sentence.
    #[must_use]
    pub fn summary(&self) -> String {
        if self.has_wrong_clock {
            return "The age of the last scheduled snapshot is unknown while a clock is wrong.".to_owned();
        }
        let Some((age, server)) = &self.newest else { return "No scheduled snapshot has been saved yet.".to_owned() };
        let age = duration::format(Duration::from_secs(age.as_secs()));
        format!("The last scheduled snapshot is {age} old, on {server}.")
    }
}
