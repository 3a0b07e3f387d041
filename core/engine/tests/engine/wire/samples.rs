//! Tests that the log format matches the samples written by released agents.

use lictor_core::file::FileOp;
use lictor_core::id::{Index, PeerId, Term, WriteSeq};
use lictor_core::raft::{Entry, HardState, Payload, Position};
use lictor_core::wal::{Recovered, Recovery, Writer};
use lictor_samples::{assert_same, each_variant, read};

const LOG: &str = include_str!("../../../samples/log-2.txt");

#[test]
fn log_matches_the_version_2_samples() {
    let payloads = each_variant::<Payload>();
    let entries: Vec<Entry> = (1..)
        .zip(&payloads)
        .map(|(index, (_, payload))| Entry { term: Term(3), index: Index(index), payload: payload.clone() })
        .collect();
    let hard_state = HardState { term: Term(3), vote: Some(PeerId(uuid::Uuid::from_u128(9))), commit: Index(1) };
    let mut writer = Writer::new(&Recovered::default());
    let mut segment = Vec::new();
    let mut write = |hard_state, entries: &[Entry]| {
        for op in writer.write(WriteSeq(0), hard_state, None, entries).ops {
            let FileOp::Write { file, offset, bytes } = op else { panic!("{op:?}") };
            assert_eq!(file, "raft/wal-00000000000000000001");
            segment.resize(segment.len().max(offset as usize + bytes.len()), 0);
            segment[offset as usize..][..bytes.len()].copy_from_slice(&bytes);
        }
    };
    write(Some(hard_state), &entries[..1]);
    write(None, &entries[1..]);
    assert_same("version 2 of the log", LOG, [("raft/wal-00000000000000000001".to_owned(), segment)]);

    let mut recovery = Recovery::new();
    for (name, bytes) in read(LOG) {
        recovery.segment(name, &bytes).unwrap();
    }
    let recovered = recovery.finish(None).unwrap();
    assert_eq!((recovered.hard_state, recovered.base, recovered.entries), (hard_state, Position::default(), entries));
}
