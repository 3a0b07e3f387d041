//! Tests how a server fits its files into a small disk, and what it reports when they do not fit.

use super::driver::{Driver, config};
use crate::api::{Error, Reply, kv};
use crate::config::{Config, Snapshots};
use crate::disk::wal;
use crate::id::{Index, Term};
use crate::io::{Input, JobOutcome};
use crate::peers::wire;
use crate::raft::{Entry, MessageKind, Payload};
use crate::state::snapshot;
use crate::state::store::{self, Command};
use crate::status::{DiskUsage, Inspection, Kind, Observations, Verdict};
use crate::time::Duration;

const KIB: u64 = 1 << 10;

/// Starts a lone server whose sizes are a 256th of the defaults.
fn start() -> Driver {
    start_first_of(1)
}

fn start_first_of(servers: u64) -> Driver {
    let wal = wal::Options {
        segment_bytes: 256 * KIB,
        first_quantum: 4 * KIB,
        min_quantum: KIB,
        max_quantum: 64 * KIB,
        emergency_bytes: KIB / 4,
        ..wal::Options::default()
    };
    let snapshots = Snapshots { bytes: 256 * KIB, ..Snapshots::default() };
    Driver::new(Config { wal, snapshots, ..config(servers) })
}

fn used(server: &Driver) -> u64 {
    server.files.values().map(|bytes| bytes.len() as u64).sum()
}

fn inspect(server: &mut Driver, size_bytes: u64) {
    report_usage(server, size_bytes, used(server));
}

/// Delivers a measurement that was taken when the files had `used_bytes`.
fn report_usage(server: &mut Driver, size_bytes: u64, used_bytes: u64) {
    let disk = DiskUsage { size_bytes, free_bytes: size_bytes - used_bytes, ..DiskUsage::default() };
    server.input(Input::Inspection(Box::new(Inspection { disk: Some(disk), ..Inspection::default() })));
}

fn put(server: &mut Driver, key: u64) -> Reply {
    let key = key.to_string().into();
    let call = server.call(kv::Request::Put { key, value: vec![7; 1000].into(), flags: 0, mode: kv::PutMode::Set });
    server.reply(call).expect("a lone server answers at once")
}

fn snapshots(server: &Driver) -> Vec<u64> {
    server.files.keys().filter_map(|name| Some(snapshot::position_of(name)?.index.0)).collect()
}

fn reports(server: &Driver, kind: Kind) -> bool {
    server.agent.conditions().iter().any(|condition| condition.kind == kind)
}

/// Overwrites `keys` keys with 2 MB on a disk that is measured only once. Returns the number of snapshots taken.
fn overwrite(server: &mut Driver, size_bytes: u64, keys: u64) -> usize {
    inspect(server, size_bytes);
    let mut taken = std::collections::BTreeSet::new();
    for number in 0..2000 {
        put(server, number % keys).unwrap();
        assert!(used(server) <= size_bytes, "write {number} fills {} of {size_bytes} bytes", used(server));
        taken.extend(snapshots(server));
    }
    taken.len()
}

#[test]
fn files_stay_within_a_small_disk_without_a_storm_of_snapshots() {
    for (size, keys, most) in [(64, 1, 140), (128, 1, 50), (512, 1, 12), (512, 150, 35)] {
        let taken = overwrite(&mut start(), size * KIB, keys);
        assert!(taken <= most, "{taken} snapshots of {keys} keys on a disk of {size} KiB");
    }
}

#[test]
fn measurement_during_a_removal_does_not_let_the_log_displace_the_snapshot() {
    let size = 440 * KIB;
    let mut server = start();
    server.holds_job = |job| job.ops.iter().any(|op| op.file() == snapshot::UNFINISHED);
    inspect(&mut server, size);

    let mut accepted = 0;
    for number in 1..=4000 {
        accepted += u64::from(put(&mut server, accepted % 140).is_ok());
        assert!(used(&server) <= size, "write {number} fills {} bytes", used(&server));
        if number % 200 == 0
            && let Some(job) = server.jobs.pop_front()
        {
            server.complete(&job, JobOutcome::Done);
            let before_removal = used(&server);
            assert!(before_removal <= size, "the snapshot at write {number} fills {before_removal} bytes");
            server.settle();
            report_usage(&mut server, size, before_removal);
        }
    }
    // Without a removal, the log and a snapshot would hold fewer than 300 writes.
    assert!(accepted >= 300, "only {accepted} writes were accepted");
}

#[test]
fn failed_snapshot_gets_new_space_before_the_log() {
    let mut server = start();
    server.holds_job = |job| job.ops.iter().any(|op| op.file() == snapshot::UNFINISHED);
    while server.jobs.is_empty() {
        put(&mut server, 0).unwrap();
    }
    server.has_space = false;
    while put(&mut server, 0).is_ok() {}
    while let Some(job) = server.jobs.pop_front() {
        server.complete(&job, JobOutcome::NoRoom);
    }
    server.holds_job = |_| false;
    server.settle();
    let full = used(&server);
    inspect(&mut server, full);

    server.has_space = true;
    server.wait_until(server.now + Duration::from_secs(1));
    assert!(used(&server) < full + KIB, "the log takes space that no measurement has shown");

    let size = full + 16 * KIB;
    inspect(&mut server, size);
    assert_eq!(snapshots(&server).len(), 1);
    overwrite(&mut server, size, 1);
}

#[test]
fn follower_catches_up_within_a_small_disk() {
    let size = 160 * KIB;
    let mut server = start_first_of(3);
    inspect(&mut server, size);

    for _ in 0..100 {
        let prev = server.agent.raft().log().last();
        let entries = (prev.index.0 + 1..=prev.index.0 + 40).map(|index| {
            let key = (index % 20).to_string().into();
            let put =
                store::kv::Command::Put { key, value: vec![7; 1000].into(), flags: 0, mode: store::kv::Mode::Set };
            let payload = Payload::Command(wire::encode(&Command::from(put)).into());
            Entry { index: Index(index), term: Term(1), payload }
        });
        let commit = Index(prev.index.0 + 40);
        let before_write = used(&server);
        server.hear_raft(2, 1, MessageKind::Append { prev, entries: entries.collect(), commit });
        server.drain();
        while let Some(completion) = server.completions.pop_front() {
            assert!(used(&server) <= size, "the entries after {prev} fill {} bytes", used(&server));
            server.handle(completion);
            server.drain();
        }
        report_usage(&mut server, size, before_write);
    }
    assert!(server.agent.store().index() >= Index(1000), "only {} entries", server.agent.store().index());
}

#[test]
fn large_disk_keeps_two_snapshots_until_another_program_fills_it() {
    let mut server = start();
    assert!(overwrite(&mut server, 1 << 30, 1) <= 8);
    assert_eq!(snapshots(&server).len(), 2);

    let oldest = snapshots(&server)[0];
    let before = used(&server);
    inspect(&mut server, before);
    assert!(!snapshots(&server).contains(&oldest));
    assert!(used(&server) <= before - 128 * KIB);
}

#[test]
fn failing_snapshot_is_reported_until_one_succeeds() {
    let mut server = start();
    server.holds_job = |job| job.ops.iter().any(|op| op.file() == snapshot::UNFINISHED);
    while server.jobs.is_empty() {
        put(&mut server, 0).unwrap();
    }
    while let Some(job) = server.jobs.pop_front() {
        server.complete(&job, JobOutcome::NoRoom);
    }
    server.holds_job = |_| false;
    server.settle();
    inspect(&mut server, 1 << 30);
    assert!(reports(&server, Kind::RaftSnapshot));

    server.wait_until(server.now + Duration::from_secs(6));
    inspect(&mut server, 1 << 30);
    inspect(&mut server, 1 << 30);
    assert!(!reports(&server, Kind::RaftSnapshot) && snapshots(&server).len() == 1);
}

#[test]
fn verdict_follows_refused_writes() {
    let verdict = |server: &Driver| {
        let gossip = server.agent.gossip();
        let mut seen = Observations::default();
        seen.add_member("n1", true, &gossip.member(gossip.name().as_str()).unwrap().tags);
        Verdict::new(1, 0, crate::api::operator::Writes::Working, 0, None, &seen.warnings())
    };
    let mut server = start();
    inspect(&mut server, 1 << 30);
    server.has_space = false;
    assert_eq!((0..100).find_map(|_| put(&mut server, 0).err()), Some(Error::DiskFull));
    assert_eq!(verdict(&server).consequence, "Some writes are refused.");
    assert!(!verdict(&server).is_healthy);

    server.has_space = true;
    server.wait_until(server.now + Duration::from_secs(2));
    inspect(&mut server, 1 << 30);
    assert!(verdict(&server).is_healthy && verdict(&server).consequence.starts_with("Writes work"));
}
