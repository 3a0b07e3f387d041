//! Tests which data on the simulated disk survives crashes, power losses and damage.

use std::collections::BTreeSet;

use lictor_core::id::JobId;
use lictor_core::io::JobOutcome;

use super::*;

const LOG: &str = "log";

fn write(seq: u64, offset: u64, bytes: &[u8]) -> Write {
    let bytes = Bytes::copy_from_slice(bytes);
    Write { seq: WriteSeq(seq), ops: vec![FileOp::Write { file: LOG.into(), offset, bytes }] }
}

fn settle(disk: &mut Disk) -> Option<WriteSeq> {
    disk.begin();
    disk.complete().expect("the disk is not limited")
}

fn contents(disk: &mut Disk) -> Option<Bytes> {
    disk.contents(LOG)
}

#[test]
fn group_contains_all_queued_writes() {
    let mut disk = Disk::default();
    assert!(disk.submit(write(1, 0, b"a")));
    assert_eq!(disk.begin(), Some(1));
    assert!(!disk.submit(write(2, 1, b"b")));
    assert!(!disk.submit(write(3, 2, b"c")));
    assert_eq!(disk.complete().unwrap(), Some(WriteSeq(1)));
    assert_eq!(settle(&mut disk), Some(WriteSeq(3)));
    assert_eq!(disk.begin(), None);
    assert_eq!(contents(&mut disk).unwrap().as_ref(), b"abc");
}

#[test]
fn synced_write_survives_power_loss() {
    for seed in 0..200 {
        let mut disk = Disk::default();
        disk.submit(write(1, 0, &[1; 2000]));
        settle(&mut disk);
        disk.submit(write(2, 2000, &[2; 2000]));
        disk.begin();
        disk.lose_power(&mut Rng::seeded(seed));
        assert_eq!(&contents(&mut disk).expect("the file was synced")[..2000], &[1; 2000]);
    }
}

#[test]
fn power_loss_may_tear_unsynced_write_at_sectors() {
    let (mut lost, mut kept, mut torn) = (0, 0, 0);
    for seed in 0..400 {
        let mut disk = Disk::default();
        disk.submit(write(1, 0, &[1; 512]));
        settle(&mut disk);
        disk.submit(write(2, 512, &[2; 2048]));
        disk.begin();
        disk.lose_power(&mut Rng::seeded(seed));
        let bytes = contents(&mut disk).expect("the file was synced");
        let tail = &bytes[512..];
        for sector in tail.chunks(512) {
            assert!(sector.iter().all(|b| *b == sector[0]), "a sector is written as a whole");
        }
        match tail.iter().filter(|b| **b == 2).count() {
            0 => lost += 1,
            2048 => kept += 1,
            _ => torn += 1,
        }
    }
    assert!(lost > 20 && kept > 20 && torn > 20, "lost {lost}, kept {kept}, torn {torn}");
}

#[test]
fn power_loss_may_keep_only_the_later_write() {
    let overtaken = (0..400).filter(|seed| {
        let mut disk = Disk::default();
        disk.submit(write(1, 0, &[0; 2048]));
        settle(&mut disk);
        disk.submit(write(2, 0, &[2; 512]));
        disk.submit(write(3, 1024, &[3; 512]));
        disk.begin();
        disk.lose_power(&mut Rng::seeded(*seed));
        let bytes = contents(&mut disk).expect("the file was synced");
        bytes[0] == 0 && bytes[1024] == 3
    });
    assert!(overtaken.count() > 10);
}

#[test]
fn power_loss_may_drop_new_files_and_restore_removed_ones() {
    let (mut gone, mut back) = (0, 0);
    for seed in 0..200 {
        let mut rng = Rng::seeded(seed);
        let mut disk = Disk::default();
        disk.submit(write(1, 0, b"new"));
        disk.begin();
        disk.lose_power(&mut rng);
        gone += usize::from(contents(&mut disk).is_none());

        let mut disk = Disk::default();
        disk.submit(write(1, 0, b"old"));
        settle(&mut disk);
        disk.submit(Write { seq: WriteSeq(2), ops: vec![FileOp::Remove { file: LOG.into() }] });
        disk.begin();
        disk.lose_power(&mut rng);
        back += usize::from(contents(&mut disk).is_some_and(|bytes| bytes.as_ref() == b"old"));
    }
    assert!((20..180).contains(&gone), "{gone}");
    assert!((20..180).contains(&back), "{back}");
}

#[test]
fn process_crash_keeps_the_page_cache() {
    let mut all = 0;
    for seed in 0..100 {
        let mut disk = Disk::default();
        disk.submit(write(1, 0, b"a"));
        disk.submit(write(2, 1, b"b"));
        disk.begin();
        disk.submit(write(3, 2, b"c"));
        disk.crash_process(&mut Rng::seeded(seed));
        let bytes = contents(&mut disk).unwrap_or_default();
        assert!(b"ab".starts_with(&bytes), "the queue dies with the process");
        all += usize::from(bytes.len() == 2);
    }
    assert!((40..100).contains(&all), "{all}");
}

#[test]
fn reservation_fails_on_full_disk() {
    let mut disk = Disk::default();
    assert!(disk.reserve(&LOG.into(), 4096));
    disk.limit(Some(100));
    assert!(disk.reserve(&LOG.into(), 4096), "it is long enough already");
    assert!(!disk.reserve(&LOG.into(), 4197));
    disk.submit(write(1, 0, &[1; 4096]));
    assert_eq!(settle(&mut disk), Some(WriteSeq(1)));
    disk.submit(write(2, 4096, &[1; 101]));
    disk.begin();
    assert!(disk.complete().is_err());
    disk.limit(None);
    assert!(disk.reserve(&LOG.into(), 8192));
    assert_eq!(contents(&mut disk).unwrap().len(), 8192);
}

fn job(id: u64, ops: Vec<FileOp>) -> Job {
    Job { id: JobId(id), ops, is_synced: true }
}

fn put(file: &str, bytes: &[u8]) -> FileOp {
    FileOp::Write { file: file.into(), offset: 0, bytes: Bytes::copy_from_slice(bytes) }
}

fn rename(file: &str, to: &str) -> FileOp {
    FileOp::Rename { file: file.into(), to: to.into() }
}

fn do_job(disk: &mut Disk, job: Job) -> JobOutcome {
    assert!(disk.submit_job(job));
    disk.begin_job();
    disk.complete_job().expect("a job was under way").1
}

#[test]
fn power_loss_keeps_renamed_file_whole() {
    let (mut old, mut new) = (0, 0);
    for seed in 0..400 {
        let mut rng = Rng::seeded(seed);
        let mut disk = Disk::default();
        assert_eq!(do_job(&mut disk, job(1, vec![put("snap", b"old")])), JobOutcome::Done);
        disk.submit_job(job(2, vec![put("tmp", &[7; 1500]), rename("tmp", "snap")]));
        disk.begin_job();
        disk.lose_power(&mut rng);
        let snap = disk.contents("snap").expect("one of the two is always there");
        if snap.as_ref() == b"old" {
            old += 1;
        } else {
            assert_eq!(snap.as_ref(), [7; 1500], "what was renamed was durable before");
            assert_eq!(disk.list(), ["snap"]);
            new += 1;
        }
    }
    assert!(old > 100 && new > 50, "old {old}, new {new}");
}

#[test]
fn power_loss_may_lose_tear_or_revert_unsynced_files() {
    let mut outcomes = BTreeSet::new();
    let mut is_ever_missing = false;
    for seed in 0..400 {
        let mut rng = Rng::seeded(seed);
        let mut disk = Disk::default();
        do_job(&mut disk, job(1, vec![put("old", b"1")]));
        let tasks = [
            vec![put("old", b"2"), put("fresh", b"x")],
            vec![put("tmp", b"33"), rename("tmp", "old")],
            vec![put("tmp", b"444"), rename("tmp", "old")],
        ];
        for (id, ops) in (2..).zip(tasks) {
            do_job(&mut disk, Job { is_synced: false, ..job(id, ops) });
        }
        disk.crash_process(&mut rng);
        assert_eq!(disk.contents("old").unwrap().as_ref(), b"444");

        let mut synced = disk.clone();
        do_job(&mut synced, job(5, vec![put("tmp", b"5"), rename("tmp", "old")]));
        synced.lose_power(&mut rng);
        assert_eq!(synced.contents("old").unwrap().as_ref(), b"5", "a sync erases the earlier versions");

        disk.lose_power(&mut rng);
        outcomes.insert(disk.contents("old").expect("the name was durable").to_vec());
        is_ever_missing |= disk.contents("fresh").is_none();
    }
    for version in ["", "1", "2", "33", "444"] {
        assert!(outcomes.contains(version.as_bytes()), "{version:?} is not among {outcomes:?}");
    }
    assert!(is_ever_missing);
}

#[test]
fn completed_file_task_survives_power_loss() {
    for seed in 0..200 {
        let mut rng = Rng::seeded(seed);
        let mut disk = Disk::default();
        do_job(&mut disk, job(1, vec![put("snap", b"old")]));
        do_job(&mut disk, job(2, vec![put("tmp", b"new"), rename("tmp", "snap")]));
        disk.lose_power(&mut rng);
        assert_eq!(disk.list(), ["snap"]);
        assert_eq!(disk.contents("snap").unwrap().as_ref(), b"new");
        do_job(&mut disk, job(3, vec![FileOp::Remove { file: "snap".into() }]));
        disk.lose_power(&mut rng);
        assert!(disk.list().is_empty());
    }
}

#[test]
fn directory_sync_makes_names_durable_but_not_contents() {
    let mut disk = Disk::default();
    do_job(&mut disk, job(1, vec![put("old", b"old"), put("tmp", b"new")]));
    for op in [rename("tmp", "snap"), FileOp::Remove { file: "old".into() }, put(LOG, b"unsynced")] {
        disk.apply(&op);
    }
    assert_eq!(disk.durable().list(), ["old", "tmp"]);

    let mut lying = disk.clone();
    lying.lie();
    lying.sync_directories();
    assert_eq!(lying.durable().list(), ["old", "tmp"]);

    disk.sync_directories();
    let mut left = disk.durable();
    assert_eq!(left.list(), [LOG, "snap"]);
    assert_eq!(left.contents("snap").unwrap().as_ref(), b"new");
    assert!(contents(&mut left).unwrap().is_empty());
}

#[test]
fn interrupted_file_task_is_partially_applied() {
    let mut lengths = std::collections::BTreeSet::new();
    for seed in 0..100 {
        let mut disk = Disk::default();
        disk.submit_job(job(1, vec![put("a", &[1; 20_000]), put("b", &[2; 20_000])]));
        disk.submit_job(job(2, vec![put("c", &[3; 100])]));
        disk.begin_job();
        disk.crash_process(&mut Rng::seeded(seed));
        let mut length = |name| disk.contents(name).map_or(0, |bytes| bytes.len());
        assert_eq!(length("c"), 0, "it had not begun");
        assert!(length("b") == 0 || length("a") == 20_000, "changes are made in their order");
        lengths.insert(length("a") + length("b"));
    }
    assert!(lengths.len() > 20, "{lengths:?}");
}

#[test]
fn file_task_on_full_disk_does_not_use_space_reserved_for_log() {
    let mut disk = Disk::default();
    assert!(disk.reserve(&LOG.into(), 4096));
    disk.limit(Some(100));
    assert_eq!(do_job(&mut disk, job(1, vec![put("a", &[1; 60]), put("b", &[1; 60])])), JobOutcome::NoRoom);
    assert_eq!(disk.contents("b").unwrap().len(), 40, "the part that fits was written");
    assert_eq!(do_job(&mut disk, job(2, vec![put("b", &[1; 41])])), JobOutcome::NoRoom);
    disk.submit(write(1, 0, &[1; 4096]));
    assert_eq!(settle(&mut disk), Some(WriteSeq(1)));
    let remove = |file: &str| FileOp::Remove { file: file.into() };
    assert_eq!(do_job(&mut disk, job(3, vec![remove("a"), put("b", &[1; 90])])), JobOutcome::Done);
}

#[test]
fn bit_rot_flips_one_durable_bit() {
    let mut disk = Disk::default();
    do_job(&mut disk, job(1, vec![put("snap", &[0; 64]), put("other", &[0; 64])]));
    let mut rng = Rng::seeded(1);
    let hit = BitFlip { concerns: |name| name == "snap" }.inflict(&mut disk, &mut rng);
    let (name, at) = hit.expect("there is a file to hit");
    let snap = disk.contents("snap").unwrap();
    assert_eq!((name.as_str(), snap.iter().map(|byte| byte.count_ones()).sum::<u32>()), ("snap", 1));
    assert_ne!(snap[at as usize], 0);
    assert!(BitFlip { concerns: |name| name == "nothing" }.inflict(&mut disk, &mut rng).is_none());
}

#[test]
fn lost_file_is_permanently_truncated_or_deleted() {
    let mut lengths = std::collections::BTreeSet::new();
    for seed in 0..50 {
        let mut disk = Disk::default();
        do_job(&mut disk, job(1, vec![put("snap", &[1; 2_000])]));
        let mut rng = Rng::seeded(seed);
        let (_, at) = LostFile { concerns: |_| true }.inflict(&mut disk, &mut rng).expect("there is a file to lose");
        disk.lose_power(&mut rng);
        let left = disk.contents("snap").map(|left| left.len() as u64);
        assert!(left.is_none_or(|left| left == at));
        lengths.insert(left);
    }
    assert!(lengths.contains(&None) && lengths.contains(&Some(0)) && lengths.len() > 3, "{lengths:?}");
}
