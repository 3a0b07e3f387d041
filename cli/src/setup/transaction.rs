//! Creates the files and directories of a machine, and removes them again unless the command succeeds.

use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, chown, fchown};
use std::path::{Path, PathBuf};

use lictor_runtime::{DirectoryLock, NewFile, StartError};

use super::config_file::Configuration;
use super::owner::Owner;
use crate::client::go_file_reason;

/// Something that did not exist before the command.
#[derive(Debug)]
enum Created {
    File(PathBuf),
    /// A directory that is removed only if it is empty.
    Directory(PathBuf),
    /// A directory that is removed with its contents.
    Tree(PathBuf),
}

/// The changes of one command. Dropping the value before [`commit`](Self::commit) undoes them.
#[derive(Debug)]
pub(super) struct Transaction<'a> {
    configuration: &'a Configuration,
    agent: Option<Owner>,
    created: Vec<Created>,
    /// The new files, which get their names at the commit.
    drafts: Vec<(PathBuf, NewFile)>,
    lock: Option<DirectoryLock>,
}

impl<'a> Transaction<'a> {
    /// Creates and locks the data directory, and drafts the configuration file. Fails if the agent is running.
    pub(super) fn begin(configuration: &'a Configuration) -> Result<Self, String> {
        let agent = Owner::for_agent(&configuration.directory, &configuration.data_dir);
        let mut transaction = Self { configuration, agent, created: Vec::new(), drafts: Vec::new(), lock: None };
        let data_dir = &configuration.data_dir;
        transaction.create_data_dir().map_err(|error| failed("create the data directory", data_dir, &error))?;
        transaction.lock_data_dir()?;
        if let Some(text) = &configuration.text {
            transaction.draft_configuration(text).map_err(|error| failed("write", &configuration.file(), &error))?;
        }
        Ok(transaction)
    }

    /// Runs `work` as the user that will run the agent.
    pub(super) fn as_agent<T>(&self, work: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
        match self.agent {
            Some(agent) => agent.impersonate(work)?,
            None => work(),
        }
    }

    /// Hands over the lock of the data directory, for the last write to that directory.
    pub(super) fn take_lock(&mut self) -> DirectoryLock {
        self.lock.take().expect("a transaction begins by locking the data directory")
    }

    /// Declares that the caller creates this folder of the data directory, so that a failure removes the folder.
    pub(super) fn expect_folder(&mut self, path: PathBuf) {
        if path.symlink_metadata().is_err() {
            self.created.push(Created::Tree(path));
        }
    }

    /// Drafts a file that only the user behind this command can read.
    pub(super) fn draft_secret(&mut self, path: &Path, text: &str) -> Result<(), String> {
        self.draft(path, text, 0o600, Owner::behind_sudo()).map_err(|error| failed("write", path, &error))
    }

    /// Gives the drafts their names, and keeps all changes. Fails if one of the names has been taken meanwhile.
    pub(super) fn commit(mut self) -> Result<(), String> {
        // The configuration comes last, because it marks the machine as complete.
        while let Some((path, draft)) = self.drafts.pop() {
            draft.commit_new().map_err(|error| failed("write", &path, &error))?;
            self.created.push(Created::File(path));
        }
        self.created.clear();
        Ok(())
    }

    fn create_data_dir(&mut self) -> io::Result<()> {
        let path = &self.configuration.data_dir;
        self.create_directory(path, 0o700)?;
        match self.agent {
            Some(agent) if path.metadata()?.uid() == 0 && is_unused(path)? => {
                chown(path, Some(agent.user), Some(agent.group))
            }
            _ => Ok(()),
        }
    }

    fn lock_data_dir(&mut self) -> Result<(), String> {
        let path = &self.configuration.data_dir;
        // An agent that has run as root keeps its directory.
        if path.metadata().is_ok_and(|found| found.uid() == 0) {
            self.agent = None;
        }
        let file = DirectoryLock::file(path);
        let is_new = file.symlink_metadata().is_err();
        let lock = self.as_agent(|| {
            DirectoryLock::acquire(path).map_err(|error| match error {
                StartError::Locked { pid, .. } => running_agent(path, pid),
                StartError::Io { source, .. } => failed("write to the data directory", path, &source),
                other => other.to_string(),
            })
        })?;
        self.created.extend(is_new.then_some(Created::File(file)));
        self.lock = Some(lock);
        Ok(())
    }

    /// Drafts the configuration file. As in the package, the agent's group can read the file but not change it.
    fn draft_configuration(&mut self, text: &str) -> io::Result<()> {
        let directory = &self.configuration.directory;
        let is_new = self.create_directory(directory, 0o750)?;
        if let Some(agent) = self.agent.filter(|_| is_new) {
            chown(directory, None, Some(agent.group))?;
            // Files that root adds later inherit the group.
            fs::set_permissions(directory, Permissions::from_mode(0o2750))?;
        }
        let user = directory.metadata()?.uid();
        self.draft(&self.configuration.file(), text, 0o640, self.agent.map(|agent| Owner { user, ..agent }))
    }

    fn draft(&mut self, path: &Path, text: &str, mode: u32, owner: Option<Owner>) -> io::Result<()> {
        let draft = NewFile::create(path, mode)?;
        if let Some(owner) = owner {
            fchown(draft.file(), Some(owner.user), Some(owner.group))?;
        }
        // A strict umask would hide the file from the agent.
        draft.file().set_permissions(Permissions::from_mode(mode))?;
        draft.file().write_all(text.as_bytes())?;
        self.drafts.push((path.to_owned(), draft));
        Ok(())
    }

    /// Creates a directory and its missing parents. Returns whether the directory is new.
    fn create_directory(&mut self, path: &Path, mode: u32) -> io::Result<bool> {
        if path.is_dir() {
            return Ok(false);
        }
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        self.create_directory(parent, 0o755)?;
        DirBuilder::new().mode(mode).create(path)?;
        self.created.push(Created::Directory(path.to_owned()));
        fs::set_permissions(path, Permissions::from_mode(mode))?;
        // For an existing directory, this only makes the name durable.
        lictor_runtime::create_directories(path)?;
        Ok(true)
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        self.drafts.clear();
        for created in self.created.drain(..).rev() {
            // The command already fails with the error that matters.
            let _ = match created {
                Created::File(path) => fs::remove_file(path),
                Created::Directory(path) => fs::remove_dir(path),
                Created::Tree(path) => fs::remove_dir_all(path),
            };
        }
    }
}

/// Returns whether a directory is empty, or the root of an empty file system.
fn is_unused(directory: &Path) -> io::Result<bool> {
    Ok(directory.read_dir()?.all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lost+found")))
}

fn running_agent(data_dir: &Path, pid: Option<u32>) -> String {
    let process = pid.map_or_default(|pid| format!(" (process {pid})"));
    format!(
        "an agent{process} is running with the data directory {}. Stop the agent, for example with `systemctl stop \
         lictor`, repeat this command, and start the agent again. A second agent on this machine needs its own \
         -config-dir and -data-dir",
        data_dir.display()
    )
}

/// Returns the message for a failed file operation.
fn failed(action: &str, path: &Path, error: &io::Error) -> String {
    let remedy = match error.kind() {
        io::ErrorKind::PermissionDenied => ". Run the command as root, or choose a directory that you can write to",
        _ => "",
    };
    format!("cannot {action} {}: {}{remedy}", path.display(), go_file_reason(error))
}
