//! Recovers a server's state from its files. This module performs no I/O: the driver lists and reads the files, and
//! applies the repairs before the agent starts.
//!
//! The driver must first sync the directories that it listed, even if there is nothing to repair. The previous process
//! may have been killed before it synced a file's directory entry, and the recovered state may depend on that file.
//!
//! | path in the data directory | content |
//! |---|---|
//! | `raft/wal-…` | segments of the [log](crate::wal) |
//! | `raft/snapshot-…` | the two newest [snapshots](crate::snapshot) |
//! | `raft/snapshot.new`, `raft/snapshot.received`, `raft/wal.new` | unfinished files, which are unusable after a crash and are removed |
//! | `raft/peers.json` | the operator's list of members, for recovery after the permanent loss of a quorum |
//! | `raft/lost-…` | the remainder of a log that lost its tail; used only at the operator's request |
//! | `raft/peers.info` | an explanation of `raft/peers.json` for the operator |
//! | `agent/bootstrap` | the [state that a new cluster starts with](bootstrap) |
//! | `agent/…` | the agent's [state files](crate::state_file) |
//! | `serf/…` | the [keyrings](crate::keyring) that encrypt gossip |
//!
//! Any other file is ignored with a warning.
//!
//! # Snapshots
//!
//! Recovery uses the newest complete snapshot and the log entries after it. A faulty disk can corrupt a snapshot. A
//! crash cannot, because the file gets its final name only once it is durable.
//!
//! If a snapshot is corrupt, recovery can fall back to an older snapshot or to the log alone. The log must then go back
//! far enough *and* contain the last entry of the corrupt snapshot. In that case nothing is lost. Otherwise recovery
//! fails, because this server may have lost entries that it acknowledged.
//!
//! # Segments
//!
//! Segments are numbered consecutively. If the numbers have a gap, the segments before the gap are obsolete and are
//! removed. The segments after the last gap must continue from the snapshot. If they start too late, a segment is
//! missing and recovery fails. A server with a snapshot must also have a log, because the log stores the server's vote.

pub mod bootstrap;
mod catch_up;
mod client_cluster;
mod failure;
mod log_mark;
mod peers;
mod set_aside;
mod snapshots;
#[cfg(test)]
mod tests;

pub use client_cluster::{client_cluster_file, client_datacenter_id};
pub use failure::Failure;
pub use log_mark::{LOG_MARK, LogMark};
pub use set_aside::set_log_aside;

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::config::Config;
use crate::disk::file::{FileName, FileOp};
use crate::disk::state_file::{self, FOLDER};
use crate::disk::wal;
use crate::id::{Index, PeerId, WriteSeq};
use crate::identity::{LOG_ID_FILE, LogIdFile};
use crate::peers::keyring;
use crate::protocol::Protocol;
use crate::raft::{Configuration, Entry, Payload, Position};
use crate::state::snapshot::{self, Snapshot};
use crate::state::store::Command;
use set_aside::RestoredFiles;
use snapshots::SnapshotScan;

/// The path of the peers file. An operator creates this file to override the cluster's membership.
pub const PEERS: &str = "raft/peers.json";

/// The file that explains [`PEERS`] to the operator.
pub const PEERS_INFO: &str = "raft/peers.info";

/// The total size of the applied log entries that a server keeps in memory, even if no follower needs them. This is
/// enough for about 100,000 small writes. A follower that lags by more than this receives a snapshot instead.
pub const LOG_BYTES: usize = 16 << 20;

/// Read access to a server's files during startup.
pub trait Files {
    /// The error type of file operations.
    type Error;

    /// Lists the names of all files below `raft/`, `agent/` and `serf/`, relative to the data directory, in any order.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    fn names(&mut self) -> Result<Vec<FileName>, Self::Error>;

    /// Reads a file from start to end, and passes it to `take` in chunks of any size.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    fn read(&mut self, name: &str, take: &mut dyn FnMut(&[u8])) -> Result<(), Self::Error>;

    /// Returns the size of a file in bytes. The default implementation reads all of it.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    fn size(&mut self, name: &str) -> Result<u64, Self::Error> {
        let mut size = 0;
        self.read(name, &mut |block| size += block.len() as u64)?;
        Ok(size)
    }
}

/// The recovered state of a server. The default value is the state of a new server.
#[derive(Clone, Debug, Default)]
pub struct Recovered {
    /// The part of the log that follows the snapshot. Any repairs that the log needs are included in
    /// [`repairs`](Self::repairs).
    pub log: wal::Recovered,
    /// The newest complete snapshot. [`recover`] may have applied later entries to it.
    pub snapshot: Option<Snapshot>,
    /// The snapshots that remain on disk, newest first, with their sizes in bytes. The first one is the source
    /// of [`snapshot`](Self::snapshot). The others were not validated and may be corrupt.
    pub kept: Vec<(Position, u64)>,
    /// The file operations that repair the data directory. The driver must apply them in order and make them durable
    /// before the agent starts. Each rename must be durable before the next operation begins. This ensures that a power
    /// loss leaves only a prefix of this list applied.
    pub repairs: Vec<FileOp>,
    /// The raft configuration that the operator has forced through the [`PEERS`] file. The file must be removed once
    /// this configuration is committed. `None` if nothing is forced, or if the log has already committed the configuration.
    pub forced: Option<Configuration>,
    /// The contents of the agent's [state files](crate::state_file) and [keyrings](crate::keyring), by file name.
    pub files: BTreeMap<FileName, Bytes>,
    /// Warnings for the operator, one line each.
    pub warnings: Vec<String>,
    /// Whether the server has lost its log and must be added to its cluster again. Such a server does not bootstrap a cluster.
    pub must_rejoin: bool,
}

impl Recovered {
    /// Returns the newest protocol version that the data on disk may require.
    #[must_use]
    pub fn protocol(&self) -> Protocol {
        let in_force = self.snapshot.as_ref().map_or(Protocol::BASE, |snapshot| snapshot.store.protocol());
        // The segment header can lack an activation after a crash, and in a log that release 0.6.0 wrote.
        let by_log = self.log.protocol().max(needed(&self.log.entries));
        // A founder has a log ID before its log says that protocol 11 is active.
        let file = self.files.get(&format!("{FOLDER}{LOG_ID_FILE}")).filter(|_| !self.is_empty());
        let has_id = file.is_some_and(|bytes| state_file::open(bytes).is_ok_and(|file: LogIdFile| file.log.is_some()));
        let identified = if has_id { Protocol::V11 } else { Protocol::BASE };
        in_force.max(by_log).max(identified)
    }

    /// Returns whether raft has stored nothing.
    pub(crate) fn is_empty(&self) -> bool {
        self.log.hard_state.term.0 == 0 && self.log.entries.is_empty() && self.snapshot.is_none()
    }

    /// Checks that a server can take part in its cluster, given `config` and the recovered state.
    ///
    /// # Errors
    /// Fails if `max_protocol` is below the active protocol version, or if [`PEERS`] does not list the server. Also
    /// fails if a keyring is invalid. The error gives the reason and the remedy.
    pub fn check_config(&self, config: &Config) -> Result<(), String> {
        self.check_bootstrap(config)?;
        self.check_keyrings(config)?;
        let (needed, most) = (self.protocol(), config.protocol);
        if config.server && needed > most {
            return Err(format!(
                "max_protocol is {most}, but this server's data already needs protocol {needed}. Set max_protocol to \
                 {needed} or higher, or remove it. A downgrade needs a snapshot from before the upgrade: see \
                 \"Rolling back\" in docs/guide/upgrading.md"
            ));
        }
        let Some(forced) = self.forced.as_ref().filter(|forced| !forced.servers.contains_key(&config.id)) else {
            return Ok(());
        };
        let (own, address) = (config.id, config.address);
        let problem = match forced.servers.iter().find(|(_, server)| server.address == address) {
            Some((id, _)) => format!("lists this server's address {address} with the ID {id}"),
            None => "does not list this server".to_owned(),
        };
        Err(format!(
            "{PEERS} {problem}. This server's node-id is {own}. Correct the file, or remove it, and restart the agent"
        ))
    }

    /// Checks that an agent with this configuration can use the bootstrap file, if there is one.
    fn check_bootstrap(&self, config: &Config) -> Result<(), String> {
        let remedy = match &config.bootstrap {
            _ if !self.awaits_bootstrap() => return Ok(()),
            _ if !config.server => "start this agent as a server",
            _ if self.forced.is_some() => "remove raft/peers.json",
            Some(members) if !members.voters().eq([config.id]) => "use bootstrap_expect instead of a list of voters",
            _ if config.settings.dev_mode => return Ok(()),
            _ => return self.check_bootstrap_datacenter(&config.datacenter),
        };
        let file = bootstrap::FILE;
        Err(format!("{file} holds a snapshot for a new cluster: {remedy}, or remove {file}"))
    }

    /// Returns whether the keyrings of the LAN pool and of the WAN pool are stored.
    #[must_use]
    pub fn has_keyrings(&self) -> [bool; 2] {
        keyring::files(self.files.contains_key(state_file::IMPORTED)).map(|file| self.files.contains_key(file))
    }

    fn check_keyrings(&self, config: &Config) -> Result<(), String> {
        let pools = if config.wan.is_some() { 2 } else { 1 };
        for file in &keyring::files(self.files.contains_key(state_file::IMPORTED))[..pools] {
            if let Some(Err(why)) = self.files.get(*file).map(|bytes| keyring::decode(bytes)) {
                return Err(format!(
                    "{file}: {why}. Correct the file, or remove it to use the key from the configuration"
                ));
            }
        }
        Ok(())
    }

    /// Returns the latest membership in the log or the snapshot.
    #[must_use]
    pub fn configuration(&self) -> Option<&Configuration> {
        latest_members(&self.log, self.snapshot.as_ref())
    }

    /// Returns whether the forced configuration is the latest one in the log, but another leader may still truncate it.
    pub(crate) fn is_forcing_logged(&self) -> bool {
        self.forced.as_ref().is_some_and(|forced| self.truncatable_members() == Some(forced))
    }

    /// Returns the latest configuration if another leader may truncate its entry.
    fn truncatable_members(&self) -> Option<&Configuration> {
        // Every log of a cluster has the same first entry.
        let settled = self.log.hard_state.commit.max(Index(1));
        let open = self.log.entries.iter().filter(|entry| entry.index > settled);
        last_configuration(open).filter(|members| members.voter_count() > 1)
    }
}

/// Returns the newest protocol version that the commands in `entries` require or activate.
pub(crate) fn needed<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Protocol {
    let version = |entry: &Entry| match &entry.payload {
        Payload::Command(bytes) => needed_by_command(bytes),
        Payload::Noop | Payload::Configuration(_) => Protocol::BASE,
    };
    entries.into_iter().map(version).max().unwrap_or(Protocol::BASE)
}

fn needed_by_command(bytes: &[u8]) -> Protocol {
    let version = Command::version_of(bytes);
    // An activation is encoded in the version that it activates, except that version 9's is encoded in version 8.
    if version == Protocol::V8
        && let Ok(Command::Upgrade { to }) = Command::decode(bytes, Protocol::NEWEST)
    {
        return to.clamp(version, Protocol::NEWEST);
    }
    version
}

fn latest_members<'a>(log: &'a wal::Recovered, snapshot: Option<&'a Snapshot>) -> Option<&'a Configuration> {
    last_configuration(log.entries.iter()).or_else(|| snapshot.map(|snapshot| &snapshot.meta.configuration))
}

fn last_configuration<'a>(entries: impl DoubleEndedIterator<Item = &'a Entry>) -> Option<&'a Configuration> {
    entries.rev().find_map(|entry| match &entry.payload {
        Payload::Configuration(configuration) => Some(configuration),
        _ => None,
    })
}

/// Reads a server's files and decides how to repair them.
///
/// `id` is the server that will start from the result, or `None` for an inspection. If [`PEERS`] lists that server as the
/// only voter, a log that has lost its most recent entries is accepted. The server then continues with the remaining ones.
///
/// Keeps only about `log_bytes` of committed entries in memory, normally [`LOG_BYTES`]. Applies the earlier entries to
/// [`Recovered::snapshot`], which is then newer than any snapshot on disk.
///
/// # Errors
/// Fails if a file cannot be read or the data cannot be trusted. The caller must not change any file in that case.
pub fn recover<F: Files>(files: &mut F, id: Option<PeerId>, log_bytes: usize) -> Result<Recovered, Failure<F::Error>> {
    let mut files = RestoredFiles::if_wanted(files, id).map_err(Failure::Files)?;
    let mut recovered = recover_from(&mut files, id, log_bytes)?;
    recovered.repairs.splice(0..0, files.renames());
    Ok(recovered)
}

fn recover_from<F: Files>(files: &mut F, id: Option<PeerId>, log_bytes: usize) -> Result<Recovered, Failure<F::Error>> {
    let mut names = FileNames::of(files.names().map_err(Failure::Files)?);
    let mut recovered = Recovered::default();
    let initial = bootstrap::read(files, &mut names, &mut recovered)?;
    let mut scan = snapshots::find(files, &names.snapshots)?;
    for name in names.agent {
        match read_state_file(files, &name).map_err(Failure::Files)? {
            Some(bytes) => drop(recovered.files.insert(name, bytes)),
            None => {
                recovered.warnings.push(format!("ignoring {name}: it is too large to be a state file of this agent"));
            }
        }
    }
    if let Some(Err(why)) = recovered.files.get(keyring::LOCAL).map(|bytes| keyring::decode(bytes)) {
        return Err(Failure::Keyring(why));
    }
    let found_mark = LogMark::find(&recovered.files);
    let mark = found_mark.ok().flatten();
    recovered.must_rejoin = mark.is_some_and(|mark| mark.awaits_log());
    let mark = mark.filter(|mark| !mark.awaits_log());
    let is_whole = match mark {
        Some(mark) => reaches(files, &names.segments, mark.extent).map_err(Failure::Files)?,
        None => true,
    };
    let Rest { log, obsolete, damage } = match (read_rest(files, &names.segments, &mut scan, log_bytes), mark) {
        (Err(Failure::Files(error)), _) => return Err(Failure::Files(error)),
        (Err(failure), Some(mark)) if !is_whole || failure.is_early_end() => {
            return Err(Failure::LogLost { mark, found: wal::Extent::default(), last: Position::START });
        }
        // The remaining snapshots belong to a log that was lost earlier. Setting that log aside did not complete.
        (Err(Failure::NoLog), _) if recovered.must_rejoin => {
            let mark = LogMark { extent: wal::Extent::default(), has_peers: true };
            return Err(Failure::LogLost { mark, found: wal::Extent::default(), last: Position::START });
        }
        (read, _) => read?,
    };
    let (found, last) = (log.end.extent(), log.last());
    let members = latest_members(&log, scan.snapshot.as_ref());
    let loss = match (mark, found_mark) {
        (Some(mark), _) if !is_whole || !found.covers(mark.extent) => Some(Failure::LogLost { mark, found, last }),
        (_, Err(problem)) => {
            let has_peers = members.is_some_and(|members| members.servers.len() > 1);
            Some(Failure::LogMark { problem, has_peers, last })
        }
        _ => damage.map(Failure::Corrupt),
    };
    let peers = if names.has_peers { Some(peers::read(files).map_err(Failure::Files)?) } else { None };
    let is_alone = peers.as_ref().is_some_and(|peers| peers::lists_only_voter(peers, id, members));
    let has_lost = loss.is_some() || recovered.must_rejoin;
    if let Some(loss) = loss.filter(|_| !is_alone) {
        return Err(loss);
    }
    scan.check_nothing_lost(&log)?;

    recovered.log = log;
    catch_up::drop_applied(&mut recovered.log, scan.applied().unwrap_or_default())?;
    recovered.repairs.clone_from(&recovered.log.repairs);
    recovered.repairs.extend(remove(names.unfinished));
    scan.select(files, &mut recovered)?;
    recovered.repairs.extend(remove(obsolete.into_iter().map(wal::segment_name).collect()));
    for name in names.unknown {
        recovered.warnings.push(format!("ignoring {name}: it is not a file that this server uses"));
    }
    if let Some(text) = peers {
        let is_blank = found.seq == WriteSeq(0);
        let done = match (recovered.must_rejoin && is_blank, is_alone && has_lost) {
            (true, _) => peers::ignore(&text, &mut recovered),
            (false, true) => {
                // Drop the mark of the longer log. The agent writes a new mark for the shorter one.
                recovered.files.remove(&format!("{FOLDER}{LOG_MARK}"));
                peers::continue_alone(&text, &mut recovered)
            }
            (false, false) => peers::force(&text, &mut recovered),
        };
        done.map_err(Failure::Peers)?;
    }
    recovered.snapshot = recovered.snapshot.or(initial);
    Ok(recovered)
}

/// The names of a server's files, grouped by type.
#[derive(Debug, Default)]
struct FileNames {
    /// The segment numbers, in ascending order.
    segments: Vec<u64>,
    /// The snapshot positions, newest first.
    snapshots: Vec<Position>,
    unfinished: Vec<FileName>,
    /// The files of an unusable log, which an earlier recovery renamed to `raft/lost-*`.
    set_aside: Vec<FileName>,
    has_peers: bool,
    has_bootstrap: bool,
    agent: Vec<FileName>,
    unknown: Vec<FileName>,
}

impl FileNames {
    fn of(mut all: Vec<FileName>) -> Self {
        all.sort();
        let mut names = Self::default();
        for name in all {
            if let Some(number) = wal::segment_number(&name) {
                names.segments.push(number);
            } else if let Some(position) = snapshot::position_of(&name) {
                names.snapshots.push(position);
            } else if [snapshot::UNFINISHED, snapshot::RECEIVED, wal::UNFINISHED].contains(&name.as_str()) {
                names.unfinished.push(name);
            } else if name == bootstrap::FILE {
                names.has_bootstrap = true;
            } else if let Some(below) = name.strip_prefix(state_file::FOLDER) {
                if below.ends_with(state_file::UNFINISHED) {
                    names.unfinished.push(name);
                } else {
                    names.agent.push(name);
                }
            } else if name == keyring::LOCAL || name == keyring::REMOTE {
                names.agent.push(name);
            } else if name.starts_with(keyring::FOLDER) && name.ends_with(state_file::UNFINISHED) {
                names.unfinished.push(name);
            } else if set_aside::is_set_aside(&name) {
                names.set_aside.push(name);
            } else if name == PEERS {
                names.has_peers = true;
            } else if name != PEERS_INFO {
                names.unknown.push(name);
            }
        }
        names.snapshots.sort_by(|a, b| b.cmp(a));
        names
    }
}

/// Reads a state file. Returns `None` if the file exceeds the size limit for state files.
fn read_state_file<F: Files>(files: &mut F, name: &str) -> Result<Option<Bytes>, F::Error> {
    if files.size(name)? > state_file::MAX_BYTES {
        return Ok(None);
    }
    let mut bytes = Vec::new();
    files.read(name, &mut |block| bytes.extend_from_slice(block))?;
    Ok(Some(bytes.into()))
}

/// Returns whether the log on disk is at least as long as `extent` records. If the segment `extent.segment` exists, its
/// size must be at least `extent.bytes`. Otherwise a later segment must contain data. So must a segment after a gap,
/// which has replaced a truncated log.
fn reaches<F: Files>(files: &mut F, segments: &[u64], extent: wal::Extent) -> Result<bool, F::Error> {
    let (stale, needed) = split_at_last_gap(segments);
    if stale.contains(&extent.segment) && !is_blank(files, &wal::segment_name(needed[0]))? {
        return Ok(true);
    }
    if segments.contains(&extent.segment) {
        return Ok(files.size(&wal::segment_name(extent.segment))? >= extent.bytes);
    }
    for later in segments.iter().filter(|later| **later > extent.segment) {
        if !is_blank(files, &wal::segment_name(*later))? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The part of a log that could be read.
struct Rest {
    log: wal::Recovered,
    /// Segments that the log does not need.
    obsolete: Vec<u64>,
    /// The corruption error to report if the end of the log was lost. The loss is detected when the last segment files
    /// contain only zeros.
    damage: Option<wal::Corrupt>,
}

/// Reads the log like [`read_log`], but tolerates trailing segments that contain only zeros. In that case, returns the
/// log up to those segments, and reports the corruption in the result's `damage` field.
fn read_rest<F: Files>(
    files: &mut F,
    segments: &[u64],
    scan: &mut SnapshotScan,
    log_bytes: usize,
) -> Result<Rest, Failure<F::Error>> {
    let damage = match read_log(files, segments, scan, log_bytes) {
        Ok((log, stale)) => return Ok(Rest { log, obsolete: stale.to_vec(), damage: None }),
        Err(Failure::Corrupt(damage)) if matches!(damage.problem, wal::Problem::EndsEarly { .. }) => damage,
        Err(failure) => return Err(failure),
    };
    let mut used = segments.len();
    while let Some(last) = segments[..used].last()
        && is_blank(files, &wal::segment_name(*last)).map_err(Failure::Files)?
    {
        used -= 1;
    }
    match read_log(files, &segments[..used], scan, log_bytes) {
        Ok((log, stale)) if used > 0 && used < segments.len() => {
            let obsolete = stale.iter().chain(&segments[used..]).copied().collect();
            Ok(Rest { log, obsolete, damage: Some(damage) })
        }
        _ => Err(Failure::Corrupt(damage)),
    }
}

/// Returns whether a file is empty or contains only zeros.
fn is_blank<F: Files>(files: &mut F, name: &str) -> Result<bool, F::Error> {
    let mut is_blank = true;
    files.read(name, &mut |block| is_blank = is_blank && block.iter().all(|byte| *byte == 0))?;
    Ok(is_blank)
}

/// Recovers the log from its segment files. If the segment numbers have gaps, skips all segments before the last gap.
/// Applies committed entries to the snapshot of `scan` while the entries exceed `log_bytes`. Returns the log and the
/// numbers of the skipped segments.
fn read_log<'a, F: Files>(
    files: &mut F,
    segments: &'a [u64],
    scan: &mut SnapshotScan,
    log_bytes: usize,
) -> Result<(wal::Recovered, &'a [u64]), Failure<F::Error>> {
    let (stale, needed) = split_at_last_gap(segments);
    if needed.is_empty() && scan.is_any() {
        return Err(Failure::NoLog);
    }
    let mut recovery = wal::Recovery::behind(scan.applied());
    for number in needed {
        let name = wal::segment_name(*number);
        let mut fed = Ok(());
        let mut take = |block: &[u8]| {
            if fed.is_ok() {
                fed = recovery.feed(&name, block);
                recovery.hand_over(log_bytes, |entry| catch_up::apply(&mut scan.snapshot, entry));
            }
        };
        files.read(&name, &mut take).map_err(Failure::Files)?;
        fed.and_then(|()| recovery.end_segment(&name)).map_err(|corrupt| missing(corrupt, stale, needed))?;
    }
    match recovery.finish(scan.position()) {
        Ok(log) => Ok((log, stale)),
        Err(wal::Corrupt { problem: wal::Problem::NeedsSnapshot { up_to, named }, .. }) if stale.is_empty() => {
            Err(scan.refuse(up_to, named))
        }
        // Without a snapshot, the log must start with its first segment.
        Err(corrupt) if stale.is_empty() && matches!(corrupt.problem, wal::Problem::Missing(_)) => {
            Err(scan.first_damaged().unwrap_or(Failure::Corrupt(corrupt)))
        }
        Err(corrupt) => Err(missing(corrupt, stale, needed)),
    }
}

/// Splits ascending segment numbers into those before the last gap, and the rest.
fn split_at_last_gap(segments: &[u64]) -> (&[u64], &[u64]) {
    segments.split_at(segments.windows(2).rposition(|pair| pair[1] != pair[0] + 1).map_or(0, |at| at + 1))
}

/// Wraps a log corruption error in a `Failure`. If the error was caused by a gap in the segment numbers, reports the
/// missing segment instead.
fn missing<E>(mut corrupt: wal::Corrupt, stale: &[u64], needed: &[u64]) -> Failure<E> {
    use wal::Problem::{FirstWrite, Missing, NeedsSnapshot};
    if let (false, Some(first)) = (stale.is_empty(), needed.first())
        && matches!(corrupt.problem, FirstWrite | NeedsSnapshot { .. })
    {
        let problem = Missing(wal::segment_name(first.saturating_sub(1)));
        corrupt = wal::Corrupt { file: wal::segment_name(*first), offset: 0, problem };
    }
    Failure::Corrupt(corrupt)
}

fn remove(files: Vec<FileName>) -> impl Iterator<Item = FileOp> {
    files.into_iter().map(|file| FileOp::Remove { file })
}
