//! Tests file operations against an in-memory model, as well as space reservations and the disk threads' responses.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::time::Duration;

use lictor_core::id::{JobId, WriteSeq};
use lictor_core::io::{FileOp, Input, Job, JobOutcome, Write};
use lictor_core::rng::Rng;

use super::*;

fn files(directory: &Path, quota: Quota) -> Files {
    Files::new(directory.to_owned(), quota, LockedFile(File::create(directory.join("lock")).unwrap()))
}

fn write(file: &str, offset: u64, bytes: impl Into<Vec<u8>>) -> FileOp {
    FileOp::Write { file: file.to_owned(), offset, bytes: bytes.into().into() }
}

fn truncate(file: &str, size: u64) -> FileOp {
    FileOp::Truncate { file: file.to_owned(), size }
}

/// An in-memory model that maps each file name to its contents.
#[derive(Default)]
struct Model(BTreeMap<String, Vec<u8>>);

impl Model {
    fn apply(&mut self, op: &FileOp) {
        match op {
            FileOp::Write { file, offset, bytes } => {
                let content = self.0.entry(file.clone()).or_default();
                let (start, end) = (*offset as usize, *offset as usize + bytes.len());
                content.resize(content.len().max(end), 0);
                content[start..end].copy_from_slice(bytes);
            }
            FileOp::Truncate { file, size } => self.0.entry(file.clone()).or_default().resize(*size as usize, 0),
            FileOp::Remove { file } => drop(self.0.remove(file)),
            FileOp::Rename { file, to } => {
                let content = self.0.remove(file).expect("the file to rename exists");
                self.0.insert(to.clone(), content);
            }
        }
    }

    fn reserve(&mut self, file: &str, size: u64) {
        let content = self.0.entry(file.to_owned()).or_default();
        content.resize(content.len().max(size as usize), 0);
    }

    fn check(&self, directory: &Path, seed: u64) {
        for n in 0..FILES {
            let name = file_name(n);
            let found = std::fs::read(directory.join(&name)).ok();
            assert!(found.as_ref() == self.0.get(&name), "seed {seed}: {name} differs from the model");
        }
    }
}

const FILES: u64 = 12;

fn file_name(n: u64) -> String {
    format!("raft/{n:02}")
}

fn random_op(rng: &mut Rng, model: &Model) -> FileOp {
    // Usually pick the same file, to produce consecutive writes. Otherwise pick from more files than can be open at
    // once.
    let file = file_name(if rng.one_in(4) { rng.below(FILES) } else { 3 });
    let length = model.0.get(&file).map_or(0, |content| content.len() as u64);
    match rng.below(13) {
        12 if model.0.contains_key(&file) => FileOp::Rename { file, to: file_name(rng.below(FILES)) },
        0 => FileOp::Remove { file },
        1 => FileOp::Truncate { file, size: rng.below(length + 100) },
        2 => write(&file, rng.below(length + 1), vec![rng.u64() as u8; 300 << 10]),
        3 => write(&file, rng.below(length + 5000), vec![rng.u64() as u8; 70]),
        _ => write(&file, length, vec![rng.u64() as u8; rng.below(3000) as usize]),
    }
}

#[test]
fn files_match_the_model() {
    for seed in 0..8 {
        let directory = tempfile::tempdir().unwrap();
        let mut files = files(directory.path(), Quota::default());
        let mut model = Model::default();
        let mut rng = Rng::seeded(seed);
        for _ in 0..120 {
            if rng.one_in(20) {
                let (name, size) = (file_name(rng.below(FILES)), rng.below(100_000));
                assert!(files.reserve(&name, size).unwrap());
                if size > 0 {
                    model.reserve(&name, size);
                }
            }
            let op = random_op(&mut rng, &model);
            files.apply(&op).unwrap();
            model.apply(&op);
            if rng.one_in(10) {
                files.sync().unwrap();
                model.check(directory.path(), seed);
            }
        }
        files.sync().unwrap();
        model.check(directory.path(), seed);
    }
}

#[test]
fn reservation_extends_file_with_zeros() {
    let directory = tempfile::tempdir().unwrap();
    let mut files = files(directory.path(), Quota::default());
    files.apply(&write("raft/a", 0, "abcdef")).unwrap();
    assert!(files.reserve("raft/a", 10_000).unwrap());
    files.apply(&truncate("raft/a", 3)).unwrap();
    assert!(files.reserve("raft/a", 10_000).unwrap());
    files.sync().unwrap();
    let mut expected = b"abc".to_vec();
    expected.resize(10_000, 0);
    assert_eq!(std::fs::read(directory.path().join("raft/a")).unwrap(), expected);
}

#[test]
fn refused_reservation_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let quota = Quota::new(8192);
    let mut files = files(directory.path(), quota.clone());
    assert!(files.reserve("raft/a", 8192).unwrap());
    assert!(!files.reserve("raft/a", 8193).unwrap());
    assert!(!files.reserve("raft/b", 1).unwrap());
    assert_eq!(std::fs::metadata(directory.path().join("raft/a")).unwrap().len(), 8192);
    assert!(!directory.path().join("raft/b").exists());
    // Reserving space that the file already has succeeds even when the quota is used up.
    assert!(files.reserve("raft/a", 5000).unwrap());
    quota.set(10_000);
    assert!(files.reserve("raft/b", 1000).unwrap());
}

#[test]
fn one_sync_acknowledges_many_writes() {
    let directory = tempfile::tempdir().unwrap();
    let (events, inbox) = channel();
    let (mut link, thread) = DiskThreads::start(files(directory.path(), Quota::default()), events, None).unwrap();
    let count = 500;
    for seq in 1..=count {
        link.submit(Task::Write(Write { seq: WriteSeq(seq), ops: vec![write("raft/a", seq - 1, [seq as u8])] }));
    }
    let mut last = WriteSeq(0);
    let mut answers = 0;
    while last < WriteSeq(count) {
        match inbox.recv_timeout(Duration::from_secs(30)).expect("every write is answered") {
            Event::Input(Input::Persisted(seq)) => {
                assert!(seq > last, "{seq} came after {last}");
                last = seq;
                answers += 1;
            }
            other => panic!("unexpected: {other:?}"),
        }
    }
    assert!(answers < count / 2, "{answers} syncs for {count} writes");
    link.submit(Task::Reserve { file: "raft/a".to_owned(), size: 1 << 20 });
    match inbox.recv_timeout(Duration::from_secs(30)).expect("a reservation is answered") {
        Event::Input(Input::Reserved { file, size, granted }) => {
            assert_eq!((file.as_str(), size, granted), ("raft/a", 1 << 20, true));
        }
        other => panic!("unexpected: {other:?}"),
    }
    drop(link);
    thread.join();
    let expected: Vec<u8> = (1..=count).map(|seq| seq as u8).collect();
    assert_eq!(std::fs::read(directory.path().join("raft/a")).unwrap()[..count as usize], expected);
}

#[test]
fn file_tasks_match_the_model() {
    for seed in 0..8 {
        let directory = tempfile::tempdir().unwrap();
        let mut background = files(directory.path(), Quota::default()).background();
        let mut model = Model::default();
        let mut rng = Rng::seeded(seed);
        for _ in 0..40 {
            let ops: Vec<_> = (0..rng.below(4))
                .map(|_| {
                    let op = random_op(&mut rng, &model);
                    model.apply(&op);
                    op
                })
                .collect();
            background.apply(&ops).unwrap();
            model.check(directory.path(), seed);
        }
    }
}

#[test]
fn file_task_creates_missing_directories() {
    let directory = tempfile::tempdir().unwrap();
    let mut background = files(directory.path(), Quota::default()).background();
    let (file, draft) = ("agent/services/web".to_owned(), "agent/services/web.new".to_owned());
    for content in ["first", "second"] {
        let ops = [
            FileOp::Remove { file: draft.clone() },
            write(&draft, 0, content),
            FileOp::Rename { file: draft.clone(), to: file.clone() },
        ];
        background.apply(&ops).unwrap();
        assert_eq!(std::fs::read_to_string(directory.path().join(&file)).unwrap(), content);
        assert!(!directory.path().join(&draft).exists());
    }
    background
        .apply(&[FileOp::Remove { file: file.clone() }, FileOp::Remove { file: "agent/checks/none".into() }])
        .unwrap();
    assert!(!directory.path().join(&file).exists());
    // A deleted data directory is not recreated, because it would lack its lock and its node ID.
    let gone = directory.path().join("gone");
    std::fs::create_dir(&gone).unwrap();
    let mut background = files(&gone, Quota::default()).background();
    std::fs::remove_dir_all(&gone).unwrap();
    assert!(background.apply(&[write("agent/pool", 0, "x")]).is_err() && !gone.exists());
}

#[test]
fn renamed_file_frees_preallocated_space() {
    let directory = tempfile::tempdir().unwrap();
    let mut background = files(directory.path(), Quota::default()).background();
    let blocks =
        |name| std::os::unix::fs::MetadataExt::blocks(&std::fs::metadata(directory.path().join(name)).unwrap());
    for n in 0..20 {
        background.apply(&[write("raft/draft", n * 100_000, vec![1; 100_000])]).unwrap();
    }
    let needed = 2_000_000 / 512;
    assert!(blocks("raft/draft") > needed + 500, "no space was preallocated");
    let rename = FileOp::Rename { file: "raft/draft".to_owned(), to: "raft/done".to_owned() };
    background.apply(&[rename]).unwrap();
    assert!(blocks("raft/done") < needed + 100, "{} blocks for {needed}", blocks("raft/done"));
    assert!(!directory.path().join("raft/draft").exists());
}

#[test]
fn small_overwrite_does_not_close_the_current_file() {
    let directory = tempfile::tempdir().unwrap();
    let mut background = files(directory.path(), Quota::default()).background();
    background.apply(&[write("agent/log", 0, "first")]).unwrap();
    background.apply(&[write("raft/draft", 0, vec![1; 100_000])]).unwrap();
    let blocks = || std::os::unix::fs::MetadataExt::blocks(&directory.path().join("raft/draft").metadata().unwrap());
    let ahead = blocks();
    background.apply(&[write("agent/log", 0, "later")]).unwrap();
    assert!(background.is_writing("raft/draft"));
    background.apply(&[write("raft/draft", 100_000, vec![2; 100_000])]).unwrap();
    assert_eq!(blocks(), ahead, "the write uses preallocated blocks");
    assert_eq!(std::fs::read(directory.path().join("agent/log")).unwrap(), b"later");
}

#[test]
fn small_file_is_not_preallocated() {
    let directory = tempfile::tempdir().unwrap();
    let mut background = files(directory.path(), Quota::default()).background();
    background.apply(&[write("agent/small", 0, "state")]).unwrap();
    let blocks = std::os::unix::fs::MetadataExt::blocks(&directory.path().join("agent/small").metadata().unwrap());
    assert!(blocks * 512 <= 128 << 10, "{blocks} blocks");
}

#[test]
fn unsynced_task_changes_files_without_syncing_them() {
    let directory = tempfile::tempdir().unwrap();
    let mut background = files(directory.path(), Quota::default()).background();
    background.apply(&[write("agent/state", 0, "the first version")]).unwrap();

    system::SYNCS_WITHOUT_SPACE.set(1);
    let ops = [
        FileOp::Remove { file: "agent/draft".to_owned() },
        write("agent/draft", 0, "second"),
        FileOp::Rename { file: "agent/draft".to_owned(), to: "agent/state".to_owned() },
        write("agent/state", 0, "latest"),
    ];
    background.apply_unsynced(&ops).unwrap();
    assert_eq!(system::SYNCS_WITHOUT_SPACE.replace(0), 1, "no file was synced");
    assert_eq!(std::fs::read(directory.path().join("agent/state")).unwrap(), b"latest");
    assert!(!background.is_writing("agent/state"), "the replaced file is closed");
}

fn job_done(inbox: &Receiver<Event>) -> (JobId, JobOutcome) {
    match inbox.recv_timeout(Duration::from_secs(30)).expect("every job is answered") {
        Event::Input(Input::JobDone { id, outcome }) => (id, outcome),
        other => panic!("unexpected: {other:?}"),
    }
}

#[test]
fn full_disk_fails_only_the_affected_file_task() {
    let directory = tempfile::tempdir().unwrap();
    let (events, inbox) = channel();
    let (mut link, threads) = DiskThreads::start(files(directory.path(), Quota::new(10_000)), events, None).unwrap();
    let jobs = [
        vec![write("raft/draft", 0, vec![1; 6000]), write("raft/draft", 6000, vec![2; 3000])],
        vec![write("raft/draft", 9000, vec![3; 500]), write("raft/draft", 9500, vec![4; 600])],
        vec![FileOp::Remove { file: "raft/draft".to_owned() }],
        vec![
            write("raft/draft", 0, "all of it"),
            FileOp::Rename { file: "raft/draft".to_owned(), to: "raft/a".to_owned() },
        ],
    ];
    for (n, ops) in jobs.into_iter().enumerate() {
        link.submit_file_task(Job { id: JobId(n as u64), ops, is_synced: true });
    }
    let answers: Vec<_> = (0..4).map(|_| job_done(&inbox)).collect();
    let outcomes = [JobOutcome::Done, JobOutcome::NoRoom, JobOutcome::Done, JobOutcome::Done];
    assert_eq!(answers, (0..4).map(JobId).zip(outcomes).collect::<Vec<_>>());
    drop(link);
    threads.join();
    assert_eq!(std::fs::read(directory.path().join("raft/a")).unwrap(), b"all of it");
    assert!(!directory.path().join("raft/draft").exists());
}

#[test]
fn removed_segment_is_closed() {
    let directory = tempfile::tempdir().unwrap();
    let (events, inbox) = channel();
    let (mut link, threads) = DiskThreads::start(files(directory.path(), Quota::default()), events, None).unwrap();
    link.submit(Task::Write(Write {
        seq: WriteSeq(1),
        ops: vec![write("raft/old", 0, "x"), write("raft/new", 0, "x")],
    }));
    link.submit_file_task(Job {
        id: JobId(1),
        ops: vec![FileOp::Remove { file: "raft/old".to_owned() }],
        is_synced: true,
    });
    link.submit(Task::Write(Write { seq: WriteSeq(2), ops: vec![write("raft/new", 1, "x")] }));
    // The log writes and the file task may be acknowledged in any order.
    let mut waiting = 2;
    while waiting > 0 {
        match inbox.recv_timeout(Duration::from_secs(30)).expect("everything is answered") {
            Event::Input(Input::Persisted(seq)) => waiting -= i32::from(seq == WriteSeq(2)),
            Event::Input(Input::JobDone { outcome: JobOutcome::Done, .. }) => waiting -= 1,
            other => panic!("unexpected: {other:?}"),
        }
    }
    let held =
        std::fs::read_dir("/proc/self/fd").unwrap().filter_map(|entry| std::fs::read_link(entry.unwrap().path()).ok());
    let root = directory.path().to_owned();
    let open: Vec<_> = held.filter(|path| path.starts_with(&root)).collect();
    assert!(open.iter().any(|path| path.ends_with("raft/new")), "{open:?}");
    assert!(!open.iter().any(|path| path.to_string_lossy().contains("raft/old")), "{open:?}");
    drop(link);
    threads.join();
}

#[test]
fn data_is_rewritten_after_a_sync_runs_out_of_space() {
    let directory = tempfile::tempdir().unwrap();
    let lock = std::fs::File::create(directory.path().join("lock")).unwrap();
    let (link, tasks) = channel();
    let (events, inbox) = channel();
    let files = Files::new(directory.path().to_owned(), Quota::default(), LockedFile(lock));
    let mut worker = Worker {
        files,
        tasks,
        pending: VecDeque::new(),
        events,
        inline: None,
        answers: 0,
        abort: Arc::default(),
        lacks_space: false,
    };
    let written = |seq, file: &str, bytes: &'static [u8]| {
        let op = FileOp::Write { file: file.to_owned(), offset: 0, bytes: bytes.into() };
        Task::Write(Write { seq: lictor_core::id::WriteSeq(seq), ops: vec![op] })
    };
    drop(link.send(written(2, "b", b"two")));
    system::SYNCS_WITHOUT_SPACE.set(3);
    worker.commit(written(1, "a", b"one")).unwrap();
    assert_eq!(system::SYNCS_WITHOUT_SPACE.get(), 0);
    let read = |file| std::fs::read(directory.path().join(file)).unwrap();
    assert_eq!((read("a"), read("b")), (b"one".to_vec(), b"two".to_vec()));
    assert!(matches!(inbox.recv().unwrap(), Event::Input(Input::DiskSpace { is_available: false })));
    assert!(matches!(inbox.recv().unwrap(), Event::Input(Input::Persisted(seq)) if seq.0 == 2));
    assert!(inbox.try_recv().is_err(), "it is acknowledged once");
}

#[test]
fn ballast_is_released_for_a_write_and_restored_afterwards() {
    let directory = tempfile::tempdir().unwrap();
    let quota = Quota::default();
    let files = files(directory.path(), quota.clone()).with_ballast(Some(Ballast::new(directory.path())));
    let (events, inbox) = channel();
    let (mut link, threads) = DiskThreads::start(files, events, None).unwrap();
    let next = || match inbox.recv_timeout(Duration::from_secs(30)).expect("everything is answered") {
        Event::Input(input) => input,
        other => panic!("unexpected: {other:?}"),
    };
    // The quota applies to the files of one directory, so the log is placed next to the ballast.
    link.submit(Task::Write(Write { seq: WriteSeq(1), ops: vec![write("log", 0, "x")] }));
    assert!(matches!(next(), Input::Persisted(_)));
    let ballast = directory.path().join("ballast");
    quota.set(ballast.metadata().unwrap().len());
    link.submit(Task::Write(Write { seq: WriteSeq(2), ops: vec![write("log", 1, "y")] }));
    assert!(matches!(next(), Input::DiskSpace { is_available: false }));
    assert!(matches!(next(), Input::Persisted(WriteSeq(2))));
    assert!(matches!(next(), Input::DiskSpace { is_available: true }));
    assert!(ballast.exists());
    drop(link);
    threads.join();
}

#[test]
fn repair_on_a_full_disk_skips_only_bytes_already_on_disk() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("log"), "frame torn").unwrap();
    let mut files = files(directory.path(), Quota::default());
    let repairs = [write("log", 0, "frame"), write("log", 6, [0; 4])];
    system::SYNCS_WITHOUT_SPACE.set(1);
    files.repair(&repairs).unwrap();
    assert_eq!(std::fs::read(directory.path().join("log")).unwrap(), b"frame \0\0\0\0");
    system::SYNCS_WITHOUT_SPACE.set(2);
    files.repair(&repairs).unwrap();
    assert_eq!(system::SYNCS_WITHOUT_SPACE.replace(0), 1, "nothing was written the second time");
}
