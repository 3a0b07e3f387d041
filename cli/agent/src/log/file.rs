//! The log file and its rotation. As in Consul, the current file is `lictor.log` and rotated files are `lictor-<Unix
//! time in nanoseconds>.log`.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::settings::{AuditSink, PartialConfig};

/// The file name to use if the `log_file` setting is a directory. The audit log uses `AUDIT_NAME` instead.
const NAME: &str = "lictor.log";
pub(crate) const AUDIT_NAME: &str = "audit.json";

/// The default rotation age of the audit log.
const AUDIT_AGE: Duration = Duration::from_hours(24);

/// The width of the timestamp in the name of a rotated file. A fixed width makes the names sort chronologically.
const DIGITS: usize = 19;

/// The settings of a log file.
#[derive(Clone, Debug)]
pub(crate) struct LogFile {
    path: PathBuf,
    /// The name of the setting that configures this file. Error messages mention it.
    setting: &'static str,
    /// The default file name, which is used if `path` names a directory.
    name: &'static str,
    /// The permissions of a new file.
    mode: u32,
    max_bytes: Option<u64>,
    max_age: Duration,
    /// The number of rotated files to keep, or `None` to keep all.
    kept: Option<usize>,
}

/// An open log file that is rotated by size and age.
#[derive(Debug)]
pub(crate) struct RotatingFile {
    settings: LogFile,
    file: File,
    created_at: SystemTime,
}

impl LogFile {
    /// Reads the settings. Returns `None` if no log file is configured.
    pub(crate) fn of(config: &PartialConfig) -> Result<Option<Self>, String> {
        let Some(path) = config.log_file.as_ref().filter(|path| !path.is_empty()) else { return Ok(None) };
        let age = config.log_rotate_duration()?;
        Ok(Some(Self {
            path: path.into(),
            setting: "log_file",
            name: NAME,
            // The file is not world-readable, because logs contain names and addresses.
            mode: 0o640,
            max_bytes: Some(config.log_rotate_bytes()? as u64).filter(|bytes| *bytes > 0),
            max_age: if age.is_zero() { PartialConfig::default().log_rotate_duration()? } else { age },
            kept: Some(config.log_rotate_max_files()?)
                .filter(|most| *most != 0)
                .map(|most| most.try_into().unwrap_or(0)),
        }))
    }

    /// Returns the settings of the audit log's file.
    pub(crate) fn for_audit(path: &Path, mode: u32, sink: &AuditSink) -> Self {
        Self {
            path: path.into(),
            setting: "the audit log",
            name: AUDIT_NAME,
            mode,
            max_bytes: sink.rotate_bytes.filter(|bytes| *bytes > 0).map(|bytes| bytes as u64),
            max_age: sink.rotate_duration.filter(|age| !age.is_zero()).unwrap_or(AUDIT_AGE),
            kept: sink.rotate_max_files.filter(|most| *most > 0),
        }
    }

    /// Returns the path of the current file.
    pub(crate) fn path(&self) -> PathBuf {
        if names_directory(&self.path) { self.path.join(self.name) } else { self.path.clone() }
    }

    /// Opens the file for appending.
    pub(crate) fn open(&self) -> Result<RotatingFile, String> {
        let path = self.path();
        let (file, created_at) = open(&path, self.mode)
            .map_err(|error| format!("cannot open {} {}: {error}", self.setting, path.display()))?;
        Ok(RotatingFile { settings: Self { path, ..self.clone() }, file, created_at })
    }
}

impl RotatingFile {
    /// Appends whole lines, even if rotation fails. Returns an error if either rotating or writing failed.
    pub(crate) fn write(&mut self, lines: &str, now: SystemTime) -> io::Result<()> {
        let rotated = self.maybe_rotate(lines.len() as u64, now);
        self.file.write_all(lines.as_bytes()).and(rotated)
    }

    /// Appends whole lines and syncs them to disk. For a regular file, a failed call leaves none of the lines in the
    /// file.
    pub(crate) fn write_durably(&mut self, lines: &str, now: SystemTime) -> io::Result<()> {
        self.maybe_rotate(lines.len() as u64, now)?;
        let before = self.file.metadata()?;
        if !before.is_file() {
            return self.file.write_all(lines.as_bytes());
        }
        // A crash may have left a partial line. Terminate it, so that it does not merge with the next line.
        let start = if self.is_torn(before.len()) { "\n" } else { "" };
        let written = self.file.write_all([start, lines].concat().as_bytes()).and_then(|()| self.file.sync_data());
        // If truncation also fails, the retry duplicates some lines.
        written.inspect_err(|_| drop(self.file.set_len(before.len())))
    }

    /// Returns whether the file ends in the middle of a line. `length` is the file's size in bytes.
    fn is_torn(&self, length: u64) -> bool {
        let mut last = [b'\n'];
        length > 0
            && File::open(self.path()).and_then(|file| file.read_exact_at(&mut last, length - 1)).is_ok()
            && last != [b'\n']
    }

    /// Returns the path of the current file.
    pub(crate) fn path(&self) -> &Path {
        &self.settings.path
    }

    /// Starts a new file if the current one is too old, would grow too large, or has been moved by another program.
    fn maybe_rotate(&mut self, more: u64, now: SystemTime) -> io::Result<()> {
        let LogFile { path, mode, max_bytes, max_age, .. } = &self.settings;
        let own = self.file.metadata()?;
        if !own.is_file() {
            // A device or pipe, such as /dev/stderr, must not be renamed.
            return Ok(());
        }
        if !fs::metadata(path).is_ok_and(|named| (named.dev(), named.ino()) == (own.dev(), own.ino())) {
            (self.file, self.created_at) = open(path, *mode)?;
            return Ok(());
        }
        let is_old = now.duration_since(self.created_at).is_ok_and(|age| age >= *max_age);
        let is_due = is_old || max_bytes.is_some_and(|most| own.len() + more > most);
        if own.len() == 0 {
            self.created_at = now;
        } else if is_due && !path.is_symlink() {
            let nanoseconds = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
            let mut free = (nanoseconds..).map(|time| rotated(path, time)).filter(|name| !name.exists());
            fs::rename(
                path,
                free.next().expect("the search for an unused file name tries timestamps until it finds one"),
            )?;
            (self.file, self.created_at) = (open(path, *mode)?.0, now);
            self.remove_oldest()?;
        }
        Ok(())
    }

    /// Removes the oldest rotated files until their number is within the limit. Ignores files that are not named like
    /// rotated files.
    fn remove_oldest(&self) -> io::Result<()> {
        let LogFile { path, kept: Some(kept), .. } = &self.settings else { return Ok(()) };
        let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let start = path.file_stem().unwrap_or_default().len() + 1;
        let time_of = |name: OsString| {
            let time = str::from_utf8(name.as_encoded_bytes().get(start..start + DIGITS)?).ok()?.parse().ok()?;
            (rotated(path, time).file_name() == Some(&name)).then_some(time)
        };
        let mut times: Vec<u128> =
            fs::read_dir(directory)?.filter_map(|entry| time_of(entry.ok()?.file_name())).collect();
        times.sort_unstable();
        times.iter().rev().skip(*kept).try_for_each(|time| fs::remove_file(rotated(path, *time)))
    }
}

/// Returns whether a configured log path is a directory rather than a file.
pub(crate) fn names_directory(path: &Path) -> bool {
    path.as_os_str().as_encoded_bytes().ends_with(b"/") || path.is_dir()
}

/// Opens a file for appending and returns it with its creation time.
fn open(path: &Path, mode: u32) -> io::Result<(File, SystemTime)> {
    let file = OpenOptions::new().append(true).create(true).mode(mode).open(path)?;
    let created_at = file.metadata()?.created().unwrap_or_else(|_| SystemTime::now());
    Ok((file, created_at))
}

/// Returns the path that a file gets when it is rotated at the given time.
fn rotated(path: &Path, nanoseconds: u128) -> PathBuf {
    let mut name = path.file_stem().unwrap_or_default().to_owned();
    name.push(format!("-{nanoseconds:0DIGITS$}."));
    name.push(path.extension().unwrap_or("log".as_ref()));
    path.with_file_name(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn opened(path: &Path, config: PartialConfig) -> RotatingFile {
        let config = PartialConfig { log_file: Some(path.display().to_string()), ..config };
        LogFile::of(&config).unwrap().unwrap().open().unwrap()
    }

    /// Returns the contents of a directory's files, sorted by file name.
    fn contents(directory: &Path) -> Vec<String> {
        let mut files: Vec<_> = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
        files.sort();
        files.iter().map(|file| fs::read_to_string(file).unwrap()).collect()
    }

    #[test]
    fn large_file_is_rotated_and_the_oldest_are_removed() {
        for (most, expected) in [
            (0, &["a\nb\n", "too long\n", "c\nd\n", "foreign", "e\n"][..]),
            (2, &["too long\n", "c\nd\n", "foreign", "e\n"]),
            (-1, &["foreign", "e\n"]),
        ] {
            let (directory, now) = (tempfile::tempdir().unwrap(), SystemTime::now());
            fs::write(directory.path().join("lictor-9000000000000000000.log.gz"), "foreign").unwrap();
            let config =
                PartialConfig { log_rotate_bytes: Some(4), log_rotate_max_files: Some(most), ..Default::default() };
            let mut file = opened(directory.path(), config);
            for (nanoseconds, line) in (0..).zip(["a\n", "b\n", "too long\n", "c\n", "d\n", "e\n"]) {
                file.write(line, now + Duration::from_nanos(nanoseconds)).unwrap();
            }
            assert_eq!(contents(directory.path()), expected);
        }
    }

    #[test]
    fn file_survives_a_restart_and_is_rotated_after_a_day() {
        let (directory, now) = (tempfile::tempdir().unwrap(), SystemTime::now());
        let path = directory.path().join("agent.txt");
        opened(&path, PartialConfig::default()).write("a\n", now).unwrap();
        let mut file = opened(&path, PartialConfig::default());
        for (hours, line) in [(23, "b\n"), (25, "c\n"), (48, "d\n")] {
            file.write(line, now + Duration::from_hours(hours)).unwrap();
        }
        assert_eq!(contents(directory.path()), ["a\nb\n", "c\nd\n"]);
    }

    #[test]
    fn durable_write_terminates_a_torn_line_and_fails_without_its_directory() {
        let (directory, now) = (tempfile::tempdir().unwrap(), SystemTime::now());
        fs::write(directory.path().join(NAME), "torn").unwrap();
        let mut file = opened(directory.path(), PartialConfig::default());
        file.write_durably("a\n", now).unwrap();
        file.write_durably("b\n", now).unwrap();
        assert_eq!(contents(directory.path()), ["torn\na\nb\n"]);
        directory.close().unwrap();
        assert!(file.write_durably("c\n", now).is_err());
    }

    #[test]
    fn moved_file_is_recreated() {
        let (directory, now) = (tempfile::tempdir().unwrap(), SystemTime::now());
        let mut file = opened(directory.path(), PartialConfig::default());
        file.write("a\n", now).unwrap();
        fs::rename(directory.path().join(NAME), directory.path().join("earlier")).unwrap();
        file.write("b\n", now).unwrap();
        assert_eq!(contents(directory.path()), ["a\n", "b\n"]);
    }
}
