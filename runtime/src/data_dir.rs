//! Locks the data directory and manages the server's ID. `recover.rs` reads the remaining files.
//!
//! | name | contents |
//! |---|---|
//! | `lock` | locked by the agent that uses the directory; contains that agent's process ID for diagnostics |
//! | `node-id` | the server's stable ID, written once |
//! | `lictor-node-id` | a different ID that replaces the one in Consul's `node-id`, which is never changed |
//! | `raft/` | a server's log and its snapshots, see [`lictor_core::recovery`] |
//! | `agent/` | small state files outside the log, see [`lictor_core::state_file`] |

use std::fs::OpenOptions;
use std::io::{self, Read, Write as _};
use std::path::{Path, PathBuf};

use lictor_core::config::Config;
use lictor_core::id::PeerId;
use lictor_core::recovery::Recovered;
use lictor_core::wal;
use rustix::fs::{FlockOperation, flock};
use uuid::Uuid;

use crate::disk::{Ballast, Files, LockedFile, Ownership, Quota, create_directories, is_full};
use crate::error::StartError;
use crate::new_file::NewFile;
use crate::random::random_bytes;
use crate::recover::{inspect, recover};
use crate::takeover;

pub(crate) const LOCK: &str = "lock";
const NODE_ID: &str = "node-id";
const OWN_NODE_ID: &str = "lictor-node-id";
const NODE_ID_DRAFT: &str = "node-id.new";

/// A data directory that this process has locked. The lock is held until this value is dropped or its agent stops.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    lock: LockedFile,
    node_id: PeerId,
    /// Whether the caller specified the ID, in which case it must not change.
    is_id_fixed: bool,
}

impl DataDir {
    /// Opens and locks a data directory. Creates the directory with a new node ID if it does not exist.
    ///
    /// # Errors
    /// Fails if another agent is using the directory, or if it cannot be read or written.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self, StartError> {
        Self::open_with(path.into(), None)
    }

    /// Opens a directory as [`open`](Self::open) does, for a server whose ID is already known.
    ///
    /// # Errors
    /// Fails in the same cases as [`open`](Self::open), and also if the directory belongs to a server with a different
    /// ID.
    pub fn open_as(path: impl Into<PathBuf>, node_id: PeerId) -> Result<Self, StartError> {
        Self::open_with(path.into(), Some(node_id))
    }

    fn open_with(path: PathBuf, wanted: Option<PeerId>) -> Result<Self, StartError> {
        create_directories(&path)?;
        let lock = lock(&path)?;
        let is_from_consul = takeover::listing(&path)?.awaits_import();
        // Consul neither reads nor writes the file if its configuration has an ID.
        let is_obsolete = |found: &PeerId| is_from_consul && wanted.is_some_and(|wanted| wanted != *found);
        let node_id = match read_node_id(&path)?.filter(|found| !is_obsolete(found)) {
            Some(found) if wanted.is_some_and(|wanted| wanted != found) => {
                return Err(StartError::OtherNodeId { path, found, wanted: wanted.unwrap_or(found) });
            }
            Some(found) => found,
            // With a new ID and its old log, the server could vote twice in the same term.
            None if wanted.is_none() && !is_from_consul && path.join(wal::DIRECTORY).exists() => {
                return Err(StartError::MissingNodeId { path: path.join(NODE_ID) });
            }
            None => {
                let node_id = wanted.unwrap_or_else(random_id);
                write_node_id(&path, node_id)?;
                node_id
            }
        };
        Ok(Self { path, lock, node_id, is_id_fixed: wanted.is_some() })
    }

    /// Returns the stable ID of the server that the directory belongs to.
    #[must_use]
    pub fn node_id(&self) -> PeerId {
        self.node_id
    }

    /// Returns the path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads a server's persisted state without changing any file.
    ///
    /// # Errors
    /// Fails if the files cannot be read, or if a server would refuse to start from them.
    pub fn inspect(&self) -> Result<Recovered, StartError> {
        inspect(&self.path)
    }

    /// Reads the persisted state, and repairs the files so that they can be written again. The raft log is read only on
    /// a server. The local state of a Consul agent is imported first.
    ///
    /// Returns the state, the files and the server's ID. A server that has lost the end of its log gets a new ID.
    /// Dropping the returned files releases the directory's lock.
    pub(crate) fn restore(self, quota: Quota, config: &Config) -> Result<(Recovered, Files, PeerId), StartError> {
        let ballast = Ballast::if_needed(&self.path).filter(|_| config.server);
        let mut files = Files::new(self.path.clone(), quota, self.lock).with_ballast(ballast);
        let mut node_id = self.node_id;
        let renew_id = || {
            if self.is_id_fixed {
                return Ok(None);
            }
            node_id = random_id();
            write_node_id(&self.path, node_id)?;
            Ok(Some(node_id))
        };
        let takeover = takeover::take_over(&self.path, &mut files, config)?;
        let mut recovered = recover(&self.path, &mut files, config.server, self.node_id, renew_id)?;
        takeover.check(&recovered).map_err(|why| takeover::refusal(&self.path, &why))?;
        takeover.restrict(&mut recovered);
        if config.server {
            files.watch(Ownership { lock_path: self.path.join(LOCK), id_path: node_id_file(&self.path), id: node_id });
        }
        Ok((recovered, files, node_id))
    }
}

/// Locks the directory against other agents. The kernel releases the lock when the process exits, so a stale lock file
/// is harmless.
pub(crate) fn lock(directory: &Path) -> Result<LockedFile, StartError> {
    let path = directory.join(LOCK);
    let mut options = OpenOptions::new();
    let mut file = options
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)
        .map_err(StartError::io("open", &path))?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(errno) if errno == rustix::io::Errno::WOULDBLOCK => {
            let mut text = String::new();
            // The process ID is only for the error message.
            let _ = file.take(32).read_to_string(&mut text);
            return Err(StartError::Locked { path: directory.to_owned(), pid: text.trim().parse().ok() });
        }
        Err(errno) => return Err(StartError::io("lock", &path)(errno.into())),
    }
    let written = file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id()));
    let file = LockedFile(file);
    match written {
        Err(error) if !is_full(&error) => Err(StartError::io("write", &path)(error)),
        // A server with a full disk must still start, so that it can serve reads.
        _ => Ok(file),
    }
}

fn node_id_file(directory: &Path) -> PathBuf {
    let own = directory.join(OWN_NODE_ID);
    if own.exists() { own } else { directory.join(NODE_ID) }
}

fn read_node_id(directory: &Path) -> Result<Option<PeerId>, StartError> {
    let path = node_id_file(directory);
    match std::fs::read_to_string(&path) {
        Ok(text) => match Uuid::try_parse(text.trim()) {
            Ok(id) => Ok(Some(PeerId(id))),
            Err(_) => Err(StartError::MalformedNodeId { path }),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(StartError::MalformedNodeId { path }),
        Err(error) => Err(StartError::io("read", &path)(error)),
    }
}

/// Writes the node ID atomically, by syncing a temporary file and then renaming it.
fn write_node_id(directory: &Path, id: PeerId) -> Result<(), StartError> {
    let draft = directory.join(NODE_ID_DRAFT);
    let mut path = node_id_file(directory);
    if path.exists() && takeover::listing(directory)?.is_shared() {
        path = directory.join(OWN_NODE_ID);
    }
    NewFile::create_as(draft, &path, 0o666)
        .and_then(|file| file.write(format!("{}\n", id.0)))
        .map_err(StartError::io("write", &path))
}

fn random_id() -> PeerId {
    PeerId(uuid::Builder::from_random_bytes(random_bytes()).into_uuid())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_is_locked_by_one_agent() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("deep/down");
        let first = DataDir::open(&path).unwrap();
        let error = DataDir::open(&path).unwrap_err();
        let said = error.to_string();
        assert!(matches!(error, StartError::Locked { pid: Some(pid), .. } if pid == std::process::id()), "{said}");
        assert!(said.contains(path.to_str().unwrap()) && said.contains("in use by another agent"), "{said}");
        let id = first.node_id();
        drop(first);
        assert_eq!(DataDir::open(&path).unwrap().node_id(), id);
    }

    #[test]
    fn lock_is_released_while_a_child_still_has_its_descriptor() {
        let root = tempfile::tempdir().unwrap();
        let first = DataDir::open(root.path()).unwrap();
        let _inherited = first.lock.0.try_clone().unwrap();
        drop(first);
        assert!(DataDir::open(root.path()).is_ok());
    }

    #[test]
    fn node_id_persists() {
        let root = tempfile::tempdir().unwrap();
        let (mine, other) = (PeerId(Uuid::from_u128(1 << 100)), PeerId(Uuid::from_u128(2 << 100)));
        assert_eq!(DataDir::open_as(root.path(), mine).unwrap().node_id(), mine);
        assert_eq!(DataDir::open(root.path()).unwrap().node_id(), mine);
        let error = DataDir::open_as(root.path(), other).unwrap_err();
        assert!(matches!(error, StartError::OtherNodeId { found, wanted, .. } if found == mine && wanted == other));
    }

    #[test]
    fn malformed_node_id_is_not_replaced() {
        let root = tempfile::tempdir().unwrap();
        for text in [b"not a uuid".as_slice(), b"", b"\xff\xfe"] {
            std::fs::write(root.path().join(NODE_ID), text).unwrap();
            let error = DataDir::open(root.path()).unwrap_err();
            assert!(matches!(error, StartError::MalformedNodeId { .. }), "{error}");
        }
    }

    #[test]
    fn log_without_node_id_is_refused() {
        let root = tempfile::tempdir().unwrap();
        let config = Config::new(PeerId::numbered(1), "a", "127.0.0.1:8300".parse().unwrap());
        drop(DataDir::open(root.path()).unwrap().restore(Quota::default(), &config).unwrap());
        std::fs::remove_file(root.path().join(NODE_ID)).unwrap();
        let error = DataDir::open(root.path()).unwrap_err();
        assert!(matches!(error, StartError::MissingNodeId { .. }), "{error}");
        // An operator who knows the ID may restore it.
        let id = PeerId(Uuid::from_u128(7 << 90));
        assert_eq!(DataDir::open_as(root.path(), id).unwrap().node_id(), id);
    }

    #[test]
    fn node_ids_are_random() {
        assert_ne!(random_id(), random_id());
        assert_eq!(random_id().0.get_version_num(), 4);
    }
}
