//! Tests how a server fits its files into a small disk, and what it reports when they do not fit.

use super::driver::{Driver, config};
use crate::api::{Error, Reply, kv};
use crate::config::{Config, Snapshots};
use crate::disk::wal;
use crate::io::{Input, JobOutcome};
use crate::state::snapshot;
use crate::status::{DiskUsage, Inspection, Kind, Observations, Verdict};
use crate::time::Duration;

const KIB: u64 = 1 << 10;

/// Starts a lone server whose sizes are a 256th of the defaults.
fn start() -> Driver {
    let wal = wal::Options {
        segment_bytes: 256 * KIB,
        first_quantum: 4 * KIB,
        min_quantum: KIB,
        max_quantum: 64 * KIB,
        emergency_bytes: KIB / 4,
        ..wal::Options::default()
    };
    Driver::new(Config { wal, snapshots: Snapshots { bytes: 256 * KIB, ..Snapshots::default() }, ..config(1) })
}

fn used(server: &Driver) -> u64 {
    server.files.values().map(|bytes| bytes.len() as u64).sum()
}

fn inspect(server: &mut Driver, size_bytes: u64) {
    let disk = DiskUsage { size_bytes, free_bytes: size_bytes - used(server), ..DiskUsage::default() };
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
    for (size, keys, most) in [(64, 1, 140), (128, 1, 50), (512, 1, 12), (512, 150, 30)] {
        let taken = overwrite(&mut start(), size * KIB, keys);
        assert!(taken <= most, "{taken} snapshots of {keys} keys on a disk of {size} KiB");
    }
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
