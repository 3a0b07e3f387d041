//! Takes over the data directory of a Consul agent. This module performs no I/O: the driver lists and reads the files,
//! and applies [`Takeover::ops`] before [recovery](crate::recovery).
//!
//! The first start converts the agent's local state into Lictor's state files. Consul's files are only read, so Consul
//! can run on the directory again. The replicated state comes from a snapshot, and not from Consul's raft files.
//!
//! | file | meaning |
//! |---|---|
//! | `agent/importing` | An import has begun. After a crash, the next start discards `agent/` and repeats the import. |
//! | `agent/imported` | The import is complete. The last step renames `agent/importing` to this name. |
//! | `lictor-import` | The hash of Consul's gossip log. If the log differs, Consul has run since the import. |
//! | `lictor-bootstrap` | The same hash at the time of `lictor snapshot bootstrap`, until the snapshot has been used. |

mod import;
mod records;
pub mod rehearsal;
pub mod survey;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use sha2::{Digest as _, Sha256};

use crate::config::Config;
use crate::disk::file::{FileName, FileOp};
use crate::disk::state_file::{self, FOLDER, IMPORTED, UNFINISHED};
use crate::disk::wal;
use crate::peers::keyring;
use crate::recovery::{Files, PEERS, Recovered, bootstrap};
use crate::services::registrations::imported::NetworkRun;
use crate::state::snapshot;

/// The directories whose entries the driver must list, besides those for recovery. `""` is the data directory itself.
pub const FOLDERS: [&str; 4] = ["", SERVICES, CHECKS, STATES];

const SERVICES: &str = "services";
const CHECKS: &str = "checks";
const STATES: &str = "checks/state";
const TOKENS: &str = "acl-tokens.json";
/// The log of the LAN pool's members, to which Consul appends at every start.
const LAN_LOG: &str = "serf/local.snapshot";
const WAN_LOG: &str = "serf/remote.snapshot";
/// Consul's two kinds of raft log, and its snapshots.
const RAFT: [&str; 3] = ["raft/raft.db", "raft/wal", "raft/snapshots"];

const IMPORTING: &str = "agent/importing";
/// A marker that releases 0.5 to 0.7 wrote before any other state. It does not keep Consul's files from being imported.
const OLD_MARKER: &str = "agent/strict-scripts";
const LAST_RUN: &str = "lictor-import";
/// The file that records Consul's last run before `lictor snapshot bootstrap`.
pub const BOOTSTRAP_RUN: &str = "lictor-bootstrap";
const GUIDE: &str = "docs/guide/moving.md";

/// The reason why an agent must not start on Consul's data directory.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The directory cannot be listed.
    #[error("{0}")]
    Listing(String),
    /// A file is unreadable or invalid.
    #[error(
        "cannot import Consul's file {file}: {why}. Correct the file, or move it out of the data directory to start \
         without its contents. See {GUIDE}"
    )]
    File {
        /// The file's name in the data directory.
        file: FileName,
        /// The problem.
        why: String,
    },
    /// The server would bootstrap a cluster without Consul's data.
    #[error(
        "{0} holds the data of a Consul server, and this server would bootstrap an empty cluster. Save a snapshot of \
         Consul and run `lictor snapshot bootstrap`, as described in {GUIDE}. To join a cluster that has already \
         been migrated, start without bootstrap and bootstrap_expect. To start empty, use another data directory"
    )]
    EmptyCluster(&'static str),
    /// Consul has used the directory since the import.
    #[error(
        "Consul has run on this directory since Lictor imported it, so Lictor's state may be outdated. To migrate \
         again, run `lictor operator set-aside -undo-migration` and follow {GUIDE}. To continue with \
         Lictor's state and ignore Consul's changes, remove {LAST_RUN}"
    )]
    ConsulRanAgain,
    /// Lictor's state has been removed, and another import would bring back outdated registrations, tokens and keys.
    #[error(
        "Consul's files have been imported before and may be outdated, but Lictor's directory agent/ is gone. To \
         import them again, remove {LAST_RUN}. To start without them, empty the data directory. See {GUIDE}"
    )]
    AlreadyImported,
    /// Consul has used the directory since it was prepared with a snapshot.
    #[error(
        "Consul has run on this directory since `lictor snapshot bootstrap`, so that snapshot may lack acknowledged \
         writes. Remove agent/bootstrap, and repeat the migration with a new snapshot. See {GUIDE}"
    )]
    OutdatedSnapshot,
}

impl Refusal {
    fn file(file: &str, why: impl Display) -> Self {
        Self::File { file: file.to_owned(), why: why.to_string() }
    }
}

/// The names of the files in a data directory.
#[derive(Clone, Debug)]
pub struct Listing(BTreeSet<FileName>);

impl Listing {
    /// Lists a data directory, including the entries of [`FOLDERS`].
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn of<F: Files>(files: &mut F) -> Result<Self, F::Error> {
        Ok(Self(files.names()?.into_iter().collect()))
    }

    /// Returns whether Consul has used the directory, and Lictor has not.
    #[must_use]
    pub fn awaits_import(&self) -> bool {
        let has_registrations = [SERVICES, CHECKS, STATES].iter().any(|folder| self.records(folder).next().is_some());
        let is_from_consul = has_registrations || self.has(TOKENS) || self.has(LAN_LOG) || self.consul_raft().is_some();
        self.has(IMPORTING) || (is_from_consul && self.is_unused())
    }

    /// Returns whether Lictor must preserve the files that both programs use: the node ID and the keyrings.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        self.has(IMPORTED) || self.awaits_import()
    }

    fn has(&self, name: &str) -> bool {
        self.0.contains(name)
    }

    /// Returns whether no Lictor agent has stored anything in the directory.
    fn is_unused(&self) -> bool {
        !self.has_log() && self.state_files().next().is_none()
    }

    fn has_log(&self) -> bool {
        self.0.iter().any(|name| wal::segment_number(name).is_some() || snapshot::position_of(name).is_some())
    }

    /// Returns the files that an agent has written. `lictor snapshot bootstrap` runs before the first start.
    fn state_files(&self) -> impl Iterator<Item = &FileName> {
        let precedes_start = |name: &str| name.starts_with(bootstrap::FILE) || name == OLD_MARKER;
        self.0.iter().filter(move |name| name.starts_with(FOLDER) && !precedes_start(name))
    }

    fn consul_raft(&self) -> Option<&'static str> {
        RAFT.into_iter().find(|name| self.has(name))
    }

    /// Returns Consul's files in `folder`. Their names are hashes: MD5 up to Consul 1.10, and then SHA-256. Unfinished
    /// files have an extension. `state` and `configs` are directories.
    fn records<'a>(&'a self, folder: &'a str) -> impl Iterator<Item = &'a FileName> {
        self.0.iter().filter(move |path| {
            path.rsplit_once('/').is_some_and(|(parent, name)| {
                parent == folder && !name.contains('.') && !matches!(name, "state" | "configs")
            })
        })
    }
}

/// The changes that prepare a data directory for an agent.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Takeover {
    /// The file operations. The driver must make each file durable before it changes the next one.
    pub ops: Vec<FileOp>,
    /// The imported items, one line each and without secrets.
    pub imported: Vec<String>,
    /// The skipped items with the reasons, one line each.
    pub skipped: Vec<String>,
    /// Consul's stored checks by ID, with a run for each imported network check.
    network_runs: BTreeMap<String, Option<NetworkRun>>,
    /// Consul's raft file, if this server would bootstrap an empty cluster unless it has a log of its own.
    abandoned: Option<&'static str>,
    /// Whether this server has Consul's raft files.
    was_consul_server: bool,
}

impl Takeover {
    /// Decides how an agent with `config` starts on a data directory.
    ///
    /// # Errors
    /// Fails if the agent must not start. The caller must not change any file in that case.
    pub fn plan<F: Files<Error: Display>>(files: &mut F, config: &Config) -> Result<Self, Refusal> {
        let listing = Listing::of(files).map_err(|error| Refusal::Listing(error.to_string()))?;
        let bootstraps = config.server && (config.bootstrap.is_some() || config.gossip.bootstrap_expect > 0);
        let abandoned = listing.consul_raft().filter(|_| bootstraps);
        let was_consul_server = config.server && listing.consul_raft().is_some();
        let mut takeover = Self { abandoned, was_consul_server, ..Self::default() };
        if listing.has(BOOTSTRAP_RUN) {
            if !listing.has(bootstrap::FILE) {
                takeover.ops.push(FileOp::Remove { file: BOOTSTRAP_RUN.to_owned() });
            } else if listing.has(LAN_LOG) && read(files, BOOTSTRAP_RUN)? != last_run(files, &listing)? {
                return Err(Refusal::OutdatedSnapshot);
            }
        }

        let was_imported = listing.has(LAST_RUN) && !listing.has(IMPORTING);
        let consul_has_run =
            was_imported && listing.has(LAN_LOG) && read(files, LAST_RUN)? != last_run(files, &listing)?;
        if listing.awaits_import() {
            if was_imported && !consul_has_run {
                return Err(Refusal::AlreadyImported);
            }
            if !listing.has(bootstrap::FILE) {
                takeover.check(&Recovered::default())?;
            }
            takeover.import(files, &listing, config)?;
        } else if consul_has_run {
            return Err(Refusal::ConsulRanAgain);
        } else if listing.has(IMPORTED) && !listing.has(LAST_RUN) {
            takeover.record_run(LAST_RUN, last_run(files, &listing)?);
        }
        Ok(takeover)
    }

    /// Checks the state that recovery found after the operations were applied.
    ///
    /// # Errors
    /// Fails if the server would bootstrap an empty cluster next to Consul's raft files.
    pub fn check(&self, recovered: &Recovered) -> Result<(), Refusal> {
        match self.abandoned {
            Some(file) if recovered.is_empty() && !recovered.must_rejoin => Err(Refusal::EmptyCluster(file)),
            _ => Ok(()),
        }
    }

    /// Keeps a server without `bootstrap_expect` from helping to found an empty cluster next to Consul's raft files. Call
    /// this after [`check`](Self::check), which refuses a server with that setting.
    pub fn restrict(&self, recovered: &mut Recovered) {
        recovered.must_rejoin |= self.was_consul_server && recovered.is_empty();
    }

    fn import<F: Files<Error: Display>>(
        &mut self,
        files: &mut F,
        listing: &Listing,
        config: &Config,
    ) -> Result<(), Refusal> {
        if config.server && listing.has(PEERS) {
            return Err(Refusal::file(PEERS, "the file would override the members of the new cluster"));
        }
        self.write(IMPORTING, state_file::seal(&()));
        let leftovers = listing.state_files().filter(|name| *name != IMPORTING);
        self.ops.extend(leftovers.map(|file| FileOp::Remove { file: file.clone() }));
        import::Importer { files, listing, config, takeover: self }.run()?;
        self.record_run(LAST_RUN, last_run(files, listing)?);
        self.ops.push(FileOp::Rename { file: IMPORTING.to_owned(), to: IMPORTED.to_owned() });
        Ok(())
    }

    fn record_run(&mut self, file: &str, hash: Vec<u8>) {
        let draft = format!("{file}{UNFINISHED}");
        self.write(&draft, hash);
        self.ops.push(FileOp::Rename { file: draft, to: file.to_owned() });
    }

    fn write(&mut self, file: &str, bytes: Vec<u8>) {
        self.ops.push(FileOp::Write { file: file.to_owned(), offset: 0, bytes: bytes.into() });
    }
}

/// Returns the operations that follow those of [`bootstrap::prepare`]. They let an agent detect that Consul has run again.
///
/// # Errors
/// Fails if the directory or Consul's gossip log cannot be read.
pub fn record_bootstrap<F: Files<Error: Display>>(files: &mut F) -> Result<Vec<FileOp>, Refusal> {
    let listing = Listing::of(files).map_err(|error| Refusal::Listing(error.to_string()))?;
    let mut takeover = Takeover::default();
    if listing.has(LAN_LOG) {
        takeover.record_run(BOOTSTRAP_RUN, last_run(files, &listing)?);
    }
    Ok(takeover.ops)
}

/// Removes Consul's files from the names that the driver lists for recovery, if the directory has been imported.
pub fn hide_consul_files(names: &mut Vec<FileName>) {
    if names.iter().any(|name| name == IMPORTED) {
        names.retain(|name| !name.starts_with(keyring::FOLDER) && !RAFT.contains(&name.as_str()));
    }
}

fn read<F: Files<Error: Display>>(files: &mut F, name: &str) -> Result<Vec<u8>, Refusal> {
    if files.size(name).map_err(|error| Refusal::file(name, error))? > state_file::MAX_BYTES {
        return Err(Refusal::file(name, format!("the file exceeds the limit of {} MiB", state_file::MAX_BYTES >> 20)));
    }
    let mut bytes = Vec::new();
    files.read(name, &mut |block| bytes.extend_from_slice(block)).map_err(|error| Refusal::file(name, error))?;
    Ok(bytes)
}

/// Returns a hash that changes whenever Consul runs.
fn last_run<F: Files<Error: Display>>(files: &mut F, listing: &Listing) -> Result<Vec<u8>, Refusal> {
    let log = if listing.has(LAN_LOG) { read(files, LAN_LOG)? } else { Vec::new() };
    Ok(Sha256::digest(log).to_vec())
}
