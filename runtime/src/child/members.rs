//! Inspects the members of a process group.
//!
//! No system call waits for a group, and on Linux, `kill` also finds zombies. A group usually has some: the guard does not
//! reap the leader, and the init process of a container may never reap orphans. This module therefore polls `/proc`.

use std::time::Duration;

use rustix::process::{Pid, test_kill_process_group};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::process_table;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until `group` contains only zombies, or nothing.
pub(super) async fn wait_until_empty(group: Pid) {
    if !process_table::is_own() {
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

/// Returns whether a member of `group` is stopped. Without `/proc`, assumes that one is.
pub(super) fn any_stopped(group: Pid) -> bool {
    let group = group.as_raw_nonzero().get();
    let mut processes = process_table::ids().filter_map(process_table::read);
    !process_table::is_own() || processes.any(|process| process.is_stopped && process.group == group)
}

fn find_member(group: i32) -> Option<i32> {
    process_table::ids().find(|process| runs_in(*process, group))
}

fn runs_in(process: i32, group: i32) -> bool {
    process_table::read(process).is_some_and(|process| process.group == group && !process.is_zombie)
}
