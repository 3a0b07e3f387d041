//! Tests of the log's recovery from complete, torn and damaged segments.

use std::collections::BTreeMap;

use super::*;
use crate::disk::wal::{Options, Writer, segment_name};
use crate::id::Term;
use crate::raft::HardState;

type Files = BTreeMap<FileName, Vec<u8>>;

fn recover_in_blocks(files: &Files, block_bytes: usize) -> Result<Recovered, Corrupt> {
    let mut recovery = Recovery::new();
    for (name, bytes) in files {
        bytes.chunks(block_bytes).try_for_each(|block| recovery.feed(name, block))?;
        recovery.end_segment(name)?;
    }
    recovery.finish(None)
}

/// Recovers the log, and checks that the result does not depend on the size of the blocks that are read.
fn recover(files: &Files) -> Result<Recovered, Corrupt> {
    let whole = recover_in_blocks(files, usize::MAX);
    for block_bytes in [1, 31, 512] {
        assert_eq!(format!("{:?}", recover_in_blocks(files, block_bytes)), format!("{whole:?}"), "{block_bytes}");
    }
    whole
}

fn problem(files: &Files) -> Corrupt {
    recover(files).expect_err("the damage must be found")
}

fn apply(files: &mut Files, ops: &[FileOp]) {
    for op in ops {
        match op {
            FileOp::Write { file, offset, bytes } => {
                let file = files.entry(file.clone()).or_default();
                let at = *offset as usize;
                file.resize(file.len().max(at + bytes.len()), 0);
                file[at..at + bytes.len()].copy_from_slice(bytes);
            }
            FileOp::Truncate { file, size } => files.get_mut(file).unwrap().truncate(*size as usize),
            FileOp::Remove { file } => drop(files.remove(file)),
            FileOp::Rename { .. } => panic!("the log renames nothing"),
        }
    }
}

fn hard_state(term: u64, commit: u64) -> Option<HardState> {
    Some(HardState { term: Term(term), vote: None, commit: Index(commit) })
}

fn entry(index: u64, term: u64, bytes: usize) -> Entry {
    Entry { index: Index(index), term: Term(term), payload: Payload::Command(vec![7; bytes].into()) }
}

/// Builds a log with `stable.len()` frames. Frame `i` records `stable[i]` as the sequence number of the last
/// durable write. Each frame has one entry of 300 bytes, so three frames fit in a segment.
fn log(stable: &[u64]) -> (Files, Vec<(FileName, usize)>) {
    let mut files = Files::new();
    let mut places = Vec::new();
    let mut writer = Writer::with_options(&Recovered::default(), Options { segment_bytes: 1200, ..Options::default() });
    for (index, stable) in (1..).zip(stable) {
        let write = writer.write(WriteSeq(*stable), hard_state(1, 0), None, &[entry(index, 1, 300)]);
        apply(&mut files, &write.ops);
        let Some(FileOp::Write { file, offset, .. }) = write.ops.first() else { panic!("nothing is written") };
        places.push((file.clone(), (*offset as usize).max(HEADER_BYTES)));
    }
    (files, places)
}

/// Makes a frame look as if its header had not reached the disk.
fn drop_header(files: &mut Files, (file, offset): &(FileName, usize)) {
    files.get_mut(file).unwrap()[*offset..offset + HEADER_BYTES].fill(0);
}

#[test]
fn empty_log_recovers_as_new() {
    for files in [Files::new(), Files::from([(segment_name(1), Vec::new())])] {
        let recovered = recover(&files).unwrap();
        assert!(recovered.entries.is_empty() && recovered.repairs.is_empty());
        assert_eq!(Writer::new(&recovered).last_seq(), WriteSeq(0));
    }
    let reserved = Files::from([(segment_name(1), vec![0; 4096])]);
    assert_eq!(recover(&reserved).unwrap().end.current.reserved, 4096);
}

#[test]
fn flipped_bit_after_the_last_write_is_repaired() {
    let (mut files, _) = log(&[0, 1]);
    let file = files.get_mut(&segment_name(1)).unwrap();
    let end = format::aligned(file.len());
    file.resize(end + HEADER_BYTES, 0);
    let sound = files.clone();
    files.get_mut(&segment_name(1)).unwrap()[end + 19] = 4;
    let recovered = recover(&files).unwrap();
    assert_eq!(recovered.entries.len(), 2);
    apply(&mut files, &recovered.repairs);
    assert_eq!(files, sound);
}

#[test]
fn gap_before_durable_write_is_a_loss() {
    let (mut files, places) = log(&[0, 1, 2]);
    drop_header(&mut files, &places[1]);
    let corrupt = problem(&files);
    assert_eq!((corrupt.file.as_str(), corrupt.offset), (places[1].0.as_str(), places[1].1 as u64));
    let lost = Problem::Lost { missing: WriteSeq(2), file: places[2].0.clone(), offset: places[2].1 as u64 };
    assert_eq!(corrupt.problem, lost);
}

#[test]
fn unfinished_group_is_overwritten() {
    let (mut files, places) = log(&[0, 1, 1]);
    drop_header(&mut files, &places[1]);
    let length = files[&segment_name(1)].len();
    let recovered = recover(&files).unwrap();
    assert_eq!(recovered.entries, [entry(1, 1, 300)]);
    let FileOp::Write { file, offset, .. } = &recovered.repairs[0] else { panic!("{:?}", recovered.repairs[0]) };
    assert_eq!((file, *offset), (&places[1].0, places[1].1 as u64));
    apply(&mut files, &recovered.repairs);
    let log = &files[&segment_name(1)];
    assert!(log.len() == length && format::is_zero(&log[places[1].1..]));
}

#[test]
fn loss_is_proven_across_segments() {
    let (mut files, places) = log(&[0, 1, 1, 3]);
    assert_eq!(places[3].0, segment_name(2));
    drop_header(&mut files, &places[2]);
    assert!(matches!(problem(&files).problem, Problem::Lost { missing: WriteSeq(3), .. }));

    let (mut files, places) = log(&[0, 1, 1, 1, 1]);
    drop_header(&mut files, &places[2]);
    let recovered = recover(&files).unwrap();
    assert_eq!(recovered.entries.len(), 2);
    assert!(recovered.repairs.contains(&FileOp::Remove { file: segment_name(2) }));
}

#[test]
fn unproven_writes_are_rewritten() {
    let (files, places) = log(&[0, 1, 1, 2, 3]);
    let repairs = recover(&files).unwrap().repairs;
    let from = places[3].1 - HEADER_BYTES;
    let bytes = Bytes::copy_from_slice(&files[&segment_name(2)][from..]);
    assert_eq!(repairs, [FileOp::Write { file: segment_name(2), offset: 0, bytes }], "writes 4 and 5");

    let (files, places) = log(&[0, 1, 1, 2]);
    let repairs = recover(&files).unwrap().repairs;
    let offsets: Vec<_> = repairs.iter().map(|op| (op.file().as_str(), offset_of(op))).collect();
    // Write 2 is rewritten too, because the proof of its durability is in a later segment.
    assert_eq!(offsets, [(segment_name(1).as_str(), places[1].1 as u64), (segment_name(2).as_str(), 0)]);
}

fn offset_of(op: &FileOp) -> u64 {
    let FileOp::Write { offset, .. } = op else { panic!("not a write: {op:?}") };
    *offset
}

#[test]
fn missing_segment_is_named() {
    let (files, _) = log(&[0, 1, 2, 3, 4, 5, 6, 7]);
    assert_eq!(files.len(), 3);
    for missing in [1, 2] {
        let mut files = files.clone();
        files.remove(&segment_name(missing));
        let corrupt = problem(&files);
        assert_eq!(corrupt.file, segment_name(missing + 1));
        assert_eq!(corrupt.problem, Problem::Missing(segment_name(missing)));
    }
    for blank in [1, 2] {
        let mut files = files.clone();
        files.get_mut(&segment_name(blank)).unwrap().fill(0);
        assert!(matches!(problem(&files).problem, Problem::EndsEarly { .. }), "segment {blank}");
    }
}

#[test]
fn foreign_and_newer_files_are_rejected() {
    let (files, _) = log(&[0, 1, 2, 3]);
    let renamed = Files::from([(segment_name(1), files[&segment_name(2)].clone())]);
    assert_eq!(problem(&renamed).problem, Problem::Renamed(2));
    let mut newer = files;
    SegmentHeader { version: 99, number: 1, first_seq: WriteSeq(1) }
        .encode(&mut newer.get_mut(&segment_name(1)).unwrap()[..HEADER_BYTES]);
    assert_eq!(problem(&newer).problem, Problem::Version(99));
    assert!(!problem(&newer).to_string().contains("damaged"), "a newer release's log is intact");
    assert_eq!(Recovery::new().segment("raft/notes", b"").unwrap_err().problem, Problem::Name);
}

#[test]
fn error_message_includes_location_and_advice() {
    let (mut files, places) = log(&[0, 1, 2]);
    files.get_mut(&segment_name(1)).unwrap()[places[1].1 + 100] ^= 4;
    let text = problem(&files).to_string();
    let place = format!("raft/wal-00000000000000000001, byte {}", places[1].1);
    for part in [place.as_str(), "checksum of log frame 2", "Nothing was changed", "move the whole data directory away"]
    {
        assert!(text.contains(part), "{part:?} is not in {text:?}");
    }
}

#[test]
fn inconsistent_log_is_rejected() {
    let refused = |writes: &[(Option<HardState>, Vec<Entry>)]| {
        let mut files = Files::new();
        let mut writer = Writer::new(&Recovered::default());
        for (hard_state, entries) in writes {
            let stable = writer.last_seq();
            apply(&mut files, &writer.write(stable, *hard_state, None, entries).ops);
        }
        problem(&files).problem
    };
    let gap = refused(&[(hard_state(1, 0), vec![entry(1, 1, 3)]), (None, vec![entry(3, 1, 3)])]);
    assert_eq!(gap, Problem::EntryIndex { last: Index(1), found: Index(3) });
    let zero = refused(&[(hard_state(1, 0), vec![entry(0, 1, 3)])]);
    assert_eq!(zero, Problem::EntryIndex { last: Index(0), found: Index(0) });
    let falling = refused(&[(hard_state(2, 0), vec![entry(1, 2, 3), entry(2, 1, 3)])]);
    assert_eq!(falling, Problem::EntryTerm { index: Index(2), found: Term(1), other: Term(2) });
    let unseen = refused(&[(hard_state(1, 0), vec![entry(1, 2, 3)])]);
    assert_eq!(unseen, Problem::EntryTerm { index: Index(1), found: Term(2), other: Term(1) });
}

#[test]
fn long_segment_needs_the_memory_of_a_few_frames() {
    let mut files = Files::new();
    let mut writer = Writer::new(&Recovered::default());
    for index in 1..=100 {
        let write = writer.write(writer.last_seq(), hard_state(1, index - 1), None, &[entry(index, 1, 10_000)]);
        apply(&mut files, &write.ops);
    }
    let name = segment_name(1);
    files.get_mut(&name).unwrap().resize(4 << 20, 0);

    let mut recovery = Recovery::new();
    let mut applied = Vec::new();
    for block in files[&name].chunks(4096) {
        recovery.feed(&name, block).unwrap();
        recovery.hand_over(0, |entry| {
            applied.push(entry.clone());
            true
        });
        assert!(recovery.window.held_bytes() < 50_000 && recovery.uncovered_bytes < 20_000);
    }
    recovery.end_segment(&name).unwrap();

    let committed: Vec<_> = (1..100).map(|index| entry(index, 1, 10_000)).collect();
    assert_eq!(applied, committed);
    assert_eq!(recovery.finish(None).unwrap().entries.last(), Some(&entry(100, 1, 10_000)));
}

#[test]
fn commit_is_clamped_to_log() {
    let mut files = Files::new();
    let mut writer = Writer::new(&Recovered::default());
    apply(&mut files, &writer.write(WriteSeq(0), hard_state(1, 9), None, &[entry(1, 1, 3)]).ops);
    assert_eq!(recover(&files).unwrap().hard_state.commit, Index(1));
}
