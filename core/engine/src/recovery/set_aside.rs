//! Sets aside a log that has lost its tail, by renaming the log's files. Also restores such a log at the operator's
//! request.
//!
//! A server that has lost the tail of its log rejoins its cluster as a new server, because the other servers have the
//! lost entries. If all servers have lost their tails, no server is left to add the others. That can happen after a
//! power loss if the disks acknowledge writes before they are durable. The operator then lists the server with the most
//! up-to-date log as the only voter in [`PEERS`], and that server continues with its remaining entries.

use bytes::Bytes;

use super::log_mark::{LOG_MARK, LogMark};
use super::{
    Failure, FileNames, Files, LOG_BYTES, PEERS, Recovered, is_blank, peers, read_rest, read_state_file, remove,
    snapshots,
};
use crate::disk::file::{FileName, FileOp};
use crate::disk::state_file::{self, FOLDER};
use crate::disk::wal::{self, Extent};
use crate::id::PeerId;
use crate::raft::Position;

/// The file name prefix of a log that was set aside.
const SET_ASIDE: &str = "raft/lost-";

/// The file that tells the operator where the set-aside log ends and how to restore it.
const LOST_INFO: &str = "raft/lost-info";

/// The file that stores the server's bootstrap promise, which commits the server to one proposed cluster. The promise
/// is void once the server has a new ID.
const PROMISE: &str = "agent/founding";

/// Returns whether a file belongs to a log that was set aside.
pub(super) fn is_set_aside(name: &str) -> bool {
    name.starts_with(SET_ASIDE)
}

/// Returns the original name of a segment or snapshot that was set aside, or `None` for any other file.
fn former_name(name: &str) -> Option<FileName> {
    let former = format!("raft/{}", name.strip_prefix(SET_ASIDE)?);
    (wal::segment_number(&former).is_some() || crate::state::snapshot::position_of(&former).is_some()).then_some(former)
}

/// Plans the file operations that move a raft log out of the way after the log has lost its tail.
///
/// Call this after a failure that allows the server to [rejoin](Failure::can_rejoin). The server then starts as a new
/// server, but keeps its local registrations and the known members of its gossip pool. The driver must write a new
/// server ID before it applies the operations, because the server may have voted under the old ID.
///
/// # Errors
///
/// Fails if a file cannot be read.
pub fn set_log_aside<F: Files>(files: &mut F) -> Result<Recovered, F::Error> {
    let names = FileNames::of(files.names()?);
    let mut recovered = Recovered { must_rejoin: true, ..Recovered::default() };
    let mut earlier = Vec::new();
    let mut same = names.set_aside.clone();
    if !was_interrupted(&names) {
        std::mem::swap(&mut earlier, &mut same);
    }
    // Remove `LOST_INFO` last, because its presence shows that the other files belong to an earlier log that was
    // completely set aside.
    earlier.sort_by_key(|name| name == LOST_INFO);
    recovered.repairs.extend(remove(earlier));
    recovered.repairs.extend(remove(names.unfinished));
    let rest = RestoredFiles::new(files, same)?.reach()?;
    let aside = |name: FileName| {
        let to = format!("{SET_ASIDE}{}", name.strip_prefix("raft/").unwrap_or(&name));
        FileOp::Rename { file: name, to }
    };
    // Rename the newest segment first. An interruption then leaves a shorter log, which the next start also sets aside.
    recovered.repairs.extend(names.segments.into_iter().rev().map(|number| aside(wal::segment_name(number))));
    recovered
        .repairs
        .extend(names.snapshots.into_iter().map(|position| aside(crate::state::snapshot::file_name(position))));
    // `PEERS` lists servers by their old IDs.
    recovered.repairs.extend(remove(names.has_peers.then(|| PEERS.to_owned()).into_iter().collect()));
    recovered.repairs.push(FileOp::Write { file: LOST_INFO.to_owned(), offset: 0, bytes: info(rest).into() });
    let mark = LogMark { extent: Extent::default(), has_peers: true };
    let (file, draft) = (format!("{FOLDER}{LOG_MARK}"), format!("{FOLDER}{LOG_MARK}{}", state_file::UNFINISHED));
    let bytes = Bytes::from(state_file::seal(&mark));
    recovered.repairs.push(FileOp::Write { file: draft.clone(), offset: 0, bytes });
    recovered.repairs.push(FileOp::Rename { file: draft, to: file.clone() });
    for name in names.agent {
        if name == PROMISE {
            recovered.repairs.push(FileOp::Remove { file: name });
        } else if name != file
            && let Some(bytes) = read_state_file(files, &name)?
        {
            recovered.files.insert(name, bytes);
        }
    }
    Ok(recovered)
}

/// Returns whether an earlier attempt to set the log aside (rename its files to `raft/lost-…`) was interrupted. An
/// attempt renames the newest segments first and writes [`LOST_INFO`] last.
///
/// After an interruption, the renamed files are the tail of the current log. Otherwise they belong to an older log.
fn was_interrupted(names: &FileNames) -> bool {
    let number = |name: &FileName| former_name(name).and_then(|former| wal::segment_number(&former));
    let first = names.set_aside.iter().filter_map(number).min();
    let is_behind = first.is_none_or(|first| names.segments.last().is_none_or(|last| *last < first));
    let is_complete = names.set_aside.iter().any(|name| name == LOST_INFO);
    names.segments.is_empty() && names.snapshots.is_empty() || is_behind && !is_complete
}

fn info(rest: Option<Position>) -> String {
    let reach = rest.map_or_else(
        || "None of the log's entries can be read.".to_owned(),
        |last| format!("The log reaches up to entry {} of term {}.", last.index, last.term),
    );
    format!(
        "The end of this server's raft log was lost. The remainder is kept in the lost-… files next to this one.
{reach}

The server waits until the cluster adds it again, and then replicates the data from the other servers. You can delete
these files once the server is a voter again.

If all servers of the cluster have a file like this one, no server is left that could add them. In that case, recover
from the server with the most recent log: the one with the highest term and, among those, the highest entry. Stop all
servers. Create raft/peers.json in the data directory of that server only, with its address and the ID from its
node-id file:

[ {{ \"id\": \"adf4238a-882b-9ddc-4a9d-5b6758e4159e\", \"address\": \"10.1.0.1:8300\" }} ]

Then start all servers again.
"
    )
}

/// A view of a server's files that shows the set-aside files under their original names.
pub(super) struct RestoredFiles<'a, F> {
    files: &'a mut F,
    /// The renamed files, as pairs of the current name and the original name.
    renamed: Vec<(FileName, FileName)>,
}

impl<'a, F: Files> RestoredFiles<'a, F> {
    /// Creates a view that shows the `set_aside` files under their original names.
    ///
    /// If any original name is taken by a file with data, the server has since started a new log. The view then renames
    /// nothing.
    fn new(files: &'a mut F, set_aside: Vec<FileName>) -> Result<Self, F::Error> {
        let with_former = |now: FileName| former_name(&now).map(|before| (now, before));
        let renamed: Vec<_> = set_aside.into_iter().filter_map(with_former).collect();
        let present = files.names()?;
        for (_, before) in renamed.iter().filter(|(_, before)| present.contains(before)) {
            if !is_blank(files, before)? {
                return Ok(Self { files, renamed: Vec::new() });
            }
        }
        Ok(Self { files, renamed })
    }

    /// Creates a view of the data directory's files. Normally the view shows the files unchanged. If the operator has
    /// listed this server as the only voter, and its truncated log was set aside, the view puts that log back in place.
    pub(super) fn if_wanted(files: &'a mut F, id: Option<PeerId>) -> Result<Self, F::Error> {
        let names = FileNames::of(files.names()?);
        let mut set_aside = Vec::new();
        if names.has_peers && !names.set_aside.is_empty() {
            let mark = match names.agent.iter().find(|name| *name == &format!("{FOLDER}{LOG_MARK}")) {
                Some(name) => read_state_file(files, name)?,
                None => None,
            };
            let awaits_log =
                mark.is_some_and(|mark| state_file::open(&mark).is_ok_and(|mark: LogMark| mark.awaits_log()));
            if awaits_log && peers::lists_only_voter(&peers::read(files)?, id, None) {
                set_aside = names.set_aside;
            }
        }
        Self::new(files, set_aside)
    }

    /// Returns the operations that rename the set-aside log files back to their original names. After an interruption,
    /// any files not yet renamed simply stay set aside.
    pub(super) fn renames(&self) -> Vec<FileOp> {
        let rename = |(now, before): &(FileName, FileName)| FileOp::Rename { file: now.clone(), to: before.clone() };
        let mut ops: Vec<_> = self.renamed.iter().map(rename).collect();
        if !ops.is_empty() {
            ops.push(FileOp::Remove { file: LOST_INFO.to_owned() });
        }
        ops
    }

    /// Returns the position of the last readable entry, or `None` if the log is empty or unreadable.
    fn reach(&mut self) -> Result<Option<Position>, F::Error> {
        let names = FileNames::of(self.names()?);
        let mut scan = match snapshots::find(self, &names.snapshots) {
            Ok(scan) => scan,
            Err(Failure::Files(error)) => return Err(error),
            Err(_) => return Ok(None),
        };
        match read_rest(self, &names.segments, &mut scan, LOG_BYTES) {
            Ok(rest) => Ok(Some(rest.log.last()).filter(|last| *last > Position::START)),
            Err(Failure::Files(error)) => Err(error),
            Err(_) => Ok(None),
        }
    }

    fn now<'b>(&'b self, name: &'b str) -> &'b str {
        self.renamed.iter().find(|(_, before)| before == name).map_or(name, |(now, _)| now)
    }
}

impl<F: Files> Files for RestoredFiles<'_, F> {
    type Error = F::Error;

    fn names(&mut self) -> Result<Vec<FileName>, F::Error> {
        let mut names = self.files.names()?;
        names.retain(|name| self.renamed.iter().all(|(now, before)| name != now && name != before));
        names.extend(self.renamed.iter().map(|(_, before)| before.clone()));
        Ok(names)
    }

    fn read(&mut self, name: &str, take: &mut dyn FnMut(&[u8])) -> Result<(), F::Error> {
        let now = self.now(name).to_owned();
        self.files.read(&now, take)
    }

    fn size(&mut self, name: &str) -> Result<u64, F::Error> {
        let now = self.now(name).to_owned();
        self.files.size(&now)
    }
}
