//! The faults that delete a running server's files, and the rules about files.
//!
//! - `files/writes-have-names`: once a server has had time to notice a deletion, it writes to no deleted file.
//! - `files/restart-finds-log`: a server keeps its node ID. It would get a new one if a restart missed a part of its log.
//! - `files/leaves-lost-directory`: a server that has lost its data directory writes nothing in its place.
//! - `files/reports-loss`, `files/serves-snapshot`: that server is not ready, but still serves a stale snapshot.
//! - `files/stops-acknowledging`: no write succeeds while all servers have lost their directories.
//! - `files/whole-lines`: a record of the log file never continues a line that a full disk has cut short.
//!
//! `kv/acknowledged-write` and `kv/linearizable` make no exception for these faults.

use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use lictor_machine::Deletion;
use lictor_machine::time::{elapsed, sleep};

use super::agent::Agent;
use super::client::{Client, Failure};
use super::http::Request;
use super::lifecycle::{RESTART, STOP, end_by_signal, keep_down, run_for};
use super::run::Run;
use crate::layout::{DATA_DIRECTORY, LOG_FILE};
use crate::random::Random;

/// How long a server may take to notice a deletion: the documented second, and some syncs and stalls.
const DETECTION: Duration = Duration::from_millis(1_500);

/// The shortest time for which a server is observed after [`DETECTION`]. It suffices to write the state again.
const MIN_OBSERVATION: Duration = Duration::from_millis(1_500);

const WRITABLE: &str = "the run's directory should be writable";

/// Deletes some files of a server's log and snapshots, or replaces them with copies. Usually restarts the server later.
pub(super) async fn delete_files(run: &Run, agent: &Agent, length: Duration, random: &mut Random) {
    let data = data_directory(agent);
    let mut paths = entries(&data.join("raft"));
    match random.below(6) {
        0 => paths = vec![data.join("raft")],
        1 => paths.push(data.join("agent/log")),
        2 | 3 => paths.retain(|_| random.one_in(2)),
        _ => paths.retain(|path| path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"wal-"))),
    }
    paths.retain(|path| path.exists());
    let leaves_copies = random.one_in(4);
    let action = if leaves_copies { "leaves only copies of" } else { "deletes" };
    run.recorder.note(&agent.name, format_args!("the fault {action} {paths:?}"));

    let spell = agent.deletions.begin();
    let deletion = Deletion::remove(agent.host, &paths).expect(WRITABLE);
    if leaves_copies {
        deletion.undo().expect(WRITABLE);
    }
    let downtime = random.millis(0..=500);

    // A graceful stop must not wait for the next periodic check.
    if random.one_in(4) {
        let signal = random.pick(&[RESTART, STOP]);
        return keep_down(agent, end_by_signal(run, agent, signal), downtime).await;
    }

    run_for(agent, DETECTION).await;
    let changes = deletion.late_changes();
    run_for(agent, length.max(MIN_OBSERVATION)).await;
    require_no_late_changes(run, agent, deletion.late_changes() - changes);

    // Another fault may be stopping the server, whose repair must not be interrupted.
    if !agent.outages.is_active() && !random.one_in(4) {
        drop(spell);
        keep_down(agent, async { agent.host.power_off() }, downtime).await;
    }
}

/// Takes a server's data directory away. In the end, stops the server, and starts it with its former files.
///
/// The files return so that the run can go on without an exception to any rule, even if no other server has the data.
pub(super) async fn delete_directory(run: &Rc<Run>, agent: &Agent, length: Duration, random: &mut Random) {
    let was_calm = run.calm.has_lasted_since(elapsed());
    let _disturbance = run.calm.disturb();
    let start = elapsed();
    let spells = [agent.deletions.begin(), agent.lost_directories.begin()];

    let data = data_directory(agent);
    let (action, deletion) = match random.below(5) {
        0 => ("deletes", Deletion::remove(agent.host, std::slice::from_ref(&data))),
        1 => {
            ("replaces", Deletion::move_away(agent.host, &data).and_then(|moved| fs::create_dir(&data).map(|()| moved)))
        }
        2 => ("deletes the lock of", Deletion::remove(agent.host, &[data.join("lock")])),
        _ => ("empties", Deletion::remove(agent.host, &entries(&data))),
    };
    let deletion = deletion.expect(WRITABLE);
    run.recorder.note(&agent.name, format_args!("the fault {action} the data directory"));

    run_for(agent, DETECTION).await;
    agent.knows_loss_since.set(Some(elapsed()));
    let changes = deletion.late_changes();
    let before = contents(&data);
    let is_only_fault = || was_calm && run.calm.is_unchanged_since(start) && !agent.is_overbooked_since(start);
    check_service(run, agent, is_only_fault).await;
    run_for(agent, length.max(MIN_OBSERVATION)).await;

    let downtime = random.millis(0..=500);
    let end = async {
        if random.one_in(2) && agent.host.is_ready() {
            end_by_signal(run, agent, STOP).await;
        } else {
            agent.host.kill();
        }
        require_no_late_changes(run, agent, deletion.late_changes() - changes);
        let after = contents(&data);
        run.require("files/leaves-lost-directory", after == before, || {
            let written: Vec<_> = after.iter().filter(|file| !before.contains(file)).map(|(path, _)| path).collect();
            format!("{} has lost its data directory, but has changed files there, such as {written:?}", agent.name)
        });

        // An acknowledged write must have been synced, also to a deleted file.
        agent.host.power_off();
        deletion.undo().expect(WRITABLE);
        agent.knows_loss_since.set(None);
        drop(spells);
    };
    keep_down(agent, end, downtime).await;
}

fn require_no_late_changes(run: &Run, agent: &Agent, changes: u64) {
    run.require("files/writes-have-names", changes == 0, || {
        format!("{} has made {changes} writes to files that were deleted over {DETECTION:?} earlier", agent.name)
    });
}

/// Checks that a server without its directory shows the loss, lets the operator save the data, and acknowledges no write on
/// its own.
async fn check_service(run: &Rc<Run>, agent: &Agent, is_only_fault: impl Fn() -> bool) {
    const TIMEOUT: Duration = Duration::from_secs(10);
    let name = &agent.name;
    let mut client = Client::new(run);
    let readiness = client.probe(agent, &Request::get("/v1/agent/ready").by_operator(), TIMEOUT).await;
    run.require("files/reports-loss", readiness.is_err(), || {
        format!("{name} has lost its data directory, but calls itself ready")
    });

    let request = Request::get("/v1/snapshot?stale").by_operator().large();
    let failure = Client::new(run).probe(agent, &request, TIMEOUT).await.err();
    if is_only_fault() {
        run.require("files/serves-snapshot", failure.is_none(), || {
            let failure = failure.as_ref().map_or_default(Failure::to_string);
            format!("{name} has lost its data directory, and answered `{request}` with {failure}")
        });
    }

    // The random clients may all be waiting for earlier requests.
    let start = elapsed();
    let write = client.probe(agent, &Request::put("/v1/kv/operator/probe", "").by_operator(), MIN_OBSERVATION).await;
    check_write(run, start, write.is_ok());
}

/// Judges a write that began at `start`, and has just ended.
pub(super) fn check_write(run: &Run, start: Duration, is_acknowledged: bool) {
    let knew_loss = |server: &Agent| server.knows_loss_since.get().is_some_and(|since| since <= start);
    if run.agents.iter().filter(|agent| agent.is_server).all(knew_loss) {
        run.require("files/stops-acknowledging", !is_acknowledged, || {
            format!("a write succeeded, although all servers had lost their directories over {DETECTION:?} earlier")
        });
    }
}

/// Checks the agents' node IDs and log files throughout the run.
pub(super) async fn watch(run: Rc<Run>) {
    let node_id = |agent: &Agent| fs::read(data_directory(agent).join("node-id")).ok();
    let first_ids: Vec<_> = run.agents.iter().map(node_id).collect();
    loop {
        sleep(Duration::from_millis(500)).await;
        for (agent, first_id) in run.agents.iter().zip(&first_ids) {
            if agent.is_server && !agent.lost_directories.is_active() {
                run.require("files/restart-finds-log", node_id(agent) == *first_id, || {
                    format!("{} has a new node ID, so its restart has not found all of its log", agent.name)
                });
            }
            if run.plan.driver.files && agent.full_disks.has_held_since(Duration::ZERO) {
                check_log_file(&run, agent);
            }
        }
    }
}

fn check_log_file(run: &Run, agent: &Agent) {
    let bytes = fs::read(agent.host.directory().join(LOG_FILE)).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    // A power loss leaves zeros in place of the writes that it has undone.
    let joined = text.lines().find(|line| !line.contains('\0') && has_second_record(line));
    run.require("files/whole-lines", joined.is_none(), || {
        format!("the log file of {} has two records in one line: {}", agent.name, joined.unwrap_or_default())
    });
}

/// Returns whether a record, such as `    2022/01/31 …`, starts in the middle of `line`.
fn has_second_record(line: &str) -> bool {
    line.match_indices("    20").any(|(at, _)| at > 0 && line.as_bytes().get(at + "    2022".len()) == Some(&b'/'))
}

fn data_directory(agent: &Agent) -> PathBuf {
    agent.host.directory().join(DATA_DIRECTORY)
}

/// Returns the sorted paths in a directory, or none if it is missing.
fn entries(directory: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

/// Returns `path` and everything below it, with the bytes of each file.
fn contents(path: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let own = path.exists().then(|| (path.to_owned(), fs::read(path).unwrap_or_default()));
    own.into_iter().chain(entries(path).iter().flat_map(|entry| contents(entry))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_record_in_the_middle_of_a_line_counts_as_joined() {
        assert!(has_second_record("    2022/01/31 10:00:00 [WARN] cannot wr    2022/01/31 10:00:02 [INFO] synced"));
        assert!(!has_second_record("    2022/01/31 10:00:00 [WARN] cannot wr"));
        assert!(!has_second_record("       Limit:    2000 connections"));
    }
}
