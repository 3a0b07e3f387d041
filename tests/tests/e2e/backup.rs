//! Tests scheduled snapshots: their files, restoring them, and the reporting of failures.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use lictor_tests::cluster::{client, cluster_stat, joining, server_of};
use lictor_tests::{Agent, binary, require_program, until};

use super::audit::{PROMETHEUS, metric, wait_for_status};

fn backup(directory: &Path) -> String {
    format!(r#"-hcl=backup {{ directory = "{}" interval = "1s" retain = 2 }}"#, directory.display())
}

/// Returns the complete scheduled snapshots, oldest first.
fn snapshots(directory: &Path) -> Vec<PathBuf> {
    let names = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.filter(|name| name.starts_with("lictor-dc1-") && name.ends_with(".snap")).collect();
    names.sort();
    names.iter().map(|name| directory.join(name)).collect()
}

fn saved(agent: &Agent) -> f64 {
    metric(agent, r#"lictor_backup_attempts_total{result="saved"}"#).unwrap()
}

#[test]
fn scheduled_snapshots_are_private_pruned_and_restorable() {
    let directory = tempfile::tempdir().unwrap();
    let foreign = directory.path().join("mine.snap");
    fs::write(&foreign, "mine").unwrap();
    let agent = Agent::start(&["-dev", PROMETHEUS, &backup(directory.path())]);
    agent.wait_for_leader();
    agent.put("/v1/kv/a", b"saved");
    let log_id = cluster_stat(&agent, "log_id");
    let unfinished = directory.path().join(format!("lictor-dc1-1000000000000-{log_id}.snap.tmp"));
    fs::write(&unfinished, "half").unwrap();
    let before = saved(&agent);
    until("old snapshots are deleted", || {
        (saved(&agent) >= before + 3.0 && snapshots(directory.path()).len() == 2).then_some(())
    });
    assert!(foreign.exists() && !unfinished.exists());
    assert!(metric(&agent, "lictor_backup_age_seconds").is_some_and(|age| age < 60.0));
    let copy = directory.path().join("copy");
    until("the newest is copied", || fs::copy(snapshots(directory.path()).last()?, &copy).ok());
    assert_eq!(fs::metadata(&copy).unwrap().permissions().mode() & 0o777, 0o600);

    agent.put("/v1/kv/a", b"later");
    let (is_restored, output) = agent.run(&["snapshot", "restore", copy.to_str().unwrap()]);
    assert!(is_restored, "{output}");
    assert_eq!(agent.get("/v1/kv/a?raw").text(), "saved");
}

#[test]
fn rebuilt_cluster_neither_deletes_nor_waits_for_earlier_snapshots() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let start = |name, more: &[String]| Agent::start(&[&server_of(1, name, directory)[..], more].concat());
    let lost = start("lost", &[backup(directory)]);
    until("a snapshot is saved", || snapshots(directory).pop());
    let same_id = format!("-datacenter-id={}", cluster_stat(&lost, "datacenter_id"));
    drop(lost);
    fs::write(directory.join("lictor-dc1-1000000000000.snap"), "from a release without log IDs").unwrap();
    let earlier = snapshots(directory);

    let hourly = backup(directory).replace(r#""1s" retain = 2"#, r#""1h" retain = 1"#);
    let rebuilt = start("rebuilt", &[hourly, same_id]);
    rebuilt.wait_for_output("backup: saved");
    // The report is published after retention has run.
    wait_for_status(&rebuilt, " old, on rebuilt.");
    assert_eq!(snapshots(directory).split_last().unwrap().1, earlier);
}

#[test]
fn failure_shows_at_a_client_agent_until_a_snapshot_succeeds() {
    let directory = tempfile::tempdir().unwrap();
    let backups = directory.path().join("backups");
    let server =
        Agent::start(&[server_of(1, "s1", directory.path()), vec![backup(&backups), PROMETHEUS.to_owned()]].concat());
    let other = Agent::start(&joining(client("c1", directory.path()), &server));
    wait_for_status(&other, "No scheduled snapshot has been saved yet.");
    wait_for_status(&other, "Scheduled snapshots are failing on s1: cannot read backup.directory: No such file");
    until("the metrics show the failure", || (metric(&server, "lictor_backup_failing") == Some(1.0)).then_some(()));
    assert_eq!(metric(&server, "lictor_backup_age_seconds"), None);
    server.wait_for_output("backup: cannot read backup.directory");

    fs::create_dir(&backups).unwrap();
    wait_for_status(&other, " old, on s1.");
    assert!(!other.run(&["status"]).1.contains("failing"));
    until("the metrics show the recovery", || (metric(&server, "lictor_backup_failing") == Some(0.0)).then_some(()));
}

/// A library that makes `fsync` fail for directories, as some network file systems do.
const NO_DIRECTORY_SYNC: &str = "#include <errno.h>
#include <sys/stat.h>
int fsync(int fd) { struct stat s; fstat(fd, &s); errno = EINVAL; return S_ISDIR(s.st_mode) ? -1 : 0; }";

#[test]
fn snapshots_are_saved_without_directory_sync() {
    if !require_program("cc") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    fs::write(directory.join("shim.c"), NO_DIRECTORY_SYNC).unwrap();
    let built = Command::new("cc").args(["-shared", "-fPIC", "-oshim.so", "shim.c"]).current_dir(directory).status();
    assert!(built.unwrap().success());
    let command = || {
        let mut command = Command::new("env");
        command.env("LD_PRELOAD", directory.join("shim.so")).current_dir(directory);
        command
    };
    let agent = Agent::start_by(command(), &["-dev", PROMETHEUS, &backup(directory)]);
    until("old snapshots are deleted", || (saved(&agent) >= 3.0 && snapshots(directory).len() == 2).then_some(()));
    let address = format!("-http-addr={}", agent.address());
    let output = command().arg(binary::lictor()).args(["snapshot", "save", &address, "manual.snap"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn packaged_unit_can_write_to_the_directory_of_the_guide() {
    let (_, rest) = include_str!("../../../docs/guide/recovery.md").split_once("backup { directory = \"").unwrap();
    let line = format!("\nReadWritePaths=-{}\n", rest.split('"').next().unwrap());
    let unit = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../cli/packaging/lictor.service")).unwrap();
    assert!(unit.contains(&line), "{line}");
}
