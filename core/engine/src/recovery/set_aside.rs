//! A log that has lost its end, and was set aside: how that is done, and how the operator brings it back.
//!
//! A server that lacks the end of its log joins its cluster again as a new one, as the others have what it lost. If none of them has its
//! end, after a power cut for disks that confirm too early, say, nobody is left who could add them. Then the server whose log reaches
//! furthest goes on with what it has: the operator names it alone in [`PEERS`].

use bytes::Bytes;

use super::log_mark::{LOG_MARK, LogMark};
use super::{
    Failure, FileNames, Files, PEERS, Recovered, is_blank, peers, read_rest, read_state_file, remove, snapshots,
};
use crate::disk::file::{FileName, FileOp};
use crate::disk::state_file::{self, FOLDER};
use crate::disk::wal::{self, Extent};
use crate::id::PeerId;
use crate::raft::Position;

/// What the files of a log that was set aside begin with.
const SET_ASIDE: &str = "raft/lost-";

/// The file that says how far that log reaches, and how the operator brings it back.
const LOST_INFO: &str = "raft/lost-info";

/// The promise to take part in the bootstrap of a cluster: the server that gave it is no more.
const PROMISE: &str = "agent/founding";

/// Returns whether a file belongs to a log that was set aside.
pub(super) fn is_set_aside(name: &str) -> bool {
    name.starts_with(SET_ASIDE)
}

/// Returns the name that a file had before it was set aside; `None` if it had none.
fn former_name(name: &str) -> Option<FileName> {
    let former = format!("raft/{}", name.strip_prefix(SET_ASIDE)?);
    (wal::segment_number(&former).is_some() || crate::state::snapshot::position_of(&former).is_some()).then_some(former)
}

/// Sets aside what is left of a log that has lost its end, after a failure that says that the server [can join
/// again](Failure::can_rejoin). The server starts as a new one, for which the owner has written a new ID before it carries out the
/// repairs: the old one may have voted. What is registered with the agent, and whom it knows of its pool, stays.
///
/// # Errors
/// If a file cannot be read.
pub fn set_log_aside<F: Files>(files: &mut F) -> Result<Recovered, F::Error> {
    let names = FileNames::of(files.names()?);
    let mut recovered = Recovered { must_rejoin: true, ..Recovered::default() };
    let mut earlier = Vec::new();
    let mut same = names.set_aside.clone();
    if !was_interrupted(&names) {
        std::mem::swap(&mut earlier, &mut same);
    }
    // The one that says that the others are complete goes last.
    earlier.sort_by_key(|name| name == LOST_INFO);
    recovered.repairs.extend(remove(earlier));
    recovered.repairs.extend(remove(names.unfinished));
    let rest = BroughtBack::new(files, same)?.reach()?;
    let aside = |name: FileName| {
        let to = format!("{SET_ASIDE}{}", name.strip_prefix("raft/").unwrap_or(&name));
        FileOp::Rename { file: name, to }
    };
    // The newest first: if this is interrupted, what is left is a shorter log, and it begins anew.
    recovered.repairs.extend(names.segments.into_iter().rev().map(|number| aside(wal::segment_name(number))));
    recovered
        .repairs
        .extend(names.snapshots.into_iter().map(|position| aside(crate::state::snapshot::file_name(position))));
    // It names servers by IDs that they had.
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

/// Returns whether the files that were set aside are the end of the log that is to be, because this was interrupted before: the newest go
/// first, and [`LOST_INFO`] comes last. Otherwise they are of an earlier one.
fn was_interrupted(names: &FileNames) -> bool {
    let number = |name: &FileName| former_name(name).and_then(|former| wal::segment_number(&former));
    let first = names.set_aside.iter().filter_map(number).min();
    let is_behind = first.is_none_or(|first| names.segments.last().is_none_or(|last| *last < first));
    let is_complete = names.set_aside.iter().any(|name| name == LOST_INFO);
    names.segments.is_empty() && names.snapshots.is_empty() || is_behind && !is_complete
}

fn info(rest: Option<Position>) -> String {
    let reach = rest.map_or_else(
        || "None of its entries can be read.".to_owned(),
        |last| format!("It reaches up to entry {} of term {}.", last.index, last.term),
    );
    format!(
        "The raft log of this server had lost its end. What was left of it is kept beside this file, as lost-…
{reach}

The server waits until its cluster adds it again, and then copies what the others have. Once it has a vote, these files may be
deleted.

If all servers of the cluster have such a file, nobody is left who could add them. Then one of them goes on with what it has: the one
whose log reaches furthest, that is with the latest term, and among these with the highest entry. Stop all servers, write
raft/peers.json into the data directory of that one alone, with its address and what its file node-id holds,

[ {{ \"id\": \"adf4238a-882b-9ddc-4a9d-5b6758e4159e\", \"address\": \"10.1.0.1:8300\" }} ]

and start all servers again.
"
    )
}

/// The files of a server whose log was set aside, under the names that they had before.
pub(super) struct BroughtBack<'a, F> {
    files: &'a mut F,
    /// Names now and before.
    renamed: Vec<(FileName, FileName)>,
}

impl<'a, F: Files> BroughtBack<'a, F> {
    /// Returns the files of a server with those that were `set_aside` in their former places, unless there is something else in one
    /// of these: then the server has begun another log.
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

    /// Returns the files of a server as they are or, if the operator has it go on alone with a log that was set aside, with that log.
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
            if awaits_log && peers::names_alone(&peers::read(files)?, id, None) {
                set_aside = names.set_aside;
            }
        }
        Self::new(files, set_aside)
    }

    /// Returns the operations that give the files their names. If they are interrupted, the rest is still aside.
    pub(super) fn renames(&self) -> Vec<FileOp> {
        let rename = |(now, before): &(FileName, FileName)| FileOp::Rename { file: now.clone(), to: before.clone() };
        let mut ops: Vec<_> = self.renamed.iter().map(rename).collect();
        if !ops.is_empty() {
            ops.push(FileOp::Remove { file: LOST_INFO.to_owned() });
        }
        ops
    }

    /// Returns the position of the last entry that can be read; `None` if the log cannot be read.
    fn reach(&mut self) -> Result<Option<Position>, F::Error> {
        let names = FileNames::of(self.names()?);
        let scan = match snapshots::find(self, &names.snapshots) {
            Ok(scan) => scan,
            Err(Failure::Files(error)) => return Err(error),
            Err(_) => return Ok(None),
        };
        match read_rest(self, &names.segments, &scan) {
            Ok(rest) => Ok(Some(rest.log.last()).filter(|last| *last > Position::START)),
            Err(Failure::Files(error)) => Err(error),
            Err(_) => Ok(None),
        }
    }

    fn now<'b>(&'b self, name: &'b str) -> &'b str {
        self.renamed.iter().find(|(_, before)| before == name).map_or(name, |(now, _)| now)
    }
}

impl<F: Files> Files for BroughtBack<'_, F> {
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
