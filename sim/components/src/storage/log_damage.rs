//! Tests recovery from deliberately damaged logs. If a crash could have caused the damage, recovery must repair it.
//! Otherwise, recovery must fail with exactly the expected error.

use bytes::Bytes;
use lictor_core::file::FileOp;
use lictor_core::id::{Index, Term, WriteSeq};
use lictor_core::raft::{Entry, Payload, Position};
use lictor_core::recovery::Failure;
use lictor_core::rng::Rng;
use lictor_core::wal::{Problem, Recovery};

use super::directory::{Case, Frame, corrupt};
use super::format::{self, BASE_VERSION, HEADER};
use super::history::command;
use crate::harness::{CheckOutcome, RngExt as _};

const SECTOR: usize = 512;

/// Returns the operator advice that must appear in the error message for `problem`.
fn advice(problem: &Problem) -> &'static str {
    match problem {
        Problem::Version(_) => "Start the version of Lictor that wrote the log",
        Problem::Renamed(_) => "renamed or copied",
        Problem::Missing(_) | Problem::EndsEarly { .. } => "put them back",
        _ => "Check the disk",
    }
}

fn expect(case: &mut Case, segment: u64, offset: usize, problem: Problem) -> CheckOutcome {
    let advice = advice(&problem);
    case.directory.expect(&corrupt(segment, offset, problem), advice)
}

/// Corrupts a segment header or a frame of the log, and checks that recovery reports the damage.
pub(super) fn damage_bytes(rng: &mut Rng, mut case: Case) -> CheckOutcome {
    case.add_snapshot(rng, true);
    let Frame { segment, offset, seq, stable, body, .. } = rng.pick(&case.frames).clone();
    let (oldest, bit) = (case.frames[0].segment, 1_u8 << rng.below(8));
    let first_seq = case.frames[case.frames.partition_point(|frame| frame.segment < segment)].seq;
    let (at, problem) = match rng.below(10) {
        0 => {
            let version = *rng.pick(&[1, 3, 7, 99]);
            case.write(segment, 0, format::header(version, segment, first_seq));
            (8, Problem::Version(version))
        }
        1 => {
            case.write(segment, 0, format::header(BASE_VERSION, segment + 1, first_seq));
            (12, Problem::Renamed(segment + 1))
        }
        2 => {
            case.file(segment)[rng.below(HEADER as u64) as usize] ^= bit;
            (0, Problem::SegmentHeader)
        }
        3 if segment == 1 || segment != oldest => {
            let found = if segment == 1 { 2 } else { first_seq - 1 };
            case.write(segment, 0, format::header(BASE_VERSION, segment, found));
            (20, Problem::Sequence { expected: WriteSeq(first_seq), found: WriteSeq(found) })
        }
        4 => {
            case.file(segment)[offset + rng.below(HEADER as u64) as usize] ^= bit;
            (offset, Problem::FrameHeader)
        }
        5 => {
            let found = *rng.pick(&[seq - 1, seq + 1]);
            case.write(segment, offset, format::frame(segment, offset, found, stable, &body));
            (offset, Problem::Sequence { expected: WriteSeq(seq), found: WriteSeq(found) })
        }
        6 | 7 if oldest > 1 => return damage_first_write(rng, case),
        _ => {
            case.file(segment)[offset + HEADER + rng.below(body.len() as u64) as usize] ^= bit;
            (offset, Problem::Checksum(WriteSeq(seq)))
        }
    };
    expect(&mut case, segment, at, problem)
}

/// Damages the first frame of the oldest remaining segment. That frame carries over the raft state from the deleted
/// segments.
fn damage_first_write(rng: &mut Rng, mut case: Case) -> CheckOutcome {
    let Frame { segment, seq, stable, .. } = case.frames[0];
    if rng.one_in(2) {
        let (hard_state, base, end) = case.changes[0].full;
        let after =
            |index, term| end.map(|end| Position { index: Index(end.index.0 + index), term: Term(end.term.0 + term) });
        let prefaces = [(None, base, end), (hard_state, after(1, 0), end), (hard_state, after(0, 1), end)];
        case.write(
            segment,
            HEADER,
            format::frame(segment, HEADER, seq, stable, &format::body(*rng.pick(&prefaces), &[])),
        );
        return expect(&mut case, segment, HEADER, Problem::Record(WriteSeq(seq)));
    }
    let from = *rng.pick(&[0, HEADER]);
    case.file(segment)[from..].fill(0);
    if segment > 2 && rng.one_in(2) {
        // An earlier segment is still there, so the more likely cause is that the segment in between was moved away.
        case.file(segment - 2).push(1);
        return expect(&mut case, segment, 0, Problem::Missing(format::name(segment - 1)));
    }
    expect(&mut case, segment, from, Problem::FirstWrite)
}

/// Appends a frame that has valid checksums but contradicts the log.
pub(super) fn append_inconsistent(rng: &mut Rng, mut case: Case) -> CheckOutcome {
    case.add_snapshot(rng, false);
    let (last, base, term) = (case.history.last(), case.history.base, case.history.hard_state.term);
    let with_entry = |index, term| format::body((None, None, None), &[Entry { index, term, payload: Payload::Noop }]);
    let (next, choice) = (last.index.next(), rng.below(6));
    let (body, problem) = match choice {
        0 => (with_entry(next, term.next()), Problem::EntryTerm { index: next, found: term.next(), other: term }),
        1 => (with_entry(next.next(), term), Problem::EntryIndex { last: last.index, found: next.next() }),
        2 => (with_entry(base.index, term), Problem::EntryIndex { last: base.index, found: base.index }),
        3 => {
            let found = last.term.prev();
            (with_entry(next, found), Problem::EntryTerm { index: next, found, other: last.term })
        }
        4 if base != Position::START => {
            let older = [Position { term: term.next(), ..base }, Position { index: next, term: base.term.prev() }];
            let found = *rng.pick(&older);
            (format::body((None, Some(found), None), &[]), Problem::Base { last: base, found })
        }
        _ => {
            let body = rng.pick(&[&[0_u8, 0, 0, 254][..], &[2, 0, 0, 255], &[0, 0, 0, 1, 255]]).to_vec();
            (body, Problem::Record(WriteSeq(case.last().seq + 1)))
        }
    };
    let frame = case.append(false, 0, body);
    // A later frame could still raise the hard state's term, so that problem is found only at the end of the log.
    expect(&mut case, frame.segment, if choice == 0 { frame.end } else { frame.offset }, problem)
}

/// Erases a durable write from the log, and checks that recovery reports the loss. Recovery can detect the loss because
/// later data proves that the write was durable.
pub(super) fn lose_write(rng: &mut Rng, mut case: Case) -> CheckOutcome {
    case.add_snapshot(rng, true);
    let (lost, last) = (rng.pick(&case.frames).clone(), case.last());
    let proves = |frame: &&Frame| frame.stable >= lost.seq && frame.segment <= lost.segment + 1;
    if let Some(proof) = case.frames.iter().find(proves).filter(|_| lost.offset > HEADER).cloned() {
        case.file(lost.segment)[lost.offset..lost.end].fill(0);
        let (missing, file, offset) = (WriteSeq(lost.seq), format::name(proof.segment), proof.offset as u64);
        return expect(&mut case, lost.segment, lost.offset, Problem::Lost { missing, file, offset });
    }
    if rng.one_in(4) {
        return misname(rng, &case);
    }
    // The second of these segments exists only if the first one once had a durable write.
    case.file(last.segment + 1).resize(64, 0);
    case.file(last.segment + 2).resize(64, rng.below(2) as u8);
    let problem = Problem::EndsEarly { missing: WriteSeq(last.seq + 1), later: format::name(last.segment + 2) };
    expect(&mut case, last.segment, last.end, problem)
}

/// Checks that log recovery rejects a segment whose file name is malformed or skips a number.
fn misname(rng: &mut Rng, case: &Case) -> CheckOutcome {
    let first = case.frames[0].segment;
    let (name, mut recovery) = (format::name(first), Recovery::new());
    let (next, problem) = match rng.below(3) {
        0 => (format::name(first + 2), Problem::Missing(format::name(first + 1))),
        1 => (format!("{name}0"), Problem::Name),
        _ => (name.replacen('0', "+", 1), Problem::Name),
    };
    let found = recovery.segment(&name, &case.directory.files[&name]).and_then(|()| recovery.segment(&next, &[]));
    require!(
        found.as_ref().is_err_and(|found| found.file == next && found.problem == problem),
        "recovery/reports-damage",
        "reading {next} after {name} returned {found:?}, expected {problem:?}"
    );
    Ok(())
}

/// Returns the file writes that recovery is expected to issue at the end of the log. Recovery must rewrite every frame
/// whose durability is not confirmed by a later frame.
fn rewrites(case: &Case) -> Vec<FileOp> {
    let segments = case.frames.chunk_by(|one, other| one.segment == other.segment);
    let rewrite = |frames: &[Frame]| {
        let last = frames.last().filter(|last| last.seq > case.last().stable)?;
        let first = frames.iter().find(|frame| frame.seq > last.stable)?;
        let (file, from) = (format::name(last.segment), if first.offset == HEADER { 0 } else { first.offset });
        let bytes = Bytes::copy_from_slice(&case.directory.files[&file][from..last.end]);
        Some(FileOp::Write { file, offset: from as u64, bytes })
    };
    segments.filter_map(rewrite).collect()
}

/// Simulates a crash during a group of log writes. The first write of the group is left incomplete.
pub(super) fn crash(rng: &mut Rng, mut case: Case) -> CheckOutcome {
    case.add_snapshot(rng, true);
    let (last, rewrites, rolls) = (case.last(), rewrites(&case), rng.one_in(3));
    if rng.one_in(6) {
        // One flipped bit in the blank space after the log is tolerated, but two are not.
        let bits = *rng.pick(&[1, 3]);
        case.write(last.segment, last.end, [vec![0; HEADER - 1], vec![bits]].concat());
        if bits == 3 {
            return expect(&mut case, last.segment, last.end, Problem::FrameHeader);
        }
    } else {
        let entry = case.history.clone().append(command(3 * SECTOR));
        let body = format::body((None, None, None), &[entry]);
        let torn = case.append(rolls, last.seq, body.clone());
        for _ in 0..rng.below(3) {
            case.append(false, last.seq, body.clone());
        }
        let (file, second) = (case.file(torn.segment), (torn.offset + 1).next_multiple_of(SECTOR));
        let (start, sector) = (if rolls { 0 } else { torn.offset }, second + SECTOR * rng.below(3) as usize);
        match rng.below(4) {
            0 => file[start..second].fill(0),
            1 => file[start..].fill(0),
            2 => file.truncate(sector),
            _ => file.iter_mut().skip(sector).take(SECTOR).for_each(|byte| *byte = 0),
        }
    }
    let mut expected = Vec::new();
    if let Some(at) = case.file(last.segment)[last.end..].iter().rposition(|byte| *byte != 0) {
        let bytes = vec![0; at + 1].into();
        expected.push(FileOp::Write { file: format::name(last.segment), offset: last.end as u64, bytes });
    }
    let next = format::name(last.segment + 1);
    if case.directory.files.get(&next).is_some_and(|file| file.iter().any(|byte| *byte != 0)) {
        expected.push(FileOp::Remove { file: next });
    }
    expected.extend(rewrites);
    let recovered = case.recover()?;
    let found = (recovered.log.end.extent(), recovered.repairs);
    let expected = (case.extent(&last), expected);
    require!(found == expected, "recovery/repairs", "recovery found {found:?}, expected {expected:?}");
    Ok(())
}

/// Deletes all log segments and keeps only a snapshot. Recovery must fail, because the snapshot does not contain the
/// server's vote.
pub(super) fn remove_log(rng: &mut Rng, mut case: Case) -> CheckOutcome {
    case.add_snapshot(rng, false);
    case.directory.files.retain(|name, _| !name.starts_with("raft/wal-"));
    if rng.one_in(2) {
        case.directory.files.values_mut().for_each(Vec::clear);
    }
    case.directory.expect(&Failure::NoLog, "put them back")
}
