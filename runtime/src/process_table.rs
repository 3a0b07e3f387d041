//! Reads the processes of this machine from Linux's `/proc`.

use std::fs;
use std::path::Path;

use procfs_core::FromRead as _;
use procfs_core::process::Stat;

/// The state of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Process {
    pub(crate) parent: i32,
    pub(crate) group: i32,
    pub(crate) session: i32,
    pub(crate) is_stopped: bool,
    pub(crate) is_zombie: bool,
}

/// Returns whether `/proc` exists and shows the PID namespace of this process.
pub(crate) fn is_own() -> bool {
    fs::read_link("/proc/self").is_ok_and(|target| target == Path::new(&std::process::id().to_string()))
}

/// Returns the IDs of all processes.
pub(crate) fn ids() -> impl Iterator<Item = i32> {
    fs::read_dir("/proc").into_iter().flatten().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
}

/// Returns the state of a process, or `None` if it does not exist.
pub(crate) fn read(id: i32) -> Option<Process> {
    parse(&fs::read(format!("/proc/{id}/stat")).ok()?)
}

fn parse(stat: &[u8]) -> Option<Process> {
    let stat = Stat::from_read(stat).ok()?;
    Some(Process {
        parent: stat.ppid,
        group: stat.pgrp,
        session: stat.session,
        is_stopped: stat.state == 'T',
        // The state is that of the main thread, which can exit before the others.
        is_zombie: stat.num_threads <= 1 && matches!(stat.state, 'Z' | 'X'),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_counts_until_its_last_thread_has_exited() {
        for (state, threads, is_zombie) in [("S", 1, false), ("T", 1, false), ("Z", 2, false), ("Z", 1, true)] {
            let stat = format!("9 (a) Z (b) {state} 1 7 5 0 -1 0 0 0 0 0 0 0 0 0 20 0 {threads}{}", " 0".repeat(32));
            let expected = Process { parent: 1, group: 7, session: 5, is_stopped: state == "T", is_zombie };
            assert_eq!(parse(stat.as_bytes()), Some(expected), "{stat}");
        }
    }
}
