//! Finds the process groups that a command's descendants have created, as `timeout` and shells with job control do. This
//! needs Linux's `/proc`.
//!
//! A process that has called `setsid` is a daemon, and does not belong to the command. Neither do its descendants.

use std::collections::{BTreeMap, BTreeSet};

use rustix::process::Pid;

use crate::process_table::{self, Process};

/// Returns the groups of a command's live descendants, apart from the group that its first process `leader` leads.
///
/// If the command `has_guard`, the leader's parent has no other children than the orphans of the command. Otherwise, an
/// orphan is found only if it is in the leader's group, or in one of the `known` groups.
pub(crate) fn groups(leader: Pid, has_guard: bool, known: &[Pid]) -> Vec<Pid> {
    if !process_table::is_own() {
        return Vec::new();
    }
    let table = process_table::ids().filter_map(|id| Some((id, process_table::read(id)?))).collect();
    let known: Vec<i32> = known.iter().map(|group| group.as_raw_nonzero().get()).collect();
    let found = find(&table, std::process::id().cast_signed(), leader.as_raw_nonzero().get(), has_guard, &known);
    found.into_iter().filter_map(Pid::from_raw).collect()
}

fn find(table: &BTreeMap<i32, Process>, us: i32, leader: i32, has_guard: bool, known: &[i32]) -> BTreeSet<i32> {
    let Some(own) = table.get(&us) else { return BTreeSet::new() };
    // If the guard was killed, init or a service manager has adopted the leader.
    let is_guard = |id: &i32| has_guard && (*id == us || table.get(id).is_some_and(|parent| parent.parent == us));
    let guard = table.get(&leader).map(|leader| leader.parent).filter(is_guard);

    let mut children: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    let mut pending = Vec::new();
    for (id, process) in table.iter().filter(|(_, process)| process.session == own.session) {
        children.entry(process.parent).or_default().push(*id);
        if process.group == leader || known.contains(&process.group) || Some(process.parent) == guard {
            pending.push(*id);
        }
    }
    let mut family = BTreeSet::new();
    while let Some(id) = pending.pop() {
        family.insert(id);
        pending.extend(children.remove(&id).into_iter().flatten());
    }

    // A descendant can join the group of another job, which must not get the command's signals.
    let is_foreign =
        |group: i32| table.iter().any(|(id, it)| it.group == group && !it.is_zombie && !family.contains(id));
    let live = family.iter().map(|id| &table[id]).filter(|process| !process.is_zombie);
    let groups: BTreeSet<i32> = live.map(|process| process.group).collect();
    groups.into_iter().filter(|group| *group != leader && !is_foreign(*group)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_groups_of_the_commands_own_processes_are_found() {
        let process = |(id, parent, group, session)| {
            (id, Process { parent, group, session, is_stopped: false, is_zombie: false })
        };
        let table = BTreeMap::from(
            [
                // The terminal's shell, another job, the owner, its guard, and the command.
                (10, 1, 10, 10),
                (11, 10, 11, 10),
                (20, 10, 20, 10),
                (21, 20, 21, 10),
                (30, 21, 30, 10),
                // `timeout` with its job, an orphan, a daemon with a worker, and a process that has joined the other job.
                (31, 30, 31, 10),
                (32, 31, 31, 10),
                (33, 21, 33, 10),
                (34, 30, 34, 34),
                (35, 34, 35, 34),
                (36, 30, 11, 10),
            ]
            .map(process),
        );
        assert_eq!(find(&table, 20, 30, true, &[]), [31, 33].into());
        assert_eq!(find(&table, 21, 30, true, &[]), [31, 33].into());
        assert_eq!(find(&table, 21, 30, false, &[]), [31].into());
        assert_eq!(find(&table, 21, 30, false, &[33]), [31, 33].into());
        assert_eq!(find(&table, 11, 30, true, &[]), [31].into());
    }
}
