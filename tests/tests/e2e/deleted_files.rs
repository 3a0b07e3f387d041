//! Tests servers whose files are deleted or replaced while they run.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use lictor_tests::agent::Signal;
use lictor_tests::cluster::{joining, leader, server_of, wait_for_voters};
use lictor_tests::{Agent, until};

const LOST: &str = "were changed by another program";
const COMPLETE: &str = "has this server's complete state again";
const DISOWNED: &str = "no longer owns its data directory";

/// Starts a sole server that has the key `before`.
fn start(data: &Path) -> Agent {
    let agent = Agent::on(data);
    agent.wait_for_leader();
    agent.put("/v1/kv/before", b"1");
    agent
}

fn wait_for_line(agent: &Agent, text: &str, count: usize) {
    until(&format!("the log says {text:?}"), || (agent.output().matches(text).count() >= count).then_some(()));
}

fn wait_for_status(agent: &Agent, text: &str) {
    until(&format!("the status says {text:?}"), || {
        let screen = agent.run(&["status"]).1;
        screen.split_whitespace().collect::<Vec<_>>().join(" ").contains(text).then_some(())
    });
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn newest(data: &Path, prefix: &str) -> PathBuf {
    let has_prefix = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().starts_with(prefix);
    entries(&data.join("raft")).into_iter().filter(has_prefix).max().expect("a file")
}

fn assert_restart_finds(data: &Path, keys: &[&str]) {
    let agent = Agent::on(data);
    agent.wait_for_leader();
    for key in keys {
        assert_eq!(agent.get(&format!("/v1/kv/{key}")).status, 200, "{key}");
    }
}

#[test]
fn idle_server_writes_lost_files_again() {
    let damages: [fn(&Path); 5] = [
        |data| fs::remove_file(newest(data, "wal-")).unwrap(),
        |data| fs::remove_file(newest(data, "snapshot-")).unwrap(),
        |data| fs::write(newest(data, "wal-"), "").unwrap(),
        |data| fs::remove_file(data.join("agent/logid")).unwrap(),
        |data| fs::rename(data.join("raft"), data.join("moved")).unwrap(),
    ];
    let root = tempfile::tempdir().unwrap();
    let agent = start(root.path());
    for (earlier, damage) in damages.iter().enumerate() {
        damage(root.path());
        wait_for_line(&agent, COMPLETE, earlier + 1);
        agent.wait_for_leader();
        agent.put(&format!("/v1/kv/{earlier}"), b"1");
    }
    wait_for_status(&agent, "were deleted or replaced, and are complete again");

    agent.end(Signal::KILL);
    assert_restart_finds(root.path(), &["before", "0", "1", "2", "3", "4"]);
}

#[test]
fn graceful_stop_writes_lost_files_again_and_overwrites_no_other_file() {
    let root = tempfile::tempdir().unwrap();
    let agent = start(root.path());
    let segment = newest(root.path(), "wal-");
    let other = root.path().join("other");
    fs::write(&other, "another file").unwrap();
    fs::rename(&other, &segment).unwrap();

    agent.end(Signal::TERM);
    assert_eq!(fs::read_to_string(&segment).unwrap(), "another file");
    assert_restart_finds(root.path(), &["before"]);
}

#[test]
fn emptied_directory_stays_empty_and_the_data_can_be_saved() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    let agent = start(&data);
    fs::rename(&data, root.path().join("moved")).unwrap();
    fs::create_dir(&data).unwrap();

    wait_for_line(&agent, DISOWNED, 1);
    wait_for_status(&agent, "so the server stores nothing");
    assert!(agent.run(&["ready"]).1.contains("deleted or replaced"));
    let archive = root.path().join("saved.snap");
    let (is_saved, said) = agent.run(&["snapshot", "save", "-stale", archive.to_str().unwrap()]);
    assert!(is_saved, "{said}");

    agent.end(Signal::TERM);
    assert_eq!(entries(&data), [] as [PathBuf; 0]);
    let successor = Agent::on(&data);
    successor.wait_for_leader();
    let (is_restored, said) =
        successor.run(&["snapshot", "restore", "-force", "-from-datacenter=dc1", archive.to_str().unwrap()]);
    assert!(is_restored, "{said}");
    assert_eq!(successor.get("/v1/kv/before").status, 200);
}

#[test]
fn leader_without_its_lock_hands_over_and_resumes_when_the_lock_returns() {
    const NAMES: [&str; 3] = ["s0", "s1", "s2"];
    let root = tempfile::tempdir().unwrap();
    let mut servers = vec![Agent::start(&server_of(3, NAMES[0], root.path()))];
    for name in &NAMES[1..] {
        servers.push(Agent::start(&joining(server_of(3, name, root.path()), &servers[0])));
    }
    servers[0].wait_for_leader();
    wait_for_voters(&servers[0], &servers.iter().collect::<Vec<_>>());
    let first = until("a server leads", || leader(&servers[0], &servers));
    let other = &servers[(first + 1) % 3];

    let lock = root.path().join(NAMES[first]).join("lock");
    fs::rename(&lock, root.path().join("lock")).unwrap();
    until("another server leads", || leader(other, &servers).filter(|next| *next != first));
    other.put("/v1/kv/meanwhile", b"1");
    wait_for_status(other, "so the server stores nothing");

    fs::rename(root.path().join("lock"), &lock).unwrap();
    until("it catches up", || (servers[first].get("/v1/kv/meanwhile?stale").status == 200).then_some(()));
}

#[test]
fn harmless_changes_are_no_loss() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("link");
    fs::create_dir(root.path().join("real")).unwrap();
    symlink(root.path().join("real"), &data).unwrap();
    let agent = start(&data);
    for path in [data.join("lock"), data.join("node-id"), newest(&data, "wal-")] {
        fs::File::open(&path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
    }
    fs::copy(data.join("node-id"), data.join("copy")).unwrap();
    fs::rename(data.join("copy"), data.join("node-id")).unwrap();

    // The report of one real loss shows that a check has examined the other files.
    fs::remove_file(data.join("agent/logid")).unwrap();
    wait_for_line(&agent, COMPLETE, 1);
    let log = agent.output();
    assert!(log.contains(&format!("{LOST}: agent/logid. ")) && !log.contains(DISOWNED), "{log}");
    assert_eq!(log.matches(LOST).count(), 1, "{log}");
}
