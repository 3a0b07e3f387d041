//! The status of one server's scheduled snapshots. The server publishes this status as a gossip tag.

use crate::gossip::Identity;
use crate::time::Duration;

/// The name of the tag. Its value is `<interval>,<time of the last good snapshot>,<cause of a failure>`, with times in
/// milliseconds. The last two parts may be empty.
pub const TAG: &str = "lictor_backup";

/// The maximum length of a failure's cause, in bytes. All tags of a member must fit in 512 bytes.
const CAUSE_BYTES: usize = 120;

/// The status of one server's scheduled snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The interval between snapshots.
    pub interval: Duration,
    /// The wall-clock time of the newest snapshot in the server's directory.
    pub last_good: Option<Duration>,
    /// The cause of the server's last failure. It is cleared once any server saves a newer snapshot.
    pub failure: Option<String>,
}

impl Report {
    /// Parses the value of the tag. Returns `None` if it is malformed.
    #[must_use]
    pub fn parse(tag: &str) -> Option<Self> {
        let mut parts = tag.splitn(3, ',');
        let mut time = || parts.next().map(|text| text.parse().ok().map(Duration::from_millis));
        let (interval, last_good) = (time()??, time()?);
        let failure = Some(parts.next()?).filter(|cause| !cause.is_empty()).map(str::to_owned);
        Some(Self { interval, last_good, failure })
    }

    /// Returns the time of the last successful snapshot.
    ///
    /// Returns `None` if that time is more than one backup interval after `time_of_day`. Such a timestamp comes from a
    /// wrong clock. Trusting it could suspend backups, or make old snapshots look recent.
    #[must_use]
    pub fn last_good_at(&self, time_of_day: Duration) -> Option<Duration> {
        self.last_good.filter(|time| *time <= time_of_day.saturating_add(self.interval))
    }

    /// Adds this backup report to a member's identity, as a gossip tag. The report's failure message is truncated if
    /// the tags would otherwise be too large.
    pub(crate) fn add_to(&self, identity: &mut Identity) {
        self.add_within(identity, &[CAUSE_BYTES, CAUSE_BYTES / 2, CAUSE_BYTES / 8]);
    }

    /// Adds the shortest form of this report, which reserves the space that [`add_to`](Self::add_to) needs.
    pub(crate) fn add_shortest_to(&self, identity: &mut Identity) {
        self.add_within(identity, &[CAUSE_BYTES / 8]);
    }

    fn add_within(&self, identity: &mut Identity, limits: &[usize]) {
        let last_good = self.last_good.map_or_default(|time| time.as_millis().to_string());
        let cause = self.failure.as_deref().unwrap_or_default();
        for &limit in limits {
            let cause = &cause[..cause.floor_char_boundary(limit)];
            identity.tags.insert(TAG.to_owned(), format!("{},{last_good},{cause}", self.interval.as_millis()));
            if identity.check().is_ok() {
                return;
            }
        }
        identity.tags.remove(TAG);
    }
}
