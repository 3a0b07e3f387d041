//! The naming scheme of the files in the backup directory.

use crate::time::Duration;

/// The width of the timestamp in a file name, in digits. A fixed width makes the names sort chronologically.
const DIGITS: usize = 13;

const EXTENSION: &str = ".snap";
const TEMPORARY: &str = ".tmp";

/// The file names of one datacenter's snapshots: `lictor-<datacenter>-<Unix time in milliseconds>.snap`.
#[derive(Clone, Debug)]
pub struct Names {
    prefix: String,
}

impl Names {
    pub(super) fn new(datacenter: &str) -> Self {
        Self { prefix: format!("lictor-{datacenter}-") }
    }

    /// Returns the final and the temporary file name of a snapshot taken at `time`. The temporary name is used until
    /// the file is verified.
    pub(super) fn at(&self, time: Duration) -> (String, String) {
        let name = format!("{}{:0DIGITS$}{EXTENSION}", self.prefix, time.as_millis());
        let temporary = format!("{name}{TEMPORARY}");
        (name, temporary)
    }

    /// Returns the timestamp in a snapshot's file name, or `None` if the name does not follow this scheme.
    #[must_use]
    pub fn time_of(&self, name: &str) -> Option<Duration> {
        let digits = name.strip_prefix(&self.prefix)?.strip_suffix(EXTENSION)?;
        let is_time = digits.len() == DIGITS && digits.bytes().all(|byte| byte.is_ascii_digit());
        digits.parse().ok().filter(|_| is_time).map(Duration::from_millis)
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

    #[test]
    fn only_own_files_are_recognized() {
        let (names, time) = (Names::new("dc"), Duration::from_secs(1_800_000_000));
        let (name, temporary) = names.at(time);
        assert!(names.time_of(&name) == Some(time) && names.is_temporary(&temporary));
        let other_datacenter = Names::new("dc-1").at(time).0;
        for foreign in
            [&other_datacenter, &temporary, "lictor-dc-1.snap", "lictor-dc-+800000000000.snap", "backup.snap"]
        {
            assert_eq!(names.time_of(foreign), None, "{foreign}");
        }
    }
}
