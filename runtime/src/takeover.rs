//! Surveys a data directory, and imports that of a Consul agent. [`lictor_core::migration`] makes the decisions.

use std::fs::File;
use std::net::IpAddr;
use std::path::Path;

use lictor_core::config::Config;
use lictor_core::file::{FileName, FileOp};
use lictor_core::migration::survey::{ADDRESS_FILE, Survey};
use lictor_core::migration::{self, FOLDERS, Listing, Refusal, Takeover};
use lictor_core::recovery;
use rustix::fs::{FlockOperation, flock};

use crate::disk::{Files, is_full};
use crate::error::StartError;
use crate::new_file::NewFile;
use crate::recover::OnDisk;

/// Surveys the data directory of an agent in `datacenter`. Neither locks nor changes the directory, which need not exist.
///
/// # Errors
/// Fails if the directory is unreadable.
pub fn survey(directory: &Path, datacenter: &str) -> Result<Survey, StartError> {
    Survey::new(&mut WithConsulFiles::of(directory), datacenter).map_err(|why| refusal(directory, &why))
}

/// Records for later surveys that an agent of this release starts with the advertised `address`.
///
/// # Errors
/// Fails if the file cannot be written. A full disk is no error, because a server must still start to serve reads.
pub fn record_start(directory: &Path, address: IpAddr) -> Result<(), StartError> {
    let path = directory.join(ADDRESS_FILE);
    let draft = NewFile::create_as(path.with_extension("new"), &path, 0o666);
    match draft.and_then(|file| file.write(format!("{address}\n"))) {
        Err(error) if !is_full(&error) => Err(StartError::io("write", &path)(error)),
        _ => Ok(()),
    }
}

/// Returns what an agent with `config` would import from a data directory. Neither locks nor changes the directory.
///
/// # Errors
/// Fails if the directory is unreadable, or if the agent would refuse to start because of Consul's files.
pub fn plan_takeover(directory: &Path, config: &Config) -> Result<Takeover, StartError> {
    Takeover::plan(&mut WithConsulFiles::of(directory), config).map_err(|why| refusal(directory, &why))
}

/// Imports the local state of a Consul agent, unless there is none or the directory already holds Lictor's state.
pub(crate) fn take_over(directory: &Path, files: &mut Files, config: &Config) -> Result<Takeover, StartError> {
    let takeover = plan_takeover(directory, config)?;
    for op in &takeover.ops {
        files.apply(op)?;
    }
    files.sync()?;
    for op in &takeover.ops {
        // The background thread replaces and removes these files from now on.
        files.close(op.file());
    }
    for item in &takeover.imported {
        tracing::info!("agent: imported from Consul: {item}");
    }
    for item in &takeover.skipped {
        tracing::warn!("agent: skipped in the import from Consul: {item}");
    }
    Ok(takeover)
}

/// Returns the operations that record Consul's last run. Fails while a Consul server has its raft log locked.
pub(crate) fn record_bootstrap(directory: &Path) -> Result<Vec<FileOp>, StartError> {
    let is_locked = |file| flock(file, FlockOperation::NonBlockingLockShared) == Err(rustix::io::Errno::WOULDBLOCK);
    let logs = ["raft/raft.db", "raft/wal/wal-meta.db"].map(|name| directory.join(name));
    if logs.iter().any(|log| log.is_file() && File::open(log).is_ok_and(is_locked)) {
        return Err(StartError::Locked { path: directory.to_owned(), pid: None });
    }
    migration::record_bootstrap(&mut WithConsulFiles::of(directory)).map_err(|why| refusal(directory, &why))
}

pub(crate) fn listing(directory: &Path) -> Result<Listing, StartError> {
    Listing::of(&mut WithConsulFiles::of(directory))
}

pub(crate) fn refusal(directory: &Path, why: &Refusal) -> StartError {
    StartError::Refused { path: directory.to_owned(), why: why.to_string() }
}

/// The files of both programs in a data directory.
struct WithConsulFiles<'a>(OnDisk<'a>);

impl<'a> WithConsulFiles<'a> {
    fn of(directory: &'a Path) -> Self {
        Self(OnDisk::of_server(directory))
    }
}

impl recovery::Files for WithConsulFiles<'_> {
    type Error = StartError;

    fn names(&mut self) -> Result<Vec<FileName>, StartError> {
        let mut names = self.0.all_names()?;
        for folder in FOLDERS {
            if self.0.path(folder).is_dir() {
                self.0.list(folder, 0, &mut names)?;
            }
        }
        Ok(names)
    }

    fn read(&mut self, name: &str, take: &mut dyn FnMut(&[u8])) -> Result<(), StartError> {
        let path = self.0.path(name);
        if !path.is_file() {
            // Reading a pipe or a device may never end.
            return Err(StartError::io("read", &path)(std::io::Error::other("not a regular file")));
        }
        self.0.read(name, take)
    }

    fn size(&mut self, name: &str) -> Result<u64, StartError> {
        self.0.size(name)
    }
}

#[cfg(test)]
mod tests {
    use lictor_core::migration::survey::LastUser::{EarlierRelease, Nobody, ThisRelease};

    use super::*;

    fn surveyed(files: &[(&str, &str)]) -> Survey {
        let directory = tempfile::tempdir().unwrap();
        for (name, content) in files {
            let path = directory.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, content).unwrap();
        }
        survey(directory.path(), "dc1").unwrap()
    }

    #[test]
    fn only_a_directory_on_which_an_earlier_release_ran_counts_as_its() {
        for (names, expected) in [
            (&[][..], Nobody),
            (&["node-id"], Nobody),
            (&["node-id", "agent/bootstrap"], Nobody),
            (&["node-id", "serf/local.snapshot", "raft/raft.db"], Nobody),
            (&["node-id", "serf/local.snapshot", ADDRESS_FILE], Nobody),
            // The directory was emptied while its agent ran.
            (&["agent/members"], Nobody),
            (&["node-id", "agent/members"], EarlierRelease),
            (&["node-id", "agent/strict-scripts"], EarlierRelease),
            (&["node-id", "serf/local.snapshot", "agent/imported"], EarlierRelease),
            (&["node-id", "agent/members", ADDRESS_FILE], ThisRelease),
        ] {
            let files: Vec<_> = names.iter().map(|name| (*name, "")).collect();
            assert_eq!(surveyed(&files).last_user, expected, "{names:?}");
        }
    }

    #[test]
    fn keyring_and_remote_servers_of_consul_are_found_before_the_import() {
        for (member, is_remote) in [("s1.dc1", false), ("s1.dc2", true)] {
            let log = format!("alive: {member} 10.0.0.1:8302\n");
            let files = [("serf/local.snapshot", ""), ("serf/local.keyring", ""), ("serf/remote.snapshot", &log)];
            let stored = surveyed(&files).stored;
            assert_eq!((stored.has_lan_keyring, stored.has_remote_servers), (true, is_remote));
        }
    }
}
