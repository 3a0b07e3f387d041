//! The driver of the snapshot [`Schedule`]: reads the clocks, and writes, verifies and deletes snapshot files.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lictor_archive as archive;
use lictor_core::api::snapshot::Image;
use lictor_core::api::{Call, Response, agent};
use lictor_core::backup::{Clocks, Names, Save, Schedule};
use lictor_core::status;
use lictor_runtime::{Handle, NewFile};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{error, info};

use crate::blocking::unblock;
use crate::settings::PartialConfig;

/// The maximum interval between polls of the schedule.
const POLL: Duration = Duration::from_secs(1);

/// The size limit for fully verifying a snapshot, in bytes of state. Full verification decodes the state, which builds
/// a second store in the leader's memory. For larger snapshots, only the checksums are verified.
const DECODED_BYTES: u64 = 256 << 20;

/// The settings of scheduled snapshots.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    directory: PathBuf,
    interval: Duration,
    retain: usize,
}

impl Settings {
    /// Reads the settings. Returns `None` if this agent saves no snapshots.
    pub(crate) fn of(
        config: &PartialConfig,
        is_server: bool,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Self>, String> {
        let (interval, retain) = (config.backup_interval()?, config.backup_retain()?);
        match config.backup_directory.as_ref().filter(|directory| !directory.is_empty()) {
            Some(directory) if is_server => return Ok(Some(Self { directory: directory.into(), interval, retain })),
            Some(_) => {
                warnings.push("backup.directory has no effect on a client agent: set it on the servers".to_owned());
            }
            None if config.backup_interval.is_some() || config.backup_retain.is_some() => {
                warnings.push("no snapshots are scheduled, because backup.directory is not set".to_owned());
            }
            None => {}
        }
        Ok(None)
    }
}

/// The backup statistics that the metrics report.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Statistics {
    /// The wall-clock time of the newest snapshot across all servers.
    last_good: Option<Duration>,
    interval: Duration,
    pub(crate) is_failing: bool,
    pub(crate) saved: u64,
    pub(crate) failed: u64,
}

impl Statistics {
    pub(crate) fn is_overdue(&self) -> bool {
        self.age().is_some_and(|age| age > status::Backups::max_age(self.interval))
    }

    /// Returns the age of the newest snapshot across all servers.
    pub(crate) fn age(&self) -> Option<Duration> {
        self.last_good.map(|time| unix_time().saturating_sub(time))
    }
}

/// A shared handle to the statistics of a running schedule.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedStatistics(Arc<Mutex<Statistics>>);

impl SharedStatistics {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Statistics> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A handle to the task that saves scheduled snapshots. Dropping the handle stops the task.
pub(crate) struct Backups {
    pub(crate) statistics: SharedStatistics,
    _task: JoinSet<()>,
}

impl Backups {
    /// Starts the schedule. Must be called within a tokio runtime.
    pub(crate) fn start(settings: Settings, agent: Handle) -> Self {
        let datacenter = agent.view().config().datacenter.clone();
        let schedule = Schedule::new(&datacenter, settings.interval, settings.retain, agent.clock().now());
        let (statistics, mut task) = (SharedStatistics::default(), JoinSet::new());
        statistics.lock().interval = settings.interval;
        task.spawn(Driver { settings, agent, schedule, statistics: statistics.clone() }.run());
        Self { statistics, _task: task }
    }
}

struct Driver {
    settings: Settings,
    agent: Handle,
    schedule: Schedule,
    statistics: SharedStatistics,
}

fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

impl Driver {
    fn clocks(&self) -> Clocks {
        Clocks::new(self.agent.clock().now(), unix_time())
    }

    async fn run(mut self) {
        match self.in_directory(list).await {
            Ok(files) => self.schedule.handle_listing(self.clocks(), &files),
            Err(cause) => self.schedule.handle_failure(self.clocks(), cause),
        }
        loop {
            let clocks = self.clocks();
            if self.schedule.needs_members(clocks, &self.agent.view())
                && let Ok(Response::Members(members)) =
                    self.agent.call(Call::new(agent::Request::Members { wan: false })).await.reply
            {
                self.schedule.handle_members(clocks, &members);
                let save = self.schedule.poll_save(self.clocks(), &self.agent.view());
                if let Some(save) = save {
                    self.save(save).await;
                }
            }
            self.publish();
            sleep(POLL.min(self.settings.interval / 10)).await;
        }
    }

    async fn save(&mut self, save: Save) {
        let (path, index) = (self.settings.directory.join(&save.name), save.image.index);
        let names = self.schedule.names().clone();
        let result = self.in_directory(move |directory| store(directory, &names, &save)).await;
        if result.is_ok() {
            info!("backup: saved and verified {} at index {index}", path.display());
            self.statistics.lock().saved += 1;
        } else {
            self.statistics.lock().failed += 1;
        }
        let obsolete = self.schedule.handle_saved(self.clocks(), result);
        if let Err(cause) = self.in_directory(move |directory| delete(directory, &obsolete)).await {
            self.schedule.handle_failure(self.clocks(), cause);
        }
    }

    /// Calls `task` with the backup directory on a blocking thread, and logs any error. The disk may hang, so this
    /// function keeps reporting the backup status to the agent while it waits.
    async fn in_directory<T: Send + 'static>(
        &mut self,
        task: impl FnOnce(&Path) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let directory = self.settings.directory.clone();
        let mut running = pin!(unblock(move || task(&directory)));
        self.schedule.begin_operation(self.clocks());
        let result = loop {
            if let Ok(result) = timeout(POLL, running.as_mut()).await {
                break result;
            }
            let before = self.schedule.failure().map(str::to_owned);
            self.publish();
            if let Some(stall) = self.schedule.failure().filter(|cause| Some(*cause) != before.as_deref()) {
                self.log_failure(stall);
            }
        };
        self.schedule.end_operation();
        result.inspect_err(|cause| self.log_failure(cause))
    }

    fn log_failure(&self, cause: &str) {
        let directory = self.settings.directory.display();
        error!("backup: {cause}. Check that backup.directory {directory} exists, is writable and has free space");
    }

    fn publish(&mut self) {
        let clocks = self.clocks();
        if let Some(report) = self.schedule.poll_report(clocks) {
            self.agent.report_backups(report);
        }
        let mut statistics = self.statistics.lock();
        statistics.last_good = self.schedule.last_good(clocks);
        statistics.is_failing = self.schedule.failure().is_some();
    }
}

/// Returns the names of the regular files in a directory.
fn list(directory: &Path) -> Result<Vec<String>, String> {
    let entries = fs::read_dir(directory).map_err(|error| format!("cannot read backup.directory: {error}"))?;
    let files = entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
    Ok(files.filter_map(|entry| entry.file_name().into_string().ok()).collect())
}

/// Tries to delete all the named files, and returns the last error. Missing files are ignored, because another server
/// may share the directory.
fn delete(directory: &Path, names: &[String]) -> Result<(), String> {
    let mut result = Ok(());
    for name in names {
        if let Err(error) = fs::remove_file(directory.join(name))
            && error.kind() != io::ErrorKind::NotFound
        {
            result = Err(format!("cannot delete {name}: {error}"));
        }
    }
    result
}

/// Saves a snapshot, and returns the names of the files in the directory.
fn store(directory: &Path, names: &Names, save: &Save) -> Result<Vec<String>, String> {
    let unfinished: Vec<String> = list(directory)?.into_iter().filter(|name| names.is_temporary(name)).collect();
    // A leftover temporary file wastes space, but does not prevent a new snapshot.
    let _ = delete(directory, &unfinished);
    let temporary = directory.join(&save.temporary);
    let target = directory.join(&save.name);
    let failed = |error| describe_write_error(&error);
    let new = NewFile::create_as(temporary.clone(), &target, 0o600).map_err(failed)?;
    verify(&temporary, write(new.file(), &save.image).map_err(failed)?)?;
    if let Err(error) = new.commit() {
        // Retention does not run after a failure, so each retry would add a file.
        let _ = fs::remove_file(&target);
        return Err(failed(error));
    }
    list(directory)
}

/// Describes a failed write. The remedy comes early, because gossip may carry only the first 60 bytes.
fn describe_write_error(error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::ReadOnlyFilesystem {
        return "Read-only file system: under systemd, set ReadWritePaths=".to_owned();
    }
    format!("cannot write the snapshot: {error}")
}

/// Writes a snapshot archive. Returns the size of the state in bytes.
fn write(file: &File, image: &Image) -> io::Result<u64> {
    Ok(archive::write(image, BufWriter::new(file))?.size)
}

/// Reads a snapshot back and verifies its checksums. Also decodes the state as a restore would, unless `size` exceeds
/// `DECODED_BYTES`.
fn verify(path: &Path, size: u64) -> Result<(), String> {
    let limit = lictor_http::Options::default().snapshot_bytes;
    let verified = File::open(path).map(BufReader::new).map_err(archive::Error::Io).and_then(|file| {
        if size <= DECODED_BYTES {
            return archive::verify_state(file, limit);
        }
        info!(
            "backup: the snapshot has over {} MiB of data. To save memory, the server verifies only its checksums",
            DECODED_BYTES >> 20
        );
        archive::verify(file, limit)
    });
    verified.map(drop).map_err(|error| format!("cannot verify the snapshot: {error}"))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use lictor_core::id::{Index, Term};
    use lictor_core::store::Store;
    use lictor_core::store::image::Encoder;

    use super::*;

    #[test]
    fn read_only_directory_names_the_systemd_setting() {
        let text = describe_write_error(&io::ErrorKind::ReadOnlyFilesystem.into());
        assert!(text.contains("ReadWritePaths=") && text.len() <= 60, "{text}");
    }

    #[test]
    fn unrestorable_state_fails_verification_despite_valid_checksums() {
        let directory = tempfile::tempdir().unwrap();
        let saved = |name: &str, pieces: Vec<Bytes>| {
            let path = directory.path().join(name);
            let image = Image::new(Index(1), Term(1), move || Box::new(pieces.clone().into_iter()));
            (write(&File::create(&path).unwrap(), &image).unwrap(), path)
        };
        let mut pieces: Vec<Bytes> = Encoder::new(Bytes::new(), Store::default(), 1024).collect();
        let (size, complete) = saved("complete", pieces.clone());
        assert_eq!(verify(&complete, size), Ok(()));
        pieces.pop();
        let (size, truncated) = saved("truncated", pieces);
        assert!(verify(&truncated, size).unwrap_err().starts_with("cannot verify the snapshot"));
        assert_eq!(verify(&truncated, DECODED_BYTES + 1), Ok(()));
    }
}
