//! Tests a full disk: writes fail with a clear error, reads continue, and no acknowledged write is lost.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::Command;

use lictor_tests::agent::Signal;
use lictor_tests::{Agent, require, until};

/// A small temporary file system that is unmounted on drop.
pub(super) struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    /// Mounts the file system. Returns `None` and reports the test as skipped if mounting is not permitted.
    pub(super) fn mount() -> Option<Self> {
        let directory = tempfile::tempdir().unwrap();
        let mount =
            Command::new("mount").args(["-t", "tmpfs", "-o", "size=12m", "lictor-test"]).arg(directory.path()).output();
        let mounted = match mount {
            Ok(output) if output.status.success() => Ok(Self(directory)),
            Ok(output) => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
            Err(error) => Err(error.to_string()),
        };
        require("tmpfs-mounts", mounted)
    }

    pub(super) fn path(&self) -> &Path {
        self.0.path()
    }

    /// Fills all remaining space.
    pub(super) fn fill(&self) {
        let mut filler = fs::File::create(self.path().join("filler")).unwrap();
        let chunk = [0; 64 << 10];
        while filler.write_all(&chunk).is_ok() {}
        while filler.write_all(&chunk[..512]).is_ok() {}
    }

    pub(super) fn free(&self) {
        fs::remove_file(self.path().join("filler")).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Ignore errors, because `drop` cannot report them. The system's tools show any leftover mount.
        let _ = Command::new("umount").arg("--lazy").arg(self.path()).status();
    }
}

/// Writes until the disk is full. Returns the number of acknowledged writes and the error message.
fn write_until_refused(agent: &Agent) -> (usize, String) {
    let value = vec![b'v'; 64 << 10];
    let mut http = agent.http();
    for n in 0..1000 {
        let answer = http.request("PUT", &format!("/v1/kv/n{n}"), &value).unwrap();
        match answer.status {
            200 => {}
            500 => return (n, answer.text().to_owned()),
            other => panic!("a write on a full disk is answered with {other}: {}", answer.text()),
        }
    }
    panic!("64 MB were written to a disk of 12 MB");
}

#[test]
fn a_small_disk_takes_five_times_its_size_in_writes() {
    let Some(disk) = SmallDisk::mount() else { return };
    let agent = Agent::on(&disk.path().join("data"));
    agent.wait_for_leader();

    let value = vec![b'v'; 250_000];
    for _ in 0..250 {
        until("the write is taken", || (agent.ask("PUT", "/v1/kv/only", &value).status == 200).then_some(()));
    }
    agent.end(Signal::KILL);

    let agent = Agent::on(&disk.path().join("data"));
    agent.wait_for_leader();
    assert_eq!(agent.get("/v1/kv/only?raw").body.len(), value.len());
}

#[test]
fn a_full_disk_refuses_writes_serves_reads_and_recovers() {
    let Some(disk) = SmallDisk::mount() else { return };
    let data = disk.path().join("data");
    let agent = Agent::on(&data);
    agent.wait_for_leader();
    agent.put("/v1/kv/before", b"kept");
    disk.fill();

    let (written, refusal) = write_until_refused(&agent);
    assert!(refusal.contains("no space left on the disk"), "{refusal}");
    assert_eq!(agent.get("/v1/kv/before?raw").text(), "kept");
    assert_eq!(agent.get("/v1/kv/before?raw&consistent").text(), "kept");
    assert_ne!(agent.get("/v1/status/leader").text(), "\"\"", "a full disk is no reason to give up the lead");

    disk.free();
    until("writes are taken again", || (agent.ask("PUT", "/v1/kv/after", b"room").status == 200).then_some(()));
    agent.end(Signal::KILL);

    let agent = Agent::on(&data);
    agent.wait_for_leader();
    for key in (0..written).map(|n| format!("n{n}")) {
        assert_eq!(agent.get(&format!("/v1/kv/{key}?raw")).body.len(), 64 << 10, "{key} had been acknowledged");
    }
    assert_eq!(agent.get("/v1/kv/before?raw").text(), "kept");
    assert_eq!(agent.get("/v1/kv/after?raw").text(), "room");
    assert_eq!(agent.end(Signal::TERM).code(), Some(1));
}
