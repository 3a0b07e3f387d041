//! Tests of snapshots with full disks, unresponsive peers and invalid data.

use bytes::Bytes;

use super::{Agent, Driver, config, heartbeat};
use crate::api::{self, Consistency, ReadOptions, Response, kv};
use crate::config::{Config, Snapshots};
use crate::disk::state_file;
use crate::id::{Index, PeerId, Round, Term};
use crate::io::{FileOp, Input, JobOutcome};
use crate::peers::rpc::Body;
use crate::peers::wire;
use crate::raft::{Configuration, Entry, MessageKind, Payload, Piece, Position, SnapshotMeta};
use crate::recovery;
use crate::state::snapshot::{self, Decoder, Encoder};
use crate::state::store::{self, Command, Store};
use crate::time::Duration;

/// Starts the first of `servers` servers. The file tasks of its snapshots complete only when the test finishes them.
fn start(servers: u64) -> Driver {
    let snapshots = Snapshots { entries: 10, trailing_entries: 0, piece_bytes: 100, ..Snapshots::default() };
    let mut server = Driver::new(Config { snapshots, ..config(servers) });
    server.holds_job = |job| job.ops.iter().any(|op| !op.file().starts_with(state_file::FOLDER));
    server
}

impl Driver {
    fn receive(&mut self, term: u64, kind: MessageKind) {
        self.receive_from(2, term, kind);
    }

    fn receive_from(&mut self, from: u64, term: u64, kind: MessageKind) {
        self.hear_raft(from, term, kind);
        self.settle();
    }

    /// Returns the raft messages that the server has sent.
    fn sent_raft(&self) -> impl DoubleEndedIterator<Item = &MessageKind> {
        self.sent.iter().filter_map(|envelope| match &envelope.body {
            Body::Raft(message) => Some(&message.kind),
            _ => None,
        })
    }

    fn receive_chunks(&mut self, at: Position, pieces: &[Bytes]) {
        self.receive_first_chunks(2, at, pieces, pieces.len());
    }

    /// Delivers the first `count` chunks of a snapshot to the server, as if the leader of `term` had sent them.
    fn receive_first_chunks(&mut self, term: u64, at: Position, pieces: &[Bytes], count: usize) {
        for (number, bytes) in (0..).zip(&pieces[..count]) {
            let last = usize::try_from(number).unwrap() + 1 == pieces.len();
            let piece = Piece { transfer: at.index.0, snapshot: at, number, last, bytes: bytes.clone() };
            self.receive(term, MessageKind::Piece(piece));
        }
    }

    fn put_number(&mut self, key: u64) {
        self.put_bytes(key, 60);
    }

    fn put_bytes(&mut self, key: u64, bytes: usize) {
        let key = key.to_string().into();
        self.call(kv::Request::Put { key, value: vec![7; bytes].into(), flags: 0, mode: kv::PutMode::Set });
    }

    /// Completes the next disk job with `outcome`. Then asserts that all snapshot files are valid, apart from temporary
    /// ones.
    fn finish_job(&mut self, outcome: JobOutcome) {
        let job = self.jobs.pop_front().expect("there is a job");
        self.complete(&job, outcome);
        for (name, bytes) in &self.files {
            if let Some(position) = snapshot::position_of(name) {
                let mut decoder = Decoder::new();
                decoder.feed(bytes).unwrap_or_else(|damaged| panic!("{name}: {damaged}"));
                assert_eq!(decoder.finish().unwrap().meta.position, position);
            }
        }
        self.settle();
    }

    fn finish_all_jobs(&mut self) {
        while !self.jobs.is_empty() {
            self.finish_job(JobOutcome::Done);
        }
    }

    /// Elects this server if necessary, and then runs it for `seconds`. Only the second server replies during that
    /// time.
    fn lead(&mut self, seconds: u64) {
        if !self.agent.raft().is_leader() {
            self.reach_election_timeout();
            self.settle();
            self.receive(2, MessageKind::PreVoteReply { granted: true });
            self.receive(2, MessageKind::VoteReply { granted: true });
        }
        for _ in 0..seconds * 10 {
            self.now = self.now + Duration::from_millis(100);
            let matched = self.agent.raft().log().last().index;
            self.receive(2, MessageKind::Appended { matched });
            self.finish_all_jobs();
        }
        assert!(self.agent.raft().is_leader());
    }

    fn is_writing(&self, file: &str) -> bool {
        self.jobs.iter().flat_map(|job| &job.ops).any(|op| matches!(op, FileOp::Write { file: at, .. } if at == file))
    }

    fn snapshots(&self) -> Vec<Position> {
        self.files.keys().filter_map(|name| snapshot::position_of(name)).collect()
    }

    /// Writes keys until a snapshot starts. Returns the last key.
    fn write_until_snapshot(&mut self, mut key: u64) -> u64 {
        while !self.is_writing(snapshot::UNFINISHED) {
            key += 1;
            assert!(key < 1000, "no snapshot was started");
            self.put_number(key);
        }
        key
    }
}

impl recovery::Files for Driver {
    type Error = std::convert::Infallible;

    fn names(&mut self) -> Result<Vec<String>, Self::Error> {
        Ok(self.files.keys().cloned().collect())
    }

    fn read(&mut self, name: &str, take: &mut dyn FnMut(&[u8])) -> Result<(), Self::Error> {
        self.files[name].chunks(1000).for_each(take);
        Ok(())
    }
}

fn position(index: u64) -> Position {
    Position { index: Index(index), term: Term(1) }
}

/// Returns the chunks of another server's snapshot at the position `at`.
fn pieces(at: Position) -> Vec<Bytes> {
    let mut store = Store::default();
    for index in 2..=at.index.0 {
        store.apply(Index(index), put(index));
    }
    let members = (1..=3).map(|n| (PeerId::numbered(n), format!("127.0.0.{n}:8300").parse().unwrap()));
    let meta = SnapshotMeta { position: at, configuration: Configuration::new(members), configuration_index: Index(1) };
    Encoder::new(&meta, store, 100).collect()
}

fn put(index: u64) -> Command {
    let (key, value) = (index.to_string().into(), vec![7; 60].into());
    store::kv::Command::Put { key, value, flags: 0, mode: store::kv::Mode::Set }.into()
}

fn follower() -> Driver {
    let mut server = start(3);
    server.receive(2, heartbeat());
    server
}

#[test]
fn received_snapshot_is_renamed_only_when_fully_on_disk() {
    let (at, mut server) = (position(20), follower());
    let pieces = pieces(at);
    server.receive_chunks(at, &pieces);
    for _ in 0..pieces.len() - 2 {
        server.finish_job(JobOutcome::Done);
    }
    server.finish_job(JobOutcome::NoRoom);
    // The last chunk is small, so it fits even though the previous chunk did not.
    server.finish_all_jobs();
    assert_eq!((server.snapshots(), server.agent.store().index()), (vec![], Index(0)));
    assert!(!server.files.contains_key(snapshot::RECEIVED), "unusable files are removed");
    // The disk has space again.
    server.now = server.now + Duration::from_secs(6);
    server.receive(2, heartbeat());
    server.receive_chunks(at, &pieces);
    server.finish_all_jobs();
    assert_eq!((server.snapshots(), server.agent.store().index()), (vec![at], Index(20)));
}

#[test]
fn out_of_order_chunks_are_buffered() {
    let (at, mut server) = (position(20), follower());
    let pieces = pieces(at);
    let mut order: Vec<usize> = (0..pieces.len()).collect();
    order[1..4].reverse();
    for index in order {
        let (number, last) = (u32::try_from(index).unwrap(), index + 1 == pieces.len());
        let piece = Piece { transfer: at.index.0, snapshot: at, number, last, bytes: pieces[index].clone() };
        server.receive(2, MessageKind::Piece(piece));
    }
    server.finish_all_jobs();
    assert_eq!((server.snapshots(), server.agent.store().index()), (vec![at], Index(20)));
}

#[test]
fn snapshot_that_differs_from_its_announcement_is_not_installed() {
    let (at, mut server) = (position(20), follower());
    let foreign: Vec<Bytes> = store::image::Encoder::new("no meta".into(), Store::default(), 100).collect();
    for pieces in [pieces(position(19)), foreign] {
        server.receive_chunks(at, &pieces);
        server.finish_all_jobs();
        assert_eq!((server.snapshots(), server.agent.store().index()), (vec![], Index(0)));
        server.now = server.now + Duration::from_secs(6);
        server.receive(2, heartbeat());
    }
    server.receive_chunks(at, &pieces(at));
    server.finish_all_jobs();
    assert_eq!(server.snapshots(), [at]);
}

/// Checks that the leader recovers if a follower's confirmation of an installed snapshot is lost. The follower never
/// acknowledges the last chunk, so the leader keeps resending. The follower must answer the resent chunks by repeating
/// its confirmation.
#[test]
fn lost_installation_reply_is_repeated_when_chunks_are_resent() {
    let (at, mut server) = (position(20), follower());
    let pieces = pieces(at);
    server.receive_chunks(at, &pieces);
    server.finish_all_jobs();
    let all = u32::try_from(pieces.len()).unwrap();
    let acknowledged = server.sent_raft().filter_map(|kind| match kind {
        MessageKind::PieceReply { next, .. } => Some(*next),
        _ => None,
    });
    assert_eq!(acknowledged.max(), Some(all - 1));
    server.sent.clear();
    server.receive_chunks(at, &pieces);
    assert_eq!(server.sent_raft().next_back(), Some(&MessageKind::Appended { matched: Index(20) }));
    assert!(server.jobs.is_empty());
}

#[test]
fn file_of_an_abandoned_transfer_is_removed() {
    let (at, mut server) = (position(20), follower());
    let pieces = pieces(at);
    server.receive_chunks(at, &pieces);
    for _ in 0..pieces.len() {
        server.finish_job(JobOutcome::Done);
    }
    assert!(server.jobs[0].ops.iter().any(|op| matches!(op, FileOp::Rename { .. })), "{:?}", server.jobs);
    // A leader in a new term sends the same snapshot while the first copy is being renamed.
    let body = MessageKind::Heartbeat { commit: Index(0), round: Round(1) };
    server.receive(3, body);
    server.receive_first_chunks(3, at, &pieces, pieces.len());
    server.finish_all_jobs();
    assert_eq!((server.snapshots(), server.agent.store().index()), (vec![at], Index(20)));
}

#[test]
fn obsolete_transfer_does_not_block_local_snapshots() {
    let mut server = follower();
    server.receive_first_chunks(2, position(20), &pieces(position(20)), 1);
    assert!(server.is_writing(snapshot::RECEIVED));
    // A delayed append delivers all entries that the snapshot covers, and more.
    let entries = (2..=40).map(|index| Entry {
        index: Index(index),
        term: Term(1),
        payload: Payload::Command(wire::encode(&put(index)).into()),
    });
    let prev = Position { index: Index(1), term: Term(1) };
    server.receive(2, MessageKind::Append { prev, entries: entries.collect(), commit: Index(40) });
    server.finish_all_jobs();
    assert_eq!(server.snapshots(), [position(40)]);
}

#[test]
fn local_snapshot_is_renamed_only_when_fully_on_disk_and_is_retried() {
    let mut server = start(1);
    let key = server.write_until_snapshot(0);
    while !server.jobs.is_empty() {
        // One chunk fails for lack of space, but the small last chunk succeeds.
        let outcome = if server.jobs.len() == 2 && server.jobs[1].ops.iter().any(is_small) {
            JobOutcome::NoRoom
        } else {
            JobOutcome::Done
        };
        server.finish_job(outcome);
    }
    assert_eq!(server.snapshots(), []);
    server.put_number(key + 1);
    assert!(server.jobs.is_empty(), "the retry is delayed after the disk was full");
    server.now = server.now + Duration::from_secs(6);
    server.put_number(key + 2);
    server.finish_all_jobs();
    assert_eq!(server.snapshots().len(), 1);
}

fn is_small(op: &FileOp) -> bool {
    matches!(op, FileOp::Write { bytes, .. } if bytes.len() < 60)
}

#[test]
fn transfer_to_a_silent_follower_is_dropped() {
    let mut server = start(3);
    server.lead(11);
    for key in 1..40 {
        server.put_number(key);
        server.lead(1);
    }
    assert!(server.agent.raft().log().base().index > Index(1), "the log is compacted");
    let rejected = |server: &mut Driver| {
        let prev = server.agent.raft().log().last().index;
        server.receive_from(3, 2, MessageKind::Rejected { prev, hint: Position::START });
    };
    let answer_heartbeat = |server: &mut Driver| {
        let round = server.sent_raft().rev().find_map(|sent| match sent {
            MessageKind::Heartbeat { round, .. } => Some(*round),
            _ => None,
        });
        server.receive_from(3, 2, MessageKind::HeartbeatReply { round: round.unwrap(), hampered: false });
    };
    // The leader resends nothing until the follower answers a later heartbeat.
    for _ in 0..2 {
        answer_heartbeat(&mut server);
        rejected(&mut server);
        server.lead(1);
    }
    assert_eq!(server.agent.storage.snapshots.sending(), 1);
    server.lead(7);
    assert_eq!(server.agent.storage.snapshots.sending(), 1);
    server.lead(3);
    assert_eq!(server.agent.storage.snapshots.sending(), 0);
    // The follower is reachable again.
    answer_heartbeat(&mut server);
    assert_eq!(server.agent.storage.snapshots.sending(), 1);
}

/// Checks that a snapshot is taken only after all committed entries have been applied. Otherwise the snapshot could
/// miss a committed change to the raft configuration.
#[test]
fn snapshot_saved_during_a_membership_change_has_the_new_members() {
    let mut server = start(3);
    server.receive(2, heartbeat());

    server.hear_raft(2, 2, MessageKind::Heartbeat { commit: Index(1), round: Round(2) });
    let read = ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() };
    let save = server.call(api::snapshot::Request::Save { read });
    let Some(Ok(Response::Snapshot(image))) = server.reply(save) else { panic!("expected a snapshot") };

    let mut decoder = Decoder::new();
    image.value.pieces().for_each(|piece| decoder.feed(&piece).unwrap());
    let meta = decoder.finish().unwrap().meta;
    assert_eq!((meta.position.index, meta.configuration.voter_count()), (Index(1), 3));
}

#[test]
fn restart_applies_a_long_log_while_reading_it_and_then_takes_a_snapshot() {
    for has_snapshot in [false, true] {
        let mut server = start(1);
        if has_snapshot {
            server.write_until_snapshot(0);
            server.finish_all_jobs();
        }
        // The next snapshot never completes, as if the writes were faster than the disk.
        (0..100).for_each(|number| server.put_bytes(number % 7, 1000));
        server.now = server.now + Duration::from_secs(2);
        server.input(Input::Timeout);

        let config = Config::clone(&server.agent.cx.config);
        let whole = recovery::recover(&mut server, Some(config.id), usize::MAX).unwrap();
        let bounded = recovery::recover(&mut server, Some(config.id), 5000).unwrap();
        assert!(whole.log.entries.len() >= 100);
        assert!((4..10).contains(&bounded.log.entries.len()));
        assert_eq!((&bounded.kept, bounded.log.last()), (&whole.kept, whole.log.last()));
        assert_eq!(bounded.configuration(), whole.configuration());

        let restarted = Agent::start(config, 8, bounded, server.now);
        assert!(restarted.store() == server.agent.store());

        let on_disk = server.snapshots().len();
        server.agent = restarted;
        server.jobs.clear();
        server.input(Input::Timeout);
        server.finish_all_jobs();
        assert_eq!(server.snapshots().len(), on_disk + 1);
    }
}

#[test]
fn large_deletion_causes_a_snapshot() {
    let mut server = start(1);
    std::sync::Arc::make_mut(&mut server.agent.cx.config).snapshots = Snapshots::default();
    (0..20).for_each(|key| server.put_bytes(key, 500_000));
    let mut delete = |prefix: &'static str| {
        server.call(kv::Request::DeleteTree { prefix: prefix.into() });
        server.finish_all_jobs();
        server.snapshots().len()
    };
    assert_eq!([delete("2"), delete(""), delete("")], [0, 1, 1]);
}

#[test]
fn replaced_values_count_as_retained_until_the_snapshot_is_written() {
    let mut server = start(1);
    server.put_bytes(0, 50_000);
    server.write_until_snapshot(0);
    assert_eq!(server.agent.storage.snapshots.retained_bytes(), 0);

    server.put_bytes(0, 20_000);
    assert!((20_000..21_000).contains(&server.agent.storage.snapshots.retained_bytes()));

    server.finish_all_jobs();
    assert_eq!(server.agent.storage.snapshots.retained_bytes(), 0);
}

#[test]
fn received_store_shares_the_unchanged_values() {
    let write = |store: &mut Store, index: u64, key: &'static str, byte: u8| {
        let value = vec![byte; 1000].into();
        let put = store::kv::Command::Put { key: key.into(), value, flags: 0, mode: store::kv::Mode::Set };
        store.apply(Index(index), put.into());
    };
    let mut old = Store::default();
    write(&mut old, 1, "same", 1);
    write(&mut old, 2, "changed", 2);
    let mut new = old.clone();
    write(&mut new, 3, "changed", 3);

    let meta =
        SnapshotMeta { position: position(3), configuration: Configuration::default(), configuration_index: Index(1) };
    let mut decoder = Decoder::new().sharing_with(&old);
    Encoder::new(&meta, new.clone(), 100).try_for_each(|piece| decoder.feed(&piece)).unwrap();
    let received = decoder.finish().unwrap().store;

    assert!(received == new);
    let address = |store: &Store| store.contents().entries.last().unwrap().value.as_ptr();
    assert_eq!(address(&received), address(&old));
}
