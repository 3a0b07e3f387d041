//! Finds and signals the descendants of a process.
//!
//! A process group is not enough: programs such as `consul lock` put their children into other groups.

use std::collections::BTreeSet;
use std::fs;

use procfs_core::FromRead as _;
use procfs_core::process::Stat;
use rustix::process::{Pid, Signal, kill_process};

/// The maximum number of passes over the process table when sending one signal.
const MAX_PASSES: usize = 10;

/// Sends a signal to all descendants of `root`, including any that are started in the meantime. Parents are signalled
/// before their children.
pub(super) fn signal_descendants(root: u32, signal: Signal) {
    let mut signalled = BTreeSet::new();
    for _ in 0..MAX_PASSES {
        let new: Vec<u32> = descendants(root).into_iter().filter(|process| signalled.insert(*process)).collect();
        if new.is_empty() {
            return;
        }
        for process in new.into_iter().filter_map(|process| Pid::from_raw(process.try_into().ok()?)) {
            // The process may have exited already.
            let _ = kill_process(process, signal);
        }
    }
}

fn descendants(root: u32) -> Vec<u32> {
    let with_parent = |entry: fs::DirEntry| {
        let process: u32 = entry.file_name().to_str()?.parse().ok()?;
        Some((process, Stat::from_file(entry.path().join("stat")).ok()?.ppid.cast_unsigned()))
    };
    let mut others: Vec<(u32, u32)> =
        fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(with_parent).collect();
    let (mut found, mut next) = (vec![root], 0);
    while let Some(&ancestor) = found.get(next) {
        found.extend(others.extract_if(.., |(_, parent)| *parent == ancestor).map(|(process, _)| process));
        next += 1;
    }
    found.split_off(1)
}
