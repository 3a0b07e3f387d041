//! Inspects the members of a process group.
//!
//! No system call waits for a group, and on Linux, `kill` also finds zombies. A group usually has some: the guard does not
//! reap the leader, and the init process of a container may never reap orphans. This module therefore polls `/proc`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use rustix::process::{Pid, test_kill_process_group};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until `group` contains only zombies, or nothing.
pub(super) async fn wait_until_empty(group: Pid) {
    if !has_own_proc() {
        // macOS does not signal zombies. On Linux, they make the caller wait until its timeout.
        while test_kill_process_group(group).is_ok() {
            sleep(POLL_INTERVAL).await;
        }
        return;
    }

    // A search reads a file for each process of the machine, so the loop follows one member for as long as it runs.
    let group = group.as_raw_nonzero().get();
    let mut member = Some(group);
    while let Some(process) = member {
        while runs_in(process, group) {
            sleep(POLL_INTERVAL).await;
        }
        // A single search can miss a member that forks and exits meanwhile.
        member = spawn_blocking(move || find_member(group).or_else(|| find_member(group))).await.unwrap_or_default();
    }
}

/// Returns whether `/proc` exists and shows the PID namespace of this process.
fn has_own_proc() -> bool {
    fs::read_link("/proc/self").is_ok_and(|target| target == Path::new(&std::process::id().to_string()))
}

/// Returns whether a member of `group` is stopped. Without `/proc`, assumes that one is.
pub(super) fn any_stopped(group: Pid) -> bool {
    let group = group.as_raw_nonzero().get();
    let is_stopped = |stat: &str| stat.rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with('T'));
    !has_own_proc() || processes().filter_map(stat).any(|stat| is_stopped(&stat) && live_group(&stat) == Some(group))
}

fn find_member(group: i32) -> Option<i32> {
    processes().find(|process| runs_in(*process, group))
}

fn runs_in(process: i32, group: i32) -> bool {
    stat(process).is_some_and(|stat| live_group(&stat) == Some(group))
}

fn processes() -> impl Iterator<Item = i32> {
    fs::read_dir("/proc").into_iter().flatten().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
}

fn stat(process: i32) -> Option<String> {
    Some(String::from_utf8_lossy(&fs::read(format!("/proc/{process}/stat")).ok()?).into_owned())
}

/// Parses `/proc/PID/stat`, and returns the process group, or `None` for a zombie.
fn live_group(stat: &str) -> Option<i32> {
    // The positions after the program's name, which may itself contain spaces and parentheses.
    const STATE: usize = 0;
    const GROUP: usize = 2;
    const THREADS: usize = 17;
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();

    // The state is that of the main thread, which can exit before the others.
    let is_zombie = matches!(*fields.get(THREADS)?, "0" | "1") && matches!(fields[STATE], "Z" | "X");
    fields[GROUP].parse().ok().filter(|_| !is_zombie)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_counts_until_its_last_thread_has_exited() {
        for (state, threads, expected) in [("S", 1, Some(7)), ("T", 1, Some(7)), ("Z", 2, Some(7)), ("Z", 1, None)] {
            let stat = format!("9 (a) Z (b) {state} 1 7 5 0 -1 0 0 0 0 0 0 0 0 0 20 0 {threads} 0 100");
            assert_eq!(live_group(&stat), expected, "{stat}");
        }
    }
}
