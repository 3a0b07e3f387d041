//! Tests that recovery detects lost writes by comparing the log with the log mark. The log mark is a file that records
//! the last durable write. Also tests moving an incomplete log out of the way, and restoring it later.

use lictor_core::file::FileOp;
use lictor_core::id::WriteSeq;
use lictor_core::raft::Position;
use lictor_core::recovery::{self, Failure, LogMark, PEERS};
use lictor_core::rng::Rng;
use lictor_core::state_file::{self, Unreadable};
use lictor_core::wal::Extent;

use super::directory::{Case, Directory, OWNER};
use super::format;
use super::history::members;
use crate::harness::{CheckOutcome, RngExt as _};

const MARK: &str = "agent/log";
const INFO: &str = "raft/lost-info";

/// The log mark that a server has after moving its damaged log aside. The mark describes an empty log.
const AWAITING: LogMark = LogMark { extent: Extent { segment: 0, bytes: 0, seq: WriteSeq(0) }, has_peers: true };

/// Writes a `peers.json` with a single entry: the server that this data directory belongs to.
pub(super) fn list_owner(directory: &mut Directory) {
    directory.put(PEERS, serde_json::json!([{ "id": OWNER.0, "address": "10.0.0.1:8300" }]).to_string());
}

/// Tests how recovery compares the log with the log mark, the file that records where the log should end. The mark may
/// point before, at or past the actual end. It may also be unreadable.
pub(super) fn compare_with_mark(rng: &mut Rng, mut case: Case) -> CheckOutcome {
    let (earlier, found) = (case.extent(rng.pick(&case.frames)), case.extent(&case.last()));
    case.add_snapshot(rng, true);
    let (has_peers, last) = (case.history.members.servers.len() > 1, case.history.last());
    let extent = match rng.below(7) {
        0 => Extent { seq: found.seq.next(), ..found },
        1 => Extent { bytes: found.bytes + 1, ..found },
        2 => Extent { segment: found.segment + 1, bytes: 32, ..found },
        3 => found,
        _ => earlier,
    };
    let mark = LogMark { extent, has_peers };
    let mut bytes = state_file::seal(&mark);
    let damages = [(0, Unreadable::Magic), (4, Unreadable::Version(3)), (9, Unreadable::Damaged)];
    let problem = rng.one_in(4).then(|| *rng.pick(&damages)).map(|(at, problem)| {
        bytes[at] ^= 2;
        problem
    });
    case.directory.put(MARK, bytes);
    let failure = match problem {
        Some(problem) => Failure::LogMark { problem, has_peers, last },
        None if extent == found || extent == earlier => return case.recover().map(drop),
        None => Failure::LogLost { mark, found, last },
    };
    case.directory.expect(&failure, if has_peers { "list only that server" } else { "remove the file agent/log" })?;
    let can_rejoin = has_peers && problem != Some(Unreadable::Version(3));
    require!(failure.can_rejoin() == can_rejoin, "recovery/rejoins", "{failure:?}: expected {can_rejoin}");
    if can_rejoin {
        set_aside(rng, &mut case)?;
    }
    continue_alone(case, &[])
}

/// Checks that recovery detects lost log segments. The test either deletes all segments, or makes the newest segments
/// blank.
pub(super) fn lose_segments(rng: &mut Rng, mut case: Case) -> CheckOutcome {
    case.add_snapshot(rng, true);
    let (found, last) = (case.extent(&case.last()), case.history.last());
    let blank = [found.segment + 1, found.segment + 2];
    let mark = LogMark { extent: Extent { segment: blank[0], bytes: 64, seq: found.seq.next() }, has_peers: true };
    let unread = |mark| Failure::LogLost { mark, found: Extent::default(), last: Position::START };
    if rng.one_in(3) {
        let mark = *rng.pick(&[mark, AWAITING]);
        case.directory.files.retain(|name, _| !name.starts_with("raft/wal-"));
        case.directory.put(MARK, state_file::seal(&mark));
        return case.directory.expect(&unread(mark), "put them back");
    }
    case.directory.put(MARK, state_file::seal(&mark));
    case.file(blank[0]).resize(64, 0);
    if rng.one_in(3) {
        case.file(blank[1]).resize(64, 1);
        return case.directory.expect(&unread(mark), "put them back");
    }
    case.file(blank[1]).resize(64, 0);
    case.directory.expect(&Failure::LogLost { mark, found, last }, "put them back")?;
    continue_alone(case, &blank)
}

/// Checks that recovery renames the log files to `raft/lost-*` when it gives up on a log. The test interrupts the first
/// attempt. Sometimes it also creates `raft/lost-*` files beforehand, as if a log had been lost earlier.
fn set_aside(rng: &mut Rng, case: &mut Case) -> CheckOutcome {
    let (directory, last) = (&mut case.directory, case.history.last());
    let mut expected = Directory::default();
    for (name, bytes) in directory.files.iter().filter(|(name, _)| *name != MARK) {
        expected.put(name.replace("raft/", "raft/lost-"), &bytes[..]);
    }
    expected.put(MARK, state_file::seal(&AWAITING));
    expected.put("agent/members", "kept");
    for name in ["agent/members", "agent/founding", "agent/checks.new", PEERS] {
        directory.put(name, "kept");
    }
    if rng.one_in(2) {
        directory.put(INFO, "earlier ".repeat(200));
        directory.put(format::name(*rng.pick(&[1, 99])).replace("raft/", "raft/lost-"), "earlier");
    }
    for is_interrupted in [true, false] {
        let recovered = recovery::set_log_aside(directory)
            .map_err(|()| violation!("recovery/sets-aside", "setting the log aside read a missing file"))?;
        let kept: Vec<&String> = recovered.files.keys().collect();
        require!(recovered.must_rejoin && kept == ["agent/members"], "recovery/sets-aside", "kept {kept:?}");
        let count = recovered.repairs.len();
        directory.apply(&recovered.repairs[..if is_interrupted { rng.below(count as u64) as usize } else { count }]);
    }
    let info = directory.files.get(INFO).cloned().unwrap_or_default();
    expected.put(INFO, &info[..]);
    let (info, reach) = (String::from_utf8_lossy(&info), format!("entry {} of term {}.", last.index, last.term));
    require!(
        directory.files == expected.files && info.contains(&reach) && !info.contains("earlier"),
        "recovery/sets-aside",
        "the files are {:?}, expected {:?} and a note about {reach} The note is: {info}",
        directory.files.keys(),
        expected.files.keys()
    );
    let recovered = directory.recover()?;
    require!(
        recovered.must_rejoin && recovered.log.last() == Position::START && recovered.warnings.is_empty(),
        "recovery/sets-aside",
        "the next start found {recovered:?}"
    );
    Ok(())
}

/// Writes a `peers.json` that lists only this server, and checks that the server recovers with its surviving log
/// entries. `blank` lists the numbers of the blank segments, which recovery must delete.
fn continue_alone(mut case: Case, blank: &[u64]) -> CheckOutcome {
    list_owner(&mut case.directory);
    let hard_state = &mut case.history.hard_state;
    (hard_state.term.0, hard_state.vote) = (hard_state.term.0 + 1_000_000, None);
    let (recovered, last) = (case.recover()?, case.history.last());
    let removes = |segment: &u64| recovered.repairs.contains(&FileOp::Remove { file: format::name(*segment) });
    let warning =
        format!("entry {} of term {}, and its members are now 1 server (10.0.0.1:8300)", last.index, last.term);
    case.directory.apply(&recovered.repairs);
    let has_file = |segment| case.directory.files.contains_key(&format::name(segment));
    require!(
        recovered.forced == Some(members(1))
            && !recovered.files.contains_key(MARK)
            && recovered.warnings.iter().any(|line| line.contains(&warning))
            && blank.iter().all(removes)
            && case.frames.iter().all(|frame| has_file(frame.segment))
            && !case.directory.files.keys().any(|name| name.starts_with("raft/lost-")),
        "recovery/continues-alone",
        "recovery forced {:?}, warned {:?} and left the files {:?}",
        recovered.forced,
        recovered.warnings,
        case.directory.files.keys()
    );
    Ok(())
}
