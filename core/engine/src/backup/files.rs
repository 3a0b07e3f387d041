//! The naming scheme of the files in the backup directory.

use crate::identity::{Identity, LogId};
use crate::time::Duration;

/// The width of the timestamp in a file name, in digits. A fixed width makes the names sort chronologically.
const DIGITS: usize = 13;

const EXTENSION: &str = ".snap";
const TEMPORARY: &str = ".tmp";

/// The file names of one cluster's snapshots: `lictor-<datacenter>-<Unix time in milliseconds>-<log ID>.snap`. A cluster
/// that has no log ID yet omits that part.
#[derive(Clone, Debug)]
pub struct Names {
    prefix: String,
    log_id: Option<LogId>,
    /// Whether the cluster is older than its log ID, and thus owns the files without an ID.
    is_upgraded: bool,
}

impl Names {
    pub(super) fn new(datacenter: &str) -> Self {
        Self { prefix: format!("lictor-{datacenter}-"), log_id: None, is_upgraded: false }
    }

    pub(super) fn are_for(&self, identity: &Identity) -> bool {
        self.log_id == identity.log_id && self.is_upgraded == identity.is_upgraded
    }

    pub(super) const fn adopt(&mut self, identity: &Identity) {
        self.log_id = identity.log_id;
        self.is_upgraded = identity.is_upgraded;
    }

    /// Returns whether a file or a report with this log ID belongs to the cluster.
    pub(super) fn owns(&self, log_id: Option<&str>) -> bool {
        log_id.map_or(self.is_upgraded, |id| self.log_id.is_some_and(|own| own.to_string() == id))
    }

    /// Returns the final and the temporary file name of a snapshot taken at `time`. The temporary name is used until
    /// the file is verified.
    pub(super) fn at(&self, time: Duration) -> (String, String) {
        let id = self.log_id.map_or_default(|id| format!("-{id}"));
        let name = format!("{}{:0DIGITS$}{id}{EXTENSION}", self.prefix, time.as_millis());
        let temporary = format!("{name}{TEMPORARY}");
        (name, temporary)
    }

    /// Returns the timestamp in a snapshot's file name, or `None` if the file is not a snapshot of this cluster.
    #[must_use]
    pub fn time_of(&self, name: &str) -> Option<Duration> {
        let stem = name.strip_prefix(&self.prefix)?.strip_suffix(EXTENSION)?;
        let (digits, log_id) = stem.split_once('-').map_or((stem, None), |(digits, id)| (digits, Some(id)));
        let is_time = digits.len() == DIGITS && digits.bytes().all(|byte| byte.is_ascii_digit());
        digits.parse().ok().filter(|_| is_time && self.owns(log_id)).map(Duration::from_millis)
    }

    /// Returns whether `name` is the temporary name of an unfinished snapshot.
    #[must_use]
    pub fn is_temporary(&self, name: &str) -> bool {
        name.strip_suffix(TEMPORARY).is_some_and(|name| self.time_of(name).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(datacenter: &str, log_id: &str, is_upgraded: bool) -> Names {
        Names { log_id: log_id.repeat(16).parse().ok(), is_upgraded, ..Names::new(datacenter) }
    }

    #[test]
    fn only_an_upgraded_cluster_owns_files_without_an_id() {
        let time = Duration::from_secs(1_800_000_000);
        let released = "lictor-dc-1800000000000.snap";
        assert_eq!(names("dc", "", true).at(time).0, released);
        assert_eq!(names("dc", "a", true).time_of(released), Some(time));
        assert_eq!(names("dc", "a", false).time_of(released), None);
    }

    #[test]
    fn only_own_files_are_recognized() {
        let time = Duration::from_secs(1_800_000_000);
        let other_datacenter = names("dc-1", "a", true).at(time).0;
        let other_cluster = names("dc", "b", true).at(time).0;
        let names = names("dc", "a", true);
        let (name, temporary) = names.at(time);
        assert!(names.time_of(&name) == Some(time) && names.is_temporary(&temporary));
        for foreign in [
            &other_datacenter,
            &other_cluster,
            &temporary,
            "lictor-dc-1.snap",
            "lictor-dc-+800000000000.snap",
            "backup.snap",
        ] {
            assert_eq!(names.time_of(foreign), None, "{foreign}");
        }
    }
}
