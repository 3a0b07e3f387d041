//! The state of one server's scheduled snapshots, as a gossip tag.

use crate::gossip::Identity;
use crate::time::Duration;

/// The name of the tag. Its value is `<interval>,<time of the last good snapshot>,<cause of a failure>`, with times in
/// milliseconds. The last two parts may be empty.
pub const TAG: &str = "lictor_backup";

/// The maximum length of the cause in bytes. All tags of a member share 512 bytes.
const CAUSE_BYTES: usize = 120;

/// The state of one server's scheduled snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The time between two snapshots.
    pub interval: Duration,
    /// The time of day of the newest snapshot in the server's directory.
    pub last_good: Option<Duration>,
    /// The cause of the server's last failure, until any server has saved a newer snapshot.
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

    /// Returns the time of the last good snapshot, unless it is more than an interval in the future. A clock that was wrong must
    /// neither suspend the schedule nor make old snapshots look recent.
    #[must_use]
    pub fn last_good_at(&self, time_of_day: Duration) -> Option<Duration> {
        self.last_good.filter(|time| *time <= time_of_day.saturating_add(self.interval))
    }

    /// Adds the tag to a member's identity. The cause is shortened as far as the other tags require.
    pub(crate) fn add_to(&self, identity: &mut Identity) {
        let last_good = self.last_good.map(|time| time.as_millis().to_string()).unwrap_or_default();
        let cause = self.failure.as_deref().unwrap_or_default();
        for limit in [CAUSE_BYTES, CAUSE_BYTES / 2, CAUSE_BYTES / 8] {
            let cause = &cause[..cause.floor_char_boundary(limit)];
            identity.tags.insert(TAG.to_owned(), format!("{},{last_good},{cause}", self.interval.as_millis()));
            if identity.check().is_ok() {
                return;
            }
        }
        identity.tags.remove(TAG);
    }
}
