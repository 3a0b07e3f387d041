//! The log file and its rotation. As in Consul, the current file is `lictor.log` and rotated files are `lictor-<Unix
//! time in nanoseconds>.log`.

use std::ffi::OsString;
use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::fs::{OFlags, fcntl_setfl};
use rustix::io::Errno;

use super::inherited;
use crate::settings::{AuditSink, PartialConfig};

/// The file name to use if the `log_file` setting is a directory. The audit log uses `AUDIT_NAME` instead.
const NAME: &str = "lictor.log";
pub(crate) const AUDIT_NAME: &str = "audit.json";

/// The default rotation age of the audit log.
const AUDIT_AGE: Duration = Duration::from_hours(24);

/// The width of the timestamp in the name of a rotated file. A fixed width makes the names sort chronologically.
const DIGITS: usize = 19;

/// The retry interval for a write to a full descriptor that another program has made non-blocking.
const FULL_PAUSE: Duration = Duration::from_millis(5);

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
    /// Whether this is the audit log. The audit log rotates the target of a symbolic link, and does not wait for the
    /// reader of a named pipe.
    is_audit: bool,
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
    /// Whether the path stands for an open descriptor. Such a file is never reopened, rotated or truncated.
    is_descriptor: bool,
    /// The length in bytes of the whole lines that failed durable writes have delivered and could not remove.
    delivered: usize,
    /// Whether a failed write has delivered a part of a line.
    has_partial_line: bool,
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
            is_audit: false,
            max_bytes: config.log_rotate_bytes()?.positive().map(|bytes| bytes as u64),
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
            is_audit: true,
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
        let settings = Self { path: self.path(), ..self.clone() };
        let inherited = inherited::open(&settings.path);
        let is_descriptor = inherited.is_some() || inherited::is_descriptor(&settings.path);
        let file = inherited
            .unwrap_or_else(|| settings.open_path())
            .map_err(|error| format!("cannot open {} {}: {error}", self.setting, settings.path.display()))?;
        Ok(RotatingFile {
            settings,
            created_at: created_at(&file),
            file,
            is_descriptor,
            delivered: 0,
            has_partial_line: false,
        })
    }

    /// Opens `path` for appending, and creates the file if necessary.
    fn open_path(&self) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.append(true).mode(self.mode);
        if !self.is_audit || !fs::metadata(&self.path).is_ok_and(|named| named.file_type().is_fifo()) {
            return options.create(true).open(&self.path);
        }
        match options.custom_flags(OFlags::NONBLOCK.bits().cast_signed()).open(&self.path) {
            Ok(pipe) => Ok(fcntl_setfl(&pipe, OFlags::APPEND).map(|()| pipe)?),
            Err(error) if Errno::from_io_error(&error) == Some(Errno::NXIO) => {
                Err(io::Error::other("the named pipe has no reader"))
            }
            Err(error) => Err(error),
        }
    }
}

impl RotatingFile {
    /// Appends whole lines, even if rotation fails. Returns an error if either rotating or writing failed. The lines of
    /// a failed write are lost.
    pub(crate) fn write(&mut self, lines: &str, now: SystemTime) -> io::Result<()> {
        let rotated = self.maybe_rotate(lines.len() as u64, now);
        let written = self.file.metadata().and_then(|before| self.append(lines, &before, |_| Ok(())));
        self.delivered = 0;
        written.and(rotated)
    }

    /// Appends whole lines and syncs them to disk, even if rotation fails. Returns the error of the rotation, if any.
    ///
    /// After a failure, the next call must start with the same lines. A failed call removes its lines from the file.
    /// If that is impossible, as in a pipe or an append-only file, the next call skips the lines that were delivered.
    pub(crate) fn write_durably(&mut self, lines: &str, now: SystemTime) -> io::Result<Option<io::Error>> {
        let lines = &lines[self.delivered..];
        let rotated = self.maybe_rotate(lines.len() as u64, now);
        let before = self.file.metadata()?;
        let rotation_error = match rotated {
            // The file was deleted, so its lines would be lost.
            Err(error) if before.nlink() == 0 => return Err(error),
            rotated => rotated.err(),
        };
        self.append(lines, &before, File::sync_data)?;
        self.delivered = 0;
        Ok(rotation_error)
    }

    /// Appends lines so that no line merges with a fragment of another. `before` describes the destination.
    ///
    /// A regular file is passed to `sync` afterwards, and loses the new lines again after a failure.
    fn append(&mut self, lines: &str, before: &Metadata, sync: fn(&File) -> io::Result<()>) -> io::Result<()> {
        if self.is_descriptor || !before.is_file() {
            return self.write_to_stream(lines);
        }

        // A crash may have left a partial line.
        self.has_partial_line = self.is_torn(before.len());
        let delivered = self.delivered;
        let result = self.deliver(lines).and_then(|()| sync(&self.file));
        if result.is_err() && self.file.set_len(before.len()).is_ok() {
            self.delivered = delivered;
        }
        result
    }

    /// Writes lines to a destination that may have other writers.
    fn write_to_stream(&mut self, lines: &str) -> io::Result<()> {
        // The agent's ordinary log takes the same lock, and therefore cannot split a long line.
        let _console = inherited::is_stdout(&self.file).then(|| io::stdout().lock());
        // A pipe keeps only short writes in one piece.
        lines.split_inclusive('\n').try_for_each(|line| self.deliver(line))
    }

    /// Writes lines and tracks the progress. First terminates a partial line, so that it does not merge with the next.
    fn deliver(&mut self, lines: &str) -> io::Result<()> {
        if self.has_partial_line {
            self.file.write_all(b"\n")?;
        }
        let mut written = 0;
        let mut result = Ok(());
        while written < lines.len() && result.is_ok() {
            match self.file.write(&lines.as_bytes()[written..]) {
                Ok(0) => result = Err(io::ErrorKind::WriteZero.into()),
                Ok(bytes) => written += bytes,
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                    std::thread::sleep(FULL_PAUSE);
                }
                Err(error) => result = Err(error),
            }
        }
        let whole = lines.as_bytes()[..written].iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        self.delivered += whole;
        self.has_partial_line = whole < written;
        result
    }

    /// Returns whether limits are configured for a destination that cannot be rotated.
    pub(crate) fn ignores_limits(&self) -> bool {
        let is_stream = self.is_descriptor || self.file.metadata().is_ok_and(|own| !own.is_file());
        is_stream && (self.settings.max_bytes.is_some() || self.settings.kept.is_some())
    }

    /// Returns whether the file ends in the middle of a line. `length` is the file's size in bytes.
    fn is_torn(&self, length: u64) -> bool {
        let mut last = *b"\n";
        length > 0
            && File::open(self.path()).and_then(|file| file.read_exact_at(&mut last, length - 1)).is_ok()
            && last != *b"\n"
    }

    /// Returns the path of the current file.
    pub(crate) fn path(&self) -> &Path {
        &self.settings.path
    }

    /// Starts a new file if the current one is too old, would grow too large, or has been moved by another program.
    fn maybe_rotate(&mut self, more: u64, now: SystemTime) -> io::Result<()> {
        let LogFile { path, is_audit, max_bytes, max_age, .. } = &self.settings;
        if self.is_descriptor {
            return Ok(());
        }
        let own = self.file.metadata()?;
        // Only a regular file is recreated. The reader of a named pipe creates the pipe.
        if fs::metadata(path).map_or(own.is_file(), |named| (named.dev(), named.ino()) != (own.dev(), own.ino())) {
            self.file = self.settings.open_path()?;
            self.created_at = created_at(&self.file);
            return Ok(());
        }
        if !own.is_file() {
            // A device or pipe must not be renamed.
            return Ok(());
        }
        let is_old = now.duration_since(self.created_at).is_ok_and(|age| age >= *max_age);
        let is_due = is_old || max_bytes.is_some_and(|most| own.len() + more > most);
        if own.len() == 0 {
            self.created_at = now;
        } else if is_due && (*is_audit || !path.is_symlink()) {
            // A symbolic link stays in place, and leads to the new file.
            let path = &if path.is_symlink() { fs::canonicalize(path)? } else { path.clone() };
            let nanoseconds = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
            let mut free = (nanoseconds..).map(|time| rotated(path, time)).filter(|name| !name.exists());
            fs::rename(
                path,
                free.next().expect("the search for an unused file name tries timestamps until it finds one"),
            )?;
            self.file = self.settings.open_path()?;
            self.created_at = now;
            self.remove_oldest(path)?;
        }
        Ok(())
    }

    /// Removes the oldest rotated files until their number is within the limit. Ignores files that are not named like
    /// rotated files.
    fn remove_oldest(&self, path: &Path) -> io::Result<()> {
        let Some(kept) = self.settings.kept else { return Ok(()) };
        let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let start = path.file_stem().unwrap_or_default().len() + 1;
        let time_of = |name: OsString| {
            let time = str::from_utf8(name.as_encoded_bytes().get(start..start + DIGITS)?).ok()?.parse().ok()?;
            (rotated(path, time).file_name() == Some(&name)).then_some(time)
        };
        let mut times: Vec<u128> =
            fs::read_dir(directory)?.filter_map(|entry| time_of(entry.ok()?.file_name())).collect();
        times.sort_unstable();
        times.iter().rev().skip(kept).try_for_each(|time| fs::remove_file(rotated(path, *time)))
    }
}

/// Returns whether a configured log path is a directory rather than a file.
pub(crate) fn names_directory(path: &Path) -> bool {
    path.as_os_str().as_encoded_bytes().ends_with(b"/") || path.is_dir()
}

/// Returns a file's creation time, or the current time if the file system does not record it.
fn created_at(file: &File) -> SystemTime {
    file.metadata().and_then(|metadata| metadata.created()).unwrap_or_else(|_| SystemTime::now())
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
    use crate::settings::Count;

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
    fn line_does_not_merge_with_a_fragment() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(NAME), "torn").unwrap();
        let mut file = opened(directory.path(), PartialConfig::default());
        for line in ["a\n", "b\n"] {
            file.write(line, SystemTime::now()).unwrap();
        }
        assert_eq!(contents(directory.path()), ["torn\na\nb\n"]);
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
            let config = PartialConfig {
                log_rotate_bytes: Some(Count(4)),
                log_rotate_max_files: Some(most),
                ..Default::default()
            };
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

    fn audit_file(path: &Path) -> Result<RotatingFile, String> {
        let sink = AuditSink { rotate_bytes: Some(1), rotate_max_files: Some(1), ..AuditSink::default() };
        LogFile::for_audit(path, 0o600, &sink).open()
    }

    #[test]
    fn durable_write_appends_if_rotation_fails() {
        let (directory, now) = (tempfile::tempdir().unwrap(), SystemTime::now());
        // The name of the rotated file would be too long.
        let mut file = audit_file(&directory.path().join("a".repeat(250))).unwrap();
        assert_eq!(["a\n", "b\n"].map(|line| file.write_durably(line, now).unwrap().is_some()), [false, true]);
        assert_eq!(contents(directory.path()), ["a\nb\n"]);
    }

    #[test]
    fn audit_log_rotates_the_target_of_a_link_unless_it_is_a_descriptor() {
        let [links, files] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let linked = |name: &str, target: &Path| {
            std::os::unix::fs::symlink(target, links.path().join(name)).unwrap();
            audit_file(&links.path().join(name)).unwrap()
        };
        let mut file = linked("file", &files.path().join(AUDIT_NAME));
        for line in ["a\n", "b\n", "c\n"] {
            assert!(file.write_durably(line, SystemTime::now()).unwrap().is_none());
        }
        assert_eq!(contents(files.path()), ["b\n", "c\n"]);
        assert_eq!(contents(links.path()), ["c\n"]);
        assert!(!file.ignores_limits() && linked("stream", Path::new("/dev/stderr")).ignores_limits());
    }

    #[test]
    fn named_pipe_needs_a_reader_and_gets_no_line_twice() {
        let (directory, now) = (tempfile::tempdir().unwrap(), SystemTime::now());
        let path = directory.path().join("pipe");
        assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
        assert!(audit_file(&path).unwrap_err().contains("has no reader"));
        let mut reader = OpenOptions::new().read(true).write(true).open(&path).unwrap();
        let mut file = audit_file(&path).unwrap();
        let reading = std::thread::spawn(move || io::Read::read_exact(&mut reader, &mut [0; 3]).unwrap());
        let long = "b".repeat(2 << 20) + "\n";
        assert!(file.write_durably(&format!("a\n{long}"), now).is_err());
        reading.join().unwrap();
        fs::remove_file(&path).unwrap();
        fs::write(&path, "").unwrap();
        file.write_durably(&format!("a\n{long}"), now).unwrap();
        assert!(contents(directory.path()) == [long]);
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
