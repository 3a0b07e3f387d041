//! Tests of `lictor operator set-aside`. `emergencies` runs it in a rollback, and `.ci/moving` in an aborted migration.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use lictor_tests::agent::Signal;
use lictor_tests::cluster::server_of;
use lictor_tests::{Agent, binary};

use super::ready::wait_until_ready;

const SEGMENTS: [&str; 2] = ["raft/wal-00000000000000000001", "raft/wal-00000000000000000002"];
const SERVER: [&str; 5] = ["node-id", "agent/log", "agent/tokens", SEGMENTS[0], SEGMENTS[1]];
const CONSUL_SERVER: [&str; 6] =
    ["node-id", "serf/local.snapshot", "services/01", "raft/raft.db", "raft/wal/1.wal", "raft/snapshots/2-3/meta.json"];

/// Runs a command on a data directory. Returns its output, or its error message.
fn lictor(command: &[&str], data_dir: &Path, more: &[&str]) -> Result<String, String> {
    let mut lictor = Command::new(binary::lictor());
    let output = lictor.args(command).arg("-data-dir").arg(data_dir).args(more).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

fn set_aside(data_dir: &Path, options: &[&str]) -> Result<String, String> {
    lictor(&["operator", "set-aside"], data_dir, options)
}

fn write(directory: &Path, names: &[&str], content: &str) {
    for name in names {
        let path = directory.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
}

fn directory_with(names: &[&str]) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    write(directory.path(), names, "first");
    directory
}

/// Returns the contents of all files below a directory, by relative path. Omits the lock, which each command rewrites.
fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            found.extend(files(&entry.path()).into_iter().map(|(below, content)| (name.join(below), content)));
        } else if name != Path::new("lock") {
            found.insert(name, fs::read(entry.path()).unwrap());
        }
    }
    found
}

/// Returns the result of [`files`] for a directory in which these files have the same content.
fn expected(names: &[&str], content: &str) -> BTreeMap<PathBuf, Vec<u8>> {
    names.iter().map(|name| (PathBuf::from(name), content.as_bytes().to_vec())).collect()
}

#[test]
fn server_is_rebuilt_and_keeps_its_services() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let data_dir = root.join("s1");
    let snapshot = root.join("saved");
    let bootstrap = || lictor(&["snapshot", "bootstrap"], &data_dir, &[snapshot.to_str().unwrap()]);
    let server = Agent::start(&server_of(1, "s1", root));
    wait_until_ready(&server);
    server.put("/v1/kv/color", b"blue");
    fs::write(&snapshot, server.get("/v1/snapshot").body).unwrap();
    server.put("/v1/kv/color", b"red");
    assert_eq!(server.ask("PUT", "/v1/agent/service/register", br#"{"Name": "web"}"#).status, 200);

    let error = set_aside(&data_dir, &[]).unwrap_err();
    assert!(error.contains("is running") && error.contains("Stop the agent"), "{error}");
    assert!(!data_dir.join("former-cluster-1").exists());
    server.end(Signal::KILL);
    bootstrap().unwrap_err();

    let before = files(&data_dir);
    let output = set_aside(&data_dir, &[]).unwrap();
    assert!(output.contains("former-cluster-1:\n") && output.contains("\n  raft/wal-"), "{output}");
    assert!(output.contains("`lictor snapshot bootstrap`"), "{output}");
    let original = |name: PathBuf| name.strip_prefix("former-cluster-1").unwrap_or(&name).to_owned();
    let after: BTreeMap<_, _> = files(&data_dir).into_iter().map(|(name, bytes)| (original(name), bytes)).collect();
    assert!(after == before, "a file has been lost or changed");
    assert!(set_aside(&data_dir, &[]).unwrap().starts_with("Nothing to move"));

    bootstrap().unwrap();
    let server = Agent::start(&server_of(1, "s1", root));
    wait_until_ready(&server);
    assert_eq!(server.get("/v1/kv/color?raw").text(), "blue");
    assert!(server.get("/v1/agent/services").json()["web"].is_object());
}

#[test]
fn interrupted_run_is_completed_and_nothing_is_overwritten() {
    let moved = ["agent/log", SEGMENTS[0], SEGMENTS[1]];
    let directory = directory_with(&["node-id", "agent/log", "agent/tokens", SEGMENTS[0]]);
    let path = directory.path();
    write(&path.join("former-cluster.new"), &SEGMENTS[1..], "first");
    assert!(set_aside(path, &[]).unwrap().contains(SEGMENTS[1]));

    // A server has run between an interruption and the repeated command.
    write(&path.join("former-cluster.new"), &SEGMENTS, "second");
    write(path, &moved, "third");
    let output = set_aside(path, &[]).unwrap();
    assert!(output.contains("former-cluster-2") && output.contains("former-cluster-3"), "{output}");
    assert_eq!(files(&path.join("former-cluster-1")), expected(&moved, "first"));
    assert_eq!(files(&path.join("former-cluster-2")), expected(&SEGMENTS, "second"));
    assert_eq!(files(&path.join("former-cluster-3")), expected(&moved, "third"));
    assert_eq!(files(&path.join("agent")), expected(&["tokens"], "first"));
}

#[test]
fn consuls_files_stay() {
    let log = ["agent/log", SEGMENTS[0], "raft/snapshot-1-1", "raft/snapshot.new", "raft/peers.json"];
    let rest = ["agent/imported", "agent/tokens", "lictor-import", "lictor-node-id"];
    let directory = directory_with(&[CONSUL_SERVER.as_slice(), &log, &rest].concat());
    let path = directory.path();
    set_aside(path, &[]).unwrap();
    assert_eq!(files(&path.join("former-cluster-1")), expected(&log, "first"));
    assert!(set_aside(path, &["-undo-migration"]).unwrap().contains("Start Consul"));
    assert_eq!(files(&path.join("former-cluster-2")), expected(&rest, "first"));

    // The guide runs the command on every machine, also where Lictor has refused to start.
    for names in [["serf/local.snapshot", "node-id"], ["raft/raft.db", "raft/peers.json"]] {
        let directory = directory_with(&names);
        assert!(set_aside(directory.path(), &["-undo-migration"]).unwrap().starts_with("Nothing to move"));
        assert_eq!(files(directory.path()), expected(&names, "first"));
    }
}

#[test]
fn wrong_directory_is_refused_and_unchanged() {
    let cases: [(&[&str], &[&str], &str); 6] = [
        (&[], &[], "not the data directory of an agent"),
        (&["agent/log", "raft/notes"], &[], "not the data directory of an agent"),
        (&["agent/notes"], &["-undo-migration"], "not the data directory of an agent"),
        (&["node-id", "agent/members"], &[], "not the data directory of a server"),
        (&CONSUL_SERVER, &[], "only Consul's files"),
        (&SERVER, &["-undo-migration"], "no migration to undo"),
    ];
    for (names, options, problem) in cases {
        let directory = directory_with(names);
        let error = set_aside(directory.path(), options).unwrap_err();
        assert!(error.contains(problem), "{error}");
        assert_eq!(files(directory.path()), expected(names, "first"));
        assert!(!directory.path().join("lock").exists());
    }

    let directory = directory_with(&["file"]);
    for name in ["absent", "file"] {
        let error = set_aside(&directory.path().join(name), &[]).unwrap_err();
        assert!(error.contains("cannot read the directory") && error.contains("data_dir"), "{error}");
    }
    assert!(!directory.path().join("absent").exists());
}

#[test]
fn new_files_belong_to_the_directorys_owner() {
    let directory = directory_with(&SERVER);
    let path = directory.path();
    if path.metadata().unwrap().uid() == 0 {
        for folder in ["", "agent", "raft"] {
            chown(path.join(folder), Some(65534), Some(65534)).unwrap();
        }
    }
    set_aside(path, &[]).unwrap();

    let owner = |name: &str| path.join(name).metadata().unwrap().uid();
    for name in ["lock", "former-cluster-1", "former-cluster-1/raft", "former-cluster-1/agent"] {
        assert_eq!(owner(name), owner(""), "{name}");
    }
    assert_eq!(path.join("former-cluster-1").metadata().unwrap().mode() & 0o077, 0);
}
