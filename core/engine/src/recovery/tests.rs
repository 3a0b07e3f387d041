//! Tests of a log that has lost its tail: how the loss is detected, and how the server and its operator recover.

use std::collections::BTreeMap;
use std::convert::Infallible;

use super::*;
use crate::disk::wal::{Writer, segment_name};
use crate::id::{Index, Term};
use crate::raft::HardState;
use crate::time::Instant;

/// A directory in memory, for all tests of this crate.
impl Files for BTreeMap<FileName, Vec<u8>> {
    type Error = Infallible;

    fn names(&mut self) -> Result<Vec<FileName>, Infallible> {
        Ok(self.keys().cloned().collect())
    }

    fn read(&mut self, name: &str, take: &mut dyn FnMut(&[u8])) -> Result<(), Infallible> {
        take(&self[name]);
        Ok(())
    }
}

#[derive(Clone, Default)]
struct Disk(BTreeMap<String, Vec<u8>>);

impl Disk {
    fn apply(&mut self, ops: &[FileOp]) {
        for op in ops {
            match op {
                FileOp::Write { file, offset, bytes } => {
                    let (file, at) = (self.0.entry(file.clone()).or_default(), *offset as usize);
                    file.resize(file.len().max(at + bytes.len()), 0);
                    file[at..at + bytes.len()].copy_from_slice(bytes);
                }
                FileOp::Truncate { file, size } => self.0.get_mut(file).unwrap().truncate(*size as usize),
                FileOp::Remove { file } => drop(self.0.remove(file)),
                FileOp::Rename { file, to } => {
                    let bytes = self.0.remove(file).expect("the file to rename exists");
                    self.0.insert(to.clone(), bytes);
                }
            }
        }
    }

    fn restart(&mut self) -> Result<Recovered, Failure<Infallible>> {
        let recovered = recover(&mut self.0, None, usize::MAX)?;
        self.apply(&recovered.repairs);
        Ok(recovered)
    }
}

/// Builds a disk with twelve durable log entries, about three per segment. Like a real agent, this function also writes
/// the log mark, the file that records where the log ends.
fn disk(has_peers: bool) -> (Disk, Vec<usize>) {
    let options = wal::Options { segment_bytes: 16 << 10, first_quantum: 4 << 10, ..wal::Options::default() };
    let (mut disk, mut frames) = (Disk::default(), Vec::new());
    let mut writer = Writer::with_options(&wal::Recovered::default(), options);
    for index in 1..=12 {
        let entry = Entry { index: Index(index), term: Term(1), payload: Payload::Command(vec![7; 3000].into()) };
        let hard_state = HardState { term: Term(1), ..HardState::default() };
        let write = writer.write(writer.last_seq(), Some(hard_state), None, &[entry]);
        disk.apply(&write.ops);
        let FileOp::Write { offset, .. } = &write.ops[0] else { panic!("an append") };
        frames.push(usize::try_from(*offset).unwrap());
        while let Some((file, size)) = writer.poll_reserve(Instant::ZERO) {
            disk.0.entry(file.clone()).or_default().resize(usize::try_from(size).unwrap(), 0);
            writer.handle_reserved(Instant::ZERO, &file, size, true);
        }
        if let Some(extent) = writer.poll_extent(writer.last_seq()) {
            let mark = state_file::seal(&LogMark { extent, has_peers });
            disk.0.insert(format!("{FOLDER}{LOG_MARK}"), mark);
        }
    }
    (disk, frames)
}

/// Returns the name of the last segment with data. The next segment may already be preallocated.
fn last_segment(disk: &Disk) -> String {
    let is_filled =
        |(name, bytes): &(&String, &Vec<u8>)| name.starts_with("raft/wal-") && bytes.iter().any(|b| *b != 0);
    disk.0.iter().rfind(is_filled).expect("a log").0.clone()
}

#[test]
fn intact_log_is_accepted_despite_crash_debris_after_its_end() {
    let (mut disk, _) = disk(true);
    assert_eq!(disk.clone().restart().unwrap().log.entries.len(), 12);
    // Append the header of a frame whose body was never written.
    let (mut later, name) = (disk.clone(), last_segment(&disk));
    let end = disk.0[&name].iter().rposition(|byte| *byte != 0).unwrap() + 1;
    let header = disk.0[&segment_name(1)][32..64].to_vec();
    later.0.get_mut(&name).unwrap()[end.next_multiple_of(512)..][..32].copy_from_slice(&header);
    for disk in [&mut disk, &mut later] {
        for _ in 0..3 {
            assert_eq!(disk.restart().expect("nothing is lost").log.entries.len(), 12);
        }
    }
}

#[test]
fn lost_tail_is_detected_whether_deleted_or_truncated() {
    let (disk, frames) = disk(true);
    let last = last_segment(&disk);
    let mut deleted = disk.clone();
    deleted.0.remove(&last);
    let mut emptied = disk.clone();
    emptied.0.get_mut(&last).unwrap().clear();
    let mut cut = disk.clone();
    cut.0.get_mut(&last).unwrap().truncate(*frames.last().unwrap());
    let mut gone = disk;
    gone.0.retain(|name, _| !name.starts_with("raft/"));
    for mut disk in [deleted, emptied, cut, gone] {
        let failure = disk.restart().expect_err("the end of the log is missing");
        assert!(failure.can_rejoin(), "{failure}");
        let text = failure.to_string();
        assert!(text.contains("lost its most recent entries") && text.contains("Nothing was changed"), "{text}");
    }
}

#[test]
fn single_server_does_not_rejoin_automatically() {
    let (mut disk, frames) = disk(false);
    let last = last_segment(&disk);
    disk.0.get_mut(&last).unwrap().truncate(*frames.last().unwrap());
    assert!(!disk.restart().unwrap_err().can_rejoin());
    disk.0.remove("agent/log");
    assert!(!disk.restart().expect("the operator's override allows recovery").log.entries.is_empty());
}

#[test]
fn remainder_is_set_aside_and_the_server_must_rejoin() {
    let (mut disk, _) = disk(true);
    disk.0.insert("agent/founding".into(), vec![1]);
    disk.0.insert("agent/services/web".into(), vec![2]);
    for _ in 0..2 {
        disk.0.remove(&last_segment(&disk));
        let recovered = set_log_aside(&mut disk.0).unwrap();
        assert!(recovered.must_rejoin && recovered.log.entries.is_empty());
        assert_eq!(recovered.files.keys().collect::<Vec<_>>(), ["agent/services/web"]);
        disk.apply(&recovered.repairs);
        let again = disk.restart().expect("it starts as a new server");
        assert!(again.must_rejoin && again.log.end.extent().seq == WriteSeq(0) && again.warnings.is_empty());
        assert!(!disk.0.contains_key("agent/founding") && disk.0.keys().any(|name| name.starts_with("raft/lost-wal-")));
        // The server rejoins and gets a new log, which it loses in the next iteration.
        let (second, _) = self::disk(true);
        disk.0.extend(second.0);
    }
}

/// Keeps the first `left` percent of the log's used bytes, and overwrites the rest with zeros.
fn zero_end(disk: &mut Disk, left: usize) {
    let used = |bytes: &Vec<u8>| bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let mut segments: Vec<_> = disk.0.iter_mut().filter(|(name, _)| name.starts_with("raft/wal-")).collect();
    let total: usize = segments.iter().map(|(_, bytes)| used(bytes)).sum();
    // Disks lose whole sectors.
    let mut left = (total * left / 100).next_multiple_of(512);
    for (_, bytes) in &mut segments {
        let (used, from) = (used(bytes), left.min(bytes.len()));
        left = left.saturating_sub(used);
        bytes[from..].fill(0);
    }
}

#[test]
fn zeroed_tail_is_detected_at_any_offset() {
    let (disk, _) = disk(true);
    let count = disk.0.keys().filter(|name| name.starts_with("raft/wal-")).count();
    assert!(count > 3, "{count} segments");
    for left in 0..100 {
        let mut disk = disk.clone();
        zero_end(&mut disk, left);
        let failure = disk.restart().expect_err("the end of the log is missing");
        assert!(failure.can_rejoin(), "{left} %: {failure}");
    }
}

#[test]
fn unreadable_mark_fails_recovery() {
    for (has_peers, damage) in [(true, 0), (false, 0), (true, 9)] {
        let (mut disk, _) = disk(has_peers);
        let members = (1..=3).map(|n| (PeerId::numbered(n), format!("10.1.0.{n}:8300").parse().unwrap()));
        if has_peers {
            let meta = crate::raft::SnapshotMeta {
                position: Position { index: Index(1), term: Term(1) },
                configuration: Configuration::new(members),
                configuration_index: Index(1),
            };
            let mut store = crate::state::store::Store::default();
            store.note_applied(Index(1));
            let mut encoder = crate::state::snapshot::Encoder::new(&meta, store, 1 << 20);
            let bytes = std::iter::from_fn(|| encoder.next_piece()).flatten().collect();
            disk.0.insert(snapshot::file_name(meta.position), bytes);
        }
        assert_eq!(disk.clone().restart().expect("the undamaged disk recovers").log.last().index, Index(12));
        let mark = disk.0.get_mut("agent/log").unwrap();
        // Zero the mark, or give it the version of a later release.
        if damage == 0 {
            mark.fill(0);
        } else {
            mark[4] = damage;
        }
        let failure = disk.restart().expect_err("an unreadable log mark prevents recovery");
        assert_eq!(failure.can_rejoin(), has_peers && damage == 0);
        let text = failure.to_string();
        assert!(text.contains("agent/log") && text.contains("entry 12 of term 1"), "{text}");
        disk.0.remove("agent/log");
        assert_eq!(disk.restart().expect("the operator's override allows recovery").log.last().index, Index(12));
    }
}

/// Writes a `peers.json` that lists only the server `id`, with an arbitrary address.
fn write_peers_json(disk: &mut Disk, id: PeerId) {
    let text = format!("[{{\"id\": \"{}\", \"address\": \"10.1.0.1:8300\"}}]", id.0);
    disk.0.insert(PEERS.to_owned(), text.into_bytes());
}

#[test]
fn operator_can_continue_from_the_remainder_of_the_log() {
    let (mut disk, _) = disk(true);
    zero_end(&mut disk, 60);
    let Failure::LogLost { last, .. } = disk.restart().unwrap_err() else { panic!("expected `Failure::LogLost`") };
    assert!(last.index > Index(3) && last.index < Index(12), "{last}");
    let (old, new) = (PeerId::numbered(1), PeerId::numbered(9));

    // Case 1: the server refused to start, and still has its old ID.
    let mut refused = disk.clone();
    write_peers_json(&mut refused, old);
    assert!(recover(&mut refused.0, Some(new), usize::MAX).is_err(), "peers.json names another server");
    let recovered = recover(&mut refused.0, Some(old), usize::MAX).expect("the operator's override allows recovery");
    assert_eq!((recovered.log.last(), recovered.forced.unwrap().voters().collect()), (last, vec![old]));

    // Case 2: the server set its log aside and has a new ID. The repairs may be interrupted at any point.
    let count = set_log_aside(&mut disk.0).unwrap().repairs.len();
    for (first, second) in (0..=count).flat_map(|first| [(first, 0), (first, 3), (first, 99)]) {
        let mut disk = disk.clone();
        let repairs = set_log_aside(&mut disk.0).unwrap().repairs;
        disk.apply(&repairs[..first]);
        if recover(&mut disk.0, None, usize::MAX).is_err() {
            let repairs = set_log_aside(&mut disk.0).unwrap().repairs;
            disk.apply(&repairs);
        }
        let info = String::from_utf8(disk.0["raft/lost-info"].clone()).unwrap();
        assert!(info.contains(&format!("up to entry {} of term 1", last.index)), "{first} of {count}: {info}");
        assert!(disk.restart().unwrap().must_rejoin);
        // The agent preallocates a segment for a new log.
        disk.0.insert(segment_name(1), vec![0; 4096]);
        write_peers_json(&mut disk, new);
        let repairs = recover(&mut disk.0, Some(new), usize::MAX).unwrap().repairs;
        disk.apply(&repairs[..second.min(repairs.len())]);
        let recovered = recover(&mut disk.0, Some(new), usize::MAX).unwrap();
        assert_eq!(recovered.log.last(), last);
        assert!(recovered.log.hard_state.term > Term(1000), "recovery skips terms that other leaders may have used");
        assert_eq!(recovered.forced.unwrap().voters().collect::<Vec<_>>(), [new]);
        assert!(!recovered.files.contains_key("agent/log"), "the outdated log mark is removed");
    }
}

#[test]
fn server_without_a_log_ignores_peers_json() {
    let (mut disk, _) = disk(true);
    zero_end(&mut disk, 60);
    let repairs = set_log_aside(&mut disk.0).unwrap().repairs;
    disk.apply(&repairs);
    write_peers_json(&mut disk, PeerId::numbered(2));
    let recovered = recover(&mut disk.0, Some(PeerId::numbered(9)), usize::MAX).unwrap();
    assert!(recovered.forced.is_none() && recovered.must_rejoin, "a server without a log must rejoin");
    assert!(recovered.warnings[0].contains("has lost its log"), "{:?}", recovered.warnings);
    disk.apply(&recovered.repairs);
    assert!(!disk.0.contains_key(PEERS));
    // A bare address cannot be resolved, because the IDs of the old members were lost with the log.
    disk.0.insert(PEERS.to_owned(), br#"["10.1.0.1:8300"]"#.to_vec());
    let refusal = recover(&mut disk.0, Some(PeerId::numbered(9)), usize::MAX).unwrap_err().to_string();
    assert!(refusal.contains("use the format with IDs"), "{refusal}");
}

#[test]
fn required_protocol_is_derived_from_commands_if_the_header_is_outdated() {
    let mut disk = Disk::default();
    let mut writer = Writer::with_options(&wal::Recovered::default(), wal::Options::default());
    let command = Command::Upgrade { to: Protocol::V8 };
    let entry = Entry { index: Index(1), term: Term(1), payload: Payload::Command(command.encode().0) };
    let write =
        writer.write(writer.last_seq(), Some(HardState { term: Term(1), ..HardState::default() }), None, &[entry]);
    disk.apply(&write.ops);
    let recovered = disk.restart().unwrap();
    assert_eq!(recovered.log.protocol(), Protocol::V7, "no segment records a newer protocol");
    assert_eq!(recovered.protocol(), Protocol::V8);
}
