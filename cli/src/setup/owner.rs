//! Chooses the owners of the files that root creates for an agent.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::unistd::{Gid, Uid, User, getegid, geteuid, setegid, seteuid};

use super::options::{PACKAGE_CONFIG_DIR, PACKAGE_DATA_DIR};

/// The user of the packaged unit.
const PACKAGE_USER: &str = "lictor";

/// A user and a group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner {
    pub(super) user: u32,
    pub(super) group: u32,
}

impl Owner {
    /// Returns the user that will run the agent, if root runs this command for another user. That is the owner of the
    /// data directory, or else the package's user for the package's directories.
    pub(super) fn for_agent(config_dir: &Path, data_dir: &Path) -> Option<Self> {
        if !geteuid().is_root() {
            return None;
        }
        if let Some(owner) = Self::of_data_dir(data_dir) {
            return Some(owner);
        }
        let is_packaged = config_dir == Path::new(PACKAGE_CONFIG_DIR) || data_dir == Path::new(PACKAGE_DATA_DIR);
        let user = User::from_name(PACKAGE_USER).ok().flatten().filter(|_| is_packaged)?;
        Some(Self { user: user.uid.as_raw(), group: user.gid.as_raw() })
    }

    /// Returns the owner of an existing data directory, if root runs this command and another user owns the directory.
    pub(crate) fn of_data_dir(data_dir: &Path) -> Option<Self> {
        let found = data_dir.metadata().ok().filter(|found| geteuid().is_root() && found.uid() != 0)?;
        Some(Self { user: found.uid(), group: found.gid() })
    }

    /// Returns the user who has started this command through `sudo`.
    pub(super) fn behind_sudo() -> Option<Self> {
        let id = |variable| std::env::var(variable).ok()?.parse().ok();
        let owner = Self { user: id("SUDO_UID")?, group: id("SUDO_GID")? };
        geteuid().is_root().then_some(owner)
    }

    /// Runs `work` with this user's effective IDs.
    ///
    /// Files in the data directory thus have the right owner from the start. Changing their owner afterwards would let the
    /// agent's user redirect root with a symbolic link.
    pub(crate) fn impersonate<T>(self, work: impl FnOnce() -> T) -> Result<T, String> {
        let own_group = getegid();
        let switched = setegid(Gid::from_raw(self.group)).and_then(|()| seteuid(Uid::from_raw(self.user)));
        let result = switched.map(|()| work());
        let restored = seteuid(Uid::from_raw(0)).and_then(|()| setegid(own_group));
        restored.and(result).map_err(|error| {
            format!("cannot act as user {}, who runs the agent: {error}. Run the command as that user", self.user)
        })
    }
}
